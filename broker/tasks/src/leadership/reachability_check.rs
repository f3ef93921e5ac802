//! Moves leadership away from a node that other nodes cannot reach (`reachability.rs`).

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};

use super::leadership_transfer::{transfer, transfer_one};
use super::reachability::{is_reached_by_all, reaches_all};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks that must find this node cut off. The reports disagree for some seconds whenever a node starts or stops.
const CUT_OFF_CHECKS: u32 = 10;

/// Transfers this node's leaderships while another node is better connected.
#[derive(Default)]
pub struct ReachabilityCheck {
    cut_off_checks: u32,
    alone_checks: u32,
    transfers: usize,
}

impl Task<Broker> for ReachabilityCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "reachability-check");

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let nodes = broker.peers.nodes();
        let is_cut_off = !is_reached_by_all(&nodes, &broker.node);
        self.cut_off_checks = if is_cut_off { self.cut_off_checks + 1 } else { 0 };
        if self.cut_off_checks >= CUT_OFF_CHECKS {
            self.transfers += 1;
            let reason = "other nodes cannot connect to it; check the network and the firewall for its peer port";
            transfer_one(broker, self.transfers, reason, |node| reaches_all(&nodes, node)).await;
        }
        let is_alone = nodes.iter().all(|node| node.is_local || !node.live);
        self.alone_checks = if is_alone { self.alone_checks + 1 } else { 0 };
        if self.alone_checks >= CUT_OFF_CHECKS {
            self.alone_checks = 0;
            give_way(broker).await;
        }
        Ok(Next::Interval)
    }
}

/// Transfers all leaderships without knowing the other nodes' state. A node that leads although no other responds to its calls gets
/// only small packets through, such as heartbeats.
async fn give_way(broker: &Broker) {
    for replica in broker.replicas.leading() {
        let members = replica.group.status().members;
        if members.iter().filter(|member| member.voter).count() < 3 {
            continue;
        }
        let reason = "only heartbeats reach the other nodes; check the network and its MTU";
        transfer(&replica, None, reason).await;
    }
}
