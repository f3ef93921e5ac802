//! Applies the commands that move queues between Raft groups and drain groups.
//!
//! Invariants: a queue has at most one running move, which starts at its open segment. The segments of a queue are
//! contiguous; their generations increase and are never reused.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::limits::{MOVES_ENDED_KEPT_MAX, MOVES_IN_FLIGHT_MAX, MOVES_PER_COMMAND_MAX};
use super::{ChangeSet, Refusal, Reply, State};
use crate::metadata::{Change, Metadata, Segment, Topic};
use crate::queue_move::{MoveOutcome, MoveRequest, MoveState, QueueMove};

/// Checks that another Raft group can take over the queues of this one.
pub fn check_drain(metadata: &Metadata, number: u16) -> Result<(), Refusal> {
    let mut others = metadata.groups.iter().filter(|(other, _)| **other != number);
    match others.any(|(_, group)| !group.draining) {
        true => Ok(()),
        false => Err(Refusal::LastGroup),
    }
}

impl State {
    pub(super) fn start_moves(
        &mut self,
        requests: Vec<MoveRequest>,
        reason: &str,
        now_ms: i64,
        changes: &mut ChangeSet,
    ) -> Result<Reply, Refusal> {
        self.check_moves(&requests)?;
        let mut counters = self.counters.clone();
        let mut moves = Vec::with_capacity(requests.len());
        for request in requests {
            let (topic, open) = self.open_segment(&request)?;
            let generation = counters
                .next_generation()
                .ok_or_else(|| Refusal::limit("segment generations"))?;
            let queue_move = QueueMove {
                topic_id: topic.id,
                topic: request.topic,
                queue: request.queue,
                from: open.group,
                to: request.to,
                generation,
                state: MoveState::Preparing,
                reason: reason.to_owned(),
                started_ms: now_ms,
                ended_ms: None,
                end_offset: None,
                writer_pause_ms: None,
                bytes_copied: 0,
            };
            moves.push((counters.next_move(), queue_move));
        }
        self.counters = counters;
        let ids = moves.iter().map(|(id, _)| *id).collect();
        for (id, queue_move) in moves {
            self.set_move(id, Some(queue_move), changes);
        }
        let epoch = self.metadata.epoch;
        Ok(Reply::Moves { ids, epoch })
    }

    fn check_moves(&self, requests: &[MoveRequest]) -> Result<(), Refusal> {
        if requests.len() > MOVES_PER_COMMAND_MAX {
            return Err(Refusal::limit("moves per command"));
        }
        if self.moves.in_flight() + requests.len() > MOVES_IN_FLIGHT_MAX {
            return Err(Refusal::limit("moves in flight"));
        }
        let mut seen = BTreeSet::new();
        for request in requests {
            let (topic, open) = self.open_segment(request)?;
            let target = self.metadata.groups.get(&request.to).ok_or(Refusal::GroupNotExist)?;
            let known = self.moves.of_queue(topic.id, request.queue);
            if known.is_some() || !seen.insert((topic.id, request.queue)) {
                return Err(Refusal::MoveUnderWay);
            }
            if open.group == request.to {
                return Err(Refusal::SameGroup);
            }
            if topic.is_copying_keys(request.queue) {
                return Err(Refusal::CopyingKeys);
            }
            if !topic.may_be_in(request.queue, request.to) {
                return Err(Refusal::PinnedElsewhere);
            }
            if target.draining {
                return Err(Refusal::GroupDraining);
            }
            let is_recovering = |group| self.metadata.recovery_of(group).is_some();
            if is_recovering(open.group) || is_recovering(request.to) {
                return Err(Refusal::GroupRecovering);
            }
        }
        Ok(())
    }

    fn open_segment(&self, request: &MoveRequest) -> Result<(&Topic, &Segment), Refusal> {
        let topic = self.metadata.topics.get(&request.topic).ok_or(Refusal::TopicNotExist)?;
        let open = topic.open_segment(request.queue).ok_or(Refusal::QueueNotExist)?;
        Ok((topic, open))
    }

    pub(super) fn end_move(
        &mut self,
        id: u64,
        outcome: MoveOutcome,
        now_ms: i64,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.moves.get(&id).ok_or(Refusal::MoveNotExist)?;
        match (present.state, &outcome) {
            (MoveState::Preparing, _) | (MoveState::Cancelled, MoveOutcome::Cancelled { .. }) => {}
            // A repeated report may have different measurements. Keep the logged ones.
            (MoveState::Done, MoveOutcome::Opened { end_offset, .. }) if present.end_offset == Some(*end_offset) => {}
            _ => return Err(Refusal::MoveEnded),
        }
        if !present.is_in_flight() {
            return Ok(());
        }
        let mut ended = present.clone();
        ended.ended_ms = Some(now_ms);
        match outcome {
            MoveOutcome::Opened {
                end_offset,
                writer_pause_ms,
                bytes_copied,
            } => {
                let next = Segment {
                    generation: ended.generation,
                    group: ended.to,
                    start: end_offset,
                    end: None,
                };
                self.open_next_segment((&ended.topic, ended.topic_id, ended.queue), next, changes)?;
                ended.state = MoveState::Done;
                ended.end_offset = Some(end_offset);
                ended.writer_pause_ms = writer_pause_ms;
                ended.bytes_copied = bytes_copied;
            }
            MoveOutcome::Cancelled { reason } => {
                ended.state = MoveState::Cancelled;
                ended.reason = reason;
            }
        }
        self.set_move(id, Some(ended), changes);
        while let Some(first) = self.moves.first_ended_beyond(MOVES_ENDED_KEPT_MAX, id) {
            self.set_move(first, None, changes);
        }
        Ok(())
    }

    /// Ends the open segment of a queue, given by topic name, topic id and number, where `next` starts.
    pub(super) fn open_next_segment(
        &mut self,
        (name, topic_id, queue): (&str, u64, u32),
        next: Segment,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let end_offset = next.start;
        let present = self.metadata.topics.get(name).filter(|topic| topic.id == topic_id);
        let present = present.ok_or(Refusal::TopicNotExist)?.clone();
        let mut topic = Topic::clone(&present);
        let segments = topic.queues.get_mut(queue as usize);
        let segments = segments.ok_or(Refusal::QueueNotExist)?;
        match segments.last_mut() {
            // Drop an empty segment instead of sealing it.
            Some(open) if open.start == end_offset => drop(segments.pop()),
            Some(open) if open.start < end_offset => open.end = Some(end_offset),
            _ => return Err(Refusal::Malformed),
        }
        segments.push(next);
        self.replace_topic(&present, topic, changes);
        Ok(())
    }

    pub(super) fn drop_segment(
        &mut self,
        name: &str,
        topic_id: u64,
        queue: u32,
        generation: u32,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.topics.get(name).filter(|topic| topic.id == topic_id);
        let present = present.ok_or(Refusal::TopicNotExist)?.clone();
        let segments = present.queues.get(queue as usize).ok_or(Refusal::QueueNotExist)?;
        if segments.first().is_some_and(|first| first.generation > generation) {
            // Already dropped.
            return Ok(());
        }
        // The next segment of a compacted queue has copied all earlier ones, and replaces them at once.
        let is_compacted = present.config.is_compacted();
        let is_named = |segment: &Segment| segment.generation == generation && segment.end.is_some();
        let last = segments.iter().position(is_named);
        let last = last.filter(|last| *last == 0 || is_compacted);
        let last = last.ok_or(Refusal::SegmentNotDropped)?;
        let mut topic = Topic::clone(&present);
        let segments = &mut topic.queues[queue as usize];
        segments.drain(..=last);
        if let Some(next) = segments.first_mut().filter(|_| is_compacted) {
            next.start = 0;
        }
        self.replace_topic(&present, topic, changes);
        Ok(())
    }

    /// Undoes [`Self::drop_segment`] for a compacted queue.
    pub(super) fn relist_segments(
        &mut self,
        (name, topic_id, queue): (&str, u64, u32),
        generation: u32,
        mut earlier: Vec<Segment>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.topics.get(name).filter(|topic| topic.id == topic_id);
        let present = present.ok_or(Refusal::TopicNotExist)?.clone();
        let mut topic = Topic::clone(&present);
        let segments = topic.queues.get_mut(queue as usize).ok_or(Refusal::QueueNotExist)?;
        let Some(first) = segments.first_mut().filter(|first| first.generation == generation) else {
            // Already done.
            return Ok(());
        };
        first.start = earlier.last().and_then(|last| last.end).ok_or(Refusal::Malformed)?;
        earlier.append(segments);
        let has_groups = earlier
            .iter()
            .all(|segment| self.metadata.groups.contains_key(&segment.group));
        let is_ordered = earlier.windows(2).all(|pair| pair[0].precedes(&pair[1]));
        if !(present.config.is_compacted() && has_groups && is_ordered) {
            return Err(Refusal::Malformed);
        }
        *segments = earlier;
        self.replace_topic(&present, topic, changes);
        Ok(())
    }

    pub(super) fn pin_queue(
        &mut self,
        name: &str,
        queue: u32,
        mut groups: Vec<u16>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.topic(name).ok_or(Refusal::TopicNotExist)?.clone();
        if present.open_segment(queue).is_none() {
            return Err(Refusal::QueueNotExist);
        }
        self.check_pins(&groups)?;
        groups.sort_unstable();
        groups.dedup();
        let mut topic = Topic::clone(&present);
        match groups.is_empty() {
            true => drop(topic.pinned_queues.remove(&queue)),
            false => drop(topic.pinned_queues.insert(queue, groups)),
        }
        if topic != *present {
            self.replace_topic(&present, topic, changes);
        }
        Ok(())
    }

    /// Checks that the Raft groups to pin to exist and are not ending.
    pub(super) fn check_pins(&self, groups: &[u16]) -> Result<(), Refusal> {
        for number in groups {
            let group = self.metadata.groups.get(number).ok_or(Refusal::GroupNotExist)?;
            if group.ending {
                return Err(Refusal::GroupEnding);
            }
        }
        Ok(())
    }

    fn replace_topic(&mut self, present: &Topic, mut topic: Topic, changes: &mut ChangeSet) {
        topic.epoch = changes.log_index;
        self.queues.remove(present);
        self.queues.add(&topic);
        self.change(Change::Topic(topic.config.name.clone(), Some(Arc::new(topic))), changes);
    }

    pub(super) fn set_draining(&mut self, number: u16, draining: bool, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let groups = &self.metadata.groups;
        let group = groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        if group.draining == draining {
            return Ok(());
        }
        if draining {
            check_drain(&self.metadata, number)?;
        }
        let mut group = group.clone();
        group.draining = draining;
        // Reopening a group also cancels its removal.
        group.ending &= draining;
        self.change(Change::Group(number, Some(group)), changes);
        Ok(())
    }

    /// Removes an ending, empty Raft group. The proposer has verified that it has no waiting messages.
    pub(super) fn end_group(&mut self, number: u16, creation: u64, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let metadata = &self.metadata;
        let Some(group) = metadata.groups.get(&number).filter(|group| group.creation == creation) else {
            // Already ended.
            return Ok(());
        };
        let mut moves = metadata.moves.values().filter(|known| known.is_in_flight());
        if !group.ending || metadata.has_segments(number) || moves.any(|known| known.to == number) {
            return Err(Refusal::GroupInUse);
        }
        self.change(Change::Group(number, None), changes);
        Ok(())
    }

    /// Cancels the moves of a topic that is being deleted. Their end time is set to their start time, because the
    /// command has no timestamp.
    pub(super) fn cancel_moves_of(&mut self, topic_id: u64, changes: &mut ChangeSet) {
        for id in self.moves.of_topic(topic_id) {
            let mut cancelled = self.metadata.moves[&id].clone();
            cancelled.state = MoveState::Cancelled;
            cancelled.reason = "the topic was deleted".to_owned();
            cancelled.ended_ms = Some(cancelled.started_ms);
            self.set_move(id, Some(cancelled), changes);
            while let Some(first) = self.moves.first_ended_beyond(MOVES_ENDED_KEPT_MAX, id) {
                self.set_move(first, None, changes);
            }
        }
    }

    fn set_move(&mut self, id: u64, queue_move: Option<QueueMove>, changes: &mut ChangeSet) {
        if let Some(present) = self.metadata.moves.get(&id) {
            self.moves.remove(id, present);
        }
        if let Some(queue_move) = &queue_move {
            self.moves.add(id, queue_move);
        }
        self.change(Change::Move(id, queue_move), changes);
    }
}
