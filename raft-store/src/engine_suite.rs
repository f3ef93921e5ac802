//! The Raft engine's own storage suite, run on the real log store with files, and on the simulated disk.

use std::io;
use std::path::Path;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt as _, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{ErrorSubject, ErrorVerb, StorageError};
use openraft_rt_tokio::TokioRuntime;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::apply::Applier;
use crate::commit_log::{CommitLog, LogOptions, Record, RecordKind};
use crate::convert;
use crate::disk::Disk;
use crate::disk::files::FileDisk;
use crate::frames::Frames;
use crate::identity::GroupIdentity;
use crate::log_id::LogId;
use crate::log_store::{APPLY_ENTRIES_MAX, LogStore};
use crate::state_machine::{Checkpoint, StateMachine};
use crate::type_config::Types;

type SuiteTypes = Types<TokioRuntime, ()>;
type Log = LogStore<TokioRuntime, FileDisk, ()>;
type State = Applier<TokioRuntime, FileDisk, Memory>;

/// Counts nothing, answers nothing, remembers where it is. Its checkpoint is one file.
#[derive(Default)]
pub(crate) struct Memory {
    applied: Option<LogId>,
    membership: Option<(LogId, Bytes)>,
    cannot_flush: bool,
    /// What the next checkpoint waits for.
    copied: Option<oneshot::Receiver<io::Result<()>>>,
}

impl StateMachine for Memory {
    type Reply = ();

    fn applied(&self) -> Option<LogId> {
        self.applied
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.membership.clone()
    }

    fn apply(&mut self, log_id: LogId, frames: &Frames) -> io::Result<Vec<()>> {
        self.applied = Some(log_id);
        Ok(vec![(); frames.len()])
    }

    fn apply_membership(&mut self, log_id: LogId, membership: Option<Bytes>) -> io::Result<()> {
        self.applied = Some(log_id);
        if let Some(bytes) = membership {
            self.membership = Some((log_id, bytes));
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<Option<LogId>> {
        if self.cannot_flush {
            return Err(io::Error::other("too many open files"));
        }
        Ok(self.applied)
    }

    fn checkpoint(&mut self, into: &Path) -> io::Result<Checkpoint> {
        std::fs::create_dir_all(into)?;
        let mut bytes = Vec::new();
        let (applied, (id, membership)) = (
            self.applied.unwrap_or_default(),
            self.membership.clone().unwrap_or_default(),
        );
        for number in [
            applied.term,
            applied.index,
            id.term,
            id.index,
            u64::from(self.membership.is_some()),
        ] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend(&membership);
        std::fs::write(into.join("memory"), bytes)?;
        Ok(Checkpoint {
            applied: self.applied,
            copied: self.copied.take(),
        })
    }

    fn verify(&mut self, from: &Path) -> io::Result<()> {
        std::fs::read(from.join("memory")).map(drop)
    }

    fn restore(&mut self, from: &Path) -> io::Result<()> {
        let bytes = std::fs::read(from.join("memory"))?;
        let number = |at: usize| u64::from_be_bytes(bytes[8 * at..8 * at + 8].try_into().expect("eight bytes"));
        self.applied = Some(LogId::new(number(0), number(1)));
        let membership = (LogId::new(number(2), number(3)), Bytes::copy_from_slice(&bytes[40..]));
        self.membership = (number(4) == 1).then_some(membership);
        Ok(())
    }
}

struct Files;

impl StoreBuilder<SuiteTypes, Log, State, TempDir> for Files {
    async fn build(&self) -> Result<(TempDir, Log, State), StorageError<SuiteTypes>> {
        let failed = |error: io::Error| StorageError::from_io_error(ErrorSubject::Store, ErrorVerb::Write, error);
        let directory = tempfile::tempdir().map_err(failed)?;
        let (log, state) = store(directory.path()).await.map_err(failed)?;
        Ok((directory, log, state.without_gate()))
    }
}

async fn store(directory: &Path) -> io::Result<(Log, State)> {
    let disk = FileDisk::default();
    let identity = GroupIdentity {
        cluster: [0; 16],
        group: 1,
        creation: 1,
    };
    for part in ["commitlog", "snapshot"] {
        disk.create_folder(&directory.join(part)).await?;
    }
    let options = LogOptions {
        file_bytes: 64 * 1024,
        ..LogOptions::default()
    };
    let log = CommitLog::open(disk.clone(), &directory.join("commitlog"), identity, options, None).await;
    let log = log.map_err(|error| io::Error::other(error.to_string()))?;
    let mut state = Applier::new(
        Memory::default(),
        log.clone(),
        disk,
        directory.join("snapshot"),
        identity,
    );
    state.set_running();
    Ok((LogStore::new(log, |_| false), state))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes_on_file_disk() {
    Suite::test_all(Files)
        .await
        .expect("the suite reports its failures by panicking");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_build_failure_is_not_fatal() {
    let directory = tempfile::tempdir().unwrap();
    let (_log, mut state) = store(directory.path()).await.unwrap();
    state.state().apply_membership(LogId::new(1, 1), None).unwrap();
    let snapshots = directory.path().join("snapshot");
    std::fs::remove_dir(&snapshots).unwrap();
    std::fs::write(&snapshots, "in the way").unwrap();
    let made = state.get_current_snapshot().await.unwrap();
    assert!(!made.unwrap().snapshot.can_be_sent());
    std::fs::remove_file(&snapshots).unwrap();
    let made = state.get_current_snapshot().await.unwrap();
    assert!(made.unwrap().snapshot.wait_complete().await.unwrap().can_be_sent());

    // Nor does an old snapshot that cannot be removed.
    std::fs::create_dir(snapshots.join("out-1/log/in-the-way")).unwrap();
    assert!(state.try_create_snapshot_builder(false).await.is_some());

    state.state().cannot_flush = true;
    assert!(state.try_create_snapshot_builder(false).await.is_none());
    state.state().cannot_flush = false;
    let mut builder = state.try_create_snapshot_builder(false).await.unwrap();
    assert!(builder.build_snapshot().await.unwrap().meta.last_log_id.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_are_applied_while_a_snapshot_is_copied() {
    let directory = tempfile::tempdir().unwrap();
    let (_log, mut state) = store(directory.path()).await.unwrap();
    for outcome in [Ok(()), Err(io::Error::other("disk full"))] {
        let applied = state.state().applied().map_or(1, |last| last.index + 1);
        state.state().apply_membership(LogId::new(1, applied), None).unwrap();
        let (tell, copied) = oneshot::channel();
        state.state().copied = Some(copied);
        let first = state.get_current_snapshot().await.unwrap().unwrap();
        state
            .state()
            .apply_membership(LogId::new(1, applied + 1), None)
            .unwrap();
        let second = state.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(second.meta, first.meta, "both followers are sent the same copy");
        assert!(state.is_building_snapshot() && first.snapshot.can_be_sent());
        let fails = outcome.is_err();
        tell.send(outcome).unwrap();
        let (first, second) = (
            first.snapshot.wait_complete().await,
            second.snapshot.wait_complete().await,
        );
        assert!(!state.is_building_snapshot());
        assert_eq!((first.is_err(), second.is_err()), (fails, fails));
        if let Ok(files) = first {
            assert_eq!(files.manifest.last, LogId::new(1, applied));
            assert_eq!(files.manifest.state.len(), 1);
        }
        let next = state.get_current_snapshot().await.unwrap().unwrap().snapshot;
        assert_eq!(
            next.wait_complete().await.unwrap().manifest.last,
            LogId::new(1, applied + 1)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_pins_trimmed_files_only_while_it_is_sent_and_space_is_not_short() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), FileDisk::default());
    let (identity, snapshots) = (
        crate::snapshot::tests::manifest().identity,
        directory.path().join("snapshot"),
    );
    let options = LogOptions {
        file_bytes: 64 * 1024,
        ..LogOptions::default()
    };
    let log = CommitLog::open(disk.clone(), &directory.path().join("log"), identity, options, None).await;
    let log = log.unwrap();
    // One record per file.
    let record = |index| Record::new(LogId::new(1, index), RecordKind::Normal, vec![7; 40_000].into());
    log.append((0..4).map(record).collect(), Box::new(drop)).unwrap();
    log.wait_flushed(3).await.unwrap();
    let mut state = State::new(Memory::default(), log.clone(), disk, snapshots.clone(), identity);
    state.set_running();
    state.state().apply_membership(LogId::new(1, 2), None).unwrap();
    let sent = state.get_current_snapshot().await.unwrap().unwrap().snapshot;
    let sent = sent.wait_complete().await.unwrap();
    state.state().apply_membership(LogId::new(1, 3), None).unwrap();
    log.purge(LogId::new(1, 1)).await.unwrap();
    log.remove_before(2).await.unwrap();
    for (is_short, files) in [(false, 3), (true, 1)] {
        assert!(state.release_outgoing(is_short).await.unwrap());
        assert_eq!(std::fs::read_dir(sent.log_directory()).unwrap().count(), files);
    }
    drop(sent);
    assert!(!state.release_outgoing(false).await.unwrap());
    assert_eq!(std::fs::read_dir(snapshots).unwrap().count(), 0);
    log.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_commit_is_fully_applied_when_engine_holds_only_its_tail() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, mut state) = store(directory.path()).await.unwrap();
    let end = APPLY_ENTRIES_MAX + 5_000;
    let entry = |index| convert::own_entry(Record::new(LogId::new(1, index), RecordKind::Blank, Bytes::new())).unwrap();
    log.blocking_append((0..end).map(entry).collect::<Vec<_>>())
        .await
        .unwrap();
    let held: Vec<_> = log.entries_stream(0..end).await.map(Result::unwrap).collect().await;
    assert_eq!(held.len() as u64, APPLY_ENTRIES_MAX);
    let commit = || stream::iter(held.clone()).map(|entry| Ok((entry, None)));
    // Apply checks that each entry follows the one before.
    state.apply(commit()).await.unwrap();
    assert_eq!(state.state().applied(), Some(LogId::new(1, end - 1)));

    // The files may still hold purged entries, but nothing promises that they have all of them.
    *state.state() = Memory::default();
    log.purge(convert::engine_log_id(LogId::new(1, 10))).await.unwrap();
    let error = state.apply(commit()).await.unwrap_err();
    assert!(error.to_string().contains("entries are missing"), "{error}");
}
