//! Serves the reads of a light message queue (LMQ), which remoting clients address as queue 0 of the topic `%LMQ%name`.
//!
//! Its offsets are those of the queue that stores it, so they have gaps. Clients see the offset after its last message as
//! its end, and never get a later one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::light::{LMQ_PREFIX, LMQ_TOPIC, validate};
use flotilla_api::message::{self, MessageError, MessageView};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{QueryConsumerOffsetHeader, UpdateConsumerOffsetHeader};
use flotilla_api::remoting::headers::pull::{PullMessageResponse, SYS_SUBSCRIPTION};
use flotilla_api::{filter, properties};
use flotilla_base::error::{Failure, check_group};
use flotilla_cluster::context::envelopes::body_of;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_controller::metadata::{Metadata, Topic};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::consumer_offset::not_found;
use flotilla_service::leader::light::protocol::{Consumer, InTopic, Source, calls};
use flotilla_service::leader::light_scope::{is_lmq, scoped_group};
use flotilla_service::leader::offset::offset_response;
use flotilla_service::leader::pull::pull_response;
use flotilla_service::leader::pull_request::PullRequest;
use flotilla_service::leader::pull_result::{PullResult, PullStatus};
use flotilla_service::leader::reset_offset::IS_NOTICED;
use flotilla_state::light::SCOPE_SEPARATOR;
use tokio::time::Instant;

use super::lmq_send::{brings_lmqs, ensure_topic};
use super::wait::{LightWaiter, Woken};
use super::{call_queue, extent, queue_of};
use crate::consumer_context::ConsumerContext;
use crate::{offset, pull};

/// Maximum reads for one pull. Each ends at the end of a segment, or after many messages that the filter skips.
const READS_MAX: usize = 4;

/// Returns whether [`serve`] handles a request.
pub fn serves(broker: &Broker, request: &RemotingCommand) -> bool {
    let is_read = matches!(
        request.code,
        codes::PULL_MESSAGE
            | codes::LITE_PULL_MESSAGE
            | codes::QUERY_CONSUMER_OFFSET
            | codes::UPDATE_CONSUMER_OFFSET
            | codes::GET_MAX_OFFSET
            | codes::GET_MIN_OFFSET
            | codes::SEARCH_OFFSET_BY_TIMESTAMP
    );
    is_read && request.fields.get("topic").is_some_and(|name| is_lmq(broker, name))
}

/// One LMQ. As in RocketMQ, the queue number in a request is ignored.
struct Lmq<'a> {
    broker: &'a Arc<Broker>,
    topic: Arc<Topic>,
    queue: u32,
    name: &'a str,
}

/// Handles a pull, or a request for an offset, whose topic is an LMQ.
pub async fn serve(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let name = request.fields.get("topic").unwrap_or_default();
    validate(LMQ_TOPIC, name).map_err(Failure::invalid)?;
    // A consumer must not create the topic, because the link could then no longer copy it.
    if broker.directory.topic(LMQ_TOPIC).is_none() && broker.metadata.read(expects_lmqs) {
        return Err(Failure::no_topic(name));
    }
    let topic = ensure_topic(broker).await?;
    let lmq = Lmq {
        broker,
        queue: queue_of(&topic, name),
        topic,
        name,
    };
    let offset = match request.code {
        codes::PULL_MESSAGE | codes::LITE_PULL_MESSAGE => return lmq.pull(request, origin).await,
        codes::UPDATE_CONSUMER_OFFSET => return lmq.commit(request, origin).await,
        codes::QUERY_CONSUMER_OFFSET => lmq.consumer_offset(request).await?,
        codes::GET_MIN_OFFSET => lmq.bounds().await?.0,
        codes::GET_MAX_OFFSET => lmq.bounds().await?.1,
        _ => {
            let time_ms = request.fields.i64("timestamp");
            let time_ms = time_ms.ok_or_else(|| Failure::malformed("timestamp is missing"))?;
            let found = offset::at_time(broker, LMQ_TOPIC, lmq.queue, time_ms).await?;
            let (first, end) = lmq.bounds().await?;
            found.max(first).min(end)
        }
    };
    Ok(offset_response(request, offset))
}

/// Returns whether a link may still bring the LMQs of its source. One without topics may not have surveyed its source yet.
fn expects_lmqs(metadata: &Metadata) -> bool {
    metadata.links.values().any(|link| {
        let mut topics = metadata.topics_of_link(&link.name).peekable();
        match topics.peek() {
            Some(_) => topics.any(|(_, linked)| brings_lmqs(metadata, linked)),
            None => link.settings.matches(LMQ_TOPIC),
        }
    })
}

impl Lmq<'_> {
    /// Returns the first offset and the end, which are 0 if there are no messages.
    async fn bounds(&self) -> Result<(i64, i64), Failure> {
        let found = extent(self.broker, &self.topic, self.name).await?;
        Ok(found.map_or((0, 0), |extent| (extent.first, extent.last + 1)))
    }

    /// The MQTT proxy has a consumer group per client id, which may contain any character. Such a group has no record.
    fn scoped_group(&self, consumer_group: &str) -> Result<String, Failure> {
        if !consumer_group.starts_with(LMQ_PREFIX) {
            check_group(consumer_group)?;
        }
        scoped_group(&consumer_group.replace(SCOPE_SEPARATOR, "\u{1}"), LMQ_TOPIC, self.name)
    }

    /// Without an offset, a consumer group starts at the first retained message. So dropping an offset that retention
    /// has passed loses nothing.
    async fn consumer_offset(&self, request: &RemotingCommand) -> Result<i64, Failure> {
        let header = QueryConsumerOffsetHeader::decode(&request.fields)?;
        let (queue, scoped_group) = (self.queue, self.scoped_group(header.consumer_group)?);
        let action = calls::Offset { queue, scoped_group };
        match call_queue(self.broker, &self.topic, queue, action).await? {
            Some(offset) => Ok(offset),
            None if header.set_zero_if_not_found == Some(false) => Err(not_found()),
            None => Ok(self.bounds().await?.0),
        }
    }

    async fn commit(&self, request: &RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
        let header = UpdateConsumerOffsetHeader::decode(&request.fields)?;
        let offset = header.commit_offset;
        if offset < 0 {
            return Err(Failure::invalid(format!("consumer offset {offset} is negative")));
        }
        let action = calls::Commit {
            queue: self.queue,
            scoped_group: self.scoped_group(header.consumer_group)?,
            offset,
        };
        let (key, commit) = (
            RoutingKey::Queue(LMQ_TOPIC, self.queue),
            InTopic(LMQ_TOPIC, action).request(),
        );
        body_of(forward::to_owner(self.broker, key, &commit, origin, Idempotency::NonIdempotent).await?)?;
        Ok(RemotingCommand::response(request, response::SUCCESS))
    }

    async fn pull(&self, request: &RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
        let broker = self.broker;
        let mut wanted = PullRequest::decode(request, &broker.clients.filters)?;
        if let Some(connection) = &origin.connection {
            let own = ConsumerContext::new(broker, connection, &wanted.consumer_group, self.name).1;
            wanted.set_own_subscription(own);
        }
        let read = self.as_read(wanted.with_filter(broker, request))?;
        let from = wanted.queue_offset.max(0);
        let consumer = Consumer {
            group: wanted.consumer_group.clone(),
            source: Source::Pull(self.name.to_owned(), from),
        };
        let mut waiter = LightWaiter::new(broker, &self.topic, Instant::now() + wanted.suspend.unwrap_or_default());
        let (mut min_offset, mut max_offset) = self.bounds().await?;
        while from == max_offset {
            let _counted = origin.connection.as_ref().map(|connection| connection.parked());
            if waiter.wait(&consumer).await? == Woken::TimedOut {
                break;
            }
            (min_offset, max_offset) = self.bounds().await?;
        }
        let (status, next_offset, body) = match from.cmp(&max_offset) {
            std::cmp::Ordering::Less => self.read(read, from.max(min_offset), max_offset).await?,
            _ if max_offset == 0 => (PullStatus::NoMessageInQueue, 0, Bytes::new()),
            std::cmp::Ordering::Equal => (PullStatus::OffsetOverflowOne, from, Bytes::new()),
            std::cmp::Ordering::Greater => (PullStatus::OffsetOverflowBadly, max_offset, Bytes::new()),
        };
        let result = PullResult {
            status,
            next_offset,
            min_offset,
            max_offset: max_offset.max(next_offset),
        };
        let prepared = RemotingCommand::response(request, response::SUCCESS);
        Ok(pull_response(prepared, from, result, body))
    }

    /// Turns a client's pull into one of the queue that stores the LMQ, which neither waits nor commits an offset.
    fn as_read(&self, mut pull: RemotingCommand) -> Result<RemotingCommand, Failure> {
        if pull.fields.i32("sysFlag").unwrap_or_default() & SYS_SUBSCRIPTION == 0 {
            if pull
                .fields
                .get("expressionType")
                .is_some_and(|kind| kind != filter::TAG)
            {
                let remark = format!("the consumer's subscription not exist, {}", self.name);
                return Err(Failure::with_code(response::SUBSCRIPTION_NOT_EXIST, remark));
            }
            // Clients also filter tags themselves.
            pull.fields.set("subscription", "*");
        }
        pull.fields.set("sysFlag", SYS_SUBSCRIPTION);
        pull.fields.set("topic", LMQ_TOPIC);
        pull.fields.set("queueId", i64::from(self.queue));
        pull.fields.set(LIGHT_QUEUE, self.name);
        pull.fields.set(IS_NOTICED, true);
        Ok(pull)
    }

    /// Reads from `next` until there are messages or `end` is reached. Returns the offset to continue from.
    async fn read(&self, pull: RemotingCommand, mut next: i64, end: i64) -> Result<(PullStatus, i64, Bytes), Failure> {
        let origin = Origin::local(self.broker);
        for _ in 0..READS_MAX {
            let mut one = pull.clone();
            one.fields.set("queueOffset", next);
            let pulled = Box::pin(pull::pull(self.broker, one, &origin)).await?;
            match pulled.code {
                response::SUCCESS => {
                    let (body, last) = as_sent(&pulled.body).map_err(|error| Failure::corrupt(&error))?;
                    return Ok((PullStatus::Found, last + 1, body));
                }
                response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {
                    let header = PullMessageResponse::decode(&pulled.fields)?;
                    // A pull that has waited for the delivery limit makes no progress.
                    if header.next_begin_offset == next {
                        break;
                    }
                    next = header.next_begin_offset.clamp(next, end);
                }
                code => return Err(Failure::with_code(code, pulled.remark.unwrap_or_default())),
            }
            if next == end {
                break;
            }
        }
        Ok((PullStatus::NoMatchedMessage, next, Bytes::new()))
    }
}

/// Re-encodes copies under the topic that they were sent to, as messages of queue 0. Also returns the last queue offset.
fn as_sent(copies: &[u8]) -> Result<(Bytes, i64), MessageError> {
    let (mut out, mut last) = (BytesMut::with_capacity(copies.len()), 0);
    for copy in message::records(copies) {
        let copy = copy?;
        let topic = properties::get(copy.properties, properties::LMQ_PARENT_TOPIC).unwrap_or(copy.topic);
        let added = [properties::LITE_TOPIC, properties::LMQ_PARENT_TOPIC];
        let sent = properties::encode(properties::iter(copy.properties).filter(|(name, _)| !added.contains(name)));
        let original = MessageView {
            queue: 0,
            properties: &sent,
            ..copy
        };
        message::encode_under(&original, topic, &mut out)?;
        last = copy.queue_offset;
    }
    Ok((out.freeze(), last))
}
