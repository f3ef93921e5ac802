//! Settings of a replica.

use std::path::PathBuf;

use crate::commit_log::{LogOptions, RecordCheck};
use crate::identity::GroupIdentity;
use crate::timing::Timing;

/// Settings of one replica.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Which group this is.
    pub identity: GroupIdentity,
    /// This replica's Raft id: never reused with an empty disk.
    pub replica: u64,
    /// This node's stable name.
    pub node: String,
    /// Holds `commitlog`, `state` and `snapshot`.
    pub folder: PathBuf,
    /// Election and heartbeat times.
    pub timing: Timing,
    /// Bytes of one log file.
    pub log_file_bytes: u64,
    /// Bytes of the log's recent records kept in memory.
    pub log_tail_bytes: usize,
    /// Flush before answering (`true`), or answer from the page cache of a majority.
    pub flush_sync: bool,
}

impl GroupConfig {
    pub(super) fn log_folder(&self) -> PathBuf {
        self.folder.join("commitlog")
    }

    pub(super) fn log_options(&self, check: RecordCheck) -> LogOptions {
        LogOptions {
            file_bytes: self.log_file_bytes,
            checkpoint_bytes: (self.log_file_bytes / 8).min(LogOptions::default().checkpoint_bytes),
            tail_bytes: self.log_tail_bytes,
            sync: self.flush_sync,
            check,
        }
    }
}
