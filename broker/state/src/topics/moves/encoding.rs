//! Encodes the commands of a queue move, and the records of sealed segments and move intents.

use super::{CopyProgress, MoveIntent, MoveStep, QueueStatePart, SealedSegment, SegmentOpening};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::gaps::Gaps;
use crate::queue_state::{QueueState, QueueStateDelta, STATE_VERSIONS};
use crate::records::{self, KeyBuilder, QueueId};
use crate::reply::Successor;
use crate::topics::encoding::{QUEUE_RECORD_VERSION, QUEUE_WITH_GAPS_VERSION};
use crate::topics::{Segment, Topic, Topics};

const INTENT_RECORD_VERSION: u8 = 1;
/// Version of the record that includes the progress of the queue state copy.
pub(crate) const INTENT_WITH_COPY_VERSION: u8 = 2;
const SEALED_RECORD_VERSION: u8 = 1;
/// Version of the record of a sealed segment whose queue has gaps.
pub(crate) const SEALED_WITH_GAPS_VERSION: u8 = 2;

impl CopyProgress {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.copy).u32(self.parts);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            copy: from.u64()?,
            parts: from.u32()?,
        })
    }
}

impl MoveStep {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.text(&self.topic).u64(self.uid).u32(self.queue).u32(self.generation);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            topic: from.name()?,
            uid: from.u64()?,
            queue: from.u32()?,
            generation: from.u32()?,
        })
    }
}

impl QueueStatePart {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.step.encode(out);
        self.after.encode(out);
        self.changes.encode(out);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            step: MoveStep::decode(from)?,
            after: CopyProgress::decode(from)?,
            changes: QueueStateDelta::decode(from)?,
        })
    }
}

impl SegmentOpening {
    /// Version of the frame if the state was copied. Otherwise the frame has the version of the state.
    const COPIED_VERSION: u8 = 6;
    /// Version of the frame if the queue has gaps. They are followed by an earlier version and its fields.
    pub(crate) const WITH_GAPS_VERSION: u8 = 7;

    pub(crate) fn version(&self) -> u8 {
        match self.state.gaps.is_empty() {
            true => self.version_without_gaps(),
            false => Self::WITH_GAPS_VERSION,
        }
    }

    fn version_without_gaps(&self) -> u8 {
        match self.copied {
            Some(_) => Self::COPIED_VERSION,
            None => self.state.version(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        if !self.state.gaps.is_empty() {
            self.state.gaps.encode(out);
            out.u8(self.version_without_gaps());
        }
        self.step.encode(out);
        out.i64(self.start);
        match &self.copied {
            Some(copied) => {
                out.i64(self.state.last_store_time);
                copied.encode(out);
            }
            None => self.state.encode(out),
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>, version: u8) -> Result<Self, Malformed> {
        let (gaps, version) = match version {
            Self::WITH_GAPS_VERSION => (Gaps::decode(from)?, from.u8()?),
            _ => (Gaps::default(), version),
        };
        let (step, start) = (MoveStep::decode(from)?, from.i64()?);
        let (state, copied) = if version == Self::COPIED_VERSION {
            let state = QueueState {
                last_store_time: from.i64()?,
                ..QueueState::default()
            };
            (state, Some(CopyProgress::decode(from)?))
        } else if STATE_VERSIONS.contains(&version) {
            (QueueState::decode(from, version)?, None)
        } else {
            return Err(Malformed);
        };
        Ok(Self {
            step,
            start,
            state: QueueState { gaps, ..state },
            copied,
        })
    }
}

impl MoveIntent {
    pub(super) fn record(&self, queue: QueueId, effects: &mut Effects) {
        let version = match self.copied {
            None => INTENT_RECORD_VERSION,
            Some(_) => INTENT_WITH_COPY_VERSION,
        };
        let mut out = Encoder::starting(&[version]);
        out.u32(self.reserved.unwrap_or(0)).u32(self.barred);
        out.bool(self.gone.is_some());
        if let Some(gone) = self.gone {
            out.u32(gone.generation).u16(gone.group).i64(gone.start);
        }
        if let Some(copied) = self.copied {
            copied.encode(&mut out);
        }
        let key = KeyBuilder::new(records::INTENT).u64(queue.0);
        effects.put(key.finish(), out.finish());
    }
}

pub(super) fn sealed_key(id: u64, generation: u32) -> Vec<u8> {
    KeyBuilder::new(records::SEALED).u64(id).u32(generation).finish()
}

impl Topic {
    pub(in crate::topics) fn record_segment(&self, number: u32, generation: u32, effects: &mut Effects) {
        let id = QueueId::new(self.id, number).0;
        if let Some(sealed) = self.sealed.get(&(number, generation)) {
            let mut out = Encoder::starting(&[match sealed.queue.gaps.is_empty() {
                true => SEALED_RECORD_VERSION,
                false => SEALED_WITH_GAPS_VERSION,
            }]);
            sealed.queue.encode_fields(&mut out);
            out.u32(sealed.next).u16(sealed.to).i64(sealed.at_ms);
            out.bool(!sealed.delivered);
            effects.put(sealed_key(id, generation), out.finish());
        } else if let Some(queue) = self.queue(number) {
            effects.put(KeyBuilder::new(records::QUEUE).u64(id).finish(), queue.encode());
        }
    }
}

impl Topics {
    pub(crate) fn load_sealed(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (id, generation) = (QueueId(key.u64()?), key.u32()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        let queue_version = match from.u8()? {
            SEALED_RECORD_VERSION => QUEUE_RECORD_VERSION,
            SEALED_WITH_GAPS_VERSION => QUEUE_WITH_GAPS_VERSION,
            _ => return Err(Malformed),
        };
        let sealed = SealedSegment {
            queue: Segment::decode_fields(&mut from, queue_version)?,
            next: from.u32()?,
            to: from.u16()?,
            at_ms: from.i64()?,
            delivered: !from.bool()?,
        };
        from.finish()?;
        if sealed.queue.generation != generation {
            return Err(Malformed);
        }
        let topic = self.by_id.get_mut(&id.topic()).ok_or(Malformed)?;
        topic.sealed.insert((id.queue(), generation), sealed);
        self.queues += 1;
        Ok(())
    }

    pub(crate) fn load_intent(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let id = QueueId(key.u64()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        let has_copy = match from.u8()? {
            INTENT_RECORD_VERSION => false,
            INTENT_WITH_COPY_VERSION => true,
            _ => return Err(Malformed),
        };
        let mut intent = MoveIntent {
            reserved: Some(from.u32()?).filter(|reserved| *reserved > 0),
            barred: from.u32()?,
            copied: None,
            gone: match from.bool()? {
                false => None,
                true => Some(Successor {
                    generation: from.u32()?,
                    group: from.u16()?,
                    start: from.i64()?,
                }),
            },
        };
        if has_copy {
            intent.copied = Some(CopyProgress::decode(&mut from)?);
        }
        from.finish()?;
        let topic = self.by_id.get_mut(&id.topic()).ok_or(Malformed)?;
        topic.intents.insert(id.queue(), intent);
        Ok(())
    }
}
