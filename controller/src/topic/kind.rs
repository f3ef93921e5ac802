//! Derives what kind of topic its stored settings describe, and decides which kinds, settings and operations combine.
//!
//! [`CONFLICTS`] is the only list of combinations that are refused. Every protocol and `flotilla cluster apply` validate with
//! it, and `docs/topic-kinds.md` is generated from it.

use super::{TopicConfig, TopicKind};
use crate::access::GROUP_TOPIC_PREFIXES;
use crate::features::Feature;

/// What becomes of a topic's old messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// They are deleted when their retention ends.
    Expire,
    /// They move to the bucket, and are deleted there when their retention ends.
    Tier,
    /// They stay until a later message of their key replaces them.
    Compact,
}

/// What decides the queue of a message whose producer names none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueRule {
    /// Its ordering key if it has one.
    Any,
    /// Its key, so that compaction sees all messages of that key.
    Key,
    /// The name of its light queue.
    Name,
    /// Its priority.
    Priority,
}

/// A kind or setting that a topic can have, or an operation on a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aspect {
    Fifo,
    Delay,
    Transaction,
    Priority,
    Lite,
    Compacted,
    Tiered,
    /// A retention time or size of its own.
    Retention,
    /// It is the retry or dead-letter topic of a consumer group.
    OfConsumerGroup,
    /// Changing the number of queues.
    Growth,
    /// Giving an existing topic the other aspect, or taking that away.
    Conversion,
    DelayedSend,
    TransactionalSend,
    /// A send that also goes to LMQs.
    LmqSend,
}

/// The pairs that do not combine, with the reason. `{}` stands for the topic's name. Clients match the text about types.
pub const CONFLICTS: &[(Aspect, Aspect, &str)] = {
    use Aspect::*;
    const KEEPS_KEYS: &str =
        "the compacted topic {} keeps each key until it is deleted; remove its retention and tiering settings";
    const CHOOSES_BY_KEY: &str = "the compacted topic {} chooses queues by key, so its type cannot be lite or priority";
    &[
        (
            Compacted,
            OfConsumerGroup,
            "retry and dead-letter topics cannot be compacted, because their messages may lack a key",
        ),
        (
            Compacted,
            Conversion,
            "compaction cannot be turned on or off for the existing topic {}; create a new topic",
        ),
        (
            Compacted,
            Growth,
            "the compacted topic {} must keep its number of queues, because a key's queue depends on it",
        ),
        (Compacted, Retention, KEEPS_KEYS),
        (Compacted, Tiered, KEEPS_KEYS),
        (Compacted, Lite, CHOOSES_BY_KEY),
        (Compacted, Priority, CHOOSES_BY_KEY),
        (
            Lite,
            OfConsumerGroup,
            "retry and dead-letter topics cannot be lite, because their messages may name no light queue",
        ),
        (
            Lite,
            Conversion,
            "the type of the existing topic {} cannot be changed to or from lite; create a new topic",
        ),
        (
            Lite,
            Growth,
            "the lite topic {} must keep its number of queues, because a light queue's place depends on it",
        ),
        (
            Lite,
            TransactionalSend,
            "a message for a light queue cannot be transactional",
        ),
        (
            Lite,
            LmqSend,
            "a message for a lite topic cannot be dispatched to other light queues",
        ),
        (
            Fifo,
            DelayedSend,
            "TopicMessageType validate failed, the expected type is FIFO, but actual type is DELAY",
        ),
        (
            Fifo,
            TransactionalSend,
            "TopicMessageType validate failed, the expected type is FIFO, but actual type is TRANSACTION",
        ),
        (
            Delay,
            TransactionalSend,
            "TopicMessageType validate failed, the expected type is DELAY, but actual type is TRANSACTION",
        ),
        (
            Transaction,
            DelayedSend,
            "TopicMessageType validate failed, the expected type is TRANSACTION, but actual type is DELAY",
        ),
    ]
};

impl TopicConfig {
    pub fn cleanup(&self) -> Cleanup {
        match (self.is_compacted(), self.local_retention_ms()) {
            (true, _) => Cleanup::Compact,
            (false, Some(_)) => Cleanup::Tier,
            (false, None) => Cleanup::Expire,
        }
    }

    pub fn queue_rule(&self) -> QueueRule {
        if self.is_lite() {
            QueueRule::Name
        } else if self.is_compacted() {
            QueueRule::Key
        } else if self.has_priorities() {
            QueueRule::Priority
        } else {
            QueueRule::Any
        }
    }

    /// Returns the features that the cluster needs for these settings to replace the `present` ones, each with the name
    /// that users know such topics by.
    pub fn required_features(&self, present: Option<&Self>) -> impl Iterator<Item = (Feature, &'static str)> + use<> {
        let for_cleanup = match self.cleanup() {
            Cleanup::Compact => Some((Feature::Compaction, "compacted topics")),
            Cleanup::Tier if present.is_none_or(|present| present.cleanup() != Cleanup::Tier) => {
                Some((Feature::Tiering, "tiered topics"))
            }
            Cleanup::Tier | Cleanup::Expire => None,
        };
        let for_queue_rule = match self.queue_rule() {
            QueueRule::Name => Some((Feature::LightQueues, "lite topics")),
            QueueRule::Any | QueueRule::Key | QueueRule::Priority => None,
        };
        for_cleanup.into_iter().chain(for_queue_rule)
    }

    /// Fails with the reason if a link cannot copy such a topic from RocketMQ.
    pub fn check_copy_from_rocketmq(&self) -> Result<(), String> {
        match self.queue_rule() {
            QueueRule::Name => Err("RocketMQ does not serve a lite topic's light queues to a link".to_owned()),
            QueueRule::Key | QueueRule::Priority | QueueRule::Any => Ok(()),
        }
    }

    /// Returns whether a message that is appended late does no harm. In a compacted topic it would replace a newer value.
    pub fn accepts_late_messages(&self) -> bool {
        match self.cleanup() {
            Cleanup::Expire | Cleanup::Tier => true,
            Cleanup::Compact => false,
        }
    }

    /// Returns whether the topic has a kind or setting. Unlike [`Self::cleanup`], this also shows settings that conflict.
    pub fn has(&self, aspect: Aspect) -> bool {
        match aspect {
            Aspect::Fifo => self.kind == TopicKind::Fifo,
            Aspect::Delay => self.kind == TopicKind::Delay,
            Aspect::Transaction => self.kind == TopicKind::Transaction,
            Aspect::Priority => self.has_priorities(),
            Aspect::Lite => self.is_lite(),
            Aspect::Compacted => self.is_compacted(),
            Aspect::Tiered => self.local_retention_ms().is_some(),
            Aspect::Retention => self.retention_ms.max(self.retention_bytes) > Some(0),
            Aspect::OfConsumerGroup => GROUP_TOPIC_PREFIXES.iter().any(|prefix| self.name.starts_with(prefix)),
            Aspect::Growth | Aspect::Conversion | Aspect::DelayedSend | Aspect::TransactionalSend | Aspect::LmqSend => {
                false
            }
        }
    }

    /// Fails with the reason if the topic does not allow an operation.
    pub fn check_operation(&self, operation: Aspect) -> Result<(), String> {
        // A retry is a delayed send, whatever type an operator has given its topic.
        let is_retry = operation == Aspect::DelayedSend && self.has(Aspect::OfConsumerGroup);
        self.check_pairs(|kind, other| other == operation && self.has(kind) && !is_retry)
    }

    /// Fails with the reason if these settings do not combine, or cannot replace the `present` ones.
    pub fn check_settings(&self, present: Option<&Self>) -> Result<(), String> {
        self.check_pairs(|kind, other| self.is_combining(present, kind, other))
    }

    pub(crate) fn is_combining(&self, present: Option<&Self>, kind: Aspect, other: Aspect) -> bool {
        match other {
            Aspect::Conversion => present.is_some_and(|present| present.has(kind) != self.has(kind)),
            Aspect::Growth => self.has(kind) && present.is_some_and(|present| present.queues != self.queues),
            _ => self.has(kind) && self.has(other),
        }
    }

    pub(crate) fn check_pairs(&self, applies: impl Fn(Aspect, Aspect) -> bool) -> Result<(), String> {
        match CONFLICTS.iter().find(|(kind, other, _)| applies(*kind, *other)) {
            Some((_, _, reason)) => Err(reason.replace("{}", &self.name)),
            None => Ok(()),
        }
    }
}
