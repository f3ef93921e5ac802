//! Reclaims the disk space of paged messages that were delivered or deleted, while others still wait. Each replica does
//! this independently.
//!
//! Messages leave a queue in the order of their keys, so the deleted ones form one range, and a compaction rewrites only
//! the tables at its ends. It checks no free space: deliveries wait for it, and leave enough for those tables.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::OnReplica;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;
use flotilla_store::machine::{PagedGarbage, StateReader};
use tokio::time::Instant;

use super::archive_compaction::renew_checkpoints;
use crate::disk_usage::DiskUsage;

/// Interval between rounds under disk pressure, and at other times.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(10);
/// A range of this size is worth a compaction on any disk.
const RANGE_BYTES: u64 = 256 << 20;

#[derive(Default)]
pub struct PagedCompaction {
    checked_at: Option<Instant>,
    /// The last applied entry before a search that found no large range. The search reads the indexes of tables, so it
    /// is repeated only after a later entry.
    clean_after: Option<LogId>,
    /// What seemed reclaimable right after the last compaction. The sizes are estimates, and never reach zero.
    residue_bytes: u64,
}

impl Task<OnReplica> for PagedCompaction {
    const SCHEDULE: Schedule = Schedule::every(URGENT_INTERVAL, "paged-compaction")
        .delayed()
        .retries_within(INTERVAL)
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (policy, disk) = (&broker.settings.policy, DiskUsage::of(&broker.settings.data));
        let is_under_pressure = disk.is_some_and(|disk| disk.is_under_pressure(policy));
        if is_under_pressure || self.checked_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            self.checked_at = Some(Instant::now());
            let reserve_bytes = disk.map_or(u64::MAX, |disk| disk.reserve_bytes(policy.disk_used_percent_max));
            let reclaimed = match is_under_pressure {
                // Deliveries have half of the reserve, for all replicas of the node.
                true => {
                    self.reclaim_all(replica, reserve_bytes / 8 / broker.replicas.all().len().max(1) as u64)
                        .await
                }
                false => self.reclaim_large(replica, RANGE_BYTES.min(reserve_bytes / 4)).await,
            };
            reclaimed.context("failed to reclaim the space of delivered messages")?;
        }
        Ok(Next::Interval)
    }
}

impl PagedCompaction {
    /// Reclaims only ranges that are large compared with the tables at their ends.
    async fn reclaim_large(&mut self, replica: &Replica, bytes_min: u64) -> io::Result<()> {
        let applied = replica.state.applied();
        if self.clean_after == applied || replica.read_state(StateReader::paged_disk_bytes).await? < bytes_min {
            return Ok(());
        }
        let ranges = garbage(replica).await?;
        // A compaction is no proof: it frees nothing that an open snapshot of the store still needs.
        self.clean_after = applied.filter(|_| ranges.iter().all(|range| range.bytes < bytes_min));
        compact(replica, ranges, bytes_min).await
    }

    /// Reclaims most of the space once it has grown by `bytes_min`, and with it the tables that only checkpoints have.
    async fn reclaim_all(&mut self, replica: &Replica, bytes_min: u64) -> io::Result<()> {
        let ranges = garbage(replica).await?;
        let pinned_bytes = replica.read_state(StateReader::pinned_bytes).await?;
        let bytes = pinned_bytes + ranges.iter().map(|range| range.bytes).sum::<u64>();
        self.residue_bytes = self.residue_bytes.min(bytes);
        if bytes < self.residue_bytes + bytes_min {
            return Ok(());
        }
        if pinned_bytes > 0 {
            replica.state.release_pinned_files();
            renew_checkpoints(replica).await?;
        }
        let range_bytes_min = bytes_min / 2 / ranges.len().max(1) as u64;
        compact(replica, ranges.clone(), range_bytes_min).await?;
        // Not of new ranges: deliveries have gone on meanwhile.
        let left = replica.read_state(move |state| Ok(state.pinned_bytes()? + state.paged_bytes_left(&ranges)?));
        self.residue_bytes = left.await?;
        Ok(())
    }
}

async fn garbage(replica: &Replica) -> io::Result<Vec<PagedGarbage>> {
    let ranges = replica.read_state(StateReader::paged_garbage).await;
    // Delivery waits for fronts, which the search has raised.
    replica.waiting.send_replace(());
    ranges
}

async fn compact(replica: &Replica, ranges: Vec<PagedGarbage>, bytes_min: u64) -> io::Result<()> {
    for range in ranges.into_iter().filter(|range| range.bytes >= bytes_min) {
        replica
            .read_state(move |state| state.compact_paged_range(&range, bytes_min))
            .await?;
        renew_checkpoints(replica).await?;
    }
    Ok(())
}
