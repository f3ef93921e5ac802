//! Handles Raft requests on incoming connections, with one task per connection.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, VoteRequest, VoteResponse};
use openraft::{AsyncRuntime, Instant, Raft, Snapshot, SnapshotMeta};
use tokio::sync::mpsc;

use crate::apply::Applier;
use crate::bytes_reader::MalformedBytes;
use crate::commit_log::record::RECORD_HEADER_BYTES;
use crate::convert;
use crate::disk::Disk;
use crate::divergence::DivergenceGuard;
use crate::format::Unreadable;
use crate::identity::GroupIdentity;
use crate::network::codec::{self, RaftRequest, RaftResponse};
use crate::network::fetch::Fetch;
use crate::network::files;
use crate::network::refills::Refills;
use crate::network::room::{Replay, Room};
use crate::network::version;
use crate::state_machine::StateMachine;
use crate::timing::Timing;
use crate::transport::{FrameReceiver, FrameSender};
use crate::type_config::{EngineVote, Types};

/// Append requests decoded and not yet taken by the engine.
const REQUESTS_WAITING: usize = 16;

type Engine<Rt, D, S> = Raft<Types<Rt, <S as StateMachine>::Reply>, Applier<Rt, D, S>>;

/// Serves pipelined append requests and responds in order after the flush. Returns after a conflict or a higher vote;
/// the sender then starts a new stream. `leader` is called with the sender's id, and each response carries the result
/// of `may_trail`. `accepted` is called when entries were appended.
pub async fn serve_append<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    divergence: &DivergenceGuard<Rt, D, S>,
    replay: Replay<'_, D>,
    (mut sender, mut receiver): (impl FrameSender, impl FrameReceiver),
    mut leader: impl FnMut(u64) + Send,
    mut may_trail: impl FnMut() -> bool + Send,
    mut accepted: impl FnMut() + Send,
) -> io::Result<()> {
    let (requests, waiting) = mpsc::channel::<AppendEntriesRequest<Types<Rt, S::Reply>>>(REQUESTS_WAITING);
    let waiting = stream::unfold(
        waiting,
        |mut waiting| async move { Some((waiting.recv().await?, waiting)) },
    );
    let mut responses = raft.stream_append(waiting).boxed();
    // The engine also sends requests without entries to a replica that waits for a snapshot.
    let first_sent = AtomicU64::new(u64::MAX);
    let reading = async {
        while let Some(frame) = receiver.receive().await? {
            let RaftRequest::Append(request) = codec::decode_request(frame).map_err(version::frame_error)? else {
                return Err(version::frame_error(MalformedBytes));
            };
            leader(request.vote.leader_id.voted_for);
            divergence.check_append(&request).await?;
            if let Some(first) = request.entries.first() {
                let (first, count) = (first.log_id.index, request.entries.len());
                let bytes = codec::payload_bytes(&request.entries) + count * RECORD_HEADER_BYTES;
                let committed = request.leader_commit.map_or(0, |id| id.index);
                let indexes = first..first.saturating_add(count as u64);
                replay.admit::<Rt>(indexes, bytes as u64, committed).await?;
                first_sent.fetch_min(first, Ordering::Relaxed);
            }
            if requests.send(request).await.is_err() {
                // The engine ended the stream; the response with the reason is still being written.
                futures_util::future::pending::<()>().await;
            }
        }
        Ok(())
    };
    let writing = async {
        while let Some(response) = responses.next().await {
            let response = match response {
                Ok(result) => {
                    if let Ok(Some(matched)) = &result
                        && matched.index >= first_sent.load(Ordering::Relaxed)
                    {
                        replay.written(matched.index);
                        accepted();
                    }
                    RaftResponse::<Rt, S::Reply>::Appended(result.map_err(StreamAppendError::from), may_trail())
                }
                Err(fatal) => RaftResponse::Refused(fatal.to_string()),
            };
            sender.send(&[codec::encode_response(&response)]).await?;
        }
        Ok(())
    };
    match select(Box::pin(reading), Box::pin(writing)).await {
        Either::Left((result, _)) | Either::Right((result, _)) => result,
    }
}

/// Returns the vote of the leader that transferred leadership to a candidate of `term`, if this replica follows it.
/// That leader is the only one of the preceding term, and its lease is waived.
fn transferring_leader(own: EngineVote, term: u64) -> Option<EngineVote> {
    (own.committed && own.leader_id.term.checked_add(1) == Some(term)).then_some(own)
}

/// Returns true shortly after this replica voted for another one. On slow disks or networks the winner's first
/// heartbeat arrives after an election timeout, and a pre-vote granted meanwhile would start another election.
async fn awaits_candidate<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    timing: Timing,
) -> Result<bool, Fatal<Types<Rt, S::Reply>>> {
    let own = raft.server_metrics().borrow_watched().id;
    let (vote, voted_at) = raft
        .with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified()))
        .await?;
    // Term 0 is the state of a replica that has never voted.
    let is_for_another = !vote.committed && vote.leader_id.term > 0 && vote.leader_id.voted_for != own;
    Ok(is_for_another && voted_at.is_some_and(|at| at.elapsed() < 2 * timing.election_max))
}

/// Handles a pre-vote, denying it while this replica awaits its candidate.
///
/// A follower that has lost its leader and has the shorter log cannot win, so this replica campaigns without waiting
/// for its own timer. The engine ignores that while the leader's lease holds. With more than three voters, several
/// would campaign at once and split the vote.
async fn pre_vote<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    timing: Timing,
    request: VoteRequest<Types<Rt, S::Reply>>,
) -> Result<VoteResponse<Types<Rt, S::Reply>>, RaftError<Types<Rt, S::Reply>>> {
    let candidate_last = request.last_log_id;
    let mut voted = raft.pre_vote(request).await?;
    voted.vote_granted = voted.vote_granted && !awaits_candidate::<Rt, D, S>(raft, timing).await?;
    let voters = raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .voter_ids()
        .count();
    // An early election sends no log id; it only probes where this log ends.
    let is_shorter = candidate_last.is_some() && candidate_last < voted.last_log_id;
    if voted.vote.committed && is_shorter && voters <= 3 && raft.runtime_config().is_elect_enabled() {
        raft.trigger().elect(true).await?;
    }
    Ok(voted)
}

/// True if `replica` is this one, and it has resigned.
fn has_resigned_as<Rt: AsyncRuntime, D: Disk, S: StateMachine>(raft: &Engine<Rt, D, S>, replica: u64) -> bool {
    !raft.runtime_config().is_elect_enabled() && raft.server_metrics().borrow_watched().id == replica
}

/// Serves heartbeats, votes and leadership transfers, one at a time.
pub async fn serve_control<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    divergence: &DivergenceGuard<Rt, D, S>,
    timing: Timing,
    mut sender: impl FrameSender,
    mut receiver: impl FrameReceiver,
    mut leader: impl FnMut(u64) + Send,
) -> io::Result<()> {
    while let Some(frame) = receiver.receive().await? {
        let refused = |error: &dyn std::fmt::Display| RaftResponse::<Rt, S::Reply>::Refused(error.to_string());
        let request = match codec::decode_request(frame) {
            // The newer peer can decode this response and logs the reason.
            Err(error @ Unreadable::Newer(_)) => {
                let answer = refused(&version::frame_error(error));
                sender.send(&[codec::encode_response(&answer)]).await?;
                continue;
            }
            other => other.map_err(version::frame_error)?,
        };
        let response = match request {
            RaftRequest::Append(request) => {
                leader(request.vote.leader_id.voted_for);
                divergence.check_append(&request).await?;
                match raft.append_entries(request).await {
                    Ok(result) => RaftResponse::Appended(result.map_err(StreamAppendError::from), false),
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::Vote(mut request, is_transfer) => {
                if is_transfer {
                    let own = raft.with_raft_state(|state| *state.vote_ref()).await;
                    request.leadership_transfer_from = own
                        .ok()
                        .and_then(|own| transferring_leader(own, request.vote.leader_id.term));
                }
                match raft.vote(request).await {
                    Ok(voted) => RaftResponse::Voted(voted),
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::PreVote(request) => match pre_vote::<Rt, D, S>(raft, timing, request).await {
                Ok(voted) => RaftResponse::Voted(voted),
                Err(error) => refused(&error),
            },
            // The other replicas get the request too, so their leases end and they elect one of themselves.
            RaftRequest::Transfer(request) if has_resigned_as::<Rt, D, S>(raft, *request.to_node_id()) => {
                refused(&"replica is shutting down")
            }
            RaftRequest::Transfer(request) => match raft.handle_transfer_leader(request).await {
                Ok(Ok(())) => RaftResponse::Transferring,
                Ok(Err(error)) => refused(&error),
                Err(fatal) => refused(&fatal),
            },
        };
        sender.send(&[codec::encode_response(&response)]).await?;
    }
    Ok(())
}

/// Receives one snapshot: fetches every file, installs it, and confirms to the sender.
pub async fn serve_files<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    divergence: &DivergenceGuard<Rt, D, S>,
    disk: &D,
    (room, identity): (&Room<D>, GroupIdentity),
    refills: &Refills<Rt::Instant>,
    mut sender: impl FrameSender,
    mut receiver: impl FrameReceiver,
) -> io::Result<()> {
    let Some(frame) = receiver.receive().await? else {
        return Ok(());
    };
    let (vote, manifest) = files::read_offer(frame)?;
    if manifest.identity != identity {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "received a snapshot of another Raft group",
        ));
    }
    let last = manifest.last;
    divergence.check_snapshot(vote, last).await?;
    let membership = convert::stored_membership(manifest.membership.clone()).map_err(version::frame_error)?;
    // Held until the installation has freed the old copy.
    let mut claim = room.claim_snapshot::<Rt>(&manifest).await?;
    tracing::info!(%last, files = manifest.log.len() + manifest.state.len(), "fetching a snapshot");
    refills.has_staged.store(true, Ordering::Relaxed);
    let fetch = Fetch::<Rt, D, _, _>::new(disk, &mut sender, &mut receiver, refills, &mut claim);
    let fetched = fetch.run(manifest, room.directory()).await?;
    let meta = SnapshotMeta {
        last_log_id: Some(convert::engine_log_id(last)),
        last_membership: membership,
    };
    let response = raft
        .install_full_snapshot(
            vote,
            Snapshot {
                meta,
                snapshot: fetched,
            },
        )
        .await
        .map_err(|fatal| io::Error::other(fatal.to_string()))?;
    tracing::info!(%last, "snapshot installed");
    files::finish(&mut sender, &response.vote).await
}
