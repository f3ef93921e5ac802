//! Turns the messages of a source's response into frames for our log.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use bytes::{Bytes, BytesMut};
use flotilla_api::message::{self, MessageParts, MessageView};
use flotilla_api::{properties, tag};
use flotilla_state::{AppendHeader, FrameHead, KeyHashes};

use super::connections::SourceError;

/// A message as the source stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceMessage {
    /// Its offset in the source's queue.
    pub offset: i64,
    pub store_time: i64,
    pub wire: Bytes,
}

/// The queue that stores the copies.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    pub topic: &'a str,
    pub queue: u32,
    pub generation: u32,
    pub store_host: SocketAddrV4,
}

/// Splits the body of a pull or pop response.
pub fn split(body: Bytes) -> Result<Vec<SourceMessage>, SourceError> {
    let (mut messages, mut start) = (Vec::new(), 0);
    for record in message::records(&body) {
        let record = record.map_err(|error| SourceError::Invalid(error.to_string()))?;
        messages.push(SourceMessage {
            offset: record.queue_offset,
            store_time: record.store_timestamp,
            wire: body.slice(start..start + record.size),
        });
        start += record.size;
    }
    Ok(messages)
}

/// Returns whether the response to a pull at offset 0 of a queue starts with bytes of another message. RocketMQ 4 reads the
/// start of its oldest log file in place of the message at position 0, once that has expired.
pub(super) fn is_substitute(body: &[u8], topic: &str, queue: u32) -> bool {
    const POSITION_AT: usize = 28;
    const FILE_SIZE_UNIT: i64 = 4_096;
    let position = body.get(POSITION_AT..).and_then(<[u8]>::first_chunk);
    let position = position.map_or(0, |bytes| i64::from_be_bytes(*bytes));
    let first = message::records(body).next().and_then(Result::ok);
    let is_own = first.is_some_and(|first| first.topic == topic && first.queue == queue);
    position > 0 && position % FILE_SIZE_UNIT == 0 && !is_own
}

impl SourceMessage {
    pub fn view(&self) -> Result<MessageView<'_>, SourceError> {
        message::view(&self.wire).map_err(|error| self.invalid(error))
    }

    /// Builds a frame that stores this message with its body, properties and born time. Topic, queue and store host become
    /// those of `to`.
    pub fn frame(&self, head: FrameHead, to: &Destination<'_>, store_time: i64) -> Result<Bytes, SourceError> {
        let source = self.view()?;
        // Some clients leave the checksum at 0.
        if source.body_crc != 0 && source.body_crc != message::body_crc(source.body) {
            return Err(self.invalid("the body does not match its checksum"));
        }
        let property = |name: &str| properties::get(source.properties, name);
        let header = AppendHeader {
            topic: to.topic,
            queue: to.queue,
            generation: to.generation,
            tag_hash: tag::tag_hash(source.properties),
            store_time: store_time.max(0),
            keys: KeyHashes::of(to.topic, property(properties::UNIQUE_KEY), property(properties::KEYS)),
            mark: None,
        };
        let parts = MessageParts {
            topic: to.topic,
            queue: to.queue,
            flag: source.flag,
            sys_flag: source.sys_flag,
            born_timestamp: source.born_timestamp,
            born_host: ipv4_host(source.born_host),
            store_timestamp: 0,
            store_host: to.store_host,
            reconsume_times: source.reconsume_times,
            // A position in the source's log, which names another message here.
            prepared_transaction_offset: 0,
            body: source.body,
            properties: source.properties,
            queue_offset: 0,
            position: 0,
        };
        let message_bytes = message::encoded_len(to.topic, source.body.len(), source.properties);
        let mut out = BytesMut::with_capacity(head.encoded_len() + header.encoded_len() + message_bytes);
        head.put(&mut out);
        header.put(&mut out);
        message::encode(&parts, &mut out).map_err(|error| self.invalid(error))?;
        Ok(out.freeze())
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> SourceError {
        SourceError::Invalid(format!(
            "the message at offset {} cannot be copied: {reason}",
            self.offset
        ))
    }
}

/// Messages are stored with IPv4 hosts only.
fn ipv4_host(host: SocketAddr) -> SocketAddrV4 {
    let ip = match host.ip().to_canonical() {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    };
    SocketAddrV4::new(ip, host.port())
}

#[cfg(test)]
mod tests {
    use flotilla_state::message_frame;

    use super::*;

    const TO: Destination<'static> = Destination {
        topic: "T",
        queue: 5,
        generation: 2,
        store_host: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 2),
    };
    const HEAD: FrameHead = FrameHead::Mirror { uid: 1, offset: 8 };

    fn body() -> BytesMut {
        let host = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 1);
        let mut out = BytesMut::new();
        for queue_offset in [7, 8] {
            let parts = MessageParts {
                topic: "T",
                queue: 1,
                flag: 3,
                sys_flag: message::SYS_COMPRESSED,
                born_timestamp: 10,
                born_host: host,
                store_timestamp: 11,
                store_host: host,
                reconsume_times: 0,
                prepared_transaction_offset: 0,
                body: b"\xff\x00",
                properties: "DELAY\u{1}3\u{2}KEYS\u{1}a b\u{2}",
                queue_offset,
                position: 99,
            };
            message::encode(&parts, &mut out).unwrap();
        }
        out
    }

    #[test]
    fn copied_message_differs_only_in_storage_fields() {
        let messages = split(body().freeze()).unwrap();
        assert_eq!((messages.len(), messages[1].offset, messages[1].store_time), (2, 8, 11));
        let frame = messages[1].frame(HEAD, &TO, 11).unwrap();
        let (head, append) = message_frame::parse(&frame).unwrap();
        assert_eq!((head, append.store_time, append.keys().count()), (Some(HEAD), 11, 2));
        let expected = MessageView {
            queue: 5,
            queue_offset: 0,
            position: 0,
            store_timestamp: 0,
            store_host: TO.store_host.into(),
            ..messages[1].view().unwrap()
        };
        assert_eq!(message::view(append.message).unwrap(), expected);
    }

    #[test]
    fn a_damaged_message_is_not_copied() {
        assert!(split(body().freeze().slice(..100)).is_err());
        let mut damaged = body();
        damaged[88] ^= 1;
        assert!(split(damaged.freeze()).unwrap()[0].frame(HEAD, &TO, 11).is_err());
    }

    #[test]
    fn only_the_start_of_a_later_log_file_is_a_substitute() {
        let at = |position: i64| {
            let mut body = body();
            body[28..36].copy_from_slice(&position.to_be_bytes());
            body
        };
        assert!(is_substitute(&at(1 << 30), "other", 1) && is_substitute(&at(1 << 30)[..95], "T", 1));
        assert!(!is_substitute(&at(1 << 30), "T", 1) && !is_substitute(&at(99)[..95], "T", 1));
        assert!(!is_substitute(&at(0)[..95], "T", 1) && !is_substitute(&[], "T", 1));
    }
}
