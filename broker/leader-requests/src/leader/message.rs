//! Looks up messages in a Raft group by position, key and tag.

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_api::positions::Position;
use flotilla_api::{message as wire, properties};
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_replica::{Replica, entry_reader};
use flotilla_state::Append;
use flotilla_store::machine::{FoundByKey, LocatedMessage};

use super::waiting_message::Found;
use super::{tag_query, waiting_message};
use crate::requests::admin::{FoundMessages, KeyQuery};
use crate::requests::stored_message::ViewMessage;

pub fn not_found(position: i64) -> Failure {
    let remark = format!("can not find message by the offset, {position}");
    Failure::refused(remark)
}

/// Reads the message at a position from a replica.
pub async fn view_by_id(replica: &Replica, request: &ViewMessage) -> Result<Bytes, Failure> {
    let number = request.position;
    let not_found = || not_found(number);
    let position = Position::from_i64(number).filter(|position| position.group() == replica.number);
    let position = position.ok_or_else(not_found)?;
    let found = match request.or_waiting {
        true => find(replica, position).await?,
        false => locate(replica, position).await?.map(Found::Delivered),
    };
    let located = match found.ok_or_else(not_found)? {
        Found::Delivered(located) => located,
        Found::Sent(sent) => return Ok(sent.freeze()),
    };
    let mut body = BytesMut::new();
    let copied = EntryReader::new(replica)
        .copy(&located, PULL_BYTES_MAX, &mut body)
        .await;
    match copied.map_err(|error| Failure::storage(&error))? {
        CopyOutcome::Appended => Ok(body.freeze()),
        CopyOutcome::BufferFull | CopyOutcome::Removed => Err(not_found()),
    }
}

/// Finds the message at `position`, in a queue or waiting.
pub async fn find(replica: &Replica, position: Position) -> Result<Option<Found>, Failure> {
    match locate(replica, position).await? {
        Some(located) => Ok(Some(Found::Delivered(located))),
        None => Box::pin(waiting_message::at(replica, position)).await,
    }
}

/// Finds the message of a queue at `position`.
pub async fn locate(replica: &Replica, position: Position) -> Result<Option<LocatedMessage>, Failure> {
    if replica
        .state
        .applied()
        .is_none_or(|applied| applied.index < position.log_index())
    {
        return Ok(None);
    }
    let frame = EntryReader::new(replica)
        .frame(position.log_index(), position.slot())
        .await;
    let frame = frame.map_err(|error| Failure::storage(&error))?;
    if let Some(append) = frame.as_deref().and_then(entry_reader::append)
        && let Some(located) = bisect(replica, &append, position).await?
    {
        return Ok(Some(located));
    }
    // A message that apply rejected is in the log, but in no queue.
    let cold = Box::pin(replica.locate_cold(position.log_index(), position.slot())).await;
    cold.map_err(|error| Failure::storage(&error))
}

/// Finds the message of `append` by binary search, in the part of its queue where positions and offsets have the same
/// order.
async fn bisect(replica: &Replica, append: &Append<'_>, position: Position) -> Result<Option<LocatedMessage>, Failure> {
    let wanted = (position.log_index(), position.slot());
    let segments = replica.state.segments_of(append.topic).into_iter();
    for (_, segment) in segments.filter(|(queue, _)| *queue == append.queue) {
        let mut low = replica
            .state
            .in_log_order_from(append.topic, append.queue, segment.generation);
        let mut high = segment.max_offset;
        while low < high {
            let middle = low + (high - low) / 2;
            let found = replica.locate(append.topic, append.queue, middle, 1).await;
            let found = found.map_err(|error| Failure::storage(&error))?;
            let Some(located) = found.into_iter().next() else {
                // The segment ends with a gap.
                high = middle;
                continue;
            };
            match (located.log_index, located.slot).cmp(&wanted) {
                std::cmp::Ordering::Less => low = located.queue_offset + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(Some(located)),
            }
        }
    }
    Ok(None)
}

/// Serves QUERY_MESSAGE: the messages of a topic with a key or a tag. The body is empty if there are none.
pub async fn query(broker: &Broker, replica: &Replica, query: &KeyQuery<'_>) -> Result<FoundMessages, Failure> {
    let stored = query.stored.clone();
    let respond = |body: BytesMut, is_partial| FoundMessages {
        body: body.freeze(),
        is_partial,
    };
    replica.group.read_index().await?;
    if query.by_tag {
        let _reading = broker.clients.response_budget.begin_read(None, || false).await?;
        let found = tag_query::find(replica, query.topic, query.key, stored, query.messages_max).await;
        let body = found.map_err(|error| Failure::storage(&error))?;
        return Ok(respond(body, replica.state.tiered_topic_id(query.topic).is_some()));
    }
    let search = Box::pin(replica.find_by_key(query.topic, query.key, stored, query.messages_max, false)).await;
    let search = search.map_err(|error| Failure::storage(&error))?;
    let _reading = broker.clients.response_budget.begin_read(None, || false).await?;
    let mut body = BytesMut::new();
    for FoundByKey { located, .. } in search.found {
        let start = body.len();
        let copied = EntryReader::new(replica).copy(&located, usize::MAX, &mut body).await;
        if copied.map_err(|error| Failure::storage(&error))? != CopyOutcome::Appended {
            continue;
        }
        // The index stores only hashes, so compare the actual key.
        let has_key = wire::peek_properties(&body[start..])
            .is_ok_and(|properties| properties::keys(properties).any(|has| has == query.key));
        if !has_key || body.len() > PULL_BYTES_MAX && start > 0 {
            body.truncate(start);
        }
    }
    Ok(respond(body, search.is_partial))
}
