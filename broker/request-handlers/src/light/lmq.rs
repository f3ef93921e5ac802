//! Serves the reads of a light message queue (LMQ), which remoting clients address as queue 0 of the topic `%LMQ%name`.
//!
//! Its offsets are those of the queue that stores it, so they have gaps. Clients see the offset after its last message as
//! its end, and never get a later one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::light::{LMQ_PREFIX, LMQ_TOPIC, validate};
use flotilla_api::message::{MessageError, MessageView};
use flotilla_api::{message, properties};
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_controller::metadata::{Metadata, Topic};
use flotilla_errors::{ErrorKind, Failure, check_group};
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::leader::pull_route;
use flotilla_leader_requests::requests::light::{Consumer, InTopic, Source, calls};
use flotilla_leader_requests::requests::offsets::{BoundQuery, CommitOutcome, OffsetCommit, OffsetQuery, QueueBound};
use flotilla_leader_requests::requests::pull::{MessageSelector, PullRequest};
use flotilla_leader_requests::requests::pull_result::{PullResponse, PullResult, PullStatus};
use flotilla_leader_requests::requests::scoped_group;
use flotilla_leader_requests::{forward, queue_offsets};
use flotilla_state::light::SCOPE_SEPARATOR;
use tokio::time::Instant;

use super::lmq_send::{brings_lmqs, ensure_topic};
use super::wait::{LightWaiter, Woken};
use super::{call_queue, extent, queue_of};
use crate::consumer_context::ConsumerContext;

/// Maximum reads for one pull. Each ends at the end of a segment, or after many messages that the filter skips.
const READS_MAX: usize = 4;

/// One LMQ. As in RocketMQ, the queue number in a request is ignored.
struct Lmq<'a> {
    broker: &'a Arc<Broker>,
    topic: Arc<Topic>,
    queue: u32,
    name: &'a str,
}

/// Returns a bound of the LMQ that a query names as its topic.
pub(crate) async fn bound(broker: &Arc<Broker>, query: BoundQuery<'_>) -> Result<i64, Failure> {
    let lmq = Lmq::open(broker, query.topic).await?;
    let found = match query.bound {
        QueueBound::FirstSince(ms) | QueueBound::LastUntil(ms) => {
            queue_offsets::bound(broker, LMQ_TOPIC, lmq.queue, QueueBound::FirstSince(ms)).await?
        }
        QueueBound::End | QueueBound::EndAfterGrowth(_) => i64::MAX,
        QueueBound::First | QueueBound::FirstStoreTime => 0,
    };
    let (first, end) = lmq.bounds().await?;
    Ok(found.max(first).min(end))
}

/// Without an offset, a consumer group starts at the first retained message. So dropping an offset that retention
/// has passed loses nothing.
pub(crate) async fn consumer_offset(broker: &Arc<Broker>, query: OffsetQuery<'_>) -> Result<Option<i64>, Failure> {
    let lmq = Lmq::open(broker, query.key.topic).await?;
    let (queue, scoped_group) = (lmq.queue, lmq.scoped_group(query.key.consumer_group)?);
    match call_queue(broker, &lmq.topic, queue, calls::Offset { queue, scoped_group }).await? {
        None if query.may_start_at_zero => Ok(Some(lmq.bounds().await?.0)),
        stored => Ok(stored),
    }
}

pub(crate) async fn commit(
    broker: &Arc<Broker>,
    commit: &OffsetCommit<'_>,
    origin: &Origin,
) -> Result<CommitOutcome, Failure> {
    let (lmq, offset) = (Lmq::open(broker, commit.key.topic).await?, commit.offset);
    if offset < 0 {
        return Err(Failure::invalid(format!("consumer offset {offset} is negative")));
    }
    let action = calls::Commit {
        queue: lmq.queue,
        scoped_group: lmq.scoped_group(commit.key.consumer_group)?,
        offset,
    };
    let (key, commit) = (
        RoutingKey::Queue(LMQ_TOPIC, lmq.queue),
        InTopic(LMQ_TOPIC, action).into_family(),
    );
    forward::to_owner(broker, key, &commit, origin, Idempotency::NonIdempotent).await?;
    Ok(CommitOutcome::Done)
}

pub(crate) async fn pull(
    broker: &Arc<Broker>,
    wanted: &mut PullRequest,
    origin: &Origin,
) -> Result<PullResponse, Failure> {
    if let Some(connection) = &origin.connection {
        let own = ConsumerContext::new(broker, connection, &wanted.consumer_group, &wanted.topic).1;
        wanted.set_own_subscription(own);
    }
    // The response's code depends on the offset.
    wanted.queue_offset = wanted.queue_offset.max(0);
    Lmq::open(broker, &wanted.topic).await?.pull(wanted, origin).await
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

impl<'a> Lmq<'a> {
    async fn open(broker: &'a Arc<Broker>, name: &'a str) -> Result<Self, Failure> {
        validate(LMQ_TOPIC, name).map_err(Failure::invalid)?;
        // A consumer must not create the topic, because the link could then no longer copy it.
        if broker.directory.topic(LMQ_TOPIC).is_none() && broker.metadata.read(expects_lmqs) {
            return Err(Failure::no_topic(name));
        }
        let topic = ensure_topic(broker).await?;
        Ok(Self {
            broker,
            queue: queue_of(&topic, name),
            topic,
            name,
        })
    }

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

    async fn pull(&self, wanted: &PullRequest, origin: &Origin) -> Result<PullResponse, Failure> {
        let (broker, from) = (self.broker, wanted.queue_offset);
        let read = self.as_read(wanted.with_filter(broker))?;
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
        Ok(result.with_body(body))
    }

    /// Turns a client's pull into one of the queue that stores the LMQ, which neither waits nor commits an offset.
    fn as_read(&self, mut pull: PullRequest) -> Result<PullRequest, Failure> {
        if let MessageSelector::Subscription { by_tags, .. } = pull.selector {
            if by_tags == Some(false) {
                let remark = format!("the consumer's subscription not exist, {}", self.name);
                return Err(Failure::new(ErrorKind::NoSubscription, remark));
            }
            // Clients also filter tags themselves.
            pull.selector = MessageSelector::ALL;
        }
        (pull.topic, pull.queue, pull.light_queue) = (LMQ_TOPIC.to_owned(), self.queue, Some(self.name.to_owned()));
        (pull.suspend, pull.commit_offset, pull.follows_resets, pull.is_internal) = (None, None, false, false);
        Ok(pull)
    }

    /// Reads from `next` until there are messages or `end` is reached. Returns the offset to continue from.
    async fn read(&self, mut pull: PullRequest, mut next: i64, end: i64) -> Result<(PullStatus, i64, Bytes), Failure> {
        for _ in 0..READS_MAX {
            pull.queue_offset = next;
            let PullResponse { result, body } = pull_route::read(self.broker, pull.clone()).await?;
            if result.status == PullStatus::Found {
                let (body, last) = as_sent(&body).map_err(|error| Failure::corrupt(&error))?;
                return Ok((PullStatus::Found, last + 1, body));
            }
            // A pull that has waited for the delivery limit makes no progress.
            if result.next_offset == next {
                break;
            }
            next = result.next_offset.clamp(next, end);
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
