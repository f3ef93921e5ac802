//! Limits the long polls of a node by its memory: pulls and pops that wait here, and those that wait at another node on
//! its behalf.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Approximate memory use of one long poll.
pub const LONG_POLL_BYTES: usize = 8_500;

#[derive(Debug)]
pub struct LongPollBudget {
    limit: usize,
    used: AtomicUsize,
}

/// One long poll's share of the budget, returned when dropped.
#[derive(Debug)]
pub struct LongPollPermit(Arc<LongPollBudget>);

impl LongPollBudget {
    pub fn new(limit: usize) -> Arc<Self> {
        let used = AtomicUsize::new(0);
        Arc::new(Self { limit, used })
    }

    /// Returns a permit, or `None` if the budget is used.
    pub fn acquire(self: &Arc<Self>) -> Option<LongPollPermit> {
        let add = |used: usize| (used < self.limit).then_some(used + 1);
        let added = self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.ok().map(|_| LongPollPermit(self.clone()))
    }

    /// Returns the number of long polls, and their limit.
    pub fn usage(&self) -> (usize, usize) {
        (self.used.load(Ordering::Relaxed), self.limit)
    }
}

impl Drop for LongPollPermit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::Relaxed);
    }
}
