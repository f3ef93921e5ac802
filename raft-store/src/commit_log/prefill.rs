//! Prefills log files with zeros ahead of the writer, so that an fsync after an append writes no metadata.
//!
//! The task in `prefiller.rs` fills the active file in steps and prepares the next one. [`FileSpace`] coordinates it
//! with the writer: a range is either being zeroed or claimed by the writer, and a claimed range is never zeroed. Each
//! step is fsynced separately, so the writer's fsync never finds a backlog of zeros.
//!
//! An append queues on the disk behind a step in flight. Steps are therefore small while appends are small, and run one
//! at a time as the writer uses up the zeros. Only a new file gets its first zeros all at once.
//!
//! No zeros are written while appends are large: writing their bytes twice would cost more than the metadata does.
//!
//! Prefilling is only an optimization. It stops when the disk is nearly full, without failing the log. With async
//! flush no append waits for an fsync, so the task does not run.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::disk::Disk;

/// The minimum and maximum size of a step.
const STEP_BYTES_MIN: u64 = 128 << 10;
const STEP_BYTES_MAX: u64 = 1 << 20;
/// A step covers about this many appends.
const APPENDS_PER_STEP: u64 = 32;

/// The average append size from which no zeros are written: about the size of the metadata that an append then writes.
const LARGE_APPEND_BYTES: u64 = 16 << 10;
/// The average covers about this many appends. Each dip below [`LARGE_APPEND_BYTES`] costs a window of zeros, so a few
/// small appends must not cause one.
const AVERAGED_APPENDS: u64 = 32;

/// A moving average of the size of appends.
#[derive(Debug, Default)]
pub(super) struct AverageAppend(AtomicU64);

impl AverageAppend {
    /// Records an append. Only the writer calls this.
    pub fn record(&self, bytes: u64) {
        // Cap the sample, so that one huge append among small ones has little effect.
        let bytes = bytes.min(4 * LARGE_APPEND_BYTES);
        let average = self.0.load(Ordering::Relaxed);
        let sum = (AVERAGED_APPENDS - 1) * average + bytes;
        self.0.store(sum / AVERAGED_APPENDS, Ordering::Relaxed);
    }

    pub fn is_large(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= LARGE_APPEND_BYTES
    }

    pub fn step_bytes(&self) -> u64 {
        let bytes = APPENDS_PER_STEP * self.0.load(Ordering::Relaxed);
        bytes.next_power_of_two().clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)
    }
}

/// How far prefilling stays ahead of the writer, and its step size. Both are 0 if it is disabled.
#[derive(Clone, Copy, Debug)]
pub(super) struct PrefillWindow {
    pub bytes: u64,
    pub step: u64,
}

/// Tracks which ranges of a file belong to the writer and which to the prefill task.
pub(super) struct FileSpace {
    ranges: Mutex<Ranges>,
    /// Notified when a step ends; only the writer waits.
    step_done: Notify,
}

struct Ranges {
    /// The writer owns everything below this position.
    claimed: u64,
    /// Everything from `claimed` up to here is zeros on disk.
    zeroed: u64,
    /// The end of the range being zeroed.
    filling: Option<u64>,
    /// Prefilling is suspended: the disk is nearly full, or the writer is about to truncate or remove the file.
    suspended: bool,
}

impl Ranges {
    /// Returns the range of the next step, if one is due. Steps end at multiples of their size, so that whole blocks
    /// are zeroed.
    fn due(&self, window: PrefillWindow, file_bytes: u64) -> Option<(u64, u64)> {
        let round_down = |position: u64| Some(position - position.checked_rem(window.step)?);
        let from = self.zeroed.max(self.claimed);
        let goal = round_down(self.claimed.saturating_add(window.bytes))?.min(file_bytes);
        let to = (round_down(from)? + window.step).min(goal);
        (!self.suspended && from < to).then_some((from, to))
    }
}

impl FileSpace {
    /// Creates the tracker for a file of `length` bytes.
    pub fn new(length: u64) -> Self {
        let ranges = Ranges {
            claimed: length,
            zeroed: length,
            filling: None,
            suspended: false,
        };
        Self {
            ranges: Mutex::new(ranges),
            step_done: Notify::new(),
        }
    }

    /// Records that the file's records end at `written` and are followed by zeros up to `zeroed`.
    pub fn set(&self, written: u64, zeroed: u64) {
        let mut ranges = self.ranges.lock();
        ranges.claimed = written;
        ranges.zeroed = zeroed.max(written);
        ranges.suspended = false;
    }

    /// Claims the file up to `end` for the writer, waiting for an overlapping step in flight. The next step starts
    /// after `end`.
    pub async fn claim(&self, end: u64) {
        loop {
            {
                let mut ranges = self.ranges.lock();
                ranges.claimed = ranges.claimed.max(end);
                if ranges.filling.is_none() || end <= ranges.zeroed {
                    return;
                }
            }
            self.step_done.notified().await;
        }
    }

    /// Suspends prefilling until [`FileSpace::set`], and waits for the step in flight.
    pub async fn hold(&self) {
        loop {
            {
                let mut ranges = self.ranges.lock();
                ranges.suspended = true;
                if ranges.filling.is_none() {
                    return;
                }
            }
            self.step_done.notified().await;
        }
    }

    /// Returns the size of the file on disk in bytes.
    pub fn allocated(&self) -> u64 {
        let ranges = self.ranges.lock();
        ranges.zeroed.max(ranges.claimed)
    }

    /// Returns whether a step is due.
    pub fn is_due(&self, window: PrefillWindow, file_bytes: u64) -> bool {
        self.ranges.lock().due(window, file_bytes).is_some()
    }

    /// Begins the step that is due, if there is one.
    pub fn next_step(&self, window: PrefillWindow, file_bytes: u64) -> Option<(u64, u64)> {
        let mut ranges = self.ranges.lock();
        let (from, to) = ranges.due(window, file_bytes)?;
        ranges.zeroed = from;
        ranges.filling = Some(to);
        Some((from, to))
    }

    pub fn end_step(&self, filled: bool) {
        let mut ranges = self.ranges.lock();
        if let Some(to) = ranges.filling.take() {
            if filled {
                ranges.zeroed = to;
            } else {
                ranges.suspended = true;
            }
        }
        drop(ranges);
        self.step_done.notify_one();
    }
}

/// The next log file, under a temporary name and with its start already zeroed.
pub(super) struct PreparedFile<D: Disk> {
    pub file: D::File,
    pub path: PathBuf,
    pub directory: PathBuf,
    pub zeroed: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAD: PrefillWindow = PrefillWindow { bytes: 1000, step: 500 };

    #[test]
    fn prefill_steps_never_overlap_range_claimed_by_writer() {
        let space = FileSpace::new(100);
        assert_eq!(space.next_step(LEAD, 4096), Some((100, 500)));
        futures_executor::block_on(async {
            let claim = space.claim(700);
            futures_util::pin_mut!(claim);
            assert!(futures_util::poll!(&mut claim).is_pending(), "the step is in flight");
            space.end_step(true);
            assert_eq!(space.next_step(LEAD, 4096), Some((700, 1000)));
            assert!(futures_util::poll!(&mut claim).is_ready(), "it waits for one step only");
        });
        space.end_step(true);
        futures_executor::block_on(space.claim(3600));
        assert_eq!(space.next_step(LEAD, 3900), Some((3600, 3900)));
        space.end_step(true);
        assert_eq!(space.next_step(LEAD, 3900), None, "the file is full");
    }

    #[test]
    fn prefill_advances_one_full_step_per_consumed_step() {
        let space = FileSpace::new(0);
        space.set(0, LEAD.bytes);
        for end in (100..3000).step_by(100) {
            futures_executor::block_on(space.claim(end));
            let due = (end % LEAD.step == 0).then_some((end + 500, end + 1000));
            assert_eq!(space.next_step(LEAD, 4096), due);
            space.end_step(true);
            assert_eq!(space.next_step(LEAD, 4096), None);
        }
    }

    #[test]
    fn average_append_is_large_only_under_sustained_large_appends() {
        let average = AverageAppend::default();
        average.record(16 << 20);
        assert!(!average.is_large());
        (0..100).for_each(|_| average.record(3 * LARGE_APPEND_BYTES / 2));
        (0..8).for_each(|_| average.record(100));
        assert!(average.is_large());
        (0..8).for_each(|_| average.record(100));
        assert!(!average.is_large());
    }

    #[test]
    fn held_file_is_not_prefilled() {
        let space = FileSpace::new(0);
        futures_executor::block_on(space.hold());
        assert_eq!(space.next_step(LEAD, 4096), None);
        space.set(10, 10);
        assert_eq!(space.next_step(LEAD, 4096), Some((10, 500)));
    }
}
