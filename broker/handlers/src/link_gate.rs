//! Withholds the messages of a mirrored topic from a consumer group that is still active at the link's source.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::context::cutover::consumes_at_source;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::cutover::{CALL_CODE, CutoverCall};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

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
