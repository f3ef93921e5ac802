//! Holds the load of queues: their incoming traffic, as measured by the leaders of the Raft groups.
//!
//! In a group that was not measured, every queue is assumed to have the average load. Reads are not counted, because
//! any node with a replica serves them and so they do not move with a queue.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

/// Identifies a queue by topic id and queue number.
pub type QueueKey = (u64, u32);

/// The fixed cost of a message, expressed in bytes. Accounts for its index entries and its response.
const MESSAGE_OVERHEAD_BYTES: f64 = 1_024.0;

/// Messages and bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    pub messages: f64,
    /// Stored bytes per second.
    pub bytes: f64,
}

impl Rate {
    /// Returns the rate as a single number for comparing loads: the bytes plus a fixed cost per message.
    pub fn load(self) -> u64 {
        // The cast saturates.
        (self.bytes + MESSAGE_OVERHEAD_BYTES * self.messages).round() as u64
    }

    /// Returns whether there is no traffic.
    pub fn is_none(self) -> bool {
        self.load() == 0
    }

    fn divided(self, by: usize) -> Self {
        let by = by.max(1) as f64;
        Self {
            messages: self.messages / by,
            bytes: self.bytes / by,
        }
    }
}

impl AddAssign for Rate {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

impl SubAssign for Rate {
    /// Saturates at 0.
    fn sub_assign(&mut self, other: Self) {
        self.messages = (self.messages - other.messages).max(0.0);
        self.bytes = (self.bytes - other.bytes).max(0.0);
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} messages/s, ", self.messages)?;
        match self.bytes {
            bytes if bytes < 1e3 => write!(f, "{bytes:.0} B/s"),
            bytes if bytes < 1e6 => write!(f, "{:.1} kB/s", bytes / 1e3),
            bytes => write!(f, "{:.1} MB/s", bytes / 1e6),
        }
    }
}

/// The rates measured in one Raft group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupLoad {
    /// Rates by queue. Queues without messages are missing.
    pub queues: BTreeMap<QueueKey, Rate>,
    /// The rate of messages that were not attributed to a queue.
    pub others: Rate,
}

/// The measured rates of all Raft groups. Unmeasured groups are absent; idle groups are present.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loads {
    queues: BTreeMap<QueueKey, Rate>,
    /// Rates not attributed to a queue, by Raft group number.
    unattributed: BTreeMap<u16, Rate>,
    /// Total rates by Raft group number.
    groups: BTreeMap<u16, Rate>,
}

impl Loads {
    /// Adds the rates of a Raft group.
    pub fn insert(&mut self, raft_group: u16, load: GroupLoad) {
        let mut all = load.others;
        self.unattributed.insert(raft_group, load.others);
        for (queue, rate) in load.queues {
            all += rate;
            // A queue that just moved may have been measured in both groups.
            *self.queues.entry(queue).or_default() += rate;
        }
        self.groups.insert(raft_group, all);
    }

    /// Returns the total rate of a Raft group, or `None` if it was not measured.
    pub fn of_group(&self, raft_group: u16) -> Option<Rate> {
        self.groups.get(&raft_group).copied()
    }

    /// Returns the rate of a Raft group that was not attributed to a queue.
    pub fn unattributed_rate(&self, raft_group: u16) -> Rate {
        self.unattributed.get(&raft_group).copied().unwrap_or_default()
    }

    /// Returns the rate of a queue in this group, or `average` if the group was not measured.
    pub fn of_queue(&self, queue: QueueKey, raft_group: u16, average: Rate) -> Rate {
        let measured = self.queues.get(&queue).copied();
        measured.unwrap_or_else(|| match self.groups.contains_key(&raft_group) {
            true => Rate::default(),
            false => average,
        })
    }

    /// Returns the average rate per queue, given the number of queues in the measured groups.
    pub(super) fn average(&self, queues: usize) -> Rate {
        let mut all = Rate::default();
        self.groups.values().for_each(|rate| all += *rate);
        all.divided(queues)
    }
}
