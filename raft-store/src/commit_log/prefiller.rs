//! The prefill task: writes the zeros that [`super::prefill`] schedules, and prepares the next log file.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::file::LogFile;
use super::prefill::{FileSpace, PrefillWindow, PreparedFile};
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};

/// How far the zeros stay ahead of small appends. They are wasted if the appends become large.
const ZEROS_AHEAD_BYTES: u64 = 1 << 20;

/// Prefilling leaves this many times [`Disk::zero_ahead`] free on the disk. Reclaiming space needs some of it, and every
/// log on the disk would otherwise take a window when it opens.
const FREE_WINDOWS_MIN: u64 = 16;

fn window_of<D: Disk>(shared: &LogShared<D>) -> PrefillWindow {
    let limit = shared.disk.zero_ahead();
    let (bytes, step) = (limit.min(ZEROS_AHEAD_BYTES), shared.average_append.step_bytes());
    PrefillWindow {
        bytes,
        step: step.min(bytes / 2),
    }
}

/// Wakes the prefill task once the writer has used up a step.
pub(super) fn wake_if_due<D: Disk>(shared: &LogShared<D>, space: &FileSpace) {
    let due = space.is_due(window_of(shared), shared.file_bytes());
    if due && !shared.average_append.is_large() {
        shared.fill.notify_one();
    }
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
    let window = window_of(shared);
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
    let window = window_of(shared);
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
