//! Looks up the store times of many messages at once, for the metrics of the lag's age.

use tracing::warn;

use super::{SegmentView, StateReader};
use crate::queue_index::BatchFinder;

/// Lookups per lock acquisition. The state's lock blocks the Raft group's apply, and the store's a snapshot or a repair.
const LOOKUPS_PER_LOCK: usize = 256;

impl StateReader {
    /// For each topic, queue and offset, returns the store time of the segment's first message from that offset on. For
    /// a tiered message it is the time of the first one in its block. `None` if there is no such message, or if its lookup
    /// fails. Reads the disk.
    pub fn store_times(&self, wanted: &[(&str, u32, i64)]) -> Vec<Option<i64>> {
        let mut lookups = Vec::with_capacity(wanted.len());
        for (some, first) in wanted.chunks(LOOKUPS_PER_LOCK).zip((0..).step_by(LOOKUPS_PER_LOCK)) {
            let memory = self.shared.memory.read();
            for (&(topic, queue, offset), number) in some.iter().zip(first..) {
                if let Some((id, segment)) = memory.state.topics.segment_at(topic, queue, offset) {
                    let view = SegmentView::of(&memory, id, segment);
                    lookups.push((offset.max(view.min_offset), view, number));
                }
            }
        }
        lookups.sort_unstable_by_key(|(offset, view, _)| (view.queue.0, *offset));
        let (mut times, mut failure) = (vec![None; wanted.len()], None);
        for some in lookups.chunks(LOOKUPS_PER_LOCK) {
            let Ok(kv) = self.shared.kv() else { break };
            // Created after the views, so that it sees every batch that they count as indexed.
            let mut finder = BatchFinder::new(&kv);
            for (offset, view, number) in some {
                let indexed = (*offset < view.indexed_end()).then(|| finder.find(view.queue, *offset));
                let indexed = indexed.unwrap_or(Ok(None));
                let Ok(indexed) = indexed.map_err(|error| failure = Some(error)) else {
                    finder = BatchFinder::new(&kv);
                    continue;
                };
                let indexed = indexed.filter(|batch| batch.first_offset < view.indexed_end());
                times[*number] = indexed.map(|batch| batch.store_time).or_else(|| {
                    let last = view.last_batches().find(|(_, batch)| batch.end_offset() > *offset);
                    last.map(|(_, batch)| batch.store_time)
                });
            }
        }
        if let Some(error) = failure {
            warn!(%error, "failed to look up store times; the age of some consumer lag is overestimated");
        }
        times
    }
}
