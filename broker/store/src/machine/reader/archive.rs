//! Reads and compacts the archive, and finds the messages that still depend on the log. See `topics/archive.rs` in the
//! state.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use flotilla_raft_store::blocking;
use flotilla_raft_store::frames::FRAMES_MAX;
use flotilla_state::formats::ARCHIVED;
use flotilla_state::records::{ARCHIVE, KeyBuilder, QueueId, after_prefix};
use flotilla_state::topics::SegmentId;
use flotilla_state::topics::archive::{index_key, message_key, position_hash};

use super::{SegmentView, StateReader, unless_tiered};
use crate::key_index::{KeyHit, KeyIndex};
use crate::machine::directories::StateDirectories;
use crate::queue_index::LocatedMessage;
use crate::read_scope::{self, ReadScope};

/// Minimum reclaimable space that justifies a compaction.
const RECLAIMABLE_BYTES_MIN: u64 = 64 << 20;

/// The archive is compacted in parts of this many bytes, because a restore of the state must wait for the current part.
const PART_BYTES: u64 = 64 << 20;

/// Maximum number of messages with the hash of a position that a lookup examines.
const POSITION_HITS_MAX: usize = 16;

/// The disk usage of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchiveUsage {
    /// Bytes on disk.
    disk_bytes: u64,
    /// Estimated size of the live messages.
    live_bytes: u64,
}

impl ArchiveUsage {
    /// Returns whether the archive uses any disk space.
    pub fn uses_disk(self) -> bool {
        self.disk_bytes > 0
    }

    /// Returns whether a compaction would reclaim significant space. Both sizes are estimates, so they must also have
    /// changed since the `last` compaction.
    pub fn should_compact(self, last: &Self) -> bool {
        self.would_reclaim(RECLAIMABLE_BYTES_MIN, last)
    }

    /// Like [`Self::should_compact`], where `bytes_min` bytes are significant.
    pub fn would_reclaim(self, bytes_min: u64, last: &Self) -> bool {
        let allowed = self.live_bytes + self.live_bytes / 4 + bytes_min;
        let changed = self.disk_bytes > last.disk_bytes + last.disk_bytes / 4
            || self.live_bytes < last.live_bytes - last.live_bytes / 4;
        self.disk_bytes > allowed && changed
    }
}

/// A key range of the archive. Each bound combines a queue id and a queue offset, as in the record keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveRange {
    from: u128,
    /// The exclusive upper bound.
    pub to: u128,
    /// Approximate size on disk.
    pub bytes: u64,
}

/// Returns the range that starts at `from` and holds [`PART_BYTES`] or slightly more, or the remainder of the archive.
/// `bytes_before` returns the size between `from` and a bound.
fn next_part(from: u128, bytes_before: impl Fn(u128) -> u64) -> Option<ArchiveRange> {
    let (mut low, mut to) = (from, u128::MAX);
    let mut bytes = bytes_before(to);
    if bytes == 0 {
        return None;
    }
    while bytes > PART_BYTES && to - low > 1 {
        let middle = low + (to - low) / 2;
        match bytes_before(middle) {
            few if few < PART_BYTES => low = middle,
            many => (to, bytes) = (middle, many),
        }
    }
    Some(ArchiveRange { from, to, bytes })
}

fn bound_key(bound: u128) -> Vec<u8> {
    let [queue, queue_offset] = [bound >> 64, bound].map(|half| half as u64);
    KeyBuilder::new(ARCHIVE).u64(queue).u64(queue_offset).finish()
}

/// Readable messages of one segment that have consecutive offsets and exist only in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnarchivedMessages {
    pub topic: Arc<str>,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    /// The segment's generation.
    pub generation: u32,
    /// Their queue offsets.
    pub offsets: Range<i64>,
}

impl StateReader {
    /// Returns the index up to and including which the state no longer needs the log.
    pub fn freed(&self) -> u64 {
        self.with(|state| state.freed())
    }

    /// Returns the total size of the archived messages.
    pub fn archive_bytes(&self) -> u64 {
        self.with(|state| state.topics.archive_bytes())
    }

    /// Returns the size of the archived messages that a trim may remove.
    pub fn trimmable_archive_bytes(&self) -> u64 {
        self.with(|state| state.topics.trimmable_archive_bytes())
    }

    /// Returns the log index before the first archived message that a trim may remove or, if there is none, the last
    /// index that the state no longer needs.
    pub fn archived_after(&self) -> u64 {
        self.with(|state| {
            let segments = state.topics.archived().filter(|(id, _)| !state.topics.is_spared(*id));
            let first = segments.filter_map(|(id, _)| state.topics.segment(id).map(|segment| segment.first_log_index));
            first.min().map_or(state.freed(), |first| first.saturating_sub(1))
        })
    }

    /// Reads archived messages of a queue in wire form, in order, starting at the offset `from`: up to `bytes_max`, but
    /// at least one. Data that is not in memory is read on a blocking thread.
    pub async fn archived(&self, queue: QueueId, from: i64, bytes_max: usize) -> io::Result<Vec<(i64, Bytes)>> {
        let state = self.clone();
        read_scope::read(move |scope| state.read_archive(queue, from, bytes_max, scope)).await
    }

    /// Like [`StateReader::archived`], but reads on the calling thread.
    pub fn read_archive(
        &self,
        queue: QueueId,
        from: i64,
        bytes_max: usize,
        scope: ReadScope,
    ) -> io::Result<Vec<(i64, Bytes)>> {
        let kv = self.shared.kv()?;
        let (from, to) = (message_key(queue, from), message_key(queue, i64::MAX));
        let mut cursor = kv.cursor_with_scope(from, to, scope);
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            let Some((key, value)) = cursor.item() else { break };
            let (Some(queue_offset), Some((version, message))) = (key.last_chunk(), value.split_first()) else {
                let reason = "archived message record is corrupt";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            };
            let version = u32::from(*version);
            ARCHIVED.check(version).map_err(|newer| cursor.reject_newer(newer))?;
            bytes += message.len();
            if !found.is_empty() && bytes > bytes_max {
                break;
            }
            found.push((i64::from_be_bytes(*queue_offset), Bytes::copy_from_slice(message)));
            is_valid = bytes < bytes_max
                && match cursor.step() {
                    // The messages found in memory are enough.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
                    step => step?,
                };
        }
        Ok(found)
    }

    /// Returns whether a message is still retained. A retained message may briefly be in neither the log nor the
    /// archive: after a crash the state is older, and replay archives the message again.
    pub fn is_retained(&self, queue: QueueId, queue_offset: i64) -> bool {
        let view = self.view_by_id(queue, queue_offset);
        view.is_some_and(|view| queue_offset >= view.min_offset)
    }

    /// Like [`StateReader::is_retained`], but false for a message that compaction has removed. May read the disk.
    pub fn is_readable(&self, queue: QueueId, queue_offset: i64) -> io::Result<bool> {
        let is_retained = self.is_retained(queue, queue_offset);
        if !is_retained || !self.is_compacted(queue) {
            return Ok(is_retained);
        }
        let kv = self.shared.kv()?;
        blocking::in_place(|| self.is_compacted_away(&kv, queue, queue_offset)).map(|is_removed| !is_removed)
    }

    pub(super) fn is_compacted(&self, queue: QueueId) -> bool {
        self.with(|state| {
            state
                .topics
                .by_id(queue.topic())
                .is_some_and(|topic| topic.config.is_compacted())
        })
    }

    /// Returns the first offset of a segment after its tiered or compacted messages, or 0 for an unknown segment. From
    /// there on, the index has the position of every message, in log order.
    pub fn in_log_order_from(&self, topic: &str, queue: u32, generation: u32) -> i64 {
        let from = self.with(|state| {
            let topic = state.topics.get(topic)?;
            let queue = QueueId::new(topic.id, queue);
            let id = SegmentId { queue, generation };
            match state.topics.tiered(id) {
                Some(tiered) => Some(tiered.end),
                None if topic.config.is_compacted() => state.topics.archived_to(id),
                None => Some(state.topics.segment(id)?.min_offset),
            }
        });
        from.unwrap_or_default()
    }

    /// Returns up to `max` archived messages with keys of this hash, newest entry first. Reads the disk.
    pub fn archived_hits(&self, hash: u64, max: usize) -> io::Result<Vec<KeyHit>> {
        let kv = self.shared.kv()?;
        KeyIndex::find_archived(&kv, hash, max)
    }

    /// Finds the compacted message at a position.
    fn compacted_at(&self, log_index: u64, slot: u16) -> io::Result<Option<LocatedMessage>> {
        let kv = self.shared.kv()?;
        for hit in KeyIndex::find_archived(&kv, position_hash(log_index, slot), POSITION_HITS_MAX)? {
            let located = self.locate_hit(&kv, hit)?.map(|found| found.located);
            if located.is_some_and(|located| (located.log_index, located.slot) == (log_index, slot)) {
                return Ok(located);
            }
        }
        Ok(None)
    }

    /// Finds the archived message that was originally stored at this log position. Reads the index of every queue with
    /// archived messages, so call it only on a background thread.
    pub fn archived_at(&self, log_index: u64, slot: u16) -> io::Result<Option<LocatedMessage>> {
        let compacted = self.compacted_at(log_index, slot)?;
        if compacted.is_some() {
            return Ok(compacted);
        }
        let segments: Vec<SegmentView> = {
            let memory = self.shared.memory.read();
            let topics = &memory.state.topics;
            let segments = topics.archived().filter_map(|(id, _)| Some((id, topics.segment(id)?)));
            let segments = segments.filter(|(_, segment)| segment.first_log_index <= log_index);
            segments
                .map(|(id, segment)| SegmentView::of(&memory, id.queue, segment))
                .collect()
        };
        for view in segments.into_iter().filter(|view| !self.is_compacted(view.queue)) {
            let from = self.first_after_entry(&view, log_index.saturating_sub(1))?;
            let located = unless_tiered(self.locate_in(&view, from, FRAMES_MAX))?.into_iter();
            let mut of_entry = located.take_while(|located| located.log_index == log_index);
            if let Some(located) = of_entry.find(|located| located.slot == slot) {
                return Ok(Some(located));
            }
        }
        Ok(None)
    }

    /// Returns a cheap fingerprint that changes when [`StateReader::unarchived`] does: the number of segments and the
    /// sum of their first unarchived offsets.
    pub fn unarchived_fingerprint(&self, log_index: u64) -> (usize, i64) {
        self.with(|state| {
            let segments = state.topics.segments_up_to(log_index).into_iter();
            let begins = segments.filter_map(|segment| state.topics.archived_to(segment));
            begins.fold((0, 0), |(count, sum): (usize, i64), begin| {
                (count + 1, sum.wrapping_add(begin))
            })
        })
    }

    /// Returns the messages that would be lost if the log were purged up to and including `log_index`. Reads the index
    /// of many queues, so call it only on a background thread.
    pub fn unarchived(&self, log_index: u64) -> io::Result<Vec<UnarchivedMessages>> {
        let segments: Vec<(SegmentView, UnarchivedMessages)> = {
            let memory = self.shared.memory.read();
            let topics = &memory.state.topics;
            let left = |id: SegmentId| {
                let (topic, segment) = (topics.by_id(id.queue.topic())?, topics.segment(id)?);
                let left = UnarchivedMessages {
                    topic: topic.name.clone(),
                    uid: topic.uid,
                    queue: id.queue.queue(),
                    generation: id.generation,
                    offsets: topics.archived_to(id)?..segment.max_offset,
                };
                Some((SegmentView::of(&memory, id.queue, segment), left))
            };
            topics.segments_up_to(log_index).into_iter().filter_map(left).collect()
        };
        let mut all = Vec::new();
        for (mut view, left) in segments {
            view.min_offset = left.offsets.start;
            let offsets = left.offsets.start..self.first_after_entry(&view, log_index)?;
            let gaps = self.gaps(&left.topic, left.queue, left.generation);
            all.extend(gaps.runs(offsets).map(|offsets| UnarchivedMessages {
                offsets,
                ..left.clone()
            }));
        }
        Ok(all)
    }

    /// Returns the disk usage of the archive.
    pub fn archive_usage(&self) -> io::Result<ArchiveUsage> {
        let end = after_prefix(vec![ARCHIVE]);
        Ok(ArchiveUsage {
            disk_bytes: self.shared.kv()?.bytes_within(&[ARCHIVE], &end),
            live_bytes: self.archive_bytes(),
        })
    }

    /// Returns the next range of the archive starting at `from`, or `None` at the end.
    pub fn archive_part(&self, from: u128) -> io::Result<Option<ArchiveRange>> {
        let kv = self.shared.kv()?;
        Ok(next_part(from, |to| kv.bytes_within(&bound_key(from), &bound_key(to))))
    }

    /// Reclaims the space of removed messages in one range of the archive. Checkpoints pin the old files until the next
    /// flush of the state: see [`StateReader::checkpoints_pin_files`].
    pub fn compact_archive(&self, part: &ArchiveRange) -> io::Result<()> {
        let kv = self.shared.kv()?;
        kv.compact(&bound_key(part.from), &bound_key(part.to))?;
        self.release_pinned_files();
        Ok(())
    }

    /// Makes the next flush of the state replace its checkpoints.
    pub fn release_pinned_files(&self) {
        self.shared.checkpoints_pin_files.store(true, Ordering::Relaxed);
    }

    /// Returns the size of the tables that only checkpoints still have. Those of a corrupt store are needed, and do not count.
    pub fn pinned_bytes(&self) -> io::Result<u64> {
        let kv = self.shared.kv()?;
        match kv.is_damaged() {
            true => Ok(0),
            false => StateDirectories::of_store(&kv).pinned_bytes(),
        }
    }

    /// Returns whether checkpoints still pin files that a compaction has dropped.
    pub fn checkpoints_pin_files(&self) -> bool {
        self.shared.checkpoints_pin_files.load(Ordering::Relaxed)
    }

    /// Scans up to `max` keys of archived messages starting at `from`, and deletes those of removed messages. Returns
    /// the key at which to resume and the number of deleted keys.
    pub fn sweep_archive(&self, from: &[u8], max: usize) -> io::Result<(Vec<u8>, usize)> {
        let kv = self.shared.kv()?;
        let is_gone = |KeyHit { queue, queue_offset }: KeyHit| match self.is_compacted(queue) {
            // Not with a cursor: for a removed message, it would pass the deletion markers of all its removed neighbours.
            true => matches!(kv.get_uncached(&index_key(queue, queue_offset)), Ok(None)),
            false => !self.is_retained(queue, queue_offset) || self.is_tiered(queue, queue_offset),
        };
        self.shared.keys().sweep_archived(&kv, from, max, is_gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_compaction_triggers_only_on_enough_new_garbage() {
        let room = |taken: u64, needed: u64| ArchiveUsage {
            disk_bytes: taken << 30,
            live_bytes: needed << 30,
        };
        let none = ArchiveUsage::default();
        assert!(!room(10, 10).should_compact(&none));
        assert!(room(14, 10).should_compact(&none));
        assert!(room(10, 0).should_compact(&none));
        let inexact = room(14, 10);
        assert!(!inexact.should_compact(&inexact));
        assert!(room(14, 7).should_compact(&inexact));
        assert!(room(18, 10).should_compact(&inexact));
    }

    #[test]
    fn archive_compaction_is_split_into_parts() {
        // A byte at each place up to here, and much in a single one behind them.
        let (dense, big) = (u128::from(5 * PART_BYTES / 2), 1 << 100);
        let before = |place: u128| place.min(dense) as u64 + u64::from(place > big) * 3 * PART_BYTES;
        let mut parts = Vec::new();
        let mut from = 0;
        while let Some(part) = next_part(from, |to| before(to) - before(from)) {
            assert_eq!(part.from, from);
            parts.push(part.bytes);
            from = part.to;
        }
        assert_eq!(parts, [PART_BYTES, PART_BYTES, 7 * PART_BYTES / 2]);
        assert_eq!(from, big + 1);
    }
}
