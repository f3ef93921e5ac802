//! Defines light queues: named subsets of the messages in a queue of a lite topic, which share that queue's offsets.
//!
//! A light queue has no state of its own. Apply adds one index record per message and name, and reads nothing. The
//! consumer offset, the in-flight messages and the lock of a consumer group in a light queue are those of the *scoped
//! group* `group/name` in the queue, so the ordinary commands change them and they move with the queue.

use std::sync::Arc;

use flotilla_api::{light, message, properties};
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::{Effects, IndexedName};
use crate::limits::GROUPS_FORGOTTEN_PER_COMMAND_MAX;
use crate::records::{self, KeyBuilder, QueueId};
use crate::reply::{Refusal, Reply};

pub(crate) mod offsets;

/// Separates the two parts of a scoped group. Neither part can contain it.
pub const SCOPE_SEPARATOR: char = '/';

/// Returns the name under which the tables hold the state of a consumer group in a light queue.
pub fn scoped(consumer_group: &str, name: &str) -> String {
    format!("{consumer_group}{SCOPE_SEPARATOR}{name}")
}

/// Returns the consumer group and, if `group` is scoped, the name of the light queue.
pub fn split(group: &str) -> (&str, Option<&str>) {
    match group.split_once(SCOPE_SEPARATOR) {
        Some((consumer_group, name)) => (consumer_group, Some(name)),
        None => (group, None),
    }
}

pub(crate) fn is_scoped(group: &str) -> bool {
    group.contains(SCOPE_SEPARATOR)
}

/// Returns the queue that stores a light queue. Stored data depends on this function, so it can never change.
pub fn queue_of(name: &str, queues: u32) -> u32 {
    (xxh3_64(name.as_bytes()) % u64::from(queues.max(1))) as u32
}

/// Returns the start of the keys of all index records in a queue whose name starts with `name`.
pub fn index_prefix(queue: QueueId, name: &str) -> Vec<u8> {
    let mut key = KeyBuilder::new(records::LIGHT_INDEX).u64(queue.0).finish();
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the key of an index record: `prefix: 1 | queue id: 8 | name | 0 | queue offset: 8`. The name is terminated
/// instead of length-prefixed, so that the records are sorted by name.
pub fn index_key(queue: QueueId, name: &str, queue_offset: i64) -> Vec<u8> {
    let mut key = index_prefix(queue, name);
    key.push(0);
    key.extend_from_slice(&queue_offset.to_be_bytes());
    key
}

/// The inverse of [`index_key`].
pub fn parse_index_key(key: &[u8]) -> Option<(QueueId, &str, i64)> {
    let (queue, rest) = key.get(1..)?.split_first_chunk::<8>()?;
    let (name, queue_offset) = rest.split_last_chunk::<8>()?;
    let name = std::str::from_utf8(name.strip_suffix(&[0])?).ok()?;
    Some((
        QueueId(u64::from_be_bytes(*queue)),
        name,
        i64::from_be_bytes(*queue_offset),
    ))
}

/// Indexes a message of a lite topic under the names in its properties.
pub(crate) fn index(topic: &Arc<str>, queue: QueueId, queue_offset: i64, stored: &[u8], effects: &mut Effects) {
    let stored = message::peek_properties(stored).unwrap_or_default();
    let list = properties::get(stored, properties::LITE_TOPIC).unwrap_or_default();
    // A mirrored message has not passed the leader's checks, and a zero byte would end the name in the key.
    let names = light::listed(list).filter(|name| !name.contains('\0'));
    effects.names.extend(names.map(|name| IndexedName {
        topic: topic.clone(),
        queue,
        queue_offset,
        name: name.into(),
    }));
}

/// Removes the state of scoped groups in one queue that nobody needs any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LightCleanup {
    pub topic: String,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    /// The queue's first retained offset. A lower consumer offset means the same as none.
    pub first_offset: i64,
    /// Batches whose invisible time ended before this are no longer in flight. Their consumer offset stays, so they are
    /// delivered again, as a first attempt.
    pub expired_before_ms: i64,
}

impl LightCleanup {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.text(&self.topic).u64(self.uid).u32(self.queue);
        out.i64(self.first_offset).i64(self.expired_before_ms);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            topic: from.name()?,
            uid: from.u64()?,
            queue: from.u32()?,
            first_offset: from.i64()?,
            expired_before_ms: from.i64()?,
        })
    }
}

/// The lock of an exclusive subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LightLock {
    /// The scoped group.
    pub group: String,
    pub topic: String,
    pub queue: u32,
    pub client_id: String,
}

impl State {
    /// Returns up to `max` consumer groups that have an offset in a light queue, each with that offset.
    pub fn light_consumers(&self, topic: &str, queue: u32, name: &str, max: usize) -> Vec<(String, i64)> {
        self.consumer_offsets.light.of_name(topic, queue, name, max)
    }

    /// Returns the light queues of a queue in which a consumer group has an offset.
    pub fn light_queues_of(&self, consumer_group: &str, topic: &str, queue: u32) -> impl Iterator<Item = &str> {
        self.consumer_offsets.light.names_of(consumer_group, topic, queue)
    }

    /// Returns each consumer group with an offset in a light queue that is open here, with the topic. A pair may repeat.
    pub fn light_readers(&self) -> impl Iterator<Item = (&str, &str)> {
        let lite = self.topics.iter().filter(|topic| topic.config.is_lite());
        let queues = lite.flat_map(|topic| topic.queues().map(move |(queue, _)| (&*topic.name, queue)));
        queues.flat_map(|(topic, queue)| {
            let groups = self.consumer_offsets.light.consumer_groups(topic, queue);
            groups.map(move |group| (group, topic))
        })
    }

    /// Returns the number of consumer offsets in light queues.
    pub fn light_offsets(&self) -> usize {
        self.consumer_offsets.light.len()
    }

    /// Returns the locks of exclusive subscriptions in the queues that are open here.
    pub fn light_locks(&self) -> Vec<LightLock> {
        let keys = self.locks.keys();
        let keys = keys.filter(|(group, topic, queue)| is_scoped(group) && self.topics.queue(topic, *queue).is_some());
        let locks = keys.filter_map(|(group, topic, queue)| {
            Some(LightLock {
                client_id: self.locks.get(group, topic, queue)?.client_id.clone(),
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue,
            })
        });
        locks.collect()
    }

    /// Returns whether a cleanup would remove anything.
    pub fn needs_light_cleanup(&self, cleanup: &LightCleanup) -> bool {
        self.expired_batches(cleanup).next().is_some() || self.outdated_offsets(cleanup).next().is_some()
    }

    fn expired_batches<'a>(&'a self, cleanup: &'a LightCleanup) -> impl Iterator<Item = &'a str> {
        let all = self.pops.of_queue(&cleanup.topic, cleanup.queue);
        all.filter_map(move |(group, popped)| {
            let is_expired = popped.last_visible().is_none_or(|at| at < cleanup.expired_before_ms);
            (is_expired && is_scoped(group)).then_some(group)
        })
    }

    fn outdated_offsets<'a>(&'a self, cleanup: &'a LightCleanup) -> impl Iterator<Item = &'a str> {
        let (topic, queue) = (cleanup.topic.as_str(), cleanup.queue);
        let all = self.consumer_offsets.light.of_queue(topic, queue);
        all.filter_map(move |(group, offset)| {
            (offset < cleanup.first_offset && self.pops.get(group, topic, queue).is_none()).then_some(group)
        })
    }

    /// Removes a bounded amount per command, so that other commands are not delayed.
    pub(crate) fn clean_up_light(&mut self, cleanup: &LightCleanup, effects: &mut Effects) -> Result<Reply, Refusal> {
        let (topic, queue, max) = (cleanup.topic.as_str(), cleanup.queue, GROUPS_FORGOTTEN_PER_COMMAND_MAX);
        let known = self.topics.get(topic).filter(|known| known.uid == cleanup.uid);
        let known = known.ok_or(Refusal::TopicNotExist)?;
        if known.queue(queue).is_none() {
            return Err(known.not_open_error(queue));
        }
        let expired: Vec<String> = self.expired_batches(cleanup).take(max).map(str::to_owned).collect();
        for group in &expired {
            self.pops.remove(group, topic, queue, effects);
        }
        let outdated: Vec<String> = self.outdated_offsets(cleanup).take(max).map(str::to_owned).collect();
        for group in &outdated {
            self.consumer_offsets.remove(group, topic, queue, effects);
        }
        Ok(match expired.len().max(outdated.len()) < max {
            true => Reply::Done,
            false => Reply::Unfinished,
        })
    }

    /// Reports that a scoped group may be able to receive. Keeps only its consumer offset if nothing is in flight,
    /// because POP state takes far more memory.
    pub(crate) fn light_state_changed(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        if !is_scoped(group) {
            return;
        }
        if self.pops.get(group, topic, queue).is_some_and(|held| held.is_empty()) {
            self.pops.remove(group, topic, queue, effects);
        }
        effects.light_changes.push((topic.to_owned(), group.to_owned()));
    }

    /// Removes the in-flight messages and the locks that a deleted consumer group has in light queues.
    pub(crate) fn remove_scoped_groups(&mut self, consumer_group: &str, effects: &mut Effects) {
        let keys = self.pops.keys().chain(self.locks.keys());
        let keys = keys.filter(|(group, ..)| is_scoped(group) && split(group).0 == consumer_group);
        let keys: Vec<_> = keys
            .map(|(group, topic, queue)| (group.to_owned(), topic.to_owned(), queue))
            .collect();
        for (group, topic, queue) in keys {
            self.pops.remove(&group, &topic, queue, effects);
            self.locks.remove(&group, &topic, queue, effects);
        }
    }
}

#[cfg(test)]
mod tests;
