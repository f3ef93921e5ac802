//! Counts the lag of a consumer group in the light queues of one Raft group. This reads the index, unlike the lag in other
//! queues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_cluster_view::lags::{LightLags, QueueLag};
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::light;
use flotilla_store::machine::LightQuery;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::{LedTopic, index};

/// Light queues that one request counts.
const NAMES_MAX: usize = 10_000;
/// The lag at which a request stops counting, and the light queues that it counts between two checks.
const LAG_MAX: i64 = 1_000_000;
const NAMES_AT_ONCE: usize = 64;
/// How long a scrape may count the lag of all consumer groups.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the lag of all consumer groups in the light queues that this node leads.
pub fn of_led(broker: &Arc<Broker>) -> BoxFuture<'_, LightLags> {
    async move {
        let (mut lags, deadline) = (LightLags::new(), Instant::now() + COUNT_TIMEOUT);
        for replica in broker.replicas.leading() {
            for group in readers(broker, &replica) {
                let counted = match Instant::now() < deadline {
                    true => timeout_at(deadline, of_consumer_group(broker, &replica, &group))
                        .await
                        .ok(),
                    false => None,
                };
                let known = lags.entry(group).or_insert(Some(Vec::new()));
                *known = known
                    .take()
                    .zip(counted.and_then(Result::ok).flatten())
                    .map(|both| [both.0, both.1].concat());
            }
        }
        lags
    }
    .boxed()
}

/// Returns the consumer groups that may have lag in the light queues of a replica.
fn readers(broker: &Broker, replica: &Replica) -> BTreeSet<String> {
    let (mut groups, has_lite): (BTreeSet<String>, _) = replica.state.with(|state| {
        let groups = state.light_readers().map(|(group, _)| group.to_owned());
        (
            groups.collect(),
            state.topics.iter().any(|topic| topic.config.is_lite()),
        )
    });
    if has_lite {
        broker.metadata.read(|metadata| {
            let wildcards = metadata
                .subscription_groups
                .values()
                .filter(|config| config.light().is_wildcard);
            groups.extend(wildcards.map(|config| config.name.clone()));
        });
    }
    groups
}

/// Returns the lag in each open queue, summed over the light queues in which the consumer group has an offset, or over all
/// of its topic if it subscribes to all. Returns `None` if they are too many.
pub async fn of_consumer_group(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    consumer_group: &str,
) -> Result<Option<Vec<QueueLag>>, Failure> {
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
                let (before, mut behind) = (total, Vec::new());
                for some in names.chunks(NAMES_AT_ONCE) {
                    if total < LAG_MAX {
                        let counts = index::lags(topic, queue, consumer_group, some).await?;
                        total += counts.iter().map(|(_, count)| count.cast_signed()).sum::<i64>();
                        behind.extend(counts.into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name));
                    }
                }
                let next = oldest_unread(topic, queue, consumer_group, behind, bounds.max_offset).await?;
                lags.push(QueueLag {
                    topic: topic.name.to_owned(),
                    queue,
                    max_offset: bounds.max_offset,
                    next,
                    skipped: bounds.max_offset - next - (total - before),
                    ..QueueLag::default()
                });
            }
        }
    }
    Ok(Some(lags))
}

/// Returns the lowest offset of an unread message in these light queues, or `end`. For one in another Raft group, returns the
/// consumer offset, which is before it.
async fn oldest_unread(
    topic: LedTopic<'_>,
    queue: u32,
    consumer_group: &str,
    names: Vec<String>,
    end: i64,
) -> Result<i64, Failure> {
    let state = &topic.replica.state;
    let offset = |name: &str| state.consumer_offset(&light::scoped(consumer_group, name), topic.name, queue);
    let mut behind: Vec<(i64, String)> = names
        .into_iter()
        .map(|name| (offset(&name).unwrap_or(0), name))
        .collect();
    behind.sort_unstable();
    let mut oldest = end;
    for (mut from, name) in behind {
        while from < oldest {
            let next = state.next_in_light_queue(topic.name, queue, &name, from).await;
            match next.map_err(|error| Failure::storage(&error))? {
                (None, segment_end) if segment_end > from => from = segment_end,
                (found, _) => {
                    oldest = oldest.min(found.unwrap_or(from));
                    break;
                }
            }
        }
    }
    Ok(oldest)
}
