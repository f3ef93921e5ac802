//! The administrative requests that nodes make themselves, for a tool, the HTTP API or a link.

use bytes::Bytes;

/// A request about consumer groups to one Raft group. The response is JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupCall<'a> {
    /// The `ConsumerList` of this consumer group, from its coordinator.
    ClientIds(&'a str),
    /// Its `ConsumerConnection`, likewise.
    Connections(&'a str),
    /// Its progress in the open queues of `topics`, which are separated by semicolons.
    Progress { consumer_group: &'a str, topics: &'a str },
    /// The topics in which it has offsets.
    Topics(&'a str),
    /// The consumer groups that have offsets in this topic or subscribe to it.
    GroupsOfTopic(&'a str),
    /// Removes a consumer group. The response is empty.
    Delete {
        consumer_group: &'a str,
        clean_offsets: bool,
    },
}

impl GroupCall<'_> {
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::GroupsOfTopic(topic) => Some(topic),
            _ => None,
        }
    }
}

/// A step of an offset reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetCall<'a> {
    /// Resets a consumer offset at the queue's owner. The response is true.
    Store {
        consumer_group: &'a str,
        topic: &'a str,
        queue: u32,
        offset: i64,
    },
    /// Reports a tool's request to the consumer group's coordinator: the hash of its content, its number, and whether this node has
    /// executed it. The response says whether another node has just done so.
    Track { id: i64, number: i64, is_executed: bool },
    /// Requests a turn to tell the client with this id of a reset. The response says whether it is granted. See
    /// [`flotilla_connected_clients::reset_turns`].
    TakeTurn(&'a str),
}

impl ResetCall<'_> {
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::Store { topic, .. } => Some(topic),
            _ => None,
        }
    }
}

/// Searches a Raft group for the messages of a topic with a key or a tag. The response is [`FoundMessages`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyQuery<'a> {
    pub topic: &'a str,
    pub key: &'a str,
    pub by_tag: bool,
    /// The range of store times.
    pub stored: std::ops::RangeInclusive<i64>,
    pub messages_max: usize,
}

/// Maximum number of messages returned by a query by unique key.
pub const UNIQUE_KEY_MESSAGES_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundMessages {
    /// The messages in their stored form.
    pub body: Bytes,
    /// Not all tiered messages were searched.
    pub is_partial: bool,
}

/// Waiting messages that have become due after their queue has left their Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayRequest<'a> {
    pub topic: &'a str,
    pub queue: u32,
    /// The uid of the topic.
    pub uid: u64,
    /// The Raft group that relays the messages.
    pub source: u16,
    /// The sequence number of the first message.
    pub first: u64,
    pub messages: &'a Bytes,
}

/// Appends messages of a link's source queue to the first queue of `topic`, each once. The response is the next source offset to
/// copy, so a request without messages fetches that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceCopy<'a> {
    pub topic: &'a str,
    /// Identifies the source queue.
    pub cursor: u16,
    pub messages: &'a Bytes,
}
