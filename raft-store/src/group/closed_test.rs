//! Tests of forced memberships and imports, on real files and with the real engine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::{Group, GroupConfig, LogEnd, LogImport, Timing};
use crate::commit_log::{CommitLog, Record, RecordKind};
use crate::convert::{EngineMembership, encode_membership};
use crate::disk::files::FileDisk;
use crate::frames::{Frames, pack};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;
use crate::runtime::TokioRuntime;
use crate::state_machine::{Checkpoint, StateMachine};
use crate::transport::{FrameReceiver, FrameSender, Purpose, Transport};
use crate::type_config::RaftNode;
use crate::vote::StoredVote;

/// Counts frames, and replies with the count.
#[derive(Clone, Default)]
struct Counter {
    applied: Option<LogId>,
    membership: Option<(LogId, Bytes)>,
    frames: u64,
}

impl StateMachine for Counter {
    type Reply = u64;

    fn applied(&self) -> Option<LogId> {
        self.applied
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.membership.clone()
    }

    fn apply(&mut self, log_id: LogId, frames: &Frames) -> io::Result<Vec<u64>> {
        self.applied = Some(log_id);
        self.frames += frames.len() as u64;
        Ok(vec![self.frames; frames.len()])
    }

    fn apply_membership(&mut self, log_id: LogId, membership: Option<Bytes>) -> io::Result<()> {
        self.applied = Some(log_id);
        if let Some(membership) = membership {
            self.membership = Some((log_id, membership));
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.applied)
    }

    fn checkpoint(&mut self, _into: &Path) -> io::Result<Checkpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn verify(&mut self, _from: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn restore(&mut self, _from: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn roll_back(&mut self, _purged: Option<u64>, _end: u64) -> io::Result<bool> {
        *self = Self::default();
        Ok(true)
    }
}

/// A network in which all other replicas are gone.
#[derive(Clone)]
struct Unreachable;

impl Transport for Unreachable {
    type Sender = Self;
    type Receiver = Self;

    async fn connect(&self, _replica: u64, _name: &str, _purpose: Purpose) -> io::Result<(Self, Self)> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

impl FrameSender for Unreachable {
    async fn send(&mut self, _parts: &[Bytes]) -> io::Result<()> {
        Err(io::ErrorKind::BrokenPipe.into())
    }
}

impl FrameReceiver for Unreachable {
    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}

const NEW_ID: u64 = 9;

fn config(directory: &Path, flush_sync: bool) -> GroupConfig {
    GroupConfig {
        identity: GroupIdentity {
            cluster: [1; 16],
            group: 1,
            creation: 1,
        },
        replica: NEW_ID,
        node: "n1".to_owned(),
        folder: directory.to_owned(),
        timing: Timing::default(),
        log_file_bytes: 16 << 10,
        log_tail_bytes: 4 << 10,
        flush_sync,
    }
}

fn members(term: u64, index: u64, ids: &[u64]) -> Record {
    let nodes = ids.iter().map(|id| (*id, RaftNode { node: format!("n{id}") }));
    let voters: BTreeSet<u64> = ids.iter().copied().collect();
    let membership = EngineMembership::new(vec![voters], nodes.collect::<BTreeMap<_, _>>()).unwrap();
    Record::new(
        LogId::new(term, index),
        RecordKind::Membership,
        encode_membership(&membership),
    )
}

/// Entries of term 2 with one frame each.
fn entries(indexes: Range<u64>) -> Vec<Record> {
    let entry = |index| {
        Record::new(
            LogId::new(2, index),
            RecordKind::Normal,
            pack(&[vec![7_u8; 1000].into()]),
        )
    };
    indexes.map(entry).collect()
}

/// Saves a vote for `node` and appends `records`.
async fn write(config: &GroupConfig, term: u64, node: u64, records: Vec<Record>) {
    let (directory, options) = (config.log_directory(), config.log_options(|_| Ok(())));
    let log = CommitLog::open(FileDisk::default(), &directory, config.identity, options, None).await;
    let log = log.unwrap();
    let vote = StoredVote {
        term,
        node: Some(node),
        committed: false,
    };
    log.save_vote(vote).await.unwrap();
    log.append(records, Box::new(drop)).unwrap();
    log.close().await;
}

/// Writes the log of one of three replicas: 40 frames, and a vote in term 5.
async fn write_survivor(config: &GroupConfig) {
    write(config, 5, 2, [vec![members(0, 0, &[1, 2, 3])], entries(1..41)].concat()).await;
}

async fn force(config: &GroupConfig, state: &mut Counter, above_term: u64) -> Option<LogId> {
    let forced = config.force_membership(FileDisk::default(), state, above_term).await;
    forced.unwrap()
}

/// Opens the replica, proposes a frame once it leads, and returns the number of frames in its state.
async fn frames_after_one_more(config: &GroupConfig, state: Counter) -> u64 {
    let group = Group::<TokioRuntime, _, _, _>::open(config.clone(), FileDisk::default(), Unreachable, state).await;
    let group = group.unwrap();
    let elected = async {
        while !group.is_leader() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), elected).await.unwrap();
    let proposed = group.propose(vec![Bytes::from_static(b"new")]).await.unwrap();
    let ids: Vec<u64> = group.status().members.iter().map(|member| member.replica).collect();
    assert_eq!(ids, [NEW_ID]);
    group.shutdown().await;
    proposed.replies[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_replica_commits_its_entire_log_as_sole_voter() {
    for flush_sync in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (config, mut state) = (config(directory.path(), flush_sync), Counter::default());
        write_survivor(&config).await;
        let end = config.log_end(FileDisk::default(), &mut state).await.unwrap();
        let last = Some(LogId::new(2, 40));
        assert_eq!(end, LogEnd { last, term: 5 });
        assert_eq!(force(&config, &mut state, 0).await, Some(LogId::new(6, 41)));
        assert_eq!(force(&config, &mut state, 0).await, None);
        assert_eq!(frames_after_one_more(&config, state).await, 41);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_after_the_vote_is_repaired_by_forcing_again() {
    let directory = tempfile::tempdir().unwrap();
    let (config, mut state) = (config(directory.path(), true), Counter::default());
    write_survivor(&config).await;
    write(&config, 6, NEW_ID, Vec::new()).await;
    assert_eq!(force(&config, &mut state, 0).await, Some(LogId::new(7, 41)));
    assert_eq!(frames_after_one_more(&config, state).await, 41);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_not_forced_again_after_others_have_joined_or_replaced_it() {
    let directory = tempfile::tempdir().unwrap();
    let (config, mut state) = (config(directory.path(), true), Counter::default());
    write_survivor(&config).await;
    assert_eq!(force(&config, &mut state, 19).await, Some(LogId::new(20, 41)));
    write(&config, 21, 10, vec![members(21, 42, &[NEW_ID, 10, 11])]).await;
    assert_eq!(force(&config, &mut state, 0).await, None);
    write(&config, 21, 10, vec![members(21, 43, &[10, 11])]).await;
    assert_eq!(force(&config, &mut state, 0).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_is_ahead_of_an_async_log_is_rolled_back_first() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), false);
    write_survivor(&config).await;
    let mut state = Counter {
        applied: Some(LogId::new(2, 50)),
        membership: None,
        frames: 50,
    };
    assert_eq!(force(&config, &mut state, 0).await, Some(LogId::new(6, 41)));
    assert_eq!(frames_after_one_more(&config, state).await, 41);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_log_can_be_forced() {
    let directory = tempfile::tempdir().unwrap();
    let (config, mut state) = (config(directory.path(), true), Counter::default());
    assert_eq!(force(&config, &mut state, 0).await, Some(LogId::new(1, 0)));
    assert_eq!(frames_after_one_more(&config, state).await, 1);
}

fn checkpoint() -> Counter {
    let membership = members(0, 0, &[1, 2, 3]);
    Counter {
        applied: Some(LogId::new(2, 30)),
        membership: Some((membership.log_id, membership.payload)),
        frames: 30,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_resumes_and_applies_only_the_entries_after_its_checkpoint() {
    for interrupted_at in [20, 45] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path(), true);
        let open = || LogImport::open(config.clone(), FileDisk::default(), checkpoint());
        let mut import = open().await.unwrap();
        import.append(entries(11..interrupted_at)).await.unwrap();
        import.close().await;

        let mut import = open().await.unwrap();
        assert_eq!(import.last(), Some(LogId::new(2, interrupted_at - 1)));
        assert!(import.append(entries(interrupted_at + 1..61)).await.is_err());
        import.append(entries(interrupted_at..61)).await.unwrap();
        for _ in 0..2 {
            import.finish().await.unwrap();
            assert_eq!(import.last(), Some(LogId::new(3, 61)));
        }
        assert_eq!(frames_after_one_more(&config, import.close().await).await, 61);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_must_be_empty_or_contiguous_with_the_checkpoint() {
    for (indexes, is_complete) in [(0..0, true), (31..35, true), (11..30, false), (32..35, false)] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path(), true);
        let import = LogImport::open(config.clone(), FileDisk::default(), checkpoint()).await;
        let mut import = import.unwrap();
        import.append(entries(indexes.clone())).await.unwrap();
        assert_eq!(import.finish().await.is_ok(), is_complete, "{indexes:?}");
        let state = import.close().await;
        if is_complete {
            assert_eq!(frames_after_one_more(&config, state).await, indexes.end.max(31));
        }
    }
}
