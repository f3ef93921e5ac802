//! Selects the queue for a send.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::light::LMQ_TOPIC;
use flotilla_api::names;
use flotilla_api::properties;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{SendFields, SendMessageHeader};
use flotilla_api::tag::java_string_hash;
use flotilla_base::error::Failure;
use flotilla_cluster::clients::lanes::{LaneError, LaneTicket};
use flotilla_cluster::context::{Broker, Directory, Leaderships, Origin, RoutingKey, topic_changes};
use flotilla_controller::coordinator_slots;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Topic;
use flotilla_controller::topic::QueueRule;
use flotilla_controller::topic::TopicConfig;
use flotilla_service::forward;
use flotilla_service::leader::light_scope;
use flotilla_service::leader::pop::queue_growth;
use flotilla_service::leader::send::KEY_HASH;
use flotilla_service::leader::send_check::{check_name, check_writable};
use flotilla_state::reply::KEY_MOVED;
use flotilla_state::{compacted_keys, key_queues};
use tokio::time::timeout_at;

use super::retry_send;

/// How many queues to check for one whose Raft group has a leader.
const QUEUES_PROBED_MAX: usize = 64;
/// How long a send waits for newer metadata after its ordering key has moved. Leaves the client time to try another node.
const CATCH_UP_MAX: Duration = Duration::from_millis(1_500);

/// Replaces the queue that a remoting producer chose with that of the message's priority, if it has one. If the topic
/// is not known here yet, leaves the choice to [`select`].
pub fn apply_priority(directory: &Directory, request: &mut RemotingCommand) {
    let fields = SendFields::of(request.code);
    let Some(priority) = request.fields.get(fields.properties).and_then(properties::priority) else {
        return;
    };
    let topic = request.fields.get(fields.topic).and_then(|name| directory.topic(name));
    let queue = topic.map_or(-1, |topic| i64::from(topic.config.queue_of_priority(priority)));
    request.fields.set(fields.queue, queue);
}

/// Likewise replaces the queue with that of the message's light queue.
pub fn apply_light_queue(directory: &Directory, request: &mut RemotingCommand) {
    let fields = SendFields::of(request.code);
    let sent = request.fields.get(fields.properties).unwrap_or_default();
    if !sent.contains(properties::LITE_TOPIC) {
        return;
    }
    let queue = match request.fields.get(fields.topic).and_then(|name| directory.topic(name)) {
        Some(topic) => light_scope::queue_of_message(&topic.config, sent).map(i64::from),
        None => Some(-1),
    };
    if let Some(queue) = queue {
        request.fields.set(fields.queue, queue);
    }
}

/// Fails if the topic or the queue that a send names does not accept it. Creates the topic if that is allowed.
pub async fn check_destination(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<(), Failure> {
    choose_queue(broker, request).await.map(drop)
}

/// Handles a send to a retry topic, or one that names no queue known here: selects a queue and forwards the message to
/// its owner. Creates the topic if that is allowed.
pub async fn to_any_queue(
    broker: &Arc<Broker>,
    request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    if request.fields.contains(LIGHT_QUEUE) {
        let name = request
            .fields
            .get(SendFields::of(request.code).topic)
            .unwrap_or_default();
        let topic = Box::pin(topic_changes::confirmed_topic(broker, name)).await;
        if !topic.is_some_and(|topic| topic.config.is_lite()) {
            return Err(light_scope::not_lite(name));
        }
    }
    let request = retry_send::rewrite(broker, request).await?;
    to_chosen_queue(broker, request, origin, None).await
}

/// Like [`to_any_queue`], without the rewriting of sends to retry topics. With a deadline, nothing is proposed after it
/// and the owner is awaited until then; otherwise the default timeout applies.
pub async fn to_chosen_queue(
    broker: &Arc<Broker>,
    mut request: RemotingCommand,
    origin: &Origin,
    deadline: Option<Instant>,
) -> Result<RemotingCommand, Failure> {
    let fields = SendFields::of(request.code);
    let named = request.fields.get(fields.queue).and_then(|queue| queue.parse().ok());
    let named = named.zip(request.fields.get(fields.topic));
    let mut ticket = named.and_then(|(queue, topic)| forward::ticket(RoutingKey::Queue(topic, queue), origin));
    if let Some(Err(LaneError::Full | LaneError::Overtaken)) = ticket.as_mut().map(LaneTicket::enqueue) {
        return Err(Failure::Busy(
            "too many sends to this queue are already waiting".to_owned(),
        ));
    }
    let mut choice = with_deadline(deadline, choose_queue(broker, &request)).await?;
    loop {
        let time_left = remaining_time(deadline, Instant::now())?;
        request.fields.set(fields.queue, i64::from(choice.queue));
        if let Some(hash) = choice.key_hash {
            request.fields.set(KEY_HASH, i64::from(hash));
        }
        let owned = RoutingKey::Queue(&choice.topic, choice.queue);
        let ticket = ticket.take().or_else(|| forward::ticket(owned, origin));
        let outcome = forward::send_to_owner(broker, owned, &request, origin, ticket, time_left).await;
        if choice.key_hash.is_none() || !is_key_moved(&outcome) {
            return outcome;
        }
        // The topic has grown. Keys only move to higher queues, so this ends.
        request.fields.set(fields.queue, -1_i64);
        let again = async {
            topic_changes::catch_up(broker).await;
            choose_queue(broker, &request).await
        };
        let until = deadline.unwrap_or_else(|| Instant::now() + CATCH_UP_MAX);
        match with_deadline(Some(until), Box::pin(again)).await {
            Ok(next) if next.queue > choice.queue => choice = next,
            _ => return outcome,
        }
    }
}

struct QueueChoice {
    topic: String,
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

fn is_key_moved(outcome: &Result<RemotingCommand, Failure>) -> bool {
    let remark = match outcome {
        Ok(response) => response.remark.as_deref(),
        Err(Failure::Final { remark, .. }) => Some(remark.as_str()),
        Err(_) => None,
    };
    remark.is_some_and(|remark| remark.starts_with(KEY_MOVED))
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
async fn choose_queue(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<QueueChoice, Failure> {
    let header = SendMessageHeader::decode(&request.fields, request.code != codes::SEND_MESSAGE)?;
    let name = header.topic;
    check_name(name)?;
    if let Ok(queue) = u32::try_from(header.queue) {
        topic_changes::confirmed_owner(broker, RoutingKey::Queue(name, queue)).await;
    }
    let topic = match topic_changes::confirmed_topic(broker, name).await {
        Some(topic) => topic,
        None => create_topic(broker, &header).await?,
    };
    check_writable(name, topic.config.perm)?;
    let queues = topic.config.queues;
    let properties = header.properties.unwrap_or_default();
    let mut key_hash = None;
    let queue = match u32::try_from(header.queue) {
        Ok(queue) if queue < queues => queue,
        Ok(queue) => {
            return Err(Failure::invalid(format!(
                "request queueId[{queue}] is illegal, topic[{name}] has {queues} queues"
            )));
        }
        Err(_) => match select(broker, &topic, properties) {
            Selection::Queue(queue) => queue,
            Selection::OrderingKey(hash) => {
                key_hash = broker.directory.allows(Feature::OrderedGrowth).then_some(hash);
                queue_growth::queue_for_key(broker, &topic, hash).await?
            }
        },
    };
    Ok(QueueChoice {
        topic: name.to_owned(),
        queue,
        key_hash,
    })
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

/// Creates a topic by the rules of the template topic: the client must name the template, which caps the queue count.
async fn create_topic(broker: &Arc<Broker>, header: &SendMessageHeader<'_>) -> Result<Arc<Topic>, Failure> {
    let policy = broker.directory.policy();
    let reserved = names::group_of_retry_topic(header.topic).is_some()
        || [coordinator_slots::TOPIC, LMQ_TOPIC].contains(&header.topic)
        || light_scope::is_lmq(broker, header.topic);
    if !policy.auto_create_topics || reserved || header.default_topic != names::AUTO_CREATE_TOPIC {
        return Err(Failure::no_topic(header.topic));
    }
    let requested = u32::try_from(header.default_topic_queues).unwrap_or_default();
    let queues = requested.clamp(1, policy.default_queues.max(1));
    let config = TopicConfig::new(header.topic, queues);
    topic_changes::create(broker, config).await?;
    broker
        .directory
        .topic(header.topic)
        .ok_or_else(|| Failure::no_topic(header.topic))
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
