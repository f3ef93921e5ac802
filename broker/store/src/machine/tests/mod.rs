//! Tests the state machine as the Raft log uses it: entries in; replies, events, records and digests out; across
//! restarts.

mod apply;
mod archive;
mod compaction;
mod gaps;
mod hints;
mod light;
mod lookups;
mod model;
mod paged;
mod pops;
mod reopen;
mod repair;
mod restore;
mod tiers;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla_controller::coordinator_slots;
use flotilla_controller::topic::TopicConfig;
use flotilla_raft_store::frames::pack;
use flotilla_raft_store::invariant::enable_full_checks;
use flotilla_state::limits::STORED_MESSAGE_BYTES_MIN;
use flotilla_state::{
    AppendHeader, Assignment, ForwardMark, FrameHead, GroupShape, Join, JoinGroup, KeyHashes, MoveStep, OffsetUpdate,
    OpenQueue,
};
use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;

use super::*;
use crate::testing::{files_named, flip_bit, records_in, tables};

/// No stall lasts this long: a test that waits longer is hung.
const HANG: Duration = Duration::from_secs(120);

/// Waits for the work of a background thread. It polls, because those threads do not signal when they are done.
#[track_caller]
fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let until = Instant::now() + HANG;
    while !condition() {
        assert!(Instant::now() < until, "not within {HANG:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Remembers what it was told.
#[derive(Default)]
struct Told {
    lines: Mutex<Vec<String>>,
    digests: Mutex<BTreeMap<u64, u64>>,
    digest_known: Condvar,
    searches: std::sync::atomic::AtomicUsize,
    is_first_level: std::sync::atomic::AtomicBool,
}

impl Events for Told {
    fn allows(&self, _feature: Feature) -> bool {
        !self.is_first_level.load(Ordering::Relaxed)
    }

    fn appended(&self, topic: &str, queue: u32, max_offset: i64) {
        self.lines.lock().push(format!("{topic}/{queue} to {max_offset}"));
    }

    fn membership_changed(&self, consumer_group: &str) {
        self.lines.lock().push(format!("members of {consumer_group}"));
    }

    fn contradiction(&self, found: &io::Error) {
        self.lines.lock().push(found.to_string());
    }

    fn index_searched(&self) {
        self.searches.fetch_add(1, Ordering::Relaxed);
    }

    fn trimmed(&self, log_index: u64) {
        self.lines.lock().push(format!("trimmed {log_index}"));
    }

    fn digest(&self, nonce: u64, _log_id: LogId, value: u64) {
        self.digests.lock().insert(nonce, value);
        self.digest_known.notify_all();
    }

    fn leadership(&self, term: u64, leader: bool) {
        self.lines.lock().push(format!("leader {leader} in {term}"));
    }
}

impl Told {
    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lines.lock())
    }

    fn digest(&self, nonce: u64) -> u64 {
        let until = Instant::now() + HANG;
        let mut digests = self.digests.lock();
        while !digests.contains_key(&nonce) {
            assert!(
                !self.digest_known.wait_until(&mut digests, until).timed_out(),
                "no digest {nonce}"
            );
        }
        digests[&nonce]
    }
}

/// A state machine in a directory.
struct Node {
    machine: Machine,
    reader: StateReader,
    told: Arc<Told>,
    directory: PathBuf,
    /// Holds the directory of a temporary node. It is the last field, so that the store is closed before it is removed.
    root: Option<TempDir>,
}

impl Node {
    fn open(directory: PathBuf) -> Self {
        enable_full_checks();
        let told = Arc::new(Told::default());
        let settings = MachineSettings {
            kv: KvSettings {
                memtable_bytes: 1 << 20,
                ..KvSettings::default()
            },
            checkpoint_entries: 4,
            run_keys: 5,
            ..MachineSettings::default()
        };
        let (machine, reader) = Machine::open(&directory, settings, told.clone()).unwrap();
        Self {
            machine,
            reader,
            told,
            directory,
            root: None,
        }
    }

    /// Opens an empty state machine whose directory is removed with it.
    fn temporary() -> Self {
        let root = TempDir::new().unwrap();
        let mut node = Self::open(root.path().join("n"));
        node.root = Some(root);
        node
    }

    /// Closes the state machine and opens it again.
    fn reopen(mut self) -> Self {
        let (directory, root) = (self.directory.clone(), self.root.take());
        drop(self);
        let mut node = Self::open(directory);
        node.root = root;
        node
    }

    /// Returns the stored records whose kinds are in this range.
    fn records(&self, kinds: Range<u8>) -> Vec<(Vec<u8>, Vec<u8>)> {
        records_in(&self.machine.shared.kv().unwrap(), &[kinds.start], &[kinds.end])
    }

    /// Applies one entry behind the last.
    fn apply(&mut self, frames: &[Bytes]) -> Vec<Reply> {
        let index = self.machine.applied().map_or(0, |applied| applied.index) + 1;
        self.machine
            .apply(LogId::new(1, index), &Frames::parse(pack(frames)).unwrap())
            .unwrap()
    }

    /// Returns the directory of a node that applied this log and was flushed and closed.
    fn closed(root: &TempDir, log: &[Vec<Bytes>]) -> PathBuf {
        let mut node = Self::open(root.path().join("n"));
        node.apply_all(log);
        node.machine.flush().unwrap();
        node.directory
    }

    fn apply_all(&mut self, log: &[Vec<Bytes>]) {
        let applied = self.machine.applied().map_or(0, |applied| applied.index as usize);
        for entry in &log[applied..] {
            self.apply(entry);
        }
    }

    /// All messages of the sample log's keys: key, queue, queue offset.
    fn found_by_key(&self) -> Vec<(&'static str, u32, i64)> {
        let mut all = Vec::new();
        for (topic, key) in [
            ("A", "k0"),
            ("A", "k1"),
            ("A", "k2"),
            ("A", "k"),
            ("A", "last"),
            ("B", "k"),
            ("S", "k"),
        ] {
            let found = self.reader.find_by_key(topic, key, 0, i64::MAX, 100).unwrap();
            let locations = found.iter().map(|found| (key, found.queue, found.located.queue_offset));
            all.extend(locations);
        }
        all
    }

    fn digest(&mut self, nonce: u64) -> u64 {
        self.apply(&[Command::DigestPoint { nonce }.encode()]);
        self.told.digest(nonce)
    }

    /// Returns a copy of the files that a crash at this moment would leave on disk.
    ///
    /// A crash leaves the files of a single instant, but copying takes time, during which RocksDB's background thread
    /// deletes obsolete files and writes new ones. If the directory changes during a copy, the copy is discarded and
    /// retried.
    fn crash_copy(&self, root: &TempDir, name: &str) -> PathBuf {
        let target = root.path().join(name);
        for _ in 0..1_000 {
            let before = files(&self.directory);
            let copied = before
                .as_ref()
                .is_ok_and(|_| copy_directory(&self.directory, &target).is_ok());
            if copied && files(&self.directory).ok() == before.ok() {
                return target;
            }
            let _ = fs::remove_dir_all(&target);
            // RocksDB's own thread says nothing when it is done.
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("{} never stands still", self.directory.display());
    }
}

/// Crashes a node at the end of `log`, once for each entry after which it may have flushed last. The replay must give
/// the digest of a node that never crashed, and pass `check`.
fn assert_replay_after_crash(log: &[Vec<Bytes>], check: impl Fn(&Node)) {
    let root = TempDir::new().unwrap();
    let mut whole = Node::temporary();
    whole.apply_all(log);
    let expected = whole.digest(1);
    for flushed in 0..=log.len() {
        let mut node = Node::temporary();
        node.apply_all(&log[..flushed]);
        node.machine.flush().unwrap();
        node.apply_all(log);
        let mut node = Node::open(node.crash_copy(&root, &format!("crashed{flushed}")));
        node.apply_all(log);
        assert_eq!(node.digest(1), expected, "flushed after {flushed} entries");
        check(&node);
    }
}

/// Returns every file under `directory` with its length in bytes.
fn files(directory: &Path) -> io::Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files(&entry.path())?);
        } else {
            found.insert(entry.path(), entry.metadata()?.len());
        }
    }
    Ok(found)
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let source = entry?.path();
        let target = to.join(source.file_name().expect("an entry has a name"));
        if source.is_dir() {
            copy_directory(&source, &target)?;
        } else {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}

/// A new topic of which these queues are this Raft group's: number and first offset.
fn assignment(name: &str, queues: u32, open: &[(u32, i64)]) -> Assignment {
    let open = open.iter().map(|(queue, start)| OpenQueue {
        queue: *queue,
        generation: 1,
        start: *start,
    });
    Assignment {
        config: TopicConfig::new(name, queues),
        uid: 1,
        version: 1,
        created_ms: 1,
        open: open.collect(),
    }
}

fn assign(assignment: Assignment) -> Bytes {
    Command::AssignTopic(assignment).encode()
}

/// A topic all of whose queues are here.
fn assign_topic(name: &str, queues: u32) -> Bytes {
    let open: Vec<_> = (0..queues).map(|queue| (queue, 0)).collect();
    assign(assignment(name, queues, &open))
}

fn delete_topic(name: &str, uid: u64) -> Bytes {
    let topic = name.to_owned();
    Command::DeleteTopic { topic, uid }.encode()
}

fn trim(log_index: u64) -> Bytes {
    Command::Trim { log_index }.encode()
}

fn expire(topic: &str, uid: u64, log_index: u64) -> Bytes {
    let topic = topic.to_owned();
    Command::Expire { topic, uid, log_index }.encode()
}

/// The move that opens this generation of a topic's first queue.
fn move_step(topic: &str, generation: u32) -> MoveStep {
    MoveStep {
        topic: topic.to_owned(),
        uid: 1,
        queue: 0,
        generation,
    }
}

fn seal(step: MoveStep) -> Bytes {
    Command::Seal { step, to: 2, now_ms: 1 }.encode()
}

fn appended(queue_offset: i64, store_time: i64) -> Reply {
    Reply::Appended {
        queue_offset,
        store_time,
    }
}

fn message(topic: &str, queue: u32, store_time: i64, key: &str) -> Bytes {
    marked_message(topic, queue, store_time, key, None)
}

/// A message that came through another node.
fn forwarded_message(topic: &str, queue: u32, store_time: i64, sequence: u64, repeated: bool) -> Bytes {
    let mark = ForwardMark {
        ingress: 9,
        sequence,
        part: 0,
        repeated,
    };
    marked_message(topic, queue, store_time, "k", Some(mark))
}

fn marked_message(topic: &str, queue: u32, store_time: i64, key: &str, mark: Option<ForwardMark>) -> Bytes {
    let header = AppendHeader {
        keys: KeyHashes::of(topic, Some(key), None),
        mark,
        ..append_header(topic, queue, store_time)
    };
    header.frame(&[7; STORED_MESSAGE_BYTES_MIN])
}

/// The header of a message without keys, for the first segment of a queue.
fn append_header(topic: &str, queue: u32, store_time: i64) -> AppendHeader<'_> {
    AppendHeader {
        topic,
        queue,
        generation: 1,
        tag_hash: 42,
        store_time,
        keys: KeyHashes::none(),
        mark: None,
    }
}

/// Prefixes a message frame with `head`.
fn with_head(head: FrameHead, message: &[u8]) -> Bytes {
    let mut out = bytes::BytesMut::new();
    head.put(&mut out);
    out.extend_from_slice(message);
    out.freeze()
}

/// All coordinator slots are here.
fn assign_slots() -> Bytes {
    assign_topic(coordinator_slots::TOPIC, coordinator_slots::SLOTS)
}

fn join(client: &str) -> Bytes {
    let group = JoinGroup {
        group: "CG".to_owned(),
        shape: GroupShape::default(),
        subscriptions: Some(Vec::new()),
    };
    let join = Join {
        client_id: client.to_owned(),
        node: "n1".to_owned(),
        language: 0,
        version: 479,
        groups: vec![group],
        now_ms: 3,
    };
    Command::Join(join).encode()
}

/// As readers show the members that joined.
fn members(clients: &[&str]) -> Vec<(String, String)> {
    clients
        .iter()
        .map(|client| ((*client).to_owned(), "CG".to_owned()))
        .collect()
}

/// A log with some of everything; entry n has log index n + 1.
fn sample_log() -> Vec<Vec<Bytes>> {
    let offsets = vec![OffsetUpdate {
        group: "CG".to_owned(),
        topic: "A".to_owned(),
        queue: 0,
        offset: 1,
    }];
    let lock = Command::LockQueues {
        group: "CG".to_owned(),
        client_id: "c1".to_owned(),
        queues: vec![("A".to_owned(), 0)],
        now_ms: 4,
    };
    let mut log = vec![
        vec![
            assign_topic("A", 2),
            assign_topic("B", 1),
            assign(assignment("S", 4, &[(2, 1_000)])),
            assign_slots(),
        ],
        vec![
            message("A", 0, 100, "k0"),
            message("A", 1, 100, "k1"),
            message("A", 0, 100, "k2"),
        ],
        vec![join("c1"), join("c2")],
        vec![Command::UpdateConsumerOffsets(offsets).encode(), lock.encode()],
    ];
    for n in 0..12 {
        log.push(vec![
            message("A", 0, 200 + n, "k"),
            message("B", 0, 200 + n, "k"),
            forwarded_message("S", 2, 200 + n, n as u64, false),
        ]);
    }
    log.push(vec![trim(4), message("A", 0, 300, "last")]);
    log.push(vec![delete_topic("B", 1)]);
    let again = Assignment {
        uid: 2,
        ..assignment("B", 3, &[(0, 0), (2, 0)])
    };
    let more = Assignment {
        version: 2,
        ..assignment("S", 5, &[(4, 7)])
    };
    log.push(vec![assign(again), message("B", 2, 400, "k"), assign(more)]);
    log
}

fn located(reader: &StateReader, topic: &str, queue: u32, from: i64, max: usize) -> Vec<(i64, u64, u16, i64)> {
    let found = reader.locate(topic, queue, from, max).unwrap();
    found
        .iter()
        .map(|l| (l.queue_offset, l.log_index, l.slot, l.store_time))
        .collect()
}
