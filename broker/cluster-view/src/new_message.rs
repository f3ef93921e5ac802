//! Defines the input and output of `produce`, which stores the sends of all protocols.

use bytes::Bytes;
use flotilla_api::names;

use super::addressed_message::AddressedMessage;
use super::sends::Stored;

/// Replaces the producer group of a client that uses the name reserved for copies.
const SUBSTITUTE_PRODUCER_GROUP: &str = "CLIENT_PRODUCER";

/// A message to store, or a batch of them.
#[derive(Clone, Copy, Debug)]
pub struct NewMessage<'a> {
    pub source: MessageSource<'a>,
    pub topic: &'a str,
    /// `None` lets the server select the queue. At most `i32::MAX`.
    pub queue: Option<u32>,
    pub sys_flag: i32,
    /// The user's flag.
    pub flag: i32,
    pub reconsume_times: i32,
    /// In a send to a retry topic: the consumer's own retry limit.
    pub retry_limit: Option<i32>,
    pub born_timestamp: i64,
    /// Encoded properties. The leader adds a unique key if there is none.
    pub properties: &'a str,
    pub body: &'a Bytes,
    /// Whether `body` holds the records of a batch.
    pub is_batch: bool,
    /// Whether this is a later part of a batch that the topic's limits have admitted.
    pub is_continuation: bool,
    /// The hash of the ordering key by which the queue was selected. The queue's Raft group then verifies the choice.
    pub key_hash: Option<i32>,
    /// Creates a missing topic with this many queues, if the cluster's policy allows it.
    pub auto_create_queues: Option<u32>,
    /// Unless this node knows its queue, rejects the send if its topic is missing or not a lite topic.
    pub needs_lite_topic: bool,
}

/// Where a message comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageSource<'a> {
    /// A producer of this producer group.
    Producer(&'a str),
    /// The server copies a stored message, for a retry or a dead letter. A copy may exceed the size limits of new messages.
    Copy,
}

/// Where a message, or the first message of a batch, was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produced {
    pub queue: u32,
    pub stored: Stored,
}

impl<'a> NewMessage<'a> {
    /// Creates a plain message for any queue of an existing topic.
    pub fn new(
        source: MessageSource<'a>,
        topic: &'a str,
        properties: &'a str,
        body: &'a Bytes,
        born_timestamp: i64,
    ) -> Self {
        Self {
            source,
            topic,
            queue: None,
            sys_flag: 0,
            flag: 0,
            reconsume_times: 0,
            retry_limit: None,
            born_timestamp,
            properties,
            body,
            is_batch: false,
            is_continuation: false,
            key_hash: None,
            auto_create_queues: None,
            needs_lite_topic: false,
        }
    }

    /// Returns the message as a bundle carries it, or `None` if it is a batch or has no queue yet.
    pub fn addressed(&self) -> Option<AddressedMessage<'a>> {
        self.queue.filter(|_| !self.is_batch).map(|queue| self.to_queue(queue))
    }

    /// Returns the message as the leader of this queue gets it.
    pub fn to_queue(&self, queue: u32) -> AddressedMessage<'a> {
        AddressedMessage {
            producer_group: self.producer_group(),
            topic: self.topic,
            queue,
            sys_flag: self.sys_flag,
            flag: self.flag,
            reconsume_times: self.reconsume_times,
            born_timestamp: self.born_timestamp,
            properties: self.properties,
            body: self.body,
        }
    }

    /// Leaders recognize a copy by its producer group, as they did in release 0.1.0. So a client cannot use that name.
    pub fn producer_group(&self) -> &'a str {
        match self.source {
            MessageSource::Copy => names::CLIENT_INNER_PRODUCER,
            MessageSource::Producer(names::CLIENT_INNER_PRODUCER) => SUBSTITUTE_PRODUCER_GROUP,
            MessageSource::Producer(producer_group) => producer_group,
        }
    }
}
