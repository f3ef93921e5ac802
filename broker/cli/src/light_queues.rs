//! Implements `flotilla light-queue`.

use clap::{Args, Subcommand};
use flotilla_api::http::LightQueueQuery;

use super::admin_client::{path_part, query};
use super::session::{Session, Verb, example};
use super::table::Tables;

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

#[derive(Debug, Subcommand)]
pub enum LightQueueVerb {
    /// List the light queues of a lite topic.
    #[command(after_help = example("light-queue list chat --prefix room-"))]
    List {
        /// Topic name.
        topic: String,
        #[command(flatten)]
        page: LightQueuePage,
    },
    /// Show a light queue with its consumer groups.
    #[command(after_help = example("light-queue describe chat room-7"))]
    Describe {
        /// Topic name.
        topic: String,
        /// Light queue name.
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct LightQueuePage {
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

impl Verb for LightQueueVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let path = |topic: &str| format!("/v1/topics/{}/light-queues", path_part(topic));
        let (path, tables) = match self {
            Self::List { topic, page } => {
                let LightQueuePage { prefix, after, max } = page;
                let selected = query(&LightQueueQuery { prefix, after, max })?;
                (format!("{}?{selected}", path(&topic)), LIST)
            }
            Self::Describe { topic, name } => (format!("{}/{}", path(&topic), path_part(&name)), ONE),
        };
        session.print(&session.client.get(&path)?, tables)
    }
}
