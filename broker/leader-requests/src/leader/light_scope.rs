//! Restricts ordinary sends, pulls, pops and acknowledgements to a light queue.

use std::io;

use flotilla_api::{light as light_names, names, properties};
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::{State, light};
use flotilla_store::machine::LocatedMessage;

use super::send_check::illegal;

/// Returns whether a name is that of an LMQ. A real topic of the same name takes precedence.
pub fn is_lmq(broker: &Broker, name: &str) -> bool {
    name.starts_with(light_names::LMQ_PREFIX)
        && broker.directory.topic(name).is_none()
        && broker.directory.allows(Feature::LightQueues)
}

/// The error for a request that names a light queue of an ordinary topic.
pub fn not_lite(topic: &str) -> Failure {
    Failure::invalid(format!(
        "topic {topic} has no light queues; create a topic of type lite"
    ))
}

/// Rejects a scoped group unless the topic is a lite topic.
pub fn check_topic(replica: &Replica, group: &str, topic: &str) -> Result<(), Failure> {
    let is_lite = |state: &State| state.topics.get(topic).is_some_and(|known| known.config.is_lite());
    match light::split(group).1.is_none() || replica.state.with(is_lite) {
        true => Ok(()),
        false => Err(not_lite(topic)),
    }
}

/// Returns the queue of a lite topic that must store a message, if the message names a light queue.
pub fn queue_of_message(config: &TopicConfig, sent: &str) -> Option<u32> {
    if !config.is_lite() {
        return None;
    }
    let first = light_names::listed(properties::get(sent, properties::LITE_TOPIC)?).next()?;
    Some(light::queue_of(first, config.queues))
}

/// Rejects a message for a lite topic unless readers of its light queues will find it in `queue`.
pub fn check_send(config: &TopicConfig, producer_group: &str, queue: u32, sent: &str) -> Result<(), Failure> {
    let topic = config.name.as_str();
    let check = |name: &str| {
        light_names::validate(topic, name).map_err(illegal)?;
        let own = light::queue_of(name, config.queues);
        match own == queue {
            true => Ok(()),
            false => Err(illegal(format!(
                "the light queue {name} is stored in queue {own}, not {queue}; name no queue, and one light queue per batch"
            ))),
        }
    };
    match (topic, properties::get(sent, properties::LITE_TOPIC)) {
        // Permissions apply to each LMQ, so clients must not write here directly.
        (light_names::LMQ_TOPIC, _) if producer_group != names::CLIENT_INNER_PRODUCER => Err(illegal(format!(
            "clients cannot send to {topic}; send to another topic with the property INNER_MULTI_DISPATCH"
        ))),
        (light_names::LMQ_TOPIC, Some(list)) => light_names::listed(list).try_for_each(check),
        (_, Some(name)) => check(name),
        (_, None) => Err(illegal(format!(
            "{topic} is a lite topic, so the message must name a light queue"
        ))),
    }
}

/// Like [`Replica::locate`] from `*next`. With a light queue, first advances `*next` to its next message, and locates
/// only that one; if it has none before `end`, advances `*next` to `end` or to the end of the segment.
pub async fn locate(
    replica: &Replica,
    (topic, queue): (&str, u32),
    light_queue: Option<&str>,
    next: &mut i64,
    end: i64,
    max: usize,
) -> io::Result<Vec<LocatedMessage>> {
    let Some(name) = light_queue else {
        return replica.locate(topic, queue, *next, max).await;
    };
    let (found, segment_end) = replica.state.next_in_light_queue(topic, queue, name, *next).await?;
    *next = found.unwrap_or(segment_end).min(end);
    let Some(offset) = found.filter(|offset| *offset < end) else {
        return Ok(Vec::new());
    };
    let mut located = replica.locate(topic, queue, offset, 1).await?;
    // If retention has just removed the message, the next one belongs to another light queue.
    located.retain(|message| message.queue_offset == offset);
    *next += i64::from(located.is_empty());
    Ok(located)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lite(name: &str) -> TopicConfig {
        let mut config = TopicConfig::new(name, 64);
        config.set_lite();
        config
    }

    #[test]
    fn lite_send_is_accepted_only_on_queue_of_its_name() {
        let (config, sent) = (lite("T"), properties::encode([(properties::LITE_TOPIC, "room")]));
        let queue = queue_of_message(&config, &sent).unwrap();
        assert_eq!(check_send(&config, "P", queue, &sent), Ok(()));
        assert!(check_send(&config, "P", (queue + 1) % 64, &sent).is_err());
        assert!(check_send(&config, "P", queue, "").is_err());
        let two = properties::encode([(properties::LITE_TOPIC, "room,room")]);
        assert!(check_send(&config, "P", queue, &two).is_err());
        assert_eq!(queue_of_message(&TopicConfig::new("T", 64), &sent), None);
    }

    #[test]
    fn only_inner_producer_can_send_to_shared_lmq_topic() {
        let config = lite(light_names::LMQ_TOPIC);
        let sent = properties::encode([(properties::LITE_TOPIC, "%LMQ%a")]);
        let queue = queue_of_message(&config, &sent).unwrap();
        assert_eq!(check_send(&config, names::CLIENT_INNER_PRODUCER, queue, &sent), Ok(()));
        assert!(check_send(&config, "P", queue, &sent).is_err());
    }
}
