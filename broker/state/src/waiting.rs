//! Tracks waiting messages: delayed messages and retries until they are due, and half messages until their producer
//! commits or rolls back.
//!
//! A waiting message is stored in the log but belongs to no queue yet, and is identified by a [`WaitingId`]. If its
//! queue is open here, a single command appends it to the queue and removes it from this table. If its queue has moved
//! to another Raft group, due messages are placed in the queue's *outbox*, in order. The other group stores each outbox
//! sequence number once ([`super::relayed`]), after which the outbox is cleared.
//!
//! A delayed message that is due much later is [paged out](paged). Only the counts of this table include it.
//!
//! Invariants: every waiting message is either delivered once or cancelled, never both. Messages in an outbox cannot be
//! cancelled. An entry with a waiting message is never trimmed ([`WaitingTable::oldest_position`]); the message is
//! carried forward first. The leader decides when a message is due, and apply only executes that decision.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound;

use super::codec::{Decoder, Encoder, Malformed};
use super::effects::Effects;
use super::limits::{OUTBOX_MESSAGES_MAX, WAITING_MAX};
use super::pieces::ChunkedMap;
use super::records::{self, KeyBuilder, QueueId, after_prefix};
use super::reply::{Refusal, Reply};

mod change;
mod check;
pub mod paged;

pub use change::{CheckCount, DueCorrection, WaitingChange};
use paged::{PagedKey, PagedTable};

pub use crate::deprecated::waiting::*;

pub(super) const RECORD_VERSION: u8 = 1;
const OUTBOX_VERSION: u8 = 1;
/// An outbox with paged messages.
pub(super) const PAGED_OUTBOX_VERSION: u8 = 2;
/// Bits for the slot in a [`WaitingId`], as in message positions.
const SLOT_BITS: u32 = 11;
/// The number of transaction checks after which [`WaitingChange::Checked`] parks a half message. From feature level 5 on,
/// the leader's setting decides.
pub const CHECKS_MAX: u8 = 15;

/// Identifies a waiting message by the log index and slot at which it was first stored. Unique within a Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaitingId(pub u64);

impl WaitingId {
    /// Sorts after every log position.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the id of the message in `slot` of an entry.
    pub const fn new(log_index: u64, slot: u16) -> Self {
        Self(log_index << SLOT_BITS | slot as u64)
    }

    /// Returns the index of the entry.
    pub const fn log_index(self) -> u64 {
        self.0 >> SLOT_BITS
    }

    /// Returns the slot of the frame within the entry.
    pub const fn slot(self) -> u16 {
        (self.0 & ((1 << SLOT_BITS) - 1)) as u16
    }
}

/// The condition that a message is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitKind {
    Time,
    /// The producer's decision. The producer is sent a transaction check when the message is due.
    Half,
    /// The delivery time of a committed transaction.
    Committed,
    /// An operator's decision: producers are no longer sent checks for this half message.
    Parked,
}

impl WaitKind {
    /// Returns the encoding used in frames and records.
    pub fn to_byte(self) -> u8 {
        match self {
            Self::Time => 1,
            Self::Half => 2,
            Self::Committed => 3,
            Self::Parked => 4,
        }
    }

    /// Decodes the output of [`WaitKind::to_byte`].
    pub fn from_byte(byte: u8) -> Result<Self, Malformed> {
        match byte {
            1 => Ok(Self::Time),
            2 => Ok(Self::Half),
            3 => Ok(Self::Committed),
            4 => Ok(Self::Parked),
            _ => Err(Malformed),
        }
    }

    /// Returns whether the message is delivered once it is due.
    pub fn is_deliverable(self) -> bool {
        matches!(self, Self::Time | Self::Committed)
    }

    /// Returns whether the message's transaction is still undecided.
    pub fn is_undecided(self) -> bool {
        matches!(self, Self::Half | Self::Parked)
    }
}

/// The state of one waiting message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingRecord {
    pub what: WaitKind,
    /// The number of transaction checks sent to its producer.
    pub checks: u8,
    /// Whether it is in its queue's outbox.
    pub in_outbox: bool,
    /// When it is due, in milliseconds since the Unix epoch.
    pub due_ms: i64,
    /// The destination queue.
    pub queue: QueueId,
    /// Its current position in the log.
    pub place: WaitingId,
    /// When it was written to that position, in milliseconds since the Unix epoch. For an undecided message, when it
    /// was sent.
    pub since_ms: i64,
}

impl WaitingRecord {
    /// Returns whether the message is deliverable once due and is not in an outbox.
    pub fn is_scheduled(&self) -> bool {
        self.what.is_deliverable() && !self.in_outbox
    }
}

/// Messages being relayed to a queue in another Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outbox {
    /// Sequence number of the first message, or of the next one if the outbox is empty.
    pub first: u64,
    /// The messages, in delivery order.
    pub ids: Vec<WaitingId>,
    /// The same for messages that are paged out. At most one of the two lists has messages.
    pub paged: Vec<PagedKey>,
}

impl Outbox {
    fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.paged.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingTable {
    messages: ChunkedMap<WaitingId, WaitingRecord>,
    /// Deliverable messages that are not in an outbox, by queue and then by due time.
    due: BTreeMap<QueueId, ChunkedMap<(i64, WaitingId)>>,
    /// The first message of each queue in `due`.
    next: BTreeSet<(i64, QueueId)>,
    /// Half messages, by the time of their next transaction check.
    checks: BTreeSet<(i64, WaitingId)>,
    /// Messages that were carried forward, by their current position. Most messages are still at their original
    /// position.
    carried: BTreeSet<(WaitingId, WaitingId)>,
    /// The first message that was not carried forward, or the maximum id.
    first_uncarried: WaitingId,
    undecided: usize,
    outboxes: BTreeMap<QueueId, Outbox>,
    /// The first sequence number of a new outbox. A recovery raises it: see `skip.rs`.
    pub(super) first_sequence: u64,
    /// The messages that are only on disk.
    pub paged: PagedTable,
}

impl Default for WaitingTable {
    fn default() -> Self {
        Self {
            messages: ChunkedMap::default(),
            due: BTreeMap::new(),
            next: BTreeSet::new(),
            checks: BTreeSet::new(),
            carried: BTreeSet::new(),
            first_uncarried: WaitingId::MAX,
            undecided: 0,
            outboxes: BTreeMap::new(),
            first_sequence: 1,
            paged: PagedTable::default(),
        }
    }
}

impl WaitingTable {
    /// Returns the number of waiting messages.
    pub fn len(&self) -> usize {
        self.messages.len() + self.paged.messages() as usize
    }

    /// Returns the number of waiting messages that are not paged out.
    pub fn in_memory(&self) -> usize {
        self.messages.len()
    }

    /// Returns the number of a queue's deliverable messages in memory, without those in its outbox.
    pub fn scheduled_in(&self, queue: QueueId) -> usize {
        self.due.get(&queue).map_or(0, ChunkedMap::len)
    }

    /// Returns whether a deliverable message in memory is due after `due_ms`.
    pub fn has_scheduled_after(&self, due_ms: i64) -> bool {
        let later = (due_ms, WaitingId::MAX)..;
        self.due.values().any(|due| due.range(later.clone()).next().is_some())
    }

    /// Returns whether no message is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of undecided half messages.
    pub fn undecided(&self) -> usize {
        self.undecided
    }

    /// Returns whether a queue's outbox contains messages.
    pub fn has_outbox(&self, queue: QueueId) -> bool {
        self.outboxes.get(&queue).is_some_and(|outbox| !outbox.is_empty())
    }

    /// Returns a waiting message.
    pub fn get(&self, id: WaitingId) -> Option<&WaitingRecord> {
        self.messages.get(id)
    }

    /// Iterates over the waiting messages starting at `from`, oldest first.
    pub fn from(&self, from: WaitingId) -> impl Iterator<Item = (WaitingId, &WaitingRecord)> {
        self.messages.range(from..)
    }

    /// Returns the queues with messages due by `until_ms`, each with its earliest due time, earliest first.
    pub fn due_queues(&self, until_ms: i64) -> impl Iterator<Item = (i64, QueueId)> {
        self.next
            .iter()
            .take_while(move |(due_ms, _)| *due_ms <= until_ms)
            .copied()
    }

    /// Returns the deliverable messages of a queue, ordered by due time.
    pub fn due_of(&self, queue: QueueId) -> impl Iterator<Item = (i64, WaitingId)> {
        let due = self.due.get(&queue).into_iter();
        due.flat_map(ChunkedMap::iter).map(|(due, ())| due)
    }

    /// Returns the earliest due time among the queues with nothing due by `until_ms`.
    pub fn next_due(&self, until_ms: i64) -> Option<i64> {
        let mut later = self.next.range((until_ms.saturating_add(1), QueueId(0))..);
        later.next().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the messages for `queues` that are due after `after` and by `until_ms`, ordered by due time.
    pub fn due_between(
        &self,
        queues: impl IntoIterator<Item = QueueId>,
        after: (i64, WaitingId),
        until_ms: i64,
    ) -> impl Iterator<Item = (i64, WaitingId)> {
        let until = (until_ms, WaitingId::MAX);
        let between = (Bound::Excluded(after), Bound::Included(until.max(after)));
        let of_queues = queues.into_iter().filter_map(|queue| self.due.get(&queue));
        let mut rest: Vec<_> = of_queues.map(|due| due.range(between).map(|(due, ())| due)).collect();
        let firsts = rest.iter_mut().enumerate();
        let firsts = firsts.filter_map(|(queue, due)| Some(Reverse((due.next()?, queue))));
        let mut firsts: BinaryHeap<_> = firsts.collect();
        std::iter::from_fn(move || {
            let mut first = firsts.peek_mut()?;
            let Reverse((due, queue)) = *first;
            match rest[queue].next() {
                Some(next) => *first = Reverse((next, queue)),
                None => drop(PeekMut::pop(first)),
            }
            Some(due)
        })
    }

    /// Returns the half messages, ordered by the time of their next transaction check.
    pub fn checks(&self) -> impl Iterator<Item = (i64, WaitingId)> {
        self.checks.iter().copied()
    }

    /// Counts the messages by destination, except the parked ones. A queue may appear several times.
    pub fn counts(&self) -> impl Iterator<Item = (QueueId, usize)> {
        let due = self.due.iter().map(|(queue, due)| (*queue, due.len()));
        let relayed = self.outboxes().map(|(queue, outbox)| (queue, outbox.ids.len()));
        let halves = self.checks().filter_map(|(_, id)| Some((self.get(id)?.queue, 1)));
        let paged = self
            .paged
            .queues()
            .map(|(queue, paged)| (queue, paged.messages as usize));
        due.chain(relayed).chain(halves).chain(paged)
    }

    /// Returns the non-empty outboxes.
    pub fn outboxes(&self) -> impl Iterator<Item = (QueueId, &Outbox)> {
        let all = self.outboxes.iter().filter(|(_, outbox)| !outbox.is_empty());
        all.map(|(queue, outbox)| (*queue, outbox))
    }

    /// Returns the messages before `end` that are still at their original position.
    fn uncarried(&self, end: WaitingId) -> impl Iterator<Item = (WaitingId, &WaitingRecord)> {
        let messages = self.messages.range(self.first_uncarried.min(end)..end);
        messages.filter(|(id, message)| message.place == *id)
    }

    /// Returns the oldest log position that holds a waiting message.
    pub fn oldest_position(&self) -> Option<WaitingId> {
        let carried = self.carried.first().map_or(WaitingId::MAX, |(place, _)| *place);
        Some(carried.min(self.first_uncarried)).filter(|first| *first < WaitingId::MAX)
    }

    /// Returns the oldest log position with a waiting message that was written after `since_ms`.
    pub fn oldest_position_since(&self, since_ms: i64) -> Option<WaitingId> {
        let late = |message: &WaitingRecord| message.since_ms > since_ms;
        let mut carried = self.carried.iter();
        let carried = carried.find(|(_, id)| self.messages.get(*id).is_some_and(late));
        let uncarried = self.uncarried(WaitingId::MAX).find(|(_, message)| late(message));
        let positions = [carried.map(|(place, _)| *place), uncarried.map(|(place, _)| place)];
        positions.into_iter().flatten().min()
    }

    /// Returns up to `max` messages stored in entries up to and including `log_index`, oldest position first.
    pub fn stored_up_to(&self, log_index: u64, max: usize) -> Vec<WaitingId> {
        let end = WaitingId::new(log_index.saturating_add(1), 0);
        let carried = self.carried.range(..(end, WaitingId(0))).copied().take(max);
        let uncarried = self.uncarried(end).map(|(id, _)| (id, id)).take(max);
        let mut stored: Vec<(WaitingId, WaitingId)> = carried.chain(uncarried).collect();
        stored.sort_unstable();
        stored.into_iter().map(|(_, id)| id).take(max).collect()
    }

    /// Counts the messages stored in entries up to and including `log_index`, excluding undecided messages written at
    /// or before `ended_ms`.
    pub fn count_up_to(&self, log_index: u64, ended_ms: i64) -> usize {
        let end = WaitingId::new(log_index.saturating_add(1), 0);
        let carried = self.carried.range(..(end, WaitingId(0)));
        let carried = carried.filter_map(|(_, id)| self.messages.get(*id));
        let stored = carried.chain(self.uncarried(end).map(|(_, message)| message));
        stored
            .filter(|message| !message.what.is_undecided() || message.since_ms > ended_ms)
            .count()
    }

    /// Adds a new waiting message.
    pub(super) fn insert(
        &mut self,
        id: WaitingId,
        message: WaitingRecord,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        if self.messages.len() >= WAITING_MAX {
            return Err(Refusal::LimitReached("waiting messages"));
        }
        self.put(id, message, effects);
        Ok(())
    }

    /// Removes a message that was delivered locally.
    pub(super) fn remove_delivered(&mut self, id: WaitingId, effects: &mut Effects) {
        self.remove(id, effects);
    }

    /// Returns the reason why a message cannot be delivered here, or `None` if it can.
    pub(super) fn undeliverable(&self, id: WaitingId, topic: u32, queue: u32) -> Option<Refusal> {
        let is_deliverable = self.messages.get(id).is_some_and(|message| {
            let wanted = QueueId::new(topic, queue);
            message.what.is_deliverable() && !message.in_outbox && message.queue == wanted
        });
        (!is_deliverable).then_some(Refusal::NotWaiting)
    }

    /// Returns whether a paged message exists, and no message in memory must be delivered before it.
    pub(super) fn is_next_paged(&self, read: paged::PagedRead) -> bool {
        let PagedKey { queue, due_ms, id } = read.key;
        let is_first = self.due_of(queue).next().is_none_or(|first| (due_ms, id) < first);
        is_first && !self.has_outbox(queue) && self.paged.is_current(read)
    }

    /// Records the new position of a message that was carried forward.
    pub(super) fn carry(&mut self, id: WaitingId, position: WaitingId, since_ms: i64, effects: &mut Effects) -> Reply {
        let Some(message) = self.messages.get(id).copied() else {
            return Reply::Refused(Refusal::NotWaiting);
        };
        let message = WaitingRecord {
            place: position,
            since_ms,
            ..message
        };
        self.put(id, message, effects);
        Reply::Done
    }

    /// Removes the waiting messages and outboxes of a deleted topic.
    pub(super) fn remove_topic(&mut self, topic: u32, effects: &mut Effects) {
        let of_topic = self
            .messages
            .iter()
            .filter(|(_, message)| message.queue.topic() == topic);
        let ids: Vec<WaitingId> = of_topic.map(|(id, _)| id).collect();
        for id in ids {
            self.remove(id, effects);
        }
        self.paged.remove_topic(topic, effects);
        let before = self.outboxes.len();
        self.outboxes.retain(|queue, _| queue.topic() != topic);
        if self.outboxes.len() < before {
            let from = KeyBuilder::new(records::OUTBOX).u32(topic).finish();
            effects.delete_range(from.clone(), after_prefix(from));
        }
    }

    /// Raises the sequence numbers of all outboxes, including future ones. A message that was relayed but is still in its
    /// outbox is stored again.
    pub(super) fn raise_outboxes(&mut self, raise: impl Fn(u64) -> u64, effects: &mut Effects) {
        self.first_sequence = raise(self.first_sequence);
        self.outboxes
            .values_mut()
            .for_each(|outbox| outbox.first = raise(outbox.first));
        for queue in self.outboxes.keys() {
            self.record_outbox(*queue, effects);
        }
    }

    fn put(&mut self, id: WaitingId, message: WaitingRecord, effects: &mut Effects) {
        self.unindex(id);
        self.index(id, message);
        let mut out = Encoder::starting(&[RECORD_VERSION, message.what.to_byte(), message.checks]);
        out.bool(message.in_outbox).i64(message.due_ms);
        out.u64(message.queue.0).u64(message.place.0).i64(message.since_ms);
        effects.put(KeyBuilder::new(records::WAITING).u64(id.0).finish(), out.finish());
        effects.waiting = true;
    }

    fn remove(&mut self, id: WaitingId, effects: &mut Effects) {
        if self.unindex(id).is_some() {
            effects.delete(KeyBuilder::new(records::WAITING).u64(id.0).finish());
            effects.waiting = true;
        }
    }

    fn index(&mut self, id: WaitingId, message: WaitingRecord) {
        self.messages.insert(id, message);
        if message.place == id {
            self.first_uncarried = self.first_uncarried.min(id);
        } else {
            self.carried.insert((message.place, id));
        }
        self.undecided += usize::from(message.what.is_undecided());
        if message.what == WaitKind::Half {
            self.checks.insert((message.due_ms, id));
        }
        if message.is_scheduled() {
            let of_queue = self.due.entry(message.queue).or_default();
            let before = of_queue.first();
            of_queue.insert((message.due_ms, id), ());
            let after = of_queue.first();
            self.update_next_due(message.queue, before, after);
        }
    }

    fn unindex(&mut self, id: WaitingId) -> Option<WaitingRecord> {
        let message = self.messages.remove(id)?;
        self.undecided -= usize::from(message.what.is_undecided());
        if message.place != id {
            self.carried.remove(&(message.place, id));
        } else if id == self.first_uncarried {
            let next = self.uncarried(WaitingId::MAX).next().map(|(next, _)| next);
            self.first_uncarried = next.unwrap_or(WaitingId::MAX);
        }
        self.checks.remove(&(message.due_ms, id));
        if let Some(of_queue) = self.due.get_mut(&message.queue) {
            let before = of_queue.first();
            of_queue.remove((message.due_ms, id));
            let after = of_queue.first();
            if after.is_none() {
                self.due.remove(&message.queue);
            }
            self.update_next_due(message.queue, before, after);
        }
        Some(message)
    }

    fn update_next_due(&mut self, queue: QueueId, before: Option<(i64, WaitingId)>, after: Option<(i64, WaitingId)>) {
        let (before, after) = (before.map(|(due_ms, _)| due_ms), after.map(|(due_ms, _)| due_ms));
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.next.remove(&(before, queue));
        }
        if let Some(after) = after {
            self.next.insert((after, queue));
        }
    }

    fn record_outbox(&self, queue: QueueId, effects: &mut Effects) {
        let key = KeyBuilder::new(records::OUTBOX).u64(queue.0).finish();
        if let Some(outbox) = self.outboxes.get(&queue) {
            let is_paged = !outbox.paged.is_empty();
            let mut out = Encoder::starting(&[if is_paged { PAGED_OUTBOX_VERSION } else { OUTBOX_VERSION }]);
            out.u64(outbox.first);
            if is_paged {
                paged::encode_keys(&mut out, &outbox.paged);
            } else {
                out.list(&outbox.ids, |out, id| {
                    out.u64(id.0);
                });
            }
            effects.put(key, out.finish());
        }
        effects.waiting = true;
    }

    pub(super) fn load_message(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let id = WaitingId(key.u64()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        let message = WaitingRecord {
            what: WaitKind::from_byte(from.u8()?)?,
            checks: from.u8()?,
            in_outbox: from.bool()?,
            due_ms: from.i64()?,
            queue: QueueId(from.u64()?),
            place: WaitingId(from.u64()?),
            since_ms: from.i64()?,
        };
        from.finish()?;
        self.messages.insert(id, message);
        Ok(())
    }

    /// Builds the indexes in bulk after loading. Indexing one message at a time would be several times slower.
    pub(super) fn build_indexes(&mut self) {
        self.paged.build_indexes();
        let mut due: BTreeMap<QueueId, Vec<(i64, WaitingId)>> = BTreeMap::new();
        for (id, message) in self.messages.iter() {
            if message.is_scheduled() {
                due.entry(message.queue).or_default().push((message.due_ms, id));
            }
        }
        self.due = due
            .into_iter()
            .map(|(queue, mut due)| {
                due.sort_unstable();
                (queue, due.into_iter().map(|due| (due, ())).collect())
            })
            .collect();
        let first = |(queue, due): (&QueueId, &ChunkedMap<(i64, WaitingId)>)| Some((due.first()?.0, *queue));
        self.next = self.due.iter().filter_map(first).collect();
        let all = || self.messages.iter();
        self.undecided = all().filter(|(_, message)| message.what.is_undecided()).count();
        let checks = all().filter(|(_, message)| message.what == WaitKind::Half);
        self.checks = checks.map(|(id, message)| (message.due_ms, id)).collect();
        let carried = all().filter(|(id, message)| message.place != *id);
        self.carried = carried.map(|(id, message)| (message.place, id)).collect();
        let uncarried = all().find(|(id, message)| message.place == *id);
        self.first_uncarried = uncarried.map_or(WaitingId::MAX, |(id, _)| id);
    }

    pub(super) fn load_outbox(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let queue = QueueId(key.u64()?);
        key.finish()?;
        let mut from = Decoder::new(value);
        let (version, mut outbox) = (from.u8()?, Outbox::default());
        outbox.first = from.u64()?;
        match version {
            OUTBOX_VERSION => outbox.ids = from.list(OUTBOX_MESSAGES_MAX, |from| Ok(WaitingId(from.u64()?)))?,
            PAGED_OUTBOX_VERSION => outbox.paged = paged::decode_keys(&mut from, queue)?,
            _ => return Err(Malformed),
        }
        from.finish()?;
        self.outboxes.insert(queue, outbox);
        Ok(())
    }
}

#[cfg(test)]
#[path = "waiting_test.rs"]
mod tests;
