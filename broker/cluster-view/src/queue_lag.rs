//! Defines the lag: the messages that a consumer group is meant to consume and has not yet finished. The HTTP API, the
//! console and all metrics take it from [`QueueLag::messages`], and [`super::lags`] computes the parts.

/// A consumer group's progress in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueLag {
    pub topic: String,
    pub queue: u32,
    /// The committed consumer offset, if any.
    pub consumer_offset: Option<i64>,
    /// The offset of the first unconsumed message.
    pub next: i64,
    /// One past the last message.
    pub max_offset: i64,
    /// The number of offsets between `next` and `max_offset` that are no lag: those in gaps, those of other light queues,
    /// or all if the group has left the topic.
    pub skipped: i64,
    /// The progress of the group's pops, if it has popped from the queue.
    pub popped: Option<PopProgress>,
    /// Lag that the offsets do not show: in a retry topic the retries that are not due yet, and in a lite topic that the
    /// group also reads whole, the lag in its light queues.
    pub other: i64,
    /// Whether the consumer has yet to adopt an offset reset.
    pub is_reset_pending: bool,
}

/// How far a consumer group has popped a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PopProgress {
    /// The first offset that was never delivered.
    pub cursor: i64,
    /// The messages from `cursor` on.
    pub fresh: i64,
    /// The messages before `cursor` that are not acknowledged.
    pub unacknowledged: i64,
    /// Those of them whose invisible time is over.
    pub expired: i64,
}

impl QueueLag {
    /// Returns the lag.
    pub fn messages(&self) -> i64 {
        self.in_queue() + self.other
    }

    /// Returns the part of the lag that is in the queue, and so has an oldest message at `next`.
    pub fn in_queue(&self) -> i64 {
        match self.popped {
            Some(popped) => popped.fresh + popped.unacknowledged,
            None => (self.max_offset - self.next - self.skipped).max(0),
        }
    }
}
