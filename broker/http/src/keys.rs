//! Reads, writes and deletes the keys of compacted topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use flotilla_api::http::{KeyPath, KeyQuery, Message, SendReceipt, SendRequest};
use flotilla_api::properties;
use flotilla_cluster_view::{Broker, RoutingKey, topic_changes};
use flotilla_state::Successor;
use flotilla_state::compacted_keys::{self, TOMBSTONE};
use tokio::time::{Instant, sleep};

use super::execute::read;
use super::input::{JsonBody, PathParams, QueryParams};
use super::leader_handlers::requests::reads;
use super::messages;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::route_table::{RouteTable, about};

const PATH: &str = "/v1/topics/{topic}/keys/{key}";
/// The body of a tombstone. Official consumers cannot read an empty one.
const TOMBSTONE_BODY: &str = "deleted";
/// How long a lookup follows a queue that is moving, and the pause between its attempts.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const LOOKUP_BACKOFF: Duration = Duration::from_millis(20);

/// Registers the operations on keys.
pub fn routes(table: RouteTable) -> RouteTable {
    table
        .read(
            PATH,
            about(
                "key",
                "Get the latest message of a key in a compacted topic. 404 if the key has no value, 409 if the \
                 topic is not compacted",
                &[(200, "the message")],
            ),
            |broker, (PathParams(path), QueryParams(query))| async move { get(&broker, path, query).await },
        )
        .write(
            Method::PUT,
            PATH,
            about(
                "putKey",
                "Set the value of a key in a compacted topic, by sending a message to the key's queue",
                &[(200, "the location of the message")],
            ),
            |broker, (PathParams(path), (QueryParams(query), JsonBody(new)))| async move {
                put(&broker, path, query, new).await
            },
        )
        .write(
            Method::DELETE,
            PATH,
            about(
                "deleteKey",
                "Delete a key of a compacted topic, by sending a tombstone with its value's tag to the key's queue",
                &[(200, "the location of the tombstone")],
            ),
            |broker, (PathParams(path), QueryParams(query))| async move { delete(&broker, path, query).await },
        )
}

/// Returns the queue of a key: the requested one, or else the one that its hash selects.
async fn queue_of(broker: &Arc<Broker>, path: &KeyPath, requested: Option<u32>) -> Result<u32, Problem> {
    let name = &path.topic;
    let topic = topic_changes::confirmed_topic(broker, name).await;
    let topic = topic.ok_or_else(|| Problem::missing("topic", name))?;
    if !topic.config.is_compacted() {
        let detail = format!("topic {name} is not compacted; search it with GET /v1/messages?topic=&key= instead");
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    properties::check_text("the key", &path.key).map_err(|error| Problem::malformed(error.to_string()))?;
    let queues = topic.config.queues;
    match requested {
        None => Ok(compacted_keys::queue_of(&path.key, queues)),
        Some(queue) if queue < queues => Ok(queue),
        Some(queue) => Err(Problem::not_found(format!("queue {queue} of {name} does not exist"))),
    }
}

/// `GET /v1/topics/{topic}/keys/{key}`.
pub async fn get(broker: &Arc<Broker>, path: KeyPath, query: KeyQuery) -> Result<ReadResult<Message>, Problem> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let ReadResult { value, stale } = loop {
        let queue = queue_of(broker, &path, query.queue).await?;
        match latest(broker, &path, queue).await? {
            Some(found) => break found,
            None if Instant::now() < deadline => sleep(LOOKUP_BACKOFF).await,
            None => return Err(Problem::unavailable("the key's queue is moving; try again")),
        }
    };
    match value.filter(|message| message.properties.get(TOMBSTONE).is_none_or(|value| value != "true")) {
        Some(value) => Ok(ReadResult { value, stale }),
        // A 404 cannot be marked as stale.
        None if stale => Err(Problem::unavailable(
            "no leader is reachable to confirm that the key has no value",
        )),
        None => Err(Problem::not_found(format!("key {} has no value", path.key))),
    }
}

/// Asks a queue's segments for the key, newest first. Returns `None` if they have changed meanwhile.
async fn latest(
    broker: &Arc<Broker>,
    path: &KeyPath,
    queue: u32,
) -> Result<Option<ReadResult<Option<Message>>>, Problem> {
    let segments = broker.directory.segments(&path.topic, queue);
    let newest = segments.last().map_or(0, |segment| segment.generation);
    let mut found = ReadResult::fresh(None);
    for segment in segments.into_iter().rev() {
        let part = reads::LatestValue {
            topic: path.topic.clone(),
            queue,
            generation: segment.generation,
            key: path.key.clone(),
        };
        let answer = read(broker, segment.group, &part).await?;
        let Some(held) = answer.value else {
            topic_changes::catch_up(broker).await;
            return Ok(None);
        };
        if let Some((generation, group, start)) = held.successor.filter(|_| segment.generation == newest) {
            let successor = Successor {
                generation,
                group,
                start,
            };
            let key = RoutingKey::Queue(&path.topic, queue);
            broker.directory.record_move(key, successor);
            return Ok(None);
        }
        found.stale |= answer.stale;
        found.value = held.message;
        if found.value.is_some() || held.is_first {
            break;
        }
    }
    Ok(Some(found))
}

/// `PUT /v1/topics/{topic}/keys/{key}`.
async fn put(
    broker: &Arc<Broker>,
    path: KeyPath,
    query: KeyQuery,
    mut new: SendRequest,
) -> Result<ApiResponse<SendReceipt>, Problem> {
    if !new.keys.is_empty() && new.keys.join(" ") != path.key {
        return Err(Problem::malformed("keys: differs from the key in the path; omit it").refused());
    }
    if query.queue.zip(new.queue).is_some_and(|(one, other)| one != other) {
        return Err(Problem::malformed("queue: differs from the queue in the query; omit one").refused());
    }
    let queue = queue_of(broker, &path, query.queue.or(new.queue)).await;
    new.queue = Some(queue.map_err(Problem::refused)?);
    messages::send_with_keys(broker, &path.topic, new, &path.key).await
}

/// `DELETE /v1/topics/{topic}/keys/{key}`.
async fn delete(broker: &Arc<Broker>, path: KeyPath, query: KeyQuery) -> Result<ApiResponse<SendReceipt>, Problem> {
    // A consumer that filters by tag must get the delete of a value that it got.
    let tag = match get(broker, path.clone(), query).await {
        Ok(latest) => latest.value.tag.filter(|tag| !tag.trim().is_empty()),
        Err(problem) if problem.status() == StatusCode::NOT_FOUND => None,
        Err(problem) => return Err(problem.refused()),
    };
    let tombstone = SendRequest {
        tag,
        body: Some(TOMBSTONE_BODY.to_owned()),
        properties: BTreeMap::from([(TOMBSTONE.to_owned(), "true".to_owned())]),
        ..SendRequest::default()
    };
    put(broker, path, query, tombstone).await
}
