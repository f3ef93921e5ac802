//! Determines which messages retention may remove, and when retained messages expire.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use flotilla_state::Topic;
use flotilla_state::records::QueueId;

use super::{MemoryState, SegmentView, StateReader};
use crate::queue_index::{InBucket, LocatedMessage};

/// A topic's messages expire in steps of its retention time divided by this number.
const EXPIRY_STEPS: u64 = 100;
/// Messages fetched per segment and lookup while segments are merged.
const MERGE_BATCH: usize = 64;

/// Where the log may be trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimPoint {
    /// The last entry to remove.
    pub log_index: u64,
    /// Whether this removes messages, not only commands.
    pub forgets: bool,
}

/// The messages that remain in sealed segments after their queues moved to other Raft groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SealedRetention {
    /// Sealed segments with messages.
    pub segments: u64,
    /// When the last of their messages expires, in milliseconds since the Unix epoch, or `None` if there are none.
    pub until_ms: Option<i64>,
}

/// Messages of one topic that are older than its retention time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredMessages {
    pub topic: Arc<str>,
    /// The topic's id at the controller.
    pub uid: u64,
    /// The last entry whose messages expired.
    pub log_index: u64,
}

/// A topic with a size limit.
#[derive(Clone, Debug)]
pub struct SizeLimitedTopic {
    pub topic: Arc<str>,
    /// The topic's id at the controller.
    pub uid: u64,
    /// The number of its queues in all Raft groups.
    pub queues: u32,
    /// This Raft group's share of the topic's limit, in proportion to its number of queues.
    pub bytes_max: u64,
    /// The entry of its oldest message here.
    pub first_log_index: u64,
    pub extent: TopicExtent,
}

/// A fingerprint of a topic's messages in one Raft group. Unchanged as long as no message is added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicExtent {
    /// The number of offsets, including skipped ones.
    offsets: i64,
    /// The sum of the end offsets of its queues.
    end: i64,
}

impl StateReader {
    /// Summarizes the messages that remain in sealed segments. Topics without a retention time use
    /// `default_retention_ms`.
    pub fn sealed_retention(&self, default_retention_ms: u64) -> SealedRetention {
        let memory = self.shared.memory.read();
        let mut kept = SealedRetention::default();
        for topic in memory.state.topics.iter() {
            // The next segment of a compacted queue takes the messages over after the lag.
            let lag_ms = topic.config.compaction().map(|settings| settings.lag_ms);
            let retention_ms = lag_ms.unwrap_or(topic.config.kept_for_ms(default_retention_ms));
            let sealed = topic.sealed.values().map(|sealed| &sealed.queue);
            for queue in sealed.filter(|queue| queue.min_offset < queue.max_offset) {
                let until = queue.last_store_time.saturating_add_unsigned(retention_ms);
                kept.segments += 1;
                kept.until_ms = kept.until_ms.max(Some(until));
            }
        }
        kept
    }

    /// Returns the last entry up to which every message has exceeded its topic's retention time, or `None` if there is
    /// nothing to trim. Topics without a retention time use `default_retention_ms`.
    pub fn trim_point(&self, now_ms: i64, default_retention_ms: u64) -> io::Result<Option<TrimPoint>> {
        let (applied, trimmed, segments) = {
            let memory = self.shared.memory.read();
            let Some(applied) = memory.progress.applied else {
                return Ok(None);
            };
            let retention_ms = |topic: &Topic| topic.config.kept_for_ms(default_retention_ms);
            let since = |topic: &Topic| now_ms.saturating_sub_unsigned(retention_ms(topic));
            let topics = memory.state.topics.iter();
            let segments = topics.flat_map(|topic| RetentionView::all_of(&memory, topic, since(topic)));
            (applied.index, memory.state.trimmed, segments.collect::<Vec<_>>())
        };
        let mut point = applied;
        let mut oldest = u64::MAX;
        for segment in segments {
            if point <= trimmed {
                return Ok(None);
            }
            if !self.is_compacted(segment.view.queue) {
                oldest = oldest.min(segment.first_log_index);
            }
            point = point.min(self.expired_up_to(&segment)?);
        }
        Ok((point > trimmed).then_some(TrimPoint {
            log_index: point,
            forgets: oldest <= point,
        }))
    }

    /// Returns the log index before the segment's first retained message, or `u64::MAX` if there is none.
    fn expired_up_to(&self, segment: &RetentionView) -> io::Result<u64> {
        if segment.is_fully_retained {
            return Ok(segment.first_log_index.saturating_sub(1));
        }
        let offset = self.first_since(&segment.view, segment.since)?;
        let first_kept = match self.locate_in(&segment.view, offset, 1) {
            Ok(located) => located.first().map(|located| located.log_index),
            Err(error) => match InBucket::block_of(&error) {
                Some(record) => Some(record.block.first_log_index),
                None => return Err(error),
            },
        };
        Ok(first_kept.map_or(u64::MAX, |log_index| log_index.saturating_sub(1)))
    }

    /// Returns the messages that have exceeded their topic's retention time. They expire in steps of one hundredth of
    /// that time, so that a busy topic does not need a command at every check.
    pub fn expired(&self, now_ms: i64, default_retention_ms: u64) -> io::Result<Vec<ExpiredMessages>> {
        let (applied, topics) = {
            let memory = self.shared.memory.read();
            let Some(applied) = memory.progress.applied else {
                return Ok(Vec::new());
            };
            let expiring = memory.state.topics.iter().filter(|topic| !topic.config.is_compacted());
            let topics = expiring.filter_map(|topic| {
                let retention_ms = topic.config.kept_for_ms(default_retention_ms);
                let step = i64::try_from(retention_ms / EXPIRY_STEPS).unwrap_or(i64::MAX).max(1);
                let since = now_ms
                    .saturating_sub_unsigned(retention_ms)
                    .div_euclid(step)
                    .saturating_mul(step);
                let segments: Vec<RetentionView> = RetentionView::all_of(&memory, topic, since).collect();
                let is_all_retained = segments.iter().all(|segment| segment.is_fully_retained);
                (!is_all_retained).then(|| (topic.name.clone(), topic.uid, segments))
            });
            (applied.index, topics.collect::<Vec<_>>())
        };
        let mut expired = Vec::new();
        for (topic, uid, segments) in topics {
            let oldest = segments.iter().map(|segment| segment.first_log_index).min();
            let mut log_index = applied;
            for segment in &segments {
                log_index = log_index.min(self.expired_up_to(segment)?);
            }
            if oldest.is_some_and(|oldest| oldest <= log_index) {
                expired.push(ExpiredMessages { topic, uid, log_index });
            }
        }
        Ok(expired)
    }

    /// Returns the topics that have a size limit and messages here.
    pub fn size_limited_topics(&self) -> Vec<SizeLimitedTopic> {
        let memory = self.shared.memory.read();
        let topics = memory.state.topics.iter().filter_map(|topic| {
            let bytes = topic.config.retention_bytes.filter(|bytes| *bytes > 0)?;
            let segments: Vec<RetentionView> = RetentionView::all_of(&memory, topic, i64::MIN).collect();
            let first_log_index = segments.iter().map(|segment| segment.first_log_index).min()?;
            let views = || segments.iter().map(|segment| &segment.view);
            // Empty queues count too. Otherwise each emptied queue would lower the limit of the others.
            let open = topic.queues().map(|(number, _)| number);
            let here: BTreeSet<u32> = views().map(|view| view.queue.queue()).chain(open).collect();
            let share = u128::from(bytes) * here.len() as u128 / u128::from(topic.config.queues.max(1));
            Some(SizeLimitedTopic {
                topic: topic.name.clone(),
                uid: topic.uid,
                queues: topic.config.queues,
                bytes_max: u64::try_from(share).unwrap_or(u64::MAX),
                first_log_index,
                extent: TopicExtent {
                    offsets: views().map(|view| view.max_offset - view.min_offset).sum(),
                    end: views().map(|view| view.max_offset).sum(),
                },
            })
        });
        topics.collect()
    }

    /// Returns the messages in all queues of a topic that were stored after the entry `log_index`, in log order.
    /// Returns whole entries until there are `enough` messages. Fails with [`InBucket`] if any of them is tiered.
    pub fn stored_after(
        &self,
        topic: &str,
        uid: u64,
        log_index: u64,
        enough: usize,
    ) -> io::Result<Vec<LocatedMessage>> {
        let views: Vec<SegmentView> = {
            let memory = self.shared.memory.read();
            let topic = memory.state.topics.get(topic).filter(|topic| topic.uid == uid);
            let segments = topic
                .into_iter()
                .flat_map(|topic| RetentionView::all_of(&memory, topic, i64::MIN));
            segments.map(|segment| segment.view).collect()
        };
        // The next messages of each segment, keyed by the first one's position and the segment's index in `views`.
        let mut next: BTreeMap<(u64, u16, usize), VecDeque<LocatedMessage>> = BTreeMap::new();
        for (view_index, view) in views.iter().enumerate() {
            let batch = self.locate_in(view, self.first_after_entry(view, log_index)?, MERGE_BATCH)?;
            if let Some(first) = batch.first() {
                next.insert((first.log_index, first.slot, view_index), batch.into());
            }
        }
        let mut found: Vec<LocatedMessage> = Vec::new();
        while let Some(((entry, _, view_index), mut batch)) = next.pop_first() {
            if found.len() >= enough && found.last().is_some_and(|last| last.log_index < entry) {
                break;
            }
            let Some(located) = batch.pop_front() else { continue };
            found.push(located);
            if batch.is_empty() {
                batch.extend(self.locate_in(&views[view_index], located.queue_offset + 1, MERGE_BATCH)?);
            }
            if let Some(first) = batch.front() {
                next.insert((first.log_index, first.slot, view_index), batch);
            }
        }
        Ok(found)
    }
}

/// A non-empty segment with its retention cutoff. Messages stored before `since` have expired.
struct RetentionView {
    view: SegmentView,
    since: i64,
    first_log_index: u64,
    /// Whether the first message is known to be within the retention time.
    is_fully_retained: bool,
}

impl RetentionView {
    fn all_of(memory: &MemoryState, topic: &Topic, since: i64) -> impl Iterator<Item = Self> {
        let grows = memory.state.set_back().is_empty();
        let open = topic.queues();
        let sealed = topic.sealed.iter();
        let sealed = sealed.map(|((number, _), sealed)| (*number, &sealed.queue));
        let segments = sealed
            .chain(open)
            .filter(|(_, queue)| queue.min_offset < queue.max_offset);
        segments.map(move |(number, queue)| Self {
            view: SegmentView::of(memory, QueueId::new(topic.id, number), queue),
            since,
            first_log_index: queue.first_log_index,
            is_fully_retained: grows && queue.min_store_time >= since,
        })
    }
}
