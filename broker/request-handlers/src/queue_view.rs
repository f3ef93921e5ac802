//! Handles QUERY_CONSUME_QUEUE at the ingress node.

use std::sync::Arc;

use flotilla_api::remoting::bodies::QueueEntries;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::query::QueryQueueHeader;
use flotilla_cluster_view::envelopes::body_of;
use flotilla_cluster_view::{Broker, Origin, RoutingKey, topic_changes};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::requests::offsets::QueueBound;
use flotilla_leader_requests::requests::queue_number;
use flotilla_leader_requests::{forward, queue_offsets};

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
        return Err(Failure::refused(remark));
    }
    let min = queue_offsets::bound(broker, header.topic, queue, QueueBound::First).await?;
    let max = queue_offsets::bound(broker, header.topic, queue, QueueBound::End).await?;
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
