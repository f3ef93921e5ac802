//! Adapts a state machine to the Raft engine: applies entries in order, returns replies and handles snapshots.
//!
//! The engine may pass an entry that a quorum has flushed but the local disk has not. Applying it could put the state
//! store ahead of the log on disk, and a crash would then leave a state without its log. Every entry therefore waits
//! until the local log has flushed it. Replies are sent as soon as the entry is applied.

mod frames_in_log;

use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use frames_in_log::FramesInLog;
use futures_util::{Stream, StreamExt, stream};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{AsyncRuntime, EntryPayload, OptionalSend, Snapshot, SnapshotMeta};

use crate::blocking;
use crate::commit_log::{CommitLog, staged};
use crate::convert;
use crate::decoded::DecodedEntries;
use crate::disk::Disk;
use crate::format;
use crate::frames::Frames;
use crate::identity::GroupIdentity;
use crate::install;
use crate::invariant::{self, InvariantViolation};
use crate::log_id::LogId;
use crate::log_store::READ_BYTES_MAX;
use crate::snapshot::{self, Manifest, SnapshotFiles};
use crate::state_machine::{Checkpoint, StateMachine};
use crate::type_config::{Replies, Types};

/// Yield to the thread's other tasks, which include heartbeats, after applying this many bytes of a backlog.
const YIELD_BYTES: usize = 256 << 10;
/// The fixed cost of an entry, added to its size.
const ENTRY_BYTES: usize = 1 << 10;
/// With async flush the state keeps a rollback point after this many bytes of entries, which bounds the replay after a rollback.
const ROLLBACK_POINT_BYTES: usize = 1 << 30;

/// Owns the state machine of one replica; the engine calls it from one task, in log order.
pub struct Applier<Rt, D: Disk, S: StateMachine> {
    state: S,
    log: CommitLog<D>,
    decoded: Arc<DecodedEntries>,
    disk: D,
    /// The replica's `snapshot` directory.
    directory: PathBuf,
    identity: GroupIdentity,
    /// Set once the engine runs. Only then are files linked for a requested snapshot.
    running: bool,
    /// Whether apply waits for the local flush and reads omitted entries. False only in the engine's storage suite, which
    /// applies entries that it never appended.
    gated: bool,
    /// Snapshots being sent to other replicas.
    outgoing: Vec<SnapshotFiles>,
    /// An entry failed partway: its partial effects must never reach the disk.
    partially_applied: bool,
    /// Bytes of entries applied since the last rollback point.
    rollback_bytes: usize,
    /// Set when the replica must stop.
    stopped: Arc<OnceLock<StopReason>>,
    runtime: PhantomData<fn() -> Rt>,
}

/// A reason for stopping a replica that reopening it may not resolve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// An entry or a snapshot holds data written by a newer release.
    #[error("{0}")]
    Newer(String),
    /// The state violates an invariant.
    #[error(transparent)]
    Contradiction(InvariantViolation),
}

impl StopReason {
    fn of(error: &io::Error) -> Option<Self> {
        let newer = || format::is_newer(error).then(|| Self::Newer(error.to_string()));
        let found = invariant::found_in(error).cloned();
        found.map(Self::Contradiction).or_else(newer)
    }
}

/// Checks that `log_id` directly follows the last applied entry. A gap would leave a permanent hole in the state.
fn check_follows(applied: Option<LogId>, log_id: LogId) -> io::Result<()> {
    if log_id.index == applied.map_or(0, |applied| applied.index + 1) {
        return Ok(());
    }
    let text = format!("entry {log_id} does not follow the last applied entry {applied:?}: entries are missing");
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

impl<Rt: AsyncRuntime, D: Disk, S: StateMachine> Applier<Rt, D, S> {
    /// Wraps `state`, which is derived from `log`.
    pub fn new(state: S, log: CommitLog<D>, disk: D, directory: PathBuf, identity: GroupIdentity) -> Self {
        Self {
            state,
            log,
            decoded: Arc::new(DecodedEntries::new(0)),
            disk,
            directory,
            identity,
            running: false,
            gated: true,
            outgoing: Vec::new(),
            partially_applied: false,
            rollback_bytes: 0,
            stopped: Arc::default(),
            runtime: PhantomData,
        }
    }

    /// Keeps the frames of applied entries in `decoded`.
    pub fn with_decoded(self, decoded: Arc<DecodedEntries>) -> Self {
        Self { decoded, ..self }
    }

    /// Returns the cell that receives the stop reason before the engine stops.
    pub fn stopped(&self) -> Arc<OnceLock<StopReason>> {
        self.stopped.clone()
    }

    /// Records the stop reason in an error, because the engine does not preserve error types.
    fn record_stop_reason<T>(&self, outcome: io::Result<T>) -> io::Result<T> {
        outcome.inspect_err(|error| {
            if let Some(stopped) = StopReason::of(error) {
                // The first reason wins.
                let _ = self.stopped.set(stopped);
            }
        })
    }

    #[cfg(test)]
    pub(crate) fn without_gate(self) -> Self {
        Self { gated: false, ..self }
    }

    /// Returns the state machine.
    pub fn state(&mut self) -> &mut S {
        &mut self.state
    }

    /// Records that the engine has read its initial state.
    pub fn set_running(&mut self) {
        self.running = true;
    }

    fn stored_membership(membership: Option<(LogId, Bytes)>) -> io::Result<StoredMembershipOf<Types<Rt, S::Reply>>> {
        if let Some((_, bytes)) = &membership {
            convert::check_membership(bytes)?;
        }
        convert::stored_membership(membership)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the state's membership is malformed"))
    }

    /// Converts snapshot files that end at `last` to the engine's snapshot type.
    fn for_engine(
        last: Option<LogId>,
        files: SnapshotFiles,
    ) -> io::Result<SnapshotOf<Types<Rt, S::Reply>, SnapshotFiles>> {
        Ok(Snapshot {
            meta: SnapshotMeta {
                last_log_id: last.map(convert::engine_log_id),
                last_membership: Self::stored_membership(files.manifest.membership.clone())?,
            },
            snapshot: files,
        })
    }

    /// Returns a manifest that lists no files yet.
    fn manifest(&self, last: Option<LogId>) -> Manifest {
        Manifest {
            identity: self.identity,
            last: last.unwrap_or_default(),
            membership: self.state.membership(),
            log: Vec::new(),
            state: Vec::new(),
        }
    }

    /// Returns a metadata-only snapshot, which is never sent.
    fn without_files(&self, last: Option<LogId>) -> SnapshotFiles {
        SnapshotFiles::from_complete(self.directory.clone(), self.manifest(last))
    }

    /// Returns whether a snapshot being built may still need log files that the state no longer references.
    pub fn is_building_snapshot(&self) -> bool {
        self.outgoing.iter().any(SnapshotFiles::is_building)
    }

    /// Removes unused snapshots except the one at `wanted`, because they pin log files on disk. A failed removal only
    /// wastes space until the replica is reopened.
    async fn prune_outgoing(&mut self, wanted: Option<LogId>) {
        for files in std::mem::take(&mut self.outgoing) {
            let is_wanted = Some(files.manifest.last) == wanted && !files.has_failed();
            if is_wanted || Arc::strong_count(&files.directory) > 1 {
                self.outgoing.push(files);
            } else if let Err(error) = snapshot::remove(&self.disk, &files.directory).await {
                tracing::warn!(folder = %files.directory.display(), %error, "failed to remove outgoing snapshot; it will be removed when the replica is reopened");
            }
        }
    }

    /// Removes the unused snapshots, and returns whether any remain. If the disk `is_short` of space, these lose the
    /// log files that were trimmed since: a transfer that still needs one fails, and resumes with a newer snapshot.
    pub async fn release_outgoing(&mut self, is_short: bool) -> io::Result<bool> {
        self.prune_outgoing(None).await;
        let (applied, first) = (self.state.applied(), self.log.first_index());
        for files in &self.outgoing {
            // These two may be offered again.
            if !is_short || files.is_building() || Some(files.manifest.last) == applied {
                continue;
            }
            let directory = files.log_directory();
            for name in self.disk.list(&directory).await.unwrap_or_default() {
                if staged::first_index_of(&name) < first {
                    self.disk.unlink_if_there(&directory.join(name)).await?;
                }
            }
        }
        Ok(!self.outgoing.is_empty())
    }

    /// Returns a snapshot of the applied state. A snapshot that is still being built is shared by all requests: without
    /// hard links, building one takes a lot of time and disk space.
    async fn outgoing_snapshot(&mut self) -> io::Result<Option<SnapshotFiles>> {
        let Some(applied) = self.state.applied() else {
            return Ok(None);
        };
        self.prune_outgoing(Some(applied)).await;
        let serves = |files: &&SnapshotFiles| files.manifest.last == applied || files.is_building();
        if let Some(files) = self.outgoing.iter().find(serves) {
            return Ok(Some(files.clone()));
        }
        let directory = self.directory.join(format!("out-{}", applied.index));
        let begun = self.begin_snapshot(&directory).await;
        if !matches!(begun, Ok(Some(_))) {
            // A partial snapshot only wastes space. Leftovers are removed when the replica is opened.
            let _ = snapshot::remove(&self.disk, &directory).await;
        }
        let begun = begun?;
        self.outgoing.extend(begun.clone());
        Ok(begun)
    }

    /// Makes the applied state durable.
    pub async fn flush_state(&mut self) -> io::Result<Option<LogId>> {
        self.check_fully_applied()?;
        // The state on disk must never reflect more than the log on disk holds.
        self.log.sync().await?;
        blocking::in_place(|| self.state.flush())
    }

    /// Flushes the state. With async flush its store may later persist entries that the log loses, so it also keeps a copy.
    async fn flush_with_rollback_point(&mut self) -> io::Result<Option<LogId>> {
        let applied = self.flush_state().await?;
        if self.log.is_async() {
            self.rollback_bytes = 0;
            blocking::in_place(|| self.state.keep_rollback_point());
        }
        Ok(applied)
    }

    fn check_fully_applied(&self) -> io::Result<()> {
        match self.partially_applied {
            true => Err(io::Error::other("the state contains a partially applied entry")),
            false => Ok(()),
        }
    }

    async fn begin_snapshot(&mut self, directory: &Path) -> io::Result<Option<SnapshotFiles>> {
        self.check_fully_applied()?;
        self.disk.create_folder(directory).await?;
        let into = self.disk.local_path(&directory.join("state"));
        let Checkpoint { applied, copied } = blocking::in_place(|| self.state.checkpoint(&into))?;
        if applied.is_none() {
            return Ok(None);
        }
        let (disk, log, manifest) = (self.disk.clone(), self.log.clone(), self.manifest(applied));
        Ok(Some(snapshot::build::<Rt, D>(
            disk,
            log,
            directory.to_owned(),
            manifest,
            copied,
        )))
    }

    /// Begins a checkpoint in `directory/state` that is not part of a snapshot.
    pub async fn begin_copy(&mut self, directory: &Path) -> io::Result<Checkpoint> {
        self.check_fully_applied()?;
        // A new checkpoint cancels one that is still being copied, and a follower waits for that one.
        if self.is_building_snapshot() {
            let text = "a snapshot for another replica is being built";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        // A checkpoint flushes the state, which must not get ahead of the log on disk.
        self.log.sync().await?;
        self.disk.create_folder(directory).await?;
        let into = self.disk.local_path(&directory.join("state"));
        blocking::in_place(|| self.state.checkpoint(&into))
    }

    /// Flushes the state and returns a metadata-only snapshot of it.
    async fn flush(&mut self) -> io::Result<SnapshotOf<Types<Rt, S::Reply>, SnapshotFiles>> {
        self.prune_outgoing(None).await;
        // A purge follows, after which older rollback points cannot be replayed.
        let last = self.flush_with_rollback_point().await?;
        Self::for_engine(last, self.without_files(last))
    }

    fn next_index(&self) -> u64 {
        self.state.applied().map_or(0, |applied| applied.index + 1)
    }

    /// Applies the entries before the committed entry `end` that [`crate::log_store`] has omitted from a long commit.
    /// Any other gap remains, for [`check_follows`] to report.
    async fn apply_omitted(&mut self, end: u64) -> io::Result<()> {
        loop {
            let next = self.next_index();
            if next >= end || self.log.purged().is_some_and(|purged| purged.index >= next) {
                return Ok(());
            }
            let records = self.log.read(next, end, READ_BYTES_MAX).await?;
            if records.is_empty() {
                return Ok(());
            }
            let without_responder = |record| Ok((convert::own_entry(record)?, None));
            self.apply_entries(stream::iter(records).map(without_responder)).await?;
        }
    }

    async fn apply_entries<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types<Rt, S::Reply>>>> + Unpin + OptionalSend,
    {
        let mut frames_in_log = FramesInLog::default();
        let mut bytes_since_yield = 0;
        while let Some(item) = entries.next().await {
            if bytes_since_yield >= YIELD_BYTES {
                bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }
            let (entry, responder) = item?;
            let log_id = convert::log_id(&entry.log_id);
            if self.gated {
                check_follows(self.state.applied(), log_id)?;
                self.log.wait_flushed(log_id.index).await?;
            }
            let replies = match entry.payload {
                EntryPayload::Blank => {
                    self.state.apply_membership(log_id, None)?;
                    Vec::new()
                }
                EntryPayload::Membership(membership) => {
                    self.state
                        .apply_membership(log_id, Some(convert::encode_membership(&membership)))?;
                    Vec::new()
                }
                EntryPayload::Normal(payload) => {
                    let packed = match payload.is_in_log() {
                        true => {
                            frames_in_log
                                .take(&self.log, log_id.index, entries.size_hint().0)
                                .await?
                        }
                        false => payload.bytes,
                    };
                    let frames = Frames::of_entry(packed)
                        .and_then(|frames| S::check(&frames).map(|()| frames))
                        .map_err(io::Error::from);
                    let frames = self.record_stop_reason(frames)?;
                    bytes_since_yield += ENTRY_BYTES + frames.bytes_len();
                    self.rollback_bytes = self.rollback_bytes.saturating_add(ENTRY_BYTES + frames.bytes_len());
                    // Before apply, which wakes the consumers.
                    self.decoded.push(log_id.index, &frames);
                    let replies = self.state.apply(log_id, &frames);
                    self.partially_applied |= replies.is_err();
                    self.record_stop_reason(replies)?
                }
            };
            if let Some(responder) = responder {
                responder.send(Replies(replies));
            }
            if self.rollback_bytes >= ROLLBACK_POINT_BYTES && self.log.is_async() {
                self.flush_with_rollback_point().await?;
            }
        }
        Ok(())
    }

    /// Returns whether the replica can continue after a snapshot error. Only a log failure is fatal.
    fn is_recoverable(&self, error: &io::Error) -> bool {
        let recoverable = self.log.failure().is_none();
        if recoverable {
            tracing::warn!(folder = %self.directory.display(), %error, "failed to build snapshot; retrying");
        }
        recoverable
    }
}

impl<Rt: AsyncRuntime, D: Disk, S: StateMachine> RaftStateMachine<Types<Rt, S::Reply>> for Applier<Rt, D, S> {
    type SnapshotData = SnapshotFiles;
    type SnapshotBuilder = FlushedSnapshotBuilder<Rt, S::Reply>;

    async fn applied_state(
        &mut self,
    ) -> Result<
        (
            Option<LogIdOf<Types<Rt, S::Reply>>>,
            StoredMembershipOf<Types<Rt, S::Reply>>,
        ),
        io::Error,
    > {
        Ok((
            self.state.applied().map(convert::engine_log_id),
            Self::stored_membership(self.state.membership())?,
        ))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types<Rt, S::Reply>>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.peekable();
        let first = match Pin::new(&mut entries).peek().await {
            Some(Ok((first, _))) => first.log_id.index,
            _ => 0,
        };
        if self.gated && first > self.next_index() {
            Box::pin(self.apply_omitted(first)).await?;
        }
        self.apply_entries(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Self::SnapshotBuilder> {
        let snapshot = self.flush().await;
        let is_skipped = snapshot.as_ref().is_err_and(|error| self.is_recoverable(error));
        (!is_skipped).then_some(FlushedSnapshotBuilder {
            snapshot: Some(snapshot),
        })
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        // The snapshot may only cover flushed state. Files are linked only when a follower needs them.
        let snapshot = Some(self.flush().await);
        FlushedSnapshotBuilder { snapshot }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types<Rt, S::Reply>>,
        snapshot: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        let snapshot = snapshot.wait_complete().await?;
        let last = meta.last_log_id.as_ref().map(convert::log_id);
        if last != Some(snapshot.manifest.last) || snapshot.manifest.identity != self.identity {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "snapshot files do not match the snapshot metadata",
            ));
        }
        let installed = install::install(&self.disk, &self.directory, &self.log, &mut self.state, &snapshot).await;
        self.record_stop_reason(installed)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types<Rt, S::Reply>, Self::SnapshotData>>, io::Error> {
        if self.running {
            self.log.sync().await?;
            let files = match self.outgoing_snapshot().await {
                Ok(Some(files)) => files,
                Ok(None) => return Ok(None),
                Err(error) if self.is_recoverable(&error) => self.without_files(self.state.applied()),
                Err(error) => return Err(error),
            };
            return Self::for_engine(Some(files.manifest.last), files).map(Some);
        }
        // At startup the engine only needs to know how far a purged log is covered.
        if self.log.purged().is_none() {
            return Ok(None);
        }
        let last = self.state.applied();
        Self::for_engine(last, self.without_files(last)).map(Some)
    }
}

/// Builds a metadata-only snapshot that records how far the state is durable.
pub struct FlushedSnapshotBuilder<Rt: AsyncRuntime, R: Send + Sync + 'static> {
    snapshot: Option<io::Result<SnapshotOf<Types<Rt, R>, SnapshotFiles>>>,
}

impl<Rt: AsyncRuntime, R: Send + Sync + 'static> RaftSnapshotBuilder<Types<Rt, R>> for FlushedSnapshotBuilder<Rt, R> {
    type SnapshotData = SnapshotFiles;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types<Rt, R>, SnapshotFiles>, io::Error> {
        self.snapshot
            .take()
            .unwrap_or_else(|| Err(io::Error::other("snapshot was already built")))
    }
}
