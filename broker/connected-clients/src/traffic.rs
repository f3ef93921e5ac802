//! Counts message traffic by topic, and by consumer group and topic: over the last minute, hour and day for admin tools,
//! and in total for metrics (`totals.rs`).
//!
//! The leader that proposed a message counts it as incoming, and the serving node counts outgoing ones; tools query every
//! node and add up. The counters are not replicated and are lost on restart.
//!
//! Invariant: the number of individual counters is bounded. Counters that were idle for a day are evicted for new ones,
//! and traffic without a counter appears only in the sums over all topics.
//!
//! The node's history is built from the deltas that [`TrafficStats::take_delta`] returns.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

pub use super::totals::TrafficAmount;
use super::totals::{DeliveryTotals, MessageType, TRANSACTION_BOUNDS, TopicTotals};
use crate::rate_window::RateWindow;

/// Maximum topics, and pairs of consumer group and topic, that have their own counter.
pub const COUNTED_MAX: usize = 40_000;
/// How often a full table is scanned for idle counters.
const EVICTION_INTERVAL_SECONDS: i64 = 60;
/// Counters read per lock acquisition. This blocks sends for a few microseconds.
const COUNTERS_PER_LOCK: usize = 64;

// In seconds since the start.
type LastMinute = RateWindow<TrafficAmount, 10, 6>;
type LastHour = RateWindow<TrafficAmount, 600, 6>;
type LastDay = RateWindow<TrafficAmount, 3_600, 24>;

/// Incoming and outgoing traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficFlow {
    /// Stored by Raft groups that this node leads.
    pub incoming: TrafficAmount,
    /// Delivered to consumers by this node.
    pub outgoing: TrafficAmount,
}

impl TrafficFlow {
    pub fn add(&mut self, other: Self) {
        self.incoming.add(other.incoming);
        self.outgoing.add(other.outgoing);
    }
}

/// The traffic since the previous delta, in total and by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrafficDelta {
    /// All topics together.
    pub all: TrafficFlow,
    /// Only topics that had traffic.
    pub topics: HashMap<String, TrafficFlow>,
    /// Some traffic is missing from `topics` because the table was full.
    pub is_truncated: bool,
}

/// The traffic in one window.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct WindowTotal {
    /// The sum over the window.
    pub amount: TrafficAmount,
    /// Length of the window, or the counter's age if that is shorter.
    pub seconds: f64,
}

/// The last minute, hour and day.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RecentTraffic {
    /// The last minute.
    pub minute: WindowTotal,
    /// The last hour.
    pub hour: WindowTotal,
    /// The last day.
    pub day: WindowTotal,
}

impl WindowTotal {
    /// Sums up the window that ends at `second`, for a counter that was created at `since`.
    fn of<const BUCKET_SECONDS: i64, const BUCKETS: usize>(
        window: &RateWindow<TrafficAmount, BUCKET_SECONDS, BUCKETS>,
        second: i64,
        since: i64,
    ) -> Self {
        let covered = RateWindow::<TrafficAmount, BUCKET_SECONDS, BUCKETS>::ending_at(second);
        let begun = since.clamp(*covered.start(), second);
        let mut amount = TrafficAmount::default();
        window.starting_in(covered).for_each(|(_, bucket)| amount.add(*bucket));
        let seconds = (second + 1 - begun) as f64;
        Self { amount, seconds }
    }
}

#[derive(Clone, Debug, Default)]
struct TrafficCounter<T = ()> {
    totals: T,
    since: i64,
    /// The second of the last change, also to `totals`.
    used_at: i64,
    /// Traffic since the last delta was taken.
    delta: TrafficAmount,
    minute: LastMinute,
    hour: LastHour,
    day: LastDay,
}

impl<T: Default> TrafficCounter<T> {
    fn new(second: i64) -> Self {
        Self {
            since: second,
            used_at: second,
            ..Self::default()
        }
    }

    /// Adds traffic. Returns true if it is the first since the last delta was taken.
    fn add(&mut self, second: i64, amount: TrafficAmount) -> bool {
        let is_first = self.delta == TrafficAmount::default();
        self.delta.add(amount);
        self.minute.bucket_at(second).add(amount);
        self.hour.bucket_at(second).add(amount);
        self.day.bucket_at(second).add(amount);
        is_first
    }

    fn was_used(&self, within_seconds: i64, second: i64) -> bool {
        second < self.used_at + within_seconds
    }

    fn recent(&self, second: i64) -> RecentTraffic {
        RecentTraffic {
            minute: WindowTotal::of(&self.minute, second, self.since),
            hour: WindowTotal::of(&self.hour, second, self.since),
            day: WindowTotal::of(&self.day, second, self.since),
        }
    }
}

/// By topic, then by consumer group.
type Pairs = HashMap<Arc<str>, HashMap<Arc<str>, TrafficCounter<DeliveryTotals>>>;

/// A copy of all totals, sorted by name.
#[derive(Debug, Default)]
pub struct TrafficTotals {
    pub topics: Vec<(Arc<str>, TopicTotals)>,
    /// By topic and consumer group.
    pub deliveries: Vec<(Arc<str>, Arc<str>, DeliveryTotals)>,
    /// How often an event got no counter because the table was full.
    pub uncounted: u64,
}

#[derive(Debug, Default)]
struct CounterTables {
    all_in: TrafficCounter,
    all_out: TrafficCounter,
    incoming: HashMap<Arc<str>, TrafficCounter<TopicTotals>>,
    outgoing: Pairs,
    sent_back: Pairs,
    counted: usize,
    evicted_at: i64,
    /// Topics with incoming traffic since the last delta.
    changed_in: Vec<String>,
    /// Pairs of topic and consumer group with outgoing traffic since the last delta.
    changed_out: Vec<(String, String)>,
    /// Some traffic got no counter because the table was full.
    is_truncated: bool,
    uncounted: u64,
}

impl CounterTables {
    /// Makes room for one more counter, if possible.
    fn reserve_counter(&mut self, second: i64) -> Option<()> {
        if self.counted >= COUNTED_MAX && second >= self.evicted_at + EVICTION_INTERVAL_SECONDS {
            self.evicted_at = second;
            self.incoming
                .retain(|_, counter| counter.was_used(LastDay::LENGTH, second));
            for pairs in [&mut self.outgoing, &mut self.sent_back] {
                pairs.retain(|_, groups| {
                    groups.retain(|_, counter| counter.was_used(LastDay::LENGTH, second));
                    !groups.is_empty()
                });
            }
            let pairs = self.outgoing.values().chain(self.sent_back.values());
            let pairs: usize = pairs.map(HashMap::len).sum();
            self.counted = self.incoming.len() + pairs;
        }
        if self.counted >= COUNTED_MAX {
            self.is_truncated = true;
            self.uncounted += 1;
            return None;
        }
        self.counted += 1;
        Some(())
    }

    /// Changes a topic's counter, unless it has none and the table is full.
    fn update_topic<R>(
        &mut self,
        topic: &str,
        second: i64,
        change: impl FnOnce(&mut TrafficCounter<TopicTotals>) -> R,
    ) -> Option<R> {
        if let Some(counter) = self.incoming.get_mut(topic) {
            counter.used_at = second;
            return Some(change(counter));
        }
        self.reserve_counter(second)?;
        Some(change(
            self.incoming.entry(topic.into()).or_insert(TrafficCounter::new(second)),
        ))
    }

    /// Changes a pair's counter, unless it has none and the table is full.
    fn update_pair<R>(
        &mut self,
        pairs: impl Fn(&mut Self) -> &mut Pairs,
        (topic, consumer_group): (&str, &str),
        second: i64,
        change: impl FnOnce(&mut TrafficCounter<DeliveryTotals>) -> R,
    ) -> Option<R> {
        let known = pairs(self).get_mut(topic);
        if let Some(counter) = known.and_then(|groups| groups.get_mut(consumer_group)) {
            counter.used_at = second;
            return Some(change(counter));
        }
        self.reserve_counter(second)?;
        let groups = pairs(self).entry(topic.into()).or_default();
        Some(change(
            groups
                .entry(consumer_group.into())
                .or_insert(TrafficCounter::new(second)),
        ))
    }
}

#[derive(Debug)]
pub struct TrafficStats {
    begun: Instant,
    tables: Mutex<CounterTables>,
}

impl TrafficStats {
    /// Counts from `now` on.
    pub fn new(now: Instant) -> Self {
        Self {
            begun: now,
            tables: Mutex::default(),
        }
    }

    fn second(&self, now: Instant) -> i64 {
        now.saturating_duration_since(self.begun).as_secs() as i64
    }

    /// Records messages stored in a topic, each with its type and stored size.
    pub fn record_incoming(&self, topic: &str, messages: &[(MessageType, usize)], now: Instant) {
        let (second, mut amount) = (self.second(now), TrafficAmount::default());
        for (_, bytes) in messages {
            amount.add(TrafficAmount::one(*bytes));
        }
        let mut tables = self.tables.lock();
        tables.all_in.add(second, amount);
        let is_first = tables.update_topic(topic, second, |counter| {
            for (message_type, bytes) in messages {
                counter.totals.add_message(*message_type, *bytes as u64);
            }
            counter.add(second, amount)
        });
        if is_first == Some(true) {
            tables.changed_in.push(topic.to_owned());
        }
    }

    /// Records the end of a transaction: with its duration in seconds if it was committed.
    pub fn record_transaction(&self, topic: &str, committed_after: Option<u64>, now: Instant) {
        let mut tables = self.tables.lock();
        tables.update_topic(topic, self.second(now), |counter| match committed_after {
            Some(seconds) => counter.totals.commits.observe(&TRANSACTION_BOUNDS, seconds),
            None => counter.totals.rollbacks += 1,
        });
    }

    /// Records messages delivered to a consumer group. `retried` is the part that pops delivered before.
    pub fn record_outgoing(
        &self,
        consumer_group: &str,
        topic: &str,
        amount: TrafficAmount,
        retried: TrafficAmount,
        now: Instant,
    ) {
        let (second, pair) = (self.second(now), (topic, consumer_group));
        let mut tables = self.tables.lock();
        tables.all_out.add(second, amount);
        let add = |counter: &mut TrafficCounter<DeliveryTotals>| {
            counter.totals.delivered.add(amount);
            counter.totals.retried.add(retried);
            counter.add(second, amount)
        };
        if tables.update_pair(|tables| &mut tables.outgoing, pair, second, add) == Some(true) {
            tables.changed_out.push((topic.to_owned(), consumer_group.to_owned()));
        }
    }

    /// Records that a message of `topic` became a dead letter.
    pub fn record_dead_letter(&self, consumer_group: &str, topic: &str, now: Instant) {
        let add = |counter: &mut TrafficCounter<DeliveryTotals>| counter.totals.dead_letters += 1;
        let mut tables = self.tables.lock();
        tables.update_pair(
            |tables| &mut tables.outgoing,
            (topic, consumer_group),
            self.second(now),
            add,
        );
    }

    /// Records that a consumer group sent a message back.
    pub fn record_send_back(&self, consumer_group: &str, topic: &str, now: Instant) {
        let second = self.second(now);
        let add = |counter: &mut TrafficCounter<DeliveryTotals>| counter.add(second, TrafficAmount::one(0));
        let mut tables = self.tables.lock();
        tables.update_pair(|tables| &mut tables.sent_back, (topic, consumer_group), second, add);
    }

    /// Returns all totals, and removes the counters of topics and consumer groups that do not exist. A consumer that sends
    /// no heartbeats has no group in the metadata, so a counter that was used in the last minute stays.
    pub fn totals(
        &self,
        has_topic: impl Fn(&str) -> bool,
        has_group: impl Fn(&str) -> bool,
        now: Instant,
    ) -> TrafficTotals {
        let (second, mut found) = (self.second(now), TrafficTotals::default());
        let mut topics: Vec<Arc<str>> = {
            let tables = self.tables.lock();
            found.uncounted = tables.uncounted;
            let pairs = tables.outgoing.keys().chain(tables.sent_back.keys());
            tables.incoming.keys().chain(pairs).cloned().collect()
        };
        topics.sort_unstable();
        topics.dedup();
        // One topic at a time, because the lock blocks sends.
        for topic in topics {
            let exists = has_topic(&topic);
            let tables = &mut *self.tables.lock();
            match tables.incoming.get(&topic) {
                Some(counter) if exists => found.topics.push((topic.clone(), counter.totals.clone())),
                _ => tables.counted -= usize::from(tables.incoming.remove(&topic).is_some()),
            }
            for pairs in [&mut tables.outgoing, &mut tables.sent_back] {
                let Some(groups) = pairs.get_mut(&topic) else { continue };
                let before = groups.len();
                groups.retain(|group, counter| {
                    exists && (has_group(group) || counter.was_used(LastMinute::LENGTH, second))
                });
                tables.counted -= before - groups.len();
                if groups.is_empty() {
                    pairs.remove(&topic);
                }
            }
            let groups = tables.outgoing.get(&topic).into_iter().flatten();
            let deliveries = groups.map(|(group, counter)| (topic.clone(), group.clone(), counter.totals));
            found.deliveries.extend(deliveries);
        }
        found
            .deliveries
            .sort_unstable_by(|left, right| (&left.0, &left.1).cmp(&(&right.0, &right.1)));
        found
    }

    /// Returns the traffic since the last call. Blocks sends only briefly, however many topics there are.
    pub fn take_delta(&self) -> TrafficDelta {
        let mut delta = TrafficDelta::default();
        let (changed_in, changed_out) = {
            let mut tables = self.tables.lock();
            delta.all = TrafficFlow {
                incoming: std::mem::take(&mut tables.all_in.delta),
                outgoing: std::mem::take(&mut tables.all_out.delta),
            };
            delta.is_truncated = std::mem::take(&mut tables.is_truncated);
            (
                std::mem::take(&mut tables.changed_in),
                std::mem::take(&mut tables.changed_out),
            )
        };
        for topics in changed_in.chunks(COUNTERS_PER_LOCK) {
            let mut tables = self.tables.lock();
            for topic in topics {
                let counter = tables.incoming.get_mut(topic.as_str());
                let came_in = counter.map(|counter| std::mem::take(&mut counter.delta));
                let flow = delta.topics.entry(topic.clone()).or_default();
                flow.incoming.add(came_in.unwrap_or_default());
            }
        }
        for pairs in changed_out.chunks(COUNTERS_PER_LOCK) {
            let mut tables = self.tables.lock();
            for (topic, consumer_group) in pairs {
                let groups = tables.outgoing.get_mut(topic.as_str());
                let counter = groups.and_then(|groups| groups.get_mut(consumer_group.as_str()));
                let went_out = counter.map(|counter| std::mem::take(&mut counter.delta));
                let flow = delta.topics.entry(topic.clone()).or_default();
                flow.outgoing.add(went_out.unwrap_or_default());
            }
        }
        delta
    }

    /// Returns the incoming traffic of a topic, or with `None` of all topics.
    pub fn topic_incoming(&self, topic: Option<&str>, now: Instant) -> Option<RecentTraffic> {
        let (second, tables) = (self.second(now), self.tables.lock());
        Some(match topic {
            Some(topic) => tables.incoming.get(topic)?.recent(second),
            None => tables.all_in.recent(second),
        })
    }

    /// Returns the traffic delivered from a topic to a consumer group.
    pub fn group_outgoing(&self, consumer_group: &str, topic: &str, now: Instant) -> Option<RecentTraffic> {
        let (second, tables) = (self.second(now), self.tables.lock());
        Some(tables.outgoing.get(topic)?.get(consumer_group)?.recent(second))
    }

    /// Returns how many messages of a topic a consumer group sent back.
    pub fn sent_back_by(&self, consumer_group: &str, topic: &str, now: Instant) -> Option<RecentTraffic> {
        let (second, tables) = (self.second(now), self.tables.lock());
        Some(tables.sent_back.get(topic)?.get(consumer_group)?.recent(second))
    }

    /// Returns the traffic delivered to all consumers.
    pub fn total_outgoing(&self, now: Instant) -> RecentTraffic {
        self.tables.lock().all_out.recent(self.second(now))
    }
}

#[cfg(test)]
mod tests;
