//! Measures the write load of each queue in a Raft group that this node leads, in messages and bytes per second.
//!
//! The rates are exponentially weighted moving averages over the last few minutes. On the leader, apply feeds the meter
//! once per entry; the meter is not part of the replicated state. Instead of decaying all sums over time, it adds new
//! messages with a growing weight, so idle queues cost nothing and are eventually evicted. Reads are not measured: any
//! replica can serve them, so they do not load the leader.
//!
//! Only leaders measure. A new leader starts from zero, and so does a queue that moved. A crash loses the averages,
//! which become useful again after a few seconds.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_controller::planning::Rate;
use flotilla_state::effects::IndexBatch;
use parking_lot::Mutex;

/// Time constant of the average: the weight of a message decays by a factor of e in this time.
const DECAY_TIME: Duration = Duration::from_secs(120);
/// How long a replica must have been leader before its rates are used.
const WARM_UP_TIME: Duration = Duration::from_secs(5);
/// Lower bound on the measurement period that a rate is computed over.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// A queue is evicted once its decayed sum falls below this value, which equals one message nine minutes ago.
const MESSAGES_MIN: f64 = 0.01;
/// Above this weight, reached every three hours, all sums are rescaled to a weight of 1.
const WEIGHT_MAX: f64 = 1e40;
/// Maximum number of queues measured individually. Further queues share one sum.
const QUEUES_MAX: usize = 100_000;
/// Number of queues below which idle queues are not evicted.
const EVICTION_QUEUES_MIN: usize = 1_024;
/// Minimum interval between two scans for idle queues.
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);

type QueueName = (Arc<str>, u32);

#[derive(Debug, Default)]
pub struct LoadMeter {
    /// `None` if this replica is not the leader.
    measured: Mutex<Option<Measurement>>,
}

/// The rates that a leader measured.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupRates {
    /// How long the replica has been leader.
    pub measured_for: Duration,
    /// By topic and queue.
    pub queues: Vec<(Arc<str>, u32, Rate)>,
    /// The rate of messages that were not counted by queue.
    pub others: Rate,
}

impl GroupRates {
    /// Returns the combined rate of all queues.
    pub fn all(&self) -> Rate {
        let mut all = self.others;
        self.queues.iter().for_each(|(_, _, rate)| all += *rate);
        all
    }

    /// Returns whether the rates were measured for long enough to be used.
    pub fn is_settled(&self) -> bool {
        self.measured_for >= WARM_UP_TIME
    }
}

impl LoadMeter {
    /// Starts measuring. Called when this replica becomes leader.
    pub fn begin(&self, now: Instant) {
        *self.measured.lock() = Some(Measurement::new(now));
    }

    /// Stops measuring. Called when this replica loses leadership.
    pub fn end(&self) {
        *self.measured.lock() = None;
    }

    /// Records stored messages, if this replica is the leader.
    pub fn record_batches(&self, batches: &[IndexBatch], now: Instant) {
        if let Some(measured) = &mut *self.measured.lock() {
            measured.record_batches(batches, now);
        }
    }

    /// Resets the measurement of a queue whose open segment left or arrived.
    pub fn reset_queue(&self, topic: &str, queue: u32, now: Instant) {
        if let Some(measured) = &mut *self.measured.lock() {
            measured.reset_queue(topic, queue, now);
        }
    }

    /// Returns the measured rates, or `None` if this replica is not the leader.
    pub fn rates(&self, now: Instant) -> Option<GroupRates> {
        self.measured.lock().as_ref().map(|measured| measured.rates(now))
    }

    /// Returns the rates of a topic's measured queues by queue number, or `None` if this replica is not the leader.
    pub fn rates_of(&self, topic: &str, now: Instant) -> Option<BTreeMap<u32, Rate>> {
        let measured = self.measured.lock();
        Some(measured.as_ref()?.rates_of(topic, now))
    }
}

#[derive(Debug)]
struct Measurement {
    since: Instant,
    /// When the weight was 1.
    origin: Instant,
    queues: HashMap<QueueName, WeightedSums>,
    others: WeightedSums,
    /// The number of queues at which idle queues are next evicted.
    evict_at: usize,
    /// The earliest time of the next eviction.
    evict_after: Instant,
}

/// Message and byte totals, with each message weighted by its arrival time.
#[derive(Clone, Copy, Debug)]
struct WeightedSums {
    since: Instant,
    messages: f64,
    bytes: f64,
}

impl WeightedSums {
    fn new(since: Instant) -> Self {
        Self {
            since,
            messages: 0.0,
            bytes: 0.0,
        }
    }

    fn add(&mut self, batch: &IndexBatch, weight: f64) {
        self.messages += batch.messages.len() as f64 * weight;
        self.bytes += batch.bytes as f64 * weight;
    }

    fn rate(&self, weight: f64, now: Instant) -> Rate {
        let elapsed = now.saturating_duration_since(self.since).max(PERIOD_MIN);
        // The integral of the weight over the elapsed time.
        let seconds = DECAY_TIME.as_secs_f64() * (1.0 - (-elapsed.div_duration_f64(DECAY_TIME)).exp());
        Rate {
            messages: self.messages / weight / seconds,
            bytes: self.bytes / weight / seconds,
        }
    }

    fn scale(&mut self, by: f64) {
        self.messages *= by;
        self.bytes *= by;
    }
}

impl Measurement {
    fn new(now: Instant) -> Self {
        Self {
            since: now,
            origin: now,
            queues: HashMap::new(),
            others: WeightedSums::new(now),
            evict_at: EVICTION_QUEUES_MIN,
            evict_after: now,
        }
    }

    /// Returns the weight of a message that arrives at `now`.
    fn weight(&self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.origin);
        elapsed.div_duration_f64(DECAY_TIME).exp()
    }

    fn record_batches(&mut self, batches: &[IndexBatch], now: Instant) {
        let mut weight = self.weight(now);
        if weight > WEIGHT_MAX {
            self.queues.values_mut().for_each(|sums| sums.scale(1.0 / weight));
            self.others.scale(1.0 / weight);
            self.origin = now;
            weight = 1.0;
        }
        for batch in batches {
            let name = (batch.topic.clone(), batch.queue.queue());
            if let Some(sums) = self.queues.get_mut(&name) {
                sums.add(batch, weight);
            } else if self.make_space(now) {
                let mut sums = WeightedSums::new(self.since);
                sums.add(batch, weight);
                self.queues.insert(name, sums);
            } else {
                self.others.add(batch, weight);
            }
        }
    }

    /// Evicts idle queues if a scan is due, and returns whether one more queue can be measured.
    fn make_space(&mut self, now: Instant) -> bool {
        if self.queues.len() >= self.evict_at && now >= self.evict_after {
            let weight = self.weight(now);
            self.queues.retain(|_, sums| sums.messages / weight >= MESSAGES_MIN);
            self.evict_at = (2 * self.queues.len()).clamp(EVICTION_QUEUES_MIN, QUEUES_MAX);
            self.evict_after = now + EVICTION_INTERVAL;
        }
        self.queues.len() < QUEUES_MAX
    }

    fn reset_queue(&mut self, topic: &str, queue: u32, now: Instant) {
        let name = (Arc::from(topic), queue);
        self.queues.remove(&name);
        if self.make_space(now) {
            self.queues.insert(name, WeightedSums::new(now));
        }
    }

    fn rates(&self, now: Instant) -> GroupRates {
        let weight = self.weight(now);
        let queues = self.queues.iter();
        let queues = queues.filter(|(_, sums)| sums.messages / weight >= MESSAGES_MIN);
        let queues = queues.map(|((topic, queue), sums)| (topic.clone(), *queue, sums.rate(weight, now)));
        GroupRates {
            measured_for: now.saturating_duration_since(self.since),
            queues: queues.collect(),
            others: self.others.rate(weight, now),
        }
    }

    fn rates_of(&self, topic: &str, now: Instant) -> BTreeMap<u32, Rate> {
        let weight = self.weight(now);
        let queues = self.queues.iter().filter(|((name, _), _)| &**name == topic);
        queues
            .map(|((_, queue), sums)| (*queue, sums.rate(weight, now)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use flotilla_state::records::QueueId;

    use super::*;

    fn batch(topic: &str, queue: u32, messages: usize) -> IndexBatch {
        IndexBatch {
            topic: Arc::from(topic),
            queue: QueueId::new(1, queue),
            first_offset: 0,
            store_time: 0,
            messages: vec![(0, 0); messages],
            bytes: 100 * messages as u64,
        }
    }

    fn seconds(begun: Instant, seconds: u64) -> Instant {
        begun + Duration::from_secs(seconds)
    }

    /// So many messages in every second of a stretch.
    fn feed(meter: &LoadMeter, begun: Instant, stretch: std::ops::Range<u64>, batch: &IndexBatch) {
        for second in stretch {
            meter.record_batches(std::slice::from_ref(batch), seconds(begun, second));
        }
    }

    fn messages(meter: &LoadMeter, now: Instant) -> f64 {
        meter.rates(now).unwrap().all().messages
    }

    #[test]
    fn steady_rate_converges_in_seconds_and_stays_accurate() {
        let begun = Instant::now();
        for (upto, within) in [(10, 0.1), (60, 0.02), (3_600, 0.01), (86_400, 0.01)] {
            let meter = LoadMeter::default();
            meter.begin(begun);
            feed(&meter, begun, 0..upto, &batch("t", 3, 50));
            let rates = meter.rates(seconds(begun, upto)).unwrap();
            let [(topic, queue, rate)] = &rates.queues[..] else {
                panic!("{rates:?}")
            };
            assert_eq!((&**topic, *queue), ("t", 3));
            assert!((rate.messages / 50.0 - 1.0).abs() < within, "after {upto} s: {rate:?}");
            assert!((rate.bytes / 5_000.0 - 1.0).abs() < within, "after {upto} s: {rate:?}");
        }
    }

    #[test]
    fn initial_burst_does_not_inflate_rate_and_idle_rate_decays() {
        let (meter, begun) = (LoadMeter::default(), Instant::now());
        meter.begin(begun);
        meter.record_batches(&[batch("t", 0, 100)], begun);
        assert!(messages(&meter, begun) <= 100.0 / 0.99, "a hundred in no time");
        assert!(!meter.rates(seconds(begun, 4)).unwrap().is_settled());
        feed(&meter, begun, 1..600, &batch("t", 0, 100));
        let last = messages(&meter, seconds(begun, 600));
        let later = messages(&meter, seconds(begun, 720));
        assert!((later / last - (-1_f64).exp()).abs() < 0.01, "{last} then {later}");
        assert_eq!(meter.rates(seconds(begun, 6_000)).unwrap().queues, []);
    }

    #[test]
    fn rates_are_measured_only_while_leader_and_reset_on_reelection() {
        let (meter, begun) = (LoadMeter::default(), Instant::now());
        meter.record_batches(&[batch("t", 0, 5)], begun);
        assert_eq!(meter.rates(begun), None);
        assert_eq!(meter.rates_of("t", begun), None);
        meter.begin(begun);
        feed(&meter, begun, 0..100, &batch("t", 0, 5));
        meter.end();
        assert_eq!(meter.rates(seconds(begun, 100)), None);
        meter.begin(seconds(begun, 100));
        assert_eq!(messages(&meter, seconds(begun, 100)), 0.0);
    }

    #[test]
    fn moved_queue_rate_is_measured_from_the_move() {
        let (from, to, begun) = (LoadMeter::default(), LoadMeter::default(), Instant::now());
        for meter in [&from, &to] {
            meter.begin(begun);
        }
        feed(&from, begun, 0..600, &batch("t", 0, 10));
        feed(&from, begun, 0..600, &batch("t", 1, 10));
        for meter in [&from, &to] {
            meter.reset_queue("t", 0, seconds(begun, 600));
        }
        assert!((messages(&from, seconds(begun, 600)) - 10.0).abs() < 0.2);
        feed(&to, begun, 600..620, &batch("t", 0, 10));
        assert!((messages(&to, seconds(begun, 620)) - 10.0).abs() < 1.0);
        let of_topic = to.rates_of("t", seconds(begun, 620)).unwrap();
        assert_eq!(of_topic.keys().copied().collect::<Vec<_>>(), [0]);
        assert_eq!(to.rates_of("u", begun).unwrap(), BTreeMap::new());
    }

    #[test]
    fn idle_queues_are_evicted_and_tracked_queues_are_capped() {
        let (meter, begun) = (LoadMeter::default(), Instant::now());
        meter.begin(begun);
        for queue in 0..QUEUES_MAX as u32 + 10 {
            meter.record_batches(&[batch("t", queue, 1)], begun);
        }
        let rates = meter.rates(begun).unwrap();
        assert_eq!(rates.queues.len(), QUEUES_MAX);
        assert!(rates.others.messages > 0.0);
        let later = seconds(begun, 3_600);
        meter.record_batches(&[batch("u", 0, 1)], later);
        let measured = meter.measured.lock();
        assert_eq!(measured.as_ref().unwrap().queues.len(), 1);
    }
}
