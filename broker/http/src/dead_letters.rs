//! Lists and resends the dead letters of a consumer group.
//!
//! Dead letters are the messages of the group's dead-letter topic, ordered by queue and offset. Resending leaves a dead
//! letter in place and stores a copy: as a new message, which every consumer group of the original topic receives, or as a
//! retry, which only its own group does.

use std::sync::Arc;
use std::time::Instant;

use axum::http::StatusCode;
use flotilla_access::permissions;
use flotilla_api::http::{
    DeadLetter, DeadLetterPlace, DeadLetterQuery, DeadLetterResend, DeadLetters, Message, Messages, ResentDeadLetter,
    ResentDeadLetters,
};
use flotilla_api::{message_id, names, properties};
use flotilla_cluster_view::{Broker, Origin, topic_changes};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::FORWARD_TIMEOUT;
use flotilla_request_handlers::retry_properties::{resent, topic_of_dead_letter};
use flotilla_request_handlers::retry_send::ensure_retry_topic;
use flotilla_request_handlers::send_back::{MessageCopy, fetch_message};

use super::admission::Principal;
use super::execute::read;
use super::leader_handlers::requests::reads;
use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// Maximum number of dead letters listed or resent per request.
const DEAD_LETTERS_MAX: usize = 100;
/// A search stops once the bodies found reach this size in Base64.
const BODY_BYTES_MAX: usize = 32 << 20;

/// `GET /v1/consumer-groups/{group}/dead-letters`.
pub async fn list(
    broker: &Arc<Broker>,
    consumer_group: &str,
    page: DeadLetterQuery,
) -> Result<ReadResult<DeadLetters>, Problem> {
    let cursor = start_cursor(page.queue, page.offset);
    let max = page.max.unwrap_or(DEAD_LETTERS_MAX).clamp(1, DEAD_LETTERS_MAX);
    let found = find(broker, consumer_group, cursor, max).await?;
    let describe = |message: Message| DeadLetter {
        original_topic: original_topic(&message),
        original_message_id: original_id(&message),
        message,
    };
    Ok(found.map(|(messages, next)| DeadLetters {
        items: messages.into_iter().map(describe).collect(),
        next,
        stale: false,
    }))
}

/// `POST /v1/consumer-groups/{group}/dead-letters/resend`.
pub async fn resend(
    broker: &Arc<Broker>,
    consumer_group: &str,
    selection: DeadLetterResend,
    principal: &Principal,
) -> Result<ApiResponse<ResentDeadLetters>, Problem> {
    topic_changes::catch_up(broker).await;
    let (letters, next) = select(broker, consumer_group, selection).await?.value;
    let mut items = Vec::with_capacity(letters.len());
    for letter in letters {
        let only_for = selection.only_group.then_some(consumer_group);
        items.push(resend_one(broker, &letter, only_for, principal).await);
    }
    Ok(ApiResponse::ok(ResentDeadLetters { items, next }, epoch(broker)))
}

/// Returns the dead letters that [`resend`] would resend, and the cursor of the next page.
pub async fn select(
    broker: &Arc<Broker>,
    consumer_group: &str,
    selection: DeadLetterResend,
) -> Result<ReadResult<DeadLetterPage>, Problem> {
    if selection.offset.is_some_and(i64::is_negative) || selection.max == Some(0) {
        return Err(Problem::malformed("offset must not be negative, and max must be at least 1").refused());
    }
    let cursor = start_cursor(selection.queue, selection.offset);
    let max = match (selection.offset, selection.max) {
        (Some(_), None) => 1,
        (_, max) => max.unwrap_or(DEAD_LETTERS_MAX).clamp(1, DEAD_LETTERS_MAX),
    };
    let mut found = find(broker, consumer_group, cursor, max)
        .await
        .map_err(Problem::refused)?;
    let (letters, next) = &mut found.value;
    // Later dead letters are not the ones that the caller has seen, and may have been resent already.
    let first = letters.first().map(place_of);
    if selection.offset.is_some() && first != Some(cursor) {
        return Err(missing(consumer_group, cursor, first));
    }
    // So the cursor must name a dead letter too, and not the end of a queue.
    if let Some(after) = *next
        && let Ok(following) = find(broker, consumer_group, after, 1).await
    {
        *next = following.value.0.first().map(place_of);
    }
    Ok(found)
}

fn place_of(letter: &Message) -> DeadLetterPlace {
    DeadLetterPlace {
        queue: letter.queue,
        offset: letter.offset,
    }
}

/// The error for a place without a dead letter. `next` is the first one after it.
fn missing(consumer_group: &str, wanted: DeadLetterPlace, next: Option<DeadLetterPlace>) -> Problem {
    let DeadLetterPlace { queue, offset } = wanted;
    let rest = match next {
        Some(next) if next.queue == queue => {
            format!("it no longer exists, and the next one is at offset {}", next.offset)
        }
        Some(next) => format!("the next one is at offset {} of queue {}", next.offset, next.queue),
        None => "it has expired or never existed, and none follows".to_owned(),
    };
    let detail = format!("{consumer_group} has no dead letter at offset {offset} of queue {queue}: {rest}");
    Problem::not_found(detail).refused()
}

fn start_cursor(queue: Option<u32>, offset: Option<i64>) -> DeadLetterPlace {
    DeadLetterPlace {
        queue: queue.unwrap_or_default(),
        offset: offset.unwrap_or_default(),
    }
}

/// Returns the topic that a dead letter was originally sent to.
pub fn original_topic(letter: &Message) -> Option<String> {
    first_property(letter, &[properties::DLQ_ORIGIN_TOPIC, properties::RETRY_TOPIC])
}

fn original_id(letter: &Message) -> Option<String> {
    first_property(
        letter,
        &[properties::DLQ_ORIGIN_MESSAGE_ID, properties::ORIGIN_MESSAGE_ID],
    )
}

/// Returns the first of the named properties that the message has.
fn first_property(message: &Message, names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| message.properties.get(*name)).cloned()
}

/// A page of dead letters and the cursor of the next page.
type DeadLetterPage = (Vec<Message>, Option<DeadLetterPlace>);

/// Reads up to `max` dead letters starting at `from`, or fewer if they are large.
async fn find(
    broker: &Arc<Broker>,
    consumer_group: &str,
    from: DeadLetterPlace,
    max: usize,
) -> Result<ReadResult<DeadLetterPage>, Problem> {
    let name = names::dlq_topic(consumer_group);
    let Some(topic) = broker.directory.topic(&name) else {
        if broker.directory.subscription_group(consumer_group).is_none() {
            return Err(Problem::missing("consumer group", consumer_group));
        }
        return Ok(ReadResult::fresh((Vec::new(), None)));
    };
    let (mut found, mut stale) = (Vec::new(), false);
    let mut body_bytes = 0;
    let mut cursor = from;
    while cursor.queue < topic.config.queues {
        let segments = broker.directory.segments(&name, cursor.queue);
        for (at, segment) in segments.iter().enumerate() {
            let end = segments.get(at + 1).map_or(i64::MAX, |next| next.start);
            cursor.offset = cursor.offset.max(segment.start);
            while cursor.offset < end {
                if found.len() == max || body_bytes >= BODY_BYTES_MAX {
                    return Ok(ReadResult {
                        value: (found, Some(cursor)),
                        stale,
                    });
                }
                let part = reads::Place {
                    topic: name.clone(),
                    queue: cursor.queue,
                    offset: cursor.offset,
                    max: Some(max - found.len()),
                };
                let here = match read(broker, segment.group, &part).await {
                    Ok(here) => here,
                    // Retention removed the segment.
                    Err(problem) if problem.status() == StatusCode::NOT_FOUND => break,
                    Err(problem) => return Err(problem),
                };
                stale |= here.stale;
                let items = match here.value {
                    Messages::List(list) => list.items,
                    Messages::One(message) => vec![message],
                };
                let Some(last) = items.last() else { break };
                cursor.offset = last.offset + 1;
                body_bytes += items.iter().map(|message| message.body_base64.len()).sum::<usize>();
                found.extend(items);
            }
        }
        cursor = DeadLetterPlace {
            queue: cursor.queue + 1,
            offset: 0,
        };
    }
    Ok(ReadResult {
        value: (found, None),
        stale,
    })
}

/// Resends one dead letter and reports the outcome.
async fn resend_one(
    broker: &Arc<Broker>,
    letter: &Message,
    only_for: Option<&str>,
    principal: &Principal,
) -> ResentDeadLetter {
    let topic = only_for.map(names::retry_topic).or_else(|| original_topic(letter));
    let (message_id, problem) = match store_copy(broker, letter, only_for, principal).await {
        Ok(message_id) => (Some(message_id), None),
        Err(failure) => (None, Some(failure.to_string())),
    };
    ResentDeadLetter {
        queue: letter.queue,
        offset: letter.offset,
        topic,
        message_id,
        problem,
    }
}

/// Stores a copy of a dead letter in its original topic, or in the retry topic of the group `only_for`, and returns the new
/// id. The original topic comes from the message itself, so the caller needs permission to send to it.
async fn store_copy(
    broker: &Arc<Broker>,
    letter: &Message,
    only_for: Option<&str>,
    principal: &Principal,
) -> Result<String, Failure> {
    let origin = Origin::local(broker);
    let position = message_id::decode(&letter.message_id).map(|(_, position)| position);
    let position = position.ok_or_else(|| Failure::corrupt(&"the id of a message"))?;
    let stored = fetch_message(broker, position, &origin).await?;
    let topic = topic_of_dead_letter(&stored.properties).map(str::to_owned);
    let topic = topic.ok_or_else(|| Failure::invalid("the dead letter does not name its original topic"))?;
    let mut properties = resent(&stored.properties);
    let topic = match only_for {
        Some(_)
            if broker
                .directory
                .topic(&topic)
                .is_some_and(|topic| topic.config.is_lite()) =>
        {
            return Err(Failure::invalid(
                "consumers of a lite topic do not read retries; resend it to all groups",
            ));
        }
        Some(group) => {
            let first_id = original_id(letter).unwrap_or_else(|| letter.message_id.clone());
            properties::append(&mut properties, properties::RETRY_TOPIC, &topic);
            properties::append(&mut properties, properties::ORIGIN_MESSAGE_ID, &first_id);
            ensure_retry_topic(broker, group).await?
        }
        None => {
            principal.authorize(|may| permissions::publish(&topic, may))?;
            topic
        }
    };
    if broker
        .directory
        .topic(&topic)
        .is_some_and(|topic| topic.config.attributes.unique_keys() > 0)
    {
        // With its old unique key, the copy could be dropped as a duplicate.
        properties = properties::without(&properties, properties::UNIQUE_KEY);
    }
    let sent = MessageCopy {
        topic: &topic,
        reconsume_times: 0,
        properties: &properties,
    };
    let produced = sent
        .send(broker, stored, &origin, Instant::now() + FORWARD_TIMEOUT)
        .await?;
    Ok(message_id::encode(
        origin.hosts.store_host.into(),
        produced.stored.position,
    ))
}
