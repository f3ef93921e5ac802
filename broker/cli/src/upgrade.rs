//! Implements `flotilla upgrade`, which shows the status of an upgrade and can finish it.

use anyhow::ensure;
use clap::Subcommand;
use flotilla_api::http::{Cluster, FeatureLevels, Upgrade};
use flotilla_controller::features::BinaryVersion;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse};
use super::session::{Session, Verb, example};
use super::table::Column;

const PROCESSES: &[Column] = &[
    ("process", "process"),
    ("kind", "kind"),
    ("alive", "alive"),
    ("version", "version"),
    ("feature levels", "levels"),
];
/// Columns for the current and the next feature level.
pub(super) const LEVEL: &[Column] = &[
    ("feature level", "feature_level"),
    ("next", "upgrade.next_level"),
    ("waits for", "waits_for"),
    ("finishes by itself in", "finishes_in"),
];

#[derive(Debug, Subcommand)]
pub enum UpgradeVerb {
    /// Show the version of each process, and what the upgrade waits for.
    #[command(alias = "describe", after_help = example("upgrade status"))]
    Status,
    /// Raise the feature level to enable new features. Older versions can no longer join the cluster.
    #[command(after_help = example("upgrade finish"))]
    Finish,
}

impl Verb for UpgradeVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        if let Self::Finish = self {
            session.client.post("/v1/cluster/finish-upgrade", &json!({}))?;
        }
        session.print(&status(&session.client)?, &[("processes", PROCESSES), ("", LEVEL)])
    }
}

fn status(client: &AdminClient) -> anyhow::Result<Value> {
    let response = client.get("/v1/cluster")?;
    let cluster: Cluster = parse(&response)?;
    let controllers = cluster.controllers.into_iter();
    let controllers =
        controllers.map(|one| process("controller", &one.node, one.alive, one.version, one.feature_levels));
    let nodes = cluster.nodes.into_iter();
    let nodes = nodes.map(|one| process("node", &one.node, one.alive, one.version, one.feature_levels));
    let mut shown = json!({
        "feature_level": response["feature_level"],
        "upgrade": response["upgrade"],
        "processes": controllers.chain(nodes).collect::<Vec<_>>(),
        "stale": response["stale"],
    });
    add_upgrade_columns(&mut shown)?;
    Ok(shown)
}

/// Fails if processes of this binary's version could not join the cluster.
pub(super) fn check_version(cluster: &Cluster) -> anyhow::Result<()> {
    let (own, level) = (BinaryVersion::own(), cluster.feature_level);
    // Level 0: the cluster is not bootstrapped yet.
    ensure!(
        level == 0 || own.works_with(level),
        "{own} cannot join the cluster, which runs version {} at feature level {level}; a finished upgrade cannot be \
         rolled back, and an upgrade cannot skip a release",
        cluster.version
    );
    Ok(())
}

fn process(kind: &str, name: &str, alive: bool, version: Option<String>, levels: Option<FeatureLevels>) -> Value {
    json!({
        "process": name,
        "kind": kind,
        "alive": alive,
        "version": version,
        "feature_levels": levels,
        "levels": levels.map(|levels| format!("{}-{}", levels.oldest, levels.newest)),
    })
}

/// Adds the derived columns `waits_for` and `finishes_in` to a document that has an `upgrade` field.
pub(super) fn add_upgrade_columns(shown: &mut Value) -> anyhow::Result<()> {
    let upgrade: Option<Upgrade> = parse(&shown["upgrade"])?;
    let upgrade = upgrade.unwrap_or_default();
    let waits: Vec<String> = upgrade.waits_for.into_iter().map(|late| late.process).collect();
    let waits = (!waits.is_empty()).then(|| waits.join(","));
    shown["waits_for"] = waits.into();
    shown["finishes_in"] = upgrade.finishes_in_ms.map(in_minutes).into();
    Ok(())
}

fn in_minutes(ms: u64) -> String {
    let minutes = ms.div_ceil(60_000);
    format!("{}h{:02}m", minutes / 60, minutes % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_with_a_newer_feature_level_is_rejected() {
        let at = |level: u32| check_version(&parse(&json!({ "version": "9.0.0", "feature_level": level })).unwrap());
        let newest = BinaryVersion::own().newest;
        assert!(at(0).is_ok() && at(newest).is_ok());
        let refused = at(newest + 1).unwrap_err().to_string();
        assert!(
            refused.contains("9.0.0") && refused.contains("cannot be rolled back"),
            "{refused}"
        );
    }

    #[test]
    fn upgrade_columns_show_remaining_time_and_awaited_processes() {
        let mut shown = json!({ "upgrade": { "finishes_in_ms": 86_400_000 - 1, "waits_for": [] } });
        add_upgrade_columns(&mut shown).unwrap();
        assert_eq!(
            (&shown["finishes_in"], &shown["waits_for"]),
            (&json!("24h00m"), &Value::Null)
        );
        let missing = json!([{ "process": "n1" }, { "process": "c2" }]);
        let mut shown = json!({ "upgrade": { "finishes_in_ms": null, "waits_for": missing } });
        add_upgrade_columns(&mut shown).unwrap();
        assert_eq!(
            (&shown["finishes_in"], &shown["waits_for"]),
            (&Value::Null, &json!("n1,c2"))
        );
    }
}
