//! Implements the `flotilla admin` commands that manage replica placement: `nodes`, `evacuate` and `members`.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use flotilla_api::http::{Cluster, NewMember, Node, Warning, WarningKind};
use serde_json::{Value, json};

use super::admin_client::{AdminClient, group_path, parse, path_part};
use super::moves::ProgressPrinter;
use super::table::Column;

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The summary of the cluster waits for every controller, so it is read less often.
const POLLS_PER_STALL_CHECK: u32 = 10;

pub(super) const REPLICAS: &[Column] = &[
    ("group", "group"),
    ("role", "role"),
    ("leaving", "leaving"),
    ("to copy", "remaining_bytes"),
];

/// Returns the admin API path of a node.
pub(super) fn path(node: &str) -> String {
    format!("/v1/nodes/{}", path_part(node))
}

/// Starts or cancels the evacuation of a node. With `wait`, blocks until the node has no replicas.
pub(super) fn evacuate(client: &AdminClient, node: &str, wait: bool, cancel: bool) -> anyhow::Result<Value> {
    let path = path(node);
    let step = if cancel { "reopen" } else { "evacuate" };
    let mut shown = client.post(&format!("{path}/{step}"), &json!({}))?;
    if wait {
        let mut progress = ProgressPrinter::default();
        let mut node: Node = parse(&shown)?;
        let (mut reported, mut polls) = (Vec::new(), 0_u32);
        while progress.remains(node.replicas.len() as u64, "replicas left") {
            sleep(POLL_INTERVAL);
            polls += 1;
            if polls.is_multiple_of(POLLS_PER_STALL_CHECK) {
                report_stalls(client, &node, &mut reported)?;
            }
            shown = client.get(&path)?;
            node = parse(&shown)?;
            ensure!(node.evacuating, "evacuation cancelled: the node was reopened");
        }
    }
    Ok(shown)
}

/// Prints what the Raft groups of a node wait for, unless that was `reported` last time.
fn report_stalls(client: &AdminClient, node: &Node, reported: &mut Vec<Warning>) -> anyhow::Result<()> {
    let Cluster { mut warnings, .. } = parse(&client.get("/v1/cluster")?)?;
    let is_here = |group: &str| node.replicas.iter().any(|replica| replica.group == group);
    warnings.retain(|warning| warning.kind == WarningKind::NoProgress && is_here(&warning.subject));
    for warning in warnings.iter().filter(|warning| !reported.contains(warning)) {
        eprintln!("waiting: {} {}", warning.message, warning.remedy);
    }
    *reported = warnings;
    Ok(())
}

/// Changes the replicas of a Raft group, or shows them.
pub(super) fn members(
    client: &AdminClient,
    group: &str,
    add: Option<String>,
    replaces: Option<String>,
    remove: Option<String>,
) -> anyhow::Result<Value> {
    let path = group_path(group);
    match (add, remove) {
        (Some(node), _) => client.post(&format!("{path}/members"), &NewMember { node, replaces }),
        (None, Some(node)) => client.delete(&format!("{path}/members/{}", path_part(&node))),
        (None, None) => client.get(&path),
    }
}

pub(super) fn cancel_move(client: &AdminClient, group: &str) -> anyhow::Result<Value> {
    client.post(&format!("{}/cancel-move", group_path(group)), &json!({}))
}
