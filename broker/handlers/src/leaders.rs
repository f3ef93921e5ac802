//! Forwards idempotent requests that name no queue to a leader.

use std::sync::Arc;

use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};

/// Forwards an idempotent request to the leader of a Raft group.
pub fn to_group(
    broker: &Arc<Broker>,
    raft_group: u16,
    request: &RemotingCommand,
    origin: &Origin,
) -> impl Future<Output = Result<RemotingCommand, Failure>> + Send {
    let key = RoutingKey::Group(raft_group);
    forward::to_owner(broker, key, request, origin, Idempotency::Idempotent)
}

/// Forwards an idempotent request to the coordinator of a consumer group.
pub fn to_coordinator(
    broker: &Arc<Broker>,
    consumer_group: &str,
    request: &RemotingCommand,
    origin: &Origin,
) -> impl Future<Output = Result<RemotingCommand, Failure>> + Send {
    let key = RoutingKey::Members(consumer_group);
    forward::to_owner(broker, key, request, origin, Idempotency::Idempotent)
}
