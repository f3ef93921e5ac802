//! Watches free disk space: rejects sends before the disk is full, and keeps log files small enough to free space.
//!
//! Space is freed in whole log files, and never in the active one. With files of the configured size, a small or shared
//! disk could fill up before any log has a second file. The file size therefore follows the free space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_config::Policy;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use tokio::time::Instant;
use tracing::warn;

use crate::disk_usage::DiskUsage;

/// Interval between the checks of this node's disk and each Raft group's disks, which also update the log file size.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the checks of this node's disk near its limit. The writes of a fast disk in this time fit into
/// `FREE_BYTES_MIN` and the reserved percentage.
const NEAR_LIMIT_INTERVAL: Duration = Duration::from_millis(100);
/// A disk is near its limit with less room than this for sends. Using it up between two checks takes 8 GiB/s.
const NEAR_LIMIT_BYTES: u64 = 8 << 30;
/// The active files of a node's replicas together take at most this fraction of the free space, and one file at most
/// this fraction of `policy.retention_bytes`.
const FILE_SIZE_DIVISOR: u64 = 8;
/// Each file holds a descriptor, so a large log on a nearly full disk still uses files of this fraction of its size.
const LOG_SIZE_DIVISOR: u64 = 64;
const FILE_BYTES_MIN: u64 = 2 << 20;
/// A file takes at most this fraction of a disk's reserve, so that its live messages can be copied on a full disk.
const RESERVE_DIVISOR: u64 = 8;
/// The file size of a small log with a tiered topic. A new replica copies whole files, also the tiered messages in them.
const TIERED_FILE_BYTES: u64 = 16 << 20;

/// Holds when the size of log files was last updated.
#[derive(Default)]
pub struct DiskCheck(Option<Instant>);

impl Task<Broker> for DiskCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "disk-check").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let level = DiskUsage::of(&broker.settings.data);
        if let Some(level) = level {
            check_disk(broker, level);
        }
        let is_urgent = level.is_none_or(|level| is_near_limit(level, &broker.settings.policy));
        if !is_urgent || self.0.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
            self.0 = Some(Instant::now());
            for replica in broker.replicas.all() {
                replica.group.limit_log_file_bytes(log_file_bytes(broker, &replica));
                check_followers(broker, &replica);
            }
        }
        Ok(match is_urgent {
            true => Next::After(NEAR_LIMIT_INTERVAL),
            false => Next::Interval,
        })
    }
}

fn is_near_limit(level: DiskUsage, policy: &Policy) -> bool {
    level.free_bytes.saturating_sub(level.reject_below_bytes(policy)) < NEAR_LIMIT_BYTES
}

fn check_disk(broker: &Broker, level: DiskUsage) {
    let full = level.rejects_sends(&broker.settings.policy);
    if broker.condition.set_disk_full(full) != full {
        let change = match full {
            true if level.lacks_inodes => "disk is out of inodes; rejecting sends until files are deleted",
            true => "disk is full; rejecting sends until space is freed",
            false => "disk has free space again; accepting sends",
        };
        warn!(
            used_percent = level.used_percent,
            free_bytes = level.free_bytes,
            refusing = full,
            "{change}"
        );
    }
}

/// Rejects sends once the followers with full disks are needed for a quorum. Without them, the Raft group could not even commit
/// the commands that free space.
fn check_followers(broker: &Broker, replica: &Replica) {
    let mut voters = replica.group.status().members;
    voters.retain(|member| member.voter);
    let nodes = voters.iter().map(|voter| &voter.node);
    let full: Vec<&String> = nodes.filter(|node| rejects_sends(broker, node)).collect();
    let is_full = !full.is_empty() && 2 * full.len() >= voters.len();
    if replica.is_quorum_full.swap(is_full, Ordering::Relaxed) != is_full && is_full && replica.group.is_leader() {
        warn!(
            group = replica.name,
            nodes = ?full,
            "the disks of the followers are full; rejecting sends until space is freed"
        );
    }
}

/// Returns true if `node` is another live node whose disk is too full for sends.
pub fn rejects_sends(broker: &Broker, node: &str) -> bool {
    let other = broker.peers.node(node).filter(|node| node.live && !node.is_local);
    // The reported free space is rounded down, so it also looks too small on a disk that frees nothing and warns nobody.
    let info = other.and_then(|node| node.info).filter(|info| info.disk_over_limit);
    if info.as_ref().is_some_and(|info| info.lacks_inodes) {
        return true;
    }
    let disk = info.and_then(|info| Some(DiskUsage::new(info.total_bytes?, info.free_bytes?)));
    disk.is_some_and(|disk| disk.rejects_sends(&broker.settings.policy))
}

/// Returns the size at which a replica's log should roll. It follows the fullest disk of the Raft group, because the
/// leader frees the log at the ends of its own files.
pub fn log_file_bytes(broker: &Broker, replica: &Replica) -> u64 {
    let disks = disks(broker, replica);
    let free = disks.iter().map(|(_, disk)| disk.free_bytes()).min();
    let free_share = free.unwrap_or(u64::MAX) / broker.replicas.all().len().max(1) as u64;
    let (log_bytes, settings) = (replica.group.status().log_bytes, &broker.settings);
    let is_tiered = replica.state.with(|state| {
        let mut topics = state.topics.iter();
        topics.any(|topic| topic.config.local_retention_ms().is_some())
    });
    let bytes_max = match is_tiered {
        true => settings
            .log
            .file_bytes
            .min(TIERED_FILE_BYTES.max(log_bytes / LOG_SIZE_DIVISOR)),
        false => settings.log.file_bytes,
    };
    let reserves = disks
        .iter()
        .map(|(_, disk)| disk.reserve_bytes(settings.policy.disk_used_percent_max));
    let bytes_max = bytes_max.min(reserves.min().unwrap_or(u64::MAX) / RESERVE_DIVISOR);
    file_bytes_for(free_share, log_bytes, broker.retention().bytes).min(bytes_max)
}

/// Returns the file size for a log of `log_bytes` whose share of the free space is `free_share`.
fn file_bytes_for(free_share: u64, log_bytes: u64, retention_bytes: u64) -> u64 {
    let space = match retention_bytes {
        0 => free_share,
        limit => free_share.min(limit),
    };
    (space / FILE_SIZE_DIVISOR)
        .max(log_bytes / LOG_SIZE_DIVISOR)
        .max(FILE_BYTES_MIN)
}

/// Returns the disk usage of each live node with a replica. Omits nodes that do not report it.
pub fn disks(broker: &Broker, replica: &Replica) -> Vec<(String, DiskUsage)> {
    let here = DiskUsage::of(&broker.settings.data);
    let members = replica.group.status().members.into_iter();
    let others = members.filter_map(|member| broker.peers.node(&member.node));
    let others = others.filter_map(|node| {
        let info = node.info.filter(|_| node.live && !node.is_local)?;
        // Releases before 0.5.0 do not report the size of their disk.
        let total_bytes = info.total_bytes.or(here.map(|here| here.total_bytes))?;
        Some((node.name, DiskUsage::new(total_bytes, info.free_bytes?)))
    });
    here.map(|here| (broker.node.clone(), here))
        .into_iter()
        .chain(others)
        .collect()
}

/// Returns the highest `disk_pressure_at` of the Raft group's live replicas, or `None` if none is short of space.
pub fn reported(broker: &Broker, replica: &Replica) -> Option<u64> {
    let others = broker.peers.replicas(replica.number).into_iter();
    let others = others.filter(|(node, _)| *node != broker.node);
    let others = others.filter_map(|(_, info)| info.disk_pressure_at).max();
    others.max(*replica.disk_pressure_at.lock())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearness_to_the_limit_excludes_the_reserve() {
        let policy = Policy {
            disk_used_percent_max: 90,
            ..Policy::default()
        };
        let is_near = |total: u64, free: u64| is_near_limit(DiskUsage::new(total << 30, free << 30), &policy);
        assert!(!is_near(1_000, 108) && is_near(1_000, 107) && is_near(1_000, 0));
        assert!(!is_near(10, 9) && is_near(8, 8));
    }

    #[test]
    fn log_file_size_follows_free_space_and_size_limit() {
        let mib = |free: u64, log: u64, limit: u64| file_bytes_for(free << 20, log << 20, limit << 20) >> 20;
        assert_eq!(mib(8192, 0, 0), 1024);
        assert_eq!(mib(96, 0, 0), 12);
        assert_eq!(mib(0, 0, 0), 2);
        assert_eq!(mib(8192, 0, 80), 10);
        assert_eq!(mib(96, 6400, 0), 100, "a large log does not get thousands of files");
    }
}
