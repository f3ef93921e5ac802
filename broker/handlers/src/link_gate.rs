//! Withholds the messages of a mirrored topic from a consumer group that is still active at the link's source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::context::cutover::consumes_at_source;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_controller::features::Feature;
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::cutover::{CALL_CODE, CutoverCall};
use flotilla_service::leader::not_applicable;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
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
    let demand = CutoverCall::Demand {
        group: group.to_owned(),
        topic: topic.to_owned(),
    };
    if let Err(failure) = call::<()>(broker, RoutingKey::Members(group), &demand).await {
        debug!(consumer_group = group, %failure, "failed to report a waiting consumer");
    }
    let mut epochs = broker.metadata.subscribe();
    while is_closed(broker, group, topic) && matches!(timeout_at(deadline, epochs.changed()).await, Ok(Ok(()))) {}
}

/// Executes a call at the leader that owns `key`.
pub async fn call<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    key: RoutingKey<'_>,
    call: &CutoverCall,
) -> Result<T, Failure> {
    let request = RemotingCommand::request(CALL_CODE).with_body(bodies::to_bytes(call));
    execute(broker, key, &request).await
}

/// Makes a call to the leaders of all Raft groups.
pub async fn call_all<T: DeserializeOwned>(broker: &Arc<Broker>, request: &CutoverCall) -> Result<Vec<T>, Failure> {
    let numbers = broker.directory.group_numbers().into_iter();
    let calls: Vec<_> = numbers
        .map(|number| call::<T>(broker, RoutingKey::Group(number), request))
        .collect();
    join_all(calls).await.into_iter().collect()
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
    let parts: Vec<BTreeMap<String, i64>> = call_all(broker, &CutoverCall::CountWaiting).await?;
    let mut all = TimerMetrics::default();
    for (topic, count) in parts.into_iter().flatten() {
        all.timing_count.entry(topic).or_default().count += count;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(&all)))
}

/// Executes an idempotent request at the leader that owns `key`, and decodes the body of its response.
pub async fn execute<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    key: RoutingKey<'_>,
    request: &RemotingCommand,
) -> Result<T, Failure> {
    let origin = Origin::local(broker);
    let response = forward::to_owner(broker, key, request, &origin, Idempotency::Idempotent).await?;
    match response.code {
        response::SUCCESS => Ok(bodies::from_bytes(&response.body)?),
        code => Err(Failure::with_code(code, response.remark.unwrap_or_default())),
    }
}
