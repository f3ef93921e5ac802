//! Tracks the offset resets that this node reported to consumers, until they pull from the new offset. See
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
        let reset = all.entry(key).or_insert(NotifiedReset { target, times: 0 });
        if reset.target != target {
            *reset = NotifiedReset { target, times: 0 };
        }
        reset.times += 1;
    }

    /// Removes and returns the reported target, if `offset` matches it or the consumer has ignored it too often.
    pub fn take(&self, consumer_group: &str, topic: &str, queue: u32, offset: i64) -> Option<i64> {
        let mut all = self.0.lock();
        if all.is_empty() {
            return None;
        }
        let key = (consumer_group.to_owned(), topic.to_owned(), queue);
        let reset = all.get(&key)?;
        if reset.target != offset && reset.times < NOTIFICATIONS_MAX {
            return None;
        }
        all.remove(&key).map(|reset| reset.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_is_taken_once_and_only_after_notification() {
        let reset = NotifiedResets::default();
        assert_eq!(
            reset.take("G", "T", 0, 7),
            None,
            "it is there, and does not know of the reset"
        );
        reset.record("G", "T", 0, 7);
        assert_eq!(reset.take("G", "T", 1, 7), None);
        assert_eq!(reset.take("H", "T", 0, 7), None);
        assert_eq!(reset.take("G", "T", 0, 8), None);
        assert_eq!(reset.take("G", "T", 0, 7), Some(7));
        assert_eq!(reset.take("G", "T", 0, 7), None, "once");
        reset.record("G", "T", 0, 7);
        reset.record("G", "T", 0, 9);
        assert_eq!(reset.take("G", "T", 0, 7), None, "the last reset counts");
        assert_eq!(reset.take("G", "T", 0, 9), Some(9));
    }

    #[test]
    fn ignored_reset_is_dropped_after_max_notifications() {
        let reset = NotifiedResets::default();
        for _ in 0..NOTIFICATIONS_MAX {
            assert_eq!(reset.take("G", "T", 0, 40), None);
            reset.record("G", "T", 0, 7);
        }
        assert_eq!(reset.take("G", "T", 0, 40), Some(7));
        assert_eq!(reset.take("G", "T", 0, 40), None);
    }

    #[test]
    fn notified_resets_table_is_bounded() {
        let reset = NotifiedResets::default();
        for number in 0..=ENTRIES_MAX {
            reset.record(&format!("G{number}"), "T", 0, 7);
        }
        assert_eq!(reset.0.lock().len(), 1);
        assert_eq!(reset.take(&format!("G{ENTRIES_MAX}"), "T", 0, 7), Some(7));
    }
}
