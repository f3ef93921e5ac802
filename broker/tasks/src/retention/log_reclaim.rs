//! Reclaims mostly expired log files by archiving their live messages.
//!
//! One topic with a long retention would otherwise pin the log of its whole Raft group. Once little of the oldest file
//! is live, the leader copies the remainder into the archive (`broker/state/src/topics/archive.rs`) and the file can be deleted.
//! The log thus takes at most about [`SPACE_AMPLIFICATION_MAX`] times the size of the retained messages, and each
//! message is copied only once.
//!
//! Delayed and half messages are carried forward instead, because they leave the log soon.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::OnReplica;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::commit_log::LogFileInfo;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::propose;
use flotilla_state::Command;
use flotilla_store::machine::UnarchivedMessages;
use tracing::{info, warn};

use super::archiving::{THROTTLE_FACTOR, archive, locate};
use super::log_retention::expiry_cutoff_ms;
use super::tiering;
use crate::disk_pressure;
use crate::needed_disks::NeededDisks;
use crate::waiting::carry;

/// Interval between rounds, and the shorter one while a disk is short of space.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const URGENT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A file is reclaimed once it is this many times larger than its live data.
const SPACE_AMPLIFICATION_MAX: u64 = 2;
/// Number of messages sampled to estimate the total size.
const SAMPLES_MAX: u64 = 256;
/// Interval between scans of the files that follow a mostly live oldest file, unless a disk is short of space.
const PREFIX_SCAN_INTERVAL: Duration = Duration::from_secs(600);

/// Not during a restore: reclaiming also drops half messages that have outlived the retention time.
#[derive(Default)]
pub struct LogReclaim(ScanCache, NeededDisks);

impl Task<OnReplica> for LogReclaim {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "log-reclaim")
        .delayed()
        .on_reconciled_leader()
        .requires(Feature::Archive);

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let reclaimed = reclaim_oldest(broker, replica, &mut self.0, &mut self.1).await;
        if let Ok(true) = reclaimed {
            return Ok(Next::NOW);
        }
        self.suspend(scope);
        reclaimed.context("failed to reclaim old log file")?;
        Ok(disk_pressure::reported(broker, replica).map_or(Next::Interval, |_| Next::After(URGENT_POLL_INTERVAL)))
    }

    fn suspend(&mut self, scope: &OnReplica) {
        scope.replica.reclaim_bytes.store(0, Ordering::Relaxed);
    }
}

/// Results cached between rounds.
#[derive(Default)]
struct ScanCache {
    oldest: Option<LiveEstimate>,
    /// When the files after a mostly live oldest file were last scanned.
    prefix_scanned_at: Option<Instant>,
    /// The node that lacked free space for the live data.
    full: Option<String>,
}

/// Estimate of the live data in the oldest file.
struct LiveEstimate {
    /// Inputs of the estimate: the file's last entry, the start of the live data, and the number of waiting messages.
    inputs: (u64, (usize, i64), usize),
    bytes: u64,
    /// The part of `bytes` that is in waiting messages.
    waiting_bytes: u64,
    is_worth_it: bool,
}

/// Reclaims the oldest file still in use, if that is worthwhile. Returns true if it did.
async fn reclaim_oldest(
    broker: &Broker,
    replica: &Arc<Replica>,
    cache: &mut ScanCache,
    disks: &mut NeededDisks,
) -> io::Result<bool> {
    let applied = replica.state.applied().map_or(0, |applied| applied.index);
    let files = closed_files(replica.group.log_files(), replica.state.freed(), applied);
    let Some(file) = files.first() else {
        return Ok(false);
    };
    let last = file.last_index;
    let clock = &replica.clock;
    let expiry_ms = expiry_cutoff_ms(clock.allows_expiry(), clock.now_ms(), broker.retention().ms);
    let waiting = carry::count(replica, last, expiry_ms).await?;
    let inputs = (last, replica.state.unarchived_fingerprint(last), waiting);
    let mut left = None;
    let mut measured = match cache.oldest.take().filter(|measured| measured.inputs == inputs) {
        Some(measured) => measured,
        None => {
            let all = live_ranges_up_to(replica, last).await?;
            let waiting_bytes = carry::estimate_bytes(replica, last, waiting).await?;
            let bytes = estimate_bytes(replica, &all).await? + waiting_bytes;
            left = Some(all);
            let is_worth_it = is_sparse(bytes, &files[..1]);
            LiveEstimate {
                inputs,
                bytes,
                waiting_bytes,
                is_worth_it,
            }
        }
    };
    let interval = match disk_pressure::reported(broker, replica) {
        Some(_) => POLL_INTERVAL,
        None => PREFIX_SCAN_INTERVAL,
    };
    if !measured.is_worth_it && cache.prefix_scanned_at.is_none_or(|at| at.elapsed() >= interval) {
        cache.prefix_scanned_at = Some(Instant::now());
        measured.is_worth_it = has_sparse_prefix(replica, &files, expiry_ms).await?;
    }
    let (bytes, is_worth_it) = (measured.bytes, measured.is_worth_it);
    // Before the file is deleted, its live data is written to the log. What is archived is also written to the state,
    // and again by compaction.
    let written = bytes.saturating_add((bytes - measured.waiting_bytes).saturating_mul(2));
    cache.oldest = Some(measured);
    let Some(_alone) = is_worth_it.then(|| broker.replicas.archiving.try_lock().ok()).flatten() else {
        return Ok(false);
    };
    let full = disks.without_reclaim_room(broker, replica, written);
    if cache.full != full {
        if let Some(node) = &full {
            warn!(
                group = replica.name,
                node,
                bytes,
                "cannot reclaim old log file: a node lacks the disk space to archive its live messages; free up space on that node"
            );
        }
        cache.full.clone_from(&full);
    }
    if full.is_some() {
        return Ok(false);
    }
    let left = match left {
        Some(left) => left,
        None => live_ranges_up_to(replica, last).await?,
    };
    // Compaction archives these messages itself, and only the latest of each key.
    if left.iter().any(|left| is_compacted(replica, &left.topic)) {
        return Ok(false);
    }
    // Uploads empty a file from its start. Archiving it once it is half empty would copy half of all tiered messages.
    if tiering::is_emptying(replica, &left, file.first_index).await? {
        return Ok(false);
    }
    let messages = count_messages(&left) + waiting as u64;
    replica
        .reclaim_bytes
        .fetch_add(bytes.saturating_mul(2), Ordering::Relaxed);
    archive(replica, &left).await?;
    while !carry::forward(replica, last, expiry_ms, carry::BYTES_MAX, THROTTLE_FACTOR).await? {}
    let has_hints = broker.directory.allows(Feature::IndexHints);
    propose::with_hints(replica, vec![Command::FreeLog { log_index: last }], has_hints).await?;
    let freed = replica.state.freed() >= last;
    if freed {
        *cache = ScanCache::default();
        info!(
            group = replica.name,
            log_index = last,
            messages,
            bytes,
            "reclaimed old log file"
        );
    }
    Ok(freed)
}

fn is_compacted(replica: &Replica, topic: &str) -> bool {
    let state = &replica.state;
    state.with(|state| state.topics.get(topic).is_some_and(|topic| topic.config.is_compacted()))
}

/// Returns the files with entries after `freed`, oldest first, excluding the active file and files that are not fully
/// applied.
fn closed_files(mut files: Vec<LogFileInfo>, freed: u64, applied: u64) -> Vec<LogFileInfo> {
    files.pop();
    files.retain(|file| (freed + 1..applied).contains(&file.last_index));
    files
}

/// Returns true if `bytes` of live data are few enough to reclaim these files.
fn is_sparse(bytes: u64, files: &[LogFileInfo]) -> bool {
    bytes.saturating_mul(SPACE_AMPLIFICATION_MAX) <= files.iter().map(|file| file.bytes).sum()
}

/// Returns true if some prefix of the files is sparse as a whole. The first file is then reclaimed even if it is mostly
/// live, because it pins all later files.
async fn has_sparse_prefix(replica: &Arc<Replica>, files: &[LogFileInfo], expiry_ms: i64) -> io::Result<bool> {
    for count in prefix_lengths(files.len()) {
        let files = &files[..count];
        let last = files[count - 1].last_index;
        let waiting = carry::count(replica, last, expiry_ms).await?;
        let left = live_ranges_up_to(replica, last).await?;
        let bytes = estimate_bytes(replica, &left).await? + carry::estimate_bytes(replica, last, waiting).await?;
        if is_sparse(bytes, files) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the prefix lengths to check: 2, 4 and so on, up to `all`.
fn prefix_lengths(all: usize) -> impl Iterator<Item = usize> {
    let next = move |count: &usize| (*count < all).then(|| (count * 2).min(all));
    std::iter::successors(next(&1), next)
}

async fn live_ranges_up_to(replica: &Replica, log_index: u64) -> io::Result<Vec<UnarchivedMessages>> {
    replica.read_state(move |state| state.unarchived(log_index)).await
}

fn count_messages(left: &[UnarchivedMessages]) -> u64 {
    left.iter()
        .map(|left| (left.offsets.end - left.offsets.start).unsigned_abs())
        .sum()
}

/// Picks up to `max` evenly spaced messages. Returns the index into `left` and the queue offset of each.
fn samples(left: &[UnarchivedMessages], max: u64) -> Vec<(usize, i64)> {
    let step = i64::try_from(count_messages(left).div_ceil(max))
        .unwrap_or(i64::MAX)
        .max(1);
    let mut samples = Vec::new();
    let mut skip = 0;
    for (left, number) in left.iter().zip(0..) {
        let mut offset = left.offsets.start + skip;
        while offset < left.offsets.end {
            samples.push((number, offset));
            offset += step;
        }
        skip = offset - left.offsets.end;
    }
    samples
}

/// Estimates the total size of these messages.
async fn estimate_bytes(replica: &Arc<Replica>, left: &[UnarchivedMessages]) -> io::Result<u64> {
    let samples = samples(left, SAMPLES_MAX);
    let mut located = Vec::new();
    for (number, offset) in &samples {
        located.extend(locate(replica, &left[*number], *offset, 1).await?);
    }
    // Samples from different queues can share an entry.
    located.sort_by_key(|located| (located.log_index, located.slot));
    let (mut reader, mut bytes) = (EntryReader::new(replica), 0);
    for located in &located {
        bytes += reader.message(located).await?.map_or(0, |message| message.len() as u64);
    }
    let all = u128::from(bytes) * u128::from(count_messages(left)) / (samples.len() as u128).max(1);
    Ok(u64::try_from(all).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(queue: u32, offsets: std::ops::Range<i64>) -> UnarchivedMessages {
        UnarchivedMessages {
            topic: "T".into(),
            uid: 1,
            queue,
            generation: 1,
            offsets,
        }
    }

    #[test]
    fn samples_are_taken_evenly_from_all_queues() {
        let all = [left(0, 10..14), left(1, 0..1), left(2, 7..12)];
        assert_eq!(samples(&all, 100).len(), 10);
        assert_eq!(samples(&all, 4), [(0, 10), (0, 13), (2, 8), (2, 11)]);
        assert_eq!(samples(&[], 4), []);
    }

    #[test]
    fn closed_files_are_unfreed_applied_and_inactive() {
        let file = |first_index, last_index| LogFileInfo {
            name: String::new(),
            first_index,
            last_index,
            first_offset: 0,
            bytes: 10,
        };
        let files = || vec![file(1, 5), file(6, 9), file(10, 12)];
        let last = |freed, applied| -> Vec<u64> {
            let closed = closed_files(files(), freed, applied).into_iter();
            closed.map(|file| file.last_index).collect()
        };
        assert_eq!([last(0, 20), last(4, 20)], [[5, 9], [5, 9]]);
        assert_eq!([last(5, 20), last(9, 20), last(0, 9)], [vec![9], vec![], vec![5]]);
        assert!(closed_files(Vec::new(), 0, 20).is_empty());
        assert!(is_sparse(5, &files()[..1]) && !is_sparse(6, &files()[..1]));
        assert!(is_sparse(6, &files()[..2]), "the second one is nearly empty");
    }

    #[test]
    fn prefix_lengths_double_up_to_file_count() {
        let of = |all| prefix_lengths(all).collect::<Vec<_>>();
        assert_eq!([of(0), of(1), of(2), of(7)], [vec![], vec![], vec![2], vec![2, 4, 7]]);
    }
}
