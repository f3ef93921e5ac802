//! The JSON bodies of requests and responses.
//!
//! Bodies are serialized compactly, with keys in alphabetical order and absent values omitted. Deserialization is
//! lenient enough for the clients of all languages: it accepts unknown keys, `null` for a list, quoted numbers, and
//! enums by name or ordinal.

mod access;
mod client;
mod fastjson;
mod offsets;
mod pop;
mod route;
mod status;
mod table;
mod tolerant;
mod topic;

pub use access::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use bytes::Bytes;
pub use client::{
    CheckClientRequest, Connection, ConsumeFromWhere, ConsumeType, ConsumerConnection, ConsumerData, ConsumerList,
    GroupList, HeartbeatData, MessageModel, ProducerConnection, ProducerData, ProducerInfo, ProducerTable,
    SubscriptionData,
};
pub use fastjson::with_quoted_keys;
pub use offsets::{
    ConsumeStats, ConsumerOffsets, LockBatchRequest, LockBatchResponse, MessageQueue, OffsetWrapper, ResetOffsets,
    TopicOffset, TopicStatsTable,
};
pub use pop::{
    Assignments, BatchAck, BatchAckRequest, QueryAssignment, QueueAssignment, RequestMode, RequestModes, SetRequestMode,
};
pub use route::{BrokerData, ClusterInfo, QueueData, TopicRouteData};
pub use status::{
    ConsumeStatsList, ConsumeTimeSpan, ConsumeTimeSpans, ConsumerStatus, QuerySubscription, QueueEntries, QueueEntry,
};
pub use table::{BrokerStats, BrokerStatsItem, DataVersion, KvTable, TopicList};
pub use topic::{
    DeleteGroupList, GroupRetryPolicy, StaticTopicMapping, SubscriptionGroupConfig, SubscriptionGroupList,
    SubscriptionGroupTable, TopicConfig, TopicConfigList, TopicConfigTable,
};

/// A body that failed to deserialize.
#[derive(Debug, thiserror::Error)]
#[error("invalid request body: {0}")]
pub struct BodyError(#[from] serde_json::Error);

/// Deserializes a body.
pub fn from_bytes<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, BodyError> {
    Ok(serde_json::from_slice(body)?)
}

/// Serializes a body as standard JSON.
pub fn to_bytes(body: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(body)
        .expect("these types always serialize to JSON")
        .into()
}

/// Implements `from_bytes` and `to_bytes` as methods.
macro_rules! json_body {
    ($($name:ty),* $(,)?) => {$(
        impl $name {
            /// Deserializes a body.
            pub fn from_bytes(body: &[u8]) -> Result<Self, crate::remoting::bodies::BodyError> {
                crate::remoting::bodies::from_bytes(body)
            }

            /// Serializes the body.
            pub fn to_bytes(&self) -> bytes::Bytes {
                crate::remoting::bodies::to_bytes(self)
            }
        }
    )*};
}
use json_body;

#[cfg(test)]
mod tests;
