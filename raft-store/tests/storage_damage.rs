//! Corruption tests (D2 and D3): flips bits and writes garbage anywhere in any file of a log. Every successful read
//! must return the written data, no durable entry may be missing, and the log must be repaired if another replica is
//! available.

mod storage_support;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_raft_store::commit_log::{CommitLog, FILE_HEADER_BYTES, OpenError};
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::vote::StoredVote;
use flotilla_virtual_disk::{Random, SimulatedDisk};
use storage_support::*;

const FILE_BYTES: u64 = 16 << 10;
const LAST: u64 = 100;
const VOTE: StoredVote = committed_vote(4, 2);

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

fn is_index(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "index")
}

/// A closed log of several files, and the paths of all its files.
fn closed_log(driver: &mut Driver) -> (SimulatedDisk, Vec<PathBuf>) {
    let disk = driver.disk().with_zero_ahead(0);
    driver.run(async {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        log.save_vote(pending_vote(1, None)).await.unwrap();
        append(&log, records(1, 1..31)).await.unwrap();
        log.save_vote(VOTE).await.unwrap();
        append(&log, records(4, 31..LAST + 1)).await.unwrap();
        log.purge(LogId::new(1, 5)).await.unwrap();
        log.close().await;
        let mut paths: Vec<PathBuf> = ["vote", "marker"].iter().map(|name| directory().join(name)).collect();
        assert!(log.files().len() > 2);
        for at in 0..log.files().len() {
            let path = log_file(&log, &disk, at);
            if disk.content(&path.with_extension("index")).is_some() {
                paths.push(path.with_extension("index"));
            }
            paths.push(path);
        }
        assert!(paths.iter().any(|path| is_index(path)));
        (disk, paths)
    })
}

/// True if the damage was noticed; panics if anything wrong is served or missing.
async fn noticed(disk: &SimulatedDisk, what: &str) -> bool {
    let Ok(log) = open(disk, FILE_BYTES, None).await else {
        return true;
    };
    assert_eq!(log.vote(), Some(VOTE), "{what}");
    assert_eq!(log.purged(), Some(LogId::new(1, 5)), "{what}");
    assert_eq!(log.last(), Some(LogId::new(4, LAST)), "{what}");
    let Ok(found) = read_all(&log).await else { return true };
    assert_eq!(
        found.keys().copied().collect::<Vec<_>>(),
        (1..=LAST).collect::<Vec<_>>(),
        "{what}"
    );
    for (index, found) in found {
        assert_eq!(found, expected(index), "{what}");
    }
    false
}

fn expected(index: u64) -> flotilla_raft_store::commit_log::Record {
    record(if index < 31 { 1 } else { 4 }, index)
}

/// Another replica, which has more by now.
fn peer() -> Arc<Peer> {
    let records = (1..=LAST).map(|index| (index, expected(index)));
    let later = (LAST + 1..LAST + 20).map(|index| (index, record(5, index)));
    Arc::new(Peer {
        records: records.chain(later).collect(),
        vote: committed_vote(5, 3),
    })
}

/// With another replica to ask everything is there again, also when the log is opened later. What only this replica
/// knew, its vote and its marker, is there or reported lost.
async fn repaired(disk: &SimulatedDisk, path: &Path, peer: &Arc<Peer>, what: &str) -> bool {
    let log = match open_repaired(disk, FILE_BYTES, peer).await {
        Ok(log) => log,
        Err(OpenError::Damaged { .. }) if path.ends_with("vote") || path.ends_with("marker") => return false,
        Err(error) => panic!("{what}: {error}"),
    };
    assert!(log.vote().is_some_and(|vote| vote.term >= VOTE.term), "{what}");
    assert!(log.last().is_some_and(|last| last.index >= LAST), "{what}");
    drop(log);
    let after = disk.crash_losing_all();
    let log = open(&after, FILE_BYTES, None).await;
    let log = log.unwrap_or_else(|error| panic!("{what}, opened again: {error}"));
    let found = read_all(&log)
        .await
        .unwrap_or_else(|error| panic!("{what}, read again: {error}"));
    for index in 1..=LAST {
        assert_eq!(found.get(&index), Some(&expected(index)), "{what}, entry {index}");
    }
    assert_eq!(log.damage(), (0, 0), "{what}");
    true
}

#[test]
fn bit_flip_is_detected_and_repaired() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    let peer = peer();
    let mut random = Random::new(2);
    let (mut flips, mut log_bits) = (0, 0);
    for path in &paths {
        let is_log_file = is_log(path);
        let good = disk.content(path).unwrap();
        log_bits += if is_log_file { 8 * good.len() as u64 } else { 0 };
        for bit in 0..8 * good.len() {
            if !is_full() && random.below(64) != 0 {
                continue;
            }
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            disk.put(path, bytes);
            let what = format!("{} bit {bit}", path.display());
            flips += 1;
            let seen = driver.run(noticed(&disk.copy(), &what));
            // Every byte of a record counts, its padding too.
            assert!(seen || !is_log_file || bit / 8 < FILE_HEADER_BYTES as usize, "{what}");
            assert!(driver.run(repaired(&disk.copy(), path, &peer, &what)), "{what}");
        }
        disk.put(path, good);
    }
    assert!(!driver.run(noticed(&disk, "undamaged")), "the log is as it was");
    assert!(log_bits >= 262_144, "{log_bits} bits of log");
    figure("D2", "bits flipped, detected and repaired", flips);
}

/// Garbage, or sectors that are not where they belong: `bytes` with something wrong.
fn damage(random: &mut Random, good: &[u8]) -> Vec<u8> {
    let mut bytes = good.to_vec();
    let size = if random.below(2) == 0 { 512 } else { 4096 };
    let sectors = (bytes.len() / size).max(1) as u64;
    let mut sector = || random.below(sectors) as usize * size;
    let (a, b) = (sector(), sector());
    let (a_end, b_end) = ((a + size).min(good.len()), (b + size).min(good.len()));
    match random.below(7) {
        0 | 1 => {
            let from = random.below(bytes.len() as u64) as usize;
            let to = (from + 1 + random.below(4096) as usize).min(bytes.len());
            bytes[from..to].iter_mut().for_each(|byte| *byte = random.draw() as u8);
        }
        2 => {
            let length = (a_end - a).min(b_end - b);
            bytes[b..b + length].copy_from_slice(&good[a..a + length]);
        }
        3 => {
            let length = (a_end - a).min(b_end - b);
            bytes[b..b + length].copy_from_slice(&good[a..a + length]);
            bytes[a..a + length].copy_from_slice(&good[b..b + length]);
        }
        4 => bytes[a..a_end].fill(0),
        5 => {
            // Everything from some place on moved by a few bytes, as if a record were longer.
            let from = random.below(bytes.len() as u64) as usize;
            let by = 8.min(bytes.len() - from);
            bytes.copy_within(..from, by);
        }
        _ => bytes.truncate(random.below(bytes.len() as u64) as usize),
    }
    bytes
}

#[test]
fn garbage_and_misplaced_sectors_are_detected_and_repaired() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    let peer = peer();
    let mut random = Random::new(3);
    let (mut cases, mut whole_again) = (0, 0);
    while cases < sized(6_000, 1_000_000) {
        let path = &paths[random.below(paths.len() as u64) as usize];
        let good = disk.content(path).unwrap();
        let bytes = damage(&mut random, &good);
        if bytes == good {
            continue;
        }
        disk.put(path, bytes);
        let what = format!("case {cases}, {}", path.display());
        driver.run(noticed(&disk.copy(), &what));
        whole_again += u64::from(driver.run(repaired(&disk.copy(), path, &peer, &what)));
        disk.put(path, good);
        cases += 1;
    }
    figure("D3", "damaged places", cases);
    figure("D3", "of them repaired", whole_again);
}

#[test]
fn crash_during_repair_leaves_log_repairable() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    let peer = peer();
    let mut crashes = 0;
    for path in paths.iter().filter(|path| is_log(path)) {
        let good = disk.content(path).unwrap();
        for place in [8, FILE_HEADER_BYTES as usize + 60, good.len() - 20] {
            let mut bytes = good.clone();
            bytes[place] ^= 0x10;
            disk.put(path, bytes);
            for call in 1.. {
                let what = format!("{} byte {place}, crash at call {call}", path.display());
                let crashing = disk.copy();
                crashing.crash_at_call(call);
                let opened = driver.run(open_repaired(&crashing, FILE_BYTES, &peer)).map(drop);
                driver.settle();
                if opened.is_ok() && !crashing.is_dead() {
                    break;
                }
                let after = crashing.crash(call);
                driver.run(noticed(&after.copy(), &what));
                assert!(driver.run(repaired(&after, path, &peer, &what)), "{what}");
                crashes += 1;
            }
        }
        disk.put(path, good);
    }
    figure("D4", "crashes during repair", crashes);
}

#[test]
fn rebuild_is_deferred_until_peers_commit_possibly_lost_entries() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    let last = paths.last().unwrap();
    let mut bytes = disk.content(last).unwrap();
    bytes[FILE_HEADER_BYTES as usize + 60] ^= 1;
    disk.put(last, bytes.clone());
    let mut records = peer().records.clone();
    records.retain(|index, _| *index < LAST);
    let behind = Peer {
        records,
        vote: peer().vote,
    };
    match driver.run(rebuild(&disk, FILE_BYTES, &behind)) {
        Err(OpenError::Io(error)) => assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
        other => panic!("{other:?}"),
    }
    assert_eq!(disk.content(last).unwrap(), bytes, "the file is as it was");
}

#[test]
fn corrupt_last_record_of_idle_log_is_reported_as_damaged_not_torn() {
    let mut driver = Driver::new();
    let disk = driver.disk().with_zero_ahead(0);
    let path = driver.run(async {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        append_each(&log, records(1, 1..10)).await;
        log.remember_flushed().await.unwrap();
        log_file(&log, &disk, 0)
    });
    let after = disk.crash_losing_all();
    let good = after.content(&path).unwrap();
    let end = good.iter().rposition(|byte| *byte != 0).unwrap();
    for place in [end, end - 30] {
        let mut bytes = good.clone();
        bytes[place] ^= 1;
        after.put(&path, bytes);
        match driver.run(open(&after, FILE_BYTES, None)) {
            Err(OpenError::Damaged { log_index, .. }) => assert_eq!(log_index, Some(9)),
            other => panic!("byte {place}: {:?}", other.map(|log| log.last())),
        }
    }
    after.put(&path, good);
    let log = driver.run(open(&after, FILE_BYTES, None)).unwrap();
    // What Raft takes away itself is not missed.
    driver.run(log.truncate_after(Some(LogId::new(1, 7)))).unwrap();
    let log = driver.run(open(&after.crash_losing_all(), FILE_BYTES, None)).unwrap();
    assert_eq!(log.last(), Some(LogId::new(1, 7)));
}

#[test]
fn repair_replaces_uncommitted_last_entry_with_committed_entry() {
    let mut driver = Driver::new();
    let disk = driver.disk().with_zero_ahead(0);
    let path = driver.run(async {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        append(&log, records(1, 1..11)).await.unwrap();
        log.remember_flushed().await.unwrap();
        log_file(&log, &disk, 0)
    });
    let after = disk.crash_losing_all();
    let mut bytes = after.content(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end] ^= 1;
    after.put(&path, bytes);
    // The leader of term 1 was cut off: its last entry was never committed.
    let others = records(1, 1..10).into_iter().chain(records(2, 10..20));
    let peer = Arc::new(Peer {
        records: others.map(|record| (record.log_id.index, record)).collect(),
        vote: peer().vote,
    });
    let log = driver.run(open_repaired(&after, FILE_BYTES, &peer)).unwrap();
    assert!(log.last().is_some_and(|last| last.term == 2 && last.index >= 10));
}

#[test]
fn missing_files_are_detected_and_missing_indexes_are_rebuilt() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    for path in &paths {
        let changed = disk.copy();
        let seen = driver.run(async {
            use flotilla_raft_store::disk::Disk;
            changed.unlink(path).await.unwrap();
            noticed(&changed, &path.display().to_string()).await
        });
        assert_eq!(seen, !is_index(path), "{}", path.display());
    }
}

#[test]
fn record_damaged_after_startup_is_never_served() {
    let mut driver = Driver::new();
    let (disk, paths) = closed_log(&mut driver);
    let log: CommitLog<SimulatedDisk> = driver.run(open(&disk, FILE_BYTES, None)).unwrap();
    let path = paths.iter().find(|path| is_log(path)).unwrap();
    let mut bytes = disk.content(path).unwrap();
    bytes[FILE_HEADER_BYTES as usize + 20] ^= 1;
    disk.put(path, bytes);
    assert!(driver.run(log.read_one(1)).is_err());
    assert!(driver.run(log.read(1, 10, usize::MAX)).is_err());
    assert_eq!(log.damage(), (1, 0), "one record, read twice");
    log.borrow_from(peer());
    assert_eq!(driver.run(log.read_one(1)).unwrap(), Some(expected(1)));
    assert_eq!(log.damage(), (1, 1));
}

fn damage_second_record(disk: &SimulatedDisk) {
    let path = disk.files().into_iter().find(|path| is_log(path)).unwrap();
    let mut bytes = disk.content(&path).unwrap();
    bytes[(FILE_HEADER_BYTES + expected(1).stored_bytes()) as usize + 20] ^= 1;
    disk.put(&path, bytes);
}

#[test]
fn startup_reads_only_uncheckpointed_or_unapplied_records() {
    let mut driver = Driver::new();
    let disk = driver.disk();
    driver.run(async {
        let log = open_checkpointed(&disk, 64 << 10, None).await.unwrap();
        append_each(&log, (1..=60).map(expected)).await;
        assert_eq!(log.files().len(), 1);
        log.close().await;
    });
    damage_second_record(&disk);
    let mut start = |applied| driver.run(open(&disk.copy(), 64 << 10, Some(expected(applied).log_id)));
    assert!(matches!(start(1), Err(OpenError::Damaged { log_index: Some(2), .. })));
    let log = start(2).unwrap();
    assert_eq!(log.last(), Some(expected(60).log_id));
    log.borrow_from(peer());
    assert_eq!(driver.run(log.read_one(2)).unwrap(), Some(expected(2)));
    assert_eq!(log.damage(), (1, 1));
}

#[test]
fn a_startup_without_appends_leaves_a_checkpoint_for_the_next_one() {
    let mut driver = Driver::new();
    let (disk, applied) = (driver.disk(), Some(expected(60).log_id));
    driver.run(async {
        let log = open_checkpointed(&disk, 64 << 10, None).await.unwrap();
        append_each(&log, (1..=60).map(expected)).await;
        log.close().await;
        open_checkpointed(&disk, 64 << 10, applied).await.unwrap().close().await;
    });
    // A scan would find this damage and refuse to open the log.
    damage_second_record(&disk);
    let log = driver.run(open(&disk, 64 << 10, applied)).unwrap();
    assert_eq!(log.last(), applied);
    log.borrow_from(peer());
    assert_eq!(driver.run(log.read_one(2)).unwrap(), Some(expected(2)));
    assert_eq!(log.damage(), (1, 1));
}

#[test]
fn the_checkpoint_of_a_startup_is_replaced_only_once_the_log_has_grown() {
    let mut driver = Driver::new();
    let disk = driver.disk();
    let checkpoint = || {
        let path = disk.files().into_iter().find(|path| path.ends_with("checkpoint"));
        disk.content(&path.unwrap()).unwrap()
    };
    driver.run(async {
        let log = open_checkpointed(&disk, 64 << 10, None).await.unwrap();
        append_each(&log, (1..=60).map(expected)).await;
        log.close().await;
        let log = open_checkpointed(&disk, 64 << 10, None).await.unwrap();
        let at_startup = checkpoint();
        // The writer saves a checkpoint after it acknowledges an append, so a second append waits for any such save.
        append_each(&log, (61..=62).map(expected)).await;
        assert_eq!(checkpoint(), at_startup);
        append_each(&log, (63..=120).map(expected)).await;
        assert_eq!(log.files().len(), 1);
        assert_ne!(checkpoint(), at_startup);
        log.close().await;
    });
}
