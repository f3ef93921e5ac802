//! Handles SendMessage: applies the official proxy's checks, then stores the messages.

use std::borrow::Cow;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use flotilla_api::batch;
use flotilla_api::grpc::{
    Code, Encoding, Message, MessageType, SendMessageRequest, SendMessageResponse, SendResultEntry, SystemProperties,
};
use flotilla_api::limits::BATCH_MESSAGES_MAX;
use flotilla_api::message::SYS_TRANSACTION_PREPARED;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::Envelope;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage};
use flotilla_cluster_view::sends::Stored;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_connected_clients::incoming::{BudgetPermit, FREE_FRAME_BYTES};
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::send_check::{body_bytes_max, body_size_error};
use flotilla_raft_store::blocking;
use flotilla_request_handlers::router;
use flotilla_request_handlers::send_queue::{self, Selection};
use flotilla_request_handlers::topic_admin::existing_topic;
use flotilla_state::compacted_keys;

use super::caller::GrpcCaller;
use super::error::{GrpcError, ok};
use super::message::{kind, stored_properties};
use super::transaction::HalfMessage;
use super::{CallContext, GrpcServer, lite, message, names, routes};

const USER_PROPERTIES_MAX: usize = 128;
/// Maximum total size of the tag, keys and user properties.
const PROPERTIES_BYTES_MAX: usize = 16 * 1024;
const MESSAGE_GROUP_BYTES_MAX: usize = 63;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Maximum delay that a producer may request before the first check of a half message.
const RECOVERY_MS_MAX: i64 = 3_600_000;

/// Handles SendMessage.
pub(super) async fn send(call: CallContext, mut request: SendMessageRequest) -> Result<SendMessageResponse, GrpcError> {
    let CallContext { server, caller, .. } = &call;
    let name = checked_topic(&server.broker, &request)?;
    let topic = existing_topic(&server.broker, name).await?;
    check_kinds(&topic, &mut request)?;
    let _permit = decompress(server, &mut request.messages).await?;
    let origin = call.origin();
    match <[Message; 1]>::try_from(request.messages) {
        Ok([message]) => {
            let (outgoing, single) = SingleSend::of(&server.broker, topic, message);
            let outcome = router::handle_produce(&server.broker, outgoing.message(), &origin).await;
            Ok(single.response(caller, outcome.map(|produced| produced.stored)))
        }
        Err(messages) => Ok(SendMessageResponse {
            status: Some(ok()),
            entries: send_batch(server, &topic, &messages, &origin).await?,
        }),
    }
}

/// Prepares a request that has one valid message and needs no waiting. Otherwise returns the request, for [`send`].
pub(super) fn try_prepare(
    broker: &Broker,
    mut request: SendMessageRequest,
) -> Result<(OutgoingMessage, SingleSend), SendMessageRequest> {
    let is_plain = matches!(&request.messages[..], [only] if system(only).body_encoding() != Encoding::Gzip);
    let name = is_plain.then(|| checked_topic(broker, &request).ok()).flatten();
    let topic = name.and_then(|name| broker.directory.topic(name));
    match topic.filter(|topic| check_kinds(topic, &mut request).is_ok()) {
        Some(topic) => {
            let (mut outgoing, single) = SingleSend::of(broker, topic, request.messages.swap_remove(0));
            outgoing.select_queue(broker);
            Ok((outgoing, single))
        }
        None => Err(request),
    }
}

/// Runs the checks that need no topic settings, and returns the request's topic name.
fn checked_topic<'a>(broker: &Broker, request: &'a SendMessageRequest) -> Result<&'a str, GrpcError> {
    let corrupted = |text: &str| GrpcError::new(Code::MessageCorrupted, text);
    let topic_of = |message: &'a Message| message.topic.as_ref().map_or("", |topic| &topic.name);
    let first = request.messages.first();
    let name = topic_of(first.ok_or_else(|| corrupted("the request has no messages"))?);
    names::check_topic(name)?;
    if request.messages.iter().any(|message| topic_of(message) != name) {
        return Err(corrupted("all messages of a request must have the same topic"));
    }
    request
        .messages
        .iter()
        .try_for_each(|message| check_message(broker, message))?;
    Ok(name)
}

/// Rejects message types that the topic does not accept. A topic without priorities ignores them.
fn check_kinds(topic: &Topic, request: &mut SendMessageRequest) -> Result<(), GrpcError> {
    if !topic.config.has_priorities() {
        let messages = request.messages.iter_mut();
        let systems = messages.filter_map(|message| message.system_properties.as_mut());
        systems.for_each(|system| system.priority = None);
    }
    let accepted = routes::accepted_types(&topic.config);
    let mut kinds = request.messages.iter().map(kind_of);
    let Some(other) = kinds.find(|kind| !accepted.contains(kind)) else {
        return Ok(());
    };
    let (name, wanted, sent) = (&topic.config.name, routes::kind_names(accepted), other.as_str_name());
    let text = format!("topic {name} accepts {wanted} messages, but this one is {sent}");
    Err(GrpcError::new(Code::MessagePropertyConflictWithType, text))
}

/// Sends messages as one batch: either all are stored or none.
async fn send_batch(
    server: &GrpcServer,
    topic: &Topic,
    messages: &[Message],
    origin: &Origin,
) -> Result<Vec<SendResultEntry>, GrpcError> {
    let refused = |text: String| GrpcError::new(Code::BadRequest, text);
    if messages.len() > BATCH_MESSAGES_MAX {
        return Err(refused(format!("more than {BATCH_MESSAGES_MAX} messages")));
    }
    let systems: Vec<_> = messages.iter().map(system).collect();
    let first = &systems[0];
    let is_deferred = |message: &Message| matches!(kind_of(message), MessageType::Transaction | MessageType::Delay);
    let is_uniform = systems.iter().all(|system| {
        system.message_group == first.message_group
            && system.priority == first.priority
            && system.lite_topic == first.lite_topic
    });
    if messages.iter().any(is_deferred) || !is_uniform {
        let text = "messages in a batch must not be delayed or transactional, and must have the same message group, priority and lite topic";
        return Err(refused(text.to_owned()));
    }
    let (broker, name) = (&server.broker, topic.config.name.as_str());
    // A batch goes to the queue of its first message, where a lookup would not find the keys of other queues.
    let queue_of = |keys: &[String]| compacted_keys::queue_of(&keys.join(" "), topic.config.queues);
    if topic.config.is_compacted()
        && systems
            .iter()
            .any(|system| queue_of(&system.keys) != queue_of(&first.keys))
    {
        return Err(refused(format!(
            "the keys of this batch belong to different queues of the compacted topic {name}; send the messages one by one"
        )));
    }
    let mut body = BytesMut::new();
    for (message, system) in messages.iter().zip(&systems) {
        let properties = stored_properties(message, system, name, false);
        batch::append(&mut body, 0, &message.body, &properties).map_err(|error| refused(error.to_string()))?;
    }
    let of_all = stored_properties(&messages[0], first, name, false);
    let body = body.freeze();
    let batch = NewMessage {
        is_batch: true,
        ..NewMessage::new(
            MessageSource::Producer(name),
            name,
            &of_all,
            &body,
            broker.clock.now_ms(),
        )
    };
    let stored = router::handle_produce(broker, batch, origin).await?.stored;
    let entries = systems
        .iter()
        .zip(stored.queue_offset..)
        .map(|(system, offset)| SendResultEntry {
            status: Some(ok()),
            message_id: system.message_id.clone(),
            transaction_id: system.message_id.clone(),
            offset,
            recall_handle: String::new(),
        });
    Ok(entries.collect())
}

/// The parts of a single-message request that its response needs.
pub(super) struct SingleSend {
    message_id: String,
    is_half: bool,
}

/// Owns the parts of a [`NewMessage`].
pub(super) struct OutgoingMessage {
    topic: Arc<Topic>,
    queue: Option<u32>,
    sys_flag: i32,
    born_timestamp: i64,
    properties: String,
    body: Bytes,
}

impl OutgoingMessage {
    pub(super) const ENVELOPE: Envelope = Envelope::of(codes::SEND_MESSAGE_V2);

    pub(super) fn message(&self) -> NewMessage<'_> {
        let name = self.topic.config.name.as_str();
        // The name of the topic stands for the producer group.
        let source = MessageSource::Producer(name);
        NewMessage {
            queue: self.queue,
            sys_flag: self.sys_flag,
            ..NewMessage::new(source, name, &self.properties, &self.body, self.born_timestamp)
        }
    }

    /// Selects the queue now if that needs no waiting, so that the message can join a bundle.
    fn select_queue(&mut self, broker: &Broker) {
        if self.queue.is_none()
            && let Selection::Queue(queue) = send_queue::select(broker, &self.topic, &self.properties)
        {
            self.queue = Some(queue);
        }
    }
}

impl SingleSend {
    fn of(broker: &Broker, topic: Arc<Topic>, mut message: Message) -> (OutgoingMessage, Self) {
        let system = message.system_properties.take().unwrap_or_default();
        let is_half = system.message_type() == MessageType::Transaction;
        let outgoing = OutgoingMessage {
            queue: None,
            sys_flag: if is_half { SYS_TRANSACTION_PREPARED } else { 0 },
            born_timestamp: system
                .born_timestamp
                .map_or_else(|| broker.clock.now_ms(), names::time_ms),
            properties: stored_properties(&message, &system, &topic.config.name, is_half),
            body: message.body,
            topic,
        };
        let message_id = system.message_id;
        (outgoing, Self { message_id, is_half })
    }

    pub(super) fn response(self, caller: &GrpcCaller, outcome: Result<Stored, Failure>) -> SendMessageResponse {
        let entry = match outcome {
            Ok(stored) => self.entry(stored),
            Err(error) => SendResultEntry {
                status: Some(GrpcError::from(error).status(caller)),
                ..SendResultEntry::default()
            },
        };
        SendMessageResponse {
            status: entry.status.clone(),
            entries: vec![entry],
        }
    }

    fn entry(self, stored: Stored) -> SendResultEntry {
        let half = self.is_half.then_some(HalfMessage {
            id: stored.queue_offset,
            position: stored.position,
        });
        SendResultEntry {
            status: Some(ok()),
            transaction_id: half.map_or_else(|| self.message_id.clone(), |half| half.to_string()),
            message_id: self.message_id,
            offset: stored.queue_offset,
            recall_handle: stored.recall_handle.unwrap_or_default(),
        }
    }
}

fn system(message: &Message) -> Cow<'_, SystemProperties> {
    match &message.system_properties {
        Some(system) => Cow::Borrowed(system),
        None => Cow::Owned(SystemProperties::default()),
    }
}

fn kind_of(message: &Message) -> MessageType {
    let system = system(message);
    let is_half = system.message_type() == MessageType::Transaction;
    kind(is_half, system.delivery_timestamp.is_some(), &system)
}

/// Decompresses bodies labelled GZIP, which consumers of other protocols could not read. The returned permit covers the
/// decompressed bytes and must be held until they are stored.
async fn decompress(server: &GrpcServer, messages: &mut [Message]) -> Result<Option<BudgetPermit>, GrpcError> {
    let is_compressed = |message: &&mut Message| system(message).body_encoding() == Encoding::Gzip;
    let compressed: Vec<_> = messages.iter_mut().filter(is_compressed).collect();
    let bodies: Vec<Bytes> = compressed.iter().map(|message| message.body.clone()).collect();
    let bytes_max = body_bytes_max(&server.broker.settings);
    let lengths = if bodies.iter().all(|body| body.starts_with(&GZIP_MAGIC)) {
        decompressed_lengths(&bodies, bytes_max)?
    } else {
        let bodies = bodies.clone();
        let measured = blocking::spawn(move || decompressed_lengths(&bodies, bytes_max)).await;
        measured.map_err(|error| Failure::Unavailable(error.to_string()))??
    };
    let bytes = lengths.iter().sum();
    // Check the total too, because a batch is stored as a unit.
    for length in lengths.iter().chain((!compressed.is_empty()).then_some(&bytes)) {
        check_body(*length, bytes_max)?;
    }
    if bytes <= FREE_FRAME_BYTES {
        for (message, length) in compressed.into_iter().zip(lengths) {
            message.body = inflate(&message.body, length)?;
        }
        return Ok(None);
    }
    let permit = server.decompressed_budget.clone().acquire(bytes).await;
    // Decompression is CPU-bound.
    let plain = blocking::spawn(move || {
        let bodies = bodies.iter().zip(lengths);
        bodies
            .map(|(body, length)| inflate(body, length))
            .collect::<Result<Vec<_>, _>>()
    });
    let plain = plain.await.map_err(|error| Failure::Unavailable(error.to_string()))??;
    for (message, body) in compressed.into_iter().zip(plain) {
        message.body = body;
    }
    Ok(Some(permit))
}

/// Returns the decompressed size of each body. Gzip has it in its trailer. Zlib, which the C++ client labels GZIP, must be
/// decompressed to find out; that stops once the total exceeds `bytes_max`.
fn decompressed_lengths(bodies: &[Bytes], bytes_max: usize) -> Result<Vec<usize>, GrpcError> {
    let mut bytes_left = bytes_max;
    let lengths = bodies.iter().map(|body| -> Result<usize, GrpcError> {
        let length = match body.last_chunk::<4>().filter(|_| body.starts_with(&GZIP_MAGIC)) {
            Some(trailer) => u32::from_le_bytes(*trailer) as usize,
            None => {
                let mut plain = ZlibDecoder::new(&body[..]).take(bytes_left as u64 + 1);
                io::copy(&mut plain, &mut io::sink()).map_err(not_compressed)? as usize
            }
        };
        bytes_left = bytes_left.saturating_sub(length);
        Ok(length)
    });
    lengths.collect()
}

fn not_compressed(error: io::Error) -> GrpcError {
    let text = format!("the body is labelled GZIP, but is not valid gzip or zlib: {error}");
    GrpcError::new(Code::MessageCorrupted, text)
}

fn inflate(compressed: &[u8], length: usize) -> Result<Bytes, GrpcError> {
    let corrupted = |text: String| GrpcError::new(Code::MessageCorrupted, text);
    let (mut plain, limit) = (Vec::with_capacity(length), length as u64 + 1);
    let decompressed = match compressed.starts_with(&GZIP_MAGIC) {
        true => MultiGzDecoder::new(compressed).take(limit).read_to_end(&mut plain),
        false => ZlibDecoder::new(compressed).take(limit).read_to_end(&mut plain),
    };
    decompressed.map_err(not_compressed)?;
    match plain.len() == length {
        true => Ok(plain.into()),
        false => Err(corrupted(
            "decompressed size does not match the gzip trailer".to_owned(),
        )),
    }
}

fn check_body(bytes: usize, bytes_max: usize) -> Result<(), GrpcError> {
    if bytes == 0 {
        return Err(GrpcError::new(Code::MessageBodyEmpty, "the message has no body"));
    }
    match body_size_error(bytes, bytes_max) {
        Some(error) => Err(GrpcError::new(Code::MessageBodyTooLarge, error)),
        None => Ok(()),
    }
}

/// Applies the official proxy's checks to one message.
fn check_message(broker: &Broker, message: &Message) -> Result<(), GrpcError> {
    check_body(message.body.len(), body_bytes_max(&broker.settings))?;
    let system = system(message);
    check_properties(message, &system)?;
    let refused = |code: Code, text: &str| Err(GrpcError::new(code, text));
    let light_queue = system.lite_topic.as_deref().unwrap_or_default();
    if !light_queue.is_empty() || system.message_type() == MessageType::Lite {
        lite::check_name(light_queue)?;
    }
    if system.message_id.trim().is_empty() || has_control(&system.message_id) {
        return refused(
            Code::IllegalMessageId,
            "the message id is blank or contains control characters",
        );
    }
    let recovery = system.orphaned_transaction_recovery_duration;
    if recovery.is_some_and(|wanted| names::millis(wanted).is_none_or(|ms| ms > RECOVERY_MS_MAX)) {
        return refused(Code::BadRequest, "the recovery duration must be between 0 and 1 hour");
    }
    let due = system.delivery_timestamp.map(names::time_ms);
    if due.is_some_and(|due| due.saturating_sub(broker.clock.now_ms()) > broker.settings.policy.delay_ms_max()) {
        return refused(
            Code::IllegalDeliveryTime,
            "the delivery time is further ahead than policy.delay_seconds_max allows",
        );
    }
    Ok(())
}

fn check_properties(message: &Message, system: &SystemProperties) -> Result<(), GrpcError> {
    let refused = |code: Code, text: String| Err(GrpcError::new(code, text));
    let own = &message.user_properties;
    if own.len() > USER_PROPERTIES_MAX {
        let text = format!(
            "the message has {} properties, at most {USER_PROPERTIES_MAX} are allowed",
            own.len()
        );
        return refused(Code::MessagePropertiesTooLarge, text);
    }
    for (name, value) in own {
        if message::is_reserved(name) {
            return refused(
                Code::IllegalMessagePropertyKey,
                format!("the property {name} is reserved for the system"),
            );
        }
        if name.is_empty() || has_control(name) || has_control(value) {
            let text = format!("the property {name:?} has an empty name or contains control characters");
            return refused(Code::IllegalMessagePropertyKey, text);
        }
    }
    if let Some(tag) = &system.tag
        && (tag.trim().is_empty() || tag.contains('|') || has_control(tag))
    {
        return refused(
            Code::IllegalMessageTag,
            format!("the tag {tag:?} is blank, or contains | or control characters"),
        );
    }
    // Keys are stored as one space-separated property, so a key with a space could not be looked up.
    let is_illegal = |key: &&String| key.trim().is_empty() || key.contains(' ') || has_control(key);
    if let Some(key) = system.keys.iter().find(is_illegal) {
        return refused(
            Code::IllegalMessageKey,
            format!("the key {key:?} is blank, or contains spaces or control characters"),
        );
    }
    let texts = own.iter().flat_map(|(name, value)| [name, value]);
    let texts = texts.chain(&system.keys).chain(&system.tag);
    let bytes: usize = texts.map(String::len).sum();
    if bytes > PROPERTIES_BYTES_MAX {
        let text = format!("tag, keys and properties have {bytes} bytes, at most {PROPERTIES_BYTES_MAX} are allowed");
        return refused(Code::MessagePropertiesTooLarge, text);
    }
    if let Some(group) = system.message_group.as_deref().filter(|group| !group.is_empty())
        && (group.trim().is_empty() || group.len() > MESSAGE_GROUP_BYTES_MAX || has_control(group))
    {
        let text = format!(
            "the message group is blank, is longer than {MESSAGE_GROUP_BYTES_MAX} bytes, or contains control characters"
        );
        return refused(Code::IllegalMessageGroup, text);
    }
    if system.priority.is_some_and(i32::is_negative) {
        return refused(Code::BadRequest, "the priority must not be negative".to_owned());
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    match text.is_ascii() {
        true => text.bytes().any(|byte| byte.is_ascii_control()),
        false => text.contains(char::is_control),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn checked(change: impl FnOnce(&mut Message, &mut SystemProperties)) -> Result<(), Code> {
        let (mut message, mut system) = (Message::default(), SystemProperties::default());
        change(&mut message, &mut system);
        check_properties(&message, &system).map_err(|error| error.code)
    }

    #[test]
    fn properties_have_the_limits_of_the_official_proxy() {
        let own = |name: &str, value: &str| {
            let pair = (name.to_owned(), value.to_owned());
            checked(|message, _| message.user_properties = [pair].into())
        };
        assert_eq!(own("a", &"x".repeat(PROPERTIES_BYTES_MAX - 1)), Ok(()));
        assert_eq!(
            own("a", &"x".repeat(PROPERTIES_BYTES_MAX)),
            Err(Code::MessagePropertiesTooLarge)
        );
        assert_eq!(own("TAGS", "x"), Err(Code::IllegalMessagePropertyKey));
        assert_eq!(own("a", "\u{7}"), Err(Code::IllegalMessagePropertyKey));
        let many = |count: usize| {
            let own = (0..count).map(|number| (number.to_string(), "x".to_owned())).collect();
            checked(|message, _| message.user_properties = own)
        };
        assert_eq!((many(128), many(129)), (Ok(()), Err(Code::MessagePropertiesTooLarge)));
        assert_eq!(
            checked(|_, system| system.tag = Some("a|b".to_owned())),
            Err(Code::IllegalMessageTag)
        );
        assert_eq!(
            checked(|_, system| system.keys = vec![" ".to_owned()]),
            Err(Code::IllegalMessageKey)
        );
        let group = |bytes: usize| checked(|_, system| system.message_group = Some("g".repeat(bytes)));
        assert_eq!(
            (group(0), group(63), group(64)),
            (Ok(()), Ok(()), Err(Code::IllegalMessageGroup))
        );
    }

    fn decompressed(body: &[u8]) -> Result<Bytes, Code> {
        let lengths = decompressed_lengths(&[Bytes::copy_from_slice(body)], 1_000);
        let decompressed = lengths.and_then(|lengths| inflate(body, lengths[0]));
        decompressed.map_err(|error| error.code)
    }

    #[test]
    fn zlib_bodies_are_decompressed_up_to_the_limit() {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[b'x'; 600]).unwrap();
        let compressed = Bytes::from(encoder.finish().unwrap());
        assert_eq!(decompressed(&compressed), Ok(Bytes::from(vec![b'x'; 600])));
        for length in 0..compressed.len() {
            assert_eq!(
                decompressed(&compressed[..length]),
                Err(Code::MessageCorrupted),
                "{length}"
            );
        }
        assert_eq!(decompressed_lengths(&vec![compressed; 3], 1_000), Ok(vec![600, 401, 1]));
    }

    #[test]
    fn gzip_body_must_decompress_to_its_declared_length() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[b'x'; 100]).unwrap();
        let compressed = encoder.finish().unwrap();
        assert_eq!(decompressed(&compressed), Ok(Bytes::from(vec![b'x'; 100])));
        for length in [99_u32, 101] {
            let mut lies = compressed.clone();
            let end = lies.len() - 4;
            lies[end..].copy_from_slice(&length.to_le_bytes());
            assert_eq!(decompressed(&lies), Err(Code::MessageCorrupted), "{length}");
        }
        for other in [&b"plain"[..], b"", &[compressed.clone(), compressed.clone()].concat()] {
            assert_eq!(decompressed(other), Err(Code::MessageCorrupted), "{other:?}");
        }
    }
}
