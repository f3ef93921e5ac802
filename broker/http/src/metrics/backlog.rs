//! Computes the backlog of each consumer group in each topic, as RocketMQ's lag metrics define it.

use std::collections::{BTreeMap, HashMap};

use flotilla_api::names::RETRY_PREFIX;
use flotilla_cluster::context::lags::QueueLag;
use flotilla_cluster::context::pulled_queues::{QueueKey, name_hash};
use flotilla_cluster::context::{Broker, RoutingKey};
use flotilla_service::leader::progress::store_time;

/// Maximum pairs of consumer group and topic. Each takes about 1 KiB of a scrape.
pub const BACKLOGS_MAX: usize = 50_000;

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

pub struct Backlogs<'a> {
    broker: &'a Broker,
    pull_offsets: &'a HashMap<QueueKey, i64>,
    now_ms: i64,
    /// Ages by topic hash, queue and offset. Each costs an index lookup, and many groups are often at the same offset.
    ages: HashMap<(u64, u32, i64), i64>,
    /// By consumer group and topic.
    pub found: Vec<(&'a str, String, Backlog)>,
    pub omitted: usize,
}

impl<'a> Backlogs<'a> {
    pub fn new(broker: &'a Broker, pull_offsets: &'a HashMap<QueueKey, i64>) -> Self {
        Self {
            broker,
            pull_offsets,
            now_ms: broker.clock.now_ms(),
            ages: HashMap::new(),
            found: Vec::new(),
            omitted: 0,
        }
    }

    /// Adds all queues of a consumer group.
    pub fn add(&mut self, consumer_group: &'a str, queues: &[QueueLag]) {
        let mut topics: BTreeMap<&str, Backlog> = BTreeMap::new();
        // RocketMQ leaves out the retry topic.
        for queue in queues.iter().filter(|queue| !queue.topic.starts_with(RETRY_PREFIX)) {
            let backlog = topics.entry(&queue.topic).or_default();
            // As in RocketMQ, a group without an offset has no lag. A broadcasting group never has one.
            if queue.consumer_offset.is_none() || queue.messages() == 0 || self.found.len() >= BACKLOGS_MAX {
                continue;
            }
            let pulled = self
                .pull_offsets
                .get(&QueueKey::new(consumer_group, &queue.topic, queue.queue));
            let (ready, in_flight, undelivered_from) = split(queue, pulled.copied());
            backlog.ready += ready;
            backlog.in_flight += in_flight;
            backlog.lag_ms = backlog.lag_ms.max(self.age_ms(queue, queue.next));
            backlog.queueing_ms = backlog.queueing_ms.max(self.age_ms(queue, undelivered_from));
        }
        let room = BACKLOGS_MAX - self.found.len();
        self.omitted += topics.len().saturating_sub(room);
        let kept = topics.into_iter().take(room);
        self.found
            .extend(kept.map(|(topic, backlog)| (consumer_group, topic.to_owned(), backlog)));
    }

    /// Returns the age of the message at an offset, or 0 at the end of the queue.
    fn age_ms(&mut self, lag: &QueueLag, offset: i64) -> i64 {
        if offset >= lag.max_offset {
            return 0;
        }
        let (broker, now_ms, topic, queue) = (self.broker, self.now_ms, lag.topic.as_str(), lag.queue);
        *self.ages.entry((name_hash(topic), queue, offset)).or_insert_with(|| {
            let local = broker.replica_of(RoutingKey::Segment(topic, queue, offset));
            let exact = local.and_then(|replica| store_time(&replica, topic, queue, offset).ok().flatten());
            // An earlier segment may have no replica here. Its messages are older than those of the open segment.
            let at_most = || {
                let open = broker.replica_of(RoutingKey::Queue(topic, queue))?;
                let bounds = open.state.queue_bounds(topic, queue)?;
                [bounds.min_store_time, bounds.last_store_time]
                    .into_iter()
                    .find(|at| *at > 0)
            };
            exact.or_else(at_most).map_or(0, |at| (now_ms - at).max(0))
        })
    }
}

/// Returns the ready and the in-flight messages of a queue, and the first offset that was never delivered.
fn split(queue: &QueueLag, pulled: Option<i64>) -> (i64, i64, i64) {
    let pulled = pulled.unwrap_or(0).min(queue.max_offset).max(queue.next);
    match queue.popped.filter(|popped| popped.cursor >= pulled) {
        Some(popped) => (
            popped.fresh + popped.expired,
            popped.unacknowledged - popped.expired,
            popped.cursor,
        ),
        None => {
            let in_flight = (pulled - queue.next).min(queue.messages());
            (queue.messages() - in_flight, in_flight, pulled)
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_cluster::context::lags::PopProgress;

    use super::*;

    #[test]
    fn lag_is_split_into_ready_and_in_flight_messages() {
        let mut queue = QueueLag {
            topic: "T".to_owned(),
            queue: 0,
            consumer_offset: Some(10),
            next: 10,
            max_offset: 100,
            skipped: 0,
            popped: None,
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
