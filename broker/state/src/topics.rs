//! Tracks topics and their queues, and assigns queue offsets and store times.
//!
//! Invariants:
//!
//! - Queue offsets are consecutive except for the recorded [`Gaps`]. `min_offset` is a message's offset or `max_offset`.
//!   Only [`compaction`] removes messages without recording it there.
//! - A queue's store time decreases only through a clock correction (`set_back.rs`).
//! - Topic ids are never reused.
//! - A queue has at most one open segment here and any number of sealed ones ([`moves`]), which never overlap.
//!
//! The log positions of messages are kept separately, in the queue index (`queue_index.rs`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use flotilla_controller::topic::{PERM_WRITE, TopicConfig};

use super::append::Append;
use super::effects::{Effects, IndexBatch, IndexedKey, LogSlot};
use super::gaps::Gaps;
use super::light;
use super::limits::{QUEUES_MAX, QUEUES_PER_TOPIC_MAX, TOPICS_MAX};
use super::records::{self, KeyBuilder, QueueId, after_prefix};
use super::reply::{Refusal, Reply};

pub mod archive;
mod check;
pub mod compaction;
mod encoding;
pub(super) mod ends;
pub mod moves;
mod skip;
pub mod tiers;
mod times;

pub(super) use encoding::{QUEUE_WITH_GAPS_VERSION, RECORD_VERSION};
use moves::{MoveIntent, SealedSegment};

pub use super::records::{BatchStart, SegmentId};
pub use crate::deprecated::topics::*;

/// Largest queue offset at which a segment may start. Leaves far more offsets than will ever be used.
const START_MAX: i64 = i64::MAX / 2;

/// A topic as the controller assigns it to this Raft group: the settings, and which of its queues are open here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Settings of the whole topic.
    pub config: TopicConfig,
    /// The topic's id at the controller. A re-created topic has a different id.
    pub uid: u64,
    /// The metadata epoch of the topic's last change. An assignment that is not newer has no effect.
    pub version: u64,
    /// When the topic was created, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// Queues whose open segment belongs to this Raft group.
    pub open: Vec<OpenQueue>,
}

/// The open segment of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenQueue {
    pub queue: u32,
    /// The segment's generation.
    pub generation: u32,
    /// Its first queue offset.
    pub start: i64,
}

/// A segment of a queue, with its offset and time bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The segment's generation.
    pub generation: u32,
    /// Its first queue offset, even if that can no longer be read.
    pub start: i64,
    /// First queue offset that can be read.
    pub min_offset: i64,
    /// One past the last queue offset.
    pub max_offset: i64,
    /// Store time of the message at `min_offset`, -1 if the queue is empty.
    pub min_store_time: i64,
    /// Store time of the last message ever stored, -1 if none was.
    pub last_store_time: i64,
    /// The entry that holds the message at `min_offset`, 0 if the queue is empty.
    pub first_log_index: u64,
    /// The skipped offsets of the queue up to `max_offset`, including those in earlier segments.
    pub gaps: Gaps,
    /// The last entry that stored messages in this queue, and, while that entry is being applied, the index of the
    /// queue's first batch in [`Effects::batches`].
    open_batch: Option<(u64, usize)>,
}

impl Default for Segment {
    fn default() -> Self {
        Self {
            generation: 0,
            start: 0,
            min_offset: 0,
            max_offset: 0,
            min_store_time: -1,
            last_store_time: -1,
            first_log_index: 0,
            gaps: Gaps::default(),
            open_batch: None,
        }
    }
}

impl Segment {
    fn opened(open: &OpenQueue) -> Self {
        Self {
            generation: open.generation,
            start: open.start,
            min_offset: open.start,
            max_offset: open.start,
            ..Self::default()
        }
    }

    /// Returns the index of this queue's first batch in an entry, if that entry was the last to append to the queue.
    pub fn batch_in(&self, log_index: u64) -> Option<usize> {
        self.open_batch
            .filter(|(entry, _)| *entry == log_index)
            .map(|(_, number)| number)
    }
}

/// A topic with its queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Never reused within this Raft group.
    pub id: u32,
    /// The topic's id at the controller.
    pub uid: u64,
    /// The metadata epoch of the last change.
    pub version: u64,
    /// Settings of the whole topic.
    pub config: TopicConfig,
    /// When the topic was created, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// A cheaply cloneable copy of the name.
    pub name: Arc<str>,
    /// Open segments by queue number; `None` for queues in other Raft groups.
    pub queues: Vec<Option<Segment>>,
    /// Sealed segments, by queue number and generation.
    pub sealed: BTreeMap<(u32, u32), SealedSegment>,
    /// The local progress of queue moves, by queue number.
    pub intents: BTreeMap<u32, MoveIntent>,
}

impl Topic {
    /// Returns the queues that are open here, with their numbers.
    pub fn queues(&self) -> impl Iterator<Item = (u32, &Segment)> {
        self.queues
            .iter()
            .zip(0..)
            .filter_map(|(queue, number)| Some((number, queue.as_ref()?)))
    }

    /// Returns a queue's segment, if it is open here.
    pub fn queue(&self, number: u32) -> Option<&Segment> {
        self.queues.get(number as usize)?.as_ref()
    }
}

/// When a message was accepted from its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedWhen {
    /// With this command. The topic must be writable.
    Now,
    /// Earlier, as a waiting message. It is delivered even if the topic has since become read-only.
    Before,
    /// By the source of a link. The message keeps its store time.
    AtSource,
}

/// All topics of one Raft group (RocketMQ: `TopicConfigManager`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    ids: BTreeMap<String, u32>,
    by_id: BTreeMap<u32, Topic>,
    queues: u64,
    /// Topics that deduplicate by unique key, each with its id and the number of keys retained per queue.
    unique_keys: BTreeMap<String, (u32, u32)>,
    /// The most recent entries that stored messages, each with its queues: see `topics/ends.rs`.
    recent: BTreeMap<u64, Box<[QueueId]>>,
    /// Segments whose first messages are in the archive.
    archive: BTreeMap<SegmentId, archive::ArchiveExtent>,
    /// Segments that compaction has begun.
    compaction: BTreeMap<SegmentId, compaction::CompactionProgress>,
}

impl Topics {
    /// Returns the topic with this name.
    pub fn get(&self, name: &str) -> Option<&Topic> {
        self.by_id.get(self.ids.get(name)?)
    }

    /// Returns a topic's id.
    pub fn id(&self, name: &str) -> Option<u32> {
        self.ids.get(name).copied()
    }

    /// Returns a topic's id and the number of unique keys retained per queue, if the topic deduplicates by key.
    pub(super) fn unique_keys(&self, name: &str) -> Option<(u32, u32)> {
        if self.unique_keys.is_empty() {
            return None;
        }
        self.unique_keys.get(name).copied()
    }

    fn update_unique_keys(&mut self, id: u32, config: &TopicConfig) {
        match config.attributes.unique_keys() {
            0 => self.unique_keys.remove(&config.name),
            keys_max => self.unique_keys.insert(config.name.clone(), (id, keys_max)),
        };
    }

    /// Estimates the cost of [`Topics::check`] as a number of items.
    pub(super) fn weight(&self) -> usize {
        self.by_id.len() + usize::try_from(self.queues).unwrap_or(usize::MAX)
    }

    /// Returns the topic with this id.
    pub fn by_id(&self, id: u32) -> Option<&Topic> {
        self.by_id.get(&id)
    }

    /// Returns a queue's id and open segment.
    pub fn queue(&self, topic: &str, queue: u32) -> Option<(QueueId, &Segment)> {
        let topic = self.get(topic)?;
        Some((QueueId::new(topic.id, queue), topic.queue(queue)?))
    }

    /// Returns the open segment of the queue with this id.
    pub fn queue_by_id(&self, id: QueueId) -> Option<&Segment> {
        self.by_id.get(&id.topic())?.queue(id.queue())
    }

    /// Returns a segment, open or sealed.
    pub fn segment(&self, id: SegmentId) -> Option<&Segment> {
        self.by_id
            .get(&id.queue.topic())?
            .segment(id.queue.queue(), id.generation)
    }

    /// Iterates over all topics in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.ids.values().filter_map(|id| self.by_id.get(id))
    }

    /// Resolves the open segment that an append targets, along with the topic's name. `cached` is the topic id of the
    /// previous message in the entry.
    pub(super) fn resolve_open_queue(
        &mut self,
        append: &Append<'_>,
        cached: &mut Option<u32>,
        accepted: AcceptedWhen,
    ) -> Result<(QueueId, &Arc<str>, &mut Segment), Refusal> {
        let id = match cached
            .and_then(|id| self.by_id.get(&id))
            .filter(|topic| &*topic.name == append.topic)
        {
            Some(topic) => topic.id,
            None => match self.ids.get(append.topic) {
                Some(id) => *id,
                None => return Err(Refusal::TopicNotExist),
            },
        };
        *cached = Some(id);
        let Some(topic) = self.by_id.get_mut(&id) else {
            return Err(Refusal::TopicNotExist);
        };
        if accepted == AcceptedWhen::Now && topic.config.perm & PERM_WRITE == 0 {
            return Err(Refusal::NotWritable);
        }
        if topic.queue(append.queue).is_none() {
            return Err(topic.not_open_error(append.queue));
        }
        let Topic { name, queues, .. } = topic;
        match queues.get_mut(append.queue as usize) {
            Some(Some(queue)) if queue.generation == append.generation => {
                Ok((QueueId::new(id, append.queue), name, queue))
            }
            _ => Err(Refusal::StaleGeneration),
        }
    }

    /// Appends a message to its queue.
    pub(super) fn append(
        &mut self,
        append: &Append<'_>,
        LogSlot { log_index, slot }: LogSlot,
        cached: &mut Option<u32>,
        accepted: AcceptedWhen,
        effects: &mut Effects,
    ) -> Reply {
        let (queue_id, name, queue) = match self.resolve_open_queue(append, cached, accepted) {
            Ok(open) => open,
            Err(refusal) => return Reply::Refused(refusal),
        };
        let queue_offset = queue.max_offset;
        let first = queue.batch_in(log_index);
        // Only a mirror gives a queue more than one batch in an entry: one for each store time.
        let latest = first.and_then(|first| match effects.batches[first].end_offset() == queue_offset {
            true => Some(first),
            false => effects.batches.iter().rposition(|batch| batch.queue == queue_id),
        });
        let keeps_time = accepted == AcceptedWhen::AtSource && append.store_time > queue.last_store_time;
        let number = match latest.filter(|_| !keeps_time) {
            Some(number) => number,
            None => {
                // All messages of a batch share the first one's store time, because the index stores one time per
                // batch.
                queue.last_store_time = queue.last_store_time.max(append.store_time);
                if queue.min_offset == queue.max_offset {
                    queue.min_store_time = queue.last_store_time;
                    queue.first_log_index = log_index;
                }
                effects.batches.push(IndexBatch {
                    topic: name.clone(),
                    queue: queue_id,
                    first_offset: queue_offset,
                    store_time: queue.last_store_time,
                    messages: Vec::with_capacity(effects.room_for_batch()),
                    bytes: 0,
                });
                queue.open_batch = Some((log_index, first.unwrap_or(effects.batches.len() - 1)));
                effects.batches.len() - 1
            }
        };
        let batch = &mut effects.batches[number];
        batch.messages.push((slot, append.tag_hash));
        batch.bytes += append.message.len() as u64;
        queue.max_offset += 1;
        effects.keys.extend(append.keys().map(|hash| IndexedKey {
            hash,
            slot,
            queue: queue_id,
            queue_offset,
        }));
        let store_time = queue.last_store_time;
        if let Some(topic) = self.by_id.get(&queue_id.topic()).filter(|topic| topic.config.is_lite()) {
            light::index(&topic.name, queue_id, queue_offset, append.message, effects);
        }
        Reply::Appended {
            queue_offset,
            store_time,
        }
    }

    /// Creates or changes a topic, and opens the queues that are newly assigned to this group.
    pub(super) fn assign(&mut self, assignment: Assignment, next_topic_id: &mut u32, effects: &mut Effects) -> Reply {
        let Assignment {
            config,
            uid,
            version,
            created_ms,
            open,
        } = assignment;
        if config.queues == 0
            || config.queues > QUEUES_PER_TOPIC_MAX
            || open
                .iter()
                .any(|open| open.queue >= config.queues || !(0..=START_MAX).contains(&open.start))
        {
            return Reply::Refused(Refusal::QueueOutOfRange);
        }
        let existing = self.ids.get(&config.name).and_then(|id| self.by_id.get(id));
        let opened = match existing {
            Some(topic) if topic.uid != uid => return Reply::Refused(Refusal::OtherTopic),
            Some(topic) if topic.version >= version => return Reply::Done,
            Some(topic) if topic.config.queues > config.queues => return Reply::Refused(Refusal::FewerQueues),
            Some(topic) => open.iter().filter(|open| topic.queue(open.queue).is_none()).count(),
            None if self.ids.len() >= TOPICS_MAX => return Reply::Refused(Refusal::LimitReached("topics")),
            None => open.len(),
        };
        if self.queues + opened as u64 > QUEUES_MAX {
            return Reply::Refused(Refusal::LimitReached("queues"));
        }
        let id = *self.ids.entry(config.name.clone()).or_insert_with(|| {
            let id = *next_topic_id;
            *next_topic_id += 1;
            id
        });
        self.update_unique_keys(id, &config);
        let topic = self.by_id.entry(id).or_insert_with(|| Topic {
            id,
            uid,
            version,
            created_ms,
            name: config.name.as_str().into(),
            queues: Vec::new(),
            sealed: BTreeMap::new(),
            intents: BTreeMap::new(),
            config: config.clone(),
        });
        topic.version = version;
        topic.queues.resize_with(config.queues as usize, || None);
        topic.config = config;
        for open in &open {
            // A move may have changed the queue after the assignment was created.
            let moved = topic.newest_generation(open.queue) >= open.generation;
            let queue = &mut topic.queues[open.queue as usize];
            if queue.is_none() && !moved {
                let queue = queue.insert(Segment::opened(open));
                self.queues += 1;
                effects.put(
                    KeyBuilder::new(records::QUEUE)
                        .u64(QueueId::new(id, open.queue).0)
                        .finish(),
                    queue.encode(),
                );
            }
        }
        topic.record(effects);
        Reply::Done
    }

    /// Removes a topic with its queues and their index. The message bytes are reclaimed with the log.
    pub(super) fn delete(&mut self, name: &str, uid: u64, effects: &mut Effects) -> Reply {
        if self.get(name).is_none_or(|topic| topic.uid != uid) {
            return Reply::Refused(Refusal::TopicNotExist);
        }
        let Some(topic) = self.ids.remove(name).and_then(|id| self.by_id.remove(&id)) else {
            return Reply::Refused(Refusal::TopicNotExist);
        };
        self.unique_keys.remove(name);
        self.queues -= (topic.queues().count() + topic.sealed.len()) as u64;
        effects.delete(KeyBuilder::new(records::TOPIC).u32(topic.id).finish());
        for prefix in [records::QUEUE, records::SEALED, records::INTENT, records::QUEUE_INDEX] {
            let from = KeyBuilder::new(prefix).u32(topic.id).finish();
            effects.delete_range(from.clone(), after_prefix(from));
        }
        self.remove_archived_topic(&topic, effects);
        self.remove_compacted_topic(topic.id, effects);
        Reply::Done
    }

    /// Returns the segments that have messages in entries up to and including `log_index`.
    pub fn segments_up_to(&self, log_index: u64) -> Vec<SegmentId> {
        let segments = self.by_id.values().flat_map(|topic| {
            let open = topic.queues();
            let sealed = topic
                .sealed
                .iter()
                .map(|((number, _), sealed)| (*number, &sealed.queue));
            sealed.chain(open).map(|(number, queue)| (topic.id, number, queue))
        });
        segments
            .filter(|(_, _, queue)| queue.min_offset < queue.max_offset && queue.first_log_index <= log_index)
            .map(|(topic, number, queue)| SegmentId {
                queue: QueueId::new(topic, number),
                generation: queue.generation,
            })
            .collect()
    }

    /// Advances a segment's first readable offset past the entry `upto`: to the next indexed batch, or else to the
    /// batch of the current entry, or else to the end.
    pub(super) fn trim<E>(
        &mut self,
        segment: SegmentId,
        upto: u64,
        current: u64,
        batch_after: &mut impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &mut Effects,
    ) -> Result<(), E> {
        let SegmentId { queue: id, generation } = segment;
        let Some(topic) = self.by_id.get_mut(&id.topic()) else {
            return Ok(());
        };
        let Some(queue) = topic.segment_mut(id.queue(), generation) else {
            return Ok(());
        };
        let from = queue.min_offset;
        let open = queue.batch_in(current).map(|number| {
            let batch = &effects.batches[number];
            BatchStart {
                first_offset: batch.first_offset,
                log_index: current,
                store_time: batch.store_time,
            }
        });
        let recorded_to = open.map_or(queue.max_offset, |open| open.first_offset);
        let start = batch_after(id, queue.min_offset..recorded_to, upto)?;
        match start.or(open) {
            Some(start) => {
                queue.min_offset = start.first_offset;
                queue.min_store_time = start.store_time;
                queue.first_log_index = start.log_index;
            }
            None => {
                queue.min_offset = queue.max_offset;
                queue.min_store_time = -1;
                queue.first_log_index = 0;
            }
        }
        let to = queue.min_offset;
        effects.delete_range(archive::index_key(id, from), archive::index_key(id, to));
        topic.record_segment(id.queue(), generation, effects);
        self.remove_archived(segment, from..to, effects);
        Ok(())
    }
}

#[cfg(test)]
#[path = "topics_test.rs"]
mod tests;
