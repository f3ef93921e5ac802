//! CONSUMER_SEND_MSG_BACK, and sends to retry topics: messages that are consumed again after a while, or die.
//!
//! The node that a consumer asks reads the message where its position lies and sends a copy of it, as any client would, to
//! the retry topic of the consumer group, or to its dead letters when it was consumed in vain too often. Clients fall back
//! to sending such a copy themselves, and consumers in order always do; these copies are counted here, too.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::message::{self, StoredMessage};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::query::ViewMessageHeader;
use flotilla_api::remoting::headers::send::{SendBackHeader, SendFields, SendMessageHeader};
use flotilla_api::{message_id, names, properties};
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::TopicConfig;
use tokio::time::timeout_at;

use super::message as stored_messages;
use super::retried::{Consumed, sent_by_client};
use super::retry_policy::retry_delay;
use super::send_queue;
use crate::cluster::{Broker, Origin, coordinators, topic_changes};
use crate::error::{Failure, check_group};
use crate::leader::send_check::{NO_BATCH_OF_RETRIES, check_readable, illegal};
use crate::leader::send_frames::CLIENT_SYS_FLAGS;

/// How long a message may take to be sent back: the clients' 5 s less a margin. A client that gets no answer sends a
/// copy itself, and both may be stored.
const SEND_BACK_MAX: Duration = Duration::from_millis(4_500);
/// Queues of a new topic of dead letters.
const DEAD_LETTER_QUEUES: u32 = 1;
/// Clients older than this version (3.4.9) mean nothing by their limit of retries.
const VERSION_WITH_LIMIT: i32 = 121;
/// A consumer in order that gives up says the level of the retry it does not want, this far above its count. Others say
/// the count of the retry they want, and a level one less above it.
const ORDERLY_LEVEL_ABOVE_COUNT: i64 = 3;

/// CONSUMER_SEND_MSG_BACK.
pub async fn send_back(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let deadline = Instant::now() + SEND_BACK_MAX;
    let header = SendBackHeader::decode(&request.fields)?;
    check_group(header.consumer_group)?;
    // Nothing of this stores the message: it may be given up anywhere.
    let prepared = timeout_at(deadline.into(), prepare(broker, request, &header, origin)).await;
    let late = || {
        let limit = SEND_BACK_MAX.as_millis();
        Failure::Busy(format!("the message could not be sent back within {limit} ms"))
    };
    let Some(Prepared {
        message,
        topic,
        properties,
    }) = prepared.unwrap_or_else(|_| Err(late()))?
    else {
        return Ok(RemotingCommand::response(request, response::SUCCESS));
    };
    let copy = Copy {
        topic: &topic,
        reconsume_times: message.reconsume_times.saturating_add(1),
        properties: &properties,
    };
    let first_topic = properties::get(&message.properties, properties::RETRY_TOPIC);
    let first_topic = first_topic.unwrap_or(&message.topic).to_owned();
    let sent = copy.send(broker, message, origin, deadline).await?;
    if sent.code == response::SUCCESS {
        let tallies = &broker.clients.tallies;
        tallies.sent_back(header.consumer_group, &first_topic, Instant::now());
        return Ok(RemotingCommand::response(request, response::SUCCESS));
    }
    Err(Failure::answer(sent.code, sent.remark.unwrap_or_default()))
}

/// A message that is to be consumed again, or died, with what is different in its copy.
struct Prepared {
    message: StoredMessage,
    topic: String,
    properties: String,
}

/// All but the last step; `None` if the consumer group wants no message again.
async fn prepare(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    header: &SendBackHeader<'_>,
    origin: &Origin,
) -> Result<Option<Prepared>, Failure> {
    let group = header.consumer_group;
    let settings = settings(broker, group).await?;
    if settings.retry_queues == 0 {
        return Ok(None);
    }
    let message = look_up(broker, header.position, origin).await?;
    let times_max = times_max(&settings, request.version, header.max_reconsume_times);
    let message_id = message_id::encode(message.store_host, message.position);
    let consumed = Consumed {
        topic: &message.topic,
        message_id: &message_id,
        properties: &message.properties,
    };
    let is_dead = header.delay_level < 0 || message.reconsume_times >= times_max;
    let (topic, queues, properties) = if is_dead {
        (names::dlq_topic(group), DEAD_LETTER_QUEUES, consumed.dead())
    } else {
        let policy = settings.retry_policy.as_deref();
        let delay = retry_delay(policy, header.delay_level, message.reconsume_times);
        (names::retry_topic(group), settings.retry_queues, consumed.again(delay))
    };
    make_topic(broker, &topic, queues).await?;
    Ok(Some(Prepared {
        message,
        topic,
        properties,
    }))
}

/// A send to a retry topic as it is carried out: to the dead letters if it was consumed in vain too often. It may be
/// larger than a new message, so it is checked here and goes on as a copy.
pub async fn admitted(broker: &Arc<Broker>, mut request: RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = SendMessageHeader::decode(&request.fields, request.code != codes::SEND_MESSAGE)?;
    let Some(group) = names::group_of_retry_topic(header.topic) else {
        return Ok(request);
    };
    check_group(group)?;
    let settings = settings(broker, group).await?;
    let times = header.reconsume_times.unwrap_or_default();
    let times_max = times_max(&settings, request.version, header.max_reconsume_times);
    let sent = header.properties.unwrap_or_default();
    let consumed = Consumed {
        topic: header.topic,
        message_id: "",
        properties: sent,
    };
    if header.is_batch() {
        return Err(illegal(NO_BATCH_OF_RETRIES));
    }
    check_readable(header.sys_flag, &request.body)?;
    if !consumed.has_room(&broker.cluster) {
        let bytes = sent.len();
        return Err(illegal(format!(
            "the properties have {bytes} bytes and leave no room for what a retry or a dead letter adds"
        )));
    }
    let fields = SendFields::of(request.code);
    if !is_given_up(times, times_max, sent) {
        make_topic(broker, header.topic, settings.retry_queues.max(1)).await?;
        let properties = sent_by_client(sent);
        request.fields.set(fields.producer_group, names::CLIENT_INNER_PRODUCER);
        request.fields.set(fields.properties, &properties);
        return Ok(request);
    }
    let topic = names::dlq_topic(group);
    make_topic(broker, &topic, DEAD_LETTER_QUEUES).await?;
    let properties = consumed.dead();
    request.fields.set(fields.producer_group, names::CLIENT_INNER_PRODUCER);
    request.fields.set(fields.topic, &topic);
    request.fields.set(fields.queue, -1_i64);
    request.fields.set(fields.properties, &properties);
    Ok(request)
}

/// Whether a message sent to a retry topic is consumed no more. The official server takes every message of a group with
/// queue locks for given up; here the locks lie with the queues, and the message itself says who sent it.
fn is_given_up(times: i32, times_max: i32, properties: &str) -> bool {
    let level = properties::get(properties, properties::DELAY).and_then(|level| level.parse::<i64>().ok());
    let in_order = level == Some(ORDERLY_LEVEL_ABOVE_COUNT + i64::from(times));
    times > times_max || (in_order && times >= times_max)
}

fn times_max(settings: &SubscriptionGroupConfig, version: i32, asked: Option<i32>) -> i32 {
    let asked = asked.filter(|_| version >= VERSION_WITH_LIMIT);
    asked.unwrap_or(settings.retry_times_max)
}

/// The settings of a consumer group. A group without a record is unknown if the controllers say so, unless it has
/// members: their record is about to be made.
async fn settings(broker: &Arc<Broker>, group: &str) -> Result<Arc<SubscriptionGroupConfig>, Failure> {
    if let Some(settings) = broker.directory.subscription_group(group) {
        return Ok(settings);
    }
    let confirmed = topic_changes::catch_up(broker).await;
    if let Some(settings) = broker.directory.subscription_group(group) {
        return Ok(settings);
    }
    let has_members = || coordinators::last_here(broker, group, |known| known.is_some()).unwrap_or(true);
    if confirmed && !has_members() {
        let remark = format!("subscription group not exist, {group}");
        return Err(Failure::answer(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    }
    Ok(Arc::new(SubscriptionGroupConfig::new(group)))
}

/// The message at a position, wherever that lies.
pub async fn look_up(broker: &Arc<Broker>, position: i64, origin: &Origin) -> Result<StoredMessage, Failure> {
    let mut view = RemotingCommand::request(codes::VIEW_MESSAGE_BY_ID);
    ViewMessageHeader { position, topic: None }.encode(&mut view.fields);
    let not_found = || {
        let remark = format!("look message by offset failed, {position}");
        Failure::answer(response::SYSTEM_ERROR, remark)
    };
    let viewed = stored_messages::route(broker, &view, origin).await;
    let viewed = viewed.map_err(|failure| match failure {
        Failure::Answer { .. } => not_found(),
        // Nobody can tell at the moment.
        other => other,
    })?;
    if viewed.code != response::SUCCESS {
        return Err(not_found());
    }
    message::decode(&viewed.body).map_err(|error| Failure::garbled(&error))
}

async fn make_topic(broker: &Arc<Broker>, topic: &str, queues: u32) -> Result<(), Failure> {
    if topic_changes::confirmed(broker, topic).await.is_none() {
        topic_changes::create(broker, TopicConfig::new(topic, queues)).await?;
    }
    Ok(())
}

/// What is different in the copy of a message.
#[derive(Clone, Copy, Debug)]
pub struct Copy<'a> {
    /// Where it goes.
    pub topic: &'a str,
    /// How often it was consumed in vain.
    pub reconsume_times: i32,
    pub properties: &'a str,
}

impl Copy<'_> {
    /// Sends it to any queue of its topic, for a consumer that asked this node; not begun any more after the deadline.
    pub async fn send(
        &self,
        broker: &Arc<Broker>,
        message: StoredMessage,
        origin: &Origin,
        deadline: Instant,
    ) -> Result<RemotingCommand, Failure> {
        let header = SendMessageHeader {
            producer_group: names::CLIENT_INNER_PRODUCER,
            topic: self.topic,
            default_topic: "",
            queue: -1,
            sys_flag: message.sys_flag & CLIENT_SYS_FLAGS,
            born_timestamp: message.born_timestamp,
            flag: message.flag,
            properties: Some(self.properties),
            reconsume_times: Some(self.reconsume_times),
            ..SendMessageHeader::default()
        };
        let mut command = RemotingCommand::request(codes::SEND_MESSAGE_V2).with_body(message.body);
        header.encode(&mut command.fields, true);
        let born_host = match message.born_host {
            SocketAddr::V4(host) => host,
            SocketAddr::V6(_) => origin.client,
        };
        // No connection: it keeps no order with what the consumer sends itself.
        let origin = Origin {
            client: born_host,
            store_host: origin.store_host,
            ingress: None,
            connection: None,
            mark: None,
        };
        Box::pin(send_queue::to_chosen_queue(broker, command, &origin, Some(deadline))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_dies_when_its_consumer_gave_up() {
        // Concurrent consumers say the count of the next retry, with a level for it.
        let concurrent = |times: i32| format!("DELAY\u{1}{}\u{2}", times + 2);
        assert!(!is_given_up(1, 16, &concurrent(1)));
        assert!(!is_given_up(16, 16, &concurrent(16)), "the last retry");
        assert!(is_given_up(17, 16, &concurrent(17)));
        // Consumers in order send nothing before they give up.
        let in_order = |times: i32| format!("DELAY\u{1}{}\u{2}", times + 3);
        assert!(is_given_up(2, 2, &in_order(2)));
        assert!(is_given_up(0, 0, &in_order(0)));
        assert!(!is_given_up(1, 2, &in_order(1)));
        assert!(!is_given_up(2, 2, ""));
        assert!(!is_given_up(i32::MAX, i32::MAX, "DELAY\u{1}x\u{2}"));
    }

    #[test]
    fn the_consumers_limit_counts_if_its_version_means_it() {
        let settings = SubscriptionGroupConfig {
            retry_times_max: 5,
            ..SubscriptionGroupConfig::new("G")
        };
        assert_eq!(times_max(&settings, 479, None), 5);
        assert_eq!(times_max(&settings, 479, Some(2)), 2);
        assert_eq!(times_max(&settings, 120, Some(2)), 5);
    }
}
