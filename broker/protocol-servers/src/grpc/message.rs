//! Converts between gRPC messages and stored messages.
//!
//! They are stored as if a remoting client had sent them, so that consumers of either protocol can read both.

use std::fmt::Write as _;

use bytes::Bytes;
use flotilla_api::grpc::{DeadLetterQueue, Digest, DigestType, Encoding, Message, MessageType, SystemProperties};
use flotilla_api::message::{self, MessageError, MessageView, SYS_COMPRESSED};
use flotilla_api::properties;
use flotilla_conversions::message_body::plain_body;
use md5::{Digest as _, Md5};

use super::names::{resource, timestamp};

/// The property that holds the trace context.
pub(super) const TRACE_CONTEXT: &str = "TRACE_CONTEXT";

/// Typical size of a message's id, tag, key and host properties.
const USUAL_PROPERTIES_BYTES: usize = 160;

/// Properties, besides the reserved ones, that gRPC exposes as a dedicated field or not at all.
const OWN_FIELDS: [&str; 14] = [
    properties::DELAY,
    properties::TIMER_DELAY_SEC,
    properties::TIMER_DELAY_MS,
    properties::TIMER_DELIVER_MS,
    properties::SHARDING_KEY,
    properties::TRANSACTION_ID,
    properties::TRANSACTION_CHECK_TIMES,
    properties::CHECK_IMMUNITY_SECONDS,
    properties::INNER_MULTI_DISPATCH,
    properties::INNER_NUM,
    properties::INNER_BASE,
    TRACE_CONTEXT,
    properties::PRIORITY,
    properties::LITE_TOPIC,
];

/// Returns whether a name is not allowed for a user property.
pub(super) fn is_reserved(name: &str) -> bool {
    properties::is_reserved(name) || OWN_FIELDS.contains(&name)
}

/// The receipt handle and invisible time of a received message.
#[derive(Clone, Debug)]
pub(super) struct Receipt {
    pub(super) handle: String,
    pub(super) invisible_ms: u64,
}

impl Receipt {
    pub(super) fn attach_to(self, message: &mut Message) {
        if let Some(system) = &mut message.system_properties {
            system.receipt_handle = Some(self.handle);
            system.invisible_duration = Some(super::names::duration(self.invisible_ms));
        }
    }
}

/// Converts a stored message. An uncompressed body is a slice of `record`.
pub(super) fn from_record(record: &Bytes) -> Result<Message, MessageError> {
    let stored = message::view(record)?;
    let (body, encoding) = body(record, &stored);
    let mut system = SystemProperties {
        message_id: String::new(),
        body_digest: Some(Digest {
            r#type: DigestType::Md5.into(),
            checksum: digest(&body),
        }),
        body_encoding: encoding.into(),
        message_type: MessageType::Normal.into(),
        born_timestamp: Some(timestamp(stored.born_timestamp)),
        born_host: stored.born_host.to_string(),
        store_timestamp: Some(timestamp(stored.store_timestamp)),
        store_host: stored.store_host.to_string(),
        queue_id: i32::try_from(stored.queue).unwrap_or(i32::MAX),
        queue_offset: Some(stored.queue_offset),
        delivery_attempt: Some(stored.reconsume_times.saturating_add(1)),
        ..SystemProperties::default()
    };
    let mut user_properties = std::collections::BTreeMap::new();
    let (mut origin_topic, mut origin_id) = (None, None);
    let (mut is_transaction, mut is_delayed) = (false, false);
    for (name, value) in properties::iter(stored.properties) {
        match name {
            properties::UNIQUE_KEY => value.clone_into(&mut system.message_id),
            properties::TAGS => system.tag = Some(value.to_owned()),
            properties::KEYS => {
                // Split as the key index does: other whitespace is part of a key.
                let keys = value.split(' ').filter(|key| !key.is_empty());
                system.keys = keys.map(str::to_owned).collect();
            }
            properties::SHARDING_KEY => system.message_group = Some(value.to_owned()),
            properties::LITE_TOPIC => system.lite_topic = Some(value.to_owned()),
            TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
            properties::PRIORITY => system.priority = value.parse().ok(),
            properties::BORN_HOST => value.clone_into(&mut system.born_host),
            properties::TRANSACTION_PREPARED => is_transaction = value.eq_ignore_ascii_case("true"),
            properties::DELAY | properties::TIMER_DELAY_SEC | properties::TIMER_DELAY_MS => is_delayed = true,
            properties::TIMER_DELIVER_MS | properties::TIMER_OUT_MS => {
                is_delayed = true;
                let due = value.parse().ok().map(timestamp);
                system.delivery_timestamp = due.or(system.delivery_timestamp);
            }
            properties::DLQ_ORIGIN_TOPIC => origin_topic = Some(value),
            properties::DLQ_ORIGIN_MESSAGE_ID => origin_id = Some(value),
            _ if is_reserved(name) => {}
            _ => {
                user_properties.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    let kind = kind(is_transaction, is_delayed, &system);
    system.message_type = kind.into();
    if system.message_id.is_empty() {
        system.message_id = flotilla_api::message_id::encode(stored.store_host, stored.position);
    }
    system.dead_letter_queue = origin_topic.zip(origin_id).map(|(topic, message_id)| DeadLetterQueue {
        topic: topic.to_owned(),
        message_id: message_id.to_owned(),
    });
    Ok(Message {
        topic: Some(resource(stored.topic)),
        user_properties,
        system_properties: Some(system),
        body,
    })
}

/// Returns a message's type: the first one that applies.
pub(super) fn kind(is_transaction: bool, is_delayed: bool, system: &SystemProperties) -> MessageType {
    // First, so that no other topic accepts a message that its light queue would never get.
    if system.lite_topic.as_deref().is_some_and(|name| !name.is_empty()) {
        MessageType::Lite
    } else if is_transaction {
        MessageType::Transaction
    } else if is_delayed {
        MessageType::Delay
    } else if system.message_group.as_deref().is_some_and(|group| !group.is_empty()) {
        MessageType::Fifo
    } else if system.priority.is_some() {
        MessageType::Priority
    } else {
        MessageType::Normal
    }
}

/// Returns the decompressed body. Only remoting producers store compressed bodies, in formats that few gRPC clients
/// support.
fn body(record: &Bytes, stored: &MessageView<'_>) -> (Bytes, Encoding) {
    let body = record.slice_ref(stored.body);
    if stored.sys_flag & SYS_COMPRESSED == 0 {
        return (body, Encoding::Identity);
    }
    match plain_body(stored.sys_flag, &body) {
        Ok(plain) => (plain, Encoding::Identity),
        Err(_) => (body, Encoding::Gzip),
    }
}

/// Returns the MD5 digest in upper-case hex, the only form that all clients accept.
fn digest(body: &[u8]) -> String {
    let mut text = String::with_capacity(32);
    for byte in Md5::digest(body) {
        write!(text, "{byte:02X}").expect("writing to a string does not fail");
    }
    text
}

/// Encodes the properties with which a sent message is stored.
pub(super) fn stored_properties(message: &Message, system: &SystemProperties, topic: &str, is_half: bool) -> String {
    let mut out = properties::encode(message.user_properties.iter());
    out.reserve(USUAL_PROPERTIES_BYTES);
    let mut put = |name, value: &str| properties::append(&mut out, name, value);
    put(properties::UNIQUE_KEY, &system.message_id);
    if let Some(tag) = &system.tag {
        put(properties::TAGS, tag);
    }
    if !system.keys.is_empty() {
        put(properties::KEYS, &system.keys.join(" "));
    }
    if let Some(group) = system.message_group.as_deref().filter(|group| !group.is_empty()) {
        put(properties::SHARDING_KEY, group);
    }
    if let Some(name) = &system.lite_topic {
        put(properties::LITE_TOPIC, name);
    }
    if let Some(context) = &system.trace_context {
        put(TRACE_CONTEXT, context);
    }
    if let Some(due) = &system.delivery_timestamp {
        put(properties::TIMER_DELIVER_MS, &super::names::time_ms(*due).to_string());
    }
    if let Some(priority) = system.priority {
        put(properties::PRIORITY, &priority.to_string());
    }
    if !system.born_host.is_empty() {
        put(properties::BORN_HOST, &system.born_host);
    }
    if is_half {
        put(properties::TRANSACTION_PREPARED, "true");
        // Transaction checks may go to any producer of the topic.
        put(properties::PRODUCER_GROUP, topic);
        let seconds = system
            .orphaned_transaction_recovery_duration
            .and_then(super::names::millis)
            .map(|ms| ms / 1_000);
        if let Some(seconds) = seconds.filter(|seconds| *seconds > 0) {
            put(properties::CHECK_IMMUNITY_SECONDS, &seconds.to_string());
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use bytes::BytesMut;
    use flotilla_api::message::MessageParts;

    use super::*;

    fn record(properties: &str, sys_flag: i32, body: &[u8]) -> Bytes {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911);
        let mut out = BytesMut::new();
        let parts = MessageParts {
            topic: "T",
            queue: 2,
            flag: 0,
            sys_flag,
            born_timestamp: 1_500,
            born_host: host,
            store_timestamp: 2_500,
            store_host: host,
            reconsume_times: 1,
            prepared_transaction_offset: 0,
            body,
            properties,
            queue_offset: 9,
            position: 7,
        };
        message::encode(&parts, &mut out).unwrap();
        out.freeze()
    }

    #[test]
    fn message_round_trips_through_a_stored_record() {
        let system = SystemProperties {
            message_id: "01ABCD".to_owned(),
            tag: Some("red".to_owned()),
            keys: vec!["k1".to_owned(), "k2".to_owned()],
            message_group: Some("G".to_owned()),
            trace_context: Some("trace".to_owned()),
            delivery_timestamp: Some(timestamp(1_700_000_000_000)),
            born_host: "host".to_owned(),
            ..SystemProperties::default()
        };
        let sent = Message {
            topic: Some(resource("T")),
            user_properties: [("colour".to_owned(), "blue".to_owned())].into(),
            system_properties: Some(system.clone()),
            body: Bytes::from_static(b"hello"),
        };
        let properties = stored_properties(&sent, &system, "T", false);
        let mut got = from_record(&record(&properties, 0, b"hello")).unwrap();
        let receipt = Receipt {
            handle: "h".to_owned(),
            invisible_ms: 60_000,
        };
        receipt.attach_to(&mut got);
        assert_eq!((&got.body, &got.user_properties), (&sent.body, &sent.user_properties));
        let seen = got.system_properties.unwrap();
        assert_eq!(seen.message_id, system.message_id);
        assert_eq!((&seen.tag, &seen.keys), (&system.tag, &system.keys));
        assert_eq!(
            (&seen.message_group, &seen.trace_context),
            (&system.message_group, &system.trace_context)
        );
        assert_eq!(
            (seen.delivery_timestamp, seen.born_host.as_str()),
            (system.delivery_timestamp, "host")
        );
        assert_eq!(
            (seen.queue_id, seen.queue_offset, seen.delivery_attempt),
            (2, Some(9), Some(2))
        );
        assert_eq!(
            (seen.message_type(), seen.body_encoding()),
            (MessageType::Delay, Encoding::Identity)
        );
        assert_eq!(seen.body_digest.unwrap().checksum, "5D41402ABC4B2A76B9719D911017C592");
        assert_eq!(seen.receipt_handle.as_deref(), Some("h"));
    }

    #[test]
    fn remoting_message_is_decompressed_and_hides_system_properties() {
        let properties = "UNIQ_KEY\u{1}U\u{2}WAIT\u{1}true\u{2}CLUSTER\u{1}c\u{2}own\u{1}x\u{2}";
        let stored = {
            use std::io::Write;
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(b"hello").unwrap();
            encoder.finish().unwrap()
        };
        let got = from_record(&record(properties, SYS_COMPRESSED, &stored)).unwrap();
        assert_eq!(got.body, "hello");
        assert_eq!(got.user_properties, [("own".to_owned(), "x".to_owned())].into());
        let system = got.system_properties.unwrap();
        assert_eq!(
            (system.message_id.as_str(), system.body_encoding()),
            ("U", Encoding::Identity)
        );
        assert_eq!(system.message_type(), MessageType::Normal);
    }

    #[test]
    fn half_message_stores_producer_group_and_check_immunity() {
        let system = SystemProperties {
            message_id: "U".to_owned(),
            orphaned_transaction_recovery_duration: Some(flotilla_api::grpc::Duration { seconds: 9, nanos: 0 }),
            ..SystemProperties::default()
        };
        let stored = stored_properties(&Message::default(), &system, "T", true);
        assert_eq!(properties::get(&stored, properties::PRODUCER_GROUP), Some("T"));
        assert_eq!(properties::get(&stored, properties::CHECK_IMMUNITY_SECONDS), Some("9"));
    }
}
