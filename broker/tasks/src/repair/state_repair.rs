//! Repairs a replica's corrupt store from the other replicas. Needs no leader, and the replica keeps its id, log and
//! vote.
//!
//! A store that opens is repaired in the background while its replica votes, leads and serves the readable data
//! ([`StateRepairs`]). A store that does not open is copied from a peer ([`copy_from_peer`]).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_raft_store::blocking;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::GroupConfig;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;
use flotilla_store::machine::{PageSource, RepairError, RepairedStore, StateReader};
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::recovery;
use super::state_pages::PeerStore;
use crate::disk_usage::DiskUsage;

/// Minimum backoff after a failed attempt. The backoff is also at least [`BACKOFF_FACTOR`] times the attempt's
/// duration.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_FACTOR: u32 = 4;
/// Maximum wait for a replica's turn to reopen. With fewer than three open replicas, the turn never comes.
const TURN_WAIT_MAX: Duration = Duration::from_secs(60);

/// The repairs on this node, by Raft group.
#[derive(Debug, Default)]
pub struct StateRepairs {
    running: BTreeMap<u16, RepairAttempt>,
    failed: BTreeMap<u16, FailedRepair>,
}

#[derive(Debug)]
struct RepairAttempt {
    replica: u64,
    is_only_replica: bool,
    state: StateReader,
    started: Instant,
    /// Set once the task is seen to be finished.
    took: Option<Duration>,
    cancelled: Arc<AtomicBool>,
    task: JoinHandle<Result<RepairedStore, RepairError>>,
}

impl RepairAttempt {
    /// Returns true if the outcome should be acted on now. Reopening replays the entries written during the attempt, so
    /// the longer it took, the longer an open replica waits for a moment when the quorum does not need it.
    fn is_due(&mut self, broker: &Broker, raft_group: u16) -> bool {
        if !self.task.is_finished() {
            return false;
        }
        let elapsed = self.started.elapsed();
        let took = *self.took.get_or_insert(elapsed);
        elapsed >= took + TURN_WAIT_MAX.min(took * BACKOFF_FACTOR)
            || broker
                .replicas
                .get(raft_group)
                .is_none_or(|replica| recovery::may_close(broker, &replica))
    }
}

#[derive(Debug)]
struct FailedRepair {
    retry_at: Instant,
    needs_whole_state: bool,
}

impl StateRepairs {
    /// Starts an attempt if the replica's store is damaged and one is due. `others` gives the ids and nodes of its peers.
    pub fn start(&mut self, broker: &Arc<Broker>, replica: &Replica, others: impl FnOnce() -> Vec<(u64, String)>) {
        let number = replica.number;
        if !replica.state.is_damaged() {
            self.failed.remove(&number);
            return;
        }
        if self.is_running(number)
            || self
                .failed
                .get(&number)
                .is_some_and(|failed| Instant::now() < failed.retry_at)
        {
            return;
        }
        info!(group = replica.name, "repairing state store");
        let others = others();
        let is_only_replica = others.is_empty();
        let peers = PeerStore::all(broker, number, others);
        let cancelled = Arc::new(AtomicBool::new(false));
        let (state, flag) = (replica.state.clone(), cancelled.clone());
        let (flush, has_space) = (broker.settings.log.flush, space_check(broker));
        let task = blocking::spawn_waiting(move || {
            state.repair(&sources(&peers), flush, has_space, || flag.load(Ordering::Relaxed))
        });
        let attempt = RepairAttempt {
            replica: replica.id,
            is_only_replica,
            state: replica.state.clone(),
            started: Instant::now(),
            took: None,
            cancelled,
            task,
        };
        self.running.insert(number, attempt);
    }

    /// Immediately retries a failed attempt for a replica that closed itself. Another failure discards its state.
    pub fn retry(&mut self, broker: &Arc<Broker>, replica: &Replica, others: Vec<(u64, String)>) {
        if self.failed.remove(&replica.number).is_some() {
            self.start(broker, replica, || others);
        }
    }

    /// Returns true if an attempt holds the store open. It outlives a replica that closes because apply needs a corrupt
    /// record.
    pub fn is_running(&self, raft_group: u16) -> bool {
        self.running.contains_key(&raft_group)
    }

    /// Returns true if the last attempt showed that copying individual records is not enough.
    pub fn needs_whole_state(&self, raft_group: u16) -> bool {
        !self.is_running(raft_group)
            && self
                .failed
                .get(&raft_group)
                .is_some_and(|failed| failed.needs_whole_state)
    }

    /// Cancels the attempts for which `is_wanted` returns false, and waits for them to end.
    pub async fn retain(&mut self, is_wanted: impl Fn(u16, u64) -> bool) {
        let unwanted = self
            .running
            .extract_if(.., |number, attempt| !is_wanted(*number, attempt.replica));
        let unwanted: Vec<_> = unwanted.collect();
        for (_, attempt) in unwanted {
            attempt.cancelled.store(true, Ordering::Relaxed);
            drop(attempt.task.await);
        }
    }

    /// Collects the finished attempts. Returns the Raft groups whose replicas are to be reopened, each with the copy to
    /// [`install`] in between, if there is one.
    pub async fn finish(&mut self, broker: &Broker) -> Vec<(u16, Option<RepairedStore>)> {
        let finished: Vec<_> = self
            .running
            .extract_if(.., |number, attempt| attempt.is_due(broker, *number))
            .collect();
        let mut reopened = Vec::new();
        for (number, mut attempt) in finished {
            let outcome = (&mut attempt.task).await;
            match outcome.unwrap_or_else(|error| Err(io::Error::other(error).into())) {
                Ok(repaired) => reopened.push((number, Some(repaired))),
                Err(error) => reopened.extend(self.fail(broker, number, &attempt, &error).then_some((number, None))),
            }
        }
        reopened
    }

    /// Schedules the next attempt. Returns whether the replica is to be reopened.
    fn fail(&mut self, broker: &Broker, number: u16, attempt: &RepairAttempt, error: &RepairError) -> bool {
        let (group, pause) = (
            broker.directory.group_name(number),
            BACKOFF_MIN.max(attempt.took.unwrap_or_default() * BACKOFF_FACTOR),
        );
        error!(group, %error, retry_in = ?pause, "failed to repair state store");
        let needs_whole_state = match error {
            RepairError::WritesStopped(_) => return true,
            RepairError::NeedsWholeState(_) | RepairError::InsufficientSpace => true,
            RepairError::Missing(_) => !broker.directory.allows(Feature::StateRepair),
            RepairError::Io(_) => false,
        };
        let retry_at = Instant::now() + pause;
        self.failed.insert(
            number,
            FailedRepair {
                retry_at,
                needs_whole_state,
            },
        );
        // A closed replica would close again at the same record, which the others may have trimmed by now.
        let is_closed = broker.replicas.get(number).is_none();
        let should_discard = match attempt.is_only_replica {
            // An untrimmed log rebuilds the whole state.
            true => is_closed || attempt.state.freed() == 0,
            false if broker.directory.allows(Feature::StateRepair) => {
                is_closed && recovery::another_is_open(broker, number)
            }
            false => is_closed && recovery::another_leads(broker, number),
        };
        should_discard && !matches!(error, RepairError::Io(_)) && recovery::discard_state(&attempt.state)
    }
}

/// Replaces a closed replica's store with a repaired copy. Returns true on success.
pub async fn install(broker: &Broker, raft_group: u16, repaired: RepairedStore) -> bool {
    let group = broker.directory.group_name(raft_group);
    let installed = blocking::spawn(move || repaired.install()).await;
    if let Err(error) = installed.unwrap_or_else(|error| Err(io::Error::other(error))) {
        warn!(group, %error, "failed to install repaired state store; reopening the previous one");
        return false;
    }
    broker.metrics.states_repaired.inc();
    info!(group, "repaired state store");
    true
}

/// Copies a peer's state to a replica whose log is intact but starts after its own state (at `applied`), so that it can
/// vote again. Only for a Raft group without a leader, because only then is the peer's state constant. The peer's log
/// may be shorter, since this replica applies the rest from its own. Returns true if the state was replaced.
pub async fn copy_from_peer(
    broker: &Arc<Broker>,
    raft_group: u16,
    others: Vec<(u64, String)>,
    config: &GroupConfig,
    disk: FileDisk,
    directory: PathBuf,
    applied: Option<LogId>,
) -> io::Result<bool> {
    if config.log_continues(disk.clone(), applied, applied).await? {
        return Ok(false);
    }
    for first in 0..others.len() {
        let peers = PeerStore::all(broker, raft_group, [&others[first..], &others[..first]].concat());
        let Some(probe) = peers.first().map(|peer| peer.fetch(&[], &[])) else {
            break;
        };
        let Some(theirs) = probe.await.ok().and_then(|page| page.applied) else {
            continue;
        };
        if !config.log_continues(disk.clone(), applied, Some(theirs)).await? {
            continue;
        }
        let (directory, flush, has_space) = (directory.clone(), broker.settings.log.flush, space_check(broker));
        let copied = blocking::spawn_waiting(move || {
            RepairedStore::from_peers(&directory, theirs, &sources(&peers), flush, has_space)
        })
        .await;
        match copied.map_err(io::Error::other)? {
            Ok(repaired) => return Ok(install(broker, raft_group, repaired).await),
            Err(error) => warn!(node = others[first].1, %error, "failed to copy state from another replica"),
        }
    }
    Ok(false)
}

fn space_check(broker: &Broker) -> impl Fn(u64) -> bool + use<> {
    let data = broker.settings.data.clone();
    move |bytes| DiskUsage::of(&data).is_none_or(|level| level.has_space_for(bytes))
}

fn sources(peers: &[PeerStore]) -> Vec<&dyn PageSource> {
    peers.iter().map(|peer| peer as &dyn PageSource).collect()
}
