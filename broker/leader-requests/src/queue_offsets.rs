//! Finds the bounds of a queue and consumer offsets from any node, wherever the queue's segments are.
//!
//! As in RocketMQ, an unknown topic or queue counts as empty. A queue that has moved is queried segment by segment.

use std::sync::Arc;

use flotilla_cluster_view::{Broker, Origin, RoutingKey, topic_changes};
use flotilla_controller::metadata::Segment;
use flotilla_errors::Failure;
use futures_util::future::BoxFuture;

use crate::forward::{self, Idempotency};
use crate::requests::offsets::{BoundQuery, FoundBound, OffsetQuery, QueueBound};

/// Returns the value of [`find`].
pub async fn bound(broker: &Arc<Broker>, topic: &str, queue: u32, bound: QueueBound) -> Result<i64, Failure> {
    Ok(find(broker, BoundQuery::new(topic, queue, bound)).await?.value)
}

/// Finds a bound of the whole queue.
pub fn find<'a>(broker: &'a Arc<Broker>, query: BoundQuery<'a>) -> BoxFuture<'a, Result<FoundBound, Failure>> {
    Box::pin(async move {
        if is_missing(broker, RoutingKey::Queue(query.topic, query.queue)).await? {
            return Ok(FoundBound::at(if query.bound == QueueBound::FirstStoreTime {
                -1
            } else {
                0
            }));
        }
        loop {
            let segments = broker.directory.segments(query.topic, query.queue);
            let found = query_segments(broker, &segments, query).await?;
            // An owner may have reported that the queue has a newer segment.
            if broker.directory.segments(query.topic, query.queue).len() <= segments.len() {
                return Ok(found);
            }
        }
    })
}

/// Returns whether a queue certainly does not exist. A consumer that was told of no offset, or of an empty queue, by a node with
/// outdated metadata would skip or repeat messages.
pub async fn is_missing(broker: &Arc<Broker>, queue: RoutingKey<'_>) -> Result<bool, Failure> {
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
    segments: &[Segment],
    query: BoundQuery<'_>,
) -> Result<FoundBound, Failure> {
    let sealed: Vec<&Segment> = segments.iter().filter(|segment| segment.end.is_some()).collect();
    match query.bound {
        QueueBound::End | QueueBound::EndAfterGrowth(_) => {}
        // The last message at or before the time is in the newest segment that starts early enough.
        QueueBound::LastUntil(_) => {
            let newest = query_segment(broker, None, query).await?;
            if newest.value > 0 {
                return Ok(newest);
            }
            for segment in sealed.into_iter().rev() {
                let found = query_segment(broker, Some(segment), query).await?;
                if found.value > 0 {
                    return Ok(found);
                }
            }
            return Ok(newest);
        }
        QueueBound::First | QueueBound::FirstSince(_) | QueueBound::FirstStoreTime => {
            for segment in sealed {
                let found = query_segment(broker, Some(segment), query).await?;
                let is_there = match query.bound {
                    QueueBound::FirstStoreTime => found.value != -1,
                    _ => Some(found.value) < segment.end,
                };
                if is_there {
                    return Ok(found);
                }
            }
        }
    }
    query_segment(broker, None, query).await
}

/// Queries a sealed segment, or else the open one.
async fn query_segment(
    broker: &Arc<Broker>,
    sealed: Option<&Segment>,
    query: BoundQuery<'_>,
) -> Result<FoundBound, Failure> {
    let open = RoutingKey::Queue(query.topic, query.queue);
    let owner = sealed.map_or(open, |segment| RoutingKey::Group(segment.group));
    let query = BoundQuery {
        segment: sealed.map(|segment| segment.generation),
        ..query
    };
    forward::to_owner(broker, owner, &query, &Origin::local(broker), Idempotency::Idempotent).await
}

/// Returns a consumer offset, if there is one.
pub fn consumer_offset<'a>(
    broker: &'a Arc<Broker>,
    query: OffsetQuery<'a>,
) -> BoxFuture<'a, Result<Option<i64>, Failure>> {
    Box::pin(async move {
        let (key, origin) = (query.key, Origin::local(broker));
        if is_missing(broker, key.owner()).await? {
            return Ok(None);
        }
        let stored = forward::to_owner(broker, key.owner(), &query, &origin, Idempotency::Idempotent).await?;
        // The owner knows only its own segment. The first segment determines whether the queue still starts at offset 0.
        let starts_at_zero = stored.is_none()
            && query.may_start_at_zero
            && broker.directory.segments(key.topic, key.queue).len() > 1
            && bound(broker, key.topic, key.queue, QueueBound::First).await? == 0;
        Ok(stored.or(starts_at_zero.then_some(0)))
    })
}
