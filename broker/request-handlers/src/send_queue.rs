//! Selects the queue for a send, and forwards it to the leader of that queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::light::LMQ_TOPIC;
use flotilla_api::tag::java_string_hash;
use flotilla_api::{names, properties};
use flotilla_cluster_view::new_message::{NewMessage, Produced};
use flotilla_cluster_view::{Broker, Directory, Leaderships, Origin, RoutingKey, topic_changes};
use flotilla_connected_clients::lanes::{LaneError, LaneTicket};
use flotilla_controller::coordinator_slots;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Topic;
use flotilla_controller::topic::{QueueRule, TopicConfig};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::forward;
use flotilla_leader_requests::leader::light_scope;
use flotilla_leader_requests::leader::pop::queue_growth;
use flotilla_leader_requests::leader::send_check::{check_name, check_writable};
use flotilla_leader_requests::requests::send::SendRequest;
use flotilla_state::{compacted_keys, key_queues};
use tokio::time::timeout_at;

use super::retry_send;

/// How many queues to check for one whose Raft group has a leader.
const QUEUES_PROBED_MAX: usize = 64;
/// How long a send waits for newer metadata after its ordering key has moved. Leaves the client time to try another node.
const CATCH_UP_MAX: Duration = Duration::from_millis(1_500);

/// Returns the queue of the message's light queue or priority, if it has one, and otherwise the one that it names. If the topic is
/// not known here yet, leaves the choice to [`select`].
pub fn required_queue(directory: &Directory, message: &NewMessage<'_>) -> Option<u32> {
    let priority = properties::priority(message.properties);
    if priority.is_none() && !message.properties.contains(properties::LITE_TOPIC) {
        return message.queue;
    }
    let config = &directory.topic(message.topic)?.config;
    let of_priority = priority.map(|priority| config.queue_of_priority(priority));
    light_scope::queue_of_message(config, message.properties)
        .or(of_priority)
        .or(message.queue)
}

/// Fails if the topic or the queue that a send names does not accept it. Creates the topic if that is allowed.
pub async fn check_destination(broker: &Arc<Broker>, message: &NewMessage<'_>) -> Result<(), Failure> {
    choose_queue(broker, message).await.map(drop)
}

/// Stores a producer's send that fits into one Raft entry. Creates its topic if that is allowed.
pub async fn store(broker: &Arc<Broker>, message: NewMessage<'_>, origin: &Origin) -> Result<Produced, Failure> {
    if let Some(consumer_group) = names::group_of_retry_topic(message.topic) {
        let copy = Box::pin(retry_send::prepare(broker, consumer_group, &message)).await?;
        return to_chosen_queue(broker, copy.of(message), origin, None).await;
    }
    let known = (message.queue).filter(|queue| {
        broker
            .directory
            .owner(RoutingKey::Queue(message.topic, *queue))
            .is_some()
    });
    if let Some(queue) = known {
        let (send, owned) = (
            SendRequest::new(&message, queue),
            RoutingKey::Queue(message.topic, queue),
        );
        let ticket = forward::ticket(owned, origin);
        let stored = forward::send_to_owner(broker, owned, &send, origin, ticket, forward::FORWARD_TIMEOUT).await?;
        return Ok(Produced { queue, stored });
    }
    if message.needs_lite_topic {
        let topic = Box::pin(topic_changes::confirmed_topic(broker, message.topic)).await;
        if !topic.is_some_and(|topic| topic.config.is_lite()) {
            return Err(light_scope::not_lite(message.topic));
        }
    }
    to_chosen_queue(broker, message, origin, None).await
}

/// Checks the queue that a message names, or selects one, and stores the message there. With a deadline, nothing is proposed after
/// it and the owner is awaited until then; otherwise the default timeout applies.
pub async fn to_chosen_queue(
    broker: &Arc<Broker>,
    mut message: NewMessage<'_>,
    origin: &Origin,
    deadline: Option<Instant>,
) -> Result<Produced, Failure> {
    let mut ticket = (message.queue).and_then(|queue| forward::ticket(RoutingKey::Queue(message.topic, queue), origin));
    if let Some(Err(LaneError::Full | LaneError::Overtaken)) = ticket.as_mut().map(LaneTicket::enqueue) {
        return Err(Failure::Busy(
            "too many sends to this queue are already waiting".to_owned(),
        ));
    }
    let mut choice = with_deadline(deadline, choose_queue(broker, &message)).await?;
    loop {
        let (queue, time_left) = (choice.queue, remaining_time(deadline, Instant::now())?);
        message.key_hash = choice.key_hash;
        let (send, owned) = (
            SendRequest::new(&message, queue),
            RoutingKey::Queue(message.topic, queue),
        );
        let ticket = ticket.take().or_else(|| forward::ticket(owned, origin));
        let failure = match forward::send_to_owner(broker, owned, &send, origin, ticket, time_left).await {
            Err(failure) if choice.key_hash.is_some() && failure.kind() == ErrorKind::KeyMoved => failure,
            outcome => return outcome.map(|stored| Produced { queue, stored }),
        };
        // The topic has grown. Keys only move to higher queues, so this ends.
        message.queue = None;
        let again = async {
            topic_changes::catch_up(broker).await;
            choose_queue(broker, &message).await
        };
        let until = deadline.unwrap_or_else(|| Instant::now() + CATCH_UP_MAX);
        match with_deadline(Some(until), Box::pin(again)).await {
            Ok(next) if next.queue > choice.queue => choice = next,
            _ => return Err(failure),
        }
    }
}

struct QueueChoice {
    queue: u32,
    /// The hash of the ordering key, if the queue's Raft group is to verify the choice.
    key_hash: Option<i32>,
}

async fn with_deadline(
    deadline: Option<Instant>,
    choice: impl Future<Output = Result<QueueChoice, Failure>>,
) -> Result<QueueChoice, Failure> {
    match deadline {
        Some(deadline) => timeout_at(deadline.into(), choice)
            .await
            .unwrap_or_else(|_| Err(deadline_exceeded())),
        None => choice.await,
    }
}

/// Returns the time left for the owner, or a failure if the deadline has passed.
fn remaining_time(deadline: Option<Instant>, now: Instant) -> Result<Duration, Failure> {
    let Some(deadline) = deadline else {
        return Ok(forward::FORWARD_TIMEOUT);
    };
    let left = deadline.saturating_duration_since(now);
    if left.is_zero() {
        Err(deadline_exceeded())
    } else {
        Ok(left)
    }
}

fn deadline_exceeded() -> Failure {
    Failure::Busy("timed out before the message could be sent".to_owned())
}

/// Returns the requested queue or selects one, and creates the topic if that is allowed.
async fn choose_queue(broker: &Arc<Broker>, message: &NewMessage<'_>) -> Result<QueueChoice, Failure> {
    let name = message.topic;
    check_name(name)?;
    if let Some(queue) = message.queue {
        topic_changes::confirmed_owner(broker, RoutingKey::Queue(name, queue)).await;
    }
    let topic = match topic_changes::confirmed_topic(broker, name).await {
        Some(topic) => topic,
        None => create_topic(broker, message).await?,
    };
    check_writable(name, topic.config.perm)?;
    let queues = topic.config.queues;
    let mut key_hash = None;
    let queue = match message.queue {
        Some(queue) if queue < queues => queue,
        Some(queue) => {
            return Err(Failure::invalid(format!(
                "request queueId[{queue}] is illegal, topic[{name}] has {queues} queues"
            )));
        }
        None => match select(broker, &topic, message.properties) {
            Selection::Queue(queue) => queue,
            Selection::OrderingKey(hash) => {
                key_hash = broker.directory.allows(Feature::OrderedGrowth).then_some(hash);
                queue_growth::queue_for_key(broker, &topic, hash).await?
            }
        },
    };
    Ok(QueueChoice { queue, key_hash })
}

/// The queue for a message that names none.
pub enum Selection {
    Queue(u32),
    /// The hash of the ordering key. Its queue depends on how far the topic's growth has been applied, which can take a request.
    OrderingKey(i32),
}

/// Selects by light queue, else by key if the topic is compacted, else by ordering key, else by priority, else by unique
/// key if the topic deduplicates, else the next queue in turn that has a leader.
pub fn select(broker: &Broker, topic: &Topic, properties: &str) -> Selection {
    let required = match topic.config.queue_rule() {
        QueueRule::Name => light_scope::queue_of_message(&topic.config, properties),
        QueueRule::Key => {
            compacted_keys::key_of(properties).map(|key| compacted_keys::queue_of(key, topic.config.queues))
        }
        QueueRule::Any | QueueRule::Priority => None,
    };
    if let Some(queue) = required {
        return Selection::Queue(queue);
    }
    if let Some(key) = properties::get(properties, properties::SHARDING_KEY) {
        return Selection::OrderingKey(java_string_hash(key));
    }
    // A duplicate has the same priority, so it is still deduplicated in the same queue.
    if let Some(priority) = properties::priority(properties) {
        return Selection::Queue(topic.config.queue_of_priority(priority));
    }
    if topic.config.attributes.unique_keys() > 0
        && let Some(key) = properties::get(properties, properties::UNIQUE_KEY)
    {
        return Selection::Queue(key_queues::queue_of(&topic.config, java_string_hash(key)));
    }
    let next = broker.clients.round_robin.next(topic.id, topic.config.queues);
    Selection::Queue(queue_with_leader(&broker.leaderships, topic, next))
}

/// Returns the first queue from `first` on whose Raft group has a leader, or `first` if there is none nearby.
fn queue_with_leader(leaderships: &Leaderships, topic: &Topic, first: u32) -> u32 {
    let queues = topic.config.queues;
    let led = |queue: &u32| {
        let segment = topic.open_segment(*queue);
        segment.is_some_and(|segment| leaderships.of(segment.group).leader.is_some())
    };
    let after = (first..queues).chain(0..first);
    after.take(QUEUES_PROBED_MAX).find(led).unwrap_or(first)
}

/// Creates a topic by the rules of the template topic, which caps the queue count.
async fn create_topic(broker: &Arc<Broker>, message: &NewMessage<'_>) -> Result<Arc<Topic>, Failure> {
    let policy = broker.directory.policy();
    let reserved = names::group_of_retry_topic(message.topic).is_some()
        || [coordinator_slots::TOPIC, LMQ_TOPIC].contains(&message.topic)
        || light_scope::is_lmq(broker, message.topic);
    let requested = message
        .auto_create_queues
        .filter(|_| policy.auto_create_topics && !reserved);
    let requested = requested.ok_or_else(|| Failure::no_topic(message.topic))?;
    let queues = requested.clamp(1, policy.default_queues.max(1));
    let config = TopicConfig::new(message.topic, queues);
    topic_changes::create(broker, config).await?;
    broker
        .directory
        .topic(message.topic)
        .ok_or_else(|| Failure::no_topic(message.topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_fails_as_retryable_after_deadline() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        assert_eq!(remaining_time(None, now), Ok(forward::FORWARD_TIMEOUT));
        assert_eq!(remaining_time(Some(now + second), now), Ok(second));
        for late in [now, now + second] {
            let failure = remaining_time(Some(now), late).unwrap_err();
            assert!(failure.is_safe_to_retry(), "{failure:?}");
        }
    }
}
