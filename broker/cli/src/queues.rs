//! Implements `flotilla queue`.

use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use flotilla_api::http::{MoveTarget, QueueSettings};
use flotilla_api::limits::MOVE_WAIT_MAX;
use flotilla_config::parse_duration;

use super::admin_client::path_part;
use super::columns::{MOVED, PINNED, QUEUES};
use super::moves::{self, MOVES};
use super::outcome;
use super::session::{Session, Verb, example};
use super::table::{Column, Tables};

const PLANNED_GROUPS: &[Column] = &[
    ("group", "group"),
    ("queues", "queues_before"),
    ("then", "queues_after"),
    ("messages/s", "rate_before.messages"),
    ("then", "rate_after.messages"),
    ("bytes/s", "rate_before.bytes"),
    ("then", "rate_after.bytes"),
];
const PLANNED_MOVES: &[Column] = &[
    ("topic", "topic"),
    ("queue", "queue"),
    ("from", "from"),
    ("to", "to"),
    ("reason", "reason"),
];
/// Tables printed by a dry run.
pub(super) const PLAN: Tables = &[("groups", PLANNED_GROUPS), ("moves", PLANNED_MOVES)];

#[derive(Debug, Subcommand)]
pub enum QueueVerb {
    /// List the queues of a topic, with their Raft groups and offsets.
    #[command(after_help = example("queue list orders"))]
    List {
        /// Topic name.
        topic: String,
    },
    #[command(after_help = example("queue move orders 3 g2 --wait 10s"))]
    Move(MoveArgs),
    #[command(after_help = example("queue pin orders 3 g2"))]
    Pin(PinArgs),
    #[command(after_help = example("queue rebalance --dry-run"))]
    Rebalance(RebalanceArgs),
    /// List active and recent queue moves.
    #[command(after_help = example("queue list-moves"))]
    ListMoves,
    /// Show one queue move.
    #[command(after_help = example("queue describe-move 17"))]
    DescribeMove {
        /// Move ID.
        id: u64,
    },
}

/// Move a queue to another Raft group. No messages are copied.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Topic name.
    topic: String,
    /// Queue number.
    queue: u32,
    /// Destination Raft group.
    group: String,
    /// How long to wait for the move to finish, such as 10s; at most one minute. Fails if it takes longer.
    #[arg(long, value_name = "TIME")]
    wait: Option<String>,
}

/// Pin a queue to Raft groups, overriding the pin of its topic. If the queue is elsewhere, the next rebalance moves it.
#[derive(Debug, Args)]
pub struct PinArgs {
    /// Topic name.
    topic: String,
    /// Queue number.
    queue: u32,
    /// Allowed Raft groups. Omit them to use the topic's setting again.
    groups: Vec<String>,
}

/// Balance queues across the Raft groups that are not draining, first by count and then by incoming traffic.
#[derive(Debug, Args)]
pub struct RebalanceArgs {
    /// Print the planned moves and their reasons without starting them.
    #[arg(long)]
    dry_run: bool,
    /// Wait for the moves to finish, and print progress. Fails if a planned move was cancelled or not started.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
}

impl Verb for QueueVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        match self {
            Self::List { topic } => session.print(&client.get(&queues_path(&topic))?, &[("queues", QUEUES)]),
            Self::Move(args) => args.run(session),
            Self::Pin(PinArgs { topic, queue, groups }) => {
                let path = format!("{}/{queue}", queues_path(&topic));
                session.print(&client.put(&path, &QueueSettings { groups })?, PINNED)
            }
            Self::Rebalance(RebalanceArgs { dry_run, wait }) => {
                let response = moves::rebalance(client, dry_run, wait)?;
                session.print(&response, if dry_run { PLAN } else { &[("moves", MOVES)] })?;
                if wait {
                    outcome::rebalance_done(&response)
                } else {
                    Ok(())
                }
            }
            Self::ListMoves => session.print(&client.get("/v1/moves")?, &[("moves", MOVES)]),
            Self::DescribeMove { id } => session.print(&client.get(&format!("/v1/moves/{id}"))?, MOVED),
        }
    }
}

impl MoveArgs {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let path = format!("{}/{}/move", queues_path(&self.topic), self.queue);
        let target = MoveTarget { group: self.group };
        let Some(wait) = self.wait else {
            return session.print(&session.client.post(&path, &target)?, MOVED);
        };
        let wait_ms = parse_duration(&wait);
        let wait_ms =
            wait_ms.with_context(|| format!("--wait: invalid duration `{wait}`; expected a value such as 10s"))?;
        let (path, timeout) = (format!("{path}?wait={wait}"), Duration::from_millis(wait_ms));
        let response = session
            .client
            .post_and_wait(&path, &target, timeout.min(MOVE_WAIT_MAX))?;
        session.print(&response, MOVED)?;
        outcome::move_done(&response)
    }
}

fn queues_path(topic: &str) -> String {
    format!("/v1/topics/{}/queues", path_part(topic))
}
