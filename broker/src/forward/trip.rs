//! The first try of bundles with one target: one call to the leader, and one proposal there.
//!
//! Holds: a bundle that waits in a pool ([`crate::cluster::pools`]) holds its lanes until the pool is on its way, so no later
//! send of its connection overtakes it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use flotilla_api::remoting::codes::request::SEND_MESSAGE_V2;
use flotilla_raft_store::runtime::after_ready_tasks;
use futures_util::{FutureExt, poll};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::{HOLD_MAX, Repeat, ask, failed, note_leader, superseded, too_late};
use crate::clients::lanes::Ticket;
use crate::cluster::Broker;
use crate::cluster::calls::Call;
use crate::cluster::pools::{Load, Pool, Target, Tried};
use crate::cluster::sends::{Outcome, Packed, Sends, decode_outcomes};
use crate::error::{Failure, guarded};
use crate::leader::send::{Unpacked, send_bundles};
use crate::peer::Question;
use crate::process::metrics::observe_times;
use crate::replica::Replica;
use crate::state::ForwardMark;

/// Sends the load now.
pub(super) async fn alone(broker: &Broker, target: &Target, mut load: Load, deadline: Instant) -> (Load, Tried) {
    let tried = go(broker, target, std::slice::from_mut(&mut load), deadline).await;
    (load, tried)
}

/// Sends the load with those of other connections that come in this turn.
pub(super) async fn pooled(broker: &Arc<Broker>, target: &Target, mut load: Load, deadline: Instant) -> (Load, Tried) {
    load.tickets.iter_mut().for_each(Ticket::hold);
    let (back, returned) = oneshot::channel();
    if broker.pools.add(target, load, back) {
        // A task of its own: the others must not depend on this connection.
        tokio::spawn(send_pool(broker.clone(), target.clone(), deadline));
    }
    match returned.await {
        Ok(returned) => returned,
        // The runtime is dropping its tasks, and this one next.
        Err(_) => pending().await,
    }
}

async fn send_pool(broker: Arc<Broker>, target: Target, deadline: Instant) {
    after_ready_tasks().await;
    let Pool { mut loads, mut returns } = broker.pools.take(&target);
    let all_closed = async {
        for back in &mut returns {
            back.closed().await;
        }
    };
    let tried = tokio::select! {
        biased;
        tried = guarded(SEND_MESSAGE_V2, go(&broker, &target, &mut loads, deadline).map(Ok)) => tried,
        () = all_closed => return,
    };
    let Tried { mut first, outcomes } = tried.unwrap_or_else(|panicked| Tried {
        first: None,
        outcomes: vec![Err(panicked); loads.iter().map(|load| load.sends).sum()],
    });
    let mut outcomes = outcomes.into_iter();
    for (load, back) in loads.into_iter().zip(returns) {
        let outcomes = outcomes.by_ref().take(load.sends).collect();
        let tried = Tried { first, outcomes };
        first = first.map(|first| first.after(load.sends as u64));
        // Its connection may be closed.
        let _ = back.send((load, tried));
    }
}

/// Has the leader store the loads, in this order.
async fn go(broker: &Broker, target: &Target, loads: &mut [Load], deadline: Instant) -> Tried {
    let (raft_group, seen) = (target.raft_group, &target.seen);
    let sends = loads.iter().map(|load| load.sends).sum();
    let (first, outcomes) = match (broker.replicas.get(raft_group), seen.leader.as_deref()) {
        (Some(replica), _) if seen.is_leader => {
            let served = timeout_at(deadline, serve_here(broker, &replica, loads)).await;
            (None, served.map_err(|_| too_late(Repeat::Recognised, HOLD_MAX)))
        }
        (_, Some(leader)) if leader != broker.node => {
            let first = broker.sequences.next_of(raft_group, sends as u64);
            let tried = async {
                tokio::select! {
                    biased;
                    outcomes = call(broker, (leader, raft_group), (first, sends), loads, deadline) => Ok(outcomes),
                    () = superseded(&broker.leaderships, raft_group, seen) => {
                        Err(Failure::Unknown("another leader was elected before the answer came".to_owned()))
                    }
                }
            };
            // A forced yield before the call is placed would let later sends overtake it.
            (Some(first), unconstrained(tried).await)
        }
        _ => (None, Err(Failure::NotLeader { leader: None })),
    };
    let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); sends]);
    assert_eq!(outcomes.len(), sends, "each send has one outcome");
    Tried { first, outcomes }
}

async fn serve_here(broker: &Broker, replica: &Replica, loads: &mut [Load]) -> Vec<Outcome> {
    let mut tickets = Vec::with_capacity(loads.len());
    let packed = loads.iter_mut().map(|load| {
        tickets.push(&mut load.tickets);
        Packed {
            hosts: load.hosts,
            messages: &load.messages,
        }
    });
    let bundles = Unpacked::of(packed).expect("the bundler wrote them");
    let mut served = pin!(send_bundles(broker, replica, &bundles, None));
    // They are proposed before anything is awaited.
    let at_once = poll!(&mut served);
    tickets.into_iter().flatten().for_each(Ticket::handed_on);
    match at_once {
        Poll::Ready(outcomes) => outcomes,
        Poll::Pending => served.await,
    }
}

async fn call(
    broker: &Broker,
    (leader, group): (&str, u16),
    (first, sends): (ForwardMark, usize),
    loads: &mut [Load],
    deadline: Instant,
) -> Vec<Outcome> {
    let question = {
        let bundles = loads.iter().map(Load::packed).collect();
        let call = Call::Sends(Sends { group, first, bundles });
        Question {
            kind: call.kind(),
            payload: call.encode(),
            requests: sends as u32,
        }
    };
    // What nobody waits for may take its time.
    let awaited = loads.iter().map(|load| load.awaited).sum();
    let mut tickets = Vec::with_capacity(sends);
    tickets.extend(loads.iter_mut().flat_map(|load| &mut load.tickets));
    broker.metrics.forwarded.inc_by(sends as u64);
    let started = Instant::now();
    let answer = ask(broker, leader, question, deadline, &mut tickets).await;
    observe_times(&broker.metrics.forward_seconds, started.elapsed(), awaited);
    let outcomes = match answer {
        Ok(answer) => decode_outcomes(answer, sends),
        Err(error) => vec![Err(failed(leader, &error)); sends],
    };
    // A node that stored one of them, or judged it, leads.
    let leads = |outcome: &Outcome| matches!(outcome, Ok(_) | Err(Failure::Answer { .. }));
    let failure = match outcomes.iter().any(leads) {
        true => None,
        false => outcomes.iter().find_map(|outcome| outcome.as_ref().err()),
    };
    note_leader(&broker.leaderships, group, leader, failure);
    outcomes
}
