//! Deduplicates messages by unique key, for topics that enable it.
//!
//! Each queue retains the unique keys of its most recent messages. A message with a retained key is a duplicate: it is
//! not stored, and the reply refers to the original.
//!
//! A topic setting determines how many keys each queue retains ([`Attributes::unique_keys`]). The keys move with the
//! queue. Waiting messages are excluded, because a recalled message may be sent again.
//!
//! All queues together have a limit, which the leader logs. At the limit the largest window loses its oldest key, so no
//! queue stops deduplicating. Until a limit is logged, the queue that adds a key loses one, as in release 0.3.0.
//!
//! [`Attributes::unique_keys`]: flotilla_controller::topic::Attributes::unique_keys

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_api::{message, properties};
use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Decoder, Encoder, Malformed};
use super::effects::Effects;
use super::effects::StoredAt;
use super::limits::{UNIQUE_KEYS_EVICTED_PER_COMMAND_MAX, UNIQUE_KEYS_MAX};
use super::records::{self, KeyBuilder, QueueId, after_prefix};
pub use crate::deprecated::unique_keys::*;

pub(super) const RECORD_VERSION: u8 = 1;

const TABLE: &str = "unique keys";

/// A retained unique key and the location of its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UniqueKeyEntry {
    /// Hash of the key.
    pub hash: u64,
    /// The Raft group that stored the message, 0 for this one.
    pub group: u16,
    /// Where the message was stored.
    pub stored: StoredAt,
}

impl UniqueKeyEntry {
    /// Encoded size in a record or a command.
    pub(super) const ENCODED_BYTES: usize = 36;

    pub(super) fn encode(&self, out: &mut Encoder) {
        let StoredAt {
            log_index,
            slot,
            queue_offset,
            store_time,
        } = self.stored;
        out.u64(self.hash).u16(self.group).u64(log_index).u16(slot);
        out.i64(queue_offset).i64(store_time);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            hash: from.u64()?,
            group: from.u16()?,
            stored: StoredAt {
                log_index: from.u64()?,
                slot: from.u16()?,
                queue_offset: from.i64()?,
                store_time: from.i64()?,
            },
        })
    }
}

/// Returns the hash of a stored message's unique key, if it has one.
pub fn hash_of(message: &[u8]) -> Option<u64> {
    let properties = message::peek_properties(message).ok()?;
    properties::get(properties, properties::UNIQUE_KEY).map(|key| xxh3_64(key.as_bytes()))
}

/// The keys of one queue, oldest first. They are numbered consecutively, and their records are stored in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyWindow {
    first: u64,
    keys: VecDeque<UniqueKeyEntry>,
    numbers: BTreeMap<u64, u64>,
}

impl KeyWindow {
    fn add(&mut self, key: UniqueKeyEntry) -> u64 {
        let number = self.first + self.keys.len() as u64;
        self.keys.push_back(key);
        self.numbers.insert(key.hash, number);
        number
    }

    fn check(&self, queue: QueueId) -> CheckResult {
        must_hold!(!self.keys.is_empty(), TABLE, queue, "has an entry without keys");
        let offset = |key: &UniqueKeyEntry| key.stored.queue_offset;
        let grows = self.keys.iter().is_sorted_by(|one, next| offset(one) < offset(next));
        must_hold!(grows, TABLE, queue, "keys are not sorted by queue offset");
        for (hash, number) in &self.numbers {
            let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
            let key = at.and_then(|at| self.keys.get(at)).map(|key| key.hash);
            must_hold!(
                key == Some(*hash),
                TABLE,
                (queue, number),
                "hash {hash} maps to this number, but the key there is {key:?}"
            );
        }
        Ok(())
    }

    /// Evicts the oldest key and returns its number.
    fn evict_oldest(&mut self) -> Option<u64> {
        let key = self.keys.pop_front()?;
        let number = self.first;
        self.first += 1;
        if self.numbers.get(&key.hash) == Some(&number) {
            self.numbers.remove(&key.hash);
        }
        Some(number)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UniqueKeys {
    queues: BTreeMap<QueueId, KeyWindow>,
    count: usize,
    /// The queues by their number of keys.
    by_size: BTreeSet<(usize, QueueId)>,
    pub(super) logged_limit: Option<u64>,
}

impl UniqueKeys {
    /// Returns the number of retained keys, and their limit.
    pub fn usage(&self) -> (usize, usize) {
        let limit = self.logged_limit.and_then(|limit| usize::try_from(limit).ok());
        (self.count, limit.unwrap_or(UNIQUE_KEYS_MAX).min(UNIQUE_KEYS_MAX))
    }

    pub(super) fn set_limit(&mut self, keys: u64, effects: &mut Effects) {
        self.logged_limit = Some(keys);
        self.evict_over_limit(UNIQUE_KEYS_EVICTED_PER_COMMAND_MAX, effects);
    }

    /// Evicts up to `max` keys that exceed the limit, each from the largest window. A queue keeps its newest key.
    fn evict_over_limit(&mut self, max: usize, effects: &mut Effects) {
        let (count, limit) = self.usage();
        for _ in 0..count.saturating_sub(limit).min(max) {
            let Some(&(2.., queue)) = self.by_size.last() else {
                break;
            };
            self.change_window(queue, |window| evict(queue, window, effects));
            effects.keys_evicted_early += 1;
        }
    }

    /// Changes the keys of a queue, and updates what is derived from their number.
    fn change_window(&mut self, queue: QueueId, change: impl FnOnce(&mut KeyWindow)) {
        let window = self.queues.entry(queue).or_default();
        let before = window.keys.len();
        change(window);
        let after = window.keys.len();
        if after == 0 {
            self.queues.remove(&queue);
        }
        if after != before {
            self.count = self.count + after - before;
            self.by_size.remove(&(before, queue));
            self.by_size.extend((after > 0).then_some((after, queue)));
        }
    }

    /// Completes loading.
    pub(super) fn build_index(&mut self) {
        self.by_size = self.sizes().collect();
    }

    fn sizes(&self) -> impl Iterator<Item = (usize, QueueId)> {
        self.queues.iter().map(|(queue, window)| (window.keys.len(), *queue))
    }

    /// Returns the number of retained keys.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the queues that have retained keys.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.queues.keys().copied()
    }

    pub(super) fn check(&self) -> CheckResult {
        let (counted, found) = (
            self.count,
            self.queues.values().map(|window| window.keys.len()).sum::<usize>(),
        );
        must_hold!(
            counted == found,
            TABLE,
            "all",
            "cached count is {counted}, actual count is {found}"
        );
        let is_indexed = self.by_size == self.sizes().collect();
        must_hold!(is_indexed, TABLE, "all", "the index by size differs from the windows");
        self.queues.iter().try_for_each(|(queue, window)| window.check(*queue))
    }

    /// Looks up a retained key in a queue.
    pub(super) fn get(&self, queue: QueueId, hash: u64) -> Option<UniqueKeyEntry> {
        let window = self.queues.get(&queue)?;
        let number = window.numbers.get(&hash)?;
        window.keys.get(usize::try_from(number - window.first).ok()?).copied()
    }

    /// Adds the key of a newly stored message. The queue retains at most `keys_max` keys.
    pub(super) fn insert(&mut self, queue: QueueId, key: UniqueKeyEntry, keys_max: u32, effects: &mut Effects) {
        let others = self.count - self.of_queue(queue).len();
        let own_max = match self.logged_limit {
            Some(_) => usize::MAX,
            None => UNIQUE_KEYS_MAX.saturating_sub(others),
        };
        self.change_window(queue, |window| {
            let mut out = Encoder::starting(&[RECORD_VERSION]);
            key.encode(&mut out);
            effects.put(record_key(queue, window.add(key)), out.finish());
            while window.keys.len() > own_max.min(keys_max as usize) {
                effects.keys_evicted_early += u64::from(window.keys.len() <= keys_max as usize);
                evict(queue, window, effects);
            }
        });
        self.evict_over_limit(1, effects);
    }

    /// Returns the keys of a queue, oldest first.
    pub(super) fn of_queue(&self, queue: QueueId) -> impl ExactSizeIterator<Item = UniqueKeyEntry> {
        let keys = self.queues.get(&queue).map(|window| window.keys.iter());
        keys.unwrap_or_default().copied()
    }

    /// Removes the keys of a queue.
    pub(super) fn remove_queue(&mut self, queue: QueueId, effects: &mut Effects) {
        if !self.queues.contains_key(&queue) {
            return;
        }
        self.change_window(queue, |window| window.keys.clear());
        let from = KeyBuilder::new(records::UNIQUE_KEY).u64(queue.0).finish();
        effects.delete_range(from.clone(), after_prefix(from));
    }

    /// Removes the keys of messages before this queue offset.
    pub(super) fn remove_before(&mut self, queue: QueueId, queue_offset: i64, effects: &mut Effects) {
        let is_before = |key: &UniqueKeyEntry| key.stored.queue_offset < queue_offset;
        self.change_window(queue, |window| {
            while window.keys.front().is_some_and(is_before) {
                evict(queue, window, effects);
            }
        });
    }

    /// Imports the keys of an arriving queue.
    pub(super) fn import(&mut self, queue: QueueId, keys: &[UniqueKeyEntry], effects: &mut Effects) {
        for key in keys {
            self.insert(queue, *key, u32::MAX, effects);
        }
    }

    /// Removes the keys of a topic that was deleted or no longer deduplicates.
    pub(super) fn remove_topic(&mut self, topic: u32, effects: &mut Effects) {
        let range = QueueId::new(topic, 0)..=QueueId::new(topic, u32::MAX);
        let queues: Vec<QueueId> = self.queues.range(range).map(|(queue, _)| *queue).collect();
        for queue in queues {
            self.remove_queue(queue, effects);
        }
    }

    pub(super) fn load(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (queue, number) = (QueueId(key.u64()?), key.u64()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let known = UniqueKeyEntry::decode(&mut from)?;
        from.finish()?;
        let window = self.queues.entry(queue).or_default();
        if window.keys.is_empty() {
            window.first = number;
        }
        self.count += 1;
        // Records are loaded in the order of their numbers, which have no gaps.
        if window.add(known) == number {
            Ok(())
        } else {
            Err(Malformed)
        }
    }
}

fn evict(queue: QueueId, window: &mut KeyWindow, effects: &mut Effects) {
    if let Some(evicted) = window.evict_oldest() {
        effects.delete(record_key(queue, evicted));
    }
}

fn record_key(queue: QueueId, number: u64) -> Vec<u8> {
    KeyBuilder::new(records::UNIQUE_KEY).u64(queue.0).u64(number).finish()
}

#[cfg(test)]
#[path = "unique_keys_test.rs"]
mod tests;
