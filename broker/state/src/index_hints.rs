//! Carries lookups of the queue index in the log, so that apply need not read the disk.
//!
//! Retention and tiering search the index of every queue that they affect. On a follower those blocks are not cached,
//! and apply would stop all topics while it reads them. The leader therefore searches first, and proposes the results
//! in a frame before the command. A hint changes no state: it says what apply would have read. Apply uses a hint only if
//! its segment has not changed in a way that affects it, and otherwise reads the index.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::State;
use super::codec::{Decoder, Encoder, Malformed};
use super::limits::INDEX_HINTS_MAX;
use super::records::{BatchStart, QueueId, SegmentId};

/// A search for the first batch within `offsets` of a segment that was stored after the entry `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSearch {
    pub segment: SegmentId,
    pub offsets: Range<i64>,
    pub after: u64,
    /// Where the segment's tiered messages ended at the time, or 0. Tiering replaces index records.
    pub tiered_to: i64,
}

/// The lookups that the leader has made for the later commands of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexHints {
    /// Each search and its result, by queue and first offset.
    searches: BTreeMap<(QueueId, i64, u64), (IndexSearch, Option<BatchStart>)>,
    /// Offsets that lie within no index record: they start one, or follow one.
    boundaries: BTreeSet<(QueueId, i64)>,
}

impl IndexHints {
    /// Returns whether there is nothing to propose.
    pub fn is_empty(&self) -> bool {
        self.searches.is_empty() && self.boundaries.is_empty()
    }

    /// Adds the result of a search, unless the frame is full.
    pub fn add_search(&mut self, search: IndexSearch, found: Option<BatchStart>) {
        if self.searches.len() < INDEX_HINTS_MAX {
            let key = (search.segment.queue, search.offsets.start, search.after);
            self.searches.insert(key, (search, found));
        }
    }

    /// Adds an offset that lies within no index record, unless the frame is full.
    pub fn add_boundary(&mut self, queue: QueueId, offset: i64) {
        if self.boundaries.len() < INDEX_HINTS_MAX {
            self.boundaries.insert((queue, offset));
        }
    }

    /// Returns whether no index record has messages both before `offset` and at it.
    pub fn is_boundary(&self, queue: QueueId, offset: i64) -> bool {
        self.boundaries.contains(&(queue, offset))
    }

    /// Answers a search of apply. `read` gets only the offsets that no hint covers.
    pub(super) fn search<E>(
        &self,
        queue: QueueId,
        mut offsets: Range<i64>,
        after: u64,
        read: impl FnOnce(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
    ) -> Result<Option<BatchStart>, E> {
        let hint = self.searches.get(&(queue, offsets.start, after));
        match hint.filter(|(search, _)| search.offsets.end <= offsets.end) {
            Some((_, Some(found))) => return Ok(Some(*found)),
            Some((search, None)) if search.offsets.end == offsets.end => return Ok(None),
            Some((search, None)) => offsets.start = search.offsets.end,
            None => {}
        }
        read(queue, offsets, after)
    }

    /// Drops the searches whose index records tiering has replaced since.
    pub(super) fn retain_valid(&mut self, state: &State) {
        self.searches
            .retain(|_, (search, _)| state.tiered_to(search.segment) == search.tiered_to);
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        let searches: Vec<_> = self.searches.values().collect();
        out.list(&searches, |out, (search, found)| {
            out.u64(search.segment.queue.0).u32(search.segment.generation);
            out.i64(search.offsets.start).i64(search.offsets.end);
            out.u64(search.after).i64(search.tiered_to).bool(found.is_some());
            if let Some(found) = found {
                out.i64(found.first_offset).u64(found.log_index).i64(found.store_time);
            }
        });
        let boundaries: Vec<_> = self.boundaries.iter().collect();
        out.list(&boundaries, |out, (queue, offset)| {
            out.u64(queue.0).i64(*offset);
        });
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let mut hints = Self::default();
        from.list(INDEX_HINTS_MAX, |from| {
            let search = IndexSearch {
                segment: SegmentId {
                    queue: QueueId(from.u64()?),
                    generation: from.u32()?,
                },
                offsets: from.i64()?..from.i64()?,
                after: from.u64()?,
                tiered_to: from.i64()?,
            };
            let found = match from.bool()? {
                true => Some(BatchStart {
                    first_offset: from.i64()?,
                    log_index: from.u64()?,
                    store_time: from.i64()?,
                }),
                false => None,
            };
            hints.add_search(search, found);
            Ok(())
        })?;
        let boundaries = from.list(INDEX_HINTS_MAX, |from| Ok((QueueId(from.u64()?), from.i64()?)))?;
        hints.boundaries.extend(boundaries);
        Ok(hints)
    }
}

impl State {
    fn tiered_to(&self, segment: SegmentId) -> i64 {
        self.topics.tiered(segment).map_or(0, |tiered| tiered.end)
    }

    /// Returns the search that removing a segment's messages up to the entry `upto` requires.
    pub fn search_for_removal(&self, id: SegmentId, upto: u64) -> Option<IndexSearch> {
        let segment = self.topics.segment(id)?;
        Some(IndexSearch {
            segment: id,
            offsets: segment.min_offset..segment.max_offset,
            after: upto,
            tiered_to: self.tiered_to(id),
        })
    }

    /// Returns the search for the first message of a segment that needs the log, unless the state itself knows it.
    pub fn search_for_unarchived(&self, id: SegmentId) -> Option<IndexSearch> {
        let (segment, next) = (self.topics.segment(id)?, self.topics.archived_to(id)?);
        (self.topics.has_archived(id) && next < segment.max_offset).then(|| IndexSearch {
            segment: id,
            offsets: next..next + 1,
            after: 0,
            tiered_to: self.tiered_to(id),
        })
    }
}
