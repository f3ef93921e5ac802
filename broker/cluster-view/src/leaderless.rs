//! Detects Raft groups that have had no leader for a long time.
//!
//! A request waits for an election, which takes less than a second. Without a quorum the wait cannot succeed, and it
//! would delay everything else that the client sends over the same connection.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// After this long without a leader, requests fail fast.
const FAIL_FAST_AFTER: Duration = Duration::from_secs(10);
/// If no request missed a leader for this long, the group may have had a leader in between.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct LeaderlessGroups(Mutex<BTreeMap<u16, Outage>>);

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    last: Instant,
}

impl LeaderlessGroups {
    /// Records whether a lookup found a group's leader. Returns true if there has been none for a long time.
    pub fn observe(&self, raft_group: u16, found: bool, now: Instant) -> bool {
        let mut outages = self.0.lock();
        if found {
            outages.remove(&raft_group);
            return false;
        }
        let outage = outages.entry(raft_group).or_insert(Outage { since: now, last: now });
        if now.duration_since(outage.last) > FORGOTTEN_AFTER {
            outage.since = now;
        }
        outage.last = now;
        now.duration_since(outage.since) > FAIL_FAST_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_continuously_leaderless_group_is_reported() {
        let begin = Instant::now();
        let groups = LeaderlessGroups::default();
        let look = |seconds, found| groups.observe(1, found, begin + Duration::from_secs(seconds));
        assert!((0..=10).all(|second| !look(second, false)));
        assert!(look(11, false));
        assert!(
            !groups.observe(2, false, begin + Duration::from_secs(11)),
            "another one"
        );
        assert!(!look(12, true));
        assert!(!look(13, false), "a new election");
        assert!((14..=23).all(|second| !look(second, false)));
        assert!(!look(60, false), "nobody knows what was in between");
    }
}
