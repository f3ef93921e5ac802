//! Response types for nodes and their replicas.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Role;

/// A node and the replicas that it hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Node {
    /// Name of the node.
    pub node: String,
    /// Whether the node that served the request considers this node alive.
    pub alive: bool,
    /// Whether it accepts clients.
    pub ready: bool,
    /// Whether it is shutting down. Clients are redirected to other nodes.
    pub leaving: bool,
    /// Failure zone, from its configuration. The replicas of a Raft group are spread across zones.
    pub zone: String,
    /// Machine that it runs on, from its configuration. Empty if unknown.
    pub machine: String,
    /// `host:port` of its remoting endpoint. Null if the node has never been seen.
    pub address: Option<String>,
    /// `host:port` of its HTTP API. Null if the node has never been seen.
    pub http: Option<String>,
    /// `host:port` of its name-server endpoint. Null if the node has never been seen.
    pub name_server: Option<String>,
    /// `host:port` at which other nodes reach it.
    pub peer: String,
    /// Milliseconds by which its system clock is ahead of the time used by the node that served the request. Null if it
    /// is unreachable.
    pub clock_ahead_ms: Option<i64>,
    /// Whether its replicas are being re-created on other nodes. It gets no new replicas.
    pub evacuating: bool,
    /// Whether the evacuation is complete, so that the node can be shut down permanently.
    pub evacuated: bool,
    /// Bytes that must still be copied to other nodes before its last replica can be removed.
    pub remaining_bytes: u64,
    /// Replicas hosted on the node.
    pub replicas: Vec<NodeReplica>,
    /// Version that it runs. Null if it has never reported one.
    pub version: Option<String>,
    /// Feature levels that it supports. Null if it has never reported them.
    pub feature_levels: Option<FeatureLevels>,
    /// The latest error of each background task that has been failing for 30 s, by `task` or `task/Raft group`. At most
    /// 16; omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_tasks: BTreeMap<String, String>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A replica on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct NodeReplica {
    /// Raft group of the replica.
    pub group: String,
    /// Role in the Raft group. Null if unknown.
    pub role: Option<Role>,
    /// Whether it will be removed once another replica has replaced it.
    pub leaving: bool,
    /// Bytes that must still be copied before it can be removed. Null if it is not leaving or the amount is unknown.
    pub remaining_bytes: Option<u64>,
}

/// The empty response to removing a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RemovedNode {}

/// The range of feature levels that a version supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct FeatureLevels {
    /// Lowest supported level.
    pub oldest: u32,
    /// Highest supported level.
    pub newest: u32,
}
