//! Starts an election as soon as the leader's process is gone, without waiting for its lease to expire.
//!
//! A killed process closes its connections and refuses new ones. A follower that observes both starts an election with
//! the transfer flag, which waives the lease. This is safe because nothing relies on leases: if the network misreports
//! a live leader, the cost is an unnecessary election. Only the followers with the longest log campaign, staggered by
//! rank so that they do not split the vote. Each follower does this at most once per [`MIN_INTERVAL`].

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::{AsyncRuntime, Instant, Raft};
use parking_lot::Mutex;

use crate::apply::Applier;
use crate::commit_log::CommitLog;
use crate::convert;
use crate::disk::Disk;
use crate::log_id::LogId;
use crate::network::codec::{self, RaftResponse};
use crate::state_machine::StateMachine;
use crate::transport::{FrameReceiver, FrameSender, Purpose, Transport};
use crate::type_config::{EngineVote, Types};

/// The minimum interval between a follower's early elections.
pub const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The delay between followers of consecutive rank.
const RANK_DELAY: Duration = Duration::from_millis(60);
/// If the leader neither accepts nor refuses a connection within this time, the election timers take over. Other
/// followers get the same time to report their last log id.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The backoff after a connection reset.
const PROBE_BACKOFF: Duration = Duration::from_millis(2);

/// Remembers when this follower last called an early election.
pub struct EarlyElection<Rt: AsyncRuntime> {
    last: Mutex<Option<Rt::Instant>>,
}

impl<Rt: AsyncRuntime> EarlyElection<Rt> {
    /// Creates the state for a follower that has not called an early election.
    pub fn new() -> Self {
        Self { last: Mutex::new(None) }
    }

    /// Called when a connection from `leader` closed on `replica`.
    pub async fn connection_lost<D: Disk, T: Transport, S: StateMachine>(
        &self,
        raft: &Raft<Types<Rt, S::Reply>, Applier<Rt, D, S>>,
        log: &CommitLog<D>,
        transport: &T,
        replica: u64,
        leader: u64,
    ) {
        let Some(suspect) = SuspectedLeader::of(raft, replica, leader) else {
            return;
        };
        if !self.claim() {
            return;
        }
        let refused = Rt::timeout(
            PROBE_TIMEOUT,
            is_refused::<Rt, T>(transport, leader, &suspect.leader_node),
        )
        .await;
        if !refused.is_ok_and(|refused| refused) {
            self.release();
            return;
        }
        let others = suspect.others.iter().map(|(other, node)| async move {
            let probe = fetch_last_log_id::<Rt, T, S::Reply>(transport, *other, node, suspect.vote);
            let result = match Rt::timeout(PROBE_TIMEOUT, probe).await {
                Ok(Some(last)) => ProbeResult::Last(last),
                Ok(None) => ProbeResult::Unreachable,
                Err(_) => ProbeResult::TimedOut,
            };
            (*other, result)
        });
        let others = join_all(others).await;
        // Read after the responses: while entries are still arriving, two followers must not each consider the other's
        // log longer.
        let Some(rank) = rank(replica, log.last(), &others) else {
            self.release();
            return;
        };
        Rt::sleep(RANK_DELAY * rank).await;
        // A follower of lower rank may have been elected meanwhile.
        if SuspectedLeader::of(raft, replica, leader).is_none_or(|now| now.vote != suspect.vote) {
            self.release();
            return;
        }
        let last = log.last().map(convert::engine_log_id);
        tracing::info!(leader = %suspect.leader_node, "leader refused the connection; starting an early election");
        let request = TransferLeaderRequest::new(suspect.vote, replica, last);
        if let Err(error) = raft.handle_transfer_leader(request).await {
            tracing::debug!(%error, "failed to start early election");
        }
    }

    fn claim(&self) -> bool {
        let mut last = self.last.lock();
        if last.as_ref().is_some_and(|last| last.elapsed() < MIN_INTERVAL) {
            return false;
        }
        *last = Some(Rt::Instant::now());
        true
    }

    fn release(&self) {
        *self.last.lock() = None;
    }
}

impl<Rt: AsyncRuntime> Default for EarlyElection<Rt> {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns whether `node` refuses connections. A process being killed closes its connections before its listener and
/// resets any that arrive in between, so a reset is retried.
async fn is_refused<Rt: AsyncRuntime, T: Transport>(transport: &T, replica: u64, node: &str) -> bool {
    loop {
        match transport.connect(replica, node, Purpose::Control).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Rt::sleep(PROBE_BACKOFF).await,
            Ok(_) | Err(_) => return false,
        }
    }
}

/// Fetches another follower's last log id with a pre-vote, which has no side effects.
async fn fetch_last_log_id<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static>(
    transport: &T,
    replica: u64,
    node: &str,
    vote: EngineVote,
) -> Option<Option<LogId>> {
    let (mut sender, mut receiver) = transport.connect(replica, node, Purpose::Control).await.ok()?;
    let request = codec::encode_vote(&VoteRequest::<Types<Rt, R>>::new(vote, None), true);
    sender.send(&[request]).await.ok()?;
    match codec::decode_response::<Rt, R>(receiver.receive().await.ok()??) {
        Ok(RaftResponse::Voted(voted)) => Some(voted.last_log_id.as_ref().map(convert::log_id)),
        _ => None,
    }
}

/// The result of probing another follower's log.
#[derive(Clone, Copy, Debug)]
enum ProbeResult {
    Last(Option<LogId>),
    /// It did not respond in time and may campaign itself.
    TimedOut,
    /// It is unreachable.
    Unreachable,
}

/// Returns the number of followers that campaign before this one. Returns `None` if another follower has a longer log:
/// it would deny its vote, and could no longer get this follower's.
fn rank(replica: u64, own: Option<LogId>, others: &[(u64, ProbeResult)]) -> Option<u32> {
    others.iter().try_fold(0, |rank, (other, result)| match *result {
        ProbeResult::Last(last) if last > own => None,
        ProbeResult::Last(last) if last < own => Some(rank),
        ProbeResult::Unreachable => Some(rank),
        ProbeResult::Last(_) | ProbeResult::TimedOut => Some(rank + u32::from(*other < replica)),
    })
}

/// A follower's view of the leader that it lost.
struct SuspectedLeader {
    vote: EngineVote,
    leader_node: String,
    /// The other voting followers, and their nodes.
    others: Vec<(u64, String)>,
}

impl SuspectedLeader {
    /// Returns `None` unless `replica` is a voter that follows `leader` and has not resigned.
    fn of<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
        raft: &Raft<Types<Rt, S::Reply>, Applier<Rt, D, S>>,
        replica: u64,
        leader: u64,
    ) -> Option<Self> {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = raft.server_metrics().borrow_watched().clone();
        if metrics.current_leader != Some(leader) || leader == replica || !raft.runtime_config().is_elect_enabled() {
            return None;
        }
        let membership = metrics.membership_config.membership();
        membership.voter_ids().find(|id| *id == replica)?;
        let node_of = |id| Some((id, membership.get_node(&id)?.node.clone()));
        let others = membership.voter_ids().filter(|id| ![leader, replica].contains(id));
        Some(Self {
            vote: metrics.vote,
            leader_node: node_of(leader)?.1,
            others: others.filter_map(node_of).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_with_longest_log_campaign_with_distinct_ranks() {
        let ranks = |lasts: [u64; 3]| {
            let all = [1, 2, 3].map(|replica| (replica, Some(LogId::new(4, lasts[replica as usize - 1]))));
            all.map(|own| {
                let others = all.iter().filter(|other| **other != own);
                let others: Vec<_> = others.map(|(other, last)| (*other, ProbeResult::Last(*last))).collect();
                rank(own.0, own.1, &others)
            })
        };
        assert_eq!(ranks([7, 7, 7]), [Some(0), Some(1), Some(2)]);
        assert_eq!(ranks([6, 7, 7]), [None, Some(0), Some(1)]);
        assert_eq!(ranks([6, 5, 7]), [None, None, Some(0)]);
    }

    #[test]
    fn timed_out_follower_keeps_its_rank_but_unreachable_one_does_not() {
        assert_eq!(rank(1, None, &[(2, ProbeResult::TimedOut)]), Some(0));
        assert_eq!(rank(2, None, &[(1, ProbeResult::TimedOut)]), Some(1));
        assert_eq!(rank(2, None, &[(1, ProbeResult::Unreachable)]), Some(0));
    }
}
