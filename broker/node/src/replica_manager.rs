//! Opens and closes the replicas that the controller assigns to this node.
//!
//! A replica is opened under the id that the controller assigned, which the volume records. A directory that is missing
//! or belongs to another id is never reused. A replica that closed itself, for example after a disk failure, or that
//! failed to open is retried after a backoff while the others keep running. Corrupt files are repaired from the other
//! replicas (`recovery.rs`, `state_repair.rs`).
//!
//! Data from a newer release is not corruption. Such a replica is *stopped*: its files stay untouched, this process
//! does not reopen it, and its status shows the reason. A replica is also stopped if its state still violates an
//! invariant after being reloaded from disk. The data on disk may then be wrong, so the replica is re-created from the
//! others, provided that they have a leader.
//!
//! A replica that is removed from the metadata is closed. Its data is deleted once a controller confirms that the
//! metadata is current, because a stale copy could predate the assignment.
//!
//! The bootstrap replica initializes the Raft group. That is idempotent, so a restart may repeat it.
//!
//! A replica that a recovery has chosen keeps its data under its new id, and is forced to be its group's only member. It
//! is hidden from requests, and runs only the recovery's task, until the metadata says that the recovery is done.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::recovery::{GroupRecovery, RecoverySource, RecoveryStep};
use flotilla_process::fail_point;
use flotilla_process::tasks::{TaskGroup, stopped};
use flotilla_process::volume::{GROUPS, OpenedReplica, ReplicaWatch, Volume, VolumeError, remove_group};
use flotilla_raft_store::blocking;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::format;
use flotilla_raft_store::invariant::is_violation;
use flotilla_replica::{Replica, StoppedReplica};
use flotilla_tasks::disk_usage::DiskUsage;
use flotilla_tasks::repair::recovery::{self, RecoveryAction};
use flotilla_tasks::repair::refill_room;
use flotilla_tasks::repair::state_repair::{self, StateRepairs};
use flotilla_tasks::spawn;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::assigned_replicas::{AssignedReplicas, assigned_replicas, without_replica_here};
use super::replica_opening::{STATE, bootstrap_group, config_of, disk_and_transport, open};
use super::running_replica::RunningReplica;

/// The time that a copy has to make room before the next one is given up.
const GIVE_UP_INTERVAL: Duration = Duration::from_secs(30);
/// Backoff before reopening a replica that failed to open or closed itself.
const REOPEN_BACKOFF: Duration = Duration::from_secs(5);
/// Backoff before re-creating a replica again after an invariant violation, because the others may send the same bad
/// data.
const RECREATE_BACKOFF: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub struct ReplicaManager {
    broker: Arc<Broker>,
    volume: Volume,
    /// Ends the node with the given reason.
    displaced: watch::Sender<Option<String>>,
    running: BTreeMap<u16, RunningReplica>,
    /// The shutdown task of the last closed replica, by Raft group. Until it ends, a stalled write may reach the
    /// replica's files, so they must not be opened, replaced or deleted.
    closing: BTreeMap<u16, JoinHandle<()>>,
    failed: BTreeMap<u16, Instant>,
    /// By Raft group.
    stopped: BTreeMap<u16, StoppedReplica>,
    /// Replicas whose state violated an invariant, by Raft group.
    violated: BTreeMap<u16, ViolationRecord>,
    /// Earliest time at which a stopped replica may be re-created, by Raft group.
    recreate_at: BTreeMap<u16, Instant>,
    /// Failed recovery attempts, by Raft group and replica id.
    attempts: BTreeMap<(u16, u64), u32>,
    /// How often a replica has closed with a log record that no other replica could supply, by Raft group and replica id. Unlike
    /// `attempts`, it outlasts a successful open, which such a replica has each time.
    unreadable: BTreeMap<(u16, u64), u32>,
    repairs: StateRepairs,
    /// Files of re-created replicas may remain on the volume.
    has_leftovers: bool,
    /// When a replica that could not open last gave up its copy.
    given_up_at: Option<Instant>,
    /// The set of assigned groups when the volume was last cleaned up.
    cleaned_for: Option<BTreeSet<u16>>,
}

/// A replica whose state violated an invariant.
#[derive(Debug)]
struct ViolationRecord {
    /// The replica's Raft id.
    id: u64,
    /// The last log index when the replica was reopened. Once it has applied a later entry, it counts as recovered.
    log_index: u64,
}

impl ReplicaManager {
    /// Creates a manager for the replicas in `volume`.
    pub fn new(broker: Arc<Broker>, volume: Volume, displaced: watch::Sender<Option<String>>) -> Self {
        Self {
            broker,
            volume,
            displaced,
            running: BTreeMap::new(),
            closing: BTreeMap::new(),
            failed: BTreeMap::new(),
            stopped: BTreeMap::new(),
            violated: BTreeMap::new(),
            recreate_at: BTreeMap::new(),
            attempts: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            repairs: StateRepairs::default(),
            has_leftovers: true,
            given_up_at: None,
            cleaned_for: None,
        }
    }

    /// Opens, closes and repairs replicas to match the metadata.
    pub async fn reconcile(&mut self) {
        if let Some(reason) = self.volume.loss() {
            self.displaced.send_replace(Some(reason));
            return;
        }
        let (wanted, forced) = assigned_replicas(&self.broker, self.volume.id());
        let obsolete = self.running.iter().filter(|(number, running)| {
            let (identity, id) = (running.replica.identity, running.replica.id);
            wanted
                .get(number)
                .is_none_or(|(group, wanted)| *wanted != id || group.creation != identity.creation)
        });
        let obsolete: Vec<u16> = obsolete.map(|(number, _)| *number).collect();
        let newer = self.running.iter().filter_map(|(number, running)| {
            let replica = &running.replica;
            Some((*number, replica.id, replica.newer_format_reason()?))
        });
        for (number, id, reason) in newer.collect::<Vec<_>>() {
            self.stop(number, id, reason);
            self.close(number).await;
        }
        self.violated.retain(|number, before| {
            let replica = self.running.get(number).map(|running| &running.replica);
            let applied = replica.and_then(|replica| replica.state.applied());
            applied.is_none_or(|applied| applied.index <= before.log_index)
        });
        let violations = self.running.iter().filter_map(|(number, running)| {
            let replica = &running.replica;
            Some((*number, replica.id, replica.invariant_violation()?))
        });
        for (number, id, reason) in violations.collect::<Vec<_>>() {
            if self.record_violation(number, id, reason) {
                self.close(number).await;
            }
        }
        let closed = self.running.iter().filter_map(|(number, running)| {
            let damaged = || {
                let given_up = self.repairs.needs_whole_state(*number)
                    && recovery::try_discard_state(&self.broker, &running.replica);
                given_up.then(|| "its state is corrupt".to_owned())
            };
            Some((*number, running.closed().or_else(damaged)?))
        });
        let closed: Vec<(u16, String)> = closed.collect();
        for (number, reason) in closed {
            error!(
                group = self.broker.directory.group_name(number),
                reason, "replica closed after a failure; reopening it"
            );
            let running = self.running.get(&number).filter(|running| running.closed().is_some());
            if let Some((running, (group, id))) = running.zip(wanted.get(&number)) {
                self.repairs
                    .retry(&self.broker, &running.replica, recovery::other_replicas(group, *id));
                let (found, repaired) = running.replica.group.damage();
                let closings = self.unreadable.entry((number, *id)).or_default();
                // Without a leader, the others may only have been unreachable.
                let is_unreadable = found > repaired && recovery::another_leads(&self.broker, number);
                *closings = if is_unreadable { *closings + 1 } else { 0 };
            }
            self.record_failure(number, reason);
            self.close(number).await;
        }
        for number in obsolete {
            info!(
                group = self.broker.directory.group_name(number),
                "closing replica that is no longer assigned to this node"
            );
            self.close(number).await;
        }
        for (number, running) in &mut self.running {
            if self.broker.directory.allows(Feature::Compression) {
                running.replica.group.enable_blocks();
            }
            if running.is_hidden && !forced.contains_key(number) {
                info!(group = running.replica.name, "recovered Raft group");
                running.serve(&self.broker);
            }
        }
        self.failed.retain(|_, at| at.elapsed() < REOPEN_BACKOFF);
        let is_wanted = |number: &u16, replica: u64| wanted.get(number).is_some_and(|(_, id)| *id == replica);
        self.stopped.retain(|number, stopped| is_wanted(number, stopped.id));
        self.attempts.retain(|(number, id), _| is_wanted(number, *id));
        self.unreadable.retain(|(number, id), _| is_wanted(number, *id));
        self.finish_repairs(&wanted).await;
        self.recreate_stopped(&wanted).await;
        let numbers = wanted.keys().copied().collect();
        for (number, (group, id)) in &wanted {
            let (number, id) = (*number, *id);
            let is_known = self.running.contains_key(&number) || self.failed.contains_key(&number);
            let is_in_use = self.is_closing(number) || self.repairs.is_running(number);
            if is_known || is_in_use || self.stopped.contains_key(&number) {
                continue;
            }
            // The node is about to exit. Its replicas could meanwhile form their old quorum with other banned ones.
            if self.broker.peers.is_refused_as_banned() {
                break;
            }
            let forced = forced.get(&number);
            if forced.is_some_and(|forced| forced.step == RecoveryStep::Download) {
                continue;
            }
            if self.recreate_unreadable(number, group, id).await {
                self.failed.insert(number, Instant::now());
                continue;
            }
            match self.open(number, group, id, forced).await {
                Ok(running) => {
                    if let Some(before) = self.violated.get_mut(&number) {
                        before.log_index = running.replica.group.status().last.map_or(0, |last| last.index);
                    }
                    self.running.insert(number, running);
                }
                Err(error) if is_newer(&error) => self.stop(number, id, error.root_cause().to_string()),
                Err(error)
                    if is_caused_by_violation(&error) && self.record_violation(number, id, format!("{error:#}")) => {}
                Err(error) => {
                    let directory = self.volume.directory().join(GROUPS).join(&group.name);
                    let error = format!("{}: {error:#}", directory.display());
                    error!(group = group.name, error, "failed to open replica; retrying");
                    self.record_failure(number, error);
                }
            }
        }
        self.start_repairs(&wanted);
        self.broker.replicas.set_stopped(self.stopped.clone());
        let is_missing = |number: &u16| wanted.contains_key(number) && !self.running.contains_key(number);
        self.broker
            .replicas
            .failed
            .lock()
            .retain(|number, _| is_missing(number));
        self.delete_removed(numbers).await;
        if self.has_leftovers {
            let groups = self.volume.directory().join(GROUPS);
            let tidied = recovery::remove_leftovers(&groups, &self.broker.replicas).await;
            self.has_leftovers = tidied.unwrap_or_else(|error| {
                warn!(%error, "failed to remove leftover files of re-created replica");
                false
            });
        }
    }

    /// Delays the next attempt to open a replica, and shows the reason in its status until then.
    fn record_failure(&mut self, number: u16, reason: String) {
        self.failed.insert(number, Instant::now());
        self.broker.replicas.failed.lock().insert(number, reason);
    }

    fn start_repairs(&mut self, wanted: &AssignedReplicas) {
        for (number, (group, id)) in wanted {
            if let Some(running) = self.running.get(number) {
                self.repairs
                    .start(&self.broker, &running.replica, || recovery::other_replicas(group, *id));
            }
        }
    }

    /// Closes the replicas whose stores were repaired, so that they are reopened with the repaired copies.
    async fn finish_repairs(&mut self, wanted: &AssignedReplicas) {
        let is_wanted = |number, replica| {
            let is_trusted = !self.stopped.contains_key(&number) && !self.violated.contains_key(&number);
            is_trusted && wanted.get(&number).is_some_and(|(_, id)| *id == replica)
        };
        self.repairs.retain(is_wanted).await;
        for (number, repaired) in self.repairs.finish(&self.broker).await {
            self.close(number).await;
            self.failed.insert(number, Instant::now());
            // A dropped copy is made again after the replica has reopened.
            if let Some(repaired) = repaired
                && !self.is_closing(number)
                && state_repair::install(&self.broker, number, repaired).await
            {
                self.failed.remove(&number);
            }
        }
    }

    /// Stops a replica that holds data from a newer release, until a newer binary runs.
    fn stop(&mut self, number: u16, id: u64, newer: String) {
        let (program, group) = (self.volume.newest_version(), self.broker.directory.group_name(number));
        error!(
            group,
            replica = id,
            reason = newer,
            newest_program_here = program,
            "replica stopped because a newer release wrote to it; its files are unchanged; upgrade this node"
        );
        let stopped = StoppedReplica {
            id,
            reason: format!("{newer}; the newest version that wrote to this volume is {program}"),
            has_violation: false,
        };
        self.stopped.insert(number, stopped);
    }

    /// Records an invariant violation. Returns true, and stops the replica, if it is the second. The first may be due
    /// to corrupt memory, and the disk holds an earlier state.
    fn record_violation(&mut self, number: u16, id: u64, reason: String) -> bool {
        let log_index = u64::MAX;
        let before = self.violated.insert(number, ViolationRecord { id, log_index });
        let again = before.is_some_and(|before| before.id == id);
        if again {
            let group = self.broker.directory.group_name(number);
            error!(
                group,
                replica = id,
                reason,
                "replica stopped because its state still violates an invariant after reloading from disk"
            );
            let stopped = StoppedReplica {
                id,
                reason,
                has_violation: true,
            };
            self.stopped.insert(number, stopped);
        }
        again
    }

    /// Re-creates replicas that were stopped for an invariant violation, if another replica leads their Raft group.
    async fn recreate_stopped(&mut self, wanted: &AssignedReplicas) {
        let violating = self.stopped.iter().filter(|(_, stopped)| stopped.has_violation);
        for (number, _) in violating {
            let is_early = self.recreate_at.get(number).is_some_and(|from| Instant::now() < *from);
            let Some((group, id)) = wanted.get(number).filter(|_| !is_early) else {
                continue;
            };
            let pause = match recovery::recreate(&self.broker, *number, group, *id).await {
                true => RECREATE_BACKOFF,
                false => REOPEN_BACKOFF,
            };
            self.recreate_at.insert(*number, Instant::now() + pause);
        }
    }

    /// Re-creates a replica that cannot replay its log, because the others cannot supply a corrupt record. Returns true if
    /// that was granted. It has been closed for a while, so their leader has a quorum without it.
    async fn recreate_unreadable(&mut self, number: u16, group: &RaftGroup, id: u64) -> bool {
        let closings = self.unreadable.get(&(number, id)).copied().unwrap_or(0);
        if !RecoveryAction::Refetch.should_recreate(closings) {
            return false;
        }
        self.unreadable.remove(&(number, id));
        recovery::recreate(&self.broker, number, group, id).await
    }

    /// Deletes the data of replicas that were removed from the metadata.
    async fn delete_removed(&mut self, wanted: BTreeSet<u16>) {
        if self.cleaned_for.as_ref() == Some(&wanted) {
            return;
        }
        let kept = self.volume.stored_groups(Path::new(GROUPS));
        let Some(removed) = without_replica_here(&self.broker, self.volume.id(), &kept) else {
            return;
        };
        let mut is_complete = true;
        if !removed.is_empty() {
            if !topic_changes::catch_up(&self.broker).await {
                return;
            }
            let Some(removed) = without_replica_here(&self.broker, self.volume.id(), &kept) else {
                return;
            };
            // The metadata may have dropped a replica that is still running.
            let closing = self.closing.keys().filter(|number| self.is_closing(**number));
            let in_use = closing.chain(self.running.keys());
            let in_use: Vec<String> = in_use.map(|number| self.broker.directory.group_name(*number)).collect();
            for name in removed {
                if in_use.contains(&name) {
                    is_complete = false;
                    continue;
                }
                fail_point::reached(fail_point::BEFORE_REPLICA_DELETE);
                let directory = self.volume.directory().join(GROUPS).join(&name);
                match blocking::spawn(move || remove_group(&directory)).await {
                    Ok(Ok(())) => info!(group = name, "deleted data of removed replica"),
                    Ok(Err(error)) => warn!(group = name, %error, "failed to delete data of removed replica"),
                    Err(error) => warn!(group = name, %error, "failed to delete data of removed replica"),
                }
            }
        }
        self.cleaned_for = is_complete.then_some(wanted);
    }

    /// Reconciles until `stop`, then closes all replicas.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        let mut epochs = self.broker.metadata.subscribe();
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                changed = epochs.changed() => if changed.is_err() { break },
                _ = ticks.tick() => {
                    self.running.values().for_each(|running| running.replica.entry_cache.evict_unused());
                }
                () = stopped(&mut stop) => break,
            }
            self.reconcile().await;
        }
        let running = std::mem::take(&mut self.running);
        join_all(running.into_values().map(|running| running.close(&self.broker))).await;
        self.repairs.retain(|_, _| false).await;
    }

    fn is_closing(&self, number: u16) -> bool {
        self.closing.get(&number).is_some_and(|task| !task.is_finished())
    }

    async fn close(&mut self, number: u16) {
        if let Some(running) = self.running.remove(&number) {
            let (name, watch) = (running.replica.name.clone(), running.watch.clone());
            self.closing.insert(number, running.close(&self.broker).await);
            self.volume.set_aside_if_lost(&name, &watch);
        }
    }

    async fn open(
        &mut self,
        number: u16,
        group: &RaftGroup,
        id: u64,
        forced: Option<&GroupRecovery>,
    ) -> anyhow::Result<RunningReplica> {
        let opened = OpenedReplica {
            creation: group.creation,
            replica: id,
        };
        let directory = Path::new(GROUPS).join(&group.name);
        if forced.is_some_and(|forced| forced.source != RecoverySource::Nothing) {
            self.volume.adopt_group(&group.name, opened)?;
        }
        self.has_leftovers |= self.volume.opened(&group.name).is_some_and(|before| before != opened);
        let directory = match self.volume.open_group(&group.name, &directory, opened) {
            Err(lost @ VolumeError::Lost(_)) => {
                self.record_failed_recovery(recovery::ON_MISSING_DIRECTORY, number, group, id)
                    .await;
                return Err(lost.into());
            }
            opened => opened?,
        };
        let replica = self.open_or_recover(number, group, id, &directory, forced).await;
        if replica.is_err() {
            self.make_room(number, group, id, &directory).await;
        }
        let replica = Arc::new(replica?);
        info!(group = group.name, replica = id, "opened replica");
        let mut running = RunningReplica {
            replica: replica.clone(),
            is_hidden: forced.is_some(),
            tasks: TaskGroup::new(&self.broker.metrics),
            watch: ReplicaWatch::new(directory),
        };
        let broker = self.broker.clone();
        if running.is_hidden {
            broker.replicas.insert_hidden(replica.clone());
            spawn::for_recovery(&mut running.tasks, &Arc::new(OnReplica { broker, replica }));
        } else {
            running.serve(&broker);
            if group.founder == id && !replica.group.is_initialized() {
                running.tasks.spawn(bootstrap_group(broker, replica));
            }
        }
        Ok(running)
    }

    /// Frees space if the lack of it may be why a replica does not open: first its unfinished transfers, and then its whole copy.
    async fn make_room(&mut self, number: u16, group: &RaftGroup, id: u64, directory: &Path) {
        let has_space = || DiskUsage::of(directory).is_none_or(|usage| usage.has_space_for(0));
        if has_space() {
            return;
        }
        let config = config_of(&self.broker, number, group, id, directory);
        if let Err(error) = config.remove_snapshots(&FileDisk::default()).await {
            warn!(group = group.name, %error, "failed to remove unfinished snapshots from the full disk");
        }
        if has_space() || self.given_up_at.is_some_and(|at| at.elapsed() < GIVE_UP_INTERVAL) {
            return;
        }
        match refill_room::give_up_closed(&self.broker, number, id, directory.to_owned()).await {
            Ok(()) => {
                warn!(
                    group = group.name,
                    "giving up the old copy of a replica that cannot open on the full disk"
                );
                self.given_up_at = Some(Instant::now());
            }
            Err(reason) => warn!(
                group = group.name,
                reason, "replica lacks the disk space to open; free up space on this node, or enlarge its disk"
            ),
        }
    }

    /// Opens a replica. If it is corrupt, repairs it first or requests its re-creation.
    async fn open_or_recover(
        &mut self,
        number: u16,
        group: &RaftGroup,
        id: u64,
        directory: &Path,
        forced: Option<&GroupRecovery>,
    ) -> anyhow::Result<Replica> {
        let damaged = match open(&self.broker, number, group, id, directory, forced).await? {
            Ok(replica) => {
                self.attempts.remove(&(number, id));
                return Ok(replica);
            }
            Err(damaged) => damaged,
        };
        let config = config_of(&self.broker, number, group, id, directory);
        let (disk, transport) = disk_and_transport(&self.broker, config.identity);
        let mut action =
            recovery::rebuild(&self.broker.metrics, &config, disk.clone(), transport, group, &damaged).await;
        // Re-creating the replica needs a leader, and electing one may need this replica's vote.
        if action == RecoveryAction::Rescan && !recovery::another_leads(&self.broker, number) {
            let (others, state) = (recovery::other_replicas(group, id), directory.join(STATE));
            let copied =
                state_repair::copy_from_peer(&self.broker, number, others, &config, disk, state, damaged.applied).await;
            if copied.context("failed to copy state from another replica")? {
                action = RecoveryAction::Rebuilt;
            }
        }
        if action == RecoveryAction::Rebuilt {
            match open(&self.broker, number, group, id, directory, forced).await? {
                Ok(replica) => {
                    self.attempts.remove(&(number, id));
                    return Ok(replica);
                }
                Err(again) => {
                    warn!(group = group.name, reason = %again.reason, "failed to open rebuilt log");
                    action = RecoveryAction::Recreate;
                }
            }
        }
        self.record_failed_recovery(action, number, group, id).await;
        Err(anyhow::Error::new(damaged.reason).context("replica is damaged"))
    }

    /// Counts a failed recovery attempt, and requests re-creation of the replica once the attempts are exhausted.
    async fn record_failed_recovery(&mut self, action: RecoveryAction, number: u16, group: &RaftGroup, id: u64) {
        let attempts = self.attempts.entry((number, id)).or_default();
        *attempts += 1;
        if action.should_recreate(*attempts) {
            recovery::recreate(&self.broker, number, group, id).await;
        }
    }
}

/// Returns true if the error was caused by data from a newer release.
fn is_newer(error: &anyhow::Error) -> bool {
    is_caused_by(error, format::is_newer)
}

/// Returns true if the error was caused by an invariant violation.
fn is_caused_by_violation(error: &anyhow::Error) -> bool {
    is_caused_by(error, is_violation)
}

fn is_caused_by(error: &anyhow::Error, kind: fn(&io::Error) -> bool) -> bool {
    let mut causes = error.chain();
    causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(kind))
}
