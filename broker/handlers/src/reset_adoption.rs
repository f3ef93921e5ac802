//! Ends an offset reset when a pulling consumer has adopted it.
//!
//! A reset ends when the queue's consumer has certainly reached the target. When a pull returns the target, most
//! clients drop the queue, keep committing their old offset for up to 10 s, then commit the target and pull from there;
//! so a commit of exactly the target ends the reset. Other clients only pull from the target. That also ends it, but
//! only after the node has redirected them ([`flotilla_cluster::clients::notified_resets`]), because a consumer that
//! happens to be at the target may still hold earlier messages.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster::clients::Clients;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::pull_result::PullStatus;
use flotilla_service::leader::reset_offset::IS_NOTICED;
use tokio::time::{Instant, sleep};

/// How long to wait for the local replica to apply the end of a reset, and how often to check.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Records that a consumer was redirected by a reset, if the pull response says so.
pub fn record_redirect(clients: &Clients, consumer_group: &str, queue: RoutingKey<'_>, response: &RemotingCommand) {
    if response.code != response::PULL_OFFSET_MOVED
        || response.remark.as_deref() != Some(PullStatus::OffsetReset.remark())
    {
        return;
    }
    if let (RoutingKey::Queue(topic, number), Some(target)) = (queue, response.fields.i64("nextBeginOffset")) {
        clients.notified_resets.record(consumer_group, topic, number, target);
    }
}

/// Ends a reset if a consumer that was redirected now pulls from the target.
pub async fn end_if_reached(
    broker: &Arc<Broker>,
    consumer_group: &str,
    queue: RoutingKey<'_>,
    offset: i64,
    origin: &Origin,
) {
    let RoutingKey::Queue(topic, number) = queue else {
        return;
    };
    let connection = origin.connection.as_ref().map(|connection| connection.id);
    if let Some(target) = broker
        .clients
        .notified_resets
        .take((consumer_group, topic, number), offset, connection)
    {
        // Boxed, because this rare path must not enlarge the future of every pull.
        Box::pin(end(broker, consumer_group, topic, number, target, origin)).await;
    }
}

async fn end(broker: &Arc<Broker>, consumer_group: &str, topic: &str, number: u32, target: i64, origin: &Origin) {
    let mut update = RemotingCommand::request(codes::UPDATE_CONSUMER_OFFSET);
    update.fields.push("consumerGroup", consumer_group);
    update.fields.push("topic", topic);
    update.fields.push("queueId", i64::from(number));
    update.fields.push("commitOffset", target);
    update.fields.push(IS_NOTICED, target);
    // After a failure the consumer is redirected again, which retries this.
    let key = RoutingKey::Queue(topic, number);
    let committed = forward::to_owner(broker, key, &update, origin, Idempotency::NonIdempotent).await;
    let Some(replica) = broker.replica_of(key) else {
        return;
    };
    let is_pending = || {
        let reset = replica.state.reset(consumer_group, topic, number);
        reset.is_some_and(|reset| reset.offset == target)
    };
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while committed.is_ok() && Instant::now() < deadline && is_pending() {
        // Otherwise the local replica would redirect this pull again.
        sleep(APPLY_POLL_INTERVAL).await;
    }
}
