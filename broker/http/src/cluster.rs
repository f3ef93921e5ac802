//! Builds the cluster summary: controllers, nodes, Raft groups and upgrade status.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::http::{Cluster, Node, RaftGroup, Warning, WarningKind};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::quorums::{self, LostQuorum};
use flotilla_controller::health;
use flotilla_tasks::cluster_health;
use flotilla_transport::peer::NodeInfo;
use futures_util::future::join_all;

use super::certificates;
use super::controllers;
use super::local_metadata::epoch;
use super::nodes;
use super::raft_groups;
use super::response::ReadResult;
use super::upgrade;

/// How long the summary waits for a node that does not respond.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// `GET /v1/cluster`.
pub async fn cluster(broker: &Arc<Broker>) -> ReadResult<Cluster> {
    let (mut groups, reports, controllers, strangers) = tokio::join!(
        raft_groups::all_groups(broker),
        poll_nodes(broker),
        upgrade::poll_controllers(broker),
        controllers::stranger_warnings(broker)
    );
    let upgrade = upgrade::upgrade_status(broker, &controllers);
    let (id, feature_level) = broker.metadata.read(|metadata| {
        let cluster = &metadata.cluster;
        (cluster.id.clone(), cluster.feature_level)
    });
    let mut problems: Vec<String> = quorums::all_lost(broker).iter().map(LostQuorum::message).collect();
    problems.extend(controllers::problem(&controllers));
    let ending = certificates::ending(broker, &controllers);
    problems.extend(certificates::problem(&ending));
    let warnings = cluster_health::warnings(broker).into_iter().map(describe_warning);
    let mut warnings: Vec<Warning> = warnings.collect();
    warnings.extend(ending.into_iter().map(certificates::warning));
    warnings.extend(controllers::policy_warning(broker, &controllers));
    warnings.extend(controllers::outdated_warning(&controllers));
    warnings.extend(strangers);
    let controllers = controllers::describe(broker, controllers);
    warnings.extend(controllers.iter().filter_map(controllers::change_warning));
    let mut nodes = nodes::all(broker, &groups.value);
    for (name, report) in reports {
        apply_report(&name, report.as_ref(), &mut nodes, &mut groups.value);
    }
    let value = Cluster {
        cluster: broker.cluster.clone(),
        id,
        controllers,
        problems,
        warnings,
        nodes,
        groups: groups.value,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level,
        upgrade,
        epoch: epoch(broker),
        stale: false,
    };
    ReadResult {
        value,
        stale: groups.stale,
    }
}

/// Asks the nodes that count as live for their state, which is `None` if the request fails. A slow node is left out.
///
/// A node counts as live for a while after it has exited. A script that restarts one node after the other must not be told in that
/// time that the cluster is healthy.
async fn poll_nodes(broker: &Broker) -> Vec<(String, Option<NodeInfo>)> {
    let deadline = Instant::now() + NODE_TIMEOUT;
    let live = broker.peers.nodes().into_iter().filter(|node| node.live);
    let polls = live.map(|node| async move {
        if node.is_local {
            // A controller has no `info` of its own, and is left out.
            return Some((node.name, Some(cluster_health::with_storage(broker, node.info?))));
        }
        let report = broker.peers.fetch_info(&node.name, deadline).await.ok();
        (report.is_some() || Instant::now() < deadline).then_some((node.name, report))
    });
    join_all(polls).await.into_iter().flatten().collect()
}

/// Corrects what the leaders last heard of a node that has stopped, or has restarted and not opened its replicas yet.
fn apply_report(name: &str, report: Option<&NodeInfo>, nodes: &mut [Node], groups: &mut [RaftGroup]) {
    if let Some(node) = nodes.iter_mut().find(|node| node.node == name && report.is_none()) {
        (node.alive, node.ready) = (false, false);
    }
    for group in groups {
        for member in group.members.iter_mut().filter(|member| member.node == name) {
            member.alive &= report.is_some();
            if let Some(reason) = report.and_then(|report| report.closed(group.number)) {
                member.closed = Some(reason);
            }
            if report.is_some_and(|report| {
                report
                    .replicas
                    .get(&group.number)
                    .is_none_or(|own| own.id != member.replica)
            }) {
                member.lag_bytes = None;
            }
        }
    }
}

fn describe_warning(warning: health::Warning) -> Warning {
    Warning {
        kind: match warning.kind {
            health::WarningKind::TooFewReplicas => WarningKind::TooFewReplicas,
            health::WarningKind::DiskOverLimit => WarningKind::DiskOverLimit,
            health::WarningKind::NoProgress => WarningKind::NoProgress,
        },
        subject: warning.subject,
        message: warning.message,
        remedy: warning.remedy,
    }
}
