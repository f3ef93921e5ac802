//! Counts recent message traffic for admin tools: by topic, and by consumer group and topic, over the last minute, hour
//! and day.
//!
//! The leader of a queue's Raft group counts incoming messages, and the serving node counts outgoing ones; tools query
//! every node and add up. The counters are not replicated and are lost on restart.
//!
//! Invariant: the number of individual counters is bounded. Counters that were idle for a day are evicted for new ones,
//! and traffic without a counter appears only in the totals.
//!
//! The node's history is built from the deltas that [`TrafficStats::take_delta`] returns.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;

/// Maximum topics, and pairs of consumer group and topic, that have their own counter.
pub const COUNTED_MAX: usize = 20_000;
/// How often a full table is scanned for idle counters.
const EVICTION_INTERVAL_SECONDS: u64 = 60;
/// Counters read per lock acquisition. This blocks sends for a few microseconds.
const COUNTERS_PER_LOCK: usize = 64;

const MINUTE: SlidingWindow = SlidingWindow::new(10, 6);
const HOUR: SlidingWindow = SlidingWindow::new(600, 6);
const DAY: SlidingWindow = SlidingWindow::new(3_600, 24);
const BUCKETS_MAX: usize = 24;

/// A time window that ends now, divided into buckets that expire one by one.
#[derive(Clone, Copy, Debug)]
struct SlidingWindow {
    bucket_seconds: u64,
    buckets: usize,
}

impl SlidingWindow {
    const fn new(bucket_seconds: u64, buckets: usize) -> Self {
        Self {
            bucket_seconds,
            buckets,
        }
    }

    const fn seconds(self) -> u64 {
        self.bucket_seconds * self.buckets as u64
    }
}

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficAmount {
    pub messages: u64,
    /// Stored bytes.
    pub bytes: u64,
}

impl TrafficAmount {
    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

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

#[derive(Clone, Debug)]
struct BucketRing {
    window: SlidingWindow,
    /// Each bucket's number since the start, and its traffic.
    buckets: [(u64, TrafficAmount); BUCKETS_MAX],
}

impl BucketRing {
    fn new(window: SlidingWindow) -> Self {
        Self {
            window,
            buckets: [(0, TrafficAmount::default()); BUCKETS_MAX],
        }
    }

    fn add(&mut self, second: u64, amount: TrafficAmount) {
        let bucket = second / self.window.bucket_seconds;
        let slot = &mut self.buckets[bucket as usize % self.window.buckets];
        if slot.0 != bucket {
            *slot = (bucket, TrafficAmount::default());
        }
        slot.1.add(amount);
    }

    fn total(&self, second: u64, since: u64) -> WindowTotal {
        let bucket = second / self.window.bucket_seconds;
        let oldest = (bucket + 1).saturating_sub(self.window.buckets as u64);
        let mut all = TrafficAmount::default();
        let recent = self.buckets[..self.window.buckets].iter();
        recent
            .filter(|(number, _)| (oldest..=bucket).contains(number))
            .for_each(|(_, amount)| all.add(*amount));
        let begun = (oldest * self.window.bucket_seconds).max(since);
        WindowTotal {
            amount: all,
            seconds: (second + 1 - begun.min(second)).min(self.window.seconds()) as f64,
        }
    }
}

#[derive(Clone, Debug)]
struct TrafficCounter {
    since: u64,
    /// Traffic since the last delta was taken.
    delta: TrafficAmount,
    minute: BucketRing,
    hour: BucketRing,
    day: BucketRing,
}

impl TrafficCounter {
    fn new(second: u64) -> Self {
        Self {
            since: second,
            delta: TrafficAmount::default(),
            minute: BucketRing::new(MINUTE),
            hour: BucketRing::new(HOUR),
            day: BucketRing::new(DAY),
        }
    }

    /// Adds traffic. Returns true if it is the first since the last delta was taken.
    fn add(&mut self, second: u64, amount: TrafficAmount) -> bool {
        let is_first = self.delta == TrafficAmount::default();
        self.delta.add(amount);
        self.minute.add(second, amount);
        self.hour.add(second, amount);
        self.day.add(second, amount);
        is_first
    }

    fn recent(&self, second: u64) -> RecentTraffic {
        RecentTraffic {
            minute: self.minute.total(second, self.since),
            hour: self.hour.total(second, self.since),
            day: self.day.total(second, self.since),
        }
    }
}

/// By topic, then by consumer group.
type Pairs = HashMap<String, HashMap<String, TrafficCounter>>;

#[derive(Debug)]
struct CounterTables {
    all_in: TrafficCounter,
    all_out: TrafficCounter,
    incoming: HashMap<String, TrafficCounter>,
    outgoing: Pairs,
    sent_back: Pairs,
    counted: usize,
    evicted_at: u64,
    /// Topics with incoming traffic since the last delta.
    changed_in: Vec<String>,
    /// Pairs of topic and consumer group with outgoing traffic since the last delta.
    changed_out: Vec<(String, String)>,
    /// Some traffic got no counter because the table was full.
    is_truncated: bool,
}

impl CounterTables {
    fn has_capacity(&mut self, second: u64) -> bool {
        if self.counted >= COUNTED_MAX && second >= self.evicted_at + EVICTION_INTERVAL_SECONDS {
            self.evicted_at = second;
            let is_active = |counter: &TrafficCounter| counter.day.total(second, counter.since).amount.messages > 0;
            self.incoming.retain(|_, counter| is_active(counter));
            for pairs in [&mut self.outgoing, &mut self.sent_back] {
                pairs.retain(|_, groups| {
                    groups.retain(|_, counter| is_active(counter));
                    !groups.is_empty()
                });
            }
            let pairs = self.outgoing.values().chain(self.sent_back.values());
            let pairs: usize = pairs.map(HashMap::len).sum();
            self.counted = self.incoming.len() + pairs;
        }
        let has_capacity = self.counted < COUNTED_MAX;
        self.is_truncated |= !has_capacity;
        has_capacity
    }

    /// Adds traffic to a pair's counter. Returns true if it is the first since the last delta was taken.
    fn add_to_pair(
        &mut self,
        pairs: impl Fn(&mut Self) -> &mut Pairs,
        topic: &str,
        consumer_group: &str,
        second: u64,
        amount: TrafficAmount,
    ) -> bool {
        let known = pairs(self).get_mut(topic);
        if let Some(counter) = known.and_then(|groups| groups.get_mut(consumer_group)) {
            return counter.add(second, amount);
        }
        if !self.has_capacity(second) {
            return false;
        }
        self.counted += 1;
        let groups = pairs(self).entry(topic.to_owned()).or_default();
        let counter = groups.entry(consumer_group.to_owned());
        counter
            .or_insert_with(|| TrafficCounter::new(second))
            .add(second, amount)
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
            tables: Mutex::new(CounterTables {
                all_in: TrafficCounter::new(0),
                all_out: TrafficCounter::new(0),
                incoming: HashMap::new(),
                outgoing: Pairs::new(),
                sent_back: Pairs::new(),
                counted: 0,
                evicted_at: 0,
                changed_in: Vec::new(),
                changed_out: Vec::new(),
                is_truncated: false,
            }),
        }
    }

    fn second(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.begun).as_secs()
    }

    /// Records messages stored in a topic.
    pub fn record_incoming(&self, topic: &str, amount: TrafficAmount, now: Instant) {
        let second = self.second(now);
        let mut tables = self.tables.lock();
        tables.all_in.add(second, amount);
        let is_first = if let Some(counter) = tables.incoming.get_mut(topic) {
            counter.add(second, amount)
        } else if tables.has_capacity(second) {
            tables.counted += 1;
            let counter = tables.incoming.entry(topic.to_owned());
            counter
                .or_insert_with(|| TrafficCounter::new(second))
                .add(second, amount)
        } else {
            false
        };
        if is_first {
            tables.changed_in.push(topic.to_owned());
        }
    }

    /// Records messages delivered to a consumer group.
    pub fn record_outgoing(&self, consumer_group: &str, topic: &str, amount: TrafficAmount, now: Instant) {
        let second = self.second(now);
        let mut tables = self.tables.lock();
        tables.all_out.add(second, amount);
        if tables.add_to_pair(|tables| &mut tables.outgoing, topic, consumer_group, second, amount) {
            tables.changed_out.push((topic.to_owned(), consumer_group.to_owned()));
        }
    }

    /// Records that a consumer group sent a message back.
    pub fn record_send_back(&self, consumer_group: &str, topic: &str, now: Instant) {
        let one = TrafficAmount { messages: 1, bytes: 0 };
        let mut tables = self.tables.lock();
        tables.add_to_pair(
            |tables| &mut tables.sent_back,
            topic,
            consumer_group,
            self.second(now),
            one,
        );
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
                let counter = tables.incoming.get_mut(topic);
                let came_in = counter.map(|counter| std::mem::take(&mut counter.delta));
                let flow = delta.topics.entry(topic.clone()).or_default();
                flow.incoming.add(came_in.unwrap_or_default());
            }
        }
        for pairs in changed_out.chunks(COUNTERS_PER_LOCK) {
            let mut tables = self.tables.lock();
            for (topic, consumer_group) in pairs {
                let groups = tables.outgoing.get_mut(topic);
                let counter = groups.and_then(|groups| groups.get_mut(consumer_group));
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
        let counter = match topic {
            Some(topic) => tables.incoming.get(topic)?,
            None => &tables.all_in,
        };
        Some(counter.recent(second))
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
mod tests {
    use std::time::Duration;

    use super::*;

    fn one(bytes: u64) -> TrafficAmount {
        TrafficAmount { messages: 1, bytes }
    }

    fn messages(recent: RecentTraffic) -> [u64; 3] {
        [recent.minute, recent.hour, recent.day].map(|counted| counted.amount.messages)
    }

    #[test]
    fn what_is_long_ago_is_not_counted_any_more() {
        let begun = Instant::now();
        let stats = TrafficStats::new(begun);
        let at = |seconds| begun + Duration::from_secs(seconds);
        for second in 0..7_200 {
            stats.record_incoming("T", one(3), at(second));
        }
        let now = at(7_199);
        let recent = stats.topic_incoming(Some("T"), now).unwrap();
        assert_eq!(messages(recent), [60, 3_600, 7_200]);
        assert_eq!(recent.day.amount.bytes, 3 * 7_200);
        assert_eq!((recent.minute.seconds, recent.day.seconds), (60.0, 7_200.0));
        assert_eq!(messages(stats.topic_incoming(None, now).unwrap()), [60, 3_600, 7_200]);
        let later = stats.topic_incoming(Some("T"), at(7_199 + 1_800)).unwrap();
        assert_eq!(messages(later), [0, 1_800, 7_200]);
        let next_day = stats.topic_incoming(Some("T"), at(7_199 + 90_000)).unwrap();
        assert_eq!(messages(next_day), [0, 0, 0]);
        assert_eq!(stats.topic_incoming(Some("U"), now), None);
    }

    #[test]
    fn groups_are_counted_apart() {
        let begun = Instant::now();
        let stats = TrafficStats::new(begun);
        stats.record_outgoing("A", "T", one(1), begun);
        stats.record_outgoing("B", "T", one(1), begun);
        stats.record_outgoing("A", "T", one(1), begun);
        assert_eq!(messages(stats.group_outgoing("A", "T", begun).unwrap()), [2, 2, 2]);
        assert_eq!(messages(stats.total_outgoing(begun)), [3, 3, 3]);
        assert_eq!(stats.group_outgoing("A", "U", begun), None);
    }

    #[test]
    fn what_is_new_is_taken_once() {
        let begun = Instant::now();
        let stats = TrafficStats::new(begun);
        let flow = |messages_in, messages_out| TrafficFlow {
            incoming: TrafficAmount {
                messages: messages_in,
                bytes: 10 * messages_in,
            },
            outgoing: TrafficAmount {
                messages: messages_out,
                bytes: 10 * messages_out,
            },
        };
        for topic in ["T", "T", "U"] {
            stats.record_incoming(topic, one(10), begun);
        }
        for group in ["A", "B", "B"] {
            stats.record_outgoing(group, "T", one(10), begun);
        }
        stats.record_send_back("A", "T", begun);
        let new = stats.take_delta();
        assert_eq!(new.all, flow(3, 3));
        let topics = [("T", flow(2, 3)), ("U", flow(1, 0))];
        assert_eq!(new.topics, topics.map(|(name, flow)| (name.to_owned(), flow)).into());
        assert_eq!(stats.take_delta(), TrafficDelta::default());
        stats.record_incoming("U", one(10), begun);
        assert_eq!(stats.take_delta().topics, [("U".to_owned(), flow(1, 0))].into());
        assert_eq!(messages(stats.topic_incoming(Some("U"), begun).unwrap()), [2, 2, 2]);
    }

    #[test]
    fn what_is_counted_one_by_one_has_a_bound() {
        let begun = Instant::now();
        let stats = TrafficStats::new(begun);
        for number in 0..COUNTED_MAX + 5 {
            stats.record_incoming(&number.to_string(), one(1), begun);
        }
        assert_eq!(stats.tables.lock().incoming.len(), COUNTED_MAX);
        assert!(stats.take_delta().is_truncated);
        stats.record_incoming("0", one(1), begun);
        assert!(!stats.take_delta().is_truncated, "it already has a counter");
        let all = stats.topic_incoming(None, begun).unwrap();
        assert_eq!(all.day.amount.messages, COUNTED_MAX as u64 + 6);
        let later = begun + Duration::from_secs(100_000);
        stats.record_outgoing("G", "new", one(1), later);
        assert_eq!(messages(stats.group_outgoing("G", "new", later).unwrap()), [1, 1, 1]);
        assert_eq!(stats.tables.lock().counted, 1, "idle counters were evicted");
    }
}
