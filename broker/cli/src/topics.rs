//! Defines the options of `flotilla admin topics` that change a topic, and applies them.

use anyhow::Context;
use clap::Args;
use flotilla_api::http::{Retention, Topic, TopicSettings, TopicType};
use serde::Deserialize;
use serde_json::Value;

use super::admin_client::{AdminClient, parse};
use super::columns::TOPICS;
use super::keys::CompactionOptions;
use super::table::Tables;

#[derive(Debug, Args)]
pub(super) struct TopicChange {
    /// Create or update the topic.
    #[arg(long, requires = "topic", conflicts_with = "delete")]
    put: bool,
    /// Delete the topic.
    // clap does not enforce `requires = "put"` once an option that conflicts with --put is present.
    #[arg(long, requires = "topic", conflicts_with_all = ["queues", "kind", "retention", "local_retention", "groups"])]
    delete: bool,
    /// Number of queues; requires --put.
    #[arg(long, requires = "put")]
    queues: Option<u32>,
    /// Topic type: normal, fifo, delay, transaction or lite; requires --put.
    #[arg(long = "type", value_name = "TYPE", requires = "put")]
    kind: Option<String>,
    /// Retention time, such as 72h; requires --put. The size limit of the topic is kept.
    #[arg(long, value_name = "TIME", requires = "put")]
    retention: Option<String>,
    /// Move messages to the bucket at this age, such as 24h, or stop doing so with `off`; requires --put.
    #[arg(long, value_name = "TIME", requires = "put")]
    local_retention: Option<String>,
    /// Pin the queues to these Raft groups, such as g1,g2, or unpin them with `any`; requires --put.
    #[arg(long, value_name = "GROUPS", requires = "put", value_delimiter = ',')]
    groups: Option<Vec<String>>,
    #[command(flatten)]
    compaction: CompactionOptions,
}

impl TopicChange {
    /// Changes the topic at `path` if that was requested, and otherwise shows it.
    pub(super) fn execute(self, client: &AdminClient, path: &str) -> anyhow::Result<(Value, Tables)> {
        if self.delete {
            return Ok((client.delete(path)?, &[]));
        }
        if !self.put {
            return Ok((client.get(path)?, &[("", TOPICS)]));
        }
        let retention = changed_retention(client, path, self.retention, self.local_retention)?;
        let kind = self.kind.map(|kind| TopicType::deserialize(Value::from(kind)));
        let settings = TopicSettings {
            queues: self.queues,
            kind: kind.transpose().context("--type")?,
            retention,
            groups: self
                .groups
                .map(|groups| if groups == ["any"] { Vec::new() } else { groups }),
            compaction: self.compaction.into_settings(),
            ..TopicSettings::default()
        };
        Ok((client.put(path, &settings)?, &[("", TOPICS)]))
    }
}

/// Returns the retention policy of the topic at `path` with new times, unless there are none. A request replaces the whole
/// policy, so it must repeat the rest.
fn changed_retention(
    client: &AdminClient,
    path: &str,
    time: Option<String>,
    local: Option<String>,
) -> anyhow::Result<Option<Retention>> {
    if time.is_none() && local.is_none() {
        return Ok(None);
    }
    let present = client.get_if_exists(path);
    let present = present.context("--retention: failed to read the size limit of the topic, which must be kept")?;
    let present = present.as_ref().map(parse::<Topic>).transpose()?;
    let present = present.map(|topic| topic.retention).unwrap_or_default();
    Ok(Some(Retention {
        time: time.or(present.time),
        bytes: present.bytes,
        local: local.or(present.local).filter(|local| local != "off"),
    }))
}
