//! Withholds the messages of a mirrored topic from a consumer group that is still active at the link's source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::cutover::consumes_at_source;
use flotilla_cluster_view::leader_call::{call, call_each};
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::calls;
use flotilla_leader_requests::leader::not_applicable;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::topic_admin::EXACT_FIELD;

/// The longest wait of a request, so that its consumer repeats it before the coordinator's record of it expires.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// Returns whether a consumer must get an empty response.
pub fn is_closed(broker: &Broker, group: &str, topic: &str) -> bool {
    broker
        .metadata
        .read(|metadata| consumes_at_source(metadata, group, topic))
}

/// Tells the group's coordinator that a consumer is waiting, and waits up to `limit` for the group to become active.
pub async fn hold(broker: &Arc<Broker>, group: &str, topic: &str, limit: Duration) {
    let deadline = Instant::now() + limit.min(HOLD_MAX);
    let demand = calls::Demand {
        group: group.to_owned(),
        topic: topic.to_owned(),
    };
    if let Err(failure) = call(broker, RoutingKey::Members(group), demand).await {
        debug!(consumer_group = group, %failure, "failed to report a waiting consumer");
    }
    let mut epochs = broker.metadata.subscribe();
    while is_closed(broker, group, topic) && matches!(timeout_at(deadline, epochs.changed()).await, Ok(Ok(()))) {}
}

/// The messages that wait for each topic.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TimerMetrics {
    pub timing_count: BTreeMap<String, TimerCount>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct TimerCount {
    pub count: i64,
}

/// Tells the link of another cluster what still waits in this one.
pub async fn timer_metrics(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    if !request.fields.contains(EXACT_FIELD) || !broker.directory.allows(Feature::Completeness) {
        return Err(not_applicable::failure(request.code));
    }
    let parts = call_each(broker, broker.directory.group_numbers(), calls::CountWaiting {}).await?;
    let mut all = TimerMetrics::default();
    for (topic, count) in parts.into_iter().flatten() {
        all.timing_count.entry(topic).or_default().count += count as i64;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(&all)))
}
