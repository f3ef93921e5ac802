//! Decides how far a node slows down bulk sends, so that consumers get their share of its processors.
//!
//! A producer keeps megabytes in flight, but a consumer reads 32 messages of a queue per round trip. On a saturated node
//! each round trip takes many times as long, so the consumer falls behind while the producer loses nothing.
//!
//! A consumer's *turnaround* is the time from a response until it reports those messages as finished. A consumer is
//! *starved* if it is behind, and its turnaround is short compared with the time that it waits for this node. A slow consumer
//! has a long turnaround and an absent one has none, so neither is ever starved. While any consumer is, the interval between
//! full log entries of sends grows. Otherwise it shrinks.

use std::collections::HashMap;
use std::hash::Hash;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::hash;

/// A consumer is behind if this many messages of a queue remain after a read. It is more than one log entry holds.
pub const BEHIND_MESSAGES: i64 = 2_048;
/// A node whose tasks start less late than this has processors to spare.
const SATURATED_DELAY: Duration = Duration::from_micros(500);
/// Official push consumers buffer about 1,000 messages of a queue, so a listener that limits their rate takes longer.
const TURNAROUND_MAX: Duration = Duration::from_millis(200);
/// A response that is not finished after this long counts as finished, so that a later one can be timed.
const UNFINISHED_MAX: Duration = Duration::from_millis(500);
/// Sends keep their rate once the node delivers this many messages for each one that it stores as a leader. That exceeds the
/// rate of all three Raft groups of the default cluster, so a consumer can catch up through one node.
const DELIVERED_PER_STORED: u64 = 4;
const INTERVAL_MIN: Duration = Duration::from_millis(1);
/// A Raft group then still stores ten full entries a second.
const INTERVAL_MAX: Duration = Duration::from_millis(100);
/// A reader is forgotten after this long without a read that left it behind.
const READER_LEASE: Duration = Duration::from_secs(2);
/// Further readers are not tracked.
const READERS_MAX: usize = 16_384;

/// Tracks the consumers that are behind, by a hash of their connection, group and queue, or of group and topic for pops.
#[derive(Debug, Default)]
pub struct LaggingReaders {
    readers: Mutex<HashMap<u64, Reader>>,
    /// Whether `readers` has any. It spares every pull and acknowledgement the lock while no consumer is behind.
    has_readers: AtomicBool,
    /// Wakes the throttling task, which sleeps while no consumer is behind.
    pub first_reader: Notify,
}

/// Whether a consumer reads on before it has finished a response.
#[derive(Clone, Copy, Debug)]
pub enum Pipelining {
    /// It does not, or it reports nothing until it reads on.
    None,
    /// A push consumer that pulls. The offset in a pull finishes the pull before the previous one.
    Pulls,
    /// A push consumer that pops. It acknowledges each message as soon as its listener returns.
    Pops,
}

impl Pipelining {
    /// Returns how many times its wait for the node a starved consumer's turnaround can be.
    fn turnaround_factor(self) -> u32 {
        match self {
            // With a longer one, it spends most of its time on its own work, which no throttle shortens.
            Self::None => 2,
            // The turnaround includes up to two such waits, and a slow listener multiplies it.
            Self::Pulls => 8,
            // With a longer one, the next response arrives before this one is finished, so the listener never lacks work.
            Self::Pops => 1,
        }
    }
}

/// A response to a consumer that is still behind.
#[derive(Clone, Copy, Debug)]
pub struct Response {
    /// What the consumer reports when it has finished the response: a pull's next offset, or the time of a pop.
    pub mark: i64,
    /// The number of reports that finish it: one offset, or an acknowledgement for each message.
    pub reports: usize,
    pub pipelining: Pipelining,
    pub requested_at: Instant,
    pub responded_at: Instant,
}

#[derive(Debug)]
struct Reader {
    /// The response whose turnaround is being measured.
    timed: Option<Response>,
    responded_at: Instant,
    /// Moving averages of the turnaround, and of the time from a request to its response.
    turnaround: Duration,
    service: Duration,
    /// See [`Pipelining::turnaround_factor`].
    factor: u32,
}

impl Reader {
    fn finish_if(&mut self, now: Instant, is_finished: impl FnOnce(&mut Response) -> bool) {
        if let Some(timed) = self.timed.take_if(is_finished) {
            self.turnaround = (3 * self.turnaround + (now - timed.responded_at)) / 4;
        }
    }

    /// Returns whether this consumer would be much faster if the node, whose tasks start `delay` late, responded at once.
    fn is_limited_by_node(&self, delay: Duration) -> bool {
        self.turnaround < TURNAROUND_MAX.min(self.factor * (delay + self.service))
    }
}

impl LaggingReaders {
    pub fn record_response(&self, reader: impl Hash, response: Response) {
        let (key, now) = (hash(reader), response.responded_at);
        let mut readers = self.readers.lock();
        if readers.len() >= READERS_MAX && !readers.contains_key(&key) {
            return;
        }
        if !self.has_readers.swap(true, Ordering::Relaxed) {
            self.first_reader.notify_one();
        }
        let factor = response.pipelining.turnaround_factor();
        let reader = readers.entry(key).or_insert(Reader {
            timed: None,
            responded_at: now,
            // It counts as slow until several responses have shown otherwise.
            turnaround: UNFINISHED_MAX,
            service: Duration::ZERO,
            factor,
        });
        reader.finish_if(now, |timed| now - timed.responded_at >= UNFINISHED_MAX);
        reader.timed.get_or_insert(response);
        // A long poll may have been parked for seconds, which must not dominate the average.
        let service = (now - response.requested_at).min(TURNAROUND_MAX / factor);
        reader.service = (3 * reader.service + service) / 4;
        (reader.responded_at, reader.factor) = (now, factor);
    }

    /// Records this many reports about the responses whose marks are in `marks`.
    pub fn record_reports(&self, reader: impl Hash, marks: impl RangeBounds<i64>, reports: usize, now: Instant) {
        if !self.is_empty()
            && let Some(reader) = self.readers.lock().get_mut(&hash(reader))
        {
            reader.finish_if(now, |timed| {
                if marks.contains(&timed.mark) {
                    timed.reports = timed.reports.saturating_sub(reports);
                }
                timed.reports == 0
            });
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.has_readers.load(Ordering::Relaxed)
    }

    /// Returns whether a consumer that has read after `since` is starved, on a node whose tasks start `delay` late. Also
    /// forgets the readers that have stopped or caught up.
    pub fn is_any_starved(&self, delay: Duration, since: Instant) -> bool {
        let mut readers = self.readers.lock();
        readers.retain(|_, reader| since < reader.responded_at + READER_LEASE);
        self.has_readers.store(!readers.is_empty(), Ordering::Relaxed);
        let is_starved = |reader: &Reader| reader.responded_at >= since && reader.is_limited_by_node(delay);
        delay >= SATURATED_DELAY && readers.values().any(is_starved)
    }
}

/// What happened on a node since the last decision.
#[derive(Clone, Copy, Debug)]
pub struct Observed {
    pub is_any_starved: bool,
    pub stored: u64,
    pub delivered: u64,
}

/// Returns the next minimum interval between two full entries of sends in a Raft group. Zero means no limit. It
/// grows faster than it shrinks, because a consumer that has fallen behind must first catch up.
pub fn next_interval(interval: Duration, observed: Observed) -> Duration {
    if observed.is_any_starved && observed.delivered < DELIVERED_PER_STORED * observed.stored {
        return (interval * 120 / 100).clamp(INTERVAL_MIN, INTERVAL_MAX);
    }
    Some(interval * 92 / 100)
        .filter(|next| *next >= INTERVAL_MIN)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Pulls 32 messages every 10 ms for five seconds, and also returns the time of the last pull. Each pull reports all but
    /// the last `buffered` messages as finished.
    fn pulling(buffered: i64) -> (LaggingReaders, Instant) {
        let (readers, mut now) = (LaggingReaders::default(), Instant::now());
        for offset in (0..500).map(|pull| 32 * pull) {
            now += 10 * MS;
            readers.record_reports("reader", ..=offset - buffered, 1, now);
            readers.record_response("reader", response(offset + 32, 1, now));
        }
        (readers, now)
    }

    fn response(mark: i64, reports: usize, now: Instant) -> Response {
        Response {
            mark,
            reports,
            pipelining: Pipelining::Pulls,
            requested_at: now,
            responded_at: now,
        }
    }

    #[test]
    fn a_prompt_consumer_is_starved_only_while_it_reads_from_a_late_node() {
        let (readers, now) = pulling(32);
        assert!(readers.is_any_starved(5 * MS, now));
        assert!(!readers.is_any_starved(MS, now), "most of its time is spent elsewhere");
        assert!(!readers.is_any_starved(5 * MS, now + MS), "it has stopped");
        assert!(!readers.is_any_starved(5 * MS, now + READER_LEASE) && readers.is_empty());
    }

    #[test]
    fn a_consumer_with_a_full_buffer_or_a_stuck_message_is_never_starved() {
        for (readers, now) in [1_000, 1_000_000].map(pulling) {
            assert!(!readers.is_any_starved(1_000 * MS, now));
        }
    }

    #[test]
    fn a_pop_is_finished_by_its_last_acknowledgement() {
        for acknowledged in [31, 32] {
            let (readers, mut now) = (LaggingReaders::default(), Instant::now());
            for pop_time in 0..100 {
                now += 10 * MS;
                readers.record_reports("reader", pop_time - 1..pop_time, acknowledged, now);
                readers.record_response("reader", response(pop_time, 32, now));
            }
            assert_eq!(readers.is_any_starved(5 * MS, now), acknowledged == 32);
        }
    }

    #[test]
    fn a_consumer_without_a_buffer_is_starved_only_if_it_works_little_longer_than_it_waits() {
        for (work, wait, is_starved) in [(30, 5, false), (13, 5, false), (10, 5, true), (150, 90, true)] {
            let (readers, mut now) = (LaggingReaders::default(), Instant::now());
            for pop_time in 0..100 {
                now += work * MS;
                readers.record_reports("reader", pop_time - 1..pop_time, 1, now);
                let requested_at = now;
                now += wait * MS;
                let popped = Response {
                    pipelining: Pipelining::None,
                    requested_at,
                    ..response(pop_time, 1, now)
                };
                readers.record_response("reader", popped);
            }
            assert_eq!(readers.is_any_starved(MS, now), is_starved, "{work} ms of work");
        }
    }

    #[test]
    fn a_push_consumer_that_pops_is_starved_only_if_it_finishes_a_response_before_the_next() {
        for (work, is_starved) in [(10, true), (45, true), (55, false), (150, false)] {
            let (readers, start) = (LaggingReaders::default(), Instant::now());
            let arrival = |pop: i64| start + u32::try_from(pop).unwrap() * 50 * MS;
            let mut unfinished = 1..1;
            for pop in 1..=100 {
                while !unfinished.is_empty() && arrival(unfinished.start) + work * MS <= arrival(pop) {
                    let done = unfinished.next().unwrap();
                    readers.record_reports("reader", done..=done, 1, arrival(done) + work * MS);
                }
                let popped = Response {
                    pipelining: Pipelining::Pops,
                    requested_at: arrival(pop - 1),
                    ..response(pop, 1, arrival(pop))
                };
                readers.record_response("reader", popped);
                unfinished.end += 1;
            }
            assert_eq!(
                readers.is_any_starved(MS, arrival(100)),
                is_starved,
                "{work} ms of work"
            );
        }
    }

    #[test]
    fn the_interval_is_bounded_and_returns_to_zero() {
        let settled = |from, is_any_starved, delivered| {
            let observed = Observed {
                is_any_starved,
                stored: 100,
                delivered,
            };
            (0..60).fold(from, |interval, _| next_interval(interval, observed))
        };
        assert_eq!(settled(Duration::ZERO, true, 100), INTERVAL_MAX);
        assert_eq!(settled(INTERVAL_MAX, false, 100), Duration::ZERO);
        assert_eq!(settled(INTERVAL_MAX, true, 100 * DELIVERED_PER_STORED), Duration::ZERO);
    }
}
