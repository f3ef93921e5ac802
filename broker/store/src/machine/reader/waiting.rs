//! Queries waiting messages for delivery, transaction checks and listings.

use std::sync::Arc;

use flotilla_state::State;
use flotilla_state::records::QueueId;
use flotilla_state::set_back::is_ahead;
use flotilla_state::waiting::paged::PagedKey;
use flotilla_state::waiting::{WaitKind, WaitingId, WaitingRecord};

use super::StateReader;
use crate::machine::paged_fronts::PagedFronts;

/// A waiting message with the name of its destination topic.
#[derive(Clone, Debug)]
pub struct WaitingMessage {
    /// The id of the waiting message.
    pub id: WaitingId,
    /// Its record in the state.
    pub message: WaitingRecord,
    /// The destination topic.
    pub topic: Arc<str>,
}

/// A message to be delivered to a queue that is open here.
#[derive(Clone, Debug)]
pub struct DueMessage {
    pub waiting: WaitingMessage,
    /// Generation of the queue's open segment.
    pub generation: u32,
}

/// Due messages for queues that are open here, and the next due time.
#[derive(Clone, Debug)]
pub struct LocalDueMessages {
    /// Messages to deliver now, ordered by due time within each queue. Every queue gets an equal share.
    pub now: Vec<DueMessage>,
    /// The next due time, in milliseconds since the Unix epoch.
    pub next_ms: Option<i64>,
}

/// Due messages for a queue that is open in another Raft group.
#[derive(Clone, Debug)]
pub struct RemoteDueMessages {
    /// The queue's id in this Raft group.
    pub queue: QueueId,
    pub topic: Arc<str>,
    /// The topic's id at the controller.
    pub uid: u64,
    /// `Ok`: the outbox's first sequence number and its messages. `Err`: the outbox is empty, and these messages can be
    /// dispatched to it.
    pub outbox: Result<(u64, Vec<WaitingMessage>), Vec<WaitingId>>,
    /// The outbox's messages if they are paged out. It then has no others.
    pub paged: Vec<PagedKey>,
}

/// Maximum number of messages that are scanned at a time, because a scan blocks apply.
pub const SCAN_MAX: usize = 100_000;

impl StateReader {
    /// Returns a waiting message.
    pub fn waiting(&self, id: WaitingId) -> Option<WaitingMessage> {
        self.with(|state| waiting(state, id))
    }

    /// Returns the number of waiting messages, and how many of them are undecided half messages.
    pub fn waiting_count(&self) -> (usize, usize) {
        self.with(|state| (state.waiting.len(), state.waiting.undecided()))
    }

    /// Like [`Self::waiting_count`], without the messages that are paged out.
    pub fn waiting_in_memory(&self) -> (usize, usize) {
        self.with(|state| (state.waiting.in_memory(), state.waiting.undecided()))
    }

    /// Returns up to `max` waiting messages of a topic that are in memory, oldest first. Lets apply continue after every
    /// `SCAN_MAX` messages.
    pub fn waiting_for(&self, topic: &str, max: usize, wanted: impl Fn(WaitKind) -> bool) -> Vec<WaitingMessage> {
        let Some(topic) = self.with(|state| state.topics.id(topic)) else {
            return Vec::new();
        };
        let is_wanted = |message: &WaitingRecord| message.queue.topic() == topic && wanted(message.what);
        let (mut all, mut from) = (Vec::new(), WaitingId(0));
        loop {
            let (found, next) = self.waiting_where(from, max - all.len(), is_wanted);
            all.extend(found);
            if next == WaitingId(0) || all.len() == max {
                return all;
            }
            from = next;
        }
    }

    /// Returns up to `max` due messages for queues that are open here.
    pub fn due_here(&self, now_ms: i64, max: usize) -> LocalDueMessages {
        self.with_fronts(|state, fronts| {
            let mut queues: Vec<_> = open_queues(state, now_ms)
                .filter(|(queue, _)| deliverable(state, fronts, *queue, now_ms).next().is_some())
                .take(max)
                .map(|(queue, generation)| (generation, deliverable(state, fronts, queue, now_ms)))
                .collect();
            let mut now = Vec::new();
            while !queues.is_empty() && now.len() < max {
                queues.retain_mut(|(generation, due)| {
                    let next = due.next();
                    now.extend(next.and_then(|(_, id)| {
                        let (waiting, generation) = (waiting(state, id)?, *generation);
                        Some(DueMessage { waiting, generation })
                    }));
                    next.is_some()
                });
            }
            now.truncate(max);
            LocalDueMessages {
                now,
                next_ms: state.waiting.next_due(now_ms),
            }
        })
    }

    /// Returns the generation of a queue whose due messages can be appended here now.
    pub fn delivery_generation(&self, queue: QueueId) -> Option<u32> {
        self.with(|state| local_generation(state, queue).filter(|_| !state.waiting.has_outbox(queue)))
    }

    /// Returns the first `max` messages for queues open here that are due after `after` and by `until_ms`, ordered by
    /// due time.
    pub fn due_between(&self, after: (i64, WaitingId), until_ms: i64, max: usize) -> Vec<WaitingMessage> {
        self.with(|state| {
            let queues = open_queues(state, until_ms).map(|(queue, _)| queue);
            let due = state.waiting.due_between(queues, after, until_ms).take(max);
            due.filter_map(|(_, id)| waiting(state, id)).collect()
        })
    }

    /// Returns the first `max` messages of a topic that are due after `after` and by `until_ms`, ordered by due time,
    /// wherever their queues are open.
    pub fn delayed_between(
        &self,
        topic: &str,
        after: (i64, WaitingId),
        until_ms: i64,
        max: usize,
    ) -> Vec<WaitingMessage> {
        self.with(|state| {
            let Some(topic) = state.topics.get(topic) else {
                return Vec::new();
            };
            let queues = (0..topic.config.queues).map(|queue| QueueId::new(topic.id, queue));
            let due = state.waiting.due_between(queues, after, until_ms).take(max);
            due.filter_map(|(_, id)| waiting(state, id)).collect()
        })
    }

    /// Returns the earliest due time among the queues with nothing due by `until_ms`.
    pub fn next_due(&self, until_ms: i64) -> Option<i64> {
        self.with(|state| state.waiting.next_due(until_ms))
    }

    /// Returns due messages for queues that are open in other Raft groups, and the next due time. Covers at most `max`
    /// outboxes and as many queues without one. `turn` selects the first outbox, so that undeliverable outboxes do not
    /// starve the others.
    pub fn due_elsewhere(
        &self,
        now_ms: i64,
        (max, max_of_queue): (usize, usize),
        turn: usize,
    ) -> (Vec<RemoteDueMessages>, Option<i64>) {
        self.with_fronts(|state, fronts| {
            let topic = |queue: QueueId| state.topics.by_id(queue.topic());
            let outboxes: Vec<_> = state.waiting.outboxes().collect();
            let (before, after) = outboxes.split_at(turn % outboxes.len().max(1));
            let in_turn = after.iter().chain(before).take(max);
            let in_turn = in_turn.filter_map(|(queue, outbox)| {
                let messages = outbox.ids.iter().map(|id| waiting(state, *id));
                Some(RemoteDueMessages {
                    queue: *queue,
                    topic: topic(*queue)?.name.clone(),
                    uid: topic(*queue)?.uid,
                    outbox: Ok((outbox.first, messages.collect::<Option<_>>()?)),
                    paged: outbox.paged.clone(),
                })
            });
            let mut all: Vec<RemoteDueMessages> = in_turn.collect();
            let mut next_ms = None;
            let most = all.len() + max;
            for (first_ms, queue) in state.waiting.due_queues(i64::MAX) {
                if first_ms > now_ms || all.len() >= most {
                    next_ms = Some(first_ms);
                    break;
                }
                if local_generation(state, queue).is_some() || state.waiting.has_outbox(queue) {
                    continue;
                }
                let ids = deliverable(state, fronts, queue, now_ms).take(max_of_queue);
                let ids: Vec<WaitingId> = ids.map(|(_, id)| id).collect();
                all.extend(topic(queue).filter(|_| !ids.is_empty()).map(|topic| RemoteDueMessages {
                    queue,
                    topic: topic.name.clone(),
                    uid: topic.uid,
                    outbox: Err(ids),
                    paged: Vec::new(),
                }));
            }
            (all, next_ms)
        })
    }

    /// Returns up to `max` half messages whose transaction check is due, and the time of the next check.
    pub fn checks_due(&self, now_ms: i64, max: usize) -> (Vec<WaitingMessage>, Option<i64>) {
        self.with(|state| {
            let mut checks = state.waiting.checks().peekable();
            let mut due = Vec::new();
            while due.len() < max
                && let Some((_, id)) = checks.next_if(|(check_ms, _)| *check_ms <= now_ms)
            {
                due.extend(waiting(state, id));
            }
            (due, checks.peek().map(|(check_ms, _)| *check_ms))
        })
    }

    /// Returns up to `max` messages whose start time is too far ahead of `now_ms`, and the id at which to resume. Scans
    /// at most `SCAN_MAX` messages starting at `from`.
    pub fn waiting_ahead(&self, from: WaitingId, now_ms: i64, max: usize) -> (Vec<WaitingMessage>, WaitingId) {
        self.waiting_where(from, max, |message| {
            is_ahead(message.since_ms, now_ms) && !message.in_outbox
        })
    }

    /// Returns up to `max` wanted messages, and the id at which to resume, which is 0 at the end. Scans at most
    /// `SCAN_MAX` messages starting at `from`.
    pub fn waiting_where(
        &self,
        from: WaitingId,
        max: usize,
        is_wanted: impl Fn(&WaitingRecord) -> bool,
    ) -> (Vec<WaitingMessage>, WaitingId) {
        self.with(|state| {
            let (mut found, mut next) = (Vec::new(), WaitingId(0));
            for (scanned, (id, message)) in state.waiting.from(from).enumerate() {
                if scanned == SCAN_MAX || found.len() == max {
                    next = id;
                    break;
                }
                if is_wanted(message) {
                    found.extend(with_topic(state, id, *message));
                }
            }
            (found, next)
        })
    }

    fn with_fronts<T>(&self, read: impl FnOnce(&State, &PagedFronts) -> T) -> T {
        let memory = self.shared.memory.read();
        read(&memory.state, &memory.paged_fronts)
    }

    /// See [`flotilla_state::waiting::WaitingTable::oldest_position_since`].
    pub fn waiting_position_since(&self, since_ms: i64) -> Option<WaitingId> {
        self.with(|state| state.waiting.oldest_position_since(since_ms))
    }

    /// See [`flotilla_state::waiting::WaitingTable::count_up_to`].
    pub fn waiting_count_up_to(&self, log_index: u64, ended_ms: i64) -> usize {
        self.with(|state| state.waiting.count_up_to(log_index, ended_ms))
    }

    /// See [`flotilla_state::waiting::WaitingTable::stored_up_to`].
    pub fn waiting_up_to(&self, log_index: u64, max: usize) -> Vec<WaitingMessage> {
        self.with(|state| {
            let ids = state.waiting.stored_up_to(log_index, max).into_iter();
            ids.filter_map(|id| waiting(state, id)).collect()
        })
    }
}

/// Returns the messages of a queue that are due by `now_ms`, up to the first that a paged message may precede.
fn deliverable<'a>(
    state: &'a State,
    fronts: &PagedFronts,
    queue: QueueId,
    now_ms: i64,
) -> impl Iterator<Item = (i64, WaitingId)> + use<'a> {
    let until = fronts.due_from(queue).min((now_ms, WaitingId::MAX));
    state.waiting.due_of(queue).take_while(move |due| *due <= until)
}

/// Returns the queues open here with messages due by `until_ms`, earliest first, with their generations.
fn open_queues(state: &State, until_ms: i64) -> impl Iterator<Item = (QueueId, u32)> {
    let queues = state.waiting.due_queues(until_ms).map(|(_, queue)| queue);
    let here = queues.filter(|queue| !state.waiting.has_outbox(*queue));
    here.filter_map(|queue| Some((queue, local_generation(state, queue)?)))
}

/// Returns the generation of a queue to which due messages are appended here. Those of a mirrored queue take the outbox
/// instead, which leads to the link's source.
pub(super) fn local_generation(state: &State, queue: QueueId) -> Option<u32> {
    let topic = state.topics.by_id(queue.topic())?;
    let segment = topic.queue(queue.queue())?;
    (!state.is_mirrored(topic, queue.queue())).then_some(segment.generation)
}

fn waiting(state: &State, id: WaitingId) -> Option<WaitingMessage> {
    with_topic(state, id, *state.waiting.get(id)?)
}

fn with_topic(state: &State, id: WaitingId, message: WaitingRecord) -> Option<WaitingMessage> {
    let topic = state.topics.by_id(message.queue.topic())?.name.clone();
    Some(WaitingMessage { id, message, topic })
}
