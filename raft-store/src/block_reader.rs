//! Reads single blocks of applied entries ([`crate::frames::blocks`]), from the log's tail or from its files.
//!
//! It reports no errors. Where it finds nothing, its caller reads the whole entry, which verifies the record's checksum,
//! repairs corruption, and tells a removed entry from a failure.

use std::ops::Range;

use bytes::Bytes;

use crate::commit_log::{CommitLog, RecordKind, StoredRecord};
use crate::decoded::DecodedEntries;
use crate::disk::Disk;
use crate::frames::Frames;
use crate::frames::blocks::{BLOCK_BYTES, Block, BlockRef, BlockTable};

/// A record of at most this size is read at once.
const WHOLE_BYTES_MAX: usize = BLOCK_BYTES * 3 / 2;
/// The first read of a payload takes this share of it, which holds the table unless the blocks are very small.
const TABLE_SHARE: usize = 200;
/// The most bytes that are read ahead for a caller that takes one block after the other.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// Remembers where the last entry is, and its table.
pub struct BlockReader<'a, D: Disk> {
    log: &'a CommitLog<D>,
    decoded: Option<&'a DecodedEntries>,
    in_memory: Option<(u64, Bytes, BlockTable)>,
    in_file: Option<EntryInFile<D>>,
}

struct EntryInFile<D: Disk> {
    record: StoredRecord<D>,
    table: Option<BlockTable>,
    /// The last read: where in the payload it starts, and its bytes.
    fetched: Option<(usize, Bytes)>,
}

impl<'a, D: Disk> BlockReader<'a, D> {
    /// Creates a reader of `log`.
    pub fn new(log: &'a CommitLog<D>) -> Self {
        Self {
            log,
            decoded: None,
            in_memory: None,
            in_file: None,
        }
    }

    pub(crate) fn with_decoded(self, decoded: &'a DecodedEntries) -> Self {
        let decoded = Some(decoded);
        Self { decoded, ..self }
    }

    /// Returns the frames around a slot, if the entry is in memory.
    pub fn read_memory(&mut self, log_index: u64, slot: usize) -> Option<Block> {
        if let Some(frames) = self.decoded.and_then(|decoded| decoded.get(log_index)) {
            return Some(frames.into());
        }
        if self.in_memory.as_ref().is_none_or(|(index, ..)| *index != log_index) {
            let record = self.log.recent(log_index);
            let payload = record.filter(|record| record.kind == RecordKind::Normal)?.payload;
            let Ok(table) = BlockTable::parse(&payload, payload.len()) else {
                return Frames::parse(payload).ok().map(Block::from);
            };
            self.in_memory = Some((log_index, payload, table));
        }
        let (_, payload, table) = self.in_memory.as_ref()?;
        let block = table.block_of(slot)?;
        block.decode(&payload.slice(block.range())).ok()
    }

    /// Reads the frames around a slot from a log file. If `indexed` names their block, the entry's table is not read.
    pub async fn read_file(
        &mut self,
        log_index: u64,
        slot: usize,
        indexed: impl FnOnce() -> Option<BlockRef>,
    ) -> Option<Block> {
        let entry = match self.in_file.take() {
            Some(entry) if entry.record.index() == log_index => entry,
            _ => EntryInFile {
                record: self.log.stored(log_index).await?,
                table: None,
                fetched: None,
            },
        };
        let entry = self.in_file.insert(entry);
        if entry.record.bytes() <= WHOLE_BYTES_MAX {
            return Frames::parse(entry.record.read_payload().await?).ok().map(Block::from);
        }
        if entry.table.is_none() {
            if let Some(block) = indexed() {
                return entry.block(block).await.filter(|block| block.get(slot).is_some());
            }
            entry.table = Some(entry.read_table().await?);
        }
        let block = entry.table.as_ref()?.block_of(slot)?;
        entry.block(block).await
    }
}

impl<D: Disk> EntryInFile<D> {
    async fn read_table(&self) -> Option<BlockTable> {
        let (mut start, payload_bytes) = self.record.read_start(self.record.bytes() / TABLE_SHARE + 32).await?;
        let needed = BlockTable::bytes_needed(&start)?;
        if needed > start.len() {
            start = self.record.read_unverified(0..needed).await?;
        }
        BlockTable::parse(&start, payload_bytes).ok()
    }

    async fn block(&mut self, block: BlockRef) -> Option<Block> {
        let wanted = block.range();
        let last = self.fetched.as_ref().map(|(start, bytes)| *start..start + bytes.len());
        if let Some(range) = next_read(last, wanted.clone()) {
            let range = range.start..range.end.min(self.record.payload_bytes_max()).max(wanted.end);
            self.fetched = Some((range.start, self.record.read_unverified(range).await?));
        }
        let (start, bytes) = self.fetched.as_ref()?;
        let stored = bytes.get(wanted.start - start..wanted.end.checked_sub(*start)?)?;
        block.decode(&bytes.slice_ref(stored)).ok()
    }
}

/// Returns what to read in order to have `wanted`, or `None` if the last read has it. Reads double in size while they
/// continue each other, so that at most about half of all bytes that are read go unused.
fn next_read(last: Option<Range<usize>>, wanted: Range<usize>) -> Option<Range<usize>> {
    match last {
        Some(last) if last.start <= wanted.start && wanted.end <= last.end => None,
        Some(last) if (last.start..=last.end).contains(&wanted.start) => {
            Some(wanted.start..wanted.end.max(wanted.start + (2 * last.len()).min(AHEAD_BYTES_MAX)))
        }
        _ => Some(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_blocks_are_read_ahead() {
        assert_eq!(next_read(None, 100..200), Some(100..200));
        assert_eq!(next_read(Some(100..200), 200..300), Some(200..400));
        assert_eq!(next_read(Some(200..400), 300..400), None);
        assert_eq!(next_read(Some(200..400), 350..450), Some(350..750));
        assert_eq!(next_read(Some(200..400), 500..600), Some(500..600));
        assert_eq!(next_read(Some(200..400), 100..200), Some(100..200));
        let far = 4 * AHEAD_BYTES_MAX;
        assert_eq!(next_read(Some(0..far), far..far + 1), Some(far..far + AHEAD_BYTES_MAX));
    }
}
