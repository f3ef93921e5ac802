//! Decides which unacknowledged messages move to disk and back (`broker/state/src/pop/paging.rs`).
//!
//! When a queue has `policy.pop_memory_messages` in flight, a pop pages out those that no consumer has touched for the
//! longest time. Most of them are waiting retries. A page comes back when its first message is due, or when a consumer
//! uses the receipt handle of one. Each batch is split into pages by due time, so the messages of a page draw closer in
//! time whenever they are paged out again.

use flotilla_api::names::RETRY_PREFIX;
use flotilla_cluster_view::Broker;
use flotilla_config::Policy;
use flotilla_connected_clients::pop_turns::PopTurn;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::{POP_IN_FLIGHT_MAX, POP_IN_FLIGHT_PER_QUEUE_MAX, POP_PAGE_MESSAGES_MAX};
use flotilla_state::pop::{PopPage, PopPaging, PopScope};
use flotilla_state::set_back::is_ahead;
use flotilla_state::{Command, PopQueue, State};

use super::candidates::requested_queues;
use crate::requests::pop::PopRequest;

const _: () = assert!(Policy::POP_MEMORY_MESSAGES_LIMIT < POP_IN_FLIGHT_PER_QUEUE_MAX);
/// With less room than this in the Raft group's limits, the fullest queue pages out.
const ROOM_LOW: usize = 16 * POP_PAGE_MESSAGES_MAX;
/// Pages that are written together.
const OUT_MAX: usize = 4;
/// Pages that come back together.
const IN_MAX: usize = 2;
/// Due pages stay on disk while this many messages in memory are due.
const DUE_ENOUGH: usize = 256;
/// A message that was delivered or returned this recently is probably about to be acknowledged or due.
const RECENT_MS: i64 = 1_000;
/// Queues in which one pop moves messages.
const QUEUES_MAX: usize = 4;
/// How often a request tries to bring back the page with its message.
pub(super) const ATTEMPTS_MAX: usize = 3;

/// Returns the failure after these attempts.
pub(super) fn no_room() -> Failure {
    Failure::overloaded("too many messages are in flight to read a waiting retry from disk; try again")
}

/// Returns the queues of a pop that have messages to move.
pub(super) fn needed(policy: &Policy, state: &State, pop_request: &PopRequest, now: i64) -> Vec<u32> {
    let is_low = state.pops.room(&pop_request.group) < ROOM_LOW;
    let needed = requested_queues(state, pop_request).filter(|(queue, _)| {
        let known = state.pops.get(&pop_request.group, &pop_request.topic, *queue);
        known.is_some_and(|known| {
            known.len() >= policy.pop_memory_messages || wants_pages(known, &pop_request.topic, now)
        })
    });
    let mut needed: Vec<u32> = needed.map(|(queue, _)| queue).take(QUEUES_MAX).collect();
    if is_low && needed.is_empty() {
        needed.extend(requested_queues(state, pop_request).next().map(|(queue, _)| queue));
    }
    needed
}

/// Moves the messages of these queues, except where another pop is doing so.
pub(super) async fn run(
    broker: &Broker,
    replica: &Replica,
    pop_request: &PopRequest,
    queues: Vec<u32>,
) -> Result<(), Failure> {
    if !broker.directory.allows(Feature::FailingConsumers) {
        return Ok(());
    }
    for queue in queues {
        let (turns, name) = (&broker.clients.pop_turns, lock_name(&pop_request.group));
        let Some(_turn) = turns.try_lock(&name, &pop_request.topic, queue) else {
            continue;
        };
        let scope = PopScope {
            group: pop_request.group.clone(),
            topic: pop_request.topic.clone(),
            queue,
        };
        let now = replica.clock.now_ms();
        let due = replica.state.with(|state| {
            let known = get(state, &scope).filter(|known| wants_pages(known, &scope.topic, now));
            known.map_or_else(Vec::new, |known| known.pages().due(now, has_room_to_correct(known)))
        });
        let pages = read(replica, &scope, due, IN_MAX, |_| true).await?;
        exchange(broker, replica, &scope, pages).await?;
    }
    Ok(())
}

/// Waits until no other request moves messages of the queue, which would page out what the caller brings back.
pub(super) async fn lock<'a>(broker: &'a Broker, scope: &PopScope) -> PopTurn<'a> {
    let turns = &broker.clients.pop_turns;
    turns.lock(&lock_name(&scope.group), &scope.topic, scope.queue).await
}

/// No consumer group has a space in its name, so pops continue under their own lock.
fn lock_name(group: &str) -> String {
    format!("{group} paging")
}

/// Brings back pages with the messages whose newest receipt handles have these offsets and this pop time. Returns false if
/// none of them is on disk. The caller holds the [`lock`].
pub(super) async fn fetch(
    broker: &Broker,
    replica: &Replica,
    scope: &PopScope,
    offsets: &[i64],
    pop_time: i64,
) -> Result<bool, Failure> {
    let mut covering: Vec<i64> = replica.state.with(|state| {
        let pages = get(state, scope).map(PopQueue::pages).into_iter();
        let covering = pages.flat_map(|pages| offsets.iter().flat_map(move |offset| pages.covering(*offset, pop_time)));
        covering.collect()
    });
    covering.sort_unstable();
    covering.dedup();
    let wanted = offsets.to_vec();
    let has_wanted = move |page: &PopPage| wanted.iter().any(|offset| page.contains(*offset));
    let pages = read(replica, scope, covering, IN_MAX.min(offsets.len()), has_wanted).await?;
    let is_found = !pages.is_empty();
    if is_found {
        exchange(broker, replica, scope, pages).await?;
    }
    Ok(is_found)
}

fn get<'a>(state: &'a State, scope: &PopScope) -> Option<&'a PopQueue> {
    state.pops.get(&scope.group, &scope.topic, scope.queue)
}

fn wants_pages(known: &PopQueue, topic: &str, now: i64) -> bool {
    // In a retry topic, the due messages in memory may be the retries of a topic that nobody consumes.
    let fits = known.len() + POP_PAGE_MESSAGES_MAX <= POP_IN_FLIGHT_PER_QUEUE_MAX;
    known.pages().has_due(now, has_room_to_correct(known))
        && ((topic.starts_with(RETRY_PREFIX) && fits) || known.visible(now).nth(DUE_ENOUGH).is_none())
}

/// Messages with the times of a wrong clock stay in memory once they are corrected, so they must not fill it.
fn has_room_to_correct(known: &PopQueue) -> bool {
    known.len() < POP_IN_FLIGHT_PER_QUEUE_MAX / 2
}

/// Reads the pages with these lowest offsets until it has `max` wanted ones. Skips those that have come back meanwhile.
async fn read(
    replica: &Replica,
    scope: &PopScope,
    firsts: Vec<i64>,
    max: usize,
    is_wanted: impl Fn(&PopPage) -> bool + Send + 'static,
) -> Result<Vec<PopPage>, Failure> {
    if firsts.is_empty() {
        return Ok(Vec::new());
    }
    let scope = scope.clone();
    let pages = replica.read_state(move |state| {
        let pages = firsts
            .iter()
            .filter_map(|first| state.pop_page(&scope, *first).transpose());
        let wanted = pages.filter(|page| page.as_ref().map_or(true, &is_wanted));
        wanted.take(max).collect()
    });
    pages.await.map_err(|error| Failure::storage(&error))
}

/// Makes room and brings pages back, in one entry. A rejection means that the state has changed or a limit is reached,
/// which the caller finds out when it looks at the state again.
async fn exchange(broker: &Broker, replica: &Replica, scope: &PopScope, pages: Vec<PopPage>) -> Result<(), Failure> {
    let (incoming, now) = (
        pages.iter().map(|page| page.messages().len()).sum(),
        replica.clock.now_ms(),
    );
    let mut commands = replica
        .state
        .with(|state| make_room(&broker.settings.policy, state, scope, incoming, now));
    commands.extend(
        pages
            .into_iter()
            .map(|page| Command::PopPaging(scope.clone(), PopPaging::In(page))),
    );
    if !commands.is_empty() {
        propose::replies(replica, &commands).await?;
    }
    Ok(())
}

/// Returns the commands that leave room for `incoming` more messages in a queue, and for further pops.
fn make_room(policy: &Policy, state: &State, scope: &PopScope, incoming: usize, now: i64) -> Vec<Command> {
    let (high, held) = (
        policy.pop_memory_messages,
        get(state, scope).map_or(0, PopQueue::len) + incoming,
    );
    let (scope, count) = if held >= high {
        (Some(scope.clone()), held - high / 2)
    } else {
        let is_low = state.pops.room(&scope.group) < ROOM_LOW;
        (is_low.then(|| fullest(state, &scope.group)).flatten(), usize::MAX)
    };
    let Some((scope, known)) = scope.as_ref().and_then(|scope| Some((scope, get(state, scope)?))) else {
        return Vec::new();
    };
    let count = count.min(OUT_MAX * POP_PAGE_MESSAGES_MAX);
    let outgoing = outgoing(known, count, scope.topic.starts_with(RETRY_PREFIX), now);
    let pages = outgoing.chunks(count.div_ceil(OUT_MAX));
    let commands = pages.map(|offsets| Command::PopPaging(scope.clone(), PopPaging::Out(offsets.to_vec())));
    commands.collect()
}

/// Returns the open, unordered queue with the most messages in flight, among those that use up the room of `group`.
fn fullest(state: &State, group: &str) -> Option<PopScope> {
    let is_all_low = POP_IN_FLIGHT_MAX.saturating_sub(state.pops.in_flight()) < ROOM_LOW;
    let queues = state.pops.iter().filter(|((other, topic, queue), known)| {
        (is_all_low || *other == group) && known.ordered().is_none() && state.topics.queue(topic, *queue).is_some()
    });
    let ((group, topic, queue), _) = queues.max_by_key(|(_, known)| known.len())?;
    Some(PopScope {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue,
    })
}

/// Returns `count` offsets to page out, ordered by the time at which they become visible. With `keeps_due`, due messages stay,
/// because their pages would come back at once.
fn outgoing(known: &PopQueue, count: usize, keeps_due: bool, now: i64) -> Vec<i64> {
    let movable = known.messages().filter(|(_, message)| {
        known.ordered().is_none() && !is_ahead(message.pop_time, now) && !(keeps_due && message.visible_at <= now)
    });
    let mut movable: Vec<_> = movable.collect();
    movable.sort_unstable_by_key(|(offset, message)| {
        let (is_recent, is_due) = (message.pop_time > now - RECENT_MS, message.visible_at <= now);
        (is_recent, is_due, message.pop_time, *offset)
    });
    movable.truncate(count);
    movable.sort_unstable_by_key(|(offset, message)| (message.visible_at, *offset));
    movable.into_iter().map(|(offset, _)| offset).collect()
}
