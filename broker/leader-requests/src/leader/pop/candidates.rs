//! Finds the queues in which a pop may get messages, from the state in memory.

use flotilla_state::limits::{LOCK_LEASE_MS, POP_IN_FLIGHT_PER_QUEUE_MAX};
use flotilla_state::{PopQueue, State};

use crate::requests::pop::PopRequest;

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
            // An empty pop completes the reset, which would otherwise show as pending until the next message.
            _ if is_reset(state, pop_request, number, end) => true,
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

/// Returns whether a reset to the end of the queue is pending.
fn is_reset(state: &State, pop_request: &PopRequest, number: u32, end: i64) -> bool {
    let reset = state.resets.get(&pop_request.group, &pop_request.topic, number);
    reset.is_some_and(|reset| reset.offset == end)
}

/// Returns the requested queues that are open here, with their end offsets.
pub(super) fn requested_queues<'a>(
    state: &'a State,
    pop_request: &'a PopRequest,
) -> impl Iterator<Item = (u32, i64)> + 'a {
    let topic = state.topics.get(&pop_request.topic);
    let queues = topic.into_iter().flat_map(|topic| topic.queues());
    queues
        .filter(|(number, _)| pop_request.queue.is_none_or(|requested| requested == *number))
        .filter(|(number, _)| pop_request.skipped_queues.binary_search(number).is_err())
        .map(|(number, queue)| (number, queue.max_offset))
}

fn has_deliverable(known: &PopQueue, end: i64, attempt: Option<&str>, now: i64) -> bool {
    let has_due_page = known.pages().next_visible().is_some_and(|at| at <= now);
    match attempt {
        Some(attempt) => !known.is_blocked(attempt, now) && (!known.is_empty() || has_due_page || known.cursor() < end),
        None => {
            let has_capacity = known.len() < POP_IN_FLIGHT_PER_QUEUE_MAX;
            known.visible(now).next().is_some() || has_due_page || (has_capacity && known.cursor() < end)
        }
    }
}

/// Returns when the next unacknowledged message of the requested queues becomes visible again.
pub(super) fn next_visible(state: &State, pop_request: &PopRequest) -> Option<i64> {
    let visible_times = requested_queues(state, pop_request).filter_map(|(number, _)| {
        let known = state.pops.get(&pop_request.group, &pop_request.topic, number)?;
        let visible_at = match pop_request.attempt {
            Some(_) => known.last_visible().or(known.pages().next_visible())?,
            None => known
                .next_visible()
                .into_iter()
                .chain(known.pages().next_visible())
                .min()?,
        };
        let lock = state.locks.get(&pop_request.group, &pop_request.topic, number);
        Some(lock.map_or(visible_at, |lock| {
            visible_at.max(lock.renewed_ms.saturating_add(LOCK_LEASE_MS))
        }))
    });
    visible_times.min()
}
