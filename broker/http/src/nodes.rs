//! Lists, evacuates and removes nodes, and changes the replicas of Raft groups.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use flotilla_api::http::{self, Items, Node, NodeReplica, RemovedNode};
use flotilla_cluster_view::{Broker, quorums, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::{Metadata, RaftGroup};
use flotilla_controller::state::{self, Command, Refusal};
use flotilla_transport::peer::NodeView;
use flotilla_transport::peer::controllers::ControllerError;
use tokio::time::timeout;

use super::local_metadata::{change_metadata, epoch, group_number};
use super::problem::Problem;
use super::raft_groups;
use super::response::{ApiResponse, ReadResult};
use super::{LIST_ITEMS_MAX, upgrade};

/// How long the removal of a node waits for the Raft groups to drop its cancelled replicas.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

/// Describes all nodes. `groups` must contain all Raft groups.
pub fn all(broker: &Broker, groups: &[http::RaftGroup]) -> Vec<Node> {
    let metadata = broker.metadata.snapshot();
    let seen = broker.peers.nodes().into_iter();
    let known = seen.filter(|node| metadata.nodes.contains_key(&node.name));
    let ahead_ms = |node: &NodeView| match node.is_local {
        true => Some(broker.clock.own_ahead_ms()),
        false => broker.clock.ahead_ms(&node.name),
    };
    let nodes = known.map(|node| describe_node(&metadata, &node, ahead_ms(&node), groups));
    nodes.collect()
}

fn describe_node(
    metadata: &Metadata,
    seen: &NodeView,
    clock_ahead_ms: Option<i64>,
    groups: &[http::RaftGroup],
) -> Node {
    let info = seen.info.as_ref();
    let program = info.map(|info| &info.program);
    let record = metadata.nodes.get(&seen.name);
    let evacuating = record.is_some_and(|node| node.evacuating);
    let here = metadata.groups.values().filter(|group| group.on(&seen.name).is_some());
    let replicas = here.map(|group| replica(group, &seen.name, evacuating, groups));
    let replicas: Vec<NodeReplica> = replicas.collect();
    let address = |address: Option<SocketAddr>| address.map(|address| address.to_string());
    Node {
        node: seen.name.clone(),
        alive: seen.live,
        ready: seen.live && info.is_some_and(|info| info.ready),
        leaving: info.is_some_and(|info| info.leaving),
        evacuating,
        evacuated: evacuating && replicas.is_empty(),
        remaining_bytes: replicas.iter().filter_map(|replica| replica.remaining_bytes).sum(),
        zone: record.map(|node| node.zone.clone()).unwrap_or_default(),
        machine: info.map(|info| info.machine.clone()).unwrap_or_default(),
        address: address(info.and_then(|info| info.remoting)),
        http: address(info.and_then(|info| info.http)),
        name_server: address(info.and_then(|info| info.name_server)),
        peer: seen.peer_address.clone(),
        clock_ahead_ms,
        replicas,
        version: program.map(|program| program.version.clone()),
        feature_levels: program.map(upgrade::feature_levels),
        failing_tasks: info
            .filter(|_| seen.live)
            .map(|info| info.failing_tasks.clone())
            .unwrap_or_default(),
        stale: false,
    }
}

fn replica(group: &RaftGroup, node: &str, evacuating: bool, groups: &[http::RaftGroup]) -> NodeReplica {
    let leaving = group.on(node).is_some_and(|member| member.leaving);
    let shown = groups.iter().find(|shown| shown.name == group.name);
    let members = || shown.into_iter().flat_map(|shown| &shown.members);
    let here = members().find(|member| member.node == node);
    let remaining_bytes = match (leaving, evacuating) {
        (true, _) => members().filter_map(|member| member.lag_bytes).max(),
        // Its replacement has not been chosen yet.
        (false, true) => shown.map(|shown| shown.commitlog.bytes),
        (false, false) => None,
    };
    NodeReplica {
        group: group.name.clone(),
        role: here.map(|member| member.role),
        leaving,
        remaining_bytes,
    }
}

/// `GET /v1/nodes`.
pub async fn list(broker: &Arc<Broker>) -> ReadResult<Items<Node>> {
    let groups = raft_groups::all_groups(broker).await;
    groups.map(|groups| Items::at_most(LIST_ITEMS_MAX, all(broker, &groups)))
}

/// `GET /v1/nodes/{node}`.
pub async fn one(broker: &Arc<Broker>, node: &str) -> Result<ReadResult<Node>, Problem> {
    let groups = raft_groups::all_groups(broker).await;
    let found = all(broker, &groups.value).into_iter().find(|shown| shown.node == node);
    Ok(ReadResult {
        value: found.ok_or_else(|| Problem::missing("node", node))?,
        stale: groups.stale,
    })
}

/// `POST /v1/nodes/{node}/evacuate` and `…/reopen`: 202 while replicas remain on an evacuating node.
pub async fn set_evacuating(
    broker: &Arc<Broker>,
    node: String,
    evacuating: bool,
) -> Result<ApiResponse<Node>, Problem> {
    if !evacuating {
        check_can_bootstrap(broker, &node).await?;
    }
    let command = Command::SetEvacuating {
        node: node.clone(),
        evacuating,
    };
    change_metadata(broker, command).await?;
    let ReadResult { value, .. } = one(broker, &node).await.map_err(Problem::unknown)?;
    let done = !evacuating || value.evacuated;
    let status = if done { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok(ApiResponse::new(status, value, epoch(broker)))
}

/// Checks whether a node can be evacuated. Changes nothing.
pub fn check_evacuation(broker: &Broker, node: &str) -> Result<(), Problem> {
    let checked = broker.metadata.read(|metadata| state::check_evacuation(metadata, node));
    Ok(checked.map_err(ControllerError::Refused)?)
}

/// Rejects reopening an empty node that is down: it would have to bootstrap a new Raft group.
async fn check_can_bootstrap(broker: &Arc<Broker>, node: &str) -> Result<(), Problem> {
    topic_changes::catch_up(broker).await;
    let is_empty = broker.metadata.read(|metadata| {
        let mut groups = metadata.groups.values();
        metadata.nodes.contains_key(node) && groups.all(|group| group.on(node).is_none())
    });
    if is_empty && !broker.peers.is_live(node) {
        let detail = format!("{node} has no replicas and is not running; start it first");
        return Err(Problem::conflict(detail));
    }
    Ok(())
}

/// `DELETE /v1/nodes/{node}`: removes a stopped node that has no replicas, or only joining ones.
pub async fn remove(broker: &Arc<Broker>, node: String) -> Result<ApiResponse<RemovedNode>, Problem> {
    topic_changes::catch_up(broker).await;
    let is_running = broker.peers.node(&node).is_some_and(|seen| seen.live);
    let is_known = broker.metadata.read(|metadata| metadata.nodes.contains_key(&node));
    if !is_known {
        return Err(Problem::missing("node", &node).refused());
    }
    if is_running {
        let detail = format!("{node} is running and would register again; stop it first");
        return Err(Problem::conflict(detail));
    }
    cancel_moves_to(broker, &node).await?;
    change_metadata(broker, Command::RemoveNode { node }).await?;
    Ok(ApiResponse::ok(RemovedNode {}, epoch(broker)))
}

/// Cancels the moves to a node whose replicas are all joining, and waits until it has none.
async fn cancel_moves_to(broker: &Broker, node: &str) -> Result<(), Problem> {
    let metadata = broker.metadata.snapshot();
    let staying = metadata.groups.iter().filter_map(|(number, group)| {
        let member = group.on(node).filter(|member| !member.leaving)?;
        Some(member.joining.as_ref().map(|_| *number))
    });
    let Some(groups) = staying
        .collect::<Option<Vec<u16>>>()
        .filter(|groups| !groups.is_empty())
    else {
        return Ok(());
    };
    let mut epochs = broker.metadata.subscribe();
    for group in groups {
        let target = Some(node.to_owned());
        match change_metadata(broker, Command::CancelReplicaMoves { group, target }).await {
            Ok(_) | Err(ControllerError::Refused(Refusal::NoReplicaMove)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let is_in_use = |metadata: &Metadata| metadata.groups.values().any(|group| group.on(node).is_some());
    let emptied = async { while broker.metadata.read(is_in_use) && epochs.changed().await.is_ok() {} };
    timeout(CANCEL_TIMEOUT, emptied).await.map_err(|_| {
        let detail = format!("the moves to {node} are cancelled, but its replicas have not left yet; try again");
        Problem::unavailable(detail).unknown()
    })
}

/// `POST /v1/groups/{group}/members`: adds a replica on a node, optionally replacing another. Returns 202 while it
/// catches up.
pub async fn add_member(
    broker: &Arc<Broker>,
    group: &str,
    node: String,
    replaces: Option<String>,
) -> Result<ApiResponse<http::RaftGroup>, Problem> {
    change_members(broker, group, Some(node), replaces).await
}

/// `DELETE /v1/groups/{group}/members/{node}`.
pub async fn remove_member(
    broker: &Arc<Broker>,
    group: &str,
    node: String,
) -> Result<ApiResponse<http::RaftGroup>, Problem> {
    topic_changes::catch_up(broker).await;
    let number = group_number(broker, group).map_err(Problem::refused)?;
    let is_member = broker.metadata.read(|metadata| {
        let group = metadata.groups.get(&number);
        group.is_some_and(|group| group.on(&node).is_some())
    });
    if !is_member {
        return Err(Problem::not_found(format!("{group} has no replica on {node}")).refused());
    }
    change_members(broker, group, None, Some(node)).await
}

async fn change_members(
    broker: &Arc<Broker>,
    group: &str,
    add: Option<String>,
    remove: Option<String>,
) -> Result<ApiResponse<http::RaftGroup>, Problem> {
    topic_changes::catch_up(broker).await;
    let number = group_number(broker, group).map_err(Problem::refused)?;
    // Only a quorum can change the members.
    if let Some(lost) = quorums::lost(broker, number) {
        return Err(Problem::conflict(lost.message()));
    }
    let command = Command::ChangeMembers {
        group: number,
        add,
        remove,
    };
    change_group(broker, group, command).await
}

/// `POST /v1/groups/{group}/cancel-move`. Needs no quorum of the Raft group, because it deletes nothing by itself.
pub async fn cancel_move(broker: &Arc<Broker>, group: &str) -> Result<ApiResponse<http::RaftGroup>, Problem> {
    topic_changes::catch_up(broker).await;
    let command = Command::CancelReplicaMoves {
        group: group_number(broker, group).map_err(Problem::refused)?,
        target: None,
    };
    // A leader of an earlier release could not read the command.
    let allowed = broker
        .directory
        .require(Feature::ReplicaMoves, "cancellations of replica moves");
    allowed.map_err(Problem::conflict)?;
    change_group(broker, group, command).await
}

async fn change_group(
    broker: &Arc<Broker>,
    group: &str,
    command: Command,
) -> Result<ApiResponse<http::RaftGroup>, Problem> {
    change_metadata(broker, command).await?;
    let ReadResult { value, .. } = raft_groups::group(broker, group).await.map_err(Problem::unknown)?;
    Ok(ApiResponse::new(StatusCode::ACCEPTED, value, epoch(broker)))
}
