//! Helpers for the storage tests: a deterministic executor, a log on a simulated disk, and test records.

#![allow(dead_code, reason = "each test file uses its part")]

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use flotilla_raft_store::commit_log::{
    CommitLog, FetchedRecords, LinkedFile, LogOptions, OpenError, Record, RecordKind, RecordSource,
};
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::invariant::enable_full_checks;
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::vote::StoredVote;
use flotilla_virtual_disk::{Random, SimulatedDisk};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

pub const IDENTITY: GroupIdentity = GroupIdentity {
    cluster: [7; 16],
    group: 3,
    creation: 11,
};

pub fn directory() -> PathBuf {
    PathBuf::from("/log")
}

type Spawned = Arc<Mutex<Vec<BoxFuture<'static, ()>>>>;

/// Runs futures on this thread, in a fixed order. A future that can never be woken is a failure of the test.
pub struct Driver {
    spawned: Spawned,
    tasks: Vec<BoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Driver {
    pub fn new() -> Self {
        enable_full_checks();
        Self {
            spawned: Spawned::default(),
            tasks: Vec::new(),
            woken: Arc::new(Woken(AtomicBool::new(false))),
        }
    }

    /// A disk whose writers are tasks of this driver.
    pub fn disk(&self) -> SimulatedDisk {
        self.disk_with_latency(Duration::ZERO)
    }

    /// Like [`Driver::disk`]. With any latency, each call takes a round, so the calls of different tasks overlap.
    pub fn disk_with_latency(&self, latency: Duration) -> SimulatedDisk {
        let spawned = self.spawned.clone();
        SimulatedDisk::with_hooks(
            Arc::new(move |task| spawned.lock().push(task)),
            Arc::new(|_| Box::pin(wait_a_round())),
            Arc::new(move |_, _| latency),
        )
    }

    /// Like [`Driver::disk`], but a write takes a round per KiB, so that small writes overtake a large one.
    pub fn disk_with_bandwidth(&self) -> SimulatedDisk {
        let spawned = self.spawned.clone();
        let wait = |duration: Duration| async move {
            for _ in 0..duration.as_millis() {
                wait_a_round().await;
            }
        };
        SimulatedDisk::with_hooks(
            Arc::new(move |task| spawned.lock().push(task)),
            Arc::new(move |duration| Box::pin(wait(duration))),
            Arc::new(|_, bytes| Duration::from_millis(bytes as u64 >> 10)),
        )
    }

    pub fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        let waker = Waker::from(self.woken.clone());
        let mut context = Context::from_waker(&waker);
        loop {
            self.woken.0.store(false, Ordering::SeqCst);
            if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
                return value;
            }
            self.poll_tasks(&mut context);
            assert!(self.woken.0.load(Ordering::SeqCst), "nothing can go on: a lost wake-up");
        }
    }

    /// Runs all tasks until each waits for something.
    pub fn settle(&mut self) {
        let waker = Waker::from(self.woken.clone());
        let mut context = Context::from_waker(&waker);
        loop {
            self.woken.0.store(false, Ordering::SeqCst);
            self.poll_tasks(&mut context);
            if !self.woken.0.load(Ordering::SeqCst) && self.spawned.lock().is_empty() {
                return;
            }
        }
    }

    fn poll_tasks(&mut self, context: &mut Context<'_>) {
        let spawned: Vec<_> = std::mem::take(&mut *self.spawned.lock());
        if !spawned.is_empty() {
            self.woken.0.store(true, Ordering::SeqCst);
        }
        self.tasks.extend(spawned);
        self.tasks.retain_mut(|task| Pin::new(task).poll(context).is_pending());
    }
}

/// Runs a test with a disk of its own.
pub fn with_disk(test: impl AsyncFnOnce(SimulatedDisk)) {
    let mut driver = Driver::new();
    let disk = driver.disk();
    driver.run(test(disk));
}

/// Goes on in the executor's next round.
async fn wait_a_round() {
    let mut waited = false;
    std::future::poll_fn(|context| {
        context.waker().wake_by_ref();
        if std::mem::replace(&mut waited, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

pub fn options(file_bytes: u64) -> LogOptions {
    LogOptions {
        file_bytes,
        tail_bytes: 4096,
        ..LogOptions::default()
    }
}

pub async fn open(
    disk: &SimulatedDisk,
    file_bytes: u64,
    known: Option<LogId>,
) -> Result<CommitLog<SimulatedDisk>, OpenError> {
    CommitLog::open(disk.clone(), &directory(), IDENTITY, options(file_bytes), known).await
}

/// As [`open`], with several checkpoints in each file.
pub async fn open_checkpointed(
    disk: &SimulatedDisk,
    file_bytes: u64,
    known: Option<LogId>,
) -> Result<CommitLog<SimulatedDisk>, OpenError> {
    let options = LogOptions {
        checkpoint_bytes: file_bytes / 8,
        ..options(file_bytes)
    };
    CommitLog::open(disk.clone(), &directory(), IDENTITY, options, known).await
}

/// As [`open`], with async flush.
pub async fn open_unsynced(disk: &SimulatedDisk, file_bytes: u64) -> CommitLog<SimulatedDisk> {
    let options = LogOptions {
        sync: false,
        ..options(file_bytes)
    };
    let log = CommitLog::open(disk.clone(), &directory(), IDENTITY, options, None).await;
    log.unwrap()
}

/// Repairs a log that does not open, with the records of a peer.
pub async fn rebuild(disk: &SimulatedDisk, file_bytes: u64, peer: &Peer) -> Result<(), OpenError> {
    CommitLog::rebuild(disk.clone(), &directory(), IDENTITY, options(file_bytes), None, peer).await?;
    Ok(())
}

/// The vote of a replica that knows the leader of this term.
pub const fn committed_vote(term: u64, leader: u64) -> StoredVote {
    StoredVote {
        term,
        node: Some(leader),
        committed: true,
    }
}

/// The vote of a replica during the election of this term.
pub const fn pending_vote(term: u64, node: Option<u64>) -> StoredVote {
    StoredVote {
        term,
        node,
        committed: false,
    }
}

/// A record whose payload follows from its log id, of a length that does too.
pub fn record(term: u64, index: u64) -> Record {
    let mut random = Random::new(term << 32 | index);
    let length = match random.below(10) {
        0 => 0,
        1..=7 => random.below(400),
        _ => random.below(2000),
    };
    let kind = match random.below(12) {
        0 => RecordKind::Blank,
        1 => RecordKind::Membership,
        _ => RecordKind::Normal,
    };
    let payload: Vec<u8> = (0..length).map(|_| random.draw() as u8).collect();
    Record::new(LogId::new(term, index), kind, Bytes::from(payload))
}

pub fn records(term: u64, indexes: std::ops::Range<u64>) -> Vec<Record> {
    indexes.map(|index| record(term, index)).collect()
}

/// Appends and waits for the completion.
pub async fn append(log: &CommitLog<SimulatedDisk>, records: Vec<Record>) -> std::io::Result<()> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    log.append(records, Box::new(move |outcome| drop(sender.send(outcome))))?;
    receiver.await.expect("every append is completed")
}

/// Appends one record at a time, each after the completion of the one before.
pub async fn append_each(log: &CommitLog<SimulatedDisk>, records: impl IntoIterator<Item = Record>) {
    for record in records {
        append(log, vec![record]).await.unwrap();
    }
}

/// Copies the files of a snapshot to `/staged`, as a receiver has them: cut to the length of the snapshot.
pub fn stage(source: &SimulatedDisk, directory: &Path, files: &[LinkedFile], target: &SimulatedDisk) {
    for file in files {
        let bytes = source.content(&directory.join(&file.name)).unwrap();
        target.put(
            &Path::new("/staged").join(&file.name),
            bytes[..file.bytes as usize].to_vec(),
        );
    }
}

/// Every record in the files, from the first to the last.
pub async fn read_all(log: &CommitLog<SimulatedDisk>) -> std::io::Result<BTreeMap<u64, Record>> {
    let mut found = BTreeMap::new();
    for file in log.files() {
        let mut next = file.first_index;
        while next <= file.last_index {
            let records = log.read(next, file.last_index + 1, 3000).await?;
            assert!(!records.is_empty(), "record {next} is in a file but was not read");
            for record in records {
                assert_eq!(record.log_id.index, next, "records are read in order");
                next += 1;
                found.insert(record.log_id.index, record);
            }
        }
    }
    Ok(found)
}

/// The path of the log file at this place of the list.
pub fn log_file(log: &CommitLog<SimulatedDisk>, disk: &SimulatedDisk, at: usize) -> PathBuf {
    find_file(disk, &log.files()[at].name)
}

/// Returns the path of a file in the current log directory.
pub fn find_file(disk: &SimulatedDisk, name: &str) -> PathBuf {
    let directories = disk
        .names(&directory())
        .into_iter()
        .filter(|folder| folder.starts_with("files-"));
    let mut paths = directories
        .map(|files| directory().join(files))
        .filter(|path| disk.names(path).iter().any(|n| n == name));
    paths.next().expect("the file is there").join(name)
}

/// True when everything is to be tried, not the part that every run tries: `FLOTILLA_TEST_SIZE=full`.
pub fn is_full() -> bool {
    std::env::var("FLOTILLA_TEST_SIZE").is_ok_and(|size| size == "full")
}

/// How many cases are tried: a part, or all.
pub fn sized(part: u64, all: u64) -> u64 {
    if is_full() { all } else { part }
}

/// Says how much was tried. `make soak` gathers these lines.
pub fn figure(row: &str, what: &str, count: u64) {
    println!("figure: {row} {what}: {count}");
}

/// Another replica that has everything.
pub struct Peer {
    pub records: BTreeMap<u64, Record>,
    pub vote: StoredVote,
}

impl RecordSource for Peer {
    fn borrow(&self, from: u64, to: u64) -> BoxFuture<'_, std::io::Result<FetchedRecords>> {
        let records: Vec<Record> = self
            .records
            .range(from..to.max(from))
            .map(|(_, record)| record.clone())
            .collect();
        let found = match records.first() {
            Some(first) if first.log_id.index == from => Ok(FetchedRecords {
                vote: Some(self.vote),
                records,
            }),
            _ => Err(std::io::ErrorKind::WouldBlock.into()),
        };
        Box::pin(std::future::ready(found))
    }
}

/// Opens a log like a replica with peers: repairs corruption found at startup, then reads the whole log.
pub async fn open_repaired(
    disk: &SimulatedDisk,
    file_bytes: u64,
    peer: &Arc<Peer>,
) -> Result<CommitLog<SimulatedDisk>, OpenError> {
    let log = match open(disk, file_bytes, None).await {
        Err(OpenError::Damaged { .. }) => {
            rebuild(disk, file_bytes, peer).await?;
            open(disk, file_bytes, None).await?
        }
        opened => opened?,
    };
    log.borrow_from(peer.clone());
    let mut next = Some(0);
    while let Some(from) = next {
        next = log.scrub(from, 4096).await?.next;
    }
    Ok(log)
}

pub fn seeded(name: &str, seed: u64) -> String {
    format!("{name}, seed {seed}")
}
