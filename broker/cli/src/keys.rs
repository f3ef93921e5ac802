//! Implements `flotilla key`, which reads and writes the keys of a compacted topic.

use clap::{Args, Subcommand};
use flotilla_api::http::{KeyQuery, SendRequest};

use super::admin_client::{path_part, query};
use super::session::{Session, Verb, example};
use super::table::Tables;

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

#[derive(Debug, Subcommand)]
pub enum KeyVerb {
    /// Show the value of a key.
    #[command(after_help = example("key get prices apple"))]
    Get(KeySelection),
    /// Set the value of a key.
    #[command(after_help = example("key set prices apple 0.50"))]
    Set {
        #[command(flatten)]
        key: KeySelection,
        /// The value, as text.
        value: String,
    },
    /// Delete a key, by sending a tombstone.
    #[command(after_help = example("key delete prices apple"))]
    Delete(KeySelection),
}

#[derive(Debug, Args)]
pub struct KeySelection {
    /// Topic name.
    topic: String,
    /// The key.
    key: String,
    /// Queue number, if producers do not select the queue by the key's Java hash code.
    #[arg(long)]
    queue: Option<u32>,
}

impl Verb for KeyVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        match self {
            Self::Get(key) => session.print(&client.get(&key.path()?)?, VALUE),
            Self::Set { key, value } => {
                let new = SendRequest {
                    body: Some(value),
                    ..SendRequest::default()
                };
                session.print(&client.put(&key.path()?, &new)?, RECEIPT)
            }
            Self::Delete(key) => session.print(&client.delete(&key.path()?)?, RECEIPT),
        }
    }
}

impl KeySelection {
    fn path(&self) -> anyhow::Result<String> {
        let (topic, key) = (path_part(&self.topic), path_part(&self.key));
        let queue = query(&KeyQuery { queue: self.queue })?;
        let path = format!("/v1/topics/{topic}/keys/{key}?{queue}");
        Ok(path.trim_end_matches('?').to_owned())
    }
}
