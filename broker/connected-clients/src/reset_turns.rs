//! Lets one Raft group at a time send RESET_CONSUMER_CLIENT_OFFSET to a client, at the coordinator of its client id.
//!
//! The Java client handles that request under a lock, on the pool that also completes its own requests. The pool has one
//! thread per processor. Once overlapping resets hold all threads, every request of the client times out, including its sends.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A client sleeps for 10 s, and then rebalances.
pub const TURN: Duration = Duration::from_secs(15);
/// Maximum concurrent turns. At the limit, other clients wait.
const ENTRIES_MAX: usize = 1_024;

/// When each client's turn began.
#[derive(Debug, Default)]
pub struct ResetTurns(Mutex<HashMap<String, Instant>>);

impl ResetTurns {
    /// Begins a turn, unless the client may still be busy with a reset.
    pub fn take(&self, client_id: &str, now: Instant) -> bool {
        let mut all = self.0.lock();
        all.retain(|_, begun| now.saturating_duration_since(*begun) < TURN);
        let is_free = all.len() < ENTRIES_MAX && !all.contains_key(client_id);
        if is_free {
            all.insert(client_id.to_owned(), now);
        }
        is_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_one_turn_at_a_time_and_a_refusal_does_not_extend_it() {
        let (turns, now) = (ResetTurns::default(), Instant::now());
        assert!(turns.take("a", now) && turns.take("b", now));
        assert!(!turns.take("a", now + TURN / 2));
        assert!(turns.take("a", now + TURN) && !turns.take("a", now + TURN));
    }
}
