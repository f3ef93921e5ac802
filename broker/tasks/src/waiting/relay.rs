//! Relays due messages to queues that have moved to other Raft groups, through a per-queue outbox.
//!
//! One command puts messages into the outbox and assigns sequence numbers. This leader sends them in order to the
//! leader that owns the queue, and retries until they are acknowledged. A second command then clears the outbox. The
//! owner deduplicates by sequence number ([`flotilla_state::relayed`]), even if the queue has moved again.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::process::runner::{Next, Outcome};
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::{Replica, propose};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::relay::CODE;
use flotilla_state::limits::OUTBOX_MESSAGES_MAX;
use flotilla_state::waiting::WaitingChange;
use flotilla_state::{Command, Reply};
use flotilla_store::machine::{RemoteDueMessages, WaitingMessage};
use futures_util::future::join_all;

use super::{BACKOFF, next_at, rendering};

/// Timeout of a request to one owner, so that it does not hold up the others.
const RELAY_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Maximum queues served concurrently.
const QUEUES_MAX: usize = 16;
/// Maximum message bytes per request, unless a single message is larger.
const BYTES_MAX: usize = 1024 * 1024;

/// Advances the outbox of each moved queue with due messages by one step.
pub(super) async fn round(broker: &Arc<Broker>, replica: &Arc<Replica>) -> Outcome {
    if !broker.clock.is_settled() {
        return Ok(BACKOFF);
    }
    let bounds = (QUEUES_MAX, OUTBOX_MESSAGES_MAX);
    let turn = rand::random_range(0..usize::MAX);
    let (due, next_ms) = replica.state.due_elsewhere(broker.clock.now_ms(), bounds, turn);
    if due.is_empty() {
        return Ok(next_at(next_ms, replica.clock.now_ms()));
    }
    let steps = join_all(due.into_iter().map(|due| step(broker, replica, due))).await;
    steps.into_iter().collect::<Result<(), String>>()?;
    Ok(Next::NOW)
}

/// Fills or sends one outbox.
async fn step(broker: &Arc<Broker>, replica: &Arc<Replica>, due: RemoteDueMessages) -> Result<(), String> {
    let RemoteDueMessages {
        queue,
        topic,
        uid,
        outbox,
    } = due;
    let change = match outbox {
        Err(ids) => WaitingChange::Dispatch { queue, ids },
        Ok((first, messages)) => {
            let to = Destination {
                topic: &topic,
                uid,
                queue: queue.queue(),
            };
            let sent = send_all(broker, replica, to, first, &messages).await;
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

async fn send(
    broker: &Arc<Broker>,
    replica: &Replica,
    Destination { topic, uid, queue }: Destination<'_>,
    first: u64,
    body: Bytes,
) -> Result<(), String> {
    let mut request = RemotingCommand::request(CODE).with_body(body);
    request.fields.set("topic", topic.to_owned());
    request.fields.set("queueId", i64::from(queue));
    request.fields.set("uid", uid.to_string());
    request.fields.set("source", i64::from(replica.number));
    request.fields.set("first", first.to_string());
    let (key, origin) = (RoutingKey::Queue(topic, queue), Origin::local(broker));
    let sent =
        forward::to_owner_with_timeout(broker, key, &request, &origin, Idempotency::Idempotent, RELAY_TIMEOUT).await;
    match sent {
        Ok(response) if response.code == response::SUCCESS => Ok(()),
        Ok(response) => Err(response.remark.unwrap_or_default()),
        Err(failure) => Err(failure.code_and_remark().1),
    }
}
