//! The handle of a local Raft replica: proposals, linearizable reads, leadership and shutdown.

mod closed;
#[cfg(test)]
mod closed_test;
mod config;
mod entries;
mod export;
mod import;
mod members;
mod opening;
mod refill;
mod status;
mod trimming;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
pub use closed::LogEnd;
pub use config::GroupConfig;
pub use export::{EndedPause, StateCopy};
use futures_util::future::{Either, select};
pub use import::LogImport;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Instant, Raft};
pub use status::{GroupStatus, MemberStatus};
use tokio::sync::watch;

pub use crate::accumulator::Proposed;
use crate::accumulator::{Accumulator, ProposalKind};
use crate::apply::Applier;
pub use crate::apply::StopReason;
use crate::commit_log::{CommitLog, ScrubProgress};
use crate::decoded::DecodedEntries;
pub use crate::deprecated::group::*;
use crate::disk::Disk;
use crate::divergence::DivergenceGuard;
use crate::early_election::EarlyElection;
use crate::error::{ProposeError, ReadError};
use crate::flushed_mark::FlushedMark;
use crate::leadership::{LeaderContact, Leadership, LeadershipWatch};
use crate::network::pipeline::Followers;
use crate::network::records;
pub use crate::network::room::{RefillShortage, RefillSpace};
use crate::network::room::{Replay, Room};
use crate::network::server;
use crate::read_index::ReadIndex;
use crate::state_machine::StateMachine;
pub use crate::timing::Timing;
use crate::transport::{FrameReceiver, FrameSender, Purpose, Transport};
use crate::type_config::Types;

/// The polling interval while waiting for the engine to make progress.
const STEP_POLL: Duration = Duration::from_millis(5);
/// How long a shutdown waits for another leader. Without a quorum none arises, and a caller that gives up first would
/// leave the engine running and the state store locked.
const SHUTDOWN_TRANSFER_MAX: Duration = Duration::from_secs(4);

/// The engine's types for a state machine.
type EngineTypes<Rt, S> = Types<Rt, <S as StateMachine>::Reply>;
/// The engine of one replica.
type Engine<Rt, D, S> = Raft<EngineTypes<Rt, S>, Applier<Rt, D, S>>;

/// A replica of one Raft group. Cheap to clone.
pub struct Group<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> {
    shared: Arc<GroupShared<Rt, D, T, S>>,
}

struct GroupShared<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> {
    config: GroupConfig,
    raft: Engine<Rt, D, S>,
    log: CommitLog<D>,
    decoded: Arc<DecodedEntries>,
    disk: D,
    transport: T,
    accumulator: Accumulator<Rt, D, S>,
    read_index: ReadIndex,
    divergence: DivergenceGuard<Rt, D, S>,
    followers: Arc<Followers<Rt, S::Reply>>,
    leadership: LeadershipWatch,
    /// The replica that last sent entries or a heartbeat, and when.
    leader_contact: watch::Sender<LeaderContact<Rt::Instant>>,
    early_election: EarlyElection<Rt>,
    room: Room<D>,
    /// Held while a snapshot is received. Holds when the last transfer ended, or else when the replica was opened.
    receiving: tokio::sync::Mutex<Rt::Instant>,
    /// Held by the one caller of [`Group::closed`] that watches the engine.
    watching: tokio::sync::Mutex<()>,
    stopped: Arc<OnceLock<StopReason>>,
    _flushed_mark: FlushedMark,
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Clone for Group<Rt, D, T, S> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
        }
    }
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> std::fmt::Debug for Group<Rt, D, T, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").finish_non_exhaustive()
    }
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Scrubs about `bytes_max` bytes of the log starting at `from`, and repairs corrupt records from other replicas.
    pub async fn scrub(&self, from: u64, bytes_max: usize) -> io::Result<ScrubProgress> {
        self.shared.log.scrub(from, bytes_max).await
    }

    /// Returns the number of corrupt records found since the log was opened, and the number repaired.
    pub fn damage(&self) -> (u64, u64) {
        self.shared.log.damage()
    }

    /// Returns the bytes of zeros written ahead of the log's end since it was opened.
    pub fn log_zeroed_bytes(&self) -> u64 {
        self.shared.log.zeroed_bytes()
    }

    /// Proposes `frames` in one entry, in order, and waits until it is applied locally. Frames of several callers share
    /// an entry. Dropping the future does not cancel the proposal.
    pub async fn propose(&self, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose_as(ProposalKind::Other, frames).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "the number of callers has no effect: use `propose`")]
    pub async fn propose_for(&self, _callers: usize, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose(frames).await
    }

    /// Like [`Group::propose`], for messages of producers. See [`Group::propose_ahead`] and [`Group::throttle_sends`].
    pub async fn propose_sends(&self, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose_as(ProposalKind::Sends, frames).await
    }

    /// Like [`Group::propose`], but may overtake proposals of [`Group::propose_sends`], and no others.
    pub async fn propose_ahead(&self, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose_as(ProposalKind::Consumer, frames).await
    }

    /// Keeps full entries of [`Group::propose_sends`] at least `interval` apart. Sends wait only while all queued
    /// sends together fill an entry, and no proposal is queued that cannot overtake them.
    pub fn throttle_sends(&self, interval: Duration) {
        let micros = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
        self.shared
            .accumulator
            .batching
            .bulk_interval_us
            .store(micros, Ordering::Relaxed);
    }

    /// Like [`Group::propose`], but lets no other work go first; see [`Group::enable_gathering`].
    pub async fn propose_urgent(&self, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose_as(ProposalKind::Urgent, frames).await
    }

    /// Like [`Group::propose_urgent`], but places `frames` at the start of their entry.
    pub async fn propose_first(&self, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        self.propose_as(ProposalKind::First, frames).await
    }

    async fn propose_as(&self, kind: ProposalKind, frames: Vec<Bytes>) -> Result<Proposed<S::Reply>, ProposeError> {
        if self.shared.leadership.is_alone() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let outcome = self.shared.accumulator.propose(kind, frames)?;
        outcome.await
    }

    /// Proposes entries as compressed blocks from now on. Every replica must be able to read version 2 of
    /// [`crate::format::ENTRY`].
    pub fn enable_blocks(&self) {
        self.shared
            .accumulator
            .batching
            .packs_blocks
            .store(true, Ordering::Relaxed);
    }

    /// Lets other work that is ready to run go before a small entry, so that more proposals share it. That takes at most
    /// a few milliseconds, and no time if a processor is idle. A lone caller and a large batch never wait.
    pub fn enable_gathering(&self) {
        self.shared.accumulator.batching.gathers.store(true, Ordering::Relaxed);
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "has no effect: use `enable_gathering`")]
    pub fn set_turns(&self, _interval: Duration, _phase: Duration) {}

    /// Returns the number of frames that were proposed to this replica since it was opened.
    pub fn proposed_frames(&self) -> u64 {
        self.shared.accumulator.proposed_frames.load(Ordering::Relaxed)
    }

    /// Returns the total time that those frames have waited for their response.
    pub fn unpaced_wait(&self) -> Duration {
        Duration::from_micros(self.shared.accumulator.wait_us.load(Ordering::Relaxed))
    }

    /// Runs a ReadIndex round, shared by all waiting callers. On return, the local state reflects every write that was
    /// acknowledged before the call.
    pub async fn read_index(&self) -> Result<(), ReadError> {
        self.shared.read_index.confirm().await
    }

    /// Returns whether this replica considers itself the leader and is in contact with a quorum.
    pub fn is_leader(&self) -> bool {
        self.shared.leadership.is_leader()
    }

    /// Returns whether this replica is the leader or has heard from one since it was opened.
    pub fn takes_part(&self) -> bool {
        self.is_leader() || self.shared.leader_contact.borrow().is_some()
    }

    /// Returns the locally known leadership.
    pub fn leadership(&self) -> Leadership {
        self.shared.leadership.now()
    }

    /// Waits until the leadership differs from `seen`.
    pub async fn leadership_changed(&self, seen: &Leadership) -> Leadership {
        self.shared.leadership.changed(seen).await
    }

    /// Serves an incoming peer connection until it or this replica closes. The transport has already verified the
    /// handshake. While `may_trail` returns true, the leader may delay commit notifications by a few milliseconds, and
    /// also entries if the quorum does not need this replica.
    pub async fn serve(
        &self,
        purpose: Purpose,
        sender: impl FrameSender,
        receiver: impl FrameReceiver,
        may_trail: impl FnMut() -> bool + Send,
    ) -> io::Result<()> {
        let mut leader = None;
        let serving = self.serve_as(purpose, sender, receiver, may_trail, &mut leader);
        // A connection keeps the replica's files open, which could prevent reopening it.
        let result = match select(Box::pin(serving), Box::pin(self.closed())).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => return Ok(()),
        };
        if let Some(leader) = leader {
            let shared = &self.shared;
            let replica = shared.config.replica;
            let (raft, log) = (&shared.raft, &shared.log);
            shared
                .early_election
                .connection_lost::<D, T, S>(raft, log, &shared.transport, replica, leader)
                .await;
        }
        result
    }

    /// Sets `leader` to the sender of entries or heartbeats.
    async fn serve_as(
        &self,
        purpose: Purpose,
        sender: impl FrameSender,
        receiver: impl FrameReceiver,
        mut may_trail: impl FnMut() -> bool + Send,
        leader: &mut Option<u64>,
    ) -> io::Result<()> {
        let shared = &self.shared;
        let leader_contact = |id| {
            *leader = Some(id);
            shared.leader_contact.send_replace(Some((id, Rt::Instant::now())));
        };
        match purpose {
            Purpose::Append => {
                // A learner must not trail: it becomes a voter only once it has caught up.
                let metrics = shared.raft.server_metrics();
                let votes = move || {
                    let metrics = metrics.borrow_watched();
                    metrics
                        .membership_config
                        .voter_ids()
                        .any(|id| id == shared.config.replica)
                };
                let may_trail = move || may_trail() && votes();
                server::serve_append::<Rt, D, S>(
                    &shared.raft,
                    &shared.divergence,
                    Replay::new(&shared.room, &shared.log),
                    (sender, receiver),
                    leader_contact,
                    may_trail,
                    || self.discard_staged(),
                )
                .await
            }
            Purpose::Control => {
                server::serve_control::<Rt, D, S>(
                    &shared.raft,
                    &shared.divergence,
                    shared.config.timing,
                    sender,
                    receiver,
                    leader_contact,
                )
                .await
            }
            Purpose::Records => {
                let metrics = shared.raft.metrics();
                let applied = move || metrics.borrow_watched().last_applied.as_ref().map(|id| id.index);
                records::serve(&shared.log, applied, sender, receiver).await
            }
            Purpose::Files => {
                // Two concurrent transfers would write the same files.
                let mut ended = shared
                    .receiving
                    .try_lock()
                    .map_err(|_| io::Error::new(io::ErrorKind::ResourceBusy, "another snapshot is being received"))?;
                let refills = &shared.followers.refills;
                let (raft, divergence, disk) = (&shared.raft, &shared.divergence, &shared.disk);
                let place = (&shared.room, shared.config.identity);
                let served =
                    server::serve_files::<Rt, D, S>(raft, divergence, disk, place, refills, sender, receiver).await;
                refills.set_incoming(0, 0);
                *ended = Rt::Instant::now();
                served
            }
        }
    }

    /// Shuts down gracefully: transfers leadership if held, flushes and closes. The caller must have stopped proposing.
    pub async fn shutdown(&self) {
        // Otherwise this replica could be elected and then stop as the leader.
        self.shared.raft.runtime_config().elect(false);
        let status = self.status();
        if status.is_leader
            && self.other_voters(&status).next().is_some()
            && let Err(error) = self.transfer_leader_within(None, SHUTDOWN_TRANSFER_MAX).await
        {
            tracing::warn!(%error, "failed to transfer leadership before shutdown");
        }
        if let Err(error) = self.flush_state().await {
            tracing::warn!(%error, "failed to flush state before shutdown");
        }
        // Spawned so that it completes even if this future is dropped: the engine panics in callers that find it half
        // stopped.
        let raft = self.shared.raft.clone();
        let stopped = Rt::spawn(async move { raft.shutdown().await });
        if let Err(error) | Ok(Err(error)) = stopped.await {
            tracing::warn!(%error, "failed to shut down the Raft engine cleanly");
        }
        self.shared.log.close().await;
    }

    /// Stops the engine's tasks immediately, as a process exit would.
    pub async fn stop_engine(&self) {
        // It may already have stopped because of a disk failure.
        let _ = self.shared.raft.shutdown().await;
    }
}
