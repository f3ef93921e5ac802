//! Runs a request on the leader of a Raft group, locally or one hop away.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use flotilla_base::peer::{self, CallKind};
use flotilla_cluster::context::leader_retry::LeaderRetry;
use flotilla_cluster::context::{Broker, Directory};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::leader_handlers::{LeaderReply, serve, serve_read};
use super::leader_request::{LeaderRead, LeaderRequest, LeaderWrite};
use super::local_metadata::group_number;
use super::problem::Problem;
use super::response::ApiResponse;
use super::response::ReadResult;

/// Timeout of a write, including the wait for a leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read waits for a leader before it falls back to the local replica.
const FRESH_READ_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Reads from the leader of a Raft group, or from the local replica if no leader is reachable.
pub async fn read<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: &LeaderRead,
) -> Result<ReadResult<T>, Problem> {
    let ReadResult { value, stale } = read_json(broker, raft_group, part).await?;
    let value =
        serde_json::from_value(value).map_err(|error| malformed_response(&broker.directory, raft_group, &error))?;
    Ok(ReadResult { value, stale })
}

async fn read_json(broker: &Arc<Broker>, raft_group: u16, part: &LeaderRead) -> Result<ReadResult<Value>, Problem> {
    let problem = match at_leader(broker, raft_group, &LeaderRequest::Read(part.clone())).await {
        Ok(response) => return Ok(ReadResult::fresh(response.body)),
        // That read is expensive, and its caller has no use for a stale result.
        Err(problem) if problem.is_retryable() && !matches!(part, LeaderRead::LightProgress { .. }) => problem,
        Err(problem) => return Err(problem),
    };
    match broker.replicas.get(raft_group) {
        Some(replica) => Ok(ReadResult {
            value: serve_read(broker, &replica, part).await?,
            stale: true,
        }),
        None => Err(problem),
    }
}

/// Runs [`read`] on several Raft groups concurrently. Yields `None` for a group that cannot be read at all.
pub async fn read_all<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: &[u16],
    part: &LeaderRead,
) -> Vec<(u16, Option<ReadResult<T>>)> {
    let reads = groups
        .iter()
        .map(|group| async move { (*group, read(broker, *group, part).await.ok()) });
    join_all(reads).await
}

/// Runs a write on the leader of a Raft group.
pub async fn write<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: LeaderWrite,
) -> Result<ApiResponse<T>, Problem> {
    let ApiResponse { status, body, epoch } = at_leader(broker, raft_group, &LeaderRequest::Write(part)).await?;
    let body = serde_json::from_value(body)
        .map_err(|error| malformed_response(&broker.directory, raft_group, &error).unknown())?;
    Ok(ApiResponse { status, body, epoch })
}

fn malformed_response(directory: &Directory, raft_group: u16, error: &serde_json::Error) -> Problem {
    Problem::unavailable(format!(
        "malformed response from {}: {error}",
        directory.group_name(raft_group)
    ))
}

/// Runs a request on the leader of a Raft group, locally or one hop away, and retries until the timeout.
pub async fn at_leader(broker: &Arc<Broker>, raft_group: u16, part: &LeaderRequest) -> Result<ApiResponse, Problem> {
    let timeout = if part.is_write() {
        WRITE_TIMEOUT
    } else {
        FRESH_READ_TIMEOUT
    };
    let deadline = Instant::now() + timeout;
    let mut retry = LeaderRetry::until(deadline.into()).without_fail_fast();
    loop {
        let seen = broker.leaderships.of(raft_group);
        let problem = match attempt(broker, raft_group, part, seen.leader.as_deref(), deadline).await {
            Err(problem) if problem.is_retryable() => problem,
            outcome => return outcome,
        };
        if part.is_write() {
            // The Raft group may have been removed in the meantime.
            group_number(broker, &broker.directory.group_name(raft_group)).map_err(Problem::refused)?;
        }
        let Some(again) = retry.after_backoff(broker, raft_group, &seen) else {
            return Err(if part.is_write() { problem.refused() } else { problem });
        };
        retry.wait(broker, again).await;
    }
}

async fn attempt(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: &LeaderRequest,
    leader: Option<&str>,
    deadline: Instant,
) -> Result<ApiResponse, Problem> {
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
    part: &LeaderRequest,
    deadline: Instant,
) -> Result<ApiResponse, Problem> {
    let mut request = BytesMut::new();
    request.put_u16(raft_group);
    request.extend(serde_json::to_vec(part).map_err(|error| Problem::malformed(error.to_string()))?);
    let call = broker
        .peers
        .call_kind(leader, CallKind::Admin, request.freeze(), deadline);
    let reply = match call.await {
        Ok(reply) => reply,
        Err(error) if peer::surely_not_sent(&error) => {
            broker.leaderships.reported.invalidate(raft_group, leader);
            return Err(Problem::not_leader());
        }
        Err(error) => {
            let problem = Problem::unavailable(format!("request to leader {leader} failed: {error}"));
            return Err(if part.is_write() { problem.unknown() } else { problem });
        }
    };
    match serde_json::from_slice(&reply) {
        Ok(LeaderReply::Answer(response)) => Ok(response),
        Ok(LeaderReply::Problem(problem)) => {
            if problem.not_leader {
                broker.leaderships.reported.invalidate(raft_group, leader);
            }
            Err(problem)
        }
        Err(error) => Err(Problem::unavailable(format!("malformed response from {leader}: {error}")).unknown()),
    }
}
