//! Serves a [`LeaderRequest`] on the node that leads the Raft group.

pub mod consumers;
mod digest;
pub mod keys;
pub mod links;
pub mod load;
pub mod messages;
pub mod raft_group;
pub mod segments;
pub mod waiting;

use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, Bytes};
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_service::leader::{light, offset};
use flotilla_tasks::bucket_proof;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::leader_request::{LeaderRead, LeaderRequest, LeaderWrite};
use crate::local_metadata::epoch;
use crate::problem::Problem;
use crate::response::ApiResponse;

/// Serves a request on this node, which leads the Raft group.
pub(super) async fn serve(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    part: &LeaderRequest,
    deadline: Instant,
) -> Result<ApiResponse, Problem> {
    let part = match part {
        LeaderRequest::Write(part) => return serve_write(broker, replica, part, deadline).await,
        LeaderRequest::Read(part) => part,
    };
    let left = deadline.saturating_duration_since(Instant::now());
    let confirmed = async {
        match part {
            LeaderRead::Progress { .. } | LeaderRead::LightProgress { .. } => {
                Ok(OffsetCommits::read_barrier(replica).await?)
            }
            _ => Ok::<_, Problem>(replica.group.read_index().await?),
        }
    };
    match timeout(left, confirmed).await {
        Ok(confirmed) => confirmed?,
        Err(_) => {
            return Err(Problem::unavailable(
                "timed out waiting for a quorum to confirm the read",
            ));
        }
    }
    let value = serve_read(broker, replica, part).await?;
    Ok(ApiResponse::ok(value, epoch(broker)))
}

async fn serve_write(
    broker: &Arc<Broker>,
    replica: &Replica,
    part: &LeaderWrite,
    deadline: Instant,
) -> Result<ApiResponse, Problem> {
    let value = match part {
        LeaderWrite::Digest => to_json(digest::compare(broker, replica, deadline).await?),
        LeaderWrite::TransferLeader { node } => to_json(raft_group::transfer(broker, replica, node).await?),
    };
    Ok(ApiResponse::ok(value, epoch(broker)))
}

/// Reads from the local state of a replica.
pub(super) async fn serve_read(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    part: &LeaderRead,
) -> Result<Value, Problem> {
    if let LeaderRead::Queues { topic }
    | LeaderRead::Waiting { topic, .. }
    | LeaderRead::Place { topic, .. }
    | LeaderRead::Key { topic, .. }
    | LeaderRead::LatestValue { topic, .. } = part
    {
        offset::check_not_replaced(replica, broker.directory.topic(topic).as_deref())?;
    }
    Ok(match part {
        LeaderRead::Group => to_json(raft_group::describe_group(broker, replica)),
        LeaderRead::Queues { topic } => to_json(segments::bounds(replica, topic)),
        LeaderRead::Waiting { topic, undecided, max } => {
            to_json(waiting::in_group(replica, topic, *undecided, *max).await?)
        }
        LeaderRead::Link { link } => to_json(links::report(broker, replica, link)),
        LeaderRead::IncompleteTopics => {
            let incomplete = bucket_proof::incomplete_topics(broker, replica).await;
            to_json(incomplete.map_err(|error| Problem::unavailable(format!("{error:#}")))?)
        }
        LeaderRead::LightProgress { consumer_group } => {
            to_json(light::lag::of_consumer_group(broker, replica, consumer_group).await?)
        }
        LeaderRead::Load => to_json(load::report(replica)),
        LeaderRead::Members { consumer_group } => to_json(consumers::members(replica, consumer_group.as_deref())),
        LeaderRead::Progress { topics } => to_json(consumers::local_progress(replica, topics)),
        LeaderRead::Place {
            topic,
            queue,
            offset,
            max,
        } => to_json(messages::by_offset(broker, replica, topic, *queue, *offset, *max).await?),
        LeaderRead::Key { topic, key, max, since } => {
            to_json(messages::with_key(replica, topic, key, *since, *max).await?)
        }
        LeaderRead::LatestValue {
            topic,
            queue,
            generation,
            key,
        } => to_json(keys::in_segment(replica, topic, *queue, *generation, key).await?),
        LeaderRead::Position { position } => to_json(messages::at_position(replica, *position).await?),
    })
}

/// Converts a value to the untyped JSON that nodes exchange.
fn to_json(value: impl Serialize) -> Value {
    serde_json::to_value(value).expect("responses between nodes have only string or numeric keys")
}

/// The leader's reply to a forwarded request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum LeaderReply {
    Answer(ApiResponse),
    Problem(Problem),
}

/// Serves a request forwarded by another process. Registered with the peer listener.
pub fn serve_forwarded(
    broker: &Arc<Broker>,
    mut request: Bytes,
    deadline: Instant,
) -> BoxFuture<'_, Result<Bytes, String>> {
    Box::pin(async move {
        let group = request.try_get_u16().map_err(|error| error.to_string())?;
        let part: LeaderRequest = serde_json::from_slice(&request).map_err(|error| error.to_string())?;
        let outcome = match broker.leaderships.led(group) {
            Some(replica) => serve(broker, &replica, &part, deadline).await,
            None => Err(Problem::not_leader()),
        };
        let reply = match outcome {
            Ok(response) => LeaderReply::Answer(response),
            Err(problem) => LeaderReply::Problem(problem),
        };
        serde_json::to_vec(&reply)
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    })
}
