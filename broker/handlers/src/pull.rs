//! Handles PULL_MESSAGE and LITE_PULL_MESSAGE at the ingress node.
//!
//! A node with a replica of the queue's Raft group serves committed messages from its own log. If the replica may be
//! stale (a pull past the end, an unknown queue or subscription, the end of the queue for a pull that does not wait),
//! the leader responds after a ReadIndex. A long poll waits locally, because the next message will be applied here too.
//! A node without a replica forwards the pull to a node that has one, where it waits only while the client's connection
//! is open.
//! The consumer offset in a pull is stored when the pull arrives, not when it is woken.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::filter::Filter;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::UpdateConsumerOffsetHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::leader_retry::{AttemptTarget, LeaderRetry};
use flotilla_cluster::context::pulled_queues::QueueKey;
use flotilla_cluster::context::{Broker, Origin, delivery_limit, topic_changes};
use flotilla_replica::Replica;
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::pull::{admit, is_caught_up, may_be_stale, pull_response, read_once, redirect, wait};
use flotilla_service::leader::pull_request::PullRequest;
use flotilla_service::leader::pull_result::PullStatus;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tracing::debug;

use super::consumer_context::ConsumerContext;
use super::{link_gate, long_topic, reset_adoption};

/// Handles a pull at the ingress node.
pub async fn pull(broker: &Arc<Broker>, request: RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
    let mut pull = PullRequest::decode(&request, &broker.clients.filters)?;
    // Broadcasting consumers keep their own offsets, so they need not wait for their group.
    if pull.follows_resets
        && link_gate::is_closed(broker, &pull.consumer_group, &pull.topic)
        && !pull.is_broadcasting(broker)
    {
        let limit = pull.suspend.unwrap_or_default();
        Box::pin(link_gate::hold(broker, &pull.consumer_group, &pull.topic, limit)).await;
        let prepared = RemotingCommand::response(&request, response::SUCCESS);
        let result = redirect(broker, &pull, PullStatus::OffsetOverflowOne, pull.queue_offset);
        return Ok(pull_response(prepared, pull.queue_offset, result, Bytes::new()));
    }
    let Some(connection) = &origin.connection else {
        return serve(broker, &mut pull, request, origin).await;
    };
    let queue = QueueKey::new(&pull.consumer_group, &pull.topic, pull.queue_number());
    let mut pulling = broker.pulled_queues.begin_pull(queue, connection.id, Instant::now());
    let prepared = RemotingCommand::response(&request, response::SUCCESS);
    let is_unreadable = long_topic::is_unreadable(&pull.topic, request.version);
    let (consumer_context, own_subscription) =
        ConsumerContext::new(broker, connection, &pull.consumer_group, &pull.topic);
    pull.set_own_subscription(own_subscription);
    let queue_offset = pull.queue_offset;
    if pull
        .subscription_version()
        .is_some_and(|version| consumer_context.has_changed_since(version))
    {
        let result = redirect(broker, &pull, PullStatus::NoMatchedMessage, queue_offset);
        return Ok(pull_response(prepared, queue_offset, result, Bytes::new()));
    }
    if consumer_context.is_topic_deleted() {
        // The topic may have been re-created. Make the client retry, so that this pull's offset is not stored in the
        // new topic.
        topic_changes::confirmed_owner(broker, pull.segment()).await;
        pull.check(broker)?;
        let result = redirect(broker, &pull, PullStatus::NoMatchedMessage, queue_offset);
        return Ok(pull_response(prepared, queue_offset, result, Bytes::new()));
    }
    if let Some(beginning) = consumer_context
        .restart_offset(broker, pull.queue_number(), queue_offset)
        .await?
    {
        let result = redirect(broker, &pull, PullStatus::OffsetOfFormerTopic, beginning);
        return Ok(pull_response(prepared, queue_offset, result, Bytes::new()));
    }
    let served = tokio::select! {
        biased;
        () = consumer_context.outdated(broker) => None,
        answered = serve(broker, &mut pull, request, origin) => Some(answered),
    };
    let Some(served) = served.filter(|_| !consumer_context.is_outdated(broker)) else {
        let result = redirect(broker, &pull, PullStatus::NoMatchedMessage, queue_offset);
        return Ok(pull_response(prepared, queue_offset, result, Bytes::new()));
    };
    let mut served = served?;
    pulling.next_offset = served.fields.i64("nextBeginOffset");
    if is_unreadable && served.code == response::SUCCESS {
        served.body = long_topic::with_original_topics(&served.body)?;
    }
    if pull.follows_resets {
        reset_adoption::record_redirect(&broker.clients, &pull.consumer_group, pull.queue_key(), &served);
    }
    Ok(served)
}

async fn serve(
    broker: &Arc<Broker>,
    pull: &mut PullRequest,
    request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    if topic_changes::confirmed_owner(broker, pull.segment()).await.is_none() {
        // Returns the specific error if the queue still does not exist.
        pull.check(broker)?;
    }
    if pull.follows_resets {
        reset_adoption::end_if_reached(
            broker,
            &pull.consumer_group,
            pull.queue_key(),
            pull.queue_offset,
            origin,
        )
        .await;
    }
    let timeout = pull.suspend;
    let begun = Instant::now();
    let mut retry_loop = LeaderRetry::until(begun + timeout.unwrap_or_default() + forward::FORWARD_TIMEOUT);
    let (replica, prepared) = loop {
        let owner = broker.directory.owner(pull.segment());
        let attempted = match broker.replica_of(pull.segment()) {
            Some(replica) => match pull_local(broker, &replica, pull, &request, origin).await {
                Ok(LocalPull::Empty(prepared)) => break (replica, prepared),
                Ok(LocalPull::Ready(response)) => Ok(response),
                Err(failure) => Err(failure),
            },
            None => pull_remote(broker, pull, &request, origin).await,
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
    drop(request);
    wait(broker, &replica, pull, prepared, origin).await
}

/// Serves a pull that a node in this zone has forwarded to a follower. That node has stored the consumer offset, and asks
/// the leader after any failure.
pub fn pull_at_follower<'a>(
    broker: &'a Arc<Broker>,
    replica: &'a Arc<Replica>,
    request: &'a RemotingCommand,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<RemotingCommand, Failure>> {
    Box::pin(async move {
        let mut pull = PullRequest::decode(request, &broker.clients.filters)?;
        pull.commit_offset = None;
        match pull_local(broker, replica, &pull, request, origin).await? {
            LocalPull::Ready(response) => Ok(response),
            LocalPull::Empty(prepared) => wait(broker, replica, &pull, prepared, origin).await,
        }
    })
}

/// The outcome of one attempt to serve a pull from the local replica.
enum LocalPull {
    /// The response is complete.
    Ready(RemotingCommand),
    /// There is no message yet and the pull may wait. Holds the prepared response.
    Empty(RemotingCommand),
}

async fn pull_local(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    pull: &PullRequest,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<LocalPull, Failure> {
    let prepared = RemotingCommand::response(request, response::SUCCESS);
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
        let forwarded = pull.with_filter(broker, request);
        match forward::to_owner(broker, pull.segment(), &forwarded, origin, Idempotency::Idempotent).await {
            // The leader has no newer message either: long-poll locally.
            Ok(response) if response.code == response::PULL_NOT_FOUND && pull.suspend.is_some() => {}
            // There is no leader right now. A long poll hides that from the client.
            Err(failure) if failure.is_safe_to_retry() && pull.suspend.is_some() && attempted.is_ok() => {}
            outcome => return outcome.map(LocalPull::Ready),
        }
    } else {
        let (result, body) = attempted?;
        if !result.may_wait(pull.queue_offset) {
            return Ok(LocalPull::Ready(pull_response(
                prepared,
                pull.queue_offset,
                result,
                body,
            )));
        }
    }
    Ok(LocalPull::Empty(prepared))
}

/// Forwards a pull of a queue that has no local replica.
async fn pull_remote(
    broker: &Arc<Broker>,
    pull: &PullRequest,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    pull.check(broker).or_else(|failure| match may_be_stale(&failure) {
        true => Ok((0, Filter::ALL)),
        false => Err(failure),
    })?;
    commit(broker, pull, origin).await;
    let forwarded = pull.with_filter(broker, request);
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

/// Stores the consumer offset in a pull if it is ahead of the stored one. Every pull repeats it, so a failure is only
/// logged.
async fn commit(broker: &Arc<Broker>, pull: &PullRequest, origin: &Origin) {
    let (Some(offset), Ok(queue)) = (pull.commit_offset, u32::try_from(pull.queue)) else {
        return;
    };
    let replica = broker.replica_of(pull.queue_key());
    let known = replica.and_then(|replica| replica.state.consumer_offset(&pull.consumer_group, &pull.topic, queue));
    if known.is_some_and(|known| known >= offset) {
        return;
    }
    let mut update = RemotingCommand::request(codes::UPDATE_CONSUMER_OFFSET);
    let header = UpdateConsumerOffsetHeader {
        consumer_group: &pull.consumer_group,
        topic: &pull.topic,
        queue: pull.queue,
        commit_offset: offset,
    };
    header.encode(&mut update.fields);
    if let Err(failure) = forward::to_owner(broker, pull.queue_key(), &update, origin, Idempotency::NonIdempotent).await
    {
        debug!(
            consumer_group = pull.consumer_group,
            topic = pull.topic,
            queue,
            ?failure,
            "failed to store the consumer offset of a pull"
        );
    }
}
