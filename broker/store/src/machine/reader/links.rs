//! Reads the state of a queue that a link copies.

use flotilla_controller::recovery::OFFSET_GAP_DEFAULT;
use flotilla_state::records::QueueId;

use super::StateReader;

/// An open queue of a linked topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkedQueue {
    /// The topic's id at the controller.
    pub uid: u64,
    /// Generation of the open segment.
    pub generation: u32,
    /// First offset of the open segment that can be read.
    pub min_offset: i64,
    pub max_offset: i64,
    /// The next offset of the source to drain, if the queue is promoted.
    pub next_to_drain: Option<i64>,
    /// Offsets that the source had removed before they were copied, not counting those before the first copied message,
    /// or those of a compacted topic.
    pub skipped: i64,
}

impl StateReader {
    /// Returns the state of a queue, if it is open here and its topic is linked.
    pub fn linked_queue(&self, topic: &str, queue: u32) -> Option<LinkedQueue> {
        self.with(|state| {
            let topic = state.topics.get(topic);
            let topic = topic.filter(|topic| topic.config.attributes.is_linked())?;
            let segment = topic.queue(queue)?;
            let next_to_drain = state.next_to_drain(QueueId::new(topic.id, queue));
            // A forced promotion leaves a gap of its own, which ends far above the source's offsets.
            let mirrored_end = next_to_drain.unwrap_or(i64::MAX);
            let gaps = segment.gaps.ranges().iter();
            let gaps = gaps.filter(|gap| gap.start > 0 && gap.end <= mirrored_end && !topic.config.is_compacted());
            // A failover, recovery or restore at the source leaves a gap of the default size, which holds no message.
            let lengths = gaps.map(|gap| (gap.end - gap.start) % OFFSET_GAP_DEFAULT.cast_signed());
            Some(LinkedQueue {
                uid: topic.uid,
                generation: segment.generation,
                min_offset: segment.min_offset,
                max_offset: segment.max_offset,
                next_to_drain,
                skipped: lengths.sum(),
            })
        })
    }
}
