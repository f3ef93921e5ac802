//! Collects the runtime statistics that admin tools query: rates over 10 seconds, 1 minute and 10 minutes, recent send
//! latencies, and the totals at the last two midnights.
//!
//! The counters run for the life of the process; this module samples them at the start of each 10-second interval. An
//! interval without requests is skipped, since nothing was counted in it. Days are in UTC.
//!
//! Invariant: a request costs a few relaxed atomics, and a lock is taken once per interval.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::rate_window::RateWindow;

/// Length of a sampling interval.
const INTERVAL_SECONDS: i64 = 10;
/// The windows over which rates are computed, in seconds.
const SPANS: [i64; 3] = [10, 60, 600];
/// Intervals kept: the longest window, the interval before it, and the current one.
const INTERVALS_MAX: usize = 62;
const DAY: Duration = Duration::from_secs(86_400);

/// Exclusive upper bounds of the send latency buckets, in milliseconds. One more bucket holds slower sends.
const BUCKET_BOUNDS_MS: [u64; 12] = [1, 10, 50, 100, 200, 500, 1_000, 2_000, 3_000, 4_000, 5_000, 10_000];
/// Finer buckets, four per power of two of microseconds.
const FINE_BUCKETS: usize = 4 * 32;

/// The totals at the start of each interval, in seconds since the process started.
type Intervals = RateWindow<Totals, INTERVAL_SECONDS, INTERVALS_MAX>;

/// Counters since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Messages stored.
    pub stored: u64,
    /// Messages delivered to consumers.
    pub delivered: u64,
    /// Pulls that found messages.
    pub found: u64,
    /// Pulls that found none.
    pub missed: u64,
}

#[derive(Debug)]
pub struct RuntimeStats {
    begun: Instant,
    /// Start of the next interval, in seconds after `begun`.
    next_at: AtomicI64,
    samples: Mutex<Samples>,
    missed: AtomicU64,
    failed: AtomicU64,
    /// Used in alternate minutes.
    sends: [SendHistogram; 2],
    longest_send_ms: AtomicU64,
    longest_read_ms: AtomicU64,
}

#[derive(Debug)]
struct Samples {
    intervals: Intervals,
    midnight: Instant,
    this_morning: Totals,
    yesterday_morning: Totals,
}

#[derive(Debug)]
struct SendHistogram {
    buckets: [AtomicU64; BUCKET_BOUNDS_MS.len() + 1],
    fine: [AtomicU64; FINE_BUCKETS],
}

/// The statistics of [`RuntimeStats`] at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct RuntimeSnapshot {
    /// Rates per second for each window: stored, delivered, found, missed.
    pub rates: [[f64; 4]; 3],
    /// Totals at the last midnight.
    pub this_morning: Totals,
    /// Totals at the midnight before.
    pub yesterday_morning: Totals,
    /// Latency histogram of the sends in this minute and the last.
    pub send_buckets: [u64; BUCKET_BOUNDS_MS.len() + 1],
    /// Their 99th and 99.9th latency percentiles, in milliseconds.
    pub send_ms: [f64; 2],
    /// The longest send since the start, in milliseconds.
    pub longest_send_ms: u64,
    /// The longest message read since the start, in milliseconds.
    pub longest_read_ms: u64,
    /// Sends that were rejected or failed.
    pub failed_sends: u64,
    /// How long the node has been running.
    pub uptime: Duration,
}

impl SendHistogram {
    fn new() -> Self {
        Self {
            buckets: std::array::from_fn(|_| AtomicU64::new(0)),
            fine: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    fn clear(&self) {
        let all = self.buckets.iter().chain(&self.fine);
        all.for_each(|bucket| bucket.store(0, Ordering::Relaxed));
    }
}

impl RuntimeStats {
    /// Starts collecting at `now`, whose Unix time is `now_ms`.
    pub fn new(now: Instant, now_ms: i64) -> Self {
        let mut intervals = Intervals::default();
        *intervals.bucket_at(0) = Totals::default();
        Self {
            begun: now,
            next_at: AtomicI64::new(INTERVAL_SECONDS),
            samples: Mutex::new(Samples {
                intervals,
                midnight: now + until_midnight(now_ms),
                this_morning: Totals::default(),
                yesterday_morning: Totals::default(),
            }),
            missed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            sends: [SendHistogram::new(), SendHistogram::new()],
            longest_send_ms: AtomicU64::new(0),
            longest_read_ms: AtomicU64::new(0),
        }
    }

    /// Samples the totals if a new interval has begun. Call it before counting a request.
    pub fn sample(&self, totals: impl FnOnce() -> Totals, now: Instant) {
        let second = now.saturating_duration_since(self.begun).as_secs() as i64;
        if second < self.next_at.load(Ordering::Relaxed) {
            return;
        }
        let mut samples = self.samples.lock();
        let (start, totals) = (Intervals::start_of(second), totals());
        // Another thread may have sampled while this one waited for the lock.
        let last = self.next_at.load(Ordering::Relaxed) - INTERVAL_SECONDS;
        if start <= last {
            return;
        }
        *samples.intervals.bucket_at(start) = totals;
        self.next_at.store(start + INTERVAL_SECONDS, Ordering::Relaxed);
        let minute = start / 60;
        match minute - last / 60 {
            0 => {}
            1 => self.sends[minute as usize % 2].clear(),
            _ => self.sends.iter().for_each(SendHistogram::clear),
        }
        if now >= samples.midnight {
            let before = now.duration_since(samples.midnight);
            samples.yesterday_morning = match before < DAY {
                true => samples.this_morning,
                false => totals,
            };
            samples.this_morning = totals;
            samples.midnight = now + DAY - Duration::from_secs(before.as_secs() % DAY.as_secs());
        }
    }

    /// Records `sends` sends that completed with the same latency.
    pub fn record_sends(&self, took: Duration, stored: bool, sends: u64) {
        let ms = millis(took);
        self.longest_send_ms.fetch_max(ms, Ordering::Relaxed);
        if !stored {
            self.failed.fetch_add(sends, Ordering::Relaxed);
        }
        // Use the minute of the current interval, so that `sample` clears these counts at the right time.
        let minute = (self.next_at.load(Ordering::Relaxed) - INTERVAL_SECONDS) / 60;
        let times = &self.sends[minute as usize % 2];
        let bucket = BUCKET_BOUNDS_MS.iter().position(|below| ms < *below);
        times.buckets[bucket.unwrap_or(BUCKET_BOUNDS_MS.len())].fetch_add(sends, Ordering::Relaxed);
        times.fine[fine_bucket(took)].fetch_add(sends, Ordering::Relaxed);
    }

    /// Records a pull that found no message.
    pub fn record_missed_pull(&self) {
        self.missed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of pulls that found no message.
    pub fn missed_pulls(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    /// Records the duration of a message read.
    pub fn record_read(&self, took: Duration) {
        self.longest_read_ms.fetch_max(millis(took), Ordering::Relaxed);
    }

    /// Returns the statistics up to the current `totals`.
    pub fn snapshot(&self, totals: Totals, now: Instant) -> RuntimeSnapshot {
        self.sample(|| totals, now);
        let uptime = now.saturating_duration_since(self.begun);
        let samples = self.samples.lock();
        let both = |of: &dyn Fn(&SendHistogram) -> u64| self.sends.iter().map(of).sum::<u64>();
        let fine = (0..FINE_BUCKETS).map(|bucket| both(&|times| times.fine[bucket].load(Ordering::Relaxed)));
        let fine: Vec<u64> = fine.collect();
        RuntimeSnapshot {
            rates: SPANS.map(|span| samples.rates(span, totals, uptime.as_secs() as i64)),
            this_morning: samples.this_morning,
            yesterday_morning: samples.yesterday_morning,
            send_buckets: std::array::from_fn(|bucket| both(&|times| times.buckets[bucket].load(Ordering::Relaxed))),
            send_ms: [0.99, 0.999].map(|part| quantile(&fine, part)),
            longest_send_ms: self.longest_send_ms.load(Ordering::Relaxed),
            longest_read_ms: self.longest_read_ms.load(Ordering::Relaxed),
            failed_sends: self.failed.load(Ordering::Relaxed),
            uptime,
        }
    }
}

impl Samples {
    fn rates(&self, span: i64, totals: Totals, second: i64) -> [f64; 4] {
        let first = (Intervals::start_of(second) - span).max(0);
        let before = self
            .intervals
            .starting_in(first..=i64::MAX)
            .min_by_key(|(start, _)| *start);
        // Without a sample there has been no request in the window.
        let before = before.map_or(totals, |(_, before)| *before);
        let seconds = (second + 1 - first) as f64;
        let rate = |of: fn(Totals) -> u64| of(totals).saturating_sub(of(before)) as f64 / seconds;
        [
            rate(|totals| totals.stored),
            rate(|totals| totals.delivered),
            rate(|totals| totals.found),
            rate(|totals| totals.missed),
        ]
    }
}

fn until_midnight(now_ms: i64) -> Duration {
    let day_ms = 86_400_000;
    Duration::from_millis(u64::try_from(day_ms - now_ms.rem_euclid(day_ms)).unwrap_or_default())
}

fn millis(took: Duration) -> u64 {
    u64::try_from(took.as_millis()).unwrap_or(u64::MAX)
}

fn fine_bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros())
        .unwrap_or(u64::MAX)
        .clamp(1, (1 << 32) - 1);
    let doubling = micros.ilog2();
    4 * doubling as usize + ((micros << 2 >> doubling) & 3) as usize
}

/// Returns a quantile of the send latency in milliseconds, overestimated by at most 25%.
fn quantile(fine: &[u64], part: f64) -> f64 {
    let all: u64 = fine.iter().sum();
    let wanted = (all as f64 * part).ceil() as u64;
    let mut counted = 0;
    let bucket = fine.iter().position(|count| {
        counted += count;
        all > 0 && counted >= wanted
    });
    bucket.map_or(0.0, |bucket| {
        let (doubling, quarter) = (bucket / 4, bucket % 4);
        (5 + quarter) as f64 / 4.0 * 2_f64.powi(doubling as i32) / 1_000.0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten seconds to midnight of some day.
    const EVENING_MS: i64 = 20_000 * 86_400_000 - 10_000;

    fn stored(stored: u64) -> Totals {
        Totals {
            stored,
            ..Totals::default()
        }
    }

    #[test]
    fn rates_cover_only_their_recent_window() {
        let begun = Instant::now();
        let pace = RuntimeStats::new(begun, EVENING_MS);
        let at = |seconds| begun + Duration::from_secs(seconds);
        for second in 0..1_000 {
            pace.sample(|| stored(second * 5), at(second));
        }
        let rates = |snapshot: RuntimeSnapshot| snapshot.rates.map(|rates| rates[0]);
        for rate in rates(pace.snapshot(stored(5_000), at(999))) {
            assert!((4.9..=5.1).contains(&rate), "{rate}");
        }
        let [ten, minute, ten_minutes] = rates(pace.snapshot(stored(5_000), at(1_100)));
        assert_eq!((ten, minute), (0.0, 0.0));
        assert!((3.5..=4.5).contains(&ten_minutes), "{ten_minutes}");
        assert_eq!(rates(pace.snapshot(stored(5_000), at(100_000))), [0.0; 3]);
    }

    #[test]
    fn daily_totals_roll_over_at_day_boundary() {
        let begun = Instant::now();
        let pace = RuntimeStats::new(begun, EVENING_MS);
        let at = |hours: u64| begun + Duration::from_secs(3_600 * hours);
        let mornings = |totals, now| {
            let snapshot = pace.snapshot(stored(totals), now);
            (snapshot.yesterday_morning.stored, snapshot.this_morning.stored)
        };
        assert_eq!(mornings(7, begun), (0, 0));
        assert_eq!(mornings(7, at(1)), (0, 7));
        assert_eq!(mornings(9, at(23)), (0, 7));
        assert_eq!(mornings(12, at(25)), (7, 12));
        // Nothing came for a whole day.
        assert_eq!(mornings(12, at(75)), (12, 12));
    }

    #[test]
    fn sends_are_counted_in_latency_buckets() {
        let begun = Instant::now();
        let pace = RuntimeStats::new(begun, EVENING_MS);
        for _ in 0..990 {
            pace.record_sends(Duration::from_micros(700), true, 1);
        }
        for _ in 0..10 {
            pace.record_sends(Duration::from_millis(40), false, 1);
        }
        let snapshot = pace.snapshot(Totals::default(), begun);
        assert_eq!(snapshot.send_buckets[..4], [990, 0, 10, 0]);
        assert!((0.7..=0.9).contains(&snapshot.send_ms[0]), "{:?}", snapshot.send_ms);
        assert!((40.0..=50.0).contains(&snapshot.send_ms[1]), "{:?}", snapshot.send_ms);
        assert_eq!((snapshot.longest_send_ms, snapshot.failed_sends), (40, 10));
        let later = pace.snapshot(Totals::default(), begun + Duration::from_secs(200));
        assert_eq!((later.send_buckets, later.send_ms), ([0; 13], [0.0; 2]));
    }
}
