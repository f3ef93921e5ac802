//! Moves a popped message that has exceeded the retry limit to its consumer group's dead-letter topic.
//!
//! The pop that finds the message first claims it through the log, which hides it for a while. Then a copy is sent like
//! any other message, and the original is acknowledged. A crash in between results in a duplicate copy. If the copy
//! cannot be stored, the message stays in flight and a pop retries after the claim expires.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_api::limits::PROPERTIES_BYTES_MAX;
use flotilla_api::message::patch;
use flotilla_api::{message as wire, message_id, names, properties};
use flotilla_cluster_view::leader_retry::BACKOFF_MAX;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage};
use flotilla_cluster_view::{Broker, Origin, RoutingKey, topic_changes};
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::Failure;
use flotilla_state::{Pop, PopAck, light};
use flotilla_transport::peer::controllers::ControllerError;
use tokio::time::sleep;
use tracing::{info, warn};

use super::read::message_at;
use super::selection::{DEAD_LETTER_CLAIM_MS, DeadMessage};
use crate::forward::{self, Idempotency};
use crate::leader::send_properties;
use crate::requests::send::SendRequest;

/// After this time, the remaining messages wait for the next claim, so that the current one does not expire while they
/// are sent.
const START_TIMEOUT: Duration = Duration::from_millis(DEAD_LETTER_CLAIM_MS as u64 / 2);

/// How long the creation of a dead-letter topic is retried. The message is claimed by then, so a client's retry does nothing,
/// and after a failure the message is consumed again a minute later.
const CREATE_RETRY_TIME: Duration = Duration::from_secs(15);

/// Dead-letters claimed messages one by one, in a background task.
pub(super) fn spawn_send(broker: &Arc<Broker>, claim: Pop, dead: Vec<DeadMessage>) {
    let broker = Arc::clone(broker);
    tokio::spawn(async move {
        let begun = Instant::now();
        for dead in dead {
            if begun.elapsed() >= START_TIMEOUT {
                break;
            }
            send_claimed(&broker, &claim, &dead).await;
        }
    });
}

async fn send_claimed(broker: &Arc<Broker>, claim: &Pop, dead: &DeadMessage) {
    let acknowledged = PopAck {
        group: claim.group.clone(),
        topic: claim.topic.clone(),
        queue: claim.queue,
        pop_time: claim.pop_time,
        offsets: vec![dead.offset],
    };
    let PopAck {
        group, topic, queue, ..
    } = &acknowledged;
    let offset = dead.offset;
    match dead_letter(broker, &acknowledged, &dead.message, Some(dead.attempts)).await {
        Ok(()) => info!(
            consumer_group = group,
            topic, queue, offset, "moved message to the dead-letter queue"
        ),
        Err(failure) => warn!(
            consumer_group = group,
            topic,
            queue,
            offset,
            %failure,
            "failed to move message to the dead-letter queue; a later pop retries"
        ),
    }
}

/// Dead-letters messages at the consumer's request, before they reach the retry limit.
pub async fn dead_letter_now(broker: &Arc<Broker>, ack: &PopAck) -> Result<(), Failure> {
    for offset in &ack.offsets {
        let one = PopAck {
            offsets: vec![*offset],
            ..ack.clone()
        };
        // Skip messages that have been removed.
        if let Some(message) = message_at(broker, &one, *offset).await? {
            dead_letter(broker, &one, &message, None).await?;
        }
    }
    Ok(())
}

/// `attempts` is the number of deliveries, unless the consumer has counted them itself.
async fn dead_letter(
    broker: &Arc<Broker>,
    acknowledged: &PopAck,
    message: &[u8],
    attempts: Option<u32>,
) -> Result<(), Failure> {
    let stored = wire::view(message)
        .map_err(|error| Failure::corrupt(&error))?
        .reconsume_times;
    let times = attempts.map_or(stored.saturating_add(1), |attempts| {
        i32::try_from(attempts).unwrap_or(i32::MAX)
    });
    let mut message = message.to_vec();
    patch::set_reconsume_times(&mut message, times).map_err(|error| Failure::corrupt(&error))?;
    store_dead_letter(broker, light::split(&acknowledged.group).0, &message).await?;
    let (owner, origin) = (
        RoutingKey::Queue(&acknowledged.topic, acknowledged.queue),
        Origin::local(broker),
    );
    for offset in &acknowledged.offsets {
        let one = PopAck {
            offsets: vec![*offset],
            ..acknowledged.clone()
        };
        forward::to_owner(broker, owner, &one, &origin, Idempotency::Idempotent).await?;
    }
    Ok(())
}

/// Stores a copy of an encoded message in a consumer group's dead-letter topic.
pub async fn store_dead_letter(broker: &Arc<Broker>, group: &str, message: &[u8]) -> Result<(), Failure> {
    let topic = names::dlq_topic(group);
    let begun = Instant::now();
    while topic_changes::confirmed_topic(broker, &topic).await.is_none() {
        match topic_changes::create(broker, TopicConfig::new(topic.as_str(), 1)).await {
            Ok(_) => break,
            Err(ControllerError::Unknown(_) | ControllerError::Unreachable(_))
                if begun.elapsed() < CREATE_RETRY_TIME =>
            {
                sleep(BACKOFF_MAX).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    store_copy(broker, message, &topic).await
}

/// Stores a copy of an encoded message in the first queue of `topic`.
async fn store_copy(broker: &Arc<Broker>, message: &[u8], topic: &str) -> Result<(), Failure> {
    let message = wire::view(message).map_err(|error| Failure::corrupt(&error))?;
    let id = message_id::encode(message.store_host, message.position);
    let properties = properties_of_copy(message.properties, message.topic, &id, &broker.cluster);
    let body = Bytes::copy_from_slice(message.body);
    let copy = NewMessage {
        sys_flag: message.sys_flag & !wire::SYS_TRANSACTION_MASK,
        flag: message.flag,
        reconsume_times: message.reconsume_times,
        ..NewMessage::new(MessageSource::Copy, topic, &properties, &body, message.born_timestamp)
    };
    let (send, origin) = (SendRequest::new(&copy, 0), Origin::local(broker));
    forward::to_owner(
        broker,
        RoutingKey::Queue(topic, 0),
        &send,
        &origin,
        Idempotency::Deduplicated,
    )
    .await
    .map(drop)
}

/// Returns the properties of the copy: without delays, and with its origin if that fits.
fn properties_of_copy(stored: &str, topic: &str, id: &str, cluster: &str) -> String {
    let mut copy = properties::encode(send_properties::of_copy(stored));
    if properties::get(&copy, properties::DLQ_ORIGIN_TOPIC).is_none() {
        // A retry that a pulling consumer sent back names its origin itself.
        let origin = |name| properties::get(stored, name).filter(|_| topic.starts_with(names::RETRY_PREFIX));
        let id = origin(properties::ORIGIN_MESSAGE_ID).unwrap_or(id);
        let topic = origin(properties::RETRY_TOPIC).unwrap_or(topic);
        // gRPC consumers read the first pair, and remoting consumers the second.
        for (topic_name, id_name) in [
            (properties::DLQ_ORIGIN_TOPIC, properties::DLQ_ORIGIN_MESSAGE_ID),
            (properties::RETRY_TOPIC, properties::ORIGIN_MESSAGE_ID),
        ] {
            let length = copy.len();
            for (name, value) in [(topic_name, topic), (id_name, id)] {
                if properties::get(&copy, name).is_none() {
                    properties::append(&mut copy, name, value);
                }
            }
            if send_properties::stored(&copy, cluster).len() > PROPERTIES_BYTES_MAX {
                copy.truncate(length);
            }
        }
    }
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_stored_properties_can_be_dead_lettered() {
        let stored = |bytes: usize| send_properties::stored(&properties::encode([("long", "x".repeat(bytes))]), "c");
        let short = properties_of_copy(&stored(1), "T", "id", "c");
        assert_eq!(properties::get(&short, properties::DLQ_ORIGIN_TOPIC), Some("T"));
        assert_eq!(properties::get(&short, properties::RETRY_TOPIC), Some("T"));
        let longest = stored(PROPERTIES_BYTES_MAX - stored(1).len() + 1);
        let copy = properties_of_copy(&longest, "T", "id", "c");
        assert_eq!(send_properties::stored(&copy, "c"), longest);
    }
}
