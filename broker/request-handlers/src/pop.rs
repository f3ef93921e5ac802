//! Handles POP at the ingress node. Any member of a consumer group can receive messages from any queue; they are
//! invisible to other members for a time and are acknowledged individually.
//!
//! The node tries the owners of the topic's open segments in turn until one returns messages
//! ([`flotilla_leader_requests::leader::pop`]). If none does, it long-polls ([`wait`]). A pop with an unknown outcome is not
//! retried: any messages that it took are redelivered after their invisible time.

mod ack;
mod allocation;
mod assignment;
pub mod change;
mod light;
mod notification;
mod peek;
mod received;
mod request_mode;
mod retries;
mod wait;

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, Directory, Origin, RoutingKey, consumer_groups, delivery_limit};
use flotilla_connected_clients::traffic::TrafficAmount;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::members::sharing;
use flotilla_leader_requests::requests::pop::{PopRequest, PopResponse, Popped};
use flotilla_leader_requests::start_offsets::store_start_offsets;
use futures_util::future::OptionFuture;
use tokio::time::Instant;
use wait::{PopWaiter, WaitOutcome};

use super::consumer_context::ConsumerContext;
use super::link_gate;

pub use ack::{acknowledge, batch_ack};
pub use assignment::query as query_assignment;
pub use change::{change, extend_invisible_time};
pub use light::receive_light;
pub use notification::{notification, polling_info};
pub use peek::peek;
pub use received::{PoppedMessage, ReceiveOptions, group_of_handle, handle_source, receive, topic_of_handle};
pub use request_mode::{all as all_request_modes, set as set_request_mode};

/// How long to wait for an owner to report whether it has messages.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Handles a pop at the ingress node.
pub async fn pop(broker: &Arc<Broker>, request: PopRequest, origin: &Origin) -> Result<PopResponse, Failure> {
    // Among the official remoting clients, only push consumers pop.
    let is_pipelined = true;
    pop_interruptible(broker, request, is_pipelined, origin, std::future::pending()).await
}

/// A pop that returns empty when `interrupt` completes. Only its wait is interrupted, so no popped message is dropped.
async fn pop_interruptible(
    broker: &Arc<Broker>,
    mut pop_request: PopRequest,
    is_pipelined: bool,
    origin: &Origin,
    interrupt: impl Future<Output = ()>,
) -> Result<PopResponse, Failure> {
    let mut interrupt = pin!(interrupt);
    pop_request.check(broker).await?;
    if let (true, Some(subscribed_ms)) = (pop_request.start_only, pop_request.subscribed_ms) {
        store_start_offsets(broker, &pop_request.group, &pop_request.topic, subscribed_ms);
        return Ok(PopResponse::TimedOut);
    }
    let Some(until) = pop_request.deadline() else {
        return Ok(PopResponse::TimedOut);
    };
    consumer_groups::ensure_exists(broker, &pop_request.group, false).await;
    if link_gate::is_closed(broker, &pop_request.group, &pop_request.topic) {
        let limit = until.saturating_duration_since(Instant::now());
        Box::pin(link_gate::hold(broker, &pop_request.group, &pop_request.topic, limit)).await;
        return Ok(PopResponse::TimedOut);
    }
    // Registered only after an empty attempt, because a waiting pop keeps this node's followers from trailing. No
    // wake-up is missed: a wait begins by checking for messages.
    let mut registered: Option<PopWaiter> = None;
    let connection = origin.connection.as_ref();
    let consumer_context =
        connection.map(|connection| ConsumerContext::new(broker, connection, &pop_request.group, &pop_request.topic).0);
    let (mut first, wanted) = (None, pop_request.messages_max);
    loop {
        // Before the pop, so that the wait does not count against the invisible time.
        let grant = delivery_limit::acquire(broker, &pop_request.group, wanted, Some(until), Some(origin)).await;
        if consumer_context
            .as_ref()
            .is_some_and(|consumer_context| consumer_context.is_outdated(broker))
        {
            return Ok(PopResponse::TimedOut);
        }
        pop_request.skipped_queues = sharing::pulled_queues(broker, &pop_request.group, &pop_request.topic).await;
        pop_request.messages_max = grant.messages();
        let begun = Instant::now();
        let popped = match pop_request.messages_max {
            0 => Ok(None),
            _ => pop_from_any_owner(broker, &pop_request, first.take(), origin).await,
        };
        grant.settle(|| match &popped {
            Ok(Some(popped)) => TrafficAmount::of_records(&popped.body),
            _ => TrafficAmount::default(),
        });
        // The wait is for any message, even if the delivery limit has granted none.
        pop_request.messages_max = wanted;
        match popped {
            Ok(Some(popped)) => {
                ack::record_pop(broker, &pop_request, &popped, is_pipelined, begun);
                return Ok(PopResponse::Popped(popped));
            }
            Ok(None) => {}
            Err(failure @ Failure::Final { .. }) => return Err(failure),
            // There is no leader right now. A long poll hides that from the client.
            Err(_) if Instant::now() < until => {}
            Err(failure) => return Err(failure),
        }
        let waiter = match registered.take() {
            Some(waiter) => Ok(waiter),
            None => PopWaiter::new(broker, &pop_request, until),
        };
        let Ok(waiter) = waiter else {
            return Ok(PopResponse::PollingFull);
        };
        let waiter = registered.insert(waiter);
        let outdated = OptionFuture::from(
            consumer_context
                .as_ref()
                .map(|consumer_context| consumer_context.outdated(broker)),
        );
        let woken = tokio::select! {
            biased;
            Some(()) = outdated => WaitOutcome::TimedOut,
            woken = waiter.wait(broker, &pop_request, origin) => woken,
            () = &mut interrupt => WaitOutcome::TimedOut,
        };
        match woken {
            WaitOutcome::Ready(group) => first = group,
            WaitOutcome::TimedOut => return Ok(PopResponse::TimedOut),
        }
    }
}

/// Tries the owners in turn until one has messages, starting with `first` or the node's current target.
async fn pop_from_any_owner(
    broker: &Arc<Broker>,
    pop_request: &PopRequest,
    first: Option<u16>,
    origin: &Origin,
) -> Result<Option<Popped>, Failure> {
    if let Some(queue) = pop_request.queue {
        let owned = RoutingKey::Queue(&pop_request.topic, queue);
        let response = forward::to_owner(broker, owned, pop_request, origin, Idempotency::NonIdempotent).await?;
        return Ok(match response {
            PopResponse::Popped(popped) => Some(popped),
            _ => None,
        });
    }
    let topic = broker.directory.topic(&pop_request.topic);
    let mut owners: Vec<RoutingKey<'_>> = match topic.filter(|topic| topic.config.has_priorities()) {
        // The last queue first: its number is its priority.
        Some(topic) => (0..topic.config.queues)
            .rev()
            .map(|queue| RoutingKey::Queue(&pop_request.topic, queue))
            .collect(),
        None => {
            let mut raft_groups = owners(&broker.directory, pop_request, first);
            // Ordered pops would find the queues of the target blocked by each other.
            if first.is_none() && pop_request.attempt.is_none() {
                broker.clients.pop_target.prefer(&mut raft_groups, Instant::now());
            }
            raft_groups.into_iter().map(RoutingKey::Group).collect()
        }
    };
    let has_no_leader = |owned: &RoutingKey<'_>| {
        let group = broker.directory.owner(*owned);
        group.is_none_or(|group| broker.leaderships.of(group).leader.is_none())
    };
    if owners.len() > 1 {
        // Try Raft groups with a leader first, so that the pop does not wait for an election.
        owners.sort_by_cached_key(has_no_leader);
    }
    let (mut failed, mut attempted) = (None, 0);
    for owned in owners {
        if attempted > 0 && has_no_leader(&owned) {
            failed.get_or_insert(Failure::NotLeader { leader: None });
            continue;
        }
        attempted += 1;
        let request = match owned {
            RoutingKey::Queue(_, queue) => Cow::Owned(PopRequest {
                queue: Some(queue),
                ..pop_request.clone()
            }),
            _ => Cow::Borrowed(pop_request),
        };
        match forward::to_owner(broker, owned, &*request, origin, Idempotency::NonIdempotent).await {
            Ok(PopResponse::Popped(popped)) => return Ok(Some(popped)),
            Ok(_) => {}
            Err(failure) if is_final(&failure) => return Err(failure),
            Err(failure) => failed = Some(failure),
        }
    }
    failed.map_or(Ok(None), Err)
}

/// Returns whether the other owners would fail in the same way. They may still have capacity if one is overloaded.
fn is_final(failure: &Failure) -> bool {
    matches!(failure, Failure::Final { kind, .. } if *kind != ErrorKind::Overloaded)
}

/// Returns the Raft groups with open segments of the requested queues, in the order to try them.
fn owners(directory: &Directory, pop_request: &PopRequest, first: Option<u16>) -> Vec<u16> {
    let mut owners = match pop_request.queue {
        Some(queue) => directory
            .owner(RoutingKey::Queue(&pop_request.topic, queue))
            .into_iter()
            .collect(),
        None => directory.open_groups_of(&pop_request.topic),
    };
    if !owners.is_empty() {
        let start = match first {
            Some(first) => owners.iter().position(|group| *group == first).unwrap_or(0),
            None => rand::random_range(0..owners.len()),
        };
        owners.rotate_left(start);
    }
    owners
}
