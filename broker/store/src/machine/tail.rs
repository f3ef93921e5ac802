//! Caches the tail of the queue index in memory, so that caught-up consumers do not read the store.
//!
//! Invariant: the cache holds all batches of the newest entries that stored messages, and they equal those in the
//! index.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use flotilla_state::effects::IndexBatch;
use flotilla_state::records::QueueId;

use crate::queue_index::{LocatedMessage, locate_in_batch};

/// Limits on cached entries and messages. Small enough that a linear search is cheaper than a lookup in the store.
const ENTRIES_MAX: usize = 128;
const MESSAGES_MAX: usize = 4_096;

/// The batches that one entry added to queues.
#[derive(Debug, Default)]
pub struct EntryBatches {
    pub log_index: u64,
    pub batches: Vec<IndexBatch>,
}

impl EntryBatches {
    fn messages(&self) -> usize {
        self.batches.iter().map(|batch| batch.messages.len()).sum()
    }
}

#[derive(Debug, Default)]
pub struct IndexTail {
    /// Oldest first.
    entries: VecDeque<Arc<EntryBatches>>,
    messages: usize,
}

impl IndexTail {
    pub fn push(&mut self, entry: &Arc<EntryBatches>) {
        if entry.batches.is_empty() {
            return;
        }
        self.messages += entry.messages();
        self.entries.push_back(entry.clone());
        while (self.entries.len() > ENTRIES_MAX || self.messages > MESSAGES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.messages -= oldest.messages();
        }
    }

    /// Locates the first `max` messages of a queue within `offsets`, which must end at the end of a segment. Returns
    /// `None` unless the message at the first offset is cached.
    pub fn locate(&self, queue: QueueId, offsets: Range<i64>, max: usize) -> Option<Vec<LocatedMessage>> {
        let behind = usize::try_from(offsets.end - offsets.start).unwrap_or(0);
        if behind > self.messages {
            return None;
        }
        let max = max.min(behind);
        if max == 0 {
            return Some(Vec::new());
        }
        let has_first = |batch: &IndexBatch| {
            batch.queue == queue && (batch.first_offset..batch.end_offset()).contains(&offsets.start)
        };
        let mut entries = self.entries.iter();
        let first = entries.rposition(|entry| entry.batches.iter().any(has_first))?;
        let mut found = Vec::with_capacity(max);
        for entry in self.entries.range(first..) {
            for batch in entry.batches.iter().filter(|batch| batch.queue == queue) {
                locate_in_batch(batch, entry.log_index, offsets.start, max, &mut found);
            }
            if found.len() == max {
                break;
            }
        }
        // With gaps there are fewer than `max` messages, and the next ones belong to a later segment.
        found.retain(|located| located.queue_offset < offsets.end);
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: QueueId = QueueId(7);

    /// Entry n has offsets 2n and 2n + 1 of the queue, beside another queue.
    fn tail_of(entries: u64) -> IndexTail {
        let mut tail = IndexTail::default();
        for log_index in 0..entries {
            let batch = |queue| IndexBatch {
                topic: "T".into(),
                queue,
                first_offset: 2 * log_index as i64,
                store_time: 0,
                messages: vec![(0, 0), (1, 0)],
                bytes: 0,
            };
            let batches = vec![batch(QueueId(6)), batch(QUEUE)];
            tail.push(&Arc::new(EntryBatches { log_index, batches }));
        }
        tail
    }

    fn positions(tail: &IndexTail, offsets: Range<i64>, max: usize) -> Option<Vec<(i64, u64, u16)>> {
        let place = |located: LocatedMessage| (located.queue_offset, located.log_index, located.slot);
        Some(tail.locate(QUEUE, offsets, max)?.into_iter().map(place).collect())
    }

    #[test]
    fn messages_are_found_across_entries_and_not_past_their_segment() {
        let tail = tail_of(4);
        assert_eq!(positions(&tail, 3..8, 3), Some(vec![(3, 1, 1), (4, 2, 0), (5, 2, 1)]));
        assert_eq!(positions(&tail, 3..4, 9), Some(vec![(3, 1, 1)]));
        assert_eq!(positions(&tail, 8..8, 9), Some(vec![]));
    }

    #[test]
    fn lookup_of_evicted_entry_misses_the_tail() {
        let entries = ENTRIES_MAX as u64 + 1;
        let (tail, end) = (tail_of(entries), 2 * entries as i64);
        assert_eq!(positions(&tail, 1..end, 2), None);
        assert_eq!(positions(&tail, 2..end, 1), Some(vec![(2, 1, 0)]));
    }
}
