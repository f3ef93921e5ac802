//! The state shared by a log's handles, its writer and its prefill task.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::file::LogFile;
use super::marker::Marker;
use super::open_files::OpenFiles;
use super::prefill::AverageAppend;
use super::record::Record;
use super::repair::{CorruptionStats, RecordSource};
use super::state::CommitLogState;
use super::writer::LogWriter;
use super::{Completion, LogOptions, prefill, writer};
use crate::disk::Disk;
use crate::identity::GroupIdentity;
use crate::invariant::{self, InvariantViolation};
use crate::log_id::LogId;
use crate::vote::StoredVote;

/// An operation in the writer's queue.
pub(super) struct WriterOp<D: Disk> {
    pub action: WriterAction<D>,
    /// Called once the action is on disk or has failed.
    pub done: Option<Completion>,
    /// The entry that is flushed once the action completes.
    pub flushes: Option<LogId>,
    /// True if the action has an entry in the state's list of cuts.
    pub is_cut: bool,
}

impl<D: Disk> WriterOp<D> {
    /// Creates an operation without a completion.
    pub fn of(action: WriterAction<D>) -> Self {
        Self {
            action,
            done: None,
            flushes: None,
            is_cut: false,
        }
    }
}

/// The work that the writer performs for one operation.
pub(super) enum WriterAction<D: Disk> {
    /// Write consecutive records to one file, starting at this log offset.
    Write {
        file: Arc<LogFile<D>>,
        log_offset: u64,
        records: Vec<Record>,
    },
    /// Do nothing; only complete in order.
    Noop,
    /// Fsync the written records. Used with async flush.
    Sync,
    /// Write the index of a sealed file again.
    Index(Arc<LogFile<D>>),
    /// Save the vote.
    Vote(StoredVote),
    /// Save the marker.
    Marker(Marker),
    /// Record the last durable entry in the marker.
    MarkSynced,
    /// Overwrite a corrupt record with another replica's copy.
    Repair {
        file: Arc<LogFile<D>>,
        position: u64,
        bytes: [Bytes; 3],
    },
    /// Remove these files, last one first, then truncate one to its header plus this many bytes. `keep` is the new last
    /// entry.
    Truncate {
        keep: Option<LogId>,
        removed: Vec<Arc<LogFile<D>>>,
        cut: Option<(Arc<LogFile<D>>, u32)>,
    },
    /// The final operation: save this marker, with the last synced entry filled in, and stop.
    Close(Marker),
}

/// The failure that closed the log.
#[derive(Clone, Debug)]
pub(super) struct LogFailure {
    kind: io::ErrorKind,
    message: String,
    /// Set if the log's pointers violate an invariant, which reopening may not fix.
    violation: Option<InvariantViolation>,
}

impl LogFailure {
    pub fn of(error: &io::Error) -> Self {
        Self {
            kind: error.kind(),
            message: error.to_string(),
            violation: invariant::found_in(error).cloned(),
        }
    }

    pub fn to_error(&self) -> io::Error {
        if let Some(found) = self.violation() {
            return found.into();
        }
        io::Error::new(
            self.kind,
            format!("the log is closed after a failure: {}", self.message),
        )
    }

    pub fn message(&self) -> String {
        self.message.clone()
    }

    pub fn violation(&self) -> Option<InvariantViolation> {
        self.violation.clone()
    }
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
            temporaries: AtomicU64::new(0),
            writing_tasks: watch::Sender::new(()),
        }
    }

    /// Returns the size at which the log rolls to a new file.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    pub fn limit_file_bytes(&self, bytes: u64) {
        let bytes = bytes.min(self.options.file_bytes);
        self.file_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns a number for a temporary file name, unique since the log was opened.
    pub fn next_temporary(&self) -> u64 {
        self.temporaries.fetch_add(1, Ordering::Relaxed)
    }

    /// Atomically changes the state and queues the resulting operations. The first call starts the writer and its
    /// helpers.
    pub fn submit<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut CommitLogState<D>) -> io::Result<(T, Vec<WriterOp<D>>)>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.to_error());
        }
        if state.closing {
            return Err(closed());
        }
        let (result, ops) = change(&mut state)?;
        if let Err(found) = state.check() {
            drop(state);
            let error = found.into();
            self.fail(&error);
            return Err(error);
        }
        state.queue.extend(ops);
        let idle = state.idle.take();
        drop(state);
        if let Some(idle) = idle {
            self.start(idle);
        }
        self.wake.notify_one();
        Ok(result)
    }

    /// Submits one operation with [`LogShared::submit`] and waits until it is on disk.
    pub async fn submit_and_wait(
        self: &Arc<Self>,
        change: impl FnOnce(&mut CommitLogState<D>) -> io::Result<Option<WriterOp<D>>>,
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let waits = self.submit(|state| {
            let Some(mut op) = change(state)? else {
                return Ok((false, Vec::new()));
            };
            op.done = Some(Box::new(move |outcome| {
                // The caller may have stopped waiting; the operation completed regardless.
                let _ = sender.send(outcome);
            }));
            Ok((true, vec![op]))
        })?;
        if waits {
            receiver.await.unwrap_or_else(|_| Err(closed()))
        } else {
            Ok(())
        }
    }

    fn start(self: &Arc<Self>, idle: IdleWriter<D>) {
        let writer = LogWriter::new(self.clone(), idle);
        self.spawn_writing(writer::run(writer));
        if self.options.sync && self.disk.zero_ahead() > 0 {
            self.spawn_writing(prefill::run(self.clone()));
        }
        if !self.options.sync {
            self.disk.spawn_writer(writer::sync_periodically(self.clone()));
        }
    }

    fn spawn_writing(&self, task: impl Future<Output = ()> + Send + 'static) {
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

/// Resources that only the writer uses, held here until the first operation starts it.
pub(super) struct IdleWriter<D: Disk> {
    pub vote: super::slots::Slots<D::File>,
    pub marker: super::slots::Slots<D::File>,
    pub marker_value: Marker,
    /// The last entry in the files.
    pub last_record: Option<LogId>,
}

pub(super) fn complete_all(completions: impl Iterator<Item = Completion>, failure: &LogFailure) {
    for done in completions {
        done(Err(failure.to_error()));
    }
}

pub(super) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

/// The queue of the writer.
pub(super) type WriterQueue<D> = VecDeque<WriterOp<D>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_failure_preserves_invariant_violation_and_error_kind() {
        let found = InvariantViolation {
            table: "log pointers",
            key: "flushed".to_owned(),
            text: "7 is on disk, the last entry is 6".to_owned(),
        };
        let first = LogFailure::of(&found.clone().into());
        // The writer ends with what it was told.
        let last = LogFailure::of(&first.to_error());
        assert_eq!(last.violation(), Some(found));
        assert_eq!(last.message(), first.message());
        let full = LogFailure::of(&io::ErrorKind::StorageFull.into());
        assert_eq!(full.violation(), None);
        assert_eq!(full.to_error().kind(), io::ErrorKind::StorageFull);
    }
}
