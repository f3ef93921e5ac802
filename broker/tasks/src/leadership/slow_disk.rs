//! Moves leadership away from a node with a slow disk.
//!
//! A message is acknowledged only once it is also on the leader's disk, so a slow disk slows every group that its node
//! leads, but none that it follows. The node therefore compares its fsync latency with that of other nodes, and
//! transfers its leaderships to faster nodes one at a time. Leadership returns as after a restart
//! (`group_reconciler.rs`) once the node's writes as a follower show that the disk is fast again.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::Peers;

use super::leadership_transfer::transfer_one;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A disk is slow if an fsync takes at least this long and `TIMES_SLOWER` times as long as on another node.
const SLOW_FSYNC: Duration = Duration::from_millis(25);
const TIMES_SLOWER: u32 = 4;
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
        let Some(own) = broker.replicas.syncs.shortest().filter(|_| is_new) else {
            return Ok(Next::Interval);
        };
        let others = broker.peers.nodes().into_iter();
        let others = others.filter(|node| node.live && !node.is_local);
        let quickest = others.filter_map(|node| time_of(node.info?.sync_us)).min();
        let seems_slow = quickest.is_some_and(|quickest| is_slow(own, quickest));
        self.slow_checks = if seems_slow { self.slow_checks + 1 } else { 0 };
        if self.slow_checks >= SLOW_CHECKS {
            self.transfers += 1;
            let quicker = |node: &str| sync_time(&broker.peers, node).is_some_and(|theirs| is_slow(own, theirs));
            let reason = format!("local disk is slow: fsync takes {} ms", own.as_millis());
            transfer_one(broker, self.transfers, &reason, quicker).await;
        }
        Ok(Next::Interval)
    }
}

/// Returns true if a node's disk is fast enough to keep the leadership, or if its latency is unknown.
pub fn may_lead(broker: &Broker, node: &str) -> bool {
    let own = broker.replicas.syncs.shortest();
    sync_time(&broker.peers, node).is_none_or(|theirs| is_quick_enough(theirs, own))
}

fn sync_time(peers: &Peers, node: &str) -> Option<Duration> {
    time_of(peers.node(node)?.info?.sync_us)
}

fn time_of(us: Option<u64>) -> Option<Duration> {
    us.map(Duration::from_micros)
}

/// Returns true if the fsync latency `own` is slow compared to `other`.
fn is_slow(own: Duration, other: Duration) -> bool {
    own >= SLOW_FSYNC && own >= other * TIMES_SLOWER
}

/// The threshold is well below that of `is_slow`, so that leadership does not flap.
fn is_quick_enough(theirs: Duration, own: Option<Duration>) -> bool {
    theirs < SLOW_FSYNC / 2 || own.is_none_or(|own| theirs <= own * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn disk_is_slow_only_relative_to_much_faster_disks() {
        assert!(is_slow(ms(100), ms(1)) && is_slow(ms(100), ms(25)));
        assert!(!is_slow(ms(24), ms(1)) && !is_slow(ms(100), ms(26)));
    }

    #[test]
    fn a_disk_that_is_quick_enough_to_lead_is_not_slow() {
        assert!(is_quick_enough(ms(12), Some(ms(1))) && is_quick_enough(ms(80), Some(ms(40))));
        assert!(!is_quick_enough(ms(13), Some(ms(1))) && !is_quick_enough(ms(81), Some(ms(40))));
        assert!(is_quick_enough(ms(80), None));
        let times = (0..200).flat_map(|theirs| (0..200).map(move |own| (ms(theirs), ms(own))));
        for (theirs, own) in times.filter(|(theirs, own)| is_quick_enough(*theirs, Some(*own))) {
            assert!(!is_slow(theirs, own), "{theirs:?} {own:?}");
        }
    }
}
