//! Tracks popped messages until they are acknowledged, by consumer group, topic and queue.
//!
//! Like the consumer offset, this state moves with the open segment of its queue. After every change, the consumer
//! offset is the lowest unacknowledged offset. Messages stay in their queue and are redelivered from there when their
//! visibility timeout expires. The leader selects the messages (`leader/pop`), and apply verifies that the state has
//! not changed since. Messages that stay unacknowledged, such as waiting retries, move to pages on disk (`pop/paging.rs`).
//!
//! Invariants: every message between the consumer offset and the cursor is in flight, paged, acknowledged, or excluded by
//! the filter. A message is redelivered only after its visibility timeout has expired by the proposer's clock, or to the
//! same ordered attempt. All timestamps come from proposers' clocks and are only compared with each other.

use std::collections::BTreeMap;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::codec::{Decoder, Encoder, Malformed};
use super::effects::Effects;
use super::light;
use super::limits::{POP_IN_FLIGHT_MAX, POP_IN_FLIGHT_PER_GROUP_MAX, POP_IN_FLIGHT_PER_QUEUE_MAX};
use super::records::{self, KeyBuilder, after_prefix, name_in_key};
use super::reply::Refusal;

mod command;
mod in_flight;
mod page;
mod paging;
mod queue;
mod take_over;

pub(super) use command::FROM_FIRST_VERSION;
pub use command::{Pop, PopAck, PopBasis, PopChange};
pub use in_flight::InFlight;
pub(super) use page::PAGE_VERSION;
pub use page::{PageSummary, PopPage, PopPages};
pub use paging::{PopPaging, PopScope, page_key};
pub use queue::PopQueue;

pub use crate::deprecated::pop::*;

pub(super) const RECORD_VERSION: u8 = 1;
/// Ends the key of a page, which otherwise is that of its first message. So a range of messages includes their pages.
const PAGE_SUFFIX: u8 = 0;

type ByQueue = BTreeMap<u32, PopQueue>;

/// All POP state of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pops {
    groups: BTreeMap<String, BTreeMap<String, ByQueue>>,
    in_flight: usize,
    /// The number of in-flight messages of each consumer group that has any.
    in_flight_of: BTreeMap<String, usize>,
}

impl Pops {
    /// Returns the POP state of one consumer group in one queue.
    pub fn get(&self, group: &str, topic: &str, queue: u32) -> Option<&PopQueue> {
        self.groups.get(group)?.get(topic)?.get(&queue)
    }

    /// Returns the consumer group, topic and queue of each POP state.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, &str, u32)> {
        self.iter().map(|(key, _)| key)
    }

    pub(super) fn check(&self) -> CheckResult {
        let mut found: BTreeMap<&str, usize> = BTreeMap::new();
        for (key @ (group, ..), popped) in self.iter() {
            popped.check_invariants(key)?;
            *found.entry(group).or_default() += popped.len();
        }
        for (group, found) in found {
            let counted = self.in_flight_of(group);
            must_hold!(
                counted == found,
                "messages in flight",
                group,
                "cached count is {counted}, actual count is {found}"
            );
        }
        let (all, of_groups) = (self.in_flight, self.in_flight_of.values().sum::<usize>());
        must_hold!(
            all == of_groups,
            "messages in flight",
            "all",
            "total count is {all}, but the counts per group add up to {of_groups}"
        );
        Ok(())
    }

    /// Returns the number of in-flight messages of all consumer groups.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the number of consumer groups and scoped groups that have messages in flight.
    pub fn holders(&self) -> usize {
        self.in_flight_of.len()
    }

    /// Returns how many more messages a consumer group may have in flight across all queues of this Raft group.
    pub fn room(&self, group: &str) -> usize {
        let of_group = POP_IN_FLIGHT_PER_GROUP_MAX.saturating_sub(self.in_flight_of(group));
        of_group.min(POP_IN_FLIGHT_MAX.saturating_sub(self.in_flight))
    }

    fn in_flight_of(&self, group: &str) -> usize {
        self.in_flight_of.get(group).copied().unwrap_or(0)
    }

    /// Updates a consumer group's in-flight count after one of its queues changed.
    fn update_count(&mut self, group: &str, before: usize, after: usize) {
        let counted = |count: usize| (count + after).checked_sub(before);
        let of_group = counted(self.in_flight_of(group));
        let of_group = of_group.expect("in-flight count of a consumer group must not underflow");
        self.in_flight = counted(self.in_flight).expect("total in-flight count must not underflow");
        if of_group == 0 {
            self.in_flight_of.remove(group);
        } else if let Some(known) = self.in_flight_of.get_mut(group) {
            *known = of_group;
        } else {
            self.in_flight_of.insert(group.to_owned(), of_group);
        }
    }

    /// Marks messages as in flight and returns the new consumer offset. `stored` is the current consumer offset, and
    /// `end` is the end of the queue.
    pub(super) fn pop(
        &mut self,
        pop: &Pop,
        stored: Option<i64>,
        end: i64,
        effects: &mut Effects,
    ) -> Result<i64, Refusal> {
        let popped = self.get(&pop.group, &pop.topic, pop.queue);
        let cursor = match (popped, pop.basis) {
            (Some(popped), PopBasis::Cursor(cursor)) if popped.cursor() == cursor => cursor,
            (None, PopBasis::Stored(offset)) if stored == Some(offset) => 0,
            (None, PopBasis::Nothing) if stored.is_none() => 0,
            _ => return Err(Refusal::PopChanged),
        };
        let nothing = PopQueue::default();
        popped.unwrap_or(&nothing).check(pop, cursor, end)?;
        let held = popped.map_or(0, PopQueue::len);
        let before = popped.map(PopQueue::head);
        let fresh = pop.fresh.len();
        if held + fresh > POP_IN_FLIGHT_PER_QUEUE_MAX {
            return Err(Refusal::LimitReached("messages in flight"));
        }
        if fresh > 0 && self.in_flight_of(&pop.group) + fresh > POP_IN_FLIGHT_PER_GROUP_MAX {
            return Err(Refusal::LimitReached("messages in flight of the consumer group"));
        }
        if fresh > 0 && self.in_flight + fresh > POP_IN_FLIGHT_MAX {
            return Err(Refusal::LimitReached("messages in flight of the Raft group"));
        }
        let topics = self.groups.entry(pop.group.clone()).or_default();
        let queues = topics.entry(pop.topic.clone()).or_default();
        let queue = queues.entry(pop.queue).or_default();
        let keys = PopKeys::of(pop);
        let mut has_gone = false;
        for offset in &pop.gone {
            if queue.remove(*offset) {
                effects.delete(keys.message(*offset));
                has_gone = true;
            }
        }
        if has_gone && (held >= POP_IN_FLIGHT_PER_QUEUE_MAX || queue.ordered().is_some()) {
            effects.pop_ready.insert(pop.topic.clone());
        }
        // `check` has verified that the fresh offsets ascend and are not in flight, so they have no record.
        queue.apply_pop(pop, |offset, message| match pop.fresh.binary_search(&offset) {
            Ok(_) => effects.create_short_lived(keys.message(offset), record(message)),
            Err(_) => effects.put(keys.message(offset), record(message)),
        });
        if before != Some(queue.head()) {
            effects.put(keys.queue(), queue_record(queue));
        }
        let (committed, holds) = (queue.committed(), queue.len());
        self.update_count(&pop.group, held, holds);
        Ok(committed)
    }

    /// Acknowledges messages and returns the new consumer offset, or `None` if nothing changed.
    pub(super) fn ack(&mut self, ack: &PopAck, effects: &mut Effects) -> Option<i64> {
        let queue = self.queue_mut(&ack.group, &ack.topic, ack.queue)?;
        let keys = PopKeys {
            group: &ack.group,
            topic: &ack.topic,
            queue: ack.queue,
        };
        let held = queue.len();
        for offset in &ack.offsets {
            if queue.ack(*offset, ack.pop_time) {
                effects.delete(keys.message(*offset));
            }
        }
        let holds = queue.len();
        if holds == held {
            return None;
        }
        if held >= POP_IN_FLIGHT_PER_QUEUE_MAX || queue.ordered().is_some() {
            effects.pop_ready.insert(ack.topic.clone());
        }
        let committed = queue.committed();
        self.update_count(&ack.group, held, holds);
        Some(committed)
    }

    /// Changes when an in-flight message becomes visible again.
    pub(super) fn change(&mut self, change: &PopChange, effects: &mut Effects) -> Result<(), Refusal> {
        let queue = self.queue_mut(&change.group, &change.topic, change.queue);
        let queue = queue.ok_or(Refusal::NotInFlight)?;
        let message = queue.change(change).ok_or(Refusal::NotInFlight)?;
        let keys = PopKeys {
            group: &change.group,
            topic: &change.topic,
            queue: change.queue,
        };
        effects.put(keys.message(change.offset), record(&message));
        // A long poll may have to wake up earlier.
        effects.pop_ready.insert(change.topic.clone());
        Ok(())
    }

    /// Does not count the last delivery of an in-flight message as an attempt.
    pub(super) fn discount_attempt(&mut self, change: &PopChange, effects: &mut Effects) {
        let (group, topic, queue) = (change.group.as_str(), change.topic.as_str(), change.queue);
        let popped = self.queue_mut(group, topic, queue);
        if let Some(message) = popped.and_then(|popped| popped.discount_attempt(change.offset)) {
            let keys = PopKeys { group, topic, queue };
            effects.put(keys.message(change.offset), record(&message));
        }
    }

    /// Charges only the first message of an ordered batch for earlier deliveries. The others have one attempt if the pop
    /// at `pop_time` delivered them, and otherwise none.
    pub(super) fn discount_batch(&mut self, scope: &PopScope, pop_time: i64, effects: &mut Effects) {
        if let Some(popped) = self.queue_mut(&scope.group, &scope.topic, scope.queue) {
            let keys = scope.keys();
            popped.discount_batch(pop_time, |offset, message| {
                effects.put(keys.message(offset), record(message));
            });
        }
    }

    /// Restarts a consumer group at an externally set offset and drops its in-flight messages. An update to the current
    /// offset has no effect, but a reset to it redelivers all later messages.
    pub(super) fn handle_offset_update(
        &mut self,
        group: &str,
        topic: &str,
        queue: u32,
        offset: i64,
        is_reset: bool,
        effects: &mut Effects,
    ) {
        let stays = |popped: &PopQueue| popped.committed() == offset && (!is_reset || popped.cursor() == offset);
        let popped = self.get(group, topic, queue);
        if popped.is_some_and(|popped| !stays(popped)) {
            self.remove(group, topic, queue, effects);
            effects.pop_ready.insert(topic.to_owned());
        }
    }

    fn queue_mut(&mut self, group: &str, topic: &str, queue: u32) -> Option<&mut PopQueue> {
        self.groups.get_mut(group)?.get_mut(topic)?.get_mut(&queue)
    }

    /// Removes the POP state of one consumer group in one queue.
    pub(super) fn remove(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        let Some(queues) = topics.get_mut(topic) else { return };
        let Some(removed) = queues.remove(&queue) else { return };
        if queues.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
        self.update_count(group, removed.len(), 0);
        let keys = PopKeys { group, topic, queue };
        effects.delete(keys.queue());
        if light::is_scoped(group) {
            // This happens for every batch of a light queue, and each range deletion slows down later reads. Light
            // queues are popped in order, so they have no pages.
            for (offset, _) in removed.messages() {
                effects.delete(keys.message(offset));
            }
            return;
        }
        let first = keys.messages();
        effects.delete_range(first.clone(), after_prefix(first));
    }

    /// Returns the POP state of a queue, by consumer group.
    pub(super) fn of_queue<'a>(&'a self, topic: &'a str, queue: u32) -> impl Iterator<Item = (&'a str, &'a PopQueue)> {
        let groups = self.groups.iter();
        groups.filter_map(move |(group, topics)| Some((group.as_str(), topics.get(topic)?.get(&queue)?)))
    }

    /// Imports the POP state of an arriving queue. The move can no longer be rejected, so no limit applies.
    pub(super) fn import(&mut self, topic: &str, queue: u32, states: &[(String, PopQueue)], effects: &mut Effects) {
        for (group, popped) in states {
            self.remove(group, topic, queue, effects);
            let keys = PopKeys { group, topic, queue };
            effects.put(keys.queue(), queue_record(popped));
            for (offset, message) in popped.messages() {
                effects.put(keys.message(offset), record(message));
            }
            self.update_count(group, 0, popped.len());
            let topics = self.groups.entry(group.clone()).or_default();
            topics
                .entry(topic.to_owned())
                .or_default()
                .insert(queue, popped.clone());
        }
    }

    pub(super) fn runs_ahead(&self, now_ms: i64) -> bool {
        let mut queues = self
            .groups
            .values()
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values);
        queues.any(|queue| queue.runs_ahead(now_ms))
    }

    /// Corrects messages whose pop time is in the future: they become visible as if they had been popped at `now_ms`.
    pub(super) fn set_back(&mut self, now_ms: i64, effects: &mut Effects) {
        for (group, topics) in &mut self.groups {
            for (topic, queues) in topics {
                for (queue, popped) in queues.iter_mut().filter(|(_, popped)| popped.runs_ahead(now_ms)) {
                    let keys = PopKeys {
                        group,
                        topic,
                        queue: *queue,
                    };
                    popped.set_back(now_ms, |offset, message| {
                        effects.put(keys.message(offset), record(message));
                    });
                    effects.pop_ready.insert(topic.clone());
                }
            }
        }
    }

    /// Removes all POP state of a deleted topic.
    pub(super) fn remove_topic(&mut self, topic: &str, effects: &mut Effects) {
        let mut taken = Vec::new();
        for (group, topics) in &mut self.groups {
            if let Some(queues) = topics.remove(topic) {
                let held: usize = queues.values().map(PopQueue::len).sum();
                taken.push((group.clone(), held));
                for prefix in [records::POP_QUEUE, records::POP_MESSAGE] {
                    let first = KeyBuilder::new(prefix).name(group).name(topic).finish();
                    effects.delete_range(first.clone(), after_prefix(first));
                }
            }
        }
        self.groups.retain(|_, topics| !topics.is_empty());
        for (group, held) in taken {
            self.update_count(&group, held, 0);
        }
    }

    /// Removes all POP state of a deleted group.
    pub(super) fn remove_group(&mut self, group: &str, effects: &mut Effects) {
        if let Some(topics) = self.groups.remove(group) {
            let queues = topics.values().flat_map(BTreeMap::values);
            self.update_count(group, queues.map(PopQueue::len).sum(), 0);
            for prefix in [records::POP_QUEUE, records::POP_MESSAGE] {
                let first = KeyBuilder::new(prefix).name(group).finish();
                effects.delete_range(first.clone(), after_prefix(first));
            }
        }
    }

    pub(super) fn load_queue(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (group, topic, queue) = (name_in_key(&mut key)?, name_in_key(&mut key)?, key.u32()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let popped = PopQueue::decode_head(&mut from)?;
        from.finish()?;
        let topics = self.groups.entry(group).or_default();
        topics.entry(topic).or_default().insert(queue, popped);
        Ok(())
    }

    pub(super) fn load_message(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (group, topic, queue) = (name_in_key(&mut key)?, name_in_key(&mut key)?, key.u32()?);
        let offset = i64::try_from(key.u64()?).map_err(|_| Malformed)?;
        if key.rest() == [PAGE_SUFFIX] {
            let page = PopPage::from_record(value)?;
            let popped = self.queue_mut(&group, &topic, queue).filter(|_| page.first() == offset);
            return popped.ok_or(Malformed)?.add_page(&page);
        }
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let message = InFlight::decode(&mut from)?;
        from.finish()?;
        let popped = self.queue_mut(&group, &topic, queue).ok_or(Malformed)?;
        popped.load(offset, message)?;
        self.update_count(&group, 0, 1);
        Ok(())
    }
}

fn record(message: &InFlight) -> Vec<u8> {
    let mut out = Encoder::starting(&[RECORD_VERSION]);
    message.encode(&mut out);
    out.finish()
}

fn queue_record(queue: &PopQueue) -> Vec<u8> {
    let mut out = Encoder::starting(&[RECORD_VERSION]);
    queue.encode_head(&mut out);
    out.finish()
}

/// Builds the record keys for one consumer group in one queue.
struct PopKeys<'a> {
    group: &'a str,
    topic: &'a str,
    queue: u32,
}

impl<'a> PopKeys<'a> {
    fn of(pop: &'a Pop) -> Self {
        Self {
            group: &pop.group,
            topic: &pop.topic,
            queue: pop.queue,
        }
    }

    fn key(&self, prefix: u8) -> KeyBuilder {
        KeyBuilder::new(prefix)
            .name(self.group)
            .name(self.topic)
            .u32(self.queue)
    }

    fn queue(&self) -> Vec<u8> {
        self.key(records::POP_QUEUE).finish()
    }

    fn messages(&self) -> Vec<u8> {
        self.key(records::POP_MESSAGE).finish()
    }

    fn message(&self, offset: i64) -> Vec<u8> {
        self.key(records::POP_MESSAGE).u64(offset as u64).finish()
    }

    fn page(&self, first: i64) -> Vec<u8> {
        let mut key = self.message(first);
        key.push(PAGE_SUFFIX);
        key
    }
}

#[cfg(test)]
#[path = "pop/paging_test.rs"]
mod paging_test;
#[cfg(test)]
#[path = "pop/tests.rs"]
mod tests;
