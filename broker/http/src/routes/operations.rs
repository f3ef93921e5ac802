//! Registers the operations on the cluster: its nodes, Raft groups, queue moves, bucket and backups.

use axum::http::Method;
use flotilla_access::audit::AuditDetail;
use flotilla_api::http::{
    Adoption, ControllerPath, ForceQuery, LeaderChange, MemberPath, MovePath, MoveTarget, NewMember, NodePath,
    QueuePath, RaftGroupPath, RebalanceRequest,
};

use crate::input::{JsonBody, OptionalJsonBody, PathParams, QueryParams};
use crate::response::ReadResult;
use crate::route_table::{RouteTable, about};
use crate::{
    backups, cluster, controllers, doctor, history, moves, nodes, raft_groups, recovery, restore, storage, upgrade,
};

/// Registers the operations on the cluster, its nodes and its Raft groups.
pub(super) fn nodes_and_groups(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/cluster",
            about("cluster", "Get a summary of the cluster", &[(200, "the cluster")]),
            |broker, ()| async move { Ok(cluster::cluster(&broker).await) },
        )
        .read(
            "/v1/doctor",
            about("doctor", "Check whether the cluster is fit for production", &[(200, "the findings")]),
            |broker, ()| async move { Ok(doctor::diagnose(&broker).await) },
        )
        .read(
            "/v1/nodes/{node}/report",
            about("nodeReport", "Get the settings, disk and metrics of a node", &[(200, "its report")]),
            |broker, PathParams(NodePath { node })| async move { doctor::node_report(&broker, &node).await },
        )
        .read(
            "/v1/controllers/{controller}/report",
            about("controllerReport", "Get the settings, disk and metrics of a controller", &[(200, "its report")]),
            |broker, PathParams(ControllerPath { controller })| async move { doctor::controller_report(&broker, &controller).await },
        )
        .write(
            Method::POST,
            "/v1/cluster/finish-upgrade",
            about(
                "finishUpgrade",
                "Raise the feature level to the highest that all processes support, which rules out a downgrade. 409 names \
                 the processes that block it",
                &[(200, "the new feature level")],
            ),
            |broker, ()| async move { upgrade::finish(&broker).await },
        )
        .read(
            "/v1/controllers",
            about("controllers", "List the current and the removed controllers", &[(200, "the controllers")]),
            |broker, ()| async move { Ok(ReadResult::fresh(controllers::list(&broker).await)) },
        )
        .write(
            Method::DELETE,
            "/v1/controllers/{controller}",
            about(
                "removeController",
                "Remove a controller. It must keep running until it is no longer listed. 409, with nothing changed, if the \
                 remaining controllers would have no quorum",
                &[(200, "the controllers; it has left"), (202, "the controllers; it is leaving")],
            ),
            |broker, PathParams(ControllerPath { controller })| async move { controllers::remove(&broker, controller).await },
        )
        .write(
            Method::POST,
            "/v1/controllers/{controller}/admit",
            about(
                "admitController",
                "Cancel the removal of a controller, or let a removed controller join again",
                &[(200, "the controllers")],
            ),
            |broker, PathParams(ControllerPath { controller })| async move { controllers::admit(&broker, controller).await },
        )
        .read(
            "/v1/restore",
            about(
                "restore",
                "Get the progress of the restore that created this cluster. 404 if none did",
                &[(200, "the restore")],
            ),
            |broker, ()| async move { restore::get(&broker).await },
        )
        .write(
            Method::POST,
            "/v1/restore/finish",
            about(
                "finishRestore",
                "Resume retention in a restored cluster. 409 while the restore is downloading, or if tiered messages are missing and `force` is not set",
                &[(200, "the restore")],
            ),
            |broker, QueryParams(ForceQuery { force })| async move { restore::finish(&broker, force).await },
        )
        .read(
            "/v1/cluster/recover",
            about("recovery", "Get the latest recovery from a lost quorum", &[(200, "the recovery")]),
            |broker, ()| async move { Ok(ReadResult::fresh(broker.metadata.read(recovery::latest))) },
        )
        .write(
            Method::POST,
            "/v1/cluster/recover",
            about(
                "recover",
                "Plan the recovery of the Raft groups that have lost their quorum, or start it with `accept_data_loss`. \
                 409 if a node that is named as lost responds, or one that is not named does not",
                &[(200, "the plan, or the recovery")],
            ),
            |broker, (detail, OptionalJsonBody(request)): (AuditDetail, _)| async move {
                detail.set(recovery::describe(&request));
                recovery::recover(&broker, request).await
            },
        )
        .read(
            "/v1/history",
            about(
                "history",
                "Get per-minute throughput and lag for the last hours, for the cluster or for one topic, consumer group or \
                 node. Nodes keep this history until they stop",
                &[(200, "metrics by minute")],
            ),
            |broker, QueryParams(query)| async move { history::find(&broker, query).await },
        )
        .read(
            "/v1/groups",
            about("raftGroups", "List Raft groups", &[(200, "a list")]),
            |broker, ()| async move { Ok(raft_groups::groups(&broker).await) },
        )
        .read(
            "/v1/groups/{group}",
            about("raftGroup", "Get a Raft group", &[(200, "the Raft group")]),
            |broker, PathParams(RaftGroupPath { group })| async move { raft_groups::group(&broker, &group).await },
        )
        .write(
            Method::POST,
            "/v1/groups/{group}/digest",
            about(
                "digest",
                "Commit a digest point and wait until every live replica has computed its digest at that log index",
                &[(200, "digests of all live replicas at one log index")],
            ),
            |broker, PathParams(RaftGroupPath { group })| async move { raft_groups::compare(&broker, &group).await },
        )
        .write(
            Method::POST,
            "/v1/groups/{group}/leader",
            about("transferLeader", "Transfer leadership to a node", &[(200, "the new leader")]),
            |broker, (PathParams(RaftGroupPath { group }), JsonBody(LeaderChange { node }))| async move {
                raft_groups::transfer_leader(&broker, &group, node).await
            },
        )
        .write(
            Method::POST,
            "/v1/groups/{group}/members",
            about(
                "addMember",
                "Add a replica on a node. If it replaces another replica, that one is removed once the new one is a voter",
                &[(202, "the Raft group; the new replica is catching up")],
            ),
            |broker, (PathParams(RaftGroupPath { group }), JsonBody(NewMember { node, replaces }))| async move {
                nodes::add_member(&broker, &group, node, replaces).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/groups/{group}/members/{node}",
            about(
                "removeMember",
                "Remove a replica from a Raft group. If it is the target of a move, that move is cancelled",
                &[(202, "the Raft group; the replica is being removed")],
            ),
            |broker, PathParams(MemberPath { group, node })| async move { nodes::remove_member(&broker, &group, node).await },
        )
        .write(
            Method::POST,
            "/v1/groups/{group}/cancel-move",
            about(
                "cancelReplicaMove",
                "Cancel the move or addition of a replica: the joining replica leaves, and the one that it was to replace \
                 stays. 409 if no replica is joining",
                &[(202, "the Raft group; the joining replica is being removed")],
            ),
            |broker, PathParams(RaftGroupPath { group })| async move { nodes::cancel_move(&broker, &group).await },
        )
        .read(
            "/v1/nodes",
            about("nodes", "List nodes and their replicas", &[(200, "nodes")]),
            |broker, ()| async move { Ok(nodes::list(&broker).await) },
        )
        .read(
            "/v1/nodes/{node}",
            about("node", "Get a node and its replicas", &[(200, "the node")]),
            |broker, PathParams(NodePath { node })| async move { nodes::one(&broker, &node).await },
        )
        .write(
            Method::DELETE,
            "/v1/nodes/{node}",
            about(
                "removeNode",
                "Remove a stopped node that has no replicas. If it has only joining ones, their moves are cancelled",
                &[(200, "removed")],
            ),
            |broker, PathParams(NodePath { node })| async move { nodes::remove(&broker, node).await },
        )
        .write(
            Method::POST,
            "/v1/nodes/{node}/evacuate",
            about(
                "evacuate",
                "Rebuild a node's replicas on other nodes, and assign it none until it is reopened. Once `evacuated` it can be \
                 shut down. 409, with nothing changed, if there are too few other nodes",
                &[(200, "the node has no replicas"), (202, "the node and its remaining replicas")],
            ),
            |broker, PathParams(NodePath { node })| async move { nodes::set_evacuating(&broker, node, true).await },
        )
        .write(
            Method::POST,
            "/v1/nodes/{node}/reopen",
            about(
                "reopenNode",
                "Let a node accept replicas again; replicas that are already moving still leave. A node without replicas \
                 leads a new Raft group, and must be running (409 otherwise)",
                &[(200, "the node")],
            ),
            |broker, PathParams(NodePath { node })| async move { nodes::set_evacuating(&broker, node, false).await },
        )
}

/// Registers the operations that move queues between Raft groups.
pub(super) fn queue_moves(table: RouteTable) -> RouteTable {
    table
        .write(
            Method::POST,
            "/v1/groups/{group}/drain",
            about(
                "drain",
                "Move all queues out of a Raft group, except those pinned to no other open group, and assign it none until it \
                 is reopened. Repeat to start moves that could not be started before. 409, with nothing changed, if pins \
                 prevent every move",
                &[
                    (200, "no open queue needs to move"),
                    (202, "the moves that were started"),
                ],
            ),
            |broker, PathParams(RaftGroupPath { group })| async move { moves::drain(&broker, &group).await },
        )
        .write(
            Method::POST,
            "/v1/groups/{group}/reopen",
            about(
                "reopen",
                "Let a Raft group accept queues again; moves that have started still complete",
                &[(200, "no move was started")],
            ),
            |broker, PathParams(RaftGroupPath { group })| async move { moves::reopen(&broker, &group).await },
        )
        .read(
            "/v1/moves",
            about(
                "moves",
                "List queue moves in flight and recently finished ones",
                &[(200, "the moves, ordered by id")],
            ),
            |broker, ()| async move { Ok(ReadResult::fresh(moves::list(&broker))) },
        )
        .read(
            "/v1/moves/{id}",
            about("move", "Get a queue move", &[(200, "the move")]),
            |broker, PathParams(MovePath { id })| async move { moves::one(&broker, id).map(ReadResult::fresh) },
        )
        .write(
            Method::POST,
            "/v1/rebalance",
            about(
                "rebalance",
                "Balance queue counts and then incoming load over the Raft groups that are not draining, with the fewest \
                 moves. Queues of pinned topics stay within their groups",
                &[
                    (200, "the plan of a dry run, or nothing needs to move"),
                    (202, "the moves that were started"),
                ],
            ),
            |broker, OptionalJsonBody(RebalanceRequest { dry_run })| async move { moves::rebalance(&broker, dry_run).await },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/queues/{queue}/move",
            about(
                "moveQueue",
                "Move a queue to a Raft group without copying messages",
                &[(200, "done"), (202, "in progress")],
            ),
            |broker, (PathParams(QueuePath { topic, queue }), (QueryParams(query), JsonBody(MoveTarget { group })))| async move {
                moves::move_queue(&broker, topic, queue, &group, &query).await
            },
        )
}

/// Registers the operations on the bucket.
pub(super) fn bucket(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/storage",
            about(
                "storage",
                "Get the state of the bucket that holds backups and tiered messages. 404 if `storage.url` is not set",
                &[(200, "the bucket's state")],
            ),
            |broker, ()| async move { storage::storage(&broker).await },
        )
        .write(
            Method::POST,
            "/v1/storage/check",
            about(
                "checkStorage",
                "Make every node and controller write, read, list and delete a small object in the bucket",
                &[(200, "the result of each process")],
            ),
            |broker, ()| async move { storage::check_all(&broker).await },
        )
        .write(
            Method::POST,
            "/v1/storage/adopt",
            about(
                "adoptStorage",
                "Take over the tiered messages of the cluster that this one was restored from, and delete those that are not needed. 409 while that cluster may still run, unless `force` is set",
                &[(200, "the adopted cluster")],
            ),
            |broker, (detail, (QueryParams(ForceQuery { force }), JsonBody(request))): (AuditDetail, (_, JsonBody<Adoption>))| async move {
                let cluster_id: String = request.cluster_id.chars().take(32).collect();
                detail.set(format!("cluster_id={cluster_id}{}", if force { "; force" } else { "" }));
                storage::adopt(&broker, request, force).await
            },
        )
}

/// Registers the operations on backups.
pub(super) fn restore_points(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/backups",
            about(
                "backups",
                "List the cluster's restore points, newest first. 404 if `storage.url` is not set",
                &[(200, "a list")],
            ),
            |broker, QueryParams(query)| async move { backups::list(&broker, query).await },
        )
        .write(
            Method::POST,
            "/v1/backups",
            about(
                "takeBackup",
                "Take a restore point now, and wait up to 50 s until it is in the bucket. 409 if backup is disabled",
                &[(200, "the restore point")],
            ),
            |broker, ()| async move { backups::take(&broker).await },
        )
}
