//! Records recent log fsync durations on a node, to detect a slow disk.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Number of fsyncs in the window. The disk counts as slow only if all of them were slow: a single slow fsync is just a
/// stall.
const WINDOW: usize = 4;
/// A disk also counts as slow if it has stalled this often within `STALL_WINDOW`, each time for at least `STALL_MIN`.
const STALLS: usize = 3;
const STALL_MIN: Duration = Duration::from_secs(1);
const STALL_WINDOW: Duration = Duration::from_secs(60);

/// The most recent fsync durations of all replicas on a node.
#[derive(Debug, Default)]
pub struct SyncTimes(Mutex<RecentSyncs>);

#[derive(Debug, Default)]
struct RecentSyncs {
    count: usize,
    durations: [Duration; WINDOW],
    /// The end and the duration of the last stalls.
    stalls: VecDeque<(Instant, Duration)>,
}

impl SyncTimes {
    /// Records the duration of an fsync. `now` is called only for a stall.
    pub fn add(&self, took: Duration, now: impl FnOnce() -> Instant) {
        let mut last = self.0.lock();
        let index = last.count % WINDOW;
        last.durations[index] = took;
        last.count += 1;
        if took < STALL_MIN {
            return;
        }
        // One stall delays the fsyncs of all replicas.
        let now = now();
        if last.stalls.back().is_none_or(|(end, _)| now - *end >= took) {
            if last.stalls.len() == STALLS {
                last.stalls.pop_front();
            }
            last.stalls.push_back((now, took));
        }
    }

    /// Returns the shortest of the repeated stalls, or else the shortest duration in the window. `None` until the window is full.
    pub fn latency(&self, now: Instant) -> Option<Duration> {
        let last = self.0.lock();
        let stalls = last.stalls.iter().filter(|(end, _)| now - *end < STALL_WINDOW);
        match stalls.count() {
            STALLS => last.stalls.iter().map(|(_, took)| *took).min(),
            _ => last.durations.into_iter().min().filter(|_| last.count >= WINDOW),
        }
    }

    /// Returns the total number of recorded fsyncs.
    pub fn count(&self) -> usize {
        self.0.lock().count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn shortest_returns_minimum_of_recent_sync_times() {
        let times = SyncTimes::default();
        let quickest = |took| {
            times.add(ms(took), Instant::now);
            times.latency(Instant::now())
        };
        assert_eq!([80, 90, 70].map(quickest), [None; 3], "too few to tell");
        assert_eq!([85, 1, 400, 300, 200].map(quickest), [70, 1, 1, 1, 1].map(ms).map(Some));
        assert_eq!(quickest(500), Some(ms(200)));
    }

    /// Reported for etcd as etcd-io/etcd#7970.
    #[test]
    fn repeated_stalls_count_although_most_fsyncs_are_quick() {
        let (times, begin) = (SyncTimes::default(), Instant::now());
        let stall = |end_ms| {
            let now = begin + ms(end_ms);
            times.add(ms(4_000), || now);
            (0..WINDOW).for_each(|_| times.add(ms(1), || now));
            times.latency(now)
        };
        assert_eq!(
            [4_000, 4_001, 4_002].map(stall),
            [Some(ms(1)); 3],
            "one stall of three replicas"
        );
        assert_eq!([10_000, 16_000].map(stall), [ms(1), ms(4_000)].map(Some));
        assert_eq!(times.latency(begin + ms(4_000) + STALL_WINDOW), Some(ms(1)));
    }
}
