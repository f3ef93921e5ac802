//! Reads the segments of compacted topics, and finds their messages by key. See `topics/compaction.rs` in the state.
//!
//! An entry changes the state in memory before it is written to the store. The lookups here therefore take the progress
//! of compaction from the store, which holds it together with the messages.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;

use flotilla_controller::topic::Compaction;
use flotilla_state::formats::{ARCHIVED, TOMBSTONES};
use flotilla_state::records::QueueId;
use flotilla_state::topics::archive::message_key;
use flotilla_state::topics::compaction::{CompactionProgress, tombstone_key};
use flotilla_state::topics::{SegmentId, Topics};
use flotilla_state::{MoveStep, Topic, compacted_keys, key_hash};

use super::{SegmentBounds, StateReader};
use crate::key_index::{KeyIndex, StoreTimes};
use crate::kv::Kv;
use crate::queue_index::{LocatedMessage, QueueIndex, locate_single};

/// Maximum number of archived messages with the hash of one key that a lookup examines. There is normally one.
const SAME_HASH_MAX: usize = 1_024;
/// Attempts at a lookup whose message compaction replaces meanwhile.
const LOOKUP_ATTEMPTS: usize = 3;
/// Maximum number of a key's words that a lookup tries.
const WORDS_MAX: usize = 8;

/// A snapshot of one segment of a compacted topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactedSegment {
    /// Identifies the segment in commands, and in the store.
    pub step: MoveStep,
    pub id: SegmentId,
    pub settings: Compaction,
    pub bounds: SegmentBounds,
    /// The first offset that exists only in the log, or the segment's end.
    pub compacted_to: i64,
    pub progress: CompactionProgress,
    /// See [`Topics::can_adopt`].
    pub can_adopt: bool,
    /// Whether this Raft group has an older segment of the queue.
    pub follows_local: bool,
    /// The number of offsets that compaction has yet to pass, including those to copy.
    pub pending: i64,
    /// The number of messages that compaction has removed.
    pub removed: i64,
}

impl CompactedSegment {
    fn of(topics: &Topics, topic: &Topic, queue: u32, generation: u32) -> Option<Self> {
        let (settings, segment) = (topic.config.compaction()?, topic.segment(queue, generation)?);
        let id = SegmentId {
            queue: QueueId::new(topic.id, queue),
            generation,
        };
        let (compacted_to, progress) = (topics.archived_to(id)?, topics.compaction_progress(id));
        let can_adopt = topics.can_adopt(id);
        let (first_pending, kept) = match can_adopt {
            true => (progress.next, 0),
            false => (compacted_to, i64::try_from(progress.messages).unwrap_or(i64::MAX)),
        };
        Some(Self {
            step: MoveStep {
                topic: topic.config.name.clone(),
                uid: topic.uid,
                queue,
                generation,
            },
            id,
            settings,
            bounds: SegmentBounds::of(topic, queue, segment),
            compacted_to,
            progress,
            can_adopt,
            follows_local: topic
                .sealed_of(queue)
                .any(|sealed| sealed.queue.generation < generation),
            pending: segment.gaps.count(first_pending..segment.max_offset),
            removed: (segment.gaps.count(segment.min_offset..compacted_to) - kept).max(0),
        })
    }
}

/// An archived message in wire form, as it was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedMessage {
    pub located: LocatedMessage,
    pub message: Vec<u8>,
}

impl StateReader {
    /// Returns all local segments of compacted topics.
    pub fn compacted_segments(&self) -> Vec<CompactedSegment> {
        self.with(|state| {
            let mut segments = Vec::new();
            for topic in state.topics.iter().filter(|topic| topic.config.is_compacted()) {
                let open = topic.queues().map(|(queue, open)| (queue, open.generation));
                for (queue, generation) in topic.sealed.keys().copied().chain(open) {
                    segments.extend(CompactedSegment::of(&state.topics, topic, queue, generation));
                }
            }
            segments
        })
    }

    /// Returns a local segment, if its topic is compacted.
    pub fn compacted_segment(&self, topic: &str, queue: u32, generation: u32) -> Option<CompactedSegment> {
        self.with(|state| CompactedSegment::of(&state.topics, state.topics.get(topic)?, queue, generation))
    }

    /// Returns where a reader continues if there is no message from `offset` on. Unlike [`StateReader::next_readable`],
    /// also passes what compaction has removed, but not beyond `end`, which the reader must have known before it looked.
    pub fn after_compacted(&self, topic: &str, queue: u32, offset: i64, end: i64) -> i64 {
        let segment = self.segment_at(topic, queue, offset);
        let compacted = segment.and_then(|segment| self.compacted_segment(topic, queue, segment.generation));
        let next = self.next_readable(topic, queue, offset);
        compacted.map_or(next, |compacted| next.max(compacted.compacted_to.min(end)))
    }

    /// Returns the progress of a segment's compaction as the store has it. Reads the disk, like all functions below.
    pub fn stored_progress(&self, segment: SegmentId) -> io::Result<CompactionProgress> {
        let kv = self.shared.kv()?;
        progress_in(&kv, segment)
    }

    /// Returns whether compaction has removed a message. Ask this before seeking to an offset that may be removed: the
    /// cursor would pass the deletion markers of all its removed neighbors.
    pub(super) fn is_compacted_away(&self, kv: &Kv, queue: QueueId, queue_offset: i64) -> io::Result<bool> {
        let generation = self.with(|state| {
            let topic = state.topics.by_id(queue.topic());
            let topic = topic.filter(|topic| topic.config.is_compacted())?;
            Some(topic.segment_at(queue.queue(), queue_offset)?.generation)
        });
        let Some(generation) = generation else {
            return Ok(false);
        };
        let is_passed = queue_offset < progress_in(kv, SegmentId { queue, generation })?.next;
        Ok(is_passed && locate_single(kv, queue, queue_offset)?.is_none())
    }

    /// Returns up to `max` offsets of uncompacted messages before `before` that may have this key, newest first.
    pub fn uncompacted_with_key(
        &self,
        segment: &CompactedSegment,
        key: &str,
        before: i64,
        max: usize,
    ) -> io::Result<Vec<i64>> {
        let from = self.stored_progress(segment.id)?.next.max(segment.bounds.start);
        let times_grow = self.with(|state| state.set_back().is_empty());
        let (kv, keys) = (self.shared.kv()?, self.shared.keys());
        // Other topics can keep days of log, whose runs of keys need not be read.
        let mut first = Vec::new();
        QueueIndex::new(&kv, segment.id.queue).locate(from, 1, &mut first)?;
        let Some(first) = first.pop() else {
            return Ok(Vec::new());
        };
        let times = StoreTimes {
            oldest: if times_grow { first.store_time } else { i64::MIN },
            newest: i64::MAX,
        };
        // The log's index has only the words of a key. The rarest one leaves the fewest messages to read.
        let mut rarest: Option<Vec<i64>> = None;
        for word in key.split(' ').filter(|word| !word.is_empty()).take(WORDS_MAX) {
            let mut offsets = Vec::new();
            keys.find(&kv, key_hash(&segment.step.topic, word), times, |hit| {
                let is_of_queue = hit.queue == segment.id.queue;
                if is_of_queue && (from..before).contains(&hit.queue_offset) {
                    offsets.push(hit.queue_offset);
                }
                Ok(offsets.len() < max && !(is_of_queue && hit.queue_offset < from))
            })?;
            if rarest.as_ref().is_none_or(|rarest| offsets.len() < rarest.len()) {
                rarest = Some(offsets);
            }
        }
        Ok(rarest.unwrap_or_default())
    }

    /// Returns the archived message within `offsets` that has this key. `key_of` returns the key of a message.
    pub fn archived_with_key(
        &self,
        segment: &CompactedSegment,
        offsets: Range<i64>,
        key: &str,
        key_of: fn(&[u8]) -> Option<&str>,
    ) -> io::Result<Option<ArchivedMessage>> {
        let (kv, queue) = (self.shared.kv()?, segment.id.queue);
        let hash = compacted_keys::archive_hash(&segment.step.topic, queue.queue(), key);
        for _ in 0..LOOKUP_ATTEMPTS {
            let (mut found, mut was_replaced, mut examined) = (None, false, 0);
            // Stops at the message, because each earlier value of the key has left a deletion marker behind it.
            KeyIndex::search_archived(&kv, hash, |hit| {
                if hit.queue == queue && offsets.contains(&hit.queue_offset) {
                    let archived = archived_message(&kv, queue, hit.queue_offset)?;
                    // Or the hit is left from a segment that was here before.
                    was_replaced |= archived.is_none();
                    found = archived.filter(|archived| key_of(&archived.message) == Some(key));
                }
                examined += 1;
                Ok(found.is_none() && examined < SAME_HASH_MAX)
            })?;
            if found.is_some() || !was_replaced {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Like [`Self::archived_with_key`] for the distinct keys of a pass. Calls `found` with the number of each key that
    /// has a message. The caller must make sure that compaction does not change the segment meanwhile.
    pub fn archived_with_keys(
        &self,
        segment: &CompactedSegment,
        offsets: Range<i64>,
        keys: &[&str],
        key_of: fn(&[u8]) -> Option<&str>,
        mut found: impl FnMut(usize, &ArchivedMessage) -> io::Result<()>,
    ) -> io::Result<()> {
        let queue = segment.id.queue;
        let hash = |key: &str| compacted_keys::archive_hash(&segment.step.topic, queue.queue(), key);
        let hashes: BTreeSet<u64> = keys.iter().map(|key| hash(key)).collect();
        let mut newest = HashMap::new();
        KeyIndex::search_all_archived(&*self.shared.kv()?, hashes.into_iter().rev(), |hash, hit| {
            let is_wanted = hit.queue == queue && offsets.contains(&hit.queue_offset);
            newest.extend(is_wanted.then_some((hash, hit.queue_offset)));
            !is_wanted
        })?;
        for (number, key) in keys.iter().enumerate() {
            let Some(queue_offset) = newest.get(&hash(key)) else {
                continue;
            };
            let archived = archived_message(&*self.shared.kv()?, queue, *queue_offset)?;
            let archived = match archived.filter(|archived| key_of(&archived.message) == Some(key)) {
                // Another key has the same hash, or the record is left from a segment that was here before.
                None => self.archived_with_key(segment, offsets.clone(), key, key_of)?,
                archived => archived,
            };
            if let Some(archived) = archived {
                found(number, &archived)?;
            }
        }
        Ok(())
    }

    /// Returns up to `max` tombstones of a segment, from the offset `from` on, that were archived at or before
    /// `cutoff_ms`, oldest first. Omits the segment's last message, which stays so that readers reach the end.
    pub fn expired_tombstones(
        &self,
        segment: &CompactedSegment,
        from: i64,
        cutoff_ms: i64,
        max: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<ArchivedMessage>> {
        let (kv, queue) = (self.shared.kv()?, segment.id.queue);
        let from = tombstone_key(queue, from.max(segment.bounds.start).min(segment.compacted_to));
        let mut cursor = kv.cursor(from, tombstone_key(queue, segment.compacted_to));
        let (mut expired, mut bytes) = (Vec::new(), 0);
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid && expired.len() < max && bytes < bytes_max {
            let Some((key, value)) = cursor.item() else { break };
            let version = value.first().copied().unwrap_or_default();
            TOMBSTONES
                .check(version.into())
                .map_err(|newer| cursor.reject_newer(newer))?;
            let (Some(offset), Some(archived_ms)) = (key.last_chunk::<8>(), value.last_chunk::<8>()) else {
                return Err(corrupt("tombstone"));
            };
            let (offset, archived_ms) = (i64::from_be_bytes(*offset), i64::from_be_bytes(*archived_ms));
            let mut later = Vec::new();
            if archived_ms <= cutoff_ms {
                QueueIndex::new(&kv, queue).locate(offset + 1, 1, &mut later)?;
            }
            if later.is_empty() {
                break;
            }
            if let Some(tombstone) = archived_message(&kv, queue, offset)? {
                bytes += tombstone.message.len();
                expired.push(tombstone);
            }
            is_valid = cursor.step()?;
        }
        Ok(expired)
    }
}

fn progress_in(kv: &Kv, segment: SegmentId) -> io::Result<CompactionProgress> {
    match kv.get(&CompactionProgress::key(segment))? {
        Some(value) => CompactionProgress::decode(&value).map_err(|_| corrupt("compaction")),
        None => Ok(CompactionProgress::default()),
    }
}

/// Reads a message that compaction has archived, unless it has removed it since.
fn archived_message(kv: &Kv, queue: QueueId, queue_offset: i64) -> io::Result<Option<ArchivedMessage>> {
    let Some(value) = kv.get_uncached(&message_key(queue, queue_offset))? else {
        return Ok(None);
    };
    let Some(located) = locate_single(kv, queue, queue_offset)? else {
        return Ok(None);
    };
    let (version, message) = value.split_first().ok_or_else(|| corrupt("archived message"))?;
    ARCHIVED.check(u32::from(*version)).map_err(io::Error::other)?;
    let message = message.to_vec();
    Ok(Some(ArchivedMessage { located, message }))
}

fn corrupt(record: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{record} record is corrupt"))
}
