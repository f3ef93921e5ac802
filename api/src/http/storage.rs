//! Response types for the bucket that holds backups and tiered messages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The bucket, and the cluster's use of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Storage {
    /// The setting `storage.url`.
    pub url: String,
    /// Cluster id. The cluster's objects are in the directory of this name.
    pub cluster_id: String,
    /// Whether the cluster can use the bucket.
    pub state: StorageState,
    /// Bytes of the objects with tiered messages that this cluster has uploaded, as of the last listing of the bucket.
    pub tiered_bytes: u64,
    /// Bytes of the cluster's other objects.
    pub backup_bytes: u64,
    /// Bytes that the reachable nodes have not uploaded yet: log for the backup, and the next object of each tiered topic.
    pub pending_bytes: u64,
    /// Why the state is not `ok`, and what to do. Null if it is.
    pub error: Option<String>,
    /// True if no controller confirmed the metadata, so that a conflict may not be shown yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// Whether the cluster can use the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum StorageState {
    /// Requests succeed.
    Ok,
    /// Requests fail, or objects with tiered messages are missing.
    #[default]
    Unreachable,
    /// Another cluster with the same id writes to the bucket. This one neither uploads nor deletes.
    Conflict,
}

/// Options of the steps that end a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ForceQuery {
    /// Go on although messages may be lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The cluster whose tiered messages a restored cluster takes over.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Adoption {
    /// Id of the cluster that was backed up.
    pub cluster_id: String,
}

/// The results of a test of the bucket from every process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StorageCheck {
    /// The result of each node.
    pub nodes: Vec<StorageCheckResult>,
    /// The result of each controller.
    pub controllers: Vec<StorageCheckResult>,
}

/// The result of one process's test of the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StorageCheckResult {
    /// Name of the node or controller.
    pub node: String,
    /// Whether it could write, read, list and delete an object, and sees the objects of the responding process.
    pub ok: bool,
    /// What failed, and which setting to check. Null if nothing did.
    pub error: Option<String>,
}
