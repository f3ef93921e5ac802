//! The CommitLog: the Raft log of one group, whose files also store the messages.
//!
//! A single writer appends records to files of bounded size, with group commit. Appended records are readable
//! immediately. Reading order: [`record`] and `file` (formats), `state` (the in-memory view; `check`), `ops`, `writer`,
//! `recovery`, `read`, `stored`; `slots`, `marker`, `index`, `checkpoint` (auxiliary files), `positions`, `open_files`,
//! `prefill`, `prefiller`, `staged`, `install`; `source`, `repair`, `scrub` and `rebuild` (corruption).
//!
//! ```text
//! DIR/vote                                    two slots: term and vote
//! DIR/marker                                  two slots: Raft start, physical start, current log directory
//! DIR/files-{n}/{log offset}-{index}.log      header, then records
//! DIR/files-{n}/{log offset}-{index}.index    derived: record positions of a sealed file
//! DIR/files-{n}/checkpoint                    derived: positions of most records of the last file
//! ```
//!
//! A *log offset* counts record bytes from the group's first record. It is the same on all replicas, regardless of
//! their file sizes. Invariants:
//!
//! - indexes have no gap above the Raft start, and terms never decrease;
//! - an append completes when it and everything before it is on disk, and completions are in order;
//! - votes, truncations, marker updates and appends reach the disk in call order;
//! - nothing is acknowledged after the first failed disk operation;
//! - a crash loses only incomplete appends. Corruption of completed records is detected on open or read, and is
//!   repaired from another replica or reported, never truncated.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::disk::Disk;
use crate::error::or_text;
use crate::format::NewerFormat;
use crate::identity::GroupIdentity;
use crate::invariant::InvariantViolation;
use crate::log_id::LogId;
use crate::vote::StoredVote;

mod check;
mod checkpoint;
mod file;
mod index;
mod install;
mod marker;
mod open_files;
mod ops;
mod positions;
mod prefill;
mod prefiller;
mod read;
mod rebuild;
pub mod record;
mod recovery;
mod repair;
mod scan;
mod scrub;
mod shared;
mod slots;
mod source;
pub(crate) mod staged;
mod state;
mod stored;
mod tail;
mod writer;

pub use file::FILE_HEADER_BYTES;
use ops::{WriterAction, WriterOp};
use read::Reader;
pub use rebuild::RebuiltFile;
pub use record::{Record, RecordKind};
pub(crate) use scrub::FileScrub;
pub use scrub::ScrubProgress;
use shared::LogShared;
pub(crate) use source::StepDown;
pub use source::{FetchedRecords, RecordSource};
pub(crate) use stored::StoredRecord;

pub use crate::deprecated::commit_log::*;

/// Called once an append is on disk or has failed.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The maximum `file_bytes`. Positions within a file are 32-bit.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

/// Rejects a record that contains data from a newer release.
pub type RecordCheck = fn(&Record) -> Result<(), NewerFormat>;

/// Settings of one log.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// The size at which the log rolls to a new file. Only a single larger record can exceed it.
    pub file_bytes: u64,
    /// The last file gets a new checkpoint each time it grows by this many bytes, and at startup if it has this size.
    /// Startup scans the records after the checkpoint.
    pub checkpoint_bytes: u64,
    /// Bytes of recent records kept in memory, in addition to those not yet on disk.
    pub tail_bytes: usize,
    /// If true, appends complete after an fsync. If false, they complete after the write, fsyncs are triggered by time
    /// and size, and "flushed" means written.
    pub sync: bool,
    /// Called for every record that is scanned when the log is opened or a snapshot is installed.
    pub check: RecordCheck,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            checkpoint_bytes: 32 << 20,
            tail_bytes: 64 << 20,
            sync: true,
            check: |_| Ok(()),
        }
    }
}

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("failed to open the log: {0}")]
    Io(#[from] io::Error),
    /// Data that was durable is unreadable or missing. Nothing was changed.
    #[error(
        "{file} is corrupt at log offset {}, index {}: {reason}",
        or_text(.log_offset.as_ref(), "unknown"),
        or_text(.log_index.as_ref(), "unknown")
    )]
    Damaged {
        /// The file name.
        file: String,
        /// The first unreadable byte.
        log_offset: Option<u64>,
        /// The first unreadable entry.
        log_index: Option<u64>,
        /// A description of the corruption.
        reason: &'static str,
    },
    /// The file belongs to another Raft group, or to another incarnation of this one.
    #[error("{file} belongs to another Raft group ({found})")]
    Foreign {
        /// The file name.
        file: String,
        /// The identity stored in the file.
        found: GroupIdentity,
    },
}

impl OpenError {
    /// Converts this error to an `io::Error`.
    pub fn into_io(self) -> io::Error {
        match self {
            Self::Io(error) => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        }
    }
}

/// One log file, for retention and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFileInfo {
    /// File name.
    pub name: String,
    /// Index of its first entry.
    pub first_index: u64,
    /// Index of its last entry.
    pub last_index: u64,
    /// Log offset of its first record.
    pub first_offset: u64,
    /// Size on disk in bytes.
    pub bytes: u64,
}

/// A log file of a snapshot. Its records carry their own checksums, which the receiver verifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkedFile {
    /// The file name, which the receiver keeps.
    pub name: String,
    /// Bytes of the file that belong to the snapshot, header included.
    pub bytes: u64,
}

/// A handle to one log. Cheap to clone. The writer stops after [`CommitLog::close`] or when the last handle is dropped.
pub struct CommitLog<D: Disk> {
    handle: Arc<LogHandle<D>>,
}

struct LogHandle<D: Disk> {
    shared: Arc<LogShared<D>>,
}

impl<D: Disk> Drop for LogHandle<D> {
    fn drop(&mut self) {
        let idle = {
            let mut state = self.shared.state.lock();
            state.closing = true;
            state.idle.take()
        };
        drop(idle);
        self.shared.wake.notify_one();
        self.shared.fill.notify_one();
    }
}

impl<D: Disk> Clone for CommitLog<D> {
    fn clone(&self) -> Self {
        Self {
            handle: self.handle.clone(),
        }
    }
}

impl<D: Disk> CommitLog<D> {
    /// Opens the log in `directory`, or creates an empty one. `known_synced` is an entry that the persisted state
    /// proves to have been durable: if it is missing, the log is corrupt rather than torn.
    pub async fn open(
        disk: D,
        directory: &Path,
        identity: GroupIdentity,
        options: LogOptions,
        known_synced: Option<LogId>,
    ) -> Result<Self, OpenError> {
        let file_bytes = options.file_bytes.clamp(FILE_HEADER_BYTES, FILE_BYTES_MAX);
        let options = LogOptions { file_bytes, ..options };
        let shared = recovery::open(disk, directory, identity, options, known_synced).await?;
        Ok(Self {
            handle: Arc::new(LogHandle {
                shared: Arc::new(shared),
            }),
        })
    }

    /// Rebuilds a log that fails to open because of corruption. Unreadable records are fetched from `source`, and the
    /// result replaces the corrupt file.
    ///
    /// Nothing changes until the other replicas have committed every index that this log may have held, so that no
    /// acknowledged entry is lost; until then the error has the kind `WouldBlock`. A lost vote, marker or first file
    /// cannot be rebuilt and is reported as `Damaged`.
    pub async fn rebuild(
        disk: D,
        directory: &Path,
        identity: GroupIdentity,
        options: LogOptions,
        known_synced: Option<LogId>,
        source: &dyn RecordSource,
    ) -> Result<Vec<RebuiltFile>, OpenError> {
        rebuild::rebuild(disk, directory, identity, options, known_synced, source).await
    }

    fn shared(&self) -> &Arc<LogShared<D>> {
        &self.handle.shared
    }

    /// Appends records without blocking. They are readable immediately. `done` is called, in order, once they and all
    /// earlier records are on disk, or with the error that closed the log. On `Err`, nothing was appended and `done` is
    /// dropped.
    ///
    /// The caller must bound the number of appends in flight.
    pub fn append(&self, records: Vec<Record>, done: Completion) -> io::Result<()> {
        let shared = self.shared();
        shared.submit(|state| {
            let mut ops = state.append(shared.file_layout(), records)?;
            match ops.last_mut() {
                Some(op) => op.done = Some(done),
                None => {
                    let done = Some(done);
                    ops.push(WriterOp {
                        done,
                        ..WriterOp::of(WriterAction::Noop)
                    });
                }
            }
            Ok(((), ops))
        })
    }

    /// As [`Self::append`], but `done` waits for an fsync even if the log [is async](Self::is_async).
    pub(crate) fn append_synced(&self, records: Vec<Record>, done: Completion) -> io::Result<()> {
        self.append(records, Box::new(drop))?;
        let sync = WriterOp {
            done: Some(done),
            ..WriterOp::of(WriterAction::Sync)
        };
        self.shared().submit(|_| Ok(((), vec![sync])))
    }

    /// Whether appends complete before they are fsynced.
    pub(crate) fn is_async(&self) -> bool {
        !self.shared().options.sync
    }

    /// Removes all entries after `last`: from memory immediately, and from disk before returning.
    pub async fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        let shared = self.shared();
        let mut loaded = None;
        loop {
            let mut needed = None;
            let done = shared.submit_and_wait(|state| {
                needed = state.load_for_cut(last, loaded.take());
                if needed.is_some() {
                    Ok(None)
                } else {
                    state.truncate(last)
                }
            });
            done.await?;
            let Some(file) = needed else { return Ok(()) };
            loaded = Some((positions::load(shared, &file).await?, file));
        }
    }

    /// Saves the vote durably, in order with other operations.
    pub async fn save_vote(&self, vote: StoredVote) -> io::Result<()> {
        let action = WriterAction::Vote(vote);
        self.shared().submit_and_wait(|_| Ok(Some(WriterOp::of(action)))).await
    }

    /// Marks the saved vote as committed without waiting for the disk. The mark is written before any later entry. No
    /// [`Self::save_vote`] may be in flight, or the older vote would be written last.
    pub fn commit_vote(&self) -> io::Result<()> {
        self.shared().submit(|state| {
            let vote = state.vote.as_mut().expect("a vote was saved before");
            vote.committed = true;
            Ok(((), vec![WriterOp::of(WriterAction::Vote(*vote))]))
        })
    }

    /// Makes all earlier appends durable. Does nothing if every append is fsynced.
    pub async fn sync(&self) -> io::Result<()> {
        if self.shared().options.sync {
            return Ok(());
        }
        self.shared()
            .submit_and_wait(|_| Ok(Some(WriterOp::of(WriterAction::Sync))))
            .await
    }

    /// Records the last durable entry in the marker. Each record proves that earlier records were durable, but nothing
    /// proves it for the last one: if corrupt, it would look like a torn write.
    pub async fn remember_flushed(&self) -> io::Result<()> {
        self.shared()
            .submit_and_wait(|_| Ok(Some(WriterOp::of(WriterAction::MarkSynced))))
            .await
    }

    /// Returns the last vote on disk; but see [`Self::commit_vote`].
    pub fn vote(&self) -> Option<StoredVote> {
        self.shared().state.lock().vote
    }

    /// Moves the Raft start past `upto` without touching any log file. If `upto` is beyond the last entry, it becomes
    /// the last entry.
    pub async fn purge(&self, upto: LogId) -> io::Result<()> {
        self.shared().submit_and_wait(|state| Ok(state.purge(upto))).await
    }

    /// Returns the last entry before the Raft start.
    pub fn purged(&self) -> Option<LogId> {
        self.shared().state.lock().marker.purged
    }

    /// Returns the last entry, or the last purged one.
    pub fn last(&self) -> Option<LogId> {
        self.shared().state.lock().last
    }

    /// Returns the last durable entry, or the last written one with async flush.
    pub fn flushed(&self) -> Option<LogId> {
        self.shared().state.lock().flushed
    }

    /// Waits until the entry `index` is flushed.
    pub async fn wait_flushed(&self, index: u64) -> io::Result<()> {
        let receiver = {
            let mut state = self.shared().state.lock();
            if let Some(failure) = &state.failure {
                return Err(failure.to_error());
            }
            if state.flushed.is_some_and(|flushed| flushed.index >= index) {
                return Ok(());
            }
            let (sender, receiver) = oneshot::channel();
            state.waiters.entry(index).or_default().push(sender);
            receiver
        };
        receiver.await.unwrap_or_else(|_| Err(ops::closed()))
    }

    /// Reads a prefix of the records `from..to`: the record at `from` if it exists, and at most about `max_bytes` after
    /// it. Entries below the Raft start are readable as long as their file exists.
    pub async fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        read::read(self.shared(), from, to, max_bytes, Reader::Raft).await
    }

    /// Like [`CommitLog::read`], for data that no acknowledgement waits for; see [`crate::disk::read_budget`].
    pub(crate) async fn read_old(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        read::read(self.shared(), from, to, max_bytes, Reader::OldData).await
    }

    /// Finds a flushed record in its file.
    pub(crate) async fn stored(&self, index: u64) -> Option<StoredRecord<D>> {
        StoredRecord::find(self.shared(), index).await
    }

    /// Like [`CommitLog::read`], on behalf of another replica. Corruption is an error and is not repaired, because two
    /// replicas could otherwise wait for each other.
    pub async fn lend(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        read::read(self.shared(), from, to, max_bytes, Reader::Peer).await
    }

    /// Sets the source of replacements for corrupt records. Only the first call has an effect.
    pub fn borrow_from(&self, source: Arc<dyn RecordSource>) {
        // A second source would serve the same Raft group.
        let _ = self.shared().source.set(source);
    }

    /// Sets the function that [`CommitLog::step_down_if_corrupt`] calls. Only the first call has an effect.
    pub(crate) fn step_down_with(&self, step_down: StepDown) {
        self.shared().step_down.get_or_init(|| step_down);
    }

    /// Handles the error of a read for a follower. If an applied record is corrupt, tries to transfer the leadership and
    /// returns true. The repair has then failed, perhaps because the others have trimmed the record. They can still send a snapshot.
    pub(crate) async fn step_down_if_corrupt(&self, error: &io::Error) -> bool {
        let Some(step_down) = self.shared().step_down.get().filter(|_| repair::is_corruption(error)) else {
            return false;
        };
        let highest = self.shared().corruption.unrepaired.lock().await.last().copied();
        let Some(attempt) = step_down(highest) else {
            return false;
        };
        let identity = self.shared().identity;
        tracing::warn!(%identity, %error, "failed to read a record that a follower needs; transferring leadership");
        attempt.await;
        true
    }

    /// Reads about `bytes_max` bytes of records from disk, starting at `from`, and repairs any corruption.
    pub async fn scrub(&self, from: u64, bytes_max: usize) -> io::Result<ScrubProgress> {
        scrub::step(self.shared(), from, bytes_max).await
    }

    /// Prepares to scrub parts of the file `name`. Returns `None` if it was removed.
    pub(crate) async fn scrub_file(&self, name: &str) -> io::Result<Option<FileScrub<D>>> {
        FileScrub::open(self.shared(), name).await
    }

    /// Returns the number of corrupt records and file headers found since the log was opened, and the number repaired.
    pub fn damage(&self) -> (u64, u64) {
        let damage = &self.shared().corruption;
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(std::sync::atomic::Ordering::Relaxed);
        (count(&damage.found), count(&damage.repaired))
    }

    /// Reads the record at `index`, even if purged, or returns `None` if no file holds it. Recent records come from
    /// memory.
    pub async fn read_one(&self, index: u64) -> io::Result<Option<Record>> {
        if let Some(record) = self.recent(index) {
            return Ok(Some(record));
        }
        Ok(self.read_old(index, index.saturating_add(1), 0).await?.pop())
    }

    /// Returns the record at `index` if it is in memory.
    pub fn recent(&self, index: u64) -> Option<Record> {
        self.shared().state.lock().tail.get(index).cloned()
    }

    /// Returns the first entry of every term in the files.
    pub fn term_starts(&self) -> Vec<LogId> {
        self.shared().state.lock().terms.clone()
    }

    /// Returns the log id of an entry in the files.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        self.shared()
            .state
            .lock()
            .term_of(index)
            .map(|term| LogId::new(term, index))
    }

    /// Returns the index of the first entry in the files: the physical start.
    pub fn first_index(&self) -> Option<u64> {
        self.shared()
            .state
            .lock()
            .files
            .front()
            .map(state::FileEntry::first_index)
    }

    /// Returns the log offsets of the first record in the files and of the next record to be appended.
    pub fn offsets(&self) -> (u64, u64) {
        let state = self.shared().state.lock();
        (state.marker.start_offset, state.end_offset)
    }

    /// Returns the size of the log files on disk in bytes.
    pub fn bytes(&self) -> u64 {
        self.shared()
            .state
            .lock()
            .files
            .iter()
            .map(|entry| entry.file.space.allocated())
            .sum()
    }

    /// Returns the bytes of zeros written ahead of the log's end since it was opened.
    pub fn zeroed_bytes(&self) -> u64 {
        self.shared().zeroed_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the log files, oldest first.
    pub fn files(&self) -> Vec<LogFileInfo> {
        let info = |entry: &state::FileEntry<D>| LogFileInfo {
            name: entry.file.name.clone(),
            first_index: entry.first_index(),
            last_index: entry.next_index() - 1,
            first_offset: entry.file.header.first_offset,
            bytes: entry.file.space.allocated(),
        };
        self.shared().state.lock().files.iter().map(info).collect()
    }

    /// Returns the path of the file that appends go to, once it exists. The log unlinks a file only after it has stopped
    /// returning it here.
    pub fn active_file(&self) -> Option<PathBuf> {
        let file = self.shared().state.lock().files.back()?.file.clone();
        file.handle().map(|_| file.path())
    }

    /// Rolls at `bytes` from now on, or at [`LogOptions::file_bytes`] if that is less. If the last file is already
    /// larger, the next append starts a new one. The limit is not stored: recovery accepts files of any size.
    pub fn limit_file_bytes(&self, bytes: u64) {
        self.shared().limit_file_bytes(bytes);
    }

    /// Removes the files whose entries are all before both `index` and the Raft start, except the last file. Returns
    /// the bytes freed. A crash leaves complete files, which the next startup removes.
    pub async fn remove_before(&self, index: u64) -> io::Result<u64> {
        let mut removed = Vec::new();
        self.shared()
            .submit_and_wait(|state| {
                let (files, op) = state.remove_before(index);
                removed = files;
                Ok(op)
            })
            .await?;
        let mut bytes = 0;
        for file in removed {
            bytes += file.space.allocated();
            self.shared().disk.unlink(&file.path()).await?;
            if file.indexed.load(std::sync::atomic::Ordering::Relaxed) {
                self.shared().disk.unlink_if_there(&file.index_path()).await?;
            }
        }
        Ok(bytes)
    }

    /// Links the log files up to `upto` into the directory `into`. `upto` must be applied, and is therefore flushed.
    pub async fn link_files(&self, into: &Path, upto: LogId) -> io::Result<Vec<LinkedFile>> {
        install::link_files(self.shared(), into, upto).await
    }

    /// Installs the staged files of a snapshot as the log, purged up to their last entry `purged`. The files are
    /// linked, not moved, so the staging directory may be removed afterwards. If the log already holds `purged`, it is
    /// only purged and later entries are kept. A crash leaves either the old log or the new one.
    pub async fn install(&self, staged: &Path, files: &[LinkedFile], purged: LogId) -> io::Result<()> {
        self.install_checked(staged, files, purged, None).await
    }

    /// Like [`Self::install`], while readers use a state that has applied up to `served`. Fails with an invariant
    /// violation if the files hold a different entry there, because that state's indexes would point at the wrong
    /// records.
    pub(crate) async fn install_checked(
        &self,
        staged: &Path,
        files: &[LinkedFile],
        purged: LogId,
        served: Option<LogId>,
    ) -> io::Result<()> {
        install::install(self.shared(), staged, files, purged, served).await
    }

    /// Returns the failure that closed the log, if any.
    pub fn failure(&self) -> Option<String> {
        self.shared()
            .state
            .lock()
            .failure
            .as_ref()
            .map(ops::LogFailure::message)
    }

    /// Returns the invariant violation that closed the log, if any.
    pub fn violation(&self) -> Option<InvariantViolation> {
        let state = self.shared().state.lock();
        state.failure.as_ref().and_then(ops::LogFailure::violation)
    }

    /// Completes all queued operations and waits until the writer and the prefill task have ended. Later writes fail;
    /// reads still work.
    pub async fn close(&self) {
        let shared = self.shared();
        let idle = {
            let mut state = shared.state.lock();
            let idle = state.idle.take();
            state.closing |= idle.is_some();
            idle
        };
        if idle.is_some() {
            // Nothing was changed since it was opened.
            return;
        }
        let outcome = shared
            .submit_and_wait(|state| {
                state.closing = true;
                let action = WriterAction::Close(state.marker);
                Ok(Some(WriterOp::of(action)))
            })
            .await;
        if let Err(error) = outcome {
            tracing::debug!(%error, "failed to close the log");
        }
        // Also after a failure: a write in flight could overwrite records that are appended after the log is reopened.
        shared.writes_ended().await;
    }
}
