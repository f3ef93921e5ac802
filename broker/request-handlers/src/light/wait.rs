//! Long-polls at the leaders of a lite topic until one may have a message for a consumer.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_cluster_view::leader_retry::{BACKOFF_MAX, BACKOFF_MIN};
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_connected_clients::pop_waits::PopWait;
use flotilla_controller::metadata::Topic;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::forward::{self, LeaderRequest};
use flotilla_leader_requests::requests::light::{Consumer, InTopic, LightResponse, calls};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::queue_of;

/// The reason why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    /// There may be messages, in this Raft group if it is known.
    Ready(Option<u16>),
    /// The request timed out, or the node is shutting down.
    TimedOut,
}

/// The long poll of one request.
pub struct LightWaiter<'a> {
    broker: &'a Arc<Broker>,
    topic: &'a Topic,
    until: Instant,
    /// The delay before the next wait. It is not zero after a wake-up that yielded no messages.
    backoff: Duration,
}

impl<'a> LightWaiter<'a> {
    pub fn new(broker: &'a Arc<Broker>, topic: &'a Topic, until: Instant) -> Self {
        Self {
            broker,
            topic,
            until,
            backoff: Duration::ZERO,
        }
    }

    /// Returns the Raft groups that own the consumer's light queues.
    pub fn owners(&self, consumer: &Consumer) -> Vec<u16> {
        let (directory, topic) = (&self.broker.directory, self.topic.config.name.as_str());
        match consumer.source.name() {
            Some(name) => Vec::from_iter(directory.owner(RoutingKey::Queue(topic, queue_of(self.topic, name)))),
            None => directory.open_groups_of(topic),
        }
    }

    /// Waits until it is worth reading again.
    pub async fn wait(&mut self, consumer: &Consumer) -> Result<Woken, Failure> {
        if Instant::now() >= self.until {
            return Ok(Woken::TimedOut);
        }
        // This counts against the limit on long polls and ends at shutdown. No topic has an empty name, so messages of
        // other light queues do not wake it.
        let registered = self.broker.clients.pop_waits.register("", &consumer.group, None);
        let mut registration = registered
            .map_err(|error| Failure::new(ErrorKind::Overloaded, format!("[OVERLOAD]system busy, {error}")))?;
        if !self.backoff.is_zero() {
            sleep(self.backoff).await;
        }
        let begun = Instant::now();
        let woken = self.wait_at_owners(consumer, &mut registration).await;
        self.backoff = match begun.elapsed() >= BACKOFF_MAX {
            true => BACKOFF_MIN,
            false => (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
        Ok(woken)
    }

    async fn wait_at_owners(&self, consumer: &Consumer, registration: &mut PopWait) -> Woken {
        let mut topic_changes = self.broker.metadata.subscribe_topic(&self.topic.config.name);
        let owners = self.owners(consumer);
        let mut waits = FuturesUnordered::new();
        for raft_group in &owners {
            waits.push(self.wait_at(*raft_group, consumer));
        }
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.until) => return Woken::TimedOut,
                Some(raft_group) = waits.next(), if !waits.is_empty() => return Woken::Ready(Some(raft_group)),
                goes_on = registration.changed() => if !goes_on {
                    return Woken::TimedOut;
                },
                Ok(()) = topic_changes.changed() => if self.owners(consumer) != owners {
                    return Woken::Ready(None);
                },
            }
        }
    }

    /// Completes once the leader of a Raft group reports a message. Outlasts elections.
    async fn wait_at(&self, raft_group: u16, consumer: &Consumer) -> u16 {
        let (broker, topic) = (self.broker, self.topic.config.name.as_str());
        let (key, origin) = (RoutingKey::Group(raft_group), Origin::local(broker));
        loop {
            let left = self.until.saturating_duration_since(Instant::now());
            let action = calls::Wait {
                consumer: consumer.clone(),
                timeout_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
            };
            let (request, seen) = (InTopic(topic, action).into_family(), broker.leaderships.of(raft_group));
            let waited = async {
                match broker.leaderships.led(raft_group) {
                    Some(replica) => LeaderRequest::serve(&request, broker, &replica, &origin).await,
                    None => forward::long_poll_at_owner(broker, key, &request, &origin, left).await,
                }
            };
            let response = tokio::select! {
                response = waited => response,
                () = broker.leaderships.leader_replaced(raft_group, &seen) => continue,
            };
            match response {
                Ok(LightResponse::Json(is_ready)) if bodies::from_bytes(&is_ready).unwrap_or(false) => {
                    return raft_group;
                }
                Ok(_) => {}
                Err(failure) => debug!(topic, raft_group, ?failure, "failed to wait for light queues"),
            }
            sleep(BACKOFF_MAX).await;
        }
    }
}
