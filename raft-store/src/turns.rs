//! Holds the schedule on which a leader proposes entries under concurrent load.
//!
//! Turns are evenly spaced instants. The owner of the replica sets them ([`crate::group::Group::set_turns`]), so that
//! the entries of several Raft groups are written and replicated at the same time, and their callers return together.
//!
//! Invariant: turns affect only when entries and commits are sent.

use std::time::Duration;

use openraft::Instant;
use parking_lot::Mutex;

#[derive(Clone, Copy)]
struct Schedule<I> {
    /// Never zero.
    interval: Duration,
    set_at: I,
    /// The time from some earlier turn to `set_at`.
    phase: Duration,
}

/// The turns of one replica. There are none by default.
pub struct Turns<I>(Mutex<Option<Schedule<I>>>);

impl<I> Default for Turns<I> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<I: Instant> Turns<I> {
    /// See [`crate::group::Group::set_turns`].
    pub fn set(&self, interval: Duration, phase: Duration) {
        *self.0.lock() = (!interval.is_zero()).then(|| Schedule {
            interval,
            set_at: I::now(),
            phase,
        });
    }

    /// Returns the time between turns, or zero if there are none.
    pub fn interval(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |schedule| schedule.interval)
    }

    /// Returns the time until the next turn, which is at most one interval.
    pub fn until_next(&self) -> Option<Duration> {
        let schedule = (*self.0.lock())?;
        let since_turn = schedule.phase + schedule.set_at.elapsed();
        Some(until_multiple(since_turn, schedule.interval))
    }
}

/// Returns the time from `time` to the next greater multiple of `interval`.
fn until_multiple(time: Duration, interval: Duration) -> Duration {
    let past = u64::try_from(time.as_nanos() % interval.as_nanos()).unwrap_or(u64::MAX);
    interval - Duration::from_nanos(past)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_turn_is_at_most_one_interval_away() {
        let micros = Duration::from_micros;
        for (time, rest) in [(0, 4_000), (1, 3_999), (3_999, 1), (4_000, 4_000), (41_500, 2_500)] {
            assert_eq!(until_multiple(micros(time), micros(4_000)), micros(rest), "{time}");
        }
    }

    #[test]
    fn an_interval_of_zero_ends_the_turns() {
        let (turns, interval) = (Turns::<std::time::Instant>::default(), Duration::from_millis(4));
        assert_eq!(turns.until_next(), None);
        turns.set(interval, Duration::from_secs(1));
        assert!(turns.until_next().is_some_and(|rest| rest <= interval));
        turns.set(Duration::ZERO, Duration::from_secs(1));
        assert_eq!(turns.until_next(), None);
    }
}
