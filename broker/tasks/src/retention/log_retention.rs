//! Enforces log retention by time, by size and by disk usage.
//!
//! The leader decides and logs the decision ([`Command::Trim`]), so that all replicas expire the same messages. Each
//! replica then deletes the log files that it no longer needs. Files left by a crash in between are deleted in the next
//! round.
//!
//! A replica that is still short of disk space after that reports the trim point that it has reached. With
//! `on_disk_pressure = "delete"`, the leader trims one more step only on a report of its own trim point. A replica that
//! lags or is closed therefore never causes more deletion than necessary.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_cluster_view::OnReplica;
use flotilla_config::OnDiskPressure;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, Reply};
use tokio::time::Instant;
use tracing::info;

use super::archive_compaction;
use super::log_extent::{LogExtent, expendable_files};
use crate::disk_pressure;
use crate::disk_usage::DiskUsage;
use crate::needed_disks::NeededDisks;
use crate::waiting::carry;

/// Pause between rounds, and the shorter one under disk pressure or with less than [`LOW_FREE_BYTES`] free.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const URGENT_ROUND_PAUSE: Duration = Duration::from_millis(100);
const LOW_FREE_BYTES: u64 = 1 << 30;
/// Interval between checks for deletable files, unless the disk is short of space.
const REMOVE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between the leader's decisions by time and by size.
const DECISION_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between the entries that free the log under disk pressure. They take space themselves.
const FREE_INTERVAL: Duration = Duration::from_secs(30);
/// Backoff after a deletion under disk pressure that failed or freed little.
const DELETE_BACKOFF: Duration = Duration::from_secs(10);
/// How long the space of deleted files may take to become free. They are closed in the background.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum number of entries worth trimming if they contain no messages.
const TRIM_ENTRIES_MIN: u64 = 64;

/// The progress of one replica's retention.
pub struct LogRetention {
    broker: Arc<Broker>,
    replica: Arc<Replica>,
    /// The log is purged up to this index.
    removed_to: u64,
    /// The trim point at the last compaction of the archive.
    compacted_to: u64,
    /// After files were deleted: the [`Self::log_capacity`] that shows that their space is free, and a deadline.
    release: Option<(u64, Instant)>,
    /// When each kind of work is next due.
    remove_at: Instant,
    decide_at: Instant,
    free_at: Instant,
    delete_at: Instant,
    /// When messages were last deleted early, and the free space of the fullest disk before that.
    last_deletion: Option<(Instant, u64)>,
    disks: NeededDisks,
}

/// Returns true if messages may be deleted early again, `elapsed` after the last time. Deletion waits while it can: another
/// program may fill the disk only briefly, and some file systems report freed space late.
fn may_delete_again(elapsed: Duration, free_bytes_before: u64, free_bytes: u64) -> bool {
    elapsed >= DECISION_INTERVAL || free_bytes < LOW_FREE_BYTES.max(free_bytes_before / 2)
}

/// Returns true if `at` has passed, and then moves it `interval` into the future.
fn is_due(at: &mut Instant, interval: Duration) -> bool {
    let now = Instant::now();
    let due = now >= *at;
    if due {
        *at = now + interval;
    }
    due
}

impl Task<OnReplica> for LogRetention {
    // Every replica deletes the files that it no longer needs. The leader's decisions have their own conditions.
    const SCHEDULE: Schedule = Schedule::every(ROUND_PAUSE, "log-retention")
        .during_restore()
        .retries_within(DECISION_INTERVAL.saturating_add(DELETE_BACKOFF));

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let mut errors = Vec::new();
        if !broker.directory.suspends_retention()
            && replica.is_reconciled_leader()
            && is_due(&mut self.decide_at, DECISION_INTERVAL)
        {
            match expire(broker, replica).await {
                Ok(true) => {}
                // The files that the carried messages have left are deleted before more are carried.
                Ok(false) => (self.decide_at, self.remove_at) = (Instant::now(), Instant::now()),
                Err(error) => errors.push(format!("failed to trim log: {error}")),
            }
        }
        if let Err(error) = self.remove_files().await {
            errors.push(format!("failed to remove log files: {error}"));
            return Next::Interval.despite(errors);
        }
        if let Err(error) = self.report_pressure().await {
            errors.push(format!("failed to reclaim the space of expired messages: {error}"));
            self.delete_at = Instant::now() + DELETE_BACKOFF;
        }
        let pressure_at = disk_pressure::reported(broker, replica);
        if let Some(pressure_at) = pressure_at
            && replica.group.is_leader()
            && let Err(error) = self.relieve_pressure(pressure_at).await
        {
            errors.push(format!("failed to free disk space: {error}"));
            self.delete_at = Instant::now() + DELETE_BACKOFF;
        }
        let is_low = DiskUsage::of(&broker.settings.data).is_some_and(|level| level.free_bytes < LOW_FREE_BYTES);
        let is_urgent = is_low || pressure_at.is_some();
        match is_urgent {
            true => Next::After(URGENT_ROUND_PAUSE).despite(errors),
            false => Next::Interval.despite(errors),
        }
    }
}

impl LogRetention {
    pub fn new(OnReplica { broker, replica }: &OnReplica) -> Self {
        // Without waiting for `DiskCheck`: the leader's entry that closes an oversized active file may be the next and last one.
        let file_bytes = disk_pressure::log_file_bytes(broker, replica);
        replica.group.limit_log_file_bytes(file_bytes);
        let now = Instant::now();
        Self {
            broker: broker.clone(),
            replica: replica.clone(),
            removed_to: 0,
            compacted_to: 0,
            release: None,
            remove_at: now,
            decide_at: now,
            free_at: now,
            delete_at: now,
            last_deletion: None,
            disks: NeededDisks::default(),
        }
    }

    fn is_under_pressure(&self) -> bool {
        let settings = &self.broker.settings;
        DiskUsage::of(&settings.data).is_some_and(|level| level.is_under_pressure(&settings.policy))
    }

    /// Returns the free space plus the size of this node's logs. Appends do not change it, but it is lower while deleted
    /// files still take space.
    fn log_capacity(&self) -> u64 {
        let replicas = self.broker.replicas.all();
        let logs: u64 = replicas.iter().map(|replica| replica.group.status().log_bytes).sum();
        logs + DiskUsage::of(&self.broker.settings.data).map_or(0, |level| level.free_bytes)
    }

    fn deletes(&self) -> bool {
        self.broker.settings.policy.on_disk_pressure == OnDiskPressure::Delete
            && !self.broker.directory.suspends_retention()
    }

    /// Returns the last index of the newest closed file that ends at or before `freed`.
    fn unneeded_file_end(&self, freed: u64) -> Option<u64> {
        let files = self.replica.group.log_files();
        let mut closed_ends = files.iter().rev().skip(1).map(|file| file.last_index);
        closed_ends.find(|end| *end <= freed)
    }

    /// Deletes the log files that the state no longer needs.
    async fn remove_files(&mut self) -> io::Result<()> {
        let is_regular = is_due(&mut self.remove_at, REMOVE_INTERVAL);
        if !is_regular && !self.is_under_pressure() {
            return Ok(());
        }
        let replica = &self.replica;
        let freed = replica.state.freed();
        let upto = match is_regular && freed > self.removed_to {
            true => Some(freed),
            // A file can be closed after it was freed. Purging beyond it would cost a lagging follower a snapshot.
            false => self.unneeded_file_end(freed),
        };
        // Checked after `freed` was read: a repair that starts later copies a state that is at least as far.
        let Some(upto) = upto.filter(|_| !replica.state.is_being_repaired()) else {
            return Ok(());
        };
        let upto = match self.is_under_pressure() {
            true => upto,
            false => replica.group.held_for_refills(upto),
        };
        if upto <= self.removed_to && self.unneeded_file_end(upto).is_none() {
            return Ok(());
        }
        // Archived messages must be durable first, regardless of any snapshot.
        if upto > replica.state.trimmed() {
            replica.group.flush_state().await?;
        }
        let capacity = self.log_capacity();
        let bytes = replica.group.trim(upto).await?;
        if bytes > 0 {
            self.release = Some((capacity.saturating_sub(bytes / 4), Instant::now() + RELEASE_TIMEOUT));
        }
        self.removed_to = self.removed_to.max(upto);
        info!(group = replica.name, log_index = upto, bytes, "removed log files");
        Ok(())
    }

    /// Updates [`Replica::disk_pressure_at`]. It advances only once the space of all trimmed messages is free.
    async fn report_pressure(&mut self) -> io::Result<()> {
        let replica = self.replica.clone();
        if !self.is_under_pressure() {
            *replica.disk_pressure_at.lock() = None;
            return Ok(());
        }
        let trimmed = replica.state.trimmed();
        let is_releasing = self
            .release
            .is_some_and(|(capacity, deadline)| Instant::now() < deadline && self.log_capacity() < capacity);
        if is_releasing || self.unneeded_file_end(replica.state.freed()).is_some() {
            return Ok(());
        }
        if self.deletes() && trimmed > self.compacted_to {
            if Instant::now() < self.delete_at {
                return Ok(());
            }
            if !archive_compaction::reclaim(&self.broker.settings.data, &replica).await? {
                return Err(io::Error::other("too little free disk space to compact the archive"));
            }
            self.compacted_to = trimmed;
        }
        *replica.disk_pressure_at.lock() = self.is_under_pressure().then_some(trimmed);
        Ok(())
    }

    /// Frees space as the leader. Some replica is short of space although it has freed everything up to `pressure_at`.
    async fn relieve_pressure(&mut self, pressure_at: u64) -> io::Result<()> {
        let replica = self.replica.clone();
        if is_due(&mut self.free_at, FREE_INTERVAL) {
            // `DiskCheck` may not have seen the free space that came with the report, and would lower the limit too late.
            let file_bytes = disk_pressure::log_file_bytes(&self.broker, &replica);
            replica.group.limit_log_file_bytes(file_bytes);
            // A log rolls only on an append, and a full disk may see none. This entry closes an oversized active file on
            // every replica, wherever that file began. Apply keeps the part of the log that holds retained messages.
            let log = extent_of(&replica);
            let command = match self.broker.directory.allows(Feature::Archive) {
                true => Command::FreeLog { log_index: log.applied },
                false => Command::Trim { log_index: log.trimmed },
            };
            return submit(&self.broker, &replica, command).await;
        }
        let may_delete = self.deletes() && replica.is_reconciled_leader();
        if may_delete && pressure_at >= replica.state.trimmed() && Instant::now() >= self.delete_at {
            self.delete_oldest().await?;
        }
        Ok(())
    }

    /// Deletes the oldest messages before they expire.
    async fn delete_oldest(&mut self) -> io::Result<()> {
        let (broker, replica) = (&self.broker, &self.replica);
        let nodes = disk_pressure::disks(broker, replica);
        let least_free = nodes
            .iter()
            .map(|(_, disk)| disk.free_bytes())
            .min()
            .unwrap_or(u64::MAX);
        if let Some((at, free_before)) = self.last_deletion
            && !may_delete_again(at.elapsed(), free_before, least_free)
        {
            return Ok(());
        }
        let (log, end_offset) = (extent_of(replica), replica.group.status().log_offsets.1);
        let (file_bytes, is_full) = (
            disk_pressure::log_file_bytes(broker, replica),
            broker.condition.is_disk_full(),
        );
        let mut file_ends = expendable_files(&replica.group.log_files(), end_offset, file_bytes, is_full);
        file_ends.retain(|end| (log.freed + 1..=log.applied).contains(end));
        let Some(point) = log.by_disk(&file_ends) else {
            return Ok(());
        };
        let (clock, retention_ms) = (&replica.clock, broker.retention().ms);
        let ended_ms = expiry_cutoff_ms(clock.allows_expiry(), clock.now_ms(), retention_ms);
        let waiting = carry::count(replica, point, ended_ms).await?;
        let carried = carry::estimate_bytes(replica, point, waiting).await?;
        let batch = carried.min(carry_bytes_max(broker) as u64);
        if let Some(node) = self
            .disks
            .without_reclaim_room(broker, replica, batch.max(carried.min(1)))
        {
            return Err(io::Error::other(format!(
                "{node} lacks the disk space to copy delayed and half messages forward; free up space on that node"
            )));
        }
        // Waiting messages are never deleted, so a log that is full of them would be copied in circles.
        if carried > log.step_bytes() / 2 {
            self.delete_at = Instant::now() + DELETE_BACKOFF;
        }
        self.last_deletion = Some((Instant::now(), least_free));
        if !trim(broker, replica, point, ended_ms).await? {
            return Ok(());
        }
        let is_spared = replica.state.with(|state| {
            let mut segments = state.topics.segments_up_to(point).into_iter();
            segments.any(|segment| state.topics.is_spared(segment))
        });
        match replica.state.trimmed() > log.trimmed || !is_spared {
            true => Ok(()),
            false => Err(io::Error::other(
                "the oldest messages belong to a tiered or compacted topic, and are never deleted early; check `flotilla storage status`, lower the topic's local retention or compaction lag, or add disk space",
            )),
        }
    }
}

/// Returns the time before which stored and waiting messages have expired. Nothing expires while the clock is suspect.
pub fn expiry_cutoff_ms(is_clock_trusted: bool, now_ms: i64, retention_ms: u64) -> i64 {
    match is_clock_trusted {
        true => now_ms.saturating_sub_unsigned(retention_ms),
        false => i64::MIN,
    }
}

fn extent_of(replica: &Replica) -> LogExtent {
    let status = replica.group.status();
    LogExtent {
        trimmed: replica.state.trimmed(),
        archived_after: replica.state.archived_after(),
        freed: replica.state.freed(),
        applied: status.applied.map_or(0, |id| id.index),
        archive_bytes: replica.state.trimmable_archive_bytes(),
        bytes: status.log_bytes,
    }
}

/// Trims the messages beyond the limits of time and size. Returns false if more remain.
async fn expire(broker: &Broker, replica: &Arc<Replica>) -> io::Result<bool> {
    let (retention, reader) = (broker.retention(), replica.clone());
    // This reads the index of every queue, so keep it off the threads that serve clients.
    let point = blocking::spawn(move || {
        let tells_age = reader.clock.allows_expiry();
        let now_ms = reader.clock.now_ms();
        let ended_ms = expiry_cutoff_ms(tells_age, now_ms, retention.ms);
        let by_time = match tells_age {
            true => reader.state.trim_point(now_ms, retention.ms)?,
            false => None,
        };
        let forgets = by_time.is_some_and(|point| point.forgets);
        let by_time = by_time.map(|point| point.log_index);
        // A waiting message is carried forward only once it has been in its entry for the retention time.
        let waits_from = reader.state.waiting_position_since(ended_ms);
        let by_time =
            by_time.map(|point| waits_from.map_or(point, |place| point.min(place.log_index().saturating_sub(1))));
        let reclaim_bytes = reader.reclaim_bytes.load(Ordering::Relaxed);
        let log = extent_of(&reader);
        let kept = log.without_transient(&reader.group.log_files(), reclaim_bytes.min(retention.bytes));
        let by_bytes = kept.by_bytes(retention.bytes);
        // A half message that has expired is rolled back before it is trimmed.
        let is_undecided = reader.state.waiting_count().1 > 0;
        // A few entries can hold many bytes.
        let is_short_of_space = by_bytes.is_some() || reader.disk_pressure_at.lock().is_some();
        let worth_it = match forgets || is_undecided || is_short_of_space {
            true => 1,
            false => TRIM_ENTRIES_MIN,
        };
        let point = by_time.max(by_bytes).filter(|point| *point >= log.trimmed + worth_it);
        Ok::<_, io::Error>((point, ended_ms))
    });
    match point.await.map_err(io::Error::other)?? {
        (Some(point), ended_ms) => trim(broker, replica, point, ended_ms).await,
        (None, _) => Ok(true),
    }
}

/// Returns the bytes of waiting messages that are carried forward before their old files are deleted.
fn carry_bytes_max(broker: &Broker) -> usize {
    let room = DiskUsage::of(&broker.settings.data).map_or(u64::MAX, DiskUsage::reclaim_room);
    (room / 2).min(carry::BYTES_MAX as u64) as usize
}

/// Removes the messages up to `point` on all replicas, after carrying one batch of the waiting ones forward. Returns false
/// if others remain, at the first of which the trim has stopped.
async fn trim(broker: &Broker, replica: &Arc<Replica>, point: u64, ended_ms: i64) -> io::Result<bool> {
    let (from, bytes_max) = (replica.state.trimmed(), carry_bytes_max(broker));
    let all = carry::forward(replica, point, ended_ms, bytes_max, 0).await?;
    submit(broker, replica, Command::Trim { log_index: point }).await?;
    if all {
        info!(group = replica.name, from, to = point, "expired the oldest messages");
    } else if bytes_max == 0 {
        return Err(io::Error::other(
            "too little free disk space to copy delayed and half messages forward; free up space on this node",
        ));
    }
    Ok(all)
}

async fn submit(broker: &Broker, replica: &Replica, command: Command) -> io::Result<()> {
    let has_hints = broker.directory.allows(Feature::IndexHints);
    match propose::with_hints(replica, vec![command.clone()], has_hints)
        .await?
        .pop()
    {
        Some(Reply::Refused(refusal)) => Err(io::Error::other(format!("{command:?} was rejected: {refusal}"))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_deletion_repeats_at_once_only_if_space_is_running_out() {
        let after = |seconds, before_mib: u64, mib: u64| {
            may_delete_again(Duration::from_secs(seconds), before_mib << 20, mib << 20)
        };
        assert!(!after(59, 50_000, 25_000));
        assert!(after(60, 50_000, 50_000));
        assert!(after(0, 50_000, 24_999));
        assert!(!after(0, 1_024, 1_024));
        assert!(after(0, 100, 1_023));
    }
}
