//! Prefills log files with zeros ahead of the writer, so that an fsync after an append writes no metadata.
//!
//! A background task fills the active file in steps and prepares the next one. [`FileSpace`] coordinates it with the
//! writer: a range is either being zeroed or claimed by the writer, and a claimed range is never zeroed. Each step is
//! fsynced separately, so the writer's fsync never finds a backlog of zeros.
//!
//! An append queues on the disk behind a step in flight. Steps are therefore small while appends are small, and run one
//! at a time as the writer uses up the zeros. Only a new file gets its first zeros all at once.
//!
//! No zeros are written while appends are large: writing their bytes twice would cost more than the metadata does.
//!
//! Prefilling is only an optimization. It stops when the disk is nearly full, without failing the log. With async
//! flush no append waits for an fsync, so the task does not run.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::file::LogFile;
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};

/// The minimum and maximum size of a step.
const STEP_BYTES_MIN: u64 = 128 << 10;
const STEP_BYTES_MAX: u64 = 1 << 20;
/// How far the zeros stay ahead of small appends. They are wasted if the appends become large.
const ZEROS_AHEAD_BYTES: u64 = 1 << 20;
/// A step covers about this many appends.
const APPENDS_PER_STEP: u64 = 32;

/// Prefilling leaves this many times [`Disk::zero_ahead`] free on the disk. Reclaiming space needs some of it, and every
/// log on the disk would otherwise take a window when it opens.
const FREE_WINDOWS_MIN: u64 = 16;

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

    fn is_large(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= LARGE_APPEND_BYTES
    }

    fn step_bytes(&self) -> u64 {
        let bytes = APPENDS_PER_STEP * self.0.load(Ordering::Relaxed);
        bytes.next_power_of_two().clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)
    }
}

/// How far prefilling stays ahead of the writer, and its step size. Both are 0 if it is disabled.
#[derive(Clone, Copy, Debug)]
struct PrefillWindow {
    bytes: u64,
    step: u64,
}

impl PrefillWindow {
    fn of<D: Disk>(shared: &LogShared<D>) -> Self {
        let limit = shared.disk.zero_ahead();
        let (bytes, step) = (limit.min(ZEROS_AHEAD_BYTES), shared.average_append.step_bytes());
        Self {
            bytes,
            step: step.min(bytes / 2),
        }
    }
}

/// Wakes the prefill task once the writer has used up a step.
pub(super) fn wake_if_due<D: Disk>(shared: &LogShared<D>, space: &FileSpace) {
    let due = space.ranges.lock().due(PrefillWindow::of(shared), shared.file_bytes());
    if due.is_some() && !shared.average_append.is_large() {
        shared.fill.notify_one();
    }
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

    /// Begins the step that is due, if there is one.
    fn next_step(&self, window: PrefillWindow, file_bytes: u64) -> Option<(u64, u64)> {
        let mut ranges = self.ranges.lock();
        let (from, to) = ranges.due(window, file_bytes)?;
        ranges.zeroed = from;
        ranges.filling = Some(to);
        Some((from, to))
    }

    fn end_step(&self, filled: bool) {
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

/// The next action of the prefill task.
pub(super) enum PrefillTask<D: Disk> {
    Fill(Arc<LogFile<D>>, u64, u64),
    Prepare(PathBuf),
    Wait,
    Stop,
}

/// Runs the prefill task until the writer stops.
pub(super) async fn run<D: Disk>(shared: Arc<LogShared<D>>) {
    loop {
        let outcome = match next_task(&shared) {
            PrefillTask::Fill(file, from, to) => fill_step(&shared, &file, from, to).await,
            PrefillTask::Prepare(directory) => prepare(&shared, directory).await,
            PrefillTask::Wait => {
                shared.fill.notified().await;
                Ok(())
            }
            PrefillTask::Stop => return,
        };
        if let Err(error) = outcome {
            shared.fail(&error);
        }
    }
}

fn next_task<D: Disk>(shared: &LogShared<D>) -> PrefillTask<D> {
    let window = PrefillWindow::of(shared);
    let file_bytes = shared.file_bytes();
    let state = shared.state.lock();
    if state.failure.is_some() || state.writer_ended {
        return PrefillTask::Stop;
    }
    let Some(active) = state.active.clone().filter(|_| !shared.average_append.is_large()) else {
        return PrefillTask::Wait;
    };
    if let Some((from, to)) = active.space.next_step(window, file_bytes) {
        return PrefillTask::Fill(active, from, to);
    }
    let nearly_full = active.space.allocated() >= file_bytes.saturating_sub(window.bytes / 2);
    if nearly_full && state.prepared.is_none() && !state.prepare_failed {
        return PrefillTask::Prepare(active.directory.clone());
    }
    PrefillTask::Wait
}

async fn fill_step<D: Disk>(shared: &LogShared<D>, file: &LogFile<D>, from: u64, to: u64) -> io::Result<()> {
    // Without a handle, the writer has moved on to the next file.
    let Some(handle) = file.handle() else {
        file.space.end_step(false);
        return Ok(());
    };
    let outcome = zero(shared, handle.as_ref(), from, to).await;
    file.space.end_step(outcome.is_ok());
    match outcome {
        Err(error) if is_full(&error) => Ok(()),
        other => other,
    }
}

async fn prepare<D: Disk>(shared: &LogShared<D>, directory: PathBuf) -> io::Result<()> {
    let path = directory.join(format!("prepared-{}.tmp", shared.next_temporary()));
    let window = PrefillWindow::of(shared);
    let goal = window.bytes.min(shared.file_bytes());
    let outcome = async {
        let file = shared.disk.create(&path).await?;
        let mut zeroed = 0;
        while zeroed < goal {
            let to = (zeroed + window.step).min(goal);
            zero(shared, &file, zeroed, to).await?;
            zeroed = to;
        }
        Ok(file)
    }
    .await;
    match outcome {
        Ok(file) => {
            shared.state.lock().prepared = Some(PreparedFile {
                file,
                path,
                directory,
                zeroed: goal,
            })
        }
        // The directory is gone if a snapshot replaced the log meanwhile.
        Err(error) if is_full(&error) || error.kind() == io::ErrorKind::NotFound => {
            shared.state.lock().prepare_failed = true;
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

async fn zero<D: Disk>(shared: &LogShared<D>, file: &D::File, from: u64, to: u64) -> io::Result<()> {
    let space = shared.disk.space(&shared.directory).await;
    if space.is_ok_and(|space| space.free < FREE_WINDOWS_MIN * shared.disk.zero_ahead()) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    shared.zeroed_bytes.fetch_add(to - from, Ordering::Relaxed);
    file.zero_for_appends(from..to).await
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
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
