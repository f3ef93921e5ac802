//! Compares the fsync latencies of nodes.

use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_transport::peer::Peers;

/// A disk is slow if an fsync takes at least this long and `TIMES_SLOWER` times as long as on another node.
const SLOW_FSYNC: Duration = Duration::from_millis(25);
const TIMES_SLOWER: u32 = 4;

/// Returns true if a node's disk is fast enough to keep the leadership, or if its latency is unknown.
pub fn may_lead(broker: &Broker, node: &str) -> bool {
    let own = broker.replicas.syncs.latency(Instant::now());
    sync_time(&broker.peers, node).is_none_or(|theirs| is_quick_enough(theirs, own))
}

pub fn sync_time(peers: &Peers, node: &str) -> Option<Duration> {
    time_of(peers.node(node)?.info?.sync_us)
}

pub fn time_of(us: Option<u64>) -> Option<Duration> {
    us.map(Duration::from_micros)
}

/// Returns true if the fsync latency `own` is slow compared to `other`.
pub fn is_slow(own: Duration, other: Duration) -> bool {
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
