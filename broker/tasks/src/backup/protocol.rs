//! Defines the calls of the leading controller to the leader of a Raft group. The controller makes them over its own
//! connections, and retries whole restore points (`broker/src/controller/backup/leaders.rs`).

use std::collections::BTreeMap;

use flotilla_bucket::backup::{CheckpointRef, EntryId, EntryRun};
use flotilla_cluster_view::leader_calls;
use serde::{Deserialize, Serialize};

leader_calls! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum BackupCall in mod calls {
        /// Holds back new proposals for at most `limit_ms`.
        Pause { id: u64, limit_ms: u64 } => (),
        /// Ends that pause. Returns the [`EntryId`] of the cut once it is committed.
        Resume { id: u64 } => EntryId,
        /// Uploads a few objects of log entries.
        Entries(EntriesRequest) => EntriesResponse,
        /// Uploads a checkpoint of the applied state.
        Checkpoint(CheckpointRequest) => CheckpointRef,
        /// Returns those of these objects with tiered messages that the Raft group will never read again.
        Unused {
            names: Vec<String>,
            /// Those that may be older than a recovery, with the times of their uploads. Release 0.3.0 ignores this.
            #[serde(default)]
            before_recovery: BTreeMap<String, u64>,
        } => Vec<String>,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntriesRequest {
    /// The name of the run, and the number of the first object to write.
    pub run: String,
    pub first_object: u32,
    /// The first index to upload; `None` for the first one that the state needs.
    pub from: Option<u64>,
    /// The last index to upload, which is committed; `None` for the applied entries, as far as they fill objects.
    pub upto: Option<u64>,
    /// Entries that the log must hold, or it is not the log that the backup is a copy of.
    pub expected: Vec<EntryId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntriesResponse {
    Uploaded {
        /// The objects that this call wrote, if any.
        written: Option<EntryRun>,
        /// The index of the last applied entry.
        applied: u64,
    },
    /// Retention has removed this entry, or the Raft group has lost it.
    Lacks { index: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRequest {
    pub name: String,
    pub time_ms: i64,
    /// The checkpoint whose objects may be reused.
    pub previous: Option<CheckpointRef>,
}
