//! Lists the waiting messages of one Raft group.

use axum::http::StatusCode;
use flotilla_api::http::{WaitingCount, WaitingMessage, WaitsFor};
use flotilla_api::positions::Position;
use flotilla_api::{message as wire, message_id, properties};
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_state::waiting::{WaitKind, WaitingId};
use flotilla_store::machine;

use crate::problem::Problem;

/// Returns up to `max` waiting messages of a topic; with `undecided`, only undecided half messages.
pub async fn in_group(
    replica: &Replica,
    topic: &str,
    undecided: bool,
    max: usize,
) -> Result<Vec<WaitingMessage>, Problem> {
    let wanted = |what: WaitKind| !undecided || what.is_undecided();
    let waiting = replica.state.waiting_for(topic, max, wanted);
    let mut reader = EntryReader::new(replica);
    let mut messages = Vec::with_capacity(waiting.len());
    for waiting in &waiting {
        messages.extend(read_message(replica, &mut reader, waiting).await?);
    }
    Ok(messages)
}

/// Counts the waiting messages of a Raft group.
pub fn count(replica: &Replica) -> WaitingCount {
    let (messages, undecided) = replica.state.waiting_count();
    WaitingCount {
        messages: messages as u64,
        undecided: undecided as u64,
    }
}

async fn read_message(
    replica: &Replica,
    reader: &mut EntryReader<'_>,
    waiting: &machine::WaitingMessage,
) -> Result<Option<WaitingMessage>, Problem> {
    let id: WaitingId = waiting.message.place;
    let frame = reader.frame(id.log_index(), id.slot()).await;
    let frame = frame.map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    // The message has since been delivered and trimmed from the log.
    let Some(message) = frame.as_deref().and_then(entry_reader::message) else {
        return Ok(None);
    };
    let message =
        wire::view(message).map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let position = Position::new(replica.number, id.log_index(), id.slot());
    let property = |name| properties::get(message.properties, name);
    let text = |name| property(name).map(str::to_owned);
    let keys = property(properties::KEYS).unwrap_or_default();
    let keys = keys.split(' ').filter(|key| !key.is_empty());
    Ok(position.map(|position| WaitingMessage {
        message_id: message_id::encode(message.store_host, position.as_i64()),
        unique_key: text(properties::UNIQUE_KEY),
        topic: message.topic.to_owned(),
        queue: message.queue,
        group: replica.name.clone(),
        waits_for: match waiting.message.what {
            WaitKind::Time => WaitsFor::Time,
            WaitKind::Half => WaitsFor::Producer,
            WaitKind::Committed => WaitsFor::Delivery,
            WaitKind::Parked => WaitsFor::Nobody,
        },
        due_at: waiting.message.due_ms,
        checks: waiting.message.checks.into(),
        producer_group: text(properties::PRODUCER_GROUP),
        tag: text(properties::TAGS),
        keys: keys.map(str::to_owned).collect(),
        born_at: message.born_timestamp,
        body_bytes: message.body.len(),
    }))
}
