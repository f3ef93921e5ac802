//! Moves leadership away from a node with a slow disk.
//!
//! A message is acknowledged only once it is also on the leader's disk, so a slow disk slows every group that its node
//! leads, but none that it follows. The node therefore compares its fsync latency with that of other nodes, and
//! transfers its leaderships to faster nodes one at a time. Leadership returns as after a restart
//! (`group_reconciler.rs`) once the node's writes as a follower show that the disk is fast again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};

use super::disk_speed::{is_slow, sync_time, time_of};
use super::leadership_transfer::transfer_one;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks, each with new fsyncs, that must find the disk slow.
const SLOW_CHECKS: u32 = 5;

/// Transfers this node's leaderships while its disk is slow.
#[derive(Default)]
pub struct SlowDiskCheck {
    slow_checks: u32,
    /// The number of fsyncs at the last check.
    syncs: usize,
    transfers: usize,
}

impl Task<Broker> for SlowDiskCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "slow-disk-check").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let count = broker.replicas.syncs.count();
        let is_new = std::mem::replace(&mut self.syncs, count) != count;
        let Some(own) = broker.replicas.syncs.latency(Instant::now()).filter(|_| is_new) else {
            return Ok(Next::Interval);
        };
        let others = broker.peers.nodes().into_iter();
        let others = others.filter(|node| node.live && !node.is_local);
        // A stalled disk can also stall the probes of the other nodes.
        let Some(quickest) = others.filter_map(|node| time_of(node.info?.sync_us)).min() else {
            return Ok(Next::Interval);
        };
        self.slow_checks = if is_slow(own, quickest) {
            self.slow_checks + 1
        } else {
            0
        };
        if self.slow_checks >= SLOW_CHECKS {
            self.transfers += 1;
            let quicker = |node: &str| sync_time(&broker.peers, node).is_some_and(|theirs| is_slow(own, theirs));
            let reason = format!("local disk is slow: fsync takes {} ms", own.as_millis());
            transfer_one(broker, self.transfers, &reason, quicker).await;
        }
        Ok(Next::Interval)
    }
}
