//! Interrupts transfers between real logs, and counts the bytes that resuming them takes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{BoxFuture, FutureExt};
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::*;
use crate::commit_log::{CommitLog, FetchedRecords, LogOptions, Record, RecordKind, RecordSource};
use crate::disk::files::FileDisk;
use crate::engine_suite::Memory;
use crate::identity::GroupIdentity;
use crate::install;
use crate::network::room::Room;
use crate::runtime::TokioRuntime;
use crate::type_config::EngineVote;

const IDENTITY: GroupIdentity = GroupIdentity {
    cluster: [7; 16],
    group: 1,
    creation: 1,
};
const ENTRIES: u64 = 100;
const TABLE_BYTES: usize = 200_000;

struct Sender(mpsc::UnboundedSender<Bytes>);

/// Breaks once it would exceed `limit` bytes.
struct Receiver {
    frames: mpsc::UnboundedReceiver<Bytes>,
    received: Arc<AtomicU64>,
    limit: u64,
}

impl FrameSender for Sender {
    async fn send(&mut self, parts: &[Bytes]) -> io::Result<()> {
        self.0.send(parts.concat().into()).map_err(io::Error::other)
    }
}

impl FrameReceiver for Receiver {
    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        let frame = self.frames.recv().await;
        let bytes = frame.as_ref().map_or(0, |frame| frame.len() as u64);
        match self.received.load(Ordering::Relaxed) + bytes > self.limit {
            true => Err(io::ErrorKind::ConnectionReset.into()),
            false => Ok(frame.inspect(|_| _ = self.received.fetch_add(bytes, Ordering::Relaxed))),
        }
    }
}

fn pipe(limit: u64) -> (Sender, Receiver) {
    let ((sender, frames), received) = (mpsc::unbounded_channel(), Arc::default());
    (
        Sender(sender),
        Receiver {
            frames,
            received,
            limit,
        },
    )
}

fn record(term: u64, index: u64) -> Record {
    let payload = vec![(term + index) as u8; 10_000 + index as usize];
    Record::new(LogId::new(term, index), RecordKind::Normal, payload.into())
}

async fn open(directory: PathBuf, file_bytes: u64) -> CommitLog<FileDisk> {
    let options = LogOptions {
        file_bytes,
        ..LogOptions::default()
    };
    CommitLog::open(FileDisk::default(), &directory, IDENTITY, options, None)
        .await
        .unwrap()
}

/// Builds the snapshot of a replica with the entries `first..=last` of `term`, and one table that is its own.
async fn snapshot(root: &TempDir, name: &str, file_bytes: u64, term: u64, (first, last): (u64, u64)) -> SnapshotFiles {
    let directory = root.path().join(name);
    let log = open(directory.join("commitlog"), file_bytes).await;
    log.append((1..=last).map(|index| record(term, index)).collect(), Box::new(drop))
        .unwrap();
    log.wait_flushed(last).await.unwrap();
    log.purge(LogId::new(term, last)).await.unwrap();
    log.remove_before(first).await.unwrap();
    let linked = log
        .link_files(&directory.join("log"), LogId::new(term, last))
        .await
        .unwrap();
    log.close().await;
    std::fs::create_dir(directory.join("state")).unwrap();
    let files = [
        ("000007.sst", TABLE_BYTES),
        ("000008.sst", TABLE_BYTES),
        ("CURRENT", 16),
    ];
    for (file, bytes) in files {
        std::fs::write(directory.join("state").join(file), vec![name.as_bytes()[0]; bytes]).unwrap();
    }
    let manifest = Manifest {
        identity: IDENTITY,
        last: LogId::new(term, last),
        membership: None,
        log: linked,
        state: files.map(|(file, bytes)| (file.to_owned(), bytes as u64)).into(),
    };
    SnapshotFiles::from_complete(directory, manifest)
}

fn size(snapshot: &SnapshotFiles) -> u64 {
    snapshot.manifest.files().map(|(_, bytes)| bytes).sum()
}

/// Transfers at most `limit` bytes. Returns their number, and the snapshot if it is complete.
async fn transfer(root: &TempDir, snapshot: &SnapshotFiles, limit: u64) -> (u64, Option<SnapshotFiles>) {
    let log = open(snapshot.directory.join("commitlog"), 1 << 20).await;
    let transferred = transfer_from(root, &log, snapshot, limit).await;
    log.close().await;
    transferred
}

async fn transfer_from(
    root: &TempDir,
    log: &CommitLog<FileDisk>,
    snapshot: &SnapshotFiles,
    limit: u64,
) -> (u64, Option<SnapshotFiles>) {
    let (disk, refills, vote) = (FileDisk::default(), Refills::new(), EngineVote::new(1, 1));
    // Pieces of 64 KiB end within records.
    refills.set_rate(PIECES_PER_SECOND << 16);
    let ((to_receiver, mut from_sender), (mut to_sender, from_receiver)) = (pipe(limit), pipe(u64::MAX));
    let received = from_sender.received.clone();
    let fetching = async move {
        let (_, manifest) = files::read_offer(from_sender.receive().await?.unwrap())?;
        let disk = FileDisk::default();
        let room = Room::new(disk.clone(), root.path().join("snapshot"));
        let mut claim = room.claim_snapshot::<TokioRuntime>(&manifest).await?;
        let fetch = Fetch::<TokioRuntime, _, _, _>::new(&disk, &mut to_sender, &mut from_sender, &refills, &mut claim);
        let fetched = fetch.run(manifest, room.directory()).await?;
        assert!(
            refills.incoming().0 <= 4 * FILE_HEADER_BYTES * ENTRIES / 10,
            "{:?}",
            refills.incoming()
        );
        io::Result::Ok(fetched)
    };
    let (_, fetched) = tokio::join!(
        files::send_snapshot::<TokioRuntime, _>((&disk, log), to_receiver, from_receiver, &vote, snapshot.clone()),
        fetching
    );
    (received.load(Ordering::Relaxed), fetched.ok())
}

/// Completes the transfer, and checks that the result is the sender's data. Returns the bytes transferred.
async fn finish(root: &TempDir, snapshot: &SnapshotFiles, first: u64) -> u64 {
    let (bytes, fetched) = transfer(root, snapshot, u64::MAX).await;
    let (fetched, last) = (fetched.unwrap(), snapshot.manifest.last);
    let log = open(root.path().join("installed"), 1 << 20).await;
    log.install(&fetched.log_directory(), &fetched.manifest.log, last)
        .await
        .unwrap();
    for index in first..=last.index {
        assert_eq!(log.read_one(index).await.unwrap(), Some(record(last.term, index)));
    }
    log.close().await;
    for (name, _) in &snapshot.manifest.state {
        let read = |files: &SnapshotFiles| std::fs::read(files.state_directory().join(name)).unwrap();
        assert!(read(&fetched) == read(snapshot), "{name} differs");
    }
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_resumes_in_the_log_and_in_the_state() {
    for percent in [40, 95] {
        let root = TempDir::new().unwrap();
        let offered = snapshot(&root, "a", 300_000, 1, (1, ENTRIES)).await;
        let (before, _) = transfer(&root, &offered, size(&offered) * percent / 100).await;
        let total = before + finish(&root, &offered, 1).await;
        assert!(total < size(&offered) * 12 / 10, "{total} of {}", size(&offered));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_resumes_from_new_leader_with_different_log_files() {
    let root = TempDir::new().unwrap();
    let first = snapshot(&root, "a", 300_000, 1, (30, ENTRIES - 10)).await;
    let second = snapshot(&root, "b", 170_000, 1, (1, ENTRIES)).await;
    let (one, _) = transfer(&root, &first, size(&first) / 2).await;
    // This ends in the entries that the first leader no longer had.
    let (two, _) = transfer(&root, &second, size(&second) / 10).await;
    let total = one + two + finish(&root, &second, 1).await;
    assert!(total < size(&second) * 11 / 10, "{total} of {}", size(&second));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_discards_divergent_log_and_tables_of_another_replica() {
    let root = TempDir::new().unwrap();
    let lost = snapshot(&root, "a", 300_000, 1, (1, ENTRIES)).await;
    let recovered = snapshot(&root, "b", 300_000, 2, (1, ENTRIES)).await;
    assert!(transfer(&root, &lost, u64::MAX).await.1.is_some());
    assert!(finish(&root, &recovered, 1).await >= size(&recovered));
}

/// A third replica, whose entries are all of term 1.
struct Intact;

impl RecordSource for Intact {
    fn borrow(&self, from: u64, _to: u64) -> BoxFuture<'_, io::Result<FetchedRecords>> {
        let (vote, records) = (None, vec![record(1, from)]);
        std::future::ready(Ok(FetchedRecords { vote, records })).boxed()
    }
}

/// Flips a bit in place, so that every link to the file has it.
fn flip(path: &Path, position: u64) {
    use std::os::unix::fs::FileExt;
    let byte = std::fs::read(path).unwrap()[position as usize];
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[byte ^ 1], position).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sender_reports_and_repairs_corruption_and_nothing_is_fetched_twice() {
    let root = TempDir::new().unwrap();
    let offered = snapshot(&root, "a", 300_000, 1, (1, ENTRIES)).await;
    let log = open(offered.directory.join("commitlog"), 300_000).await;
    let name = |number: usize| &offered.manifest.log[number].name;
    let index = name(0).replace(".log", ".index");
    flip(&offered.directory.join("commitlog/files-0").join(index), 80);
    flip(&offered.log_directory().join(name(1)), 20);
    flip(&offered.log_directory().join(name(2)), 150_000);

    let (before, fetched) = transfer_from(&root, &log, &offered, u64::MAX).await;
    assert!(fetched.is_none(), "no replica has the record");
    assert_eq!(log.damage(), (2, 1), "the header needs no other replica");
    log.borrow_from(Arc::new(Intact));
    let (after, fetched) = transfer_from(&root, &log, &offered, u64::MAX).await;
    assert!(fetched.is_some());
    assert_eq!(log.damage(), (2, 2));
    log.close().await;
    let total = before + after + finish(&root, &offered, 1).await;
    assert!(total < size(&offered) * 11 / 10, "{total} of {}", size(&offered));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_corrupt_staged_file_is_fetched_again() {
    let root = TempDir::new().unwrap();
    let offered = snapshot(&root, "a", 300_000, 1, (1, ENTRIES)).await;
    let fetched = transfer(&root, &offered, u64::MAX).await.1.unwrap();
    let corrupt = &fetched.manifest.log[1];
    flip(&fetched.log_directory().join(&corrupt.name), 150_000);
    let (disk, snapshots) = (FileDisk::default(), root.path().join("snapshot"));
    let (log, mut state) = (open(root.path().join("own"), 1 << 20).await, Memory::default());
    // The test's state machine accepts a checkpoint that has this file.
    std::fs::write(fetched.state_directory().join("memory"), []).unwrap();
    let installed = install::install(&disk, &snapshots, &log, &mut state, &fetched).await;
    assert_eq!(installed.unwrap_err().kind(), io::ErrorKind::InvalidData);
    let interrupted = install::interrupted(&disk, &snapshots).await.unwrap();
    install::recover(&disk, &snapshots, interrupted, &log, &mut state)
        .await
        .unwrap();
    log.close().await;
    let bytes = finish(&root, &offered, 1).await;
    assert!((corrupt.bytes..corrupt.bytes + 50_000).contains(&bytes), "{bytes}");
}

#[test]
fn gaps_are_the_offsets_outside_all_runs() {
    assert_eq!(gaps(&(10..50), &[0..15, 20..30, 60..70]), [15..20, 30..50]);
    assert_eq!(gaps(&(10..50), &[0..5, 5..60]), []);
}
