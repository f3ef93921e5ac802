//! Stores the messages that a link copies from another cluster, at the offsets that they have there.
//!
//! The end of the queue is the only cursor. Each frame names its offset and applies only if the queue ends there, so a
//! deposed leader or a repeated proposal can neither duplicate nor reorder a message.
//!
//! A queue is *mirrored* while its topic is linked and the queue is not promoted. Nothing else is appended to it then.

use crate::State;
use crate::append::Append;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::{Effects, LogSlot};
use crate::message_frame::FrameHead;
use crate::records::QueueId;
use crate::reply::{Refusal, Reply};
use crate::topics::{AcceptedWhen, Topic};

/// The relay source that stands for a queue's source after its promotion. Its sequence number is the next offset to drain.
/// No Raft group has this number.
pub const DRAIN_SOURCE: u16 = 4_096;

/// Skips offsets of a mirrored queue at which the source has no message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSkip {
    pub topic: String,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    /// The queue's present end.
    pub from: i64,
    /// Its new end.
    pub to: i64,
}

impl MirrorSkip {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.text(&self.topic).u64(self.uid).u32(self.queue);
        out.i64(self.from).i64(self.to);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            topic: from.name()?,
            uid: from.u64()?,
            queue: from.u32()?,
            from: from.i64()?,
            to: from.i64()?,
        })
    }
}

impl State {
    /// Returns the next offset of the source to drain, if the queue is promoted.
    pub fn next_to_drain(&self, queue: QueueId) -> Option<i64> {
        let mut sources = self.relayed.of_queue(queue);
        sources.find_map(|(source, sequence)| (source == DRAIN_SOURCE).then_some(sequence as i64))
    }

    /// Returns whether the source of a link assigns the queue's offsets.
    pub fn is_mirrored(&self, topic: &Topic, queue: u32) -> bool {
        topic.config.attributes.is_linked() && self.next_to_drain(QueueId::new(topic.id, queue)).is_none()
    }

    /// Returns whether a frame would give an offset of our own to a message of a mirrored queue.
    pub(crate) fn intrudes_on_mirror(&self, head: Option<FrameHead>, append: &Append<'_>, cached: Option<u32>) -> bool {
        let appends = matches!(
            head,
            None | Some(
                FrameHead::Keyed { .. }
                    | FrameHead::Deliver { .. }
                    | FrameHead::DeliverPaged(_)
                    | FrameHead::Relay { .. }
            )
        );
        let topic = cached.and_then(|id| self.topics.by_id(id));
        let topic = topic.filter(|topic| &*topic.name == append.topic);
        let topic = topic.or_else(|| self.topics.get(append.topic));
        // The promotion mark leaves with a queue that moves, and its sender must learn of the move.
        appends
            && topic.is_some_and(|topic| self.is_mirrored(topic, append.queue) && topic.queue(append.queue).is_some())
    }

    /// Returns the queue's id if it is open here, is mirrored, and ends at `end`.
    fn mirrored_queue(&self, topic: &str, uid: u64, queue: u32, end: i64) -> Result<QueueId, Refusal> {
        let topic = self.topics.get(topic).ok_or(Refusal::TopicNotExist)?;
        if topic.uid != uid {
            return Err(Refusal::OtherTopic);
        }
        let segment = topic.queue(queue).ok_or_else(|| topic.not_open_error(queue))?;
        match self.is_mirrored(topic, queue) && segment.max_offset == end {
            true => Ok(QueueId::new(topic.id, queue)),
            false => Err(Refusal::NotMirrored),
        }
    }

    pub(crate) fn mirror(
        &mut self,
        (uid, offset): (u64, i64),
        append: &Append<'_>,
        at: LogSlot,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        match self.mirrored_queue(append.topic, uid, append.queue, offset) {
            Ok(_) => self
                .topics
                .append(append, at, cached_topic, AcceptedWhen::AtSource, effects),
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    pub(crate) fn skip_mirrored(&mut self, skip: &MirrorSkip, effects: &mut Effects) -> Result<Reply, Refusal> {
        let queue = self.mirrored_queue(&skip.topic, skip.uid, skip.queue, skip.from)?;
        // Readers expect no gap between the batches that one entry adds to a queue.
        if effects.batches.iter().any(|batch| batch.queue == queue) {
            return Ok(Reply::Unfinished);
        }
        self.topics.skip_queue(queue, skip.to, effects)?;
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Bench, UID, appended};
    use crate::{Command, OffsetSkip};

    const NOT_MIRRORED: Reply = Reply::Refused(Refusal::NotMirrored);

    #[test]
    fn mirror_accepts_only_the_next_source_offset() {
        let mut bench = Bench::mirroring();
        assert_eq!(bench.append(&[("T", 0, 5)]), [Reply::Refused(Refusal::Mirrored)]);
        let mut mirror = |offset| bench.message(("T", 0, 7), FrameHead::Mirror { uid: UID, offset });
        assert_eq!(mirror(1), NOT_MIRRORED);
        assert_eq!(mirror(0), appended(0, 7));
        assert_eq!(mirror(0), NOT_MIRRORED);
    }

    #[test]
    fn messages_of_one_entry_keep_their_store_times() {
        let mut bench = Bench::mirroring();
        let frame = |offset, time| (("T", 0, time), None, Some(FrameHead::Mirror { uid: UID, offset }));
        let replies = bench.messages(&[frame(0, 7), frame(1, 7), frame(2, 9), frame(3, 12)]);
        assert_eq!(
            replies,
            [appended(0, 7), appended(1, 7), appended(2, 9), appended(3, 12)]
        );
        bench.check_records();
    }

    #[test]
    fn mirror_applies_source_gaps_but_not_recovery_gaps() {
        let mut bench = Bench::mirroring();
        let skip = |from, to| {
            Command::SkipMirrored(MirrorSkip {
                topic: "T".to_owned(),
                uid: UID,
                queue: 0,
                from,
                to,
            })
        };
        assert_eq!(bench.apply(skip(1, 50)), NOT_MIRRORED);
        assert_eq!(bench.apply(skip(0, 0)), Reply::Refused(Refusal::QueueOutOfRange));
        assert_eq!(bench.apply(skip(0, 50)), Reply::Done);
        let recovery = OffsetSkip {
            ends: Vec::new(),
            recovery: 1,
            gap: 1_000,
        };
        assert_eq!(bench.apply(Command::SkipOffsets(recovery)), Reply::Done);
        let head = FrameHead::Mirror { uid: UID, offset: 50 };
        assert_eq!(bench.message(("T", 0, 7), head), appended(50, 7));
        bench.check_records();
    }
}
