//! Finds the queue offset at which a consumer group starts to pop.

use std::sync::Arc;

use super::read::of_earlier_segment;
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::Replica;

use super::snapshot::QueueSnapshot;
use crate::leader::offset;
use crate::queue_offsets;
use crate::requests::offsets::{BoundQuery, QueueBound};
use crate::requests::pop::PopRequest;
use crate::start_offsets::store_start_offsets;

/// Returns the start offset of a new consumer group. If nothing has been removed or tiered yet, that is the first
/// message, regardless of the client's setting, so that messages sent between the queue's creation and the first pop
/// are not lost. Otherwise it is the first message since the group subscribed or, if that time is unknown, the end.
///
/// The replica determines whether the open segment is the first, because this node's metadata may lack earlier
/// segments.
pub(super) async fn start_offset(
    broker: &Arc<Broker>,
    replica: &Replica,
    pop_request: &PopRequest,
    queue: u32,
    view: &QueueSnapshot,
) -> Result<i64, Failure> {
    let (first, is_tiered) = match view.start {
        0 => (view.min, offset::is_tiered(replica, &pop_request.topic, queue, 0)),
        _ => {
            let first =
                queue_offsets::find(broker, BoundQuery::new(&pop_request.topic, queue, QueueBound::First)).await?;
            (first.value, first.is_tiered)
        }
    };
    let is_young = offset::is_young(replica, &pop_request.topic, queue, first, is_tiered);
    match pop_request.subscribed_ms {
        _ if pop_request.from_first => Ok(first),
        Some(_) if is_young => Ok(first),
        Some(subscribed_ms) => {
            let found = queue_offsets::bound(broker, &pop_request.topic, queue, QueueBound::FirstSince(subscribed_ms));
            Ok(found.await.map_err(of_earlier_segment)?.min(view.end))
        }
        None if is_young => {
            if view.end > 0 {
                // A first pop that finds messages does not reach the remaining queues, which must start now as well.
                store_start_offsets(broker, &pop_request.group, &pop_request.topic, broker.clock.now_ms());
            }
            Ok(first)
        }
        None => Ok(view.end),
    }
}
