//! Decides whether a follower *trails*: it then gets entries in batches, at most one request per [`interval`].
//!
//! An entry costs a follower two thread wake-ups, a write and an fsync, regardless of its size. A quorum needs only the
//! faster followers, so the others can save that cost. A follower starts to trail when entries are committed before it
//! responds, and stops at the first entry that had to wait for it. A stalled follower therefore delays commits once, by
//! up to two intervals.
//!
//! Invariant: trailing affects only when entries and commits are sent. Each response states whether the follower may
//! trail.

use std::time::Duration;

/// The pause between requests to a trailing follower while there is a lone caller. A longer one saves little more.
const INTERVAL_ALONE: Duration = Duration::from_millis(8);
/// Concurrent callers have fewer and larger entries. Shorter than the heartbeat interval, so that the entries still make
/// heartbeats unnecessary.
const INTERVAL_CONCURRENT: Duration = Duration::from_millis(24);
/// A follower trails after this many consecutive responses that arrived after the commit.
const BEGINS_AFTER: u32 = 2;
/// After this many late responses it stops trailing, because it may now be the faster follower.
const ENDS_AFTER: u32 = 256;
/// The number of responses ignored after one that forbids trailing, because a consumer is not waiting at every moment.
const BARRED_RESPONSES: u32 = 1024;

/// Returns the pause between requests to a trailing follower.
pub(super) fn interval(is_concurrent: bool) -> Duration {
    if is_concurrent {
        INTERVAL_CONCURRENT
    } else {
        INTERVAL_ALONE
    }
}

/// How promptly a follower receives entries and commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplicationMode {
    /// It may not trail.
    Prompt,
    /// It may trail, but the quorum needs it: only commits are delayed ([`super::commits`]).
    Needed,
    Trails,
}

/// The leader's trailing state for one follower.
#[derive(Debug, Default)]
pub(super) struct TrailingTracker {
    /// Consecutive responses that arrived after the commit.
    late: u32,
    /// The number of responses still to ignore.
    barred: u32,
}

impl TrailingTracker {
    /// Records the response to a request with entries. `was_committed` is true if the first entry was already
    /// committed.
    pub fn record_response(&mut self, was_committed: bool, may_trail: bool) -> ReplicationMode {
        self.barred = match may_trail {
            true => self.barred.saturating_sub(1),
            false => BARRED_RESPONSES,
        };
        self.late = match was_committed && self.barred == 0 {
            true => (self.late + 1) % ENDS_AFTER,
            false => 0,
        };
        match (self.barred, self.late) {
            (1.., _) => ReplicationMode::Prompt,
            (0, ..BEGINS_AFTER) => ReplicationMode::Needed,
            (0, _) => ReplicationMode::Trails,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Late answers until the follower trails.
    fn begins_after(trailing: &mut TrailingTracker) -> u32 {
        (1..)
            .find(|_| trailing.record_response(true, true) == ReplicationMode::Trails)
            .unwrap()
    }

    #[test]
    fn follower_stops_trailing_when_needed_or_after_response_limit() {
        let mut trailing = TrailingTracker::default();
        assert_eq!(begins_after(&mut trailing), BEGINS_AFTER);
        assert_eq!(trailing.record_response(false, true), ReplicationMode::Needed);
        assert_eq!(begins_after(&mut trailing), BEGINS_AFTER);
        assert!((0..ENDS_AFTER).any(|_| trailing.record_response(true, true) == ReplicationMode::Needed));
        assert_eq!(begins_after(&mut trailing), BEGINS_AFTER);
    }

    #[test]
    fn waiting_consumer_suspends_trailing_for_many_responses() {
        let mut trailing = TrailingTracker::default();
        begins_after(&mut trailing);
        assert_eq!(trailing.record_response(true, false), ReplicationMode::Prompt);
        assert!(begins_after(&mut trailing) > BARRED_RESPONSES);
    }
}
