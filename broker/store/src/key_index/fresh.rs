//! Holds the keys of the newest messages in log order: one record per entry, mirrored in memory.
//!
//! ```text
//! key:     | prefix: 1 | log index: 8 |
//! value:   | version: 1 | oldest store time: 8 | newest: 8 | keys |
//! per key: | hash of topic and key: 8 | slot | queue id | queue offset |
//! ```
//!
//! Slot, queue id and queue offset are deltas from the previous key. Version 1 has no version byte, and stores them as
//! integers of 2, 8 and 8 bytes.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use flotilla_raft_store::format::VERSION_MARK;
use flotilla_state::codec::{Decoder, Encoder, Malformed, NumberEncoding};
use flotilla_state::effects::IndexedKey;
use flotilla_state::formats::FRESH_KEYS;
use flotilla_state::records::{KEY_FRESH, KeyBuilder, QueueId, after_prefix};
use rocksdb::WriteBatch;

use super::StoreTimes;
use crate::kv::Kv;

/// First byte of a record of version 2.
const WITH_DELTAS: u8 = VERSION_MARK + 2;
const HEAD_BYTES: usize = 17;
/// Size of a key with fixed-width integers. Deltas are usually smaller.
const KEY_BYTES: usize = 26;

/// The keys of one entry's messages.
#[derive(Debug, PartialEq, Eq)]
pub struct FreshEntry {
    pub(super) log_index: u64,
    pub(super) times: StoreTimes,
    /// A boxed slice avoids spare capacity: a lightly loaded group may hold some hundred thousand entries with one or
    /// two keys each.
    pub(super) keys: Box<[IndexedKey]>,
}

impl FreshEntry {
    pub(super) fn put(&self, out: &mut WriteBatch, numbers: NumberEncoding) {
        out.put(record_key(self.log_index), self.encode(numbers));
    }

    fn encode(&self, numbers: NumberEncoding) -> Vec<u8> {
        let mut value = Encoder::with_room(HEAD_BYTES + KEY_BYTES * self.keys.len());
        if numbers == NumberEncoding::Deltas {
            value.u8(WITH_DELTAS);
        }
        value.i64(self.times.oldest).i64(self.times.newest);
        let mut last = [0; 3];
        for key in &self.keys {
            value.u64(key.hash);
            match numbers {
                NumberEncoding::Whole => value.u16(key.slot).u64(key.queue.0).i64(key.queue_offset),
                NumberEncoding::Deltas => {
                    value.deltas(&mut last, [key.slot.into(), key.queue.0, key.queue_offset as u64])
                }
            };
        }
        value.finish()
    }

    pub(super) fn remove(&self, out: &mut WriteBatch) {
        out.delete(record_key(self.log_index));
    }

    fn decode(key: &[u8], value: &[u8]) -> Result<Self, Malformed> {
        let log_index = u64::from_be_bytes(*key.get(1..).and_then(<[u8]>::as_array).ok_or(Malformed)?);
        let (numbers, mut from) = match value {
            [WITH_DELTAS, rest @ ..] => (NumberEncoding::Deltas, Decoder::new(rest)),
            _ => (NumberEncoding::Whole, Decoder::new(value)),
        };
        let times = StoreTimes {
            oldest: from.i64()?,
            newest: from.i64()?,
        };
        let (mut keys, mut last) = (Vec::new(), [0; 3]);
        while !from.rest().is_empty() {
            let hash = from.u64()?;
            let [slot, queue, queue_offset] = match numbers {
                NumberEncoding::Whole => [from.u16()?.into(), from.u64()?, from.u64()?],
                NumberEncoding::Deltas => from.deltas(&mut last)?,
            };
            keys.push(IndexedKey {
                hash,
                slot: u16::try_from(slot).map_err(|_| Malformed)?,
                queue: QueueId(queue),
                queue_offset: queue_offset as i64,
            });
        }
        let keys = keys.into_boxed_slice();
        Ok(Self { log_index, times, keys })
    }
}

fn record_key(log_index: u64) -> Vec<u8> {
    KeyBuilder::new(KEY_FRESH).u64(log_index).finish()
}

/// The fresh keys of all entries, oldest first.
#[derive(Debug, Default)]
pub(super) struct FreshKeys {
    entries: VecDeque<Arc<FreshEntry>>,
    keys: usize,
}

impl FreshKeys {
    pub fn load(kv: &Kv) -> io::Result<Self> {
        let mut fresh = Self::default();
        let mut cursor = kv.cursor(vec![KEY_FRESH], after_prefix(vec![KEY_FRESH]));
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            let Some((key, value)) = cursor.item() else { break };
            FRESH_KEYS.check_first_byte(value.first().copied().unwrap_or_default())?;
            let entry = FreshEntry::decode(key, value)
                .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "fresh key record is corrupt"))?;
            fresh.push(entry);
            is_valid = cursor.step()?;
        }
        Ok(fresh)
    }

    pub fn push(&mut self, entry: FreshEntry) {
        self.keys += entry.keys.len();
        self.entries.push_back(Arc::new(entry));
    }

    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Returns the number of entries with keys.
    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of log indexes from the oldest entry to the newest.
    pub fn span(&self) -> u64 {
        match (self.entries.front(), self.entries.back()) {
            (Some(first), Some(last)) => last.log_index - first.log_index + 1,
            _ => 0,
        }
    }

    /// Returns the oldest entries whose log indexes span no more than `span`.
    pub fn oldest(&self, span: u64) -> Vec<Arc<FreshEntry>> {
        let first = self.entries.front().map_or(0, |entry| entry.log_index);
        let within = |entry: &&Arc<FreshEntry>| entry.log_index - first < span;
        self.entries.iter().take_while(within).cloned().collect()
    }

    pub fn newest_first(&self) -> impl Iterator<Item = Arc<FreshEntry>> {
        self.entries.iter().rev().cloned()
    }

    /// Drops entries up to and including `last` from memory.
    pub fn evict(&mut self, last: u64) {
        self.pop_up_to(last, |_| {});
    }

    /// Drops entries up to and including `last` from memory and deletes their records.
    pub fn trim(&mut self, out: &mut WriteBatch, last: u64) {
        self.pop_up_to(last, |entry| entry.remove(out));
    }

    fn pop_up_to(&mut self, last: u64, mut popped: impl FnMut(&FreshEntry)) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.log_index <= last) {
            self.keys -= entry.keys.len();
            popped(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_entry_versions_match_golden_bytes_and_round_trip() {
        let key = |hash, slot, queue, queue_offset| IndexedKey {
            hash,
            slot,
            queue: QueueId(queue),
            queue_offset,
        };
        let entry = FreshEntry {
            log_index: 7,
            times: StoreTimes { oldest: 1, newest: 2 },
            keys: [key(3, 0, 5, 64), key(4, 1, 4, 64)].into(),
        };
        let [one, two, three, four, five, offset] = [1, 2, 3, 4, 5, 64].map(u64::to_be_bytes);
        let whole = [
            &one[..],
            &two,
            &three,
            &[0, 0],
            &five,
            &offset,
            &four,
            &[0, 1],
            &four,
            &offset,
        ];
        let deltas = [&[0x82][..], &one, &two, &three, &[0, 10, 0x80, 1], &four, &[2, 1, 0]];
        for (numbers, bytes) in [
            (NumberEncoding::Whole, whole.concat()),
            (NumberEncoding::Deltas, deltas.concat()),
        ] {
            assert_eq!(entry.encode(numbers), bytes);
            assert_eq!(FreshEntry::decode(&record_key(7), &bytes).as_ref(), Ok(&entry));
            assert_eq!(
                FreshEntry::decode(&record_key(7), &bytes[..bytes.len() - 1]),
                Err(Malformed)
            );
        }
    }
}
