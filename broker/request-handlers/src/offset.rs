//! Finds the bounds of a queue or an LMQ for a client.

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::light_scope::is_lmq;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::{BoundQuery, FoundBound, QueueBound};

use crate::light::lmq;

/// Handles a query for a bound of a queue.
pub async fn find(broker: &Arc<Broker>, query: BoundQuery<'_>) -> Result<FoundBound, Failure> {
    match is_lmq(broker, query.topic) && query.bound != QueueBound::FirstStoreTime {
        true => Box::pin(lmq::bound(broker, query)).await.map(FoundBound::at),
        false => queue_offsets::find(broker, query).await,
    }
}
