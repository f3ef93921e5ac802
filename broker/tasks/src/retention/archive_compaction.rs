//! Compacts the archive to reclaim the disk space of expired messages. Each replica does this independently.
//!
//! The store's files are rewritten one part at a time, because a compaction blocks replacing the store, and only while
//! there is free space for both copies. Checkpoints pin the old files, so they are renewed periodically.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::OnReplica;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use flotilla_store::machine::{ArchiveUsage, StateReader};

use crate::disk_usage::DiskUsage;

/// Interval between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Archived message keys scanned per batch. The sweep continues while more than a tenth of a batch is removed.
const SWEEP_BATCH_KEYS: usize = 10_000;
/// Bytes rewritten before the checkpoints are renewed.
const REWRITTEN_MAX: u64 = 1 << 30;
/// Minimum reclaimable space that justifies a compaction while the disk is short of space.
const PRESSURE_RECLAIMABLE_BYTES_MIN: u64 = 1 << 20;

/// Sweeps and compacts the archive.
#[derive(Default)]
pub struct ArchiveCompaction {
    usage: ArchiveUsage,
    /// Keys up to this one have been scanned.
    keys_to: Vec<u8>,
}

impl Task<OnReplica> for ArchiveCompaction {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "archive-compaction")
        .delayed()
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let compacted = sweep_and_compact(&broker.settings.data, replica, self).await;
        compacted.context("failed to compact archive")?;
        Ok(Next::Interval)
    }
}

async fn sweep_and_compact(data: &Path, replica: &Replica, progress: &mut ArchiveCompaction) -> io::Result<()> {
    let mut removed = SWEEP_BATCH_KEYS;
    while removed > SWEEP_BATCH_KEYS / 10 {
        let from = std::mem::take(&mut progress.keys_to);
        let swept = replica.read_state(move |state| state.sweep_archive(&from, SWEEP_BATCH_KEYS));
        (progress.keys_to, removed) = swept.await?;
    }
    let usage = replica.read_state(StateReader::archive_usage).await?;
    let is_under_pressure = replica.disk_pressure_at.lock().is_some();
    let is_due = match is_under_pressure {
        true => usage.would_reclaim(PRESSURE_RECLAIMABLE_BYTES_MIN, &progress.usage),
        false => usage.should_compact(&progress.usage),
    };
    if is_due && reclaim(data, replica).await? {
        progress.usage = replica.read_state(StateReader::archive_usage).await?;
    }
    Ok(())
}

/// Reclaims the space of all expired messages. Returns false if the disk has too little free space to do so.
pub async fn reclaim(data: &Path, replica: &Replica) -> io::Result<bool> {
    let (mut from, mut rewritten) = (0, 0);
    loop {
        let Some(part) = replica.read_state(move |state| state.archive_part(from)).await? else {
            return renew_checkpoints(replica).await.map(|()| true);
        };
        // A file is merged with the files that it overlaps, and only live messages are written again.
        let written = part.bytes.min(replica.state.archive_bytes()).saturating_mul(2);
        let has_space = || DiskUsage::of(data).is_none_or(|level| level.has_space_for(written));
        if rewritten >= REWRITTEN_MAX || !has_space() {
            renew_checkpoints(replica).await?;
            rewritten = 0;
        }
        if !has_space() {
            return Ok(false);
        }
        (from, rewritten) = (part.to, rewritten + part.bytes);
        replica.read_state(move |state| state.compact_archive(&part)).await?;
    }
}

/// Renews checkpoints that pin obsolete files, by flushing the state.
pub(super) async fn renew_checkpoints(replica: &Replica) -> io::Result<()> {
    if replica.state.checkpoints_pin_files() {
        replica.group.flush_state().await?;
    }
    match replica.state.checkpoints_pin_files() {
        true => Err(io::Error::other("failed to renew checkpoints")),
        false => Ok(()),
    }
}
