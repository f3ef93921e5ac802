//! Records recent log fsync durations on a node, to detect a slow disk.

use std::time::Duration;

use parking_lot::Mutex;

/// Number of fsyncs in the window. The disk counts as slow only if all of them were slow: a single slow fsync is just a
/// stall.
const WINDOW: usize = 4;

/// The most recent fsync durations of all replicas on a node.
#[derive(Debug, Default)]
pub struct SyncTimes(Mutex<RecentSyncs>);

#[derive(Clone, Copy, Debug, Default)]
struct RecentSyncs {
    count: usize,
    durations: [Duration; WINDOW],
}

impl SyncTimes {
    /// Records the duration of an fsync.
    pub fn add(&self, took: Duration) {
        let mut last = self.0.lock();
        let index = last.count % WINDOW;
        last.durations[index] = took;
        last.count += 1;
    }

    /// Returns the shortest duration in the window, or `None` until the window is full.
    pub fn shortest(&self) -> Option<Duration> {
        let last = *self.0.lock();
        (last.count >= WINDOW).then(|| last.durations.into_iter().min())?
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
            times.add(ms(took));
            times.shortest()
        };
        assert_eq!([80, 90, 70].map(quickest), [None; 3], "too few to tell");
        assert_eq!([85, 1, 400, 300, 200].map(quickest), [70, 1, 1, 1, 1].map(ms).map(Some));
        assert_eq!(quickest(500), Some(ms(200)));
    }
}
