//! JSON bodies for queue locks, offsets and statistics.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fastjson::push_json;
use super::json_body;
use super::tolerant::{number, or_default, truth};

/// A queue as clients identify it. A response must echo the requested value exactly, because clients compare all three
/// fields.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MessageQueue {
    #[serde(deserialize_with = "or_default")]
    pub broker_name: String,
    #[serde(rename = "queueId", deserialize_with = "queue_number")]
    pub queue: i32,
    #[serde(deserialize_with = "or_default")]
    pub topic: String,
}

fn queue_number<'de, D: serde::Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
    Ok(i32::try_from(number(from)?).unwrap_or(-1))
}

/// Requests 41 and 42.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LockBatchRequest {
    #[serde(deserialize_with = "or_default")]
    pub client_id: String,
    #[serde(deserialize_with = "or_default")]
    pub consumer_group: String,
    /// Queues to lock or unlock.
    #[serde(rename = "mqSet", deserialize_with = "or_default")]
    pub queues: Vec<MessageQueue>,
    /// Set between brokers only.
    #[serde(deserialize_with = "truth")]
    pub only_this_broker: bool,
}

/// The response to request 41.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LockBatchResponse {
    /// Queues whose locks the client now holds.
    #[serde(rename = "lockOKMQSet", default, deserialize_with = "or_default")]
    pub queues: Vec<MessageQueue>,
}

/// One queue in the response to request 202.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicOffset {
    /// Store time of the last message.
    pub last_update_timestamp: i64,
    /// Queue offset after the last message.
    pub max_offset: i64,
    /// First queue offset.
    pub min_offset: i64,
}

/// The response to request 202.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TopicStatsTable {
    /// Offsets by queue.
    pub offsets: Vec<(MessageQueue, TopicOffset)>,
    /// Messages produced per second.
    pub topic_put_tps: f64,
}

impl TopicStatsTable {
    /// Serializes the body.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = String::from("{\"offsetTable\":");
        table_by_queue(&mut out, self.offsets.iter().map(|(queue, offset)| (queue, offset)));
        out.push_str(",\"topicPutTps\":");
        push_json(&mut out, &self.topic_put_tps);
        out.push('}');
        out.into()
    }
}

/// One queue in the response to request 208.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OffsetWrapper {
    /// Queue offset after the last message.
    pub broker_offset: i64,
    /// Consumer offset; 0 when there is none.
    pub consumer_offset: i64,
    /// Store time of the last message consumed.
    pub last_timestamp: i64,
    /// Queue offset at which the last pull ended.
    pub pull_offset: i64,
}

/// The response to request 208.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConsumeStats {
    /// Messages consumed per second.
    pub consume_tps: f64,
    /// Offsets by queue.
    pub offsets: Vec<(MessageQueue, OffsetWrapper)>,
}

impl ConsumeStats {
    /// Serializes the body.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = String::new();
        self.write(&mut out);
        out.into()
    }

    pub(super) fn write(&self, out: &mut String) {
        out.push_str("{\"consumeTps\":");
        push_json(out, &self.consume_tps);
        out.push_str(",\"offsetTable\":");
        table_by_queue(out, self.offsets.iter().map(|(queue, offset)| (queue, offset)));
        out.push('}');
    }
}

/// The body of request 220 and the response to request 222.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResetOffsets {
    /// New offset by queue.
    pub offsets: Vec<(MessageQueue, i64)>,
}

impl ResetOffsets {
    /// Serializes the body for Java and Go clients.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = String::from("{\"offsetTable\":");
        table_by_queue(&mut out, self.offsets.iter().map(|(queue, offset)| (queue, offset)));
        out.push('}');
        out.into()
    }

    /// Serializes the body for C++ clients.
    pub fn to_cpp_bytes(&self) -> Bytes {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Entry<'a> {
            broker_name: &'a str,
            offset: i64,
            queue_id: i32,
            topic: &'a str,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Body<'a> {
            offset_table: Vec<Entry<'a>>,
        }
        let entry = |(queue, offset): &'_ (MessageQueue, i64)| (queue.clone(), *offset);
        let table: Vec<_> = self.offsets.iter().map(entry).collect();
        let offset_table = table
            .iter()
            .map(|(queue, offset)| Entry {
                broker_name: &queue.broker_name,
                offset: *offset,
                queue_id: queue.queue,
                topic: &queue.topic,
            })
            .collect();
        super::to_bytes(&Body { offset_table })
    }
}

/// The response to request 43.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConsumerOffsets {
    /// Consumer offsets by `topic@group`, then by queue number.
    #[serde(rename = "offsetTable", deserialize_with = "or_default")]
    pub offsets: BTreeMap<String, BTreeMap<u32, i64>>,
}

json_body!(LockBatchRequest, LockBatchResponse, ConsumerOffsets);

/// Writes `{queue:value,...}`.
fn table_by_queue<'a, V: Serialize + 'a>(out: &mut String, table: impl IntoIterator<Item = (&'a MessageQueue, &'a V)>) {
    out.push('{');
    for (i, (queue, value)) in table.into_iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        push_json(out, queue);
        out.push(':');
        push_json(out, value);
    }
    out.push('}');
}
