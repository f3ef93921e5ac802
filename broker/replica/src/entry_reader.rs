//! Reads committed messages from the log, the archive or the bucket, and fills in their queue offset, position and store time.
//!
//! Any replica can serve them from its own log and index, because a committed message never changes.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use flotilla_api::message::patch;
use flotilla_api::positions::Position;
use flotilla_raft_store::block_reader::BlockReader;
use flotilla_raft_store::commit_log::Record;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::frames::Frames;
use flotilla_raft_store::frames::blocks::Block;
use flotilla_state::Append;
use flotilla_state::message_frame;
use flotilla_state::records::QueueId;
use flotilla_store::machine::LocatedMessage;

use crate::cold::LoadedBlock;
use crate::{Replica, copy_throttle};

/// Reads frames from log entries. Caches the last block, because consecutive messages of a queue often share one.
pub struct EntryReader<'a> {
    replica: &'a Replica,
    /// Entries up to this index may be missing from the log. Their messages are in the archive or the bucket.
    freed: u64,
    blocks: BlockReader<'a, FileDisk>,
    last: Option<(u64, Block)>,
    /// Prefetched entries, in log order.
    prefetched: VecDeque<Record>,
    /// Entries before this index are prefetched.
    prefetch_end: u64,
    /// Prefetched archived messages, in queue order.
    archived: VecDeque<(QueueId, i64, Bytes)>,
    /// The queue of the last message that was not tiered. Its later messages are not either.
    local_queue: Option<QueueId>,
    /// The last block that was read from the bucket.
    block: Option<Box<LoadedBlock>>,
    /// The last entry that could not be read locally and was requested from other replicas.
    damaged: Option<u64>,
    read_bytes: usize,
    /// Whether an entry was no longer in the log's tail.
    has_read_file: bool,
}

/// Bytes of entries that are prefetched in one read.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// Bytes of archived messages that are prefetched in one read. A queue's messages are adjacent in the archive.
const ARCHIVE_AHEAD_BYTES: usize = 64 * 1024;

impl<'a> EntryReader<'a> {
    /// Creates a reader for a replica's log.
    pub fn new(replica: &'a Replica) -> Self {
        Self {
            replica,
            freed: replica.state.freed(),
            blocks: replica.group.block_reader(),
            last: None,
            prefetched: VecDeque::new(),
            prefetch_end: 0,
            archived: VecDeque::new(),
            local_queue: None,
            block: None,
            damaged: None,
            read_bytes: 0,
            has_read_file: false,
        }
    }

    /// Enables prefetching: the caller will read most entries up to `log_index` in order.
    pub fn prefetch_up_to(&mut self, log_index: u64) {
        self.prefetch_end = log_index.saturating_add(1);
    }

    /// Reads the frames around a slot from a log file, or returns `None` if retention removed the entry.
    async fn read_file(
        &mut self,
        log_index: u64,
        slot: usize,
        located: Option<&LocatedMessage>,
    ) -> io::Result<Option<Block>> {
        self.has_read_file = true;
        if self.damaged == Some(log_index) {
            let text = "failed to read the log entry of the message";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if let Some(record) = self.prefetched(log_index).await {
            return Ok(record.into_frames().map(Block::from));
        }
        if let Some(frames) = self.replica.entry_cache.get(log_index) {
            return Ok(Some(frames.into()));
        }
        let state = &self.replica.state;
        let indexed = || state.entry_block(located?);
        if let Some(block) = self.blocks.read_file(log_index, slot, indexed).await {
            return Ok(Some(block));
        }
        let read = self.whole_entry(log_index).await;
        self.damaged = read.is_err().then_some(log_index);
        Ok(read?.map(Block::from))
    }

    async fn prefetched(&mut self, log_index: u64) -> Option<Record> {
        while self
            .prefetched
            .pop_front_if(|record| record.log_id.index < log_index)
            .is_some()
        {}
        if self.prefetched.is_empty() && log_index < self.prefetch_end {
            let group = &self.replica.group;
            match group.read_records(log_index, self.prefetch_end, READ_AHEAD_BYTES).await {
                Ok(read) => self.prefetched = read.into(),
                // One of the entries is corrupt, so read the rest one by one.
                Err(_) => self.prefetch_end = 0,
            }
        }
        self.prefetched.pop_front_if(|record| record.log_id.index == log_index)
    }

    /// Reads an entry that has no blocks, or repairs one whose block is corrupt.
    async fn whole_entry(&self, log_index: u64) -> io::Result<Option<Frames>> {
        let is_applied = self.replica.state.applied().is_some_and(|id| id.index >= log_index);
        let frames = self.replica.group.read_frames(log_index).await?;
        if is_applied && let Some(frames) = &frames {
            self.replica.entry_cache.offer(log_index, frames);
        }
        Ok(frames)
    }

    /// Returns the total size of all blocks read so far, after decompression.
    pub fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Returns the frame in `slot` of an entry, or `None` if retention removed the entry and it is not cached.
    pub async fn frame(&mut self, log_index: u64, slot: u16) -> io::Result<Option<Bytes>> {
        self.find_frame(log_index, slot.into(), None).await
    }

    /// Returns the message at `located` if the log has it.
    async fn in_log(&mut self, located: &LocatedMessage) -> io::Result<Option<Bytes>> {
        let frame = self
            .find_frame(located.log_index, located.slot.into(), Some(located))
            .await?;
        Ok(frame.and_then(|frame| message(&frame).map(|message| frame.slice_ref(message))))
    }

    async fn find_frame(
        &mut self,
        log_index: u64,
        slot: usize,
        located: Option<&LocatedMessage>,
    ) -> io::Result<Option<Bytes>> {
        let last = self.last.as_ref().filter(|(index, _)| *index == log_index);
        if let Some(frame) = last.and_then(|(_, block)| block.get(slot)) {
            return Ok(Some(frame));
        }
        let block = match self.blocks.read_memory(log_index, slot) {
            Some(block) => Some(block),
            // Boxed, to keep the future of the usual case small.
            None => Box::pin(self.read_file(log_index, slot, located)).await?,
        };
        self.read_bytes += block.as_ref().map_or(0, Block::bytes_len);
        self.last = block.map(|block| (log_index, block));
        Ok(self.last.as_ref().and_then(|(_, block)| block.get(slot)))
    }

    /// Returns the message at `located` in wire form, as it was stored, or `None` if retention or compaction removed it.
    pub async fn message(&mut self, located: &LocatedMessage) -> io::Result<Option<Bytes>> {
        // The position of a compacted message's copy is a command that only the archive can resolve.
        if located.log_index > self.freed
            && self.is_local(located)
            && let Some(message) = self.in_log(located).await?
        {
            return Ok(Some(message));
        }
        if let Some(message) = self.in_block(located) {
            return Ok(Some(message));
        }
        // Boxed, to keep the future of the usual case small.
        Box::pin(self.cold_message(located)).await
    }

    /// Returns false for a tiered message. The log may still have it, but locating it has already read its block.
    fn is_local(&mut self, located: &LocatedMessage) -> bool {
        if self.local_queue != Some(located.queue) && self.replica.state.is_tiered(located.queue, located.queue_offset)
        {
            return false;
        }
        self.local_queue = Some(located.queue);
        true
    }

    async fn cold_message(&mut self, located: &LocatedMessage) -> io::Result<Option<Bytes>> {
        let mut found = self.tiered(located).await?;
        if found.is_none() {
            found = self.archived(located).await?;
        }
        if found.is_none() {
            // It may have moved to the bucket between the two lookups.
            found = self.tiered(located).await?;
        }
        if found.is_none() && self.replica.state.is_readable(located.queue, located.queue_offset)? {
            // Apply writes the block's record after it has changed the memory.
            if let Some(message) = self.in_log(located).await? {
                return Ok(Some(message));
            }
            let reason = "the message is temporarily unavailable until log replay restores it to the archive";
            return Err(io::Error::new(io::ErrorKind::NotFound, reason));
        }
        Ok(found)
    }

    fn in_block(&mut self, located: &LocatedMessage) -> Option<Bytes> {
        let message = self.block.as_ref()?.message(located)?;
        self.read_bytes += message.len();
        Some(message)
    }

    async fn tiered(&mut self, located: &LocatedMessage) -> io::Result<Option<Bytes>> {
        let block = self.replica.block_at(located.queue, located.queue_offset).await?;
        self.block = block.map(Box::new);
        Ok(self.in_block(located))
    }

    async fn archived(&mut self, located: &LocatedMessage) -> io::Result<Option<Bytes>> {
        let (queue, queue_offset) = (located.queue, located.queue_offset);
        let is_wanted = |ahead: &(QueueId, i64, Bytes)| (ahead.0, ahead.1) == (queue, queue_offset);
        while self.archived.front().is_some_and(|ahead| !is_wanted(ahead)) {
            self.archived.pop_front();
        }
        if self.archived.is_empty() {
            let state = &self.replica.state;
            let read = state.archived(queue, queue_offset, ARCHIVE_AHEAD_BYTES).await?;
            self.archived = read
                .into_iter()
                .map(|(offset, message)| (queue, offset, message))
                .collect();
        }
        let found = self.archived.pop_front_if(|ahead| is_wanted(ahead));
        self.read_bytes += found.as_ref().map_or(0, |(_, _, message)| message.len());
        Ok(found.map(|(_, _, message)| message))
    }

    /// Appends the message at `located` to `out` in the form that clients receive, unless `out` would exceed
    /// `bytes_max`. The first message always fits.
    pub async fn copy(
        &mut self,
        located: &LocatedMessage,
        bytes_max: usize,
        out: &mut BytesMut,
    ) -> io::Result<CopyOutcome> {
        let Some(message) = self.message(located).await? else {
            return Ok(CopyOutcome::Removed);
        };
        if !out.is_empty() && out.len() + message.len() > bytes_max {
            return Ok(CopyOutcome::BufferFull);
        }
        match self.has_read_file {
            true => copy_throttle::acquire_old(message.len()).await,
            false => copy_throttle::acquire(message.len()).await,
        }
        put(self.replica.number, located, &message, out)?;
        Ok(CopyOutcome::Appended)
    }
}

/// The outcome of copying a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyOutcome {
    /// The message was appended.
    Appended,
    /// The message does not fit and is left for the next response.
    BufferFull,
    /// Retention or compaction removed the message.
    Removed,
}

/// Returns the message in a frame, if the frame carries one.
pub fn message(frame: &[u8]) -> Option<&[u8]> {
    append(frame).map(|append| append.message)
}

/// Parses the append command in a frame, if the frame carries a message.
pub fn append(frame: &[u8]) -> Option<Append<'_>> {
    let carries = message_frame::carries_message(frame);
    carries
        .then(|| message_frame::parse(frame).ok())?
        .map(|(_, append)| append)
}

fn put(group_number: u16, located: &LocatedMessage, message: &[u8], out: &mut BytesMut) -> io::Result<()> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());
    let position = Position::new(group_number, located.log_index, located.slot)
        .ok_or_else(|| invalid("the log index is too large to encode in a message position"))?;
    let start = out.len();
    out.extend_from_slice(message);
    let copy = &mut out[start..];
    patch::set_queue_offset(copy, located.queue_offset)
        .and_then(|()| patch::set_position(copy, position.as_i64()))
        .and_then(|()| patch::set_store_timestamp(copy, located.store_time))
        .map_err(|error| invalid(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use flotilla_api::message::{self as stored, MessageParts};
    use flotilla_state::{AppendHeader, KeyHashes};

    use super::*;

    fn frame() -> Bytes {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911);
        let parts = MessageParts {
            topic: "T",
            queue: 2,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 5,
            born_host: host,
            store_timestamp: 0,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: "",
            queue_offset: 0,
            position: 0,
        };
        let mut message = BytesMut::new();
        stored::encode(&parts, &mut message).unwrap();
        let keys = KeyHashes::none();
        AppendHeader {
            topic: "T",
            queue: 2,
            generation: 0,
            tag_hash: 0,
            store_time: 9,
            keys,
            mark: None,
        }
        .frame(&message)
    }

    #[test]
    fn put_sets_queue_offset_position_and_store_time() {
        let located = LocatedMessage {
            queue: QueueId::new(1, 2),
            queue_offset: 17,
            log_index: 4,
            slot: 3,
            store_time: 99,
            tag_hash: 0,
        };
        let mut out = BytesMut::new();
        put(1, &located, message(&frame()).unwrap(), &mut out).unwrap();
        let seen = stored::decode(&out).unwrap();
        assert_eq!((seen.queue, seen.queue_offset, seen.store_timestamp), (2, 17, 99));
        assert_eq!(seen.position, Position::new(1, 4, 3).unwrap().as_i64());
        assert_eq!(seen.body, "body");
    }

    #[test]
    fn non_message_commands_yield_no_message() {
        let frame = flotilla_state::Command::Trim { log_index: 1 }.encode();
        assert!(message(&frame).is_none());
        assert!(message(&[]).is_none());
    }
}
