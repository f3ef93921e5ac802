//! Stores waiting messages that another Raft group relays after their queue has moved here. Each is stored exactly once
//! ([`flotilla_state::relayed`]).

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::{message, properties, tag};
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_replica::propose::frame_with_head;
use flotilla_state::limits::OUTBOX_MESSAGES_MAX;
use flotilla_state::{AppendHeader, FrameHead, KeyHashes, Refusal, Reply};
use tracing::warn;

use super::cutover::sends;
use super::offset;
use crate::requests::admin::RelayRequest;

/// Stores relayed messages at the leader of the Raft group that now owns the queue.
pub async fn store(broker: &Arc<Broker>, replica: &Arc<Replica>, request: &RelayRequest<'_>) -> Result<(), Failure> {
    let RelayRequest { topic, queue, .. } = *request;
    if replica.waiting_space.lock().delivery_room() == 0 {
        return Err(Failure::Busy("the disk is full".to_owned()));
    }
    let generation = offset::open_generation(replica, topic, queue)?;
    let frames = frames(request.messages, request, generation, broker.clock.now_ms())?;
    if sends::is_mirrored(replica, topic, queue) {
        sends::forward_due(broker, replica, topic, queue, &frames).await?;
        return Ok(());
    }
    replica.waiting_space.lock().spend(request.messages.len());
    // After an earlier send in the same entry they would get its store time, which may be before their due time.
    let proposed = replica.group.propose_first(frames).await?;
    for reply in proposed.replies {
        match reply {
            Reply::Appended { .. } | Reply::Done => {}
            Reply::Refused(refusal @ (Refusal::StaleGeneration | Refusal::QueueOutOfRange)) => {
                return Err(Failure::Unavailable(refusal.to_string()));
            }
            Reply::Refused(refusal) => return Err(refusal.into()),
            reply => {
                warn!(
                    group = replica.name,
                    topic,
                    ?reply,
                    "failed to store relayed messages: unexpected reply"
                );
                return Err(Failure::Unknown("unexpected reply".to_owned()));
            }
        }
    }
    Ok(())
}

fn frames(mut body: &[u8], header: &RelayRequest<'_>, generation: u32, store_time: i64) -> Result<Vec<Bytes>, Failure> {
    let RelayRequest { uid, source, .. } = *header;
    let mut frames = Vec::new();
    for sequence in header.first.. {
        if body.is_empty() {
            break;
        }
        let view = message::view(body).map_err(Failure::malformed)?;
        if view.topic != header.topic || view.queue != header.queue || frames.len() == OUTBOX_MESSAGES_MAX {
            return Err(Failure::malformed("too many messages, or messages of another queue"));
        }
        let (message, rest) = body
            .split_at_checked(view.size)
            .ok_or_else(|| Failure::malformed("truncated message"))?;
        body = rest;
        let head = FrameHead::Relay { source, sequence, uid };
        frames.push(frame(&head, message, generation, store_time).map_err(Failure::malformed)?);
    }
    if frames.is_empty() {
        return Err(Failure::malformed("no messages"));
    }
    Ok(frames)
}

/// Builds the frame that stores a delivered message.
pub fn frame(head: &FrameHead, message: &[u8], generation: u32, store_time: i64) -> io::Result<Bytes> {
    let view = message::view(message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let append = AppendHeader {
        topic: view.topic,
        queue: view.queue,
        generation,
        tag_hash: tag::tag_hash(view.properties),
        store_time,
        keys: KeyHashes::of(
            view.topic,
            properties::get(view.properties, properties::UNIQUE_KEY),
            properties::get(view.properties, properties::KEYS),
        ),
        mark: None,
    };
    Ok(frame_with_head(head, &append, message))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use bytes::BytesMut;
    use flotilla_api::message::MessageParts;
    use flotilla_state::message_frame;
    use flotilla_state::waiting::WaitingId;

    use super::*;

    const PROPERTIES: &str = "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}";

    fn message() -> BytesMut {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911);
        let mut out = BytesMut::new();
        let parts = MessageParts {
            topic: "T",
            queue: 2,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 5,
            born_host: host,
            store_timestamp: 0,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: PROPERTIES,
            queue_offset: 0,
            position: 0,
        };
        message::encode(&parts, &mut out).unwrap();
        out
    }

    #[test]
    fn relayed_message_frame_appends_to_its_queue() {
        let head = FrameHead::Deliver { id: WaitingId(77) };
        let stored = message();
        let frame = frame(&head, &stored, 6, 99).unwrap();
        let (read, append) = message_frame::parse(&frame).unwrap();
        assert_eq!(read, Some(head));
        assert_eq!(
            (append.topic, append.queue, append.generation, append.store_time),
            ("T", 2, 6, 99)
        );
        assert_eq!((append.tag_hash, append.keys().count()), (tag::tag_hash(PROPERTIES), 1));
        assert_eq!(append.message, &stored[..]);
    }
}
