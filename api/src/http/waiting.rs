//! Request and response types for waiting messages: delayed and half messages that are not yet in a queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects waiting messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WaitingQuery {
    /// Return only half messages whose transaction is undecided.
    pub undecided: bool,
    /// Maximum number of messages to return, up to 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i64", range(min = 0))]
    pub max: Option<usize>,
}

/// A message that is not yet in a queue because it awaits its delivery time or its producer's decision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WaitingMessage {
    /// Message id, usable for lookups.
    pub message_id: String,
    /// Id assigned by the producer. Null if there is none.
    pub unique_key: Option<String>,
    /// Destination topic.
    pub topic: String,
    /// Destination queue number.
    pub queue: u32,
    /// Raft group that stores the message while it waits.
    pub group: String,
    /// The event that the message is waiting for.
    pub waits_for: WaitsFor,
    /// Time of delivery or of the next transaction check, in milliseconds since the Unix epoch.
    pub due_at: i64,
    /// Number of transaction checks sent so far.
    pub checks: u32,
    /// Producer group that decides the transaction. Null if there is none.
    pub producer_group: Option<String>,
    /// Tag that consumers can filter by. Null if there is none.
    pub tag: Option<String>,
    /// Keys that the message can be looked up by.
    pub keys: Vec<String>,
    /// Creation time at the producer, in milliseconds since the Unix epoch.
    pub born_at: i64,
    /// Size of the stored body in bytes.
    pub body_bytes: usize,
}

/// The event that a message is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum WaitsFor {
    /// Its delivery time.
    #[default]
    Time,
    /// Its producer's decision to commit or roll back.
    Producer,
    /// Delivery to its queue; the producer has committed it.
    Delivery,
    /// Transaction checks are exhausted and no more are sent. A producer or an operator may still commit or roll back, and
    /// an operator may resume the checks.
    Nobody,
}
