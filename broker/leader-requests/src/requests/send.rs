//! A send on its way to the leader of its queue.

use bytes::Bytes;
use flotilla_cluster_view::addressed_message::AddressedMessage;
use flotilla_cluster_view::new_message::NewMessage;

/// One message or batch for one queue. The response is `Stored`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendRequest<'a> {
    pub message: AddressedMessage<'a>,
    /// The buffer that `message.body` borrows.
    pub body: &'a Bytes,
    pub options: SendOptions,
}

/// What the sends of a connection's bundle do not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendOptions {
    /// The body holds the records of a batch.
    pub is_batch: bool,
    /// This is a later part of a batch that the topic's limits have admitted. They admit a whole batch or none of it.
    pub is_continuation: bool,
    /// The hash of the ordering key, if the server selected the queue by it.
    pub key_hash: Option<i32>,
}

impl<'a> SendRequest<'a> {
    /// Addresses a new message to a queue of its topic.
    pub fn new(message: &NewMessage<'a>, queue: u32) -> Self {
        Self {
            message: message.to_queue(queue),
            body: message.body,
            options: SendOptions {
                is_batch: message.is_batch,
                is_continuation: message.is_continuation,
                key_hash: message.key_hash,
            },
        }
    }
}
