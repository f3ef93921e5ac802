//! Forwards idempotent requests that name no queue to a leader.

use std::sync::Arc;

use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency, LeaderRequest};
use futures_util::future::BoxFuture;

/// Forwards an idempotent request to the leader of a Raft group.
pub fn to_group<'a, R: LeaderRequest>(
    broker: &'a Arc<Broker>,
    raft_group: u16,
    request: &'a R,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<R::Response, Failure>> {
    let key = RoutingKey::Group(raft_group);
    forward::to_owner(broker, key, request, origin, Idempotency::Idempotent)
}

/// Forwards an idempotent request to the coordinator of a consumer group.
pub fn to_coordinator<'a, R: LeaderRequest>(
    broker: &'a Arc<Broker>,
    consumer_group: &'a str,
    request: &'a R,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<R::Response, Failure>> {
    let key = RoutingKey::Members(consumer_group);
    forward::to_owner(broker, key, request, origin, Idempotency::Idempotent)
}
