//! Implements the `flotilla admin` commands that move queues between Raft groups.

use std::collections::HashMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Subcommand;
use flotilla_api::http::{Move, MoveState, MoveTarget, Moves, QueueSettings, RaftGroup, RebalanceRequest};
use flotilla_api::limits::MOVE_WAIT_MAX;
use flotilla_config::parse_duration;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, group_path, parse, path_part};
use super::table::Column;

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a drain request is repeated, because some moves may have failed to start or been cancelled.
const DRAIN_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) const MOVES: &[Column] = &[
    ("move", "id"),
    ("topic", "topic"),
    ("queue", "queue"),
    ("from", "from"),
    ("to", "to"),
    ("state", "state"),
    ("pause ms", "writer_pause_ms"),
    ("duration ms", "duration_ms"),
    ("end", "end_offset"),
    ("bytes copied", "bytes_copied"),
    ("reason", "reason"),
];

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
pub(super) const PLAN: &[(&str, &[Column])] = &[("groups", PLANNED_GROUPS), ("moves", PLANNED_MOVES)];

#[derive(Debug, Subcommand)]
pub(super) enum QueueChange {
    /// Move a queue to another Raft group. No messages are copied.
    Move {
        /// Topic name.
        topic: String,
        /// Queue number.
        queue: u32,
        /// Destination Raft group.
        group: String,
        /// How long to wait for the move to finish, such as 10s; at most one minute. Fails if it takes longer.
        #[arg(long, value_name = "TIME")]
        wait: Option<String>,
    },
    /// Pin a queue to Raft groups, overriding the pin of its topic. If the queue is elsewhere, the next rebalance moves
    /// it.
    Pin {
        /// Topic name.
        topic: String,
        /// Queue number.
        queue: u32,
        /// Allowed Raft groups. Omit them to use the topic's setting again.
        groups: Vec<String>,
    },
}

impl QueueChange {
    pub(super) fn is_move(&self) -> bool {
        matches!(self, Self::Move { .. })
    }

    pub(super) fn execute(self, client: &AdminClient) -> anyhow::Result<Value> {
        let (topic, queue, group, wait) = match self {
            Self::Move {
                topic,
                queue,
                group,
                wait,
            } => (topic, queue, group, wait),
            Self::Pin { topic, queue, groups } => {
                let path = format!("/v1/topics/{}/queues/{queue}", path_part(&topic));
                return client.put(&path, &QueueSettings { groups });
            }
        };
        let mut path = format!("/v1/topics/{}/queues/{queue}/move", path_part(&topic));
        let mut timeout = Duration::ZERO;
        if let Some(wait) = wait {
            let wait_ms = parse_duration(&wait);
            let wait_ms =
                wait_ms.with_context(|| format!("--wait: invalid duration `{wait}`; expected a value such as 10s"))?;
            timeout = Duration::from_millis(wait_ms).min(MOVE_WAIT_MAX);
            path.push_str(&format!("?wait={wait}"));
        }
        client.post_and_wait(&path, &MoveTarget { group }, timeout)
    }
}

/// Starts a rebalance. With `wait`, blocks until its moves have ended.
pub(super) fn rebalance(client: &AdminClient, dry_run: bool, wait: bool) -> anyhow::Result<Value> {
    let mut started = client.post("/v1/rebalance", &RebalanceRequest { dry_run })?;
    if wait {
        let mut progress = ProgressPrinter::default();
        while progress.remains(refresh_moves(client, &mut started)?, "moves in progress") {
            sleep(POLL_INTERVAL);
        }
    }
    Ok(started)
}

/// Updates the moves in the response `started` to their current state. Returns how many have not ended.
fn refresh_moves(client: &AdminClient, started: &mut Value) -> anyhow::Result<u64> {
    let all: Moves = parse(&client.get("/v1/moves")?)?;
    let mut current: HashMap<Option<u64>, Move> = all.moves.into_iter().map(|one| (one.id, one)).collect();
    let is_running = |one: &Move| !matches!(one.state, None | Some(MoveState::Done | MoveState::Cancelled));
    let mut moves: Vec<Move> = parse(&started["moves"])?;
    for one in &mut moves {
        match current.remove(&one.id) {
            Some(now) => *one = now,
            // It ended and has already left the move history, so its result is unknown.
            None if is_running(one) => one.state = None,
            None => {}
        }
    }
    started["moves"] = serde_json::to_value(&moves)?;
    Ok(moves.into_iter().filter(is_running).count() as u64)
}

/// Starts to drain a Raft group. With `wait`, blocks until it has no open queues.
pub(super) fn drain(client: &AdminClient, group: &str, wait: bool) -> anyhow::Result<Value> {
    let group = group_path(group);
    let mut started = request_drain(client, &group)?;
    if wait {
        await_drained(client, &group)?;
        refresh_moves(client, &mut started)?;
    }
    Ok(started)
}

fn request_drain(client: &AdminClient, group: &str) -> anyhow::Result<Value> {
    client.post(&format!("{group}/drain"), &json!({}))
}

fn await_drained(client: &AdminClient, group: &str) -> anyhow::Result<()> {
    let mut requested_at = Instant::now();
    let mut progress = ProgressPrinter::default();
    loop {
        let shown: RaftGroup = parse(&client.get(group)?)?;
        ensure!(shown.draining, "drain cancelled: the Raft group was reopened");
        let left = shown.open_queues + shown.coordinator_slots;
        if !progress.remains(left, "open queues and slots") {
            return Ok(());
        }
        if requested_at.elapsed() >= DRAIN_RETRY_INTERVAL {
            request_drain(client, group)?;
            requested_at = Instant::now();
        }
        sleep(POLL_INTERVAL);
    }
}

/// Allows a Raft group to receive queues again.
pub(super) fn reopen(client: &AdminClient, group: &str) -> anyhow::Result<Value> {
    let path = group_path(group);
    client.post(&format!("{path}/reopen"), &json!({}))?;
    client.get(&path)
}

/// Prints the remaining count to standard error whenever it changes. Prints nothing if it is zero from the start.
#[derive(Default)]
pub(super) struct ProgressPrinter(Option<u64>);

impl ProgressPrinter {
    /// Records the remaining count. Returns true if it is not zero.
    pub(super) fn remains(&mut self, count: u64, what: &str) -> bool {
        if self.0.replace(count).unwrap_or(0) != count {
            eprintln!("{count} {what}");
        }
        count > 0
    }
}
