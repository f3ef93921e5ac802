//! Headers for sending messages: requests 10, 310, 320, 324, 325 and their response.
//!
//! The V2 form (310, 320, 325) is the V1 form with one-letter field names. The batch field, not the request code,
//! determines whether a command is a batch. As in the official server, a number that fails to parse fails these
//! requests.

use super::{ExtFields, HeaderError, header};
use crate::remoting::codes::request as codes;
use crate::remoting::command::RemotingCommand;
use crate::remoting::ext_fields::parse_bool;

/// The wire names of selected fields of a send request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendFields {
    pub producer_group: &'static str,
    pub topic: &'static str,
    pub queue: &'static str,
    pub properties: &'static str,
    pub batch: &'static str,
}

impl SendFields {
    /// Returns the long V1 names or the one-letter V2 names, depending on the request code.
    pub fn of(code: i32) -> Self {
        match code {
            codes::SEND_MESSAGE => Self {
                producer_group: "producerGroup",
                topic: "topic",
                queue: "queueId",
                properties: "properties",
                batch: "batch",
            },
            _ => Self {
                producer_group: "a",
                topic: "b",
                queue: "e",
                properties: "i",
                batch: "m",
            },
        }
    }

    /// Returns whether a send request is a batch, like [`SendMessageHeader::is_batch`].
    pub fn is_batch(request: &RemotingCommand) -> bool {
        let value = request.fields.get(Self::of(request.code).batch);
        value.is_some_and(parse_bool)
    }
}

/// The header of a send request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SendMessageHeader<'a> {
    pub producer_group: &'a str,
    pub topic: &'a str,
    /// Template for auto-creation.
    pub default_topic: &'a str,
    /// Number of queues if the topic is auto-created.
    pub default_topic_queues: i32,
    /// Queue number; if negative, the broker picks one.
    pub queue: i32,
    /// Compression and transaction bits.
    pub sys_flag: i32,
    /// Creation time at the producer.
    pub born_timestamp: i64,
    /// Application-defined flag.
    pub flag: i32,
    /// Encoded properties.
    pub properties: Option<&'a str>,
    /// Number of previous delivery attempts; retry topics only.
    pub reconsume_times: Option<i32>,
    pub unit_mode: Option<bool>,
    /// Retry limit before the message is dead-lettered; retry topics only.
    pub max_reconsume_times: Option<i32>,
    /// Whether the body is a batch.
    pub batch: Option<bool>,
    /// The broker name that the client addressed.
    pub broker_name: Option<&'a str>,
}

/// Number of fields in a send header.
pub(crate) const SEND_FIELDS: usize = 14;
/// Index of the properties field.
pub(crate) const PROPERTIES_INDEX: usize = 8;

const V1_NAMES: [&str; SEND_FIELDS] = [
    "producerGroup",
    "topic",
    "defaultTopic",
    "defaultTopicQueueNums",
    "queueId",
    "sysFlag",
    "bornTimestamp",
    "flag",
    "properties",
    "reconsumeTimes",
    "unitMode",
    "maxReconsumeTimes",
    "batch",
    "bname",
];
const V2_NAMES: [&str; SEND_FIELDS] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n"];

impl<'a> SendMessageHeader<'a> {
    /// Decodes a header with V2 names (310, 320, 325) or V1 names (10, 324).
    pub fn decode(fields: &'a ExtFields, v2: bool) -> Result<SendMessageHeader<'a>, HeaderError> {
        let mut values = [None; SEND_FIELDS];
        for (key, value) in fields.iter() {
            let index = match (v2, key.as_bytes()) {
                (true, [letter]) => v2_field_index(*letter),
                (true, _) => None,
                (false, _) => V1_NAMES.iter().position(|name| *name == key),
            };
            if let Some(at) = index {
                values[at] = Some(value);
            }
        }
        Self::from_values(values, v2)
    }

    /// Builds a header from field values in the order of their V2 letters.
    pub(crate) fn from_values(values: [Option<&'a str>; SEND_FIELDS], v2: bool) -> Result<Self, HeaderError> {
        let names = if v2 { &V2_NAMES } else { &V1_NAMES };
        let reader = FieldReader { names, values };
        Ok(SendMessageHeader {
            producer_group: reader.text(0)?,
            topic: reader.text(1)?,
            default_topic: reader.text(2)?,
            default_topic_queues: reader.required(3)?,
            queue: reader.required(4)?,
            sys_flag: reader.required(5)?,
            born_timestamp: reader.required(6)?,
            flag: reader.required(7)?,
            properties: reader.values[PROPERTIES_INDEX],
            reconsume_times: reader.optional(9)?,
            unit_mode: reader.values[10].map(parse_bool),
            max_reconsume_times: reader.optional(11)?,
            batch: reader.values[12].map(parse_bool),
            broker_name: reader.values[13],
        })
    }

    /// Encodes the header with V2 or V1 names.
    pub fn encode(&self, fields: &mut ExtFields, v2: bool) {
        let names = if v2 { &V2_NAMES } else { &V1_NAMES };
        let texts = self.producer_group.len() + self.topic.len() + self.properties.map_or(0, str::len);
        // Allow about 64 bytes for the short names and the numbers.
        fields.reserve(names.len(), texts + 64);
        fields.push(names[0], self.producer_group);
        fields.push(names[1], self.topic);
        fields.push(names[2], self.default_topic);
        fields.push(names[3], self.default_topic_queues);
        fields.push(names[4], self.queue);
        fields.push(names[5], self.sys_flag);
        fields.push(names[6], self.born_timestamp);
        fields.push(names[7], self.flag);
        fields.push_some(names[8], self.properties);
        fields.push_some(names[9], self.reconsume_times);
        fields.push_some(names[10], self.unit_mode);
        fields.push_some(names[11], self.max_reconsume_times);
        fields.push_some(names[12], self.batch);
        fields.push_some(names[13], self.broker_name);
    }

    /// Returns whether the body is a batch.
    pub fn is_batch(&self) -> bool {
        self.batch == Some(true)
    }
}

/// Returns the field index of a V2 name.
#[inline]
pub(crate) fn v2_field_index(letter: u8) -> Option<usize> {
    matches!(letter, b'a'..=b'n').then(|| usize::from(letter - b'a'))
}

struct FieldReader<'a> {
    names: &'static [&'static str; SEND_FIELDS],
    values: [Option<&'a str>; SEND_FIELDS],
}

impl<'a> FieldReader<'a> {
    fn text(&self, at: usize) -> Result<&'a str, HeaderError> {
        self.values[at].ok_or(HeaderError::Missing(V1_NAMES[at]))
    }

    fn required<T: std::str::FromStr>(&self, at: usize) -> Result<T, HeaderError> {
        self.optional(at)?.ok_or(HeaderError::Missing(V1_NAMES[at]))
    }

    fn optional<T: std::str::FromStr>(&self, at: usize) -> Result<Option<T>, HeaderError> {
        match self.values[at] {
            None => Ok(None),
            Some(text) => text
                .parse()
                .map(Some)
                .map_err(|_| HeaderError::Malformed(self.names[at])),
        }
    }
}

header! {
    /// The response to a send. Java clients require the first three fields, also with codes 10, 11 and 12.
    SendMessageResponse<'a> {
        /// Offset message id; several, joined with commas, for a batch.
        message_id: &'a str = "msgId",
        queue: i32 = "queueId",
        /// Queue offset; for a batch, that of its first message.
        queue_offset: i64 = "queueOffset",
        /// The client's unique key.
        transaction_id: Option<&'a str> = "transactionId",
        /// Unique key of an inner batch.
        batch_unique_id: Option<&'a str> = "batchUniqId",
        /// Handle for recalling a delayed message.
        recall_handle: Option<&'a str> = "recallHandle",
        /// Region of the broker.
        region: Option<&'a str> = "MSG_REGION",
        /// Whether the client should trace the message.
        trace_on: Option<bool> = "TRACE_ON",
    }
}

header! {
    /// Request 326: pushes a reply to the client that sent the request message.
    PushReplyHeader<'a> {
        /// Producer group of the replier.
        producer_group: &'a str = "producerGroup",
        /// Reply topic.
        topic: &'a str = "topic",
        /// Template for auto-creation.
        default_topic: &'a str = "defaultTopic",
        /// Number of queues if the topic is auto-created.
        default_topic_queues: i32 = "defaultTopicQueueNums",
        queue: i32 = "queueId",
        /// Compression bits.
        sys_flag: i32 = "sysFlag",
        /// Creation time at the replier.
        born_timestamp: i64 = "bornTimestamp",
        /// Application-defined flag.
        flag: i32 = "flag",
        /// Encoded properties.
        properties: Option<&'a str> = "properties",
        /// Not used.
        reconsume_times: Option<i32> = "reconsumeTimes",
        unit_mode: Option<bool> = "unitMode",
        /// Address of the replier.
        born_host: &'a str = "bornHost",
        /// Address of the node that received the reply.
        store_host: &'a str = "storeHost",
        /// Time at which that node received the reply.
        store_timestamp: i64 = "storeTimestamp",
    }
}

header! {
    /// Request 36: sends a message back for a later retry.
    SendBackHeader<'a> {
        /// Position of the message.
        position: i64 = "offset",
        consumer_group: &'a str = "group",
        /// Delay level. 0 derives it from the retry count; a negative level dead-letters the message.
        delay_level: i32 = "delayLevel",
        /// Id of the message.
        origin_message_id: Option<&'a str> = "originMsgId",
        /// Topic of the message.
        origin_topic: Option<&'a str> = "originTopic",
        unit_mode: Option<bool> = "unitMode",
        /// Retry limit before the message is dead-lettered.
        max_reconsume_times: Option<i32> = "maxReconsumeTimes",
    }
}

header! {
    /// Request 370: cancels the delivery of a delayed message.
    RecallMessageHeader<'a> {
        producer_group: Option<&'a str> = "producerGroup",
        topic: &'a str = "topic",
        /// Handle from the send response.
        recall_handle: &'a str = "recallHandle",
    }
}
