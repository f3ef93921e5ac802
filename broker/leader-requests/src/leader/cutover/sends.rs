//! Forwards the messages for a mirrored queue to its source queue, which assigns their offsets.
//!
//! One request per queue is in flight at a time, so the source stores them in arrival order. A producer gets its response
//! only when the mirror has committed the message here. Promotion takes the same lock, which holds back new sends.
//!
//! An unknown outcome is final, because the source would not deduplicate a retry by the ingress node.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::PROPERTIES_BYTES_MAX;
use flotilla_api::message::MessageView;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{SendMessageHeader, SendMessageResponse};
use flotilla_api::{batch, filter, message, names, properties};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::{Source, SourceError};
use flotilla_cluster_view::sends::Stored;
use flotilla_controller::link::{LinkPhase, SourceQueue};
use flotilla_controller::metadata::Metadata;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::Replica;
use flotilla_state::cutover::CutoverStep;
use flotilla_state::{FrameHead, message_frame};
use futures_util::FutureExt;
use futures_util::future::maybe_done;
use tokio::sync::OwnedMutexGuard;
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use super::propose_step;
use crate::leader::send_frames::CLIENT_SYS_FLAGS;
use crate::leader::{pull_route, send_properties};
use crate::requests::pull::{MessageSelector, PullRequest};
use crate::requests::pull_result::PullResponse;

/// The property that tells forwarded messages from those sent to the source directly. Its value is this cluster's name.
pub const FORWARDED_BY: &str = "__FORWARDED_BY";
/// The producer group of forwarded sends.
const PRODUCER_GROUP: &str = "flotilla-link";
/// Sends are refused while the mirror lags more, because their responses would come too late.
const LAG_MS_MAX: u64 = 1_000;
/// Requests that may wait for one queue's lock, and for how long.
const WAITERS_MAX: usize = 1_024;
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the source may take to respond, and then the mirror to commit the messages.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);
const MIRROR_TIMEOUT: Duration = Duration::from_secs(2);
/// Due messages forwarded under one lock, so that sends get their turn.
const DUE_PER_LOCK: usize = 16;

/// Returns whether a queue is open here and its link's source assigns its offsets.
pub fn is_mirrored(replica: &Replica, topic: &str, queue: u32) -> bool {
    let linked = replica.state.linked_queue(topic, queue);
    linked.is_some_and(|linked| linked.next_to_drain.is_none())
}

/// A mirrored queue and its source queue.
#[derive(Clone)]
struct Route {
    replica: Arc<Replica>,
    topic: String,
    uid: u64,
    queue: u32,
    source: Arc<Source>,
    source_queue: SourceQueue,
    cluster: String,
}

/// Returns whether a validated send must be forwarded. A delayed or half message waits here first. Fails if the link
/// accepts no sends.
pub fn goes_to_source(
    broker: &Broker,
    replica: &Arc<Replica>,
    topic: &str,
    queue: u32,
    frames: &[Bytes],
) -> Result<bool, Failure> {
    if !is_mirrored(replica, topic, queue) {
        return Ok(false);
    }
    if waits(frames) {
        Route::new(broker, replica, topic, queue)?;
    }
    Ok(!waits(frames))
}

/// Returns whether any leader may have forwarded such a send. A topic that this node does not know yet may be linked.
pub fn may_go_to_source(broker: &Broker, topic: &str, frames: &[Bytes]) -> bool {
    let topic = broker.directory.topic(topic);
    !waits(frames) && topic.is_none_or(|topic| topic.config.attributes.is_linked())
}

fn waits(frames: &[Bytes]) -> bool {
    frames.first().is_some_and(|frame| message_frame::starts_wait(frame))
}

/// Forwards a send, given as the frames that would have stored it.
pub async fn forward(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    topic: &str,
    queue: u32,
    frames: &[Bytes],
) -> Result<Stored, Failure> {
    let parsed = parse(frames)?;
    let route = Route::new(broker, replica, topic, queue)?;
    check_mirror(broker, topic, queue)?;
    let messages: Vec<MessageView<'_>> = parsed.into_iter().map(|(_, message)| message).collect();
    let (request, count) = (route.request(&messages)?, messages.len());
    let send =
        move |route: Route, mut end: OwnedMutexGuard<i64>| async move { route.send(request, count, &mut end).await };
    let first = route.locked(broker, send).await?;
    let positions = timeout(
        MIRROR_TIMEOUT,
        mirrored_positions(broker, topic, queue, first, &messages),
    )
    .await;
    let late = |_| {
        Err(Failure::final_unknown(
            "the link's source has stored the message, but the mirror has not copied it yet",
        ))
    };
    let mut positions = positions.unwrap_or_else(late)?;
    Ok(Stored {
        position: positions.remove(0),
        later_positions: positions,
        queue_offset: first,
        ..Stored::default()
    })
}

/// Forwards due messages, given as relay frames. The relay cursor keeps a repeated request from forwarding them again;
/// only a failure between a send and that record repeats a message.
pub async fn forward_due(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    topic: &str,
    queue: u32,
    frames: &[Bytes],
) -> Result<(), Failure> {
    let route = Route::new(broker, replica, topic, queue)?;
    check_mirror(broker, topic, queue)?;
    let mut sends = Vec::with_capacity(frames.len());
    for (head, message) in parse(frames)? {
        match head {
            Some(FrameHead::Relay { source, sequence, uid }) if uid == route.uid => {
                sends.push((source, sequence, route.request(&[message])?));
            }
            _ => return Err(Failure::Unavailable("the topic has been re-created".to_owned())),
        }
    }
    sends.retain(|(source, sequence, _)| !route.has_forwarded(*source, *sequence));
    for sends in sends.chunks(DUE_PER_LOCK) {
        let sends = sends.to_vec();
        let send = move |route: Route, end: OwnedMutexGuard<i64>| route.send_due(sends, end);
        route.clone().locked(broker, send).await?;
    }
    Ok(())
}

fn parse(frames: &[Bytes]) -> Result<Vec<(Option<FrameHead>, MessageView<'_>)>, Failure> {
    let mut parsed = Vec::with_capacity(frames.len());
    for frame in frames {
        let (head, append) = message_frame::parse(frame).map_err(|_| Failure::malformed("invalid frame"))?;
        parsed.push((head, message::view(append.message).map_err(Failure::malformed)?));
    }
    Ok(parsed)
}

/// Fails unless the mirror would bring a forwarded message back promptly.
fn check_mirror(broker: &Broker, topic: &str, queue: u32) -> Result<(), Failure> {
    let is_paused = |metadata: &Metadata| metadata.link_of(topic).is_some_and(|(link, _)| link.paused);
    if broker.metadata.read(is_paused) {
        return Err(source_unavailable("the link is paused"));
    }
    let Some(progress) = broker.links.progress(topic, queue) else {
        return Err(Failure::Unavailable("the queue's mirror is not running".to_owned()));
    };
    match progress.error {
        Some(error) => Err(source_unavailable(&error)),
        None if progress.lag_ms > LAG_MS_MAX => Err(Failure::Busy(format!(
            "the mirror is {} ms behind the link's source",
            progress.lag_ms
        ))),
        None => Ok(()),
    }
}

/// Final, so that the producer has time to try a queue of another source broker.
fn source_unavailable(reason: &str) -> Failure {
    let remark = format!("rejected, nothing was stored: failed to forward to the link's source: {reason}");
    Failure::new(ErrorKind::Unavailable, remark)
}

impl Route {
    fn new(broker: &Broker, replica: &Arc<Replica>, topic: &str, queue: u32) -> Result<Self, Failure> {
        let known = broker.metadata.read(|metadata| {
            let (link, linked) = metadata.link_of(topic)?;
            let is_read_only = link.settings.read_only && linked.phase == LinkPhase::Mirroring;
            let source_queue = linked.queues.get(queue as usize)?.clone();
            Some((link.clone(), is_read_only, source_queue, metadata.topic(topic)?.id))
        });
        let changing = || Failure::Unavailable("the topic's link is changing".to_owned());
        let (link, is_read_only, source_queue, uid) = known.ok_or_else(changing)?;
        if is_read_only {
            let name = &link.name;
            let remark = format!("topic {topic} mirrors the read-only link {name}; send to its source, or promote it");
            return Err(Failure::new(ErrorKind::NoPermission, remark));
        }
        if link.settings.read_only {
            return Err(changing());
        }
        Ok(Self {
            replica: replica.clone(),
            topic: topic.to_owned(),
            uid,
            queue,
            source: broker.links.source(&link)?,
            source_queue,
            cluster: broker.cluster.clone(),
        })
    }

    /// Runs `work` under the queue's lock. The first poll joins the waiters, which preserves the order of arrival. The
    /// rest runs in a task of its own, so that a client that stops reading responses blocks nobody else.
    async fn locked<T, F>(
        self,
        broker: &Broker,
        work: impl FnOnce(Self, OwnedMutexGuard<i64>) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let busy = || Failure::Busy("too many sends to this queue are waiting for the link's source".to_owned());
        let lock = broker.cutover.forward_lock(self.uid, self.queue);
        if Arc::strong_count(&lock) > WAITERS_MAX {
            return Err(busy());
        }
        let mut locking = Box::pin(maybe_done(unconstrained(lock.lock_owned())));
        let _ = locking.as_mut().now_or_never();
        let task = tokio::spawn(async move {
            let _ = timeout(LOCK_TIMEOUT, locking.as_mut()).await;
            let end = locking.as_mut().take_output().ok_or_else(busy)?;
            if !self.replica.group.is_leader() {
                return Err(Failure::NotLeader { leader: None });
            }
            if !is_mirrored(&self.replica, &self.topic, self.queue) {
                return Err(Failure::Unavailable("the queue was promoted or has moved".to_owned()));
            }
            work(self, end).await
        });
        let outcome = task.await;
        outcome.unwrap_or_else(|_| Err(Failure::final_unknown("the forwarding task panicked or was cancelled")))
    }

    fn request(&self, messages: &[MessageView<'_>]) -> Result<RemotingCommand, Failure> {
        send_request(&self.topic, &self.source_queue, messages, &self.cluster)
    }

    /// Sends `count` messages to the source, and raises `end` past them. Returns the queue offset of the first.
    async fn send(&self, request: RemotingCommand, count: usize, end: &mut i64) -> Result<i64, Failure> {
        let called = self
            .source
            .call(&self.source_queue.broker_name, request, SOURCE_TIMEOUT);
        let sent = called.await.map_err(|error| match &error {
            SourceError::Unreachable(_) | SourceError::Refused { .. } => source_unavailable(&error.to_string()),
            _ => Failure::final_unknown(error.to_string()),
        })?;
        let first = stored_offset(&sent)?;
        // A source that deduplicates by key may respond with an earlier offset.
        *end = first.saturating_add(count as i64).max(*end);
        Ok(first)
    }

    async fn send_due(
        self,
        sends: Vec<(u16, u64, RemotingCommand)>,
        mut end: OwnedMutexGuard<i64>,
    ) -> Result<(), Failure> {
        let (mut last, mut outcome) = (None, Ok(()));
        for (source, sequence, request) in sends {
            if self.has_forwarded(source, sequence) {
                continue;
            }
            outcome = self.send(request, 1, &mut end).await.map(drop);
            if outcome.is_err() {
                break;
            }
            last = Some(CutoverStep::Forwarded { source, sequence });
        }
        if let Some(step) = last {
            propose_step(&self.replica, &self.topic, self.uid, self.queue, step).await?;
        }
        outcome
    }

    fn has_forwarded(&self, source: u16, sequence: u64) -> bool {
        let state = &self.replica.state;
        state.with(|state| state.relay_cursor(&self.topic, self.queue, source)) >= Some(sequence)
    }
}

/// Builds the send of one message, or of a batch, from `cluster` to a queue of the source.
pub fn send_request(
    topic: &str,
    to: &SourceQueue,
    messages: &[MessageView<'_>],
    cluster: &str,
) -> Result<RemotingCommand, Failure> {
    let first = messages.first().ok_or_else(|| Failure::invalid("the batch is empty"))?;
    let is_batch = messages.len() > 1;
    let properties = forwarded_properties(first.properties, cluster);
    let mut request = match is_batch {
        false => RemotingCommand::request(codes::SEND_MESSAGE_V2).with_body(Bytes::copy_from_slice(first.body)),
        true => {
            let mut body = BytesMut::new();
            for message in messages {
                let properties = forwarded_properties(message.properties, cluster);
                batch::append(&mut body, message.flag, message.body, &properties).map_err(Failure::invalid)?;
            }
            RemotingCommand::request(codes::SEND_BATCH_MESSAGE).with_body(body.freeze())
        }
    };
    let header = SendMessageHeader {
        producer_group: PRODUCER_GROUP,
        topic,
        // Keeps the source from creating a topic that was deleted there.
        default_topic: topic,
        default_topic_queues: 1,
        queue: to.queue_id.cast_signed(),
        sys_flag: first.sys_flag & CLIENT_SYS_FLAGS,
        born_timestamp: first.born_timestamp,
        flag: first.flag,
        properties: (!is_batch).then_some(properties.as_str()),
        reconsume_times: Some(first.reconsume_times),
        // The consumer's own limit has allowed this retry, and may be above its consumer group's.
        max_reconsume_times: topic.starts_with(names::RETRY_PREFIX).then_some(i32::MAX),
        batch: Some(is_batch),
        ..SendMessageHeader::default()
    };
    header.encode(&mut request.fields, true);
    Ok(request)
}

fn forwarded_properties(stored: &str, cluster: &str) -> String {
    // The source sets `TIMER_OUT_MS` itself.
    let kept =
        send_properties::of_copy(stored).filter(|(name, _)| !matches!(*name, properties::TIMER_OUT_MS | FORWARDED_BY));
    let mut forwarded = properties::encode(kept);
    let length = forwarded.len();
    properties::append(&mut forwarded, FORWARDED_BY, cluster);
    if forwarded.len() > PROPERTIES_BYTES_MAX {
        forwarded.truncate(length);
    }
    forwarded
}

/// Returns the queue offset in the source's response to a send.
pub fn stored_offset(sent: &RemotingCommand) -> Result<i64, Failure> {
    let remark = sent.remark.as_deref().unwrap_or_default();
    let reason = || format!("the link's source responded with code {}: {remark}", sent.code);
    match sent.code {
        // The master has stored the message in all these cases, and the mirror makes it durable.
        response::SUCCESS
        | response::FLUSH_DISK_TIMEOUT
        | response::FLUSH_SLAVE_TIMEOUT
        | response::SLAVE_NOT_AVAILABLE => match SendMessageResponse::decode(&sent.fields) {
            Ok(header) if header.queue_offset >= 0 => Ok(header.queue_offset),
            _ => Err(Failure::final_unknown(reason())),
        },
        response::SYSTEM_BUSY => Err(Failure::Busy(reason())),
        response::SYSTEM_ERROR => Err(Failure::final_unknown(reason())),
        code => Err(Failure::from_remoting(code, reason())),
    }
}

/// Waits until the mirror has committed the messages from offset `first` on, and returns their positions.
async fn mirrored_positions(
    broker: &Arc<Broker>,
    topic: &str,
    queue: u32,
    first: i64,
    messages: &[MessageView<'_>],
) -> Result<Vec<i64>, Failure> {
    let mut positions = Vec::with_capacity(messages.len());
    while positions.len() < messages.len() {
        let (before, wanted) = (positions.len(), &messages[positions.len()..]);
        let pulled = read(broker, (topic, queue), first + before as i64, wanted.len(), None).await;
        let body = pulled.map(|pulled| pulled.body).unwrap_or_default();
        for (found, sent) in message::records(&body).map_while(Result::ok).zip(wanted) {
            let key = properties::get(found.properties, properties::UNIQUE_KEY);
            if key != properties::get(sent.properties, properties::UNIQUE_KEY) {
                return Err(Failure::final_unknown(
                    "the mirror has another message at the offset that the link's source assigned",
                ));
            }
            positions.push(found.position);
        }
        if positions.len() == before {
            // A pull waits only at the end of the queue, and earlier messages are still on their way.
            sleep(Duration::from_millis(2)).await;
        }
    }
    Ok(positions)
}

/// Pulls from a queue of this cluster, wherever it is. Without an SQL92 `selector`, waits briefly at the queue's end.
pub async fn read(
    broker: &Arc<Broker>,
    (topic, queue): (&str, u32),
    queue_offset: i64,
    max: usize,
    selector: Option<&str>,
) -> Result<PullResponse, Failure> {
    let mut pull = PullRequest::internal(names::TOOLS_CONSUMER, topic, queue, queue_offset, max);
    match selector {
        Some(sql) => pull.selector = MessageSelector::filter(&broker.clients.filters, Some(filter::SQL92), sql)?,
        None => pull.suspend = Some(Duration::from_millis(500)),
    }
    pull_route::read(broker, pull).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_message_drops_delivery_options_and_is_marked_once() {
        let stored = properties::encode([
            ("UNIQ_KEY", "U"),
            ("DELAY", "3"),
            ("TRAN_MSG", "true"),
            ("TIMER_DELIVER_MS", "5"),
            (FORWARDED_BY, "other"),
            ("own", "x"),
        ]);
        let expected = properties::encode([("UNIQ_KEY", "U"), ("own", "x"), (FORWARDED_BY, "c")]);
        assert_eq!(forwarded_properties(&stored, "c"), expected);
    }

    #[test]
    fn only_a_send_that_was_certainly_not_stored_is_retried() {
        let outcome = |code| {
            let mut sent = RemotingCommand::response(&RemotingCommand::request(310), code);
            sent.fields.push("msgId", "A");
            sent.fields.push("queueId", 0_i32);
            sent.fields.push("queueOffset", 7_i64);
            stored_offset(&sent)
        };
        assert_eq!(outcome(response::FLUSH_SLAVE_TIMEOUT), Ok(7));
        assert!(outcome(response::SYSTEM_BUSY).unwrap_err().is_safe_to_retry());
        let failure = outcome(response::SYSTEM_ERROR).unwrap_err();
        assert!(matches!(
            failure,
            Failure::Final {
                kind: ErrorKind::Unknown,
                ..
            }
        ));
        assert_eq!(outcome(response::NO_PERMISSION).unwrap_err().code_and_remark().0, 16);
    }
}
