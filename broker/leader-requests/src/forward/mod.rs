//! Forwards writes and linearizable reads, in at most one hop, to the leader of the Raft group that owns the data.
//!
//! The process that the client is connected to (the *ingress*) sends the whole request to the presumed leader, along
//! with the client's address, its own name and its advertised address. That node serves the request or returns
//! `NotLeader`; it never forwards it again. The ingress resolves the owner and its leader again and retries until its
//! deadline, so a client sees a leader change as latency, not as an error.
//!
//! Invariant: a request that is not [`Idempotency::Idempotent`] is retried only if it was certainly not applied (the
//! other node reported that, or the RPC was never sent), or if it is a send with a sequence number
//! ([`Idempotency::Deduplicated`]), which the Raft group deduplicates. Every other case is reported as an unknown
//! outcome. `LeaderRetry` decides when to retry; meanwhile the sends of a connection to one queue stay in order
//! ([`flotilla_connected_clients::lanes`]).

pub(crate) mod attempts;
mod long_poll;

use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use attempts::Attempts;
use bytes::Bytes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::calls::{ForwardedRequest, PeerCall};
use flotilla_cluster_view::leader_retry::{AttemptTarget, classify_rpc_error};
use flotilla_cluster_view::replies::decode_reply;
use flotilla_cluster_view::{Broker, Leaderships, Origin, RoutingKey};
use flotilla_connected_clients::lanes::{LaneError, LaneTicket, SendRoute};
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::Replica;
use flotilla_state::ForwardMark;
use flotilla_transport::peer::CallRequest;
use futures_util::future::BoxFuture;
use futures_util::poll;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::remoting::RemotingForm;

pub use flotilla_cluster_view::leader_retry::FORWARD_TIMEOUT;

pub use self::long_poll::long_poll_at_owner;

/// How long to wait for the previous leader's response after a new leader is known.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(100);

/// A request that the leader of a Raft group serves. `leader/mod.rs` has the implementations.
pub trait LeaderRequest: RemotingForm + Sync {
    /// Serves the request on this node, or fails with `NotLeader`. A send is proposed before the first poll returns.
    fn serve<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        origin: &'a Origin,
    ) -> BoxFuture<'a, Result<Self::Response, Failure>>;
}

/// A request addressed to a Raft group.
#[derive(Clone, Copy, Debug)]
struct GroupRequest<'a> {
    group: u16,
    request: &'a RemotingCommand,
    origin: &'a Origin,
    mark: Option<ForwardMark>,
}

/// Whether a request can safely be applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// Reads, and writes that have no further effect when repeated.
    Idempotent,
    /// A repetition could overwrite what others wrote in between.
    NonIdempotent,
    /// A send. It gets a sequence number when it is forwarded, so that the Raft group stores it only once.
    Deduplicated,
}

/// Executes `request` at the leader of the owning Raft group, on this node or one hop away.
pub fn to_owner<'a, R: LeaderRequest>(
    broker: &'a Arc<Broker>,
    key: RoutingKey<'a>,
    request: &'a R,
    origin: &'a Origin,
    idempotency: Idempotency,
) -> BoxFuture<'a, Result<R::Response, Failure>> {
    to_owner_with_timeout(broker, key, request, origin, idempotency, FORWARD_TIMEOUT)
}

/// Like [`to_owner`], with a custom timeout.
pub fn to_owner_with_timeout<'a, R: LeaderRequest>(
    broker: &'a Arc<Broker>,
    key: RoutingKey<'a>,
    request: &'a R,
    origin: &'a Origin,
    idempotency: Idempotency,
    timeout: Duration,
) -> BoxFuture<'a, Result<R::Response, Failure>> {
    let attempts = Attempts::new(idempotency, None, timeout);
    Box::pin(forward_with_retries(broker, key, request, origin, attempts))
}

/// Returns a ticket that orders a send among the sends of its connection to the same queue.
pub fn ticket(key: RoutingKey<'_>, origin: &Origin) -> Option<LaneTicket> {
    match (key, &origin.connection) {
        (RoutingKey::Queue(topic, queue), Some(connection)) => Some(connection.lanes.ticket(topic, queue)),
        _ => None,
    }
}

/// Like [`to_owner`], for a request that the Raft group deduplicates by its sequence number. The ticket orders it.
pub fn send_to_owner<'a, R: LeaderRequest>(
    broker: &'a Arc<Broker>,
    key: RoutingKey<'a>,
    request: &'a R,
    origin: &'a Origin,
    ticket: Option<LaneTicket>,
    timeout: Duration,
) -> BoxFuture<'a, Result<R::Response, Failure>> {
    let attempts = Attempts::new(Idempotency::Deduplicated, ticket, timeout);
    Box::pin(forward_with_retries(broker, key, request, origin, attempts))
}

/// Retries the request until it succeeds, fails permanently or times out.
pub(crate) async fn forward_with_retries<R: LeaderRequest>(
    broker: &Arc<Broker>,
    key: RoutingKey<'_>,
    request: &R,
    origin: &Origin,
    mut attempts: Attempts,
) -> Result<R::Response, Failure> {
    loop {
        let before = attempts.uncertain_group();
        let (mut group, mut leadership) = resolve_owner(broker, key, before)?;
        if let Some(ticket) = &mut attempts.ticket
            && !ticket.try_start(shared_path(broker, key, group, &leadership))
        {
            let turn = Box::pin(wait_for_turn(
                broker,
                key,
                before,
                ticket,
                attempts.retry_loop.deadline(),
            ))
            .await;
            (group, leadership) = turn.map_err(|failure| match attempts.pending_retry.take() {
                Some(refused) => refused.0,
                None => failure,
            })?;
        }
        if let Some(refused) = attempts.pending_retry.take()
            && attempts.ticket.as_ref().is_none_or(LaneTicket::is_alone)
        {
            Box::pin(attempts.retry_loop.wait(broker, refused.1)).await;
            (group, leadership) = resolve_owner(broker, key, before)?;
        }
        let (idempotency, deadline) = (attempts.idempotency, attempts.deadline);
        let outcome = match broker.replicas.get(group) {
            Some(replica)
                if leadership.is_leader && idempotency != Idempotency::Idempotent && attempts.sequence.is_none() =>
            {
                let served = request.serve(broker, &replica, origin);
                timeout_at(deadline, served)
                    .await
                    .unwrap_or_else(|_| Err(timeout_failure(idempotency, attempts.timeout)))
            }
            _ => {
                let attempt = attempt(broker, group, request, origin, &leadership, &mut attempts);
                // A cooperative yield before the RPC is enqueued would let later sends overtake it.
                Box::pin(unconstrained(attempt)).await
            }
        };
        let target = AttemptTarget {
            group,
            leadership: &leadership,
        };
        if let Some(outcome) = attempts.record_outcome(broker, key, target, outcome) {
            return outcome;
        }
    }
}

/// Returns the Raft group to send the request to, and its known leadership.
fn resolve_owner(broker: &Broker, key: RoutingKey<'_>, before: Option<u16>) -> Result<(u16, Leadership), Failure> {
    let group = before.or_else(|| broker.directory.owner(key));
    let group = group.ok_or(Failure::NotLeader { leader: None })?;
    Ok((group, broker.leaderships.of(group)))
}

/// Placeholder connection id for a leader on this node.
const LOCAL_CONNECTION: NonZeroU64 = NonZeroU64::MIN;

/// Returns the path that this send can share with others, or `None` if the leader is uncertain or not connected and the
/// send must go alone.
fn shared_path<'a>(
    broker: &Broker,
    key: RoutingKey<'_>,
    raft_group: u16,
    leadership: &'a Leadership,
) -> Option<SendRoute<'a>> {
    let connection = connection_to(broker, leadership).filter(|_| !broker.directory.is_owner_unconfirmed(key))?;
    Some((raft_group, leadership, connection))
}

/// Returns the id of the connection to the leader, if the leader is known and connected.
pub(crate) fn connection_to(broker: &Broker, leadership: &Leadership) -> Option<NonZeroU64> {
    match leadership.leader.as_deref()? {
        leader if leader == broker.node => Some(LOCAL_CONNECTION),
        leader => broker.peers.connection(leader),
    }
}

/// Waits until a send's lane lets it proceed, and returns its destination at that time.
async fn wait_for_turn(
    broker: &Broker,
    key: RoutingKey<'_>,
    before: Option<u16>,
    ticket: &mut LaneTicket,
    deadline: Instant,
) -> Result<(u16, Leadership), Failure> {
    let turn = poll_fn(|context| {
        let (group, leadership) = match resolve_owner(broker, key, before) {
            Ok(resolved) => resolved,
            Err(failure) => return Poll::Ready(Err(failure)),
        };
        ticket
            .poll_start(context, shared_path(broker, key, group, &leadership))
            .map(|turn| match turn {
                Ok(()) => Ok((group, leadership)),
                Err(LaneError::Full) => Err(Failure::Busy(
                    "too many sends to this queue are already waiting".to_owned(),
                )),
                Err(LaneError::Overtaken) => Err(Failure::Busy(
                    "later sends to this queue have already been stored".to_owned(),
                )),
            })
    });
    let late = || Failure::Busy("timed out waiting for earlier sends to this queue".to_owned());
    timeout_at(deadline, turn).await.unwrap_or_else(|_| Err(late()))
}

/// Makes one attempt at the currently known leader. The attempt is abandoned when that leader is replaced.
async fn attempt<R: LeaderRequest>(
    broker: &Arc<Broker>,
    group: u16,
    request: &R,
    origin: &Origin,
    leadership: &Leadership,
    attempts: &mut Attempts,
) -> Result<R::Response, Failure> {
    let (idempotency, deadline, mark) = (attempts.idempotency, attempts.deadline, attempts.mark(broker, group));
    let ticket = attempts.ticket.as_mut();
    let served = async {
        let node = match (broker.replicas.get(group), leadership.leader.as_deref()) {
            (Some(replica), _) if leadership.is_leader => {
                return request
                    .serve(broker, &replica, &Origin { mark, ..origin.clone() })
                    .await;
            }
            (_, Some(leader)) if leader != broker.node => Cow::Borrowed(leader),
            // Also if this node has a replica: it may not have heard from the other replicas yet.
            _ => Cow::Owned(broker.other_member(group).ok_or(Failure::NotLeader { leader: None })?),
        };
        let group_request = GroupRequest {
            group,
            request: &request.encode(),
            origin,
            mark,
        };
        request.decode_response(call(broker, &node, group_request, false, deadline, ticket).await?)
    };
    // An unresponsive leader must not block a request that its successor could serve.
    tokio::select! {
        biased;
        served = timeout_at(deadline, served) => served.unwrap_or_else(|_| Err(timeout_failure(idempotency, attempts.timeout))),
        _ = broker.leaderships.changed(group, leadership), if idempotency == Idempotency::Idempotent => {
            Err(Failure::NotLeader { leader: None })
        }
        failure = superseded(&broker.leaderships, group, leadership), if idempotency != Idempotency::Idempotent && !leadership.is_leader => {
            Err(failure)
        }
    }
}

/// Fails a request once a new leader is known and the previous one has had time to respond. It does respond after a
/// leadership transfer, but not if it has failed.
pub(crate) async fn superseded(leaderships: &Leaderships, raft_group: u16, leadership: &Leadership) -> Failure {
    leaderships.leader_replaced(raft_group, leadership).await;
    tokio::time::sleep(OLD_LEADER_GRACE).await;
    Failure::Unknown("a new leader was elected before the response arrived".to_owned())
}

pub(crate) fn timeout_failure(idempotency: Idempotency, timeout: Duration) -> Failure {
    let reason = format!("no response within {} ms", timeout.as_millis());
    match idempotency {
        Idempotency::Idempotent => Failure::Unavailable(reason),
        Idempotency::NonIdempotent | Idempotency::Deduplicated => Failure::Unknown(reason),
    }
}

/// Encodes a request for another node. With `waits`, it is a long poll.
fn rpc_of(broker: &Broker, group_request: GroupRequest<'_>, waits: bool) -> CallRequest {
    broker.metrics.forwarded.inc();
    let call = PeerCall::Request(ForwardedRequest {
        group: group_request.group,
        waits,
        mark: group_request.mark,
        client: group_request.origin.hosts.client,
        store_host: group_request.origin.hosts.store_host,
        ingress: &broker.node,
        request: Cow::Borrowed(group_request.request),
    });
    CallRequest {
        kind: call.kind(),
        payload: call.encode(),
        requests: u32::from(!(waits && broker.directory.allows(Feature::Budgets))),
    }
}

async fn call(
    broker: &Arc<Broker>,
    node: &str,
    group_request: GroupRequest<'_>,
    waits: bool,
    deadline: Instant,
    mut ticket: Option<&mut LaneTicket>,
) -> Result<RemotingCommand, Failure> {
    let group = group_request.group;
    // Exclude long polls, and offset commits that may wait for others, from the latency metric.
    let is_awaited = !waits && !group_request.request.is_one_way();
    let request = rpc_of(broker, group_request, waits);
    let started = Instant::now();
    let response = send_rpc(broker, node, request, deadline, ticket.as_mut_slice()).await;
    if is_awaited {
        broker.metrics.forward_seconds.observe(started.elapsed().as_secs_f64());
    }
    let outcome = response
        .map_err(|error| classify_rpc_error(node, &error))
        .and_then(decode_reply);
    // A follower can serve a pull too.
    if !waits || outcome.is_err() {
        broker.leaderships.record_response(group, node, outcome.as_ref().err());
    }
    outcome
}

/// Sends an RPC for the sends that hold these tickets. Later sends in their lanes wait until the RPC is enqueued.
pub(crate) async fn send_rpc(
    broker: &Broker,
    node: &str,
    request: CallRequest,
    deadline: Instant,
    tickets: &mut [&mut LaneTicket],
) -> io::Result<Bytes> {
    let only = tickets.first().and_then(|ticket| ticket.connection());
    let mut placing = pin!(broker.peers.enqueue(node, request, deadline.into_std(), only));
    let placed = match poll!(&mut placing) {
        Poll::Ready(placed) => placed,
        Poll::Pending => {
            tickets.iter_mut().for_each(|ticket| ticket.hold());
            placing.await
        }
    };
    tickets.iter_mut().for_each(|ticket| ticket.mark_dispatched());
    placed?.response().await
}
