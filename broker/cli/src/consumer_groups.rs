//! Implements the options of `flotilla admin consumers` that change a consumer group.

use clap::Args;
use flotilla_api::http::{ConsumerGroupSettings, DeliveryLimits, OffsetReset, RetryPolicy};
use serde_json::Value;

use super::admin_client::{AdminClient, path_part};
use super::columns::{CONSUMER_QUEUES, MEMBER_CLIENTS};
use super::table::{Column, Tables, parse_time};

const SETTINGS: &[Column] = &[
    ("consumer group", "name"),
    ("enabled", "enabled"),
    ("ordered", "ordered"),
    ("max retries", "max_retries"),
    ("retry delays", "retry_policy.delays"),
    ("messages/s", "limits.messages"),
    ("bytes/s", "limits.bytes"),
];

#[derive(Debug, Args)]
pub(super) struct ConsumerGroupChange {
    /// Create or update the consumer group.
    #[arg(long, requires = "consumer_group", conflicts_with = "delete")]
    put: bool,
    /// Delete the consumer group and its consumer offsets. It must have no members.
    #[arg(long, requires = "consumer_group", conflicts_with_all = ["enabled", "ordered", "max_retries", "retry_delays", "limit_messages", "limit_bytes"])]
    delete: bool,
    /// Reset the group's offsets in this topic. The group then shows the reset as pending until its consumers have adopted it.
    #[arg(long, value_name = "TOPIC", requires_all = ["consumer_group", "to"], conflicts_with_all = ["put", "delete"])]
    reset: Option<String>,
    /// Where to resume: `beginning`, `end`, or a time in RFC 3339 or in milliseconds since the Unix epoch; requires --reset.
    #[arg(long, value_name = "POSITION", requires = "reset", value_parser = parse_position)]
    to: Option<i64>,
    /// Delete the group's offsets in this topic. No member may subscribe to it.
    #[arg(long, value_name = "TOPIC", requires = "consumer_group", conflicts_with_all = ["put", "delete", "reset"])]
    delete_offsets: Option<String>,
    /// Whether the group may consume; requires --put.
    #[arg(long, value_name = "BOOL", requires = "put")]
    enabled: Option<bool>,
    /// Whether POP and gRPC consumers receive messages in order; requires --put.
    #[arg(long, value_name = "BOOL", requires = "put")]
    ordered: Option<bool>,
    /// Retries before a message becomes a dead letter; requires --put.
    #[arg(long, value_name = "COUNT", requires = "put")]
    max_retries: Option<u32>,
    /// Delays between retries, such as 1s,5s,1m; requires --put.
    #[arg(long, value_name = "DELAYS", requires = "put", value_delimiter = ',')]
    retry_delays: Option<Vec<String>>,
    /// Messages delivered per second, or 0 for no limit. Without --limit-bytes, removes that limit; requires --put.
    #[arg(long, value_name = "COUNT", requires = "put")]
    limit_messages: Option<u64>,
    /// Bytes delivered per second, or 0 for no limit. Without --limit-messages, removes that limit; requires --put.
    #[arg(long, value_name = "BYTES", requires = "put")]
    limit_bytes: Option<u64>,
}

impl ConsumerGroupChange {
    /// Changes the consumer group at `path` if that was requested, and otherwise shows it.
    pub(super) fn execute(self, client: &AdminClient, path: &str) -> anyhow::Result<(Value, Tables)> {
        if self.delete {
            return Ok((client.delete(path)?, &[]));
        }
        if let Some(topic) = &self.delete_offsets {
            return Ok((client.delete(&format!("{path}/offsets/{}", path_part(topic)))?, &[]));
        }
        if let Some(topic) = self.reset {
            let reset = OffsetReset {
                topic,
                timestamp: self.to,
                ..OffsetReset::default()
            };
            client.post(&format!("{path}/reset"), &reset)?;
        }
        if !self.put {
            return Ok((
                client.get(path)?,
                &[("members", MEMBER_CLIENTS), ("queues", CONSUMER_QUEUES)],
            ));
        }
        let settings = ConsumerGroupSettings {
            enabled: self.enabled,
            ordered: self.ordered,
            max_retries: self.max_retries,
            retry_policy: self.retry_delays.map(|delays| RetryPolicy {
                delays,
                ..RetryPolicy::default()
            }),
            limits: self.limit_messages.or(self.limit_bytes).map(|_| DeliveryLimits {
                messages: self.limit_messages,
                bytes: self.limit_bytes,
            }),
            ..ConsumerGroupSettings::default()
        };
        Ok((client.put(path, &settings)?, &[("", SETTINGS)]))
    }
}

/// Parses the target of a reset into the `timestamp` of its request.
fn parse_position(text: &str) -> Result<i64, String> {
    match text {
        "beginning" => Ok(0),
        "end" => Ok(-1),
        time => parse_time(time),
    }
}
