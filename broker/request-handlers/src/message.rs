//! Looks up messages by position (VIEW_MESSAGE_BY_ID) and by key or tag (QUERY_MESSAGE).

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_api::message as wire;
use flotilla_api::message::patch;
use flotilla_api::positions::Position;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::query::QueryMessageResponse;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::leader::message::{not_found, view_by_id};
use flotilla_leader_requests::remoting::admin::decode_key_query;
use flotilla_leader_requests::requests::stored_message::ViewMessage;

use super::aggregate;
use crate::{leaders, route};

/// Sets the store host of the messages to the address under which tools know all queues. A tool reports a message as
/// consumed only if the consumer offset is past it and the address of the queue's broker equals the store host.
/// The two differ for messages that were stored while another node had that role.
fn patch_store_host(broker: &Broker, messages: Bytes) -> Bytes {
    let Some(address) = route::queues_address(broker) else {
        return messages;
    };
    let mut patched = BytesMut::from(messages.as_ref());
    let is_patched =
        message_ranges(&messages).all(|(range, _)| patch::set_store_host(&mut patched[range], address).is_ok());
    if is_patched { patched.freeze() } else { messages }
}

/// Iterates over the messages in a body, with the byte range of each.
fn message_ranges(body: &[u8]) -> impl Iterator<Item = (Range<usize>, wire::MessageView<'_>)> {
    let mut end = 0;
    wire::records(body).map_while(Result::ok).map(move |message| {
        let start = end;
        end += message.size;
        (start..end, message)
    })
}

/// Reads the message from the local replica, or else from the leader: the local replica may apply a message shortly after the
/// leader has acknowledged it. The store host stays, because it is part of the id.
pub async fn view(broker: &Arc<Broker>, request: &ViewMessage, origin: &Origin) -> Result<Bytes, Failure> {
    let number = request.position;
    let position = Position::from_i64(number).filter(|position| {
        let group = position.group();
        broker.metadata.read(|metadata| metadata.groups.contains_key(&group))
    });
    let group = position.ok_or_else(|| not_found(number))?.group();
    if let Some(replica) = broker.replicas.get(group) {
        let _reading = broker
            .clients
            .response_budget
            .begin_read(origin.connection.as_deref(), || false)
            .await?;
        if let Ok(found) = view_by_id(&replica, request).await {
            return Ok(found);
        }
    }
    leaders::to_group(broker, group, request, origin).await
}

/// Handles QUERY_MESSAGE: the messages of a topic with a key or a tag, newest first. Tools concatenate the results of
/// all brokers.
pub async fn query(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let query = decode_key_query(request)?;
    let topic = broker
        .directory
        .topic(query.topic)
        .filter(|_| route::reports_totals(broker));
    let groups = topic.map_or_else(Vec::new, |topic| broker.directory.groups_of(&topic));
    let parts = aggregate::group_responses(broker, groups, &query, origin).await?;
    let found = newest_first(parts.iter().map(|part| part.body.as_ref()), query.messages_max);
    let is_partial = parts.iter().any(|part| part.is_partial);
    let (body, newest) = found.ok_or_else(|| {
        let remark = match is_partial {
            true => {
                "no message found, but not all tiered messages were searched; query by key, with a short time range"
            }
            false => "can not find message, maybe time range not correct",
        };
        Failure::new(ErrorKind::NotFound, remark)
    })?;
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    newest.encode(&mut response.fields);
    if is_partial {
        response = response.with_remark("not all tiered messages were searched");
    }
    Ok(response.with_body(patch_store_host(broker, body)))
}

/// Merges partial results into one body with the newest messages. Returns `None` if there are no messages.
fn newest_first<'a>(
    parts: impl Iterator<Item = &'a [u8]>,
    messages_max: usize,
) -> Option<(Bytes, QueryMessageResponse)> {
    let mut messages = Vec::new();
    for part in parts {
        let here = message_ranges(part).map(|(range, message)| {
            let newest_first = Reverse((message.store_timestamp, message.position));
            (newest_first, &part[range])
        });
        messages.extend(here);
    }
    messages.sort_unstable_by_key(|(range, _)| *range);
    messages.truncate(messages_max);
    let Reverse((index_last_update_timestamp, index_last_update_position)) = messages.first()?.0;
    let mut body = BytesMut::new();
    for (_, message) in messages {
        if !body.is_empty() && body.len() + message.len() > PULL_BYTES_MAX {
            break;
        }
        body.extend_from_slice(message);
    }
    let newest = QueryMessageResponse {
        index_last_update_timestamp,
        index_last_update_position,
    };
    Some((body.freeze(), newest))
}
