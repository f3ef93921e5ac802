//! Implements `flotilla raft-group`.

use clap::{Args, Subcommand};
use flotilla_api::http::{LeaderChange, NewMember};
use serde_json::json;

use super::admin_client::{group_path, path_part};
use super::columns::{GROUPS, MEMBERS};
use super::moves::{self, MOVES};
use super::outcome;
use super::session::{Session, Verb, example};
use super::table::Tables;

const WITH_MEMBERS: Tables = &[("", GROUPS), ("members", MEMBERS)];

#[derive(Debug, Subcommand)]
pub enum RaftGroupVerb {
    /// List the Raft groups with their leaders.
    #[command(after_help = example("raft-group list"))]
    List,
    /// Show a Raft group and its replicas.
    #[command(after_help = example("raft-group describe g1"))]
    Describe {
        /// Raft group name.
        group: String,
    },
    #[command(after_help = example("raft-group drain g3 --wait"))]
    Drain(DrainArgs),
    /// Allow a drained Raft group to receive queues again.
    #[command(after_help = example("raft-group reopen g3"))]
    Reopen {
        /// Raft group name.
        group: String,
    },
    /// Add a replica on a node, or move a replica there.
    #[command(after_help = example("raft-group add-replica g1 n4 --replaces n2"))]
    AddReplica {
        /// Raft group name.
        group: String,
        /// Node that gets the replica.
        node: String,
        /// Remove the replica on this node once the new replica is a voter.
        #[arg(long, value_name = "NODE")]
        replaces: Option<String>,
    },
    /// Remove the replica on a node. If it is the target of a move, that move is cancelled.
    #[command(after_help = example("raft-group remove-replica g1 n3"))]
    RemoveReplica {
        /// Raft group name.
        group: String,
        /// Node that has the replica.
        node: String,
    },
    /// Cancel the move or addition of a replica. The replica that was to be replaced stays.
    #[command(after_help = example("raft-group cancel-move g1"))]
    CancelMove {
        /// Raft group name.
        group: String,
    },
    /// Transfer the leadership of a Raft group to a node.
    #[command(after_help = example("raft-group transfer-leader g1 n2"))]
    TransferLeader {
        /// Raft group name.
        group: String,
        /// Node that becomes the leader.
        node: String,
    },
    /// Compare the state digests of all replicas at the same log index. Fails if they differ or a replica is down.
    #[command(after_help = example("raft-group verify g1"))]
    Verify {
        /// Raft group name.
        group: String,
    },
}

/// Move all queues out of a Raft group. It receives no new queues until it is reopened.
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// Raft group name.
    group: String,
    /// Wait until the Raft group has no open queues, and print progress.
    #[arg(long)]
    wait: bool,
}

impl Verb for RaftGroupVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let path = |group: &str, rest: &str| format!("{}/{rest}", group_path(group));
        match self {
            Self::List => session.print(&client.get("/v1/groups")?, &[("items", GROUPS)]),
            Self::Describe { group } => session.print(&client.get(&group_path(&group))?, WITH_MEMBERS),
            Self::Drain(DrainArgs { group, wait }) => {
                session.print(&moves::drain(client, &group, wait)?, &[("moves", MOVES)])
            }
            Self::Reopen { group } => {
                client.post(&path(&group, "reopen"), &json!({}))?;
                session.print(&client.get(&group_path(&group))?, &[("", GROUPS)])
            }
            Self::AddReplica { group, node, replaces } => {
                let response = client.post(&path(&group, "members"), &NewMember { node, replaces })?;
                session.print(&response, WITH_MEMBERS)
            }
            Self::RemoveReplica { group, node } => {
                let member = format!("members/{}", path_part(&node));
                session.print(&client.delete(&path(&group, &member))?, WITH_MEMBERS)
            }
            Self::CancelMove { group } => {
                session.print(&client.post(&path(&group, "cancel-move"), &json!({}))?, WITH_MEMBERS)
            }
            Self::TransferLeader { group, node } => {
                let response = client.post(&path(&group, "leader"), &LeaderChange { node })?;
                session.print(&response, &[("", &[("leader", "leader"), ("term", "term")])])
            }
            Self::Verify { group } => {
                let response = client.post(&path(&group, "digest"), &json!({}))?;
                session.print(&response, &[("members", MEMBERS)])?;
                outcome::digests_equal(&response)
            }
        }
    }
}
