//! Maps each queue offset to the log entry and slot that hold the message.
//!
//! Apply writes the index and pulls read it. There is one record per (queue, entry), or for a mirrored queue one per
//! store time:
//!
//! ```text
//! key:   | prefix: 1 | queue id: 8 | queue offset of the first message: 8 |
//! value: | log index: 8 | store time: 8 | count: 2 | then per message: slot: 2, tag hash: 4 |
//! ```
//!
//! In the first version of the value, the first byte of the log index is 0 (see `flotilla_raft_store::format`). Version 3
//! is for a few messages in a large entry. It adds the byte 0x83 in front, and at the end the block of the entry that
//! holds each message (`flotilla_raft_store::frames::blocks`).
//!
//! The index also describes cold messages, so that one cursor sees a whole queue. Compaction leaves one record per
//! remaining message, and tiering one per block in the bucket (`topics/archive.rs` and `topics/tiers.rs` in the state).
//!
//! Invariants: the offsets of a record are consecutive, but there may be gaps between records. Log indexes increase with
//! the offset, except among compacted messages. Store times decrease only at a clock correction (`set_back.rs` in the
//! state). Every slot refers to an applied message.
//!
//! A crash loses the unflushed part of the index, and log replay rebuilds it. The range of existing offsets is tracked
//! by the state (`topics.rs`), and the messages themselves are in the commit log.

use std::io;
use std::ops::Range;

use flotilla_raft_store::format::VERSION_MARK;
use flotilla_raft_store::frames::Frames;
use flotilla_raft_store::frames::blocks::BlockRef;
use flotilla_state::effects::{IndexBatch, RecordChange};
use flotilla_state::formats::QUEUE_BATCH;
use flotilla_state::records::{KeyBuilder, QUEUE_INDEX, QueueId, after_prefix};
use flotilla_state::topics::BatchStart;
use flotilla_state::topics::archive::index_key;
use flotilla_state::topics::tiers::{BLOCK_MARK, BlockRecord};
use rocksdb::WriteBatch;

use crate::kv::{Cursor, Kv};
use crate::read_scope::ReadScope;

const HEAD_BYTES: usize = 18;
const MESSAGE_BYTES: usize = 6;
/// The first byte of a value that names the blocks of its messages.
const ENTRY_BLOCKS_MARK: u8 = VERSION_MARK + 3;
/// A larger batch does not name its blocks, because its messages share one read of the entry's table.
const ENTRY_BLOCKS_MAX: usize = 4;
/// A cut of up to this many offsets deletes single records, because range deletions slow down every later cursor.
const SHORT_CUT_OFFSETS: i64 = 1_024;

/// Without reading the index, up to this many offsets are deleted one by one, whether or not they start a record.
const BLIND_CUT_OFFSETS: i64 = 16;

/// The error of a lookup whose first message is tiered. Only its block knows the positions.
#[derive(Debug, thiserror::Error)]
#[error("the messages at offsets {:?} are in the bucket", .0.block.offsets())]
pub struct InBucket(pub BlockRecord);

impl InBucket {
    /// Returns the block that a failed lookup has reached, if that is why it failed.
    pub fn block_of(error: &io::Error) -> Option<&BlockRecord> {
        error.get_ref()?.downcast_ref::<Self>().map(|found| &found.0)
    }
}

/// A message's position in the log, with the metadata that a reader needs before it reads the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocatedMessage {
    pub queue: QueueId,
    /// The message's offset in the queue.
    pub queue_offset: i64,
    /// The entry that holds it.
    pub log_index: u64,
    /// The index of its frame within the entry.
    pub slot: u16,
    /// When it was stored.
    pub store_time: i64,
    /// Hash of its tag, 0 without one.
    pub tag_hash: i32,
}

/// Adds one batch of a queue to an entry's write batch.
pub fn put(out: &mut WriteBatch, log_index: u64, batch: &IndexBatch) {
    out.put(key_of(batch), encode(log_index, batch));
}

/// Like [`put`], but a small batch also names the blocks of its entry that hold its messages.
pub(crate) fn put_with_blocks(out: &mut WriteBatch, log_index: u64, batch: &IndexBatch, frames: &Frames) {
    let slots = batch.messages.iter().map(|(slot, _)| usize::from(*slot));
    let blocks = slots.map(|slot| frames.block_of(slot).map(BlockRef::to_bytes));
    match (batch.messages.len() <= ENTRY_BLOCKS_MAX).then(|| blocks.collect::<Option<Vec<_>>>()) {
        Some(Some(blocks)) => {
            let value = [
                &[ENTRY_BLOCKS_MARK],
                &encode(log_index, batch)[..],
                blocks.as_flattened(),
            ];
            out.put(key_of(batch), value.concat());
        }
        _ => put(out, log_index, batch),
    }
}

fn key_of(batch: &IndexBatch) -> [u8; 17] {
    let mut key = [0; 17];
    key[0] = QUEUE_INDEX;
    key[1..9].copy_from_slice(&batch.queue.0.to_be_bytes());
    key[9..].copy_from_slice(&batch.first_offset.to_be_bytes());
    key
}

fn encode(log_index: u64, batch: &IndexBatch) -> Vec<u8> {
    let count = u16::try_from(batch.messages.len()).expect("an entry has at most FRAMES_MAX frames");
    let mut value = Vec::with_capacity(HEAD_BYTES + MESSAGE_BYTES * batch.messages.len());
    value.extend_from_slice(&log_index.to_be_bytes());
    value.extend_from_slice(&batch.store_time.to_be_bytes());
    value.extend_from_slice(&count.to_be_bytes());
    for (slot, tag_hash) in &batch.messages {
        value.extend_from_slice(&slot.to_be_bytes());
        value.extend_from_slice(&tag_hash.to_be_bytes());
    }
    value
}

/// Like [`QueueIndex::cut`], for `offsets` that do not end within a record. Reads nothing.
pub fn cut_whole_records(queue: QueueId, offsets: Range<i64>, changes: &mut Vec<RecordChange>) {
    if offsets.end - offsets.start > BLIND_CUT_OFFSETS {
        let (from, to) = (index_key(queue, offsets.start), index_key(queue, offsets.end));
        changes.push(RecordChange::DeleteRange { from, to });
    } else {
        let keys = offsets.map(|offset| index_key(queue, offset));
        changes.extend(keys.map(|key| RecordChange::Delete { key }));
    }
}

/// Finds messages in a batch that the index may not have yet.
pub fn locate_in_batch(batch: &IndexBatch, log_index: u64, from: i64, max: usize, out: &mut Vec<LocatedMessage>) {
    for ((slot, tag_hash), queue_offset) in batch.messages.iter().zip(batch.first_offset..) {
        if out.len() >= max {
            break;
        }
        if queue_offset >= from {
            let (slot, tag_hash, store_time) = (*slot, *tag_hash, batch.store_time);
            out.push(LocatedMessage {
                queue: batch.queue,
                queue_offset,
                log_index,
                slot,
                store_time,
                tag_hash,
            });
        }
    }
}

/// Locates a message that compaction has given a record of its own. Unlike a cursor, passes no deletion markers.
pub fn locate_single(kv: &Kv, queue: QueueId, queue_offset: i64) -> io::Result<Option<LocatedMessage>> {
    let key = index_key(queue, queue_offset);
    let Some(value) = kv.get_uncached(&key)? else {
        return Ok(None);
    };
    QUEUE_BATCH.check_first_byte(value.first().copied().unwrap_or_default())?;
    let batch = IndexRecord::decode(&key, &value)?;
    let first = batch.messages.first();
    Ok(first.map(|message| batch.located(queue, queue_offset, *message)))
}

/// Returns the queue offset after the last message of an index record.
pub fn end_offset(key: &[u8], value: &[u8]) -> io::Result<i64> {
    IndexRecord::decode(key, value).map(|batch| batch.end_offset())
}

/// A decoded index record.
struct IndexRecord<'a> {
    first_offset: i64,
    log_index: u64,
    store_time: i64,
    /// Empty for a block.
    messages: &'a [[u8; MESSAGE_BYTES]],
    /// One per message, or none.
    entry_blocks: &'a [[u8; BlockRef::BYTES]],
    tiered: Option<Box<BlockRecord>>,
}

impl<'a> IndexRecord<'a> {
    fn decode(key: &[u8], value: &'a [u8]) -> io::Result<Self> {
        if value.first() == Some(&BLOCK_MARK) {
            let record = BlockRecord::decode(value).map_err(|_| corrupt_record())?;
            return Ok(Self {
                first_offset: record.block.first_offset,
                log_index: record.block.first_log_index,
                store_time: record.block.first_store_time,
                messages: &[],
                entry_blocks: &[],
                tiered: Some(Box::new(record)),
            });
        }
        let (value, block_bytes) = match value.strip_prefix(&[ENTRY_BLOCKS_MARK]) {
            Some(value) => (value, BlockRef::BYTES),
            None => (value, 0),
        };
        let (head, messages) = value.split_first_chunk::<HEAD_BYTES>().ok_or_else(corrupt_record)?;
        let first_offset = key.last_chunk::<8>().ok_or_else(corrupt_record)?;
        let (log_index, rest) = head.split_first_chunk::<8>().ok_or_else(corrupt_record)?;
        let (store_time, count) = rest.split_first_chunk::<8>().ok_or_else(corrupt_record)?;
        let count = usize::from(u16::from_be_bytes([count[0], count[1]]));
        if count == 0 || messages.len() != count * (MESSAGE_BYTES + block_bytes) {
            return Err(corrupt_record());
        }
        let (messages, entry_blocks) = messages.split_at(count * MESSAGE_BYTES);
        Ok(Self {
            first_offset: i64::from_be_bytes(*first_offset),
            log_index: u64::from_be_bytes(*log_index),
            store_time: i64::from_be_bytes(*store_time),
            messages: messages.as_chunks().0,
            entry_blocks: entry_blocks.as_chunks().0,
            tiered: None,
        })
    }

    fn end_offset(&self) -> i64 {
        match &self.tiered {
            Some(record) => record.block.offsets().end,
            None => self.first_offset + self.messages.len() as i64,
        }
    }

    fn located(&self, queue: QueueId, queue_offset: i64, message: [u8; MESSAGE_BYTES]) -> LocatedMessage {
        LocatedMessage {
            queue,
            queue_offset,
            log_index: self.log_index,
            slot: u16::from_be_bytes([message[0], message[1]]),
            store_time: self.store_time,
            tag_hash: i32::from_be_bytes([message[2], message[3], message[4], message[5]]),
        }
    }

    fn last_log_index(&self) -> u64 {
        let tiered = self.tiered.as_ref();
        tiered.map_or(self.log_index, |record| record.last_log_index)
    }

    fn last_store_time(&self) -> i64 {
        let tiered = self.tiered.as_ref();
        tiered.map_or(self.store_time, |record| record.block.last_store_time)
    }

    /// Encodes the part of the batch that starts at `offset`, unless it is empty.
    fn rest_from(&self, offset: i64) -> Option<Vec<u8>> {
        let rest = self.messages.get(usize::try_from(offset - self.first_offset).ok()?..)?;
        let count = u16::try_from(rest.len()).ok().filter(|count| *count > 0)?;
        let head = [self.log_index.to_be_bytes(), self.store_time.to_be_bytes()];
        Some([head.as_flattened(), count.to_be_bytes().as_slice(), rest.as_flattened()].concat())
    }

    fn start(&self) -> BatchStart {
        BatchStart {
            first_offset: self.first_offset,
            log_index: self.log_index,
            store_time: self.store_time,
        }
    }
}

/// Reads the batches of one queue as of the time when it was created.
pub struct QueueIndex<'a> {
    cursor: Cursor<'a>,
    queue: QueueId,
}

impl<'a> QueueIndex<'a> {
    /// Opens the index of `queue`.
    pub fn new(kv: &'a Kv, queue: QueueId) -> Self {
        Self::with_scope(kv, queue, ReadScope::Disk)
    }

    /// Opens the index of `queue`. `scope` determines whether reads may go to disk.
    pub fn with_scope(kv: &'a Kv, queue: QueueId, scope: ReadScope) -> Self {
        let from = KeyBuilder::new(QUEUE_INDEX).u64(queue.0).finish();
        Self {
            cursor: kv.cursor_with_scope(from.clone(), after_prefix(from), scope),
            queue,
        }
    }

    /// Fails if the last batch cannot be read.
    pub fn check_last(&mut self) -> io::Result<()> {
        self.cursor.seek_to_last()?;
        self.batch().map(drop)
    }

    /// Appends messages to `out` in order, starting at the queue offset `from`, until `out` has `max` or the index
    /// ends. Stops before a block, and fails with [`InBucket`] if it has found nothing by then.
    pub fn locate(&mut self, from: i64, max: usize, out: &mut Vec<LocatedMessage>) -> io::Result<()> {
        let mut is_valid = out.len() < max && self.seek_batch(from)?;
        while is_valid {
            let Some(batch) = self.batch()? else { break };
            match batch.tiered {
                Some(record) if out.is_empty() => return Err(io::Error::other(InBucket(*record))),
                Some(_) => break,
                None => {}
            }
            let skip = usize::try_from(from - batch.first_offset).unwrap_or(0);
            let offsets = batch.first_offset + skip as i64..;
            for (message, queue_offset) in batch.messages.iter().skip(skip).zip(offsets).take(max - out.len()) {
                out.push(batch.located(self.queue, queue_offset, *message));
            }
            // In a compacted queue, a needless step can pass the deletion markers of many removed messages.
            is_valid = out.len() < max && self.cursor.step()?;
        }
        Ok(())
    }

    /// Returns the block of its entry that holds a message, if the index names it.
    pub(crate) fn entry_block(&mut self, message: &LocatedMessage) -> io::Result<Option<BlockRef>> {
        if !self.cursor.seek_back(&index_key(self.queue, message.queue_offset))? {
            return Ok(None);
        }
        let batch = self.batch()?.filter(|batch| batch.log_index == message.log_index);
        Ok(batch.and_then(|batch| {
            let number = usize::try_from(message.queue_offset - batch.first_offset).ok()?;
            batch.entry_blocks.get(number).map(BlockRef::from_bytes)
        }))
    }

    /// Returns up to `max` blocks in order, starting with the one that holds the offset `from`, or the next one.
    pub fn blocks(&mut self, from: i64, max: usize) -> io::Result<Vec<BlockRecord>> {
        let mut blocks = Vec::new();
        let mut is_valid = max > 0 && self.seek_batch(from)?;
        while is_valid {
            let Some(record) = self.batch()?.and_then(|batch| batch.tiered) else {
                break;
            };
            blocks.push(*record);
            is_valid = blocks.len() < max && self.cursor.step()?;
        }
        Ok(blocks)
    }

    /// Returns the offset of the last message at or before `offset`.
    pub fn at_or_before(&mut self, offset: i64) -> io::Result<Option<i64>> {
        if offset < 0 || !self.cursor.seek_back(&index_key(self.queue, offset))? {
            return Ok(None);
        }
        Ok(self.batch()?.map(|batch| offset.min(batch.end_offset() - 1)))
    }

    /// Returns whether no record has messages both before `offset` and at it.
    pub fn is_boundary(&mut self, offset: i64) -> io::Result<bool> {
        Ok(!self.seek_batch(offset)? || self.batch()?.is_none_or(|batch| batch.first_offset >= offset))
    }

    /// Adds the changes that remove `offsets`, and keep the rest of the batch in which they end.
    pub fn cut(&mut self, offsets: Range<i64>, changes: &mut Vec<RecordChange>) -> io::Result<()> {
        let queue = self.queue;
        let mut first = offsets.start;
        if offsets.end - offsets.start > SHORT_CUT_OFFSETS {
            let (from, to) = (index_key(queue, offsets.start), index_key(queue, offsets.end));
            changes.push(RecordChange::DeleteRange { from, to });
            first = offsets.end - 1;
        }
        let mut is_valid = self.seek_batch(first)?;
        while is_valid {
            let Some(batch) = self.batch()?.filter(|batch| batch.first_offset < offsets.end) else {
                break;
            };
            let key = index_key(queue, batch.first_offset);
            changes.push(RecordChange::Delete { key });
            if let Some(value) = batch.rest_from(offsets.end) {
                let key = index_key(queue, offsets.end);
                changes.push(RecordChange::Put { key, value });
            }
            is_valid = self.cursor.step()?;
        }
        Ok(())
    }

    /// Finds the first batch within `offsets` that was stored after the entry `log_index`. A block counts as stored with
    /// the last entry of its object.
    pub fn first_after_entry(&mut self, offsets: Range<i64>, log_index: u64) -> io::Result<Option<BatchStart>> {
        self.partition_point(offsets, |batch| batch.last_log_index() <= log_index)
    }

    /// Finds the first batch within `offsets` with a message that was stored at or after `time`.
    pub fn first_since(&mut self, offsets: Range<i64>, time: i64) -> io::Result<Option<BatchStart>> {
        self.partition_point(offsets, |batch| batch.last_store_time() < time)
    }

    /// Binary-searches for the first batch for which `before` is false. `before` must be true for a prefix of the
    /// batches.
    fn partition_point(
        &mut self,
        offsets: Range<i64>,
        before: impl Fn(&IndexRecord<'_>) -> bool,
    ) -> io::Result<Option<BatchStart>> {
        let Range {
            start: mut from,
            end: mut to,
        } = offsets;
        let mut found = None;
        while from < to {
            let middle = from + (to - from) / 2;
            // Excluding the whole gap keeps later probes from passing its deletion markers again.
            let (is_valid, gap_start) = self.seek_across_gap(middle)?;
            let batch = match is_valid {
                true => self.batch()?.filter(|batch| batch.first_offset < to),
                false => None,
            };
            match batch {
                // The upper half is a gap, or was trimmed concurrently.
                None => to = gap_start,
                Some(batch) if before(&batch) => from = batch.end_offset(),
                Some(batch) => {
                    found = Some(batch.start());
                    to = batch.first_offset.min(gap_start);
                }
            }
        }
        Ok(found)
    }

    /// Seeks to the batch that contains `offset`, or to the next one.
    fn seek_batch(&mut self, offset: i64) -> io::Result<bool> {
        self.seek_across_gap(offset).map(|(is_valid, _)| is_valid)
    }

    /// Like [`Self::seek_batch`]. Also returns the start of the gap that contains `offset`, or else `offset`.
    fn seek_across_gap(&mut self, offset: i64) -> io::Result<(bool, i64)> {
        if !self.cursor.seek_back(&index_key(self.queue, offset.max(0)))? {
            return Ok((self.cursor.seek_to_first()?, offset.min(0)));
        }
        let end = self.batch()?.map(|batch| batch.end_offset());
        match end.filter(|end| *end <= offset) {
            Some(end) => Ok((self.cursor.step()?, end)),
            None => Ok((true, offset)),
        }
    }

    fn batch(&self) -> io::Result<Option<IndexRecord<'_>>> {
        let Some((key, value)) = self.cursor.item() else {
            return Ok(None);
        };
        QUEUE_BATCH
            .check_first_byte(value.first().copied().unwrap_or_default())
            .map_err(|newer| self.cursor.reject_newer(newer))?;
        IndexRecord::decode(key, value).map(Some)
    }
}

/// Finds batches in the indexes of many queues. It shares one cursor, because creating and positioning a cursor is most of
/// the cost of a lookup.
pub(crate) struct BatchFinder<'a> {
    /// Its cursor covers all queues. After a lookup it is at the result, or past the queue.
    index: QueueIndex<'a>,
    last: Option<(QueueId, i64)>,
}

impl<'a> BatchFinder<'a> {
    /// A seek costs more than this many steps.
    const STEPS_MAX: usize = 8;

    pub fn new(kv: &'a Kv) -> Self {
        let cursor = kv.cursor(vec![QUEUE_INDEX], after_prefix(vec![QUEUE_INDEX]));
        let queue = QueueId(0);
        Self {
            index: QueueIndex { cursor, queue },
            last: None,
        }
    }

    /// Returns the batch or block that holds an offset, or else the queue's next one. Fastest in ascending order.
    pub fn find(&mut self, queue: QueueId, offset: i64) -> io::Result<Option<BatchStart>> {
        let key = index_key(queue, offset.max(0));
        let last = self.last.replace((queue, offset));
        let is_ahead = last.is_some_and(|(last_queue, last_offset)| last_queue == queue && last_offset <= offset);
        for _ in 0..if is_ahead { Self::STEPS_MAX } else { 0 } {
            match self.current(queue)? {
                Some(batch) if batch.end_offset() <= offset => {}
                found => return Ok(found.map(|batch| batch.start())),
            }
            self.index.cursor.step()?;
        }
        if !self.index.cursor.seek_back(&key)? {
            self.index.cursor.seek(&key)?;
        } else if self.current(queue)?.is_none_or(|batch| batch.end_offset() <= offset) {
            self.index.cursor.step()?;
        }
        Ok(self.current(queue)?.map(|batch| batch.start()))
    }

    fn current(&self, queue: QueueId) -> io::Result<Option<IndexRecord<'_>>> {
        match self.index.cursor.item() {
            Some((key, _)) if key[1..].starts_with(&queue.0.to_be_bytes()) => self.index.batch(),
            _ => Ok(None),
        }
    }
}

fn corrupt_record() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "queue index record is corrupt")
}

#[cfg(test)]
#[path = "queue_index_test.rs"]
mod tests;
