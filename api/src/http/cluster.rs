//! Response types for the cluster overview.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FeatureLevels, Node, RaftGroup};

/// Overview of the cluster: its processes, Raft groups and upgrade status.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Cluster {
    /// Name of the cluster, from its configuration.
    pub cluster: String,
    /// Cluster id, generated at bootstrap. Used to reject data and processes of other clusters.
    pub id: String,
    /// All controllers.
    pub controllers: Vec<Controller>,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// All Raft groups.
    pub groups: Vec<RaftGroup>,
    /// Lost quorums and other conditions that need an operator, each with its remedy.
    pub problems: Vec<String>,
    /// Risks in a cluster that works. `flotilla cluster health` fails on them only with `--strict`.
    pub warnings: Vec<Warning>,
    /// Version of the process that served the request.
    pub version: String,
    /// Active feature level. Features of higher levels stay disabled, so that a rollback to an older version remains
    /// possible.
    pub feature_level: u32,
    /// Progress towards the next feature level. Null if no process supports a higher level.
    pub upgrade: Option<Upgrade>,
    /// Metadata epoch that this response reflects.
    pub epoch: u64,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A risk to the cluster's data or availability.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Warning {
    /// The kind of risk. Later releases may add kinds.
    pub kind: WarningKind,
    /// The Raft group, process or topic that it concerns. Empty if it concerns the whole cluster.
    pub subject: String,
    /// What is wrong, and why.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

/// The kind of a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum WarningKind {
    /// A Raft group has fewer replicas than `policy.replicas`.
    TooFewReplicas,
    /// A node's disk is over its limit.
    DiskOverLimit,
    /// An operation has not advanced for a minute, or lacks disk space or a node.
    NoProgress,
    /// A controller is joining or leaving, so the number of controllers does not show how many may fail.
    ControllersChanging,
    /// A certificate of a process has expired, or soon will.
    CertificateEnds,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

/// The current and the removed controllers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Controllers {
    /// The controllers, including those that are joining or leaving.
    pub items: Vec<Controller>,
    /// Names of the removed controllers, which cannot join until they are admitted again.
    pub removed: Vec<String>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A controller.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct Controller {
    /// Name of the controller.
    pub node: String,
    /// `host:port` at which other processes reach it.
    pub address: String,
    /// Machine that it runs on, from its configuration. Empty if unknown.
    pub machine: String,
    /// Raft id. A controller that lost its disk rejoins with a new id.
    pub replica: u64,
    /// Whether it is a voter and no earlier replica of the same controller still is.
    pub voter: bool,
    /// Whether it is being removed. It must keep running until it is no longer listed.
    pub leaving: bool,
    /// Whether it is the leader of the controllers.
    pub leader: bool,
    /// Why it changes nothing: its metadata went backwards, or the nodes belong to another cluster. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// Whether it is reachable.
    pub alive: bool,
    /// Epoch of its copy of the metadata. Null if it is unreachable.
    pub epoch: Option<u64>,
    /// Version that it runs. Null if it has never reported one.
    pub version: Option<String>,
    /// Feature levels that it supports. Null if it has never reported them.
    pub feature_levels: Option<FeatureLevels>,
    /// The latest error of each background task that has been failing for 30 s, by `task` or `task/Raft group`. At most
    /// 16; omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_tasks: BTreeMap<String, String>,
}

/// Progress of the upgrade to the next feature level.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct Upgrade {
    /// The next feature level.
    pub next_level: u32,
    /// Processes that block the upgrade because they run an older version, are shutting down, or are unreachable.
    pub waits_for: Vec<LateProcess>,
    /// Milliseconds until the cluster raises its level automatically. Null if it is waiting for a process or for
    /// `finish-upgrade`.
    pub finishes_in_ms: Option<u64>,
}

/// A process that blocks an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct LateProcess {
    /// Name of the node or controller.
    pub process: String,
    /// Version that it runs. Null if it has never reported one.
    pub version: Option<String>,
}

/// The active feature level of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct FeatureLevel {
    /// Active feature level.
    pub feature_level: u32,
}
