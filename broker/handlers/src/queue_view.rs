//! Handles QUERY_CONSUME_QUEUE at the ingress node.

use std::sync::Arc;

use flotilla_api::remoting::bodies::QueueEntries;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::query::QueryQueueHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::envelopes::body_of;
use flotilla_cluster::context::{Broker, Origin, RoutingKey, topic_changes};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::offset::{offset_request, queue_number};

use super::offset;

/// Fetches the entries from the segment's owner and adds the bounds of the whole queue.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = QueryQueueHeader::decode(&request.fields)?;
    let queue = queue_number(header.queue);
    if topic_changes::confirmed_owner(broker, RoutingKey::Queue(header.topic, queue))
        .await
        .is_none()
    {
        let remark = format!("{}-{} is not exist", header.queue, header.topic);
        return Err(Failure::with_code(response::SYSTEM_ERROR, remark));
    }
    let min = offset::min_offset(broker, header.topic, queue).await?;
    let max = max_offset(broker, header.topic, queue, origin).await?;
    let index = header.index.max(min);
    let mut query = request.clone();
    query.fields.set("index", index);
    let owned = RoutingKey::Segment(header.topic, queue, index);
    let mut entries = match index < max {
        true => {
            let found = forward::to_owner(broker, owned, &query, origin, Idempotency::Idempotent).await?;
            QueueEntries::from_bytes(&body_of(found)?)?
        }
        false => QueueEntries::default(),
    };
    entries.max_queue_index = max;
    entries.min_queue_index = min;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(entries.to_bytes()))
}

async fn max_offset(broker: &Arc<Broker>, topic: &str, queue: u32, origin: &Origin) -> Result<i64, Failure> {
    let query = offset_request(codes::GET_MAX_OFFSET, topic, queue);
    let response = offset::route(broker, &query, origin).await?;
    Ok(response.fields.i64("offset").unwrap_or_default())
}
