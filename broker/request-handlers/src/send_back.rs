//! Handles CONSUMER_SEND_MSG_BACK, which schedules a retry of a message or dead-letters it.
//!
//! The ingress node reads the message by its position and sends a copy, as a client would, to the consumer group's
//! retry topic, or to its dead-letter topic once the retry limit is reached.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::message::StoredMessage;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendBackHeader;
use flotilla_api::{message, message_id, names, properties};
use flotilla_cluster_view::new_message::{MessageSource, NewMessage, Produced};
use flotilla_cluster_view::{Broker, Hosts, Origin};
use flotilla_conversions::retry_policy::retry_delay;
use flotilla_errors::{Failure, check_group};
use flotilla_leader_requests::leader::send_frames::CLIENT_SYS_FLAGS;
use flotilla_leader_requests::leader::stale_position::names_another_message;
use flotilla_leader_requests::remoting::send::retry_limit;
use flotilla_leader_requests::requests::stored_message::ViewMessage;
use tokio::time::timeout_at;

use super::message as stored_messages;
use super::produce::produce;
use super::retry_properties::FailedMessage;
use super::retry_send::{DEAD_LETTER_QUEUES, ensure_topic, settings};

/// The clients' 5 s timeout less a margin. A client that gets no response sends a copy itself, and both may be stored.
const SEND_BACK_TIMEOUT: Duration = Duration::from_millis(4_500);

/// Handles CONSUMER_SEND_MSG_BACK.
pub async fn send_back(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let deadline = Instant::now() + SEND_BACK_TIMEOUT;
    let header = SendBackHeader::decode(&request.fields)?;
    check_group(header.consumer_group)?;
    // The preparation does not store the message, so it can be cancelled at any point.
    let prepared = timeout_at(deadline.into(), prepare(broker, request, &header, origin)).await;
    let late = || {
        let limit = SEND_BACK_TIMEOUT.as_millis();
        Failure::Busy(format!("failed to send the message back within {limit} ms"))
    };
    let Some(PreparedCopy {
        message,
        topic,
        properties,
    }) = prepared.unwrap_or_else(|_| Err(late()))?
    else {
        return Ok(RemotingCommand::response(request, response::SUCCESS));
    };
    let copy = MessageCopy {
        topic: &topic,
        reconsume_times: message.reconsume_times.saturating_add(1),
        properties: &properties,
    };
    let first_topic = properties::get(&message.properties, properties::RETRY_TOPIC);
    let first_topic = first_topic.unwrap_or(&message.topic).to_owned();
    copy.send(broker, message, origin, deadline).await?;
    let traffic = &broker.clients.traffic;
    traffic.record_send_back(header.consumer_group, &first_topic, Instant::now());
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// A message to retry or dead-letter, with the topic and properties of its copy.
struct PreparedCopy {
    message: StoredMessage,
    topic: String,
    properties: String,
}

/// Does everything except send the copy. Returns `None` if the consumer group has retries disabled.
async fn prepare(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    header: &SendBackHeader<'_>,
    origin: &Origin,
) -> Result<Option<PreparedCopy>, Failure> {
    let group = header.consumer_group;
    let settings = settings(broker, group).await?;
    if settings.retry_queues == 0 {
        return Ok(None);
    }
    let message = fetch_message(broker, header.position, origin).await?;
    let sent_id = header.origin_message_id.unwrap_or_default();
    if names_another_message(sent_id, header.position, &message.properties) {
        // After this error a client sends its own copy to the retry topic.
        let remark = format!(
            "look message by offset failed, {}: another message is stored there",
            header.position
        );
        return Err(Failure::refused(remark));
    }
    let times_max = retry_limit(request.version, header.max_reconsume_times).unwrap_or(settings.retry_times_max);
    let message_id = message_id::encode(message.store_host, message.position);
    let failed = FailedMessage {
        topic: &message.topic,
        message_id: &message_id,
        properties: &message.properties,
    };
    let is_dead = header.delay_level < 0 || message.reconsume_times >= times_max;
    let (topic, queues, properties) = if is_dead {
        (names::dlq_topic(group), DEAD_LETTER_QUEUES, failed.for_dead_letter())
    } else {
        let policy = settings.retry_policy.as_deref();
        let last_level = broker.settings.policy.delay_levels.last();
        let delay = retry_delay(policy, header.delay_level, message.reconsume_times, last_level);
        (
            names::retry_topic(group),
            settings.retry_queues,
            failed.for_retry(delay),
        )
    };
    ensure_topic(broker, &topic, queues).await?;
    Ok(Some(PreparedCopy {
        message,
        topic,
        properties,
    }))
}

/// Fetches the message at a position from the Raft group that stores it.
pub async fn fetch_message(broker: &Arc<Broker>, position: i64, origin: &Origin) -> Result<StoredMessage, Failure> {
    let view = ViewMessage {
        position,
        or_waiting: false,
    };
    let not_found = || {
        let remark = format!("look message by offset failed, {position}");
        Failure::refused(remark)
    };
    let viewed = stored_messages::view(broker, &view, origin).await;
    let viewed = viewed.map_err(|failure| match failure {
        Failure::Final { .. } => not_found(),
        // A transient failure: the message may exist.
        other => other,
    })?;
    message::decode(&viewed).map_err(|error| Failure::corrupt(&error))
}

/// The fields in which a copy differs from the original message.
#[derive(Clone, Copy, Debug)]
pub struct MessageCopy<'a> {
    /// The destination topic.
    pub topic: &'a str,
    /// The number of failed deliveries.
    pub reconsume_times: i32,
    pub properties: &'a str,
}

impl MessageCopy<'_> {
    /// Sends the copy to any queue of its topic, on behalf of a consumer of this node. No attempt starts after the
    /// deadline.
    pub async fn send(
        &self,
        broker: &Arc<Broker>,
        message: StoredMessage,
        origin: &Origin,
        deadline: Instant,
    ) -> Result<Produced, Failure> {
        let copy = NewMessage {
            sys_flag: message.sys_flag & CLIENT_SYS_FLAGS,
            flag: message.flag,
            reconsume_times: self.reconsume_times,
            ..NewMessage::new(
                MessageSource::Copy,
                self.topic,
                self.properties,
                &message.body,
                message.born_timestamp,
            )
        };
        let born_host = match message.born_host {
            SocketAddr::V4(host) => host,
            SocketAddr::V6(_) => origin.hosts.client,
        };
        // Without a connection, the copy is not ordered with the consumer's own sends.
        let origin = Origin::without_connection(Hosts {
            client: born_host,
            ..origin.hosts
        });
        produce(broker, copy, &origin, Some(deadline)).await
    }
}
