//! Renders the settings page: the versions of all processes and the configuration of the responding process.

use std::sync::Arc;

use flotilla_api::http::{FeatureLevels, Upgrade};
use flotilla_cluster_view::Broker;
use flotilla_config::load::to_toml;
use flotilla_http::input::QueryParams;
use flotilla_http::response::ReadResult;
use flotilla_http::{nodes, upgrade};
use maud::{Html, html};

use super::actions::{self, FinishUpgrade};
use super::humanize::span;
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, table};
use super::text::{lines, text};

pub async fn show(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let controllers = upgrade::poll_controllers(&broker).await;
    let upgrade = upgrade::upgrade_status(&broker, &controllers);
    let (id, feature_level) = broker.metadata.read(|metadata| {
        let cluster = &metadata.cluster;
        (cluster.id.clone(), cluster.feature_level)
    });
    // Versions do not depend on Raft groups.
    let nodes = nodes::all(&broker, &[]).into_iter();
    let nodes = nodes.map(|node| (node.node, "node", node.version, node.feature_levels));
    let controllers = controllers.into_iter().map(|(name, _, status)| {
        let program = status.map(|status| status.program);
        let levels = program.as_ref().map(upgrade::feature_levels);
        (name, "controller", program.map(|program| program.version), levels)
    });
    let (processes, all) = query.rows(nodes.chain(controllers), |(name, ..)| name);
    // Safe to show: secrets are in separate files or in the environment, and the settings contain only file names.
    let own = to_toml(&broker.settings);
    let body = html! {
        h2 { "Versions" }
        dl {
            div { dt { "Cluster" } dd { (text(&broker.cluster)) } }
            div { dt { "ID" } dd { (text(&id)) } }
            div { dt { "Feature level" } dd { (feature_level) } }
        }
        @if let Some(upgrade) = &upgrade { (upgrade_status(upgrade)) }
        (versions(&processes))
        (query.pager(links::SETTINGS, all))
        h2 { "Settings of " (text(&broker.node)) }
        p { "The effective configuration of this process, as TOML. For another process, open this page on that process." }
        pre tabindex="0" { (lines(&own)) }
    };
    Ok(ReadResult::fresh(Page::fixed(links::SETTINGS, "Settings", body)))
}

/// The name, kind, version and supported feature levels of a process.
type ProcessVersion = (String, &'static str, Option<String>, Option<FeatureLevels>);

fn upgrade_status(upgrade: &Upgrade) -> Html {
    let late: Vec<&str> = upgrade.waits_for.iter().map(|late| late.process.as_str()).collect();
    html! {
        p.health.open {
            "The next feature level is " (upgrade.next_level) ". "
            @match (&late[..], upgrade.finishes_in_ms) {
                ([], Some(ms)) => { "The upgrade finishes automatically in " (span(i64::try_from(ms).unwrap_or(i64::MAX))) "." },
                ([], None) => "The upgrade must be finished manually.",
                (late, _) => { "Waiting for " (text(&late.join(", "))) "." },
            }
        }
        p { (actions::link::<FinishUpgrade>("Finish the upgrade", &[])) }
    }
}

fn versions(processes: &[ProcessVersion]) -> Html {
    let rows = html! {
        @for (name, kind, version, levels) in processes {
            tr {
                th scope="row" { (text(name)) }
                td { (kind) }
                td { (text(version.as_deref().unwrap_or("–"))) }
                td { @match levels { Some(levels) => { (levels.oldest) " to " (levels.newest) }, None => "–" } }
            }
        }
    };
    table(
        "Versions",
        &["Process", "Type", "Version", "Supported feature levels"],
        &rows,
    )
}
