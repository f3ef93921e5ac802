//! Validates sent messages and encodes them as log frames. This is the only place that writes their stored form.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use flotilla_api::batch::BatchRecord;
use flotilla_api::message::{MessageParts, SYS_TRANSACTION_MASK};
use flotilla_api::{batch, message, names, properties, tag};
use flotilla_cluster_view::addressed_message::AddressedMessage;
use flotilla_cluster_view::new_message::NewMessage;
use flotilla_cluster_view::{Broker, Hosts};
use flotilla_config::DelayLevels;
use flotilla_connected_clients::send_limits::SendUsage;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Topic;
use flotilla_controller::topic::SendLimits;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::Replica;
use flotilla_replica::waiting_budget::WaitingBudget;
use flotilla_state::waiting::WaitKind;
use flotilla_state::{AppendHeader, ForwardMark, FrameHead, KeyHashes, compacted_keys};

use super::send_check::{MessageLimits, NO_DISPATCH, check_name, check_writable, illegal};
use super::send_kind::{SendKind, check_delay, check_type, delay_of, due_when_committed, kind_of};
use super::send_properties::ScannedProperties;
use super::{light_scope, offset, send_properties};

/// The sysFlag bits that a client may set: compression and its type. The broker owns the host and batch bits.
pub const CLIENT_SYS_FLAGS: i32 = 0x701;
/// The typical overhead of a frame beyond the topic, properties and body.
const FRAME_OVERHEAD_BYTES: usize = 224;

/// Encodes the frames of one proposal into one buffer. State shared by its messages is looked up once.
pub(super) struct FrameEncoder<'a> {
    broker: &'a Broker,
    replica: &'a Replica,
    /// The hosts of the current messages.
    pub hosts: Hosts,
    /// The hash of the ordering key by which the server chose their queue.
    pub key_hash: Option<i32>,
    now_ms: i64,
    /// The name of the last topic that passed the checks, and its metadata if known.
    topic: Option<(&'a str, Option<Arc<Topic>>)>,
    /// The memory for waiting messages and whether they can be paged out, once a message has needed to know.
    waiting: Option<(WaitingBudget, bool)>,
    /// The stored properties of the current message.
    properties: String,
    /// The properties appended to each single message.
    added: String,
    out: BytesMut,
    frames: Vec<Bytes>,
}

/// What the response to a send needs besides its positions and queue offset.
#[derive(Debug, Default)]
pub(super) struct FramedSend {
    /// One for each of its messages.
    pub frames: usize,
    pub generated_key: Option<String>,
    /// The recall deadline, if the message is delayed.
    pub until_ms: Option<i64>,
}

/// The open segment that a message goes to, and the sequence number that deduplicates it.
#[derive(Clone, Copy, Debug)]
struct AppendTarget {
    generation: u32,
    mark: Option<ForwardMark>,
    head: Option<FrameHead>,
}

impl<'a> FrameEncoder<'a> {
    pub fn new(broker: &'a Broker, replica: &'a Replica, hosts: Hosts, messages: &[AddressedMessage<'_>]) -> Self {
        let bytes =
            |message: &AddressedMessage<'_>| 2 * message.topic.len() + message.properties.len() + message.body.len();
        Self {
            broker,
            replica,
            hosts,
            now_ms: broker.clock.now_ms(),
            key_hash: None,
            topic: None,
            waiting: None,
            properties: String::new(),
            added: send_properties::added(&broker.cluster),
            out: BytesMut::with_capacity(
                messages
                    .iter()
                    .map(|message| bytes(message) + FRAME_OVERHEAD_BYTES)
                    .sum(),
            ),
            frames: Vec::with_capacity(messages.len()),
        }
    }

    /// Returns one frame per accepted message, in order.
    pub fn finish(self) -> Vec<Bytes> {
        self.frames
    }

    /// Adds a single message, or nothing on failure. With `is_admitted`, the topic's limits count it but do not reject
    /// it.
    pub fn add_single(
        &mut self,
        message: &AddressedMessage<'a>,
        mark: Option<ForwardMark>,
        is_admitted: bool,
    ) -> Result<FramedSend, Failure> {
        let target = self.resolve_target(message, mark)?;
        let mut scanned = ScannedProperties::scan(message.properties);
        let kind = match scanned.has_delivery_options || message.sys_flag & SYS_TRANSACTION_MASK != 0 {
            true => self.kind(message)?,
            false => SendKind::Plain,
        };
        let generated_key = send_properties::begin(&mut self.properties, message.properties, &scanned);
        scanned.unique_key = scanned.unique_key.or(generated_key.as_deref());
        self.properties.push_str(&self.added);
        let (head, until_ms) = match kind {
            SendKind::Plain => (None, None),
            SendKind::Delayed { due_ms } => {
                send_properties::mark_delayed(&mut self.properties, due_ms);
                (
                    Some(self.wait(message, WaitKind::Time, due_ms, mark)?),
                    Some(due_ms + 1),
                )
            }
            SendKind::Half { .. } if message.producer_group.contains(char::is_control) => {
                return Err(illegal("the name of the producer group contains a control character"));
            }
            SendKind::Half { check_ms } => {
                send_properties::mark_half(&mut self.properties, message);
                (Some(self.wait(message, WaitKind::Half, check_ms, mark)?), None)
            }
        };
        let head = head.or(target.head);
        let frame = self.frame(message, AppendTarget { head, ..target }, &scanned)?;
        self.admit(message, 1, is_admitted)?;
        self.frames.push(frame);
        Ok(FramedSend {
            frames: 1,
            generated_key,
            until_ms,
        })
    }

    /// Adds all messages in the body of `batch`, or none.
    pub fn add_batch(
        &mut self,
        batch: &AddressedMessage<'a>,
        body: &Bytes,
        mark: Option<ForwardMark>,
        is_admitted: bool,
    ) -> Result<FramedSend, Failure> {
        let target = self.resolve_target(batch, mark)?;
        MessageLimits::for_producer(self.broker, batch.producer_group).check_batch(batch.topic, body)?;
        if kind_of(
            batch.properties,
            batch.sys_flag,
            0,
            self.now_ms,
            &self.broker.settings.policy.delay_levels,
        )
        .map_err(illegal)?
            != SendKind::Plain
        {
            return Err(illegal(
                "a batch cannot be transactional or delayed: send its messages one by one",
            ));
        }
        self.check_light_queue(batch, batch.properties)?;
        let records = batch::split(body).map_err(|error| illegal(error.to_string()))?;
        self.out
            .reserve(body.len() + records.len() * (2 * batch.topic.len() + FRAME_OVERHEAD_BYTES));
        let mut frames = Vec::with_capacity(records.len());
        for (record, part) in records.iter().zip(0..) {
            let mut scanned = ScannedProperties::scan(record.properties());
            if scanned.has_delivery_options {
                check_kind_in_batch(record, self.now_ms)?;
            }
            let generated_key = send_properties::as_sent(&mut self.properties, record.properties(), &scanned);
            scanned.unique_key = scanned.unique_key.or(generated_key.as_deref());
            let message = AddressedMessage {
                flag: record.flag,
                body: &record.body,
                ..*batch
            };
            let mark = mark.map(|mark| ForwardMark { part, ..mark });
            frames.push(self.frame(&message, AppendTarget { mark, ..target }, &scanned)?);
        }
        self.admit(batch, frames.len(), is_admitted)?;
        self.frames.append(&mut frames);
        Ok(FramedSend {
            frames: records.len(),
            ..FramedSend::default()
        })
    }

    /// Resolves the open segment for a message. Fails if the queue does not accept writes here.
    fn resolve_target(
        &mut self,
        message: &AddressedMessage<'a>,
        mark: Option<ForwardMark>,
    ) -> Result<AppendTarget, Failure> {
        let name = message.topic;
        if self.topic.as_ref().is_none_or(|(last, _)| *last != name) {
            check_name(name)?;
            if self.broker.condition.is_disk_full() || self.replica.is_quorum_full() {
                let remark = "service not available now. It may be caused by one of the following reasons: the broker's \
                    disk is full";
                return Err(Failure::new(ErrorKind::Unavailable, remark));
            }
            let topic = self.broker.directory.topic(name);
            if let Some(topic) = &topic {
                check_writable(name, topic.config.perm)?;
            }
            offset::check_not_replaced(self.replica, topic.as_deref())?;
            self.topic = Some((name, topic));
        }
        // If the queue is not open here, the ingress retries.
        let generation = match offset::open_generation(self.replica, name, message.queue) {
            // It may have been stored before the queue moved. Apply deduplicates it, or rejects it because of the new
            // generation.
            Err(Failure::Moved(successor)) if mark.is_some_and(|mark| mark.repeated) => successor.generation,
            generation => generation?,
        };
        Ok(AppendTarget {
            generation,
            mark,
            head: self.key_hash.map(|hash| FrameHead::Keyed { hash }),
        })
    }

    /// Returns whether a link copies the topic of the last message.
    pub fn is_linked(&self) -> bool {
        self.topic().is_some_and(|topic| topic.config.attributes.is_linked())
    }

    fn check_light_queue(&self, message: &AddressedMessage<'_>, sent: &str) -> Result<(), Failure> {
        match self.topic().filter(|topic| topic.config.is_lite()) {
            Some(topic) => light_scope::check_send(&topic.config, message.producer_group, message.queue, sent),
            None => Ok(()),
        }
    }

    /// Returns the topic of the current message.
    fn topic(&self) -> Option<&Topic> {
        self.topic.as_ref()?.1.as_deref()
    }

    fn kind(&self, message: &AddressedMessage<'_>) -> Result<SendKind, Failure> {
        // A retry or dead letter is never a half message, even if its consumer left the transaction bit set.
        let levels = &self.broker.settings.policy.delay_levels;
        let kind = match is_retry(message) {
            true => delay_of(message.properties, self.now_ms, levels),
            false => kind_of(
                message.properties,
                message.sys_flag,
                message.reconsume_times,
                self.now_ms,
                levels,
            ),
        };
        let kind = kind.map_err(illegal)?;
        if kind == SendKind::Plain {
            return Ok(kind);
        }
        if let Some(topic) = self.topic() {
            check_type(&topic.config, kind).map_err(illegal)?;
        }
        if !is_retry(message) {
            let due_ms = match kind {
                SendKind::Delayed { due_ms } => due_ms,
                _ => due_when_committed(message.properties, self.now_ms, levels),
            };
            check_delay(due_ms, self.now_ms, self.broker.settings.policy.delay_ms_max()).map_err(illegal)?;
        }
        Ok(kind)
    }

    /// Decides whether a message waits in memory or on disk. Fails if it needs memory and there is none.
    fn wait(
        &mut self,
        message: &AddressedMessage<'_>,
        what: WaitKind,
        due_ms: i64,
        mark: Option<ForwardMark>,
    ) -> Result<FrameHead, Failure> {
        let (broker, replica) = (self.broker, self.replica);
        let (budget, can_page) = *self.waiting.get_or_insert_with(|| {
            (
                broker.replicas.waiting_budget(replica),
                broker.directory.allows(Feature::Paging),
            )
        });
        let is_admitted = match what {
            WaitKind::Time if can_page => {
                let is_soon = due_ms - self.now_ms <= broker.settings.policy.delay_memory_ms();
                let bytes = FRAME_OVERHEAD_BYTES + message.properties.len() + message.body.len();
                if !is_soon || !budget.keeps_delayed() || !replica.waiting_space.lock().admit_to_memory(due_ms, bytes) {
                    return Ok(FrameHead::WaitPaged { due_ms });
                }
                true
            }
            WaitKind::Time => budget.admits_without_paging(is_retry(message)),
            _ => budget.admits_half(can_page),
        };
        // A retried send may already be stored, which only apply can determine.
        if !is_admitted && !mark.is_some_and(|mark| mark.repeated) {
            return Err(Failure::overloaded("too many delayed or half messages are waiting"));
        }
        Ok(FrameHead::Wait { what, due_ms })
    }

    /// Counts a send against the limits of its topic.
    fn admit(&self, sent: &AddressedMessage<'_>, messages: usize, is_continuation: bool) -> Result<(), Failure> {
        let limits = self.topic().map(|topic| topic.config.attributes.send_limits());
        let Some(limits) = limits.filter(|limits| *limits != SendLimits::default()) else {
            return Ok(());
        };
        let counted = SendUsage {
            topic: sent.topic,
            client: (*self.hosts.client.ip(), sent.producer_group),
            messages: messages as u64,
            bytes: sent.body.len() as u64,
            is_continuation,
        };
        let share = || self.broker.share_of_queues(sent.topic);
        self.broker
            .clients
            .send_limiter
            .admit(&counted, &limits, Instant::now(), share)
    }

    /// Encodes a message with the current properties.
    fn frame(
        &mut self,
        message: &AddressedMessage<'_>,
        target: AppendTarget,
        scanned: &ScannedProperties<'_>,
    ) -> Result<Bytes, Failure> {
        let AddressedMessage { topic, queue, body, .. } = *message;
        let properties = self.properties.as_str();
        MessageLimits::for_producer(self.broker, message.producer_group).check(message.sys_flag, body, properties)?;
        if !scanned.keys.is_some_and(compacted_keys::is_key)
            && self.topic().is_some_and(|topic| topic.config.is_compacted())
        {
            return Err(illegal(format!(
                "the topic[{topic}] is compacted, so each message needs a key: set KEYS"
            )));
        }
        self.check_light_queue(message, properties)?;
        let append = AppendHeader {
            topic,
            queue,
            generation: target.generation,
            tag_hash: scanned.tags.map_or(0, tag::java_string_hash),
            store_time: self.now_ms,
            keys: KeyHashes::of(topic, scanned.unique_key, scanned.keys),
            mark: target.mark,
        };
        let parts = MessageParts {
            topic,
            queue,
            flag: message.flag,
            sys_flag: message.sys_flag & CLIENT_SYS_FLAGS,
            born_timestamp: message.born_timestamp,
            born_host: self.hosts.client,
            store_timestamp: 0,
            store_host: self.hosts.store_host,
            reconsume_times: message.reconsume_times,
            prepared_transaction_offset: 0,
            body,
            properties,
            queue_offset: 0,
            position: 0,
        };
        // A failed message may have left a partial frame.
        self.out.clear();
        let head_len = target.head.map_or(0, |head| head.encoded_len());
        self.out
            .reserve(head_len + append.encoded_len() + message::encoded_len(topic, body.len(), properties));
        if let Some(head) = &target.head {
            head.put(&mut self.out);
        }
        append.put(&mut self.out);
        message::encode(&parts, &mut self.out).map_err(|error| illegal(error.to_string()))?;
        Ok(self.out.split().freeze())
    }
}

/// Returns whether a message is a consumer's retry, which the server or an older client sends.
fn is_retry(message: &AddressedMessage<'_>) -> bool {
    message.producer_group == names::CLIENT_INNER_PRODUCER
}

/// The messages of a batch cannot be delayed. As in RocketMQ, TRAN_MSG means nothing here: forwarded messages still carry it.
fn check_kind_in_batch(record: &BatchRecord, now_ms: i64) -> Result<(), Failure> {
    if properties::get(record.properties(), properties::INNER_MULTI_DISPATCH).is_some() {
        return Err(illegal(NO_DISPATCH));
    }
    // Any level is a delay, so the setting does not matter.
    match delay_of(record.properties(), now_ms, &DelayLevels::default()).map_err(illegal)? {
        SendKind::Plain => Ok(()),
        _ => Err(illegal("messages in a batch cannot be delayed")),
    }
}

/// Rejects a batch if any of its messages is invalid.
pub fn check_batch(broker: &Broker, batch: &NewMessage<'_>, records: &[BatchRecord]) -> Result<(), Failure> {
    let limits = MessageLimits::for_producer(broker, batch.producer_group());
    let (now_ms, mut stored) = (broker.clock.now_ms(), String::new());
    records.iter().try_for_each(|record| {
        check_kind_in_batch(record, now_ms)?;
        send_properties::as_sent(
            &mut stored,
            record.properties(),
            &ScannedProperties::scan(record.properties()),
        );
        limits.check(batch.sys_flag, &record.body, &stored)
    })
}
