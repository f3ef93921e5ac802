//! Prefetches waiting messages shortly before they are due, in batches and in log order. Messages that are due together
//! may be far apart in the log, and reading them one by one would make them late.
//!
//! This is only a cache. Delivery reads any message that is missing, because it was sent a moment ago or under another
//! leader. A message that is never taken, because it was recalled or its queue moved, is evicted.

use std::collections::BTreeMap;

use bytes::BytesMut;
use flotilla_process::memory;
use flotilla_process::runner::Next;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_state::waiting::WaitingId;
use flotilla_store::machine::WaitingMessage;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tracing::debug;

use super::{next_at, rendering};

/// Maximum time by which a message is prefetched ahead of its due time.
const AHEAD_MS: i64 = 10_000;
/// Backoff while the buffer is full.
const FULL_BACKOFF_MS: i64 = 20;
/// A full buffer is cleared if no due message was taken for this long.
const UNTAKEN_MS: i64 = 10_000;
/// Maximum messages per batch.
const MESSAGES_MAX: usize = 65_536;
/// Messages looked up or read before yielding to other tasks.
const MESSAGES_PER_YIELD: usize = 1_024;
/// Maximum gap, in entries, that is read through to merge two reads.
const READ_GAP_MAX: u64 = 8;
/// Entries are read whole only if they take at most this many bytes per byte of the wanted messages.
const READ_AMPLIFICATION_MAX: usize = 3;
/// Assumed message size in bytes until one has been read.
const INITIAL_MESSAGE_BYTES: usize = 1_024;

/// Sort key: due time, then id.
type Key = (i64, WaitingId);

fn key(waiting: &WaitingMessage) -> Key {
    (waiting.message.due_ms, waiting.id)
}

/// Cache of a Raft group's messages that are due soon, rendered for delivery.
#[derive(Debug, Default)]
pub(super) struct PrefetchCache(Mutex<PrefetchBuffer>);

#[derive(Debug)]
struct PrefetchBuffer {
    messages: BTreeMap<Key, BytesMut>,
    bytes: usize,
    /// All messages up to this key have been read.
    read_to: Key,
    /// Average message size in the last batch.
    average_bytes: usize,
    /// When a message was last taken.
    taken_ms: i64,
}

impl Default for PrefetchBuffer {
    fn default() -> Self {
        Self {
            messages: BTreeMap::new(),
            bytes: 0,
            read_to: (i64::MIN, WaitingId(0)),
            average_bytes: INITIAL_MESSAGE_BYTES,
            taken_ms: i64::MIN,
        }
    }
}

/// The prefetcher's next action.
#[derive(Debug, PartialEq, Eq)]
enum PrefetchStep {
    /// Wait until this time.
    Wait(i64),
    /// Read up to this many messages after the key.
    Read(Key, usize),
}

impl PrefetchBuffer {
    fn put(&mut self, key: Key, message: BytesMut) {
        self.bytes += message.len();
        if let Some(before) = self.messages.insert(key, message) {
            self.bytes -= before.len();
        }
    }

    fn take(&mut self, key: Key, now_ms: i64) -> Option<BytesMut> {
        let message = self.messages.remove(&key)?;
        self.bytes -= message.len();
        self.taken_ms = now_ms;
        Some(message)
    }

    fn evict_before(&mut self, ms: i64) {
        while let Some(first) = self.messages.first_entry()
            && first.key().0 < ms
        {
            self.bytes -= first.remove().len();
        }
    }

    /// Decides the next action. `half` is half of the memory budget; the other half is for messages being delivered.
    fn step(&mut self, now_ms: i64, half: usize) -> PrefetchStep {
        let is_full = self.bytes > half;
        let first_ms = self
            .messages
            .first_key_value()
            .map_or(now_ms, |((due_ms, _), _)| *due_ms);
        let is_useless = now_ms.saturating_sub(self.taken_ms.max(first_ms)) > UNTAKEN_MS;
        let was_set_back = self.read_to.0 > now_ms.saturating_add(AHEAD_MS);
        if was_set_back || is_full && is_useless {
            *self = Self {
                average_bytes: self.average_bytes,
                // The messages read next have as long to be taken.
                taken_ms: now_ms,
                ..Self::default()
            };
        } else if is_full {
            return PrefetchStep::Wait(now_ms + FULL_BACKOFF_MS);
        }
        let again_ms = self.read_to.0.saturating_sub(AHEAD_MS / 2);
        match now_ms < again_ms {
            true => PrefetchStep::Wait(again_ms),
            false => PrefetchStep::Read(self.read_to, (half / self.average_bytes).clamp(1, MESSAGES_MAX)),
        }
    }
}

impl PrefetchCache {
    /// Removes and returns a message, if it was prefetched.
    pub(super) fn take(&self, waiting: &WaitingMessage, now_ms: i64) -> Option<BytesMut> {
        self.0.lock().take(key(waiting), now_ms)
    }

    /// Evicts messages that were due before `ms`: they were delivered, or never will be.
    pub(super) fn evict_before(&self, ms: i64) {
        self.0.lock().evict_before(ms);
    }

    /// Clears the cache after a loss of leadership.
    pub(super) fn clear(&self) {
        *self.0.lock() = PrefetchBuffer::default();
    }

    /// Prefetches the next batch, if it is time and the buffer has capacity.
    pub(super) async fn round(&self, replica: &Replica) -> Next {
        let (now, half) = (replica.clock.now_ms(), memory::budgets().due_soon / 2);
        let (after, max) = match self.0.lock().step(now, half) {
            PrefetchStep::Wait(until_ms) => return next_at(Some(until_ms), now),
            PrefetchStep::Read(after, max) => (after, max),
        };
        let until_ms = now + AHEAD_MS;
        let mut soon = Vec::new();
        let mut read_to = after;
        while soon.len() < max {
            let limit = MESSAGES_PER_YIELD.min(max - soon.len());
            let batch = replica.state.due_between(read_to, until_ms, limit);
            read_to = batch.last().map_or((until_ms, WaitingId::MAX), key);
            let is_all = batch.is_empty();
            soon.extend(self.missing(batch));
            if is_all {
                break;
            }
            yield_now().await;
        }
        if soon.is_empty() {
            self.0.lock().read_to = read_to;
            let next_ms = replica.state.next_due(until_ms);
            return next_at(next_ms.map(|next_ms| next_ms - AHEAD_MS / 2), replica.clock.now_ms());
        }
        let is_all = self.read(replica, soon, half).await;
        if is_all {
            self.0.lock().read_to = read_to;
        }
        Next::NOW
    }

    fn missing(&self, mut batch: Vec<WaitingMessage>) -> Vec<WaitingMessage> {
        let buffer = self.0.lock();
        batch.retain(|waiting| !buffer.messages.contains_key(&key(waiting)));
        batch
    }

    /// Reads messages in log order. Returns false if they exceed `bytes_max` in total; the rest is read later.
    async fn read(&self, replica: &Replica, mut wanted: Vec<WaitingMessage>, bytes_max: usize) -> bool {
        let entry = |waiting: &WaitingMessage| waiting.message.place.log_index();
        wanted.sort_unstable_by_key(|waiting| waiting.message.place);
        let mut reader = EntryReader::new(replica);
        let (mut count, mut bytes, average_bytes) = (0, 0, self.0.lock().average_bytes);
        for run in wanted.chunk_by(|one, next| entry(next) - entry(one) <= READ_GAP_MAX) {
            let (first, last) = (entry(&run[0]), entry(&run[run.len() - 1]));
            let stored_bytes_max = (READ_AMPLIFICATION_MAX * run.len() * average_bytes) as u64;
            if run.len() > 1
                && let Some(stored_bytes) = replica.group.stored_bytes(first, last).await
                && stored_bytes <= stored_bytes_max
            {
                reader.prefetch_up_to(last);
            }
            for waiting in run {
                if bytes > bytes_max {
                    self.0.lock().average_bytes = bytes / count;
                    return false;
                }
                match rendering::for_delivery(replica, &mut reader, waiting).await {
                    Ok(message) => {
                        (count, bytes) = (count + 1, bytes + message.len());
                        self.0.lock().put(key(waiting), message);
                    }
                    // Delivery reports the error.
                    Err(error) => debug!(group = replica.name, %error, "failed to prefetch waiting message"),
                }
                if count % MESSAGES_PER_YIELD == 0 {
                    yield_now().await;
                }
            }
        }
        self.0.lock().average_bytes = (bytes / count.max(1)).max(1);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(due_ms: std::ops::Range<i64>) -> PrefetchBuffer {
        let mut buffer = PrefetchBuffer::default();
        for due_ms in due_ms {
            buffer.put((due_ms, WaitingId(7)), BytesMut::zeroed(100));
        }
        buffer
    }

    #[test]
    fn buffer_tracks_bytes_and_evicts_untaken_messages() {
        let mut held = buffer(0..10);
        held.put((9, WaitingId(7)), BytesMut::zeroed(50));
        assert_eq!(held.bytes, 950);
        assert_eq!(held.take((3, WaitingId(7)), 1).map(|message| message.len()), Some(100));
        assert_eq!(held.take((3, WaitingId(7)), 1), None);
        held.evict_before(9);
        assert_eq!((held.messages.len(), held.bytes), (1, 50));
    }

    #[test]
    fn prefetch_reads_ahead_while_buffer_has_capacity() {
        let mut buffer = PrefetchBuffer::default();
        let begin = (i64::MIN, WaitingId(0));
        assert_eq!(
            buffer.step(0, 10 * INITIAL_MESSAGE_BYTES),
            PrefetchStep::Read(begin, 10)
        );
        buffer.read_to = (AHEAD_MS, WaitingId(3));
        assert_eq!(buffer.step(1, 1_000), PrefetchStep::Wait(AHEAD_MS / 2));
        assert_eq!(
            buffer.step(AHEAD_MS / 2, 1),
            PrefetchStep::Read((AHEAD_MS, WaitingId(3)), 1)
        );
        // The clock was set back.
        assert_eq!(buffer.step(-1, 1), PrefetchStep::Read(begin, 1));
    }

    #[test]
    fn prefetch_restarts_when_no_message_is_taken() {
        let mut held = buffer(0..10);
        held.read_to = (5, WaitingId(3));
        held.taken_ms = 100;
        assert_eq!(
            held.step(100 + UNTAKEN_MS, 999),
            PrefetchStep::Wait(100 + UNTAKEN_MS + FULL_BACKOFF_MS)
        );
        assert!(matches!(
            held.step(101 + UNTAKEN_MS, 999),
            PrefetchStep::Read((i64::MIN, _), _)
        ));
        assert_eq!((held.messages.len(), held.bytes), (0, 0));
        // Nothing is taken meanwhile: it does not begin anew all the time.
        held.put((5, WaitingId(7)), BytesMut::zeroed(1_000));
        assert_eq!(
            held.step(102 + UNTAKEN_MS, 999),
            PrefetchStep::Wait(102 + UNTAKEN_MS + FULL_BACKOFF_MS)
        );
    }
}
