//! Forwards GET_CONSUMER_LIST_BY_GROUP to the consumer group's coordinator.

use std::sync::Arc;

use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ConsumerGroupHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};

/// Forwards the request to the consumer group's coordinator.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = ConsumerGroupHeader::decode(&request.fields)?.consumer_group;
    forward::to_owner(
        broker,
        RoutingKey::Members(group),
        request,
        origin,
        Idempotency::Idempotent,
    )
    .await
}
