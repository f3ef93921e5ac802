//! Tracks the subscription and the topic id under which a client issued a pull or pop.
//!
//! Both can change while the request is in flight or long-polling. The request is then not served under the new state;
//! the client is made to retry from the same offset.

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_connected_clients::connection_table::{ClientSubscription, Connection};
use flotilla_connected_clients::known_topics::ConsumerGroupQueue;
use flotilla_connected_clients::resubscriptions::SubscriptionChange;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Metadata;
use flotilla_errors::Failure;
use flotilla_state::Subscription;
use tokio::sync::watch;

use super::reset_offset;

pub(super) struct ConsumerContext {
    connection: Arc<Connection>,
    group: String,
    topic: String,
    topic_id: Option<u64>,
    /// Whether the client announced a subscription. Offsets from tools and other clients without one are never
    /// corrected.
    is_consumer: bool,
    changed: Option<SubscriptionChange>,
    resubscribed: watch::Receiver<()>,
    topic_changes: watch::Receiver<()>,
}

impl ConsumerContext {
    /// Creates the context of a local client that consumes `topic` in a consumer group. Also returns its subscription
    /// to the topic, if it announced one.
    pub(super) fn new(
        broker: &Broker,
        connection: &Arc<Connection>,
        group: &str,
        topic: &str,
    ) -> (Self, Option<Subscription>) {
        // Subscribe before reading the state, so that no change is missed.
        let (resubscribed, topic_changes) = (
            connection.resubscribed.subscribe(),
            broker.metadata.subscribe_topic(topic),
        );
        let announced = broker.clients.connections.client_subscription(connection, group, topic);
        let (subscription, changed) = announced.map_or((None, None), |ClientSubscription { subscription, changed }| {
            (Some(subscription), changed)
        });
        let topic_id = topic_id(&broker.metadata, topic);
        if let Some(id) = topic_id {
            connection.known_topics.knows_previous_topic(topic, id);
        }
        let consumer_context = Self {
            connection: Arc::clone(connection),
            group: group.to_owned(),
            topic: topic.to_owned(),
            topic_id,
            is_consumer: subscription.is_some(),
            changed,
            resubscribed,
            topic_changes,
        };
        (consumer_context, subscription)
    }

    /// Returns whether the client changed its subscription after this version.
    pub(super) fn has_changed_since(&self, version: i64) -> bool {
        self.changed.is_some_and(|changed| changed.is_after(version))
    }

    /// Returns whether the topic that the client knew has been deleted. Its offsets are invalid in a re-created topic.
    pub(super) fn is_topic_deleted(&self) -> bool {
        self.topic_id.is_none() && self.connection.known_topics.knows(&self.topic)
    }

    /// Returns the offset to restart from if the client's offset belongs to a deleted topic of the same name, otherwise
    /// `None`.
    pub(super) async fn restart_offset(
        &self,
        broker: &Arc<Broker>,
        queue: u32,
        queue_offset: i64,
    ) -> Result<Option<i64>, Failure> {
        let Some(id) = self.topic_id.filter(|_| self.is_consumer) else {
            return Ok(None);
        };
        let consumer_queue = ConsumerGroupQueue {
            group: &self.group,
            topic: &self.topic,
            queue,
        };
        let known_offsets = &self.connection.known_topics;
        // Offset 0 is the start of both topics.
        let target = match known_offsets.is_stale(consumer_queue, id) && queue_offset != 0 {
            true => Some(reset_offset::resume_offset(broker, consumer_queue).await?),
            false => None,
        };
        known_offsets.record_start(consumer_queue, id, target);
        Ok(target)
    }

    /// Returns whether the client's subscription or the topic's id has changed, or the client has got a redirect.
    pub(super) fn is_outdated(&self, broker: &Broker) -> bool {
        let has_changed = |watched: &watch::Receiver<()>| watched.has_changed().unwrap_or(true);
        (has_changed(&self.resubscribed) && self.client_changed(broker))
            || (has_changed(&self.topic_changes) && self.topic_changed(broker))
    }

    /// Completes when the context becomes outdated.
    pub(super) async fn outdated(&self, broker: &Broker) {
        let (mut resubscribed, mut topic_changes) = (self.resubscribed.clone(), self.topic_changes.clone());
        loop {
            let changed = tokio::select! {
                Ok(()) = resubscribed.changed() => self.client_changed(broker),
                Ok(()) = topic_changes.changed() => self.topic_changed(broker),
                // Both channels are closed.
                else => return std::future::pending().await,
            };
            if changed {
                return;
            }
        }
    }

    fn client_changed(&self, broker: &Broker) -> bool {
        self.subscription_changed(broker) || self.connection.redirects.has(&self.group, &self.topic)
    }

    fn subscription_changed(&self, broker: &Broker) -> bool {
        let announced = broker
            .clients
            .connections
            .client_subscription(&self.connection, &self.group, &self.topic);
        announced.is_some_and(|announced| announced.changed != self.changed)
    }

    fn topic_changed(&self, broker: &Broker) -> bool {
        self.topic_id.is_some() && topic_id(&broker.metadata, &self.topic) != self.topic_id
    }
}

/// Returns the id of the topic with this name in the local metadata.
fn topic_id(feed: &Feed, name: &str) -> Option<u64> {
    let id = |metadata: &Metadata| metadata.topics.get(name).map(|topic| topic.id);
    feed.read(id)
}
