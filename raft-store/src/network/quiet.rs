//! Decides when a leader without a quorum pauses its heartbeats.
//!
//! Its heartbeats renew the lease on the followers that it still reaches, which then deny their votes to other
//! candidates. It therefore alternates between sending and staying quiet. It sends first, so that after a stall of its
//! process or the network the next response restores its quorum. The engine's own rule is quiet first, from the end of
//! the lease, which turns every such stall into an election.
//!
//! A leader also counts as having no quorum if its heartbeats arrive but its entries do not, as when a network drops large packets.
//!
//! Entries are still sent to a lagging follower: a leader that needs it for the quorum also needs it to catch up.

use std::ops::Sub;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};
use parking_lot::Mutex;

use crate::timing::Timing;

/// Shared by the heartbeats of one replica.
pub struct HeartbeatGate<Rt: AsyncRuntime> {
    /// When this leader noticed that it has no quorum.
    since: Mutex<Option<Rt::Instant>>,
    phase: Duration,
}

impl<Rt: AsyncRuntime> HeartbeatGate<Rt> {
    pub fn new(timing: Timing) -> Self {
        Self {
            since: Mutex::new(None),
            // A follower's lease, a candidate's timeout, and the election.
            phase: 2 * (timing.election_max + timing.heartbeat),
        }
    }

    /// Records whether this replica is a leader without a quorum.
    pub fn set_quorum_lost(&self, quorum_lost: bool) {
        let mut since = self.since.lock();
        *since = quorum_lost.then(|| since.unwrap_or_else(Rt::Instant::now));
    }

    /// Returns whether heartbeats are currently paused.
    pub fn is_paused(&self) -> bool {
        let is_odd = |since: Rt::Instant| since.elapsed().as_micros() / self.phase.as_micros() % 2 == 1;
        self.since.lock().is_some_and(is_odd)
    }
}

/// How long no follower may take an entry before the leader gives way: two timeouts of an append request.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Detects a leader whose entries reach none of its followers.
#[derive(Debug)]
pub(crate) struct ReplicationStall<I> {
    /// The sum of the followers' log indexes, and since when entries have been waiting for it to change.
    unchanged: Option<(u64, I)>,
}

impl<I: Copy + Sub<Output = Duration>> ReplicationStall<I> {
    pub fn new() -> Self {
        Self { unchanged: None }
    }

    /// Records the last log index of the leader and of each follower. Returns true if replication has stalled.
    pub fn observe(&mut self, last: u64, followers: &[u64], now: I) -> bool {
        let is_waiting = followers.iter().max().is_some_and(|best| *best < last);
        let sum = followers.iter().sum();
        let known = self.unchanged.filter(|(before, _)| *before == sum);
        self.unchanged = is_waiting.then(|| known.unwrap_or((sum, now)));
        self.unchanged.is_some_and(|(_, since)| now - since >= STALL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reported for Kafka's C client as confluentinc/librdkafka#3254, with a wrong MTU.
    #[test]
    fn replication_stalls_only_while_no_follower_takes_waiting_entries() {
        let begin = std::time::Instant::now();
        let mut stall = ReplicationStall::new();
        let mut at =
            |seconds, last, followers: &[u64]| stall.observe(last, followers, begin + Duration::from_secs(seconds));
        assert!(
            !at(0, 5, &[5, 0]) && !at(60, 5, &[5, 0]),
            "idle, with one follower down"
        );
        assert!(!at(61, 6, &[5, 0]) && !at(70, 7, &[5, 0]) && at(71, 8, &[5, 0]));
        assert!(!at(72, 8, &[5, 1]) && !at(81, 8, &[5, 2]), "a follower catches up");
        assert!(!at(100, 9, &[]) && !at(200, 9, &[]), "no followers");
    }
}
