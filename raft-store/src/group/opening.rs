//! Opens a replica: recovers its log and state, finishes work interrupted by a crash, and starts the engine.

use std::io;
use std::sync::{Arc, OnceLock};

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{AsyncRuntime, Instant, Raft};
use tokio::sync::watch;

use super::status::stop_reason;
use super::{Engine, EngineTypes, Group, GroupConfig, GroupShared, StopReason};
use crate::accumulator::Accumulator;
use crate::apply::Applier;
use crate::batching::Batching;
use crate::blocking;
use crate::commit_log::{CommitLog, OpenError, RebuiltFile, Record, RecordKind};
use crate::convert;
use crate::decoded::DecodedEntries;
use crate::disk::Disk;
use crate::divergence::DivergenceGuard;
use crate::early_election::EarlyElection;
use crate::error::or_text;
use crate::flushed_mark::FlushedMark;
use crate::format::NewerFormat;
use crate::frames::Frames;
use crate::install;
use crate::leadership::{LeadershipWatch, NodeNames};
use crate::log_id::LogId;
use crate::log_store::LogStore;
use crate::network::client::RaftClientFactory;
use crate::network::pipeline::Followers;
use crate::network::quiet::HeartbeatGate;
use crate::network::records::PeerRecordSource;
use crate::network::room::Room;
use crate::read_index::ReadIndex;
use crate::state_machine::StateMachine;
use crate::transport::Transport;
use crate::type_config::engine_config;

/// Watches the engine's vote, role and membership.
type ServerMetrics<Rt, S> = WatchReceiverOf<EngineTypes<Rt, S>, RaftServerMetrics<EngineTypes<Rt, S>>>;

pub(super) fn damaged(error: OpenError) -> io::Error {
    match error {
        OpenError::Io(error) => error,
        // The file is intact but belongs to another Raft group, so it must not be rebuilt or discarded.
        OpenError::Foreign { .. } => io::Error::new(io::ErrorKind::PermissionDenied, error.to_string()),
        other => io::Error::new(io::ErrorKind::InvalidData, other.to_string()),
    }
}

/// Rejects a record that contains data from a newer release. Runs before the replica joins its group: otherwise it
/// could be elected but be unable to lead.
pub(super) fn check_record<S: StateMachine>(record: &Record) -> Result<(), NewerFormat> {
    match record.kind {
        RecordKind::Blank => Ok(()),
        RecordKind::Normal => S::check(&Frames::of_entry(record.payload.clone())?),
        RecordKind::Membership => convert::check_membership(&record.payload),
    }
}

/// Opens the log. With async flush, an applied entry may never have been durable in the log, so its absence is not
/// corruption.
async fn open_log<D: Disk, S: StateMachine>(
    config: &GroupConfig,
    disk: &D,
    applied: Option<LogId>,
) -> io::Result<CommitLog<D>> {
    let (directory, options) = (config.log_directory(), config.log_options(check_record::<S>));
    disk.create_folder(&directory).await?;
    // Tried with `applied` first, which spares reading most of the last log file.
    match CommitLog::open(disk.clone(), &directory, config.identity, options, applied).await {
        Err(error @ OpenError::Damaged { .. }) if !config.flush_sync => {
            let log = CommitLog::open(disk.clone(), &directory, config.identity, options, None)
                .await
                .map_err(damaged)?;
            // The vote and the first entry are always fsynced: without them files were lost, not a tail.
            match log.vote().is_some() && log.last().is_some() {
                true => Ok(log),
                false => Err(damaged(error)),
            }
        }
        opened => opened.map_err(damaged),
    }
}

/// Rolls the state back until the log holds its last applied entry. This needs no peer: after a power loss every replica's state
/// may be ahead of its log.
fn roll_back_to_log<D: Disk, S: StateMachine>(state: &mut S, log: &CommitLog<D>) -> io::Result<()> {
    let (last, purged) = (log.last(), log.purged().map(|id| id.index));
    let is_lost = |id: &LogId| Some(id.index) > purged && log.log_id(id.index) != Some(*id);
    while let Some(applied) = state.applied().filter(is_lost) {
        let end = applied.index.min(last.map_or(0, |last| last.index + 1));
        if !state.roll_back(purged, end)? {
            let text = format!(
                "the state reflects entry {applied}, which the log has lost, and has no checkpoint to roll back to"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        tracing::warn!(from = %applied, to = or_text(state.applied(), "none"), "rolled back a state that was ahead of its log");
    }
    if purged.is_some() {
        // There is no rollback point yet after a repair of the store, or a purge with sync flush or by an older release.
        state.keep_rollback_point();
    }
    Ok(())
}

/// Checks that the log continues where the state ends, without a gap on either side.
fn check_log_continues<D: Disk>(applied: Option<LogId>, log: &CommitLog<D>) -> io::Result<()> {
    let damaged = |text| Err(io::Error::new(io::ErrorKind::InvalidData, text));
    let (last, purged) = (log.last(), log.purged());
    if applied > last {
        return damaged(format!(
            "the state has applied {}, but the log ends at {}: flushed entries are missing",
            or_text(applied, "no entry"),
            or_text(last, "its start")
        ));
    }
    match purged {
        Some(purged) if applied < Some(purged) => damaged(format!(
            "the state has applied {}, but the log is purged up to {purged}; without its directory, this replica \
                is re-created from a snapshot of another replica",
            or_text(applied, "no entry")
        )),
        _ => Ok(()),
    }
}

/// Opens the log, finishes an interrupted snapshot installation, and leaves `state` at an entry that the log continues.
pub(super) async fn recover_log<D: Disk, S: StateMachine>(
    config: &GroupConfig,
    disk: &D,
    state: &mut S,
) -> io::Result<CommitLog<D>> {
    if let Some((_, members)) = state.membership() {
        convert::check_membership(&members)?;
    }
    let snapshots = config.snapshot_directory();
    let interrupted = install::interrupted(disk, &snapshots).await?;
    let log = open_log::<D, S>(config, disk, state.applied()).await?;
    let recovered = async {
        install::recover(disk, &snapshots, interrupted, &log, state).await?;
        if log.is_async() {
            blocking::in_place(|| roll_back_to_log(state, &log))?;
        }
        check_log_continues(state.applied(), &log)
    };
    close_on_error(&log, recovered.await).await?;
    Ok(log)
}

/// Closes the log if a step of opening the replica has failed, so that none of its writes overlaps the next attempt.
async fn close_on_error<D: Disk, T>(log: &CommitLog<D>, outcome: io::Result<T>) -> io::Result<T> {
    if outcome.is_err() {
        log.close().await;
    }
    outcome
}

/// Returns the source of replacements for corrupt records: the engine's current members, or `others` while the engine
/// is starting, when it already reads the log.
fn peer_record_source<Rt: AsyncRuntime, T: Transport, S: StateMachine>(
    transport: T,
    own: u64,
    members: Arc<OnceLock<ServerMetrics<Rt, S>>>,
    others: Vec<(u64, String)>,
) -> PeerRecordSource<Rt, T> {
    PeerRecordSource::new(transport, move || {
        let Some(metrics) = members.get() else {
            return others.clone();
        };
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes();
        let others = members.filter(|(id, _)| **id != own);
        others.map(|(id, member)| (*id, member.node.clone())).collect()
    })
}

/// Converts an engine startup failure to an error. `found` and `repaired` count corrupt records.
fn startup_error(error: String, stopped: Option<StopReason>, found: u64, repaired: u64) -> io::Error {
    if let Some(StopReason::Contradiction(violation)) = stopped {
        return violation.into();
    }
    let kind = match found > repaired {
        true => io::ErrorKind::InvalidData,
        false => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Opens the replica's log and state and joins the Raft group. An interrupted snapshot installation is finished
    /// first.
    ///
    /// A log that lost flushed entries, or has corruption other than a torn tail, causes an error of kind
    /// `InvalidData`: such a replica must not vote. Data from a newer release causes an error that satisfies
    /// [`crate::format::is_newer`], and nothing is changed.
    pub async fn open(config: GroupConfig, disk: D, transport: T, state: S) -> io::Result<Self> {
        Self::open_among(config, disk, transport, state, Vec::new()).await
    }

    /// Like [`Group::open`], given the ids and nodes of the other replicas. Corrupt records can then be repaired from
    /// them during startup.
    pub async fn open_among(
        config: GroupConfig,
        disk: D,
        transport: T,
        mut state: S,
        others: Vec<(u64, String)>,
    ) -> io::Result<Self> {
        let log = recover_log(&config, &disk, &mut state).await?;
        let snapshots = config.snapshot_directory();
        let room = Room::new(disk.clone(), snapshots.clone());
        let engine = engine_config(config.identity.to_string(), config.timing);
        let members = Arc::new(OnceLock::new());
        let source = peer_record_source::<Rt, T, S>(transport.clone(), config.replica, members.clone(), others);
        log.borrow_from(Arc::new(source));
        let applier = Applier::new(state, log.clone(), disk.clone(), snapshots, config.identity);
        let decoded = Arc::new(DecodedEntries::new(config.decoded_bytes()));
        let applier = applier.with_decoded(decoded.clone());
        let stopped = applier.stopped();
        let batching = Arc::new(Batching::default());
        let followers = Arc::new(Followers::<Rt, S::Reply>::new(batching.clone()));
        let quiet = Arc::new(HeartbeatGate::new(config.timing));
        let network = RaftClientFactory::new(
            transport.clone(),
            (disk.clone(), log.clone()),
            config.timing.heartbeat,
            followers.clone(),
            quiet.clone(),
        );
        let started: io::Result<Engine<Rt, D, S>> = async {
            let store = LogStore::new(log.clone(), S::requires_fsync);
            let raft = Raft::build(config.replica, engine, network, store, applier).await;
            let raft = raft.map_err(|error| error.to_string())?;
            raft.run();
            raft.with_state_machine(|applier: &mut Applier<Rt, D, S>| {
                applier.set_running();
                Box::pin(async {})
            })
            .await
            .map_err(|error| error.to_string())?;
            Ok(raft)
        }
        .await
        .map_err(|error: String| {
            let reason = stop_reason(&stopped, &log);
            let (found, repaired) = log.damage();
            startup_error(error, reason, found, repaired)
        });
        let raft = close_on_error(&log, started).await?;
        let names = NodeNames::default();
        // These are set only here.
        let _ = members.set(raft.server_metrics());
        let _ = followers.committed.set(raft.watch_commit_progress());
        let leader_contact = watch::Sender::default();
        let leadership = LeadershipWatch::start::<Rt, D, S>(
            raft.clone(),
            names.clone(),
            leader_contact.subscribe(),
            quiet,
            2 * config.timing.election_max,
        );
        let accumulator = Accumulator::new(raft.clone(), names.clone(), batching);
        let read_index = ReadIndex::start(raft.clone(), names);
        let flushed_mark = FlushedMark::start::<Rt, D>(log.clone());
        let shared = GroupShared {
            divergence: DivergenceGuard::new(raft.clone(), log.clone(), stopped.clone()),
            config,
            raft,
            log,
            decoded,
            disk,
            transport,
            accumulator,
            read_index,
            followers,
            leadership,
            leader_contact,
            early_election: EarlyElection::new(),
            room,
            receiving: tokio::sync::Mutex::new(Rt::Instant::now()),
            watching: tokio::sync::Mutex::new(()),
            stopped,
            _flushed_mark: flushed_mark,
        };
        let group = Self {
            shared: Arc::new(shared),
        };
        group.shared.log.step_down_with(group.step_down());
        Ok(group)
    }

    /// Rebuilds a log that [`Group::open`] rejected as corrupt, with records from `others` (replica ids and nodes).
    /// `applied` is the last entry of the replica's state.
    ///
    /// An error of kind `WouldBlock` means that the other replicas cannot supply the records yet. `InvalidData` means
    /// that this replica must be re-created under a new id.
    pub async fn rebuild_log(
        config: &GroupConfig,
        disk: D,
        transport: T,
        applied: Option<LogId>,
        others: Vec<(u64, String)>,
    ) -> io::Result<Vec<RebuiltFile>> {
        let source = PeerRecordSource::<Rt, T>::new(transport, move || others.clone());
        let directory = config.log_directory();
        let options = config.log_options(check_record::<S>);
        // With async flush, every replica may have lost the applied entry.
        let applied = applied.filter(|_| config.flush_sync);
        CommitLog::rebuild(disk, &directory, config.identity, options, applied, &source)
            .await
            .map_err(damaged)
    }
}
