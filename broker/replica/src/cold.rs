//! Locates messages by offset, time, key and position, whether they are in the log, the archive or the bucket.
//!
//! The state knows the position of every local message. Of tiered messages it knows only the blocks, so these lookups
//! continue in the bucket. They fail with `TimedOut` while it is slow.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_raft_store::blocking;
use flotilla_state::key_hash;
use flotilla_state::records::QueueId;
use flotilla_state::topics::archive::position_hash;
use flotilla_state::topics::tiers::{Block, BlockRecord, TieredObject};
use flotilla_store::machine::{FoundByKey, LocatedMessage, ObjectQuery, StateReader};
use flotilla_store::queue_index::InBucket;
use futures_util::future::try_join_all;

use crate::tiers::object::{self, Part};
use crate::{Replica, copy_throttle};

/// Blocks that are downloaded ahead of a consumer.
const READ_AHEAD_BLOCKS: usize = 8;
/// Maximum number of objects that a query by key searches.
const KEY_QUERY_OBJECTS_MAX: usize = 64;
/// Footers that a lookup reads at a time.
const FOOTERS_AT_ONCE: usize = 8;

/// Returns whether a read failed only because the bucket has not answered yet. Its download continues.
pub fn is_slow(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// The result of a query by key.
#[derive(Debug)]
pub struct KeySearch {
    pub found: Vec<FoundByKey>,
    /// Whether objects were left out, because there are too many or the bucket failed.
    pub is_partial: bool,
}

/// A block of tiered messages in memory.
pub struct LoadedBlock {
    queue: QueueId,
    block: Block,
    part: Arc<Part>,
}

impl LoadedBlock {
    /// Returns a message in wire form, if this block holds it.
    pub fn message(&self, located: &LocatedMessage) -> Option<Bytes> {
        let found = self.part.message(self.queue, &self.block, located.queue_offset);
        let (_, message) = found.filter(|_| located.queue == self.queue)?;
        Some(self.part.share(message))
    }

    /// Returns the messages from an offset on.
    fn messages(&self, from: i64) -> impl DoubleEndedIterator<Item = (LocatedMessage, &[u8])> {
        let offsets = from.max(self.block.first_offset)..self.block.offsets().end;
        offsets.filter_map(move |offset| self.part.message(self.queue, &self.block, offset))
    }
}

impl Replica {
    /// Like [`StateReader::locate_async`], but also for tiered messages. The result then ends with their block.
    pub async fn locate(&self, topic: &str, queue: u32, from: i64, max: usize) -> io::Result<Vec<LocatedMessage>> {
        let error = match self.state.locate_async(topic, queue, from, max).await {
            Err(error) => error,
            located => return located,
        };
        match InBucket::block_of(&error) {
            // Boxed, to keep the future of the usual case small.
            Some(record) => Box::pin(self.locate_tiered(topic, record, from, max)).await,
            None => Err(error),
        }
    }

    async fn locate_tiered(
        &self,
        topic: &str,
        record: &BlockRecord,
        from: i64,
        max: usize,
    ) -> io::Result<Vec<LocatedMessage>> {
        let Some(id) = self.state.with(|state| state.topics.id(topic)) else {
            return Ok(Vec::new());
        };
        copy_throttle::acquire_round().await;
        let (queue, block) = (QueueId::new(id, record.block.queue), record.block);
        // A pull ends with its block, so every consumer passes here once per block.
        let ahead = match from <= block.first_offset {
            true => self.state.blocks(queue, block.offsets().end, READ_AHEAD_BLOCKS).await?,
            false => Vec::new(),
        };
        let part = self.blocks.block(record, &ahead).await?;
        let loaded = LoadedBlock { queue, block, part };
        let located = loaded.messages(from).map(|(located, _)| located);
        Ok(located.take(max).collect())
    }

    /// Reads the block that holds a message, if the message is tiered.
    pub async fn block_at(&self, queue: QueueId, queue_offset: i64) -> io::Result<Option<LoadedBlock>> {
        let Some(record) = self.state.blocks(queue, queue_offset, 1).await?.pop() else {
            return Ok(None);
        };
        let (block, part) = (record.block, self.blocks.block(&record, &[]).await?);
        Ok(Some(LoadedBlock { queue, block, part }))
    }

    /// Like [`StateReader::offset_by_time`], but exact for tiered messages too.
    pub async fn offset_by_time(
        &self,
        topic: &str,
        queue: u32,
        generation: u32,
        timestamp: i64,
        upper: bool,
    ) -> io::Result<i64> {
        let state = &self.state;
        let found = state.offset_by_time(topic, queue, generation, timestamp, upper)?;
        let (Some(id), Some(tiered)) = (state.tiered_topic_id(topic), state.tiered(topic, queue, generation)) else {
            return Ok(found);
        };
        let since = timestamp.saturating_add(i64::from(upper));
        let first = state.offset_by_time(topic, queue, generation, since, false)?;
        if first >= tiered.end {
            return Ok(found);
        }
        let block = self.block_at(QueueId::new(id, queue), first).await?;
        let exact = block.and_then(|block| {
            let mut messages = block.messages(first).map(|(located, _)| located);
            messages.find(|located| located.store_time >= since)
        });
        let exact = exact.map(|located| located.queue_offset).filter(|exact| *exact > first);
        Ok(exact.map_or(found, |exact| exact - i64::from(upper)))
    }

    /// Like [`StateReader::find_by_key`], but continues in the objects that overlap `stored`: the newest ones, or the
    /// oldest from its start on. A failure of the bucket is an error only if nothing is found.
    pub async fn find_by_key(
        &self,
        topic: &str,
        key: &str,
        stored: RangeInclusive<i64>,
        max: usize,
        oldest_first: bool,
    ) -> io::Result<KeySearch> {
        let (name, wanted, begin, end) = (topic.to_owned(), key.to_owned(), *stored.start(), *stored.end());
        // Local messages first: one that moves to the bucket meanwhile is then found there.
        let local = self.read_state(move |state| state.find_by_key(&name, &wanted, begin, end, max));
        let mut found = local.await?;
        let Some(id) = self.state.tiered_topic_id(topic).filter(|_| found.len() < max) else {
            return Ok(KeySearch {
                found,
                is_partial: false,
            });
        };
        let query = match oldest_first {
            true => ObjectQuery::StoredSince(begin),
            false => ObjectQuery::Stored(stored.clone()),
        };
        let objects = self.read_state(move |state| state.objects(id, &query, KEY_QUERY_OBJECTS_MAX + 1));
        let mut objects: Vec<(u32, TieredObject)> = objects.await?.into_iter().map(|object| (id, object)).collect();
        let has_more = objects.len() > KEY_QUERY_OBJECTS_MAX;
        objects.truncate(KEY_QUERY_OBJECTS_MAX);
        let is_partial = match self
            .find_in_objects((topic, key), &objects, stored, max, &mut found)
            .await
        {
            Err(error) if found.is_empty() => return Err(error),
            searched => searched.is_err() || (has_more && found.len() < max),
        };
        Ok(KeySearch { found, is_partial })
    }

    async fn find_in_objects(
        &self,
        (topic, key): (&str, &str),
        objects: &[(u32, TieredObject)],
        stored: RangeInclusive<i64>,
        max: usize,
        found: &mut Vec<FoundByKey>,
    ) -> io::Result<()> {
        let hash = key_hash(topic, key);
        for objects in objects.chunks(FOOTERS_AT_ONCE) {
            for (queue, first_offset) in self.blocks_with(objects, hash).await? {
                let Some(block) = self.block_at(queue, first_offset).await? else {
                    continue;
                };
                for (located, message) in block.messages(first_offset).rev() {
                    let queue = queue.queue();
                    let hit = FoundByKey { queue, located };
                    if stored.contains(&located.store_time)
                        && object::key_hashes(topic, message).as_slice().contains(&hash)
                        && !found.contains(&hit)
                    {
                        found.push(hit);
                    }
                    if found.len() >= max {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Finds the archived, compacted or tiered message at a position.
    pub async fn locate_cold(&self, log_index: u64, slot: u16) -> io::Result<Option<LocatedMessage>> {
        let archived = self.read_state(move |state| state.archived_at(log_index, slot)).await?;
        if archived.is_some() {
            return Ok(archived);
        }
        // A position does not name its topic. Each tiered topic has at most one object that spans the entry.
        let objects = self.read_state(move |state| {
            let mut objects = Vec::new();
            for topic in state.tiered_topics() {
                let next = state.objects(topic.id, &ObjectQuery::From(log_index), 1)?.pop();
                let spanning = next.filter(|object| object.first_log_index <= log_index);
                objects.extend(spanning.map(|object| (topic.id, object)));
            }
            Ok(objects)
        });
        let objects: Vec<(u32, TieredObject)> = objects.await?;
        for objects in objects.chunks(FOOTERS_AT_ONCE) {
            for (queue, first_offset) in self.blocks_with(objects, position_hash(log_index, slot)).await? {
                let Some(block) = self.block_at(queue, first_offset).await? else {
                    continue;
                };
                let mut messages = block.messages(first_offset).map(|(located, _)| located);
                if let Some(found) = messages.find(|located| (located.log_index, located.slot) == (log_index, slot)) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Searches the footers of objects, each given with its topic's id. Returns the queue and first offset of the blocks
    /// that may have this hash, the last block of each object first.
    async fn blocks_with(&self, objects: &[(u32, TieredObject)], hash: u64) -> io::Result<Vec<(QueueId, i64)>> {
        let mut reads = Vec::new();
        for (_, object) in objects {
            reads.push(self.blocks.footer(object));
        }
        let footers = try_join_all(reads).await?;
        let mut found = Vec::new();
        for ((topic, object), footer) in objects.iter().zip(footers) {
            let malformed = |_| io::Error::other(format!("the footer of {} is malformed", object.name));
            let blocks = footer.blocks_with(hash).map_err(malformed)?.into_iter().rev();
            found.extend(blocks.map(|(queue, offset)| (QueueId::new(*topic, queue), offset)));
        }
        Ok(found)
    }

    /// Runs a read of the state on a blocking thread.
    pub async fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateReader) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let state = self.state.clone();
        blocking::spawn(move || read(&state)).await.map_err(io::Error::other)?
    }
}
