//! Implements `flotilla admin keys`, and the options of `flotilla admin topics` for compacted topics.

use clap::Args;
use flotilla_api::http::{Compaction, KeyQuery, SendRequest};
use serde_json::Value;

use super::admin_client::{AdminClient, path_part, query};
use super::table::Tables;

/// Show, set or delete the value of a key in a compacted topic.
#[derive(Debug, Args)]
pub struct KeysArgs {
    /// Topic name.
    topic: String,
    /// The key.
    key: String,
    /// Set the value to this text.
    #[arg(long, value_name = "BODY", conflicts_with = "delete")]
    put: Option<String>,
    /// Delete the key, by sending a tombstone.
    #[arg(long)]
    delete: bool,
    /// Queue number, if producers do not select the queue by the key's Java hash code.
    #[arg(long)]
    queue: Option<u32>,
}

#[derive(Debug, Args)]
pub struct CompactionOptions {
    /// Create a compacted topic, which keeps the latest message of each key; requires --put.
    #[arg(long, requires = "put", conflicts_with = "delete")]
    compact: bool,
    /// How old a message must be before it replaces earlier ones, such as 10m; requires --put.
    #[arg(long, value_name = "TIME", requires = "put", conflicts_with = "delete")]
    compaction_lag: Option<String>,
    /// How long a compacted topic keeps tombstones, such as 24h; requires --put.
    #[arg(long, value_name = "TIME", requires = "put", conflicts_with = "delete")]
    tombstones: Option<String>,
}

const VALUE: Tables = &[(
    "",
    &[
        ("queue", "queue"),
        ("offset", "offset"),
        ("message id", "message_id"),
        ("stored at", "stored_at"),
        ("body (base64)", "body_base64"),
    ],
)];
const RECEIPT: Tables = &[(
    "",
    &[("queue", "queue"), ("offset", "offset"), ("message id", "message_id")],
)];

impl KeysArgs {
    /// Runs the command. Returns the response and the tables to print from it.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let (topic, key) = (path_part(&self.topic), path_part(&self.key));
        let queue = query(&KeyQuery { queue: self.queue })?;
        let path = format!("/v1/topics/{topic}/keys/{key}?{queue}");
        let path = path.trim_end_matches('?');
        Ok(match self.put {
            Some(body) => {
                let new = SendRequest {
                    body: Some(body),
                    ..SendRequest::default()
                };
                (client.put(path, &new)?, RECEIPT)
            }
            None if self.delete => (client.delete(path)?, RECEIPT),
            None => (client.get(path)?, VALUE),
        })
    }
}

impl CompactionOptions {
    /// Returns the requested settings, if any option was given.
    pub fn into_settings(self) -> Option<Compaction> {
        let is_given = self.compact || self.compaction_lag.is_some() || self.tombstones.is_some();
        is_given.then_some(Compaction {
            lag: self.compaction_lag,
            tombstones: self.tombstones,
        })
    }
}
