//! Computes the backlog of each consumer group in each topic, in the parts that RocketMQ's lag metrics have.

use std::collections::{BTreeMap, HashMap};

use flotilla_api::names::RETRY_PREFIX;
use flotilla_cluster_view::lags::QueueLag;
use flotilla_cluster_view::pulled_queues::QueueKey;
use flotilla_cluster_view::{Broker, RoutingKey};

/// Maximum pairs of consumer group and topic. Each takes about 1 KiB of a scrape.
pub const BACKLOGS_MAX: usize = 50_000;
/// Maximum pending lookups, which bounds the memory of a scrape.
const LOOKUPS_MAX: usize = 65_536;

/// The unconsumed messages of a consumer group in the queues of a topic that this node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Messages that wait for their delivery.
    pub ready: i64,
    /// Messages that were delivered, and are neither committed nor acknowledged.
    pub in_flight: i64,
    /// The age of the oldest message of either kind.
    pub lag_ms: i64,
    /// The age of the oldest message that was never delivered.
    pub queueing_ms: i64,
}

/// A message whose age counts for a backlog.
struct Lookup {
    /// The index in [`Backlogs::found`].
    backlog: usize,
    queue: u32,
    offset: i64,
    is_undelivered: bool,
}

pub struct Backlogs<'a> {
    broker: &'a Broker,
    pull_offsets: &'a HashMap<QueueKey, i64>,
    /// Collected, because the store makes many lookups much faster together than one by one.
    lookups: Vec<Lookup>,
    /// By consumer group and topic. The ages are complete after [`Self::look_up_ages`].
    pub found: Vec<(&'a str, String, Backlog)>,
    pub omitted: usize,
}

impl<'a> Backlogs<'a> {
    pub fn new(broker: &'a Broker, pull_offsets: &'a HashMap<QueueKey, i64>) -> Self {
        Self {
            broker,
            pull_offsets,
            lookups: Vec::new(),
            found: Vec::new(),
            omitted: 0,
        }
    }

    /// Adds all queues of a consumer group.
    pub fn add(&mut self, consumer_group: &'a str, queues: &[QueueLag]) {
        let mut topics: BTreeMap<&str, Option<usize>> = BTreeMap::new();
        // Most groups have a retry topic and no retries.
        for queue in queues
            .iter()
            .filter(|queue| queue.messages() > 0 || !queue.topic.starts_with(RETRY_PREFIX))
        {
            let at = *topics
                .entry(&queue.topic)
                .or_insert_with(|| self.begin(consumer_group, &queue.topic));
            let Some(at) = at.filter(|_| queue.messages() > 0) else {
                continue;
            };
            let pulled = self
                .pull_offsets
                .get(&QueueKey::new(consumer_group, &queue.topic, queue.queue));
            let (ready, in_flight, undelivered_from) = split(queue, pulled.copied());
            let (.., backlog) = &mut self.found[at];
            backlog.ready += ready;
            backlog.in_flight += in_flight + queue.other;
            for (offset, is_undelivered) in [(queue.next, false), (undelivered_from, true)] {
                self.lookups
                    .extend((offset < queue.max_offset && queue.in_queue() > 0).then_some(Lookup {
                        backlog: at,
                        queue: queue.queue,
                        offset,
                        is_undelivered,
                    }));
            }
            if self.lookups.len() >= LOOKUPS_MAX {
                self.look_up_ages();
            }
        }
    }

    /// Adds an empty backlog and returns its index, unless the limit is reached.
    fn begin(&mut self, consumer_group: &'a str, topic: &str) -> Option<usize> {
        if self.found.len() >= BACKLOGS_MAX {
            self.omitted += 1;
            return None;
        }
        self.found.push((consumer_group, topic.to_owned(), Backlog::default()));
        Some(self.found.len() - 1)
    }

    /// Makes the pending lookups, and adds their results to the backlogs.
    pub fn look_up_ages(&mut self) {
        let (broker, now_ms) = (self.broker, self.broker.clock.now_ms());
        let mut by_raft_group: BTreeMap<_, Vec<Lookup>> = BTreeMap::new();
        for lookup in self.lookups.drain(..) {
            let key = RoutingKey::Segment(&self.found[lookup.backlog].1, lookup.queue, lookup.offset);
            by_raft_group
                .entry(broker.directory.owner(key))
                .or_default()
                .push(lookup);
        }
        for (raft_group, lookups) in by_raft_group {
            let wanted = lookups.iter();
            let wanted = wanted.map(|lookup| (self.found[lookup.backlog].1.as_str(), lookup.queue, lookup.offset));
            let local = raft_group.and_then(|raft_group| broker.replicas.get(raft_group));
            let local = local.filter(|replica| replica.is_caught_up());
            let exact = local.map(|replica| replica.state.store_times(&wanted.collect::<Vec<_>>()));
            let mut exact = exact.into_iter().flatten();
            for lookup in lookups {
                let (_, topic, backlog) = &mut self.found[lookup.backlog];
                let stored = exact.next().flatten();
                let stored = stored.or_else(|| open_segment_time(broker, topic, lookup.queue));
                let age_ms = if lookup.is_undelivered {
                    &mut backlog.queueing_ms
                } else {
                    &mut backlog.lag_ms
                };
                *age_ms = stored.map_or(0, |at| now_ms - at).max(*age_ms);
            }
        }
    }
}

/// Returns the earliest store time in a queue's open segment. It stands in for the older messages of an earlier segment
/// that has no replica here.
fn open_segment_time(broker: &Broker, topic: &str, queue: u32) -> Option<i64> {
    let open = broker.replica_of(RoutingKey::Queue(topic, queue))?;
    let bounds = open.state.queue_bounds(topic, queue)?;
    [bounds.min_store_time, bounds.last_store_time]
        .into_iter()
        .find(|at| *at > 0)
}

/// Returns the ready and the in-flight messages of a queue, and the first offset that was never delivered.
fn split(queue: &QueueLag, pulled: Option<i64>) -> (i64, i64, i64) {
    let pulled = pulled.unwrap_or(0).min(queue.max_offset).max(queue.next);
    match queue.popped {
        Some(popped) => (
            popped.fresh + popped.expired,
            popped.unacknowledged - popped.expired,
            popped.cursor,
        ),
        None => {
            let in_flight = (pulled - queue.next).min(queue.in_queue());
            (queue.in_queue() - in_flight, in_flight, pulled)
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_cluster_view::lags::PopProgress;

    use super::*;

    #[test]
    fn lag_is_split_into_ready_and_in_flight_messages() {
        let mut queue = QueueLag {
            topic: "T".to_owned(),
            queue: 0,
            consumer_offset: Some(10),
            next: 10,
            max_offset: 100,
            ..QueueLag::default()
        };
        assert_eq!(split(&queue, None), (90, 0, 10));
        assert_eq!(split(&queue, Some(42)), (58, 32, 42));
        assert_eq!(split(&queue, Some(3)), (90, 0, 10), "the consumer offset was moved");
        assert_eq!(split(&queue, Some(101)), (0, 90, 100), "a follower applied more");
        queue.popped = Some(PopProgress {
            cursor: 60,
            fresh: 40,
            unacknowledged: 5,
            expired: 2,
        });
        assert_eq!(split(&queue, None), (42, 3, 60), "acknowledged messages are no lag");
    }
}
