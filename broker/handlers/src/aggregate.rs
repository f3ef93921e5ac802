//! Aggregates partial results from Raft groups and nodes into cluster-wide responses. Tools often use only the first
//! broker's response, and any node may be that broker.
//!
//! The leader of each Raft group reports the state of its queues, once; every live node reports its own counters. Until
//! the feature level allows querying other nodes, each node reports only its own part, as in the first release.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::context::calls::{self, PeerCall};
use flotilla_cluster::context::{Broker, Origin};
use flotilla_controller::features::Feature;
use flotilla_service::leader;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::node_stats::local_part;
use crate::leaders;

/// How long another node may take to report its part.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects the result that the leader of each Raft group returns with `leader::partial_response`. Fails if a group has
/// no leader, because a missing part would look like an empty one.
pub async fn from_groups<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<Vec<T>, Failure> {
    let responses = group_responses(broker, groups, request, origin).await?;
    responses.iter().map(|response| decode_part(&response.body)).collect()
}

/// Like [`from_groups`], but returns the undecoded responses.
pub async fn group_responses(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<Vec<RemotingCommand>, Failure> {
    let responses = if broker.directory.allows(Feature::WholeAnswers) {
        let groups = groups.into_iter();
        join_all(groups.map(|group| leaders::to_group(broker, group, request, origin))).await
    } else {
        let mut responses = Vec::new();
        for replica in groups.into_iter().filter_map(|group| broker.leaderships.led(group)) {
            responses.push(leader::serve(broker, &replica, request, origin).await);
        }
        responses
    };
    let check = |response: Result<RemotingCommand, Failure>| {
        response.and_then(|response| match response.code {
            response::SUCCESS => Ok(response),
            code => Err(Failure::with_code(code, response.remark.unwrap_or_default())),
        })
    };
    responses.into_iter().map(check).collect()
}

fn decode_part<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    bodies::from_bytes(body).map_err(|error| Failure::Unknown(format!("failed to decode a partial response: {error}")))
}

/// Collects the results of this node and of all other nodes that respond.
pub async fn from_nodes<T: DeserializeOwned>(broker: &Broker, request: &RemotingCommand) -> Vec<T> {
    let here = local_part(broker, request).ok();
    let mut parts: Vec<T> = here
        .and_then(|response| decode_part(&response.body).ok())
        .into_iter()
        .collect();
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
