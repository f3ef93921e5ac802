//! Holds the POP state of one consumer group in one queue: the delivery cursor, the in-flight messages, and the
//! summaries of the pages on disk.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::command::{Pop, PopChange};
use super::in_flight::InFlight;
use super::page::{PopPage, PopPages};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::limits::{NAME_BYTES_MAX, POP_IN_FLIGHT_PER_QUEUE_MAX};
use crate::reply::Refusal;

const TABLE: &str = "messages in flight";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PopQueue {
    cursor: i64,
    /// The attempt id of the last pop if that was ordered; may be empty.
    ordered: Option<String>,
    in_flight: BTreeMap<i64, InFlight>,
    /// The in-flight messages as (`visible_at`, queue offset).
    by_time: BTreeSet<(i64, i64)>,
    pages: PopPages,
}

impl PopQueue {
    /// Creates the state of a consumer group that has acknowledged everything before `cursor`.
    pub(super) fn starting_at(cursor: i64) -> Self {
        Self {
            cursor,
            ..Self::default()
        }
    }

    /// Checks that all in-flight messages are before the cursor and that both indexes agree.
    pub(super) fn check_invariants(&self, key: (&str, &str, u32)) -> CheckResult {
        let (held, timed, cursor) = (self.in_flight.len(), self.by_time.len(), self.cursor);
        must_hold!(
            held == timed,
            TABLE,
            key,
            "offset index has {held} messages, but the time index has {timed}"
        );
        must_hold!(
            held <= POP_IN_FLIGHT_PER_QUEUE_MAX,
            TABLE,
            key,
            "{held} messages exceed the limit per queue"
        );
        let last = self.in_flight.last_key_value().map(|(offset, _)| *offset);
        must_hold!(
            last < Some(cursor),
            TABLE,
            key,
            "in-flight offset {last:?} is not before the cursor {cursor}"
        );
        let mut held = self.in_flight.iter();
        let lost = held.find(|(offset, message)| !self.by_time.contains(&(message.visible_at, **offset)));
        must_hold!(lost.is_none(), TABLE, key, "{lost:?} is missing from the time index");
        must_hold!(
            self.pages.is_consistent(cursor),
            TABLE,
            key,
            "pages are beyond the cursor {cursor}, or their cached totals are wrong"
        );
        Ok(())
    }

    /// Returns the first queue offset that has never been delivered.
    pub fn cursor(&self) -> i64 {
        self.cursor
    }

    /// Returns the attempt id of the last pop, if that pop was ordered.
    pub fn ordered(&self) -> Option<&str> {
        self.ordered.as_deref()
    }

    /// Returns the number of in-flight messages.
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether no message is in flight.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the unacknowledged messages that are on disk, and therefore not in flight.
    pub fn pages(&self) -> &PopPages {
        &self.pages
    }

    /// Returns a copy without the pages, which a move transfers separately.
    pub(crate) fn without_pages(&self) -> Self {
        Self {
            cursor: self.cursor,
            ordered: self.ordered.clone(),
            in_flight: self.in_flight.clone(),
            by_time: self.by_time.clone(),
            pages: PopPages::default(),
        }
    }

    /// Returns whether a page is new and has only messages that were delivered.
    pub(super) fn accepts_page(&self, page: &PopPage) -> bool {
        let is_delivered = page.messages().last().is_some_and(|(last, _)| *last < self.cursor);
        is_delivered && self.pages.get(page.first()).is_none()
    }

    pub(super) fn add_page(&mut self, page: &PopPage) -> Result<(), Malformed> {
        if !self.accepts_page(page) {
            return Err(Malformed);
        }
        self.pages.insert(page.first(), page.summary());
        Ok(())
    }

    pub(super) fn remove_page(&mut self, first: i64) {
        self.pages.remove(first);
    }

    /// Returns the in-flight message at `offset`.
    pub fn get(&self, offset: i64) -> Option<&InFlight> {
        self.in_flight.get(&offset)
    }

    /// Iterates over the in-flight messages in offset order.
    pub fn messages(&self) -> impl Iterator<Item = (i64, &InFlight)> {
        self.in_flight.iter().map(|(offset, message)| (*offset, message))
    }

    /// Returns the lowest unacknowledged queue offset, which is the consumer offset.
    pub fn committed(&self) -> i64 {
        let firsts = [self.in_flight.keys().next().copied(), self.pages.firsts().next()];
        firsts.into_iter().flatten().min().unwrap_or(self.cursor)
    }

    /// Returns the offsets of messages whose visibility timeout has expired, earliest expiry first.
    pub fn visible(&self, now_ms: i64) -> impl Iterator<Item = i64> {
        self.by_time.range(..=(now_ms, i64::MAX)).map(|(_, offset)| *offset)
    }

    /// Returns the earliest time at which an in-flight message becomes visible.
    pub fn next_visible(&self) -> Option<i64> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns the latest time at which an in-flight message becomes visible.
    pub fn last_visible(&self) -> Option<i64> {
        self.by_time.last().map(|(at, _)| *at)
    }

    /// Returns whether the message that becomes visible last has a pop time that needs correcting.
    pub(super) fn runs_ahead(&self, now_ms: i64) -> bool {
        let last = self.by_time.last().and_then(|(_, offset)| self.in_flight.get(offset));
        last.is_some_and(|last| last.is_ahead(now_ms))
    }

    /// Corrects messages whose pop time is in the future: they become visible as if they had been popped at `now_ms`,
    /// and their receipt handles stay valid. Calls `changed` for each.
    pub(super) fn set_back(&mut self, now_ms: i64, mut changed: impl FnMut(i64, &InFlight)) {
        let ahead = self.in_flight.iter();
        let ahead = ahead.filter(|(_, message)| message.is_ahead(now_ms));
        let ahead: Vec<(i64, InFlight)> = ahead.map(|(offset, message)| (*offset, *message)).collect();
        for (offset, message) in ahead {
            let invisible_ms = message.visible_at.saturating_sub(message.pop_time);
            let message = InFlight {
                visible_at: now_ms.saturating_add(invisible_ms),
                ..message
            };
            self.put(offset, message);
            changed(offset, &message);
        }
    }

    /// Returns whether an ordered pop must return nothing, because it is a different attempt and a message of the last
    /// batch is still invisible.
    pub fn is_blocked(&self, attempt: &str, now_ms: i64) -> bool {
        let is_held = self.last_visible().is_some_and(|at| at > now_ms);
        is_held && !self.is_attempt(attempt)
    }

    /// Returns whether the last pop was this ordered attempt. An empty attempt id never matches.
    pub fn is_attempt(&self, attempt: &str) -> bool {
        !attempt.is_empty() && self.ordered() == Some(attempt)
    }

    /// Validates a pop against the current state. `end` is the end of the queue.
    pub(super) fn check(&self, pop: &Pop, cursor: i64, end: i64) -> Result<(), Refusal> {
        let ascending = |offsets: &[i64]| offsets.windows(2).all(|pair| pair[0] < pair[1]);
        let lowest = if pop.from_first {
            self.committed().min(cursor)
        } else {
            cursor
        };
        let first = pop.fresh.first().is_none_or(|first| *first >= lowest);
        if pop.fresh.iter().any(|offset| self.in_flight.contains_key(offset)) {
            return Err(Refusal::PopChanged);
        }
        let last = pop.fresh.last().is_none_or(|last| *last < pop.after);
        let in_range = first && last && cursor <= pop.after && (pop.after <= end || pop.after == cursor);
        if !in_range || !ascending(&pop.fresh) || !ascending(&pop.again) || pop.visible_at < pop.pop_time {
            return Err(Refusal::PopChanged);
        }
        // Removed messages must have been delivered before, and must not be redelivered.
        let was_handed_out = pop.gone.last().is_none_or(|last| *last < cursor);
        let is_again = |offset: &i64| pop.again.binary_search(offset).is_ok();
        if !was_handed_out || !ascending(&pop.gone) || pop.gone.iter().any(is_again) {
            return Err(Refusal::PopChanged);
        }
        let same_attempt = pop.attempt.as_deref().is_some_and(|attempt| self.is_attempt(attempt));
        let may_again = |offset: &i64| {
            let message = self.in_flight.get(offset);
            message.is_some_and(|message| same_attempt || message.visible_at <= pop.pop_time)
        };
        let blocked = pop.attempt.as_ref();
        if blocked.is_some_and(|attempt| self.is_blocked(attempt, pop.pop_time)) || !pop.again.iter().all(may_again) {
            return Err(Refusal::PopChanged);
        }
        Ok(())
    }

    /// Applies a validated pop. Calls `changed` for each new or changed in-flight message.
    pub(super) fn apply_pop(&mut self, pop: &Pop, mut changed: impl FnMut(i64, &InFlight)) {
        let same_attempt = pop.from_first && pop.attempt.as_deref().is_some_and(|attempt| self.is_attempt(attempt));
        // Acknowledged messages after the first in-flight one are redelivered and inherit its delivery count.
        let of_first = self
            .in_flight
            .first_key_value()
            .map_or(0, |(_, message)| message.attempts);
        for offset in pop.again.iter().chain(&pop.fresh) {
            let attempts = match self.in_flight.get(offset) {
                Some(message) => message.attempts,
                None if *offset < self.cursor => of_first,
                None => 0,
            };
            let message = InFlight {
                visible_at: pop.visible_at,
                pop_time: pop.pop_time,
                attempts: match same_attempt && attempts > 0 {
                    true => attempts,
                    false => attempts.saturating_add(1),
                },
            };
            self.put(*offset, message);
            changed(*offset, &message);
        }
        self.cursor = pop.after;
        self.ordered.clone_from(&pop.attempt);
    }

    /// Acknowledges a message. An ordered pop requires the newest receipt handle. Otherwise any handle is accepted,
    /// because it shows that a consumer has processed the message.
    pub(super) fn ack(&mut self, offset: i64, pop_time: i64) -> bool {
        let Some(message) = self.in_flight.get(&offset) else {
            return false;
        };
        if self.ordered.is_some() && message.pop_time != pop_time {
            return false;
        }
        self.remove(offset)
    }

    /// Removes an in-flight message without checking its receipt handle.
    pub(super) fn remove(&mut self, offset: i64) -> bool {
        let Some(message) = self.in_flight.remove(&offset) else {
            return false;
        };
        self.by_time.remove(&(message.visible_at, offset))
    }

    /// Changes when a message becomes visible again. Requires its newest receipt handle.
    pub(super) fn change(&mut self, change: &PopChange) -> Option<InFlight> {
        let message = self.in_flight.get(&change.offset)?;
        if message.pop_time != change.pop_time {
            return None;
        }
        let message = InFlight {
            visible_at: change.visible_at,
            pop_time: change.new_pop_time,
            ..*message
        };
        self.put(change.offset, message);
        Some(message)
    }

    /// Lowers the delivery count of a message.
    pub(super) fn discount_attempt(&mut self, offset: i64) -> Option<InFlight> {
        let message = self.in_flight.get_mut(&offset)?;
        message.attempts = message.attempts.saturating_sub(1);
        Some(*message)
    }

    /// See [`super::Pops::discount_batch`]. Calls `changed` for each message whose count is lowered.
    pub(super) fn discount_batch(&mut self, pop_time: i64, mut changed: impl FnMut(i64, &InFlight)) {
        if self.ordered.is_none() {
            return;
        }
        for (offset, message) in self.in_flight.iter_mut().skip(1) {
            let attempts = u32::from(message.pop_time == pop_time);
            if attempts < message.attempts {
                message.attempts = attempts;
                changed(*offset, message);
            }
        }
    }

    fn put(&mut self, offset: i64, message: InFlight) {
        if let Some(before) = self.in_flight.insert(offset, message) {
            self.by_time.remove(&(before.visible_at, offset));
        }
        self.by_time.insert((message.visible_at, offset));
    }

    /// Loads an in-flight message from its record.
    pub(super) fn load(&mut self, offset: i64, message: InFlight) -> Result<(), Malformed> {
        if offset < 0 || offset >= self.cursor || self.in_flight.contains_key(&offset) {
            return Err(Malformed);
        }
        self.put(offset, message);
        Ok(())
    }

    /// Returns the fields of the queue's own record: the cursor and the attempt id.
    pub(super) fn head(&self) -> (i64, Option<String>) {
        (self.cursor, self.ordered.clone())
    }

    pub(crate) fn encoded_len(&self) -> usize {
        16 + self.ordered.as_ref().map_or(0, String::len) + InFlight::ENCODED_BYTES * self.len()
    }

    /// Encodes everything except the in-flight messages.
    pub(super) fn encode_head(&self, out: &mut Encoder) {
        out.i64(self.cursor).optional_text(self.ordered());
    }

    pub(super) fn decode_head(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let cursor = from.i64()?;
        if cursor < 0 {
            return Err(Malformed);
        }
        Ok(Self {
            cursor,
            ordered: from.optional_text(NAME_BYTES_MAX)?,
            ..Self::default()
        })
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.encode_head(out);
        out.count(self.len());
        for (offset, message) in &self.in_flight {
            out.i64(*offset);
            message.encode(out);
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let mut queue = Self::decode_head(from)?;
        let messages = from.list(POP_IN_FLIGHT_PER_QUEUE_MAX, |from| {
            Ok((from.i64()?, InFlight::decode(from)?))
        })?;
        // Offsets must ascend, so that equal queues have equal bytes.
        if messages.windows(2).any(|pair| pair[0].0 >= pair[1].0) {
            return Err(Malformed);
        }
        for (offset, message) in messages {
            queue.load(offset, message)?;
        }
        Ok(queue)
    }
}
