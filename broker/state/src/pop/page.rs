//! Defines the pages in which unacknowledged messages wait on disk, and what remains of them in memory.
//!
//! A page is immutable, and is identified within its queue by its lowest queue offset.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::InFlight;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::limits::POP_PAGE_MESSAGES_MAX;
use crate::set_back::is_ahead;

/// Version of a `POP_MESSAGE` record that holds a page.
pub(crate) const PAGE_VERSION: u8 = 2;

/// Unacknowledged messages of one consumer group in one queue. There is at least one, and their offsets ascend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopPage(Vec<(i64, InFlight)>);

impl PopPage {
    /// Returns `None` if there are no messages or too many, or if an offset repeats or is negative.
    pub fn new(mut messages: Vec<(i64, InFlight)>) -> Option<Self> {
        messages.sort_unstable_by_key(|(offset, _)| *offset);
        let is_valid = messages.first().is_some_and(|(first, _)| *first >= 0)
            && messages.len() <= POP_PAGE_MESSAGES_MAX
            && messages.is_sorted_by(|one, next| one.0 < next.0);
        is_valid.then_some(Self(messages))
    }

    /// Returns the lowest queue offset.
    pub fn first(&self) -> i64 {
        self.0[0].0
    }

    /// Returns the messages with their queue offsets.
    pub fn messages(&self) -> &[(i64, InFlight)] {
        &self.0
    }

    /// Returns whether the page has the message at this queue offset.
    pub fn contains(&self, offset: i64) -> bool {
        self.0.binary_search_by_key(&offset, |(offset, _)| *offset).is_ok()
    }

    /// Returns what remains of the page in memory.
    pub fn summary(&self) -> PageSummary {
        let range = |time: fn(&InFlight) -> i64| {
            let times = self.0.iter().map(|(_, message)| time(message));
            times.fold((i64::MAX, i64::MIN), |(min, max), time| (min.min(time), max.max(time)))
        };
        PageSummary {
            messages: self.0.len(),
            last: self.0[self.0.len() - 1].0,
            visible_at: range(|message| message.visible_at),
            pop_time: range(|message| message.pop_time),
            checksum: xxh3_64(&self.record()),
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        let mut last = [0; 4];
        out.list(&self.0, |out, (offset, message)| {
            let fields = [*offset, message.pop_time, message.visible_at, message.attempts.into()];
            out.deltas(&mut last, fields.map(i64::cast_unsigned));
        });
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (bytes, mut last) = (from.rest(), [0; 4]);
        let messages = from.list(POP_PAGE_MESSAGES_MAX, |from| {
            let [offset, pop_time, visible_at, attempts] = from.deltas(&mut last)?.map(u64::cast_signed);
            let message = InFlight {
                visible_at,
                pop_time,
                attempts: u32::try_from(attempts).map_err(|_| Malformed)?,
            };
            Ok((offset, message))
        })?;
        let page = Self::new(messages).ok_or(Malformed)?;
        // Equal pages must have equal bytes.
        match page.record()[1..] == bytes[..bytes.len() - from.rest().len()] {
            true => Ok(page),
            false => Err(Malformed),
        }
    }

    pub(super) fn record(&self) -> Vec<u8> {
        let mut out = Encoder::starting(&[PAGE_VERSION]);
        self.encode(&mut out);
        out.finish()
    }

    /// Decodes the value of the record at [`super::page_key`].
    pub fn from_record(value: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != PAGE_VERSION {
            return Err(Malformed);
        }
        let page = Self::decode(&mut from)?;
        from.finish().map(|()| page)
    }
}

/// What is in memory of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSummary {
    /// The number of messages.
    pub messages: usize,
    /// The highest queue offset.
    last: i64,
    /// The earliest and the latest of the messages' times.
    visible_at: (i64, i64),
    pop_time: (i64, i64),
    /// Lets apply verify a page that a command carries, without reading the disk.
    checksum: u64,
}

/// The pages of one consumer group in one queue. The totals are cached, because every pop and acknowledgement needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PopPages {
    by_first: BTreeMap<i64, PageSummary>,
    messages: usize,
    next_visible: Option<i64>,
    last_pop_time: Option<i64>,
}

impl PopPages {
    /// Returns the number of pages.
    pub fn len(&self) -> usize {
        self.by_first.len()
    }

    /// Returns whether there are no pages.
    pub fn is_empty(&self) -> bool {
        self.by_first.is_empty()
    }

    /// Returns the number of messages in all pages.
    pub fn messages(&self) -> usize {
        self.messages
    }

    /// Counts the messages of the pages that end before this queue offset.
    pub fn count_before(&self, offset: i64) -> usize {
        let before = self.by_first.range(..offset).filter(|(_, page)| page.last < offset);
        before.map(|(_, page)| page.messages).sum()
    }

    /// Returns the summary of the page that starts at this queue offset.
    pub fn get(&self, first: i64) -> Option<&PageSummary> {
        self.by_first.get(&first)
    }

    /// Returns the lowest queue offset of each page, ascending.
    pub fn firsts(&self) -> impl Iterator<Item = i64> {
        self.by_first.keys().copied()
    }

    /// Returns the earliest time at which a message becomes visible.
    pub fn next_visible(&self) -> Option<i64> {
        self.next_visible
    }

    /// Returns whether [`Self::due`] has a page.
    pub fn has_due(&self, now_ms: i64, corrects: bool) -> bool {
        self.next_visible.is_some_and(|at| at <= now_ms)
            || corrects && self.last_pop_time.is_some_and(|at| is_ahead(at, now_ms))
    }

    /// Returns the pages with a visible message, earliest first. With `corrects`, also those with a pop time in the future,
    /// because the times of a wrong clock are corrected only in memory.
    pub fn due(&self, now_ms: i64, corrects: bool) -> Vec<i64> {
        let is_due = |page: &PageSummary| page.visible_at.0 <= now_ms || corrects && is_ahead(page.pop_time.1, now_ms);
        let due = self.by_first.iter().filter(|(_, page)| is_due(page));
        let mut due: Vec<(i64, i64)> = due.map(|(first, page)| (page.visible_at.0, *first)).collect();
        due.sort_unstable();
        due.into_iter().map(|(_, first)| first).collect()
    }

    /// Counts the messages of the pages in which all are visible.
    pub fn count_visible(&self, now_ms: i64) -> usize {
        let visible = self.by_first.values().filter(|page| page.visible_at.1 <= now_ms);
        visible.map(|page| page.messages).sum()
    }

    /// Returns the pages that may have the message whose newest receipt handle has this offset and pop time.
    pub fn covering(&self, offset: i64, pop_time: i64) -> impl Iterator<Item = i64> {
        let before = (Some(pop_time) <= self.last_pop_time).then(|| self.by_first.range(..=offset));
        let covers =
            move |page: &PageSummary| offset <= page.last && (page.pop_time.0..=page.pop_time.1).contains(&pop_time);
        let covering = before.into_iter().flatten().filter(move |(_, page)| covers(page));
        covering.map(|(first, _)| *first)
    }

    /// Returns whether every message is before `cursor` and the cached totals are right.
    pub(super) fn is_consistent(&self, cursor: i64) -> bool {
        let mut counted = Self::default();
        self.by_first
            .iter()
            .for_each(|(first, page)| counted.insert(*first, *page));
        counted == *self && self.by_first.values().all(|page| page.last < cursor)
    }

    /// Adds a page. There must be none that starts at `first`.
    pub(super) fn insert(&mut self, first: i64, page: PageSummary) {
        let replaced = self.by_first.insert(first, page);
        assert!(replaced.is_none(), "two pages start at queue offset {first}");
        self.messages += page.messages;
        self.next_visible = Some(
            self.next_visible
                .map_or(page.visible_at.0, |at| at.min(page.visible_at.0)),
        );
        self.last_pop_time = self.last_pop_time.max(Some(page.pop_time.1));
    }

    pub(super) fn remove(&mut self, first: i64) {
        self.messages -= self.by_first.remove(&first).map_or(0, |page| page.messages);
        self.next_visible = self.by_first.values().map(|page| page.visible_at.0).min();
        self.last_pop_time = self.by_first.values().map(|page| page.pop_time.1).max();
    }
}
