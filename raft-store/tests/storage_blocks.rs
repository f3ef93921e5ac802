//! Torn writes and corruption in entries of blocks. A read of one block returns the frames that were written or nothing,
//! and the read of the whole entry that follows repairs it.

mod storage_support;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_raft_store::block_reader::BlockReader;
use flotilla_raft_store::commit_log::record::RECORD_HEADER_BYTES;
use flotilla_raft_store::commit_log::{CommitLog, FILE_HEADER_BYTES, LogOptions, Record, RecordKind};
use flotilla_raft_store::disk::{Disk, DiskFile};
use flotilla_raft_store::frames::blocks::{BlockPacker, BlockRef};
use flotilla_raft_store::log_id::LogId;
use flotilla_virtual_disk::{Random, SimulatedDisk};
use storage_support::*;

const FILE_BYTES: u64 = 24 << 10;
const LAST: u64 = 6;
const SLOTS: usize = 24;

/// The frames of an entry. All entries have frames of the same sizes, so that a block of one could pass for another's.
fn frames(index: u64) -> Vec<Bytes> {
    let mut random = Random::new(index);
    let frame = |slot: usize| {
        let (noise, zeros) = if slot < SLOTS / 2 { (200, 400) } else { (500, 0) };
        (0..noise + zeros)
            .map(|at| if at < noise { random.draw() as u8 } else { 0 })
            .collect()
    };
    (0..SLOTS).map(frame).collect()
}

fn entry(index: u64) -> Record {
    let payload = BlockPacker::default().pack(frames(index).iter(), BytesMut::with_capacity);
    Record::new(LogId::new(1, index), RecordKind::Normal, payload)
}

/// An entry as it was written.
struct Written {
    record: Record,
    frames: Vec<Bytes>,
    blocks: Vec<Option<BlockRef>>,
}

impl Written {
    fn all() -> Vec<Self> {
        let written = |index| {
            let parsed = entry(index).into_frames().unwrap();
            Self {
                record: entry(index),
                frames: frames(index),
                blocks: (0..SLOTS).map(|slot| parsed.block_of(slot)).collect(),
            }
        };
        (1..=LAST).map(written).collect()
    }

    /// Reads a frame in the three ways: through the index, through the entry's table, and with a reader that has read
    /// the slots before. Returns which of them found it, and panics if any returns other bytes.
    async fn found(&self, log: &CommitLog<SimulatedDisk>, slot: usize, what: &str) -> [bool; 3] {
        let index = self.record.log_id.index;
        let mut sequential = BlockReader::new(log);
        for before in (0..slot).step_by(5) {
            sequential.read_file(index, before, || None).await;
        }
        let blocks = [
            BlockReader::new(log).read_file(index, slot, || self.blocks[slot]).await,
            BlockReader::new(log).read_file(index, slot, || None).await,
            sequential.read_file(index, slot, || None).await,
        ];
        blocks.map(|block| {
            let frame = block.map(|block| block.get(slot));
            let is_wrong = frame
                .as_ref()
                .is_some_and(|frame| frame.as_ref() != Some(&self.frames[slot]));
            assert!(!is_wrong, "{what}: entry {index}, slot {slot}");
            frame.is_some()
        })
    }
}

/// A log of three files that has no records in memory, and the path of its first file.
fn log_on_disk(driver: &mut Driver, written: &[Written]) -> (SimulatedDisk, CommitLog<SimulatedDisk>, PathBuf) {
    let disk = driver.disk().with_zero_ahead(0);
    let options = LogOptions {
        tail_bytes: 0,
        ..options(FILE_BYTES)
    };
    let log = driver.run(CommitLog::open(disk.clone(), &directory(), IDENTITY, options, None));
    let log = log.unwrap();
    for entry in written {
        driver.run(append(&log, vec![entry.record.clone()])).unwrap();
    }
    assert_eq!(log.files().len(), 3);
    let path = log_file(&log, &disk, 0);
    (disk, log, path)
}

/// Changes a file in place, so that the log's open handle sees the change.
async fn overwrite(disk: &SimulatedDisk, path: &Path, bytes: Vec<u8>) {
    let file = disk.open(path).await.unwrap();
    file.write_at(0, &[bytes.into()]).await.unwrap();
    file.sync().await.unwrap();
}

#[test]
fn block_read_needs_only_the_indexed_block() {
    let (mut driver, written) = (Driver::new(), Written::all());
    let (disk, log, path) = log_on_disk(&mut driver, &written);
    for (entry, slot) in written
        .iter()
        .flat_map(|entry| (0..SLOTS).map(move |slot| (entry, slot)))
    {
        assert_eq!(driver.run(entry.found(&log, slot, "intact")), [true; 3]);
    }
    let (good, first) = (disk.content(&path).unwrap(), &written[0]);
    let payload = FILE_HEADER_BYTES as usize + RECORD_HEADER_BYTES;
    for slot in 0..SLOTS {
        let block = first.blocks[slot].unwrap().to_bytes();
        let [start, end] =
            [0, 4].map(|at| payload + u32::from_be_bytes(block[at..at + 4].try_into().unwrap()) as usize);
        assert!(end - start < first.record.payload.len() * 3 / 4);
        let mut bytes = vec![0xff; good.len()];
        bytes[start..end].copy_from_slice(&good[start..end]);
        driver.run(overwrite(&disk, &path, bytes));
        assert_eq!(driver.run(first.found(&log, slot, "one block")), [true, false, false]);
    }
}

#[test]
fn a_flipped_bit_is_never_served_and_is_repaired_by_the_next_read() {
    let (mut driver, written) = (Driver::new(), Written::all());
    let (disk, log, path) = log_on_disk(&mut driver, &written);
    log.borrow_from(Arc::new(Peer {
        records: (1..=LAST).map(|index| (index, entry(index))).collect(),
        vote: committed_vote(1, 2),
    }));
    let (good, first) = (disk.content(&path).unwrap(), &written[0]);
    let start = FILE_HEADER_BYTES as usize;
    let (mut random, mut flips) = (Random::new(1), 0);
    for bit in 8 * start..8 * (start + RECORD_HEADER_BYTES + first.record.payload.len()) {
        // The record's header and the table have few bits, so try all of them.
        if !is_full() && bit > 8 * (start + 128) && random.below(128) != 0 {
            continue;
        }
        let (mut bytes, what) = (good.clone(), format!("bit {bit}"));
        bytes[bit / 8] ^= 1 << (bit % 8);
        driver.run(overwrite(&disk, &path, bytes));
        let missing = (0..SLOTS).filter(|slot| driver.run(first.found(&log, *slot, &what)) != [true; 3]);
        assert!(missing.count() > 0, "{what} is covered by no checksum");
        assert_eq!(
            driver.run(log.read_one(1)).unwrap().as_ref(),
            Some(&first.record),
            "{what}"
        );
        flips += 1;
        assert_eq!(log.damage(), (flips, flips), "{what}");
        assert!((0..SLOTS).all(|slot| driver.run(first.found(&log, slot, &what)) == [true; 3]));
    }
    figure("D2", "bits flipped in blocks, detected and repaired", flips);
}

#[test]
fn blocks_of_another_entry_and_wrong_positions_are_never_served() {
    let (mut driver, written) = (Driver::new(), Written::all());
    let (disk, log, path) = log_on_disk(&mut driver, &written);
    let second = written[0].record.stored_bytes() as usize;
    let (index_path, mut random) = (path.with_extension("index"), Random::new(2));
    let (good, good_index) = (disk.content(&path).unwrap(), disk.content(&index_path).unwrap());
    for case in 0..sized(300, 20_000) {
        let (mut bytes, mut index) = (good.clone(), good_index.clone());
        if case % 2 == 0 {
            // Sectors of the second entry, at the same place within the first.
            let from = FILE_HEADER_BYTES as usize + 512 * random.below(second as u64 / 512) as usize;
            let length = (512 << random.below(6)).min(good.len() - second - from);
            bytes.copy_within(from + second..from + second + length, from);
        } else {
            let position = [0, second as u32, random.draw() as u32][random.below(3) as usize];
            let at = 4 * random.below(index.len() as u64 / 4) as usize;
            index[at..at + 4].copy_from_slice(&position.to_be_bytes());
        }
        driver.run(overwrite(&disk, &path, bytes));
        driver.run(overwrite(&disk, &index_path, index));
        for (entry, slot) in written[..2]
            .iter()
            .flat_map(|entry| (0..SLOTS).map(move |slot| (entry, slot)))
        {
            driver.run(entry.found(&log, slot, &format!("case {case}")));
        }
    }
}

#[test]
fn the_intact_blocks_of_a_torn_entry_are_dropped_with_it() {
    let (mut driver, written) = (Driver::new(), Written::all());
    let (disk, log, _) = log_on_disk(&mut driver, &written);
    let (path, disk) = (log_file(&log, &disk, 2), disk.crash_losing_all());
    let good = disk.content(&path).unwrap();
    let [.., before, torn] = &written[..] else {
        unreachable!()
    };
    let start = (FILE_HEADER_BYTES + before.record.stored_bytes()) as usize;
    let end = start + RECORD_HEADER_BYTES + torn.record.payload.len();
    let mut recoveries = 0;
    for cut in (start..end).step_by(sized(37, 1) as usize) {
        let (mut bytes, what) = (good.clone(), format!("torn at {cut}"));
        // Either the rest of the file is lost, or one sector.
        match cut % 2 {
            0 => bytes.truncate(cut),
            _ => bytes[cut..end.min(cut + 512)]
                .iter_mut()
                .for_each(|byte| *byte = !*byte),
        }
        let disk = disk.copy();
        disk.put(&path, bytes);
        let log = driver.run(open(&disk, FILE_BYTES, None)).unwrap();
        assert_eq!(log.last(), Some(before.record.log_id), "{what}");
        assert_eq!(driver.run(torn.found(&log, 0, &what)), [false; 3]);
        assert_eq!(driver.run(before.found(&log, SLOTS - 1, &what)), [true; 3]);
        recoveries += 1;
    }
    figure("D1", "recoveries of a torn entry of blocks", recoveries);
}
