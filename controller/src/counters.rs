//! Allocates ids that are never reused, even after their owner is removed, and counts queues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::GROUP_NUMBER_MAX;
pub use crate::metadata::FIRST_GENERATION;
use crate::metadata::Topic;

/// The last allocated id of each kind; 0 before the first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub(crate) controller: u64,
    pub(crate) replica: u64,
    pub(crate) topic: u64,
    pub(crate) group: u16,
    #[serde(default)]
    pub(crate) queue_move: u64,
    #[serde(default)]
    pub(crate) generation: u32,
}

impl Counters {
    /// Allocates a Raft id for a controller.
    pub(crate) fn next_controller(&mut self) -> u64 {
        self.controller += 1;
        self.controller
    }

    /// Allocates a Raft id for a replica of any Raft group.
    pub(crate) fn next_replica(&mut self) -> u64 {
        self.replica += 1;
        self.replica
    }

    /// Allocates a topic id.
    pub(crate) fn next_topic(&mut self) -> u64 {
        self.topic += 1;
        self.topic
    }

    /// Allocates a Raft group number; returns `None` once they are exhausted.
    pub(crate) fn next_group(&mut self) -> Option<u16> {
        if self.group >= GROUP_NUMBER_MAX {
            return None;
        }
        self.group += 1;
        Some(self.group)
    }

    /// Allocates a move id.
    pub(crate) fn next_move(&mut self) -> u64 {
        self.queue_move += 1;
        self.queue_move
    }

    /// Allocates the generation of the segment that a move opens, larger than all earlier ones. Returns `None` once
    /// they are exhausted.
    pub(crate) fn next_generation(&mut self) -> Option<u32> {
        self.generation = self.generation.max(FIRST_GENERATION).checked_add(1)?;
        Some(self.generation)
    }
}

/// The total number of queues and the number of open queues in each Raft group. Derived from the topics and updated
/// with each change. Excludes coordinator slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    total: u64,
    open: BTreeMap<u16, u64>,
}

impl QueueCounts {
    /// Counts the queues of `topics`.
    pub fn of<'a>(topics: impl IntoIterator<Item = &'a Topic>) -> Self {
        let mut counts = Self::default();
        for topic in topics {
            counts.add(topic);
        }
        counts
    }

    /// Returns the number of queues of all topics.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the number of queues whose writes go to this Raft group.
    pub fn open_in(&self, raft_group: u16) -> u64 {
        self.open.get(&raft_group).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, topic: &Topic) {
        if topic.is_coordinator_slots() {
            return;
        }
        self.total += topic.queues.len() as u64;
        for group in open_groups(topic) {
            *self.open.entry(group).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, topic: &Topic) {
        if topic.is_coordinator_slots() {
            return;
        }
        self.total -= topic.queues.len() as u64;
        for group in open_groups(topic) {
            let count = self.open.get_mut(&group).expect("a removed topic was counted before");
            *count -= 1;
            if *count == 0 {
                self.open.remove(&group);
            }
        }
    }
}

fn open_groups(topic: &Topic) -> impl Iterator<Item = u16> + '_ {
    topic.queues.iter().filter_map(|queue| {
        let last = queue.last()?;
        last.end.is_none().then_some(last.group)
    })
}
