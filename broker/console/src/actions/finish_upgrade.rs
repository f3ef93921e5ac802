//! Finishes an upgrade by raising the cluster's feature level.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::PermissionCheck;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{cluster, upgrade};
use maud::{Html, html};
use serde::Deserialize;

use super::super::links;
use super::{FormAction, Preview, change_cluster};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct FinishUpgrade {}

impl FormAction for FinishUpgrade {
    const PATH: &'static str = "/console/finish-upgrade";
    const AREA: &'static str = links::SETTINGS;
    const TITLE: &'static str = "Finish the upgrade";

    fn fields(&self, _: &Broker) -> Html {
        html! { p { "Raises the cluster to the highest feature level that all its processes support." } }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let cluster = cluster::cluster(broker).await.value;
        let upgrade = cluster
            .upgrade
            .ok_or_else(|| Problem::conflict("No upgrade is pending: no process supports a higher feature level."))?;
        let late: Vec<&str> = upgrade.waits_for.iter().map(|late| late.process.as_str()).collect();
        if !late.is_empty() {
            let detail = format!(
                "Feature level {} is waiting for {}.",
                upgrade.next_level,
                late.join(", ")
            );
            return Err(Problem::conflict(detail));
        }
        Ok(Preview::new(html! {
            "The feature level will be raised from " (cluster.feature_level) " to " (upgrade.next_level) " or higher. Downgrading to an older version is then no longer possible."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        upgrade::finish(broker).await?;
        Ok(Self::AREA.to_owned())
    }
}
