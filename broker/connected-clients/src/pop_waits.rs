//! Tracks pops that found no message and wait for a new or redelivered one in any queue of their topic.
//!
//! Apply wakes all pops on a topic when one of its queues gets a message, arrives, leaves, or releases messages
//! ([`PopWaits::notify`]). Each pop keeps its own timer for the next redelivery. Waiting on an idle topic costs
//! nothing, and a write while no pop waits costs one atomic load.
//!
//! Invariants: a pop that registers and then checks for messages never misses a later one. The number of waiters is
//! bounded.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::long_poll_budget::{LongPollBudget, LongPollPermit};

/// The waiting pops of one node.
#[derive(Debug)]
pub struct PopWaits {
    budget: Arc<LongPollBudget>,
    /// Number of waiting pops, readable without the lock.
    waiting: AtomicUsize,
    table: Mutex<WaiterTable>,
}

#[derive(Debug, Default)]
struct WaiterTable {
    topics: HashMap<String, TopicWaiters>,
    released: bool,
}

/// All pops that wait on one topic share one watched counter.
#[derive(Debug)]
struct TopicWaiters {
    changes: watch::Sender<u64>,
    /// Number of waiters by consumer group and requested queue.
    counts: HashMap<(String, Option<u32>), usize>,
}

/// The limit on waiting pops is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many pops are waiting on this node")]
pub struct TooManyWaiters;

impl PopWaits {
    /// Creates a table whose pops count against `budget`.
    pub fn new(budget: Arc<LongPollBudget>) -> Self {
        Self {
            budget,
            waiting: AtomicUsize::new(0),
            table: Mutex::default(),
        }
    }

    /// Registers a waiter. The caller must check for messages again before it waits.
    pub fn register(self: &Arc<Self>, topic: &str, group: &str, queue: Option<u32>) -> Result<PopWait, TooManyWaiters> {
        let permit = self.budget.acquire().ok_or(TooManyWaiters)?;
        let mut table = self.table.lock();
        // A change after the caller's check must find this pop counted: apply loads the count after its change.
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let released = table.released;
        let waiting = table.topics.entry(topic.to_owned()).or_insert_with(|| TopicWaiters {
            changes: watch::Sender::new(0),
            counts: HashMap::new(),
        });
        *waiting.counts.entry((group.to_owned(), queue)).or_default() += 1;
        Ok(PopWait {
            _permit: permit,
            waits: Arc::clone(self),
            topic: topic.to_owned(),
            key: (group.to_owned(), queue),
            changes: waiting.changes.subscribe(),
            released,
        })
    }

    /// Wakes the pops on a topic because more messages may be available. Called by apply.
    pub fn notify(&self, topic: &str) {
        if self.waiting.load(Ordering::SeqCst) == 0 {
            return;
        }
        if let Some(waiting) = self.table.lock().topics.get(topic) {
            waiting
                .changes
                .send_modify(|changes| *changes = changes.saturating_add(1));
        }
    }

    /// Wakes the pops on all topics, so that those on a closed replica release it.
    pub fn wake_all(&self) {
        let topics: Vec<String> = self.table.lock().topics.keys().cloned().collect();
        topics.iter().for_each(|topic| self.notify(topic));
    }

    /// Releases all waiting pops and every later one. Called at shutdown.
    pub fn release_all(&self) {
        let mut table = self.table.lock();
        table.released = true;
        for waiting in table.topics.values() {
            waiting.changes.send_replace(RELEASED);
        }
    }

    /// Returns the number of waiting pops.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Returns how many pops of a consumer group wait for this queue, or with `None` for any queue.
    pub fn waiting_for(&self, topic: &str, group: &str, queue: Option<u32>) -> usize {
        let table = self.table.lock();
        let counts = table.topics.get(topic).map(|waiting| &waiting.counts);
        counts
            .and_then(|counts| counts.get(&(group.to_owned(), queue)))
            .copied()
            .unwrap_or(0)
    }

    fn unregister(&self, topic: &str, key: &(String, Option<u32>)) {
        let mut table = self.table.lock();
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        let Some(waiting) = table.topics.get_mut(topic) else {
            return;
        };
        if let Some(counts) = waiting.counts.get_mut(key) {
            *counts -= 1;
            if *counts == 0 {
                waiting.counts.remove(key);
            }
        }
        if waiting.counts.is_empty() {
            table.topics.remove(topic);
        }
    }
}

/// The value of the watched counter at shutdown.
const RELEASED: u64 = u64::MAX;

/// A pop's registration as a waiter, removed when dropped.
#[derive(Debug)]
pub struct PopWait {
    _permit: LongPollPermit,
    waits: Arc<PopWaits>,
    topic: String,
    key: (String, Option<u32>),
    changes: watch::Receiver<u64>,
    released: bool,
}

impl PopWait {
    /// Waits until messages may have become available since the last call. Returns false at shutdown.
    pub async fn changed(&mut self) -> bool {
        if self.released || self.changes.changed().await.is_err() {
            return false;
        }
        self.released = *self.changes.borrow_and_update() == RELEASED;
        !self.released
    }
}

impl Drop for PopWait {
    fn drop(&mut self) {
        self.waits.unregister(&self.topic, &self.key);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn all_waiters_on_the_topic_are_woken() {
        let waits = Arc::new(PopWaits::new(LongPollBudget::new(10)));
        let mut one = waits.register("T", "G", None).unwrap();
        let mut other = waits.register("T", "H", Some(1)).unwrap();
        let mut elsewhere = waits.register("U", "G", None).unwrap();
        assert_eq!(one.changed().now_or_never(), None);
        waits.notify("T");
        assert_eq!(one.changed().now_or_never(), Some(true));
        assert_eq!(one.changed().now_or_never(), None, "once");
        assert_eq!(other.changed().now_or_never(), Some(true));
        assert_eq!(elsewhere.changed().now_or_never(), None);
        waits.release_all();
        assert_eq!(one.changed().now_or_never(), Some(false));
        assert_eq!(elsewhere.changed().now_or_never(), Some(false));
        let mut late = waits.register("T", "G", None).unwrap();
        assert_eq!(late.changed().now_or_never(), Some(false));
    }

    #[test]
    fn waiter_slots_are_bounded_counted_and_released() {
        let waits = Arc::new(PopWaits::new(LongPollBudget::new(2)));
        let one = waits.register("T", "G", None).unwrap();
        let other = waits.register("T", "G", None).unwrap();
        assert_eq!(waits.register("T", "G", None).unwrap_err(), TooManyWaiters);
        assert_eq!(
            (waits.waiting_for("T", "G", None), waits.waiting_for("T", "G", Some(0))),
            (2, 0)
        );
        drop((one, other));
        assert_eq!((waits.waiting(), waits.waiting_for("T", "G", None)), (0, 0));
        assert!(waits.table.lock().topics.is_empty());
    }
}
