//! Keeps per-minute statistics of this node for the last hours, and ten-second statistics for the last minutes.
//!
//! This module is pure: [`super::sampling`] supplies the times and samples. It uses the cluster's agreed clock, so that
//! the statistics of several nodes can be added up by minute. The history is lost on restart.
//!
//! Invariant: a completed bucket keeps a bounded number of topics, consumer groups and queues; the least active are
//! dropped.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use flotilla_api::http::HistoryMinute;
use flotilla_connected_clients::rate_window::RateWindow;
use flotilla_connected_clients::traffic::{TrafficDelta, TrafficFlow};
use parking_lot::Mutex;

use super::queue_lag::QueueLag;

/// Milliseconds per minute.
pub const MINUTE_MS: i64 = 60_000;
/// How many minutes are kept.
const MINUTES_MAX: i64 = 6 * 60;
/// Length of a bucket of the recent history, in milliseconds. It divides a minute.
pub const RECENT_BUCKET_MS: i64 = 10_000;
/// How many buckets of the recent history are kept.
const RECENT_BUCKETS_MAX: i64 = 6 * MINUTE_MS / RECENT_BUCKET_MS;
/// Maximum topics per bucket.
const HISTORY_TOPICS_MAX: usize = 200;
/// Maximum lagging consumer groups per minute.
const HISTORY_GROUPS_MAX: usize = 200;
/// Maximum queues over all those groups. The groups with the largest lag come first.
const HISTORY_QUEUES_MAX: usize = 500;

/// The subject of a history query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryScope<'a> {
    /// The whole node.
    Node,
    /// One topic.
    Topic(&'a str),
    /// One consumer group.
    ConsumerGroup(&'a str),
}

/// One sample of this node.
#[derive(Clone, Debug, Default)]
pub struct NodeSample {
    /// Traffic since the last sample.
    pub traffic: TrafficDelta,
    /// Number of Raft groups that the node leads.
    pub leads: u64,
    /// Used and total bytes of the data volume, if they can be read.
    pub disk: Option<(u64, u64)>,
}

/// The lag of one consumer group.
#[derive(Debug, Default)]
struct GroupLag {
    messages: u64,
    /// By topic and queue. Empty if the limit on queues was reached.
    queues: Vec<(Arc<str>, u32, u64)>,
}

/// The lags of all consumer groups at one moment, added one group at a time.
#[derive(Debug, Default)]
pub struct LagSnapshot {
    groups: HashMap<Box<str>, GroupLag>,
    queues: usize,
    /// Some consumer groups were dropped.
    is_truncated: bool,
}

impl LagSnapshot {
    /// Records a consumer group's lag in the queues that this node leads.
    pub fn add(&mut self, consumer_group: &str, queues: &[QueueLag]) {
        let mut lag = GroupLag::default();
        for queue in queues {
            let messages = queue.messages().unsigned_abs();
            if messages == 0 {
                continue;
            }
            lag.messages += messages;
            let last = lag.queues.last().map(|(topic, ..)| topic);
            let topic = last.filter(|topic| ***topic == *queue.topic).cloned();
            let topic = topic.unwrap_or_else(|| Arc::from(queue.topic.as_str()));
            lag.queues.push((topic, queue.queue, messages));
        }
        if lag.messages > 0 {
            self.queues += lag.queues.len();
            self.groups.insert(consumer_group.into(), lag);
        }
        if self.groups.len() > 2 * HISTORY_GROUPS_MAX || self.queues > 2 * HISTORY_QUEUES_MAX {
            self.truncate();
        }
    }

    fn truncate(&mut self) {
        self.is_truncated |= keep_greatest(&mut self.groups, HISTORY_GROUPS_MAX, |lag| lag.messages);
        let mut groups: Vec<&mut GroupLag> = self.groups.values_mut().collect();
        groups.sort_unstable_by_key(|lag| Reverse(lag.messages));
        let mut remaining = HISTORY_QUEUES_MAX;
        for lag in groups {
            match remaining.checked_sub(lag.queues.len()) {
                Some(left) => remaining = left,
                None => lag.queues = Vec::new(),
            }
        }
        self.queues = HISTORY_QUEUES_MAX - remaining;
    }

    /// Fills a consumer group's lag into an empty `minute`, unless the group may have been dropped.
    fn report(&self, consumer_group: &str, minute: HistoryMinute) -> HistoryMinute {
        let lag = self.groups.get(consumer_group);
        if lag.is_none() && self.is_truncated {
            return minute;
        }
        let mut queues: BTreeMap<String, BTreeMap<u32, u64>> = BTreeMap::new();
        for (topic, queue, messages) in lag.into_iter().flat_map(|lag| &lag.queues) {
            let of_topic = queues.entry(topic.to_string()).or_default();
            of_topic.insert(*queue, *messages);
        }
        HistoryMinute {
            nodes: 1,
            lag: Some(lag.map_or(0, |lag| lag.messages)),
            queues,
            ..minute
        }
    }
}

#[derive(Debug, Default)]
struct BucketStats {
    all: TrafficFlow,
    leads: u64,
    disk: Option<(u64, u64)>,
    topics: HashMap<Box<str>, TrafficFlow>,
    /// Some topics were dropped.
    is_truncated: bool,
    /// `None` until lags are sampled.
    lags: Option<Arc<LagSnapshot>>,
}

impl BucketStats {
    /// Returns this bucket's statistics for `scope`. Those of a consumer group are filled in later from `lags`.
    fn report(&self, scope: HistoryScope<'_>, start_ms: i64) -> HistoryMinute {
        let base = HistoryMinute {
            at: start_ms,
            nodes: 1,
            ..HistoryMinute::default()
        };
        // Zero nodes, or the sum over all nodes would appear complete.
        let unknown = HistoryMinute {
            nodes: 0,
            ..base.clone()
        };
        match scope {
            HistoryScope::Node => HistoryMinute {
                leads: Some(self.leads),
                disk_used_bytes: self.disk.map(|(used, _)| used),
                disk_size_bytes: self.disk.map(|(_, size)| size),
                ..with_flow(base, self.all)
            },
            HistoryScope::Topic(name) => match self.topics.get(name) {
                Some(flow) => with_flow(base, *flow),
                None if self.is_truncated => unknown,
                None => with_flow(base, TrafficFlow::default()),
            },
            HistoryScope::ConsumerGroup(_) => unknown,
        }
    }
}

fn with_flow(minute: HistoryMinute, flow: TrafficFlow) -> HistoryMinute {
    HistoryMinute {
        messages_in: Some(flow.incoming.messages),
        bytes_in: Some(flow.incoming.bytes),
        messages_out: Some(flow.outgoing.messages),
        bytes_out: Some(flow.outgoing.bytes),
        ..minute
    }
}

/// Keeps the `max` entries with the greatest values. Returns true if it dropped any.
fn keep_greatest<K: Eq + Hash, V>(table: &mut HashMap<K, V>, max: usize, value: impl Fn(&V) -> u64) -> bool {
    if table.len() <= max {
        return false;
    }
    let mut all: Vec<(K, V)> = table.drain().collect();
    all.select_nth_unstable_by_key(max, |(_, entry)| Reverse(value(entry)));
    all.truncate(max);
    *table = all.into_iter().collect();
    true
}

/// The statistics of this node, at two resolutions.
#[derive(Debug, Default)]
pub struct History {
    minutes: Mutex<BucketLog<MINUTE_MS, { MINUTES_MAX as usize + 1 }>>,
    /// Has no consumer lag, which is sampled only once a minute.
    recent: Mutex<BucketLog<RECENT_BUCKET_MS, { RECENT_BUCKETS_MAX as usize + 1 }>>,
}

/// `BUCKETS` buckets of `BUCKET_MS` milliseconds each. That is one more than the history needs, so that the newest
/// bucket survives a small step back of the clock.
#[derive(Debug, Default)]
struct BucketLog<const BUCKET_MS: i64, const BUCKETS: usize> {
    /// Boxed, so that the hundreds of buckets are not moved over the stack at startup.
    buckets: RateWindow<Box<BucketStats>, BUCKET_MS, BUCKETS>,
    sampled_ms: Option<i64>,
}

impl<const BUCKET_MS: i64, const BUCKETS: usize> BucketLog<BUCKET_MS, BUCKETS> {
    fn bucket_at(&mut self, at_ms: i64) -> &mut BucketStats {
        // Buckets far in the future come from a clock that was ahead.
        self.buckets.expire(at_ms + BUCKET_MS);
        if self.buckets.get(at_ms).is_none() {
            for bucket in self.buckets.values_mut() {
                let messages = |flow: &TrafficFlow| flow.incoming.messages + flow.outgoing.messages;
                bucket.is_truncated |= keep_greatest(&mut bucket.topics, HISTORY_TOPICS_MAX, messages);
            }
        }
        self.buckets.bucket_at(at_ms)
    }

    fn add(&mut self, sample: &NodeSample, now_ms: i64) {
        let sampled_ms = self.sampled_ms.replace(now_ms).unwrap_or(now_ms);
        let since = sampled_ms.clamp(now_ms - BUCKET_MS, now_ms);
        let bucket = self.bucket_at(since.midpoint(now_ms));
        bucket.all.add(sample.traffic.all);
        bucket.leads = sample.leads;
        bucket.disk = sample.disk;
        bucket.is_truncated |= sample.traffic.is_truncated;
        for (topic, flow) in &sample.traffic.topics {
            bucket.topics.entry(topic.as_str().into()).or_default().add(*flow);
        }
    }

    /// Returns the buckets that began at `since_ms` or later with their starts, oldest first.
    fn since(&self, since_ms: i64) -> impl Iterator<Item = (i64, &BucketStats)> {
        let mut buckets: Vec<_> = self.buckets.starting_in(since_ms..=i64::MAX).collect();
        buckets.sort_unstable_by_key(|(start_ms, _)| *start_ms);
        buckets.into_iter().map(|(start_ms, bucket)| (start_ms, &**bucket))
    }
}

impl History {
    /// Adds a sample to the bucket that contains most of the time since the last sample. A sample taken just after the
    /// end of a bucket therefore counts for that bucket.
    pub fn add(&self, sample: NodeSample, now_ms: i64) {
        self.minutes.lock().add(&sample, now_ms);
        self.recent.lock().add(&sample, now_ms);
    }

    /// Stores the lags of consumer groups for the current minute.
    pub fn set_lags(&self, mut lags: LagSnapshot, now_ms: i64) {
        lags.truncate();
        self.minutes.lock().bucket_at(now_ms).lags = Some(Arc::new(lags));
    }

    /// Returns the minutes that began at `since_ms` or later, oldest first.
    pub fn query(&self, scope: HistoryScope<'_>, since_ms: i64) -> Vec<HistoryMinute> {
        let log = self.minutes.lock();
        let minutes: Vec<(HistoryMinute, Option<Arc<LagSnapshot>>)> = log
            .since(since_ms)
            .map(|(start_ms, minute)| (minute.report(scope, start_ms), minute.lags.clone()))
            .collect();
        drop(log);
        // Outside the lock, because there can be many queues.
        let reports = minutes.into_iter().map(|(minute, lags)| match (scope, lags) {
            (HistoryScope::ConsumerGroup(name), Some(lags)) => lags.report(name, minute),
            _ => minute,
        });
        reports.collect()
    }

    /// Returns the buckets of [`RECENT_BUCKET_MS`] that began at `since_ms` or later, oldest first.
    pub fn query_recent(&self, scope: HistoryScope<'_>, since_ms: i64) -> Vec<HistoryMinute> {
        let log = self.recent.lock();
        let buckets = log.since(since_ms);
        buckets
            .map(|(start_ms, bucket)| bucket.report(scope, start_ms))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use flotilla_connected_clients::totals::TrafficAmount;

    use super::*;

    /// The beginning of a minute.
    const BEGUN: i64 = 1_700_000_040_000;

    fn flow(messages_in: u64, messages_out: u64) -> TrafficFlow {
        let amount = |messages| TrafficAmount {
            messages,
            bytes: 10 * messages,
        };
        TrafficFlow {
            incoming: amount(messages_in),
            outgoing: amount(messages_out),
        }
    }

    fn sample(topics: &[(&str, u64)]) -> NodeSample {
        let traffic = TrafficDelta {
            all: flow(topics.iter().map(|(_, messages)| messages).sum(), 0),
            topics: topics
                .iter()
                .map(|(topic, messages)| ((*topic).to_owned(), flow(*messages, 0)))
                .collect(),
            is_truncated: false,
        };
        NodeSample {
            traffic,
            leads: 2,
            disk: Some((30, 100)),
        }
    }

    /// Minutes since the beginning, with what came in.
    fn came_in(history: &History, scope: HistoryScope<'_>) -> Vec<(i64, Option<u64>)> {
        let minutes = history.query(scope, 0).into_iter();
        let told = minutes.map(|minute| ((minute.at - BEGUN) / MINUTE_MS, minute.messages_in));
        told.collect()
    }

    fn queue(topic: &str, queue: u32, lag: i64) -> QueueLag {
        QueueLag {
            topic: topic.to_owned(),
            queue,
            consumer_offset: Some(5),
            next: 5,
            max_offset: 5 + lag,
            ..QueueLag::default()
        }
    }

    #[test]
    fn samples_are_attributed_to_their_minute() {
        let history = History::default();
        history.add(sample(&[]), BEGUN + 1_000);
        history.add(sample(&[("T", 3)]), BEGUN + 30_000);
        // Just after its end.
        history.add(sample(&[("T", 4), ("U", 1)]), BEGUN + 60_050);
        history.add(sample(&[("T", 5)]), BEGUN + 70_000);
        assert_eq!(came_in(&history, HistoryScope::Node), [(0, Some(8)), (1, Some(5))]);
        assert_eq!(
            came_in(&history, HistoryScope::Topic("T")),
            [(0, Some(7)), (1, Some(5))]
        );
        assert_eq!(
            came_in(&history, HistoryScope::Topic("U")),
            [(0, Some(1)), (1, Some(0))]
        );
        let last = history.query(HistoryScope::Node, BEGUN + MINUTE_MS);
        let expected = HistoryMinute {
            at: BEGUN + MINUTE_MS,
            nodes: 1,
            messages_in: Some(5),
            bytes_in: Some(50),
            messages_out: Some(0),
            bytes_out: Some(0),
            leads: Some(2),
            disk_used_bytes: Some(30),
            disk_size_bytes: Some(100),
            ..HistoryMinute::default()
        };
        assert_eq!(last, [expected]);
    }

    #[test]
    fn recent_history_has_short_buckets_and_is_bounded() {
        let history = History::default();
        for bucket in 1..=60 {
            history.add(sample(&[("T", 7)]), BEGUN + bucket * RECENT_BUCKET_MS + 50);
        }
        let recent = history.query_recent(HistoryScope::Topic("T"), 0);
        assert_eq!(recent.len() as i64, RECENT_BUCKETS_MAX);
        assert!(recent.iter().all(|bucket| bucket.messages_in == Some(7)));
        let last = history.query_recent(HistoryScope::Node, BEGUN + 59 * RECENT_BUCKET_MS);
        assert_eq!((last.len(), last[0].at), (1, BEGUN + 59 * RECENT_BUCKET_MS));
        assert_eq!(came_in(&history, HistoryScope::Node).last(), Some(&(9, Some(42))));
    }

    #[test]
    fn minute_history_is_bounded_and_handles_clock_jumps() {
        let history = History::default();
        for minute in 0..MINUTES_MAX + 10 {
            history.add(sample(&[("T", 1)]), BEGUN + minute * MINUTE_MS + 30_000);
        }
        let told = came_in(&history, HistoryScope::Node);
        assert_eq!((told.len() as i64, told[0].0), (MINUTES_MAX, 10));
        history.add(sample(&[("T", 1)]), BEGUN + 100 * MINUTE_MS + 30_000);
        let told = came_in(&history, HistoryScope::Node);
        assert_eq!(told[told.len() - 2..], [(100, Some(2)), (101, Some(1))]);
        // A whole day ahead.
        history.add(sample(&[("T", 7)]), BEGUN + 1_440 * MINUTE_MS + 30_000);
        assert_eq!(came_in(&history, HistoryScope::Node), [(1_440, Some(7))]);
    }

    #[test]
    fn least_active_topics_are_evicted_when_minute_ends() {
        let history = History::default();
        let names: Vec<String> = (0..=HISTORY_TOPICS_MAX).map(|number| format!("t{number}")).collect();
        let topics: Vec<(&str, u64)> = names.iter().map(String::as_str).zip(1..).collect();
        history.add(sample(&topics), BEGUN + 1_000);
        assert_eq!(came_in(&history, HistoryScope::Topic("t0")), [(0, Some(1))]);
        history.add(sample(&[]), BEGUN + 61_000);
        history.add(sample(&[]), BEGUN + 62_000);
        let told = |topic| came_in(&history, HistoryScope::Topic(topic))[0].1;
        // Nobody knows whether the dropped topic had any.
        assert_eq!((told("t0"), told("t1"), told("other")), (None, Some(2), None));
        let kept = history.minutes.lock();
        assert_eq!(kept.buckets.get(BEGUN).unwrap().topics.len(), HISTORY_TOPICS_MAX);
    }

    #[test]
    fn topic_missing_from_truncated_sample_is_unknown_not_zero() {
        let history = History::default();
        let mut looked = sample(&[("T", 3)]);
        looked.traffic.is_truncated = true;
        history.add(looked, BEGUN + 1_000);
        assert_eq!(came_in(&history, HistoryScope::Topic("T")), [(0, Some(3))]);
        assert_eq!(came_in(&history, HistoryScope::Topic("busy")), [(0, None)]);
        let nodes = ["T", "busy"].map(|topic| history.query(HistoryScope::Topic(topic), 0)[0].nodes);
        assert_eq!(nodes, [1, 0]);
    }

    #[test]
    fn consumer_group_lag_is_recorded_per_queue() {
        let history = History::default();
        history.add(sample(&[]), BEGUN);
        let unseen = history.query(HistoryScope::ConsumerGroup("A"), 0).remove(0);
        assert_eq!((unseen.nodes, unseen.lag), (0, None), "nobody looked");
        let mut lags = LagSnapshot::default();
        lags.add("A", &[queue("T", 0, 7), queue("T", 1, 0), queue("U", 0, 2)]);
        lags.add("done", &[queue("T", 0, 0)]);
        history.set_lags(lags, BEGUN + 100);
        let told = |group| history.query(HistoryScope::ConsumerGroup(group), 0).remove(0);
        assert_eq!((told("A").lag, told("done").lag), (Some(9), Some(0)));
        assert_eq!((told("A").nodes, told("done").nodes), (1, 1));
        let queues = [("T", 7), ("U", 2)].map(|(topic, lag)| (topic.to_owned(), [(0, lag)].into()));
        assert_eq!(told("A").queues, queues.into());
    }

    #[test]
    fn consumer_groups_with_largest_lag_are_retained() {
        let history = History::default();
        let mut lags = LagSnapshot::default();
        for number in 0..5 * HISTORY_GROUPS_MAX {
            let queues: Vec<QueueLag> = (0..3)
                .map(|queue_number| queue("T", queue_number, 1 + number as i64))
                .collect();
            lags.add(&number.to_string(), &queues);
            assert!(lags.groups.len() <= 2 * HISTORY_GROUPS_MAX && lags.queues <= 2 * HISTORY_QUEUES_MAX);
        }
        history.set_lags(lags, BEGUN);
        let told = |number: usize| {
            history
                .query(HistoryScope::ConsumerGroup(&number.to_string()), 0)
                .remove(0)
        };
        let first = told(5 * HISTORY_GROUPS_MAX - 1);
        assert_eq!((first.lag, first.queues["T"].len()), (Some(3_000), 3));
        let last = told(4 * HISTORY_GROUPS_MAX);
        assert_eq!((last.lag, last.queues.len()), (Some(3 * 801), 0), "only the sum");
        assert_eq!((told(0).nodes, told(0).lag), (0, None), "it went");
        let kept = history.minutes.lock();
        let queues = kept.buckets.get(BEGUN).unwrap().lags.as_ref().map(|lags| lags.queues);
        assert_eq!(queues, Some(HISTORY_QUEUES_MAX / 3 * 3));
    }
}
