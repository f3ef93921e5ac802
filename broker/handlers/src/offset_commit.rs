//! Handles UPDATE_CONSUMER_OFFSET from a client.
//!
//! Official clients commit one-way, including the final commit at shutdown. They never see a failure, so the node
//! retries on their behalf while the queue has no leader.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{OffsetResponse, QueryConsumerOffsetHeader, UpdateConsumerOffsetHeader};
use flotilla_base::error::Failure;
use flotilla_cluster::clients::pending_commits::{CommitKey, PendingCommit};
use flotilla_cluster::context::leader_retry::BACKOFF_MAX;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::consumer_offset;

/// Bounds how stale a retried offset can be: it may undo a reset to an earlier offset.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts while no leader is known. An election ends it early.
const LEADERLESS_BACKOFF: Duration = Duration::from_secs(5);

/// Stores a consumer offset. A one-way commit that fails transiently is retried in the background.
pub async fn commit(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    // A retry would apply to the whole queue.
    if request.fields.contains(LIGHT_QUEUE) {
        return consumer_offset::route(broker, request, origin, Idempotency::NonIdempotent).await;
    }
    let header = UpdateConsumerOffsetHeader::decode(&request.fields)?;
    let (resets, queue) = (&broker.clients.notified_resets, header.queue.cast_unsigned());
    if let Some(connection) = &origin.connection
        && resets.is_stale_commit(
            (header.consumer_group, header.topic, queue),
            header.commit_offset,
            connection.id,
        )
    {
        return Ok(
            RemotingCommand::response(request, response::SUCCESS).with_remark("Offset has been previously reset")
        );
    }
    let topic_id = topic_id(broker, header.topic);
    let pending = broker.clients.pending_commits.begin(CommitKey {
        consumer_group: header.consumer_group.to_owned(),
        topic: header.topic.to_owned(),
        queue: header.queue,
    });
    let attempt = consumer_offset::route(broker, request, origin, Idempotency::NonIdempotent);
    let Some(pending) = pending.filter(|_| request.is_one_way()) else {
        return attempt.await;
    };
    match pending.unless_superseded(attempt).await {
        Some(Err(failure)) if is_transient(&failure) => {
            tokio::spawn(retry(broker.clone(), header.commit_offset, topic_id, pending));
        }
        Some(outcome) => return outcome,
        None => {}
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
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
    let (consumer_group, topic, queue) = (key.consumer_group.as_str(), key.topic.as_str(), key.queue);
    let (owned, origin) = (RoutingKey::Queue(topic, queue.cast_unsigned()), Origin::local(broker));
    let mut query = RemotingCommand::request(codes::QUERY_CONSUMER_OFFSET);
    QueryConsumerOffsetHeader {
        consumer_group,
        topic,
        queue,
        set_zero_if_not_found: Some(false),
    }
    .encode(&mut query.fields);
    match forward::to_owner(broker, owned, &query, &origin, Idempotency::Idempotent).await {
        Ok(stored) if OffsetResponse::decode(&stored.fields).is_ok_and(|stored| stored.offset >= offset) => {
            return Ok(());
        }
        Err(failure) if is_transient(&failure) => return Err(failure),
        _ => {}
    }
    let mut update = RemotingCommand::request(codes::UPDATE_CONSUMER_OFFSET);
    UpdateConsumerOffsetHeader {
        consumer_group,
        topic,
        queue,
        commit_offset: offset,
    }
    .encode(&mut update.fields);
    forward::to_owner(broker, owned, &update, &origin, Idempotency::NonIdempotent)
        .await
        .map(drop)
}

fn topic_id(broker: &Broker, topic: &str) -> Option<u64> {
    broker.directory.topic(topic).map(|topic| topic.id)
}

fn is_transient(failure: &Failure) -> bool {
    failure.is_safe_to_retry() || matches!(failure, Failure::Unknown(_))
}
