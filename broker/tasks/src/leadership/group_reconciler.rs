//! Reconciles a Raft group's membership and leadership with the metadata. Runs on the group's leader.
//!
//! A replica that is new in the metadata, because it was added or its disk was lost, is a learner until it has caught
//! up; leaving replicas lose their votes in the step that promotes it (`member_change.rs`). Leadership returns to the
//! preferred node once that node has been caught up for [`CAUGHT_UP_FOR`], one group at a time, so that leaders spread
//! out again without a burst of elections. A group marked for removal is removed once it holds no messages. The next
//! leader resumes any step that a crash interrupts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::state::Command;
use flotilla_process::fail_point;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::leadership_transfer::{may_lead, may_transfer};
use super::member_change::{self, MembershipStep};

/// Interval between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the preferred node must have been caught up before leadership returns to it.
const CAUGHT_UP_FOR: Duration = Duration::from_secs(10);
/// How long a round waits for a membership change. The change continues after the timeout.
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// On leaders and followers alike, also compares the replica with the others. A membership change may transfer the
/// leadership, and must not be cancelled by that.
#[derive(Default)]
pub struct GroupReconciler {
    /// Since when the preferred node could lead.
    caught_up_since: Option<Instant>,
    seen: Option<RaftGroup>,
}

impl Task<OnReplica> for GroupReconciler {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "membership").during_restore().quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        self.seen = desired_group(&broker.metadata, replica);
        let epoch = broker.metadata.epoch();
        broker.replicas.epochs.lock().record(Instant::now(), epoch);
        let others = broker.peers.replicas(replica.number).into_iter();
        replica.update_caught_up(others.filter(|(node, _)| *node != broker.node).map(|(_, info)| info));
        let Some(group) = self.seen.as_ref().filter(|_| replica.group.is_leader()) else {
            self.caught_up_since = None;
            return Ok(Next::Interval);
        };
        // Stale metadata could name a replica whose disk is lost, or a cancelled move, so act only on the latest.
        let term = replica.group.leadership().term;
        if next_step(replica, group).is_some() && topic_changes::catch_up(broker).await {
            // A leader in between may have acted on newer metadata.
            let latest = desired_group(&broker.metadata, replica).filter(|_| replica.group.leadership().term == term);
            let Some((step, group)) = latest.and_then(|group| Some((next_step(replica, &group)?, group))) else {
                return Ok(Next::Interval);
            };
            return tokio::select! {
                outcome = execute_step(broker, replica, &group, step) => outcome,
                // The replica that the change is waiting for may be lost too.
                () = group_changed(&broker.metadata, replica, Some(&group)) => Ok(Next::NOW),
            };
        }
        if group.ending {
            end_if_empty(broker, replica, group).await;
        }
        if !may_lead(broker, replica, &group.preferred) || is_damaged(broker, replica, &group.preferred) {
            self.caught_up_since = None;
            return Ok(Next::Interval);
        }
        let since = *self.caught_up_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= CAUGHT_UP_FOR && may_transfer(&broker.replicas) {
            self.caught_up_since = None;
            info!(
                group = replica.name,
                to = group.preferred,
                "transferring leadership back to the preferred node"
            );
            if let Err(error) = replica.group.transfer_leader(Some(&group.preferred)).await {
                warn!(group = replica.name, %error, "failed to transfer leadership back to the preferred node");
            }
        }
        Ok(Next::Interval)
    }

    async fn wake(&mut self, scope: &OnReplica) {
        group_changed(&scope.broker.metadata, &scope.replica, self.seen.as_ref()).await;
    }
}

/// Returns true if the replica on `node` reports corruption that is not repaired. As the leader it might be unable to refill a
/// follower, and would interrupt that refill each time that it got the leadership back.
fn is_damaged(broker: &Broker, replica: &Replica, node: &str) -> bool {
    let mut replicas = broker.peers.replicas(replica.number).into_iter();
    replicas.any(|(theirs, info)| theirs == node && info.is_damaged == Some(true))
}

fn desired_group(feed: &Feed, replica: &Replica) -> Option<RaftGroup> {
    feed.read(|metadata| metadata.groups.get(&replica.number).cloned())
}

/// Waits until the group's metadata differs from `group`.
async fn group_changed(feed: &Feed, replica: &Replica, group: Option<&RaftGroup>) {
    let mut epochs = feed.subscribe();
    while desired_group(feed, replica).as_ref() == group {
        if epochs.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the next step that aligns the membership with the metadata.
fn next_step(replica: &Replica, group: &RaftGroup) -> Option<MembershipStep> {
    let status = replica.group.status();
    if group.creation != replica.identity.creation || status.members.is_empty() {
        return None;
    }
    member_change::next(group, replica.id, &status)
}

async fn execute_step(broker: &Broker, replica: &Replica, group: &RaftGroup, step: MembershipStep) -> Outcome {
    let name = &replica.name;
    let change = async {
        match step {
            MembershipStep::SetMembers(members) => {
                info!(group = name, ?members, "changing Raft group membership");
                fail_point::reached(fail_point::BEFORE_MEMBERS_SET);
                let changed = replica.group.set_members(&members).await;
                fail_point::reached(fail_point::MEMBERS_SET);
                changed.map_err(|error| error.to_string())
            }
            MembershipStep::TransferLeadership => {
                // Without a preferred node, leadership goes to the replica with the longest log.
                let preferred = may_lead(broker, replica, &group.preferred).then_some(group.preferred.as_str());
                info!(
                    group = name,
                    to = preferred,
                    "transferring leadership because this replica is being removed"
                );
                let transferred = replica.group.transfer_leader(preferred).await;
                fail_point::reached(fail_point::LEADERSHIP_TRANSFERRED);
                transferred.map_err(|error| error.to_string())
            }
            MembershipStep::Settle => settle(broker, replica, group).await,
        }
    };
    match timeout(MEMBER_CHANGE_TIMEOUT, change).await {
        Ok(Ok(())) => Ok(Next::NOW),
        Ok(Err(error)) => Next::Interval.despite([format!("failed to change Raft group membership: {error}")]),
        Err(_) => {
            info!(group = name, "Raft group membership change is still in progress");
            Ok(Next::NOW)
        }
    }
}

/// Reports the end of a membership change. The nodes of the leaving replicas then delete their data.
async fn settle(broker: &Broker, replica: &Replica, group: &RaftGroup) -> Result<(), String> {
    fail_point::stall_while(fail_point::MEMBERS_REPORT_STALLS).await;
    // A deposed leader may not know that the target of a cancelled move has become a voter.
    replica.group.read_index().await.map_err(|error| error.to_string())?;
    if next_step(replica, group) != Some(MembershipStep::Settle) {
        return Ok(());
    }
    let left = group
        .members
        .iter()
        .find(|member| member.leaving)
        .map(|member| member.id);
    info!(group = replica.name, left, "recording the new members in the metadata");
    let command = match left.filter(|_| !broker.directory.allows(Feature::ReplicaMoves)) {
        Some(id) => Command::EndReplica {
            group: replica.number,
            replica: id,
        },
        None => Command::SettleMembers {
            group: replica.number,
            members_epoch: group.members_epoch,
        },
    };
    let settled = broker.controllers.propose(command).await;
    settled.map(|_| ()).map_err(|error| error.to_string())
}

/// Removes a Raft group that is marked for removal from the metadata, if it holds no stored or waiting messages. None
/// can arrive, because it has no open queues. Its nodes then delete its data.
async fn end_if_empty(broker: &Broker, replica: &Replica, group: &RaftGroup) {
    let is_empty = || {
        let kept = replica.state.sealed_retention(broker.retention().ms).segments;
        kept == 0 && replica.state.waiting_count().0 == 0
    };
    let number = replica.number;
    if !is_empty() || broker.metadata.read(|metadata| metadata.has_segments(number)) {
        return;
    }
    // A deposed leader could have missed the latest messages.
    if replica.group.read_index().await.is_err() || !is_empty() {
        return;
    }
    let command = Command::EndGroup {
        group: number,
        creation: group.creation,
    };
    match broker.controllers.propose(command).await {
        Ok(_) => info!(group = replica.name, "removed empty Raft group"),
        Err(error) => debug!(group = replica.name, %error, "failed to remove empty Raft group"),
    }
}
