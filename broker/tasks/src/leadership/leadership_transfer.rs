//! Selects targets for leadership transfers, and limits how often a node transfers.

use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_replica::Replica;
use flotilla_replica::Replicas;
use tracing::warn;

use super::disk_speed;
use super::reachability::is_reached_by_all;
use crate::disk_pressure::rejects_sends;

/// Maximum lag, in entries, at which a replica counts as caught up: about the writes of one election.
const CAUGHT_UP_LAG_MAX: u64 = 512;
/// Minimum interval between leadership transfers by one node.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(3);

/// Returns true if another node can take over leadership now, and has no reason to give it away again.
pub fn may_lead(broker: &Broker, replica: &Replica, node: &str) -> bool {
    is_caught_up(broker, replica, node)
        && disk_speed::may_lead(broker, node)
        && !rejects_sends(broker, node)
        && !broker.clock.is_wrong(node)
        && is_reached_by_all(&broker.peers.nodes(), node)
}

fn is_caught_up(broker: &Broker, replica: &Replica, node: &str) -> bool {
    if node == broker.node {
        return false;
    }
    let Some(view) = broker.peers.node(node).filter(|view| view.live) else {
        return false;
    };
    let Some(info) = view.info.filter(|info| info.ready && !info.leaving) else {
        return false;
    };
    // A node that is cut off from the controllers would lead with old metadata.
    let epoch = broker.metadata.epoch();
    if info.epoch < broker.replicas.epochs.lock().expected(epoch) {
        return false;
    }
    let last = replica.group.status().last.map_or(0, |id| id.index);
    info.replicas
        .get(&replica.number)
        .is_some_and(|theirs| theirs.closed.is_none() && theirs.applied_index + CAUGHT_UP_LAG_MAX >= last)
}

/// Claims the next transfer. Returns false if the last one was too recent.
pub fn may_transfer(replicas: &Replicas) -> bool {
    let mut last = replicas.last_transfer.lock();
    if last.is_some_and(|at| at.elapsed() < TRANSFER_INTERVAL) {
        return false;
    }
    *last = Some(Instant::now());
    true
}

/// Transfers the leadership of one Raft group to a node that satisfies `better`. `turn` rotates through the groups.
pub async fn transfer_one(broker: &Broker, turn: usize, reason: &str, better: impl Fn(&str) -> bool) {
    let mut led = broker.replicas.leading();
    let count = led.len().max(1);
    led.rotate_left(turn % count);
    let mut led = led.into_iter();
    let Some((replica, to)) = led.find_map(|replica| Some((replica.clone(), successor(broker, &replica, &better)?)))
    else {
        return;
    };
    if may_transfer(&broker.replicas) {
        transfer(&replica, Some(&to), reason).await;
    }
}

/// Transfers a leadership to `to`, or else to the most advanced voter, and logs why.
pub async fn transfer(replica: &Replica, to: Option<&str>, reason: &str) {
    let name = &replica.name;
    warn!(group = name, to, reason, "node is degraded; transferring leadership");
    if let Err(error) = replica.group.transfer_leader(to).await {
        warn!(group = name, %error, "failed to transfer leadership");
    }
}

/// Picks a caught-up voter on a better node. Different groups pick different candidates.
fn successor(broker: &Broker, replica: &Replica, better: impl Fn(&str) -> bool) -> Option<String> {
    let voters = replica.group.status().members.into_iter().filter(|member| member.voter);
    let mut better: Vec<String> = voters
        .map(|member| member.node)
        .filter(|node| may_lead(broker, replica, node) && better(node))
        .collect();
    let index = usize::from(replica.number) % better.len().max(1);
    (index < better.len()).then(|| better.swap_remove(index))
}
