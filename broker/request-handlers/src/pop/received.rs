//! Provides a typed pop API for protocols other than remoting.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_api::message::{peek_properties, records};
use flotilla_api::names;
use flotilla_cluster_view::{Broker, Origin, delivery_limit};
use flotilla_controller::features::Feature;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::remoting::pop::revive_queue;
use flotilla_leader_requests::requests::pop::{PopRequest, PopResponse, attempt, remaining_wait};
use flotilla_state::PopAck;
use flotilla_state::light::SCOPE_SEPARATOR;
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::debug;

use super::retries;

/// How long a pop of retries may wait under a delivery limit. Without a wait, it would lose to the pops of new messages.
const LIMITED_RETRY_WAIT: Duration = Duration::from_secs(1);

/// The parameters of a receive.
#[derive(Clone, Copy, Debug)]
pub struct ReceiveOptions<'a> {
    /// Consumer group.
    pub group: &'a str,
    pub topic: &'a str,
    /// Maximum number of messages.
    pub max: i32,
    /// How long the messages stay invisible to other consumers.
    pub invisible_ms: i64,
    /// The deadline of the long poll.
    pub until: Instant,
    /// A consumer group without an offset starts at the first message.
    pub from_first: bool,
    /// When the consumer subscribed to the topic, if known.
    pub subscribed_ms: Option<i64>,
    /// `TAG` (the default) or `SQL92`.
    pub expression_type: Option<&'a str>,
    /// Filter expression.
    pub expression: &'a str,
    /// The attempt id of an ordered receive, possibly empty. `None` for an unordered receive.
    pub attempt: Option<&'a str>,
    /// Whether the consumer receives more before it has finished these messages, as a push consumer does.
    pub is_pipelined: bool,
}

/// A delivered message.
#[derive(Clone, Debug)]
pub struct PoppedMessage {
    /// The message in its stored form.
    pub record: Bytes,
    /// The acknowledgement for this message.
    pub ack: PopAck,
    /// How long the message stays invisible.
    pub invisible_ms: i64,
    /// Whether an ordered pop delivered it.
    pub ordered: bool,
}

impl PoppedMessage {
    /// Returns the message's remoting receipt handle with the given invisible time.
    pub fn handle(&self, broker_name: &str, invisible_ms: i64) -> String {
        let Self { ack, ordered, .. } = self;
        let revive = revive_queue(*ordered);
        let offset = ack.offsets.first().copied().unwrap_or_default();
        let (pop_time, queue) = (ack.pop_time, ack.queue);
        let broker_name = handle_source(&ack.group, &ack.topic, broker_name);
        format!("{offset} {pop_time} {invisible_ms} {revive} 0 {broker_name} {queue} {offset}")
    }
}

/// The broker name in a handle. For a message of the retry topic it is a marker instead, because the client acknowledges
/// that message under its original topic. For a scoped group it is the part after the consumer group.
pub fn handle_source<'a>(consumer_group: &'a str, topic: &str, broker_name: &'a str) -> &'a str {
    if let Some(at) = consumer_group.find(SCOPE_SEPARATOR) {
        return &consumer_group[at..];
    }
    match topic.strip_prefix(names::RETRY_PREFIX) == Some(consumer_group) {
        true => names::RETRY_PREFIX,
        false => broker_name,
    }
}

/// The group that holds the message of a handle which a client of `consumer_group` presents: scoped for a light queue.
pub fn group_of_handle(handle: &str, consumer_group: &str) -> String {
    let scope = handle.split(' ').find(|part| part.starts_with(SCOPE_SEPARATOR));
    format!("{consumer_group}{}", scope.unwrap_or_default())
}

/// The topic that stores the message of a handle which a client presents under `topic`.
pub fn topic_of_handle(handle: &str, consumer_group: &str, topic: &str) -> String {
    match handle.split(' ').any(|part| part == names::RETRY_PREFIX) {
        true => names::retry_topic(consumer_group),
        false => topic.to_owned(),
    }
}

/// Long-polls for messages. Returns an empty list on timeout, or when `cancelled` completes during the wait.
pub async fn receive(
    broker: &Arc<Broker>,
    options: ReceiveOptions<'_>,
    origin: &Origin,
    cancelled: impl Future<Output = ()>,
) -> Result<Vec<PoppedMessage>, Failure> {
    let mut cancelled = std::pin::pin!(cancelled);
    let filter = broker.clients.filters.get(options.expression_type, options.expression);
    let filter = filter.map_err(|error| Failure::new(ErrorKind::IllegalFilter, error.to_string()))?;
    // Redeliveries bypass the filter at the leader, so filter again here.
    loop {
        let mut popped = Vec::new();
        if retries::may_be_due(broker, options.group, options.topic, origin).await {
            popped = Box::pin(pop_retries(broker, &options, origin))
                .await
                .unwrap_or_else(|failure| {
                    debug!(consumer_group = options.group, ?failure, "failed to pop retries");
                    Vec::new()
                });
            if popped.is_empty() {
                broker.retry_checks.pause(options.group, options.topic, Instant::now());
            }
        }
        if popped.is_empty() {
            let mut is_interrupted = false;
            let retry_due = async {
                tokio::select! {
                    () = &mut cancelled => {}
                    () = retries::wait(broker, options.group, options.topic, origin) => is_interrupted = true,
                }
            };
            let response = super::pop_interruptible(
                broker,
                build_request(broker, &options)?,
                options.is_pipelined,
                origin,
                retry_due,
            )
            .await?;
            popped = decode_messages(&options, response)?;
            if popped.is_empty() && !is_interrupted {
                return Ok(popped);
            }
        }
        let is_wanted =
            |received: &PoppedMessage| peek_properties(&received.record).is_ok_and(|own| filter.matches(own));
        let (matching, others): (Vec<_>, Vec<_>) = popped.into_iter().partition(is_wanted);
        // Like official consumers, acknowledge messages that fail the filter. If that fails, they are redelivered.
        let acks = others
            .into_iter()
            .map(|received| super::acknowledge(broker, received.ack));
        join_all(acks).await;
        if !matching.is_empty() {
            return Ok(matching);
        }
    }
}

/// Pops the requested topic's messages from the consumer group's retry topic.
async fn pop_retries(
    broker: &Arc<Broker>,
    options: &ReceiveOptions<'_>,
    origin: &Origin,
) -> Result<Vec<PoppedMessage>, Failure> {
    // A topic that was deleted or made unreadable delivers no retries either.
    PopRequest::any(options.group, options.topic, -1)?.check(broker).await?;
    let retry_topic = names::retry_topic(options.group);
    let until = match delivery_limit::of_group(broker, options.group).is_limited() {
        true => options.until.min(Instant::now() + LIMITED_RETRY_WAIT),
        false => Instant::now(),
    };
    let of_retry_topic = ReceiveOptions {
        topic: &retry_topic,
        until,
        from_first: true,
        expression_type: None,
        expression: "*",
        attempt: None,
        ..*options
    };
    let request = PopRequest {
        retries_of: Some(options.topic.to_owned()),
        ..build_request(broker, &of_retry_topic)?
    };
    // Interrupted at once, so that it waits for the delivery limit but not for messages.
    let response =
        super::pop_interruptible(broker, request, options.is_pipelined, origin, std::future::ready(())).await?;
    let mut popped = decode_messages(&of_retry_topic, response)?;
    for retry in &mut popped {
        retry.record = retries::as_original(&retry.record, options.topic).map_err(|error| Failure::corrupt(&error))?;
    }
    Ok(popped)
}

fn build_request(broker: &Broker, options: &ReceiveOptions<'_>) -> Result<PopRequest, Failure> {
    let left = options.until.saturating_duration_since(Instant::now());
    let limited = PopRequest::any(options.group, options.topic, -1)?.with_limits(options.max, options.invisible_ms)?;
    Ok(PopRequest {
        from_first: options.from_first,
        subscribed_ms: (options.subscribed_ms).filter(|_| broker.directory.allows(Feature::MixedConsumers)),
        attempt: attempt(options.attempt.is_some(), options.attempt)?,
        waits: remaining_wait(i64::try_from(left.as_millis()).ok(), None, 0),
        ..limited.with_filter(&broker.clients.filters, options.expression_type, options.expression)?
    })
}

pub(super) fn decode_messages(
    options: &ReceiveOptions<'_>,
    response: PopResponse,
) -> Result<Vec<PoppedMessage>, Failure> {
    let response = match response {
        PopResponse::Popped(popped) => popped,
        PopResponse::Empty | PopResponse::TimedOut => return Ok(Vec::new()),
        PopResponse::PollingFull => return Err(Failure::new(ErrorKind::PollingFull, "polling full")),
    };
    // The messages may already be invisible, so the outcome is unknown.
    let malformed = |error: &dyn Display| Failure::Unknown(format!("malformed response: {error}"));
    let mut start = 0;
    let messages = records(&response.body).map(|message| {
        let message = message.map_err(|error| malformed(&error))?;
        let record = response.body.slice(start..start + message.size);
        start += message.size;
        Ok(PoppedMessage {
            record,
            ack: PopAck {
                group: options.group.to_owned(),
                topic: options.topic.to_owned(),
                queue: message.queue,
                pop_time: response.pop_time,
                offsets: vec![message.queue_offset],
            },
            invisible_ms: response.invisible_ms,
            ordered: response.is_ordered,
        })
    });
    messages.collect()
}
