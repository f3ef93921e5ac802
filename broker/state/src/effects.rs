//! Collects the side effects of applying one log entry: record changes, queue index batches, key index updates and
//! events.
//!
//! Effects are accumulated over the whole entry and then executed once, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::index_hints::IndexHints;
use super::records::QueueId;

/// The typical number of queues in a large entry. Used only for preallocation.
const TYPICAL_QUEUES: usize = 8;

/// One change to the records on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordChange {
    /// Writes a record.
    Put { key: Vec<u8>, value: Vec<u8> },
    /// Deletes a record.
    Delete { key: Vec<u8> },
    /// Deletes all keys in `from..to`.
    DeleteRange {
        /// First key.
        from: Vec<u8>,
        /// One past the last.
        to: Vec<u8>,
    },
}

/// The messages one entry added to one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexBatch {
    /// The topic's name.
    pub topic: Arc<str>,
    pub queue: QueueId,
    /// Queue offset of the first message; the others follow densely.
    pub first_offset: i64,
    /// The store time shared by all messages of the batch.
    pub store_time: i64,
    /// The slot in the entry and the tag hash of each message.
    pub messages: Vec<(u16, i32)>,
    /// The total stored size of the messages.
    pub bytes: u64,
}

impl IndexBatch {
    /// Returns the queue offset after the last message.
    pub fn end_offset(&self) -> i64 {
        self.first_offset + self.messages.len() as i64
    }
}

/// A key of a message that was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedKey {
    /// Hash of topic and key.
    pub hash: u64,
    /// Slot of the message.
    pub slot: u16,
    pub queue: QueueId,
    /// The message's offset in the queue.
    pub queue_offset: i64,
}

/// A message that was stored in a light queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedName {
    pub topic: Arc<str>,
    pub queue: QueueId,
    /// The message's offset in the queue.
    pub queue_offset: i64,
    /// The name of the light queue.
    pub name: Box<str>,
}

/// The survivors that the last compaction command of an entry has announced.
#[derive(Clone, Debug)]
pub struct ExpectedSurvivors {
    pub(crate) queue: QueueId,
    /// The segment's generation.
    pub(crate) generation: u32,
    /// The offsets that the next one may have.
    pub(crate) offsets: Range<i64>,
    pub(crate) are_copies: bool,
    pub(crate) now_ms: i64,
}

#[derive(Debug, Default)]
pub struct Effects {
    /// The number of frames in the entry, used for preallocation.
    pub frames: usize,
    /// Record changes, in the order in which they must be written.
    pub records: Vec<RecordChange>,
    /// Ascending indexes into `records`: see [`Effects::create_short_lived`].
    pub short_lived: Vec<usize>,
    /// Offsets to remove from the queue index, before any record is changed.
    pub index_cuts: Vec<(QueueId, Range<i64>)>,
    /// One batch per queue that received messages, or for a mirrored queue one per store time.
    pub batches: Vec<IndexBatch>,
    /// The messages that the last command of a compaction has announced, unless it was refused.
    pub expected_survivors: Option<ExpectedSurvivors>,
    /// All keys of the stored messages.
    pub keys: Vec<IndexedKey>,
    /// The light queues of the stored messages.
    pub names: Vec<IndexedName>,
    /// Scoped groups whose consumer offset or in-flight messages changed: topic and scoped group.
    pub light_changes: Vec<(String, String)>,
    /// Messages of the entry that another node forwarded.
    pub forwarded: Vec<ForwardedItem>,
    /// Consumer groups whose members should rebalance.
    pub memberships: BTreeSet<String>,
    /// Topics with messages that can be popped now, or earlier than before.
    pub pop_ready: BTreeSet<String>,
    /// Queues that were sealed or opened, or that skipped offsets: topic and number.
    pub moved: Vec<(Arc<str>, u32)>,
    /// Queues in which a consumer offset was reset: topic and number.
    pub resets: Vec<(String, u32)>,
    /// Nonces of the digest points in the entry.
    pub digest_points: Vec<u64>,
    /// Whether the waiting messages changed.
    pub waiting: bool,
    /// Queues whose paged messages changed, each with the earliest due time among those that were added.
    pub paged: BTreeMap<QueueId, Option<i64>>,
    /// The index lookups that the leader has made for the commands of the entry.
    pub hints: Option<Arc<IndexHints>>,
    /// Unique keys that were evicted before their queue's window was full.
    pub keys_evicted_early: u64,
    /// Timestamps later than this are corrected once all frames of the entry are applied.
    pub set_back: Option<i64>,
    /// Messages in the log up to and including this index can no longer be read.
    pub trimmed: Option<u64>,
    /// The state no longer needs the log up to and including this index.
    pub freed: Option<u64>,
}

impl Effects {
    /// Creates the effects for an entry with `frames` frames, with capacity for one key per frame.
    pub fn of_frames(frames: usize) -> Self {
        Self {
            frames,
            keys: Vec::with_capacity(frames),
            ..Self::default()
        }
    }

    /// Returns the initial capacity for the next batch. The capacities of all batches never exceed the number of
    /// frames.
    pub fn room_for_batch(&self) -> usize {
        match self.batches.len() {
            ..TYPICAL_QUEUES => self.frames / TYPICAL_QUEUES,
            _ => 0,
        }
    }

    /// Removes offsets that earlier entries stored from the queue index. They must start an index record, or follow an
    /// earlier cut. The rest of a record in which they end is kept.
    pub fn cut_index(&mut self, queue: QueueId, offsets: Range<i64>) {
        let mut cuts = self.index_cuts.iter_mut();
        match cuts.rfind(|(id, cut)| *id == queue && cut.end == offsets.start) {
            Some((_, cut)) => cut.end = offsets.end,
            None if offsets.is_empty() => {}
            None => self.index_cuts.push((queue, offsets)),
        }
    }

    /// Queues a record write.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.records.push(RecordChange::Put { key, value });
    }

    /// Like [`Effects::put`], for a record that does not exist yet and is usually deleted soon. The store may then write
    /// neither the record nor its deletion.
    pub fn create_short_lived(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.short_lived.push(self.records.len());
        self.put(key, value);
    }

    /// Queues a record deletion.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.records.push(RecordChange::Delete { key });
    }

    /// Queues the deletion of a range of records.
    pub fn delete_range(&mut self, from: Vec<u8>, to: Vec<u8>) {
        self.records.push(RecordChange::DeleteRange { from, to });
    }
}

/// The position of a frame in the Raft log. Positions compare in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogSlot {
    pub(crate) log_index: u64,
    /// The number of the frame within its entry.
    pub(crate) slot: u16,
}

/// Where a message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredAt {
    /// The index of the log entry.
    pub log_index: u64,
    pub slot: u16,
    /// The offset in the queue.
    pub queue_offset: i64,
    pub store_time: i64,
}

impl StoredAt {
    /// Returns the position of the message in the Raft log.
    pub(crate) fn log_slot(&self) -> LogSlot {
        LogSlot {
            log_index: self.log_index,
            slot: self.slot,
        }
    }
}

/// A forwarded message's sequence number and location, as stored in the record of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedItem {
    pub ingress: u64,
    /// The sequence number assigned by the ingress.
    pub sequence: u64,
    /// Where the message was stored.
    pub stored: StoredAt,
}
