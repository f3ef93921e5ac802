//! Defines the configuration of a replica.

use std::io;
use std::path::PathBuf;

use crate::commit_log::{CommitLog, LogOptions, OpenError, RecordCheck};
use crate::disk::Disk;
use crate::identity::GroupIdentity;
use crate::install;
use crate::log_id::LogId;
use crate::timing::Timing;

/// Settings of one replica.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The identity of the Raft group.
    pub identity: GroupIdentity,
    /// This replica's Raft id: never reused with an empty disk.
    pub replica: u64,
    /// This node's stable name.
    pub node: String,
    /// Holds `commitlog`, `state` and `snapshot`.
    pub folder: PathBuf,
    /// Election and heartbeat times.
    pub timing: Timing,
    /// The size of one log file in bytes.
    pub log_file_bytes: u64,
    /// Bytes of the log's recent records kept in memory.
    pub log_tail_bytes: usize,
    /// If true, entries are acknowledged after an fsync. If false, once they are in the page cache of a quorum.
    pub flush_sync: bool,
}

impl GroupConfig {
    /// The name of the log's directory within that of the replica.
    pub const LOG_DIRECTORY: &str = "commitlog";

    /// Returns whether this replica's log can be replayed onto a state whose last entry is `from`. The log must be
    /// closed. `applied` is the last entry of the replica's current state.
    pub async fn log_continues<D: Disk>(
        &self,
        disk: D,
        applied: Option<LogId>,
        from: Option<LogId>,
    ) -> io::Result<bool> {
        let (directory, options) = (self.log_directory(), self.log_options(|_| Ok(())));
        // With async flush the log may have lost applied entries.
        let synced = applied.filter(|_| self.flush_sync);
        let log = CommitLog::open(disk, &directory, self.identity, options, synced).await;
        let log = log.map_err(OpenError::into_io)?;
        let is_in_log = from <= log.last() && from.and_then(|from| log.log_id(from.index)) == from;
        let continues = from == log.purged() || (from > log.purged() && is_in_log);
        log.close().await;
        Ok(continues)
    }

    /// Frees the space of the snapshots that a closed replica was sending or fetching, so that it can open on a full disk.
    pub async fn remove_snapshots<D: Disk>(&self, disk: &D) -> io::Result<()> {
        let directory = self.snapshot_directory();
        let installing = install::interrupted(disk, &directory).await?;
        let kept = installing.map(|files| files.directory.to_path_buf());
        install::remove_transfers(disk, &directory, kept).await
    }

    pub(super) fn snapshot_directory(&self) -> PathBuf {
        self.folder.join("snapshot")
    }

    pub(super) fn log_directory(&self) -> PathBuf {
        self.folder.join(Self::LOG_DIRECTORY)
    }

    /// Returns the part of `log_tail_bytes` that holds the newest entries decompressed.
    pub(super) fn decoded_bytes(&self) -> usize {
        self.log_tail_bytes / 16
    }

    pub(super) fn log_options(&self, check: RecordCheck) -> LogOptions {
        LogOptions {
            file_bytes: self.log_file_bytes,
            checkpoint_bytes: (self.log_file_bytes / 8).min(LogOptions::default().checkpoint_bytes),
            tail_bytes: self.log_tail_bytes - self.decoded_bytes(),
            sync: self.flush_sync,
            check,
        }
    }
}
