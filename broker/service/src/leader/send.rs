//! Stores sends (SEND_MESSAGE, SEND_MESSAGE_V2, SEND_BATCH_MESSAGE) and bundles at the leader.
//!
//! Each message becomes one frame ([`super::send_frames`]), which also records whether it waits before entering its
//! queue. The frames of a batch go into one log entry, so their queue offsets are consecutive. Nothing is awaited
//! before the proposal, so the messages of a connection reach the log in arrival order.

use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::positions::Position;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{SendMessageHeader, SendMessageResponse};
use flotilla_api::{message_id, properties};
use flotilla_base::error::{Failure, catch_panic, catch_panic_sync};
use flotilla_cluster::context::addressed_message::{self, AddressedMessage};
use flotilla_cluster::context::sends::{PackedBundle, SendOutcome, Stored};
use flotilla_cluster::context::{Broker, Hosts, Origin};
use flotilla_controller::features::Feature;
use flotilla_replica::Replica;
use flotilla_state::{ForwardMark, Refusal, Reply};
use futures_util::FutureExt;

use super::cutover::sends;
use super::recall::RecallHandle;
use super::send_frames::{FrameEncoder, ResponseExtras};
use super::send_properties::REGION;
use crate::failures::final_unknown;

/// A Flotilla extension that marks the later parts of a split batch. A topic's limits admit a whole batch or none of
/// it.
pub const BATCH_CONTINUATION: &str = "batchGoesOn";
/// A Flotilla extension: the hash of the ordering key, if the server selected the queue by it.
pub const KEY_HASH: &str = "keyHash";

/// Returns whether a send continues a batch that the topic's limits have already admitted.
pub fn is_continuation(request: &RemotingCommand) -> bool {
    request.fields.contains(BATCH_CONTINUATION)
}

/// Stores one message or a batch, and responds once it is durable on a quorum.
pub async fn send(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let (message, extras, is_linked, frames) = {
        let header = SendMessageHeader::decode(&request.fields, request.code != codes::SEND_MESSAGE)?;
        let message = AddressedMessage::of(&header, &request.body);
        let message = message.ok_or_else(|| Failure::invalid("a forwarded send must name its queue"))?;
        let mut encoder = FrameEncoder::new(broker, replica, origin.hosts, &[]);
        let key_hash = request.fields.i64(KEY_HASH).and_then(|hash| i32::try_from(hash).ok());
        encoder.key_hash = key_hash.filter(|_| broker.directory.allows(Feature::OrderedGrowth));
        let extras = match header.is_batch() {
            true => {
                encoder.add_batch(&message, &request.body, origin.mark, is_continuation(request))?;
                ResponseExtras::default()
            }
            false => encoder.add_single(&message, origin.mark, is_continuation(request))?,
        };
        (message, extras, encoder.is_linked(), encoder.finish())
    };
    // A link's source does not know the sequence number, so it would store a repeated send again.
    let is_repeated = origin.mark.is_some_and(|mark| mark.repeated);
    let may_be_at_source = is_repeated && sends::may_go_to_source(broker, message.topic, &frames);
    let unknown = || final_unknown("an earlier attempt may have reached the link's source");
    if is_linked && sends::goes_to_source(broker, replica, message.topic, message.queue, &frames)? {
        if is_repeated {
            return Err(unknown());
        }
        return Box::pin(send_to_source(
            broker, replica, request, origin, &message, extras, frames,
        ))
        .await;
    }
    let proposed = replica.group.propose(frames).await?;
    let count = proposed.replies.len();
    let mut ids = String::with_capacity(count * (message_id::V4_BYTES + 1));
    let mut first = None;
    // A batch goes to one queue, so it is rejected entirely or not at all.
    for (slot, reply) in (proposed.first_slot..).zip(proposed.replies) {
        let location = match stored_location(broker, replica, proposed.log_id.index, slot, reply) {
            // The ingress takes `Moved` as proof that nothing was stored, and would retry at the next Raft group.
            Err(Failure::Moved(_)) if may_be_at_source => return Err(unknown()),
            location => location?,
        };
        if first.is_some() {
            ids.push(',');
        }
        first.get_or_insert(location);
        message_id::append(&mut ids, origin.hosts.store_host.into(), location.position.as_i64());
    }
    broker.metrics.messages_in.inc_by(count as u64);
    broker.metrics.message_bytes_in.inc_by(request.body.len() as u64);
    let stored = first.map(|location| stored(broker, &message, extras, location));
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    response_with(&ids, &message, &stored.unwrap_or_default()).encode(&mut response.fields);
    Ok(response)
}

/// Forwards a send to the source of its topic's link.
async fn send_to_source(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
    origin: &Origin,
    message: &AddressedMessage<'_>,
    extras: ResponseExtras,
    frames: Vec<Bytes>,
) -> Result<RemotingCommand, Failure> {
    let (queue_offset, positions) = sends::forward(broker, replica, message.topic, message.queue, &frames).await?;
    broker.metrics.messages_in.inc_by(positions.len() as u64);
    broker.metrics.message_bytes_in.inc_by(request.body.len() as u64);
    let id = |position: &i64| message_id::encode(origin.hosts.store_host.into(), *position);
    let ids = positions.iter().map(id).collect::<Vec<_>>().join(",");
    let stored = Stored {
        queue_offset,
        generated_key: extras.generated_key,
        ..Stored::default()
    };
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    response_with(&ids, message, &stored).encode(&mut response.fields);
    Ok(response)
}

/// The decoded messages of several bundles, in order.
pub struct DecodedBundles<'a> {
    pub messages: Vec<AddressedMessage<'a>>,
    /// The hosts and the message count of each bundle.
    hosts: Vec<(Hosts, usize)>,
}

impl<'a> DecodedBundles<'a> {
    /// Decodes bundles. Returns `None` if there are none or one is malformed.
    pub fn decode(bundles: impl ExactSizeIterator<Item = PackedBundle<'a>>) -> Option<Self> {
        let (mut messages, mut hosts) = (Vec::with_capacity(bundles.len()), Vec::with_capacity(bundles.len()));
        for bundle in bundles {
            hosts.push((
                bundle.hosts,
                addressed_message::read_all(bundle.messages, &mut messages)?,
            ));
        }
        (!hosts.is_empty()).then_some(Self { messages, hosts })
    }
}

/// Stores the messages of bundles in order, with one proposal, and returns an outcome for each. `first` is the sequence
/// number of the first message if another node forwarded them.
pub async fn send_bundles(
    broker: &Broker,
    replica: &Replica,
    bundles: &DecodedBundles<'_>,
    first: Option<ForwardMark>,
) -> Vec<SendOutcome> {
    let stored = store_bundles(broker, replica, bundles, first).map(Ok);
    let outcomes = catch_panic(codes::SEND_MESSAGE_V2, stored).await;
    outcomes.unwrap_or_else(|failure| vec![Err(failure); bundles.messages.len()])
}

async fn store_bundles(
    broker: &Broker,
    replica: &Replica,
    DecodedBundles { messages, hosts }: &DecodedBundles<'_>,
    first: Option<ForwardMark>,
) -> Vec<SendOutcome> {
    let (framed, frames) = {
        let mut encoder = FrameEncoder::new(broker, replica, hosts[0].0, messages);
        let (mut framed, mut numbered) = (Vec::with_capacity(messages.len()), messages.iter().zip(0..));
        for &(hosts, count) in hosts {
            encoder.hosts = hosts;
            framed.extend(numbered.by_ref().take(count).map(|(message, index)| {
                let mark = first.map(|first| first.after(index));
                catch_panic_sync(codes::SEND_MESSAGE_V2, || encoder.add_single(message, mark, false))
            }));
        }
        (framed, encoder.finish())
    };
    let proposed = match frames.is_empty() {
        true => Err(Failure::Unavailable("all messages were rejected".to_owned())),
        false => (replica.group.propose_for(hosts.len(), frames).await).map_err(Failure::from),
    };
    let mut proposed = proposed.map(|proposed| (proposed.log_id.index, (proposed.first_slot..).zip(proposed.replies)));
    let (mut count, mut bytes) = (0, 0);
    let outcomes = framed.into_iter().zip(messages).map(|(extras, message)| {
        let extras = extras?;
        let (log_index, slots) = proposed.as_mut().map_err(|failure| failure.clone())?;
        let slot = slots.next();
        let (slot, reply) =
            slot.ok_or_else(|| Failure::Unknown("the proposal returned no reply for a message".to_owned()))?;
        let location = stored_location(broker, replica, *log_index, slot, reply)?;
        count += 1;
        bytes += message.body.len() as u64;
        Ok(stored(broker, message, extras, location))
    });
    let outcomes = outcomes.collect();
    broker.metrics.messages_in.inc_by(count);
    broker.metrics.message_bytes_in.inc_by(bytes);
    outcomes
}

/// Where a message was stored, in the log and in its queue.
#[derive(Clone, Copy)]
struct MessageLocation {
    position: Position,
    queue_offset: i64,
}

/// Returns the position and queue offset of the message that was proposed at this entry and slot.
fn stored_location(
    broker: &Broker,
    replica: &Replica,
    log_index: u64,
    slot: u16,
    reply: Reply,
) -> Result<MessageLocation, Failure> {
    let (group, log_index, slot, queue_offset) = match reply {
        Reply::Appended { queue_offset, .. } => (replica.number, log_index, slot, queue_offset),
        Reply::Repeated(at) => (replica.number, at.log_index, at.slot, at.queue_offset),
        Reply::SameKey(known) => {
            broker.metrics.repeated_keys.inc();
            let group = if known.group == 0 { replica.number } else { known.group };
            (
                group,
                known.stored.log_index,
                known.stored.slot,
                known.stored.queue_offset,
            )
        }
        // Final, because a retry could not determine the outcome either.
        Reply::Refused(refusal @ Refusal::Forgotten) => return Err(final_unknown(refusal.to_string())),
        // The segment was not open yet. Nothing was stored, and the ingress retries.
        Reply::Refused(refusal @ (Refusal::StaleGeneration | Refusal::QueueOutOfRange)) => {
            return Err(Failure::Unavailable(refusal.to_string()));
        }
        // Only a send outside a bundle is forwarded to a link's source, and the ingress retries it that way.
        Reply::Refused(refusal @ Refusal::Mirrored) => return Err(Failure::Unavailable(refusal.to_string())),
        Reply::Refused(refusal) => return Err(refusal.into()),
        reply => return Err(Failure::Unknown(format!("unexpected reply {reply:?}"))),
    };
    let position = Position::new(group, log_index, slot);
    let position =
        position.ok_or_else(|| Failure::Unknown("the log index exceeds the range of message positions".to_owned()))?;
    Ok(MessageLocation { position, queue_offset })
}

fn stored(
    broker: &Broker,
    message: &AddressedMessage<'_>,
    extras: ResponseExtras,
    MessageLocation { position, queue_offset }: MessageLocation,
) -> Stored {
    let recall_handle = extras.until_ms.map(|until_ms| {
        let key = unique_key(message, extras.generated_key.as_deref());
        let handle = RecallHandle {
            topic: message.topic.to_owned(),
            until_ms,
            key: key.unwrap_or_default().to_owned(),
            position: Some(position),
        };
        handle.encode(&broker.queue_name())
    });
    Stored {
        position: position.as_i64(),
        queue_offset,
        generated_key: extras.generated_key,
        recall_handle,
    }
}

fn unique_key<'a>(message: &AddressedMessage<'a>, made_key: Option<&'a str>) -> Option<&'a str> {
    made_key.or_else(|| properties::get(message.properties, properties::UNIQUE_KEY))
}

/// Builds the response header for a single message, using `id` as the buffer for its message id.
pub fn response<'a>(
    id: &'a mut String,
    store_host: SocketAddrV4,
    message: &AddressedMessage<'a>,
    stored: &'a Stored,
) -> SendMessageResponse<'a> {
    id.clear();
    message_id::append(id, store_host.into(), stored.position);
    response_with(id, message, stored)
}

fn response_with<'a>(ids: &'a str, message: &AddressedMessage<'a>, stored: &'a Stored) -> SendMessageResponse<'a> {
    SendMessageResponse {
        message_id: ids,
        queue: i32::try_from(message.queue).unwrap_or(i32::MAX),
        queue_offset: stored.queue_offset,
        transaction_id: unique_key(message, stored.generated_key.as_deref()),
        batch_unique_id: None,
        recall_handle: stored.recall_handle.as_deref(),
        region: Some(REGION),
        trace_on: Some(true),
    }
}
