//! Handles a client's commit of a consumer offset.
//!
//! Official clients commit one-way, including the final commit at shutdown. They never see a failure, so the node
//! retries on their behalf while the queue has no leader.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::leader_retry::BACKOFF_MAX;
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_connected_clients::pending_commits::{CommitKey, PendingCommit};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::leader::light_scope::is_lmq;
use flotilla_leader_requests::requests::offsets::{CommitOutcome, OffsetCommit, OffsetKey, OffsetQuery};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::consumer_offset;
use crate::light::lmq;

/// Bounds how stale a retried offset can be: it may undo a reset to an earlier offset.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts while no leader is known. An election ends it early.
const LEADERLESS_BACKOFF: Duration = Duration::from_secs(5);

/// Stores a consumer offset. A one-way commit that fails transiently is retried in the background.
pub async fn commit(
    broker: &Arc<Broker>,
    commit: &OffsetCommit<'_>,
    origin: &Origin,
) -> Result<CommitOutcome, Failure> {
    let OffsetKey {
        consumer_group,
        topic,
        queue,
        light_queue,
    } = commit.key;
    if is_lmq(broker, topic) {
        return Box::pin(lmq::commit(broker, commit, origin)).await;
    }
    let attempt = consumer_offset::store(broker, commit, origin);
    // A retry would apply to the whole queue.
    if light_queue.is_some() {
        return attempt.await;
    }
    let resets = &broker.clients.notified_resets;
    if let Some(connection) = &origin.connection
        && resets.is_stale_commit((consumer_group, topic, queue), commit.offset, connection.id)
    {
        return Ok(CommitOutcome::BeforeReset);
    }
    let topic_id = topic_id(broker, topic);
    let pending = broker.clients.pending_commits.begin(CommitKey {
        consumer_group: consumer_group.to_owned(),
        topic: topic.to_owned(),
        queue: queue.cast_signed(),
    });
    let Some(pending) = pending.filter(|_| commit.is_one_way) else {
        return attempt.await;
    };
    match pending.unless_superseded(attempt).await {
        Some(Err(failure)) if is_transient(&failure) => {
            tokio::spawn(retry(broker.clone(), commit.offset, topic_id, pending));
        }
        Some(outcome) => return outcome,
        None => {}
    }
    Ok(CommitOutcome::Done)
}

async fn retry(broker: Arc<Broker>, offset: i64, topic: Option<u64>, pending: PendingCommit) {
    let key = &pending.key;
    let queue = RoutingKey::Queue(&key.topic, key.queue.cast_unsigned());
    let attempts = async {
        while let Some(raft_group) = broker.directory.owner(queue) {
            let leadership = broker.leaderships.of(raft_group);
            match leadership.leader {
                Some(_) => sleep(BACKOFF_MAX).await,
                None => _ = timeout(LEADERLESS_BACKOFF, broker.leaderships.changed(raft_group, &leadership)).await,
            }
            // The offset is invalid in a re-created topic.
            if topic_id(&broker, &key.topic) != topic {
                return;
            }
            if !advance(&broker, key, offset).await.as_ref().is_err_and(is_transient) {
                return;
            }
        }
    };
    if timeout(RETRY_TIMEOUT, pending.unless_superseded(attempts))
        .await
        .is_err()
    {
        info!(
            consumer_group = key.consumer_group,
            topic = key.topic,
            queue = key.queue,
            "failed to commit a one-way offset: no leader; messages may be redelivered"
        );
    }
}

/// Stores `offset` unless the consumer group is past it: other members may have consumed more through other nodes.
async fn advance(broker: &Arc<Broker>, key: &CommitKey, offset: i64) -> Result<(), Failure> {
    let key = OffsetKey::new(&key.consumer_group, &key.topic, key.queue.cast_unsigned());
    let (query, commit, origin) = (
        OffsetQuery::stored(key),
        OffsetCommit::new(key, offset),
        Origin::local(broker),
    );
    match forward::to_owner(broker, key.owner(), &query, &origin, Idempotency::Idempotent).await {
        Ok(stored) if stored >= Some(offset) => return Ok(()),
        Err(failure) if is_transient(&failure) => return Err(failure),
        _ => {}
    }
    let committed = forward::to_owner(broker, key.owner(), &commit, &origin, Idempotency::NonIdempotent);
    committed.await.map(drop)
}

fn topic_id(broker: &Broker, topic: &str) -> Option<u64> {
    broker.directory.topic(topic).map(|topic| topic.id)
}

fn is_transient(failure: &Failure) -> bool {
    failure.is_safe_to_retry() || matches!(failure, Failure::Unknown(_))
}
