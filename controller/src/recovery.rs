//! Defines the record of a recovery from a lost quorum.
//!
//! For each Raft group, the record names one replica, with a new id, that becomes the group's only voter. That
//! replica's node executes the steps and reports them to the controllers. Every step is idempotent, so the node repeats
//! the recorded step after a crash. The group serves no clients and takes no new moves until it is done.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The default distance by which a recovery advances the offsets of open queues.
pub const OFFSET_GAP_DEFAULT: u64 = 1_000_000_000;
/// The largest distance that a Raft group accepts.
pub const OFFSET_GAP_MAX: u64 = 1_000_000_000_000_000;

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
    /// The sum of the offset gaps of this and all earlier recoveries, by Raft group. Empty below feature level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped_offsets: BTreeMap<u16, u64>,
}

impl Recovery {
    /// Returns [`Self::skipped_offsets`] for the next recovery. One from a lower feature level knows only its own gaps.
    pub(crate) fn skipped_so_far(&self) -> BTreeMap<u16, u64> {
        let own = self.groups.iter().map(|(number, group)| (*number, group.offset_gap));
        own.chain(self.skipped_offsets.clone()).collect()
    }

    /// Adds a gap of a Raft group, and returns the sum of all its gaps.
    pub(crate) fn add_gap(&mut self, raft_group: u16, offset_gap: u64) -> u64 {
        let skipped = self.skipped_offsets.entry(raft_group).or_default();
        *skipped = skipped.saturating_add(offset_gap).min(OFFSET_GAP_MAX);
        *skipped
    }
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
