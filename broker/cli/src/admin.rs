//! Implements `flotilla admin`, which inspects and manages a running cluster through the HTTP API of any node.

use clap::{Args, Subcommand};
use flotilla_api::http::{ConsumerGroup, Items, LeaderChange, MessageQuery};
use flotilla_client::trust::Trust;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, group_path, parse, path_part, query};
use super::backups::AdminBackupsArgs;
use super::columns::{CONSUMER_GROUPS, CONTROLLERS, GROUPS, MEMBERS, MESSAGES, MOVED, NODES, PINNED, QUEUES, TOPICS};
use super::consumer_groups::ConsumerGroupChange;
use super::controllers::ControllersArgs;
use super::dead_letters::{DEAD_LETTERS, DeadLetterSelection, NEXT, RESENT};
use super::declared::{self, ApplyArgs};
use super::health::HealthArgs;
use super::keys::KeysArgs;
use super::light_queues::LightQueuesArgs;
use super::links::LinksArgs;
use super::moves::{self, MOVES, PLAN, QueueChange};
use super::nodes;
use super::outcome::{self, OutcomeCheck};
use super::recover::{self, RecoverArgs};
use super::response::print_tables;
use super::restore::{self, RestoreArgs};
use super::scale::ScaleArgs;
use super::stdout;
use super::storage;
use super::table::{Output, Tables, parse_time};
use super::topics::TopicChange;
use super::upgrade;
use super::users::{AclsArgs, TokenArgs, UsersArgs};
use super::waiting::WaitingArgs;

/// Inspect and manage a running cluster.
#[derive(Debug, Args)]
pub struct AdminArgs {
    /// HTTP address of any node.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9880",
        env = "FLOTILLA_HTTP",
        global = true
    )]
    http: String,
    #[command(flatten)]
    trust: Trust,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table, global = true)]
    output: Output,
    #[command(subcommand)]
    command: AdminCommand,
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Show the nodes, Raft groups and controllers.
    Cluster,
    /// Show the version of each process and the status of an upgrade, or finish the upgrade.
    Upgrade {
        /// Raise the feature level to enable new features. Older versions can no longer join the cluster.
        #[arg(long)]
        finish: bool,
    },
    /// Show the state of the bucket that holds backups and tiered messages, or test it.
    Storage {
        /// Make every node and controller write, read, list and delete an object. Fails if one of them cannot.
        #[arg(long)]
        check: bool,
        /// In a restored cluster: take over the tiered messages of the cluster with this id. That cluster and its later
        /// restore points can no longer be used.
        #[arg(long, value_name = "ID", conflicts_with = "check")]
        adopt: Option<String>,
        /// Adopt although that cluster has written to the bucket recently.
        #[arg(long, requires = "adopt")]
        force: bool,
    },
    /// List Raft groups, or show the members of one.
    Groups {
        /// Raft group to show.
        group: Option<String>,
    },
    /// List topics, or show, create, update or delete one.
    Topics {
        /// Topic name.
        topic: Option<String>,
        /// Options that create, update or delete the topic.
        #[command(flatten)]
        change: TopicChange,
    },
    /// List the queues of a topic, move a queue, or pin a queue to Raft groups.
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Queues {
        /// Topic name.
        #[arg(required = true)]
        topic: Option<String>,
        /// Move or pin a queue.
        #[command(subcommand)]
        change: Option<QueueChange>,
    },
    /// List active and recent queue moves, or show one.
    Moves {
        /// Move ID.
        id: Option<u64>,
    },
    /// Balance queues across the Raft groups that are not draining, first by count and then by incoming traffic.
    Rebalance {
        /// Print the planned moves and their reasons without starting them.
        #[arg(long)]
        dry_run: bool,
        /// Wait for the moves to finish, and print progress. Fails if a planned move was cancelled or not started.
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
    },
    /// Move all queues out of a Raft group. It receives no new queues until it is reopened.
    Drain {
        /// Raft group to drain.
        group: String,
        /// Wait until the Raft group has no open queues, and print progress.
        #[arg(long)]
        wait: bool,
    },
    /// Allow a drained Raft group to receive queues again.
    Reopen {
        /// Raft group to reopen.
        group: String,
    },
    /// List nodes, show one with its replicas, or remove one from the cluster.
    Nodes {
        /// Node name.
        node: Option<String>,
        /// Remove the node. It must be stopped and have no replicas.
        #[arg(long, requires = "node")]
        remove: bool,
    },
    /// Move all replicas of a node to other nodes, so that it can be shut down.
    Evacuate {
        /// Node to evacuate.
        node: String,
        /// Wait until the node has no replicas, and print progress.
        #[arg(long, conflicts_with = "cancel")]
        wait: bool,
        /// Cancel the evacuation, so that the node can receive replicas again. Replacements in progress continue.
        #[arg(long)]
        cancel: bool,
    },
    Controllers(ControllersArgs),
    Scale(ScaleArgs),
    #[command(alias = "whole")]
    Health(HealthArgs),
    Restore(RestoreArgs),
    Recover(RecoverArgs),
    /// Show the replicas of a Raft group, add, remove or replace one, or cancel a move.
    Members {
        /// Raft group name.
        group: String,
        /// Add a replica on this node.
        #[arg(long, value_name = "NODE", conflicts_with = "remove")]
        add: Option<String>,
        /// Remove the replica on this node once the new replica is a voter.
        #[arg(long, value_name = "NODE", requires = "add", conflicts_with = "remove")]
        replaces: Option<String>,
        /// Remove the replica on this node. If it is the target of a move, that move is cancelled.
        #[arg(long, value_name = "NODE")]
        remove: Option<String>,
        /// Cancel the move or addition of a replica. The replica that was to be replaced stays.
        #[arg(long, conflicts_with_all = ["add", "replaces", "remove"])]
        cancel: bool,
    },
    /// List consumer groups, show the members, offsets and lag of one, create, update or delete one, or reset its offsets.
    Consumers {
        /// Consumer group name.
        consumer_group: Option<String>,
        /// Options that create, update or delete the consumer group.
        #[command(flatten)]
        change: ConsumerGroupChange,
    },
    Apply(ApplyArgs),
    /// Print the topics, consumer groups and users in the format of `apply`, without passwords.
    Export,
    /// List or resend messages that exceeded the retry limit of a consumer group.
    DeadLetters(DeadLetterSelection),
    Backups(AdminBackupsArgs),
    Links(LinksArgs),
    Users(UsersArgs),
    Acls(AclsArgs),
    Token(TokenArgs),
    Keys(KeysArgs),
    LightQueues(LightQueuesArgs),
    Waiting(WaitingArgs),
    /// Look up stored messages.
    Messages(MessageSelection),
    /// Compare the state digests of all replicas at the same log index. Fails if they differ or a replica is down.
    Digest {
        /// Raft group to check.
        #[arg(default_value = "g1")]
        group: String,
    },
    /// Transfer the leadership of a Raft group to a node.
    TransferLeader {
        /// Node that becomes the leader.
        node: String,
        /// Raft group name.
        #[arg(long, default_value = "g1")]
        group: String,
    },
}

#[derive(Debug, Args)]
struct MessageSelection {
    /// Topic name.
    #[arg(long)]
    topic: Option<String>,
    /// Queue number.
    #[arg(long)]
    queue: Option<u32>,
    /// Queue offset.
    #[arg(long)]
    offset: Option<i64>,
    /// Message key.
    #[arg(long, conflicts_with_all = ["queue", "offset"])]
    key: Option<String>,
    /// Message ID.
    #[arg(long, conflicts_with_all = ["queue", "offset", "key"])]
    id: Option<String>,
    /// Earliest store time, in RFC 3339 or in milliseconds since the Unix epoch.
    #[arg(long, value_parser = parse_time)]
    since: Option<i64>,
    /// Maximum number of messages, up to 100.
    #[arg(long)]
    max: Option<usize>,
}

impl AdminArgs {
    pub fn run(self) -> anyhow::Result<()> {
        let client = AdminClient::new(&self.http, self.trust.file())?;
        let as_json = self.output == Output::Json;
        match &self.command {
            AdminCommand::Apply(apply) => return apply.run(&client, as_json),
            AdminCommand::Export => return declared::export(&client, as_json),
            _ => {}
        }
        let check = self.command.outcome_check();
        let (response, tables) = self.command.execute(&client)?;
        match self.output {
            Output::Json => stdout::print(&format!("{response:#}\n"))?,
            Output::Table => print_tables(&response, tables)?,
        }
        check(&response)
    }
}

impl AdminCommand {
    /// Returns the check that decides the exit status once the response is printed.
    fn outcome_check(&self) -> OutcomeCheck {
        match self {
            Self::Topics { .. } | Self::Consumers { .. } => outcome::print_warnings,
            Self::Digest { .. } => outcome::digests_equal,
            Self::DeadLetters(selection) if selection.resends() => outcome::all_resent,
            Self::Users(users) if users.renews_secrets() => outcome::all_renewed,
            Self::Restore(_) => restore::not_stopped,
            Self::Links(links) => links.outcome_check(),
            Self::Storage { check: true, .. } => storage::all_passed,
            Self::Rebalance { wait: true, .. } => outcome::rebalance_done,
            Self::Queues {
                change: Some(QueueChange::Move { wait: Some(_), .. }),
                ..
            } => outcome::move_done,
            _ => |_| Ok(()),
        }
    }

    /// Runs the command. Returns the response and the tables to print from it; an empty key selects the whole document.
    fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        Ok(match self {
            Self::Cluster => {
                let mut response = client.get("/v1/cluster")?;
                upgrade::add_upgrade_columns(&mut response)?;
                let tables: Tables = &[
                    ("nodes", NODES),
                    ("groups", GROUPS),
                    ("controllers", CONTROLLERS),
                    ("", upgrade::LEVEL),
                ];
                (response, tables)
            }
            Self::Upgrade { finish } => (
                upgrade::upgrade(client, finish)?,
                &[("processes", upgrade::PROCESSES), ("", upgrade::LEVEL)],
            ),
            Self::Restore(restore) => restore.execute(client)?,
            Self::Links(links) => links.execute(client)?,
            Self::Storage { check, adopt, force } => storage::storage(client, check, adopt, force)?,
            Self::Groups { group: None } => (client.get("/v1/groups")?, &[("items", GROUPS)]),
            Self::Groups { group: Some(group) } => {
                (client.get(&group_path(&group))?, &[("", GROUPS), ("members", MEMBERS)])
            }
            Self::Topics { topic: None, .. } => (client.get("/v1/topics")?, &[("items", TOPICS)]),
            Self::Topics {
                topic: Some(topic),
                change,
            } => {
                let path = format!("/v1/topics/{}", path_part(&topic));
                change.execute(client, &path)?
            }
            Self::Queues {
                change: Some(change), ..
            } => {
                let columns = if change.is_move() { MOVED } else { PINNED };
                (change.execute(client)?, columns)
            }
            Self::Queues { topic, .. } => {
                let path = format!("/v1/topics/{}/queues", path_part(&topic.unwrap_or_default()));
                (client.get(&path)?, &[("queues", QUEUES)])
            }
            Self::Moves { id: Some(id) } => (client.get(&format!("/v1/moves/{id}"))?, &[("", MOVES)]),
            Self::Moves { id: None } => (client.get("/v1/moves")?, &[("moves", MOVES)]),
            Self::Rebalance { dry_run, wait } => (
                moves::rebalance(client, dry_run, wait)?,
                if dry_run { PLAN } else { &[("moves", MOVES)] },
            ),
            Self::Drain { group, wait } => (moves::drain(client, &group, wait)?, &[("moves", MOVES)]),
            Self::Reopen { group } => (moves::reopen(client, &group)?, &[("", GROUPS)]),
            Self::Nodes { node: None, .. } => (client.get("/v1/nodes")?, &[("items", NODES)]),
            Self::Nodes {
                node: Some(node),
                remove: true,
            } => (client.delete(&nodes::path(&node))?, &[]),
            Self::Nodes { node: Some(node), .. } => (
                client.get(&nodes::path(&node))?,
                &[("", NODES), ("replicas", nodes::REPLICAS)],
            ),
            Self::Evacuate { node, wait, cancel } => (
                nodes::evacuate(client, &node, wait, cancel)?,
                &[("", NODES), ("replicas", nodes::REPLICAS)],
            ),
            Self::Recover(args) => (args.run(client)?, recover::TABLES),
            Self::Controllers(controllers) => controllers.execute(client)?,
            Self::Scale(scale) => (scale.run(client)?, &[("items", NODES)]),
            Self::Health(health) => (health.run(client)?, &[("nodes", NODES)]),
            Self::Members {
                group, cancel: true, ..
            } => (
                nodes::cancel_move(client, &group)?,
                &[("", GROUPS), ("members", MEMBERS)],
            ),
            Self::Members {
                group,
                add,
                replaces,
                remove,
                ..
            } => (
                nodes::members(client, &group, add, replaces, remove)?,
                &[("", GROUPS), ("members", MEMBERS)],
            ),
            Self::Apply(_) | Self::Export => unreachable!("these commands print no tables"),
            Self::Consumers {
                consumer_group: None, ..
            } => {
                let mut response = client.get("/v1/consumer-groups")?;
                add_group_totals(&mut response)?;
                (response, &[("items", CONSUMER_GROUPS)])
            }
            Self::Consumers {
                consumer_group: Some(name),
                change,
            } => {
                let path = format!("/v1/consumer-groups/{}", path_part(&name));
                change.execute(client, &path)?
            }
            Self::DeadLetters(selection) => {
                let resends = selection.resends();
                let response = selection.execute(client)?;
                let tables: Tables = match (resends, response["next"].is_null()) {
                    (false, true) => &[("items", DEAD_LETTERS)],
                    (false, false) => &[("items", DEAD_LETTERS), ("next", NEXT)],
                    (true, true) => &[("items", RESENT)],
                    (true, false) => &[("items", RESENT), ("next", NEXT)],
                };
                (response, tables)
            }
            Self::Backups(backups) => backups.execute(client)?,
            Self::Users(users) => users.execute(client)?,
            Self::Acls(acls) => acls.execute(client)?,
            Self::Token(token) => (token.execute(client)?, &[]),
            Self::Waiting(waiting) => waiting.execute(client)?,
            Self::Keys(keys) => keys.execute(client)?,
            Self::LightQueues(light_queues) => light_queues.execute(client)?,
            Self::Messages(selection) => {
                let response = client.get(&format!("/v1/messages?{}", query(&selection.into_query())?))?;
                let tables: Tables = if response["items"].is_array() {
                    &[("items", MESSAGES)]
                } else {
                    &[("", MESSAGES)]
                };
                (response, tables)
            }
            Self::Digest { group } => {
                let path = format!("{}/digest", group_path(&group));
                (client.post(&path, &json!({}))?, &[("members", MEMBERS)])
            }
            Self::TransferLeader { node, group } => {
                let path = format!("{}/leader", group_path(&group));
                (
                    client.post(&path, &LeaderChange { node })?,
                    &[("", &[("leader", "leader"), ("term", "term")])],
                )
            }
        })
    }
}

/// Adds the derived columns, total lag and member count, to each consumer group.
fn add_group_totals(response: &mut Value) -> anyhow::Result<()> {
    let groups: Items<ConsumerGroup> = parse(response)?;
    let shown = response["items"].as_array_mut().into_iter().flatten();
    for (shown, group) in shown.zip(groups.items) {
        shown["lag"] = group.queues.iter().map(|queue| queue.lag).sum::<i64>().into();
        shown["members_online"] = group.members.len().into();
    }
    Ok(())
}

impl MessageSelection {
    fn into_query(self) -> MessageQuery {
        MessageQuery {
            topic: self.topic,
            queue: self.queue,
            offset: self.offset,
            key: self.key,
            id: self.id,
            since: self.since,
            max: self.max,
        }
    }
}
