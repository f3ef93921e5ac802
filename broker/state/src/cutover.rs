//! Defines and applies the changes that hand a mirrored queue and its consumers over from a link's source.
//!
//! A queue's progress is a set of cursors in [`super::relayed`], so it moves with the queue.

use crate::State;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::mirror::DRAIN_SOURCE;
use crate::pop::{InFlight, PopQueue};
use crate::records::QueueId;
use crate::reply::{Refusal, Reply};
use crate::skip::GAP_MAX;

/// The cursor that counts the messages drained to a queue. Their source offsets do not tell, because they may have gaps.
pub const LATE_SOURCE: u16 = DRAIN_SOURCE + 1;
/// The first cursor for the source's queues of a retry or dead-letter topic.
pub const FIRST_COPY_SOURCE: u16 = DRAIN_SOURCE + 2;

/// A change to one queue of a linked topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutoverChange {
    pub topic: String,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    pub step: CutoverStep,
}

/// What a [`CutoverChange`] does. Repeating a step changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutoverStep {
    /// Ends the mirror at the queue's end. From here on, this cluster assigns the offsets.
    Promote {
        /// Offsets to skip, because the source may have used them.
        gap: i64,
    },
    /// Records that waiting messages from a Raft group's outbox are stored at the link's source.
    Forwarded {
        /// The Raft group in which they waited.
        source: u16,
        /// The sequence number of the last one.
        sequence: u64,
    },
    /// Makes a message due for redelivery, because a consumer popped it at the source and did not acknowledge it.
    TakeOver {
        /// The consumer group.
        group: String,
        offset: i64,
        /// How many times the source has delivered it.
        attempts: u32,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Copies what a POP consumer group has acknowledged at the source. Needs feature level 4.
    CopyPops {
        /// The consumer group.
        group: String,
        popped: PopQueue,
    },
    /// Advances the cursor of a source queue past dead letters that this queue's topic already has. Needs feature level 5.
    PassOver {
        cursor: u16,
        /// The next source offset to copy.
        next: u64,
    },
}

impl CutoverChange {
    /// The version of the frame with [`CutoverStep::CopyPops`].
    pub(crate) const WITH_POPS_VERSION: u8 = 2;
    /// The version of the frame with [`CutoverStep::PassOver`].
    pub(crate) const PASS_OVER_VERSION: u8 = 3;

    pub(crate) const fn version(&self) -> u8 {
        match self.step {
            CutoverStep::CopyPops { .. } => Self::WITH_POPS_VERSION,
            CutoverStep::PassOver { .. } => Self::PASS_OVER_VERSION,
            _ => 1,
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.text(&self.topic).u64(self.uid).u32(self.queue);
        match &self.step {
            CutoverStep::Promote { gap } => out.u8(1).i64(*gap),
            CutoverStep::Forwarded { source, sequence } => out.u8(2).u16(*source).u64(*sequence),
            CutoverStep::TakeOver {
                group,
                offset,
                attempts,
                now_ms,
            } => out.u8(3).text(group).i64(*offset).u32(*attempts).i64(*now_ms),
            CutoverStep::CopyPops { group, popped } => {
                popped.encode(out.u8(4).text(group));
                out
            }
            CutoverStep::PassOver { cursor, next } => out.u8(5).u16(*cursor).u64(*next),
        };
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            topic: from.name()?,
            uid: from.u64()?,
            queue: from.u32()?,
            step: match from.u8()? {
                1 => CutoverStep::Promote { gap: from.i64()? },
                2 => CutoverStep::Forwarded {
                    source: from.u16()?,
                    sequence: from.u64()?,
                },
                3 => CutoverStep::TakeOver {
                    group: from.name()?,
                    offset: from.i64()?,
                    attempts: from.u32()?,
                    now_ms: from.i64()?,
                },
                4 => CutoverStep::CopyPops {
                    group: from.name()?,
                    popped: PopQueue::decode(from)?,
                },
                5 => CutoverStep::PassOver {
                    cursor: from.u16()?,
                    next: from.u64()?,
                },
                _ => return Err(Malformed),
            },
        })
    }
}

impl State {
    /// Returns the last sequence number that an open queue has received from `source`.
    pub fn relay_cursor(&self, topic: &str, queue: u32, source: u16) -> Option<u64> {
        let (id, _) = self.topics.queue(topic, queue)?;
        self.relayed.get(id, source)
    }

    /// Counts a message that was drained to a queue.
    pub(crate) fn count_late(&mut self, queue: QueueId, effects: &mut Effects) {
        let count = self.relayed.get(queue, LATE_SOURCE).unwrap_or(0);
        self.relayed.set(queue, LATE_SOURCE, count.saturating_add(1), effects);
    }

    pub(crate) fn cutover(&mut self, change: &CutoverChange, effects: &mut Effects) -> Result<Reply, Refusal> {
        let (name, queue) = (change.topic.as_str(), change.queue);
        let topic = self.topics.get(name).ok_or(Refusal::TopicNotExist)?;
        if topic.uid != change.uid {
            return Err(Refusal::OtherTopic);
        }
        let end = topic
            .queue(queue)
            .ok_or_else(|| topic.not_open_error(queue))?
            .max_offset;
        let id = QueueId::new(topic.id, queue);
        match &change.step {
            CutoverStep::Promote { .. } if !self.is_mirrored(topic, queue) => {}
            CutoverStep::Promote { gap } => return self.promote(id, end, *gap, effects),
            CutoverStep::Forwarded { source, .. } if *source >= DRAIN_SOURCE => return Err(Refusal::Malformed),
            CutoverStep::PassOver { cursor, .. } if *cursor < FIRST_COPY_SOURCE => return Err(Refusal::Malformed),
            CutoverStep::Forwarded { source, sequence }
            | CutoverStep::PassOver {
                cursor: source,
                next: sequence,
            } => {
                if !self.relayed.contains(id, *source, *sequence) {
                    self.relayed.set(id, *source, *sequence, effects);
                }
            }
            CutoverStep::TakeOver {
                group,
                offset,
                attempts,
                now_ms,
            } => {
                // Without an offset, the consumer group has passed no message here.
                let Some(stored) = self.consumer_offsets.get(group, name, queue) else {
                    return Ok(Reply::Done);
                };
                let message = InFlight {
                    visible_at: *now_ms,
                    pop_time: *now_ms,
                    attempts: *attempts,
                };
                let key = (group.as_str(), name, queue);
                if let Some(committed) = self.pops.take_over(key, stored.min(end), *offset, message, effects)? {
                    self.resets.remove(group, name, queue, effects);
                    self.consumer_offsets.set(group, name, queue, committed, effects);
                }
            }
            // After a promotion, consumers here may have acknowledged more.
            CutoverStep::CopyPops { .. } if !self.is_mirrored(topic, queue) => {}
            CutoverStep::CopyPops { popped, .. } if popped.cursor() > end => return Err(Refusal::QueueOutOfRange),
            CutoverStep::CopyPops { group, popped } => {
                if !self
                    .consumer_offsets
                    .set(group, name, queue, popped.committed(), effects)
                {
                    return Err(Refusal::LimitReached("consumer offsets"));
                }
                let pending = self.resets.get(group, name, queue);
                if pending.is_some_and(|reset| reset.offset != popped.committed()) {
                    self.resets.remove(group, name, queue, effects);
                }
                self.pops.replace((group, name, queue), popped, effects);
            }
        }
        Ok(Reply::Done)
    }

    fn promote(&mut self, id: QueueId, end: i64, gap: i64, effects: &mut Effects) -> Result<Reply, Refusal> {
        if !(0..=GAP_MAX).contains(&gap) {
            return Err(Refusal::QueueOutOfRange);
        }
        if gap > 0 {
            // The offsets of a batch are consecutive.
            if effects.batches.iter().any(|batch| batch.queue == id) {
                return Ok(Reply::Unfinished);
            }
            self.topics.skip_queue(id, end.saturating_add(gap), effects)?;
        }
        self.relayed.set(id, DRAIN_SOURCE, end.unsigned_abs(), effects);
        // Due messages are now delivered here.
        effects.waiting = true;
        Ok(Reply::Done)
    }
}

#[cfg(test)]
#[path = "cutover_test.rs"]
mod tests;
