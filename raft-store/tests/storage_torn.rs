//! Torn write tests (D1): tears the log tail at every byte, and drops every subset of its last sectors. After the power
//! loss, durable records must be intact, records being written may survive only as a prefix of complete records, and
//! nothing else may appear.

mod storage_support;

use std::path::PathBuf;

use flotilla_raft_store::commit_log::{CommitLog, FILE_HEADER_BYTES, OpenError, Record};
use flotilla_raft_store::log_id::LogId;
use flotilla_virtual_disk::{Random, SimulatedDisk};
use storage_support::*;

const FILE_BYTES: u64 = 1 << 20;
const SECTOR: usize = 512;
/// The index of the last record before the write that was not synced.
const LAST_SYNCED: u64 = 9;

/// A log whose only file ends with a write that was not synced: 64 KiB of records.
struct TornLog {
    driver: Driver,
    disk: SimulatedDisk,
    path: PathBuf,
    /// The file with everything written.
    bytes: Vec<u8>,
    /// Where the records that were synced before end.
    synced_end: usize,
    /// Where each record after them ends, and its index.
    ends: Vec<(usize, u64)>,
}

fn torn_log(tail_bytes: usize) -> TornLog {
    let mut driver = Driver::new();
    let disk = driver.disk().with_zero_ahead(0);
    let (path, bytes, synced_end, ends) = driver.run(async {
        let log = open(&disk, FILE_BYTES, None).await.unwrap();
        append_each(&log, records(1, 1..LAST_SYNCED + 1)).await;
        let synced_end = FILE_HEADER_BYTES as usize + log.offsets().1 as usize;
        let mut tail: Vec<Record> = Vec::new();
        let mut ends = Vec::new();
        let mut end = synced_end;
        while end < synced_end + tail_bytes {
            let next = record(2, LAST_SYNCED + 1 + tail.len() as u64);
            end += next.stored_bytes() as usize;
            ends.push((end, next.log_id.index));
            tail.push(next);
        }
        append(&log, tail).await.unwrap();
        let path = log_file(&log, &disk, 0);
        let bytes = disk.content(&path).unwrap();
        assert_eq!(bytes.len(), end);
        (path, bytes, synced_end, ends)
    });
    TornLog {
        driver,
        disk,
        path,
        bytes,
        synced_end,
        ends,
    }
}

impl TornLog {
    fn open_with(&mut self, bytes: Vec<u8>) -> Result<CommitLog<SimulatedDisk>, OpenError> {
        self.disk.put(&self.path, bytes);
        self.driver.run(open(&self.disk, FILE_BYTES, None))
    }

    /// The index of the last unsynced record that ends within the first `bytes` of the file.
    fn last_within(&self, bytes: usize) -> Option<u64> {
        let complete = self.ends.iter().take_while(|(end, _)| *end <= bytes);
        complete.last().map(|(_, index)| *index)
    }

    /// Opens the file cut to `whole` good bytes followed by something else; checks the last entry.
    fn check(&mut self, bytes: Vec<u8>, whole: usize, what: &str) {
        let last = self.last_within(whole).unwrap_or(LAST_SYNCED);
        let log = self.open_with(bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(log.last().map(|id| id.index), Some(last), "{what}");
        assert_eq!(log.flushed(), log.last());
    }
}

#[test]
fn tail_torn_at_any_byte_keeps_preceding_complete_records() {
    let mut torn = torn_log(64 << 10);
    let mut recoveries = 0;
    let old = random_bytes(5, torn.bytes.len() * 2);
    let (start, end) = (torn.synced_end, torn.bytes.len());
    for cut in start..end {
        for fill in 0..5 {
            if !is_full() && fill != cut % 5 {
                continue;
            }
            let mut bytes = torn.bytes[..cut].to_vec();
            match fill {
                0 => {}
                1 => bytes.resize(end, 0),
                2 => bytes.resize(end, 0xff),
                3 => bytes.extend_from_slice(&old[cut..end]),
                // Records of an older log of the same group, at other places than they were written for.
                _ => bytes.extend_from_slice(&torn.bytes[start..start + (end - cut).min(end - start - 8)]),
            }
            // A byte that happens to be as it was is no tear.
            let whole = bytes.iter().zip(&torn.bytes).take_while(|(a, b)| a == b).count();
            torn.check(bytes, whole, &format!("cut at {cut}, fill {fill}"));
            recoveries += 1;
        }
    }
    assert!(recoveries >= sized(65_536, 327_680));
    figure("D1", "recoveries of a tail torn at every byte", recoveries);
}

#[test]
fn lost_tail_sectors_keep_records_before_the_first_lost_sector() {
    let mut torn = torn_log(8 << 10);
    let end = torn.bytes.len();
    let first = end / SECTOR - 8;
    for subset in 0..256_usize {
        for fill in 0..4 {
            let mut bytes = torn.bytes.clone();
            let mut whole = end;
            for sector in (0..8).filter(|sector| subset & (1 << sector) == 0) {
                let from = ((first + sector) * SECTOR).max(torn.synced_end);
                let to = ((first + sector + 1) * SECTOR).min(end);
                let old = random_bytes(9, end);
                for at in from..to {
                    bytes[at] = [0, 0xff, old[at], torn.bytes[torn.synced_end + (at - from)]][fill];
                    if bytes[at] != torn.bytes[at] {
                        whole = whole.min(at);
                    }
                }
            }
            torn.check(bytes, whole, &format!("subset {subset:08b}, fill {fill}"));
        }
    }
    figure("D1", "recoveries of subsets of the last sectors", 256 * 4);
}

#[test]
fn torn_tail_is_truncated_durably() {
    let mut torn = torn_log(8 << 10);
    let lost_at = torn.synced_end + 3000;
    let mut bytes = torn.bytes.clone();
    bytes[lost_at..lost_at + SECTOR].fill(0);
    let whole = torn.last_within(lost_at).unwrap();
    let log = torn.open_with(bytes).unwrap();
    assert_eq!(log.last(), Some(LogId::new(2, whole)));
    drop(log);
    // Records after the tear are still valid for their places, but the file was cut before them.
    let left = torn.disk.crash_losing_all();
    let length = left.content(&torn.path).unwrap().len();
    assert!(length <= lost_at, "cut to {length}");
    let log = torn.driver.run(open(&left, FILE_BYTES, None)).unwrap();
    assert_eq!(log.last(), Some(LogId::new(2, whole)));
}

#[test]
fn corrupt_synced_record_is_reported_as_damage_and_not_truncated() {
    let mut torn = torn_log(4 << 10);
    for at in FILE_HEADER_BYTES as usize..torn.synced_end {
        let mut bytes = torn.bytes.clone();
        bytes[at] ^= 1;
        match torn.open_with(bytes.clone()) {
            Err(OpenError::Damaged {
                log_index: Some(index), ..
            }) => assert!(index <= LAST_SYNCED),
            Err(other) => panic!("byte {at}: {other}"),
            Ok(_) => panic!("byte {at} was not missed"),
        }
        assert_eq!(
            torn.disk.content(&torn.path).unwrap(),
            bytes,
            "byte {at}: the file is as it was"
        );
    }
}

#[test]
fn entry_known_to_be_durable_is_not_truncated_as_torn() {
    let mut torn = torn_log(4 << 10);
    let (cut, index) = torn.ends[1];
    let bytes = torn.bytes[..cut - 1].to_vec();
    torn.disk.put(&torn.path, bytes.clone());
    let known = Some(LogId::new(2, index));
    assert!(matches!(
        torn.driver.run(open(&torn.disk, FILE_BYTES, known)),
        Err(OpenError::Damaged { .. })
    ));
    let known = Some(LogId::new(2, index - 1));
    torn.disk.put(&torn.path, bytes);
    let log = torn.driver.run(open(&torn.disk, FILE_BYTES, known)).unwrap();
    assert_eq!(log.last(), known);
}

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    (0..length).map(|_| random.draw() as u8).collect()
}
