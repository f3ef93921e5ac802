//! When what waits becomes an entry.
//!
//! An entry costs some forty turns of threads on three nodes, whatever is in it: as much as some two hundred messages. So it takes
//! along what comes soon anyway. Few messages wait for the entry under way, and callers that had their answers together are waited
//! for, as long as that pays: they mostly ask again together. A lone message waits for nothing.

use std::time::Duration;

/// So many frames, or bytes, are worth an entry at once, also beside another one. More than half a full batch: else callers that
/// could fill two entries settle into three.
const FRAMES_WORTH_IT: usize = 640;
const BYTES_WORTH_IT: usize = 384 * 1024;
/// What is worth it is proposed up to this many in flight.
const ENTRIES_IN_FLIGHT: usize = 2;
/// Full batches, and batches behind a late entry, are proposed up to this many in flight.
const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// An entry that is under way for so long may wait for a majority in vain. What comes after it is tried nevertheless: a leader
/// that has lost its lease refuses it, and its callers know that it is not done.
const LATE: Duration = Duration::from_millis(100);
/// The callers of an entry with so many frames are waited for.
const FRAMES_WAITED_FOR: usize = 16;
/// How long they are waited for, until three quarters of them are back.
const BACK_WITHIN: Duration = Duration::from_millis(2);
/// Most large entries that go without waiting before it is tried again.
const PAUSE_ENTRIES_MAX: u32 = 511;

/// Callers and their frames.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Crowd {
    pub callers: usize,
    pub frames: usize,
}

/// What waits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    pub crowd: Crowd,
    pub bytes: usize,
    /// No more fits into one entry.
    pub is_full: bool,
}

/// When to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    Now,
    /// Unless more comes or an entry ends before.
    After(Duration),
    /// An entry has to end first.
    Later,
}

/// What was proposed before. Times count from any one moment.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the last entry was proposed, and what it had.
    proposed: Duration,
    last: Crowd,
    /// When none was under way any more, and what already waited then.
    ended: Duration,
    left_behind: Crowd,
    /// The frames that came while the last entry waited for callers, and how long it did.
    came_back: Option<(usize, Duration)>,
    /// Large entries that still go without waiting, and how many did the last time.
    skips: u32,
    pause: u32,
}

impl Pace {
    /// When what waits becomes an entry.
    pub fn when(&self, waiting: Waiting, in_flight: usize, now: Duration) -> When {
        let at = |time: Duration| match time.saturating_sub(now) {
            Duration::ZERO => When::Now,
            rest => When::After(rest),
        };
        let is_worth_it = waiting.crowd.frames >= FRAMES_WORTH_IT || waiting.bytes >= BYTES_WORTH_IT;
        match in_flight {
            ENTRIES_IN_FLIGHT_MAX.. => When::Later,
            _ if waiting.is_full => When::Now,
            ..ENTRIES_IN_FLIGHT if is_worth_it => When::Now,
            0 if self.waits_for_callers() && !self.are_back(waiting.crowd) => at(self.ended + BACK_WITHIN),
            0 => When::Now,
            _ => at(self.proposed + LATE),
        }
    }

    fn waits_for_callers(&self) -> bool {
        self.last.frames >= FRAMES_WAITED_FOR && self.skips == 0
    }

    /// By either count: callers may come back in other numbers of frames, and frames in other numbers of callers.
    fn are_back(&self, waiting: Crowd) -> bool {
        let most = |now: usize, then: usize, answered: usize| 4 * now.saturating_sub(then) >= 3 * answered;
        most(waiting.callers, self.left_behind.callers, self.last.callers)
            || most(waiting.frames, self.left_behind.frames, self.last.frames)
    }

    /// An entry is proposed, beside so many others.
    pub fn proposed(&mut self, entry: Crowd, in_flight: usize, now: Duration) {
        let came = entry.frames.saturating_sub(self.left_behind.frames);
        let waited = now.saturating_sub(self.ended).min(BACK_WITHIN);
        self.came_back = (in_flight == 0 && self.waits_for_callers()).then_some((came, waited));
        // Only entries that would have waited count. Else every backlog after a stall would be the next try.
        if self.last.frames >= FRAMES_WAITED_FOR {
            self.skips = self.skips.saturating_sub(1);
        }
        (self.proposed, self.last) = (now, entry);
    }

    /// No entry is under way any more.
    pub fn ended(&mut self, waiting: Crowd, now: Duration) {
        (self.ended, self.left_behind) = (now, waiting);
        let Some((came, waited)) = self.came_back.take() else {
            return;
        };
        // Callers that wait for their answers come mostly while no entry is under way. Others come evenly, and waiting for them
        // only makes their answers late.
        let took = now.saturating_sub(self.proposed);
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
    /// How long an entry is under way in [`run`].
    const ENTRY: Duration = Duration::from_micros(700);

    fn waiting(frames: usize) -> Waiting {
        Waiting {
            crowd: Crowd {
                callers: frames,
                frames,
            },
            bytes: frames * 300,
            is_full: false,
        }
    }

    /// At time 0 an entry of so many callers was proposed and ended, and so many others waited.
    fn after(callers: usize, left_behind: usize) -> Pace {
        let mut pace = Pace::default();
        pace.proposed(waiting(callers).crowd, 0, Duration::ZERO);
        pace.ended(waiting(left_behind).crowd, Duration::ZERO);
        pace
    }

    #[test]
    fn a_lone_caller_waits_for_nothing() {
        assert_eq!(Pace::default().when(waiting(1), 0, MOMENT), When::Now);
        assert_eq!(after(FRAMES_WAITED_FOR - 1, 0).when(waiting(1), 0, MOMENT), When::Now);
        assert_eq!(after(200, 0).when(waiting(1), 0, BACK_WITHIN), When::Now);
        let mut after_batch = Pace::default();
        after_batch.proposed(Crowd { callers: 1, frames: 64 }, 0, Duration::ZERO);
        assert_eq!(after_batch.when(waiting(1), 0, MOMENT), When::Now);
    }

    #[test]
    fn callers_that_were_answered_together_are_waited_for_until_most_are_back() {
        let pace = after(40, 20);
        assert_eq!(pace.when(waiting(49), 0, MOMENT), When::After(BACK_WITHIN - MOMENT));
        assert_eq!(pace.when(waiting(50), 0, MOMENT), When::Now);
        assert_eq!(after(1_000, 0).when(waiting(FRAMES_WORTH_IT), 0, MOMENT), When::Now);
    }

    #[test]
    fn few_messages_wait_for_the_entry_under_way_unless_that_is_late() {
        let pace = after(1, 0);
        assert_eq!(
            pace.when(waiting(FRAMES_WORTH_IT - 1), 1, MOMENT),
            When::After(LATE - MOMENT)
        );
        assert_eq!(pace.when(waiting(FRAMES_WORTH_IT), 1, MOMENT), When::Now);
        let large = Waiting {
            bytes: BYTES_WORTH_IT,
            ..waiting(1)
        };
        assert_eq!(pace.when(large, 1, MOMENT), When::Now);
        assert_eq!(pace.when(waiting(1), 1, LATE), When::Now);
        assert_eq!(pace.when(waiting(1_000), 2, MOMENT), When::After(LATE - MOMENT));
    }

    #[test]
    fn full_batches_follow_each_other() {
        let full = Waiting {
            is_full: true,
            ..waiting(1_024)
        };
        assert_eq!(after(1_024, 0).when(full, 7, MOMENT), When::Now);
        assert_eq!(after(1_024, 0).when(full, 8, MOMENT), When::Later);
    }

    /// Runs for two seconds. Callers come at these times, and again so long after their answer, by their place in the entry.
    /// Returns the mean frames of an entry, and the part of all frames that waited while no entry was under way.
    fn run(first: impl Iterator<Item = Duration>, again: impl Fn(u32) -> Option<Duration>) -> (usize, f64) {
        let mut coming: BinaryHeap<_> = first.map(Reverse).collect();
        let (mut pace, mut waits, mut under_way) = (Pace::default(), 0, None);
        let (mut entries, mut frames, mut held) = (0, 0, 0);
        for now in (0..200_000).map(|step| step * Duration::from_micros(10)) {
            while coming.peek().is_some_and(|Reverse(at)| *at <= now) {
                coming.pop();
                waits += 1;
            }
            if let Some((_, answered)) = under_way.take_if(|(ends, _)| *ends <= now) {
                coming.extend((0..answered).filter_map(&again).map(|after| Reverse(now + after)));
                pace.ended(waiting(waits).crowd, now);
            }
            if under_way.is_none() && waits > 0 && pace.when(waiting(waits), 0, now) == When::Now {
                held += if now > pace.ended { waits } else { 0 };
                pace.proposed(waiting(waits).crowd, 0, now);
                under_way = Some((now + ENTRY, waits as u32));
                (entries, frames, waits) = (entries + 1, frames + waits, 0);
            }
        }
        (frames / entries, held as f64 / frames as f64)
    }

    #[test]
    fn callers_that_wait_for_their_answers_come_to_share_entries() {
        let step = Duration::from_micros(15);
        let (frames, _) = run((0..64).map(|place| place * step), |place| Some(MOMENT + place * step));
        assert!(frames >= 48, "{frames} of 64 callers in an entry");
    }

    #[test]
    fn callers_that_come_evenly_are_hardly_ever_held() {
        for gap_us in [5, 10, 20, 40] {
            let gap = Duration::from_micros(gap_us);
            let (_, held) = run((0..2_000_000 / gap_us as u32).map(|place| place * gap), |_| None);
            assert!(held < 0.02, "{held} of those that come every {gap:?}");
        }
    }

    /// Of 200 stalls of 5 ms, at 5,000 callers a second.
    #[test]
    fn callers_that_come_evenly_are_hardly_ever_held_after_a_stall() {
        let (mut pace, mut now, mut held) = (Pace::default(), Duration::ZERO, 0);
        for frames in iter::repeat_n([25].into_iter().chain([4; 130]), 200).flatten() {
            if let When::After(rest) = pace.when(waiting(frames), 0, now) {
                (now, held) = (now + rest, held + 1);
            }
            pace.proposed(waiting(frames).crowd, 0, now);
            now += ENTRY;
            pace.ended(waiting(4).crowd, now);
        }
        assert!(held <= 8, "{held}");
    }
}
