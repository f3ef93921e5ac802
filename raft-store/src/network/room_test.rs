use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::commit_log::{LinkedFile, LogOptions, Record, RecordKind};
use crate::disk::files::FileDisk;
use crate::log_id::LogId;
use crate::runtime::TokioRuntime;
use crate::snapshot::tests::manifest;

const MIB: u64 = 1 << 20;
/// More than any disk holds.
const TOO_MUCH: u64 = 1 << 60;

fn disk(free_mib: u64, total_mib: u64) -> Option<DiskSpace> {
    let (free, total) = (free_mib * MIB, total_mib * MIB);
    Some(DiskSpace { free, total })
}

#[test]
fn the_reserve_shrinks_with_the_disk_and_entries_may_use_half_of_it() {
    let space = Arc::new(RefillSpace::default());
    let fits = |kind, mib: u64, disk| space.claim(kind, mib * MIB, disk).is_some();
    assert!(fits(Kind::Snapshot, 84, disk(100, 1 << 20)) && !fits(Kind::Snapshot, 85, disk(100, 1 << 20)));
    assert!(fits(Kind::Snapshot, 8, disk(10, 32)) && !fits(Kind::Snapshot, 9, disk(10, 32)));
    assert!(fits(Kind::Entries, 9, disk(10, 32)) && !fits(Kind::Entries, 10, disk(10, 32)));
    assert!(fits(Kind::Snapshot, 1 << 30, None));
}

#[test]
fn snapshots_take_turns_unless_both_fit() {
    let space = Arc::new(RefillSpace::default());
    let claim = |kind, mib: u64| space.claim(kind, mib * MIB, disk(116, 1_024));
    let first = claim(Kind::Snapshot, 60).unwrap();
    assert!(claim(Kind::Snapshot, 41).is_none() && claim(Kind::Snapshot, 40).is_some());
    assert!(claim(Kind::Entries, 100).is_some() && space.has_transfer());
    drop(first);
    assert!(!space.has_transfer() && claim(Kind::Snapshot, 100).is_some());
}

#[test]
fn staged_files_reduce_the_need_and_missing_hard_links_double_it() {
    let offered = Manifest {
        log: vec![LinkedFile {
            name: format!("{:020}-{:020}.log", 0, 0),
            bytes: 100 * MIB,
        }],
        state: vec![("000012.sst".to_owned(), 20 * MIB), ("MANIFEST".to_owned(), MIB)],
        last: LogId::new(1, MIB),
        ..manifest()
    };
    let mib = |log: u64, state: u64, links| snapshot_bytes(&offered, (log * MIB, state * MIB), links, 500 * MIB) / MIB;
    assert_eq!(mib(0, 0, true), 121 + 4 + 2);
    assert_eq!(mib(60, 0, true), 61 + 4 + 2);
    assert_eq!(
        mib(0, 500, true),
        100 + 4 + 2,
        "the log is fetched before old tables go"
    );
    assert_eq!(mib(0, 0, false), 2 * 121 + 4 + 50);
}

/// Runs `refill` until it reports a shortage.
async fn shortage_of<T>(room: &Room<FileDisk>, refill: impl Future<Output = T>) -> RefillShortage {
    let reported = async {
        loop {
            match room.shortage().await {
                Some(shortage) => return shortage,
                None => tokio::time::sleep(POLL_INTERVAL / 10).await,
            }
        }
    };
    tokio::select! {
        _ = refill => room.shortage().await.expect("the refill was admitted"),
        shortage = reported => shortage,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_does_not_fit_is_refused_and_its_staged_files_go() {
    let root = TempDir::new().unwrap();
    let room = Room::new(FileDisk::default(), root.path().to_owned());
    let staged = root.path().join(STAGING).join("log");
    std::fs::create_dir_all(&staged).unwrap();
    std::fs::write(staged.join("partial"), "records").unwrap();
    drop(room.claim_snapshot::<TokioRuntime>(&manifest()).await.unwrap());
    assert!(staged.exists() && room.shortage().await.is_none());

    let mut large = manifest();
    large.state[0].1 = TOO_MUCH;
    let error = room.claim_snapshot::<TokioRuntime>(&large).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    let shortage = room.shortage().await.unwrap();
    assert!(shortage.is_snapshot && (TOO_MUCH / 2..TOO_MUCH + 17 * MIB).contains(&shortage.bytes));
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_committed_entries_that_lengthen_the_log_wait_for_space() {
    let (root, disk) = (TempDir::new().unwrap(), FileDisk::default());
    let room = Room::new(disk.clone(), root.path().to_owned());
    let (directory, options) = (root.path().join("log"), LogOptions::default());
    let log = CommitLog::open(disk, &directory, manifest().identity, options, None);
    let log = log.await.unwrap();
    let records = (0..10).map(|index| Record::new(LogId::new(1, index), RecordKind::Blank, Bytes::new()));
    log.append(records.collect(), Box::new(drop)).unwrap();
    let replay = Replay::new(&room, &log);
    for (indexes, committed) in [(10..20, 19), (5..10, 99), (50..60, 99)] {
        let admitted = replay.admit::<TokioRuntime>(indexes, TOO_MUCH, committed);
        admitted.await.unwrap();
    }
    replay.admit::<TokioRuntime>(10..20, 1, 99).await.unwrap();
    // The request before it is not in the log yet.
    let shortage = shortage_of(&room, replay.admit::<TokioRuntime>(20..30, TOO_MUCH, 99)).await;
    assert!(!shortage.is_snapshot && shortage.bytes > TOO_MUCH / 2);
    replay.written(18);
    assert_eq!(replay.claims.lock().len(), 1);
    replay.written(19);
    assert!(replay.claims.lock().is_empty());
    replay.admit::<TokioRuntime>(10..100, 1, 99).await.unwrap();
    assert_eq!(room.shortage().await, None);
    log.close().await;
}
