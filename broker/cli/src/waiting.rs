//! Implements `flotilla admin waiting`.

use clap::Args;
use flotilla_api::http::WaitingQuery;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, path_part, query};
use super::table::{Column, Tables};

/// List the delayed and half messages of a topic, or resolve a transaction. `messages --id` shows a body.
#[derive(Debug, Args)]
pub struct WaitingArgs {
    /// Topic name.
    topic: String,
    /// List only half messages whose transaction is undecided.
    #[arg(long, conflicts_with = "decision")]
    undecided: bool,
    /// Maximum number of messages, up to 256.
    #[arg(long, conflicts_with = "decision")]
    max: Option<usize>,
    /// Ask the producers about the transaction of this message again, from the first check on.
    #[arg(long, value_name = "ID", group = "decision")]
    resume: Option<String>,
    /// Commit the transaction of this message, so that it is delivered.
    #[arg(long, value_name = "ID", group = "decision")]
    commit: Option<String>,
    /// Roll back the transaction of this message, so that it is never delivered.
    #[arg(long, value_name = "ID", group = "decision")]
    rollback: Option<String>,
}

pub const WAITING: &[Column] = &[
    ("message id", "message_id"),
    ("produced at", "born_at"),
    ("waits for", "waits_for"),
    ("due at", "due_at"),
    ("checks", "checks"),
    ("producer group", "producer_group"),
    ("keys", "keys"),
];

impl WaitingArgs {
    /// Runs the command. Returns the response and the tables to print from it.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let path = format!("/v1/topics/{}/waiting", path_part(&self.topic));
        for (decision, id) in [
            ("resume", self.resume),
            ("commit", self.commit),
            ("rollback", self.rollback),
        ] {
            if let Some(id) = id {
                return Ok((
                    client.post(&format!("{path}/{}/{decision}", path_part(&id)), &json!({}))?,
                    &[],
                ));
            }
        }
        let selected = query(&WaitingQuery {
            undecided: self.undecided,
            max: self.max,
        })?;
        Ok((client.get(&format!("{path}?{selected}"))?, &[("items", WAITING)]))
    }
}
