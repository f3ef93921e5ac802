//! Archives messages whose retention outlasts the log files in which they were stored.
//!
//! The topics of a Raft group share its log, so a single topic with a long retention would pin the log for all of them.
//! To avoid that, the leader proposes the remaining messages of old log files again, and apply stores their bytes by
//! queue and queue offset on every replica. Nothing else changes: the queue index still refers to the original entry
//! and slot, so a message's position, store time and client-visible ids stay valid.
//!
//! The messages of a segment are archived in order, starting with its first readable message. The log may be purged
//! (`State::free_log`) up to the first message that is not yet archived. All progress is part of the state, so a new
//! leader resumes where the previous one stopped.
//!
//! Compaction and tiering (`tiers.rs`) advance the same end. They also replace the queue index records before it: by one
//! record per remaining message, or per block in the bucket.
//!
//! ```text
//! archived message  key   | prefix: 1 | queue id: 8 | queue offset: 8 |
//!                   value | version: 1 | message in wire form |
//! message key       key   | prefix: 1 | hash of topic and key: 8 | log index: 8 | slot: 2 |
//!                   value | version: 1 | queue id: 8 | queue offset: 8 | store time: 8 |
//! archive end       key   | prefix: 1 | queue id: 8 | generation: 4 |
//!                   value | version: 1 | queue offset: 8 | bytes: 8 | in version 2 the same for tiered messages |
//! freed log         key   | prefix: 1 |
//!                   value | version: 1 | log index: 8 |
//! ```

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{BatchStart, SegmentId, Topic, Topics};
use crate::append::Append;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::gaps::Gaps;
use crate::message_frame::ArchivedPosition;
use crate::records::{self, KeyBuilder, QueueId, after_prefix};
use crate::waiting::WaitingId;
use crate::{Refusal, Reply, State};

/// Version of all four records.
pub(crate) const VERSION: u8 = 1;
/// Version of the archive end of a segment with tiered messages.
pub(crate) const WITH_TIERED_VERSION: u8 = 2;

/// The messages of a segment that no longer need the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ArchiveExtent {
    /// One past the last queue offset.
    end: i64,
    /// Total size of the messages in the archive. Becomes an estimate once some of them are removed.
    bytes: u64,
    tiered: Option<TieredExtent>,
}

/// The first messages of a segment, which are in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredExtent {
    /// One past the last queue offset.
    pub end: i64,
    /// Total size of their blocks. Becomes an estimate once some of them are removed.
    pub bytes: u64,
}

/// Estimates how many of the `bytes` in `offsets` remain after removing the messages before `to`.
fn bytes_after(bytes: u64, gaps: &Gaps, offsets: Range<i64>, to: i64) -> u64 {
    let left = gaps.count(to.max(offsets.start)..offsets.end).unsigned_abs();
    let all = gaps.count(offsets).unsigned_abs().max(1);
    u64::try_from(u128::from(bytes) * u128::from(left) / u128::from(all)).unwrap_or(u64::MAX)
}

/// Returns the hash under which a cold message is found by its position, like by one more key.
pub fn position_hash(log_index: u64, slot: u16) -> u64 {
    xxh3_64_with_seed(&log_index.to_be_bytes(), u64::from(slot))
}

/// Returns the key of the queue index record that starts at this offset.
pub fn index_key(queue: QueueId, queue_offset: i64) -> Vec<u8> {
    let key = KeyBuilder::new(records::QUEUE_INDEX).u64(queue.0);
    key.u64(queue_offset as u64).finish()
}

fn hash_key(hash: u64, (log_index, slot): (u64, u16)) -> Vec<u8> {
    let key = KeyBuilder::new(records::ARCHIVE_KEY).u64(hash);
    key.u64(log_index).u16(slot).finish()
}

/// Writes the records of a message and of the `hashes` that find it.
fn put_message(
    (queue, queue_offset): (QueueId, i64),
    position: (u64, u16),
    append: &Append<'_>,
    hashes: impl Iterator<Item = u64>,
    effects: &mut Effects,
) {
    effects.put(
        message_key(queue, queue_offset),
        [&[VERSION][..], append.message].concat(),
    );
    for hash in hashes {
        let mut value = Encoder::starting(&[VERSION]);
        value.u64(queue.0).i64(queue_offset).i64(append.store_time);
        effects.put(hash_key(hash, position), value.finish());
    }
}

/// Archives a message with a queue index record of its own, so that it can be removed alone. `position` is its log index
/// and slot. The caller must [cut](Effects::cut_index) any index record that holds the offset.
pub fn put_single(queue: QueueId, queue_offset: i64, position: (u64, u16), append: &Append<'_>, effects: &mut Effects) {
    let (log_index, slot) = position;
    let hashes = append.keys().chain([position_hash(log_index, slot)]);
    put_message((queue, queue_offset), position, append, hashes, effects);
    let mut batch = Encoder::new();
    batch.u64(log_index).i64(append.store_time).u16(1);
    batch.u16(slot).i32(append.tag_hash);
    effects.put(index_key(queue, queue_offset), batch.finish());
}

/// Deletes the records that [`put_single`] wrote.
pub fn delete_single(
    queue: QueueId,
    queue_offset: i64,
    position: (u64, u16),
    key_hashes: impl IntoIterator<Item = u64>,
    effects: &mut Effects,
) {
    effects.delete(index_key(queue, queue_offset));
    effects.delete(message_key(queue, queue_offset));
    for hash in key_hashes.into_iter().chain([position_hash(position.0, position.1)]) {
        effects.delete(hash_key(hash, position));
    }
}

/// Returns the record key of an archived message.
pub fn message_key(queue: QueueId, queue_offset: i64) -> Vec<u8> {
    KeyBuilder::new(records::ARCHIVE)
        .u64(queue.0)
        .u64(queue_offset as u64)
        .finish()
}

fn end_key(segment: SegmentId) -> Vec<u8> {
    KeyBuilder::new(records::ARCHIVE_END)
        .u64(segment.queue.0)
        .u32(segment.generation)
        .finish()
}

impl Topics {
    /// Returns the segments with archived messages, each with the offset after its last archived message.
    pub fn archived(&self) -> impl Iterator<Item = (SegmentId, i64)> {
        self.archive.iter().map(|(segment, extent)| (*segment, extent.end))
    }

    /// Returns whether some messages of a segment no longer need the log.
    pub fn has_archived(&self, segment: SegmentId) -> bool {
        self.archive.contains_key(&segment)
    }

    /// Returns the total size of the archived messages.
    pub fn archive_bytes(&self) -> u64 {
        self.archive.values().map(|extent| extent.bytes).sum()
    }

    /// Returns the size of the archived messages that a trim may remove.
    pub fn trimmable_archive_bytes(&self) -> u64 {
        let trimmable = self.archive.iter().filter(|(id, _)| !self.is_spared(**id));
        trimmable.map(|(_, extent)| extent.bytes).sum()
    }

    /// Returns the messages of a segment that are in the bucket, if there are any.
    pub fn tiered(&self, segment: SegmentId) -> Option<TieredExtent> {
        self.archive.get(&segment)?.tiered
    }

    /// Returns the total size of the blocks in the bucket.
    pub fn tiered_bytes(&self) -> u64 {
        let tiered = self.archive.values().filter_map(|extent| extent.tiered);
        tiered.map(|tiered| tiered.bytes).sum()
    }

    /// Returns whether the topic with this id has messages in the bucket.
    pub fn has_tiered(&self, topic: u32) -> bool {
        let first = SegmentId {
            queue: QueueId::new(topic, 0),
            generation: 0,
        };
        let segments = self.archive.range(first..);
        let mut of_topic = segments.take_while(|(id, _)| id.queue.topic() == topic);
        of_topic.any(|(_, extent)| extent.tiered.is_some())
    }

    /// Returns whether a trim leaves the segment alone. It would otherwise empty the bucket without freeing any disk, or
    /// remove the only value of a key.
    pub fn is_spared(&self, segment: SegmentId) -> bool {
        let config = self.by_id(segment.queue.topic()).map(|topic| &topic.config);
        config.is_some_and(|config| config.is_compacted() || config.local_retention_ms().is_some())
            || self.tiered(segment).is_some()
    }

    /// Returns the first readable offset of a segment that is not archived, or the end of the segment.
    pub fn archived_to(&self, segment: SegmentId) -> Option<i64> {
        let queue = self.segment(segment)?;
        let end = self.archive.get(&segment).map_or(queue.min_offset, |extent| extent.end);
        Some(queue.gaps.at_or_after(end))
    }

    /// Archives a message. Does nothing if the message is already archived or has been removed.
    pub(crate) fn archive(&mut self, archived: &ArchivedPosition, append: &Append<'_>, effects: &mut Effects) -> Reply {
        let topic = self.get(append.topic).filter(|topic| topic.uid == archived.uid);
        let Some(topic) = topic else {
            return Reply::Refused(Refusal::TopicNotExist);
        };
        let segment = SegmentId {
            queue: QueueId::new(topic.id, append.queue),
            generation: append.generation,
        };
        let max_offset = self.segment(segment).map(|segment| segment.max_offset);
        let (Some(next), Some(max_offset)) = (self.archived_to(segment), max_offset) else {
            return Reply::Refused(Refusal::StaleGeneration);
        };
        if archived.queue_offset < next {
            return Reply::Done;
        }
        if archived.queue_offset > next || next >= max_offset {
            return Reply::Refused(Refusal::NotNextToArchive);
        }
        let position = (archived.log_index, archived.slot);
        put_message((segment.queue, next), position, append, append.keys(), effects);
        self.extend_archive(segment, next + 1, append.message.len() as i64, effects);
        Reply::Done
    }

    /// Records that the segment's messages before `end` no longer need the log, and adds `bytes` to the archive's size.
    pub(super) fn extend_archive(&mut self, segment: SegmentId, end: i64, bytes: i64, effects: &mut Effects) {
        let extent = self.archive.entry(segment).or_default();
        extent.end = end;
        extent.bytes = extent.bytes.saturating_add_signed(bytes);
        record(segment, *extent, effects);
    }

    /// Records that the segment's first local messages, in `offsets`, are now in the bucket, where they take `bytes`.
    pub(super) fn extend_tiered(&mut self, segment: SegmentId, offsets: Range<i64>, bytes: u64, effects: &mut Effects) {
        let gaps = self.gaps_of(segment);
        let extent = self.archive.entry(segment).or_default();
        if extent.end > offsets.start {
            effects.delete_range(
                message_key(segment.queue, offsets.start),
                message_key(segment.queue, offsets.end),
            );
        }
        extent.bytes = bytes_after(extent.bytes, &gaps, offsets.start..extent.end, offsets.end);
        extent.end = extent.end.max(offsets.end);
        extent.tiered = Some(TieredExtent {
            end: offsets.end,
            bytes: extent.tiered.map_or(0, |tiered| tiered.bytes).saturating_add(bytes),
        });
        record(segment, *extent, effects);
    }

    fn gaps_of(&self, segment: SegmentId) -> Gaps {
        let gaps = self.segment(segment).map(|queue| queue.gaps.clone());
        gaps.unwrap_or_default()
    }

    /// Removes the archived messages in `offsets`, which must be at the start of the segment.
    pub(super) fn remove_archived(&mut self, segment: SegmentId, offsets: Range<i64>, effects: &mut Effects) {
        let Range { start: from, end: to } = offsets;
        let Some(mut extent) = self.archive.get(&segment).copied().filter(|_| from < to) else {
            return;
        };
        let end = extent.end.min(to);
        effects.delete_range(message_key(segment.queue, from), message_key(segment.queue, end));
        if end == extent.end {
            self.archive.remove(&segment);
            effects.delete(end_key(segment));
            return;
        }
        let gaps = self.gaps_of(segment);
        let local = extent.tiered.map_or(from, |tiered| tiered.end);
        extent.bytes = bytes_after(extent.bytes, &gaps, local..extent.end, to);
        let tiered = extent.tiered.filter(|tiered| to < tiered.end);
        extent.tiered = tiered.map(|TieredExtent { end, bytes }| TieredExtent {
            end,
            bytes: bytes_after(bytes, &gaps, from..end, to),
        });
        self.archive.insert(segment, extent);
        record(segment, extent, effects);
    }

    /// Removes the archived messages of a deleted topic.
    pub(super) fn remove_archived_topic(&mut self, Topic { id, config, .. }: &Topic, effects: &mut Effects) {
        let before = self.archive.len();
        self.archive.retain(|segment, _| segment.queue.topic() != *id);
        // Copies of compacted messages, and objects of dropped segments, exist without an archive end.
        if self.archive.len() < before || config.is_compacted() || config.local_retention_ms().is_some() {
            for prefix in [records::ARCHIVE, records::ARCHIVE_END, records::TIERED_OBJECT] {
                let from = KeyBuilder::new(prefix).u32(*id).finish();
                effects.delete_range(from.clone(), after_prefix(from));
            }
        }
    }

    /// Returns the log index of the segment's first unarchived message, or `u64::MAX` if there is none.
    pub(crate) fn needs_log_from<E>(
        &self,
        id: SegmentId,
        current: u64,
        mut batch_after: impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &Effects,
    ) -> Result<u64, E> {
        let Some(segment) = self.segment(id) else {
            return Ok(u64::MAX);
        };
        let Some(next) = self.archive.get(&id).map(|extent| segment.gaps.at_or_after(extent.end)) else {
            return Ok(segment.first_log_index);
        };
        if next == segment.max_offset {
            return Ok(u64::MAX);
        }
        let open = segment.batch_in(current).map(|number| &effects.batches[number]);
        let recorded = next..open.map_or(segment.max_offset, |open| open.first_offset);
        if recorded.is_empty() {
            return Ok(current);
        }
        // If the index has no batch for the message, the whole log must be kept.
        Ok(batch_after(id.queue, next..next + 1, 0)?.map_or(0, |batch| batch.log_index))
    }

    pub(crate) fn load_archive_end(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let segment = SegmentId {
            queue: QueueId(key.u64()?),
            generation: key.u32()?,
        };
        key.finish()?;
        let mut from = Decoder::new(value);
        let (version, end, bytes) = (from.u8()?, from.i64()?, from.u64()?);
        let tiered = match version {
            VERSION => None,
            WITH_TIERED_VERSION => Some(TieredExtent {
                end: from.i64()?,
                bytes: from.u64()?,
            }),
            _ => return Err(Malformed),
        };
        from.finish()?;
        self.segment(segment).ok_or(Malformed)?;
        self.archive.insert(segment, ArchiveExtent { end, bytes, tiered });
        Ok(())
    }
}

fn record(segment: SegmentId, extent: ArchiveExtent, effects: &mut Effects) {
    let mut out = Encoder::starting(&[extent.tiered.map_or(VERSION, |_| WITH_TIERED_VERSION)]);
    out.i64(extent.end).u64(extent.bytes);
    if let Some(tiered) = extent.tiered {
        out.i64(tiered.end).u64(tiered.bytes);
    }
    effects.put(end_key(segment), out.finish());
}

impl State {
    /// Returns the index up to and including which the state no longer needs the log.
    pub fn freed(&self) -> u64 {
        self.freed.max(self.trimmed)
    }

    /// Allows the log to be purged up to and including `upto`, but never past a readable message that is not archived
    /// or past a waiting message.
    pub(crate) fn free_log<E>(
        &mut self,
        upto: u64,
        current: u64,
        mut batch_after: impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &mut Effects,
    ) -> Result<Reply, E> {
        if upto >= current {
            return Ok(Reply::Refused(Refusal::TrimBeyondLog));
        }
        let mut needed = self
            .waiting
            .oldest_position()
            .map_or(u64::MAX, WaitingId::log_index)
            .min(upto + 1);
        for segment in self.topics.segments_up_to(upto) {
            if needed <= self.freed() + 1 {
                break;
            }
            let from = self
                .topics
                .needs_log_from(segment, current, &mut batch_after, effects)?;
            needed = needed.min(from);
        }
        let upto = needed.saturating_sub(1);
        if upto > self.freed() {
            self.freed = upto;
            effects.freed = Some(upto);
            let mut out = Encoder::starting(&[VERSION]);
            out.u64(upto);
            effects.put(KeyBuilder::new(records::FREED).finish(), out.finish());
        }
        Ok(Reply::Done)
    }

    pub(crate) fn load_freed(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != VERSION {
            return Err(Malformed);
        }
        self.freed = from.u64()?;
        from.finish()
    }
}

#[cfg(test)]
#[path = "archive_test.rs"]
mod tests;
