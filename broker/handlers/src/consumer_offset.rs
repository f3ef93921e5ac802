//! Handles QUERY_CONSUMER_OFFSET and UPDATE_CONSUMER_OFFSET at the ingress node.

use std::sync::Arc;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{QueryConsumerOffsetHeader, QueueHeader, UpdateConsumerOffsetHeader};
use flotilla_base::error::{Failure, check_group};
use flotilla_cluster::clients::known_topics::ConsumerGroupQueue;
use flotilla_cluster::context::pulled_queues::QueueKey;
use flotilla_cluster::context::{Broker, Origin, RoutingKey, consumer_groups};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::consumer_offset::not_found;
use flotilla_service::leader::offset::{offset_response, queue_number};
use tokio::time::Instant;

use super::offset;

/// Forwards a query or an update to the queue's owner. Both requests name the queue in the same fields.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
    idempotency: Idempotency,
) -> Result<RemotingCommand, Failure> {
    let header = QueueHeader::decode(&request.fields)?;
    let owned = RoutingKey::Queue(header.topic, queue_number(header.queue));
    if offset::is_missing(broker, owned).await? {
        if idempotency == Idempotency::Idempotent {
            return Err(not_found());
        }
        if broker.directory.topic(header.topic).is_none() {
            return Err(Failure::no_topic(header.topic));
        }
        let remark = format!("queue {} of topic {} does not exist", header.queue, header.topic);
        return Err(Failure::invalid(remark));
    }
    if idempotency == Idempotency::NonIdempotent {
        let update = UpdateConsumerOffsetHeader::decode(&request.fields)?;
        check_group(update.consumer_group)?;
        if is_outdated(broker, &update, origin) {
            let response = RemotingCommand::response(request, response::SUCCESS);
            return Ok(response.with_remark("the offset belongs to a deleted topic of the same name"));
        }
        if let Some(connection) = &origin.connection {
            let queue = QueueKey::new(update.consumer_group, update.topic, queue_number(update.queue));
            broker.pulled_queues.renew(queue, connection.id, Instant::now());
        }
        consumer_groups::ensure_exists(broker, update.consumer_group, false).await;
    }
    if idempotency == Idempotency::Idempotent
        && let (Some(connection), Some(topic)) = (&origin.connection, broker.directory.topic(header.topic))
    {
        let query = QueryConsumerOffsetHeader::decode(&request.fields)?;
        let consumer_queue = ConsumerGroupQueue {
            group: query.consumer_group,
            topic: query.topic,
            queue: queue_number(query.queue),
        };
        connection.known_topics.record_start(consumer_queue, topic.id, None);
    }
    let response = forward::to_owner(broker, owned, request, origin, idempotency).await;
    let code = match &response {
        Ok(response) => response.code,
        Err(failure) => failure.code_and_remark().0,
    };
    if code != response::QUERY_NOT_FOUND || idempotency == Idempotency::NonIdempotent {
        return response;
    }
    // The owner knows only its own segment. The first segment determines whether the queue still starts at offset 0.
    let query = QueryConsumerOffsetHeader::decode(&request.fields)?;
    let queue = queue_number(header.queue);
    let moved = broker.directory.segments(header.topic, queue).len() > 1;
    if moved
        && query.set_zero_if_not_found != Some(false)
        && offset::min_offset(broker, header.topic, queue).await? == 0
    {
        return Ok(offset_response(request, 0));
    }
    response
}

/// Returns whether a consumer is committing an offset from a deleted topic of the same name.
fn is_outdated(broker: &Broker, update: &UpdateConsumerOffsetHeader<'_>, origin: &Origin) -> bool {
    let (Some(connection), Some(id)) = (
        &origin.connection,
        broker.directory.topic(update.topic).map(|topic| topic.id),
    ) else {
        return false;
    };
    let consumer_queue = ConsumerGroupQueue {
        group: update.consumer_group,
        topic: update.topic,
        queue: queue_number(update.queue),
    };
    let is_consumer = || {
        broker
            .clients
            .connections
            .client_subscription(connection, consumer_queue.group, consumer_queue.topic)
            .is_some()
    };
    connection
        .known_topics
        .is_outdated(consumer_queue, id, update.commit_offset)
        && is_consumer()
}
