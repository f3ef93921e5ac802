//! Starts and lists queue moves between Raft groups: single moves, rebalances and drains.
//!
//! The controllers record the requested moves, and the Raft groups execute them like any other move. Plans are computed
//! from the local metadata, which is refreshed first, and from the load that the leaders report. Moves start in
//! commands of bounded size: a concurrent change makes the controllers reject a whole command, and the remainder is
//! replanned.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use flotilla_api::http::{Move, MoveQuery, MoveState, Moves, PlannedGroup};
use flotilla_api::limits::MOVE_WAIT_MAX;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_config::parse_duration;
use flotilla_controller::coordinator_slots;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::planning::{self, Loads, PlannedMove};
use flotilla_controller::queue_move::{self, MoveRequest};
use flotilla_controller::state::limits::MOVES_PER_COMMAND_MAX;
use flotilla_controller::state::{Command, Refusal, Reply, check_drain};
use flotilla_raft_store::blocking;
use flotilla_transport::peer::controllers::ControllerError;
use tokio::time::timeout;

use super::leader_handlers;
use super::local_metadata::{change_metadata, epoch, group_number, wait_for_epoch};
use super::problem::Problem;
use super::response::ApiResponse;
use super::{LIST_ITEMS_MAX, load};

/// Maximum planning attempts when queues or Raft groups change concurrently.
const PLAN_ATTEMPTS_MAX: usize = 5;

/// `GET /v1/moves`. Omits the oldest moves if the list exceeds the limit.
pub fn list(broker: &Broker) -> Moves {
    let metadata = broker.metadata.snapshot();
    let first = metadata.moves.len().saturating_sub(LIST_ITEMS_MAX);
    let shown = metadata.moves.iter().skip(first);
    Moves {
        moves: shown.map(|(id, known)| started_move(&metadata, *id, known)).collect(),
        truncated: first > 0,
        ..Moves::default()
    }
}

/// `GET /v1/moves/{id}`.
pub fn one(broker: &Broker, id: u64) -> Result<Move, Problem> {
    find_move(&broker.metadata, id)
        .ok_or_else(|| Problem::not_found(format!("move {id} does not exist, or is no longer in the move history")))
}

fn find_move(feed: &Feed, id: u64) -> Option<Move> {
    let inspect = |metadata: &Metadata| Some(started_move(metadata, id, metadata.moves.get(&id)?));
    feed.read(inspect)
}

fn started_move(metadata: &Metadata, id: u64, known: &queue_move::QueueMove) -> Move {
    let lasted = known.ended_ms.map(|ended| ended.saturating_sub(known.started_ms));
    Move {
        id: Some(id),
        topic: known.topic.clone(),
        queue: known.queue,
        from: metadata.group_name(known.from),
        to: metadata.group_name(known.to),
        state: Some(match known.state {
            queue_move::MoveState::Preparing => MoveState::Preparing,
            queue_move::MoveState::Done => MoveState::Done,
            queue_move::MoveState::Cancelled => MoveState::Cancelled,
        }),
        writer_pause_ms: known.writer_pause_ms,
        // The two timestamps may come from different clocks.
        duration_ms: lasted.map(|lasted| u64::try_from(lasted).unwrap_or(0)),
        end_offset: known.end_offset,
        bytes_copied: known.bytes_copied,
        reason: known.reason.clone(),
        stale: false,
    }
}

/// Parses how long the caller wants to wait for a move.
fn wait_timeout(query: &MoveQuery) -> Result<Duration, Problem> {
    let Some(text) = &query.wait else {
        return Ok(Duration::ZERO);
    };
    let wrong = || Problem::malformed(format!("wait: `{text}` is not a duration such as 10s")).refused();
    parse_duration(text).map(Duration::from_millis).ok_or_else(wrong)
}

/// `POST /v1/topics/{topic}/queues/{queue}/move`: 200 if the move finishes within the caller's wait, otherwise 202.
pub async fn move_queue(
    broker: &Arc<Broker>,
    topic: String,
    queue: u32,
    group: &str,
    query: &MoveQuery,
) -> Result<ApiResponse<Move>, Problem> {
    let wait = wait_timeout(query)?;
    topic_changes::catch_up(broker).await;
    let to = group_number(broker, group).map_err(Problem::refused)?;
    let requests = vec![MoveRequest { topic, queue, to }];
    let ids = start(broker, requests, "asked for").await?;
    let [id] = ids[..] else {
        return Err(Problem::unavailable(format!("requested one move, but {} were started", ids.len())).unknown());
    };
    let mut epochs = broker.metadata.subscribe();
    let ended = async {
        while is_in_flight(&broker.metadata, id) {
            if epochs.changed().await.is_err() {
                break;
            }
        }
    };
    // The state below shows whether the move finished in time.
    let _ = timeout(wait.min(MOVE_WAIT_MAX), ended).await;
    let found = find_move(&broker.metadata, id)
        .ok_or_else(|| Problem::unavailable(format!("move {id} is no longer in the move history")).unknown())?;
    let status = match found.state {
        Some(MoveState::Done) => StatusCode::OK,
        Some(MoveState::Cancelled) => {
            let detail = format!("move {id} was cancelled: {}", found.reason);
            return Err(Problem::conflict(detail));
        }
        _ => StatusCode::ACCEPTED,
    };
    Ok(ApiResponse::new(status, found, epoch(broker)))
}

fn is_in_flight(feed: &Feed, id: u64) -> bool {
    let inspect = |metadata: &Metadata| metadata.moves.get(&id).is_some_and(queue_move::QueueMove::is_in_flight);
    feed.read(inspect)
}

/// `POST /v1/rebalance`. A dry run returns the planned moves and their reasons.
pub async fn rebalance(broker: &Arc<Broker>, dry_run: bool) -> Result<ApiResponse<Moves>, Problem> {
    rebalance_with(broker, Arc::new(load::gather(broker).await), dry_run).await
}

/// Runs [`rebalance`] with previously measured loads.
pub async fn rebalance_with(
    broker: &Arc<Broker>,
    loads: Arc<Loads>,
    dry_run: bool,
) -> Result<ApiResponse<Moves>, Problem> {
    // A manual rebalance ignores the cooldown of recently moved queues.
    let plan = move |metadata: &Metadata| planning::rebalance(metadata, &loads, &BTreeSet::new());
    if !dry_run {
        let started = plan_and_start(broker, move |metadata: &Metadata| plan(metadata).moves).await?;
        return Ok(started_response(broker, started));
    }
    let confirmed = topic_changes::catch_up(broker).await;
    let (metadata, plan) = run_planner(broker, plan).await?;
    let groups = plan.groups.iter().map(|planned| planned_group(&metadata, planned));
    let moves = Moves {
        groups: groups.collect(),
        ..to_api_plan(&metadata, &plan.moves)
    };
    let response = ApiResponse::ok(moves, epoch(broker));
    Ok(if confirmed { response } else { response.stale() })
}

/// Converts planned moves to their API form.
fn to_api_plan(metadata: &Metadata, plan: &[PlannedMove]) -> Moves {
    let moves = plan.iter().take(LIST_ITEMS_MAX);
    Moves {
        moves: moves.map(|planned| planned_move(metadata, planned)).collect(),
        truncated: plan.len() > LIST_ITEMS_MAX,
        remaining: plan.len() as u64,
        ..Moves::default()
    }
}

fn planned_group(metadata: &Metadata, planned: &planning::PlannedGroup) -> PlannedGroup {
    PlannedGroup {
        group: metadata.group_name(planned.group),
        queues_before: planned.before.queues as u64,
        queues_after: planned.after.queues as u64,
        rate_before: planned.before.rate.map(leader_handlers::load::to_api_rate),
        rate_after: planned.after.rate.map(leader_handlers::load::to_api_rate),
    }
}

fn planned_move(metadata: &Metadata, planned: &PlannedMove) -> Move {
    Move {
        topic: planned.topic.clone(),
        queue: planned.queue,
        from: metadata.group_name(planned.from),
        to: metadata.group_name(planned.to),
        reason: planned.reason.clone(),
        ..Move::default()
    }
}

/// `POST /v1/groups/{group}/drain`: stops assigning queues to the group, and moves its open queues, as far as pins
/// allow, and its coordinator slots elsewhere. Repeating the request starts the moves that could not be started before.
pub async fn drain(broker: &Arc<Broker>, group: &str) -> Result<ApiResponse<Moves>, Problem> {
    topic_changes::catch_up(broker).await;
    let number = group_number(broker, group).map_err(Problem::refused)?;
    check_can_drain(broker, group, number).await?;
    set_draining(broker, number, true).await?;
    let started = plan_and_start(broker, move |metadata: &Metadata| planning::drain(metadata, number)).await?;
    let (_, held) = run_planner(broker, move |metadata| planning::held_by_pins(metadata, number)).await?;
    let started = Moves {
        pinned: held as u64,
        ..started
    };
    Ok(started_response(broker, started))
}

/// Returns the moves that [`drain`] would start, or the reason it would be rejected. Changes nothing.
pub async fn plan_drain(broker: &Arc<Broker>, group: &str) -> Result<Moves, Problem> {
    let number = group_number(broker, group).map_err(Problem::refused)?;
    let checked = broker.metadata.read(|metadata| check_drain(metadata, number));
    checked.map_err(ControllerError::Refused)?;
    check_can_drain(broker, group, number).await?;
    let inspect = move |metadata: &Metadata| {
        let (plan, held) = (
            planning::drain(metadata, number),
            planning::held_by_pins(metadata, number),
        );
        Moves {
            pinned: held as u64,
            ..to_api_plan(metadata, &plan)
        }
    };
    Ok(run_planner(broker, inspect).await?.1)
}

async fn check_can_drain(broker: &Broker, group: &str, number: u16) -> Result<(), Problem> {
    let inspect = move |metadata: &Metadata| {
        // Operators care about the group's queues, so coordinator slots do not count.
        let is_queue = |topic: &str| topic != coordinator_slots::TOPIC;
        let mut moves = metadata.moves.values();
        let some_leave = moves.any(|known| known.is_in_flight() && known.from == number && is_queue(&known.topic));
        let planned = planning::drain(metadata, number);
        match some_leave || planned.iter().any(|planned| is_queue(&planned.topic)) {
            true => 0,
            false => planning::held_by_pins(metadata, number),
        }
    };
    let (_, held) = run_planner(broker, inspect).await?;
    if held > 0 {
        let detail = format!("no queue can leave {group}: {held} queues are pinned to no other open group");
        return Err(Problem::conflict(detail));
    }
    Ok(())
}

/// `POST /v1/groups/{group}/reopen`: lets the group accept queues again. Moves that have started still complete.
pub async fn reopen(broker: &Arc<Broker>, group: &str) -> Result<ApiResponse<Moves>, Problem> {
    topic_changes::catch_up(broker).await;
    let number = group_number(broker, group).map_err(Problem::refused)?;
    set_draining(broker, number, false).await?;
    Ok(ApiResponse::ok(Moves::default(), epoch(broker)))
}

async fn set_draining(broker: &Arc<Broker>, raft_group: u16, draining: bool) -> Result<(), Problem> {
    let command = Command::SetDraining {
        group: raft_group,
        draining,
    };
    change_metadata(broker, command).await?;
    Ok(())
}

/// Runs a planner on a metadata snapshot. Uses a blocking thread, because planning for many queues is slow.
async fn run_planner<T: Send + 'static>(
    broker: &Broker,
    plan: impl FnOnce(&Metadata) -> T + Send + 'static,
) -> Result<(Arc<Metadata>, T), Problem> {
    let metadata = broker.metadata.snapshot();
    let planned = blocking::spawn(move || {
        let moves = plan(&metadata);
        (metadata, moves)
    });
    planned
        .await
        .map_err(|error| Problem::unavailable(format!("failed to plan moves: {error}")).refused())
}

/// Plans and starts moves, up to the limit of moves in flight.
async fn plan_and_start(
    broker: &Arc<Broker>,
    plan: impl Fn(&Metadata) -> Vec<PlannedMove> + Clone + Send + 'static,
) -> Result<Moves, Problem> {
    let mut started: Vec<u64> = Vec::new();
    let mut remaining = 0;
    for attempt in 1..=PLAN_ATTEMPTS_MAX {
        topic_changes::catch_up(broker).await;
        let (_, plan) = run_planner(broker, plan.clone()).await?;
        let before = started.len();
        let outcome = start_all(broker, &plan, &mut started).await;
        remaining = plan.len() - (started.len() - before);
        match outcome {
            Ok(()) => break,
            Err(ControllerError::Refused(Refusal::LimitReached(_))) if !started.is_empty() => break,
            Err(ControllerError::Refused(refusal)) if should_replan(&refusal) && attempt < PLAN_ATTEMPTS_MAX => {}
            // Some moves have already started.
            Err(error) if !started.is_empty() => return Err(Problem::from(error).unknown()),
            Err(error) => return Err(error.into()),
        }
    }
    let moves = started
        .iter()
        .take(LIST_ITEMS_MAX)
        .filter_map(|id| find_move(&broker.metadata, *id));
    Ok(Moves {
        moves: moves.collect(),
        truncated: started.len() > LIST_ITEMS_MAX,
        remaining: remaining as u64,
        ..Moves::default()
    })
}

/// Returns 200 if there was nothing to move, otherwise 202.
fn started_response(broker: &Broker, started: Moves) -> ApiResponse<Moves> {
    let status = match (started.moves.is_empty(), started.remaining) {
        (true, 0) => StatusCode::OK,
        _ => StatusCode::ACCEPTED,
    };
    ApiResponse::new(status, started, epoch(broker))
}

/// Returns whether a rejection is due to a concurrent change, so that replanning may help.
fn should_replan(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::MoveUnderWay
            | Refusal::CopyingKeys
            | Refusal::SameGroup
            | Refusal::GroupDraining
            | Refusal::PinnedElsewhere
            | Refusal::TopicNotExist
            | Refusal::QueueNotExist
    )
}

/// Starts planned moves in commands of bounded size, and appends their ids to `started`.
async fn start_all(broker: &Arc<Broker>, plan: &[PlannedMove], started: &mut Vec<u64>) -> Result<(), ControllerError> {
    // A command has one reason.
    let reasons: BTreeSet<&str> = plan.iter().map(short_reason).collect();
    for reason in reasons {
        let same: Vec<&PlannedMove> = plan.iter().filter(|planned| short_reason(planned) == reason).collect();
        for part in same.chunks(MOVES_PER_COMMAND_MAX) {
            let requests = part.iter().map(|planned| planned.request());
            started.extend(start(broker, requests.collect(), reason).await?);
        }
    }
    Ok(())
}

/// Returns the reason for a planned move without the load metrics.
fn short_reason(planned: &PlannedMove) -> &str {
    planned.reason.split(':').next().unwrap_or_default()
}

/// Starts moves atomically. Returns their ids once the local metadata has them.
async fn start(broker: &Arc<Broker>, moves: Vec<MoveRequest>, reason: &str) -> Result<Vec<u64>, ControllerError> {
    let command = Command::StartMoves {
        moves,
        reason: reason.to_owned(),
        now_ms: broker.clock.now_ms(),
    };
    match broker.controllers.propose(command).await? {
        Reply::Moves { ids, epoch } => {
            wait_for_epoch(broker, epoch).await?;
            Ok(ids)
        }
        other => Err(ControllerError::Unknown(format!("unexpected reply {other:?}"))),
    }
}
