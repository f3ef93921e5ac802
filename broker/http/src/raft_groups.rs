//! Lists Raft groups, compares the digests of their replicas and transfers their leadership.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_api::http::{DigestAnswer, Items, Leadership, Member, RaftGroup, Role};
use flotilla_cluster_view::{Broker, quorums, sites};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::observed::Observed;
use flotilla_controller::spread::Sites;
use flotilla_controller::state::{Command as ControllerCommand, QueueCounts};
use flotilla_tasks::cluster_health;
use tracing::info;

use super::LIST_ITEMS_MAX;
use super::execute::{read, read_each, write};
use super::leader_handlers::raft_group::mark_members;
use super::leader_handlers::requests::{reads, writes};
use super::local_metadata::group_number;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// `GET /v1/groups`.
pub async fn groups(broker: &Arc<Broker>) -> ReadResult<Items<RaftGroup>> {
    all_groups(broker)
        .await
        .map(|groups| Items::at_most(LIST_ITEMS_MAX, groups))
}

/// `GET /v1/groups/{group}`.
pub async fn group(broker: &Arc<Broker>, group: &str) -> Result<ReadResult<RaftGroup>, Problem> {
    let number = group_number(broker, group)?;
    let mut found = match read(broker, number, &reads::Group {}).await {
        Ok(found) => found,
        Err(problem) if problem.is_retryable() => unreachable_group(broker, number),
        Err(problem) => return Err(problem),
    };
    let metadata = broker.metadata.snapshot();
    let sites = sites::of(broker, &metadata);
    add_placement(&mut found.value, &metadata, number, &open_queues(&metadata), &sites);
    add_losses(&mut found, broker, &metadata, number);
    add_voters(
        &mut found.value,
        &metadata,
        number,
        &cluster_health::observe(broker, &metadata),
    );
    Ok(found)
}

/// Describes all Raft groups.
pub async fn all_groups(broker: &Arc<Broker>) -> ReadResult<Vec<RaftGroup>> {
    let numbers: Vec<u16> = broker.directory.group_numbers();
    let mut stale = false;
    let mut groups = Vec::new();
    let found = read_each(broker, &numbers, &reads::Group {}).await;
    let metadata = broker.metadata.snapshot();
    let open = open_queues(&metadata);
    let sites = sites::of(broker, &metadata);
    let observed = cluster_health::observe(broker, &metadata);
    for (number, found) in numbers.into_iter().zip(found) {
        let mut found = found.unwrap_or_else(|| unreachable_group(broker, number));
        add_placement(&mut found.value, &metadata, number, &open, &sites);
        add_losses(&mut found, broker, &metadata, number);
        add_voters(&mut found.value, &metadata, number, &observed);
        stale |= found.stale;
        groups.push(found.value);
    }
    ReadResult { value: groups, stale }
}

fn open_queues(metadata: &Metadata) -> QueueCounts {
    QueueCounts::of(metadata.user_topics().map(Arc::as_ref))
}

/// Fills in the fields that come from the metadata instead of the replicas.
fn add_placement(shown: &mut RaftGroup, metadata: &Metadata, number: u16, open: &QueueCounts, sites: &Sites<'_>) {
    let group = metadata.groups.get(&number);
    shown.shared_site = group.and_then(|group| sites.shared_site(group));
    shown.draining = group.is_some_and(|group| group.draining);
    shown.ending = group.is_some_and(|group| group.ending);
    mark_members(&mut shown.members, metadata, number);
    shown.open_queues = open.open_in(number);
    shown.coordinator_slots = metadata.slots_in(number) as u64;
}

/// Counts the replicas as the warnings do, also while no leader reports the roles.
fn add_voters(shown: &mut RaftGroup, metadata: &Metadata, number: u16, observed: &Observed) {
    let group = metadata.groups.get(&number);
    let voters = group.map(|group| observed.voters(number, group)).unwrap_or_default();
    let zones = voters
        .iter()
        .filter_map(|voter| Some(&metadata.nodes.get(&voter.node)?.zone));
    let zones: BTreeSet<&String> = zones.filter(|zone| !zone.is_empty()).collect();
    shown.replicas = voters.len() as u64;
    shown.zones = zones.into_iter().cloned().collect();
}

/// Marks a lost quorum, and the replicas that their nodes have lost.
fn add_losses(found: &mut ReadResult<RaftGroup>, broker: &Broker, metadata: &Metadata, number: u16) {
    // A fresh result is from a leader with a quorum, and newer than the reports of the nodes.
    let lost = quorums::lost(broker, number).filter(|_| found.stale);
    let shown = &mut found.value;
    shown.quorum_lost = lost.is_some();
    if shown.members.is_empty() {
        // The replica that responded is empty, and learns the members only from a leader.
        shown.members = unreachable_group(broker, number).value.members;
        mark_members(&mut shown.members, metadata, number);
    }
    if shown.quorum_lost {
        // A new local replica still follows the last leader.
        shown.leader = None;
        for member in shown.members.iter_mut().filter(|member| member.role == Role::Leader) {
            member.role = Role::Follower;
        }
    }
    let group = metadata.groups.get(&number);
    for member in &mut shown.members {
        let listed = group.and_then(|group| group.on(&member.node));
        let is_replaced = listed.is_some_and(|listed| listed.id > member.replica);
        let is_empty = lost.as_ref().is_some_and(|lost| lost.empty.contains(&member.node));
        member.alive &= !is_replaced && !is_empty;
    }
}

/// Describes a Raft group that cannot be read, from the metadata and peer status alone.
fn unreachable_group(broker: &Broker, number: u16) -> ReadResult<RaftGroup> {
    let group = broker.metadata.read(|metadata| metadata.groups.get(&number).cloned());
    let preferred_leader = group.as_ref().map(|group| group.preferred.clone());
    let closed_here = broker.replicas.closed();
    let closed = |node: &str| match node == broker.node {
        true => closed_here.get(&number).cloned(),
        false => broker.peers.node(node)?.info?.closed(number),
    };
    let members = group.into_iter().flat_map(|group| group.members).map(|member| Member {
        address: broker.peers.address(&member.node).unwrap_or_default(),
        alive: broker.peers.is_live(&member.node),
        closed: closed(&member.node),
        replica: member.id,
        node: member.node,
        ..Member::default()
    });
    let value = RaftGroup {
        name: broker.directory.group_name(number),
        number,
        preferred_leader,
        members: members.collect(),
        ..RaftGroup::default()
    };
    ReadResult::stale(value)
}

/// `POST /v1/groups/{group}/digest`.
pub async fn compare(broker: &Arc<Broker>, group: &str) -> Result<ApiResponse<DigestAnswer>, Problem> {
    let number = group_number(broker, group).map_err(Problem::refused)?;
    write(broker, number, writes::Digest {}).await
}

/// `POST /v1/groups/{group}/leader`: transfers leadership to the node and makes it the preferred leader.
pub async fn transfer_leader(
    broker: &Arc<Broker>,
    group: &str,
    node: String,
) -> Result<ApiResponse<Leadership>, Problem> {
    let number = group_number(broker, group).map_err(Problem::refused)?;
    let prefer = ControllerCommand::PreferLeader {
        group: number,
        node: node.clone(),
    };
    let response = write(broker, number, writes::TransferLeader { node }).await?;
    // Without a controller the transfer still happens, but is not permanent.
    if let Err(error) = broker.controllers.propose(prefer).await {
        info!(group, %error, "failed to record the new leader as preferred leader; leadership may move back");
    }
    Ok(response)
}
