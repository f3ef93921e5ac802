//! Runs the part of an operation that needs the leader of a Raft group, and turns its outcome into that of HTTP.

use std::sync::Arc;

use flotilla_cluster_view::leader_call::{LeaderCall, call_leader};
use flotilla_cluster_view::{Broker, RoutingKey};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::leader_handlers::requests::{LeaderRead, LeaderRequest, LeaderWrite};
use super::leader_handlers::serve_read;
use super::local_metadata::group_number;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// Reads from the leader of a Raft group, or from the local replica if no leader is reachable.
pub async fn read<C: LeaderCall<Family = LeaderRead> + Clone + Sync>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: &C,
) -> Result<ReadResult<C::Response>, Problem> {
    let ReadResult { value, stale } = read_json(broker, raft_group, part.clone().into_family()).await?;
    let value = parse(broker, raft_group, value)?;
    Ok(ReadResult { value, stale })
}

async fn read_json(broker: &Arc<Broker>, raft_group: u16, part: LeaderRead) -> Result<ReadResult<Value>, Problem> {
    // These reads are expensive, or their callers have no use for a stale result.
    let may_be_stale = !matches!(part, LeaderRead::LightProgress { .. } | LeaderRead::Load);
    let request = LeaderRequest::Read(part.clone());
    let problem = match call_leader(broker, RoutingKey::Group(raft_group), &request).await {
        Ok(response) => return Ok(ReadResult::fresh(response.body)),
        Err(problem) if problem.is_retryable() && may_be_stale => problem,
        Err(problem) => return Err(problem),
    };
    let replica = broker.replicas.get(raft_group).ok_or(problem)?;
    serve_read(broker, &replica, &part).await.map(ReadResult::stale)
}

/// Runs [`read`] on several Raft groups concurrently. Yields `None` for a group that cannot be read at all.
pub async fn read_each<C: LeaderCall<Family = LeaderRead> + Clone + Sync>(
    broker: &Arc<Broker>,
    groups: &[u16],
    part: &C,
) -> Vec<Option<ReadResult<C::Response>>> {
    let try_read = |group: u16| async move { read(broker, group, part).await.ok() };
    join_all(groups.iter().copied().map(try_read)).await
}

/// Returns the responses of the Raft groups that can be read. The result is stale if one of them is stale or missing.
pub async fn read_all<C: LeaderCall<Family = LeaderRead> + Clone + Sync>(
    broker: &Arc<Broker>,
    groups: &[u16],
    part: &C,
) -> ReadResult<Vec<C::Response>> {
    let found = read_each(broker, groups, part).await;
    ReadResult {
        stale: found.iter().any(|found| found.as_ref().is_none_or(|found| found.stale)),
        value: found.into_iter().flatten().map(|found| found.value).collect(),
    }
}

/// Runs a write on the leader of a Raft group.
pub async fn write<C: LeaderCall<Family = LeaderWrite>>(
    broker: &Arc<Broker>,
    raft_group: u16,
    part: C,
) -> Result<ApiResponse<C::Response>, Problem> {
    let (name, request) = (
        broker.directory.group_name(raft_group),
        LeaderRequest::Write(part.into_family()),
    );
    let ApiResponse { status, body, epoch } = match call_leader(broker, RoutingKey::Group(raft_group), &request).await {
        // The Raft group may have been removed in the meantime.
        Err(problem) if problem.is_retryable() => {
            return Err(group_number(broker, &name).err().unwrap_or(problem).refused());
        }
        outcome => outcome?,
    };
    let body = parse(broker, raft_group, body).map_err(Problem::unknown)?;
    Ok(ApiResponse { status, body, epoch })
}

fn parse<T: DeserializeOwned>(broker: &Broker, raft_group: u16, body: Value) -> Result<T, Problem> {
    serde_json::from_value(body).map_err(|error| {
        let name = broker.directory.group_name(raft_group);
        Problem::unavailable(format!("malformed response from {name}: {error}"))
    })
}
