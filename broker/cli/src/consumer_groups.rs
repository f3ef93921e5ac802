//! Implements `flotilla consumer-group`.

use clap::{Args, Subcommand};
use flotilla_api::http::{ConsumerGroup, ConsumerGroupSettings, DeliveryLimits, Items, OffsetReset, RetryPolicy};
use serde_json::Value;

use super::admin_client::{parse, path_part};
use super::columns::{CONSUMER_GROUPS, CONSUMER_QUEUES, MEMBER_CLIENTS};
use super::outcome::print_warnings;
use super::resource::{PutMode, Resource};
use super::session::{Session, Verb, example};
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
const PROGRESS: Tables = &[("members", MEMBER_CLIENTS), ("queues", CONSUMER_QUEUES)];

#[derive(Debug, Subcommand)]
pub enum ConsumerGroupVerb {
    /// Create a consumer group.
    #[command(after_help = example("consumer-group create billing --max-retries 5"))]
    Create {
        /// Consumer group name.
        consumer_group: String,
        #[command(flatten)]
        options: ConsumerGroupOptions,
        /// If the consumer group exists, leave it as it is and succeed.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List the consumer groups with their lag.
    #[command(after_help = example("consumer-group list"))]
    List,
    /// Show the members, offsets and lag of a consumer group.
    #[command(after_help = example("consumer-group describe billing"))]
    Describe {
        /// Consumer group name.
        consumer_group: String,
    },
    /// Change the given settings of a consumer group, and keep the others.
    #[command(after_help = example("consumer-group update billing --retry-delays 1s,5s,1m"))]
    Update {
        /// Consumer group name.
        consumer_group: String,
        #[command(flatten)]
        options: ConsumerGroupOptions,
    },
    /// Delete a consumer group and its consumer offsets. It must have no members.
    #[command(after_help = example("consumer-group delete billing"))]
    Delete {
        /// Consumer group name.
        consumer_group: String,
    },
    /// Reset a consumer group's offsets in one topic. The reset shows as pending until the consumers have adopted it.
    #[command(after_help = example("consumer-group reset-offsets billing --topic orders --to end"))]
    ResetOffsets {
        /// Consumer group name.
        consumer_group: String,
        /// Topic name.
        #[arg(long)]
        topic: String,
        /// Where to resume: `beginning`, `end`, or a time in RFC 3339 or in milliseconds since the Unix epoch.
        #[arg(long, value_name = "POSITION", value_parser = parse_position, required_unless_present = "offset")]
        to: Option<i64>,
        /// Reset only this queue.
        #[arg(long)]
        queue: Option<u32>,
        /// Resume at this offset of that queue, instead of --to.
        #[arg(long, requires = "queue", conflicts_with = "to")]
        offset: Option<i64>,
    },
    /// Delete a consumer group's offsets in one topic. No member may subscribe to it.
    #[command(after_help = example("consumer-group delete-offsets billing --topic legacy"))]
    DeleteOffsets {
        /// Consumer group name.
        consumer_group: String,
        /// Topic name.
        #[arg(long)]
        topic: String,
    },
    #[command(skip)]
    Upsert {
        consumer_group: String,
        options: ConsumerGroupOptions,
    },
}

#[derive(Debug, Args)]
pub struct ConsumerGroupOptions {
    /// Whether the group may consume.
    #[arg(long, value_name = "BOOL")]
    enabled: Option<bool>,
    /// Whether POP and gRPC consumers receive messages in order.
    #[arg(long, value_name = "BOOL")]
    ordered: Option<bool>,
    /// Retries before a message becomes a dead letter. Java push consumers over remoting use their own `maxReconsumeTimes` instead.
    #[arg(long, value_name = "COUNT")]
    max_retries: Option<u32>,
    /// Delays between retries, such as 1s,5s,1m.
    #[arg(long, value_name = "DELAYS", value_delimiter = ',')]
    retry_delays: Option<Vec<String>>,
    /// Messages delivered per second, or 0 for no limit. Without --limit-bytes, removes that limit.
    #[arg(long, value_name = "COUNT")]
    limit_messages: Option<u64>,
    /// Bytes delivered per second, or 0 for no limit. Without --limit-messages, removes that limit.
    #[arg(long, value_name = "BYTES")]
    limit_bytes: Option<u64>,
}

impl Verb for ConsumerGroupVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let resource = |name| Resource::new("consumer-group", name);
        let put = |name, options: ConsumerGroupOptions, mode| {
            let group = resource(name);
            let response = group.put(client, mode, || client.put(&group.path, &options.into_settings()))?;
            anyhow::Ok((response, &[("", SETTINGS)] as Tables))
        };
        let (response, tables): (Value, Tables) = match self {
            Self::List => {
                let mut response = client.get("/v1/consumer-groups")?;
                add_group_totals(&mut response, session.as_json)?;
                (response, &[("items", CONSUMER_GROUPS)])
            }
            Self::Describe { consumer_group } => (client.get(&resource(consumer_group).path)?, PROGRESS),
            Self::Create {
                consumer_group,
                options,
                if_not_exists,
            } => put(consumer_group, options, PutMode::create(if_not_exists))?,
            Self::Update {
                consumer_group,
                options,
            } => put(consumer_group, options, PutMode::Update)?,
            Self::Upsert {
                consumer_group,
                options,
            } => put(consumer_group, options, PutMode::Upsert)?,
            Self::Delete { consumer_group } => (client.delete(&resource(consumer_group).path)?, &[]),
            Self::ResetOffsets {
                consumer_group,
                topic,
                to,
                queue,
                offset,
            } => {
                let path = resource(consumer_group).path;
                let reset = OffsetReset {
                    topic,
                    queue,
                    offset,
                    timestamp: to,
                };
                client.post(&format!("{path}/reset"), &reset)?;
                (client.get(&path)?, PROGRESS)
            }
            Self::DeleteOffsets { consumer_group, topic } => {
                let path = format!("{}/offsets/{}", resource(consumer_group).path, path_part(&topic));
                (client.delete(&path)?, &[])
            }
        };
        if !session.as_json && response.get("lag") == Some(&Value::Null) && tables == PROGRESS {
            eprintln!("the total lag is unknown, because not all queues could be counted");
        }
        session.print(&response, tables)?;
        print_warnings(&response)
    }
}

impl ConsumerGroupOptions {
    fn into_settings(self) -> ConsumerGroupSettings {
        ConsumerGroupSettings {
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
        }
    }
}

/// Adds the derived columns, total lag and member count, to each consumer group. In JSON, an unknown lag stays null.
fn add_group_totals(response: &mut Value, as_json: bool) -> anyhow::Result<()> {
    let groups: Items<ConsumerGroup> = parse(response)?;
    let shown = response["items"].as_array_mut().into_iter().flatten();
    for (shown, group) in shown.zip(groups.items) {
        let counted: i64 = group.queues.iter().map(|queue| queue.lag).sum();
        shown["lag"] = match shown.get("lag") {
            Some(Value::Null) if as_json => Value::Null,
            Some(Value::Null) if counted == 0 => "unknown".into(),
            Some(Value::Null) => format!(">={counted}").into(),
            _ => counted.into(),
        };
        shown["members_online"] = group.members.len().into();
    }
    Ok(())
}

/// Parses the target of a reset into the `timestamp` of its request.
pub(super) fn parse_position(text: &str) -> Result<i64, String> {
    match text {
        "beginning" => Ok(0),
        "end" => Ok(-1),
        time => parse_time(time),
    }
}
