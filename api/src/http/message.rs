//! Request and response types for querying and sending messages.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Items;

/// Selects messages by `topic`, `queue` and `offset`; by `topic` and `key`; by `topic` and `since`; or by `id`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MessageQuery {
    /// Topic of the messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Queue number, starting at 0. With `key` or `since`, only this queue is searched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<u32>,
    /// Queue offset of the message, or of the first message if `max` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// One of the message's keys, or its unique key. The list is newest first, and `truncated` if there are more
    /// messages or a part of the topic was not searched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Message id. If `topic` is set, this may also be the id assigned by the producer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Return messages stored at or after this time (milliseconds since the Unix epoch), oldest first. Without `queue`,
    /// all queues are read, or only the busiest if more than 256 have messages. The list is `truncated` if any were
    /// omitted. With `key`, the list is newest first, but unless `until` is set, tiered messages are searched from this time on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// With `key`, return messages stored at or before this time (milliseconds since the Unix epoch). To continue a
    /// `truncated` list, pass the `stored_at` of its last message; the messages of that millisecond are listed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
    /// Maximum number of messages to return, up to 100. If set, the response is a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<usize>,
}

/// The query result: one message for a lookup by id or offset, or a list for a query by key, by time or with `max`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum Messages {
    /// A list of messages, possibly empty.
    List(Items<Message>),
    /// The requested message.
    One(Message),
}

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Message {
    /// Topic of the message.
    pub topic: String,
    /// Queue number, starting at 0.
    pub queue: u32,
    /// Queue offset. -1 for a delayed or half message as it was sent, which is in no queue.
    pub offset: i64,
    /// Message id, usable for lookups.
    pub message_id: String,
    /// Base64-encoded body, decompressed if the client compressed it.
    pub body_base64: String,
    /// Tag that consumers can filter by. Null if there is none.
    pub tag: Option<String>,
    /// Keys that the message can be looked up by.
    pub keys: Vec<String>,
    /// Light queue that the message belongs to. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub light_queue: Option<String>,
    /// All properties, including the clients' internal properties.
    pub properties: BTreeMap<String, String>,
    /// Creation time at the producer, in milliseconds since the Unix epoch.
    pub born_at: i64,
    /// Store time, in milliseconds since the Unix epoch.
    pub stored_at: i64,
    /// Raft group that stores the message.
    pub group: String,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A message to send, with its body as text or Base64.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SendRequest {
    /// Body as non-empty text. Set either this or `body_base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Base64-encoded body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// Tag that consumers can filter by.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Keys that the message can be looked up by. A key must not contain whitespace.
    pub keys: Vec<String>,
    /// User properties. Names that the official clients reserve are rejected, except the delay properties `DELAY`,
    /// `TIMER_DELAY_SEC`, `TIMER_DELAY_MS` and `TIMER_DELIVER_MS`.
    pub properties: BTreeMap<String, String>,
    /// Messages with the same ordering key go to the same queue, in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordering_key: Option<String>,
    /// Light queue to send to: up to 64 letters, digits, `_` and `-`. Required for a lite topic, and rejected for any
    /// other. It determines the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub light_queue: Option<String>,
    /// Queue number. If omitted, the queue is chosen by the ordering key, or else round-robin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<u32>,
    /// Idempotency key. If the topic deduplicates by unique key, a message that is resent with the same key is stored
    /// only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_key: Option<String>,
}

/// The location of a stored message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SendReceipt {
    /// Message id, usable for lookups.
    pub message_id: String,
    /// Queue number, starting at 0.
    pub queue: u32,
    /// Queue offset.
    pub offset: i64,
}
