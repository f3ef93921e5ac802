//! Request and response types for dead letters: messages that exceeded the retry limit of a consumer group.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Message;

/// Selects a page of dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterQuery {
    /// Queue of the dead-letter topic to start at. Defaults to the first queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<u32>,
    /// Offset in that queue to start at.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// Maximum number of dead letters to return, up to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<usize>,
}

/// A cursor into the dead letters of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct DeadLetterPlace {
    /// Queue of the dead-letter topic.
    pub queue: u32,
    /// Offset in that queue.
    pub offset: i64,
}

/// A page of dead letters, ordered by queue and offset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DeadLetters {
    /// The dead letters of this page.
    pub items: Vec<DeadLetter>,
    /// The `queue` and `offset` at which the next page starts. Null on the last page.
    pub next: Option<DeadLetterPlace>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A dead letter: the message stored in the dead-letter topic, and its origin.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DeadLetter {
    /// The stored message.
    #[serde(flatten)]
    pub message: Message,
    /// Topic that the message was originally sent to. Null if unknown.
    pub original_topic: Option<String>,
    /// Message id in the original topic. Null if unknown.
    pub original_message_id: Option<String>,
}

/// Selects the dead letters to resend: the one at `offset`, or up to `max` starting there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterResend {
    /// Queue of the dead-letter topic. Defaults to the first queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>", range(min = 0), extend("nullable" = true))]
    pub queue: Option<u32>,
    /// Offset of the dead letter to resend, or of the first one if `max` is set. If there is none at this offset, nothing
    /// is resent and the status is 404. Defaults to the oldest dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0), extend("nullable" = true))]
    pub offset: Option<i64>,
    /// Maximum number of dead letters to resend, up to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1), extend("nullable" = true))]
    pub max: Option<usize>,
    /// Send the copies to the group's retry topic, so that only this consumer group receives them. By default they go to
    /// their original topics, where every consumer group does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_group: bool,
}

/// The result of resending dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResentDeadLetters {
    /// One result per dead letter, in send order.
    pub items: Vec<ResentDeadLetter>,
    /// The `queue` and `offset` at which to continue. Null after the last dead letter.
    pub next: Option<DeadLetterPlace>,
}

/// The result of resending one dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResentDeadLetter {
    /// Queue of the dead-letter topic.
    pub queue: u32,
    /// Offset in that queue.
    pub offset: i64,
    /// Topic that the copy was sent to. Null if the original topic is unknown.
    pub topic: Option<String>,
    /// Message id of the copy. Null if the send failed or its outcome is unknown.
    pub message_id: Option<String>,
    /// Reason that the send failed or has an unknown outcome. Omitted on success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
