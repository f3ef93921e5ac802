//! The steps of a move in the tables beside the topics: the state of a queue ([`QueueState`]) is read, taken in and forgotten.

use std::collections::BTreeSet;

use flotilla_controller::coordinator_slots;

use super::coordinator::moves::group_bytes;
use super::effects::Effects;
use super::limits::GROUPS_FORGOTTEN_PER_COMMAND_MAX;
use super::queue_state::{Changes, QueueState, RELAYED_BYTES, lock_bytes, offset_bytes, pop_bytes, reset_bytes};
use super::records::QueueId;
use super::reply::{Refusal, Reply};
use super::topics::moves::{Opening, Part, Step};
use super::topics::{Assignment, Topics};
use super::unique_keys::KnownKey;
use super::{ConsumerGroup, State};

fn queue_id(topics: &Topics, topic: &str, queue: u32) -> Option<QueueId> {
    topics.id(topic).map(|id| QueueId::new(id, queue))
}

impl State {
    /// The state of a queue as the tables here have it.
    pub fn state_of_queue(&self, topic: &str, queue: u32) -> QueueState {
        let id = queue_id(&self.topics, topic, queue);
        let consumers = self.consumers_of_queue(topic, queue);
        let offsets = self.consumer_offsets.of_queue(topic, queue);
        let locks = self.locks.of_queue(topic, queue);
        let resets = self.resets.of_queue(topic, queue);
        let pops = self.pops.of_queue(topic, queue);
        QueueState {
            last_store_time: -1,
            offsets: offsets.map(|(group, offset)| (group.to_owned(), offset)).collect(),
            locks: locks
                .map(|(group, lock)| (group.to_owned(), lock.client_id.clone(), lock.renewed_ms))
                .collect(),
            consumers: consumers
                .map(|(name, group)| (name.to_owned(), group.clone()))
                .collect(),
            relayed: id.map_or_else(Vec::new, |id| self.relayed.of(id).collect()),
            resets: resets.map(|(group, reset)| (group.to_owned(), reset)).collect(),
            pops: pops.map(|(group, popped)| (group.to_owned(), popped.clone())).collect(),
            unique_keys: id.map_or_else(Vec::new, |id| self.unique_keys.of(id).collect()),
        }
    }

    /// The command that opens the segment after a sealed one. `None` if there is none, or it is known to be open.
    pub fn opening(&self, step: &Step) -> Option<Opening> {
        let topic = self.topics.get(&step.topic).filter(|topic| topic.uid == step.uid)?;
        let mut sealed = topic.sealed_of(step.queue);
        let sealed = sealed.find(|sealed| sealed.next == step.generation && !sealed.delivered)?;
        Some(Opening {
            step: step.clone(),
            start: sealed.queue.max_offset,
            state: QueueState {
                last_store_time: sealed.queue.last_store_time,
                ..self.state_of_queue(&step.topic, step.queue)
            },
            copied: None,
        })
    }

    /// All offsets of a consumer group in queues that are open here: topic, queue, offset.
    pub fn consumer_offsets_of(&self, group: &str) -> impl Iterator<Item = (&str, u32, i64)> {
        let offsets = self.consumer_offsets.of_group(group);
        offsets.filter(|(topic, queue, _)| self.topics.queue(topic, *queue).is_some())
    }

    /// About how many bytes the state of a queue has in commands.
    pub fn bytes_of_queue(&self, topic: &str, queue: u32) -> usize {
        let offsets = self.consumer_offsets.of_queue(topic, queue);
        let offsets: usize = offsets.map(|(group, _)| offset_bytes(group)).sum();
        let locks = self.locks.of_queue(topic, queue);
        let locks: usize = locks.map(|(group, lock)| lock_bytes(group, &lock.client_id)).sum();
        let consumers = self.consumers_of_queue(topic, queue);
        let consumers: usize = consumers.map(|(name, group)| group_bytes(name, group)).sum();
        let by_id = queue_id(&self.topics, topic, queue).map_or(0, |id| {
            RELAYED_BYTES * self.relayed.of(id).count() + KnownKey::ENCODED_BYTES * self.unique_keys.of(id).len()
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
            self.forget_queue_state((&name, queue), usize::MAX, effects);
        }
        reply
    }

    pub(super) fn bar(&mut self, step: &Step, effects: &mut Effects) -> Result<Reply, Refusal> {
        if self.topics.bar(step, effects)? {
            self.forget_queue_state((&step.topic, step.queue), usize::MAX, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn copy(&mut self, part: &Part, log_index: u64, effects: &mut Effects) -> Result<Reply, Refusal> {
        let place = (part.step.topic.as_str(), part.step.queue);
        if let Some(is_first) = self.topics.copy(part, effects)? {
            if is_first {
                self.forget_queue_state(place, usize::MAX, effects);
            }
            self.take_in(place, &part.changes, log_index, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn open(&mut self, opening: Opening, log_index: u64, effects: &mut Effects) -> Result<Reply, Refusal> {
        if self.topics.open(&opening, effects)? && opening.copied.is_none() {
            let place = (opening.step.topic.as_str(), opening.step.queue);
            // Removes what a cancelled copy may have left.
            self.forget_queue_state(place, usize::MAX, effects);
            let whole = Changes::all(opening.state);
            self.take_in(place, &whole, log_index, effects);
        }
        Ok(Reply::Done)
    }

    /// Notes that the next segment is open, so that this group no longer needs the state of the queue. Forgets a
    /// limited part of it at a time, so that others do not wait.
    pub(super) fn delivered(&mut self, step: &Step, effects: &mut Effects) -> Result<Reply, Refusal> {
        let place = (step.topic.as_str(), step.queue);
        let keeps = self.topics.keeps_state_for(step)?;
        if keeps && !self.forget_queue_state(place, GROUPS_FORGOTTEN_PER_COMMAND_MAX, effects) {
            return Ok(Reply::Unfinished);
        }
        self.topics.delivered(step, effects)
    }

    /// Adds the changes that come with a queue.
    fn take_in(&mut self, (topic, queue): (&str, u32), changes: &Changes, log_index: u64, effects: &mut Effects) {
        let state = &changes.state;
        for group in &changes.gone {
            self.forget_in_queue(group, (topic, queue), effects);
        }
        self.consumer_offsets.take_in(topic, queue, &state.offsets, effects);
        self.locks.take_in(topic, queue, &state.locks, log_index, effects);
        self.resets.take_in(topic, queue, &state.resets, effects);
        self.pops.take_in(topic, queue, &state.pops, effects);
        if let Some(id) = queue_id(&self.topics, topic, queue) {
            self.relayed.take_in(id, &state.relayed, effects);
            self.unique_keys.remove_before(id, changes.keys_from, effects);
            self.unique_keys.take_in(id, &state.unique_keys, effects);
        }
        if topic == coordinator_slots::TOPIC {
            self.coordinator.take_in(&state.consumers, effects);
        }
    }

    /// Forgets the state of a queue, for at most this many consumer groups. True if nothing is left.
    pub(super) fn forget_queue_state(
        &mut self,
        (topic, queue): (&str, u32),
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
            self.forget_in_queue(group, (topic, queue), effects);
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

    fn forget_in_queue(&mut self, group: &str, (topic, queue): (&str, u32), effects: &mut Effects) {
        self.consumer_offsets.remove(group, topic, queue, effects);
        self.locks.remove(group, topic, queue, effects);
        self.resets.remove(group, topic, queue, effects);
        self.pops.remove(group, topic, queue, effects);
        if topic == coordinator_slots::TOPIC && coordinator_slots::slot(group) == queue {
            self.coordinator.forget(group, effects);
        }
    }
}
