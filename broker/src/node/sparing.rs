//! Whether the Raft groups of this node can do without it, see `spare.rs`.

use std::time::Duration;

use crate::cluster::Broker;
use crate::peer::NodeView;
use crate::process::spare::{self, Standing, is_needed};
use crate::replica::{LEVEL_ENTRIES, Replica};

/// Returns when it can be spared, or has waited for as long as it may.
pub async fn wait(broker: &Broker, hurry: &mut (impl Future<Output = ()> + Unpin)) {
    let patience = Duration::from_secs(broker.settings.policy.stop_wait_seconds);
    broker.condition.set_stopping();
    spare::wait(patience, hurry, async || needed(broker)).await;
}

/// Whether the voters on other nodes that live and do not leave are a majority.
pub fn majority_stays(broker: &Broker, replica: &Replica) -> bool {
    let stays = |node: NodeView| !node.here && node.living && node.info.is_some_and(|info| !info.leaving);
    let members = replica.group.status().members;
    let voters = members.iter().filter(|member| member.voter);
    let staying = voters
        .clone()
        .filter(|voter| broker.peers.node(&voter.node).is_some_and(stays));
    2 * staying.count() > voters.count()
}

/// Why it has to stay, if it has to.
fn needed(broker: &Broker) -> Option<String> {
    let others: Vec<NodeView> = broker.peers.nodes().into_iter().filter(|node| !node.here).collect();
    let stops = |node: &NodeView| node.info.as_ref().is_none_or(|info| info.stopping || info.leaving);
    // Everybody is to stop.
    if others.iter().filter(|node| node.living).all(stops) {
        return None;
    }
    let needed = broker.replicas.all().into_iter().filter_map(|replica| {
        let standing = standing(broker, &replica, &others);
        let all: Vec<Standing> = standing.iter().map(|(_, standing)| *standing).collect();
        let missing = standing
            .into_iter()
            .filter(|(_, standing)| *standing != Standing::Stays);
        let missing: Vec<String> = missing.map(|(node, _)| node).collect();
        is_needed(&all).then(|| format!("{} (without {})", replica.name, missing.join(", ")))
    });
    let needed: Vec<String> = needed.collect();
    (!needed.is_empty()).then(|| format!("these Raft groups would lose their majority: {}", needed.join(", ")))
}

/// The other voters of a Raft group. Empty if the replica here has no vote.
fn standing(broker: &Broker, replica: &Replica, others: &[NodeView]) -> Vec<(String, Standing)> {
    let status = replica.group.status();
    let voters = status.members.iter().filter(|member| member.voter);
    if status.closed.is_some() || !voters.clone().any(|member| member.replica == replica.id) {
        return Vec::new();
    }
    let committed = status.committed.map_or(0, |id| id.index);
    let of = |node: &str| {
        let view = others.iter().find(|view| view.name == node && view.living);
        let Some(info) = view.and_then(|view| view.info.as_ref()) else {
            return Standing::Away;
        };
        let known = info.replicas.get(&replica.number);
        let has_what_there_is =
            known.is_some_and(|other| other.closed.is_none() && other.flushed_index + LEVEL_ENTRIES >= committed);
        match has_what_there_is && info.ready && !info.leaving {
            false => Standing::Away,
            true if info.stopping && node < broker.node.as_str() => Standing::Goes,
            true => Standing::Stays,
        }
    };
    let other_voters = voters.filter(|member| member.replica != replica.id);
    other_voters
        .map(|member| (member.node.clone(), of(&member.node)))
        .collect()
}
