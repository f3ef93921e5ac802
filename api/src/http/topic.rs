//! Request and response types for topics and their queues.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Compaction, Rate};

/// Settings of a topic. An omitted field keeps its current value, or gets its default for a new topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TopicSettings {
    /// Number of queues. It can only be increased.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<u32>,
    /// Message type of the topic.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<TopicType>,
    /// Retention policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// Makes a new topic compacted, by default with one queue, or changes the settings of a compacted topic. Such a topic
    /// has no retention policy, and its number of queues is fixed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compaction: Option<Compaction>,
    /// Deduplication window: the number of recent unique keys that each queue remembers. A message that is resent with
    /// one of them is stored only once. 0 disables deduplication.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0, max = 16384))]
    pub unique_keys: Option<u32>,
    /// Send rate limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<SendLimits>,
    /// Raft groups to pin the queues to. An empty list removes the pins. Queues in other Raft groups stay there until
    /// the next rebalance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
}

/// Placement settings of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct QueueSettings {
    /// Raft groups to pin the queue to, overriding the pins of its topic. An empty list restores the topic's pins.
    pub groups: Vec<String>,
}

/// A topic and its settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Topic {
    /// Name of the topic.
    pub topic: String,
    /// Number of queues.
    pub queues: u32,
    /// Message type of the topic.
    #[serde(rename = "type")]
    pub kind: TopicType,
    /// Client permissions, as in the remoting protocol: 4 read, 2 write, 6 both.
    pub perm: u8,
    /// Retention policy.
    pub retention: Retention,
    /// Compaction settings. Omitted if the topic is not compacted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compaction: Option<Compaction>,
    /// Deduplication window: the number of recent unique keys that each queue remembers. A message that is resent with
    /// one of them is stored only once. 0 disables deduplication.
    pub unique_keys: u32,
    /// Send rate limits.
    pub limits: SendLimits,
    /// Raft groups that hold any segment of its queues.
    pub groups: Vec<String>,
    /// Raft groups that the queues are pinned to. Omitted if the topic is not pinned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<String>,
    /// Per-queue pins that override the topic's pins, by queue number. Omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Vec<String>>")]
    pub pinned_queues: BTreeMap<u32, Vec<String>>,
    /// Additional attributes set through the remoting protocol.
    pub attributes: BTreeMap<String, String>,
    /// Settings that are stored but have no effect, each with the reason. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// True if the process that responds publishes its audit log to this topic. Omitted otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// The message type of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum TopicType {
    /// Normal messages.
    #[default]
    Normal,
    /// Ordered messages.
    Fifo,
    /// Delayed messages.
    Delay,
    /// Transactional messages.
    Transaction,
    /// Messages of any type.
    Unspecified,
    /// Messages that each belong to a light queue. This type and the number of queues cannot be changed.
    Lite,
}

/// Retention policy. Messages beyond the time or size limit are no longer served. Their disk space is reclaimed soon
/// after less than half of their log file is still retained.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
// Only in the schema, which nodes check requests against. Readers of responses still ignore unknown fields.
#[schemars(deny_unknown_fields)]
pub struct Retention {
    /// Maximum message age, such as `72h`. If omitted beside `bytes` or `local`, the topic keeps its time. Null, or an
    /// empty `retention`, selects the cluster's retention time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"72h")]
    pub time: Option<String>,
    /// Maximum stored bytes of the whole topic, divided among its queues. Unlimited if omitted or 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Age at which messages move to the bucket, such as `24h`. Needs `storage.url`. If it is omitted, or not shorter
    /// than the retention time, they stay on the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"24h")]
    pub local: Option<String>,
}

/// Per-second send limits of a topic. An omitted field means no limit. A client is a producer group at one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SendLimits {
    /// Messages per second across all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub messages: Option<u64>,
    /// Body bytes per second across all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub bytes: Option<u64>,
    /// Messages per second for each client.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub client_messages: Option<u64>,
    /// Body bytes per second for each client.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub client_bytes: Option<u64>,
}

/// The queues of a topic and their placement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Queues {
    /// Name of the topic.
    pub topic: String,
    /// Metadata epoch that this response reflects.
    pub epoch: u64,
    /// The queues, ordered by number.
    pub queues: Vec<Queue>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A queue and the placement of its segments.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct Queue {
    /// Queue number, starting at 0.
    pub queue: u32,
    /// Raft group that stores its new messages.
    pub group: String,
    /// Node that leads that Raft group. Null if there is no leader.
    pub leader: Option<String>,
    /// Queue offset of the first retained message.
    pub min_offset: i64,
    /// Queue offset from which all messages are on the nodes. Equals `min_offset` unless earlier ones are in the bucket.
    pub local_offset: i64,
    /// Approximate bytes of its messages that are in the bucket.
    pub tiered_bytes: u64,
    /// Queue offset that the next message will get.
    pub max_offset: i64,
    /// Number of retained messages.
    pub messages: i64,
    /// Ranges of offsets that a recovery skipped, in ascending order. They hold no messages.
    pub gaps: Vec<OffsetGap>,
    /// Incoming traffic. Null if the leader did not report it.
    pub rate: Option<Rate>,
    /// Segments, oldest first. Each move starts a new segment in another Raft group.
    pub segments: Vec<QueueSegment>,
}

/// A range of queue offsets that hold no messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct OffsetGap {
    /// First skipped offset.
    pub start_offset: i64,
    /// Offset after the last skipped one.
    pub end_offset: i64,
}

/// A segment: the part of a queue that is stored in one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct QueueSegment {
    /// Generation of the segment. It increases with each move of the queue.
    pub generation: u64,
    /// Raft group that holds its messages.
    pub group: String,
    /// Queue offset of its first message.
    pub start_offset: i64,
    /// Queue offset after its last message. Null while the segment is open for writes.
    pub end_offset: Option<i64>,
}
