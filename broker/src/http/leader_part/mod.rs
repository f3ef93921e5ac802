//! The leader's part of an operation ([`Part`]), done on the node that leads the Raft group.

pub mod consumers;
mod digest;
pub mod load;
pub mod messages;
pub mod raft_group;
pub mod segments;
pub mod waiting;

use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::cluster::Broker;
use crate::http::answer::Answer;
use crate::http::own_copy::epoch;
use crate::http::part::{Part, ReadPart, WritePart};
use crate::http::problem::Problem;
use crate::replica::Replica;
use crate::replica::offset_commits::OffsetCommits;

/// Does a part on this node, which leads the Raft group.
pub(super) async fn serve(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    part: &Part,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let part = match part {
        Part::Write(part) => return serve_write(broker, replica, part, deadline).await,
        Part::Read(part) => part,
    };
    let left = deadline.saturating_duration_since(Instant::now());
    let confirmed = async {
        match part {
            ReadPart::Progress { .. } => Ok(OffsetCommits::settle(replica).await?),
            _ => Ok::<_, Problem>(replica.group.read_index().await?),
        }
    };
    match timeout(left, confirmed).await {
        Ok(confirmed) => confirmed?,
        Err(_) => return Err(Problem::unavailable("no majority confirmed the read in time")),
    }
    let value = serve_read(broker, replica, part).await?;
    Ok(Answer::ok(value, epoch(broker)))
}

async fn serve_write(
    broker: &Arc<Broker>,
    replica: &Replica,
    part: &WritePart,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let value = match part {
        WritePart::Digest => plain(digest::compare(broker, replica, deadline).await?),
        WritePart::TransferLeader { node } => plain(raft_group::transfer(broker, replica, node).await?),
    };
    Ok(Answer::ok(value, epoch(broker)))
}

/// Reads from a replica's own copy.
pub(super) async fn serve_read(broker: &Broker, replica: &Replica, part: &ReadPart) -> Result<Value, Problem> {
    Ok(match part {
        ReadPart::Group => plain(raft_group::group_here(broker, replica)),
        ReadPart::Queues { topic } => plain(segments::bounds(replica, topic)),
        ReadPart::Waiting { topic, undecided, max } => {
            plain(waiting::in_group(replica, topic, *undecided, *max).await?)
        }
        ReadPart::Load => plain(load::report(replica)),
        ReadPart::Members { consumer_group } => plain(consumers::members(replica, consumer_group.as_deref())),
        ReadPart::Progress { topics } => plain(consumers::progress_here(replica, topics)),
        ReadPart::Place {
            topic,
            queue,
            offset,
            max,
        } => plain(messages::by_place(broker, replica, topic, *queue, *offset, *max).await?),
        ReadPart::Key { topic, key, max } => plain(messages::with_key(replica, topic, key, *max).await?),
        ReadPart::Position { position } => plain(messages::at_position(replica, *position).await?),
    })
}

/// As it travels between nodes.
fn plain(value: impl Serialize) -> Value {
    serde_json::to_value(value).expect("what nodes tell each other has text or numbers as keys")
}

/// A part's way back from the leader.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Answer(Answer),
    Problem(Problem),
}

/// Serves a part another process asks for; registered with the peer listener.
pub async fn serve_forwarded(broker: &Arc<Broker>, mut request: Bytes, deadline: Instant) -> Result<Bytes, String> {
    let group = request.try_get_u16().map_err(|error| error.to_string())?;
    let part: Part = serde_json::from_slice(&request).map_err(|error| error.to_string())?;
    let outcome = match broker.leaderships.led(group) {
        Some(replica) => serve(broker, &replica, &part, deadline).await,
        None => Err(Problem::not_leader()),
    };
    let reply = match outcome {
        Ok(answer) => Reply::Answer(answer),
        Err(problem) => Reply::Problem(problem),
    };
    serde_json::to_vec(&reply)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}
