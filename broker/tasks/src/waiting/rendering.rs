//! Renders a waiting message for delivery to its queue. As in RocketMQ, it keeps its original properties, including
//! those that made it wait. Messages of committed transactions are flagged as such.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use flotilla_api::limits::PROPERTIES_BYTES_MAX;
use flotilla_api::message::{self, MessageParts, MessageView, SYS_TRANSACTION_COMMIT};
use flotilla_api::positions::Position;
use flotilla_api::properties;
use flotilla_leader_requests::leader::send_properties;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_state::waiting::WaitKind;
use flotilla_state::waiting::paged::PagedMessage;
use flotilla_store::machine::WaitingMessage;

/// Reads a waiting message and renders it in wire format for its queue.
pub async fn for_delivery(
    replica: &Replica,
    reader: &mut EntryReader<'_>,
    waiting: &WaitingMessage,
) -> io::Result<BytesMut> {
    let location = waiting.message.place;
    let frame = reader.frame(location.log_index(), location.slot()).await?;
    let position = Position::new(replica.number, waiting.id.log_index(), waiting.id.slot());
    let message = frame.as_deref().and_then(entry_reader::message);
    let message = message.and_then(|message| message::view(message).ok());
    let (message, position) = message.zip(position).ok_or_else(|| {
        let what = format!("waiting message not found in log entry {}", location.log_index());
        io::Error::new(io::ErrorKind::InvalidData, what)
    })?;
    rendered(&message, waiting.message.what, position)
}

/// Renders a paged message in wire format for its queue.
pub fn paged_for_delivery(raft_group: u16, paged: &PagedMessage<'_>) -> io::Result<BytesMut> {
    let position = Position::new(raft_group, paged.key.id.log_index(), paged.key.id.slot());
    let found = message::view(paged.message).ok().zip(position);
    let (message, position) =
        found.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "paged message is corrupt"))?;
    rendered(&message, paged.kind, position)
}

fn rendered(message: &MessageView<'_>, what: WaitKind, position: Position) -> io::Result<BytesMut> {
    let mut properties = message.properties.to_owned();
    send_properties::mark_delivered(&mut properties, message.topic, message.queue);
    let mut parts = parts(message, &properties)?;
    if what == WaitKind::Committed {
        parts.sys_flag |= SYS_TRANSACTION_COMMIT;
        parts.prepared_transaction_offset = position.as_i64();
    }
    encoded(&parts)
}

/// Renders a half message in wire format for transaction check number `times`.
pub fn for_check(message: &MessageView<'_>, times: u32, id: i64, position: i64) -> io::Result<BytesMut> {
    let mut properties = message.properties.to_owned();
    properties::append(&mut properties, properties::TRANSACTION_CHECK_TIMES, &times.to_string());
    let properties = match properties.len() <= PROPERTIES_BYTES_MAX {
        true => properties.as_str(),
        false => message.properties,
    };
    encoded(&MessageParts {
        store_timestamp: message.store_timestamp,
        queue_offset: id,
        position,
        ..parts(message, properties)?
    })
}

/// Returns the parts of a stored message with new properties and no offset or position.
fn parts<'a>(message: &MessageView<'a>, properties: &'a str) -> io::Result<MessageParts<'a>> {
    Ok(MessageParts {
        topic: message.topic,
        queue: message.queue,
        flag: message.flag,
        sys_flag: message.sys_flag,
        born_timestamp: message.born_timestamp,
        born_host: v4(message.born_host)?,
        store_timestamp: 0,
        store_host: v4(message.store_host)?,
        reconsume_times: message.reconsume_times,
        prepared_transaction_offset: 0,
        body: message.body,
        properties,
        queue_offset: 0,
        position: 0,
    })
}

fn encoded(parts: &MessageParts<'_>) -> io::Result<BytesMut> {
    let mut out = BytesMut::new();
    message::encode(parts, &mut out).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(out)
}

/// Hosts are stored as IPv4 here.
fn v4(host: SocketAddr) -> io::Result<std::net::SocketAddrV4> {
    match host {
        SocketAddr::V4(host) => Ok(host),
        SocketAddr::V6(_) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "unexpected IPv6 host in stored message",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::*;

    fn stored(properties: &str) -> BytesMut {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911);
        let mut out = BytesMut::new();
        let parts = MessageParts {
            topic: "T",
            queue: 2,
            flag: 7,
            sys_flag: 1,
            born_timestamp: 5,
            born_host: host,
            store_timestamp: 0,
            store_host: host,
            reconsume_times: 3,
            prepared_transaction_offset: 0,
            body: b"body",
            properties,
            queue_offset: 0,
            position: 0,
        };
        message::encode(&parts, &mut out).unwrap();
        out
    }

    const SENT: &str =
        "UNIQ_KEY\u{1}U\u{2}DELAY\u{1}3\u{2}TAGS\u{1}A\u{2}TIMER_DELAY_MS\u{1}5\u{2}RETRY_TOPIC\u{1}O\u{2}";

    #[test]
    fn rendered_message_keeps_original_fields_and_properties() {
        let stored = stored(SENT);
        let position = Position::new(1, 9, 4).unwrap();
        let delayed = rendered(&message::view(&stored).unwrap(), WaitKind::Time, position).unwrap();
        let seen = message::decode(&delayed).unwrap();
        assert_eq!(
            seen.properties,
            format!("{SENT}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}2\u{2}")
        );
        assert_eq!((seen.flag, seen.sys_flag, seen.reconsume_times), (7, 1, 3));
        assert_eq!((seen.born_timestamp, &seen.body[..]), (5, &b"body"[..]));
        assert_eq!(seen.prepared_transaction_offset, 0);
        let committed = rendered(&message::view(&stored).unwrap(), WaitKind::Committed, position).unwrap();
        let seen = message::decode(&committed).unwrap();
        assert_eq!(
            (seen.sys_flag, seen.prepared_transaction_offset),
            (9, position.as_i64())
        );
    }

    #[test]
    fn transaction_check_message_carries_check_count() {
        let stored = stored(SENT);
        let asked = for_check(&message::view(&stored).unwrap(), 3, 77, 99).unwrap();
        let seen = message::decode(&asked).unwrap();
        assert_eq!(properties::get(&seen.properties, "TRANSACTION_CHECK_TIMES"), Some("3"));
        assert_eq!(properties::get(&seen.properties, "DELAY"), Some("3"), "as it was sent");
        assert_eq!(
            (seen.queue_offset, seen.position, &seen.body[..]),
            (77, 99, &b"body"[..])
        );
    }
}
