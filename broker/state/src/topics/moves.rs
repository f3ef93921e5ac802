//! Applies the commands that move a queue from one Raft group to another.
//!
//! The new group *reserves* a generation. The old group *seals* its segment: this fixes the segment's end, names the
//! next generation and its Raft group, and freezes the rest of the queue's state. The new group *opens* that generation
//! at the same offset, with that state. Once the old group learns this, it removes its copy of the state.
//!
//! Invariants: a seal is final. A generation is opened only where it was reserved. A generation that is *barred* in a
//! group is never opened there or named by a seal there, so a move is always cancelled in the old group first and then
//! in the new one. Every command is idempotent.
//!
//! `queue_state.rs` defines the state that moves with a queue. `moves/encoding.rs` encodes the commands and records.

mod encoding;

use encoding::sealed_key;
pub(crate) use encoding::{INTENT_WITH_COPY_VERSION, SEALED_WITH_GAPS_VERSION};

use super::*;
pub use crate::deprecated::topics_moves::*;
use crate::queue_state::{QueueState, QueueStateDelta};
use crate::reply::Successor;

/// A segment that no longer accepts writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedSegment {
    /// The segment as of the seal. `max_offset` is final.
    pub queue: Segment,
    /// Generation of the segment that follows.
    pub next: u32,
    /// The Raft group of the next segment.
    pub to: u16,
    /// When the segment was sealed, in milliseconds since the Unix epoch by the proposer's clock.
    pub at_ms: i64,
    /// Whether the successor is known to be open. Until then, the queue's state is kept here.
    pub delivered: bool,
}

impl SealedSegment {
    /// Returns the segment that follows this one.
    pub fn successor(&self) -> Successor {
        Successor {
            generation: self.next,
            group: self.to,
            start: self.queue.max_offset,
        }
    }
}

/// The progress of a queue's moves in this Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveIntent {
    /// The generation that may be opened here.
    pub reserved: Option<u32>,
    /// How much of the queue's state arrived before the opening.
    pub copied: Option<CopyProgress>,
    /// Generations up to this one are neither opened here nor named by a seal.
    pub barred: u32,
    /// The successor of the newest segment that was removed.
    pub gone: Option<Successor>,
}

/// How much of a queue's state was copied to the group that will open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    /// Identifies this copy. Copies by other leaders have different ids.
    pub copy: u64,
    /// The number of parts received.
    pub parts: u32,
}

/// Identifies one move of a queue by the segment that it opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveStep {
    pub topic: String,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    /// Generation of the segment that the move opens.
    pub generation: u32,
}

/// One part of the state of a queue that will be opened here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatePart {
    /// The segment to open.
    pub step: MoveStep,
    /// The parts that must already have been received. A new copy starts with none.
    pub after: CopyProgress,
    /// The changes in this part.
    pub changes: QueueStateDelta,
}

/// Opens a reserved segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentOpening {
    /// The segment to open.
    pub step: MoveStep,
    /// Its first queue offset.
    pub start: i64,
    /// The queue's state in the old Raft group. Contains only the store time and the gaps if the rest was copied in
    /// advance.
    pub state: QueueState,
    /// The copy that must be complete, if the state was copied in advance.
    pub copied: Option<CopyProgress>,
}

impl Topic {
    /// Returns a segment of a queue, open or sealed.
    pub fn segment(&self, number: u32, generation: u32) -> Option<&Segment> {
        let open = self.queue(number).filter(|queue| queue.generation == generation);
        open.or_else(|| Some(&self.sealed.get(&(number, generation))?.queue))
    }

    pub(super) fn segment_mut(&mut self, number: u32, generation: u32) -> Option<&mut Segment> {
        let open = self.queues.get_mut(number as usize).and_then(Option::as_mut);
        match open.filter(|queue| queue.generation == generation) {
            Some(queue) => Some(queue),
            None => Some(&mut self.sealed.get_mut(&(number, generation))?.queue),
        }
    }

    /// Returns the sealed segments of a queue, oldest first.
    pub fn sealed_of(&self, number: u32) -> impl DoubleEndedIterator<Item = &SealedSegment> {
        self.sealed
            .range((number, 0)..=(number, u32::MAX))
            .map(|(_, sealed)| sealed)
    }

    /// Returns the local segment for a read at `offset`: the newest one that starts at or before it. Offsets before all
    /// segments resolve to the first one, unless older segments were removed.
    pub fn segment_at(&self, number: u32, offset: i64) -> Option<&Segment> {
        let open = self.queue(number);
        let all = open
            .into_iter()
            .chain(self.sealed_of(number).rev().map(|sealed| &sealed.queue));
        let mut last = None;
        for segment in all {
            if segment.start <= offset {
                return Some(segment);
            }
            last = Some(segment);
        }
        last.filter(|_| self.removed_successor(number).is_none())
    }

    fn removed_successor(&self, number: u32) -> Option<Successor> {
        self.intents.get(&number)?.gone
    }

    /// Returns the successor of the last local segment or, while the queue is open here, the successor of its removed
    /// segments. Returns `None` if there is neither.
    pub fn moved_to(&self, number: u32) -> Option<Successor> {
        let sealed = self
            .sealed_of(number)
            .next_back()
            .filter(|_| self.queue(number).is_none());
        sealed
            .map(SealedSegment::successor)
            .or_else(|| self.removed_successor(number))
    }

    /// Returns the newest generation that this Raft group knows to exist or has barred, or 0 if there is none.
    pub(super) fn newest_generation(&self, number: u32) -> u32 {
        let open = self.queue(number).map_or(0, |queue| queue.generation);
        let sealed = self.sealed_of(number).next_back().map_or(0, |sealed| sealed.next);
        let barred = self.intents.get(&number).map_or(0, |intent| intent.barred);
        let gone = self.removed_successor(number).map_or(0, |gone| gone.generation);
        open.max(sealed).max(barred).max(gone)
    }

    /// Returns the error for a command on a queue that is not open here.
    pub(crate) fn not_open_error(&self, number: u32) -> Refusal {
        match self.moved_to(number) {
            Some(successor) => Refusal::Moved(successor),
            None => Refusal::QueueOutOfRange,
        }
    }

    /// Returns whether the segment is or was open here.
    fn was_opened(&self, step: &MoveStep) -> bool {
        let reached = |queue: &Segment| queue.generation >= step.generation;
        self.queue(step.queue).is_some_and(reached)
            || self.sealed_of(step.queue).any(|sealed| reached(&sealed.queue))
            || self
                .removed_successor(step.queue)
                .is_some_and(|gone| gone.generation > step.generation)
    }

    /// Returns the progress of the move that reserved this segment.
    fn reserved(&self, step: &MoveStep) -> Result<MoveIntent, Refusal> {
        let intent = self.intents.get(&step.queue);
        let intent = intent.filter(|intent| intent.reserved == Some(step.generation));
        intent.copied().ok_or(Refusal::NotReserved)
    }

    pub(super) fn is_reserved(&self, number: u32) -> bool {
        self.intents
            .get(&number)
            .is_some_and(|intent| intent.reserved.is_some())
    }

    fn mark_delivered(&mut self, number: u32, generation: u32, effects: &mut Effects) {
        if let Some(sealed) = self.sealed.get_mut(&(number, generation)) {
            sealed.delivered = true;
            self.record_segment(number, generation, effects);
        }
    }

    fn update_intent(&mut self, number: u32, effects: &mut Effects, change: impl FnOnce(&mut MoveIntent)) {
        let intent = self.intents.entry(number).or_default();
        change(intent);
        intent.record(QueueId::new(self.id, number), effects);
    }
}

impl Topics {
    /// Returns the local segment for a read at `offset`: see [`Topic::segment_at`].
    pub fn segment_at(&self, topic: &str, queue: u32, offset: i64) -> Option<(QueueId, &Segment)> {
        let topic = self.get(topic)?;
        Some((QueueId::new(topic.id, queue), topic.segment_at(queue, offset)?))
    }

    /// Returns the sealed segments whose successors are not known to be open, as (topic, queue number, segment).
    pub fn undelivered(&self) -> impl Iterator<Item = (&Topic, u32, &SealedSegment)> {
        self.by_id.values().flat_map(|topic| {
            let waiting = topic.sealed.iter().filter(|(_, sealed)| !sealed.delivered);
            waiting.map(move |((number, _), sealed)| (topic, *number, sealed))
        })
    }

    /// Returns all reserved segments.
    pub fn reserved(&self) -> impl Iterator<Item = MoveStep> {
        self.by_id.values().flat_map(|topic| {
            topic.intents.iter().filter_map(|(number, intent)| {
                Some(MoveStep {
                    topic: topic.config.name.clone(),
                    uid: topic.uid,
                    queue: *number,
                    generation: intent.reserved?,
                })
            })
        })
    }

    fn topic_for_step(&mut self, step: &MoveStep) -> Result<&mut Topic, Refusal> {
        let topic = self.ids.get(&step.topic).and_then(|id| self.by_id.get_mut(id));
        match topic {
            Some(topic) if topic.uid == step.uid => Ok(topic),
            Some(_) => Err(Refusal::OtherTopic),
            None => Err(Refusal::TopicNotExist),
        }
    }

    /// Reserves a generation, so that it can be opened here later. Creates the topic if it does not exist here. Returns
    /// true for a new reservation, in which case any state still held for the queue is stale.
    pub(crate) fn reserve(
        &mut self,
        assignment: Assignment,
        queue: u32,
        generation: u32,
        next_topic_id: &mut u32,
        effects: &mut Effects,
    ) -> Result<bool, Refusal> {
        let step = MoveStep {
            topic: assignment.config.name.clone(),
            uid: assignment.uid,
            queue,
            generation,
        };
        if queue >= assignment.config.queues || !assignment.open.is_empty() {
            return Err(Refusal::QueueOutOfRange);
        }
        if self.queues >= QUEUES_MAX {
            return Err(Refusal::LimitReached("queues"));
        }
        if self.get(&step.topic).is_none() {
            // Use a version one below the assignment's, so that the assignment itself still opens its queues. It must
            // not be lower, or an older copy of the metadata could mistake the topic for a deleted one.
            let unassigned = Assignment {
                version: assignment.version.saturating_sub(1),
                ..assignment
            };
            if let Reply::Refused(refusal) = self.assign(unassigned, next_topic_id, effects) {
                return Err(refusal);
            }
        }
        let topic = self.topic_for_step(&step)?;
        if queue as usize >= topic.queues.len() {
            return Err(Refusal::QueueOutOfRange);
        }
        let open_here = topic.queue(queue).map(|queue| queue.generation);
        if open_here == Some(generation) {
            return Ok(false);
        }
        // A queue that left has named its next generation, and may return only under a newer one.
        if open_here.is_some() || topic.newest_generation(queue) >= generation {
            return Err(Refusal::StaleGeneration);
        }
        let reserved = topic.intents.get(&queue).and_then(|intent| intent.reserved);
        match reserved {
            Some(reserved) if reserved > generation => return Err(Refusal::StaleGeneration),
            Some(reserved) if reserved == generation => return Ok(false),
            _ => {}
        }
        topic.update_intent(queue, effects, |intent| {
            intent.reserved = Some(generation);
            intent.copied = None;
        });
        // The requesting group has the queue open, so every intermediate segment was opened as well.
        let undelivered = topic.sealed_of(queue).filter(|sealed| !sealed.delivered);
        let undelivered: Vec<u32> = undelivered.map(|sealed| sealed.queue.generation).collect();
        for generation in undelivered {
            topic.mark_delivered(queue, generation, effects);
        }
        Ok(true)
    }

    /// Cancels a move in this Raft group, unless it is past the point of no return. Returns true if this group was the
    /// destination, in which case any state already received is stale.
    pub(crate) fn bar(&mut self, step: &MoveStep, effects: &mut Effects) -> Result<bool, Refusal> {
        let topic = self.topic_for_step(step)?;
        let opened = topic
            .queue(step.queue)
            .is_some_and(|queue| queue.generation >= step.generation);
        let sealed = topic
            .sealed_of(step.queue)
            .any(|sealed| sealed.next >= step.generation || sealed.queue.generation >= step.generation);
        let gone = topic.removed_successor(step.queue);
        if opened || sealed || gone.is_some_and(|gone| gone.generation >= step.generation) {
            return Err(Refusal::TooLate);
        }
        let mut was_reserved = false;
        topic.update_intent(step.queue, effects, |intent| {
            intent.barred = intent.barred.max(step.generation);
            if intent.reserved.is_some_and(|reserved| reserved <= step.generation) {
                intent.reserved = None;
                intent.copied = None;
                was_reserved = true;
            }
        });
        Ok(was_reserved)
    }

    /// Seals the open segment. The successor will be opened in Raft group `to`. `at_ms` is the proposer's clock.
    pub(crate) fn seal(
        &mut self,
        step: &MoveStep,
        to: u16,
        at_ms: i64,
        effects: &mut Effects,
    ) -> Result<Reply, Refusal> {
        let topic = self.topic_for_step(step)?;
        let sealed = topic.sealed_of(step.queue).next_back();
        if let Some(sealed) = sealed.filter(|sealed| (sealed.next, sealed.to) == (step.generation, to)) {
            return Ok(Reply::Sealed {
                end: sealed.queue.max_offset,
            });
        }
        let barred = topic.intents.get(&step.queue).map_or(0, |intent| intent.barred);
        let Some(open) = topic.queue(step.queue) else {
            return Err(topic.not_open_error(step.queue));
        };
        if step.generation <= open.generation.max(barred) {
            return Err(Refusal::StaleGeneration);
        }
        let open = topic.queues.get_mut(step.queue as usize);
        let Some(queue) = open.and_then(Option::take) else {
            return Err(Refusal::QueueOutOfRange);
        };
        let (generation, end) = (queue.generation, queue.max_offset);
        let sealed = SealedSegment {
            queue,
            next: step.generation,
            to,
            at_ms,
            delivered: false,
        };
        topic.sealed.insert((step.queue, generation), sealed);
        let id = QueueId::new(topic.id, step.queue).0;
        effects.delete(KeyBuilder::new(records::QUEUE).u64(id).finish());
        topic.record_segment(step.queue, generation, effects);
        effects.moved.push((topic.name.clone(), step.queue));
        Ok(Reply::Sealed { end })
    }

    /// Returns whether a part of a queue's state is the next of its copy. It is not if it is a duplicate, or if the segment
    /// was already opened.
    pub(crate) fn is_next_part(&mut self, part: &QueueStatePart) -> Result<bool, Refusal> {
        let QueueStatePart { step, after, .. } = part;
        let topic = self.topic_for_step(step)?;
        if topic.was_opened(step) {
            return Ok(false);
        }
        let received = topic.reserved(step)?.copied;
        if received.is_some_and(|received| received.copy == after.copy && received.parts > after.parts) {
            return Ok(false);
        }
        // Another leader started its own copy. A delayed part of the old copy is rejected, and its sender starts over.
        if after.parts > 0 && received != Some(*after) {
            return Err(Refusal::StateMissing);
        }
        Ok(true)
    }

    /// Records the receipt of a part of a queue's state. Returns `None` unless it is the next one. Returns true for the
    /// first part of a copy, in which case any state still held for the queue is stale.
    pub(crate) fn copy(&mut self, part: &QueueStatePart, effects: &mut Effects) -> Result<Option<bool>, Refusal> {
        if !self.is_next_part(part)? {
            return Ok(None);
        }
        let QueueStatePart { step, after, .. } = part;
        let topic = self.topic_for_step(step)?;
        topic.update_intent(step.queue, effects, |intent| {
            intent.copied = Some(CopyProgress {
                parts: after.parts + 1,
                ..*after
            });
        });
        Ok(Some(after.parts == 0))
    }

    /// Discards all copies in progress, because they may contain deleted data. Their senders start over.
    pub(crate) fn discard_copies(&mut self, effects: &mut Effects) {
        for topic in self.by_id.values_mut() {
            let copied = topic.intents.iter().filter(|(_, intent)| intent.copied.is_some());
            let copied: Vec<u32> = copied.map(|(number, _)| *number).collect();
            for number in copied {
                topic.update_intent(number, effects, |intent| intent.copied = None);
            }
        }
    }

    /// Opens a reserved segment. Returns true if it was not yet open, in which case the caller imports the rest of the
    /// state.
    pub(crate) fn open(&mut self, opening: &SegmentOpening, effects: &mut Effects) -> Result<bool, Refusal> {
        let SegmentOpening {
            step,
            start,
            state,
            copied,
        } = opening;
        let topic = self.topic_for_step(step)?;
        if topic.was_opened(step) {
            return Ok(false);
        }
        let intent = topic.reserved(step)?;
        if copied.is_some() && intent.copied != *copied {
            return Err(Refusal::StateMissing);
        }
        if !(state.gaps.end()..=START_MAX).contains(start) || step.queue as usize >= topic.queues.len() {
            return Err(Refusal::QueueOutOfRange);
        }
        topic.update_intent(step.queue, effects, |intent| {
            intent.reserved = None;
            intent.copied = None;
        });
        let open = OpenQueue {
            queue: step.queue,
            generation: step.generation,
            start: *start,
        };
        topic.queues[step.queue as usize] = Some(Segment {
            last_store_time: state.last_store_time,
            gaps: state.gaps.clone(),
            ..Segment::opened(&open)
        });
        topic.record_segment(step.queue, step.generation, effects);
        effects.moved.push((topic.name.clone(), step.queue));
        self.queues += 1;
        Ok(true)
    }

    /// Returns whether this Raft group still holds the queue's state for the segment of this step.
    pub(crate) fn keeps_state_for(&mut self, step: &MoveStep) -> Result<bool, Refusal> {
        let topic = self.topic_for_step(step)?;
        // The queue may have come back since.
        let is_here = topic.queue(step.queue).is_some() || topic.is_reserved(step.queue);
        let mut sealed = topic.sealed_of(step.queue);
        Ok(!is_here && sealed.any(|sealed| sealed.next == step.generation && !sealed.delivered))
    }

    /// Records that the successor segment is open.
    pub(crate) fn delivered(&mut self, step: &MoveStep, effects: &mut Effects) -> Result<Reply, Refusal> {
        let topic = self.topic_for_step(step)?;
        let generation = topic
            .sealed_of(step.queue)
            .find(|sealed| sealed.next == step.generation && !sealed.delivered)
            .map(|sealed| sealed.queue.generation);
        if let Some(generation) = generation {
            topic.mark_delivered(step.queue, generation, effects);
        }
        Ok(Reply::Done)
    }

    /// Removes the sealed segments before the step's generation, which the controller no longer lists.
    pub(crate) fn remove_segments_before(&mut self, step: &MoveStep, effects: &mut Effects) -> Result<Reply, Refusal> {
        let topic = self.topic_for_step(step)?;
        let id = QueueId::new(topic.id, step.queue).0;
        let old: Vec<u32> = topic
            .sealed_of(step.queue)
            .filter(|sealed| sealed.queue.generation < step.generation && sealed.delivered)
            .map(|sealed| sealed.queue.generation)
            .collect();
        let index = |offset: i64| {
            KeyBuilder::new(records::QUEUE_INDEX)
                .u64(id)
                .u64(offset as u64)
                .finish()
        };
        let mut forgotten = Vec::new();
        for generation in &old {
            if let Some(sealed) = topic.sealed.remove(&(step.queue, *generation)) {
                forgotten.push((*generation, sealed.queue.min_offset..sealed.queue.max_offset));
                effects.delete(sealed_key(id, *generation));
                effects.delete_range(index(sealed.queue.start), index(sealed.queue.max_offset));
                topic.update_intent(step.queue, effects, |intent| intent.gone = Some(sealed.successor()));
            }
        }
        self.queues -= old.len() as u64;
        for (generation, offsets) in forgotten {
            let queue = QueueId(id);
            self.remove_compacted_segment(SegmentId { queue, generation }, offsets.end, effects);
            self.remove_archived(SegmentId { queue, generation }, offsets, effects);
        }
        Ok(Reply::Done)
    }
}

#[cfg(test)]
#[path = "moves_test.rs"]
mod tests;
