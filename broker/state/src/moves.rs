//! Exports, imports and removes the state of a queue ([`QueueState`]) during a move. The segments themselves are
//! handled in `topics/moves.rs`.

use std::collections::BTreeSet;

use flotilla_controller::coordinator_slots;

use super::coordinator::moves::group_bytes;
use super::copied_pages::CopiedPopPages;
use super::effects::Effects;
use super::limits::GROUPS_FORGOTTEN_PER_COMMAND_MAX;
use super::queue_state::{
    QueueState, QueueStateDelta, RELAYED_BYTES, lock_bytes, offset_bytes, pop_bytes, reset_bytes,
};
use super::records::QueueId;
use super::reply::{Refusal, Reply};
use super::topics::moves::{MoveStep, QueueStatePart, SegmentOpening};
use super::topics::{Assignment, Topics};
use super::unique_keys::UniqueKeyEntry;
use crate::{ConsumerGroup, Gaps, State};

fn queue_id(topics: &Topics, topic: &str, queue: u32) -> Option<QueueId> {
    topics.id(topic).map(|id| QueueId::new(id, queue))
}

impl State {
    /// Collects the state of a queue from all tables, except the pages of waiting retries.
    pub fn state_of_queue(&self, topic: &str, queue: u32) -> QueueState {
        let id = queue_id(&self.topics, topic, queue);
        let consumers = self.consumers_of_queue(topic, queue);
        let offsets = self.consumer_offsets.of_queue(topic, queue);
        let mut offsets: Vec<_> = offsets.map(|(group, offset)| (group.to_owned(), offset)).collect();
        offsets.sort();
        let locks = self.locks.of_queue(topic, queue);
        let resets = self.resets.of_queue(topic, queue);
        let pops = self.pops.of_queue(topic, queue);
        QueueState {
            last_store_time: -1,
            gaps: Gaps::default(),
            offsets,
            locks: locks
                .map(|(group, lock)| (group.to_owned(), lock.client_id.clone(), lock.renewed_ms))
                .collect(),
            consumers: consumers
                .map(|(name, group)| (name.to_owned(), group.clone()))
                .collect(),
            relayed: id.map_or_else(Vec::new, |id| self.relayed.of_queue(id).collect()),
            resets: resets.map(|(group, reset)| (group.to_owned(), reset)).collect(),
            pops: pops
                .map(|(group, popped)| (group.to_owned(), popped.without_pages()))
                .collect(),
            unique_keys: id.map_or_else(Vec::new, |id| self.unique_keys.of_queue(id).collect()),
        }
    }

    /// Builds the command that opens the successor of a sealed segment. Returns `None` if there is no such segment or
    /// its successor is known to be open.
    pub fn opening(&self, step: &MoveStep) -> Option<SegmentOpening> {
        let topic = self.topics.get(&step.topic).filter(|topic| topic.uid == step.uid)?;
        let mut sealed = topic.sealed_of(step.queue);
        let sealed = sealed.find(|sealed| sealed.next == step.generation && !sealed.delivered)?;
        Some(SegmentOpening {
            step: step.clone(),
            start: sealed.queue.max_offset,
            state: QueueState {
                last_store_time: sealed.queue.last_store_time,
                gaps: sealed.queue.gaps.clone(),
                ..self.state_of_queue(&step.topic, step.queue)
            },
            copied: None,
        })
    }

    /// Returns a consumer group's offsets in the queues that are open here, as (topic, queue, offset).
    pub fn consumer_offsets_of(&self, group: &str) -> impl Iterator<Item = (&str, u32, i64)> {
        let offsets = self.consumer_offsets.of_group(group);
        offsets.filter(|(topic, queue, _)| self.topics.queue(topic, *queue).is_some())
    }

    /// Estimates the encoded size of a queue's state.
    pub fn bytes_of_queue(&self, topic: &str, queue: u32) -> usize {
        let offsets = self.consumer_offsets.of_queue(topic, queue);
        let offsets: usize = offsets.map(|(group, _)| offset_bytes(group)).sum();
        let locks = self.locks.of_queue(topic, queue);
        let locks: usize = locks.map(|(group, lock)| lock_bytes(group, &lock.client_id)).sum();
        let consumers = self.consumers_of_queue(topic, queue);
        let consumers: usize = consumers.map(|(name, group)| group_bytes(name, group)).sum();
        let by_id = queue_id(&self.topics, topic, queue).map_or(0, |id| {
            RELAYED_BYTES * self.relayed.of_queue(id).count()
                + UniqueKeyEntry::ENCODED_BYTES * self.unique_keys.of_queue(id).len()
        });
        let resets = self.resets.of_queue(topic, queue);
        let resets: usize = resets.map(|(group, _)| reset_bytes(group)).sum();
        let pops = self.pops.of_queue(topic, queue);
        let pops: usize = pops.map(|(group, popped)| pop_bytes(group, popped)).sum();
        offsets + locks + consumers + resets + pops + by_id
    }

    fn consumers_of_queue(&self, topic: &str, queue: u32) -> impl Iterator<Item = (&str, &ConsumerGroup)> {
        let is_slot = topic == coordinator_slots::TOPIC;
        let consumers = is_slot.then(|| self.coordinator.of_slot(queue));
        consumers.into_iter().flatten()
    }

    pub(super) fn reserve(&mut self, topic: Assignment, queue: u32, generation: u32, effects: &mut Effects) -> Reply {
        let name = topic.config.name.clone();
        let mut is_new = false;
        let reply = self.with_topic_ids(effects, |topics, ids, effects| {
            match topics.reserve(topic, queue, generation, ids, effects) {
                Ok(reserved) => {
                    is_new = reserved;
                    Reply::Done
                }
                Err(refusal) => Reply::Refused(refusal),
            }
        });
        if is_new {
            self.remove_queue_state(&name, queue, usize::MAX, effects);
        }
        reply
    }

    pub(super) fn bar(&mut self, step: &MoveStep, effects: &mut Effects) -> Result<Reply, Refusal> {
        if self.topics.bar(step, effects)? {
            self.remove_queue_state(&step.topic, step.queue, usize::MAX, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn copy(
        &mut self,
        part: &QueueStatePart,
        log_index: u64,
        effects: &mut Effects,
    ) -> Result<Reply, Refusal> {
        let (topic, queue) = (part.step.topic.as_str(), part.step.queue);
        if let Some(is_first) = self.topics.copy(part, effects)? {
            if is_first {
                self.remove_queue_state(topic, queue, usize::MAX, effects);
            }
            self.import(topic, queue, &part.changes, log_index, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn copy_pop_pages(&mut self, copied: &CopiedPopPages, effects: &mut Effects) -> Result<Reply, Refusal> {
        let part = QueueStatePart {
            step: copied.step.clone(),
            after: copied.after,
            changes: QueueStateDelta::default(),
        };
        if self.topics.is_next_part(&part)? {
            if part.after.parts == 0 || !self.pops.accepts_pages(&copied.scope(), &copied.pages) {
                return Err(Refusal::StateMissing);
            }
            self.topics.copy(&part, effects)?;
            self.pops.import_pages(&copied.scope(), &copied.pages, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn open(
        &mut self,
        opening: SegmentOpening,
        log_index: u64,
        effects: &mut Effects,
    ) -> Result<Reply, Refusal> {
        if self.topics.open(&opening, effects)? && opening.copied.is_none() {
            let (topic, queue) = (opening.step.topic.as_str(), opening.step.queue);
            // Remove any leftovers of a cancelled copy.
            self.remove_queue_state(topic, queue, usize::MAX, effects);
            let whole = QueueStateDelta::all(opening.state);
            self.import(topic, queue, &whole, log_index, effects);
        }
        Ok(Reply::Done)
    }

    /// Records that the successor segment is open, and removes the queue's state from this Raft group. Removes a
    /// bounded amount per command, so that other commands are not delayed.
    pub(super) fn delivered(&mut self, step: &MoveStep, effects: &mut Effects) -> Result<Reply, Refusal> {
        let (topic, queue) = (step.topic.as_str(), step.queue);
        let keeps = self.topics.keeps_state_for(step)?;
        if keeps && !self.remove_queue_state(topic, queue, GROUPS_FORGOTTEN_PER_COMMAND_MAX, effects) {
            return Ok(Reply::Unfinished);
        }
        self.topics.delivered(step, effects)
    }

    /// Imports changes to the state of an arriving queue.
    fn import(&mut self, topic: &str, queue: u32, changes: &QueueStateDelta, log_index: u64, effects: &mut Effects) {
        let state = &changes.state;
        for group in &changes.gone {
            self.remove_group_state(group, topic, queue, effects);
        }
        self.consumer_offsets.import(topic, queue, &state.offsets, effects);
        self.locks.import(topic, queue, &state.locks, log_index, effects);
        self.resets.import(topic, queue, &state.resets, effects);
        self.pops.import(topic, queue, &state.pops, effects);
        if let Some(id) = queue_id(&self.topics, topic, queue) {
            self.relayed.import(id, &state.relayed, effects);
            self.unique_keys.remove_before(id, changes.keys_from, effects);
            self.unique_keys.import(id, &state.unique_keys, effects);
        }
        if topic == coordinator_slots::TOPIC {
            self.coordinator.import(&state.consumers, effects);
        }
    }

    /// Removes the state of a queue for at most `groups_max` consumer groups. Returns true if nothing is left.
    pub(super) fn remove_queue_state(
        &mut self,
        topic: &str,
        queue: u32,
        groups_max: usize,
        effects: &mut Effects,
    ) -> bool {
        let names = {
            let offsets = self.consumer_offsets.of_queue(topic, queue).map(|(group, _)| group);
            let locks = self.locks.of_queue(topic, queue).map(|(group, _)| group);
            let resets = self.resets.of_queue(topic, queue).map(|(group, _)| group);
            let pops = self.pops.of_queue(topic, queue).map(|(group, _)| group);
            let consumers = self.consumers_of_queue(topic, queue).map(|(name, _)| name);
            let mut names = BTreeSet::new();
            for name in offsets.chain(locks).chain(resets).chain(pops).chain(consumers) {
                names.insert(name.to_owned());
                if names.len() > groups_max {
                    break;
                }
            }
            names
        };
        for group in names.iter().take(groups_max) {
            self.remove_group_state(group, topic, queue, effects);
        }
        if names.len() > groups_max {
            return false;
        }
        if let Some(id) = queue_id(&self.topics, topic, queue) {
            self.relayed.remove_queue(id, effects);
            self.unique_keys.remove_queue(id, effects);
        }
        true
    }

    fn remove_group_state(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        self.consumer_offsets.remove(group, topic, queue, effects);
        self.locks.remove(group, topic, queue, effects);
        self.resets.remove(group, topic, queue, effects);
        self.pops.remove(group, topic, queue, effects);
        if topic == coordinator_slots::TOPIC && coordinator_slots::slot(group) == queue {
            self.coordinator.remove_moved(group, effects);
        }
    }
}
