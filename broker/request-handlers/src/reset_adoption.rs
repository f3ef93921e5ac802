//! Ends an offset reset when a pulling consumer has adopted it.
//!
//! A reset ends when the queue's consumer has certainly reached the target. When a pull returns the target, most
//! clients drop the queue, keep committing their old offset for up to 10 s, then commit the target and pull from there;
//! so a commit of exactly the target ends the reset. Other clients only pull from the target. That also ends it, but
//! only after the node has redirected them ([`flotilla_connected_clients::notified_resets`]), because a consumer that
//! happens to be at the target may still hold earlier messages.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, Origin};
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::pull_commits;
use flotilla_leader_requests::requests::offsets::{OffsetCommit, OffsetKey};
use tokio::time::{Instant, sleep};

/// How long to wait for the local replica to apply the end of a reset, and how often to check.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Ends a reset if a consumer that was redirected now pulls from the target.
pub async fn end_if_reached(broker: &Arc<Broker>, key: OffsetKey<'_>, offset: i64, origin: &Origin) {
    let connection = origin.connection.as_ref().map(|connection| connection.id);
    let resets = &broker.clients.notified_resets;
    if let Some(target) = resets.take((key.consumer_group, key.topic, key.queue), offset, connection) {
        // Boxed, because this rare path must not enlarge the future of every pull.
        Box::pin(end(broker, key, target, origin)).await;
    }
}

async fn end(broker: &Arc<Broker>, key: OffsetKey<'_>, target: i64, origin: &Origin) {
    let commit = OffsetCommit {
        ends_reset: true,
        ..OffsetCommit::new(key, target)
    };
    pull_commits::supersede(broker, &commit).await;
    // After a failure the consumer is redirected again, which retries this.
    let committed = forward::to_owner(broker, key.owner(), &commit, origin, Idempotency::NonIdempotent).await;
    let Some(replica) = broker.replica_of(key.owner()) else {
        return;
    };
    let is_pending = || {
        let reset = replica.state.reset(key.consumer_group, key.topic, key.queue);
        reset.is_some_and(|reset| reset.offset == target)
    };
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while committed.is_ok() && Instant::now() < deadline && is_pending() {
        // Otherwise the local replica would redirect this pull again.
        sleep(APPLY_POLL_INTERVAL).await;
    }
}
