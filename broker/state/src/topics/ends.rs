//! Persists the end offsets of queues with one record per log entry.
//!
//! Writing a record for every queue that an entry touches would cost as much as the index itself. Instead, each entry
//! writes a single record for all its queues, and a queue's own record is written once the queue has been idle for
//! [`ENTRIES`] entries. The records of the last [`ENTRIES`] entries form a ring. When the state is loaded, they bring
//! the queues' own records up to date.

use super::Topics;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::records::{self, KeyBuilder, QueueId};

/// Number of entries whose records are retained.
pub(crate) const ENTRIES: u64 = 1_024;
pub(crate) const VERSION: u8 = 1;
/// Maximum number of queues in one entry.
const QUEUES_MAX: usize = u16::MAX as usize;

impl Topics {
    /// Records the end offsets of all queues that an entry appended to. Called after all its frames.
    pub(crate) fn record_ends(&mut self, log_index: u64, effects: &mut Effects) {
        if effects.batches.is_empty() {
            return;
        }
        let mut to_record = Vec::new();
        while let Some(last) = self.recent.first_entry()
            && *last.key() + ENTRIES <= log_index
        {
            let (entry, queues) = last.remove_entry();
            let is_last = |id: &QueueId| {
                self.queue_by_id(*id)
                    .is_some_and(|queue| queue.batch_in(entry).is_some())
            };
            to_record.extend(queues.iter().copied().filter(is_last));
        }
        let mut out = Encoder::starting(&[VERSION]);
        out.u64(log_index);
        out.list(&effects.batches, |out, batch| {
            out.u64(batch.queue.0).i64(batch.end_offset()).i64(batch.store_time);
        });
        // A queue that was empty also needs its own record, which alone stores where its messages start.
        let begun = effects.batches.iter().filter(|batch| {
            let queue = self.queue_by_id(batch.queue);
            queue.is_some_and(|queue| queue.min_offset == batch.first_offset)
        });
        to_record.extend(begun.map(|batch| batch.queue));
        let queues = effects.batches.iter().map(|batch| batch.queue).collect();
        self.recent.insert(log_index, queues);
        for id in to_record {
            if let Some(queue) = self.queue_by_id(id) {
                effects.put(KeyBuilder::new(records::QUEUE).u64(id.0).finish(), queue.encode());
            }
        }
        effects.put(
            KeyBuilder::new(records::QUEUE_ENDS).u64(log_index % ENTRIES).finish(),
            out.finish(),
        );
    }

    /// Returns one of the queues that the most recent entry with messages appended to, if known.
    pub fn last_stored(&self) -> Option<QueueId> {
        let (_, queues) = self.recent.last_key_value()?;
        queues.first().copied()
    }

    /// Loads the record of one entry. The queues' own records must already be loaded.
    pub(crate) fn load_ends(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        key.u64()?;
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != VERSION {
            return Err(Malformed);
        }
        let log_index = from.u64()?;
        let ends = from.list(QUEUES_MAX, |from| Ok((QueueId(from.u64()?), from.i64()?, from.i64()?)))?;
        from.finish()?;
        self.recent
            .insert(log_index, ends.iter().map(|(id, _, _)| *id).collect());
        for (id, end_offset, store_time) in ends {
            let topic = self.by_id.get_mut(&id.topic());
            let queue = topic.and_then(|topic| topic.queues.get_mut(id.queue() as usize));
            // A queue that left and came back starts after its earlier messages here, unless a recovery has lost its end. Its own
            // record covers all entries up to its first message.
            if let Some(Some(queue)) = queue
                && (end_offset == queue.max_offset
                    || queue.min_offset < queue.max_offset && queue.first_log_index <= log_index)
                && end_offset >= queue.max_offset
                && end_offset > queue.min_offset
            {
                // If the ends are equal, the queue's own record is newer: its time may have been corrected.
                if end_offset > queue.max_offset {
                    queue.max_offset = end_offset;
                    queue.last_store_time = store_time;
                }
                queue.open_batch = queue.open_batch.max(Some((log_index, 0)));
            }
        }
        Ok(())
    }

    /// Drops the entries that are [`ENTRIES`] or more behind the last one. Called after all records are loaded.
    pub(crate) fn ends_loaded(&mut self) {
        if let Some((last, _)) = self.recent.last_key_value() {
            let kept = (last + 1).saturating_sub(ENTRIES);
            self.recent = self.recent.split_off(&kept);
        }
    }
}
