//! Reads the records of the blocks and objects that hold tiered messages. See `topics/tiers.rs` in the state.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use flotilla_state::formats::TIERED_OBJECTS;
use flotilla_state::records::QueueId;
use flotilla_state::topics::SegmentId;
use flotilla_state::topics::archive::TieredExtent;
use flotilla_state::topics::tiers::{BlockRecord, TieredObject, object_key};
use flotilla_state::{State, Topic};

use super::StateReader;
use crate::queue_index::QueueIndex;
use crate::read_scope;

/// A topic, as far as tiering is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TieredTopic {
    /// The topic's id in this Raft group.
    pub id: u32,
    pub name: Arc<str>,
    /// The topic's id at the controller.
    pub uid: u64,
    pub local_retention_ms: Option<u64>,
    /// The entry of its oldest message here, or `u64::MAX` if there is none.
    pub first_log_index: u64,
}

/// Selects objects of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectQuery {
    /// Those that end at or after this entry, oldest first.
    From(u64),
    /// Those with store times in this range, newest first.
    Stored(RangeInclusive<i64>),
    /// Those with store times from this one on, oldest first.
    StoredSince(i64),
}

impl StateReader {
    /// Returns the topics that are tiered, or still have messages in the bucket.
    pub fn tiered_topics(&self) -> Vec<TieredTopic> {
        self.topics_where(|state, topic| {
            topic.config.local_retention_ms().is_some() || state.topics.has_tiered(topic.id)
        })
    }

    /// Returns the topics that `is_wanted` selects, tiered or not.
    pub fn topics_where(&self, is_wanted: impl Fn(&State, &Topic) -> bool) -> Vec<TieredTopic> {
        self.with(|state| {
            let topics = state.topics.iter().filter(|topic| is_wanted(state, topic));
            let topics = topics.map(|topic| {
                let sealed = topic.sealed.values().map(|sealed| &sealed.queue);
                let segments = sealed.chain(topic.queues().map(|(_, segment)| segment));
                let firsts = segments.map(|segment| segment.first_log_index);
                TieredTopic {
                    id: topic.id,
                    name: topic.name.clone(),
                    uid: topic.uid,
                    local_retention_ms: topic.config.local_retention_ms(),
                    first_log_index: firsts.filter(|first| *first > 0).min().unwrap_or(u64::MAX),
                }
            });
            topics.collect()
        })
    }

    /// Returns a topic's id in this Raft group, if it has messages in the bucket.
    pub fn tiered_topic_id(&self, topic: &str) -> Option<u32> {
        self.with(|state| state.topics.id(topic).filter(|id| state.topics.has_tiered(*id)))
    }

    /// Returns the messages of a segment that are in the bucket, if there are any.
    pub fn tiered(&self, topic: &str, queue: u32, generation: u32) -> Option<TieredExtent> {
        self.with(|state| {
            let queue = QueueId::new(state.topics.id(topic)?, queue);
            state.topics.tiered(SegmentId { queue, generation })
        })
    }

    /// Returns whether the message at this offset is in the bucket.
    pub fn is_tiered(&self, queue: QueueId, queue_offset: i64) -> bool {
        let is_tiered = self.with(|state| {
            let topic = state.topics.by_id(queue.topic())?;
            let segment = topic.segment_at(queue.queue(), queue_offset)?;
            let generation = segment.generation;
            let tiered = state.topics.tiered(SegmentId { queue, generation })?;
            Some((segment.min_offset..tiered.end).contains(&queue_offset))
        });
        is_tiered == Some(true)
    }

    /// Returns up to `max` blocks of a queue in order, starting with the one that holds the offset `from`. Returns none
    /// if that message is not tiered.
    pub async fn blocks(&self, queue: QueueId, from: i64, max: usize) -> io::Result<Vec<BlockRecord>> {
        if !self.is_tiered(queue, from) {
            return Ok(Vec::new());
        }
        let shared = self.shared.clone();
        let blocks = read_scope::read(move |scope| {
            let kv = shared.kv()?;
            let mut index = QueueIndex::with_scope(&kv, queue, scope);
            index.blocks(from, max)
        });
        let mut blocks = blocks.await?;
        if blocks.first().is_some_and(|first| first.block.first_offset > from) {
            blocks.clear();
        }
        Ok(blocks)
    }

    /// Returns up to `max` objects of the topic with this id. Reads the disk, so call it only on a background thread.
    pub fn objects(&self, topic: u32, query: &ObjectQuery, max: usize) -> io::Result<Vec<TieredObject>> {
        let kv = self.shared.kv()?;
        let mut cursor = kv.cursor(object_key(topic, 0), object_key(topic, u64::MAX));
        let mut is_valid = match query {
            ObjectQuery::From(log_index) => cursor.seek(&object_key(topic, *log_index))?,
            ObjectQuery::StoredSince(_) => cursor.seek(&object_key(topic, 0))?,
            ObjectQuery::Stored(_) => cursor.seek_to_last()?,
        };
        let mut objects = Vec::new();
        while is_valid && objects.len() < max {
            let Some((_, value)) = cursor.item() else { break };
            let version = u32::from(value.first().copied().unwrap_or_default());
            TIERED_OBJECTS
                .check(version)
                .map_err(|newer| cursor.reject_newer(newer))?;
            let corrupt = |_| io::Error::new(io::ErrorKind::InvalidData, "tiered object record is corrupt");
            let object = TieredObject::from_record(value).map_err(corrupt)?;
            is_valid = match query {
                ObjectQuery::From(_) => {
                    objects.push(object);
                    cursor.step()?
                }
                ObjectQuery::StoredSince(time) => {
                    objects.extend((object.newest_store_time >= *time).then_some(object));
                    cursor.step()?
                }
                ObjectQuery::Stored(times) => {
                    if object.oldest_store_time <= *times.end() && *times.start() <= object.newest_store_time {
                        objects.push(object);
                    }
                    cursor.step_back()?
                }
            };
        }
        Ok(objects)
    }

    /// Returns the last entry of a topic's newest object, or 0. All its later messages are local. Reads the disk.
    pub fn tiered_to(&self, topic: u32) -> io::Result<u64> {
        let newest = self.objects(topic, &ObjectQuery::Stored(i64::MIN..=i64::MAX), 1)?;
        Ok(newest.first().map_or(0, |object| object.last_log_index))
    }

    /// Returns false if expiring a topic's messages up to this entry removes nothing, because its oldest object ends
    /// later. Reads the disk.
    pub fn can_expire(&self, topic: &str, log_index: u64) -> io::Result<bool> {
        let Some(id) = self.tiered_topic_id(topic) else {
            return Ok(true);
        };
        let oldest = self.objects(id, &ObjectQuery::From(0), 1)?;
        Ok(oldest.first().is_none_or(|object| object.last_log_index <= log_index))
    }
}
