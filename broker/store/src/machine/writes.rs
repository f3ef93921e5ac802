//! Adds the changes of an applied entry to a RocksDB write batch.

use flotilla_raft_store::frames::Frames;
use flotilla_state::effects::{IndexedName, RecordChange};
use flotilla_state::{formats, light};
use rocksdb::WriteBatch;

use super::shared::MemoryState;
use super::tail::EntryBatches;
use crate::kv::HeldRecords;
use crate::queue_index;

/// The record changes of an entry are sorted if there are this many.
const SORTED_CHANGES_MIN: usize = 256;

pub(super) fn put_progress(out: &mut WriteBatch, memory: &MemoryState) {
    if let Some((key, value)) = memory.progress.record() {
        out.put(key, value);
    }
}

/// Adds record changes to the write buffer. `short_lived` holds the indexes of the records to hold back.
pub(super) fn put_records(
    out: &mut WriteBatch,
    held: &mut HeldRecords,
    mut changes: Vec<RecordChange>,
    short_lived: &[usize],
) {
    if changes.len() >= SORTED_CHANGES_MIN && short_lived.is_empty() {
        sort_changes(&mut changes);
    }
    for (index, change) in changes.into_iter().enumerate() {
        match change {
            RecordChange::Put { key, value } => {
                if short_lived.binary_search(&index).is_ok() {
                    held.insert(key, value);
                } else {
                    held.remove(&key);
                    out.put(key, value);
                }
            }
            RecordChange::Delete { key } => {
                let was_held = held.remove(&key).is_some();
                if !was_held {
                    out.delete(key);
                }
            }
            RecordChange::DeleteRange { from, to } => {
                held.retain(|key, _| *key < from || *key >= to);
                out.delete_range(from.as_slice(), to.as_slice());
            }
        }
    }
}

/// Sorts changes by key and keeps the last of each key, unless one deletes a range. The memtable finds the place of a key
/// much faster after a nearby one.
fn sort_changes(changes: &mut Vec<RecordChange>) {
    fn key(change: &RecordChange) -> Option<&[u8]> {
        match change {
            RecordChange::Put { key, .. } | RecordChange::Delete { key } => Some(key),
            RecordChange::DeleteRange { .. } => None,
        }
    }
    if changes.iter().all(|change| key(change).is_some()) {
        changes.reverse();
        changes.sort_by(|one, other| key(one).cmp(&key(other)));
        changes.dedup_by(|later, first| key(later) == key(first));
    }
}

pub(super) fn put_names(out: &mut WriteBatch, names: &[IndexedName]) {
    for stored in names {
        let key = light::index_key(stored.queue, &stored.name, stored.queue_offset);
        out.put(key, [formats::LIGHT_NAME.known as u8]);
    }
}

/// Adds the batches of an entry to the queue index, except for queues that were deleted later in the entry. Must be
/// called after the changed records are added, because a trim in the same entry deletes a range of these keys.
pub(super) fn put_batches(out: &mut WriteBatch, memory: &MemoryState, entry: &EntryBatches, frames: &Frames) {
    for batch in &entry.batches {
        if memory.state.topics.by_id(batch.queue.topic()).is_some() {
            queue_index::put_with_blocks(out, entry.log_index, batch, frames);
        }
    }
}
