//! Encodes assignments, and the records of topics and open segments.

use std::collections::BTreeMap;

use flotilla_controller::topic::{TopicConfig, TopicKind};

use super::{Assignment, OpenQueue, Segment, Topic, Topics};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::gaps::Gaps;
use crate::limits::QUEUES_PER_TOPIC_MAX;
use crate::records::{self, KeyBuilder, QueueId};

pub(crate) const RECORD_VERSION: u8 = 1;
/// Version 1 did not store the segment's start, which was always 0.
pub(super) const QUEUE_RECORD_VERSION: u8 = 2;
/// Version of the record of a queue with gaps.
pub(crate) const QUEUE_WITH_GAPS_VERSION: u8 = 3;

fn kind_to_byte(kind: TopicKind) -> u8 {
    match kind {
        TopicKind::Unspecified => 0,
        TopicKind::Normal => 1,
        TopicKind::Fifo => 2,
        TopicKind::Delay => 3,
        TopicKind::Transaction => 4,
    }
}

fn kind_from_byte(byte: u8) -> Result<TopicKind, Malformed> {
    match byte {
        0 => Ok(TopicKind::Unspecified),
        1 => Ok(TopicKind::Normal),
        2 => Ok(TopicKind::Fifo),
        3 => Ok(TopicKind::Delay),
        4 => Ok(TopicKind::Transaction),
        _ => Err(Malformed),
    }
}

fn encode_config(config: &TopicConfig, out: &mut Encoder) {
    out.text(&config.name)
        .u32(config.queues)
        .u8(config.perm)
        .u8(kind_to_byte(config.kind));
    out.optional_u64(config.retention_ms)
        .optional_u64(config.retention_bytes)
        .bool(config.order);
    out.attributes(&config.attributes);
}

fn decode_config(from: &mut Decoder<'_>) -> Result<TopicConfig, Malformed> {
    let config = TopicConfig {
        name: from.name()?,
        queues: from.u32()?,
        perm: from.u8()?,
        kind: kind_from_byte(from.u8()?)?,
        retention_ms: from.optional_u64()?,
        retention_bytes: from.optional_u64()?,
        order: from.bool()?,
        attributes: from.attributes()?.into(),
    };
    if config.queues > QUEUES_PER_TOPIC_MAX {
        Err(Malformed)
    } else {
        Ok(config)
    }
}

impl Assignment {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.uid).u64(self.version).i64(self.created_ms);
        encode_config(&self.config, out);
        out.list(&self.open, |out, open| {
            out.u32(open.queue).u32(open.generation).i64(open.start);
        });
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            uid: from.u64()?,
            version: from.u64()?,
            created_ms: from.i64()?,
            config: decode_config(from)?,
            open: from.list(QUEUES_PER_TOPIC_MAX as usize, |from| {
                Ok(OpenQueue {
                    queue: from.u32()?,
                    generation: from.u32()?,
                    start: from.i64()?,
                })
            })?,
        })
    }
}

impl Segment {
    /// Encodes the value of the queue's record. The stored record may not reflect the most recent messages: see
    /// `topics/ends.rs`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::starting(&[match self.gaps.is_empty() {
            true => QUEUE_RECORD_VERSION,
            false => QUEUE_WITH_GAPS_VERSION,
        }]);
        self.encode_fields(&mut out);
        out.finish()
    }

    pub(super) fn encode_fields(&self, out: &mut Encoder) {
        out.u32(self.generation).i64(self.start);
        out.i64(self.min_offset).i64(self.max_offset);
        out.i64(self.min_store_time)
            .i64(self.last_store_time)
            .u64(self.first_log_index);
        if !self.gaps.is_empty() {
            self.gaps.encode(out);
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(bytes);
        let version = from.u8()?;
        let queue = Self::decode_fields(&mut from, version)?;
        from.finish()?;
        Ok(queue)
    }

    /// Decodes the fields of a queue record with this version.
    pub(super) fn decode_fields(from: &mut Decoder<'_>, version: u8) -> Result<Self, Malformed> {
        let queue = Self {
            generation: from.u32()?,
            start: match version {
                RECORD_VERSION => 0,
                QUEUE_RECORD_VERSION | QUEUE_WITH_GAPS_VERSION => from.i64()?,
                _ => return Err(Malformed),
            },
            min_offset: from.i64()?,
            max_offset: from.i64()?,
            min_store_time: from.i64()?,
            last_store_time: from.i64()?,
            first_log_index: from.u64()?,
            gaps: match version {
                QUEUE_WITH_GAPS_VERSION => Gaps::decode(from)?,
                _ => Gaps::default(),
            },
            open_batch: None,
        };
        if 0 <= queue.start && queue.start <= queue.min_offset && queue.min_offset <= queue.max_offset {
            Ok(queue)
        } else {
            Err(Malformed)
        }
    }
}

impl Topic {
    pub(super) fn record(&self, effects: &mut Effects) {
        let mut out = Encoder::starting(&[RECORD_VERSION]);
        out.u64(self.uid).u64(self.version).i64(self.created_ms);
        encode_config(&self.config, &mut out);
        effects.put(KeyBuilder::new(records::TOPIC).u32(self.id).finish(), out.finish());
    }
}

impl Topics {
    pub(crate) fn load_topic(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let id = key.u32()?;
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let (uid, version, created_ms) = (from.u64()?, from.u64()?, from.i64()?);
        let config = decode_config(&mut from)?;
        from.finish()?;
        let mut queues = Vec::new();
        queues.resize_with(config.queues as usize, || None);
        let name = config.name.as_str().into();
        if self.ids.insert(config.name.clone(), id).is_some() {
            return Err(Malformed);
        }
        self.update_unique_keys(id, &config);
        let topic = Topic {
            id,
            uid,
            version,
            config,
            created_ms,
            name,
            queues,
            sealed: BTreeMap::new(),
            intents: BTreeMap::new(),
        };
        self.by_id.insert(id, topic);
        Ok(())
    }

    pub(crate) fn load_queue(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let id = QueueId(key.u64()?);
        key.finish()?;
        let topic = self.by_id.get_mut(&id.topic()).ok_or(Malformed)?;
        let queue = topic.queues.get_mut(id.queue() as usize).ok_or(Malformed)?;
        if queue.replace(Segment::decode(value)?).is_none() {
            self.queues += 1;
        }
        Ok(())
    }
}
