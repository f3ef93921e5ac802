//! Applies the compaction of a queue, which is archiving with a filter.
//!
//! The leader decides which messages remain (`broker/tasks/src/compaction`). It proposes a [`Compact`] command,
//! followed in the same entry by one [`Survivor`] frame per message to archive. Apply searches nothing: the command names
//! the archived messages that the survivors replace. It is valid only if no other command has changed the segment since
//! the leader read it.
//!
//! After a move, the new segment first receives copies of the survivors in earlier segments. They are stored below its
//! start, where no reader looks, until [`CompactAction::Adopt`] lowers the start to 0.
//!
//! Invariants: a segment's archive holds at most one message per key. `min_offset` never advances, so it may be the
//! offset of a removed message.
//!
//! ```text
//! compaction  key   | prefix: 1 | queue id: 8 | generation: 4 |
//!             value | version: 1 | entry: 8 | next offset: 8 | messages: 8 | tombstones: 8 | copied bytes: 8 |
//!                   | store time of the first copy: 8 |
//! tombstone   key   | prefix: 1 | queue id: 8 | queue offset: 8 |
//!             value | version: 1 | time of archiving: 8 |
//! ```

use super::archive::{delete_single, put_single};
use super::moves::MoveStep;
use super::{SegmentId, Topics};
use crate::append::Append;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::{Effects, ExpectedSurvivors, LogSlot};
use crate::limits::{COMPACTED_PER_COMMAND_MAX, KEYS_PER_MESSAGE_MAX};
use crate::message_frame::Survivor;
use crate::records::{self, KeyBuilder, QueueId, after_prefix};
use crate::reply::{Refusal, Reply};

/// Version of both records.
pub(crate) const VERSION: u8 = 1;

/// One step in the compaction of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compact {
    pub segment: MoveStep,
    /// The [`CompactionProgress::entry`] that the leader saw before it read the archive.
    pub basis: u64,
    pub action: CompactAction,
    /// The archived messages to remove.
    pub removed: Vec<RemovedMessage>,
}

/// What a [`Compact`] command does besides removing messages. Times are the proposer's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactAction {
    /// Removes the segment's messages before the offset `to`, except for the survivors that follow.
    Advance { to: i64, now_ms: i64 },
    /// Stores the survivors that follow. They are from earlier segments, before the offset `to`.
    Copy { to: i64, now_ms: i64 },
    /// Makes the copies readable.
    Adopt,
    /// Only removes tombstones.
    Expire,
}

/// An archived message, with all that is needed to delete its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedMessage {
    pub queue_offset: i64,
    /// Its log index and slot.
    pub position: (u64, u16),
    pub bytes: u32,
    pub is_tombstone: bool,
    pub key_hashes: Vec<u64>,
}

/// How far a segment is compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionProgress {
    /// The last entry that changed the segment's archive; 0 if none has.
    pub entry: u64,
    /// The first offset that compaction has not passed. It is at most the segment's start while messages are copied.
    pub next: i64,
    /// The number of archived messages, and of tombstones among them.
    pub messages: u64,
    pub tombstones: u64,
    /// The size of the copies, until they are adopted.
    copied_bytes: u64,
    first_store_time: i64,
}

impl Compact {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.segment.encode(out);
        out.u64(self.basis);
        match self.action {
            CompactAction::Advance { to, now_ms } => out.u8(0).i64(to).i64(now_ms),
            CompactAction::Copy { to, now_ms } => out.u8(1).i64(to).i64(now_ms),
            CompactAction::Adopt => out.u8(2),
            CompactAction::Expire => out.u8(3),
        };
        out.list(&self.removed, |out, removed| {
            let (log_index, slot) = removed.position;
            out.i64(removed.queue_offset).u64(log_index).u16(slot);
            out.u32(removed.bytes).bool(removed.is_tombstone);
            out.list(&removed.key_hashes, |out, hash| {
                out.u64(*hash);
            });
        });
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            segment: MoveStep::decode(from)?,
            basis: from.u64()?,
            action: match from.u8()? {
                0 => CompactAction::Advance {
                    to: from.i64()?,
                    now_ms: from.i64()?,
                },
                1 => CompactAction::Copy {
                    to: from.i64()?,
                    now_ms: from.i64()?,
                },
                2 => CompactAction::Adopt,
                3 => CompactAction::Expire,
                _ => return Err(Malformed),
            },
            removed: from.list(COMPACTED_PER_COMMAND_MAX, |from| {
                Ok(RemovedMessage {
                    queue_offset: from.i64()?,
                    position: (from.u64()?, from.u16()?),
                    bytes: from.u32()?,
                    is_tombstone: from.bool()?,
                    key_hashes: from.list(KEYS_PER_MESSAGE_MAX, |from| from.u64())?,
                })
            })?,
        })
    }
}

impl CompactionProgress {
    /// Returns the key of a segment's record.
    pub fn key(segment: SegmentId) -> Vec<u8> {
        let key = KeyBuilder::new(records::COMPACTION).u64(segment.queue.0);
        key.u32(segment.generation).finish()
    }

    fn record(&self, segment: SegmentId, effects: &mut Effects) {
        let mut out = Encoder::starting(&[VERSION]);
        out.u64(self.entry).i64(self.next);
        out.u64(self.messages).u64(self.tombstones);
        out.u64(self.copied_bytes).i64(self.first_store_time);
        effects.put(Self::key(segment), out.finish());
    }

    /// Decodes the value of a record.
    pub fn decode(value: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != VERSION {
            return Err(Malformed);
        }
        let progress = Self {
            entry: from.u64()?,
            next: from.i64()?,
            messages: from.u64()?,
            tombstones: from.u64()?,
            copied_bytes: from.u64()?,
            first_store_time: from.i64()?,
        };
        from.finish()?;
        Ok(progress)
    }
}

/// Returns the key of the record that holds when a tombstone was archived.
pub fn tombstone_key(queue: QueueId, queue_offset: i64) -> Vec<u8> {
    let key = KeyBuilder::new(records::TOMBSTONE).u64(queue.0);
    key.u64(queue_offset as u64).finish()
}

impl Topics {
    /// Returns how far a segment is compacted.
    pub fn compaction_progress(&self, segment: SegmentId) -> CompactionProgress {
        self.compaction.get(&segment).copied().unwrap_or_default()
    }

    /// Returns whether a segment can take over the messages of earlier ones. It must be open and have archived nothing,
    /// because copies must not follow newer values. Copies would also share their records with a local sealed segment.
    pub fn can_adopt(&self, segment: SegmentId) -> bool {
        let number = segment.queue.queue();
        self.by_id(segment.queue.topic()).is_some_and(|topic| {
            let open = topic.queue(number);
            open.is_some_and(|open| open.generation == segment.generation && open.start > 0)
                && topic.sealed_of(number).next().is_none()
                && !self.archive.contains_key(&segment)
        })
    }

    pub(crate) fn compact(&mut self, command: &Compact, log_index: u64, effects: &mut Effects) -> Result<(), Refusal> {
        effects.expected_survivors = None;
        let step = &command.segment;
        let topic = self.get(&step.topic);
        let topic = topic.filter(|topic| topic.uid == step.uid && topic.config.is_compacted());
        let topic = topic.ok_or(Refusal::TopicNotExist)?;
        let id = SegmentId {
            queue: QueueId::new(topic.id, step.queue),
            generation: step.generation,
        };
        let segment = self.segment(id).ok_or(Refusal::StaleGeneration)?;
        let (start, end) = (segment.start, segment.max_offset);
        let from = self.archived_to(id).unwrap_or(end);
        let mut progress = self.compaction_progress(id);
        let is_next = match command.action {
            CompactAction::Advance { to, .. } => from < to && to <= end,
            CompactAction::Copy { to, .. } => self.can_adopt(id) && progress.next < to && to <= start,
            CompactAction::Adopt => self.can_adopt(id) && progress.next == start && command.removed.is_empty(),
            // A later segment may have copied the value that the tombstone deletes.
            CompactAction::Expire => {
                let is_open = topic
                    .queue(step.queue)
                    .is_some_and(|open| open.generation == step.generation);
                is_open && self.archive.contains_key(&id)
            }
        };
        if !is_next || progress.entry != command.basis {
            return Err(Refusal::NotNextToArchive);
        }
        let bytes = remove(id.queue, &command.removed, &mut progress, effects);
        let expected = |offsets, are_copies, now_ms| ExpectedSurvivors {
            queue: id.queue,
            generation: id.generation,
            offsets,
            are_copies,
            now_ms,
        };
        match command.action {
            CompactAction::Advance { to, now_ms } => {
                effects.cut_index(id.queue, from..to);
                effects.expected_survivors = Some(expected(from..to, false, now_ms));
                self.extend_archive(id, to, -bytes, effects);
                progress.next = to;
            }
            CompactAction::Copy { to, now_ms } => {
                effects.expected_survivors = Some(expected(progress.next..to, true, now_ms));
                progress.copied_bytes = progress.copied_bytes.saturating_add_signed(-bytes);
                progress.next = to;
            }
            CompactAction::Adopt => self.adopt(id, &mut progress, effects),
            CompactAction::Expire => self.extend_archive(id, progress.next, -bytes, effects),
        }
        progress.entry = log_index;
        progress.record(id, effects);
        self.compaction.insert(id, progress);
        Ok(())
    }

    /// Lowers the start of a segment to 0, so that its copies can be read.
    fn adopt(&mut self, id: SegmentId, progress: &mut CompactionProgress, effects: &mut Effects) {
        let Some(topic) = self.by_id.get_mut(&id.queue.topic()) else {
            return;
        };
        let Some(segment) = topic.segment_mut(id.queue.queue(), id.generation) else {
            return;
        };
        let (first, end) = (segment.gaps.at_or_after(0), segment.min_offset);
        segment.start = 0;
        if first < end {
            segment.min_offset = first;
            // The positions of copies are not in the order of their offsets, so only a lower bound is known.
            segment.first_log_index = 1;
            segment.min_store_time = progress.first_store_time;
        }
        topic.record_segment(id.queue.queue(), id.generation, effects);
        if first < end {
            let bytes = i64::try_from(std::mem::take(&mut progress.copied_bytes)).unwrap_or(i64::MAX);
            self.extend_archive(id, end, bytes, effects);
            progress.next = end;
        }
    }

    /// Archives a message that the preceding [`Compact`] command has announced. `at` is the position of its frame.
    pub(crate) fn keep_survivor(
        &mut self,
        survivor: Survivor,
        append: &Append<'_>,
        at: LogSlot,
        effects: &mut Effects,
    ) -> Reply {
        let offset = survivor.queue_offset;
        let expected = effects.expected_survivors.as_mut();
        let Some(expected) = expected.filter(|expected| expected.offsets.contains(&offset)) else {
            return Reply::Refused(Refusal::NotNextToArchive);
        };
        expected.offsets.start = offset + 1;
        let (queue, generation) = (expected.queue, expected.generation);
        let (id, are_copies, now_ms) = (SegmentId { queue, generation }, expected.are_copies, expected.now_ms);
        let Some(mut progress) = self.compaction.get(&id).copied() else {
            return Reply::Refused(Refusal::StaleGeneration);
        };
        let bytes = append.message.len();
        if are_copies {
            put_single(id.queue, offset, (at.log_index, at.slot), append, effects);
            progress.copied_bytes += bytes as u64;
            if progress.first_store_time == 0 {
                progress.first_store_time = append.store_time;
            }
        } else {
            put_single(id.queue, offset, survivor.position, append, effects);
            self.extend_archive(id, progress.next, bytes as i64, effects);
        }
        progress.messages += 1;
        if survivor.is_tombstone {
            progress.tombstones += 1;
            let mut value = Encoder::starting(&[VERSION]);
            value.i64(now_ms);
            effects.put(tombstone_key(id.queue, offset), value.finish());
        }
        progress.record(id, effects);
        self.compaction.insert(id, progress);
        Reply::Done
    }

    /// Removes what compaction has stored for a segment that ends at `end`, including copies that were never adopted.
    /// The segment must be the queue's oldest in this Raft group.
    pub(super) fn remove_compacted_segment(&mut self, id: SegmentId, end: i64, effects: &mut Effects) {
        if self.compaction.remove(&id).is_none() {
            return;
        }
        effects.delete(CompactionProgress::key(id));
        for prefix in [records::QUEUE_INDEX, records::ARCHIVE, records::TOMBSTONE] {
            let key = |offset: i64| KeyBuilder::new(prefix).u64(id.queue.0).u64(offset as u64).finish();
            effects.delete_range(key(0), key(end));
        }
    }

    /// Removes the compaction records of a deleted topic.
    pub(super) fn remove_compacted_topic(&mut self, topic: u32, effects: &mut Effects) {
        let before = self.compaction.len();
        self.compaction.retain(|segment, _| segment.queue.topic() != topic);
        if self.compaction.len() < before {
            for prefix in [records::COMPACTION, records::TOMBSTONE] {
                let from = KeyBuilder::new(prefix).u32(topic).finish();
                effects.delete_range(from.clone(), after_prefix(from));
            }
        }
    }

    pub(crate) fn load_compaction(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let segment = SegmentId {
            queue: QueueId(key.u64()?),
            generation: key.u32()?,
        };
        key.finish()?;
        self.segment(segment).ok_or(Malformed)?;
        self.compaction.insert(segment, CompactionProgress::decode(value)?);
        Ok(())
    }
}

/// Deletes archived messages. Returns their total size.
fn remove(queue: QueueId, removed: &[RemovedMessage], progress: &mut CompactionProgress, effects: &mut Effects) -> i64 {
    for message in removed {
        let hashes = message.key_hashes.iter().copied();
        delete_single(queue, message.queue_offset, message.position, hashes, effects);
        progress.messages = progress.messages.saturating_sub(1);
        if message.is_tombstone {
            progress.tombstones = progress.tombstones.saturating_sub(1);
            effects.delete(tombstone_key(queue, message.queue_offset));
        }
    }
    removed.iter().map(|message| i64::from(message.bytes)).sum()
}
