//! Calls the leader of a Raft group, on this node or one hop away.
//!
//! A request is a struct that names its response ([`LeaderCall`]). [`leader_calls!`](crate::leader_calls) defines such
//! structs together with their *family*: the enum that travels between nodes, and that one function serves.
//! [`call_leader`] checks the feature level, finds the leader and retries. [`super::envelopes`] has the bytes.
//!
//! Clients' requests take another path (`flotilla_leader_requests::forward`), which keeps their order and their origin.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_api::remoting::bodies;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::Replica;
use flotilla_transport::peer::CallKind;
use futures_util::future::{BoxFuture, try_join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::leader_retry::{CallError, FORWARD_TIMEOUT, LeaderRetry, classify_rpc_error};
use super::{Broker, RoutingKey};

/// A request to the leader of a Raft group.
pub trait LeaderCall: Send {
    type Family;
    type Response: Serialize + DeserializeOwned + Send;

    fn into_family(self) -> Self::Family;

    /// Encodes the response as JSON.
    fn respond(response: &Self::Response) -> Bytes {
        bodies::to_bytes(response)
    }
}

/// Defines a family of calls as an enum, and in a module one [`LeaderCall`] per variant. Each variant is followed by
/// `=> its response`.
#[macro_export]
macro_rules! leader_calls {
    (
        $(#[$attribute:meta])*
        pub enum $family:ident in mod $module:ident {$(
            $(#[$variant_attribute:meta])*
            $call:ident $({ $($(#[$field_attribute:meta])* $field:ident: $kind:ty),* $(,)? })? $(($request:ty))? => $response:ty,
        )*}
    ) => {
        $(#[$attribute])*
        pub enum $family {$(
            $(#[$variant_attribute])*
            $call $({ $($(#[$field_attribute])* $field: $kind),* })? $(($request))?,
        )*}

        pub mod $module {
            use super::*;
            $(
                #[derive(Clone, Debug)]
                pub struct $call { $($(pub $field: $kind),*)? $(pub request: $request)? }

                impl $crate::leader_call::LeaderCall for $call {
                    type Family = $family;
                    type Response = $response;

                    fn into_family(self) -> $family {
                        $family::$call $({ $($field: self.$field),* })? $((std::convert::identity::<$request>(self.request)))?
                    }
                }
            )*
        }
    };
}

/// How the calls of a family travel, and who serves them.
pub trait CallFamily: Send + Sync {
    /// The response, before it is parsed as that of one call.
    type Reply: Send;
    type Error: CallError;

    /// Whether a replica that is hidden from clients for a recovery serves these calls.
    const REACHES_HIDDEN: bool = false;
    /// Whether retries end early if the Raft group has had no leader for a long time.
    const FAILS_FAST: bool = true;

    /// Returns the feature from which all nodes understand the call, unless all releases do.
    fn feature(&self) -> Option<Feature>;

    /// Returns the time after which no attempt starts.
    fn timeout(&self) -> Duration {
        FORWARD_TIMEOUT
    }

    /// Returns whether the call is retried after an unknown outcome.
    fn is_idempotent(&self) -> bool {
        true
    }

    /// Serves the call on this node, which leads.
    fn serve<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Self::Reply, Self::Error>>;

    fn encode(&self, broker: &Broker, raft_group: u16) -> (CallKind, Bytes);

    fn decode(reply: Bytes) -> Result<Self::Reply, Self::Error>;
}

/// Makes a call to the leader that owns `key`, and parses its response.
pub async fn call<C>(broker: &Arc<Broker>, key: RoutingKey<'_>, call: C) -> Result<C::Response, Failure>
where
    C: LeaderCall<Family: CallFamily<Reply = Bytes, Error = Failure>>,
{
    let reply = call_leader(broker, key, &call.into_family()).await?;
    Ok(bodies::from_bytes(&reply)?)
}

/// Makes a [`call`] to the leaders of several Raft groups concurrently, and fails if any does.
pub async fn call_each<C>(
    broker: &Arc<Broker>,
    raft_groups: impl IntoIterator<Item = u16>,
    request: C,
) -> Result<Vec<C::Response>, Failure>
where
    C: LeaderCall<Family: CallFamily<Reply = Bytes, Error = Failure>> + Clone,
{
    let mut calls = Vec::new();
    for raft_group in raft_groups {
        calls.push(call(broker, RoutingKey::Group(raft_group), request.clone()));
    }
    try_join_all(calls).await
}

/// Makes a call to the leader that owns `key`, and retries as [`LeaderRetry`] decides.
pub fn call_leader<'a, F: CallFamily>(
    broker: &'a Arc<Broker>,
    key: RoutingKey<'a>,
    call: &'a F,
) -> BoxFuture<'a, Result<F::Reply, F::Error>> {
    Box::pin(async move {
        if let Some(feature) = call.feature().filter(|feature| !broker.directory.allows(*feature)) {
            let level = feature.level();
            let reason = format!("the request needs feature level {level}; see `flotilla upgrade status`");
            return Err(Failure::refused(reason).into());
        }
        let retry = LeaderRetry::until(Instant::now() + call.timeout());
        let retry = if F::FAILS_FAST {
            retry
        } else {
            retry.without_fail_fast()
        };
        let deadline = retry.deadline();
        let once = |group, leadership| async move { attempt(broker, group, &leadership, call, deadline).await };
        retry.run_call(broker, key, call.is_idempotent(), once).await
    })
}

async fn attempt<F: CallFamily>(
    broker: &Arc<Broker>,
    raft_group: u16,
    leadership: &Leadership,
    call: &F,
    deadline: Instant,
) -> Result<F::Reply, F::Error> {
    let (leaderships, not_leader) = (&broker.leaderships, Failure::NotLeader { leader: None });
    let led = if F::REACHES_HIDDEN {
        leaderships.led_even_if_hidden(raft_group)
    } else {
        leaderships.led(raft_group)
    };
    if let Some(replica) = led {
        let seen = replica.group.leadership();
        return tokio::select! {
            biased;
            served = call.serve(broker, &replica, deadline) => served,
            _ = replica.group.leadership_changed(&seen), if call.is_idempotent() => Err(not_leader.into()),
        };
    }
    let node = match leadership.leader.as_deref() {
        Some(leader) if leader != broker.node => leader.to_owned(),
        // Another member may know the leader. If it hangs, only an idempotent call can be repeated elsewhere.
        _ => broker
            .other_member(raft_group)
            .filter(|_| call.is_idempotent())
            .ok_or(not_leader.clone())?,
    };
    let (kind, request) = call.encode(broker, raft_group);
    let reply = tokio::select! {
        biased;
        reply = broker.peers.call_kind(&node, kind, request, deadline.into_std()) => reply,
        // An unresponsive leader must not block a call that its successor could serve.
        () = leaderships.leader_replaced(raft_group, leadership), if call.is_idempotent() => {
            return Err(not_leader.into());
        }
    };
    let reply = reply.inspect_err(|_| leaderships.reported.invalidate(raft_group, &node));
    let reply = reply.map_err(|error| match classify_rpc_error(&node, &error) {
        Failure::Unknown(reason) if call.is_idempotent() => Failure::Unavailable(reason),
        failure => failure,
    });
    let outcome = reply.map_err(F::Error::from).and_then(F::decode);
    if let Err(error) = &outcome
        && let failure @ Failure::NotLeader { .. } = error.as_failure()
    {
        leaderships.record_response(raft_group, &node, Some(&failure));
    }
    outcome
}

/// Limits the time for which a leader serves an idempotent call. A partitioned one may never learn the outcome.
pub async fn within<T>(deadline: Instant, served: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = || Failure::Unavailable("timed out waiting for a quorum".to_owned());
    tokio::time::timeout_at(deadline, served)
        .await
        .unwrap_or_else(|_| Err(late()))
}
