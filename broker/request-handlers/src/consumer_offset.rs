//! Reads and commits consumer offsets for a client.

use std::sync::Arc;

use flotilla_cluster_view::pulled_queues::QueueKey;
use flotilla_cluster_view::{Broker, Origin, consumer_groups};
use flotilla_connected_clients::known_topics::ConsumerGroupQueue;
use flotilla_errors::{Failure, check_group};
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::leader::light_scope::is_lmq;
use flotilla_leader_requests::requests::offsets::{CommitOutcome, OffsetCommit, OffsetKey, OffsetQuery};
use flotilla_leader_requests::{forward, pull_commits, queue_offsets};
use tokio::time::Instant;

use crate::light::lmq;

/// Returns a consumer offset, if there is one.
pub async fn query(broker: &Arc<Broker>, query: OffsetQuery<'_>, origin: &Origin) -> Result<Option<i64>, Failure> {
    let key = query.key;
    if is_lmq(broker, key.topic) {
        return Box::pin(lmq::consumer_offset(broker, query)).await;
    }
    if queue_offsets::is_missing(broker, key.owner()).await? {
        return Ok(None);
    }
    if let (Some(connection), Some(topic)) = (&origin.connection, broker.directory.topic(key.topic)) {
        connection
            .known_topics
            .record_start(consumer_queue(key), topic.id, None);
    }
    pull_commits::flush(broker, key).await;
    queue_offsets::consumer_offset(broker, query).await
}

/// Makes one attempt to store a consumer offset.
pub async fn store(broker: &Arc<Broker>, commit: &OffsetCommit<'_>, origin: &Origin) -> Result<CommitOutcome, Failure> {
    let key = commit.key;
    if queue_offsets::is_missing(broker, key.owner()).await? {
        if broker.directory.topic(key.topic).is_none() {
            return Err(Failure::no_topic(key.topic));
        }
        let remark = format!(
            "queue {} of topic {} does not exist",
            key.queue.cast_signed(),
            key.topic
        );
        return Err(Failure::invalid(remark));
    }
    check_group(key.consumer_group)?;
    if is_outdated(broker, commit, origin) {
        return Ok(CommitOutcome::OfFormerTopic);
    }
    if let Some(connection) = &origin.connection {
        let queue = QueueKey::new(key.consumer_group, key.topic, key.queue);
        broker.pulled_queues.renew(queue, connection.id, Instant::now());
    }
    consumer_groups::ensure_exists(broker, key.consumer_group, false).await;
    pull_commits::supersede(broker, commit).await;
    forward::to_owner(broker, key.owner(), commit, origin, Idempotency::NonIdempotent).await
}

fn consumer_queue(key: OffsetKey<'_>) -> ConsumerGroupQueue<'_> {
    ConsumerGroupQueue {
        group: key.consumer_group,
        topic: key.topic,
        queue: key.queue,
    }
}

/// Returns whether a consumer is committing an offset from a deleted topic of the same name.
fn is_outdated(broker: &Broker, commit: &OffsetCommit<'_>, origin: &Origin) -> bool {
    let (Some(connection), Some(id)) = (
        &origin.connection,
        broker.directory.topic(commit.key.topic).map(|topic| topic.id),
    ) else {
        return false;
    };
    let consumer_queue = consumer_queue(commit.key);
    let is_consumer = || {
        broker
            .clients
            .connections
            .client_subscription(connection, consumer_queue.group, consumer_queue.topic)
            .is_some()
    };
    connection.known_topics.is_outdated(consumer_queue, id, commit.offset) && is_consumer()
}
