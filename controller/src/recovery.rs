//! Defines the record of a recovery from a lost quorum.
//!
//! For each Raft group, the record names one replica, with a new id, that becomes the group's only voter. That
//! replica's node executes the steps and reports them to the controllers. Every step is idempotent, so the node repeats
//! the recorded step after a crash. The group serves no clients and takes no new moves until it is done.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::metadata::Metadata;
use crate::state::limits::BANNED_VOLUMES_MAX;

/// The default distance by which a recovery advances the offsets of open queues.
pub const OFFSET_GAP_DEFAULT: u64 = 1_000_000_000;

/// The latest recovery of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The epoch at which it started.
    pub id: u64,
    /// Start time, in milliseconds since the Unix epoch by the proposer's clock.
    pub started_ms: i64,
    /// The nodes that it removed from the cluster.
    pub lost_nodes: BTreeSet<String>,
    /// The recovered Raft groups by number, including those that an earlier recovery had not finished.
    pub groups: BTreeMap<u16, GroupRecovery>,
    /// The Raft groups that have too few replicas, with the number that they should have. They get more as soon as
    /// there are nodes for them.
    pub wanted_replicas: BTreeMap<u16, usize>,
}

/// The recovery of one Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecovery {
    /// The step in progress.
    pub step: RecoveryStep,
    /// Where the data comes from.
    pub source: RecoverySource,
    /// The id of the replica that becomes the only voter. It is higher than every earlier id of the group.
    pub replica: u64,
    /// The group continues in a higher term than this, because processes ignore leaders of older terms.
    pub above_term: u64,
    /// How far the offsets of the group's open queues advance.
    pub offset_gap: u64,
    /// The number of queues that were open in the group.
    pub queues: usize,
}

/// The steps of a Raft group's recovery, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStep {
    /// The node fills the replica's directory from a backup.
    Download,
    /// The node forces the membership, reconciles the queues with the metadata and skips offsets.
    Reconcile,
    /// The group serves clients, and its other replicas join.
    Done,
}

/// The origin of a recovered Raft group's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoverySource {
    /// The remaining replica with the most recent log.
    Survivor(Survivor),
    /// A restore point.
    Backup,
    /// No replica remains, so the group starts empty.
    Nothing,
}

/// A replica that outlived its quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    pub node: String,
    /// Its id before the recovery.
    pub replica: u64,
    /// The last index in its log.
    pub last_index: u64,
    /// The store time of its newest message, if one was found.
    pub last_store_ms: Option<i64>,
}

/// A Raft group to recover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostGroup {
    /// The group's bootstrap replica when the plan was made. A recovery changes it, so a plan applies only once.
    pub bootstrap_replica: u64,
    /// `None` if no replica has any data.
    pub survivor: Option<Survivor>,
    /// See [`GroupRecovery::above_term`].
    pub above_term: u64,
}

/// What a recovery will do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPlan {
    /// The nodes to remove, each with its volume when the plan was made.
    pub lost_nodes: BTreeMap<String, String>,
    /// The Raft groups without a quorum, by number.
    pub groups: BTreeMap<u16, LostGroup>,
}

impl Metadata {
    /// Returns whether a volume may never take part in the cluster again.
    pub fn is_banned(&self, volume: &str) -> bool {
        self.banned_volumes.contains_key(volume)
    }

    /// Returns the volume with the oldest ban if there is no room for another.
    pub(crate) fn ban_to_lift(&self) -> Option<String> {
        let oldest = self.banned_volumes.iter().min_by_key(|(_, epoch)| **epoch);
        let (volume, _) = oldest.filter(|_| self.banned_volumes.len() >= BANNED_VOLUMES_MAX)?;
        Some(volume.clone())
    }

    /// Iterates over the Raft groups whose recovery is not done.
    pub fn recovering_groups(&self) -> impl Iterator<Item = (u16, &GroupRecovery)> {
        let groups = self.recovery.iter().flat_map(|recovery| &recovery.groups);
        let unfinished = groups.filter(|(_, group)| group.step != RecoveryStep::Done);
        unfinished.map(|(number, group)| (*number, group))
    }

    /// Returns whether the recovery of any Raft group is not done.
    pub fn is_recovering(&self) -> bool {
        self.recovering_groups().next().is_some()
    }

    /// Returns the recovery of a Raft group, unless it is done.
    pub fn recovery_of(&self, raft_group: u16) -> Option<&GroupRecovery> {
        let group = self.recovery.as_ref()?.groups.get(&raft_group)?;
        (group.step != RecoveryStep::Done).then_some(group)
    }

    /// Returns the queues that have a segment in a Raft group, by topic, without the coordinator slots.
    pub fn queues_in(&self, raft_group: u16) -> BTreeMap<String, Vec<u32>> {
        let mut topics: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for topic in self.user_topics() {
            for (segments, queue) in topic.queues.iter().zip(0..) {
                if segments.iter().any(|segment| segment.group == raft_group) {
                    topics.entry(topic.config.name.clone()).or_default().push(queue);
                }
            }
        }
        topics
    }

    /// Returns the number of queues that are open in a Raft group, without the coordinator slots.
    pub fn open_queues_in(&self, raft_group: u16) -> usize {
        let queues = self.user_topics().flat_map(|topic| &topic.queues);
        let open = queues.filter_map(|segments| segments.last());
        open.filter(|segment| segment.group == raft_group).count()
    }
}
