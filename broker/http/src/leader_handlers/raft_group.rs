//! Reports the status of a Raft group and transfers its leadership.

use std::time::Duration;

use flotilla_api::http::{CommitLogBounds, Digest, Leadership, Member, RaftGroup, Role};
use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::Metadata;
use flotilla_raft_store::group::MemberStatus;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;
use flotilla_transport::peer::{DigestInfo, ReplicaInfo};
use tokio::time::timeout;

use super::{load, waiting};
use crate::problem::Problem;

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Fills in the fields of the members that come from the metadata.
pub fn mark_members(members: &mut [Member], metadata: &Metadata, number: u16) {
    let group = metadata.groups.get(&number);
    for member in members {
        let known = group.and_then(|group| group.members.iter().find(|known| known.id == member.replica));
        // A replica that is no longer in the metadata is about to be removed.
        member.leaving = known.is_none_or(|known| known.leaving);
        let joining = known.and_then(|known| known.joining.as_ref());
        member.joining = joining.is_some();
        member.replaces = joining.and_then(|joining| joining.replaces.clone());
        let node = metadata.nodes.get(&member.node);
        member.zone = node.map(|node| node.zone.clone()).unwrap_or_default();
    }
}

/// Describes a Raft group from the view of a local replica.
pub fn describe_group(broker: &Broker, replica: &Replica) -> RaftGroup {
    let status = replica.group.status();
    let index = |id: Option<LogId>| Some(id.map_or(0, |id| id.index));
    let preferred_leader = broker.metadata.read(|metadata| {
        let group = metadata.groups.get(&replica.number);
        group.map(|group| group.preferred.clone())
    });
    let kept = replica.state.sealed_retention(broker.retention().ms);
    RaftGroup {
        name: replica.name.clone(),
        number: replica.number,
        kept_segments: Some(kept.segments),
        kept_until: kept.until_ms,
        leader: status.leader,
        preferred_leader,
        term: status.term,
        members: describe_members(broker, replica),
        committed_index: index(status.committed),
        applied_index: index(status.applied),
        waiting: Some(waiting::count(replica)),
        rate: load::of_group(replica).map(load::to_api_rate),
        commitlog: CommitLogBounds {
            min_offset: status.log_offsets.0,
            max_offset: status.log_offsets.1,
            bytes: status.log_bytes,
        },
        // The remaining fields come from the metadata.
        ..RaftGroup::default()
    }
}

pub(super) fn describe_members(broker: &Broker, leader: &Replica) -> Vec<Member> {
    let status = leader.group.status();
    let here = leader.info();
    let shown = |member: &MemberStatus| {
        let seen = broker.peers.node(&member.node);
        let alive = seen.as_ref().is_some_and(|node| node.live);
        let replica = match member.node == broker.node {
            true => Some(here.clone()),
            false => seen
                .as_ref()
                .and_then(|node| node.info.as_ref()?.replicas.get(&leader.number).cloned()),
        };
        let closed = match &replica {
            Some(replica) => replica.closed.clone(),
            None => seen.as_ref().and_then(|node| node.info.as_ref()?.closed(leader.number)),
        };
        let role = match (status.leader.as_deref() == Some(&member.node), member.voter) {
            (true, _) => Role::Leader,
            (false, true) => Role::Follower,
            (false, false) => Role::Learner,
        };
        let own = (member.node == broker.node).then_some(here.last_index);
        let matched_index = own
            .or(member.matched_index)
            .or(replica.as_ref().map(|replica| replica.flushed_index));
        Member {
            node: member.node.clone(),
            replica: member.replica,
            address: seen.map(|node| node.peer_address).unwrap_or_default(),
            role,
            alive,
            matched_index,
            applied_index: replica.as_ref().map(|replica| replica.applied_index),
            lag_bytes: replica.as_ref().map(|replica| lag_bytes(&here, replica)),
            refill_lacking_bytes: replica.as_ref().map_or(0, |replica| replica.refill_lacking_bytes),
            closed,
            digest: replica.and_then(|replica| replica.digest).map(to_api_digest),
            // The remaining fields come from the metadata.
            ..Member::default()
        }
    };
    status.members.iter().map(shown).collect()
}

/// Replicas write the same bytes at the same log offsets, so the ends can be compared.
fn lag_bytes(here: &ReplicaInfo, replica: &ReplicaInfo) -> u64 {
    here.log_offset_end.saturating_sub(replica.log_offset_end)
}

/// Formats the digest in hexadecimal, because most JSON parsers lose the low bits of a 64-bit number.
pub(super) fn to_api_digest(digest: DigestInfo) -> Digest {
    Digest {
        index: digest.index,
        value: format!("{:016x}", digest.value),
    }
}

/// Transfers the leadership to `node`.
pub async fn transfer(broker: &Broker, replica: &Replica, node: &str) -> Result<Leadership, Problem> {
    let group = &replica.name;
    if !replica
        .group
        .status()
        .members
        .iter()
        .any(|member| member.node == node && member.voter)
    {
        return Err(Problem::not_found(format!("{node} is not a voter of {group}")).refused());
    }
    if node != broker.node {
        match timeout(TRANSFER_TIMEOUT, replica.group.transfer_leader(Some(node))).await {
            Ok(outcome) => outcome.map_err(|error| Problem::from(error).unknown())?,
            Err(_) => {
                let problem = Problem::unavailable(format!("leadership transfer to {node} timed out"));
                return Err(problem.unknown());
            }
        }
    }
    let status = replica.group.status();
    Ok(Leadership {
        name: group.clone(),
        leader: status.leader,
        term: status.term,
    })
}
