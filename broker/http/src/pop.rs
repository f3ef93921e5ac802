//! Receives and acknowledges individual messages over HTTP, using pop. Each handle names its consumer group, or its scoped group in a
//! light queue.

use std::sync::Arc;
use std::time::Duration;

use flotilla_access::{Action, Resource, permissions};
use flotilla_api::http::{AckRequest, Acknowledged, Items, ReceiveRequest, ReceivedMessage};
use flotilla_api::limits::{INVISIBLE_MILLIS_MAX, POP_MESSAGES_MAX, POP_SUSPEND_MILLIS_MAX};
use flotilla_api::message::MessageError;
use flotilla_api::positions::Position;
use flotilla_api::{message as wire, names};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_config::parse_duration;
use flotilla_conversions::message_body::{Decompressor, PLAIN_BODY_BYTES_MAX};
use flotilla_errors::{Failure, all_or_unknown};
use flotilla_leader_requests::requests::light::Source;
use flotilla_raft_store::blocking;
use flotilla_raft_store::format::Unreadable;
use flotilla_request_handlers::pop::{self, PoppedMessage, ReceiveOptions};
use flotilla_state::{PopAck, light};
use futures_util::future::join_all;
use handle::ReceiptHandle;
use tokio::time::Instant;

use super::admission::Principal;
use super::leader_handlers;
use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::ApiResponse;

mod handle;

pub use handle::FORMAT as HANDLE_FORMAT;

/// Maximum number of handles per request.
const HANDLES_MAX: usize = 1_024;
/// Maximum total decompressed size of the bodies in a response. Further bodies are returned as stored.
const DECOMPRESSED_BYTES_MAX: usize = PLAIN_BODY_BYTES_MAX;
/// Default time for which a received message is invisible to other consumers.
const DEFAULT_INVISIBLE_MS: i64 = 60_000;

/// `POST /v1/topics/{topic}/receive`
pub async fn receive(
    broker: &Arc<Broker>,
    principal: &Principal,
    topic: &str,
    request: ReceiveRequest,
) -> Result<ApiResponse<Items<ReceivedMessage>>, Problem> {
    let refused = |detail: String| Problem::malformed(detail).refused();
    let max = request.max.unwrap_or(1);
    let max = i32::try_from(max)
        .ok()
        .filter(|max| (1..=POP_MESSAGES_MAX as i32).contains(max));
    let max = max.ok_or_else(|| refused(format!("max: must be between 1 and {POP_MESSAGES_MAX}")))?;
    let wait = duration("wait", request.wait.as_deref(), 0, 0, POP_SUSPEND_MILLIS_MAX)?;
    let invisible = request.invisible.as_deref();
    let invisible = duration("invisible", invisible, DEFAULT_INVISIBLE_MS, 1, INVISIBLE_MILLIS_MAX)?;
    let config = broker.directory.subscription_group(&request.group);
    let is_ordered = config.is_some_and(|config| config.consume_message_orderly);
    let wanted = ReceiveOptions {
        group: &request.group,
        topic,
        max,
        invisible_ms: invisible,
        until: Instant::now() + Duration::from_millis(wait.unsigned_abs()),
        from_first: true,
        subscribed_ms: None,
        expression_type: None,
        expression: request.tags.as_deref().unwrap_or_default(),
        attempt: is_ordered.then_some(""),
        is_pipelined: false,
    };
    let origin = Origin::local(broker);
    let received = async {
        let Some(name) = &request.light_queue else {
            return pop::receive(broker, wanted, &origin, std::future::pending())
                .await
                .map_err(problem);
        };
        let source = Source::Name(name.clone());
        let received = pop::receive_light(
            broker,
            wanted,
            source,
            POP_MESSAGES_MAX,
            &origin,
            std::future::pending(),
        );
        Box::pin(received).await.map_err(problem)
    };
    let received = principal
        .while_authorized(|may| permissions::consume(&request.group, topic, may), received)
        .await?;
    let received = to_api_messages(broker, received).await?;
    Ok(ApiResponse::ok(Items::all(received), epoch(broker)))
}

async fn to_api_messages(broker: &Arc<Broker>, received: Vec<PoppedMessage>) -> Result<Vec<ReceivedMessage>, Problem> {
    let broker = broker.clone();
    // Decompression is CPU-bound.
    let shown = blocking::spawn(move || {
        let mut decompressor = Decompressor::new(DECOMPRESSED_BYTES_MAX);
        let shown = received.into_iter().map(|PoppedMessage { record, ack, .. }| {
            let stored = wire::decode(&record)?;
            let scope = match ack.topic == stored.topic {
                true => ack.topic,
                false => retry_scope(&stored.topic),
            };
            let handle = ReceiptHandle {
                group: ack.group,
                queue: ack.queue,
                offset: stored.queue_offset,
                pop_time: ack.pop_time,
            };
            let raft_group = Position::from_i64(stored.position).map(|position| position.group());
            let raft_group = raft_group
                .map(|number| broker.directory.group_name(number))
                .unwrap_or_default();
            Ok(ReceivedMessage {
                handle: handle.encode(&scope),
                attempts: u32::try_from(stored.reconsume_times).unwrap_or(0).saturating_add(1),
                message: leader_handlers::messages::to_api_message(raft_group, stored, &mut decompressor),
            })
        });
        shown.collect::<Result<_, MessageError>>()
    });
    let shown = shown.await.map_err(|error| malformed_response(&error))?;
    shown.map_err(|error| malformed_response(&error))
}

/// Returns the scope that replaces the topic in the handle of a message received from the consumer group's retry topic.
fn retry_scope(topic: &str) -> String {
    format!("retry of {topic}")
}

fn malformed_response(error: &impl std::fmt::Display) -> Problem {
    Problem::unavailable(format!("malformed response: {error}")).unknown()
}

/// `POST /v1/topics/{topic}/acks`
pub async fn acknowledge(
    broker: &Arc<Broker>,
    principal: &Principal,
    topic: &str,
    request: AckRequest,
) -> Result<ApiResponse<Acknowledged>, Problem> {
    if !(1..=HANDLES_MAX).contains(&request.handles.len()) {
        return Err(Problem::malformed(format!("handles: must have 1 to {HANDLES_MAX} items")).refused());
    }
    // Validate all handles before acknowledging any.
    let acks = request.handles.iter().zip(0..).map(|(text, number)| {
        let handle = ReceiptHandle::decode(text, topic);
        let is_retry = handle == Err(Unreadable::Damaged);
        let handle = if is_retry {
            ReceiptHandle::decode(text, &retry_scope(topic))
        } else {
            handle
        };
        let handle = handle.map_err(|error| {
            let text = match error {
                Unreadable::Damaged => format!("not a valid handle for a message of {topic}"),
                Unreadable::Newer(newer) => newer.to_string(),
            };
            Problem::malformed(format!("handles[{number}]: {text}")).refused()
        })?;
        principal.require(Action::Sub, Resource::Group(light::split(&handle.group).0))?;
        Ok(PopAck {
            topic: match is_retry {
                true => names::retry_topic(&handle.group),
                false => topic.to_owned(),
            },
            group: handle.group,
            queue: handle.queue,
            pop_time: handle.pop_time,
            offsets: vec![handle.offset],
        })
    });
    let acks = acks.collect::<Result<Vec<_>, Problem>>()?;
    let acknowledged = join_all(acks.iter().map(|ack| pop::acknowledge(broker, ack.clone()))).await;
    all_or_unknown(acknowledged, "handles were acknowledged").map_err(problem)?;
    let response = Acknowledged {
        acknowledged: acks.len(),
    };
    Ok(ApiResponse::ok(response, epoch(broker)))
}

/// Parses a duration into milliseconds and checks its range. Returns `default` if it is missing.
fn duration(name: &str, text: Option<&str>, default: i64, min: i64, max: i64) -> Result<i64, Problem> {
    let Some(text) = text else {
        return Ok(default);
    };
    let ms = parse_duration(text).and_then(|ms| i64::try_from(ms).ok());
    let ms = ms.filter(|ms| (min..=max).contains(ms));
    ms.ok_or_else(|| {
        let detail = format!("{name}: `{text}` must be a duration such as 10s, between {min} and {max} ms");
        Problem::malformed(detail).refused()
    })
}

fn problem(failure: Failure) -> Problem {
    Problem::of_write(&failure)
}
