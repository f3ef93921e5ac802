//! Defines the totals that `traffic.rs` keeps beside its recent traffic, in the shape of RocketMQ's metrics.

use flotilla_api::message::records;

/// Inclusive upper bounds of the buckets of `rocketmq_message_size`, in bytes.
pub const SIZE_BOUNDS: Bounds = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];
/// Inclusive upper bounds of the buckets of the duration of transactions, in seconds.
pub const TRANSACTION_BOUNDS: Bounds = [5, 60, 600, 3_600, 43_200, 86_400];

pub type Bounds = [u64; 6];

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficAmount {
    pub messages: u64,
    /// Stored bytes.
    pub bytes: u64,
}

impl TrafficAmount {
    /// Returns one message of this size.
    pub fn one(bytes: usize) -> Self {
        let bytes = bytes as u64;
        Self { messages: 1, bytes }
    }

    /// Counts the messages in the body of a response.
    pub fn of_records(body: &[u8]) -> Self {
        Self {
            messages: records(body).map_while(Result::ok).count() as u64,
            bytes: body.len() as u64,
        }
    }

    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of values in each bucket, not cumulative. The last bucket has no upper bound.
    pub buckets: [u64; 7],
    pub sum: u64,
}

impl Histogram {
    pub fn observe(&mut self, bounds: &Bounds, value: u64) {
        self.buckets[bounds.partition_point(|bound| *bound < value)] += 1;
        self.sum += value;
    }

    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// RocketMQ's `TopicMessageType` of a single message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageType {
    // In order of precedence.
    Transaction,
    Fifo,
    Delay,
    Normal,
}

impl MessageType {
    pub fn label(self) -> &'static str {
        match self {
            Self::Transaction => "transaction",
            Self::Fifo => "fifo",
            Self::Delay => "delay",
            Self::Normal => "normal",
        }
    }
}

/// What this node has counted for a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTotals {
    /// The sizes of the stored messages, for the types that have occurred.
    pub sizes: Vec<(MessageType, Histogram)>,
    /// The durations of committed transactions.
    pub commits: Histogram,
    pub rollbacks: u64,
}

impl TopicTotals {
    pub fn add_message(&mut self, message_type: MessageType, bytes: u64) {
        let known = self.sizes.iter().position(|(known, _)| *known == message_type);
        let at = known.unwrap_or_else(|| {
            self.sizes.push((message_type, Histogram::default()));
            self.sizes.len() - 1
        });
        self.sizes[at].1.observe(&SIZE_BOUNDS, bytes);
    }
}

/// What this node has counted for a consumer group in a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryTotals {
    pub delivered: TrafficAmount,
    /// The part of `delivered` that pops delivered before.
    pub retried: TrafficAmount,
    pub dead_letters: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let mut sizes = Histogram::default();
        for bytes in [0, 1_024, 1_025, 5 << 20] {
            sizes.observe(&SIZE_BOUNDS, bytes);
        }
        assert_eq!((sizes.buckets, sizes.count()), ([2, 1, 0, 0, 0, 0, 1], 4));
    }
}
