//! Reads a queue's messages from a local replica for a pull, and long-polls for the next one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_cluster_view::{Broker, Origin, delivery_limit};
use flotilla_connected_clients::delivery_credit::Grant;
use flotilla_connected_clients::long_poll::WakeReason;
use flotilla_connected_clients::traffic::TrafficAmount;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::Replica;
use tokio::time::{Instant, timeout_at};

use super::pull_scan::{ScanOptions, ScanResult, scan};
use super::{offset, reset_offset};
use crate::requests::pull::PullRequest;
use crate::requests::pull_result::{BoundsCheck, PullResponse, PullResult, PullStatus, check_bounds};

/// A consumer with at most this lag counts as caught up.
const RECENT_MESSAGES: i64 = 32;
/// The backoff before a long poll checks again for state that should have been there.
const STALE_BACKOFF: Duration = Duration::from_millis(10);

/// Returns whether the failure may only mean that this node's state is stale.
pub fn may_be_stale(failure: &Failure) -> bool {
    // The segment is not open here yet.
    matches!(failure, Failure::Unavailable(_))
        || matches!(
            failure.kind(),
            ErrorKind::NoTopic
                | ErrorKind::InvalidArgument
                | ErrorKind::NoSubscription
                | ErrorKind::OutdatedSubscription
        )
}

/// Returns a response that makes the client pull again from `next_offset`.
pub fn redirect(broker: &Broker, pull: &PullRequest, status: PullStatus, next_offset: i64) -> PullResponse {
    let result = PullResult {
        status,
        next_offset,
        min_offset: next_offset,
        max_offset: broker.known_end(&pull.topic, pull.queue).max(next_offset),
    };
    result.empty()
}

/// Serves a pull at the leader after a ReadIndex, without waiting for messages.
pub async fn linearizable(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pull: &PullRequest,
) -> Result<PullResponse, Failure> {
    replica.group.read_index().await?;
    let grant = admit(broker, replica, pull, pull.queue_offset, None).await;
    let _reading = broker
        .clients
        .response_budget
        .begin_read(None, || is_caught_up(replica, pull))
        .await?;
    let (result, body) = read_once(broker, replica, pull, pull.queue_offset, grant).await?;
    Ok(result.with_body(body))
}

/// Serves a pull at the leader for a node without a replica, long-polling if the pull allows it.
pub async fn long_poll(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pull: &PullRequest,
    origin: &Origin,
) -> Result<PullResponse, Failure> {
    let budget = &broker.clients.response_budget;
    let begin_read = || budget.begin_read(None, || is_caught_up(replica, pull));
    let grant = admit(broker, replica, pull, pull.queue_offset, None).await;
    let is_throttled = grant.messages() == 0 && has_backlog(broker, replica, pull, pull.queue_offset);
    let mut reading = begin_read().await?;
    let (mut result, mut body) = read_once(broker, replica, pull, pull.queue_offset, grant).await?;
    if result.status != PullStatus::Found && !is_throttled {
        // A burst of idle long polls would otherwise hold the whole response budget for a round trip.
        drop(reading);
        replica.group.read_index().await?;
        let grant = admit(broker, replica, pull, pull.queue_offset, None).await;
        reading = begin_read().await?;
        (result, body) = read_once(broker, replica, pull, pull.queue_offset, grant).await?;
    }
    if pull.suspend.is_none() || !result.may_wait(pull.queue_offset) {
        return Ok(result.with_body(body));
    }
    drop(reading);
    wait(broker, replica, pull, origin).await
}

/// Waits until a message for the pull is applied on this node, the replica closes, or the pull times out.
pub async fn wait(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pull: &PullRequest,
    origin: &Origin,
) -> Result<PullResponse, Failure> {
    let deadline = Instant::now() + pull.suspend.unwrap_or_default();
    let _counted = origin.connection.as_ref().map(|connection| connection.parked());
    let mut parked = broker
        .clients
        .parked
        .park(&pull.topic, pull.queue)
        .map_err(Failure::overloaded)?;
    // Skip messages that fail the filter without responding for each.
    let mut queue_offset = pull.queue_offset;
    let mut woken_at = None;
    loop {
        // Closing a replica wakes only the pulls that are already parked, so this also runs before the first wait.
        if !broker.replicas.contains(replica) {
            return Ok(redirect(broker, pull, PullStatus::NoMatchedMessage, queue_offset));
        }
        // This pull already counts as parked on its connection.
        let grant = admit(broker, replica, pull, queue_offset, None).await;
        let reading = broker
            .clients
            .response_budget
            .begin_read(origin.connection.as_deref(), || true)
            .await?;
        let outcome = read_once(broker, replica, pull, queue_offset, grant).await;
        let (result, body) = match outcome {
            Err(failure) if may_be_stale(&failure) && Instant::now() < deadline => {
                // The leader accepted the pull, so this replica is about to catch up.
                drop(reading);
                tokio::time::sleep(STALE_BACKOFF).await;
                continue;
            }
            Err(Failure::Moved(segment)) => {
                // The next message will be stored in another Raft group. The client's retry is routed there.
                broker.directory.record_move(pull.queue_key(), segment);
                return Ok(redirect(broker, pull, PullStatus::NoMatchedMessage, queue_offset));
            }
            outcome => outcome?,
        };
        let behind = result.needs_leader(queue_offset);
        if !behind && !result.may_wait(queue_offset) {
            let exhausted = result.status == PullStatus::NoMatchedMessage && result.next_offset >= result.max_offset;
            if !exhausted {
                return Ok(result.with_body(body));
            }
            if result.next_offset > queue_offset {
                // The next offset may be in another segment.
                queue_offset = result.next_offset;
                continue;
            }
        }
        drop((reading, body));
        match timeout_at(deadline, parked.wait(queue_offset)).await {
            // Back off after a repeated wake-up without a message, which happens when the topic was re-created.
            Ok(WakeReason::Appended)
                if Instant::now() < deadline && woken_at.replace(queue_offset) == Some(queue_offset) =>
            {
                tokio::time::sleep(STALE_BACKOFF).await;
            }
            Ok(WakeReason::Appended | WakeReason::Moved) if Instant::now() < deadline => {}
            Ok(_) | Err(_) => {
                let passed_some = queue_offset > pull.queue_offset;
                let status = if passed_some {
                    PullStatus::NoMatchedMessage
                } else {
                    PullStatus::OffsetOverflowOne
                };
                let result = PullResult {
                    status,
                    next_offset: queue_offset,
                    ..result
                };
                return Ok(result.empty());
            }
        }
    }
}

/// Returns whether the pull reads only the last few messages of the segment.
pub fn is_caught_up(replica: &Replica, pull: &PullRequest) -> bool {
    let segment = replica.state.segment_at(&pull.topic, pull.queue, pull.queue_offset);
    segment.is_some_and(|segment| segment.max_offset.saturating_sub(pull.queue_offset) <= RECENT_MESSAGES)
}

/// Uses the same bounds as [`read_once`], which include a gap after a sealed segment. A pull there needs a grant to pass it.
fn has_backlog(broker: &Broker, replica: &Replica, pull: &PullRequest, queue_offset: i64) -> bool {
    let segment = offset::segment_at(&broker.directory, replica, &pull.topic, pull.queue, queue_offset);
    segment.is_ok_and(|segment| queue_offset < segment.max_offset)
}

/// Waits for the delivery limit of the consumer group, if there are messages to read. Call it before taking a read permit.
pub async fn admit(
    broker: &Arc<Broker>,
    replica: &Replica,
    pull: &PullRequest,
    queue_offset: i64,
    origin: Option<&Origin>,
) -> Grant {
    if pull.is_internal || !delivery_limit::of_group(broker, &pull.consumer_group).is_limited() {
        return Grant::free(pull.messages_max);
    }
    if !has_backlog(broker, replica, pull, queue_offset) {
        return Grant::free(0);
    }
    delivery_limit::acquire(broker, &pull.consumer_group, pull.messages_max, None, origin).await
}

/// Reads the queue once from the local replica, as far as `grant` allows.
pub async fn read_once(
    broker: &Broker,
    replica: &Replica,
    pull: &PullRequest,
    queue_offset: i64,
    grant: Grant,
) -> Result<(PullResult, Bytes), Failure> {
    let (queue, filter) = (pull.queue, pull.check(broker)?);
    let segment = offset::segment_at(&broker.directory, replica, &pull.topic, queue, queue_offset)?;
    // Also if the consumer is already at the target: it may hold earlier messages and would commit their offsets.
    if pull.follows_resets
        && let Some(next_offset) = reset_offset::pending(replica, &pull.consumer_group, &pull.topic, queue)
    {
        let result = PullResult {
            status: PullStatus::OffsetReset,
            next_offset,
            min_offset: segment.min_offset,
            max_offset: segment.max_offset,
        };
        return Ok((result, Bytes::new()));
    }
    if let Some(successor) = segment.successor
        && queue_offset >= segment.max_offset
    {
        return Err(Failure::Moved(successor));
    }
    let (min_offset, max_offset) = (segment.min_offset, segment.max_offset);
    // A consumer in a gap before the first message has missed nothing. Code 21 would make it drop the queue.
    let gaps = || replica.state.gaps(&pull.topic, queue, segment.generation);
    let from = match queue_offset < min_offset && gaps().at_or_after(queue_offset) >= min_offset {
        true => min_offset,
        false => queue_offset,
    };
    let scanned = match check_bounds(min_offset, max_offset, from) {
        BoundsCheck::Empty(_, next) if from > queue_offset => ScanResult::empty(PullStatus::NoMatchedMessage, next),
        BoundsCheck::Empty(status, next) => ScanResult::empty(status, next),
        // The client pulls again at once. "No new message" would tell it that it has caught up.
        BoundsCheck::Readable if grant.messages() == 0 => ScanResult::empty(PullStatus::NoMatchedMessage, from),
        BoundsCheck::Readable => {
            let options = ScanOptions {
                topic: &pull.topic,
                queue,
                filter: &filter,
                light_queue: pull.light_queue.as_deref(),
                messages_max: grant.messages(),
                bytes_max: broker.clients.response_budget.max_response_bytes(pull.bytes_max),
            };
            scan(broker, replica, options, from..max_offset).await?
        }
    };
    if scanned.messages > 0 && !pull.is_internal {
        let amount = TrafficAmount {
            messages: scanned.messages as u64,
            bytes: scanned.body.len() as u64,
        };
        grant.settle(|| amount);
        broker.record_delivery(&pull.consumer_group, &pull.topic, amount, TrafficAmount::default());
    }
    // Clients interpret this as the end of the whole queue.
    let max_offset = match segment.successor {
        None => max_offset,
        Some(_) => broker.known_end(&pull.topic, queue).max(max_offset),
    };
    Ok((
        PullResult {
            status: scanned.status,
            next_offset: scanned.next_offset,
            min_offset,
            max_offset,
        },
        scanned.body,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_topic_or_subscription_failures_may_be_stale() {
        assert!(may_be_stale(&Failure::no_topic("T")));
        assert!(may_be_stale(&Failure::new(ErrorKind::NoSubscription, "")));
        assert!(!may_be_stale(&Failure::new(ErrorKind::NoPermission, "")));
        assert!(!may_be_stale(&Failure::NotLeader { leader: None }));
    }
}
