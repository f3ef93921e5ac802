//! Resets the offsets of a consumer group in a topic: `POST /v1/consumer-groups/{group}/reset`.

use std::sync::Arc;

use flotilla_api::http::{Items, OffsetReset, ResetOffset};
use flotilla_api::remoting::headers::consumer::ResetOffsetHeader;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_request_handlers::reset_offset;

use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::ApiResponse;

/// Resets the offsets and returns the new ones.
pub async fn reset(
    broker: &Arc<Broker>,
    consumer_group: &str,
    request: OffsetReset,
) -> Result<ApiResponse<Items<ResetOffset>>, Problem> {
    let header = header(consumer_group, &request)?;
    let offsets = reset_offset::execute(broker, &header, &Origin::local(broker)).await;
    let offsets = to_api_offsets(&request.topic, offsets.map_err(problem)?);
    Ok(ApiResponse::ok(Items::all(offsets), epoch(broker)))
}

/// Returns the offsets that [`reset`] would set. Changes nothing.
pub async fn preview(
    broker: &Arc<Broker>,
    consumer_group: &str,
    request: &OffsetReset,
) -> Result<Vec<ResetOffset>, Problem> {
    let header = header(consumer_group, request)?;
    let offsets = reset_offset::targets(broker, &header, &Origin::local(broker)).await;
    Ok(to_api_offsets(&request.topic, offsets.map_err(problem)?))
}

fn header<'a>(consumer_group: &'a str, request: &'a OffsetReset) -> Result<ResetOffsetHeader<'a>, Problem> {
    let malformed = |detail: &str| Problem::malformed(detail).refused();
    let (offset, timestamp) = match (request.offset, request.timestamp) {
        (Some(offset), None) if offset >= 0 && request.queue.is_some() => (Some(offset), 0),
        (Some(_), None) => return Err(malformed("offset: requires a queue and must not be negative")),
        (None, Some(timestamp)) if timestamp >= -1 => (None, timestamp),
        (None, Some(_)) => {
            return Err(malformed(
                "timestamp: must be milliseconds since 1970, or -1 for the end",
            ));
        }
        _ => return Err(malformed("specify either offset or timestamp")),
    };
    let queue = request.queue.map(i32::try_from).transpose();
    Ok(ResetOffsetHeader {
        topic: &request.topic,
        consumer_group,
        timestamp,
        force: true,
        queue: queue.map_err(|_| malformed("queue: out of range"))?,
        offset,
    })
}

fn to_api_offsets(topic: &str, offsets: Vec<(u32, i64)>) -> Vec<ResetOffset> {
    let offsets = offsets.into_iter().map(|(queue, offset)| ResetOffset {
        topic: topic.to_owned(),
        queue,
        offset,
    });
    offsets.collect()
}

fn problem(failure: Failure) -> Problem {
    match failure.kind() {
        // The code of a wrong offset.
        ErrorKind::Rejected => Problem::malformed(failure.to_string()).refused(),
        // These are found before any queue is reset.
        ErrorKind::NoTopic | ErrorKind::NoConsumerGroup | ErrorKind::ConsumerOffline | ErrorKind::InvalidArgument => {
            Problem::of_write(&failure)
        }
        _ => failure.into(),
    }
}
