//! Selects the messages of a queue for a pop: first those whose invisible time has expired, in queue order, then new
//! messages.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::{POP_MESSAGES_MAX, PULL_BYTES_MAX};
use flotilla_api::message::{self, patch};
use flotilla_api::properties;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::pop_handle::PoppedOffset;
use flotilla_base::error::Failure;
use flotilla_cluster::clients::pop_turns::{PIPELINED_POPS_MAX, PopTurn};
use flotilla_cluster::context::{Broker, Directory};
use flotilla_controller::features::Feature;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::CopyOutcome;
use flotilla_state::limits::{LOCK_LEASE_MS, POP_GONE_PER_COMMAND_MAX, POP_IN_FLIGHT_PER_QUEUE_MAX};
use flotilla_state::{Gaps, InFlight, Pop, PopBasis, PopQueue, State, light};
use tokio::sync::OwnedSemaphorePermit;

use super::pop_request::{PopRequest, start_request};
use super::read::{FreshMessages, QueueReader, SPAN_MAX};
use crate::leader::offset;

/// Maximum redelivery candidates examined per queue and pop; some may be removed or over the retry limit.
const REDELIVERY_SCAN_MAX: usize = 128;
const _: () = assert!(REDELIVERY_SCAN_MAX <= POP_GONE_PER_COMMAND_MAX);
/// Maximum messages that one pop dead-letters per queue.
const DEAD_MAX: usize = 16;
/// How long a message stays invisible while it is being dead-lettered.
pub(super) const DEAD_LETTER_CLAIM_MS: i64 = 60_000;
/// The retry limit of a consumer group without a record.
const RETRIES_MAX: i32 = 16;

/// Returns the open queues that may have messages for a pop.
pub(super) fn candidates<'a>(
    state: &'a State,
    pop_request: &'a PopRequest,
    now: i64,
) -> impl Iterator<Item = u32> + 'a {
    requested_queues(state, pop_request).filter_map(move |(number, end)| {
        let known = state.pops.get(&pop_request.group, &pop_request.topic, number);
        let stored = || {
            state
                .consumer_offsets
                .get(&pop_request.group, &pop_request.topic, number)
        };
        // An orderly pulling consumer keeps its lock until it has finished its last message.
        let lock = state.locks.get(&pop_request.group, &pop_request.topic, number);
        let can_deliver = match known {
            _ if pop_request.start_only => stored().is_none(),
            _ if lock.is_some_and(|lock| !lock.is_expired(now)) => false,
            Some(known) => has_deliverable(known, end, pop_request.attempt.as_deref(), now),
            None => stored().is_none_or(|stored| stored < end),
        };
        can_deliver.then_some(number)
    })
}

/// Returns whether a pop may get a message. Unlike [`candidates`], ignores empty queues, in which the first pop of a
/// new consumer group only stores an offset.
pub(super) fn has_message(state: &State, pop_request: &PopRequest, now: i64) -> bool {
    candidates(state, pop_request, now).any(|number| {
        let known = state.pops.get(&pop_request.group, &pop_request.topic, number);
        let queue = state.topics.queue(&pop_request.topic, number);
        // After a move the messages may all be in earlier segments.
        let has_earlier = |start: i64| {
            state
                .consumer_offsets
                .get(&pop_request.group, &pop_request.topic, number)
                .unwrap_or(0)
                < start
        };
        known.is_some()
            || queue.is_some_and(|(_, queue)| queue.min_offset < queue.max_offset || has_earlier(queue.start))
    })
}

/// Returns the requested queues that are open here, with their end offsets.
fn requested_queues<'a>(state: &'a State, pop_request: &'a PopRequest) -> impl Iterator<Item = (u32, i64)> + 'a {
    let topic = state.topics.get(&pop_request.topic);
    let queues = topic.into_iter().flat_map(|topic| topic.queues());
    queues
        .filter(|(number, _)| pop_request.queue.is_none_or(|requested| requested == *number))
        .filter(|(number, _)| pop_request.skipped_queues.binary_search(number).is_err())
        .map(|(number, queue)| (number, queue.max_offset))
}

fn has_deliverable(known: &PopQueue, end: i64, attempt: Option<&str>, now: i64) -> bool {
    match attempt {
        Some(attempt) => !known.is_blocked(attempt, now) && (!known.is_empty() || known.cursor() < end),
        None => {
            let has_capacity = known.len() < POP_IN_FLIGHT_PER_QUEUE_MAX;
            known.visible(now).next().is_some() || (has_capacity && known.cursor() < end)
        }
    }
}

/// Returns when the next in-flight message of the requested queues becomes visible again.
pub(super) fn next_visible(state: &State, pop_request: &PopRequest) -> Option<i64> {
    let visible_times = requested_queues(state, pop_request).filter_map(|(number, _)| {
        let known = state.pops.get(&pop_request.group, &pop_request.topic, number)?;
        let visible_at = match pop_request.attempt {
            Some(_) => known.last_visible()?,
            None => known.next_visible()?,
        };
        let lock = state.locks.get(&pop_request.group, &pop_request.topic, number);
        Some(lock.map_or(visible_at, |lock| {
            visible_at.max(lock.renewed_ms.saturating_add(LOCK_LEASE_MS))
        }))
    });
    visible_times.min()
}

/// The messages selected from one queue.
pub(super) struct PopSelection<'a> {
    /// The command that puts them in flight.
    pub(super) pop: Pop,
    /// The messages, in the order of `delivered`.
    pub(super) body: BytesMut,
    /// The queue, offset and attempt count of each message.
    pub(super) delivered: Vec<PoppedOffset>,
    /// In-flight messages that have exceeded the retry limit.
    pub(super) dead: Vec<DeadMessage>,
    /// The number of messages that remain.
    pub(super) rest: i64,
    /// Whether `pop` changes the state and must be proposed. Dead letters are claimed separately.
    pub(super) needs_proposal: bool,
    /// There are new messages, but the in-flight limit of the consumer group, or of all groups, is reached.
    pub(super) is_full: bool,
    /// The next pop may select the messages that remain as soon as this one is proposed.
    pub(super) may_pipeline: bool,
    /// Excludes other pops from the queue.
    pub(super) turn: Option<PopTurn<'a>>,
}

impl PopSelection<'_> {
    /// Returns whether there is a pop or a claim of dead letters to propose.
    pub(super) fn has_commands(&self) -> bool {
        self.needs_proposal || !self.dead.is_empty()
    }

    /// Adds acknowledged messages that are delivered again behind an unacknowledged message. Their copies begin at
    /// `start`.
    fn add_acknowledged(
        &mut self,
        queue: u32,
        offsets: &[i64],
        attempts: u32,
        mut start: usize,
    ) -> Result<(), Failure> {
        for _ in offsets {
            let copy = &mut self.body[start..];
            let times = i32::try_from(attempts).unwrap_or(i32::MAX);
            patch::set_reconsume_times(copy, times).map_err(|error| Failure::corrupt(&error))?;
            start += copy.first_chunk().map_or(0, |size| u32::from_be_bytes(*size) as usize);
        }
        self.add_fresh(queue, offsets, attempts);
        Ok(())
    }

    /// Adds messages that are not in flight.
    fn add_fresh(&mut self, queue: u32, offsets: &[i64], attempts: u32) {
        self.pop.fresh.extend_from_slice(offsets);
        self.delivered.extend(offsets.iter().map(|offset| PoppedOffset {
            queue,
            offset: *offset,
            attempts,
        }));
    }

    /// Returns the command that hides messages while they are dead-lettered, or `None` if there are none. It follows
    /// [`PopSelection::pop`].
    pub(super) fn claim(&self) -> Option<Pop> {
        let again: Vec<i64> = self.dead.iter().map(|dead| dead.offset).collect();
        (!again.is_empty()).then(|| Pop {
            basis: PopBasis::Cursor(self.pop.after),
            again,
            fresh: Vec::new(),
            gone: Vec::new(),
            visible_at: self.pop.pop_time.saturating_add(DEAD_LETTER_CLAIM_MS),
            // An empty attempt id blocks all ordered pops meanwhile.
            attempt: self.pop.attempt.as_ref().map(|_| String::new()),
            ..self.pop.clone()
        })
    }
}

/// A message that has exceeded the retry limit.
pub(super) struct DeadMessage {
    pub(super) offset: i64,
    pub(super) message: Bytes,
    /// Counts against the limit on dead letters in flight.
    pub(super) _permit: OwnedSemaphorePermit,
}

/// A snapshot of a queue's state for one pop.
struct QueueSnapshot {
    generation: u32,
    /// First queue offset of the open segment, and the first readable offset.
    start: i64,
    min: i64,
    end: i64,
    gaps: Gaps,
    is_compacted: bool,
    basis: PopBasis,
    /// How many more messages may be in flight in the queue, and for the consumer group across all queues.
    capacity: usize,
    group_capacity: usize,
    /// The invisible time of all in-flight messages has expired.
    all_expired: bool,
    /// The last pop was the same ordered attempt.
    is_same_attempt: bool,
    redeliverable: Vec<(i64, InFlight)>,
}

impl QueueSnapshot {
    fn new(state: &State, pop_request: &PopRequest, number: u32, now: i64) -> Option<Self> {
        let (_, queue) = state.topics.queue(&pop_request.topic, number)?;
        let known = state.pops.get(&pop_request.group, &pop_request.topic, number);
        let stored = state
            .consumer_offsets
            .get(&pop_request.group, &pop_request.topic, number);
        let basis = match (known, stored) {
            (Some(known), _) => PopBasis::Cursor(known.cursor()),
            (None, Some(offset)) => PopBasis::Stored(offset),
            (None, None) => PopBasis::Nothing,
        };
        let with_record = |offset: i64| Some((offset, *known?.get(offset)?));
        let redeliverable = match (known, pop_request.attempt.as_deref()) {
            (None, _) => Vec::new(),
            (Some(known), Some(attempt)) if known.is_blocked(attempt, now) => return None,
            // An ordered pop redelivers the batch from its start.
            (Some(known), Some(_)) => known
                .messages()
                .take(REDELIVERY_SCAN_MAX)
                .map(|(offset, message)| (offset, *message))
                .collect(),
            // A random window, so that retries of a topic that nobody consumes do not hide the others.
            (Some(known), None) if pop_request.retries_of.is_some() => {
                let mut due: Vec<i64> = known.visible(now).collect();
                if due.len() > REDELIVERY_SCAN_MAX {
                    let start = rand::random_range(0..due.len());
                    due.rotate_left(start);
                }
                due.into_iter()
                    .take(REDELIVERY_SCAN_MAX)
                    .filter_map(with_record)
                    .collect()
            }
            (Some(known), None) => known
                .visible(now)
                .take(REDELIVERY_SCAN_MAX)
                .filter_map(with_record)
                .collect(),
        };
        let mut view = Self {
            generation: queue.generation,
            start: queue.start,
            min: queue.first_offset(),
            end: queue.max_offset,
            gaps: queue.gaps.clone(),
            is_compacted: state.topics.get(&pop_request.topic)?.config.is_compacted(),
            basis,
            capacity: POP_IN_FLIGHT_PER_QUEUE_MAX.saturating_sub(known.map_or(0, PopQueue::len)),
            group_capacity: state.pops.room(&pop_request.group),
            is_same_attempt: known
                .zip(pop_request.attempt.as_deref())
                .is_some_and(|(known, attempt)| known.is_attempt(attempt)),
            all_expired: known.and_then(PopQueue::last_visible).is_none_or(|last| last <= now),
            redeliverable,
        };
        view.redeliverable.sort_unstable_by_key(|(offset, _)| *offset);
        Some(view)
    }

    /// Returns the offset at which a response that starts at `first` must end. It never spans a gap, because a client
    /// that acknowledges in batches allocates one bit per offset from the first message on.
    fn response_end(&self, first: i64) -> i64 {
        let run = self.gaps.runs(first..self.end).next();
        run.map(|run| run.end)
            .filter(|end| self.gaps.at_or_after(*end) < self.end)
            .unwrap_or(self.end)
    }

    /// Like [`Self::response_end`], for a response whose first message is at `first`.
    fn end_after_message(&self, first: i64) -> i64 {
        match self.is_compacted {
            true => self.response_end(first).min(first.saturating_add(SPAN_MAX)),
            false => self.response_end(first),
        }
    }
}

/// How much more a pop response may hold.
pub(super) struct SelectionLimits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

/// Selects up to `max` messages of a queue. Returns `None` if there is nothing to do.
pub(super) async fn choose<'a>(
    broker: &Arc<Broker>,
    replica: &Replica,
    pop_request: &PopRequest,
    queue: u32,
    turn: Option<PopTurn<'a>>,
    now: i64,
    SelectionLimits {
        messages: max,
        bytes: bytes_max,
    }: SelectionLimits,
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
    let mut selection = PopSelection {
        pop: Pop {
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
        },
        body: BytesMut::new(),
        delivered: Vec::new(),
        dead: Vec::new(),
        rest: 0,
        needs_proposal: false,
        is_full: false,
        may_pipeline: false,
        turn,
    };
    if pop_request.start_only {
        selection.needs_proposal = true;
        return Ok((view.basis == PopBasis::Nothing).then_some(selection));
    }
    let mut reader = QueueReader::new(broker, replica, pop_request, queue, bytes_max);
    let retries_max = retries_max(&broker.directory, &pop_request.group);
    // An ordered pop resumes at the first unacknowledged message, and also redelivers acknowledged messages behind it.
    let first = view.redeliverable.first();
    let mut reached = first.map_or(cursor, |(offset, _)| *offset);
    let from_first = selection.pop.from_first;
    let prior_attempts = |attempts: u32| match from_first && view.is_same_attempt {
        true => attempts.saturating_sub(1),
        false => attempts,
    };
    let acknowledged_attempts = first.map_or(0, |(_, message)| prior_attempts(message.attempts));
    let (mut unreadable, mut skips_remote) = (None, false);
    for (offset, message) in &view.redeliverable {
        let first = selection.delivered.first().map_or(*offset, |first| first.offset);
        if selection.delivered.len() >= max || *offset >= view.end_after_message(first) {
            break;
        }
        if from_first && reached < *offset && selection.dead.is_empty() {
            let wanted = (max - selection.delivered.len())
                .min(view.capacity)
                .min(view.group_capacity);
            let start = selection.body.len();
            let between = reader.read_fresh(reached..*offset, wanted, &mut selection.body).await?;
            selection.add_acknowledged(queue, &between.offsets, acknowledged_attempts, start)?;
            reached = between.next;
            if reached < *offset {
                break;
            }
        }
        // A repeated attempt gets the same messages, until the invisible time of all of them has expired.
        let mut attempts = prior_attempts(message.attempts);
        let mut is_dead = attempts > retries_max && (pop_request.attempt.is_none() || view.all_expired);
        if pop_request.attempt.is_some() && !stays_in_order(is_dead, &selection) {
            break;
        }
        if is_dead && selection.dead.len() >= DEAD_MAX {
            continue;
        }
        let is_remote = || !reader.is_local(*offset) || offset::is_tiered(replica, &pop_request.topic, queue, *offset);
        let is_remote = pop_request.attempt.is_none() && is_remote();
        if is_remote && skips_remote {
            continue;
        }
        let start = selection.body.len();
        // A tiered message that is slow or cannot be read stays in flight, and does not hold back local ones.
        let copied = match reader.read_one(*offset, &mut selection.body).await {
            Err(failure) if pop_request.attempt.is_none() => {
                selection.body.truncate(start);
                (unreadable, skips_remote) = (Some(failure), true);
                continue;
            }
            Ok(CopyOutcome::BufferFull) if is_remote => {
                skips_remote = true;
                continue;
            }
            copied => copied?,
        };
        if let (CopyOutcome::Appended, Some(topic)) = (&copied, &pop_request.retries_of) {
            let Some(deliveries) = deliveries_of_retry(&selection.body[start..], topic, attempts)? else {
                selection.body.truncate(start);
                continue;
            };
            // Always deliver once: the pulling client may have allowed more retries than the consumer group does.
            is_dead = attempts > 1 && deliveries > retries_max;
            attempts = deliveries;
        }
        match copied {
            CopyOutcome::BufferFull => break,
            CopyOutcome::Removed => selection.pop.gone.push(*offset),
            CopyOutcome::Appended if is_dead => {
                // Without capacity for another dead letter, the message stays in flight.
                if let Some(permit) = broker
                    .clients
                    .pop_turns
                    .try_reserve_dead_letter(selection.body.len() - start)
                {
                    selection.dead.push(DeadMessage {
                        offset: *offset,
                        message: Bytes::copy_from_slice(&selection.body[start..]),
                        _permit: permit,
                    });
                } else if pop_request.attempt.is_some() {
                    selection.body.truncate(start);
                    break;
                }
                selection.body.truncate(start);
            }
            // Skip the filter: the message passed its first consumer's filter, and there may be no other consumer for
            // it.
            CopyOutcome::Appended => {
                let copy = &mut selection.body[start..];
                let times = i32::try_from(attempts).unwrap_or(i32::MAX);
                patch::set_reconsume_times(copy, times).map_err(|error| Failure::corrupt(&error))?;
                selection.pop.again.push(*offset);
                selection.delivered.push(PoppedOffset {
                    queue,
                    offset: *offset,
                    attempts,
                });
            }
        }
        reached = *offset + 1;
    }
    let wanted = (max - selection.delivered.len()).min(view.capacity);
    let last_again = view.redeliverable.last().map(|(offset, _)| *offset);
    // An ordered pop must not skip any message.
    let in_order_again = match from_first {
        true => {
            let is_cut =
                last_again.is_some_and(|last| reached <= last) || view.redeliverable.len() == REDELIVERY_SCAN_MAX;
            is_cut || !selection.dead.is_empty()
        }
        false => pop_request.attempt.is_some() && last_again.is_some(),
    };
    let start = if from_first { reached } else { cursor };
    selection.is_full = wanted > 0 && !in_order_again && view.group_capacity == 0 && cursor < view.end;
    let wanted = wanted.min(view.group_capacity);
    if pop_request.retries_of.is_some() {
        if selection.delivered.is_empty() {
            stage_retries(&mut selection, &mut reader, &view).await?;
        }
    } else if wanted > 0 && !in_order_again {
        let length = selection.body.len();
        let end = match selection.delivered.first() {
            Some(first) => view.end_after_message(first.offset),
            None => view.response_end(start),
        };
        let fresh = match reader.read_fresh(start..end, wanted, &mut selection.body).await {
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
        selection.add_acknowledged(queue, acknowledged, acknowledged_attempts, length)?;
        selection.add_fresh(queue, new, 0);
    }
    selection.rest += view.gaps.count(selection.pop.after..view.end);
    let moves = view.basis != PopBasis::Cursor(selection.pop.after);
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

/// A retry topic mixes the retries of all topics under one cursor. So its new messages are first put in flight,
/// undelivered and immediately visible. The next attempt of each topic's pop then picks its own among them.
async fn stage_retries(
    selection: &mut PopSelection<'_>,
    reader: &mut QueueReader<'_>,
    view: &QueueSnapshot,
) -> Result<(), Failure> {
    let max = POP_MESSAGES_MAX.min(view.capacity).min(view.group_capacity);
    if max > 0 {
        let fresh = reader
            .read_fresh(selection.pop.after..view.end, max, &mut BytesMut::new())
            .await?;
        selection.rest += fresh.offsets.len() as i64;
        selection.pop.after = fresh.next;
        selection.pop.fresh = fresh.offsets;
        selection.pop.visible_at = selection.pop.pop_time;
    }
    Ok(())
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

/// Returns whether an ordered pop may continue with a message. Exhausted messages are dead-lettered before any later
/// message is delivered.
fn stays_in_order(is_dead: bool, selection: &PopSelection<'_>) -> bool {
    match is_dead {
        true => selection.delivered.is_empty(),
        false => selection.dead.is_empty(),
    }
}

/// Returns the start offset of a new consumer group. If nothing has been removed or tiered yet, that is the first
/// message, regardless of the client's setting, so that messages sent between the queue's creation and the first pop
/// are not lost. Otherwise it is the first message since the group subscribed or, if that time is unknown, the end.
///
/// The replica determines whether the open segment is the first, because this node's metadata may lack earlier
/// segments.
async fn start_offset(
    broker: &Arc<Broker>,
    replica: &Replica,
    pop_request: &PopRequest,
    queue: u32,
    view: &QueueSnapshot,
) -> Result<i64, Failure> {
    let (first, is_tiered) = match view.start {
        0 => (view.min, offset::is_tiered(replica, &pop_request.topic, queue, 0)),
        _ => {
            let request = offset::offset_request(codes::GET_MIN_OFFSET, &pop_request.topic, queue);
            let response = (broker.as_client.request)(broker, request).await?;
            (offset_of(&response)?, response.fields.contains(offset::TIERED_FIELD))
        }
    };
    let is_young = offset::is_young(replica, &pop_request.topic, queue, first, is_tiered);
    match pop_request.subscribed_ms {
        _ if pop_request.from_first => Ok(first),
        Some(_) if is_young => Ok(first),
        Some(subscribed_ms) => {
            let search = offset::offset_request(codes::SEARCH_OFFSET_BY_TIMESTAMP, &pop_request.topic, queue);
            let found = (broker.as_client.request)(broker, search.with_field("timestamp", subscribed_ms)).await?;
            Ok(offset_of(&found)?.min(view.end))
        }
        None if is_young => {
            if view.end > 0 {
                start_other_queues(broker, pop_request);
            }
            Ok(first)
        }
        None => Ok(view.end),
    }
}

/// A first pop that finds messages does not reach the remaining queues, which must start now as well.
fn start_other_queues(broker: &Arc<Broker>, pop_request: &PopRequest) {
    let request = start_request(&pop_request.group, &pop_request.topic, broker.clock.now_ms());
    let broker = Arc::clone(broker);
    tokio::spawn(async move { (broker.as_client.request)(&broker, request).await });
}

fn offset_of(response: &RemotingCommand) -> Result<i64, Failure> {
    let offset = response.fields.i64("offset");
    offset.ok_or_else(|| Failure::Unknown("the response has no offset".to_owned()))
}

/// Returns the consumer group's retry limit.
fn retries_max(directory: &Directory, group: &str) -> u32 {
    let config = directory.subscription_group(light::split(group).0);
    let set = config.map_or(RETRIES_MAX, |config| config.retry_times_max);
    u32::try_from(set).unwrap_or(RETRIES_MAX as u32)
}
