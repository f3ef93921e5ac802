//! Describes the restore that created this cluster.
//!
//! A restore is a [recovery](crate::recovery) of every Raft group whose source is the backup. The groups start without
//! members. Once nodes have registered, each group gets one replica (`state/restore.rs`), which downloads it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The restore point that this cluster started from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The id of the cluster that was backed up.
    pub cluster_id: String,
    /// The id of the restore point.
    pub point: String,
    /// Bytes to download, by Raft group.
    pub bytes: BTreeMap<u16, u64>,
    /// Whether the operator has finished the restore, which resumes retention.
    pub is_finished: bool,
}
