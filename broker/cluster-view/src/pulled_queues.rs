//! Tracks which queues a consumer group's remoting clients are pulling, on this node and on the others.
//!
//! Pulling clients divide the queues among all members themselves, by a strategy that the server does not know, and
//! keep their progress in memory. So pops of the same consumer group skip the queues that are seen to be pulled, and
//! take the rest. `members/sharing.rs` exchanges these observations between nodes.
//!
//! Nothing here is replicated. A missing observation causes duplicates and a stale one a delay, but neither loses a
//! message: both kinds of consumers start at the consumer offset and move it only past messages that they consumed.

use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// How long a queue counts as pulled after a pull or an offset commit. A client with a full buffer stops pulling, but still
/// commits every 5 s.
const PULL_LEASE: Duration = Duration::from_secs(11);
/// How long metrics still count pulled messages as in flight while their client is connected but silent. It is RocketMQ's
/// default timeout for consuming a message.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(15 * 60);
/// How long the last report of an unreachable node counts. Its clients need up to 30 s to find another node.
const REPORT_LEASE: Duration = Duration::from_secs(45);
/// How long other nodes are polled about a consumer group after its last pop. Longer than any pop is parked.
const WATCH_LEASE: Duration = Duration::from_secs(60);
const SHARDS: usize = 16;
/// Further pulled queues of a shard are not recorded.
const PULLED_MAX: usize = 32_768;
/// Pops of further consumer groups query the other nodes each time.
const WATCHED_MAX: usize = 100_000;

/// Names are hashed so that recording a pull allocates nothing. Nodes exchange these hashes.
pub fn name_hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

/// A queue as one consumer group consumes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueKey {
    pub consumer_group: u64,
    pub topic: u64,
    pub queue: u32,
}

impl QueueKey {
    pub fn new(consumer_group: &str, topic: &str, queue: u32) -> Self {
        Self {
            consumer_group: name_hash(consumer_group),
            topic: name_hash(topic),
            queue,
        }
    }
}

/// A queue and the id of the connection that pulls it.
type LeaseKey = (QueueKey, u64);

/// Returns the range of a consumer group's keys in these topics.
fn keys(consumer_group: u64, topics: RangeInclusive<u64>) -> RangeInclusive<LeaseKey> {
    let key = |topic, queue| QueueKey {
        consumer_group,
        topic,
        queue,
    };
    (key(*topics.start(), 0), 0)..=(key(*topics.end(), u32::MAX), u64::MAX)
}

#[derive(Debug)]
struct Lease {
    pulls_in_flight: u32,
    renewed: Instant,
    /// Where the last pull ended, if one has.
    next_offset: Option<i64>,
}

impl Lease {
    fn is_valid(&self, now: Instant) -> bool {
        self.pulls_in_flight > 0 || now < self.renewed + PULL_LEASE
    }

    fn idle_for(&self, now: Instant) -> Duration {
        match self.pulls_in_flight {
            0 => now.saturating_duration_since(self.renewed),
            _ => Duration::ZERO,
        }
    }
}

/// A consumer group that pops at this node.
#[derive(Debug)]
struct Watch {
    last_pop: Instant,
    /// The last report of each node that had pulled queues, and its time.
    reports: BTreeMap<String, (Instant, Vec<QueueKey>)>,
}

#[derive(Debug, Default)]
pub struct PulledQueues {
    /// Sharded by consumer group, because every pull locks its shard twice.
    leases: [Mutex<BTreeMap<LeaseKey, Lease>>; SHARDS],
    watches: Mutex<BTreeMap<u64, Watch>>,
    /// Wakes the polling task, which sleeps longer while nothing is watched.
    pub first_watch: Notify,
}

/// Keeps a queue pulled while a pull is in flight, however long it is parked.
#[derive(Debug)]
pub struct PullGuard<'a> {
    queues: &'a PulledQueues,
    key: LeaseKey,
    /// The offset that the response tells the client to pull next.
    pub next_offset: Option<i64>,
}

impl Drop for PullGuard<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.queues.shard(self.key.0.consumer_group).get_mut(&self.key) {
            lease.next_offset = self.next_offset.or(lease.next_offset);
            lease.pulls_in_flight = lease.pulls_in_flight.saturating_sub(1);
            lease.renewed = Instant::now();
        }
    }
}

impl PulledQueues {
    fn shard(&self, consumer_group: u64) -> MutexGuard<'_, BTreeMap<LeaseKey, Lease>> {
        self.leases[consumer_group as usize % SHARDS].lock()
    }

    pub fn begin_pull(&self, queue: QueueKey, connection: u64, now: Instant) -> PullGuard<'_> {
        let key = (queue, connection);
        let mut leases = self.shard(queue.consumer_group);
        if let Some(lease) = leases.get_mut(&key) {
            lease.pulls_in_flight += 1;
        } else if leases.len() < PULLED_MAX {
            leases.insert(
                key,
                Lease {
                    pulls_in_flight: 1,
                    renewed: now,
                    next_offset: None,
                },
            );
        }
        PullGuard {
            queues: self,
            key,
            next_offset: None,
        }
    }

    /// An offset commit extends a lease but starts none: tools set offsets, too.
    pub fn renew(&self, queue: QueueKey, connection: u64, now: Instant) {
        if let Some(lease) = self.shard(queue.consumer_group).get_mut(&(queue, connection)) {
            lease.renewed = now;
        }
    }

    /// Ends the leases of a client that leaves its consumer group.
    pub fn release(&self, consumer_group: u64, connection: u64) {
        let mut leases = self.shard(consumer_group);
        let of_group = leases.range(keys(consumer_group, 0..=u64::MAX)).map(|(key, _)| *key);
        let released: Vec<LeaseKey> = of_group.filter(|key| key.1 == connection).collect();
        for key in released {
            leases.remove(&key);
        }
    }

    /// Returns the queues of these topics that clients of this node pull.
    pub fn local(&self, consumer_group: u64, topics: RangeInclusive<u64>, now: Instant) -> Vec<QueueKey> {
        self.valid(consumer_group, topics, now, |key| key.0)
    }

    /// Returns the ids of the connections that pull from these topics.
    pub fn connections(&self, consumer_group: u64, topics: RangeInclusive<u64>, now: Instant) -> HashSet<u64> {
        self.valid(consumer_group, topics, now, |key| key.1)
    }

    /// Collects one part of the key of each valid lease in these topics.
    fn valid<T, C: FromIterator<T>>(
        &self,
        consumer_group: u64,
        topics: RangeInclusive<u64>,
        now: Instant,
        part: fn(&LeaseKey) -> T,
    ) -> C {
        let leases = self.shard(consumer_group);
        let valid = leases
            .range(keys(consumer_group, topics))
            .filter(|(_, lease)| lease.is_valid(now));
        valid.map(|(key, _)| part(key)).collect()
    }

    /// Returns how far each of these connections has pulled its queues, and for how long it has not used them.
    pub fn pull_offsets(&self, connections: &HashSet<u64>, now: Instant) -> Vec<(QueueKey, i64, Duration)> {
        let mut offsets = Vec::new();
        for shard in &self.leases {
            let leases = shard.lock();
            let open = leases.iter().filter(|(key, _)| connections.contains(&key.1));
            offsets.extend(open.filter_map(|(key, lease)| Some((key.0, lease.next_offset?, lease.idle_for(now)))));
        }
        offsets
    }

    /// Returns the sorted numbers of the queues that are pulled on any node, or `None` before the consumer group's
    /// first [`Self::update`]. Keeps the consumer group watched.
    pub fn anywhere(&self, consumer_group: u64, topic: u64, now: Instant) -> Option<Vec<u32>> {
        let local = self.local(consumer_group, topic..=topic, now);
        let mut watches = self.watches.lock();
        let watch = watches.get_mut(&consumer_group)?;
        watch.last_pop = now;
        let reports = watch.reports.values().filter(|(at, _)| now < *at + REPORT_LEASE);
        let all = reports.flat_map(|(_, queues)| queues).chain(&local);
        let mut queues: Vec<u32> = all.filter(|key| key.topic == topic).map(|key| key.queue).collect();
        queues.sort_unstable();
        queues.dedup();
        Some(queues)
    }

    /// Watches these consumer groups, and stores the sorted reports of the nodes that responded about them.
    pub fn update(&self, consumer_groups: &[u64], reports: &[(String, Vec<QueueKey>)], now: Instant) {
        let mut watches = self.watches.lock();
        if watches.is_empty() {
            self.first_watch.notify_one();
        }
        for &consumer_group in consumer_groups {
            if watches.len() >= WATCHED_MAX && !watches.contains_key(&consumer_group) {
                continue;
            }
            let watch = watches.entry(consumer_group).or_insert(Watch {
                last_pop: now,
                reports: BTreeMap::new(),
            });
            for (node, queues) in reports {
                let start = queues.partition_point(|key| key.consumer_group < consumer_group);
                let end = queues.partition_point(|key| key.consumer_group <= consumer_group);
                match &queues[start..end] {
                    [] => watch.reports.remove(node),
                    queues => watch.reports.insert(node.clone(), (now, queues.to_vec())),
                };
            }
        }
    }

    pub fn watched(&self) -> Vec<u64> {
        self.watches.lock().keys().copied().collect()
    }

    /// Removes expired entries. `connections` are those that are open.
    pub fn remove_expired(&self, connections: &HashSet<u64>, now: Instant) {
        for shard in &self.leases {
            shard.lock().retain(|key, lease| {
                lease.is_valid(now) || connections.contains(&key.1) && lease.idle_for(now) < IN_FLIGHT_MAX
            });
        }
        self.watches
            .lock()
            .retain(|_, watch| now < watch.last_pop + WATCH_LEASE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_pulled_while_its_client_pulls_or_commits() {
        let (table, key) = (PulledQueues::default(), QueueKey::new("G", "T", 3));
        let pulled = |now| table.local(key.consumer_group, 0..=u64::MAX, now);
        table.renew(key, 1, Instant::now());
        assert_eq!(pulled(Instant::now()), [], "a commit without a pull");
        let parked = table.begin_pull(key, 1, Instant::now());
        assert_eq!(pulled(Instant::now() + PULL_LEASE * 2), [key]);
        drop(parked);
        let later = Instant::now() + PULL_LEASE;
        assert_eq!(pulled(later), []);
        table.renew(key, 1, later);
        table.release(key.consumer_group, 2);
        assert_eq!(pulled(later), [key]);
        table.release(key.consumer_group, 1);
        assert_eq!(pulled(later), []);
    }

    #[test]
    fn a_pull_offset_outlasts_the_lease_but_not_the_connection() {
        let (table, key, open) = (PulledQueues::default(), QueueKey::new("G", "T", 3), HashSet::from([1]));
        for (connection, offset) in [(1, 10), (2, 20)] {
            table.begin_pull(key, connection, Instant::now()).next_offset = Some(offset);
        }
        let offsets = |after| {
            let now = Instant::now() + after;
            table.remove_expired(&open, now);
            let offsets = table.pull_offsets(&open, now).into_iter();
            offsets.map(|(_, offset, _)| offset).collect::<Vec<_>>()
        };
        assert_eq!(
            [Duration::ZERO, PULL_LEASE, IN_FLIGHT_MAX].map(offsets),
            [vec![10], vec![10], vec![]]
        );
    }

    #[test]
    fn peer_report_is_valid_until_replaced_or_expired() {
        let (table, now) = (PulledQueues::default(), Instant::now());
        let group = name_hash("G");
        let pulled = |now| table.anywhere(group, name_hash("T"), now);
        assert_eq!(pulled(now), None);
        let mut queues = vec![
            QueueKey::new("G", "T", 1),
            QueueKey::new("G", "U", 2),
            QueueKey::new("H", "T", 3),
        ];
        queues.sort_unstable();
        table.update(&[group], &[("n2".to_owned(), queues)], now);
        table.update(&[group], &[], now);
        assert_eq!(pulled(now), Some(vec![1]), "n2 is unreachable");
        assert_eq!(pulled(now + REPORT_LEASE), Some(vec![]));
        table.update(&[group], &[("n2".to_owned(), Vec::new())], now);
        assert_eq!(pulled(now), Some(vec![]));
        table.remove_expired(&HashSet::new(), now + WATCH_LEASE);
        assert_eq!(pulled(now), None);
    }
}
