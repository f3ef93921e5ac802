//! Serializes the pops of a consumer group on a queue, so that each pop selects from the messages that the previous one
//! left.
//!
//! The locks are local to the leader and not replicated. They only save work: if two pops select the same messages,
//! apply resolves the conflict. Locks are striped by hash, so two queues occasionally share one.
//!
//! While a queue has a backlog, a pop releases the lock as soon as it is proposed, and leaves its cursor for the next
//! one. Such pops form a *pipeline* and can share a log entry. Apply rejects a pop whose predecessor failed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex as Turn, MutexGuard, OwnedSemaphorePermit, Semaphore};

/// Number of lock stripes.
const TURNS: usize = 1_024;
/// Maximum pops in the pipeline of one queue. Each holds the messages of its response.
pub const PIPELINED_POPS_MAX: usize = 8;
/// Maximum KiB of messages that one node moves to dead-letter topics at a time.
const DEAD_LETTER_KIB_MAX: usize = 64 * 1_024;
/// Minimum KiB charged per message, which limits them to 1,024.
const DEAD_LETTER_KIB_MIN: usize = 64;

/// The pops of one queue that are proposed and have released their lock.
#[derive(Debug, Default)]
struct PopPipeline {
    /// The hash of consumer group, topic and queue.
    key: u64,
    /// The cursor after the last of these pops.
    cursor: i64,
    /// Shared by these pops, so the pipeline ends with the last of them.
    is_broken: Weak<AtomicBool>,
}

/// A pop's lock on a queue, and its membership in the queue's pipeline. Both end when it is dropped.
#[derive(Debug)]
pub struct PopTurn<'a> {
    key: u64,
    /// Dropped before the lock, so that pops that propose nothing cannot keep a pipeline alive.
    is_broken: Option<Arc<AtomicBool>>,
    lock: Option<MutexGuard<'a, PopPipeline>>,
}

impl<'a> PopTurn<'a> {
    fn new(key: u64, lock: MutexGuard<'a, PopPipeline>) -> Self {
        let is_broken = lock.is_broken.upgrade();
        let is_broken = is_broken.filter(|is_broken| lock.key == key && !is_broken.load(Ordering::Relaxed));
        Self {
            key,
            is_broken,
            lock: Some(lock),
        }
    }

    /// Returns the cursor after the pops that are proposed and may not be applied yet.
    pub fn proposed_cursor(&self) -> Option<i64> {
        let lock = self.lock.as_ref().filter(|_| self.is_broken.is_some());
        lock.map(|lock| lock.cursor)
    }

    /// Lets the next pop continue at `cursor`, once this one is proposed. Keeps the lock if the pipeline is full or
    /// belongs to another queue.
    pub fn release_at(&mut self, cursor: i64) {
        let key = self.key;
        let is_broken = self.is_broken.get_or_insert_default();
        let has_room = Arc::strong_count(is_broken) < PIPELINED_POPS_MAX;
        let is_usable = |pipeline: &PopPipeline| pipeline.key == key || pipeline.is_broken.strong_count() == 0;
        if has_room
            && self.lock.as_deref().is_some_and(is_usable)
            && let Some(mut lock) = self.lock.take()
        {
            *lock = PopPipeline {
                key,
                cursor,
                is_broken: Arc::downgrade(is_broken),
            };
        }
    }

    /// Records that this pop was rejected. The pops behind it will be too, so new ones start from the applied state.
    pub fn break_pipeline(&self) {
        if let Some(is_broken) = &self.is_broken {
            is_broken.store(true, Ordering::Relaxed);
        }
    }
}

/// The pop locks of one node.
#[derive(Debug)]
pub struct PopTurns {
    turns: Vec<Turn<PopPipeline>>,
    dead_letters: Arc<Semaphore>,
}

impl Default for PopTurns {
    fn default() -> Self {
        Self {
            turns: (0..TURNS).map(|_| Turn::new(PopPipeline::default())).collect(),
            dead_letters: Arc::new(Semaphore::new(DEAD_LETTER_KIB_MAX)),
        }
    }
}

impl PopTurns {
    /// Takes the lock of a consumer group on a queue, unless another pop holds it.
    pub fn try_lock(&self, group: &str, topic: &str, queue: u32) -> Option<PopTurn<'_>> {
        let (key, turn) = self.turn(group, topic, queue);
        Some(PopTurn::new(key, turn.try_lock().ok()?))
    }

    /// Waits for the lock. The caller must then use it: pops that release it and retry would starve each other.
    pub async fn lock(&self, group: &str, topic: &str, queue: u32) -> PopTurn<'_> {
        let (key, turn) = self.turn(group, topic, queue);
        PopTurn::new(key, turn.lock().await)
    }

    fn turn(&self, group: &str, topic: &str, queue: u32) -> (u64, &Turn<PopPipeline>) {
        let key = crate::hash((group, topic, queue));
        (key, &self.turns[key as usize % TURNS])
    }

    /// Reserves capacity to move a message of this size to a dead-letter topic. Returns `None` if there is none.
    pub fn try_reserve_dead_letter(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let kib = u32::try_from((bytes / 1_024 + 1).max(DEAD_LETTER_KIB_MIN)).ok()?;
        Arc::clone(&self.dead_letters).try_acquire_many_owned(kib).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn queue_lock_is_exclusive() {
        let turns = PopTurns::default();
        let held = turns.try_lock("G", "T", 0).unwrap();
        assert!(turns.try_lock("G", "T", 0).is_none());
        drop(held);
        let held = turns.lock("G", "T", 0).await;
        assert!(turns.try_lock("G", "T", 0).is_none());
        drop(held);
        assert!(turns.try_lock("G", "T", 0).is_some());
    }

    /// Takes the lock of a queue, checks the proposed cursor, and tries to release the lock at `after`.
    fn propose(turns: &PopTurns, queue: u32, before: Option<i64>, after: i64) -> PopTurn<'_> {
        let mut turn = turns.try_lock("G", "T", queue).unwrap();
        assert_eq!(turn.proposed_cursor(), before);
        turn.release_at(after);
        turn
    }

    #[test]
    fn a_pipeline_is_bounded_and_ends_with_its_pops() {
        let turns = PopTurns::default();
        let cursors = 0..PIPELINED_POPS_MAX as i64;
        let pops = cursors.map(|cursor| propose(&turns, 0, (cursor > 0).then_some(cursor), cursor + 1));
        let pops: Vec<_> = pops.collect();
        assert!(turns.try_lock("G", "T", 0).is_none(), "the last pop keeps the lock");
        drop(pops);
        propose(&turns, 0, None, 1);
    }

    #[test]
    fn a_rejection_breaks_only_its_own_pipeline() {
        let turns = PopTurns::default();
        let first = propose(&turns, 0, None, 32);
        let second = propose(&turns, 0, Some(32), 64);
        first.break_pipeline();
        let _retry = propose(&turns, 0, None, 16);
        second.break_pipeline();
        propose(&turns, 0, Some(16), 48);
    }

    #[test]
    fn queue_on_same_lock_stripe_does_not_break_pipeline() {
        let turns = PopTurns::default();
        let stripe = |queue: u32| turns.turn("G", "T", queue).0 as usize % TURNS;
        let other = (1..).find(|queue| stripe(*queue) == stripe(0)).unwrap();
        let _first = propose(&turns, 0, None, 32);
        let unrelated = propose(&turns, other, None, 500);
        assert!(turns.try_lock("G", "T", 0).is_none());
        drop(unrelated);
        propose(&turns, 0, Some(32), 64);
    }

    #[test]
    fn dead_letter_reservations_are_bounded_by_count_and_bytes() {
        let turns = PopTurns::default();
        let many: Vec<_> = (0..1_024).map(|_| turns.try_reserve_dead_letter(1).unwrap()).collect();
        assert!(turns.try_reserve_dead_letter(1).is_none());
        drop(many);
        let large = 4 << 20;
        let few: Vec<_> = (0..15).map(|_| turns.try_reserve_dead_letter(large).unwrap()).collect();
        assert!(turns.try_reserve_dead_letter(large).is_none());
        drop(few);
        assert!(turns.try_reserve_dead_letter(large).is_some());
    }
}
