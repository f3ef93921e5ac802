//! POP: who consumes which queues and how, and acknowledgements of several messages at once.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::client::MessageModel;
use super::json_body;
use super::offsets::MessageQueue;
use super::tolerant::{number, or_default};

/// How the members of a consumer group get the messages of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
pub enum RequestMode {
    /// Each pulls its own queues.
    #[default]
    #[serde(rename = "PULL")]
    Pull,
    /// All pop from all queues.
    #[serde(rename = "POP")]
    Pop,
}

impl<'de> Deserialize<'de> for RequestMode {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(match super::tolerant::one_of(from, &["PULL", "POP"])? {
            Some(1) => Self::Pop,
            _ => Self::Pull,
        })
    }
}

/// Request 400.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueryAssignment {
    #[serde(deserialize_with = "or_default")]
    pub client_id: String,
    #[serde(deserialize_with = "or_default")]
    pub consumer_group: String,
    /// Whether members share the messages.
    #[serde(deserialize_with = "or_default")]
    pub message_model: MessageModel,
    /// How queues are shared out.
    #[serde(deserialize_with = "or_default")]
    pub strategy_name: String,
    #[serde(deserialize_with = "or_default")]
    pub topic: String,
}

/// One queue in the answer to 400.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueAssignment {
    /// The queue; number -1 stands for all.
    #[serde(deserialize_with = "or_default")]
    pub message_queue: MessageQueue,
    /// How it is consumed.
    #[serde(deserialize_with = "or_default")]
    pub mode: RequestMode,
}

/// The answer to 400. No list: the client keeps what it has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Assignments {
    /// What the client consumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<QueueAssignment>>,
}

/// Request 401, and an entry of the answer to 402.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SetRequestMode {
    #[serde(deserialize_with = "or_default")]
    pub consumer_group: String,
    /// How its members get messages.
    #[serde(deserialize_with = "or_default")]
    pub mode: RequestMode,
    /// With POP, how many other members' queues each member pops from, too; 0: all.
    #[serde(deserialize_with = "number")]
    pub pop_share_queue_num: i64,
    #[serde(deserialize_with = "or_default")]
    pub topic: String,
}

/// The answer to 402: by topic, then by consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RequestModes {
    /// By topic, then by consumer group.
    #[serde(deserialize_with = "or_default")]
    pub message_request_mode_map: BTreeMap<String, BTreeMap<String, SetRequestMode>>,
}

/// Request 200151.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BatchAckRequest {
    /// What is acknowledged.
    #[serde(deserialize_with = "or_default")]
    pub acks: Vec<BatchAck>,
    #[serde(deserialize_with = "or_default")]
    pub broker_name: String,
}

/// Messages of one queue that were handed out together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchAck {
    /// Base64 of a little-endian bit set: which offsets from `start_offset` on.
    #[serde(rename = "b", alias = "bitSet", deserialize_with = "or_default")]
    pub bit_set: String,
    #[serde(rename = "c", alias = "consumerGroup", deserialize_with = "or_default")]
    pub consumer_group: String,
    /// For how long they were handed out.
    #[serde(rename = "it", alias = "invisibleTime", deserialize_with = "number")]
    pub invisible_time: i64,
    /// When they were handed out.
    #[serde(rename = "pt", alias = "popTime", deserialize_with = "number")]
    pub pop_time: i64,
    #[serde(rename = "q", alias = "queueId", deserialize_with = "number")]
    pub queue: i64,
    /// Mark of a copy in a retry topic; `0` for none.
    #[serde(rename = "r", alias = "retry", deserialize_with = "or_default")]
    pub retry: String,
    /// As told with the messages.
    #[serde(rename = "rq", alias = "reviveQueueId", deserialize_with = "number")]
    pub revive_queue: i64,
    /// The first queue offset of the bit set.
    #[serde(rename = "so", alias = "startOffset", deserialize_with = "number")]
    pub start_offset: i64,
    #[serde(rename = "t", alias = "topic", deserialize_with = "or_default")]
    pub topic: String,
}

json_body!(
    QueryAssignment,
    Assignments,
    SetRequestMode,
    RequestModes,
    BatchAckRequest
);
