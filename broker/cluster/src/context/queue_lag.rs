//! Defines the progress of a consumer group in one queue, which [`super::lags`] computes.

/// A consumer group's progress in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLag {
    pub topic: String,
    pub queue: u32,
    /// The committed consumer offset, if any.
    pub consumer_offset: Option<i64>,
    /// The offset of the first unconsumed message.
    pub next: i64,
    /// One past the last message.
    pub max_offset: i64,
    /// The number of offsets between `next` and `max_offset` that were skipped.
    pub skipped: i64,
    /// The progress of the group's pops, if it has popped from the queue.
    pub popped: Option<PopProgress>,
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
    /// Returns the number of unconsumed messages.
    pub fn messages(&self) -> i64 {
        (self.max_offset - self.next - self.skipped).max(0)
    }
}
