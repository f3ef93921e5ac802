//! Reports a Raft group's statistics for a topic.

use std::time::Instant;

use flotilla_api::remoting::bodies::{MessageQueue, TopicOffset};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::topic::TopicHeader;
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use serde::{Deserialize, Serialize};

use super::partial_response;

/// One Raft group's part of a topic's statistics.
#[derive(Debug, Serialize, Deserialize)]
pub struct StatsPart {
    pub put_tps: f64,
    pub offsets: Vec<(MessageQueue, TopicOffset)>,
}

/// Serves GET_TOPIC_STATS_INFO: the bounds of the queues that are open here, and the incoming message rate.
pub async fn stats(broker: &Broker, replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = TopicHeader::decode(&request.fields)?.topic;
    replica.group.read_index().await?;
    let rates = replica.load.rates_of(name, Instant::now()).unwrap_or_default();
    let queues = replica.state.queues_of(name).into_iter();
    let offsets = queues.filter_map(|queue| {
        let bounds = replica.state.queue_bounds(name, queue)?;
        let offset = TopicOffset {
            last_update_timestamp: bounds.last_store_time.max(0),
            max_offset: bounds.max_offset,
            min_offset: bounds.min_offset,
        };
        Some((broker.message_queue(name, queue), offset))
    });
    let body = StatsPart {
        put_tps: rates.values().map(|rate| rate.messages).sum(),
        offsets: offsets.collect(),
    };
    Ok(partial_response(request, &body))
}
