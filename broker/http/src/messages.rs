//! Looks up stored messages and sends new ones over HTTP.

use std::sync::Arc;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flotilla_access::permissions::http::read_messages;
use flotilla_api::http::{Items, Message, MessageQuery, Messages, SendReceipt, SendRequest};
use flotilla_api::positions::Position;
use flotilla_api::{message_id, properties};
use flotilla_cluster_view::new_message::{MessageSource, NewMessage, Produced};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_controller::features::Feature;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::leader::send_check::{body_bytes_max, body_size_error};
use flotilla_request_handlers::router;
use futures_util::future::join_all;

use super::admission::Principal;
use super::execute::read;
use super::leader_handlers::messages::MESSAGES_MAX;
use super::leader_handlers::requests::reads;
use super::local_metadata::epoch;
use super::messages_by_key::KeyFilter;
use super::messages_by_time::TimeOrder;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::topics::read_from_offset;
use super::{light_queues, messages_by_key, messages_by_time};

/// The producer group of messages sent over HTTP.
const PRODUCER_GROUP: &str = "flotilla-http";

/// `GET /v1/messages`. Admission has authorized the topic in the query, but an id can refer to a message of any topic.
pub async fn find_authorized(
    broker: &Arc<Broker>,
    principal: &Principal,
    query: MessageQuery,
) -> Result<ReadResult<Messages>, Problem> {
    let found = find(broker, query).await?;
    if let Messages::One(message) = &found.value {
        principal.check(|may| read_messages(&message.topic, may))?;
    }
    Ok(found)
}

/// Finds one message by id or offset, or a list by key, by time, or by offset with `max`. Does not check permissions.
pub async fn find(broker: &Arc<Broker>, query: MessageQuery) -> Result<ReadResult<Messages>, Problem> {
    if query.until.is_some() && (query.key.is_none() || query.offset.is_some() || query.id.is_some()) {
        return Err(Problem::malformed(
            "until requires key, and cannot be combined with offset or id",
        ));
    }
    match query {
        MessageQuery {
            topic: Some(topic),
            since: Some(since),
            queue,
            max,
            offset: None,
            key: None,
            id: None,
            until: _,
        } => {
            let max = max.unwrap_or(MESSAGES_MAX).clamp(1, MESSAGES_MAX);
            let found = messages_by_time::find(broker, &topic, queue, TimeOrder::Since(since), max).await?;
            Ok(found.map(|found| {
                Messages::List(Items {
                    truncated: found.has_more || found.queues_skipped > 0,
                    ..Items::all(found.messages)
                })
            }))
        }
        MessageQuery {
            since: Some(_),
            topic,
            offset,
            id,
            ..
        } if topic.is_none() || offset.is_some() || id.is_some() => Err(Problem::malformed(
            "since requires topic, and cannot be combined with offset or id",
        )),
        MessageQuery {
            id: Some(id), topic, ..
        } => Ok(by_id(broker, &id, topic.as_deref()).await?.map(Messages::One)),
        MessageQuery {
            topic: Some(topic),
            queue: Some(queue),
            offset: Some(offset),
            max,
            ..
        } => read_from_offset(broker, &topic, queue, offset, max).await,
        MessageQuery {
            topic: Some(topic),
            key: Some(key),
            queue,
            since,
            until,
            max,
            ..
        } => {
            let max = max.unwrap_or(MESSAGES_MAX).clamp(1, MESSAGES_MAX);
            let filter = KeyFilter {
                topic: &topic,
                key: &key,
                queue,
                since,
                until,
            };
            Ok(messages_by_key::find(broker, filter, max).await?.map(|found| {
                Messages::List(Items {
                    truncated: found.is_incomplete(),
                    ..Items::all(found.messages)
                })
            }))
        }
        _ => Err(Problem::malformed(
            "specify topic, queue and offset; or topic and key; or topic and since; or id",
        )),
    }
}

/// Finds a message, in a queue or waiting, by its message id. With `topic`, also by the id that its producer assigned.
pub async fn by_id(broker: &Arc<Broker>, id: &str, topic: Option<&str>) -> Result<ReadResult<Message>, Problem> {
    let position = message_id::decode(id).and_then(|(_, position)| Position::from_i64(position));
    let group = position.map(|position| position.group());
    let group = group.filter(|group| broker.metadata.read(|metadata| metadata.groups.contains_key(group)));
    if let (Some(group), Some(position)) = (group, position) {
        let part = reads::Position {
            position: position.as_i64(),
        };
        let ReadResult { value, stale } = read(broker, group, &part).await?;
        if let Some(value) = value {
            return Ok(ReadResult { value, stale });
        }
    }
    // An id generated by a client is indexed as a key, and keys are scoped to a topic.
    let topic = topic.ok_or_else(|| {
        Problem::not_found(format!(
            "no message {id}; to find an id that a producer assigned, also give the topic"
        ))
    })?;
    let filter = KeyFilter {
        topic,
        key: id,
        ..KeyFilter::default()
    };
    let ReadResult { value, stale } = messages_by_key::search(broker, filter, 1).await?;
    let lacks_tiered = value.lacks_tiered;
    if let Some(value) = value.messages.into_iter().next() {
        return Ok(ReadResult { value, stale });
    }
    match waiting_with_key(broker, topic, id).await? {
        Some(waiting) => Ok(waiting),
        None if lacks_tiered => Err(Problem::not_found(format!(
            "no message {id} among the newest tiered ones; search older ones with `key` and `since`"
        ))),
        None => Err(Problem::not_found(format!("no message {id}"))),
    }
}

/// Finds the waiting message with a unique key. It waits in the Raft group that accepted it, wherever its queue is now.
pub(crate) async fn waiting_with_key(
    broker: &Arc<Broker>,
    name: &str,
    key: &str,
) -> Result<Option<ReadResult<Message>>, Problem> {
    if !broker.directory.allows(Feature::FailingConsumers) {
        return Ok(None);
    }
    let part = reads::WaitingWithKey {
        topic: name.to_owned(),
        key: key.to_owned(),
    };
    let groups = broker.directory.group_numbers();
    let mut outcome = Ok(None);
    for found in join_all(groups.into_iter().map(|group| read(broker, group, &part))).await {
        match found.map(|found| (found.value, found.stale)) {
            Ok(((Some(value), _), stale)) => return Ok(Some(ReadResult { value, stale })),
            Ok(((None, true), _)) => {
                let detail = format!(
                    "no message {key} in a queue, and too many are waiting to search them all; use its message id"
                );
                outcome = Err(Problem::not_found(detail));
            }
            Ok(_) => {}
            Err(problem) => outcome = Err(problem),
        }
    }
    outcome
}

/// `POST /v1/topics/{topic}/messages`: takes the same path as any other client's send.
pub async fn send(broker: &Arc<Broker>, topic: &str, new: SendRequest) -> Result<ApiResponse<SendReceipt>, Problem> {
    let checked = new.keys.iter().try_for_each(|key| properties::check_key(key));
    checked.map_err(|error| Problem::malformed(error.to_string()).refused())?;
    let keys = new.keys.join(" ");
    send_with_keys(broker, topic, new, &keys).await
}

/// Like [`send`], with the text of `KEYS` in place of `new.keys`. The key of a compacted topic may have any spaces.
pub(super) async fn send_with_keys(
    broker: &Arc<Broker>,
    topic: &str,
    new: SendRequest,
    keys: &str,
) -> Result<ApiResponse<SendReceipt>, Problem> {
    check_properties(&new)?;
    if let Some(name) = &new.light_queue {
        light_queues::check_name(broker, topic, name).await?;
    }
    let body = match (new.body, new.body_base64) {
        (Some(text), None) => Bytes::from(text),
        (None, Some(text)) => match BASE64.decode(text) {
            Ok(bytes) => bytes.into(),
            Err(error) => return Err(Problem::malformed(format!("body_base64: {error}")).refused()),
        },
        _ => return Err(Problem::malformed("specify either body or body_base64").refused()),
    };
    if let Some(fault) = body_size_error(body.len(), body_bytes_max(&broker.settings)) {
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, fault).refused());
    }
    if new.queue.is_some_and(|queue| i32::try_from(queue).is_err()) {
        return Err(Problem::malformed("queue: out of range").refused());
    }
    let named = [
        (properties::UNIQUE_KEY, new.unique_key.as_deref()),
        (properties::WAIT, Some("true")),
        (properties::TAGS, new.tag.as_deref()),
        (properties::KEYS, Some(keys).filter(|keys| !keys.is_empty())),
        (properties::SHARDING_KEY, new.ordering_key.as_deref()),
        (properties::LITE_TOPIC, new.light_queue.as_deref()),
    ];
    let named = named.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let own = new
        .properties
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let properties = properties::encode(own.chain(named));
    let source = MessageSource::Producer(PRODUCER_GROUP);
    let message = NewMessage {
        queue: new.queue,
        auto_create_queues: Some(broker.directory.policy().default_queues),
        ..NewMessage::new(source, topic, &properties, &body, broker.clock.now_ms())
    };
    let origin = Origin::local(broker);
    let outcome = router::handle_produce(broker, message, &origin).await;
    let Produced { queue, stored } = outcome.map_err(|failure| send_problem(&failure))?;
    let receipt = SendReceipt {
        message_id: message_id::encode(origin.hosts.store_host.into(), stored.position),
        queue,
        offset: stored.queue_offset,
    };
    Ok(ApiResponse::ok(receipt, epoch(broker)))
}

/// Runs the checks that official clients run before sending. The leader validates the rest, as for any protocol.
fn check_properties(new: &SendRequest) -> Result<(), Problem> {
    if new.properties.contains_key(properties::INNER_MULTI_DISPATCH) {
        let text = "only remoting clients can dispatch a message to LMQs; send it to a lite topic with light_queue";
        return Err(Problem::malformed(text).refused());
    }
    let texts = [
        ("tag", &new.tag),
        ("ordering_key", &new.ordering_key),
        ("unique_key", &new.unique_key),
    ];
    let mut texts = texts
        .into_iter()
        .filter_map(|(name, text)| Some((name, text.as_ref()?)));
    let checked = texts.try_for_each(|(name, text)| properties::check_text(name, text));
    let mut own = new.properties.iter();
    let checked = checked.and_then(|()| own.try_for_each(|(name, value)| properties::check_own(name, value)));
    checked.map_err(|error| Problem::malformed(error.to_string()).refused())
}

/// Two statuses differ from the table of errors, as they have in all releases.
fn send_problem(failure: &Failure) -> Problem {
    match failure.kind() {
        ErrorKind::Rejected | ErrorKind::Other(_) => Problem::malformed(failure.to_string()).refused(),
        ErrorKind::Busy => Problem::unavailable(failure.to_string()).refused(),
        _ => Problem::of_write(failure),
    }
}
