//! Looks up the store times of many messages at once, for the metrics of the lag's age.

use std::io;

use super::{SegmentView, StateReader};
use crate::queue_index::BatchFinder;

/// Segments resolved per lock acquisition. The lock blocks the Raft group's apply.
const SEGMENTS_PER_LOCK: usize = 256;

impl StateReader {
    /// For each topic, queue and offset, returns the store time of the segment's first message from that offset on. For
    /// a tiered message it is the time of the first one in its block. Reads the disk.
    pub fn store_times(&self, wanted: &[(&str, u32, i64)]) -> io::Result<Vec<Option<i64>>> {
        let mut lookups = Vec::with_capacity(wanted.len());
        for (some, first) in wanted.chunks(SEGMENTS_PER_LOCK).zip((0..).step_by(SEGMENTS_PER_LOCK)) {
            let memory = self.shared.memory.read();
            for (&(topic, queue, offset), number) in some.iter().zip(first..) {
                if let Some((id, segment)) = memory.state.topics.segment_at(topic, queue, offset) {
                    let view = SegmentView::of(&memory, id, segment);
                    lookups.push((offset.max(view.min_offset), view, number));
                }
            }
        }
        lookups.sort_unstable_by_key(|(offset, view, _)| (view.queue.0, *offset));
        // Created after the views, so that it sees every batch that they count as indexed.
        let kv = self.shared.kv()?;
        let (mut finder, mut times) = (BatchFinder::new(&kv), vec![None; wanted.len()]);
        for (offset, view, number) in lookups {
            let indexed = if offset < view.indexed_end() {
                finder.find(view.queue, offset)?
            } else {
                None
            };
            let indexed = indexed.filter(|batch| batch.first_offset < view.indexed_end());
            times[number] = indexed.map(|batch| batch.store_time).or_else(|| {
                let last = view.last_batches().find(|(_, batch)| batch.end_offset() > offset);
                last.map(|(_, batch)| batch.store_time)
            });
        }
        Ok(times)
    }
}
