//! Merges the consumer offsets that pulls carry, so that one commit per consumer group and queue stores many of them.
//!
//! Such a commit is late, so it names the offset that it replaces, and has no effect if anything else has changed or deleted that
//! offset. The table remembers what it has stored itself, because the local replica may lag or be missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The maximum number of queues in the table. The pulls of further queues wait for their offsets.
pub const DEFERRED_OFFSETS_MAX: usize = 65_536;

/// Held during an attempt to store an offset.
pub type StoreTurn = Arc<tokio::sync::Mutex<()>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeferredKey {
    pub consumer_group: String,
    pub topic: String,
    /// A re-created topic has a different id.
    pub topic_id: u64,
    pub queue: u32,
}

#[derive(Debug, Default)]
pub struct DeferredOffsets(Mutex<BTreeMap<DeferredKey, DeferredOffset>>);

#[derive(Debug, Default)]
struct DeferredOffset {
    /// What the Raft group is believed to have, or `None` after an attempt has failed.
    stored: Option<i64>,
    /// The highest offset that pulls have carried since then.
    latest: i64,
    /// The offset of the last attempt.
    attempted: i64,
    /// Whether `stored` was learned after that attempt began, and so overrides its outcome.
    is_superseded: bool,
    /// Whether an explicit commit had to wait for that attempt. Later ones must not overtake it.
    is_rewound: bool,
    turn: StoreTurn,
}

/// An offset to store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advance {
    pub from: i64,
    pub to: i64,
}

/// What became of a pull's offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferral {
    /// The queue is new in the table. The caller must start the task that stores its offsets and removes it.
    Added,
    Merged,
    /// The caller must store the offset now, because the one that it replaces is unknown or the table is full.
    Refused,
}

impl DeferredOffset {
    fn advance(&self) -> Option<Advance> {
        let from = self.stored.filter(|stored| *stored < self.latest)?;
        Some(Advance { from, to: self.latest })
    }

    fn restart(&mut self, stored: Option<i64>, latest: i64) {
        (self.stored, self.latest, self.is_superseded) = (stored, latest, true);
    }
}

impl DeferredOffsets {
    /// Records the offset of a pull. `known` is the stored offset, if the caller knows it.
    pub fn defer(&self, key: &DeferredKey, known: Option<i64>, offset: i64) -> Deferral {
        let mut offsets = self.0.lock();
        let has_room = offsets.len() < DEFERRED_OFFSETS_MAX;
        match offsets.get_mut(key) {
            Some(entry) if known > entry.stored => entry.restart(known, offset),
            Some(entry) if entry.stored.is_some() => entry.latest = entry.latest.max(offset),
            None if known.is_some() && has_room => {
                offsets.entry(key.clone()).or_default().restart(known, offset);
                return Deferral::Added;
            }
            _ => return Deferral::Refused,
        }
        Deferral::Merged
    }

    /// Discards the deferred offset in favor of an explicit commit. If that commit is below the last attempt, returns the turn that
    /// it must wait for: it may equal the offset that the attempt replaces.
    pub fn supersede(&self, key: &DeferredKey, offset: i64) -> Option<StoreTurn> {
        let mut offsets = self.0.lock();
        let entry = offsets.get_mut(key)?;
        entry.restart(Some(offset), offset);
        entry.is_rewound |= offset < entry.attempted;
        entry.is_rewound.then(|| entry.turn.clone())
    }

    /// Returns the turn of a queue that has an offset to store.
    pub fn turn(&self, key: &DeferredKey) -> Option<StoreTurn> {
        let offsets = self.0.lock();
        let entry = offsets.get(key)?;
        entry.advance().map(|_| entry.turn.clone())
    }

    /// Begins an attempt if there is an offset to store. The caller holds the turn until [`Self::finish`].
    pub fn begin(&self, key: &DeferredKey) -> Option<Advance> {
        let mut offsets = self.0.lock();
        let entry = offsets.get_mut(key)?;
        let advance = entry.advance()?;
        (entry.attempted, entry.is_superseded, entry.is_rewound) = (advance.to, false, false);
        Some(advance)
    }

    /// Records the outcome of an attempt. A failure also discards later offsets, which may be older than what made it fail.
    pub fn finish(&self, key: &DeferredKey, is_stored: bool) {
        if let Some(entry) = self.0.lock().get_mut(key)
            && !entry.is_superseded
        {
            entry.stored = is_stored.then_some(entry.attempted);
        }
    }

    /// Removes a queue unless it has an offset to store. Returns whether it did.
    pub fn remove_if_idle(&self, key: &DeferredKey) -> bool {
        let mut offsets = self.0.lock();
        offsets.get(key).and_then(DeferredOffset::advance).is_none() && offsets.remove(key).is_some()
    }

    /// Returns the queues of one consumer group, or of all.
    pub fn keys(&self, consumer_group: Option<&str>) -> Vec<DeferredKey> {
        let is_wanted = |key: &&DeferredKey| consumer_group.is_none_or(|group| key.consumer_group == group);
        self.0.lock().keys().filter(is_wanted).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(queue: u32) -> DeferredKey {
        DeferredKey {
            consumer_group: "G".to_owned(),
            topic: "T".to_owned(),
            topic_id: 1,
            queue,
        }
    }

    /// Returns a table in which an attempt to replace 10 with 20 is running.
    fn attempting() -> (DeferredOffsets, DeferredKey) {
        let (table, key) = (DeferredOffsets::default(), key(0));
        assert_eq!(table.defer(&key, None, 15), Deferral::Refused);
        assert_eq!(table.defer(&key, Some(10), 15), Deferral::Added);
        assert_eq!(table.defer(&key, Some(10), 20), Deferral::Merged);
        assert_eq!(table.begin(&key), Some(Advance { from: 10, to: 20 }));
        (table, key)
    }

    #[test]
    fn offsets_continue_from_the_highest_one_known_to_be_stored() {
        let (table, key) = attempting();
        table.defer(&key, None, 30);
        table.finish(&key, true);
        // The local replica lags.
        table.defer(&key, Some(10), 40);
        assert!(!table.remove_if_idle(&key));
        assert_eq!(table.begin(&key), Some(Advance { from: 20, to: 40 }));
        // Another node has committed.
        table.defer(&key, Some(45), 50);
        table.finish(&key, false);
        assert_eq!(table.begin(&key), Some(Advance { from: 45, to: 50 }));
        table.finish(&key, true);
        assert!(table.turn(&key).is_none() && table.remove_if_idle(&key));
    }

    #[test]
    fn a_failed_attempt_discards_all_earlier_offsets() {
        let (table, key) = attempting();
        table.defer(&key, Some(10), 30);
        table.finish(&key, false);
        assert_eq!(table.begin(&key), None);
        assert_eq!(table.defer(&key, None, 5), Deferral::Refused);
        assert_eq!(table.defer(&key, Some(2), 5), Deferral::Merged);
        assert_eq!(table.begin(&key), Some(Advance { from: 2, to: 5 }));
    }

    #[test]
    fn explicit_commits_win_and_wait_only_if_they_rewind() {
        for (explicit, waits) in [(5, true), (10, true), (15, true), (20, false), (25, false)] {
            let (table, key) = attempting();
            for _ in 0..2 {
                assert_eq!(table.supersede(&key, explicit).is_some(), waits);
            }
            table.finish(&key, true);
            assert_eq!(table.begin(&key), None);
            table.defer(&key, None, 30);
            assert_eq!(table.begin(&key), Some(Advance { from: explicit, to: 30 }));
        }
    }

    #[test]
    fn a_commit_does_not_overtake_a_rewind_that_waits() {
        let (table, key) = attempting();
        assert!(table.supersede(&key, 15).is_some() && table.supersede(&key, 25).is_some());
        table.finish(&key, true);
        table.defer(&key, None, 30);
        assert_eq!(table.begin(&key), Some(Advance { from: 25, to: 30 }));
        assert!(table.supersede(&key, 35).is_none());
    }

    #[test]
    fn a_full_table_accepts_only_known_queues() {
        let (table, known) = attempting();
        for queue in 1..DEFERRED_OFFSETS_MAX as u32 {
            assert_eq!(table.defer(&key(queue), Some(0), 1), Deferral::Added);
        }
        assert_eq!(table.defer(&key(u32::MAX), Some(0), 1), Deferral::Refused);
        assert_eq!(table.defer(&known, Some(10), 30), Deferral::Merged);
    }
}
