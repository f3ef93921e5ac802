//! Decides when the pending proposals become an entry.
//!
//! An entry costs about forty thread wake-ups across three nodes regardless of its size, as much as about two hundred
//! messages. It is therefore worth including messages that will arrive soon. A small batch waits for the entry in
//! flight. After an entry completes, the next one lingers for its callers, which usually send again together, as long
//! as that pays off. A lone caller never waits.

use std::time::Duration;

/// A batch with this many frames or bytes is proposed immediately, even while another entry is in flight. More than
/// half a full batch: otherwise callers that could fill two entries settle into three.
const EAGER_FRAMES: usize = 640;
const EAGER_BYTES: usize = 384 * 1024;
/// The in-flight limit for batches that reach those thresholds.
const ENTRIES_IN_FLIGHT: usize = 2;
/// The in-flight limit for full batches and for batches behind a late entry.
const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// An entry in flight for this long may never reach a quorum. The next batch is proposed anyway: a leader that has lost
/// its lease rejects it, so its callers get a definite failure.
const LATE: Duration = Duration::from_millis(100);
/// The next batch lingers only after an entry with at least this many frames or callers.
const LINGER_FRAMES_MIN: usize = 16;
/// The longest time to linger until three quarters of the callers have returned.
const LINGER_MAX: Duration = Duration::from_millis(2);
/// The maximum number of large entries that skip lingering before it is tried again.
const PAUSE_ENTRIES_MAX: u32 = 511;
/// After this many consecutive proposals that overlapped no other, the caller is alone.
const ALONE_AFTER: u32 = 4;

/// A number of callers and their frames.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchSize {
    pub callers: usize,
    pub frames: usize,
}

impl BatchSize {
    /// One frame can stand for many callers, such as the acknowledgements of a pop.
    fn is_worth_lingering(self) -> bool {
        self.frames.max(self.callers) >= LINGER_FRAMES_MIN
    }
}

/// The batch that has not been proposed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingBatch {
    pub size: BatchSize,
    pub bytes: usize,
    /// The batch fills an entry.
    pub is_full: bool,
}

impl PendingBatch {
    fn is_large(self) -> bool {
        self.size.frames >= EAGER_FRAMES || self.bytes >= EAGER_BYTES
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
    /// When the last entry was proposed, and its size.
    proposed_at: Duration,
    last: BatchSize,
    /// When the last entry in flight completed, and the size of the pending batch at that time.
    ended_at: Duration,
    pending_at_end: BatchSize,
    /// The frames that arrived while the last entry lingered, and how long it lingered.
    linger_arrivals: Option<(usize, Duration)>,
    /// The number of large entries that still skip lingering, and the length of the last such backoff.
    skips: u32,
    pause: u32,
    /// The number of proposals without overlap until the caller counts as alone.
    alone_in: u32,
}

impl BatchPacer {
    /// Returns when to propose the pending batch.
    pub fn next_proposal(&self, waiting: PendingBatch, in_flight: usize, now: Duration) -> ProposeAt {
        let at = |time: Duration| match time.saturating_sub(now) {
            Duration::ZERO => ProposeAt::Now,
            rest => ProposeAt::After(rest),
        };
        match in_flight {
            ENTRIES_IN_FLIGHT_MAX.. => ProposeAt::Later,
            _ if waiting.is_full => ProposeAt::Now,
            ..ENTRIES_IN_FLIGHT if waiting.is_large() => ProposeAt::Now,
            0 if self.should_linger() && !self.callers_returned(waiting.size) => at(self.ended_at + LINGER_MAX),
            0 => ProposeAt::Now,
            _ => at(self.proposed_at + LATE),
        }
    }

    /// Returns whether other work may go before a batch that is due, because that may add to it ([`super::gather`]).
    pub fn may_gather(&self, waiting: PendingBatch, in_flight: usize) -> bool {
        in_flight == 0 && self.is_concurrent() && !waiting.is_full && !waiting.is_large()
    }

    /// Returns whether recent proposals have overlapped.
    pub fn is_concurrent(&self) -> bool {
        self.alone_in > 0
    }

    fn should_linger(&self) -> bool {
        self.last.is_worth_lingering() && self.skips == 0
    }

    /// Returns whether most callers have returned, counted by callers or by frames: the number of frames per caller may
    /// change.
    fn callers_returned(&self, waiting: BatchSize) -> bool {
        let most = |now: usize, then: usize, answered: usize| 4 * now.saturating_sub(then) >= 3 * answered;
        most(waiting.callers, self.pending_at_end.callers, self.last.callers)
            || most(waiting.frames, self.pending_at_end.frames, self.last.frames)
    }

    /// Records a new proposal. It `overlaps` if an earlier one has no response yet.
    pub fn record_arrival(&mut self, overlaps: bool) {
        self.alone_in = match overlaps {
            true => ALONE_AFTER,
            false => self.alone_in.saturating_sub(1),
        };
    }

    /// Records that an entry was proposed while `in_flight` others were in flight.
    pub fn record_proposed(&mut self, entry: BatchSize, in_flight: usize, now: Duration) {
        let came = entry.frames.saturating_sub(self.pending_at_end.frames);
        let waited = now.saturating_sub(self.ended_at).min(LINGER_MAX);
        self.linger_arrivals = (in_flight == 0 && self.should_linger()).then_some((came, waited));
        // Count only entries that would have lingered. Otherwise every backlog after a stall would trigger the next
        // attempt.
        if self.last.is_worth_lingering() {
            self.skips = self.skips.saturating_sub(1);
        }
        (self.proposed_at, self.last) = (now, entry);
    }

    /// Records that the last entry in flight has completed.
    pub fn record_idle(&mut self, waiting: BatchSize, now: Duration) {
        (self.ended_at, self.pending_at_end) = (now, waiting);
        let Some((came, waited)) = self.linger_arrivals.take() else {
            return;
        };
        // Callers that wait for their responses mostly send while no entry is in flight. Others send at an even rate,
        // and lingering only adds to their latency.
        let took = now.saturating_sub(self.proposed_at);
        if came as u128 * took.as_nanos() > 2 * waiting.frames as u128 * waited.as_nanos() {
            self.pause /= 2;
        } else {
            self.pause = (2 * self.pause + 1).min(PAUSE_ENTRIES_MAX);
            self.skips = self.pause;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::BinaryHeap;
    use std::iter;

    use super::*;

    const MOMENT: Duration = Duration::from_micros(300);
    /// How long an entry is in flight in [`run`].
    const ENTRY: Duration = Duration::from_micros(700);

    fn waiting(frames: usize) -> PendingBatch {
        PendingBatch {
            size: BatchSize {
                callers: frames,
                frames,
            },
            bytes: frames * 300,
            is_full: false,
        }
    }

    /// At time 0 an entry of so many callers was proposed and ended, and so many others waited.
    fn after(callers: usize, pending_at_end: usize) -> BatchPacer {
        let mut pace = BatchPacer::default();
        pace.record_proposed(waiting(callers).size, 0, Duration::ZERO);
        pace.record_idle(waiting(pending_at_end).size, Duration::ZERO);
        pace
    }

    #[test]
    fn single_caller_is_proposed_immediately() {
        assert_eq!(
            BatchPacer::default().next_proposal(waiting(1), 0, MOMENT),
            ProposeAt::Now
        );
        assert_eq!(
            after(LINGER_FRAMES_MIN - 1, 0).next_proposal(waiting(1), 0, MOMENT),
            ProposeAt::Now
        );
        assert_eq!(after(200, 0).next_proposal(waiting(1), 0, LINGER_MAX), ProposeAt::Now);
        let mut after_batch = BatchPacer::default();
        after_batch.record_proposed(BatchSize { callers: 1, frames: 64 }, 0, Duration::ZERO);
        assert_eq!(after_batch.next_proposal(waiting(1), 0, MOMENT), ProposeAt::Now);
    }

    #[test]
    fn batch_lingers_until_most_previous_callers_return() {
        let pace = after(40, 20);
        assert_eq!(
            pace.next_proposal(waiting(49), 0, MOMENT),
            ProposeAt::After(LINGER_MAX - MOMENT)
        );
        assert_eq!(pace.next_proposal(waiting(50), 0, MOMENT), ProposeAt::Now);
        assert_eq!(
            after(1_000, 0).next_proposal(waiting(EAGER_FRAMES), 0, MOMENT),
            ProposeAt::Now
        );
    }

    #[test]
    fn batch_lingers_for_frames_with_many_callers() {
        let batch = |frames| PendingBatch {
            size: BatchSize {
                callers: 32 * frames,
                frames,
            },
            ..waiting(frames)
        };
        let mut pace = BatchPacer::default();
        pace.record_proposed(batch(4).size, 0, Duration::ZERO);
        assert_eq!(
            pace.next_proposal(batch(2), 0, MOMENT),
            ProposeAt::After(LINGER_MAX - MOMENT)
        );
        assert_eq!(pace.next_proposal(batch(3), 0, MOMENT), ProposeAt::Now);
    }

    #[test]
    fn small_batch_waits_for_in_flight_entry_unless_it_is_late() {
        let pace = after(1, 0);
        assert_eq!(
            pace.next_proposal(waiting(EAGER_FRAMES - 1), 1, MOMENT),
            ProposeAt::After(LATE - MOMENT)
        );
        assert_eq!(pace.next_proposal(waiting(EAGER_FRAMES), 1, MOMENT), ProposeAt::Now);
        let large = PendingBatch {
            bytes: EAGER_BYTES,
            ..waiting(1)
        };
        assert_eq!(pace.next_proposal(large, 1, MOMENT), ProposeAt::Now);
        assert_eq!(pace.next_proposal(waiting(1), 1, LATE), ProposeAt::Now);
        assert_eq!(
            pace.next_proposal(waiting(1_000), 2, MOMENT),
            ProposeAt::After(LATE - MOMENT)
        );
    }

    #[test]
    fn only_a_small_batch_of_concurrent_callers_gathers() {
        let mut pace = after(1, 0);
        pace.record_arrival(false);
        assert!(!pace.may_gather(waiting(1), 0));
        pace.record_arrival(true);
        assert!(pace.may_gather(waiting(1), 0));
        assert!(!pace.may_gather(waiting(1), 1) && !pace.may_gather(waiting(EAGER_FRAMES), 0));
        for _ in 0..ALONE_AFTER {
            pace.record_arrival(false);
        }
        assert!(!pace.may_gather(waiting(1), 0));
    }

    #[test]
    fn full_batches_are_pipelined_up_to_the_in_flight_limit() {
        let full = PendingBatch {
            is_full: true,
            ..waiting(1_024)
        };
        assert_eq!(after(1_024, 0).next_proposal(full, 7, MOMENT), ProposeAt::Now);
        assert_eq!(after(1_024, 0).next_proposal(full, 8, MOMENT), ProposeAt::Later);
    }

    /// Simulates two seconds. Callers first send at the given times, then again after each response, with a delay that
    /// depends on their position in the entry. Returns the mean frames per entry, and the fraction of frames that
    /// waited while no entry was in flight.
    fn run(first: impl Iterator<Item = Duration>, again: impl Fn(u32) -> Option<Duration>) -> (usize, f64) {
        let mut coming: BinaryHeap<_> = first.map(Reverse).collect();
        let (mut pace, mut waits, mut outstanding) = (BatchPacer::default(), 0, None);
        let (mut entries, mut frames, mut held) = (0, 0, 0);
        for now in (0..200_000).map(|step| step * Duration::from_micros(10)) {
            while coming.peek().is_some_and(|Reverse(at)| *at <= now) {
                coming.pop();
                waits += 1;
            }
            if let Some((_, answered)) = outstanding.take_if(|(ends, _)| *ends <= now) {
                coming.extend((0..answered).filter_map(&again).map(|after| Reverse(now + after)));
                pace.record_idle(waiting(waits).size, now);
            }
            if outstanding.is_none() && waits > 0 && pace.next_proposal(waiting(waits), 0, now) == ProposeAt::Now {
                held += if now > pace.ended_at { waits } else { 0 };
                pace.record_proposed(waiting(waits).size, 0, now);
                outstanding = Some((now + ENTRY, waits as u32));
                (entries, frames, waits) = (entries + 1, frames + waits, 0);
            }
        }
        (frames / entries, held as f64 / frames as f64)
    }

    #[test]
    fn closed_loop_callers_converge_to_shared_entries() {
        let step = Duration::from_micros(15);
        let (frames, _) = run((0..64).map(|place| place * step), |place| Some(MOMENT + place * step));
        assert!(frames >= 48, "{frames} of 64 callers in an entry");
    }

    #[test]
    fn evenly_spaced_callers_are_rarely_delayed() {
        for gap_us in [5, 10, 20, 40] {
            let gap = Duration::from_micros(gap_us);
            let (_, held) = run((0..2_000_000 / gap_us as u32).map(|place| place * gap), |_| None);
            assert!(held < 0.02, "{held} of those that come every {gap:?}");
        }
    }

    /// Of 200 stalls of 5 ms, at 5,000 callers a second.
    #[test]
    fn evenly_spaced_callers_are_rarely_delayed_after_a_stall() {
        let (mut pace, mut now, mut held) = (BatchPacer::default(), Duration::ZERO, 0);
        for frames in iter::repeat_n([25].into_iter().chain([4; 130]), 200).flatten() {
            if let ProposeAt::After(rest) = pace.next_proposal(waiting(frames), 0, now) {
                (now, held) = (now + rest, held + 1);
            }
            pace.record_proposed(waiting(frames).size, 0, now);
            now += ENTRY;
            pace.record_idle(waiting(4).size, now);
        }
        assert!(held <= 8, "{held}");
    }
}
