//! Defines the keys of the on-disk records: one key per object of the state, grouped by a prefix byte.
//!
//! Strings in keys are length-prefixed, so the records of one group or topic form a contiguous range. All prefixes from
//! [`DIGEST_FROM`] up to [`DIGEST_TO`] are replicated state, which the digest covers in key order. The key indexes
//! after them are derived data and are not part of the digest.

use super::codec::{Decoder, Malformed};
pub use crate::deprecated::records::*;

/// Last applied log id and the running hash of the log.
pub const APPLIED: u8 = 0x01;
/// Version of the [`APPLIED`] record.
pub const APPLIED_VERSION: u8 = 1;
/// Membership of the Raft group, opaque bytes.
pub const MEMBERSHIP: u8 = 0x02;
/// Version of the [`MEMBERSHIP`] record.
pub const MEMBERSHIP_VERSION: u8 = 1;
/// The topic id counter, the trim point and the limit of unique keys.
pub const COUNTERS: u8 = 0x03;
/// One record per topic.
pub const TOPIC: u8 = 0x04;
/// One record per open queue. It may not reflect the most recent messages: see [`QUEUE_ENDS`].
pub const QUEUE: u8 = 0x05;
/// One record per sealed segment: see `topics/moves/encoding.rs`.
pub const SEALED: u8 = 0x06;
/// One consumer offset per (group, topic, queue).
pub const CONSUMER_OFFSET: u8 = 0x07;
/// One lock per (group, topic, queue).
pub const LOCK: u8 = 0x08;
/// One record per consumer group with members.
pub const CONSUMER_GROUP: u8 = 0x09;
/// One member per (consumer group, client).
pub const CONSUMER: u8 = 0x0a;
/// One subscription per (consumer group, topic).
pub const SUBSCRIPTION: u8 = 0x0b;
// 0x0c is reserved: it was used for producer groups.
/// The ingress processes whose forwarded messages are deduplicated.
pub const INGRESSES: u8 = 0x0d;
/// One record per entry with forwarded messages: see `forwarded.rs`.
pub const FORWARDED: u8 = 0x0e;
/// One record per queue with a past or pending move: see `topics/moves/encoding.rs`.
pub const INTENT: u8 = 0x0f;
/// One record per waiting message: see `waiting.rs`.
pub const WAITING: u8 = 0x10;
/// One outbox per queue in another Raft group to which waiting messages were relayed: see `waiting.rs`.
pub const OUTBOX: u8 = 0x11;
/// One record per (queue, Raft group that relayed waiting messages to it): see `relayed.rs`.
pub const RELAYED: u8 = 0x12;
/// One record per (consumer group, topic, queue) with popped messages.
pub const POP_QUEUE: u8 = 0x13;
/// One record per in-flight message: (consumer group, topic, queue, queue offset), and one per page of them: see
/// `pop/page.rs`. Loaded after [`POP_QUEUE`].
pub const POP_MESSAGE: u8 = 0x14;
/// One record per (queue, sequence number of a unique key): see `unique_keys.rs`.
pub const UNIQUE_KEY: u8 = 0x15;
/// One record per segment that compaction has begun: see `topics/compaction.rs`. Loaded after [`QUEUE`] and [`SEALED`].
pub const COMPACTION: u8 = 0x16;
/// One pending reset per (topic, queue, group): see `resets.rs`.
pub const RESET: u8 = 0x17;
/// One record per recent entry with messages: see `topics/ends.rs`. Loaded after [`QUEUE`].
pub const QUEUE_ENDS: u8 = 0x18;
/// The entries at which store times were corrected: see `set_back.rs`.
pub const SET_BACK: u8 = 0x19;
/// One record per segment with archived messages: see `topics/archive.rs`. Loaded after [`QUEUE`] and [`SEALED`].
pub const ARCHIVE_END: u8 = 0x1a;
/// The index up to which the log may be purged.
pub const FREED: u8 = 0x1b;
/// The last recovery that skipped offsets: see `skip.rs`.
pub const RECOVERY: u8 = 0x1c;
/// One record per queue with paged messages: see `waiting/paged.rs`.
pub const PAGED_QUEUE: u8 = 0x1d;
/// One record per recent removal of a paged message: see `waiting/paged.rs`.
pub const PAGED_REMOVAL: u8 = 0x1e;
/// One consumer offset per (topic, queue, scoped group): see `light/offsets.rs`.
pub const LIGHT_OFFSET: u8 = 0x1f;
/// One record per batch of a queue: see `queue_index.rs`.
pub const QUEUE_INDEX: u8 = 0x20;
/// One record per archived message, by queue and queue offset: see `topics/archive.rs`.
pub const ARCHIVE: u8 = 0x21;
/// One record per object with tiered messages: see `topics/tiers.rs`.
pub const TIERED_OBJECT: u8 = 0x22;
/// One record per archived tombstone: see `topics/compaction.rs`.
pub const TOMBSTONE: u8 = 0x23;
/// One record per delayed message that is paged out: see `waiting/paged.rs`.
pub const PAGED_MESSAGE: u8 = 0x24;
/// One record per key of an archived message: see `key_index/archived.rs`.
pub const ARCHIVE_KEY: u8 = 0x30;
/// One record per (queue, name of a light queue, queue offset): see `light.rs`.
pub const LIGHT_INDEX: u8 = 0x38;
/// One record per entry with keys: see `key_index/fresh.rs`.
pub const KEY_FRESH: u8 = 0x40;
/// One record per run of keys: see `key_index/run.rs`.
pub const KEY_RUN: u8 = 0x41;
/// One record per (run, message key): see `key_index/run.rs`. This is the highest prefix, so that no table flushed from
/// a memtable overlaps the runs.
pub const KEY_INDEX: u8 = 0x42;

/// First prefix of the replicated state.
pub const DIGEST_FROM: u8 = APPLIED;
/// One past the last prefix of the records that are also held in memory.
pub const SMALL_TO: u8 = QUEUE_INDEX;
/// One past the last prefix of the replicated state.
pub const DIGEST_TO: u8 = ARCHIVE_KEY;

/// Identifies a queue within a Raft group by topic id and queue number. Ids are never reused: a re-created topic has
/// different queue ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u64);

impl QueueId {
    /// Returns the id of queue `queue` in the topic with id `topic`.
    pub const fn new(topic: u32, queue: u32) -> Self {
        Self((topic as u64) << 32 | queue as u64)
    }

    /// Returns the topic's id.
    pub const fn topic(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns the queue number.
    pub const fn queue(self) -> u32 {
        self.0 as u32
    }
}

/// Identifies a segment within a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    pub queue: QueueId,
    /// The segment's generation.
    pub generation: u32,
}

/// The first batch of a queue after a trim point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchStart {
    /// Queue offset of the batch's first message.
    pub first_offset: i64,
    /// The entry that stored the batch.
    pub log_index: u64,
    /// Store time of the batch.
    pub store_time: i64,
}

/// Builds the key of a record.
#[derive(Debug)]
pub struct KeyBuilder(Vec<u8>);

impl KeyBuilder {
    /// Starts a key with `prefix`.
    pub fn new(prefix: u8) -> Self {
        let mut key = Vec::with_capacity(48);
        key.push(prefix);
        Self(key)
    }

    /// Appends a length-prefixed name.
    ///
    /// # Panics
    ///
    /// Panics if the name is longer than 255 bytes. Command decoding rejects such names.
    pub fn name(mut self, name: &str) -> Self {
        self.0
            .push(u8::try_from(name.len()).expect("names are bounded when a command is decoded"));
        self.0.extend_from_slice(name.as_bytes());
        self
    }

    /// Appends a big-endian integer.
    pub fn u16(mut self, value: u16) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Appends a big-endian integer.
    pub fn u32(mut self, value: u32) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Appends a big-endian integer.
    pub fn u64(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Returns the encoded key.
    pub fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Reads a length-prefixed name from a key.
pub fn name_in_key(decoder: &mut Decoder<'_>) -> Result<String, Malformed> {
    let length = usize::from(decoder.u8()?);
    std::str::from_utf8(decoder.take(length)?)
        .map(str::to_owned)
        .map_err(|_| Malformed)
}

/// Returns the smallest key that sorts after all keys that start with `prefix`.
pub fn after_prefix(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.last_mut() {
        if *last < u8::MAX {
            *last += 1;
            break;
        }
        prefix.pop();
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keys_match_golden_bytes() {
        let key = KeyBuilder::new(CONSUMER_OFFSET).name("CG").name("T").u32(3).finish();
        assert_eq!(key, [7, 2, b'C', b'G', 1, b'T', 0, 0, 0, 3]);
        assert_eq!(
            KeyBuilder::new(QUEUE).u64(QueueId::new(1, 2).0).finish(),
            [5, 0, 0, 0, 1, 0, 0, 0, 2]
        );
    }

    #[test]
    fn queue_id_packs_topic_and_queue_number() {
        let id = QueueId::new(u32::MAX, 7);
        assert_eq!((id.topic(), id.queue()), (u32::MAX, 7));
    }

    #[test]
    fn after_prefix_carries_on_byte_overflow() {
        assert_eq!(after_prefix(vec![1, 0xff]), [2]);
        assert_eq!(after_prefix(vec![1, 2]), [1, 3]);
    }
}
