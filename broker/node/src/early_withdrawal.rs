//! Withdraws a node from client routes before its turn in a rolling restart.
//!
//! Clients refresh their routes every 30 s and cannot be told to do so sooner, so a node must be out of the routes for
//! `policy.leave_seconds` before it stops. A StatefulSet restarts its pods from the highest ordinal down. While one node
//! leaves, the next `policy.leave_ahead` therefore withdraw too, and their waits overlap. A withdrawn node still serves,
//! votes and leads. It returns to the routes if its turn does not come.
//!
//! Invariant: a node withdraws early only while at least half of the nodes, and at least two, stay in the routes.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::NodeView;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node waits for its turn after the node before it has stopped. That one must restart and catch up first.
const TURN_WAIT_MAX: Duration = Duration::from_secs(60);
/// The shortest wait for clients. gRPC clients that stay on a load balancer are asked to reconnect only when it begins.
const LEAVE_MIN: Duration = Duration::from_secs(2);

pub struct EarlyWithdrawal {
    /// The time since which this node has been out of the routes ahead of its shutdown.
    pub withdrawn: watch::Sender<Option<Instant>>,
    pub expected_until: Instant,
}

impl Task<Broker> for EarlyWithdrawal {
    const SCHEDULE: Schedule = Schedule::every(CHECK_INTERVAL, "early-withdrawal")
        .delayed()
        .during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let (ahead, nodes, now) = (broker.settings.policy.leave_ahead, broker.peers.nodes(), Instant::now());
        if ahead == 0 {
            return Ok(Next::Never);
        }
        if broker.condition.is_stopping() || is_next(&nodes, ahead) {
            self.expected_until = now + TURN_WAIT_MAX;
        }
        let withdraws =
            now < self.expected_until && others_suffice(&nodes) && broker.directory.allows(Feature::EarlyWithdrawal);
        if withdraws != self.withdrawn.borrow().is_some() {
            self.withdrawn.send_replace(withdraws.then_some(now));
            match withdraws {
                true => info!("withdrawing from client routes ahead of a restart"),
                false => info!("no longer withdrawn from client routes ahead of a restart"),
            }
        }
        Ok(Next::Interval)
    }
}

/// Returns how much of `leave` remains for a node that has been out of the routes for `withdrawn_for`.
pub fn remaining(leave: Duration, withdrawn_for: Duration) -> Duration {
    leave.saturating_sub(withdrawn_for).max(LEAVE_MIN.min(leave))
}

/// Returns how many of `nodes` nodes must stay in the routes. A producer needs a second node to retry on.
fn routable_min(nodes: usize) -> usize {
    nodes.div_ceil(2).max(2)
}

fn others_suffice(nodes: &[NodeView]) -> bool {
    let others = nodes.iter().filter(|node| !node.is_local && node.routable().is_some());
    others.count() >= routable_min(nodes.len())
}

/// Returns true if one of the `ahead` nodes that restart just before the local one is leaving.
fn is_next(nodes: &[NodeView], ahead: usize) -> bool {
    let ahead = ahead.min(nodes.len().saturating_sub(routable_min(nodes.len()) + 1));
    let mut by_ordinal: Vec<&NodeView> = nodes.iter().collect();
    // Compare lengths first, so that `node-10` follows `node-9`.
    by_ordinal.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
    let higher = by_ordinal.into_iter().skip_while(|node| !node.is_local).skip(1);
    higher
        .take(ahead)
        .any(|node| node.live && node.info.as_ref().is_some_and(|info| info.leaving))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use flotilla_transport::peer::NodeInfo;

    use super::*;

    /// The view of node `local` in a cluster of `count` nodes, one of which is leaving.
    fn cluster(count: usize, local: usize, leaving: usize) -> Vec<NodeView> {
        let node = |ordinal: usize| NodeView {
            name: format!("node-{ordinal}"),
            is_local: ordinal == local,
            live: true,
            peer_address: String::new(),
            info: Some(NodeInfo {
                ready: true,
                leaving: ordinal == leaving,
                remoting: Some(SocketAddr::from(([127, 0, 0, 1], 10_911))),
                ..NodeInfo::default()
            }),
        };
        let mut nodes: Vec<NodeView> = (0..count).map(node).collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes
    }

    fn next_nodes(count: usize, leaving: usize, ahead: usize) -> Vec<usize> {
        let is_next = |local: &usize| is_next(&cluster(count, *local, leaving), ahead);
        (0..count).filter(is_next).collect()
    }

    #[test]
    fn the_next_lower_ordinals_withdraw_while_half_of_the_nodes_stay() {
        assert!(next_nodes(3, 2, 3).is_empty());
        assert_eq!(next_nodes(4, 3, 3), [2]);
        assert_eq!(next_nodes(5, 4, 3), [3]);
        assert_eq!(next_nodes(7, 6, 3), [4, 5]);
        assert_eq!(next_nodes(12, 11, 3), [8, 9, 10]);
        assert_eq!(next_nodes(12, 1, 3), [0]);
        assert!(next_nodes(12, 11, 0).is_empty());
    }

    #[test]
    fn a_node_stays_in_the_routes_if_too_few_others_do() {
        let mut nodes = cluster(5, 3, 4);
        assert!(others_suffice(&nodes));
        nodes[0].live = false;
        assert!(!others_suffice(&nodes));
        nodes[0].live = true;
        nodes[0].info.as_mut().expect("every node has a status").withdrawn = true;
        assert!(!others_suffice(&nodes));
        assert!(!others_suffice(&cluster(2, 0, 0)));
    }

    #[test]
    fn time_already_withdrawn_shortens_remaining_wait() {
        let seconds = Duration::from_secs;
        assert_eq!(remaining(seconds(35), seconds(0)), seconds(35));
        assert_eq!(remaining(seconds(35), seconds(20)), seconds(15));
        assert_eq!(remaining(seconds(35), seconds(90)), LEAVE_MIN);
        assert_eq!(remaining(seconds(0), seconds(90)), seconds(0));
    }
}
