//! Serves a pop: selects messages from the applied state, proposes the selection and responds once it is applied.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_api::message::records;
use flotilla_api::remoting::pop_handle::{PopOffsetInfo, PoppedOffset};
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::pop_turns::PopTurn;
use flotilla_connected_clients::traffic::TrafficAmount;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::{Refusal, Reply};
use futures_util::future::join;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::candidates::candidates;
use super::choose::{SelectionLimits, choose};
use super::queue_growth::GrowthGate;
use super::selection::PopSelection;
use super::{dead_letter, paging};
use crate::leader::offset;
use crate::requests::pop::{PopRequest, PopResponse, Popped};

/// How long a pop keeps trying when it competes with other pops or its filter skips many messages.
const POP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an ordered pop may check whether added queues can start. Other queues may have messages meanwhile.
const GATE_TIMEOUT: Duration = Duration::from_millis(700);
/// Maximum queues changed by one attempt; each takes up to three frames of the log entry.
const QUEUES_MAX: usize = 256;
/// Maximum expired messages recorded by one attempt; the last queue may exceed it.
const GONE_MAX: usize = 256;

/// The outcome of one attempt.
pub(super) enum PopAttempt {
    Popped(Popped),
    Empty,
    /// Messages were skipped or the state changed meanwhile; or another pop holds the lock of this queue.
    Retry(Option<u32>),
}

/// Serves a pop from the requested queue, or from any queue that is open in this Raft group.
///
/// Runs in its own task: a connection polls its requests only while its client reads responses, and a stalled pop would
/// block the other consumers of the group.
pub async fn pop(broker: &Arc<Broker>, replica: &Arc<Replica>, request: &PopRequest) -> Result<PopResponse, Failure> {
    let (broker, replica, request) = (broker.clone(), replica.clone(), request.clone());
    // The task ends when the caller stops waiting.
    let mut task = JoinSet::new();
    task.spawn(async move { pop_with_retries(&broker, &replica, &request).await });
    match task.join_next().await {
        Some(Ok(popped)) => popped,
        _ => Err(Failure::Unknown("the pop task panicked or was cancelled".to_owned())),
    }
}

async fn pop_with_retries(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pop_request: &PopRequest,
) -> Result<PopResponse, Failure> {
    if let Some(queue) = pop_request.queue {
        offset::open_generation(replica, &pop_request.topic, queue)?;
    }
    let deadline = Instant::now() + POP_TIMEOUT;
    let mut turn = None;
    loop {
        match try_pop(broker, replica, pop_request, turn.take()).await? {
            PopAttempt::Popped(popped) => return Ok(PopResponse::Popped(popped)),
            PopAttempt::Empty => return Ok(PopResponse::Empty),
            PopAttempt::Retry(None) => {}
            PopAttempt::Retry(Some(queue)) => {
                let waited = timeout_at(
                    deadline,
                    broker
                        .clients
                        .pop_turns
                        .lock(&pop_request.group, &pop_request.topic, queue),
                )
                .await;
                // If the wait times out, the pop returns empty.
                turn = waited.ok().map(|turn| (queue, turn));
            }
        }
        if Instant::now() >= deadline {
            if pop_request.start_only {
                return Err(Failure::Unavailable("timed out storing start offsets".to_owned()));
            }
            return Ok(PopResponse::Empty);
        }
    }
}

/// Makes one attempt, starting with the queue whose lock it holds, or else with a random one.
async fn try_pop(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pop_request: &PopRequest,
    waited: Option<(u32, PopTurn<'_>)>,
) -> Result<PopAttempt, Failure> {
    let mut now = broker.clock.now_ms();
    let (mut queues, paged): (Vec<u32>, _) = replica.state.with(|state| {
        let queues = candidates(state, pop_request, now).collect();
        (queues, paging::needed(&broker.settings.policy, state, pop_request, now))
    });
    let mut failed = None;
    if !paged.is_empty() {
        // Other messages may be deliverable even if a page cannot be read.
        failed = Box::pin(paging::run(broker, replica, pop_request, paged)).await.err();
        now = broker.clock.now_ms();
        queues = (replica.state).with(|state| candidates(state, pop_request, now).collect());
    }
    if pop_request.attempt.is_some() {
        let mut gate = GrowthGate::new(broker, replica, &pop_request.group, GATE_TIMEOUT);
        for queue in std::mem::take(&mut queues) {
            if !gate.is_blocked(&pop_request.topic, queue).await {
                queues.push(queue);
            }
        }
        // The check must not shorten the invisible time.
        now = broker.clock.now_ms();
    }
    let first = waited
        .as_ref()
        .and_then(|(queue, _)| queues.iter().position(|other| other == queue));
    // Other pops may have emptied that queue meanwhile.
    let mut turn = waited.filter(|_| first.is_some()).map(|(_, turn)| turn);
    if !queues.is_empty() {
        let start = first.unwrap_or_else(|| rand::random_range(0..queues.len()));
        queues.rotate_left(start);
    }
    let reading = broker.clients.response_budget.begin_read(None, || false).await?;
    let begun = Instant::now();
    let (mut selections, mut messages, mut bytes, mut gone) = (Vec::new(), 0, 0, 0);
    let (mut busy, mut is_full, mut is_truncated) = (None, false, false);
    for queue in queues {
        if messages >= pop_request.messages_max || bytes >= PULL_BYTES_MAX {
            break;
        }
        if selections.len() >= QUEUES_MAX || gone >= GONE_MAX || begun.elapsed() > POP_TIMEOUT {
            is_truncated = true;
            break;
        }
        let turn = turn.take().or_else(|| {
            broker
                .clients
                .pop_turns
                .try_lock(&pop_request.group, &pop_request.topic, queue)
        });
        let Some(turn) = turn else {
            busy = Some(queue);
            continue;
        };
        let limits = SelectionLimits {
            messages: pop_request.messages_max - messages,
            bytes: PULL_BYTES_MAX - bytes,
        };
        match choose(broker, replica, pop_request, queue, Some(turn), now, limits).await {
            Ok(None) => {}
            Ok(Some(selection)) => {
                is_full |= selection.is_full;
                if !selection.has_commands() {
                    continue;
                }
                messages += selection.delivered.len();
                bytes += selection.body.len();
                gone += selection.pop.gone.len();
                selections.push(selection);
            }
            Err(failure) => failed = Some(failure),
        }
    }
    // Release the read permit before the proposal.
    drop(reading);
    if selections.is_empty() {
        return match (busy, failed) {
            (Some(queue), _) => Ok(PopAttempt::Retry(Some(queue))),
            (None, Some(failure)) => Err(failure),
            (None, None) if is_full => Err(Failure::overloaded(Refusal::LimitReached("messages in flight"))),
            (None, None) => Ok(PopAttempt::Empty),
        };
    }
    // Start offsets are needed in every queue, not just in some.
    is_truncated |= pop_request.start_only && (failed.is_some() || busy.is_some());
    propose_selections(broker, replica, pop_request, selections, is_truncated).await
}

/// Releases the locks of the selections that the next pop may follow.
fn release_pipelined(selections: &mut [PopSelection<'_>]) {
    for selection in selections {
        if let (true, Some(turn)) = (selection.may_pipeline, &mut selection.turn) {
            turn.release_at(selection.pop.after);
        }
    }
}

/// Proposes the selections and responds with those that were accepted. `is_truncated` means that some queues were not
/// examined.
pub(super) async fn propose_selections(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pop_request: &PopRequest,
    mut selections: Vec<PopSelection<'_>>,
    is_truncated: bool,
) -> Result<PopAttempt, Failure> {
    let commands = selections.iter().flat_map(PopSelection::commands);
    let frames = commands.map(|command| command.encode()).collect();
    // `join` polls in order, and the first poll queues the proposal.
    let release = async { release_pipelined(&mut selections) };
    let (proposed, ()) = join(replica.group.propose_ahead(frames), release).await;
    let mut replies = proposed?.replies.into_iter();
    let (mut body, mut delivered, mut rest) = (BytesMut::new(), Vec::new(), 0);
    let (mut pop_time, mut should_retry, mut limit) = (0, is_truncated, None);
    for mut selection in selections {
        let reply = match selection.needs_proposal {
            true => replies.next(),
            false => Some(Reply::Done),
        };
        if let Some(claim) = selection.claim()
            && replies.next() == Some(Reply::Done)
        {
            // The claim succeeded, so no other pop has these messages.
            should_retry = true;
            dead_letter::spawn_send(broker, claim, std::mem::take(&mut selection.dead));
        }
        if selection.discounts {
            replies.next();
        }
        if let Some(turn) = &selection.turn
            && reply != Some(Reply::Done)
        {
            turn.break_pipeline();
        }
        match reply {
            Some(Reply::Done) => {}
            Some(Reply::Refused(Refusal::Moved(successor))) if pop_request.queue.is_some() => {
                return Err(Failure::Moved(successor));
            }
            Some(Reply::Refused(Refusal::PopChanged | Refusal::StaleGeneration)) => {
                should_retry = true;
                continue;
            }
            Some(Reply::Refused(refusal @ Refusal::LimitReached(_))) => {
                limit = Some(refusal);
                continue;
            }
            // The queue is no longer in this Raft group.
            _ => continue,
        }
        should_retry |= selection.delivered.is_empty() && (selection.rest > 0 || !selection.pop.gone.is_empty());
        pop_time = selection.pop.pop_time;
        rest += selection.rest;
        match body.is_empty() {
            true => body = selection.body,
            false => body.extend_from_slice(&selection.body),
        }
        delivered.extend(selection.delivered);
    }
    if delivered.is_empty() {
        return match (should_retry, limit) {
            (true, _) => Ok(PopAttempt::Retry(None)),
            (false, Some(refusal)) => Err(Failure::overloaded(refusal)),
            (false, None) => Ok(PopAttempt::Empty),
        };
    }
    let all = TrafficAmount {
        messages: delivered.len() as u64,
        bytes: body.len() as u64,
    };
    broker.record_delivery(&pop_request.group, &pop_request.topic, all, retried(&delivered, &body));
    Ok(PopAttempt::Popped(Popped {
        pop_time,
        invisible_ms: pop_request.invisible_ms,
        is_ordered: pop_request.attempt.is_some(),
        rest,
        offsets: PopOffsetInfo::of(&delivered),
        body: body.freeze(),
    }))
}

/// Returns the part of a response that was delivered before.
fn retried(delivered: &[PoppedOffset], body: &[u8]) -> TrafficAmount {
    let mut retried = TrafficAmount::default();
    // Most responses have no such message, and are not parsed.
    if delivered.iter().any(|one| one.attempts > 0) {
        for (one, message) in delivered.iter().zip(records(body).map_while(Result::ok)) {
            if one.attempts > 0 {
                retried.add(TrafficAmount::one(message.size));
            }
        }
    }
    retried
}
