//! Copies what one pop needs of a queue's state, so that it can read messages without holding the state's lock.

use flotilla_state::limits::{POP_GONE_PER_COMMAND_MAX, POP_IN_FLIGHT_PER_QUEUE_MAX};
use flotilla_state::{Gaps, InFlight, PopBasis, PopQueue, State};

use super::read::SPAN_MAX;
use crate::requests::pop::PopRequest;

/// Maximum redelivery candidates examined per queue and pop; some may be removed or over the retry limit.
pub(super) const REDELIVERY_SCAN_MAX: usize = 128;
const _: () = assert!(REDELIVERY_SCAN_MAX <= POP_GONE_PER_COMMAND_MAX);

/// A snapshot of a queue's state for one pop.
pub(super) struct QueueSnapshot {
    pub(super) generation: u32,
    /// First queue offset of the open segment, and the first readable offset.
    pub(super) start: i64,
    pub(super) min: i64,
    pub(super) end: i64,
    pub(super) gaps: Gaps,
    pub(super) is_compacted: bool,
    pub(super) basis: PopBasis,
    /// A reset of the consumer offset is pending.
    pub(super) is_reset: bool,
    /// How many more messages may be in flight in the queue, and for the consumer group across all queues.
    pub(super) capacity: usize,
    pub(super) group_capacity: usize,
    /// The invisible time of all in-flight messages has expired.
    pub(super) all_expired: bool,
    /// The last pop was the same ordered attempt.
    pub(super) is_same_attempt: bool,
    pub(super) redeliverable: Vec<(i64, InFlight)>,
}

impl QueueSnapshot {
    pub(super) fn new(state: &State, pop_request: &PopRequest, number: u32, now: i64) -> Option<Self> {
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
            is_reset: state
                .resets
                .get(&pop_request.group, &pop_request.topic, number)
                .is_some(),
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
    pub(super) fn response_end(&self, first: i64) -> i64 {
        let run = self.gaps.runs(first..self.end).next();
        run.map(|run| run.end)
            .filter(|end| self.gaps.at_or_after(*end) < self.end)
            .unwrap_or(self.end)
    }

    /// Like [`Self::response_end`], for a response whose first message is at `first`.
    pub(super) fn end_after_message(&self, first: i64) -> i64 {
        match self.is_compacted {
            true => self.response_end(first).min(first.saturating_add(SPAN_MAX)),
            false => self.response_end(first),
        }
    }
}
