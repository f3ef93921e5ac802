//! Handles the part of a pull that depends on its consumer: links, changed subscriptions, re-created topics and resets.

use std::hash::Hash;
use std::sync::Arc;

use flotilla_cluster_view::pulled_queues::QueueKey;
use flotilla_cluster_view::{Broker, Origin, delivery_limit, topic_changes};
use flotilla_connected_clients::send_throttle::{Pipelining, Response};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::light_scope::is_lmq;
use flotilla_leader_requests::leader::pull::redirect;
use flotilla_leader_requests::leader::pull_route;
use flotilla_leader_requests::requests::offsets::OffsetKey;
use flotilla_leader_requests::requests::pull::PullRequest;
use flotilla_leader_requests::requests::pull_result::{PullResponse, PullStatus};
use tokio::time::Instant;

use super::consumer_context::ConsumerContext;
use super::{link_gate, long_topic, reset_adoption};
use crate::light::lmq;

/// Handles a pull at the ingress node.
pub async fn pull(broker: &Arc<Broker>, pull: &mut PullRequest, origin: &Origin) -> Result<PullResponse, Failure> {
    if is_lmq(broker, &pull.topic) {
        return Box::pin(lmq::pull(broker, pull, origin)).await;
    }
    // Broadcasting consumers keep their own offsets, so they need not wait for their group.
    if pull.follows_resets
        && link_gate::is_closed(broker, &pull.consumer_group, &pull.topic)
        && !pull.is_broadcasting(broker)
    {
        let limit = pull.suspend.unwrap_or_default();
        Box::pin(link_gate::hold(broker, &pull.consumer_group, &pull.topic, limit)).await;
        return Ok(redirect(broker, pull, PullStatus::OffsetOverflowOne, pull.queue_offset));
    }
    let Some(connection) = &origin.connection else {
        return serve(broker, pull, origin).await;
    };
    let queue = QueueKey::new(&pull.consumer_group, &pull.topic, pull.queue);
    let begun = Instant::now();
    let mut pulling = broker.pulled_queues.begin_pull(queue, connection.id, begun);
    let is_unreadable = long_topic::is_unreadable(&pull.topic, pull.client_version);
    let (consumer_context, own_subscription) =
        ConsumerContext::new(broker, connection, &pull.consumer_group, &pull.topic);
    pull.set_own_subscription(own_subscription);
    let queue_offset = pull.queue_offset;
    if pull
        .subscription_version()
        .is_some_and(|version| consumer_context.has_changed_since(version))
    {
        return Ok(redirect(broker, pull, PullStatus::NoMatchedMessage, queue_offset));
    }
    if consumer_context.is_topic_deleted() {
        // The topic may have been re-created. Make the client retry, so that this pull's offset is not stored in the
        // new topic.
        topic_changes::confirmed_owner(broker, pull.segment()).await;
        pull.check(broker)?;
        return Ok(redirect(broker, pull, PullStatus::NoMatchedMessage, queue_offset));
    }
    if let Some(target) = connection.redirects.take(&pull.consumer_group, &pull.topic, pull.queue) {
        return Ok(redirect(broker, pull, PullStatus::OffsetReset, target));
    }
    if let Some(beginning) = consumer_context
        .restart_offset(broker, pull.queue, queue_offset)
        .await?
    {
        return Ok(redirect(broker, pull, PullStatus::OffsetOfFormerTopic, beginning));
    }
    // Lite pull and broadcasting consumers send no offset, and pull again when they have room for more messages.
    let finished = pull.commit_offset.unwrap_or(queue_offset);
    let readers = &broker.clients.lagging_readers;
    readers.record_reports(reader(connection.id, pull), ..=finished, 1, begun);
    let served = tokio::select! {
        biased;
        () = consumer_context.outdated(broker) => None,
        answered = serve(broker, pull, origin) => Some(answered),
    };
    let Some(served) = served.filter(|_| !consumer_context.is_outdated(broker)) else {
        return Ok(redirect(broker, pull, PullStatus::NoMatchedMessage, queue_offset));
    };
    let mut served = served?;
    pulling.next_offset = Some(served.result.next_offset);
    let rest = served.result.max_offset.saturating_sub(served.result.next_offset);
    if delivery_limit::is_behind(broker, &pull.consumer_group, rest) {
        let response = Response {
            mark: served.result.next_offset,
            reports: 1,
            pipelining: pull.commit_offset.map_or(Pipelining::None, |_| Pipelining::Pulls),
            requested_at: begun,
            responded_at: Instant::now(),
        };
        readers.record_response(reader(connection.id, pull), response);
    }
    if is_unreadable && served.result.status == PullStatus::Found {
        served.body = long_topic::with_original_topics(&served.body)?;
    }
    if served.result.status == PullStatus::OffsetReset {
        let resets = &broker.clients.notified_resets;
        resets.record(&pull.consumer_group, &pull.topic, pull.queue, served.result.next_offset);
    }
    Ok(served)
}

/// Identifies a pull's consumer and queue among the readers that are behind.
fn reader(connection_id: u64, pull: &PullRequest) -> impl Hash {
    (connection_id, &pull.consumer_group, &pull.topic, pull.queue)
}

async fn serve(broker: &Arc<Broker>, pull: &mut PullRequest, origin: &Origin) -> Result<PullResponse, Failure> {
    pull_route::check_queue(broker, pull).await?;
    if pull.follows_resets {
        let key = OffsetKey::new(&pull.consumer_group, &pull.topic, pull.queue);
        reset_adoption::end_if_reached(broker, key, pull.queue_offset, origin).await;
    }
    pull_route::pull(broker, pull, origin).await
}
