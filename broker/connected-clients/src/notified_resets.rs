//! Tracks the offset resets that this node reported to consumers, until they consume from the new offset. See
//! `broker/state/src/resets.rs`.

use std::collections::HashMap;

use parking_lot::Mutex;

/// A consumer that still pulls from another offset after this many notifications is left to continue there.
const NOTIFICATIONS_MAX: u32 = 8;

/// Maximum tracked pairs of consumer group and queue. A full table is cleared, and its consumers are notified again.
const ENTRIES_MAX: usize = 10_000;

/// The reset reported to a consumer group for one queue.
#[derive(Debug)]
struct NotifiedReset {
    target: i64,
    times: u32,
    /// The connection that has pulled from the target. Its commits may still be those of earlier messages.
    adopted_by: Option<u64>,
}

/// Resets that this node reported in pull responses. Entries are only hints: a consumer without one is notified again.
#[derive(Debug, Default)]
pub struct NotifiedResets(Mutex<HashMap<(String, String, u32), NotifiedReset>>);

impl NotifiedResets {
    /// Records that a consumer group was redirected to `target`.
    pub fn record(&self, consumer_group: &str, topic: &str, queue: u32, target: i64) {
        let mut all = self.0.lock();
        let key = (consumer_group.to_owned(), topic.to_owned(), queue);
        if all.len() >= ENTRIES_MAX && !all.contains_key(&key) {
            all.clear();
        }
        let known = all
            .get(&key)
            .filter(|known| known.target == target && known.adopted_by.is_none());
        let reset = NotifiedReset {
            target,
            times: known.map_or(0, |known| known.times) + 1,
            adopted_by: None,
        };
        all.insert(key, reset);
    }

    /// Returns the reported target once, if a pull from `offset` matches it or the consumer has ignored it too often.
    pub fn take(
        &self,
        (consumer_group, topic, queue): (&str, &str, u32),
        offset: i64,
        connection: Option<u64>,
    ) -> Option<i64> {
        let mut all = self.0.lock();
        if all.is_empty() {
            return None;
        }
        let key = (consumer_group.to_owned(), topic.to_owned(), queue);
        let reset = all.get_mut(&key)?;
        let target = reset.target;
        if reset.adopted_by.is_some() {
            // The consumer has gone back, or another one has taken over.
            if offset < target || reset.adopted_by != connection {
                all.remove(&key);
            }
            return None;
        }
        if offset != target && reset.times < NOTIFICATIONS_MAX {
            return None;
        }
        reset.adopted_by = connection.filter(|_| offset == target);
        if reset.adopted_by.is_none() {
            all.remove(&key);
        }
        Some(target)
    }

    /// Returns whether a commit would undo a reset that its connection has adopted. A lite pull consumer commits the offset
    /// of its last message until it gets another one.
    pub fn is_stale_commit(
        &self,
        (consumer_group, topic, queue): (&str, &str, u32),
        offset: i64,
        connection: u64,
    ) -> bool {
        let mut all = self.0.lock();
        if all.is_empty() {
            return false;
        }
        let key = (consumer_group.to_owned(), topic.to_owned(), queue);
        let Some(reset) = all.get(&key).filter(|reset| reset.adopted_by == Some(connection)) else {
            return false;
        };
        let is_stale = offset < reset.target;
        if !is_stale {
            all.remove(&key);
        }
        is_stale
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_is_taken_once_and_only_after_notification() {
        let reset = NotifiedResets::default();
        assert_eq!(
            reset.take(("G", "T", 0), 7, None),
            None,
            "it is there, and does not know of the reset"
        );
        reset.record("G", "T", 0, 7);
        assert_eq!(reset.take(("G", "T", 1), 7, None), None);
        assert_eq!(reset.take(("H", "T", 0), 7, None), None);
        assert_eq!(reset.take(("G", "T", 0), 8, None), None);
        assert_eq!(reset.take(("G", "T", 0), 7, None), Some(7));
        assert_eq!(reset.take(("G", "T", 0), 7, None), None, "once");
        reset.record("G", "T", 0, 7);
        reset.record("G", "T", 0, 9);
        assert_eq!(reset.take(("G", "T", 0), 7, None), None, "the last reset counts");
        assert_eq!(reset.take(("G", "T", 0), 9, None), Some(9));
    }

    #[test]
    fn ignored_reset_is_dropped_after_max_notifications() {
        let reset = NotifiedResets::default();
        for _ in 0..NOTIFICATIONS_MAX {
            assert_eq!(reset.take(("G", "T", 0), 40, None), None);
            reset.record("G", "T", 0, 7);
        }
        assert_eq!(reset.take(("G", "T", 0), 40, None), Some(7));
        assert_eq!(reset.take(("G", "T", 0), 40, None), None);
    }

    #[test]
    fn commits_before_the_target_are_stale_until_the_consumer_moves() {
        let (reset, queue) = (NotifiedResets::default(), ("G", "T", 0));
        let adopt = || {
            reset.record("G", "T", 0, 7);
            assert_eq!(reset.take(queue, 7, Some(1)), Some(7));
            assert_eq!(reset.take(queue, 7, Some(1)), None);
            assert!(reset.is_stale_commit(queue, 3, 1) && !reset.is_stale_commit(queue, 3, 2));
        };
        adopt();
        assert!(!reset.is_stale_commit(queue, 8, 1) && !reset.is_stale_commit(queue, 3, 1));
        adopt();
        assert_eq!(reset.take(queue, 2, Some(1)), None, "a seek");
        assert!(!reset.is_stale_commit(queue, 3, 1));
    }

    #[test]
    fn notified_resets_table_is_bounded() {
        let reset = NotifiedResets::default();
        for number in 0..=ENTRIES_MAX {
            reset.record(&format!("G{number}"), "T", 0, 7);
        }
        assert_eq!(reset.0.lock().len(), 1);
        assert_eq!(reset.take((&format!("G{ENTRIES_MAX}"), "T", 0), 7, None), Some(7));
    }
}
