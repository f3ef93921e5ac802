//! The requests for the bounds of a queue and for consumer offsets.

use flotilla_cluster_view::RoutingKey;
use flotilla_errors::Failure;

/// Finds a place in one segment of a queue. The response is [`FoundBound`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundQuery<'a> {
    pub topic: &'a str,
    pub queue: u32,
    pub bound: QueueBound,
    /// The generation of the segment, unless it is the open one.
    pub segment: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueBound {
    /// The first readable queue offset, or 0 if all earlier offsets were skipped.
    First,
    /// The queue offset of the next message.
    End,
    /// The same, once the Raft group has applied a growth of the topic to this many queues.
    EndAfterGrowth(u32),
    /// The first message stored at or after a time, or else the end.
    FirstSince(i64),
    /// The last message stored at or before a time.
    LastUntil(i64),
    /// The store time of the first readable message, or -1 if there is none.
    FirstStoreTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundBound {
    /// A queue offset, or a time for [`QueueBound::FirstStoreTime`].
    pub value: i64,
    /// For [`QueueBound::First`]: that message is in the bucket.
    pub is_tiered: bool,
}

impl<'a> BoundQuery<'a> {
    pub fn new(topic: &'a str, queue: u32, bound: QueueBound) -> Self {
        Self {
            topic,
            queue,
            bound,
            segment: None,
        }
    }
}

impl FoundBound {
    pub fn at(value: i64) -> Self {
        Self {
            value,
            is_tiered: false,
        }
    }
}

/// Names a consumer offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetKey<'a> {
    pub consumer_group: &'a str,
    pub topic: &'a str,
    pub queue: u32,
    pub light_queue: Option<&'a str>,
}

impl<'a> OffsetKey<'a> {
    pub fn new(consumer_group: &'a str, topic: &'a str, queue: u32) -> Self {
        Self {
            consumer_group,
            topic,
            queue,
            light_queue: None,
        }
    }

    /// Returns the routing key of the open segment, which holds the consumer offset.
    pub fn owner(&self) -> RoutingKey<'a> {
        RoutingKey::Queue(self.topic, self.queue)
    }

    /// Returns the group under which the offset is stored, or an error if its names are invalid.
    pub fn group(&self) -> Result<String, Failure> {
        super::group_of(self.consumer_group, self.topic, self.light_queue)
    }
}

/// Reads a consumer offset. The response is `None` if there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetQuery<'a> {
    pub key: OffsetKey<'a>,
    /// Without a stored offset, the response is 0 if nothing has been removed from the queue or moved to the bucket yet.
    pub may_start_at_zero: bool,
}

impl<'a> OffsetQuery<'a> {
    /// Reads only an offset that is stored.
    pub fn stored(key: OffsetKey<'a>) -> Self {
        Self {
            key,
            may_start_at_zero: false,
        }
    }
}

/// Stores a consumer offset as given, even if it moves backwards. The response is [`CommitOutcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetCommit<'a> {
    pub key: OffsetKey<'a>,
    pub offset: i64,
    /// The commit ends the reset to this offset, and does nothing if there is none.
    pub ends_reset: bool,
    /// Its client waits for no response, so it may wait to share a log entry with others.
    pub is_one_way: bool,
    /// The commit does nothing unless this is the stored offset. Requires `Feature::DeferredOffsets`.
    pub replaces: Option<i64>,
}

impl<'a> OffsetCommit<'a> {
    pub fn new(key: OffsetKey<'a>, offset: i64) -> Self {
        Self {
            key,
            offset,
            ends_reset: false,
            is_one_way: false,
            replaces: None,
        }
    }
}

/// Clients see all of these as a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    Done,
    /// Ignored, because its consumer has not adopted a reset.
    BeforeReset,
    /// Ignored, because it belongs to a deleted topic of the same name.
    OfFormerTopic,
    /// Ignored, because the offset that it replaces has changed.
    Superseded,
}
