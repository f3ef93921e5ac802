//! Request and response types for recovering Raft groups that have lost their quorum.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to plan or start a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RecoveryRequest {
    /// Nodes that are gone for good. They are removed from the cluster, and their volumes are banned. A node that runs
    /// again with an empty volume must not be listed.
    pub lost_nodes: Vec<String>,
    /// How far the offsets of the recovered queues advance, 1,000,000,000 by default. It must exceed the number of
    /// messages that any one queue has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset_gap: Option<u64>,
    /// Start the recovery. Otherwise the response is the plan, and nothing changes.
    pub accept_data_loss: bool,
}

/// A recovery of Raft groups that have lost their quorum.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Recovery {
    /// Progress of the recovery.
    pub state: RecoveryState,
    /// Nodes that the recovery removes from the cluster.
    pub lost_nodes: Vec<String>,
    /// Raft groups that are recovered. Empty if none needs it.
    pub groups: Vec<RecoveredGroup>,
    /// True if no controller was reachable, so the response may be out of date.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// The progress of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryState {
    /// Nothing has changed yet.
    #[default]
    Planned,
    /// Some of the Raft groups do not serve clients yet.
    Running,
    /// All Raft groups serve clients. Their other replicas may still be catching up.
    Done,
}

/// A Raft group in a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecoveredGroup {
    /// Name of the Raft group.
    pub group: String,
    /// Node whose replica the group continues from. Null if there is none: the group then loses all its messages,
    /// unless it is restored from a backup.
    pub survivor: Option<String>,
    /// Last index in the survivor's log. Later entries are lost.
    pub last_index: u64,
    /// Store time of the survivor's newest message, in milliseconds since the Unix epoch. Later messages are lost. Null
    /// if none was found.
    pub last_store_time: Option<i64>,
    /// Number of queues that are open in the group.
    pub queues: usize,
    /// The queues that may lose stored or waiting messages, by topic. Only a plan lists them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub topics: BTreeMap<String, Vec<u32>>,
    /// Those of `topics` that have no stored messages in the group, but may have left delayed messages, half messages or
    /// retries there when they moved away.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting_only: BTreeMap<String, Vec<u32>>,
    /// Whether the group serves clients again.
    pub done: bool,
}
