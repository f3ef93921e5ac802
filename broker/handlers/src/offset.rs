//! Handles queries for the bounds of a queue, by offset and by time, at the ingress node.
//!
//! As in RocketMQ, an unknown topic or queue counts as empty. A queue that has moved is queried segment by segment.

use std::sync::Arc;

use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{QueueHeader, SearchOffsetHeader};
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin, RoutingKey, topic_changes};
use flotilla_controller::metadata::Segment;
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::offset::{
    SEGMENT_FIELD, offset_request, offset_response, queue_number, timestamp_response,
};

use crate::leaders;

/// Routes an offset query to the queue's owner, or to the owners of the relevant segments. A missing queue counts as
/// empty.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = QueueHeader::decode(&request.fields)?;
    let queue = queue_number(header.queue);
    let owned = RoutingKey::Queue(header.topic, queue);
    if is_missing(broker, owned).await? {
        return Ok(match request.code {
            codes::GET_EARLIEST_MSG_STORETIME => timestamp_response(request, -1),
            _ => offset_response(request, 0),
        });
    }
    loop {
        let segments = broker.directory.segments(header.topic, queue);
        let found = query_segments(broker, owned, &segments, request, origin).await?;
        // An owner may have reported that the queue has a newer segment.
        if broker.directory.segments(header.topic, queue).len() <= segments.len() {
            return Ok(found);
        }
    }
}

/// Returns whether a queue certainly does not exist. A consumer that was told of no offset, or of an empty queue, by a node with
/// outdated metadata would skip or repeat messages.
pub(crate) async fn is_missing(broker: &Arc<Broker>, queue: RoutingKey<'_>) -> Result<bool, Failure> {
    let is_unknown = || broker.directory.owner(queue).is_none();
    if is_unknown() && !topic_changes::catch_up(broker).await && is_unknown() {
        let reason = "this node does not know the queue and cannot reach the controllers; retry, or use another node";
        return Err(Failure::Unavailable(reason.to_owned()));
    }
    Ok(is_unknown())
}

/// Queries the relevant segments one after another.
async fn query_segments(
    broker: &Arc<Broker>,
    owned: RoutingKey<'_>,
    segments: &[Segment],
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let sealed: Vec<Segment> = segments
        .iter()
        .filter(|segment| segment.end.is_some())
        .copied()
        .collect();
    let open = || forward::to_owner(broker, owned, request, origin, Idempotency::Idempotent);
    if sealed.is_empty() || request.code == codes::GET_MAX_OFFSET {
        return open().await;
    }
    if request.code == codes::SEARCH_OFFSET_BY_TIMESTAMP && SearchOffsetHeader::decode(&request.fields)?.is_upper() {
        // The last message at or before the timestamp is in the newest segment that starts early enough.
        let newest = open().await?;
        if parse_offset(&newest) > Some(0) {
            return Ok(newest);
        }
        for segment in sealed.iter().rev() {
            let found = query_segment(broker, *segment, request, origin).await?;
            if parse_offset(&found) > Some(0) {
                return Ok(found);
            }
        }
        return Ok(newest);
    }
    for segment in sealed {
        let found = query_segment(broker, segment, request, origin).await?;
        let is_there = match request.code {
            codes::GET_EARLIEST_MSG_STORETIME => found.fields.get("timestamp") != Some("-1"),
            _ => parse_offset(&found) < segment.end,
        };
        if is_there {
            return Ok(found);
        }
    }
    open().await
}

/// Returns the first readable queue offset, across all segments.
pub async fn min_offset(broker: &Arc<Broker>, topic: &str, queue: u32) -> Result<i64, Failure> {
    let request = offset_request(codes::GET_MIN_OFFSET, topic, queue);
    let found = route(broker, &request, &Origin::local(broker)).await?;
    parse_offset(&found).ok_or_else(|| Failure::Unknown("the response has no offset".to_owned()))
}

/// Returns the queue offset of the first message stored at or after a time, or the end of the queue if there is none.
pub async fn at_time(broker: &Arc<Broker>, topic: &str, queue: u32, ms: i64) -> Result<i64, Failure> {
    let mut request = offset_request(codes::SEARCH_OFFSET_BY_TIMESTAMP, topic, queue);
    request.fields.set("timestamp", ms);
    let found = route(broker, &request, &Origin::local(broker)).await?;
    parse_offset(&found).ok_or_else(|| Failure::Unknown("the response has no offset".to_owned()))
}

/// Returns the store time of the first readable message across all segments, or -1 if there is none.
pub async fn first_store_time(broker: &Arc<Broker>, topic: &str, queue: u32) -> Result<i64, Failure> {
    let request = offset_request(codes::GET_EARLIEST_MSG_STORETIME, topic, queue);
    let found = route(broker, &request, &Origin::local(broker)).await?;
    Ok(found.fields.i64("timestamp").unwrap_or(-1))
}

async fn query_segment(
    broker: &Arc<Broker>,
    segment: Segment,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let mut request = request.clone();
    request.fields.set(SEGMENT_FIELD, i64::from(segment.generation));
    leaders::to_group(broker, segment.group, &request, origin).await
}

fn parse_offset(response: &RemotingCommand) -> Option<i64> {
    response.fields.get("offset")?.parse().ok()
}
