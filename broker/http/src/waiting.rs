//! Lists waiting messages, which are delayed messages and half messages, and resolves the transactions of the latter.

use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_api::http::{Items, Message, WaitingMessage, WaitingQuery};
use flotilla_api::message_id;
use flotilla_api::positions::Position;
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
pub use flotilla_leader_requests::leader::undecided::Decision;

use super::execute::{read_all, write};
use super::leader_handlers::requests::{reads, writes};
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::{messages, topics};

/// Maximum number of messages returned.
pub const LISTED_MAX: usize = 256;

/// Returns a topic's waiting messages from all Raft groups, oldest first; with `undecided`, only half messages.
pub async fn list(
    broker: &Arc<Broker>,
    topic: &str,
    query: WaitingQuery,
) -> Result<ReadResult<Items<WaitingMessage>>, Problem> {
    topics::find(&broker.directory, topic)?;
    let max = query.max.unwrap_or(LISTED_MAX).clamp(1, LISTED_MAX);
    let part = reads::Waiting {
        topic: topic.to_owned(),
        undecided: query.undecided,
        // One more shows whether the list is complete.
        max: max + 1,
    };
    // Query all Raft groups: a message waits in the group that accepted it, even if its queue has moved since.
    let groups: Vec<u16> = broker.directory.group_numbers();
    Ok(read_all(broker, &groups, &part).await.map(|found| {
        let mut messages: Vec<WaitingMessage> = found.into_iter().flatten().collect();
        messages.sort_by_key(|message| message.born_at);
        let truncated = messages.len() > max;
        messages.truncate(max);
        Items {
            truncated,
            ..Items::all(messages)
        }
    }))
}

/// Returns the message of a topic that has this message id or unique key, as it was sent.
pub async fn half_message(broker: &Arc<Broker>, topic: &str, id: &str) -> Result<Message, Problem> {
    let allowed = broker
        .directory
        .require(Feature::FailingConsumers, "resolving transactions");
    allowed.map_err(Problem::conflict)?;
    topics::find(&broker.directory, topic)?;
    let mut message = messages::by_id(broker, id, Some(topic)).await?;
    if message.value.offset >= 0 && message.value.message_id != id {
        // A producer's retry may have delivered another message with the same unique key.
        message = messages::waiting_with_key(broker, topic, id).await?.unwrap_or(message);
    }
    match message.value {
        message if message.topic != topic => Err(Problem::not_found(format!("no message {id}"))),
        message if message.offset >= 0 => Err(not_undecided(id)),
        message => Ok(message),
    }
}

/// `POST /v1/topics/{topic}/waiting/{id}/…`: resumes the checks of a transaction, commits it or rolls it back.
pub async fn decide(
    broker: &Arc<Broker>,
    topic: &str,
    id: &str,
    decision: Decision,
) -> Result<ApiResponse<()>, Problem> {
    let half = half_message(broker, topic, id).await.map_err(Problem::refused)?;
    let position = message_id::decode(&half.message_id).and_then(|(_, position)| Position::from_i64(position));
    let position = position.ok_or_else(|| not_undecided(id))?;
    let part = writes::DecideTransaction {
        topic: topic.to_owned(),
        position: position.as_i64(),
        decision,
    };
    let decided = write(broker, position.group(), part).await?;
    match decided.body {
        true => Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), decided.epoch)),
        false => Err(not_undecided(id)),
    }
}

fn not_undecided(id: &str) -> Problem {
    Problem::conflict(format!(
        "message {id} has no undecided transaction: it was committed or rolled back, or never had one"
    ))
}
