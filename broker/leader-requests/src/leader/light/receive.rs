//! Finds the light queues that have a message for a consumer, and pops from them or waits for one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::limits::POP_MESSAGES_MAX;
use flotilla_connected_clients::light::{Candidates, Idle, ScanPosition, Session, TemporarySession};
use flotilla_errors::Failure;
use flotilla_state::{State, light};
use flotilla_store::machine::{LightExtent, LightLookup, LightQuery};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::{LedTopic, index};
use crate::leader::pop;
use crate::requests::light::{Consumer, PopLimits, Source};
use crate::requests::pop::{PopRequest, PopResponse};
use crate::requests::pull::requested_filter;

/// How long a pop keeps checking names that turn out to have nothing.
const POP_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for querying earlier segments. Their Raft group may have no leader, and other names may have messages.
const EARLIER_TIMEOUT: Duration = Duration::from_millis(700);
/// The delay before such a query is repeated.
const EARLIER_RETRY_MS: i64 = 2_000;
/// Names per page of a scan.
const SCAN_PAGE: usize = 256;

/// Returns the session of a consumer, and the guard that ends it if it exists only for this request.
fn open<'a>(
    topic: LedTopic<'a>,
    consumer: &'a Consumer,
) -> Result<(Arc<Session>, Option<TemporarySession<'a>>), Failure> {
    let sessions = &topic.broker.clients.light_sessions;
    let key = |client_id| topic.session_key(&consumer.group, client_id);
    Ok(match &consumer.source {
        Source::Client(client_id) => (sessions.open(key(Some(client_id.as_str())))?, None),
        Source::Wildcard => (sessions.open(key(None))?, None),
        Source::Name(name) | Source::Pull(name, _) => {
            let temporary = sessions.open_temporary(key(None), name)?;
            (temporary.session.clone(), Some(temporary))
        }
    })
}

/// Fails with the new place of the consumer's light queue, if it reads only one and that is not here.
fn check_place(topic: LedTopic<'_>, consumer: &Consumer) -> Result<(), Failure> {
    let name = consumer.source.name();
    name.map_or(Ok(()), |name| topic.check_open(topic.queue_of(name)))
}

/// Delivers messages without waiting for any.
pub(super) async fn pop(topic: LedTopic<'_>, consumer: &Consumer, limits: PopLimits) -> Result<PopResponse, Failure> {
    let LedTopic { broker, replica, .. } = topic;
    let filters = &broker.clients.filters;
    let filter = requested_filter(filters, limits.expression_type.as_deref(), &limits.expression);
    let mut wanted = PopRequest::any(&consumer.group, topic.name, -1)?;
    wanted.filter = filter?;
    wanted.messages_max = limits.messages_max.clamp(1, POP_MESSAGES_MAX);
    wanted.invisible_ms = limits.invisible_ms;
    wanted.attempt = Some(String::new());
    let shape = (topic.queues, limits.per_name_max.max(1));
    (wanted.expression_type, wanted.expression) = (limits.expression_type, limits.expression);
    let (session, _temporary) = open(topic, consumer)?;
    let deadline = Instant::now() + POP_TIMEOUT;
    while Instant::now() < deadline {
        let mut ready = next_ready(topic, consumer, &session, deadline).await?;
        if ready.is_empty() {
            break;
        }
        if let Some(popped) = pop::light::deliver(broker, replica, &wanted, shape, &mut ready).await? {
            return Ok(PopResponse::Popped(popped));
        }
    }
    check_place(topic, consumer)?;
    Ok(PopResponse::Empty)
}

/// Returns true once a pop or pull is worth trying, and false on a timeout or if the session has ended.
pub(super) async fn wait(topic: LedTopic<'_>, consumer: &Consumer, limit: Duration) -> Result<bool, Failure> {
    let (session, _temporary) = open(topic, consumer)?;
    let until = Instant::now() + limit;
    // Closing a replica ends only the sessions that are already open.
    while Instant::now() < until && topic.broker.replicas.contains(topic.replica) {
        if !next_ready(topic, consumer, &session, until).await?.is_empty() || check_place(topic, consumer).is_err() {
            return Ok(true);
        }
        let now_ms = topic.broker.clock.now_ms();
        let Some(Idle { changed, due_ms }) = session.idle(now_ms) else {
            continue;
        };
        let due = due_ms.map_or(until, |due_ms| {
            until.min(Instant::now() + Duration::from_millis(due_ms.abs_diff(now_ms)))
        });
        tokio::select! {
            changed = changed => if changed.is_err() {
                break;
            },
            () = sleep_until(due) => {}
        }
    }
    Ok(false)
}

/// Returns names that have a message to deliver now. Returns none if the session has no more work, or at `deadline`.
async fn next_ready(
    topic: LedTopic<'_>,
    consumer: &Consumer,
    session: &Arc<Session>,
    deadline: Instant,
) -> Result<Candidates, Failure> {
    loop {
        let scanned = scan_page(topic, consumer, session).await;
        let mut candidates = session.take(POP_MESSAGES_MAX, topic.broker.clock.now_ms());
        // A scan that cannot continue must not hold back the names that are known.
        if candidates.is_empty() && !scanned? {
            return Ok(candidates);
        }
        keep_ready(topic, consumer, &mut candidates).await?;
        if !candidates.is_empty() || Instant::now() >= deadline {
            return Ok(candidates);
        }
        // Nothing above has to wait, and a recheck can cover thousands of names.
        tokio::task::yield_now().await;
    }
}

/// Continues the scan of a subscriber to all names by one page. Returns false if there is no scan to continue.
async fn scan_page(topic: LedTopic<'_>, consumer: &Consumer, session: &Session) -> Result<bool, Failure> {
    if session.scan_position().is_none() {
        return Ok(false);
    }
    let _turn = session.turn.lock().await;
    let Some(ScanPosition { queue, after }) = session.scan_position() else {
        return Ok(false);
    };
    let query = LightQuery::Page {
        prefix: String::new(),
        after,
        max: SCAN_PAGE,
    };
    let page = match topic.check_open(queue) {
        Ok(()) => within_timeout(index::whole(topic, queue, query)).await?,
        Err(_) => Vec::new(),
    };
    let is_unread = |extent: &&LightExtent| {
        let group = light::scoped(&consumer.group, &extent.name);
        let offset = topic.replica.state.consumer_offset(&group, topic.name, queue);
        extent.last >= offset.unwrap_or(0)
    };
    let unread: Vec<&str> = page.iter().filter(is_unread).map(|one| one.name.as_str()).collect();
    let (queue, after) = match page.get(SCAN_PAGE - 1) {
        Some(last) => (queue, last.name.clone()),
        None => (queue + 1, String::new()),
    };
    let next = (queue < topic.queues).then_some(ScanPosition { queue, after });
    session.scanned(page.len(), &unread, next);
    Ok(true)
}

async fn within_timeout<T>(query: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Err(Failure::Unavailable("timed out querying an earlier segment".to_owned()));
    timeout(EARLIER_TIMEOUT, query).await.unwrap_or_else(late)
}

/// How far a consumer has come in a light queue.
enum Progress {
    /// The queue is in another Raft group, or another client holds the name.
    Excluded,
    /// A batch is in flight, and invisible until this time.
    InFlight(i64),
    Unread(Unread),
}

/// The offset from which a consumer reads next.
#[derive(Clone, Copy)]
struct Unread {
    from: i64,
    /// Whether that is before the open segment.
    is_earlier: bool,
}

fn progress(state: &State, topic: LedTopic<'_>, consumer: &Consumer, is_exclusive: bool, name: &str) -> Progress {
    let (queue, group) = (topic.queue_of(name), light::scoped(&consumer.group, name));
    let Some((_, open)) = state.topics.queue(topic.name, queue) else {
        return Progress::Excluded;
    };
    let lock = is_exclusive.then(|| state.locks.get(&group, topic.name, queue));
    let held = state.pops.get(&group, topic.name, queue);
    let from = match (&consumer.source, lock.flatten()) {
        (Source::Pull(_, from), _) => *from,
        (Source::Client(client_id), Some(lock)) if lock.client_id != *client_id => return Progress::Excluded,
        (Source::Name(_), Some(_)) => return Progress::Excluded,
        _ => match held.and_then(|held| held.last_visible()) {
            Some(visible_at) => return Progress::InFlight(visible_at),
            None => state.consumer_offsets.get(&group, topic.name, queue).unwrap_or(0),
        },
    };
    Progress::Unread(Unread {
        from,
        is_earlier: from < open.start,
    })
}

/// Resolves the candidates that have no message to deliver now.
async fn keep_ready(topic: LedTopic<'_>, consumer: &Consumer, candidates: &mut Candidates) -> Result<(), Failure> {
    let config = topic.broker.directory.subscription_group(&consumer.group);
    let is_exclusive = config.is_some_and(|config| config.light().is_exclusive);
    let now_ms = topic.broker.clock.now_ms();
    let mut by_queue: BTreeMap<u32, BTreeMap<Arc<str>, Unread>> = BTreeMap::new();
    for name in candidates.names() {
        let state = &topic.replica.state;
        match state.with(|state| progress(state, topic, consumer, is_exclusive, &name)) {
            Progress::Excluded => candidates.resolve(&name, None),
            Progress::InFlight(visible_at) if visible_at > now_ms => candidates.resolve(&name, Some(visible_at)),
            Progress::InFlight(_) => {}
            Progress::Unread(unread) => {
                by_queue.entry(topic.queue_of(&name)).or_default().insert(name, unread);
            }
        }
    }
    for (queue, mut unconfirmed) in by_queue {
        let here = index::local(topic, queue, query_for(&unconfirmed, false)).await?;
        confirm(&mut unconfirmed, &here);
        let mut retry_at = None;
        if unconfirmed.values().any(|unread| unread.is_earlier) {
            let query = query_for(&unconfirmed, true);
            match within_timeout(index::elsewhere(topic, queue, &query)).await {
                Ok(earlier) => confirm(&mut unconfirmed, &earlier),
                Err(failure) => {
                    debug!(topic = topic.name, queue, ?failure, "failed to query earlier segments");
                    retry_at = Some(topic.broker.clock.now_ms() + EARLIER_RETRY_MS);
                }
            }
        }
        for (name, unread) in unconfirmed {
            candidates.resolve(&name, retry_at.filter(|_| unread.is_earlier));
        }
    }
    Ok(())
}

fn query_for(names: &BTreeMap<Arc<str>, Unread>, only_earlier: bool) -> LightQuery {
    let names = names.iter().filter(|(_, unread)| unread.is_earlier || !only_earlier);
    LightQuery::Names(names.map(|(name, _)| LightLookup::of(name)).collect())
}

/// Removes the names for which the index has an unread message.
fn confirm(unconfirmed: &mut BTreeMap<Arc<str>, Unread>, found: &[LightExtent]) {
    for extent in found {
        let name = extent.name.as_str();
        if unconfirmed.get(name).is_some_and(|unread| extent.last >= unread.from) {
            unconfirmed.remove(name);
        }
    }
}
