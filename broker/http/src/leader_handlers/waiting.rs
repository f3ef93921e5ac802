//! Lists the waiting messages of one Raft group.

use axum::http::StatusCode;
use flotilla_api::http::{WaitingCount, WaitingMessage, WaitsFor};
use flotilla_api::positions::Position;
use flotilla_api::{message as wire, message_id, properties};
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_state::waiting::paged::PagedKey;
use flotilla_state::waiting::{WaitKind, WaitingId, WaitingRecord};
use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use super::messages::keys_of;
use crate::problem::Problem;

/// Returns up to `max` waiting messages of a topic; with `undecided`, only undecided half messages.
pub async fn in_group(
    replica: &Replica,
    topic: &str,
    undecided: bool,
    max: usize,
) -> Result<Vec<WaitingMessage>, Problem> {
    let wanted = move |what: WaitKind| !undecided || what.is_undecided();
    let mut reader = EntryReader::new(replica);
    let (mut messages, mut ids) = (Vec::new(), BTreeSet::new());
    let group = (replica.number, replica.name.clone());
    let name = topic.to_owned();
    let in_memory = replica.read_state(move |state| Ok(state.waiting_for(&name, max, wanted)));
    for waiting in in_memory.await.map_err(internal)? {
        let place = waiting.message.place;
        let frame = reader.frame(place.log_index(), place.slot()).await.map_err(internal)?;
        // Without a frame, the message has since been delivered and trimmed from the log.
        if let Some(stored) = frame.as_deref().and_then(entry_reader::message) {
            let WaitingRecord {
                what, due_ms, checks, ..
            } = waiting.message;
            messages.extend(describe(&group, waiting.id, (what, due_ms, checks), stored).map_err(internal)?);
            ids.insert(waiting.id);
        }
    }
    if undecided {
        return Ok(messages);
    }
    let topic = topic.to_owned();
    let with_paged = replica.read_state(move |state| {
        let mut described = Vec::new();
        for queue in state.paged_queues(&topic) {
            if messages.len() + described.len() >= max {
                break;
            }
            state.scan_paged(PagedKey::first(queue, i64::MIN).onwards(), |paged, _| {
                let PagedKey { id, due_ms, .. } = paged.key;
                if !ids.contains(&id) {
                    described.extend(describe(&group, id, (paged.kind, due_ms, 0), paged.message).transpose());
                }
                match messages.len() + described.len() < max {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
        }
        messages.into_iter().map(Ok).chain(described).collect()
    });
    with_paged.await.map_err(internal)
}

fn internal(error: io::Error) -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// Counts the waiting messages of a Raft group.
pub fn count(replica: &Replica) -> WaitingCount {
    let (messages, undecided) = replica.state.waiting_count();
    WaitingCount {
        messages: messages as u64,
        undecided: undecided as u64,
    }
}

/// Describes the message `stored`, which was first written to the position `place` of the Raft group with this number and name.
fn describe(
    (number, name): &(u16, String),
    place: WaitingId,
    (what, due_ms, checks): (WaitKind, i64, u8),
    stored: &[u8],
) -> io::Result<Option<WaitingMessage>> {
    let message = wire::view(stored).map_err(io::Error::other)?;
    let position = Position::new(*number, place.log_index(), place.slot());
    let text = |name| properties::get(message.properties, name).map(str::to_owned);
    Ok(position.map(|position| WaitingMessage {
        message_id: message_id::encode(message.store_host, position.as_i64()),
        unique_key: text(properties::UNIQUE_KEY),
        topic: message.topic.to_owned(),
        queue: message.queue,
        group: name.clone(),
        waits_for: match what {
            WaitKind::Time => WaitsFor::Time,
            WaitKind::Half => WaitsFor::Producer,
            WaitKind::Committed => WaitsFor::Delivery,
            WaitKind::Parked => WaitsFor::Nobody,
        },
        due_at: due_ms,
        checks: checks.into(),
        producer_group: text(properties::PRODUCER_GROUP),
        tag: text(properties::TAGS),
        keys: keys_of(message.properties),
        born_at: message.born_timestamp,
        body_bytes: message.body.len(),
    }))
}
