//! Tracks consumer offset resets until consumers have adopted them.
//!
//! A running consumer would overwrite the stored offset with its own. While a reset is pending, pulls from the queue
//! are therefore redirected to its target, and updates to any other offset are ignored. The first update to the target
//! completes the reset (`broker/request-handlers/src/reset_adoption.rs` explains how that works for consumers that only pull).
//! This module has no clock: readers compare [`Reset::at_ms`] with their own. At the limit, a new reset evicts the
//! overdue ones.

use std::collections::BTreeMap;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::codec::{Decoder, Encoder, Malformed};
use super::effects::Effects;
use super::limits::{RESET_PENDING_MS_MAX, RESETS_MAX};
use super::records::{self, KeyBuilder, name_in_key};

pub(super) const RECORD_VERSION: u8 = 1;

/// A pending reset of a consumer offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reset {
    /// The target queue offset.
    pub offset: i64,
    /// When it was requested, by the proposer's clock.
    pub at_ms: i64,
}

impl Reset {
    /// Returns whether the reset has been pending for too long.
    pub fn is_overdue(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.at_ms) > RESET_PENDING_MS_MAX
    }
}

/// All pending resets of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resets {
    /// By topic, queue and consumer group.
    topics: BTreeMap<String, BTreeMap<u32, BTreeMap<String, Reset>>>,
    count: usize,
}

impl Resets {
    /// Returns the pending reset of a consumer group's offset in a queue.
    pub fn get(&self, group: &str, topic: &str, queue: u32) -> Option<Reset> {
        if self.count == 0 {
            return None;
        }
        self.topics.get(topic)?.get(&queue)?.get(group).copied()
    }

    /// Returns the number of pending resets.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the consumer group, topic and queue of each reset.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &str, u32)> {
        let queues = self
            .topics
            .iter()
            .flat_map(|(topic, queues)| queues.iter().map(move |queue| (topic, queue)));
        queues.flat_map(|(topic, (queue, groups))| {
            groups.keys().map(move |group| (group.as_str(), topic.as_str(), *queue))
        })
    }

    pub(super) fn check(&self) -> CheckResult {
        let (counted, found) = (self.count, self.keys().count());
        must_hold!(
            counted == found,
            "resets",
            "all",
            "cached count is {counted}, actual count is {found}"
        );
        Ok(())
    }

    /// Adds a reset or replaces an older one. At the limit, evicts overdue resets, and returns false if that frees no
    /// capacity.
    pub(super) fn set(&mut self, group: &str, topic: &str, queue: u32, reset: Reset, effects: &mut Effects) -> bool {
        if self.count >= RESETS_MAX && self.get(group, topic, queue).is_none() {
            self.remove_overdue(reset.at_ms, effects);
            if self.count >= RESETS_MAX {
                return false;
            }
        }
        let queues = self.topics.entry(topic.to_owned()).or_default();
        let groups = queues.entry(queue).or_default();
        self.count += usize::from(groups.insert(group.to_owned(), reset).is_none());
        let mut out = Encoder::starting(&[RECORD_VERSION]);
        out.i64(reset.offset).i64(reset.at_ms);
        effects.put(key(group, topic, queue), out.finish());
        true
    }

    fn remove_overdue(&mut self, now_ms: i64, effects: &mut Effects) {
        let mut overdue = Vec::new();
        for (topic, queues) in &self.topics {
            for (queue, groups) in queues {
                let groups = groups.iter().filter(|(_, reset)| reset.is_overdue(now_ms));
                overdue.extend(groups.map(|(group, _)| (group.clone(), topic.clone(), *queue)));
            }
        }
        for (group, topic, queue) in overdue {
            self.remove(&group, &topic, queue, effects);
        }
    }

    /// Removes one reset.
    pub(super) fn remove(&mut self, group: &str, topic: &str, queue: u32, effects: &mut Effects) {
        let Some(queues) = self.topics.get_mut(topic) else {
            return;
        };
        let Some(groups) = queues.get_mut(&queue) else { return };
        if groups.remove(group).is_some() {
            let left = self.count.checked_sub(1);
            self.count = left.expect("reset count must not underflow");
            effects.delete(key(group, topic, queue));
        }
        if groups.is_empty() {
            queues.remove(&queue);
        }
        if queues.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// Returns the resets of a queue, by consumer group.
    pub(super) fn of_queue(&self, topic: &str, queue: u32) -> impl Iterator<Item = (&str, Reset)> {
        let groups = self.topics.get(topic).and_then(|queues| queues.get(&queue));
        let groups = groups.into_iter().flatten();
        groups.map(|(group, reset)| (group.as_str(), *reset))
    }

    /// Imports the resets of an arriving queue.
    pub(super) fn import(&mut self, topic: &str, queue: u32, resets: &[(String, Reset)], effects: &mut Effects) {
        for (group, reset) in resets {
            // A reset that exceeds the limit remains a plain stored offset, which consumers may overwrite.
            self.set(group, topic, queue, *reset, effects);
        }
    }

    /// Removes all resets of a deleted topic.
    pub(super) fn remove_topic(&mut self, topic: &str, effects: &mut Effects) {
        for (queue, groups) in self.topics.remove(topic).unwrap_or_default() {
            self.count -= groups.len();
            for group in groups.keys() {
                effects.delete(key(group, topic, queue));
            }
        }
    }

    /// Removes all resets of a consumer group.
    pub(super) fn remove_group(&mut self, group: &str, effects: &mut Effects) {
        let queues = self.topics.iter().flat_map(|(topic, queues)| {
            let here = queues.iter().filter(|(_, groups)| groups.contains_key(group));
            here.map(|(queue, _)| (topic.clone(), *queue))
        });
        for (topic, queue) in queues.collect::<Vec<_>>() {
            self.remove(group, &topic, queue, effects);
        }
    }

    pub(super) fn load(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (topic, queue, group) = (name_in_key(&mut key)?, key.u32()?, name_in_key(&mut key)?);
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let reset = Reset {
            offset: from.i64()?,
            at_ms: from.i64()?,
        };
        from.finish()?;
        self.count += 1;
        let queues = self.topics.entry(topic).or_default();
        queues.entry(queue).or_default().insert(group, reset);
        Ok(())
    }
}

fn key(group: &str, topic: &str, queue: u32) -> Vec<u8> {
    KeyBuilder::new(records::RESET)
        .name(topic)
        .u32(queue)
        .name(group)
        .finish()
}

#[cfg(test)]
#[path = "resets_test.rs"]
mod tests;
