//! Finds the queue offset at which a consumer group starts to pop.

use std::sync::Arc;

use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;

use super::pop_request::{PopRequest, start_request};
use super::snapshot::QueueSnapshot;
use crate::leader::offset;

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
            let request = offset::offset_request(codes::GET_MIN_OFFSET, &pop_request.topic, queue);
            let response = (broker.as_client.request)(broker, request).await?;
            (offset_of(&response)?, response.fields.contains(offset::TIERED_FIELD))
        }
    };
    let is_young = offset::is_young(replica, &pop_request.topic, queue, first, is_tiered);
    match pop_request.subscribed_ms {
        _ if pop_request.from_first => Ok(first),
        Some(_) if is_young => Ok(first),
        Some(subscribed_ms) => {
            let search = offset::offset_request(codes::SEARCH_OFFSET_BY_TIMESTAMP, &pop_request.topic, queue);
            let found = (broker.as_client.request)(broker, search.with_field("timestamp", subscribed_ms)).await?;
            Ok(offset_of(&found)?.min(view.end))
        }
        None if is_young => {
            if view.end > 0 {
                start_other_queues(broker, pop_request);
            }
            Ok(first)
        }
        None => Ok(view.end),
    }
}

/// A first pop that finds messages does not reach the remaining queues, which must start now as well.
fn start_other_queues(broker: &Arc<Broker>, pop_request: &PopRequest) {
    let request = start_request(&pop_request.group, &pop_request.topic, broker.clock.now_ms());
    let broker = Arc::clone(broker);
    tokio::spawn(async move { (broker.as_client.request)(&broker, request).await });
}

fn offset_of(response: &RemotingCommand) -> Result<i64, Failure> {
    let offset = response.fields.i64("offset");
    offset.ok_or_else(|| Failure::Unknown("the response has no offset".to_owned()))
}
