//! Selects the messages of a queue for a pop: first those whose invisible time has expired, in queue order, then new
//! messages. There are three cases: an unordered pop, an ordered one, and a pop of the retry topic.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::{POP_MESSAGES_MAX, PULL_BYTES_MAX};
use flotilla_api::{message, properties};
use flotilla_cluster_view::{Broker, Directory};
use flotilla_connected_clients::pop_turns::{PIPELINED_POPS_MAX, PopTurn};
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::CopyOutcome;
use flotilla_state::limits::POP_PAGE_MESSAGES_MAX;
use flotilla_state::{Pop, PopBasis, light};

use super::read::{FreshMessages, QueueReader};
use super::selection::{DeadMessage, PopSelection};
use super::snapshot::{QueueSnapshot, REDELIVERY_SCAN_MAX};
use super::start::start_offset;
use crate::leader::offset;
use crate::requests::pop::PopRequest;

/// Maximum messages that one pop dead-letters per queue.
const DEAD_MAX: usize = 16;
/// The retry limit of a consumer group without a record.
const RETRIES_MAX: i32 = 16;

/// How much more a pop response may hold.
pub(super) struct SelectionLimits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

/// Selects messages of a queue. Returns `None` if there is nothing to do.
pub(super) async fn choose<'a>(
    broker: &Arc<Broker>,
    replica: &Replica,
    pop_request: &PopRequest,
    queue: u32,
    turn: Option<PopTurn<'a>>,
    now: i64,
    limits: SelectionLimits,
) -> Result<Option<PopSelection<'a>>, Failure> {
    let Some(mut view) = replica
        .state
        .with(|state| QueueSnapshot::new(state, pop_request, queue, now))
    else {
        return Ok(None);
    };
    let is_plain = pop_request.attempt.is_none() && pop_request.retries_of.is_none() && !pop_request.start_only;
    if let PopBasis::Cursor(applied) = view.basis
        && let Some(proposed) = turn.as_ref().and_then(PopTurn::proposed_cursor)
        && is_plain
    {
        view.basis = PopBasis::Cursor(applied.max(proposed));
    }
    let cursor = match view.basis {
        PopBasis::Cursor(cursor) | PopBasis::Stored(cursor) => cursor,
        PopBasis::Nothing => start_offset(broker, replica, pop_request, queue, &view).await?,
    };
    if cursor > view.end {
        return Ok(None);
    }
    let pop = Pop {
        group: pop_request.group.clone(),
        topic: pop_request.topic.clone(),
        queue,
        generation: view.generation,
        basis: view.basis,
        after: cursor,
        again: Vec::new(),
        fresh: Vec::new(),
        gone: Vec::new(),
        pop_time: now,
        visible_at: now.saturating_add(pop_request.invisible_ms),
        attempt: pop_request.attempt.clone(),
        from_first: pop_request.attempt.is_some() && broker.directory.allows(Feature::OrderedPopFromFirst),
    };
    let mut selection = PopSelection::new(pop, turn);
    if pop_request.start_only {
        selection.needs_proposal = true;
        return Ok((view.basis == PopBasis::Nothing).then_some(selection));
    }
    let mut chooser = Chooser {
        broker,
        replica,
        view: &view,
        reader: QueueReader::new(broker, replica, pop_request, queue, limits.bytes),
        selection: &mut selection,
        messages_max: limits.messages,
        retries_max: retries_max(&broker.directory, &pop_request.group),
        unreadable: None,
    };
    match (&pop_request.attempt, &pop_request.retries_of) {
        (Some(_), _) => chooser.ordered().await?,
        (None, Some(topic)) => chooser.retries(topic).await?,
        (None, None) => chooser.unordered().await?,
    }
    let unreadable = chooser.unreadable;
    selection.rest += view.gaps.count(selection.pop.after..view.end);
    // Any pop completes a pending reset.
    let moves = view.basis != PopBasis::Cursor(selection.pop.after) || view.is_reset;
    selection.needs_proposal = moves || !selection.delivered.is_empty() || !selection.pop.gone.is_empty();
    if let Some(failure) = unreadable.filter(|_| !selection.has_commands()) {
        return Err(failure);
    }
    // The next pop sees only this one's cursor, so it would select the same redeliveries and overestimate the capacity.
    selection.may_pipeline = is_plain
        && matches!(view.basis, PopBasis::Cursor(_))
        && view.redeliverable.is_empty()
        && view.capacity.min(view.group_capacity) >= PIPELINED_POPS_MAX * POP_MESSAGES_MAX
        && selection.body.len() <= PULL_BYTES_MAX
        && selection.rest > 0;
    let is_something = selection.has_commands() || selection.is_full;
    Ok(is_something.then_some(selection))
}

/// Fills a selection.
struct Chooser<'a, 'turn> {
    broker: &'a Broker,
    replica: &'a Replica,
    view: &'a QueueSnapshot,
    reader: QueueReader<'a>,
    selection: &'a mut PopSelection<'turn>,
    messages_max: usize,
    retries_max: u32,
    /// Why a message that is due was left in flight.
    unreadable: Option<Failure>,
}

impl Chooser<'_, '_> {
    async fn unordered(&mut self) -> Result<(), Failure> {
        let cursor = self.selection.pop.after;
        // A backlog of due retries gets half of the pops, so that it does not hold up new messages.
        if self.view.redeliverable.len() == REDELIVERY_SCAN_MAX && rand::random() {
            match self.add_new(cursor, 0).await {
                Ok(()) if !self.selection.delivered.is_empty() => return Ok(()),
                Ok(()) => {}
                Err(failure) => {
                    self.selection.body.clear();
                    self.unreadable = Some(failure);
                }
            }
            return self.add_due(None).await;
        }
        self.add_due(None).await?;
        self.add_new(cursor, 0).await
    }

    /// A retry topic mixes the retries of all topics under one cursor. So its new messages are first put in flight,
    /// undelivered and immediately visible. The next attempt of each topic's pop then picks its own among them.
    async fn retries(&mut self, topic: &str) -> Result<(), Failure> {
        self.add_due(Some(topic)).await?;
        self.note_if_full();
        // Retries that nobody takes must leave room for a page of the others.
        let capacity = self.view.capacity.saturating_sub(POP_PAGE_MESSAGES_MAX);
        let max = POP_MESSAGES_MAX.min(capacity).min(self.view.group_capacity);
        if self.selection.delivered.is_empty() && max > 0 {
            let selection = &mut *self.selection;
            let range = selection.pop.after..self.view.end;
            let fresh = self.reader.read_fresh(range, max, &mut BytesMut::new()).await?;
            selection.rest += fresh.offsets.len() as i64;
            selection.pop.after = fresh.next;
            selection.pop.fresh = fresh.offsets;
            selection.pop.visible_at = selection.pop.pop_time;
        }
        Ok(())
    }

    /// An ordered pop resumes at the first unacknowledged message, and also redelivers acknowledged messages behind it.
    async fn ordered(&mut self) -> Result<(), Failure> {
        let (view, from_first) = (self.view, self.selection.pop.from_first);
        let Some(&(first, head)) = view.redeliverable.first() else {
            return self.add_new(self.selection.pop.after, 0).await;
        };
        // A repeated attempt gets the same messages, until the invisible time of all of them has expired.
        let prior = |attempts: u32| attempts.saturating_sub(u32::from(from_first && view.is_same_attempt));
        // The consumer stopped at the first unacknowledged message, so it has not processed those behind it.
        let discounts = self.broker.directory.allows(Feature::FailingConsumers);
        let prior_behind = |attempts: u32| if discounts { 0 } else { prior(attempts) };
        self.selection.discounts = discounts;
        let mut reached = first;
        for &(offset, message) in &view.redeliverable {
            if !self.has_room_for(offset) {
                break;
            }
            if from_first && reached < offset && self.selection.dead.is_empty() {
                reached = self
                    .add_acknowledged(reached..offset, prior_behind(head.attempts))
                    .await?;
                if reached < offset {
                    break;
                }
            }
            let attempts = match offset == first {
                true => prior(message.attempts),
                false => prior_behind(message.attempts),
            };
            let is_dead = attempts > self.retries_max && view.all_expired;
            // Exhausted messages are dead-lettered before any later message is delivered.
            let stays_in_order = match is_dead {
                true => self.selection.delivered.is_empty() && self.selection.dead.len() < DEAD_MAX,
                false => self.selection.dead.is_empty(),
            };
            if !stays_in_order {
                break;
            }
            let start = self.selection.body.len();
            match self.reader.read_one(offset, &mut self.selection.body).await? {
                CopyOutcome::BufferFull => break,
                CopyOutcome::Removed => self.selection.pop.gone.push(offset),
                CopyOutcome::Appended if !is_dead => self.selection.add_again(offset, attempts, start)?,
                CopyOutcome::Appended if self.take_dead(offset, attempts, start) => {}
                CopyOutcome::Appended => break,
            }
            reached = offset + 1;
        }
        let is_cut = view.redeliverable.last().is_some_and(|(last, _)| reached <= *last)
            || view.redeliverable.len() == REDELIVERY_SCAN_MAX;
        // An ordered pop must not skip any message.
        match from_first && !is_cut && self.selection.dead.is_empty() {
            true => self.add_new(reached, prior_behind(head.attempts)).await,
            false => Ok(()),
        }
    }

    /// Adds the messages of an unordered pop whose invisible time has expired. In a retry topic, only the retries of
    /// `retries_of`.
    async fn add_due(&mut self, retries_of: Option<&str>) -> Result<(), Failure> {
        let mut skips_remote = false;
        for &(offset, message) in &self.view.redeliverable {
            if !self.has_room_for(offset) {
                break;
            }
            let (mut attempts, mut is_dead) = (message.attempts, message.attempts > self.retries_max);
            if is_dead && self.selection.dead.len() >= DEAD_MAX {
                continue;
            }
            let Pop { topic, queue, .. } = &self.selection.pop;
            let is_remote = !self.reader.is_local(offset) || offset::is_tiered(self.replica, topic, *queue, offset);
            if is_remote && skips_remote {
                continue;
            }
            let start = self.selection.body.len();
            // A tiered message that is slow or cannot be read stays in flight, and does not hold back local ones.
            match self.reader.read_one(offset, &mut self.selection.body).await {
                Err(failure) => {
                    self.selection.body.truncate(start);
                    (self.unreadable, skips_remote) = (Some(failure), true);
                }
                Ok(CopyOutcome::BufferFull) if is_remote => skips_remote = true,
                Ok(CopyOutcome::BufferFull) => break,
                Ok(CopyOutcome::Removed) => self.selection.pop.gone.push(offset),
                Ok(CopyOutcome::Appended) => {
                    if let Some(topic) = retries_of {
                        let Some(deliveries) = deliveries_of_retry(&self.selection.body[start..], topic, attempts)?
                        else {
                            self.selection.body.truncate(start);
                            continue;
                        };
                        // Always deliver once: the pulling client may have allowed more retries than the consumer group does.
                        is_dead = attempts > 1 && deliveries > self.retries_max;
                        attempts = deliveries;
                    }
                    match is_dead {
                        true => _ = self.take_dead(offset, attempts, start),
                        // Skip the filter: the message passed its first consumer's filter, and there may be no other
                        // consumer for it.
                        false => self.selection.add_again(offset, attempts, start)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds acknowledged messages that are delivered again, and returns the offset up to which it got.
    async fn add_acknowledged(&mut self, range: Range<i64>, attempts: u32) -> Result<i64, Failure> {
        let (wanted, start) = (self.wanted().min(self.view.group_capacity), self.selection.body.len());
        let between = self.reader.read_fresh(range, wanted, &mut self.selection.body).await?;
        self.selection.add_acknowledged(&between.offsets, attempts, start)?;
        Ok(between.next)
    }

    /// Adds the messages from `start` on. Those before the cursor were acknowledged, and get `acknowledged_attempts`.
    async fn add_new(&mut self, start: i64, acknowledged_attempts: u32) -> Result<(), Failure> {
        self.note_if_full();
        let wanted = self.wanted().min(self.view.group_capacity);
        if wanted == 0 {
            return Ok(());
        }
        let selection = &mut *self.selection;
        let (cursor, length) = (selection.pop.after, selection.body.len());
        let end = match selection.delivered.first() {
            Some(first) => self.view.end_after_message(first.offset),
            None => self.view.response_end(start),
        };
        let fresh = match self.reader.read_fresh(start..end, wanted, &mut selection.body).await {
            // Redeliver due messages even if new ones cannot be read.
            Err(_) if !selection.delivered.is_empty() => {
                selection.body.truncate(length);
                FreshMessages::default()
            }
            fresh => fresh?,
        };
        selection.pop.after = fresh.next.max(cursor);
        let new_from = fresh.offsets.partition_point(|offset| *offset < cursor);
        let (acknowledged, new) = fresh.offsets.split_at(new_from);
        selection.add_acknowledged(acknowledged, acknowledged_attempts, length)?;
        selection.add_fresh(new, 0);
        Ok(())
    }

    /// Takes the message that begins at `start` out of the response, to dead-letter it. Returns false if this node has no
    /// capacity for another dead letter, in which case the message stays in flight.
    fn take_dead(&mut self, offset: i64, attempts: u32, start: usize) -> bool {
        let message = &self.selection.body[start..];
        let permit = self.broker.clients.pop_turns.try_reserve_dead_letter(message.len());
        let dead = permit.map(|permit| DeadMessage {
            offset,
            message: Bytes::copy_from_slice(message),
            attempts,
            _permit: permit,
        });
        let is_taken = dead.is_some();
        self.selection.dead.extend(dead);
        self.selection.body.truncate(start);
        is_taken
    }

    fn has_room_for(&self, offset: i64) -> bool {
        let delivered = &self.selection.delivered;
        let first = delivered.first().map_or(offset, |first| first.offset);
        delivered.len() < self.messages_max && offset < self.view.end_after_message(first)
    }

    /// Returns how many more messages fit into the response and into the queue's messages in flight.
    fn wanted(&self) -> usize {
        (self.messages_max - self.selection.delivered.len()).min(self.view.capacity)
    }

    fn note_if_full(&mut self) {
        let has_new = self.selection.pop.after < self.view.end;
        self.selection.is_full = has_new && self.wanted() > 0 && self.view.group_capacity == 0;
    }
}

/// Returns how often a message in a retry topic was delivered, by pulls and pops, or `None` if it is a retry of another
/// topic.
fn deliveries_of_retry(record: &[u8], topic: &str, attempts: u32) -> Result<Option<u32>, Failure> {
    let retry = message::view(record).map_err(|error| Failure::corrupt(&error))?;
    let is_wanted = properties::get(retry.properties, properties::RETRY_TOPIC).is_none_or(|first| first == topic);
    let pulled = u32::try_from(retry.reconsume_times).unwrap_or(0);
    // Staging counted as one attempt.
    Ok(is_wanted.then(|| pulled.saturating_add(attempts.saturating_sub(1))))
}

/// Returns the consumer group's retry limit.
fn retries_max(directory: &Directory, group: &str) -> u32 {
    let config = directory.subscription_group(light::split(group).0);
    let set = config.map_or(RETRIES_MAX, |config| config.retry_times_max);
    u32::try_from(set).unwrap_or(RETRIES_MAX as u32)
}
