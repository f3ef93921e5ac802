//! Moves unacknowledged messages between memory and pages on disk, so that waiting retries do not count as in flight.
//!
//! The leader decides what moves (`leader/pop/paging.rs`). Apply cannot read the disk, so a command carries the page that
//! it brings back. A paged message keeps its times and its attempts, and holds back the consumer offset. It is neither
//! delivered, acknowledged nor changed until it is in memory again.

use super::page::PopPage;
use super::{PopKeys, PopQueue, Pops, record};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::limits::{POP_IN_FLIGHT_PER_QUEUE_MAX, POP_PAGE_MESSAGES_MAX, POP_PAGES_MAX};
use crate::reply::Refusal;

/// Names the POP state of one consumer group in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopScope {
    /// The consumer group.
    pub group: String,
    pub topic: String,
    pub queue: u32,
}

impl PopScope {
    pub(super) fn keys(&self) -> PopKeys<'_> {
        PopKeys {
            group: &self.group,
            topic: &self.topic,
            queue: self.queue,
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.text(&self.group).text(&self.topic).u32(self.queue);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            group: from.name()?,
            topic: from.name()?,
            queue: from.u32()?,
        })
    }
}

/// Returns the key of the record of the page that starts at the queue offset `first`.
pub fn page_key(scope: &PopScope, first: i64) -> Vec<u8> {
    scope.keys().page(first)
}

/// A move between memory and disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PopPaging {
    /// Writes those of these queue offsets that are in flight to a new page.
    Out(Vec<i64>),
    /// Puts the messages of a page in flight again, and deletes the page.
    In(PopPage),
}

impl PopPaging {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        match self {
            Self::Out(offsets) => {
                out.u8(0).list(offsets, |out, offset| {
                    out.i64(*offset);
                });
            }
            Self::In(page) => page.encode(out.u8(1)),
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        match from.u8()? {
            0 => from.list(POP_PAGE_MESSAGES_MAX, Decoder::i64).map(Self::Out),
            1 => PopPage::decode(from).map(Self::In),
            _ => Err(Malformed),
        }
    }
}

impl Pops {
    /// Returns the POP state of all consumer groups, each with its group, topic and queue.
    pub fn iter(&self) -> impl Iterator<Item = ((&str, &str, u32), &PopQueue)> {
        self.groups.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, queues)| {
                let queues = queues.iter();
                queues.map(move |(queue, popped)| ((group.as_str(), topic.as_str(), *queue), popped))
            })
        })
    }

    /// Returns the consumer groups with pages in a queue, each with the lowest queue offsets of its pages.
    pub fn pages_of_queue(&self, topic: &str, queue: u32) -> Vec<(String, Vec<i64>)> {
        let paged = self
            .of_queue(topic, queue)
            .filter(|(_, popped)| !popped.pages().is_empty());
        let firsts = paged.map(|(group, popped)| (group.to_owned(), popped.pages().firsts().collect()));
        firsts.collect()
    }

    pub(crate) fn page_out(&mut self, scope: &PopScope, offsets: &[i64], effects: &mut Effects) -> Result<(), Refusal> {
        if self.iter().map(|(_, popped)| popped.pages().len()).sum::<usize>() >= POP_PAGES_MAX {
            return Err(Refusal::LimitReached("pages of waiting retries"));
        }
        let popped = self.queue_mut(&scope.group, &scope.topic, scope.queue);
        // An ordered pop needs its batch in memory.
        let popped = popped.filter(|popped| popped.ordered().is_none());
        let popped = popped.ok_or(Refusal::PopChanged)?;
        let messages = offsets
            .iter()
            .filter_map(|offset| Some((*offset, *popped.get(*offset)?)));
        let page = PopPage::new(messages.collect()).filter(|page| popped.pages().get(page.first()).is_none());
        let page = page.ok_or(Refusal::PopChanged)?;
        let keys = scope.keys();
        for (offset, _) in page.messages() {
            popped.remove(*offset);
            effects.delete(keys.message(*offset));
        }
        popped
            .add_page(&page)
            .expect("messages in flight are before the cursor");
        effects.put(keys.page(page.first()), page.record());
        effects.pop_ready.insert(scope.topic.clone());
        self.update_count(&scope.group, page.messages().len(), 0);
        Ok(())
    }

    pub(crate) fn page_in(&mut self, scope: &PopScope, page: &PopPage, effects: &mut Effects) -> Result<(), Refusal> {
        let room = self.room(&scope.group);
        let popped = self.queue_mut(&scope.group, &scope.topic, scope.queue);
        let popped = popped.filter(|popped| popped.pages().get(page.first()) == Some(&page.summary()));
        let popped = popped.ok_or(Refusal::PopChanged)?;
        let (keys, held) = (scope.keys(), popped.len());
        if page.messages().len() > room.min(POP_IN_FLIGHT_PER_QUEUE_MAX - held) {
            return Err(Refusal::LimitReached("messages in flight"));
        }
        popped.remove_page(page.first());
        effects.delete(keys.page(page.first()));
        for (offset, message) in page.messages() {
            // An ordered pop or a link may have put the message in flight again.
            if popped.load(*offset, *message).is_ok() {
                effects.put(keys.message(*offset), record(message));
            }
        }
        effects.pop_ready.insert(scope.topic.clone());
        let holds = popped.len();
        self.update_count(&scope.group, held, holds);
        Ok(())
    }

    /// Checks that the pages of an arriving queue fit the state that arrived before them.
    pub(crate) fn accepts_pages(&self, scope: &PopScope, pages: &[PopPage]) -> bool {
        let popped = self.get(&scope.group, &scope.topic, scope.queue);
        let ascend = pages.is_sorted_by(|one, next| one.first() < next.first());
        ascend && popped.is_some_and(|popped| pages.iter().all(|page| popped.accepts_page(page)))
    }

    /// Adds pages that [`Self::accepts_pages`] has accepted. The move can no longer be rejected, so no limit applies.
    pub(crate) fn import_pages(&mut self, scope: &PopScope, pages: &[PopPage], effects: &mut Effects) {
        let keys = scope.keys();
        let popped = self
            .queue_mut(&scope.group, &scope.topic, scope.queue)
            .expect("the pages were checked");
        for page in pages {
            popped.add_page(page).expect("the pages were checked");
            effects.put(keys.page(page.first()), page.record());
        }
    }
}
