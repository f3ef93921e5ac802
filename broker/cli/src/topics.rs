//! Implements `flotilla topic`.

use anyhow::Context;
use clap::{Args, Subcommand};
use flotilla_api::http::{Compaction, Retention, Topic, TopicSettings, TopicType};
use serde::Deserialize;
use serde_json::Value;

use super::admin_client::{AdminClient, parse};
use super::columns::TOPICS;
use super::outcome::print_warnings;
use super::resource::{PutMode, Resource};
use super::session::{Session, Verb, example};

#[derive(Debug, Subcommand)]
pub enum TopicVerb {
    /// Create a topic.
    #[command(after_help = example("topic create orders --queues 12 --retention 72h"))]
    Create {
        /// Topic name.
        topic: String,
        #[command(flatten)]
        options: TopicOptions,
        /// If the topic exists, leave it as it is and succeed.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List the topics.
    #[command(after_help = example("topic list"))]
    List,
    /// Show the settings of a topic.
    #[command(after_help = example("topic describe orders"))]
    Describe {
        /// Topic name.
        topic: String,
    },
    /// Change the given settings of a topic, and keep the others.
    #[command(after_help = example("topic update orders --queues 24"))]
    Update {
        /// Topic name.
        topic: String,
        #[command(flatten)]
        options: TopicOptions,
    },
    /// Delete a topic and its messages.
    #[command(after_help = example("topic delete orders"))]
    Delete {
        /// Topic name.
        topic: String,
    },
    #[command(skip)]
    Upsert { topic: String, options: TopicOptions },
}

#[derive(Debug, Args)]
pub struct TopicOptions {
    /// Number of queues.
    #[arg(long)]
    queues: Option<u32>,
    /// Topic type: normal, fifo, delay, transaction or lite.
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Retention time, such as 72h. The size limit of the topic is kept.
    #[arg(long, value_name = "TIME")]
    retention: Option<String>,
    /// Move messages to the bucket at this age, such as 24h, or stop doing so with `off`.
    #[arg(long, value_name = "TIME")]
    local_retention: Option<String>,
    /// Pin the queues to these Raft groups, such as g1,g2, or unpin them with `any`.
    #[arg(long, value_name = "GROUPS", value_delimiter = ',')]
    groups: Option<Vec<String>>,
    /// Create a compacted topic, which keeps the latest message of each key.
    #[arg(long)]
    compact: bool,
    /// How old a message of a compacted topic must be before it replaces earlier ones, such as 10m.
    #[arg(long, value_name = "TIME")]
    compaction_lag: Option<String>,
    /// How long a compacted topic keeps tombstones, such as 24h.
    #[arg(long, value_name = "TIME")]
    tombstones: Option<String>,
}

impl Verb for TopicVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let resource = |topic| Resource::new("topic", topic);
        let response = match self {
            Self::List => {
                let response = client.get("/v1/topics")?;
                session.print(&response, &[("items", TOPICS)])?;
                return print_warnings(&response);
            }
            Self::Delete { topic } => return session.print(&client.delete(&resource(topic).path)?, &[]),
            Self::Describe { topic } => client.get(&resource(topic).path)?,
            Self::Create {
                topic,
                options,
                if_not_exists,
            } => options.put(client, &resource(topic), PutMode::create(if_not_exists))?,
            Self::Update { topic, options } => options.put(client, &resource(topic), PutMode::Update)?,
            Self::Upsert { topic, options } => options.put(client, &resource(topic), PutMode::Upsert)?,
        };
        session.print(&response, &[("", TOPICS)])?;
        print_warnings(&response)
    }
}

impl TopicOptions {
    fn put(self, client: &AdminClient, topic: &Resource, mode: PutMode) -> anyhow::Result<Value> {
        topic.put(client, mode, || {
            let retention = changed_retention(client, &topic.path, self.retention, self.local_retention)?;
            let kind = self.kind.map(|kind| TopicType::deserialize(Value::from(kind)));
            let is_compacted = self.compact || self.compaction_lag.is_some() || self.tombstones.is_some();
            let settings = TopicSettings {
                queues: self.queues,
                kind: kind.transpose().context("--type")?,
                retention,
                groups: self
                    .groups
                    .map(|groups| if groups == ["any"] { Vec::new() } else { groups }),
                compaction: is_compacted.then_some(Compaction {
                    lag: self.compaction_lag,
                    tombstones: self.tombstones,
                }),
                ..TopicSettings::default()
            };
            client.put(&topic.path, &settings)
        })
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
