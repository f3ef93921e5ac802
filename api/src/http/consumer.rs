//! Request and response types for consumer groups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A consumer group: clients that share the queues of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsumerGroup {
    /// Name of the consumer group.
    pub name: String,
    #[serde(flatten)]
    pub settings: ConsumerGroupSettings,
    /// Connected clients.
    pub members: Vec<ConsumerMember>,
    /// True if the members broadcast. Each then stores its own offsets, which `queues` and `lag` do not show. Omitted otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub broadcasting: bool,
    /// Client ids that several running consumers have, so that they consume the same messages. Returned only when a single
    /// consumer group is requested, and omitted if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_client_ids: Vec<String>,
    /// Subscriptions of the members; if they differ, the most recently reported one. Returned only when a single
    /// consumer group is requested, and omitted if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<ConsumerSubscription>,
    /// Consumer offset and lag in each queue that the group consumes.
    pub queues: Vec<ConsumerQueue>,
    /// Total lag of all queues, in messages. Null if a Raft group's leader was unreachable, because the sum could be too
    /// low. Also null if the group reads too many light queues to count.
    pub lag: Option<i64>,
    /// Whether the members have inconsistent subscriptions, so that some receive messages meant for others. Returned
    /// only when a single consumer group is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscriptions_differ: Option<bool>,
    /// Settings that are stored but have no effect, each with the reason. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// Settings of a consumer group. An omitted field keeps its current value, or gets its default for a new group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsumerGroupSettings {
    /// Whether the group may consume. Defaults to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Whether POP and gRPC consumers receive the messages of a queue in order. Defaults to false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
    /// Whether broadcasting members are allowed. Defaults to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broadcast: Option<bool>,
    /// Retries before a message becomes a dead letter, unless the client sends its own limit, as Java push consumers over remoting
    /// always do. Defaults to 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0, max = 2147483647))]
    pub max_retries: Option<u32>,
    /// Number of queues of the retry topic when it is created. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0, max = 16384))]
    pub retry_queues: Option<u32>,
    /// Delays between retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_policy: Option<RetryPolicy>,
    /// Limits on the rate of delivery. Replaces both limits; an empty object removes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<DeliveryLimits>,
}

/// Per-second delivery limits of a consumer group, for all its members and topics. An omitted field or 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct DeliveryLimits {
    /// Messages per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub messages: Option<u64>,
    /// Stored bytes per second: bodies, properties and headers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub bytes: Option<u64>,
}

/// Delays between retries: either a list, or an exponential backoff. An empty object selects RocketMQ's delay levels.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
// Only in the schema, which nodes check requests against. Readers of responses still ignore unknown fields.
#[schemars(deny_unknown_fields)]
pub struct RetryPolicy {
    /// Successive delays of up to `72h`; the last one repeats. As in RocketMQ, remoting push consumers start at the third.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(example = &["1s", "5s", "10s", "1m"])]
    pub delays: Vec<String>,
    /// First delay of an exponential backoff. Defaults to `5s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial: Option<String>,
    /// Longest delay of an exponential backoff, up to `72h`. Defaults to `2h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<String>,
    /// Growth factor of an exponential backoff. Defaults to 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 1))]
    pub multiplier: Option<u64>,
}

/// A member of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct ConsumerMember {
    /// Client id, chosen by the client.
    pub client_id: String,
    /// Node that it is connected to.
    pub node: String,
    /// Programming language of the client, such as `JAVA`.
    pub language: String,
    /// Numeric version that the client library reports.
    pub version: i32,
}

/// A subscription of a consumer group to a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct ConsumerSubscription {
    /// Name of the topic.
    pub topic: String,
    /// Filter type: `TAG` or `SQL92`.
    pub expression_type: String,
    /// Filter expression; `*` matches all messages.
    pub expression: String,
}

/// Consumer offset and lag of a consumer group in one queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct ConsumerQueue {
    /// Topic of the queue.
    pub topic: String,
    /// Queue number, starting at 0.
    pub queue: u32,
    /// Queue offset at which the consumer group resumes. Null if it has not committed an offset.
    pub consumer_offset: Option<i64>,
    /// Queue offset that the next message will get.
    pub max_offset: i64,
    /// Number of messages that the group is meant to consume and has not finished. With a filter or compaction, an upper
    /// bound.
    pub lag: i64,
    /// Age of the oldest unconsumed message, in milliseconds. 0 if there is none.
    pub lag_ms: i64,
    /// True while the queue's consumer has not adopted an offset reset. Omitted otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reset_pending: bool,
}

/// A request to reset consumer offsets to an offset in one queue or to a timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OffsetReset {
    /// Topic whose consumer offsets are reset.
    pub topic: String,
    /// Queue to reset. Defaults to all queues of the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<u32>,
    /// New offset in that queue. Set either this or `timestamp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// Resume at the first message stored at or after this time, in milliseconds since the Unix epoch. 0 is the
    /// beginning, -1 the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<i64>,
}

/// The consumer offset of one queue after a reset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct ResetOffset {
    /// Topic of the queue.
    pub topic: String,
    /// Queue number, starting at 0.
    pub queue: u32,
    /// Queue offset at which the consumer group resumes.
    pub offset: i64,
}
