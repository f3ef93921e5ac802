//! Stores the consumer offsets of scoped groups. There can be millions, so each is one entry in its queue's map.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{SCOPE_SEPARATOR, is_scoped, scoped, split};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::records::{self, KeyBuilder, after_prefix, name_in_key};

pub(crate) const RECORD_VERSION: u8 = 1;

type ByGroup = BTreeMap<Box<str>, i64>;

/// Consumer offsets by topic, queue and scoped group. No inner map is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LightOffsets {
    topics: BTreeMap<String, BTreeMap<u32, ByGroup>>,
    count: usize,
}

impl LightOffsets {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn queue(&self, topic: &str, queue: u32) -> Option<&ByGroup> {
        self.topics.get(topic)?.get(&queue)
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        self.queue(topic, queue)?.get(group).copied()
    }

    /// Returns the scoped group, topic and queue of each offset.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&str, &str, u32)> {
        let queues = self
            .topics
            .iter()
            .flat_map(|(topic, queues)| queues.iter().map(move |queue| (topic, queue)));
        queues.flat_map(|(topic, (queue, groups))| groups.keys().map(move |group| (&**group, topic.as_str(), *queue)))
    }

    /// Returns the offsets of a queue, sorted by scoped group.
    pub(crate) fn of_queue<'a>(&'a self, topic: &'a str, queue: u32) -> impl Iterator<Item = (&'a str, i64)> {
        let groups = self.queue(topic, queue).into_iter().flatten();
        groups.map(|(group, offset)| (&**group, *offset))
    }

    /// Returns up to `max` consumer groups with their offset in a light queue. Visits each consumer group once.
    pub(crate) fn of_name(&self, topic: &str, queue: u32, name: &str, max: usize) -> Vec<(String, i64)> {
        let offset = |group: &str| Some((group.to_owned(), self.get(&scoped(group, name), topic, queue)?));
        self.consumer_groups(topic, queue)
            .filter_map(offset)
            .take(max)
            .collect()
    }

    /// Returns each consumer group that has an offset in a light queue of this queue.
    pub(crate) fn consumer_groups(&self, topic: &str, queue: u32) -> impl Iterator<Item = &str> {
        let (groups, mut from) = (self.queue(topic, queue), String::new());
        std::iter::from_fn(move || {
            let consumer_group = split(starting_at(groups?, &from).next()?).0;
            from = format!("{consumer_group}{}", char::from(SCOPE_SEPARATOR as u8 + 1));
            Some(consumer_group)
        })
    }

    /// Returns the light queues of a queue in which a consumer group has an offset.
    pub(crate) fn names_of(&self, consumer_group: &str, topic: &str, queue: u32) -> impl Iterator<Item = &str> {
        let prefix = scoped(consumer_group, "");
        let groups = self.queue(topic, queue).map(|groups| starting_at(groups, &prefix));
        groups
            .into_iter()
            .flatten()
            .map_while(move |group| group.strip_prefix(&prefix))
    }

    pub(crate) fn set(&mut self, group: &str, topic: &str, queue: u32, offset: i64, effects: &mut Effects) {
        if self.insert(group, topic, queue, offset) != Some(offset) {
            let mut out = Encoder::starting(&[RECORD_VERSION]);
            out.i64(offset);
            effects.put(key(group, topic, queue), out.finish());
        }
    }

    fn insert(&mut self, group: &str, topic: &str, queue: u32, offset: i64) -> Option<i64> {
        let queues = self.topics.entry(topic.to_owned()).or_default();
        let before = queues.entry(queue).or_default().insert(group.into(), offset);
        self.count += usize::from(before.is_none());
        before
    }

    pub(crate) fn remove(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        let Some(queues) = self.topics.get_mut(topic) else {
            return;
        };
        let Some(groups) = queues.get_mut(&queue) else { return };
        if groups.remove(group).is_none() {
            return;
        }
        self.count -= 1;
        effects.delete(key(group, topic, queue));
        if groups.is_empty() {
            queues.remove(&queue);
        }
        if queues.is_empty() {
            self.topics.remove(topic);
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: &str, effects: &mut Effects) {
        if let Some(queues) = self.topics.remove(topic) {
            self.count -= queues.values().map(BTreeMap::len).sum::<usize>();
            let from = KeyBuilder::new(records::LIGHT_OFFSET).name(topic).finish();
            effects.delete_range(from.clone(), after_prefix(from));
        }
    }

    /// Removes the offsets of a consumer group in all light queues.
    pub(crate) fn remove_group(&mut self, consumer_group: &str, effects: &mut Effects) {
        let prefix = scoped(consumer_group, "");
        for (topic, queues) in &mut self.topics {
            for (queue, groups) in queues.iter_mut() {
                let first = starting_at(groups, &prefix).next();
                if first.is_some_and(|first| first.starts_with(&prefix)) {
                    let before = groups.len();
                    groups.retain(|group, _| !group.starts_with(&prefix));
                    self.count -= before - groups.len();
                    let from = key(&prefix, topic, *queue);
                    effects.delete_range(from.clone(), after_prefix(from));
                }
            }
            queues.retain(|_, groups| !groups.is_empty());
        }
        self.topics.retain(|_, queues| !queues.is_empty());
    }

    pub(crate) fn load(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (topic, queue) = (name_in_key(&mut key)?, key.u32()?);
        let group = std::str::from_utf8(key.rest()).map_err(|_| Malformed)?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION || !is_scoped(group) {
            return Err(Malformed);
        }
        self.insert(group, &topic, queue, from.i64()?);
        from.finish()
    }
}

fn starting_at<'a>(groups: &'a ByGroup, from: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let range = groups.range::<str, _>((Bound::Included(from), Bound::Unbounded));
    range.map(|(group, _)| &**group)
}

/// The scoped group has no length prefix, so that the records of one consumer group form a range.
fn key(group: &str, topic: &str, queue: u32) -> Vec<u8> {
    let mut key = KeyBuilder::new(records::LIGHT_OFFSET).name(topic).u32(queue).finish();
    key.extend_from_slice(group.as_bytes());
    key
}
