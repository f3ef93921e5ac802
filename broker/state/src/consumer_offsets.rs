//! Stores each subscription group's consumer offset for each queue (RocketMQ: `ConsumerOffsetManager`).
//!
//! An update may also lower an offset, because RocketMQ's clients and tools rewind that way.

use std::collections::BTreeMap;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::codec::{Decoder, Malformed};
use super::effects::Effects;
use super::light::is_scoped;
use super::light::offsets::LightOffsets;
use super::limits::CONSUMER_OFFSETS_MAX;
use super::records::{self, KeyBuilder, after_prefix, name_in_key};

type ByQueue = BTreeMap<u32, i64>;

const TABLE: &str = "consumer offsets";

/// All consumer offsets of one Raft group. The methods that list by consumer group omit the scoped groups of light queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerOffsets {
    groups: BTreeMap<String, BTreeMap<String, ByQueue>>,
    /// The number of offsets in `groups`.
    count: usize,
    pub(super) light: LightOffsets,
}

impl ConsumerOffsets {
    /// Returns the next queue offset that `group` will read, if one was ever stored.
    pub fn get(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        if is_scoped(group) {
            return self.light.get(group, topic, queue);
        }
        self.groups.get(group)?.get(topic)?.get(&queue).copied()
    }

    /// Returns whether the limit on consumer offsets is reached.
    pub fn is_full(&self) -> bool {
        self.len() >= CONSUMER_OFFSETS_MAX
    }

    /// Returns the number of consumer offsets.
    pub(super) fn len(&self) -> usize {
        self.count + self.light.len()
    }

    /// Returns the consumer group, topic and queue of each offset.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, &str, u32)> {
        let topics = self
            .groups
            .iter()
            .flat_map(|(group, topics)| topics.iter().map(move |topic| (group, topic)));
        let keys = topics.flat_map(|(group, (topic, queues))| {
            queues.keys().map(move |queue| (group.as_str(), topic.as_str(), *queue))
        });
        keys.chain(self.light.keys())
    }

    pub(super) fn check(&self) -> CheckResult {
        let (counted, found) = (self.len(), self.keys().count());
        must_hold!(
            counted == found,
            TABLE,
            "all",
            "cached count is {counted}, actual count is {found}"
        );
        for (group, topics) in &self.groups {
            let empty = topics.iter().find(|(_, queues)| queues.is_empty());
            must_hold!(
                !topics.is_empty() && empty.is_none(),
                TABLE,
                group,
                "has an entry without offsets: {empty:?}"
            );
        }
        Ok(())
    }

    /// Returns the groups that have offsets.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    /// Returns the topics in which a group has offsets.
    pub fn topics_of(&self, group: &str) -> impl Iterator<Item = &str> {
        self.groups
            .get(group)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .map(String::as_str)
    }

    /// Returns all offsets of a group as (topic, queue, offset).
    pub fn of_group(&self, group: &str) -> impl Iterator<Item = (&str, u32, i64)> {
        let topics = self.groups.get(group).into_iter().flatten();
        topics.flat_map(|(topic, queues)| queues.iter().map(|(queue, offset)| (topic.as_str(), *queue, *offset)))
    }

    /// Returns the offsets of a queue as (group, offset): first of consumer groups, then of scoped groups.
    pub(super) fn of_queue<'a>(&'a self, topic: &'a str, queue: u32) -> impl Iterator<Item = (&'a str, i64)> {
        let groups = self.groups.iter();
        let whole = groups.filter_map(move |(group, topics)| Some((group.as_str(), *topics.get(topic)?.get(&queue)?)));
        whole.chain(self.light.of_queue(topic, queue))
    }

    /// Returns the groups with an offset in any queue of `topic` that matches `is_included`.
    pub fn groups_of_topic(&self, topic: &str, is_included: impl Fn(u32) -> bool) -> Vec<String> {
        let groups = self.groups.iter().filter(|(_, topics)| {
            let mut queues = topics.get(topic).into_iter().flat_map(BTreeMap::keys);
            queues.any(|queue| is_included(*queue))
        });
        groups.map(|(group, _)| group.clone()).collect()
    }

    /// Stores one offset. Returns false if the limit is reached.
    pub(super) fn set(&mut self, group: &str, topic: &str, queue: u32, offset: i64, effects: &mut Effects) -> bool {
        self.set_within(CONSUMER_OFFSETS_MAX, group, topic, queue, offset, effects)
    }

    /// Imports the offsets of an arriving queue. The move can no longer be rejected, so no limit applies.
    pub(super) fn import(&mut self, topic: &str, queue: u32, offsets: &[(String, i64)], effects: &mut Effects) {
        for (group, offset) in offsets {
            self.set_within(usize::MAX, group, topic, queue, *offset, effects);
        }
    }

    /// Removes one offset.
    pub(super) fn remove(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        if is_scoped(group) {
            return self.light.remove(group, topic, queue, effects);
        }
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        let Some(queues) = topics.get_mut(topic) else { return };
        if queues.remove(&queue).is_none() {
            return;
        }
        self.count = decrement(self.count, 1);
        effects.delete(key(group, topic, queue));
        if queues.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    fn set_within(
        &mut self,
        count_max: usize,
        group: &str,
        topic: &str,
        queue: u32,
        offset: i64,
        effects: &mut Effects,
    ) -> bool {
        if is_scoped(group) {
            let fits = self.len() < count_max || self.light.get(group, topic, queue).is_some();
            if fits {
                self.light.set(group, topic, queue, offset, effects);
            }
            return fits;
        }
        let count_max = count_max.saturating_sub(self.light.len());
        match self.groups.get_mut(group).and_then(|topics| topics.get_mut(topic)) {
            Some(queues) => match queues.get_mut(&queue) {
                Some(stored) if *stored == offset => return true,
                Some(stored) => *stored = offset,
                None if self.count >= count_max => return false,
                None => {
                    self.count += 1;
                    queues.insert(queue, offset);
                }
            },
            None if self.count >= count_max => return false,
            None => {
                self.count += 1;
                let topics = self.groups.entry(group.to_owned()).or_default();
                topics.entry(topic.to_owned()).or_default().insert(queue, offset);
            }
        }
        effects.put(key(group, topic, queue), offset.to_be_bytes().to_vec());
        true
    }

    /// Removes all offsets of a deleted topic.
    pub(super) fn remove_topic(&mut self, topic: &str, effects: &mut Effects) {
        self.light.remove_topic(topic, effects);
        let mut removed = 0;
        for (group, topics) in &mut self.groups {
            if let Some(queues) = topics.remove(topic) {
                removed += queues.len();
                let from = KeyBuilder::new(records::CONSUMER_OFFSET)
                    .name(group)
                    .name(topic)
                    .finish();
                effects.delete_range(from.clone(), after_prefix(from));
            }
        }
        self.groups.retain(|_, topics| !topics.is_empty());
        self.count = decrement(self.count, removed);
    }

    /// Removes all offsets of a group.
    pub(super) fn remove_group(&mut self, group: &str, effects: &mut Effects) {
        self.light.remove_group(group, effects);
        if let Some(topics) = self.groups.remove(group) {
            self.count = decrement(self.count, topics.values().map(BTreeMap::len).sum());
            let from = KeyBuilder::new(records::CONSUMER_OFFSET).name(group).finish();
            effects.delete_range(from.clone(), after_prefix(from));
        }
    }

    pub(super) fn load(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (group, topic, queue) = (name_in_key(&mut key)?, name_in_key(&mut key)?, key.u32()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        let offset = from.i64()?;
        from.finish()?;
        self.count += 1;
        self.groups
            .entry(group)
            .or_default()
            .entry(topic)
            .or_default()
            .insert(queue, offset);
        Ok(())
    }
}

fn decrement(count: usize, removed: usize) -> usize {
    let left = count.checked_sub(removed);
    left.expect("consumer offset count must not underflow")
}

fn key(group: &str, topic: &str, queue: u32) -> Vec<u8> {
    KeyBuilder::new(records::CONSUMER_OFFSET)
        .name(group)
        .name(topic)
        .u32(queue)
        .finish()
}
