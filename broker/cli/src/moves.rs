//! Starts the queue moves of a rebalance or a drain, and follows them.

use std::collections::HashMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use flotilla_api::http::{Move, MoveState, Moves, RaftGroup, RebalanceRequest};
use serde_json::{Value, json};

use super::admin_client::{AdminClient, group_path, parse};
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
