//! Implements `flotilla admin light-queues`.

use clap::Args;
use flotilla_api::http::LightQueueQuery;
use serde_json::Value;

use super::admin_client::{AdminClient, path_part, query};
use super::table::Tables;

/// List the light queues of a lite topic, or show one with its consumer groups.
#[derive(Debug, Args)]
pub struct LightQueuesArgs {
    /// Topic name.
    topic: String,
    /// Light queue to show.
    #[arg(conflicts_with_all = ["prefix", "after", "max"])]
    name: Option<String>,
    /// List only names that start with this text.
    #[arg(long)]
    prefix: Option<String>,
    /// List only names that sort after this one.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Maximum number of light queues, up to 1,000. Defaults to 100.
    #[arg(long)]
    max: Option<usize>,
}

const LIST: Tables = &[(
    "items",
    &[
        ("light queue", "name"),
        ("queue", "queue"),
        ("first", "first_offset"),
        ("last", "last_offset"),
    ],
)];
const ONE: Tables = &[
    (
        "",
        &[
            ("light queue", "name"),
            ("queue", "queue"),
            ("first", "first_offset"),
            ("last", "last_offset"),
            ("messages", "messages"),
        ],
    ),
    (
        "consumer_groups",
        &[
            ("consumer group", "group"),
            ("consumer offset", "offset"),
            ("lag", "lag"),
        ],
    ),
];

impl LightQueuesArgs {
    /// Runs the command. Returns the response and the tables to print from it.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let path = format!("/v1/topics/{}/light-queues", path_part(&self.topic));
        if let Some(name) = &self.name {
            return Ok((client.get(&format!("{path}/{}", path_part(name)))?, ONE));
        }
        let Self { prefix, after, max, .. } = self;
        let selected = query(&LightQueueQuery { prefix, after, max })?;
        Ok((client.get(&format!("{path}?{selected}"))?, LIST))
    }
}
