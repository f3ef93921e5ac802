//! Stores sends at the leader. A send that arrives alone is a bundle of one.
//!
//! Each message becomes one frame ([`super::send_frames`]), which also records whether it waits before entering its
//! queue. The frames of a batch go into one log entry, so their queue offsets are consecutive. Nothing is awaited
//! before the proposal, so the messages of a connection reach the log in arrival order.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::positions::Position;
use flotilla_api::remoting::codes::request as codes;
use flotilla_cluster_view::addressed_message::AddressedMessage;
use flotilla_cluster_view::sends::{PackedBundle, SendOutcome, Stored};
use flotilla_cluster_view::{Broker, Hosts, Origin, addressed_message};
use flotilla_controller::features::Feature;
use flotilla_errors::{Failure, catch_panic, catch_panic_sync};
use flotilla_replica::Replica;
use flotilla_state::{ForwardMark, Refusal, Reply};

use super::cutover::sends;
use super::recall::RecallHandle;
use super::send_frames::{FrameEncoder, FramedSend};
use crate::requests::send::SendRequest;

/// The decoded messages of several bundles, in order.
pub struct DecodedBundles<'a> {
    pub messages: Vec<AddressedMessage<'a>>,
    /// The hosts and the message count of each bundle.
    hosts: Vec<(Hosts, usize)>,
    /// The send, if it has arrived alone. Only such a send has options.
    alone: Option<&'a SendRequest<'a>>,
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
        (!hosts.is_empty()).then_some(Self {
            messages,
            hosts,
            alone: None,
        })
    }
}

/// Stores one message or a batch, and responds once it is durable on a quorum.
pub async fn send(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    send: &SendRequest<'_>,
    origin: &Origin,
) -> SendOutcome {
    let bundle = DecodedBundles {
        messages: vec![send.message],
        hosts: vec![(origin.hosts, 1)],
        alone: Some(send),
    };
    send_bundles(broker, replica, &bundle, origin.mark).await.swap_remove(0)
}

/// Stores the messages of bundles in order, with one proposal, and returns an outcome for each. `first` is the sequence
/// number of the first message if another node forwarded them.
pub async fn send_bundles(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    bundles: &DecodedBundles<'_>,
    first: Option<ForwardMark>,
) -> Vec<SendOutcome> {
    let stored = catch_panic(codes::SEND_MESSAGE_V2, store(broker, replica, bundles, first)).await;
    let outcomes = stored.unwrap_or_else(|failure| vec![Err(failure); bundles.messages.len()]);
    let (mut count, mut bytes) = (0, 0);
    for (message, outcome) in bundles.messages.iter().zip(&outcomes) {
        if let Ok(stored) = outcome {
            count += 1 + stored.later_positions.len() as u64;
            bytes += message.body.len() as u64;
        }
    }
    broker.metrics.messages_in.inc_by(count);
    broker.metrics.message_bytes_in.inc_by(bytes);
    outcomes
}

async fn store(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    bundles: &DecodedBundles<'_>,
    first: Option<ForwardMark>,
) -> Result<Vec<SendOutcome>, Failure> {
    let (framed, is_linked, frames) = encode(broker, replica, bundles, first);
    // A link's source does not know the sequence number, so it would store a repeated send again.
    let is_repeated = first.is_some_and(|mark| mark.repeated);
    let unknown = || Failure::final_unknown("an earlier attempt may have reached the link's source");
    let mut may_be_at_source = false;
    // Apply rejects the bundled messages of a mirrored queue, and they are retried alone, in order. Even a bundle of one message
    // must not go to the source, because it would overtake those.
    if let (Some(SendRequest { message, .. }), [Ok(framed)]) = (bundles.alone, &framed[..]) {
        may_be_at_source = is_repeated && sends::may_go_to_source(broker, message.topic, &frames);
        if is_linked && sends::goes_to_source(broker, replica, message.topic, message.queue, &frames)? {
            if is_repeated {
                return Err(unknown());
            }
            let stored = Box::pin(sends::forward(broker, replica, message.topic, message.queue, &frames)).await?;
            let generated_key = framed.generated_key.clone();
            return Ok(vec![Ok(Stored {
                generated_key,
                ..stored
            })]);
        }
    }
    let proposed = match frames.is_empty() {
        true => Err(Failure::Unavailable("all messages were rejected".to_owned())),
        false => (replica.group.propose_sends(frames).await).map_err(Failure::from),
    };
    let mut proposed = proposed.map(|proposed| (proposed.log_id.index, (proposed.first_slot..).zip(proposed.replies)));
    let mut next_location = || {
        let (log_index, slots) = proposed.as_mut().map_err(|failure| failure.clone())?;
        let no_reply = || Failure::Unknown("the proposal returned no reply for a message".to_owned());
        let (slot, reply) = slots.next().ok_or_else(no_reply)?;
        match stored_location(broker, replica, *log_index, slot, reply) {
            // The client's node takes `Moved` as proof that nothing was stored, and would retry at the next Raft group.
            Err(Failure::Moved(_)) if may_be_at_source => Err(unknown()),
            location => location,
        }
    };
    let outcomes = framed.into_iter().zip(&bundles.messages).map(|(framed, message)| {
        let framed = framed?;
        let MessageLocation { position, queue_offset } = next_location()?;
        // A batch goes to one queue, so it is rejected entirely or not at all.
        let later = (1..framed.frames).map(|_| next_location().map(|location| location.position.as_i64()));
        Ok(Stored {
            position: position.as_i64(),
            later_positions: later.collect::<Result<_, _>>()?,
            queue_offset,
            recall_handle: recall_handle(broker, message, &framed, position),
            generated_key: framed.generated_key,
        })
    });
    Ok(outcomes.collect())
}

/// Validates each send. Also returns whether a link copies the topic of the last one, and the frames of those that are valid.
fn encode(
    broker: &Broker,
    replica: &Replica,
    DecodedBundles { messages, hosts, alone }: &DecodedBundles<'_>,
    first: Option<ForwardMark>,
) -> (Vec<Result<FramedSend, Failure>>, bool, Vec<Bytes>) {
    let options = alone.map(|send| send.options).unwrap_or_default();
    let batch = alone.filter(|_| options.is_batch).map(|send| send.body);
    let mut encoder = FrameEncoder::new(broker, replica, hosts[0].0, messages);
    encoder.key_hash = options
        .key_hash
        .filter(|_| broker.directory.allows(Feature::OrderedGrowth));
    let (mut framed, mut numbered) = (Vec::with_capacity(messages.len()), messages.iter().zip(0..));
    for &(hosts, count) in hosts {
        encoder.hosts = hosts;
        framed.extend(numbered.by_ref().take(count).map(|(message, index)| {
            let mark = first.map(|first| first.after(index));
            catch_panic_sync(codes::SEND_MESSAGE_V2, || match batch {
                Some(body) => encoder.add_batch(message, body, mark, options.is_continuation),
                None => encoder.add_single(message, mark, options.is_continuation),
            })
        }));
    }
    (framed, encoder.is_linked(), encoder.finish())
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
        Reply::Refused(refusal @ Refusal::Forgotten) => return Err(Failure::final_unknown(refusal.to_string())),
        // The segment was not open yet. Nothing was stored, and the ingress retries.
        Reply::Refused(refusal @ (Refusal::StaleGeneration | Refusal::QueueOutOfRange)) => {
            return Err(Failure::Unavailable(refusal.to_string()));
        }
        // Only a send that arrives alone is forwarded to a link's source, and the ingress retries it that way.
        Reply::Refused(refusal @ Refusal::Mirrored) => return Err(Failure::Unavailable(refusal.to_string())),
        Reply::Refused(refusal) => return Err(refusal.into()),
        reply => return Err(Failure::Unknown(format!("unexpected reply {reply:?}"))),
    };
    let position = Position::new(group, log_index, slot);
    let position =
        position.ok_or_else(|| Failure::Unknown("the log index exceeds the range of message positions".to_owned()))?;
    Ok(MessageLocation { position, queue_offset })
}

fn recall_handle(
    broker: &Broker,
    message: &AddressedMessage<'_>,
    framed: &FramedSend,
    position: Position,
) -> Option<String> {
    let handle = RecallHandle {
        until_ms: framed.until_ms?,
        topic: message.topic.to_owned(),
        key: (message.unique_key(framed.generated_key.as_deref()).unwrap_or_default()).to_owned(),
        position: Some(position),
    };
    Some(handle.encode(&broker.queue_name()))
}
