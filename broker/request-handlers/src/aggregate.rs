//! Aggregates partial results from Raft groups and nodes into cluster-wide responses. Tools often use only the first
//! broker's response, and any node may be that broker.
//!
//! The leader of each Raft group reports the state of its queues, once; every live node reports its own counters. Until
//! the feature level allows querying other nodes, each node reports only its own part, as in the first release.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::{Broker, Origin, calls};
use flotilla_controller::features::Feature;
use flotilla_errors::{Failure, successful};
use flotilla_leader_requests::forward::LeaderRequest;
use flotilla_leader_requests::requests::admin::GroupCall;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use crate::leaders;

/// How long another node may take to report its part.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects the responses of the leaders of these Raft groups. Fails if a group has no leader, because a missing part would look
/// like an empty one.
pub async fn group_responses<R: LeaderRequest>(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &R,
    origin: &Origin,
) -> Result<Vec<R::Response>, Failure> {
    let mut responses = Vec::new();
    if broker.directory.allows(Feature::WholeAnswers) {
        let calls: Vec<_> = groups
            .into_iter()
            .map(|group| leaders::to_group(broker, group, request, origin))
            .collect();
        responses = join_all(calls).await;
    } else {
        for replica in groups.into_iter().filter_map(|group| broker.leaderships.led(group)) {
            responses.push(request.serve(broker, &replica, origin).await);
        }
    }
    responses.into_iter().collect()
}

/// Like [`group_responses`], and parses each response.
pub async fn from_groups<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    call: GroupCall<'_>,
    origin: &Origin,
) -> Result<Vec<T>, Failure> {
    let responses = group_responses(broker, groups, &call, origin).await?;
    responses.iter().map(|body| decode_part(body)).collect()
}

/// Like [`from_groups`], but leaves out the Raft groups that have no leader and adds them to `leaderless`. Does not wait
/// again for those that are already in it.
pub async fn from_led_groups<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    mut groups: Vec<u16>,
    call: GroupCall<'_>,
    origin: &Origin,
    leaderless: &mut BTreeMap<u16, Failure>,
) -> Result<Vec<T>, Failure> {
    groups.retain(|group| !leaderless.contains_key(group));
    let calls = groups
        .iter()
        .map(|group| group_responses(broker, vec![*group], &call, origin));
    let calls: Vec<_> = calls.collect();
    let mut bodies = Vec::new();
    for (group, response) in groups.into_iter().zip(join_all(calls).await) {
        match response {
            Ok(response) => bodies.extend(response),
            Err(failure) if broker.leaderships.of(group).leader.is_none() => drop(leaderless.insert(group, failure)),
            Err(failure) => return Err(failure),
        }
    }
    bodies.iter().map(|body| decode_part(body)).collect()
}

/// Like [`from_groups`], for a tool's request that leaders serve with `leader::partial_response`.
pub async fn from_groups_untyped<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<Vec<T>, Failure> {
    let responses = group_responses(broker, groups, request, origin).await?.into_iter();
    responses
        .map(|response| decode_part(&successful(response)?.body))
        .collect()
}

fn decode_part<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    bodies::from_bytes(body).map_err(|error| Failure::Unknown(format!("failed to decode a partial response: {error}")))
}

/// Collects this node's result, `here`, and the responses of the other nodes to `request`.
pub async fn from_nodes<T: DeserializeOwned>(broker: &Broker, here: Option<T>, request: &RemotingCommand) -> Vec<T> {
    let mut parts = Vec::from_iter(here);
    if broker.directory.allows(Feature::WholeAnswers) {
        let responses = calls::call_other_nodes(broker, &PeerCall::Part(Cow::Borrowed(request)), PEER_TIMEOUT).await;
        parts.extend(
            responses
                .into_iter()
                .flatten()
                .filter_map(|response| decode_part(&response).ok()),
        );
    }
    parts
}
