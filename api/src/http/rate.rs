//! The response type for traffic rates.

use std::iter::Sum;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const SECONDS_PER_HOUR: u64 = 3_600;

/// Incoming traffic per second, averaged over the last few minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Rate {
    /// Messages per second, rounded to a whole number.
    pub messages: u64,
    /// The same rate per hour, which is precise enough to add up over queues. Omitted if it is 0, and before release 0.5.0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub messages_per_hour: u64,
    /// Stored bytes per second.
    pub bytes: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Rate {
    /// Rounds measured rates per second.
    pub fn per_second(messages: f64, bytes: f64) -> Self {
        Self {
            messages: messages.round() as u64,
            messages_per_hour: (messages * SECONDS_PER_HOUR as f64).round() as u64,
            bytes: bytes.round() as u64,
        }
    }

    /// Returns the messages per second for display: with two decimals below 10, and with none from there on.
    pub fn shown_messages(self) -> f64 {
        let messages = self.precise_messages();
        let scale = if messages < 10.0 { 100.0 } else { 1.0 };
        (messages * scale).round() / scale
    }

    fn precise_messages(self) -> f64 {
        match self.messages_per_hour {
            0 => self.messages as f64,
            per_hour => per_hour as f64 / SECONDS_PER_HOUR as f64,
        }
    }
}

impl Sum for Rate {
    fn sum<I: Iterator<Item = Self>>(rates: I) -> Self {
        let (messages, bytes) = rates.fold((0.0, 0.0), |(messages, bytes), rate| {
            (messages + rate.precise_messages(), bytes + rate.bytes as f64)
        });
        Self::per_second(messages, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reported for RocketMQ as apache/rocketmq-exporter#121.
    #[test]
    fn slow_queues_add_up_to_the_rate_of_their_topic() {
        let queue = Rate::per_second(10.0 / 24.0, 85.0);
        assert_eq!(
            (queue.messages, queue.shown_messages().to_string()),
            (0, "0.42".to_owned())
        );
        assert_eq!([queue; 24].into_iter().sum::<Rate>(), Rate::per_second(10.0, 2_040.0));
    }

    #[test]
    fn rate_of_an_earlier_release_counts_in_whole_messages() {
        let old: Rate = serde_json::from_str(r#"{"messages": 7, "bytes": 900}"#).unwrap();
        let all: Rate = [old, Rate::per_second(0.5, 0.0)].into_iter().sum();
        assert_eq!(all.shown_messages().to_string(), "7.5");
    }
}
