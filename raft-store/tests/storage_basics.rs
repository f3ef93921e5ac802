//! Tests the log without faults: appended records are read back from memory, from files, after reopening, and after
//! each operation that changes where the log starts or ends.

mod storage_support;

use std::io;
use std::ops::Range;
use std::path::Path;

use flotilla_raft_store::commit_log::{CommitLog, FILE_HEADER_BYTES, LinkedFile, OpenError, Record};
use flotilla_raft_store::disk::Disk;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::log_id::LogId;
use flotilla_virtual_disk::{Call, Fault, SimulatedDisk};
use storage_support::*;

const FILE_BYTES: u64 = 16 << 10;

async fn filled(disk: &SimulatedDisk, until: u64) -> CommitLog<SimulatedDisk> {
    let log = open(disk, FILE_BYTES, None).await.unwrap();
    append_each(&log, term_records(1..until)).await;
    log
}

fn term(index: u64) -> u64 {
    1 + index / 40
}

fn term_records(indexes: Range<u64>) -> impl Iterator<Item = Record> {
    indexes.map(|index| record(term(index), index))
}

async fn check_content(log: &CommitLog<SimulatedDisk>, first: u64, until: u64) {
    let found = read_all(log).await.unwrap();
    assert_eq!(
        found.keys().copied().collect::<Vec<_>>(),
        (first..until).collect::<Vec<_>>()
    );
    for (index, found) in found {
        assert_eq!(found, record(term(index), index));
        assert_eq!(log.read_one(index).await.unwrap().unwrap(), found);
        assert_eq!(log.log_id(index), Some(found.log_id));
    }
}

#[test]
fn appended_records_are_read_from_memory_and_files_and_after_reopening() {
    with_disk(async |disk| {
        let log = filled(&disk, 200).await;
        assert!(log.files().len() > 3, "several files");
        check_content(&log, 1, 200).await;
        let (offsets, starts) = (log.offsets(), log.term_starts());
        assert_eq!(
            starts,
            (1..=5)
                .map(|term| LogId::new(term, ((term - 1) * 40).max(1)))
                .collect::<Vec<_>>()
        );
        log.close().await;
        let log = open(&disk, FILE_BYTES, Some(LogId::new(term(199), 199))).await.unwrap();
        check_content(&log, 1, 200).await;
        assert_eq!((log.offsets(), log.term_starts()), (offsets, starts));
        assert_eq!(log.last(), Some(LogId::new(term(199), 199)));
        assert_eq!(log.flushed(), log.last());
        append(&log, vec![record(term(200), 200)]).await.unwrap();
        check_content(&log, 1, 201).await;
    });
}

#[test]
fn log_offsets_do_not_depend_on_the_size_of_files() {
    let mut driver = Driver::new();
    let (small, large) = (driver.disk(), driver.disk());
    driver.run(async {
        for (disk, file_bytes) in [(&small, 8 << 10), (&large, 1 << 20)] {
            let log = open(disk, file_bytes, None).await.unwrap();
            append(&log, records(1, 1..100)).await.unwrap();
            let bytes: u64 = records(1, 1..100).iter().map(|record| record.stored_bytes()).sum();
            assert_eq!(log.offsets(), (0, bytes));
        }
    });
}

#[test]
fn a_lower_file_limit_closes_the_last_file_so_that_it_can_be_removed() {
    with_disk(async |disk| {
        let log = open(&disk, 1 << 20, None).await.unwrap();
        append(&log, records(1, 1..100)).await.unwrap();
        log.purge(LogId::new(1, 99)).await.unwrap();
        assert_eq!(log.remove_before(100).await.unwrap(), 0, "the last file stays");
        log.limit_file_bytes(8 << 10);
        append(&log, records(1, 100..101)).await.unwrap();
        assert!(log.remove_before(100).await.unwrap() > 8 << 10);
        log.limit_file_bytes(u64::MAX);
        append(&log, records(1, 101..200)).await.unwrap();
        log.close().await;
        let log = open(&disk, 1 << 20, Some(LogId::new(1, 199))).await.unwrap();
        let files = log.files();
        assert_eq!((files.len(), files[0].first_index, files[0].last_index), (1, 100, 199));
    });
}

#[test]
fn nearly_full_disk_is_not_prefilled() {
    for (capacity, is_prefilled) in [(1 << 20, true), (128 << 10, false)] {
        let mut driver = Driver::new();
        let disk = driver.disk();
        disk.set_capacity(Some(capacity));
        let log = driver.run(async {
            let log = open(&disk, 1 << 20, None).await.unwrap();
            append(&log, records(1, 1..2)).await.unwrap();
            log
        });
        driver.settle();
        assert_eq!(log.files()[0].bytes >= disk.zero_ahead(), is_prefilled, "{capacity}");
    }
}

#[test]
fn records_are_readable_before_they_are_flushed() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        // The writer has not run yet when these return.
        for index in 0..30 {
            log.append(vec![record(1, index)], Box::new(|outcome| outcome.unwrap()))
                .unwrap();
        }
        assert_eq!(log.last(), Some(LogId::new(1, 29)));
        assert_eq!(log.flushed(), None);
        assert_eq!(log.read(0, 30, usize::MAX).await.unwrap(), records(1, 0..30));
        log.wait_flushed(29).await.unwrap();
        assert_eq!(log.flushed(), Some(LogId::new(1, 29)));
    });
}

#[test]
fn reads_are_contiguous_across_file_and_memory_boundary() {
    with_disk(async |disk| {
        filled(&disk, 20).await.close().await;
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        // Not written yet: the writer has had no turn.
        log.append(records(1, 20..25), Box::new(drop)).unwrap();
        let mut next = 15;
        while next < 25 {
            let found = log.read(next, 25, 1 << 20).await.unwrap();
            assert_eq!(found, records(1, next..next + found.len() as u64));
            next += found.len() as u64;
        }
    });
}

#[test]
fn pending_appends_share_one_write_and_sync() {
    let mut driver = Driver::new();
    let disk = driver.disk().with_zero_ahead(0);
    driver.run(async {
        let log = open(&disk, 1 << 20, None).await.unwrap();
        append(&log, vec![record(1, 1)]).await.unwrap();
        let before = (disk.calls(Call::Sync), disk.calls(Call::Write));
        for index in 2..52 {
            log.append(vec![record(1, index)], Box::new(|outcome| outcome.unwrap()))
                .unwrap();
        }
        log.wait_flushed(51).await.unwrap();
        assert_eq!(
            (disk.calls(Call::Sync), disk.calls(Call::Write)),
            (before.0 + 1, before.1 + 1)
        );
    });
}

#[test]
fn appends_out_of_order_are_refused_and_change_nothing() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        append(&log, records(3, 5..8)).await.unwrap();
        for bad in [record(3, 9), record(3, 7), record(2, 8)] {
            assert!(append(&log, vec![bad]).await.is_err());
        }
        assert!(append(&log, vec![record(3, 8), record(3, 10)]).await.is_err());
        assert_eq!(log.last(), Some(LogId::new(3, 7)));
        append(&log, records(3, 8..9)).await.unwrap();
        assert_eq!(read_all(&log).await.unwrap().len(), 4);
    });
}

#[test]
fn truncation_within_and_across_files_is_durable() {
    for cut in [0, 1, 30, 66, 100, 150, 198] {
        with_disk(async |disk| {
            let log = filled(&disk, 200).await;
            let keep = (cut > 0).then(|| LogId::new(term(cut), cut));
            log.truncate_after(keep).await.unwrap();
            check_content(&log, 1, cut + 1).await;
            assert_eq!((log.last(), log.flushed()), (keep, keep));
            let new = records(9, cut + 1..cut + 50);
            append(&log, new.clone()).await.unwrap();
            let log = {
                drop(log);
                open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap()
            };
            let found = read_all(&log).await.unwrap();
            assert_eq!(found.len() as u64, cut + 49);
            for index in 1..=cut {
                assert_eq!(found[&index], record(term(index), index));
            }
            for record in new {
                assert_eq!(found[&record.log_id.index], record);
            }
        });
    }
}

#[test]
fn truncation_applies_to_in_flight_appends() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        for index in 1..60 {
            log.append(vec![record(1, index)], Box::new(|outcome| outcome.unwrap()))
                .unwrap();
        }
        log.truncate_after(Some(LogId::new(1, 10))).await.unwrap();
        assert_eq!(log.flushed(), Some(LogId::new(1, 10)));
        append(&log, records(2, 11..20)).await.unwrap();
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.last(), Some(LogId::new(2, 19)));
        assert_eq!(log.term_starts(), [LogId::new(1, 1), LogId::new(2, 11)]);
    });
}

#[test]
fn purge_persists_marker_without_deleting_records() {
    with_disk(async |disk| {
        let log = filled(&disk, 200).await;
        let upto = LogId::new(term(120), 120);
        log.purge(upto).await.unwrap();
        assert!(log.truncate_after(Some(LogId::new(term(119), 119))).await.is_err());
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.purged(), Some(upto));
        check_content(&log, 1, 200).await;
    });
}

#[test]
fn purge_beyond_log_end_advances_last_log_id() {
    with_disk(async |disk| {
        let log = filled(&disk, 50).await;
        let purged = LogId::new(7, 80);
        log.purge(purged).await.unwrap();
        assert_eq!((log.last(), log.flushed()), (Some(purged), Some(purged)));
        let disk = disk.crash_losing_all();
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        assert_eq!((log.last(), log.purged()), (Some(purged), Some(purged)));
        append(&log, records(7, 81..90)).await.unwrap();
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.last(), Some(LogId::new(7, 89)));
        assert_eq!(log.read_one(60).await.unwrap(), None);
        assert_eq!(log.read(81, 90, usize::MAX).await.unwrap(), records(7, 81..90));
        assert_eq!(log.read_one(49).await.unwrap(), Some(record(term(49), 49)));
    });
}

#[test]
fn only_fully_purged_files_are_removed() {
    with_disk(async |disk| {
        let log = filled(&disk, 200).await;
        assert_eq!(log.remove_before(150).await.unwrap(), 0, "nothing is purged");
        log.purge(LogId::new(term(120), 120)).await.unwrap();
        let before = log.files();
        let bytes = log.remove_before(u64::MAX).await.unwrap();
        let first = log.first_index().unwrap();
        let after = log.files();
        assert!(first <= 121 && first > 1 && bytes > 0);
        assert_eq!(after, before[before.len() - after.len()..]);
        assert!(after[0].last_index >= 121);
        let starts = log.term_starts();
        assert_eq!(starts[0], LogId::new(term(first), first));
        check_content(&log, first, 200).await;
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.term_starts(), starts);
        check_content(&log, first, 200).await;
    });
}

#[test]
fn saved_vote_survives_a_power_loss() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        assert_eq!(log.vote(), None);
        let vote = pending_vote(4, Some(2));
        log.save_vote(vote).await.unwrap();
        assert_eq!(log.vote(), Some(vote));
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.vote(), Some(vote));
    });
}

#[test]
fn opening_log_of_another_group_fails() {
    with_disk(async |disk| {
        filled(&disk, 20).await.close().await;
        let other = GroupIdentity {
            creation: 12,
            ..IDENTITY
        };
        let opened = CommitLog::open(disk.clone(), &directory(), other, options(FILE_BYTES), None).await;
        assert!(matches!(opened, Err(OpenError::Foreign { found, .. }) if found == IDENTITY));
    });
}

/// A log of 199 entries, and the files of its snapshot up to one of them as a receiver has them: cut to the length of
/// the snapshot.
async fn staged(
    source: &SimulatedDisk,
    target: &SimulatedDisk,
    index: u64,
) -> (CommitLog<SimulatedDisk>, LogId, Vec<LinkedFile>) {
    let from = filled(source, 200).await;
    let upto = LogId::new(term(index), index);
    source.create_folder(Path::new("/snapshot")).await.unwrap();
    let files = from.link_files(Path::new("/snapshot"), upto).await.unwrap();
    stage(source, Path::new("/snapshot"), &files, target);
    (from, upto, files)
}

#[test]
fn snapshot_files_are_installed_as_the_log() {
    snapshots_files_become_the_log(true);
}

#[test]
fn snapshot_files_are_installed_as_the_log_without_hard_links() {
    snapshots_files_become_the_log(false);
}

fn snapshots_files_become_the_log(has_links: bool) {
    let mut driver = Driver::new();
    let (source, target) = (driver.disk(), driver.disk());
    for disk in [&source, &target].into_iter().filter(|_| !has_links) {
        let fault = Fault::ErrorForEver(io::ErrorKind::PermissionDenied);
        disk.fail_call(Call::HardLink, 1, fault);
    }
    driver.run(async {
        let (from, upto, files) = staged(&source, &target, 150).await;
        assert!(files.len() > 2 && files.iter().all(|file| file.bytes > FILE_HEADER_BYTES));
        let log = open(&target, FILE_BYTES, None).await.unwrap();
        append(&log, records(1, 1..20)).await.unwrap();
        log.install(Path::new("/staged"), &files, upto).await.unwrap();
        assert_eq!(
            (log.last(), log.purged(), log.flushed()),
            (Some(upto), Some(upto), Some(upto))
        );
        check_content(&log, 1, 151).await;
        assert_eq!(log.offsets().0, 0);
        append_each(&log, term_records(151..200)).await;
        assert_eq!(log.offsets(), from.offsets());
        let log = open(&target.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        check_content(&log, 1, 200).await;
        assert_eq!(log.purged(), Some(upto));
        // Again: nothing changes.
        log.install(Path::new("/staged"), &files, upto).await.unwrap();
        check_content(&log, 1, 200).await;
    });
}

#[test]
fn snapshot_install_keeps_later_entries_of_a_matching_log() {
    let mut driver = Driver::new();
    let (source, target) = (driver.disk(), driver.disk());
    driver.run(async {
        let (_from, upto, files) = staged(&source, &target, 100).await;
        let log = filled(&target, 160).await;
        log.install(Path::new("/staged"), &files, upto).await.unwrap();
        assert_eq!(log.purged(), Some(upto));
        check_content(&log, 1, 160).await;
    });
}

#[test]
fn invalid_staged_files_are_rejected_and_log_stays_usable() {
    let mut driver = Driver::new();
    let (source, target) = (driver.disk(), driver.disk());
    driver.run(async {
        let (_from, upto, files) = staged(&source, &target, 150).await;
        let log = filled(&target, 20).await;
        let path = Path::new("/staged").join(&files[1].name);
        let mut bytes = target.content(&path).unwrap();
        let good = bytes.clone();
        bytes[FILE_HEADER_BYTES as usize + 700] ^= 4;
        target.put(&path, bytes);
        assert!(log.install(Path::new("/staged"), &files, upto).await.is_err());
        target.put(&path, good);
        let outside = vec![LinkedFile {
            name: "../vote".into(),
            bytes: 5000,
        }];
        assert!(log.install(Path::new("/staged"), &outside, upto).await.is_err());
        let missing_one = vec![files[0].clone(), files[2].clone()];
        assert!(log.install(Path::new("/staged"), &missing_one, upto).await.is_err());
        check_content(&log, 1, 20).await;
        append(&log, records(1, 20..21)).await.unwrap();
        log.install(Path::new("/staged"), &files, upto).await.unwrap();
        check_content(&log, 1, 151).await;
    });
}

#[test]
fn closed_log_rejects_writes_but_serves_reads() {
    with_disk(async |disk| {
        let log = filled(&disk, 30).await;
        log.close().await;
        assert!(append(&log, records(1, 30..31)).await.is_err());
        assert!(log.save_vote(pending_vote(1, None)).await.is_err());
        check_content(&log, 1, 30).await;
    });
}

#[test]
fn log_files_are_prefilled_with_zeros() {
    let mut driver = Driver::new();
    let disk = driver.disk();
    let log = driver.run(filled(&disk, 5));
    driver.settle();
    let length = disk.content(&log_file(&log, &disk, 0)).unwrap().len();
    assert_eq!(length as u64, FILE_BYTES, "filled up to its size");
    let before = disk.calls(Call::Create);
    driver.run(async {
        append_each(&log, term_records(5..100)).await;
        check_content(&log, 1, 100).await;
    });
    driver.settle();
    assert!(disk.calls(Call::Create) > before, "the next file is prepared");
}

#[test]
fn async_flush_syncs_periodically_and_on_close() {
    with_disk(async |disk| {
        let log = open_unsynced(&disk, FILE_BYTES).await;
        append(&log, records(1, 1..30)).await.unwrap();
        assert_eq!(log.flushed(), Some(LogId::new(1, 29)));
        let before = disk.calls(Call::Sync);
        while disk.calls(Call::Sync) < before + 4 {
            append(&log, vec![record(1, log.last().unwrap().index + 1)])
                .await
                .unwrap();
        }
        log.close().await;
        let last = log.last();
        let log = open(&disk.crash_losing_all(), FILE_BYTES, None).await.unwrap();
        assert_eq!(log.last(), last);
    });
}

#[test]
fn with_async_flush_a_failed_periodic_fsync_fails_the_log() {
    // The first fsync runs concurrently with the writer, and the second is the writer's own.
    for failing in [1, 2] {
        let mut driver = Driver::new();
        let disk = driver.disk_with_bandwidth();
        driver.run(async {
            let log = open_unsynced(&disk, FILE_BYTES).await;
            append(&log, vec![record(1, 1)]).await.unwrap();
            let before = disk.calls(Call::Sync);
            disk.fail_call(Call::Sync, failing, Fault::Error(io::ErrorKind::Other));
            disk.pause(std::time::Duration::from_secs(1)).await;
            assert_eq!(
                disk.calls(Call::Sync) - before,
                failing,
                "no fsync follows a failed one"
            );
            assert!(log.failure().is_some());
            assert!(append(&log, vec![record(1, 2)]).await.is_err());
        });
    }
}

#[test]
fn startup_reads_no_positions_of_sealed_files_and_a_reader_rebuilds_corrupt_ones() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        append(&log, records(1, 1..200)).await.unwrap();
        let index = log_file(&log, &disk, 1).with_extension("index");
        log.close().await;
        let intact = disk.content(&index).unwrap();
        let mut corrupt = intact.clone();
        // The second position.
        corrupt[71] ^= 8;
        disk.put(&index, corrupt.clone());
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        assert!(disk.content(&index) == Some(corrupt));
        assert!(read_all(&log).await.unwrap().into_values().eq(records(1, 1..200)));
        log.close().await;
        assert!(disk.content(&index) == Some(intact));
        assert_eq!(log.damage(), (0, 0));
    });
}

#[test]
fn reading_many_files_keeps_few_open() {
    with_disk(async |disk| {
        let log = open(&disk, FILE_HEADER_BYTES, None).await.unwrap();
        append(&log, records(1, 1..200)).await.unwrap();
        log.close().await;
        let log = open(&disk, FILE_HEADER_BYTES, None).await.unwrap();
        assert_eq!((log.files().len(), read_all(&log).await.unwrap().len()), (199, 199));
        let opened = disk.calls(Call::Open);
        log.read_one(190).await.unwrap();
        assert_eq!(disk.calls(Call::Open), opened, "a recent file is still open");
        log.read_one(1).await.unwrap();
        assert_eq!(
            disk.calls(Call::Open),
            opened + 2,
            "the first file and its index were closed"
        );
    });
}
