//! The state shared by a log's handles, its writer and its prefill task.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::LogOptions;
use super::open_files::OpenFiles;
use super::ops::{LogFailure, complete_all};
use super::prefill::AverageAppend;
use super::source::{RecordSource, StepDown};
use super::state::{CommitLogState, FileLayout};
use crate::disk::Disk;
use crate::identity::GroupIdentity;

/// The corruption found since the log was opened.
#[derive(Debug, Default)]
pub(super) struct CorruptionStats {
    pub found: AtomicU64,
    pub repaired: AtomicU64,
    /// The log indexes of corrupt records that are not repaired yet. Locked during a repair, because many readers may
    /// hit the same record.
    pub unrepaired: tokio::sync::Mutex<BTreeSet<u64>>,
}

pub(super) struct LogShared<D: Disk> {
    pub disk: D,
    /// Holds the vote, the marker and the directories of log files.
    pub directory: PathBuf,
    pub identity: GroupIdentity,
    pub seed: u32,
    pub options: LogOptions,
    /// The size at which the log rolls now: `options.file_bytes` or less.
    file_bytes: AtomicU64,
    pub state: Mutex<CommitLogState<D>>,
    /// Wakes the writer.
    pub wake: Notify,
    /// Wakes the prefill task.
    pub fill: Notify,
    pub average_append: AverageAppend,
    /// The zeros that the prefill task has written.
    pub zeroed_bytes: AtomicU64,
    pub corruption: CorruptionStats,
    pub open_files: OpenFiles<D>,
    /// Held while the whole index of a file is read or rebuilt.
    pub loading_positions: tokio::sync::Mutex<()>,
    /// The source of replacements for corrupt records.
    pub source: OnceLock<Arc<dyn RecordSource>>,
    pub step_down: OnceLock<StepDown>,
    temporaries: AtomicU64,
    /// The writer and the prefill task each hold a receiver until they end.
    writing_tasks: watch::Sender<()>,
}

impl<D: Disk> LogShared<D> {
    pub fn new(
        disk: D,
        directory: PathBuf,
        identity: GroupIdentity,
        options: LogOptions,
        state: CommitLogState<D>,
    ) -> Self {
        Self {
            disk,
            directory,
            identity,
            seed: super::record::checksum_seed(identity),
            options,
            file_bytes: AtomicU64::new(options.file_bytes),
            state: Mutex::new(state),
            wake: Notify::new(),
            fill: Notify::new(),
            average_append: AverageAppend::default(),
            zeroed_bytes: AtomicU64::new(0),
            corruption: CorruptionStats::default(),
            open_files: OpenFiles::new(),
            loading_positions: tokio::sync::Mutex::default(),
            source: OnceLock::new(),
            step_down: OnceLock::new(),
            temporaries: AtomicU64::new(0),
            writing_tasks: watch::Sender::new(()),
        }
    }

    /// Returns the size at which the log rolls to a new file.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    pub fn file_layout(&self) -> FileLayout<'_> {
        FileLayout {
            directory: &self.directory,
            identity: self.identity,
            file_bytes: self.file_bytes(),
        }
    }

    pub fn limit_file_bytes(&self, bytes: u64) {
        let bytes = bytes.min(self.options.file_bytes);
        self.file_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns a number for a temporary file name, unique since the log was opened.
    pub fn next_temporary(&self) -> u64 {
        self.temporaries.fetch_add(1, Ordering::Relaxed)
    }

    /// Spawns a task that [`LogShared::writes_ended`] waits for.
    pub fn spawn_writing(&self, task: impl Future<Output = ()> + Send + 'static) {
        let running = self.writing_tasks.subscribe();
        self.disk.spawn_writer(async move {
            task.await;
            drop(running);
        });
    }

    /// Waits until the writer and the prefill task have ended. They end once the log is closing or has failed.
    pub async fn writes_ended(&self) {
        self.writing_tasks.closed().await;
    }

    /// Closes the log permanently and fails all queued operations and waiters.
    pub fn fail(&self, error: &io::Error) {
        let failure = LogFailure::of(error);
        let (queue, waiters) = {
            let mut state = self.state.lock();
            if state.failure.is_none() {
                tracing::error!(identity = %self.identity, %error, "log failed; rejecting further writes");
                state.failure = Some(failure.clone());
            }
            (std::mem::take(&mut state.queue), std::mem::take(&mut state.waiters))
        };
        complete_all(queue.into_iter().filter_map(|op| op.done), &failure);
        for waiter in waiters.into_values().flatten() {
            let _ = waiter.send(Err(failure.to_error()));
        }
        self.wake.notify_one();
        self.fill.notify_one();
    }
}
