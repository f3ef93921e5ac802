//! Collects the load of all Raft groups for the planner.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_controller::planning::{GroupLoad, Loads};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout_at;

use super::execute::read;
use super::leader_handlers::requests::reads;

/// Timeout for the reports of all leaders together.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent requests.
const CONCURRENT_REQUESTS_MAX: usize = 64;

/// Fetches the load from the leaders of all Raft groups. Groups whose leader does not respond in time are omitted.
pub fn gather(broker: &Arc<Broker>) -> BoxFuture<'_, Loads> {
    Box::pin(async move {
        let deadline = tokio::time::Instant::now() + GATHER_TIMEOUT;
        let requests = broker.directory.groups().into_iter().map(|(group, _)| async move {
            let report = read(broker, group, &reads::Load {}).await.ok()?.value?;
            Some((group, report))
        });
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX);
        let mut loads = Loads::default();
        while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
            let Some((group, report)) = response else { continue };
            let queues = report.queues.into_iter();
            let load = GroupLoad {
                queues: queues.map(|(topic, queue, rate)| ((topic, queue), rate)).collect(),
                others: report.others,
            };
            loads.insert(group, load);
        }
        loads
    })
}
