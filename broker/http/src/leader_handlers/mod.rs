//! Serves a [`LeaderRequest`] on the node that leads the Raft group.

pub mod consumers;
mod digest;
pub mod keys;
pub mod links;
pub mod load;
pub mod messages;
pub mod raft_group;
pub mod requests;
pub mod segments;
pub mod waiting;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use flotilla_api::positions::Position;
use flotilla_api::remoting::bodies;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::leader_call::{CallFamily, LeaderCall};
use flotilla_controller::features::Feature;
use flotilla_leader_requests::leader::{light, offset, undecided};
use flotilla_replica::Replica;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_tasks::bucket_proof;
use flotilla_transport::peer::CallKind;
use futures_util::future::BoxFuture;
use requests::{LeaderRead, LeaderRequest, LeaderWrite, reads, writes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::local_metadata::epoch;
use crate::problem::Problem;
use crate::response::ApiResponse;

/// Timeout of a write, including the wait for a leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read waits for a leader before it falls back to the local replica.
const FRESH_READ_TIMEOUT: Duration = Duration::from_millis(2_500);

impl CallFamily for LeaderRequest {
    type Reply = ApiResponse;
    type Error = Problem;

    const FAILS_FAST: bool = false;

    fn feature(&self) -> Option<Feature> {
        match self {
            Self::Read(LeaderRead::IncompleteTopics | LeaderRead::LightProgress { .. }) => Some(Feature::Completeness),
            Self::Read(LeaderRead::LatestValue { .. }) => Some(Feature::Compaction),
            Self::Read(LeaderRead::WaitingWithKey { .. })
            | Self::Write(LeaderWrite::DecideTransaction { .. } | LeaderWrite::DeleteOffsets { .. }) => {
                Some(Feature::FailingConsumers)
            }
            _ => None,
        }
    }

    fn timeout(&self) -> Duration {
        if self.is_write() {
            WRITE_TIMEOUT
        } else {
            FRESH_READ_TIMEOUT
        }
    }

    fn is_idempotent(&self) -> bool {
        !self.is_write()
    }

    fn serve<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        deadline: tokio::time::Instant,
    ) -> BoxFuture<'a, Result<ApiResponse, Problem>> {
        Box::pin(serve(broker, replica, self, deadline.into_std()))
    }

    fn encode(&self, _: &Broker, raft_group: u16) -> (CallKind, Bytes) {
        let request = [&raft_group.to_be_bytes()[..], &bodies::to_bytes(self)].concat();
        (CallKind::Admin, request.into())
    }

    fn decode(reply: Bytes) -> Result<ApiResponse, Problem> {
        match serde_json::from_slice(&reply) {
            Ok(LeaderReply::Answer(response)) => Ok(response),
            Ok(LeaderReply::Problem(problem)) => Err(problem),
            Err(error) => Err(Problem::unavailable(format!("malformed response from the leader: {error}")).unknown()),
        }
    }
}

/// Serves a request on this node, which leads the Raft group.
async fn serve(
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
    let timed_out = |_| Problem::unavailable("timed out waiting for a quorum to confirm the read");
    timeout(left, confirmed).await.map_err(timed_out)??;
    let value = serve_read(broker, replica, part).await?;
    Ok(ApiResponse::ok(value, epoch(broker)))
}

async fn serve_write(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    part: &LeaderWrite,
    deadline: Instant,
) -> Result<ApiResponse, Problem> {
    let value = match part {
        LeaderWrite::Digest => to_json::<writes::Digest>(digest::compare(broker, replica, deadline).await?),
        LeaderWrite::DecideTransaction {
            topic,
            position,
            decision,
        } => {
            let position = Position::from_i64(*position).ok_or_else(|| Problem::malformed("invalid position"))?;
            to_json::<writes::DecideTransaction>(
                undecided::decide(broker, replica, Some(topic), position, *decision).await?,
            )
        }
        LeaderWrite::DeleteOffsets { consumer_group, topic } => {
            consumers::delete_offsets(replica, consumer_group, topic).await?;
            Value::Null
        }
        LeaderWrite::TransferLeader { node } => {
            to_json::<writes::TransferLeader>(raft_group::transfer(broker, replica, node).await?)
        }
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
    | LeaderRead::WaitingWithKey { topic, .. }
    | LeaderRead::Place { topic, .. }
    | LeaderRead::Key { topic, .. }
    | LeaderRead::LatestValue { topic, .. } = part
    {
        offset::check_not_replaced(replica, broker.directory.topic(topic).as_deref())?;
    }
    Ok(match part {
        LeaderRead::Group => to_json::<reads::Group>(raft_group::describe_group(broker, replica)),
        LeaderRead::Queues { topic } => to_json::<reads::Queues>(segments::bounds(replica, topic)),
        LeaderRead::Waiting { topic, undecided, max } => {
            to_json::<reads::Waiting>(waiting::in_group(replica, topic, *undecided, *max).await?)
        }
        LeaderRead::WaitingWithKey { topic, key } => {
            to_json::<reads::WaitingWithKey>(messages::waiting_with_key(replica, topic, key).await?)
        }
        LeaderRead::Link { link } => to_json::<reads::Link>(links::report(broker, replica, link)),
        LeaderRead::IncompleteTopics => {
            let incomplete = bucket_proof::incomplete_topics(broker, replica).await;
            to_json::<reads::IncompleteTopics>(incomplete.map_err(|error| Problem::unavailable(format!("{error:#}")))?)
        }
        LeaderRead::LightProgress { consumer_group } => {
            let queues = light::lag::of_consumer_group(broker, replica, consumer_group).await?;
            to_json::<reads::LightProgress>(queues.map(|queues| consumers::describe_queues(replica, queues)))
        }
        LeaderRead::Load => to_json::<reads::Load>(load::report(replica)),
        LeaderRead::Members { consumer_group } => {
            to_json::<reads::Members>(consumers::members(replica, consumer_group.as_deref()))
        }
        LeaderRead::Progress { topics } => {
            to_json::<reads::Progress>(consumers::local_progress(broker, replica, topics))
        }
        LeaderRead::Place {
            topic,
            queue,
            offset,
            max,
        } => to_json::<reads::Place>(messages::by_offset(broker, replica, topic, *queue, *offset, *max).await?),
        LeaderRead::Key {
            topic,
            key,
            max,
            since,
            until,
            queue,
        } => to_json::<reads::Key>(messages::with_key(replica, topic, key, (*since, *until), *queue, *max).await?),
        LeaderRead::LatestValue {
            topic,
            queue,
            generation,
            key,
        } => to_json::<reads::LatestValue>(keys::in_segment(replica, topic, *queue, *generation, key).await?),
        LeaderRead::Position { position } => {
            to_json::<reads::Position>(messages::at_position(replica, *position).await?)
        }
    })
}

/// Converts a value to the untyped JSON that nodes exchange.
fn to_json<C: LeaderCall>(value: C::Response) -> Value {
    serde_json::to_value(value).expect("responses between nodes have only string or numeric keys")
}

/// The leader's reply to a forwarded request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LeaderReply {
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
