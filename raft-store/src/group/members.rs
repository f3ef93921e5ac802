//! Changes the membership of a Raft group and transfers its leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::{AsyncRuntime, ChangeMembers};

use super::{EngineTypes, Group, GroupStatus, MemberStatus, STEP_POLL};
use crate::commit_log::StepDown;
use crate::disk::Disk;
use crate::error::{ProposeError, ReadError};
use crate::state_machine::StateMachine;
use crate::transport::Transport;
use crate::type_config::RaftNode;

/// The maximum lag, in entries, at which a learner is promoted to voter.
const PROMOTION_LAG_MAX: u64 = 8;

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Bootstraps the Raft group with these voters `(replica, node)`. Call it once, on one member, with empty stores.
    /// Does nothing if the group already exists.
    pub async fn initialize(&self, members: Vec<(u64, String)>) -> Result<(), ProposeError> {
        let members: BTreeMap<u64, RaftNode> = members.into_iter().map(|(id, node)| (id, RaftNode { node })).collect();
        match self.shared.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(ProposeError::Unknown(error.to_string())),
        }
    }

    /// Returns whether the local log shows that the Raft group has been bootstrapped.
    pub fn is_initialized(&self) -> bool {
        self.shared.log.last().is_some()
    }

    /// Makes these `(replica, node)` the voters and only members of the Raft group.
    ///
    /// New members join as learners until they have nearly caught up. The voters then change by joint consensus, and
    /// unlisted replicas leave the group; their nodes must stop them. On return the change is committed. If the call is
    /// dropped or fails midway, it can be retried, also by another leader.
    pub async fn set_members(&self, wanted: &[(u64, String)]) -> Result<(), ProposeError> {
        let is_wanted = |id: u64| wanted.iter().any(|(wanted, _)| *wanted == id);
        let members = self.status().members;
        let stale_learners = members
            .iter()
            .filter(|member| !member.voter && !is_wanted(member.replica));
        let stale_learners: BTreeSet<u64> = stale_learners.map(|member| member.replica).collect();
        if !stale_learners.is_empty() {
            self.change(ChangeMembers::RemoveNodes(stale_learners)).await?;
        }
        let votes = |id: &u64| members.iter().any(|member| member.replica == *id && member.voter);
        let learners: Vec<u64> = wanted.iter().map(|(id, _)| *id).filter(|id| !votes(id)).collect();
        let refills = &self.shared.followers.refills;
        refills.pace(&learners, self.status().committed.map_or(0, |id| id.index));
        let new = wanted
            .iter()
            .filter(|(id, _)| members.iter().all(|member| member.replica != *id));
        for (replica, node) in new {
            let member = RaftNode { node: node.clone() };
            let added = self.shared.raft.add_learner(*replica, member, false).await;
            added.map_err(|error| self.membership_error(error))?;
        }
        for (replica, _) in wanted {
            self.wait_caught_up(*replica).await?;
        }
        let voters: BTreeSet<u64> = wanted.iter().map(|(replica, _)| *replica).collect();
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Waits until a member has nearly caught up.
    async fn wait_caught_up(&self, replica: u64) -> Result<(), ProposeError> {
        loop {
            let status = self.status();
            if !status.is_leader {
                return Err(ProposeError::NotLeader { leader: status.leader });
            }
            let member = status.members.iter().find(|member| member.replica == replica);
            let matched = member.and_then(|member| member.matched_index);
            let last = status.last.map_or(0, |id| id.index);
            if member.is_some_and(|member| member.voter)
                || matched.is_some_and(|matched| matched + PROMOTION_LAG_MAX >= last)
            {
                return Ok(());
            }
            Rt::sleep(STEP_POLL).await;
        }
    }

    async fn change(&self, change: ChangeMembers<u64, RaftNode>) -> Result<(), ProposeError> {
        let changed = self.shared.raft.change_membership(change, false).await;
        changed.map_err(|error| self.membership_error(error))?;
        Ok(())
    }

    fn membership_error(
        &self,
        error: RaftError<EngineTypes<Rt, S>, ClientWriteError<EngineTypes<Rt, S>>>,
    ) -> ProposeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => ProposeError::NotLeader {
                leader: self.shared.leadership.names().of(forward.leader_id),
            },
            other => ProposeError::Unknown(other.to_string()),
        }
    }

    /// Prepares for a planned shutdown: this replica stops campaigning and transfers its leadership. It still votes.
    /// Returns once another replica leads or this one is closed; the caller must apply a timeout.
    pub async fn resign(&self) {
        // Otherwise its election timer could fire during a slow transfer, and it would depose its successor just before
        // it stops.
        self.shared.raft.runtime_config().elect(false);
        loop {
            let status = self.status();
            let follows_another = !status.is_leader && status.leader.is_some();
            if follows_another || status.closed.is_some() {
                return;
            }
            // A failed transfer stops the heartbeats, so the other replicas hold an ordinary election.
            let _ = self.transfer_leader(None).await;
            Rt::sleep(STEP_POLL).await;
        }
    }

    /// Returns the function by which the log gives up the leadership. It does not keep the replica alive.
    pub(super) fn step_down(&self) -> StepDown {
        let (shared, delay) = (Arc::downgrade(&self.shared), self.shared.config.timing.election_max);
        Box::new(move |corrupt| {
            let shared = shared.clone();
            let group = shared.upgrade().map(|shared| Self { shared })?;
            // Perhaps no other voter has such an entry. This replica would then win every election, so it must close instead.
            if corrupt > group.status().applied.map(|id| id.index) {
                return None;
            }
            // Spawned, because the caller is dropped if the follower's connection closes.
            let attempt = Rt::spawn(async move {
                // Meanwhile the live voters get ahead of one that has just died. The delay also paces repeated attempts.
                Rt::sleep(delay).await;
                if let Some(shared) = shared.upgrade()
                    && let Err(ReadError::Unavailable(error)) = (Self { shared }).transfer_leader(None).await
                {
                    tracing::warn!(error, "failed to transfer leadership");
                }
            });
            Some(attempt.map(drop).boxed())
        })
    }

    pub(super) fn other_voters<'s>(&self, status: &'s GroupStatus) -> impl Iterator<Item = &'s MemberStatus> {
        let own = self.shared.config.replica;
        let members = status.members.iter();
        members.filter(move |member| member.voter && member.replica != own)
    }

    /// Transfers leadership to the voter on node `to`, or to the most caught-up one. Returns once another replica
    /// leads.
    pub async fn transfer_leader(&self, to: Option<&str>) -> Result<(), ReadError> {
        self.transfer_leader_within(to, Duration::MAX).await
    }

    /// Like [`Self::transfer_leader`], but waits at most `limit` for the new leader.
    pub(super) async fn transfer_leader_within(&self, to: Option<&str>, limit: Duration) -> Result<(), ReadError> {
        let status = self.status();
        if !status.is_leader {
            return Err(ReadError::NotLeader { leader: status.leader });
        }
        let own = self.shared.config.replica;
        let mut others = self.other_voters(&status);
        let target = match to {
            Some(name) => others.find(|member| member.node == name),
            None => others.max_by_key(|member| member.matched_index),
        };
        let Some(target) = target else {
            return Err(ReadError::Unavailable(
                "no other voter to transfer leadership to".to_owned(),
            ));
        };
        let unavailable = |error: &dyn std::fmt::Display| ReadError::Unavailable(error.to_string());
        // Proposals are rejected from the trigger until the target has all entries, so it must not trail meanwhile.
        let _prompt = self.shared.followers.without_pauses().await;
        self.shared
            .raft
            .trigger()
            .transfer_leader(target.replica)
            .await
            .map_err(|fatal| unavailable(&fatal))?;
        let limit = limit.min(2 * self.shared.config.timing.election_max);
        let transferred = async {
            let mut server = self.shared.raft.server_metrics();
            while server
                .borrow_watched()
                .current_leader
                .is_none_or(|leader| leader == own)
            {
                if server.changed().await.is_err() {
                    break;
                }
            }
        };
        Rt::timeout(limit, transferred)
            .await
            .map_err(|_| unavailable(&"leadership transfer timed out"))
    }
}
