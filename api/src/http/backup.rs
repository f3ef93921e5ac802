//! Request and response types for backups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A restore point: the state of the whole cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Backup {
    /// Its id, a value for the setting `restore.point`.
    pub id: String,
    /// Its time, in RFC 3339 format. It holds everything that was acknowledged before.
    pub time: String,
    /// The bytes that a restore reads. Restore points share most of them.
    pub bytes: u64,
    /// The cluster's feature level at that time. Only a release that supports it can restore the point. It is absent if a release before
    /// 0.5.0 took the point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u32>,
    /// Its Raft groups.
    pub groups: Vec<BackupGroup>,
}

/// A Raft group in a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BackupGroup {
    /// Name of the Raft group.
    pub group: String,
    /// Log index of its last entry in the restore point.
    pub index: u64,
}

/// Selects restore points, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupQuery {
    /// Return only restore points before this id or RFC 3339 time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<String>,
    /// Maximum number of restore points, from 1 to 1,000; 100 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000), extend("nullable" = true))]
    pub max: Option<u32>,
}
