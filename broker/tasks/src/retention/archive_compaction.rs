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
/// The same after a sweep that has removed nothing. Each key of a compacted topic costs a read from a table.
const SAMPLE_KEYS: usize = 1_000;
/// Maximum number of rounds without a sweep, about ten minutes.
const SKIPPED_SWEEPS_MAX: u32 = 63;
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
    backoff: SweepBackoff,
    pinned: PinnedTables,
}

/// Tracks the tables that only checkpoints have.
#[derive(Default)]
struct PinnedTables {
    /// What the last renewal left. Without hard links, a checkpoint is a copy that shares no table with the store.
    residue_bytes: u64,
}

impl PinnedTables {
    fn has_grown(&mut self, bytes: u64, bytes_min: u64) -> bool {
        self.residue_bytes = self.residue_bytes.min(bytes);
        bytes - self.residue_bytes >= bytes_min
    }
}

/// Backs off exponentially while sweeps remove nothing. Keys are sorted by hash, so a batch is a sample of all of them.
#[derive(Default)]
struct SweepBackoff {
    pause_rounds: u32,
    skipped_rounds: u32,
}

impl SweepBackoff {
    /// Counts a round, and returns whether it sweeps.
    fn next_round(&mut self) -> bool {
        self.skipped_rounds += 1;
        self.skipped_rounds > self.pause_rounds
    }

    fn batch_keys(&self) -> usize {
        match self.pause_rounds {
            0 => SWEEP_BATCH_KEYS,
            _ => SAMPLE_KEYS,
        }
    }

    fn record_sweep(&mut self, removed: usize) {
        self.skipped_rounds = 0;
        self.pause_rounds = match removed {
            0 => (2 * self.pause_rounds + 1).min(SKIPPED_SWEEPS_MAX),
            _ => 0,
        };
    }
}

impl Task<OnReplica> for ArchiveCompaction {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "archive-compaction")
        .delayed()
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (data, replicas) = (&broker.settings.data, broker.replicas.all().len());
        let bytes_min = DiskUsage::of(data).map_or(u64::MAX / 2, |disk| disk.reclaimable_bytes_min(replicas));
        let compacted = sweep_and_compact(data, replica, bytes_min, self).await;
        compacted.context("failed to compact archive")?;
        Ok(Next::Interval)
    }
}

/// `bytes_min` is the reclaimable space that matters on this disk.
async fn sweep_and_compact(
    data: &Path,
    replica: &Replica,
    bytes_min: u64,
    progress: &mut ArchiveCompaction,
) -> io::Result<()> {
    let is_under_pressure = replica.disk_pressure_at.lock().is_some();
    if is_under_pressure {
        progress.backoff = SweepBackoff::default();
    }
    if progress.backoff.next_round() {
        let removed = sweep(replica, &mut progress.keys_to, progress.backoff.batch_keys()).await?;
        progress.backoff.record_sweep(removed);
    }
    let usage = replica.read_state(StateReader::archive_usage).await?;
    let is_due = match is_under_pressure {
        true => usage.would_reclaim(PRESSURE_RECLAIMABLE_BYTES_MIN, &progress.usage),
        false => usage.should_compact(&progress.usage) || usage.would_reclaim(bytes_min, &progress.usage),
    };
    if is_due && reclaim(data, replica).await? {
        progress.usage = replica.read_state(StateReader::archive_usage).await?;
    }
    // RocksDB's own compactions leave tables to the checkpoints too, and a quiet Raft group never replaces those.
    let pinned_bytes = replica.read_state(StateReader::pinned_bytes).await?;
    if progress.pinned.has_grown(pinned_bytes, bytes_min) {
        replica.state.release_pinned_files();
        renew_checkpoints(replica).await?;
        progress.pinned.residue_bytes = replica.read_state(StateReader::pinned_bytes).await?;
    }
    Ok(())
}

/// Deletes the keys of removed messages after `keys_to`, and advances it. Returns the number of deleted keys.
async fn sweep(replica: &Replica, keys_to: &mut Vec<u8>, batch_keys: usize) -> io::Result<usize> {
    let mut total = 0;
    loop {
        let from = std::mem::take(keys_to);
        let swept = replica.read_state(move |state| state.sweep_archive(&from, batch_keys));
        let (next, removed) = swept.await?;
        (*keys_to, total) = (next, total + removed);
        if removed <= batch_keys / 10 {
            return Ok(total);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_become_rare_and_small_until_one_removes_a_key() {
        let mut backoff = SweepBackoff::default();
        let mut rounds_until_sweep = |removed| {
            let sweep = ((1..).find(|_| backoff.next_round()).unwrap(), backoff.batch_keys());
            backoff.record_sweep(removed);
            sweep
        };
        let sweeps = [0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0].map(&mut rounds_until_sweep);
        let (rounds, thousands) = (sweeps.map(|(rounds, _)| rounds), sweeps.map(|(_, keys)| keys / 1_000));
        assert_eq!(thousands, [10, 1, 1, 1, 1, 1, 1, 1, 10, 10, 1]);
        assert_eq!(rounds, [1, 2, 4, 8, 16, 32, 64, 64, 1, 1, 2]);
    }

    #[test]
    fn checkpoints_are_not_renewed_again_for_what_a_renewal_left() {
        let mut pinned = PinnedTables { residue_bytes: 100 };
        let grown = [100, 109, 110, 40, 50].map(|bytes| pinned.has_grown(bytes, 10));
        assert_eq!(grown, [false, false, true, false, true]);
    }
}
