//! Forwards long polls to a node with a replica, and waits there. Used when the ingress has no replica.
//!
//! A pull goes to a follower in this node's zone if the leader is in another one, because traffic between zones is slower
//! and often costs money. Everything else goes to the leader, as does a pull that the follower cannot serve.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::leader_retry::{BACKOFF_MIN, LeaderRetry};
use flotilla_cluster_view::replies::decode_reply;
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_errors::Failure;
use flotilla_raft_store::leadership::Leadership;
use tokio::time::Instant;

use super::{FORWARD_TIMEOUT, GroupRequest, call, rpc_of, send_rpc};
use crate::remoting::RemotingForm;

/// Forwards a long poll that lasts up to `timeout`.
pub async fn long_poll_at_owner<R: RemotingForm>(
    broker: &Arc<Broker>,
    key: RoutingKey<'_>,
    request: &R,
    origin: &Origin,
    timeout: Duration,
) -> Result<R::Response, Failure> {
    request.decode_response(forward_encoded(broker, key, &request.encode(), origin, timeout).await?)
}

async fn forward_encoded(
    broker: &Arc<Broker>,
    key: RoutingKey<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    timeout: Duration,
) -> Result<RemotingCommand, Failure> {
    let full = || Failure::overloaded("too many long polls on this node");
    let is_pull = matches!(request.code, request::PULL_MESSAGE | request::LITE_PULL_MESSAGE);
    // A pop has its permit already.
    let _permit = match is_pull && !timeout.is_zero() {
        true => Some(broker.clients.long_polls.acquire().ok_or_else(full)?),
        false => None,
    };
    let begun = Instant::now();
    let deadline = begun + timeout + FORWARD_TIMEOUT;
    let mut is_first = true;
    if is_pull
        && let Some(group) = broker.directory.owner(key)
        && let Some(follower) = follower_in_zone(broker, group)
    {
        let mark = None;
        let group_request = GroupRequest {
            group,
            request,
            origin,
            mark,
        };
        // The leader gets half of the time for a response, in case the follower hangs.
        let until = deadline - FORWARD_TIMEOUT / 2;
        if let Some(response) = Box::pin(pull_at_follower(broker, &follower, group_request, until)).await {
            return Ok(response);
        }
        is_first = false;
    }
    let try_once = |group, leadership: Leadership| {
        let mut request = request.clone();
        if !std::mem::take(&mut is_first) {
            // A retry waits only for the remainder of the client's timeout.
            let left = timeout.saturating_sub(begun.elapsed()).max(BACKOFF_MIN);
            let left_ms = i64::try_from(left.as_millis()).unwrap_or(i64::MAX);
            request.fields.set("suspendTimeoutMillis", left_ms);
        }
        async move {
            let group_request = GroupRequest {
                group,
                request: &request,
                origin,
                mark: None,
            };
            let target = leadership.leader.as_deref().map(str::to_owned);
            let node = target.or_else(|| broker.other_member(group));
            let node = node.ok_or(Failure::NotLeader { leader: None })?;
            tokio::select! {
                answered = call(broker, &node, group_request, true, deadline, None) => answered,
                // Let a new leader wake the pull: the old one may be unresponsive. Any failed request makes the leader
                // uncertain for a moment, which is no reason to send all long polls again.
                () = broker.leaderships.leader_replaced(group, &leadership) => Err(Failure::NotLeader { leader: None }),
            }
        }
    };
    LeaderRetry::until(deadline).run(broker, key, try_once).await
}

/// Returns another live node of this node's zone with a replica of the Raft group, unless the leader is in the zone.
fn follower_in_zone(broker: &Broker, raft_group: u16) -> Option<String> {
    let leader = broker.leaderships.of(raft_group).leader;
    let near: Vec<String> = broker.metadata.read(|metadata| {
        let is_near = |node: &str| metadata.share_zone(&broker.node, node);
        if leader.as_deref().is_some_and(is_near) {
            return None;
        }
        let members = metadata.groups.get(&raft_group)?.members.iter();
        let near = members.filter(|member| member.node != broker.node && is_near(&member.node));
        Some(near.map(|member| member.node.clone()).collect())
    })?;
    near.into_iter().find(|node| broker.peers.is_live(node))
}

/// Returns the follower's response if it has messages or none. Errors and offset corrections may be outdated there.
async fn pull_at_follower(
    broker: &Broker,
    node: &str,
    group_request: GroupRequest<'_>,
    deadline: Instant,
) -> Option<RemotingCommand> {
    let rpc = rpc_of(broker, group_request, true);
    let served = tokio::select! {
        reply = send_rpc(broker, node, rpc, deadline, &mut []) => decode_reply(reply.ok()?).ok()?,
        () = broker.peers.lost(node) => return None,
    };
    let is_final = matches!(
        served.code,
        response::SUCCESS | response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY
    );
    is_final.then_some(served)
}
