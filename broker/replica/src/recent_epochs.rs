//! Remembers which metadata epoch this node had a moment ago.
//!
//! What a node knows about another node's epoch is as old as its last probe. While the metadata keeps changing, a
//! comparison with the current epoch would find every other node behind.

use std::time::{Duration, Instant};

/// The time in which another node gets an epoch and reports it: two probes.
const SPREAD_TIME: Duration = Duration::from_secs(1);

/// The last two samples of this node's epoch, at least [`SPREAD_TIME`] apart.
#[derive(Debug, Default)]
pub struct RecentEpochs {
    older: Option<u64>,
    newer: Option<(Instant, u64)>,
}

impl RecentEpochs {
    /// Samples the epoch, unless the last sample is too recent. Call it about once per second.
    pub fn record(&mut self, now: Instant, epoch: u64) {
        if self.newer.is_none_or(|(at, _)| now >= at + SPREAD_TIME) {
            self.older = self.newer.replace((now, epoch)).map(|(_, epoch)| epoch);
        }
    }

    /// Returns the epoch that every node with current metadata has reported by now.
    pub fn expected(&self, current: u64) -> u64 {
        self.older.map_or(current, |older| older.min(current))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_is_expected_only_after_propagation_delay() {
        let (start, mut epochs) = (Instant::now(), RecentEpochs::default());
        let mut expected = |ms, epoch| {
            epochs.record(start + Duration::from_millis(ms), epoch);
            epochs.expected(epoch)
        };
        assert_eq!(expected(0, 10), 10);
        assert_eq!(expected(1_000, 20), 10);
        assert_eq!(expected(1_500, 25), 10);
        assert_eq!(expected(2_000, 30), 20);
        assert_eq!(expected(3_000, 30), 30);
        assert_eq!(expected(3_500, 5), 5, "rebuilt controllers may go back");
    }
}
