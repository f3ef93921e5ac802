//! Defines the input and output of `produce`, the typed entry point for sends that do not arrive as remoting requests.

use bytes::Bytes;
use flotilla_api::names;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;

use super::addressed_message::AddressedMessage;
use super::sends::Stored;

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
    pub born_timestamp: i64,
    /// Encoded properties. The leader adds a unique key if there is none.
    pub properties: &'a str,
    pub body: &'a Bytes,
    /// Whether `body` holds the records of a batch.
    pub is_batch: bool,
    /// Creates a missing topic with this many queues, if the cluster's policy allows it.
    pub auto_create_queues: Option<u32>,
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
            born_timestamp,
            properties,
            body,
            is_batch: false,
            auto_create_queues: None,
        }
    }

    /// Returns the message as a bundle carries it, or `None` if it is a batch or has no queue yet.
    pub fn addressed(&self) -> Option<AddressedMessage<'a>> {
        AddressedMessage::of(&self.header(), self.body).filter(|_| !self.is_batch)
    }

    /// Returns the code of [`Self::request`].
    pub fn request_code(&self) -> i32 {
        if self.is_batch {
            codes::SEND_BATCH_MESSAGE
        } else {
            codes::SEND_MESSAGE_V2
        }
    }

    /// Builds the request that carries the message to its leader. Nodes forward sends in this form, also to older releases.
    pub fn request(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(self.request_code()).with_body(self.body.clone());
        self.header().encode(&mut request.fields, true);
        request
    }

    fn header(&self) -> SendMessageHeader<'a> {
        let signed = |number: u32| i32::try_from(number).unwrap_or(i32::MAX);
        SendMessageHeader {
            producer_group: match self.source {
                MessageSource::Producer(producer_group) => producer_group,
                MessageSource::Copy => names::CLIENT_INNER_PRODUCER,
            },
            topic: self.topic,
            default_topic: self.auto_create_queues.map_or("", |_| names::AUTO_CREATE_TOPIC),
            default_topic_queues: self.auto_create_queues.map_or(0, signed),
            queue: self.queue.map_or(-1, signed),
            sys_flag: self.sys_flag,
            flag: self.flag,
            reconsume_times: Some(self.reconsume_times),
            born_timestamp: self.born_timestamp,
            properties: Some(self.properties),
            batch: self.is_batch.then_some(true),
            ..SendMessageHeader::default()
        }
    }
}
