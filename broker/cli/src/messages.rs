//! Implements `flotilla message` and `flotilla transaction`.

use clap::{Args, Subcommand};
use flotilla_api::http::{MessageQuery, WaitingQuery};
use serde_json::{Value, json};

use super::admin_client::{path_part, query};
use super::columns::MESSAGES;
use super::session::{Session, Verb, example};
use super::table::{Column, parse_time};

pub(super) const WAITING: &[Column] = &[
    ("message id", "message_id"),
    ("produced at", "born_at"),
    ("waits for", "waits_for"),
    ("due at", "due_at"),
    ("checks", "checks"),
    ("producer group", "producer_group"),
    ("keys", "keys"),
    ("unique key", "unique_key"),
];

#[derive(Debug, Subcommand)]
pub enum MessageVerb {
    /// Look up stored messages by id, key, offset or time.
    #[command(after_help = example("message find --topic orders --key order-17"))]
    Find(MessageSelection),
    /// List the delayed and half messages of a topic. `message find --id` shows a body.
    #[command(after_help = example("message list-waiting orders"))]
    ListWaiting(WaitingSelection),
}

#[derive(Debug, Args)]
pub struct MessageSelection {
    /// Topic name.
    #[arg(long)]
    topic: Option<String>,
    /// Queue number.
    #[arg(long)]
    queue: Option<u32>,
    /// Queue offset.
    #[arg(long)]
    offset: Option<i64>,
    /// Message key.
    #[arg(long, conflicts_with_all = ["queue", "offset"])]
    key: Option<String>,
    /// Message ID. An ID that the producer assigned also needs --topic.
    #[arg(long, conflicts_with_all = ["queue", "offset", "key"])]
    id: Option<String>,
    /// Earliest store time, in RFC 3339 or in milliseconds since the Unix epoch.
    #[arg(long, value_parser = parse_time)]
    since: Option<i64>,
    /// Latest store time of a search by key, in the same formats.
    #[arg(long, value_parser = parse_time, requires = "key")]
    until: Option<i64>,
    /// Maximum number of messages, up to 100.
    #[arg(long)]
    max: Option<usize>,
}

#[derive(Debug, Args)]
pub struct WaitingSelection {
    /// Topic name.
    pub(super) topic: String,
    /// Maximum number of messages, up to 256.
    #[arg(long)]
    max: Option<usize>,
}

#[derive(Debug, Subcommand)]
pub enum TransactionVerb {
    /// List the half messages of a topic whose transaction is undecided.
    #[command(after_help = example("transaction list-undecided orders"))]
    ListUndecided(WaitingSelection),
    /// Check a transaction with its producers again, from the first check on.
    #[command(after_help = example("transaction resume orders 7F00000100002A9F0000000000001A40"))]
    Resume(HalfMessage),
    /// Commit a transaction, so that its message is delivered.
    #[command(after_help = example("transaction commit orders 7F00000100002A9F0000000000001A40"))]
    Commit(HalfMessage),
    /// Roll back a transaction, so that its message is never delivered.
    #[command(after_help = example("transaction rollback orders 7F00000100002A9F0000000000001A40"))]
    Rollback(HalfMessage),
}

#[derive(Debug, Args)]
pub struct HalfMessage {
    /// Topic name.
    pub(super) topic: String,
    /// ID of the half message.
    pub(super) id: String,
}

impl Verb for MessageVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        match self {
            Self::ListWaiting(selection) => selection.list(session, false),
            Self::Find(selection) => {
                let is_by_key = selection.key.is_some();
                let selected = query(&selection.into_query())?;
                let mut response = session.client.get(&format!("/v1/messages?{selected}"))?;
                if is_by_key && !session.as_json && response["truncated"] == true {
                    eprintln!("the list is incomplete: {}", why_incomplete(&response));
                    // Replaces the general note.
                    response["truncated"] = false.into();
                }
                match response["items"].is_array() {
                    true => session.print(&response, &[("items", MESSAGES)]),
                    false => session.print(&response, &[("", MESSAGES)]),
                }
            }
        }
    }
}

/// Explains a truncated search by key, and how to get the rest.
fn why_incomplete(response: &Value) -> String {
    let items = response["items"].as_array().into_iter().flatten();
    let times: Vec<i64> = items.filter_map(|item| item["stored_at"].as_i64()).collect();
    match times[..] {
        _ if response["stale"] == true => {
            "a Raft group could not be read from its leader; search again when `flotilla cluster health` passes"
                .to_owned()
        }
        [newest, .., oldest] if newest > oldest => {
            format!("older messages are not listed; continue with --until {oldest}")
        }
        // The same end time would return the same list.
        [.., time] => format!(
            "continue with --until {} for older messages, and with --queue and --offset for more of this millisecond",
            time - 1
        ),
        [] => "not all messages were searched; narrow the search with --since or --until".to_owned(),
    }
}

impl Verb for TransactionVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let (HalfMessage { topic, id }, decision) = match self {
            Self::ListUndecided(selection) => return selection.list(session, true),
            Self::Resume(message) => (message, "resume"),
            Self::Commit(message) => (message, "commit"),
            Self::Rollback(message) => (message, "rollback"),
        };
        let path = format!("{}/{}/{decision}", waiting_path(&topic), path_part(&id));
        session.print(&session.client.post(&path, &json!({}))?, &[])
    }
}

impl WaitingSelection {
    fn list(self, session: &Session, undecided: bool) -> anyhow::Result<()> {
        let max = self.max;
        let path = format!(
            "{}?{}",
            waiting_path(&self.topic),
            query(&WaitingQuery { undecided, max })?
        );
        session.print(&session.client.get(&path)?, &[("items", WAITING)])
    }
}

fn waiting_path(topic: &str) -> String {
    format!("/v1/topics/{}/waiting", path_part(topic))
}

impl MessageSelection {
    fn into_query(self) -> MessageQuery {
        MessageQuery {
            topic: self.topic,
            queue: self.queue,
            offset: self.offset,
            key: self.key,
            id: self.id,
            since: self.since,
            until: self.until,
            max: self.max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_search_by_key_names_its_cause() {
        let items = json!([{ "stored_at": 9 }, { "stored_at": 7 }]);
        for (response, says) in [
            (json!({ "items": items }), "--until 7"),
            (
                json!({ "items": items, "stale": true }),
                "a Raft group could not be read",
            ),
            (
                json!({ "items": [{ "stored_at": 7 }, { "stored_at": 7 }] }),
                "--until 6",
            ),
            (json!({ "items": [] }), "--since"),
        ] {
            assert!(why_incomplete(&response).contains(says), "{response}");
        }
    }
}
