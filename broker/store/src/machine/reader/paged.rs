//! Reads the delayed messages that are paged out to disk. See `waiting/paged.rs` in the state.

use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use flotilla_state::formats::PAGED_MESSAGES;
use flotilla_state::records::{KeyBuilder, PAGED_MESSAGE, QueueId, after_prefix};
use flotilla_state::waiting::WaitingId;
use flotilla_state::waiting::paged::{PagedKey, PagedMessage};

use super::StateReader;
use super::waiting::local_generation;

/// A queue with paged messages that may be due soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PagedFront {
    pub queue: QueueId,
    /// None of its paged messages is due before this time.
    pub due_ms: i64,
    /// Whether one of them may precede all its deliverable messages in memory.
    pub is_next: bool,
    /// The number of its deliverable messages in memory, and the due time and id of the first.
    pub in_memory: usize,
    pub first_in_memory_ms: Option<i64>,
    pub first_in_memory_id: Option<WaitingId>,
}

/// A range of keys that has no paged messages any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PagedGarbage {
    from: Vec<u8>,
    to: Vec<u8>,
    /// The approximate size of the deleted messages that the range still has on disk.
    pub bytes: u64,
}

impl StateReader {
    /// Returns the queues whose paged messages may be due by `until_ms`, earliest first, and the time of the next one.
    pub fn paged_fronts(&self, until_ms: i64) -> (Vec<PagedFront>, Option<i64>) {
        let memory = self.shared.memory.read();
        let (waiting, mut fronts) = (&memory.state.waiting, Vec::new());
        for (due_ms, queue) in memory.paged_fronts.by_time() {
            if due_ms > until_ms {
                return (fronts, Some(due_ms));
            }
            let first_in_memory = waiting.due_of(queue).next();
            fronts.push(PagedFront {
                queue,
                due_ms,
                in_memory: waiting.scheduled_in(queue),
                is_next: first_in_memory.is_none_or(|first| memory.paged_fronts.due_from(queue) < first),
                first_in_memory_ms: first_in_memory.map(|(due_ms, _)| due_ms),
                first_in_memory_id: first_in_memory.map(|(_, id)| id),
            });
        }
        (fronts, None)
    }

    /// Returns up to `max` queues whose next message may be a paged one that is due, and has to go to their empty outbox.
    /// Also returns the time of the next front.
    pub fn paged_due_elsewhere(&self, now_ms: i64, max: usize) -> (Vec<PagedFront>, Option<i64>) {
        let (mut fronts, next_ms) = self.paged_fronts(now_ms);
        self.with(|state| {
            let is_elsewhere = |queue| local_generation(state, queue).is_none() && !state.waiting.has_outbox(queue);
            fronts.retain(|front| front.is_next && is_elsewhere(front.queue));
        });
        fronts.truncate(max);
        (fronts, next_ms)
    }

    /// Like [`Self::scan_paged`], from the first message of a queue. Also updates the queue's [`PagedFront::due_ms`].
    pub fn scan_paged_front(
        &self,
        queue: QueueId,
        mut visit: impl FnMut(&PagedMessage<'_>, u64) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let _only_scan = self.shared.front_scan.lock();
        let from = self.between_entries(|| self.shared.memory.write().paged_fronts.begin_scan(queue));
        let Some(from) = from else { return Ok(()) };
        let mut first = None;
        let scanned = self.scan_paged(from.onwards(), |paged, log_index| {
            first.get_or_insert(paged.key);
            visit(paged, log_index)
        });
        if first.is_some() || scanned.is_ok() {
            let first = first.unwrap_or(PagedKey::first(queue, i64::MAX));
            self.shared.memory.write().paged_fronts.end_scan(first);
        }
        scanned
    }

    /// Visits the paged messages with these keys in order. `visit` also gets the log index for a
    /// `PagedRead`. The scan sees all entries that were applied before the call. Reads the disk.
    pub fn scan_paged(
        &self,
        keys: RangeInclusive<PagedKey>,
        mut visit: impl FnMut(&PagedMessage<'_>, u64) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let log_index = self.between_entries(|| self.applied()).map_or(0, |id| id.index);
        let kv = self.shared.kv()?;
        let mut cursor = kv.cursor_uncached(keys.start().encode(), after_prefix(keys.end().encode()));
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid && let Some((key, value)) = cursor.item() {
            let version = value.first().copied().unwrap_or_default();
            PAGED_MESSAGES
                .check(version.into())
                .map_err(|newer| cursor.reject_newer(newer))?;
            let paged = PagedMessage::decode(key, value);
            let corrupt = |_| io::Error::new(io::ErrorKind::InvalidData, "paged message record is corrupt");
            if visit(&paged.map_err(corrupt)?, log_index).is_break() {
                break;
            }
            is_valid = cursor.step()?;
        }
        Ok(())
    }

    /// Returns the disk space that paged messages take, including deleted ones.
    pub fn paged_disk_bytes(&self) -> io::Result<u64> {
        Ok(self.shared.kv()?.bytes_within(&[PAGED_MESSAGE], &[PAGED_MESSAGE + 1]))
    }

    /// Returns the ranges before the first paged message of each queue, and after the last queue, that take disk space.
    /// They hold the messages that were delivered or paged in, and those of deleted topics. Reads the disk.
    pub fn paged_garbage(&self) -> io::Result<Vec<PagedGarbage>> {
        let queues: Vec<QueueId> = self.with(|state| state.waiting.paged.queues().map(|(queue, _)| queue).collect());
        let (mut garbage, mut from) = (Vec::new(), vec![PAGED_MESSAGE]);
        for queue in queues {
            let end = after_prefix(KeyBuilder::new(PAGED_MESSAGE).u64(queue.0).finish());
            let mut to = end.clone();
            self.scan_paged_front(queue, |paged, _| {
                to = paged.key.encode();
                ControlFlow::Break(())
            })?;
            let from = std::mem::replace(&mut from, end);
            garbage.push(PagedGarbage { from, to, bytes: 0 });
        }
        let to = vec![PAGED_MESSAGE + 1];
        garbage.push(PagedGarbage { from, to, bytes: 0 });
        let kv = self.shared.kv()?;
        for range in &mut garbage {
            range.bytes = kv.bytes_within(&range.from, &range.to);
        }
        garbage.retain(|range| range.bytes > 0);
        Ok(garbage)
    }

    /// Returns the disk space that these ranges take now.
    pub fn paged_bytes_left(&self, ranges: &[PagedGarbage]) -> io::Result<u64> {
        let kv = self.shared.kv()?;
        Ok(ranges.iter().map(|range| kv.bytes_within(&range.from, &range.to)).sum())
    }

    /// Reclaims the space of a range, unless less than `bytes_min` is left of it. RocksDB would do so only while messages
    /// are written. Checkpoints pin the old files until the next flush.
    pub fn compact_paged_range(&self, range: &PagedGarbage, bytes_min: u64) -> io::Result<()> {
        let kv = self.shared.kv()?;
        if kv.bytes_within(&range.from, &range.to) >= bytes_min {
            kv.compact(&range.from, &range.to)?;
            self.release_pinned_files();
        }
        Ok(())
    }

    /// Returns the queues of a topic that have paged messages.
    pub fn paged_queues(&self, topic: &str) -> Vec<QueueId> {
        self.with(|state| Some(state.waiting.paged.queues_of(state.topics.id(topic)?)))
            .unwrap_or_default()
    }
}
