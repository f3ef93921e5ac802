//! Path parameters of the HTTP operations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `/v1/groups/{group}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RaftGroupPath {
    /// Name of the Raft group.
    pub group: String,
}

/// `/v1/groups/{group}/members/{node}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberPath {
    /// Name of the Raft group.
    pub group: String,
    /// Name of the node that hosts the replica.
    pub node: String,
}

/// `/v1/nodes/{node}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodePath {
    /// Name of the node.
    pub node: String,
}

/// `/v1/controllers/{controller}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ControllerPath {
    /// Name of the controller.
    pub controller: String,
}

/// `/v1/moves/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MovePath {
    /// Id of the move.
    pub id: u64,
}

/// `/v1/topics/{topic}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicPath {
    /// Name of the topic.
    pub topic: String,
}

/// `/v1/topics/{topic}/queues/{queue}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueuePath {
    /// Name of the topic.
    pub topic: String,
    /// Queue number, starting at 0.
    pub queue: u32,
}

/// `/v1/consumer-groups/{group}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerGroupPath {
    /// Name of the consumer group.
    pub group: String,
}

/// `/v1/consumer-groups/{group}/offsets/{topic}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OffsetsPath {
    /// Name of the consumer group.
    pub group: String,
    /// Name of the topic.
    pub topic: String,
}

/// `/v1/topics/{topic}/waiting/{id}` and below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingPath {
    /// Name of the topic.
    pub topic: String,
    /// Message id of the half message, or the id assigned by its producer.
    pub id: String,
}
