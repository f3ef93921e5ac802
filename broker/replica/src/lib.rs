//! Tracks the Raft group replicas on this node, and provides the paths that propose to and read from their logs. The Raft
//! engine is compiled here ([`raft`]).

pub mod cold;
mod copy_throttle;
mod entry_cache;
pub mod entry_reader;
pub mod load_meter;
pub mod offset_commits;
pub mod propose;
pub mod quorum;
pub mod raft;
mod recent_epochs;
mod sync_times;
pub mod tiers;
pub mod upload_limits;
pub mod waiting_budget;
pub mod waiting_space;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flotilla_process::clock::Clock;
use flotilla_process::memory;
use flotilla_raft_store::group::{RefillSpace, StopReason};
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_state::limits::{UNIQUE_KEY_BYTES, WAITING_BYTES};
use flotilla_store::machine::StateReader;
use flotilla_transport::peer::{DigestInfo, DownloadInfo, ReplicaInfo};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::entry_cache::EntryCache;
use crate::load_meter::LoadMeter;
use crate::offset_commits::OffsetCommits;
use crate::raft::BrokerGroup;
use crate::recent_epochs::RecentEpochs;
use crate::sync_times::SyncTimes;
use crate::tiers::cache::BlockCache;
use crate::upload_limits::UploadLimits;
use crate::waiting_budget::{WaitingBudget, WaitingUsage};
use crate::waiting_space::WaitingSpace;

#[derive(Debug)]
pub struct Replica {
    /// The Raft group's number, which is encoded in message positions.
    pub number: u16,
    pub name: String,
    /// Identifies the cluster, the Raft group and the group's creation.
    pub identity: GroupIdentity,
    /// This replica's Raft id.
    pub id: u64,
    /// The Raft group, which owns the log.
    pub group: BrokerGroup,
    /// The applied state.
    pub state: StateReader,
    /// The clock that the nodes agree on.
    pub clock: Arc<Clock>,
    /// Measures the load of the group's queues while this replica is leader.
    pub load: Arc<LoadMeter>,
    /// Consumer offset commits that are waiting to be proposed.
    pub offset_commits: OffsetCommits,
    /// Signalled when the set of waiting messages or the leadership changes.
    pub waiting: Arc<watch::Sender<()>>,
    /// The disk space that waiting messages may use while this replica is leader.
    pub waiting_space: Mutex<WaitingSpace>,
    pub entry_cache: EntryCache,
    /// The node's cache of tiered messages.
    pub blocks: Arc<BlockCache>,
    pub tiering_backlog: Mutex<tiers::Backlog>,
    pub bucket_findings: Mutex<tiers::BucketFindings>,
    /// See [`ReplicaInfo::disk_pressure_at`].
    pub disk_pressure_at: Mutex<Option<u64>>,
    /// Whether too few voters have disk space for a quorum.
    pub is_quorum_full: AtomicBool,
    /// See [`ReplicaInfo::refill_lacking_bytes`].
    pub refill_lacking_bytes: AtomicU64,
    /// The bytes that the current series of reclaims adds to the archive and the log before it frees more than that.
    pub reclaim_bytes: AtomicU64,
    /// The term of the uninterrupted leadership in which this replica brought its topics in line with the metadata.
    pub reconciled_term: Mutex<Option<u64>>,
    /// Whether this replica has caught up with the others, apart from a small lag.
    caught_up: AtomicBool,
    /// A log index that another replica had committed and this one had not applied, and when that was noticed.
    missing_entry: Mutex<Option<(u64, Instant)>>,
}

/// The lag, in entries, up to which a replica counts as caught up. Covers a brief burst of load.
pub const CAUGHT_UP_LAG_MAX: u64 = 4_096;
/// A replica that is missing a committed entry for longer than this is stalled. Its disk may hang while the rest of the
/// node works.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The handles that a replica shares with its state machine.
pub struct MachineHandles {
    pub state: StateReader,
    pub load: Arc<LoadMeter>,
    /// Signals changes to the waiting messages.
    pub waiting: Arc<watch::Sender<()>>,
}

/// The handles that all replicas of a node share.
pub struct NodeHandles {
    pub clock: Arc<Clock>,
    pub blocks: Arc<BlockCache>,
}

impl Replica {
    /// Wraps an opened Raft group. A replica that was already initialized counts as caught up until it is first
    /// compared with the others.
    pub fn new(
        number: u16,
        name: String,
        identity: GroupIdentity,
        id: u64,
        group: BrokerGroup,
        MachineHandles { state, load, waiting }: MachineHandles,
        NodeHandles { clock, blocks }: NodeHandles,
    ) -> Self {
        let caught_up = AtomicBool::new(group.is_initialized());
        Self {
            number,
            name,
            identity,
            id,
            group,
            state,
            clock,
            load,
            offset_commits: OffsetCommits::default(),
            waiting,
            waiting_space: Mutex::default(),
            entry_cache: EntryCache::new(memory::budgets().entry_cache),
            blocks,
            tiering_backlog: Mutex::default(),
            bucket_findings: Mutex::default(),
            disk_pressure_at: Mutex::default(),
            is_quorum_full: AtomicBool::new(false),
            refill_lacking_bytes: AtomicU64::new(0),
            reclaim_bytes: AtomicU64::new(0),
            reconciled_term: Mutex::default(),
            caught_up,
            missing_entry: Mutex::default(),
        }
    }

    /// Returns whether this replica leads and may delete data by its topics' settings. A new leader can have older ones
    /// until it has applied its log and the changes that were made while the Raft group had no leader.
    pub fn is_reconciled_leader(&self) -> bool {
        let leadership = self.group.leadership();
        leadership.is_leader && *self.reconciled_term.lock() == Some(leadership.term)
    }

    /// Returns whether this replica is fresh enough to serve reads. A leader always is.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Relaxed) || self.group.is_leader()
    }

    /// Updates the caught-up flag by comparing this replica with the most advanced of `others`.
    pub fn update_caught_up(&self, others: impl IntoIterator<Item = ReplicaInfo>) {
        let others: Vec<ReplicaInfo> = others.into_iter().collect();
        let furthest = others.iter().map(|other| other.committed_index).max().unwrap_or(0);
        let caught_up = self.is_in_sync_with(others) && self.is_making_progress(furthest, Instant::now());
        self.caught_up.store(caught_up, Ordering::Relaxed);
    }

    /// Returns false if this replica has been missing a committed entry for too long, however small its lag is.
    fn is_making_progress(&self, furthest: u64, now: Instant) -> bool {
        let applied = self.state.applied().map_or(0, |id| id.index);
        let mut missing = self.missing_entry.lock();
        match *missing {
            Some((index, since)) if applied < index => now.duration_since(since) < STALL_TIMEOUT,
            _ => {
                *missing = (applied < furthest).then_some((furthest, now));
                true
            }
        }
    }

    /// Returns whether this replica is a voter and lags at most [`CAUGHT_UP_LAG_MAX`] entries behind `others`.
    pub fn is_in_sync_with(&self, others: impl IntoIterator<Item = ReplicaInfo>) -> bool {
        let status = self.group.status();
        let votes = status
            .members
            .iter()
            .any(|member| member.replica == self.id && member.voter);
        let furthest = others.into_iter().map(|other| other.committed_index).max().unwrap_or(0);
        let applied = status.applied.map_or(0, |id| id.index);
        votes && applied + CAUGHT_UP_LAG_MAX >= furthest
    }

    /// Returns the reason if this replica stopped because it cannot read data written by a newer release.
    pub fn newer_format_reason(&self) -> Option<String> {
        match self.group.status().stopped {
            Some(StopReason::Newer(reason)) => Some(reason),
            _ => self.state.newer_format().map(|newer| newer.to_string()),
        }
    }

    /// Returns the reason if this replica stopped because of an invariant violation.
    pub fn invariant_violation(&self) -> Option<String> {
        match self.group.status().stopped {
            Some(StopReason::Contradiction(found)) => Some(found.to_string()),
            _ => None,
        }
    }

    /// Returns the status that is reported to other processes.
    pub fn info(&self) -> ReplicaInfo {
        let status = self.group.status();
        let ((found, repaired), (remaining, size)) = (self.group.damage(), self.group.refill_progress());
        ReplicaInfo {
            id: self.id,
            voters: self.group.voter_sets(),
            last_term: status.last.map_or(0, |id| id.term),
            leader: status.leader,
            term: status.term,
            last_index: status.last.map_or(0, |id| id.index),
            flushed_index: status.flushed.map_or(0, |id| id.index),
            committed_index: status.committed.map_or(0, |id| id.index),
            applied_index: status.applied.map_or(0, |id| id.index),
            log_offset_end: status.log_offsets.1,
            bytes: status.log_bytes + self.state.table_bytes(),
            refill_fetched_bytes: (size > 0).then(|| size.saturating_sub(remaining)),
            closed: status.closed,
            digest: self.last_digest(),
            disk_pressure_at: *self.disk_pressure_at.lock(),
            is_damaged: Some(found > repaired || self.state.is_damaged()),
            refill_lacking_bytes: self.refill_lacking_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns whether new messages must be rejected for the sake of the followers' disks.
    pub fn is_quorum_full(&self) -> bool {
        self.is_quorum_full.load(Ordering::Relaxed)
    }

    /// Returns the most recently computed state digest.
    pub fn last_digest(&self) -> Option<DigestInfo> {
        let digest = self.state.last_digest()?;
        Some(DigestInfo {
            nonce: digest.nonce,
            index: digest.log_id.index,
            value: digest.value,
        })
    }
}

/// A replica that this binary keeps closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoppedReplica {
    /// Its Raft id.
    pub id: u64,
    /// Why it is closed.
    pub reason: String,
    /// True for an invariant violation, false if a newer release wrote to the replica.
    pub has_violation: bool,
}

/// All replicas of a node, by the number of their Raft group.
#[derive(Debug, Default)]
pub struct Replicas {
    /// Durations of the log fsyncs that sends wait for.
    pub syncs: Arc<SyncTimes>,
    /// Held while a replica archives old messages: the disk has free space for only one at a time.
    pub archiving: tokio::sync::Mutex<()>,
    /// Makes refills take turns if the disk has no room for all of them.
    pub refill_space: Arc<RefillSpace>,
    pub uploads: UploadLimits,
    /// When a replica on this node last transferred its leadership.
    pub last_transfer: Mutex<Option<Instant>>,
    /// Tells whether a candidate for leadership has current metadata.
    pub epochs: Mutex<RecentEpochs>,
    /// The Raft groups that this node downloads for a restore, by number.
    pub downloads: Mutex<BTreeMap<u16, DownloadInfo>>,
    /// Why replicas have closed or failed to open, by Raft group, until they open again.
    pub failed: Mutex<BTreeMap<u16, String>>,
    open: RwLock<BTreeMap<u16, Arc<Replica>>>,
    /// Replicas that are open but must serve no requests, because their Raft group is being recovered.
    hidden: RwLock<BTreeMap<u16, Arc<Replica>>>,
    stopped: RwLock<BTreeMap<u16, StoppedReplica>>,
}

impl Replicas {
    /// Returns this node's replica of a Raft group, if it is open.
    pub fn get(&self, raft_group: u16) -> Option<Arc<Replica>> {
        self.open.read().get(&raft_group).cloned()
    }

    /// Like [`Replicas::get`], but includes a replica that is being recovered.
    pub fn get_even_if_hidden(&self, raft_group: u16) -> Option<Arc<Replica>> {
        let hidden = self.hidden.read().get(&raft_group).cloned();
        hidden.or_else(|| self.get(raft_group))
    }

    /// Returns whether this replica still serves requests.
    pub fn contains(&self, replica: &Arc<Replica>) -> bool {
        let open = self.open.read();
        open.get(&replica.number).is_some_and(|open| Arc::ptr_eq(open, replica))
    }

    /// Returns all open replicas.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.open.read().values().cloned().collect()
    }

    /// Returns the replicas that are leaders.
    pub fn leading(&self) -> Vec<Arc<Replica>> {
        let mut replicas = self.all();
        replicas.retain(|replica| replica.group.is_leader());
        replicas
    }

    /// Returns the waiting messages that all replicas have in memory, and how many the node's budget allows.
    pub fn waiting_usage(&self) -> WaitingUsage {
        let mut usage = WaitingUsage {
            messages: 0,
            undecided: 0,
            limit: memory::budgets().waiting / WAITING_BYTES,
        };
        for replica in self.all() {
            let (messages, undecided) = replica.state.waiting_in_memory();
            usage.messages += messages;
            usage.undecided += undecided;
        }
        usage
    }

    /// Returns how many deduplication keys each replica has memory for.
    pub fn unique_keys_max(&self) -> usize {
        memory::budgets().unique_keys / UNIQUE_KEY_BYTES / self.open.read().len().max(1)
    }

    /// Returns the memory that is left for the waiting messages of a replica.
    pub fn waiting_budget(&self, replica: &Replica) -> WaitingBudget {
        WaitingBudget::new(self.waiting_usage(), replica.state.waiting_in_memory())
    }

    /// Adds an opened replica, unless it has already hit an invariant violation: it starts applying entries before it
    /// is added.
    pub fn insert(&self, replica: Arc<Replica>) {
        let mut open = self.open.write();
        // If a violation is detected later, its handler removes the replica.
        if !replica.state.has_violation() {
            open.insert(replica.number, replica.clone());
        }
        self.hidden.write().remove(&replica.number);
    }

    /// Adds an opened replica that requests do not see until it is [inserted](Replicas::insert).
    pub fn insert_hidden(&self, replica: Arc<Replica>) {
        self.hidden.write().insert(replica.number, replica);
    }

    /// Returns the replicas that this binary keeps closed, each with the reason: data from a newer release, or an
    /// invariant violation.
    pub fn stopped(&self) -> BTreeMap<u16, String> {
        let stopped = self.stopped.read();
        let reasons = stopped
            .iter()
            .map(|(number, stopped)| (*number, stopped.reason.clone()));
        reasons.collect()
    }

    /// Returns the replicas that are stopped or have failed, each with the reason.
    pub fn closed(&self) -> BTreeMap<u16, String> {
        let failed = self.failed.lock().clone();
        failed.into_iter().chain(self.stopped()).collect()
    }

    /// Returns whether the replica of this Raft group is stopped because of an invariant violation.
    pub fn has_violation(&self, raft_group: u16) -> bool {
        self.stopped
            .read()
            .get(&raft_group)
            .is_some_and(|stopped| stopped.has_violation)
    }

    /// Returns whether any replica on this node requires a newer release.
    pub fn needs_newer_release(&self) -> bool {
        self.stopped.read().values().any(|stopped| !stopped.has_violation)
    }

    /// Replaces the set of stopped replicas.
    pub fn set_stopped(&self, stopped: BTreeMap<u16, StoppedReplica>) {
        *self.stopped.write() = stopped;
    }

    /// Returns the status of all replicas, open or stopped, as reported to other processes.
    pub fn infos(&self) -> BTreeMap<u16, ReplicaInfo> {
        let stopped = self.stopped().into_iter().map(|(number, reason)| {
            let closed = Some(reason);
            (
                number,
                ReplicaInfo {
                    closed,
                    ..ReplicaInfo::default()
                },
            )
        });
        let hidden: Vec<Arc<Replica>> = self.hidden.read().values().cloned().collect();
        let open = hidden.into_iter().chain(self.all());
        let open = open.map(|replica| (replica.number, replica.info()));
        stopped.chain(open).collect()
    }

    /// Removes a replica so that it can be closed.
    pub fn remove(&self, raft_group: u16) -> Option<Arc<Replica>> {
        let hidden = self.hidden.write().remove(&raft_group);
        self.open.write().remove(&raft_group).or(hidden)
    }
}
