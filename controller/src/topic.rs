//! Defines the settings of a topic, which the controller stores and the Raft groups of its queues apply.

use serde::{Deserialize, Serialize};

pub mod attributes;
mod compaction;
mod kind;

pub use attributes::{Attributes, MESSAGE_TYPE, SendLimits, UNIQUE_KEYS_PER_QUEUE_MAX, attribute_error};
pub use compaction::Compaction;
pub use kind::{Aspect, CONFLICTS, Cleanup, QueueRule};

pub use crate::deprecated::topic::*;

/// Permission bit: consumers may read.
pub const PERM_READ: u8 = 4;
/// Permission bit: producers may write.
pub const PERM_WRITE: u8 = 2;

/// The message type of a topic (RocketMQ's `message.type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicKind {
    /// No type, or a type without a variant (mixed or priority). The attribute holds the type's name.
    Unspecified,
    /// Ordinary messages.
    #[default]
    Normal,
    /// Ordered by message group.
    Fifo,
    /// Delayed messages.
    Delay,
    Transaction,
}

impl TopicKind {
    /// Every kind.
    pub const ALL: [Self; 5] = [
        Self::Unspecified,
        Self::Normal,
        Self::Fifo,
        Self::Delay,
        Self::Transaction,
    ];
}

/// The settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    pub name: String,
    /// Number of queues; the same for reading and writing.
    pub queues: u32,
    /// Bits [`PERM_READ`] and [`PERM_WRITE`].
    pub perm: u8,
    /// Message type.
    pub kind: TopicKind,
    /// Retention time; `None` uses the node's default.
    pub retention_ms: Option<u64>,
    /// Approximate retention size in bytes; `None` means unlimited.
    pub retention_bytes: Option<u64>,
    /// RocketMQ's order flag.
    pub order: bool,
    /// RocketMQ's attributes without the `+` sign.
    pub attributes: Attributes,
}

impl TopicConfig {
    /// Returns the retention time in milliseconds, or `default_ms` if the topic's is unset or 0.
    pub fn kept_for_ms(&self, default_ms: u64) -> u64 {
        self.retention_ms.filter(|own| *own > 0).unwrap_or(default_ms)
    }

    /// Changes the kind, and removes the attribute that named the previous one.
    pub fn set_kind(&mut self, kind: TopicKind) {
        if self.kind != kind {
            self.kind = kind;
            self.attributes.remove(MESSAGE_TYPE);
        }
    }

    /// Returns whether the queues represent priorities, with higher priorities consumed first.
    pub fn has_priorities(&self) -> bool {
        let named = self.attributes.get(MESSAGE_TYPE);
        self.kind == TopicKind::Unspecified && named.is_some_and(|name| name.eq_ignore_ascii_case("PRIORITY"))
    }

    /// Returns whether the topic's messages belong to light queues.
    pub fn is_lite(&self) -> bool {
        self.kind == TopicKind::Unspecified && self.attributes.is_lite
    }

    /// Returns the age after which messages move to the bucket, if the topic is tiered.
    pub fn local_retention_ms(&self) -> Option<u64> {
        self.attributes.local_retention_ms
    }

    /// Returns the queue for messages of a priority: the one with that number, or the last.
    pub fn queue_of_priority(&self, priority: u32) -> u32 {
        priority.min(self.queues.saturating_sub(1))
    }

    /// Creates a readable and writable topic of the normal type.
    pub fn new(name: impl Into<String>, queues: u32) -> Self {
        Self {
            name: name.into(),
            queues,
            perm: PERM_READ | PERM_WRITE,
            kind: TopicKind::Normal,
            retention_ms: None,
            retention_bytes: None,
            order: false,
            attributes: Attributes::default(),
        }
    }
}
