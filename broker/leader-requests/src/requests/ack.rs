//! The requests about popped messages. A plain acknowledgement is `flotilla_state::PopAck`.

use flotilla_api::limits::INVISIBLE_MILLIS_MAX;
use flotilla_api::remoting::bodies::BatchAckRequest;
use flotilla_api::remoting::pop_handle::PopHandle;
use flotilla_errors::Failure;
use flotilla_state::PopAck;
use flotilla_state::limits::POP_ACKS_PER_COMMAND_MAX;

/// Maximum number of messages in one acknowledgement.
pub const OFFSETS_MAX: usize = 256;
const _: () = assert!(OFFSETS_MAX <= POP_ACKS_PER_COMMAND_MAX);

/// Acknowledgements that a remoting client sent as bit sets. Their offsets are not checked against the queue's bounds.
#[derive(Clone, Debug)]
pub struct AckBatch {
    /// The batch as it was sent, which is how it is forwarded.
    pub sent: BatchAckRequest,
    /// One for each of its entries.
    pub acks: Vec<PopAck>,
}

/// Moves the redelivery time of a popped message. The response is [`ChangedHandle`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvisibleChange {
    /// The consumer group, scoped for a light queue.
    pub group: String,
    pub topic: String,
    pub queue: u32,
    pub offset: i64,
    /// The pop time in the message's handle.
    pub pop_time: i64,
    /// Whether an ordered pop delivered the message.
    pub is_ordered: bool,
    /// The new invisible time, counted from now.
    pub invisible_ms: i64,
    /// The message keeps its current handle.
    pub keeps_handle: bool,
    /// The last delivery of the message does not count as an attempt.
    pub suspends: bool,
}

/// The parts of a receipt handle that a change replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedHandle {
    pub pop_time: i64,
    pub invisible_ms: i64,
}

impl InvisibleChange {
    /// Creates the change of the first message of `ack`.
    pub fn new(ack: &PopAck, invisible_ms: i64) -> Self {
        Self {
            group: ack.group.clone(),
            topic: ack.topic.clone(),
            queue: ack.queue,
            offset: ack.offsets.first().copied().unwrap_or_default(),
            pop_time: ack.pop_time,
            is_ordered: false,
            invisible_ms,
            keeps_handle: false,
            suspends: false,
        }
    }

    pub fn check(&self) -> Result<(), Failure> {
        super::check_scoped_group(&self.group, &self.topic)?;
        match (0..=INVISIBLE_MILLIS_MAX).contains(&self.invisible_ms) {
            true => Ok(()),
            false => Err(Failure::invalid(format!(
                "invisibleTime[{}] is not within 0 to {INVISIBLE_MILLIS_MAX} ms",
                self.invisible_ms
            ))),
        }
    }
}

/// Parses a receipt handle and checks that it belongs to this queue and offset.
pub fn parse_handle(text: &str, queue: i32, offset: i64) -> Result<(PopHandle, u32), Failure> {
    let handle = PopHandle::parse(text).map_err(|error| Failure::invalid(format!("extraInfo: {error}")))?;
    let is_match = u32::try_from(queue) == Ok(handle.queue) && handle.offset.is_none_or(|named| named == offset);
    match is_match {
        true => Ok((handle, handle.queue)),
        false => Err(Failure::invalid("extraInfo: the handle belongs to another message")),
    }
}
