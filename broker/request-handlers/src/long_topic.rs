//! Rewrites messages of topics with long names for clients that cannot decode them.
//!
//! RocketMQ 5.0 introduced the message layout that fits such names. Older clients, and clients in other languages,
//! misparse it and lose all following messages. Only retry and dead-letter topics have such names, so these clients
//! receive a message under its original topic, which is what their listeners see anyway.

use bytes::{Bytes, BytesMut};
use flotilla_api::limits::TOPIC_BYTES_MAX;
use flotilla_api::message::{self, records};
use flotilla_api::properties;
use flotilla_errors::Failure;

/// The first client version that decodes long topic names: 5.0.0.
const LONG_TOPIC_VERSION_MIN: i32 = 413;

/// Returns whether a client of this version cannot decode the messages of a topic.
pub(super) fn is_unreadable(topic: &str, version: i32) -> bool {
    topic.len() > TOPIC_BYTES_MAX && version < LONG_TOPIC_VERSION_MIN
}

/// Re-encodes the messages under their original topics.
pub(super) fn with_original_topics(messages: &Bytes) -> Result<Bytes, Failure> {
    let mut out = BytesMut::with_capacity(messages.len());
    for message in records(messages) {
        let message = message.map_err(|error| Failure::corrupt(&error))?;
        let first = properties::get(message.properties, properties::RETRY_TOPIC);
        let first = first.filter(|topic| topic.len() <= TOPIC_BYTES_MAX);
        // Topic names are ASCII.
        let short = || message.topic.get(..TOPIC_BYTES_MAX).unwrap_or(message.topic);
        let moved = message::encode_under(&message, first.unwrap_or_else(short), &mut out);
        moved.map_err(|error| Failure::corrupt(&error))?;
    }
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use flotilla_api::message::{MAGIC_V1, MessageParts};

    use super::*;

    #[test]
    fn long_retry_topic_is_replaced_by_original_topic_for_old_clients() {
        let retry = "r".repeat(255);
        assert!(is_unreadable(&retry, 409) && !is_unreadable(&retry, 479) && !is_unreadable("T", 317));
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911);
        let mut stored = BytesMut::new();
        for properties in ["RETRY_TOPIC\u{1}T\u{2}", "a\u{1}b\u{2}"] {
            let parts = MessageParts {
                topic: &retry,
                queue: 2,
                flag: 7,
                sys_flag: 1,
                born_timestamp: 5,
                born_host: host,
                store_timestamp: 6,
                store_host: host,
                reconsume_times: 3,
                prepared_transaction_offset: 4,
                body: b"body",
                properties,
                queue_offset: 8,
                position: 9,
            };
            message::encode(&parts, &mut stored).unwrap();
        }
        let stored = stored.freeze();
        let readable = with_original_topics(&stored).unwrap();
        assert_eq!(readable[4..8], MAGIC_V1.to_be_bytes());
        let topics = ["T", &retry[..127]];
        for ((before, after), topic) in records(&stored).zip(records(&readable)).zip(topics) {
            let expected = message::StoredMessage {
                topic: topic.to_owned(),
                ..before.unwrap().to_owned()
            };
            assert_eq!(after.unwrap().to_owned(), expected);
        }
        assert_eq!(records(&readable).count(), 2);
    }
}
