//! Asks the leader of a Raft group to do its part of an operation, here or one hop away.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::answer::Answer;
use super::answer::Read;
use super::leader_part::{Reply, serve, serve_read};
use super::own_copy::group_number;
use super::part::{Part, ReadPart, WritePart};
use super::problem::Problem;
use crate::cluster::pursuit::Pursuit;
use crate::cluster::{Broker, Directory};
use crate::peer::{self, CallKind};

/// How long an operation may take, waiting for a leader included.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a read waits for a leader before this node's own copy is shown.
const FRESH_READ_WAIT_MAX: Duration = Duration::from_millis(2_500);

/// What the leader of a Raft group answers, or the replica here when no leader can be reached.
pub async fn read<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: &ReadPart,
) -> Result<Read<T>, Problem> {
    let Read { value, stale } = read_plain(broker, raft_group, part).await?;
    let value = serde_json::from_value(value).map_err(|error| garbled(&broker.directory, raft_group, &error))?;
    Ok(Read { value, stale })
}

async fn read_plain(broker: &Arc<Broker>, raft_group: u16, part: &ReadPart) -> Result<Read<Value>, Problem> {
    let problem = match at_leader(broker, raft_group, &Part::Read(part.clone())).await {
        Ok(answer) => return Ok(Read::fresh(answer.body)),
        Err(problem) if problem.may_pass() => problem,
        Err(problem) => return Err(problem),
    };
    match broker.replicas.get(raft_group) {
        Some(replica) => Ok(Read {
            value: serve_read(broker, &replica, part).await?,
            stale: true,
        }),
        None => Err(problem),
    }
}

/// [`read`] of several Raft groups at once; `None` for a group that cannot be read at all.
pub async fn read_all<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: &[u16],
    part: &ReadPart,
) -> Vec<(u16, Option<Read<T>>)> {
    let asked = groups
        .iter()
        .map(|group| async move { (*group, read(broker, *group, part).await.ok()) });
    join_all(asked).await
}

/// Has the leader of a Raft group do something.
pub async fn write<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: WritePart,
) -> Result<Answer<T>, Problem> {
    let Answer { status, body, epoch } = at_leader(broker, raft_group, &Part::Write(part)).await?;
    let body =
        serde_json::from_value(body).map_err(|error| garbled(&broker.directory, raft_group, &error).unknown())?;
    Ok(Answer { status, body, epoch })
}

fn garbled(directory: &Directory, raft_group: u16, error: &serde_json::Error) -> Problem {
    Problem::unavailable(format!(
        "garbled answer of {}: {error}",
        directory.group_name(raft_group)
    ))
}

/// Has the leader of a Raft group do its part, here or one hop away.
pub async fn at_leader(broker: &Arc<Broker>, raft_group: u16, part: &Part) -> Result<Answer, Problem> {
    let patience = if part.is_write() {
        OPERATION_TIME_MAX
    } else {
        FRESH_READ_WAIT_MAX
    };
    let deadline = Instant::now() + patience;
    let mut pursuit = Pursuit::until(deadline.into()).without_giving_up();
    loop {
        let seen = broker.leaderships.of(raft_group);
        let problem = match attempt(broker, raft_group, part, seen.leader.as_deref(), deadline).await {
            Err(problem) if problem.may_pass() => problem,
            outcome => return outcome,
        };
        if part.is_write() {
            // The Raft group may have ended meanwhile.
            group_number(broker, &broker.directory.group_name(raft_group)).map_err(Problem::refused)?;
        }
        let Some(again) = pursuit.later(broker, raft_group, &seen) else {
            return Err(if part.is_write() { problem.refused() } else { problem });
        };
        pursuit.wait(broker, again).await;
    }
}

async fn attempt(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: &Part,
    leader: Option<&str>,
    deadline: Instant,
) -> Result<Answer, Problem> {
    match leader {
        Some(leader) if leader != broker.node => call_leader(broker, leader, raft_group, part, deadline).await,
        Some(_) => match broker.replicas.get(raft_group) {
            Some(replica) => serve(broker, &replica, part, deadline).await,
            None => Err(Problem::not_leader()),
        },
        None => Err(Problem::not_leader()),
    }
}

async fn call_leader(
    broker: &Broker,
    leader: &str,
    raft_group: u16,
    part: &Part,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let mut request = BytesMut::new();
    request.put_u16(raft_group);
    request.extend(serde_json::to_vec(part).map_err(|error| Problem::malformed(error.to_string()))?);
    let asked = broker
        .peers
        .call_kind(leader, CallKind::Admin, request.freeze(), deadline);
    let reply = match asked.await {
        Ok(reply) => reply,
        Err(error) if peer::surely_not_sent(&error) => {
            broker.leaderships.told.forget(raft_group, leader);
            return Err(Problem::not_leader());
        }
        Err(error) => {
            let problem = Problem::unavailable(format!("ask the leader {leader}: {error}"));
            return Err(if part.is_write() { problem.unknown() } else { problem });
        }
    };
    match serde_json::from_slice(&reply) {
        Ok(Reply::Answer(answer)) => Ok(answer),
        Ok(Reply::Problem(problem)) => {
            if problem.not_leader {
                broker.leaderships.told.forget(raft_group, leader);
            }
            Err(problem)
        }
        Err(error) => Err(Problem::unavailable(format!("garbled reply of {leader}: {error}")).unknown()),
    }
}
