//! Sends groups of messages (*bundles*) for the same leader as one RPC and one proposal. Handles first attempts only.
//!
//! Invariant: a bundle that waits in a pool ([`flotilla_cluster_view::pools`]) blocks its lanes until the pool is
//! dispatched, so that no later send of its connection overtakes it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use flotilla_api::remoting::codes::request::SEND_MESSAGE_V2;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::leader_retry::classify_rpc_error;
use flotilla_cluster_view::pools::{BundlePayload, FirstAttempt, Pool, PoolTarget};
use flotilla_cluster_view::sends::{ForwardedSends, PackedBundle, SendOutcome, decode_outcomes};
use flotilla_connected_clients::lanes::LaneTicket;
use flotilla_errors::{Failure, catch_panic};
use flotilla_process::metrics::observe_times;
use flotilla_raft_store::runtime::after_ready_tasks;
use flotilla_replica::Replica;
use flotilla_state::ForwardMark;
use flotilla_transport::peer::CallRequest;
use futures_util::{FutureExt, poll};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::forward::{FORWARD_TIMEOUT, Idempotency, send_rpc, superseded, timeout_failure};
use crate::leader::send::{DecodedBundles, send_bundles};

/// Dispatches a bundle immediately.
pub(super) async fn immediate(
    broker: &Arc<Broker>,
    target: &PoolTarget,
    mut load: BundlePayload,
    deadline: Instant,
) -> (BundlePayload, FirstAttempt) {
    let tried = send_to_leader(broker, target, std::slice::from_mut(&mut load), deadline).await;
    (load, tried)
}

/// Dispatches a bundle together with those that other connections submit in the same scheduler turn.
pub(super) async fn pooled(
    broker: &Arc<Broker>,
    target: &PoolTarget,
    mut load: BundlePayload,
    deadline: Instant,
) -> (BundlePayload, FirstAttempt) {
    load.tickets.iter_mut().for_each(LaneTicket::hold);
    let (back, returned) = oneshot::channel();
    if broker.pools.add(target, load, back) {
        // Use a separate task, so that the other bundles do not depend on this connection.
        tokio::spawn(send_pool(broker.clone(), target.clone(), deadline));
    }
    match returned.await {
        Ok(returned) => returned,
        // The runtime is shutting down and will drop this task too.
        Err(_) => pending().await,
    }
}

async fn send_pool(broker: Arc<Broker>, target: PoolTarget, deadline: Instant) {
    after_ready_tasks().await;
    let Pool {
        mut payloads,
        mut result_senders,
    } = broker.pools.take(&target);
    let all_closed = async {
        for back in &mut result_senders {
            back.closed().await;
        }
    };
    let tried = tokio::select! {
        biased;
        tried = catch_panic(SEND_MESSAGE_V2, send_to_leader(&broker, &target, &mut payloads, deadline).map(Ok)) => tried,
        () = all_closed => return,
    };
    let FirstAttempt { mut first, outcomes } = tried.unwrap_or_else(|panicked| FirstAttempt {
        first: None,
        outcomes: vec![Err(panicked); payloads.iter().map(|load| load.sends).sum()],
    });
    let mut outcomes = outcomes.into_iter();
    for (load, back) in payloads.into_iter().zip(result_senders) {
        let outcomes = outcomes.by_ref().take(load.sends).collect();
        let tried = FirstAttempt { first, outcomes };
        first = first.map(|first| first.after(load.sends as u64));
        // The bundle's connection may be closed.
        let _ = back.send((load, tried));
    }
}

/// Stores the bundles at the leader, in order.
async fn send_to_leader(
    broker: &Arc<Broker>,
    target: &PoolTarget,
    loads: &mut [BundlePayload],
    deadline: Instant,
) -> FirstAttempt {
    let (raft_group, leadership) = (target.raft_group, &target.seen);
    let sends = loads.iter().map(|load| load.sends).sum();
    let (first, outcomes) = match (broker.replicas.get(raft_group), leadership.leader.as_deref()) {
        (Some(replica), _) if leadership.is_leader => {
            let served = timeout_at(deadline, serve_locally(broker, &replica, loads)).await;
            (
                None,
                served.map_err(|_| timeout_failure(Idempotency::Deduplicated, FORWARD_TIMEOUT)),
            )
        }
        (_, Some(leader)) if leader != broker.node => {
            let first = broker.sequences.reserve(raft_group, sends as u64);
            let tried = async {
                tokio::select! {
                    biased;
                    outcomes = call(broker, leader, raft_group, first, sends, loads, deadline) => Ok(outcomes),
                    failure = superseded(&broker.leaderships, raft_group, leadership) => Err(failure),
                }
            };
            // A cooperative yield before the RPC is enqueued would let later sends overtake it.
            (Some(first), unconstrained(tried).await)
        }
        _ => (None, Err(Failure::NotLeader { leader: None })),
    };
    let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); sends]);
    assert_eq!(outcomes.len(), sends, "each send has one outcome");
    FirstAttempt { first, outcomes }
}

async fn serve_locally(broker: &Arc<Broker>, replica: &Arc<Replica>, loads: &mut [BundlePayload]) -> Vec<SendOutcome> {
    let mut tickets = Vec::with_capacity(loads.len());
    let packed = loads.iter_mut().map(|load| {
        tickets.push(&mut load.tickets);
        PackedBundle {
            hosts: load.hosts,
            messages: &load.messages,
        }
    });
    let bundles = DecodedBundles::decode(packed).expect("the bundler encodes valid messages");
    let mut served = pin!(send_bundles(broker, replica, &bundles, None));
    // The first poll proposes the messages.
    let at_once = poll!(&mut served);
    tickets.into_iter().flatten().for_each(LaneTicket::mark_dispatched);
    match at_once {
        Poll::Ready(outcomes) => outcomes,
        Poll::Pending => served.await,
    }
}

async fn call(
    broker: &Broker,
    leader: &str,
    group: u16,
    first: ForwardMark,
    sends: usize,
    loads: &mut [BundlePayload],
    deadline: Instant,
) -> Vec<SendOutcome> {
    let request = {
        let bundles = loads.iter().map(BundlePayload::packed).collect();
        let call = PeerCall::Sends(ForwardedSends { group, first, bundles });
        CallRequest {
            kind: call.kind(),
            payload: call.encode(),
            requests: sends as u32,
        }
    };
    // Exclude one-way sends from the latency metric.
    let awaited = loads.iter().map(|load| load.awaited).sum();
    let mut tickets = Vec::with_capacity(sends);
    tickets.extend(loads.iter_mut().flat_map(|load| &mut load.tickets));
    broker.metrics.forwarded.inc_by(sends as u64);
    let started = Instant::now();
    let response = send_rpc(broker, leader, request, deadline, &mut tickets).await;
    observe_times(&broker.metrics.forward_seconds, started.elapsed(), awaited);
    let outcomes = match response {
        Ok(response) => decode_outcomes(response, sends),
        Err(error) => vec![Err(classify_rpc_error(leader, &error)); sends],
    };
    // A node that stored or rejected any of the messages is the leader.
    let leads = |outcome: &SendOutcome| matches!(outcome, Ok(_) | Err(Failure::Final { .. }));
    let failure = match outcomes.iter().any(leads) {
        true => None,
        false => outcomes.iter().find_map(|outcome| outcome.as_ref().err()),
    };
    broker.leaderships.record_response(group, leader, failure);
    outcomes
}
