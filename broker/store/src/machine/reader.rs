//! Gives request handlers read access to the applied state of a replica.
//!
//! Reads reflect the last applied entry. A handler that needs a linearizable read first obtains a read index from the
//! Raft group.

pub mod archive;
pub mod compaction;
pub mod expiry;
mod hints;
pub mod light;
pub mod links;
pub mod paged;
mod pop_pages;
pub mod repair;
mod store_times;
pub mod tiers;
pub mod waiting;

use std::fmt;
use std::io;
use std::ops::{ControlFlow, Deref, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flotilla_controller::coordinator_slots;
use flotilla_raft_store::format::NewerFormat;
use flotilla_raft_store::frames::blocks::BlockRef;
use flotilla_raft_store::log_id::LogId;
use flotilla_state::effects::IndexBatch;
use flotilla_state::records::QueueId;
use flotilla_state::topics::Segment;
use flotilla_state::topics::moves::SealedSegment;
use flotilla_state::{ConsumerGroup, Gaps, Join, Refusal, Reset, State, Successor, Topic, key_hash};

use super::shared::{MemoryState, SharedState, StateDigest};
use super::tail::EntryBatches;
use crate::key_index::{KeyHit, StoreTimes};
use crate::kv::{Kv, KvScrubStep};
use crate::queue_index::{InBucket, LocatedMessage, QueueIndex, locate_in_batch};
use crate::read_scope::{self, ReadScope};

/// The offsets and times of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueBounds {
    /// First queue offset that can be read.
    pub min_offset: i64,
    /// One past the last queue offset.
    pub max_offset: i64,
    /// Store time of the first message, -1 if there is none.
    pub min_store_time: i64,
    /// Store time of the last message ever stored, -1 if there was none.
    pub last_store_time: i64,
    /// Generation of the open segment.
    pub generation: u32,
}

/// The offsets and times of one segment of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentBounds {
    pub generation: u32,
    /// Its first queue offset, even if that can no longer be read.
    pub start: i64,
    /// First queue offset that can be read; the end if none can.
    pub min_offset: i64,
    /// One past the last queue offset.
    pub max_offset: i64,
    /// Store time of the first message, -1 if there is none.
    pub min_store_time: i64,
    /// The next segment, if this one is sealed.
    pub successor: Option<Successor>,
}

impl SegmentBounds {
    fn of(topic: &Topic, number: u32, queue: &Segment) -> Self {
        let sealed = topic.sealed.get(&(number, queue.generation));
        Self {
            generation: queue.generation,
            start: queue.start,
            min_offset: queue.min_offset,
            max_offset: queue.max_offset,
            min_store_time: queue.min_store_time,
            successor: sealed.map(SealedSegment::successor),
        }
    }
}

/// A message found by key. Hashes may collide, so callers must compare the message's actual keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundByKey {
    pub queue: u32,
    /// The message's location.
    pub located: LocatedMessage,
}

/// Reads the state of one replica. Cheap to clone.
#[derive(Clone)]
pub struct StateReader {
    shared: Arc<SharedState>,
}

impl fmt::Debug for StateReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateReader")
            .field("applied", &self.applied())
            .finish_non_exhaustive()
    }
}

/// A snapshot of a segment's bounds, plus its last batch, which may not be in the queue index yet.
struct SegmentView {
    queue: QueueId,
    min_offset: i64,
    max_offset: i64,
    last_entry: Option<(Arc<EntryBatches>, usize)>,
}

impl SegmentView {
    fn of(memory: &MemoryState, id: QueueId, queue: &Segment) -> Self {
        let last_entry = memory
            .last_batch(id, queue)
            .zip(queue.batch_in(memory.last_entry.log_index));
        Self {
            queue: id,
            min_offset: queue.min_offset,
            max_offset: queue.max_offset,
            last_entry,
        }
    }

    /// Returns the end of the offsets that are known to be in the queue index.
    fn indexed_end(&self) -> i64 {
        self.last_batch()
            .map_or(self.max_offset, |(_, batch)| batch.first_offset)
    }

    /// Returns the first batch that may not be in the store yet, with its log index.
    fn last_batch(&self) -> Option<(u64, &IndexBatch)> {
        self.last_batches().next()
    }

    /// Returns all batches that may not be in the store yet. Only a mirrored queue has more than one.
    fn last_batches(&self) -> impl Iterator<Item = (u64, &IndexBatch)> {
        let all = self.last_entry.iter().flat_map(|(entry, first)| {
            let batches = entry.batches[*first..].iter();
            batches.map(move |batch| (entry.log_index, batch))
        });
        all.filter(|(_, batch)| batch.queue == self.queue && batch.first_offset < self.max_offset)
    }
}

impl StateReader {
    pub(super) fn new(shared: Arc<SharedState>) -> Self {
        Self { shared }
    }

    /// Runs `read` on the in-memory state while holding its read lock.
    pub fn with<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.shared.memory.read().state)
    }

    /// Runs `read` while the store holds every entry that the state in memory does. Blocks apply, and waits for it.
    fn between_entries<T>(&self, read: impl FnOnce() -> T) -> T {
        let _applying = self.shared.applying.lock();
        read()
    }

    /// Returns the number of unique keys that are retained for deduplication, and their limit.
    pub fn unique_key_usage(&self) -> (usize, usize) {
        self.with(|state| state.unique_keys.usage())
    }

    /// Causes an invariant violation at the next entry.
    #[cfg(feature = "testing")]
    pub fn inject_violation(&self) {
        self.shared.memory.write().state.trimmed = u64::MAX;
    }

    /// Returns whether an invariant was violated. If so, the state must not be used to serve requests.
    pub fn has_violation(&self) -> bool {
        self.shared.has_violation.load(Ordering::Relaxed)
    }

    /// Returns whether corruption has been detected in the store.
    pub fn is_damaged(&self) -> bool {
        self.shared.kv().is_ok_and(|kv| kv.is_damaged())
    }

    /// Returns the format of data from a newer release, if any was read.
    pub fn newer_format(&self) -> Option<NewerFormat> {
        self.shared.kv().ok()?.newer_format()
    }

    /// Makes the next open use another copy of the state: see [`Kv::abandon`].
    pub fn abandon(&self) -> io::Result<()> {
        self.shared.kv()?.abandon()
    }

    /// Verifies part of the store: see [`Kv::scrub`].
    pub fn scrub(&self, from: &[u8], bytes_max: usize) -> io::Result<KvScrubStep> {
        self.shared.kv()?.scrub(from, bytes_max)
    }

    /// See [`Kv::table_bytes`].
    pub fn table_bytes(&self) -> u64 {
        self.shared.kv().map_or(0, |kv| kv.table_bytes())
    }

    /// See [`Kv::table_start`].
    pub fn table_start(&self, number: usize) -> Option<Vec<u8>> {
        self.shared.kv().ok()?.table_start(number)
    }

    /// Returns the last applied log id.
    pub fn applied(&self) -> Option<LogId> {
        self.shared.memory.read().progress.applied
    }

    /// Returns the index up to and including which messages were removed, or 0 if none were.
    pub fn trimmed(&self) -> u64 {
        self.with(|state| state.trimmed)
    }

    /// Returns the most recently computed digest.
    pub fn last_digest(&self) -> Option<StateDigest> {
        *self.shared.digest.lock()
    }

    /// Returns the controller's id of a topic and the version of its assignment, if the topic exists here.
    pub fn topic_identity(&self, name: &str) -> Option<(u64, u64)> {
        self.with(|state| state.topics.get(name).map(|topic| (topic.uid, topic.version)))
    }

    /// Returns the version of a topic's assignment.
    pub fn topic_version(&self, name: &str) -> Option<u64> {
        self.topic_identity(name).map(|(_, version)| version)
    }

    /// Returns the names of all topics here, including the topic of the coordinator slots.
    pub fn topic_names(&self) -> Vec<String> {
        self.with(|state| state.topics.iter().map(|topic| topic.config.name.clone()).collect())
    }

    /// Returns the numbers of a topic's queues that are open here. Empty for the topic of the coordinator slots.
    pub fn queues_of(&self, topic: &str) -> Vec<u32> {
        self.with(|state| {
            let topic = Some(topic).filter(|topic| *topic != coordinator_slots::TOPIC);
            let topic = topic.and_then(|topic| state.topics.get(topic));
            topic.map_or_else(Vec::new, |topic| topic.queues().map(|(number, _)| number).collect())
        })
    }

    /// Returns the generation of a queue's open segment, if it is here.
    pub fn generation(&self, topic: &str, queue: u32) -> Option<u32> {
        self.with(|state| state.topics.queue(topic, queue).map(|(_, queue)| queue.generation))
    }

    /// Returns the offsets and times of a queue, or `None` if it is not open here.
    pub fn queue_bounds(&self, topic: &str, queue: u32) -> Option<QueueBounds> {
        self.with(|state| {
            state.topics.queue(topic, queue).map(|(_, queue)| QueueBounds {
                min_offset: queue.min_offset,
                max_offset: queue.max_offset,
                min_store_time: queue.min_store_time,
                last_store_time: queue.last_store_time,
                generation: queue.generation,
            })
        })
    }

    /// Returns the local segment for a read at `offset`: the newest one that starts at or before it, or else the first.
    pub fn segment_at(&self, topic: &str, queue: u32, offset: i64) -> Option<SegmentBounds> {
        self.with(|state| {
            let topic = state.topics.get(topic)?;
            Some(SegmentBounds::of(topic, queue, topic.segment_at(queue, offset)?))
        })
    }

    pub fn segment(&self, topic: &str, queue: u32, generation: u32) -> Option<SegmentBounds> {
        self.with(|state| {
            let topic = state.topics.get(topic)?;
            Some(SegmentBounds::of(topic, queue, topic.segment(queue, generation)?))
        })
    }

    /// Returns the skipped offsets of a queue up to the end of a segment. Empty for an unknown segment.
    pub fn gaps(&self, topic: &str, queue: u32, generation: u32) -> Gaps {
        self.with(|state| Some(state.topics.get(topic)?.segment(queue, generation)?.gaps.clone()))
            .unwrap_or_default()
    }

    /// Returns [`Segment::first_offset`], or 0 for an unknown segment.
    pub fn first_offset(&self, topic: &str, queue: u32, generation: u32) -> i64 {
        self.with(|state| Some(state.topics.get(topic)?.segment(queue, generation)?.first_offset()))
            .unwrap_or_default()
    }

    /// Returns where a reader continues if `offset` was removed or skipped: at the next message of its segment, or at the
    /// segment's end. Returns any other offset unchanged.
    pub fn next_readable(&self, topic: &str, queue: u32, offset: i64) -> i64 {
        self.with(|state| match state.topics.segment_at(topic, queue, offset) {
            Some((_, segment)) => segment.gaps.at_or_after(offset.max(segment.min_offset)),
            None => offset,
        })
    }

    /// Returns all local segments of a topic with their queue numbers, ordered by queue and then by generation.
    pub fn segments_of(&self, topic: &str) -> Vec<(u32, SegmentBounds)> {
        self.with(|state| {
            let Some(topic) = state.topics.get(topic) else {
                return Vec::new();
            };
            let sealed = topic
                .sealed
                .iter()
                .map(|((number, _), sealed)| (*number, &sealed.queue));
            let mut all: Vec<_> = sealed
                .chain(topic.queues())
                .map(|(number, queue)| (number, SegmentBounds::of(topic, number, queue)))
                .collect();
            all.sort_by_key(|(number, bounds)| (*number, bounds.generation));
            all
        })
    }

    /// Returns the successor segment of a queue that is not open here.
    pub fn moved_to(&self, topic: &str, queue: u32) -> Option<Successor> {
        self.with(|state| state.topics.get(topic)?.moved_to(queue))
    }

    /// Locates up to `max` messages in order, starting at the queue offset `from` and staying within its segment.
    /// Starts at the next message if `from` was removed or skipped. Returns nothing if the segment has no further
    /// message, or for an unknown queue. Fails with [`InBucket`] if the first message is tiered.
    pub fn locate(&self, topic: &str, queue: u32, from: i64, max: usize) -> io::Result<Vec<LocatedMessage>> {
        match self.locate_in_tail(topic, queue, from, max) {
            ControlFlow::Break(found) => Ok(found),
            ControlFlow::Continue(view) => self.locate_in(&view, from, max),
        }
    }

    /// Like [`StateReader::locate`], for hot paths. Data that is not in memory is read on a blocking thread.
    pub async fn locate_async(
        &self,
        topic: &str,
        queue: u32,
        from: i64,
        max: usize,
    ) -> io::Result<Vec<LocatedMessage>> {
        let view = match self.locate_in_tail(topic, queue, from, max) {
            ControlFlow::Break(found) => return Ok(found),
            ControlFlow::Continue(view) => view,
        };
        let shared = self.shared.clone();
        read_scope::read(move |scope| locate_with(|| shared.kv(), &view, from, max, scope)).await
    }

    /// Returns the block of its entry that holds a message, if the index names it and that needs no disk access.
    pub fn entry_block(&self, message: &LocatedMessage) -> Option<BlockRef> {
        let kv = self.shared.kv().ok()?;
        let mut index = QueueIndex::with_scope(&kv, message.queue, ReadScope::Memory);
        index.entry_block(message).ok().flatten()
    }

    /// Finds the queue offset for a store time within a segment. Returns 0 for an unknown segment.
    ///
    /// With `upper`, returns the last message stored at or before `timestamp`, or 0. Otherwise returns the first
    /// message stored at or after `timestamp`, or the maximum offset. Among tiered messages, it is exact only to a block.
    pub fn offset_by_time(
        &self,
        topic: &str,
        queue: u32,
        generation: u32,
        timestamp: i64,
        upper: bool,
    ) -> io::Result<i64> {
        let view = {
            let memory = self.shared.memory.read();
            let topic = memory.state.topics.get(topic);
            topic.and_then(|topic| {
                let segment = topic.segment(queue, generation)?;
                Some(SegmentView::of(&memory, QueueId::new(topic.id, queue), segment))
            })
        };
        let Some(view) = view else {
            return Ok(0);
        };
        if upper {
            let next = self.first_since(&view, timestamp.saturating_add(1))?;
            let mut last = self.gaps(topic, queue, generation).at_or_before(next - 1);
            if last < view.indexed_end() && self.is_compacted(view.queue) {
                let kv = self.shared.kv()?;
                last = QueueIndex::new(&kv, view.queue).at_or_before(last)?.unwrap_or(-1);
            }
            return Ok(if last >= view.min_offset { last } else { 0 });
        }
        self.first_since(&view, timestamp)
    }

    /// Returns a subscription group's consumer offset, if one is stored and the queue is open here.
    pub fn consumer_offset(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        self.with(|state| {
            state.topics.queue(topic, queue)?;
            state.consumer_offsets.get(group, topic, queue)
        })
    }

    /// Returns the pending reset of a consumer offset, if the queue is open here.
    pub fn reset(&self, group: &str, topic: &str, queue: u32) -> Option<Reset> {
        self.with(|state| {
            let reset = state.resets.get(group, topic, queue)?;
            state.topics.queue(topic, queue).map(|_| reset)
        })
    }

    /// Returns a subscription group's offsets in the queues that are open here, as (topic, queue, offset).
    pub fn consumer_offsets_of(&self, group: &str) -> Vec<(String, u32, i64)> {
        self.with(|state| {
            let offsets = state.consumer_offsets_of(group);
            offsets
                .map(|(topic, queue, offset)| (topic.to_owned(), queue, offset))
                .collect()
        })
    }

    /// Returns the subscription groups with a consumer offset in a topic.
    pub fn groups_of_topic(&self, topic: &str) -> Vec<String> {
        self.with(|state| {
            let is_open = |queue| state.topics.queue(topic, queue).is_some();
            state.consumer_offsets.groups_of_topic(topic, is_open)
        })
    }

    /// See [`State::change_of`]. Reads the state under a single lock, because a slot could arrive between two reads.
    pub fn change_of(&self, join: Join, is_live: impl Fn(&str) -> bool) -> Result<Option<Join>, Refusal> {
        self.with(|state| state.change_of(join, is_live))
    }

    /// Calls `read` with a consumer group, or with `None` if it has no members. Fails unless its coordinator slot is
    /// open here.
    pub fn consumer_group<T>(&self, name: &str, read: impl FnOnce(Option<&ConsumerGroup>) -> T) -> Result<T, Refusal> {
        self.with(|state| state.coordinated(name).map(read))
    }

    /// Like [`StateReader::consumer_group`], but if the slot was sealed here and is not yet known to be open elsewhere,
    /// uses the group as of the seal.
    pub fn last_consumer_group<T>(
        &self,
        name: &str,
        read: impl FnOnce(Option<&ConsumerGroup>) -> T,
    ) -> Result<T, Refusal> {
        self.with(|state| state.last_coordinated(name).map(read))
    }

    /// Returns the client id and consumer group of all members whose coordinator slots are open here.
    pub fn members(&self) -> Vec<(String, String)> {
        self.with(|state| {
            let groups = state.coordinator.consumer_groups();
            let groups = groups.filter(|(name, _)| state.check_is_coordinator(name).is_ok());
            let members = groups.flat_map(|(name, group)| group.members.keys().map(move |client| (client, name)));
            members
                .map(|(client_id, name)| (client_id.clone(), name.to_owned()))
                .collect()
        })
    }

    /// Returns the names of the local consumer groups that subscribe to a topic.
    pub fn subscribers_of(&self, topic: &str) -> Vec<String> {
        self.with(|state| {
            let groups = state.consumer_groups_here();
            let subscribed = groups.filter(|(_, group)| group.subscriptions.contains_key(topic));
            subscribed.map(|(name, _)| name.to_owned()).collect()
        })
    }

    /// Returns the lock on a queue, unless it has expired by `now_ms`.
    #[cfg(test)]
    pub fn lock_owner(&self, group: &str, topic: &str, queue: u32, now_ms: i64) -> Option<flotilla_state::Lock> {
        self.with(|state| {
            state.topics.queue(topic, queue)?;
            state
                .locks
                .get(group, topic, queue)
                .filter(|lock| !lock.is_expired(now_ms))
                .cloned()
        })
    }

    /// Finds up to `max` messages of a topic with this key that were stored within `begin..=end`, newest entry first.
    /// May read many files, so call it only on a background thread.
    pub fn find_by_key(&self, topic: &str, key: &str, begin: i64, end: i64, max: usize) -> io::Result<Vec<FoundByKey>> {
        let mut found = Vec::new();
        let Some(topic_id) = self.with(|state| state.topics.id(topic)) else {
            return Ok(found);
        };
        let kv = self.shared.kv()?;
        let times = StoreTimes {
            oldest: begin,
            newest: end,
        };
        let mut examined = 0;
        self.shared.keys().find(&kv, key_hash(topic, key), times, |hit| {
            if found.len() >= max || examined == KEY_HITS_MAX {
                return Ok(false);
            }
            if hit.queue.topic() == topic_id {
                examined += 1;
                found.extend(
                    self.locate_hit(&kv, hit)?
                        .filter(|found| (begin..=end).contains(&found.located.store_time)),
                );
            }
            Ok(true)
        })?;
        Ok(found)
    }

    /// Locates the message of a hit. Returns `None` if it was removed or is tiered.
    fn locate_hit(&self, kv: &Kv, hit: KeyHit) -> io::Result<Option<FoundByKey>> {
        if self.is_compacted_away(kv, hit.queue, hit.queue_offset)? {
            return Ok(None);
        }
        let Some(view) = self.view_by_id(hit.queue, hit.queue_offset) else {
            return Ok(None);
        };
        let located = unless_tiered(locate_with(|| Ok(kv), &view, hit.queue_offset, 1, ReadScope::Disk))?;
        let located = located
            .into_iter()
            .find(|located| located.queue_offset == hit.queue_offset);
        Ok(located.map(|located| FoundByKey {
            queue: hit.queue.queue(),
            located,
        }))
    }

    /// Locates messages in the in-memory tail, or returns the view with which to search the store.
    fn locate_in_tail(
        &self,
        topic: &str,
        queue: u32,
        from: i64,
        max: usize,
    ) -> ControlFlow<Vec<LocatedMessage>, SegmentView> {
        let memory = self.shared.memory.read();
        let Some((id, segment)) = memory.state.topics.segment_at(topic, queue, from) else {
            return ControlFlow::Break(Vec::new());
        };
        let offsets = from.max(segment.min_offset)..segment.max_offset;
        match memory.tail.locate(id, offsets, max) {
            Some(found) => ControlFlow::Break(found),
            None => ControlFlow::Continue(SegmentView::of(&memory, id, segment)),
        }
    }

    fn view_by_id(&self, id: QueueId, offset: i64) -> Option<SegmentView> {
        let memory = self.shared.memory.read();
        let topic = memory.state.topics.by_id(id.topic())?;
        Some(SegmentView::of(&memory, id, topic.segment_at(id.queue(), offset)?))
    }

    fn locate_in(&self, view: &SegmentView, from: i64, max: usize) -> io::Result<Vec<LocatedMessage>> {
        read_scope::read_in_place(|scope| locate_with(|| self.shared.kv(), view, from, max, scope))
    }

    /// Returns the first offset of a segment from which all messages were stored at or after `time`, or the segment's
    /// end.
    fn first_since(&self, view: &SegmentView, time: i64) -> io::Result<i64> {
        let mut end = view.max_offset;
        // Store times are monotonic between clock corrections. Search the newest interval first.
        for set_back in self.with(|state| state.set_back().to_vec()).into_iter().rev() {
            let begin = self.first_after_entry(view, set_back.log_index)?;
            let first = self.first_since_in(view, begin..end, time)?;
            if first > begin || set_back.now_ms < time {
                return Ok(first);
            }
            end = begin;
        }
        self.first_since_in(view, view.min_offset..end, time)
    }

    /// Like [`StateReader::first_since`], for a range of offsets whose store times are monotonic.
    fn first_since_in(&self, view: &SegmentView, offsets: Range<i64>, time: i64) -> io::Result<i64> {
        let recorded = offsets.start..view.indexed_end().min(offsets.end);
        if !recorded.is_empty() {
            let kv = self.shared.kv()?;
            let since = |scope| QueueIndex::with_scope(&kv, view.queue, scope).first_since(recorded.clone(), time);
            let batch = read_scope::read_in_place(since)?;
            if let Some(batch) = batch {
                return Ok(batch.first_offset);
            }
        }
        let mut last = view.last_batches().map(|(_, batch)| batch);
        let last = last.find(|batch| offsets.contains(&batch.first_offset) && batch.store_time >= time);
        Ok(last.map_or(offsets.end, |batch| batch.first_offset))
    }

    /// Returns the first offset of a segment that was stored after the entry `log_index`, or the segment's end.
    fn first_after_entry(&self, view: &SegmentView, log_index: u64) -> io::Result<i64> {
        let recorded = view.min_offset..view.indexed_end();
        if !recorded.is_empty() {
            let kv = self.shared.kv()?;
            if let Some(batch) = QueueIndex::new(&kv, view.queue).first_after_entry(recorded, log_index)? {
                return Ok(batch.first_offset);
            }
        }
        let last = view.last_batch().filter(|(entry, _)| *entry > log_index);
        Ok(last.map_or(view.max_offset, |(_, batch)| batch.first_offset))
    }
}

/// Locates messages in a segment. `kv` is called only if the store is needed. A caller that already holds the store
/// must pass it in: locking it twice would deadlock while another thread waits to replace it.
fn locate_with<K: Deref<Target = Kv>>(
    kv: impl FnOnce() -> io::Result<K>,
    view: &SegmentView,
    from: i64,
    max: usize,
    scope: ReadScope,
) -> io::Result<Vec<LocatedMessage>> {
    let from = from.max(view.min_offset);
    let available = usize::try_from(view.max_offset - from).unwrap_or(0);
    let max = max.min(available);
    let mut found = Vec::with_capacity(max);
    if from < view.indexed_end() && max > 0 {
        let in_store = usize::try_from(view.indexed_end() - from).unwrap_or(0).min(max);
        let kv = kv()?;
        let located = QueueIndex::with_scope(&kv, view.queue, scope).locate(from, in_store, &mut found);
        // After a gap or a concurrent trim, the next messages may belong to the last batch or to a later segment.
        if let Err(error) = located
            && InBucket::block_of(&error).is_none_or(|record| record.block.first_offset < view.indexed_end())
        {
            return Err(error);
        }
        found.retain(|located| located.queue_offset < view.indexed_end());
    }
    for (log_index, batch) in view.last_batches() {
        locate_in_batch(batch, log_index, from, max, &mut found);
    }
    Ok(found)
}

/// Treats tiered messages as not found.
fn unless_tiered(located: io::Result<Vec<LocatedMessage>>) -> io::Result<Vec<LocatedMessage>> {
    match located {
        Err(error) if InBucket::block_of(&error).is_some() => Ok(Vec::new()),
        located => located,
    }
}

/// Maximum number of hits that one query by key examines.
const KEY_HITS_MAX: usize = 4_096;
