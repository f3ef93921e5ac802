//! Computes the commands that bring a recovered Raft group's queues in line with the metadata. Does no I/O.
//!
//! The survivor may lack any of the last commands of its group: a topic's assignment, a reservation, an opening or a
//! seal. The controllers publish a segment only after its Raft group has opened it, so the metadata's segments are all
//! real, and the missing commands follow from them. The result is empty once nothing is missing.

use std::cmp::Reverse;

use flotilla_cluster_view::topic_changes::settings_of;
use flotilla_controller::metadata::{Metadata, Segment, Topic};
use flotilla_controller::state::Command as ControllerCommand;
use flotilla_state::topics::moves::MoveIntent;
use flotilla_state::{Command, KnownEnd, MoveStep, OffsetSkip, QueueState, SegmentOpening, State};

use crate::queue_moves::STATE_BYTES_PER_COMMAND_MAX;

/// A Raft group that is being recovered, and one topic of the metadata.
pub(super) struct TopicRepair<'a> {
    pub metadata: &'a Metadata,
    pub topic: &'a Topic,
    pub raft_group: u16,
    pub state: &'a State,
    pub now_ms: i64,
}

impl TopicRepair<'_> {
    /// Returns the commands that the Raft group lacks, in order.
    pub fn commands(&self) -> Vec<Command> {
        let (topic, mut commands) = (self.topic, Vec::new());
        for (segments, queue) in topic.queues.iter().zip(0..) {
            self.repair_queue(queue, segments, &mut commands);
        }
        let moves = self.metadata.moves.values();
        let incoming = moves.filter(|known| known.is_in_flight() && known.to == self.raft_group);
        for known in incoming.filter(|known| known.topic_id == topic.id) {
            let intent = self.intent(known.queue);
            let newest = self.newest_opened(known.queue).max(intent.barred);
            if newest < known.generation && intent.reserved != Some(known.generation) {
                commands.push(self.reserve(known.queue, known.generation));
            }
        }
        if commands.is_empty() {
            return commands;
        }
        let replaced = self.state.topics.get(&topic.config.name);
        let replaced = replaced.filter(|local| local.uid != topic.id);
        let delete = replaced.map(|local| Command::DeleteTopic {
            topic: topic.config.name.clone(),
            uid: local.uid,
        });
        let assign = Command::AssignTopic(settings_of(topic));
        delete.into_iter().chain([assign]).chain(commands).collect()
    }

    /// Returns the commands for the controllers that continue the queues which are sealed here for a move that was
    /// cancelled. A deposed leader's uncommitted seal has this effect once its log is forced.
    pub fn reopenings(&self) -> Vec<ControllerCommand> {
        let sealed = self.local().into_iter().flat_map(|local| &local.sealed);
        let stranded = sealed.filter(|((queue, generation), _)| {
            let open = self.topic.open_segment(*queue);
            open.is_some_and(|open| open.generation == *generation)
        });
        let reopenings = stranded.map(|((queue, generation), sealed)| ControllerCommand::ReopenQueue {
            topic: self.topic.config.name.clone(),
            topic_id: self.topic.id,
            queue: *queue,
            generation: *generation,
            end_offset: sealed.queue.max_offset,
        });
        reopenings.collect()
    }

    /// Returns the commands for other Raft groups whose open segment starts before the local one ends, each with its
    /// group. Forcing a log can commit messages behind the real seal, and the queue must not return at such an offset.
    pub fn overlaps(&self) -> Vec<(u16, Command)> {
        let sealed = self.local().into_iter().flat_map(|local| &local.sealed);
        let overlaps = sealed.filter_map(|((queue, _), sealed)| {
            let (open, end) = (self.topic.open_segment(*queue)?, sealed.queue.max_offset);
            (open.group != self.raft_group && open.start < end).then(|| (open.group, self.skip_to(*queue, end)))
        });
        overlaps.collect()
    }

    /// Returns the compacted queues whose first listed segment has copied the keys of earlier ones, and lacks them here.
    /// Each comes with that segment, which starts where it does here, or else at `i64::MAX`.
    pub fn lacking_keys(&self) -> Vec<(u32, Segment)> {
        let queues = self
            .topic
            .queues
            .iter()
            .zip(0..)
            .filter(|_| self.topic.config.is_compacted());
        let lacking = queues.filter_map(|(segments, queue)| {
            let first = segments
                .first()
                .filter(|first| first.group == self.raft_group && first.start == 0)?;
            let local = self.local().and_then(|local| local.segment(queue, first.generation));
            let start = local.map_or(i64::MAX, |local| local.start);
            (start > 0).then_some((queue, Segment { start, ..*first }))
        });
        lacking.collect()
    }

    fn repair_queue(&self, queue: u32, segments: &[Segment], commands: &mut Vec<Command>) {
        let local = self.local();
        let last_sealed = local.and_then(|local| local.sealed_of(queue).next_back());
        let published = segments.last().map_or(0, |open| open.generation);
        if let Some(sealed) = last_sealed.filter(|sealed| !sealed.delivered && sealed.next <= published) {
            commands.push(Command::Delivered(self.step(queue, sealed.next)));
        }
        let open_here = local.and_then(|local| local.queue(queue));
        let newest = open_here.or(last_sealed.map(|sealed| &sealed.queue));
        let (mut is_open, mut end) = (open_here.is_some(), newest.map_or(0, |newest| newest.max_offset));
        let opened = self.newest_opened(queue);
        for segment in segments.iter().filter(|segment| segment.generation > opened) {
            // The survivor's log may end with messages that were never committed, so its segment may end too late.
            end = end.max(segment.start);
            if is_open {
                self.seal(queue, segment, commands);
            }
            is_open = segment.group == self.raft_group;
            if is_open {
                commands.push(self.reserve(queue, segment.generation));
                commands.push(Command::Open(SegmentOpening {
                    step: self.step(queue, segment.generation),
                    start: end,
                    state: QueueState {
                        gaps: newest.map(|newest| newest.gaps.clone()).unwrap_or_default(),
                        ..self.remaining_state(queue)
                    },
                    copied: None,
                }));
            }
        }
    }

    /// Seals the open segment where `next` starts. The offsets of the lost messages become a gap.
    fn seal(&self, queue: u32, next: &Segment, commands: &mut Vec<Command>) {
        // If the next segment is here too, the queue was elsewhere in between, under a generation that the metadata has
        // dropped with its empty segment. A group never opens the generation that its own seal names.
        let generation = next.generation - u32::from(next.group == self.raft_group);
        // The survivor may also have an uncommitted cancellation of the move.
        let step = self.step(queue, generation.max(self.intent(queue).barred + 1));
        commands.extend([
            self.skip_to(queue, next.start),
            Command::Seal {
                step: step.clone(),
                to: next.group,
                now_ms: self.now_ms,
            },
            Command::Delivered(step),
        ]);
    }

    /// Returns what the Raft group still has of a queue's consumer offsets and other state, if it fits in a command.
    fn remaining_state(&self, queue: u32) -> QueueState {
        let name = &self.topic.config.name;
        match self.local().is_some() && self.state.bytes_of_queue(name, queue) <= STATE_BYTES_PER_COMMAND_MAX {
            true => {
                // The pages of waiting retries do not fit, so their consumer groups resume at their consumer offsets.
                let (mut state, paged) = (
                    self.state.state_of_queue(name, queue),
                    self.state.pops.pages_of_queue(name, queue),
                );
                // A move copies the pages last, so any group in an unfinished copy may lack them.
                let is_complete = self.intent(queue).reserved.is_none();
                state
                    .pops
                    .retain(|(group, _)| is_complete && paged.iter().all(|(other, _)| other != group));
                state
            }
            false => QueueState {
                last_store_time: -1,
                ..QueueState::default()
            },
        }
    }

    fn local(&self) -> Option<&flotilla_state::Topic> {
        let local = self.state.topics.get(&self.topic.config.name);
        local.filter(|local| local.uid == self.topic.id)
    }

    /// Returns the newest generation of a queue that the Raft group has, or 0 if it has none.
    fn newest_opened(&self, queue: u32) -> u32 {
        let newest = self.local().and_then(|local| {
            let sealed = local.sealed_of(queue).next_back();
            local.queue(queue).or(sealed.map(|sealed| &sealed.queue))
        });
        newest.map_or(0, |segment| segment.generation)
    }

    fn intent(&self, queue: u32) -> MoveIntent {
        let intent = self.local().and_then(|local| local.intents.get(&queue));
        intent.copied().unwrap_or_default()
    }

    fn skip_to(&self, queue: u32, offset: i64) -> Command {
        let end = KnownEnd {
            topic: self.topic.config.name.clone(),
            uid: self.topic.id,
            queue,
            offset,
        };
        Command::SkipOffsets(OffsetSkip {
            ends: vec![end],
            ..OffsetSkip::default()
        })
    }

    fn reserve(&self, queue: u32, generation: u32) -> Command {
        Command::Reserve {
            topic: settings_of(self.topic),
            queue,
            generation,
        }
    }

    fn step(&self, queue: u32, generation: u32) -> MoveStep {
        MoveStep {
            topic: self.topic.config.name.clone(),
            uid: self.topic.id,
            queue,
            generation,
        }
    }
}

/// Chooses, among the segments that Raft groups still hold, those to list before `first`, which [`TopicRepair::lacking_keys`]
/// has returned. They are oldest first, and the last one ends where `first` must start.
pub(super) fn earlier_segments(first: Segment, mut held: Vec<Segment>) -> Vec<Segment> {
    held.retain(|segment| segment.generation < first.generation);
    held.sort_by_key(|segment| Reverse(segment.generation));
    // A survivor may have uncommitted messages behind the real end of its segment, and no segment may be empty.
    let mut limit = first.start.min(first.end.map_or(i64::MAX, |end| end - 1));
    let mut earlier = Vec::new();
    for segment in held {
        let end = match earlier.is_empty() && first.start == i64::MAX {
            true => segment.end.unwrap_or_default().min(limit),
            false => limit,
        };
        if segment.start < end {
            earlier.insert(
                0,
                Segment {
                    end: Some(end),
                    ..segment
                },
            );
            limit = segment.start;
        }
    }
    earlier
}

#[cfg(test)]
#[path = "segments_test.rs"]
mod tests;
