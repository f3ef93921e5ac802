//! Handles sends to retry topics. Clients make them when a send-back fails, and orderly consumers always do. A message
//! that has exceeded its retry limit goes to the dead-letter queue instead.

use std::sync::Arc;

use flotilla_api::{names, properties};
use flotilla_cluster_view::new_message::{MessageSource, NewMessage};
use flotilla_cluster_view::{Broker, coordinators, topic_changes};
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::{ErrorKind, Failure, check_group};
use flotilla_leader_requests::leader::send_check::{NO_BATCH_OF_RETRIES, check_readable, illegal};

use super::retry_properties::{FailedMessage, sent_by_client};

/// Queue count of a new dead-letter topic.
pub(super) const DEAD_LETTER_QUEUES: u32 = 1;
/// An orderly consumer that gives up sends a delay level this far above its retry count. For other consumers, which
/// send the count of the next retry, the difference is one less.
const ORDERLY_LEVEL_ABOVE_COUNT: i64 = 3;

/// What a send to a retry topic is stored with.
pub(super) struct RetryCopy {
    /// Set if the message has exceeded its retry limit.
    dead_letter_topic: Option<String>,
    properties: String,
}

impl RetryCopy {
    pub(super) fn of<'a>(&'a self, sent: NewMessage<'a>) -> NewMessage<'a> {
        NewMessage {
            source: MessageSource::Copy,
            topic: self.dead_letter_topic.as_deref().unwrap_or(sent.topic),
            queue: sent.queue.filter(|_| self.dead_letter_topic.is_none()),
            properties: &self.properties,
            ..sent
        }
    }
}

/// Validates a send to the retry topic of `group`, and creates the topic that will store it. It may be larger than a new message,
/// so it is checked here and forwarded as a copy.
pub(super) async fn prepare(broker: &Arc<Broker>, group: &str, sent: &NewMessage<'_>) -> Result<RetryCopy, Failure> {
    check_group(group)?;
    let settings = settings(broker, group).await?;
    let failed = FailedMessage {
        topic: sent.topic,
        message_id: "",
        properties: sent.properties,
    };
    if sent.is_batch {
        return Err(illegal(NO_BATCH_OF_RETRIES));
    }
    check_readable(sent.sys_flag, sent.body)?;
    if !failed.copies_fit(&broker.cluster) {
        let bytes = sent.properties.len();
        return Err(illegal(format!(
            "the properties have {bytes} bytes and leave no room for those that a retry or a dead letter adds"
        )));
    }
    let times_max = sent.retry_limit.unwrap_or(settings.retry_times_max);
    if !is_exhausted(sent.reconsume_times, times_max, sent.properties) {
        ensure_topic(broker, sent.topic, settings.retry_queues.max(1)).await?;
        return Ok(RetryCopy {
            dead_letter_topic: None,
            properties: sent_by_client(sent.properties),
        });
    }
    let topic = names::dlq_topic(group);
    ensure_topic(broker, &topic, DEAD_LETTER_QUEUES).await?;
    Ok(RetryCopy {
        dead_letter_topic: Some(topic),
        properties: failed.for_dead_letter(),
    })
}

/// Returns whether a message sent to a retry topic has exhausted its retries. RocketMQ assumes so for every message of
/// a group that holds queue locks. Here the locks are stored with the queues, so the message's delay level identifies
/// an orderly consumer instead.
fn is_exhausted(times: i32, times_max: i32, properties: &str) -> bool {
    let level = properties::get(properties, properties::DELAY).and_then(|level| level.parse::<i64>().ok());
    let in_order = level == Some(ORDERLY_LEVEL_ABOVE_COUNT + i64::from(times));
    times > times_max || (in_order && times >= times_max)
}

/// Returns the settings of a consumer group. A group without a record is rejected if the controllers confirm that it
/// does not exist, unless it has members: then its record is about to be created.
pub(super) async fn settings(broker: &Arc<Broker>, group: &str) -> Result<Arc<SubscriptionGroupConfig>, Failure> {
    if let Some(settings) = broker.directory.subscription_group(group) {
        return Ok(settings);
    }
    let confirmed = topic_changes::catch_up(broker).await;
    if let Some(settings) = broker.directory.subscription_group(group) {
        return Ok(settings);
    }
    let has_members = || coordinators::read_last_known(broker, group, |known| known.is_some()).unwrap_or(true);
    if confirmed && !has_members() {
        let remark = format!("subscription group not exist, {group}");
        return Err(Failure::new(ErrorKind::NoConsumerGroup, remark));
    }
    Ok(Arc::new(SubscriptionGroupConfig::new(group)))
}

/// Returns the retry topic of a consumer group, and creates it if it does not exist.
pub async fn ensure_retry_topic(broker: &Arc<Broker>, group: &str) -> Result<String, Failure> {
    let topic = names::retry_topic(group);
    ensure_topic(broker, &topic, settings(broker, group).await?.retry_queues.max(1)).await?;
    Ok(topic)
}

pub(super) async fn ensure_topic(broker: &Arc<Broker>, topic: &str, queues: u32) -> Result<(), Failure> {
    if topic_changes::confirmed_topic(broker, topic).await.is_none() {
        topic_changes::create(broker, TopicConfig::new(topic, queues)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_exhausted_at_consumer_limit() {
        // Concurrent consumers say the count of the next retry, with a level for it.
        let concurrent = |times: i32| format!("DELAY\u{1}{}\u{2}", times + 2);
        assert!(!is_exhausted(1, 16, &concurrent(1)));
        assert!(!is_exhausted(16, 16, &concurrent(16)), "the last retry");
        assert!(is_exhausted(17, 16, &concurrent(17)));
        // Consumers in order send nothing before they give up.
        let in_order = |times: i32| format!("DELAY\u{1}{}\u{2}", times + 3);
        assert!(is_exhausted(2, 2, &in_order(2)));
        assert!(is_exhausted(0, 0, &in_order(0)));
        assert!(!is_exhausted(1, 2, &in_order(1)));
        assert!(!is_exhausted(2, 2, ""));
        assert!(!is_exhausted(i32::MAX, i32::MAX, "DELAY\u{1}x\u{2}"));
    }
}
