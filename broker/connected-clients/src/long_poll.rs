//! Tracks long polls: pulls that found no message and wait for one.
//!
//! `leader/pull.rs` parks a pull, `Events::appended` wakes it once the message is applied and visible on this node, and
//! a graceful shutdown releases all pulls. A parked pull lives in its request's future. When the connection closes, the
//! future is dropped and [`ParkedPull`] removes itself from the table.
//!
//! Invariants: a pull that parks and then checks the queue again never misses a message. A queue without waiters has no
//! entry. The number of parked pulls is bounded.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::long_poll_budget::{LongPollBudget, LongPollPermit};

/// The maximum offset published at shutdown. It is past every offset, so all pulls wake.
const RELEASED: i64 = i64::MAX;

/// The state of a queue that its parked pulls watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WatchedQueue {
    /// The queue's maximum offset.
    max_offset: i64,
    /// How often its open segment arrived or left while pulls waited.
    moves: u64,
}

/// The table of parked pulls of one node, by topic and queue.
#[derive(Debug)]
pub struct ParkedPulls {
    budget: Arc<LongPollBudget>,
    table: Mutex<WaiterTable>,
}

#[derive(Debug, Default)]
struct WaiterTable {
    topics: HashMap<String, HashMap<u32, QueueWaiters>>,
    parked: usize,
    released: bool,
}

/// The pulls waiting on one queue share one watched value.
#[derive(Debug)]
struct QueueWaiters {
    state: watch::Sender<WatchedQueue>,
    pulls: usize,
}

/// The limit on parked pulls is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many pulls are waiting on this node")]
pub struct TooManyParked;

impl ParkedPulls {
    /// Creates a table whose pulls count against `budget`. Further pulls get an overload response.
    pub fn new(budget: Arc<LongPollBudget>) -> Self {
        Self {
            budget,
            table: Mutex::default(),
        }
    }

    /// Registers a waiter for a queue. The caller must check the queue again before it waits.
    pub fn park(self: &Arc<Self>, topic: &str, queue: u32) -> Result<ParkedPull, TooManyParked> {
        let permit = self.budget.acquire().ok_or(TooManyParked)?;
        let mut table = self.table.lock();
        table.parked += 1;
        let start = if table.released { RELEASED } else { 0 };
        if !table.topics.contains_key(topic) {
            table.topics.insert(topic.to_owned(), HashMap::new());
        }
        let queues = table.topics.get_mut(topic).expect("inserted above when it was missing");
        let waiting = queues.entry(queue).or_insert_with(|| QueueWaiters {
            state: watch::Sender::new(WatchedQueue {
                max_offset: start,
                moves: 0,
            }),
            pulls: 0,
        });
        waiting.pulls += 1;
        let state = waiting.state.subscribe();
        let moves = state.borrow().moves;
        Ok(ParkedPull {
            _permit: permit,
            pulls: Arc::clone(self),
            topic: topic.to_owned(),
            queue,
            state,
            moves,
        })
    }

    /// Wakes the pulls that wait for messages below `max_offset`. Called by apply for every queue an entry touched.
    pub fn appended(&self, topic: &str, queue: u32, max_offset: i64) {
        let table = self.table.lock();
        if let Some(waiting) = table.topics.get(topic).and_then(|queues| queues.get(&queue)) {
            waiting.state.send_if_modified(|known| {
                let grew = max_offset > known.max_offset;
                known.max_offset = max_offset.max(known.max_offset);
                grew
            });
        }
    }

    /// Wakes all pulls that wait on a queue, because its open segment arrived or left, or a consumer offset was reset.
    pub fn moved(&self, topic: &str, queue: u32) {
        let table = self.table.lock();
        if let Some(waiting) = table.topics.get(topic).and_then(|queues| queues.get(&queue)) {
            waiting.state.send_modify(|known| known.moves += 1);
        }
    }

    /// Wakes all pulls as [`ParkedPulls::moved`] does, so that those on a closed replica release it.
    pub fn wake_all(&self) {
        let table = self.table.lock();
        for waiting in table.topics.values().flat_map(HashMap::values) {
            waiting.state.send_modify(|known| known.moves += 1);
        }
    }

    /// Wakes all pulls and prevents further waiting. Called at shutdown.
    pub fn release_all(&self) {
        let mut table = self.table.lock();
        table.released = true;
        for waiting in table.topics.values().flat_map(HashMap::values) {
            waiting.state.send_modify(|known| known.max_offset = RELEASED);
        }
    }

    /// Returns the number of parked pulls.
    pub fn parked(&self) -> usize {
        self.table.lock().parked
    }

    fn leave(&self, topic: &str, queue: u32) {
        let mut table = self.table.lock();
        table.parked -= 1;
        let Some(queues) = table.topics.get_mut(topic) else {
            return;
        };
        if let Some(waiting) = queues.get_mut(&queue) {
            waiting.pulls -= 1;
            if waiting.pulls == 0 {
                queues.remove(&queue);
            }
        }
        if queues.is_empty() {
            table.topics.remove(topic);
        }
    }
}

/// A pull's registration as a waiter on one queue, removed when dropped.
#[derive(Debug)]
pub struct ParkedPull {
    _permit: LongPollPermit,
    pulls: Arc<ParkedPulls>,
    topic: String,
    queue: u32,
    state: watch::Receiver<WatchedQueue>,
    /// The queue's move count when this pull began to wait.
    moves: u64,
}

/// Why a parked pull was woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    /// The queue has a message at the offset waited for.
    Appended,
    /// The queue's open segment arrived or left.
    Moved,
    /// The node is shutting down.
    Released,
}

impl ParkedPull {
    /// Waits until the queue has a message at `queue_offset`, its open segment arrives or leaves, or the node shuts
    /// down.
    pub async fn wait(&mut self, queue_offset: i64) -> WakeReason {
        let before = self.moves;
        let state = self
            .state
            .wait_for(|state| state.max_offset > queue_offset || state.moves != before)
            .await
            .map(|state| *state);
        match state {
            Ok(WatchedQueue {
                max_offset: RELEASED, ..
            })
            | Err(_) => WakeReason::Released,
            Ok(state) if state.max_offset > queue_offset => WakeReason::Appended,
            Ok(state) => {
                self.moves = state.moves;
                WakeReason::Moved
            }
        }
    }
}

impl Drop for ParkedPull {
    fn drop(&mut self) {
        self.pulls.leave(&self.topic, self.queue);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn pull_wakes_only_when_its_queue_grows_past_its_offset() {
        let pulls = Arc::new(ParkedPulls::new(LongPollBudget::new(10)));
        let mut parked = pulls.park("T", 1).unwrap();
        pulls.appended("T", 0, 9);
        pulls.appended("U", 1, 9);
        pulls.appended("T", 1, 5);
        assert_eq!(parked.wait(5).now_or_never(), None);
        pulls.appended("T", 1, 6);
        assert_eq!(parked.wait(5).await, WakeReason::Appended);
    }

    #[tokio::test]
    async fn a_message_between_parking_and_waiting_is_not_missed() {
        let pulls = Arc::new(ParkedPulls::new(LongPollBudget::new(10)));
        let mut parked = pulls.park("T", 0).unwrap();
        pulls.appended("T", 0, 1);
        assert_eq!(parked.wait(0).now_or_never(), Some(WakeReason::Appended));
    }

    #[tokio::test]
    async fn dropped_pull_is_removed_from_table() {
        let pulls = Arc::new(ParkedPulls::new(LongPollBudget::new(10)));
        let first = pulls.park("T", 0).unwrap();
        let second = pulls.park("T", 0).unwrap();
        drop(first);
        assert_eq!(pulls.parked(), 1);
        drop(second);
        assert_eq!(pulls.parked(), 0);
        assert!(pulls.table.lock().topics.is_empty());
    }

    #[tokio::test]
    async fn pull_over_parking_limit_is_rejected() {
        let pulls = Arc::new(ParkedPulls::new(LongPollBudget::new(1)));
        let first = pulls.park("T", 0).unwrap();
        assert_eq!(pulls.park("T", 0).err(), Some(TooManyParked));
        drop(first);
        assert!(pulls.park("T", 0).is_ok());
    }

    #[tokio::test]
    async fn release_all_wakes_current_and_future_pulls() {
        let pulls = Arc::new(ParkedPulls::new(LongPollBudget::new(10)));
        let mut before = pulls.park("T", 0).unwrap();
        pulls.release_all();
        let mut after = pulls.park("T", 1).unwrap();
        assert_eq!(before.wait(0).now_or_never(), Some(WakeReason::Released));
        assert_eq!(after.wait(0).now_or_never(), Some(WakeReason::Released));
    }
}
