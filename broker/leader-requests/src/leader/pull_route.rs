//! Takes a pull from any node to a replica that can serve it.
//!
//! A node with a replica of the queue's Raft group serves committed messages from its own log. If the replica may be
//! stale (a pull past the end, an unknown queue or subscription, the end of the queue for a pull that does not wait),
//! the leader responds after a ReadIndex. A long poll waits locally, because the next message will be applied here too.
//! A node without a replica forwards the pull to a node that has one, where it waits only while the client's connection
//! is open.
//! The consumer offset in a pull is recorded when the pull arrives, not when it is woken ([`pull_commits`]).

use std::sync::Arc;

use flotilla_api::filter::Filter;
use flotilla_cluster_view::leader_retry::{AttemptTarget, LeaderRetry};
use flotilla_cluster_view::{Broker, Origin, delivery_limit, topic_changes};
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::pull::{admit, is_caught_up, may_be_stale, read_once, wait};
use crate::forward::{self, Idempotency};
use crate::pull_commits;
use crate::requests::offsets::OffsetKey;
use crate::requests::pull::PullRequest;
use crate::requests::pull_result::PullResponse;

/// Serves a pull that the server makes itself.
pub async fn read(broker: &Arc<Broker>, mut pull: PullRequest) -> Result<PullResponse, Failure> {
    check_queue(broker, &pull).await?;
    self::pull(broker, &mut pull, &Origin::local(broker)).await
}

/// Fails with the specific error if the queue does not exist, even according to the controllers.
pub async fn check_queue(broker: &Arc<Broker>, pull: &PullRequest) -> Result<(), Failure> {
    match topic_changes::confirmed_owner(broker, pull.segment()).await {
        Some(_) => Ok(()),
        None => pull.check(broker).map(drop),
    }
}

/// Serves a pull that has passed [`check_queue`], and follows its queue if that moves.
pub fn pull<'a>(
    broker: &'a Arc<Broker>,
    pull: &'a mut PullRequest,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<PullResponse, Failure>> {
    Box::pin(follow_moves(broker, pull, origin))
}

async fn follow_moves(broker: &Arc<Broker>, pull: &mut PullRequest, origin: &Origin) -> Result<PullResponse, Failure> {
    let timeout = pull.suspend;
    let begun = Instant::now();
    let mut retry_loop = LeaderRetry::until(begun + timeout.unwrap_or_default() + forward::FORWARD_TIMEOUT);
    let replica = loop {
        let owner = broker.directory.owner(pull.segment());
        let attempted = match broker.replica_of(pull.segment()) {
            Some(replica) => match pull_local(broker, &replica, pull, origin).await {
                Ok(None) => break replica,
                Ok(Some(response)) => Ok(response),
                Err(failure) => Err(failure),
            },
            None => pull_remote(broker, pull, origin).await,
        };
        let (Err(failure @ Failure::Moved(_)), Some(owner)) = (&attempted, owner) else {
            return attempted;
        };
        let leadership = broker.leaderships.of(owner);
        let attempt_target = AttemptTarget {
            group: owner,
            leadership: &leadership,
        };
        let Some(again) = retry_loop.after_failure(broker, pull.segment(), attempt_target, failure, true) else {
            return attempted;
        };
        retry_loop.wait(broker, again).await;
        pull.suspend = timeout.and_then(|timeout| timeout.checked_sub(begun.elapsed()));
    };
    wait(broker, &replica, pull, origin).await
}

/// Serves a pull that a node in this zone has forwarded to a follower. That node has recorded the consumer offset, and asks
/// the leader after any failure.
pub fn pull_at_follower<'a>(
    broker: &'a Arc<Broker>,
    replica: &'a Arc<Replica>,
    pull: &'a mut PullRequest,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<PullResponse, Failure>> {
    Box::pin(async move {
        pull.commit_offset = None;
        match pull_local(broker, replica, pull, origin).await? {
            Some(response) => Ok(response),
            None => wait(broker, replica, pull, origin).await,
        }
    })
}

/// Returns `None` if there is no message yet and the pull may wait.
async fn pull_local(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pull: &PullRequest,
    origin: &Origin,
) -> Result<Option<PullResponse>, Failure> {
    let ((), attempted) = tokio::join!(commit(broker, pull, origin), async {
        let grant = admit(broker, replica, pull, pull.queue_offset, Some(origin)).await;
        let connection = origin.connection.as_deref();
        let mut reading = broker
            .clients
            .response_budget
            .begin_read(connection, || is_caught_up(replica, pull))
            .await?;
        let looked = read_once(broker, replica, pull, pull.queue_offset, grant).await;
        // Storing the offset may take longer than reading the messages.
        reading.end_turn();
        looked.map(|looked| (looked, reading))
    });
    let (attempted, mut reading) = match attempted {
        Ok((attempted, reading)) => (Ok(attempted), Some(reading)),
        Err(failure) => (Err(failure), None),
    };
    let settled = match &attempted {
        Ok((result, _)) if result.needs_leader(pull.queue_offset) => false,
        Ok((result, _)) if result.may_wait(pull.queue_offset) => pull.suspend.is_some(),
        Ok(_) => true,
        Err(failure) => !may_be_stale(failure),
    };
    if !settled {
        drop(reading.take());
        let forwarded = pull.with_filter(broker);
        match forward::to_owner(broker, pull.segment(), &forwarded, origin, Idempotency::Idempotent).await {
            // The leader has no newer message either: long-poll locally.
            Ok(response) if response.result.may_wait(pull.queue_offset) && pull.suspend.is_some() => {}
            // There is no leader right now. A long poll hides that from the client.
            Err(failure) if failure.is_safe_to_retry() && pull.suspend.is_some() && attempted.is_ok() => {}
            outcome => return outcome.map(Some),
        }
    } else {
        let (result, body) = attempted?;
        if !result.may_wait(pull.queue_offset) {
            return Ok(Some(result.with_body(body)));
        }
    }
    Ok(None)
}

/// Forwards a pull of a queue that has no local replica.
async fn pull_remote(broker: &Arc<Broker>, pull: &PullRequest, origin: &Origin) -> Result<PullResponse, Failure> {
    pull.check(broker).or_else(|failure| match may_be_stale(&failure) {
        true => Ok(Filter::ALL),
        false => Err(failure),
    })?;
    commit(broker, pull, origin).await;
    let forwarded = pull.with_filter(broker);
    let _counted = origin.connection.as_ref().map(|connection| connection.parked());
    let timeout = pull.suspend.unwrap_or_default();
    let is_limited = || delivery_limit::of_group(broker, &pull.consumer_group).is_limited();
    let _reading = match pull.suspend {
        // It may wait for the limit, and would keep other consumer groups from reading.
        None if is_limited() => None,
        None => Some(
            broker
                .clients
                .response_budget
                .begin_read(origin.connection.as_deref(), || false)
                .await?,
        ),
        // Long polls take no read permit: a client has one waiting per queue.
        Some(_) => None,
    };
    forward::long_poll_at_owner(broker, pull.segment(), &forwarded, origin, timeout).await
}

async fn commit(broker: &Arc<Broker>, pull: &PullRequest, origin: &Origin) {
    if let Some(offset) = pull.commit_offset {
        let key = OffsetKey::new(&pull.consumer_group, &pull.topic, pull.queue);
        pull_commits::record(broker, key, offset, origin).await;
    }
}
