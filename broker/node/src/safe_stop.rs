//! Delays a node's shutdown until its Raft groups have a quorum without it.

use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::shutdown_guard::{self, VoterStatus, is_needed};
use flotilla_replica::{CAUGHT_UP_LAG_MAX, Replica};
use flotilla_transport::peer::NodeView;

/// Waits until it is safe to stop, `policy.stop_wait_seconds` elapse, or `hurry` completes.
pub async fn wait(broker: &Broker, hurry: &mut (impl Future<Output = ()> + Unpin)) {
    let max_wait = Duration::from_secs(broker.settings.policy.stop_wait_seconds);
    broker.condition.set_stopping();
    shutdown_guard::wait(max_wait, hurry, async || stop_blocker(broker)).await;
}

/// Returns true if the voters on other live nodes that are not leaving form a quorum.
pub fn quorum_remains(broker: &Broker, replica: &Replica) -> bool {
    let stays = |node: NodeView| !node.is_local && node.live && node.info.is_some_and(|info| !info.leaving);
    let members = replica.group.status().members;
    let voters = members.iter().filter(|member| member.voter);
    let staying = voters
        .clone()
        .filter(|voter| broker.peers.node(&voter.node).is_some_and(stays));
    2 * staying.count() > voters.count()
}

/// Returns the reason why this node must keep running, if any.
fn stop_blocker(broker: &Broker) -> Option<String> {
    let others: Vec<NodeView> = broker.peers.nodes().into_iter().filter(|node| !node.is_local).collect();
    let stops = |node: &NodeView| node.info.as_ref().is_none_or(|info| info.stopping || info.leaving);
    // The whole cluster is shutting down.
    if others.iter().filter(|node| node.live).all(stops) {
        return None;
    }
    let needed = broker.replicas.all().into_iter().filter_map(|replica| {
        let standing = other_voters_status(broker, &replica, &others);
        let all: Vec<VoterStatus> = standing.iter().map(|(_, standing)| *standing).collect();
        let missing = standing
            .into_iter()
            .filter(|(_, standing)| *standing != VoterStatus::Staying);
        let missing: Vec<String> = missing.map(|(node, _)| node).collect();
        is_needed(&all).then(|| format!("{} (without {})", replica.name, missing.join(", ")))
    });
    let needed: Vec<String> = needed.collect();
    (!needed.is_empty()).then(|| format!("these Raft groups would lose their quorum: {}", needed.join(", ")))
}

/// Returns the status of the other voters of a Raft group. Empty if the local replica is closed or not a voter.
fn other_voters_status(broker: &Broker, replica: &Replica, others: &[NodeView]) -> Vec<(String, VoterStatus)> {
    let status = replica.group.status();
    let voters = status.members.iter().filter(|member| member.voter);
    if status.closed.is_some() || !voters.clone().any(|member| member.replica == replica.id) {
        return Vec::new();
    }
    let committed = status.committed.map_or(0, |id| id.index);
    let of = |node: &str| {
        let view = others.iter().find(|view| view.name == node && view.live);
        let Some(info) = view.and_then(|view| view.info.as_ref()) else {
            return VoterStatus::Unavailable;
        };
        let known = info.replicas.get(&replica.number);
        let is_caught_up =
            known.is_some_and(|other| other.closed.is_none() && other.flushed_index + CAUGHT_UP_LAG_MAX >= committed);
        match is_caught_up && info.ready && !info.leaving {
            false => VoterStatus::Unavailable,
            true if info.stopping && node < broker.node.as_str() => VoterStatus::Stopping,
            true => VoterStatus::Staying,
        }
    };
    let other_voters = voters.filter(|member| member.replica != replica.id);
    other_voters
        .map(|member| (member.node.clone(), of(&member.node)))
        .collect()
}
