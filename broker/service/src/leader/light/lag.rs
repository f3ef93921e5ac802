//! Counts the lag of a consumer group in the light queues of one Raft group. This reads the index, unlike the lag in other
//! queues.

use std::sync::Arc;

use flotilla_api::http::ConsumerQueue;
use flotilla_base::error::Failure;
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use flotilla_store::machine::LightQuery;

use super::{LedTopic, index};

/// Light queues that one request counts.
const NAMES_MAX: usize = 10_000;
/// The lag at which a request stops counting, and the light queues that it counts between two checks.
const LAG_MAX: i64 = 1_000_000;
const NAMES_AT_ONCE: usize = 64;

/// Returns the lag in each open queue, summed over the light queues in which the consumer group has an offset, or over all
/// of its topic if it subscribes to all. Returns `None` if they are too many.
pub async fn of_consumer_group(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    consumer_group: &str,
) -> Result<Option<Vec<ConsumerQueue>>, Failure> {
    let settings = broker.directory.subscription_group(consumer_group);
    let settings = settings.map(|config| config.light()).unwrap_or_default();
    let lite_topics: Vec<(Arc<str>, u32)> = replica.state.with(|state| {
        let lite = state.topics.iter().filter(|topic| topic.config.is_lite());
        lite.map(|topic| (topic.name.clone(), topic.config.queues)).collect()
    });
    let (mut lags, mut room, mut total) = (Vec::new(), NAMES_MAX, 0);
    for (name, queues) in &lite_topics {
        let topic = LedTopic {
            broker,
            replica,
            name,
            queues: *queues,
        };
        let is_bound = settings.bound_topic.as_deref() == Some(topic.name);
        for queue in replica.state.queues_of(name) {
            let mut names: Vec<String> = replica.state.with(|state| {
                let names = state.light_queues_of(consumer_group, name, queue);
                names.take(room + 1).map(str::to_owned).collect()
            });
            if settings.is_wildcard && (is_bound || !names.is_empty()) {
                let all = LightQuery::Page {
                    prefix: String::new(),
                    after: String::new(),
                    max: room + 1,
                };
                let all = index::whole(topic, queue, all).await?;
                names = all.into_iter().map(|extent| extent.name).collect();
            }
            let Some(left) = room.checked_sub(names.len()) else {
                return Ok(None);
            };
            room = left;
            if let Some(bounds) = replica.state.queue_bounds(name, queue).filter(|_| !names.is_empty()) {
                let before = total;
                for some in names.chunks(NAMES_AT_ONCE) {
                    if total < LAG_MAX {
                        let counts = index::lags(topic, queue, consumer_group, some).await?;
                        total += counts.iter().map(|(_, count)| count.cast_signed()).sum::<i64>();
                    }
                }
                lags.push(ConsumerQueue {
                    topic: topic.name.to_owned(),
                    queue,
                    max_offset: bounds.max_offset,
                    lag: total - before,
                    ..ConsumerQueue::default()
                });
            }
        }
    }
    Ok(Some(lags))
}
