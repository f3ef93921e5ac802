//! Decides when the pending proposals become an entry.
//!
//! An entry costs about forty thread wake-ups across three nodes regardless of its size, as much as about two hundred
//! messages. So there is one rule: a batch is proposed while fewer entries are in flight than its limit, and grows otherwise.
//! The limit is one entry, two if the batch is large or if entries mostly wait for the network and the disk, and eight if
//! the batch is full or the last entry is late.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A batch with this many frames or bytes is large. More than half a full batch: otherwise callers that could fill two
/// entries settle into three.
const LARGE_FRAMES: usize = 640;
const LARGE_BYTES: usize = 384 * 1024;
/// The in-flight limit for large batches, and while entries mostly wait. A third entry gains nothing across zones.
const IN_FLIGHT_OVERLAPPING: usize = 2;
/// The in-flight limit for full batches and for batches behind a late entry.
const IN_FLIGHT_MAX: usize = 8;
/// An entry in flight for this long may never reach a quorum. The next batch is proposed anyway: a leader that has lost
/// its lease rejects it, so its callers get a definite failure.
const LATE: Duration = Duration::from_millis(100);
/// Faster entries spend most of their time on processors, where an overlapping entry only competes with them.
const WAITING_LATENCY_MIN: Duration = Duration::from_micros(1_500);
/// The lowest latency is that of the last one to two times this many entries.
const LATENCY_WINDOW: u32 = 256;
/// After this many consecutive proposals that overlapped no other, the caller is alone.
const ALONE_AFTER: u32 = 4;
/// No send is throttled for longer, so that it stays far from the clients' timeout of 3 s.
const THROTTLED_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchSize {
    pub frames: usize,
    pub bytes: usize,
}

impl BatchSize {
    /// A batch of this size fills an entry. A larger proposal gets an entry of its own.
    pub const FULL: Self = Self {
        frames: 1024,
        bytes: 1024 * 1024,
    };

    pub fn is_full(self) -> bool {
        self.frames >= Self::FULL.frames || self.bytes >= Self::FULL.bytes
    }

    fn is_large(self) -> bool {
        self.frames >= LARGE_FRAMES || self.bytes >= LARGE_BYTES
    }
}

impl Add for BatchSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            frames: self.frames + other.frames,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl Sub for BatchSize {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            frames: self.frames - other.frames,
            bytes: self.bytes - other.bytes,
        }
    }
}

/// When to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProposeAt {
    Now,
    /// After this delay, unless a proposal arrives or an entry completes first.
    After(Duration),
    /// After an entry in flight has completed.
    Later,
}

/// The history of recent entries. Times are relative to an arbitrary origin.
#[derive(Debug, Default)]
pub(super) struct BatchPacer {
    /// When the last entry was proposed, and the last full entry of sends.
    proposed_at: Duration,
    bulk_at: Duration,
    /// The number of proposals without overlap until the caller counts as alone.
    alone_in: u32,
    /// A moving average of the latency of about eight entries.
    latency: Duration,
    /// The lowest latency in the current window of entries and in the previous one, and the entries so far.
    lowest: [Duration; 2],
    entries: u32,
}

impl BatchPacer {
    /// Returns when to propose the pending batch.
    pub fn next_proposal(&self, waiting: BatchSize, in_flight: usize, now: Duration) -> ProposeAt {
        let late_in = (self.proposed_at + LATE).saturating_sub(now);
        let limit = if late_in.is_zero() || waiting.is_full() {
            IN_FLIGHT_MAX
        } else if waiting.is_large() || self.mostly_waits() {
            IN_FLIGHT_OVERLAPPING
        } else {
            1
        };
        match in_flight {
            IN_FLIGHT_MAX.. => ProposeAt::Later,
            _ if in_flight < limit => ProposeAt::Now,
            _ => ProposeAt::After(late_in),
        }
    }

    /// Returns whether entries spend their time on the network and the disk. Queues for a processor would make them take
    /// much longer than the fastest one.
    fn mostly_waits(&self) -> bool {
        let lowest = self.lowest[0].min(self.lowest[1]);
        lowest >= WAITING_LATENCY_MIN && self.latency < 2 * lowest
    }

    /// Returns how long the next full entry of sends must wait, if such entries are `interval` apart and its oldest send
    /// arrived at `since`.
    pub fn throttled_for(&self, interval: Duration, since: Duration, now: Duration) -> Option<Duration> {
        let due = (self.bulk_at + interval).min(since + THROTTLED_MAX);
        Some(due.saturating_sub(now)).filter(|rest| !rest.is_zero())
    }

    /// Returns whether other work may go before a batch that is due, because that may add to it ([`super::gather`]).
    pub fn may_gather(&self, waiting: BatchSize, in_flight: usize) -> bool {
        in_flight == 0 && self.is_concurrent() && !waiting.is_large()
    }

    /// Returns whether recent proposals have overlapped.
    pub fn is_concurrent(&self) -> bool {
        self.alone_in > 0
    }

    /// Records a new proposal. It `overlaps` if an earlier one has no response yet.
    pub fn record_arrival(&mut self, overlaps: bool) {
        self.alone_in = match overlaps {
            true => ALONE_AFTER,
            false => self.alone_in.saturating_sub(1),
        };
    }

    /// Records that an entry was proposed. It `is_bulk` if sends fill it.
    pub fn record_proposed(&mut self, is_bulk: bool, now: Duration) {
        self.proposed_at = now;
        if is_bulk {
            self.bulk_at = now;
        }
    }

    /// Records that an entry has failed. Its leadership has probably ended, and the next one starts without overlap: a batch
    /// that a leader without a lease rejects is retried only if no later one was submitted.
    pub fn record_failure(&mut self) {
        (self.lowest, self.entries) = Default::default();
    }

    /// Records how long an entry took from its proposal until it was applied.
    pub fn record_latency(&mut self, latency: Duration) {
        if self.entries == 0 {
            (self.latency, self.lowest) = (latency, [latency; 2]);
        } else if self.entries.is_multiple_of(LATENCY_WINDOW) {
            self.lowest = [latency, self.lowest[0]];
        }
        self.entries = self.entries.wrapping_add(1);
        self.lowest[0] = self.lowest[0].min(latency);
        self.latency = (7 * self.latency + latency) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Duration = Duration::from_micros(300);
    const MS: Duration = Duration::from_millis(1);

    fn frames(frames: usize) -> BatchSize {
        BatchSize {
            frames,
            bytes: frames * 300,
        }
    }

    /// Returns how many entries must be in flight for a batch to wait.
    fn limit(pace: &BatchPacer, waiting: BatchSize, now: Duration) -> usize {
        let waits = |in_flight: &usize| pace.next_proposal(waiting, *in_flight, now) != ProposeAt::Now;
        (0..).find(waits).unwrap()
    }

    #[test]
    fn larger_batches_are_proposed_beside_more_entries() {
        let pace = BatchPacer::default();
        let limits = [1, LARGE_FRAMES - 1, LARGE_FRAMES, 1_023, 1_024].map(|count| limit(&pace, frames(count), MOMENT));
        assert_eq!(limits, [1, 1, 2, 2, 8]);
        assert_eq!(
            limit(
                &pace,
                BatchSize {
                    frames: 1,
                    bytes: LARGE_BYTES
                },
                MOMENT
            ),
            2
        );
    }

    #[test]
    fn a_batch_waits_only_until_the_last_entry_is_late() {
        let mut pace = BatchPacer::default();
        pace.record_proposed(false, MS);
        assert_eq!(
            pace.next_proposal(frames(1), 1, MS + MOMENT),
            ProposeAt::After(LATE - MOMENT)
        );
        assert_eq!(pace.next_proposal(frames(1), 7, MS + LATE), ProposeAt::Now);
        assert_eq!(pace.next_proposal(frames(1), 8, MS + LATE), ProposeAt::Later);
    }

    #[test]
    fn small_batches_overlap_only_while_entries_are_slow_and_steady() {
        let mut pace = BatchPacer::default();
        let mut limit_after = |latency, entries| {
            (0..entries).for_each(|_| pace.record_latency(latency));
            limit(&pace, frames(1), MOMENT)
        };
        assert_eq!(limit_after(4 * MS, 10), 2, "across zones");
        assert_eq!(limit_after(20 * MS, 10), 1, "without a processor to spare");
        assert_eq!(limit_after(5 * MS, 20), 2);
        assert_eq!(limit_after(MS, 100), 1, "on a fast network and disk");
        assert_eq!(
            limit_after(4 * MS, 2 * LATENCY_WINDOW),
            2,
            "the fast entries are forgotten"
        );
        pace.record_failure();
        assert_eq!(limit(&pace, frames(1), MOMENT), 1);
        pace.record_latency(4 * MS);
        assert_eq!(limit(&pace, frames(1), MOMENT), 2);
    }

    #[test]
    fn throttled_entries_keep_their_interval_unless_a_send_has_waited_too_long() {
        let (mut pace, start) = (BatchPacer::default(), 1_000 * MS);
        pace.record_proposed(true, start);
        pace.record_proposed(false, start + 5 * MS);
        let now = start + 10 * MS;
        assert_eq!(pace.throttled_for(Duration::ZERO, now, now), None);
        assert_eq!(pace.throttled_for(30 * MS, now, now), Some(20 * MS));
        assert_eq!(pace.throttled_for(30 * MS, now - THROTTLED_MAX, now), None);
    }

    #[test]
    fn only_a_small_batch_of_concurrent_callers_gathers() {
        let mut pace = BatchPacer::default();
        pace.record_arrival(false);
        assert!(!pace.may_gather(frames(1), 0));
        pace.record_arrival(true);
        assert!(pace.may_gather(frames(1), 0));
        assert!(!pace.may_gather(frames(1), 1) && !pace.may_gather(frames(LARGE_FRAMES), 0));
        for _ in 0..ALONE_AFTER {
            pace.record_arrival(false);
        }
        assert!(!pace.may_gather(frames(1), 0));
    }
}
