//! Relays due messages to queues that have moved to other Raft groups, through a per-queue outbox.
//!
//! One command puts messages into the outbox and assigns sequence numbers. This leader sends them in order to the
//! leader that owns the queue, and retries until they are acknowledged. A second command then clears the outbox. The
//! owner deduplicates by sequence number ([`flotilla_state::relayed`]), even if the queue has moved again.
//!
//! Paged messages are relayed straight from disk. Paging them in would leave dead copies between the live messages of this
//! log, where reclaiming does not free them.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_controller::features::Feature;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::requests::admin::RelayRequest;
use flotilla_process::runner::{Next, Outcome};
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::OUTBOX_MESSAGES_MAX;
use flotilla_state::waiting::WaitingChange;
use flotilla_state::waiting::paged::{PagedDispatch, PagedKey};
use flotilla_state::{Command, Reply};
use flotilla_store::machine::{PagedFront, RemoteDueMessages, StateReader, WaitingMessage};
use futures_util::future::{join, join_all};

use super::{BACKOFF, is_next, next_at, rendering};

/// Timeout of a request to one owner, so that it does not hold up the others.
const RELAY_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Maximum queues served concurrently.
const QUEUES_MAX: usize = 16;
/// Maximum message bytes per request, unless a single message is larger.
const BYTES_MAX: usize = 1024 * 1024;
/// Maximum bytes of paged messages in an outbox, which its last message may exceed. Small, because they go in one request,
/// and an owner stores a whole request even if it has little room.
const PAGED_BYTES_MAX: usize = 256 * 1024;

/// Advances the outbox of each moved queue with due messages by one step.
pub(super) async fn round(broker: &Arc<Broker>, replica: &Arc<Replica>) -> Outcome {
    if !broker.clock.is_settled() {
        return Ok(BACKOFF);
    }
    let bounds = (QUEUES_MAX, OUTBOX_MESSAGES_MAX);
    let turn = rand::random_range(0..usize::MAX);
    let now_ms = broker.clock.now_ms();
    let (due, next_ms) = replica.state.due_elsewhere(now_ms, bounds, turn);
    let (fronts, next_paged_ms) = match broker.directory.allows(Feature::PagedDelivery) {
        true => replica.state.paged_due_elsewhere(now_ms, QUEUES_MAX),
        false => (Vec::new(), None),
    };
    if due.is_empty() && fronts.is_empty() {
        let next_ms = next_ms.into_iter().chain(next_paged_ms).min();
        return Ok(next_at(next_ms, replica.clock.now_ms()));
    }
    let steps = join_all(due.into_iter().map(|due| step(broker, replica, due)));
    let dispatches = join_all(fronts.into_iter().map(|front| dispatch_paged(replica, front, now_ms)));
    let (steps, dispatches) = join(steps, dispatches).await;
    let attempts = steps.len() + dispatches.len();
    let mut errors: Vec<String> = steps.into_iter().chain(dispatches).filter_map(Result::err).collect();
    // Backs off only if nothing advanced: a queue whose owner fails must not slow the others down.
    if errors.len() == attempts {
        return Err(errors.swap_remove(0).into());
    }
    Next::NOW.despite(errors)
}

/// Fills an outbox with the paged messages that are due and precede all in memory. The scan also updates the front.
async fn dispatch_paged(replica: &Replica, front: PagedFront, now_ms: i64) -> Result<(), String> {
    let read = replica.read_state(move |state| {
        let (queue, mut keys, mut log_index, mut bytes) = (front.queue, Vec::new(), 0, 0);
        state.scan_paged_front(queue, |paged, read_at| {
            let key = paged.key;
            if !is_next(key, &front, now_ms) || keys.len() == OUTBOX_MESSAGES_MAX || bytes >= PAGED_BYTES_MAX {
                return ControlFlow::Break(());
            }
            keys.push(key);
            (log_index, bytes) = (read_at, bytes + paged.message.len());
            ControlFlow::Continue(())
        })?;
        Ok(PagedDispatch { queue, keys, log_index })
    });
    let dispatch = read
        .await
        .map_err(|error| format!("failed to read paged messages: {error}"))?;
    if dispatch.keys.is_empty() {
        // If the queue has moved back meanwhile, its delivery waits for the front.
        replica.waiting.send_replace(());
        return Ok(());
    }
    match propose::reply(replica, &Command::DispatchPaged(dispatch)).await {
        Ok(Reply::Done) => Ok(()),
        other => Err(format!("failed to log an outbox of paged messages: {other:?}")),
    }
}

/// Fills or sends one outbox.
async fn step(broker: &Arc<Broker>, replica: &Arc<Replica>, due: RemoteDueMessages) -> Result<(), String> {
    let RemoteDueMessages {
        queue,
        topic,
        uid,
        outbox,
        paged,
    } = due;
    let change = match outbox {
        Err(ids) => WaitingChange::Dispatch { queue, ids },
        Ok((first, messages)) => {
            let to = Destination {
                topic: &topic,
                uid,
                queue: queue.queue(),
            };
            let sent = match paged.is_empty() {
                true => send_all(broker, replica, to, first, &messages).await,
                false => send_paged(broker, replica, to, first, paged).await,
            };
            sent.map_err(|reason| format!("failed to relay waiting messages of {topic}: {reason}"))?;
            WaitingChange::Settle { queue, first }
        }
    };
    match propose::reply(replica, &Command::Waiting(change)).await {
        Ok(Reply::Done) => Ok(()),
        other => Err(format!("failed to log the outbox of {topic}: {other:?}")),
    }
}

/// The queue that messages are relayed to.
#[derive(Clone, Copy)]
struct Destination<'a> {
    topic: &'a str,
    /// The uid of the topic.
    uid: u64,
    queue: u32,
}

async fn send_all(
    broker: &Arc<Broker>,
    replica: &Replica,
    to: Destination<'_>,
    first: u64,
    messages: &[WaitingMessage],
) -> Result<(), String> {
    let mut reader = EntryReader::new(replica);
    let mut body = BytesMut::new();
    let mut first_in_body = first;
    for (waiting, sequence) in messages.iter().zip(first..) {
        let rendered = rendering::for_delivery(replica, &mut reader, waiting).await;
        let rendered = rendered.map_err(|error| error.to_string())?;
        if !body.is_empty() && body.len() + rendered.len() > BYTES_MAX {
            send(broker, replica, to, first_in_body, body.split().freeze()).await?;
            first_in_body = sequence;
        }
        body.extend_from_slice(&rendered);
    }
    match body.is_empty() {
        true => Ok(()),
        false => send(broker, replica, to, first_in_body, body.freeze()).await,
    }
}

async fn send_paged(
    broker: &Arc<Broker>,
    replica: &Replica,
    to: Destination<'_>,
    first: u64,
    keys: Vec<PagedKey>,
) -> Result<(), String> {
    let raft_group = replica.number;
    let body = replica.read_state(move |state| render_paged(state, raft_group, &keys));
    send(
        broker,
        replica,
        to,
        first,
        body.await.map_err(|error| error.to_string())?,
    )
    .await
}

/// Renders the paged messages with these keys, which ascend. Fails if one is missing.
fn render_paged(state: &StateReader, raft_group: u16, keys: &[PagedKey]) -> io::Result<Bytes> {
    let mut rendered = Vec::new();
    if let Some((first, last)) = keys.first().zip(keys.last()) {
        state.scan_paged(*first..=*last, |paged, _| {
            // Others may have been paged out between them since the dispatch.
            if keys.binary_search(&paged.key).is_ok() {
                rendered.push(rendering::paged_for_delivery(raft_group, paged));
            }
            ControlFlow::Continue(())
        })?;
    }
    if rendered.len() < keys.len() {
        return Err(io::Error::other("a paged message of the outbox is gone"));
    }
    Ok(rendered.into_iter().collect::<io::Result<Vec<_>>>()?.concat().into())
}

async fn send(
    broker: &Arc<Broker>,
    replica: &Replica,
    Destination { topic, uid, queue }: Destination<'_>,
    first: u64,
    body: Bytes,
) -> Result<(), String> {
    let request = RelayRequest {
        topic,
        queue,
        uid,
        source: replica.number,
        first,
        messages: &body,
    };
    let (key, origin) = (RoutingKey::Queue(topic, queue), Origin::local(broker));
    let sent =
        forward::to_owner_with_timeout(broker, key, &request, &origin, Idempotency::Idempotent, RELAY_TIMEOUT).await;
    sent.map_err(|failure| failure.to_string())
}
