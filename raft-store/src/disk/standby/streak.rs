//! Decides which appends the worker may run inline: those in a *streak* of small, fast appends in close succession.
//!
//! All of the worker's tasks wait during such an append, so a slow disk or a busy worker ends the streak.

use std::time::Duration;

/// The maximum average append latency. Above it, two wake-ups cost comparatively little.
const LATENCY_MAX: Duration = Duration::from_millis(1);
/// Caps each latency sample, because a single stall may be an outlier.
const SAMPLE_MAX: Duration = Duration::from_millis(4);
/// A larger append holds many messages, and the worker has work to do for the next ones meanwhile.
const BYTES_MAX: usize = 8 << 10;
/// The maximum time that the worker may spend on other work between two reports of its busy time. It reports when it
/// becomes idle, and every few dozen tasks.
const BUSY_MAX: Duration = Duration::from_millis(2);
/// With longer gaps the spare's watch costs more than it saves.
const GAP_MAX: Duration = Duration::from_millis(20);
/// The number of appends that starts a streak.
const BEGINS_AFTER: u32 = 4;

/// An append that is about to start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Append {
    pub bytes: usize,
    /// The current time, relative to an arbitrary origin.
    pub now: Duration,
    /// The worker's total busy time as of its last report.
    pub busy: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Streak {
    last: Append,
    /// Appends since the last one that broke the streak.
    appends: u32,
    /// A moving average of the latency of about eight appends.
    average_latency: Duration,
    /// The time spent in inline appends since the worker's last report.
    unreported: Duration,
}

impl Streak {
    /// Returns whether the next append is likely to be part of a streak.
    pub fn is_on(&self) -> bool {
        self.appends >= BEGINS_AFTER && self.average_latency <= LATENCY_MAX
    }

    /// Records the start of an append. Returns whether it is part of a streak.
    pub fn begin(&mut self, append: Append) -> bool {
        let last = std::mem::replace(&mut self.last, append);
        let other_work = match append.busy.saturating_sub(last.busy) {
            Duration::ZERO => Duration::ZERO,
            reported => reported.saturating_sub(std::mem::take(&mut self.unreported)),
        };
        if append.now > last.now + GAP_MAX || append.bytes > BYTES_MAX || other_work > BUSY_MAX {
            self.appends = 0;
        }
        self.is_on()
    }

    /// Records the end of an append.
    pub fn end(&mut self, took: Duration, was_on_worker: bool) {
        if was_on_worker {
            self.unreported += took;
        }
        self.appends = self.appends.saturating_add(1);
        self.average_latency = (7 * self.average_latency + took.min(SAMPLE_MAX)) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_micros(400);
    const SLOW: Duration = Duration::from_millis(10);

    /// Of so many appends, each changed from the one before, how many the worker does itself.
    fn on_worker(streak: &mut Streak, appends: u32, took: Duration, change: impl Fn(&mut Append)) -> u32 {
        let one = |_| {
            let mut append = Append {
                bytes: 1,
                ..streak.last
            };
            append.busy += streak.unreported;
            change(&mut append);
            let is_on = streak.begin(append);
            streak.end(took, is_on);
            u32::from(is_on)
        };
        (0..appends).map(one).sum()
    }

    fn long_streak() -> Streak {
        let mut streak = Streak::default();
        assert_eq!(on_worker(&mut streak, 100, USUAL, |_| {}), 100 - BEGINS_AFTER);
        streak
    }

    #[test]
    fn a_slow_disk_ends_a_streak_and_one_slow_append_does_not() {
        assert_eq!(on_worker(&mut long_streak(), 100, SLOW, |_| {}), 2);
        assert!(on_worker(&mut long_streak(), 100, 2 * LATENCY_MAX, |_| {}) <= 4);
        let mut streak = long_streak();
        on_worker(&mut streak, 1, SLOW, |_| {});
        assert_eq!(on_worker(&mut streak, 100, USUAL, |_| {}), 100);
    }

    #[test]
    fn large_or_rare_appends_or_a_busy_worker_prevent_a_streak() {
        let changes: [fn(&mut Append); 3] = [
            |append| append.busy += 2 * BUSY_MAX,
            |append| append.bytes = BYTES_MAX + 1,
            |append| append.now += 2 * GAP_MAX,
        ];
        for change in changes {
            assert_eq!(on_worker(&mut long_streak(), 100, USUAL, change), 0);
        }
    }
}
