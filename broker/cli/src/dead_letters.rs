//! Implements `flotilla admin dead-letters`, which lists or resends messages that exceeded the retry limit.

use clap::Args;
use flotilla_api::http::{DeadLetterQuery, DeadLetterResend};
use serde_json::Value;

use super::admin_client::{AdminClient, path_part, query};
use super::table::{Column, TEXT_BODY};

/// Selects the dead letters to list or resend.
#[derive(Debug, Args)]
pub struct DeadLetterSelection {
    /// Consumer group name.
    consumer_group: String,
    /// Queue of the dead-letter topic.
    #[arg(long)]
    queue: Option<u32>,
    /// Queue offset in the dead-letter topic.
    #[arg(long)]
    offset: Option<i64>,
    /// Maximum number of messages, up to 100.
    #[arg(long)]
    max: Option<usize>,
    /// Resend to the original topic: the message at --offset, or up to --max messages starting there. Fails if any
    /// of them is not resent.
    #[arg(long)]
    resend: bool,
    /// Resend to this consumer group alone, as retries. Without it, every consumer group of the topic gets the messages.
    #[arg(long, requires = "resend")]
    only_group: bool,
}

pub const DEAD_LETTERS: &[Column] = &[
    ("queue", "queue"),
    ("offset", "offset"),
    ("from topic", "original_topic"),
    ("id there", "original_message_id"),
    ("keys", "keys"),
    ("stored at", "stored_at"),
    TEXT_BODY,
];
pub const RESENT: &[Column] = &[
    ("queue", "queue"),
    ("offset", "offset"),
    ("to topic", "topic"),
    ("new message id", "message_id"),
    ("problem", "problem"),
];
pub const NEXT: &[Column] = &[("next queue", "queue"), ("next offset", "offset")];

impl DeadLetterSelection {
    /// Returns true if `--resend` was given.
    pub fn resends(&self) -> bool {
        self.resend
    }

    /// Runs the command and returns the response.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<Value> {
        let path = format!("/v1/consumer-groups/{}/dead-letters", path_part(&self.consumer_group));
        let Self {
            queue,
            offset,
            max,
            only_group,
            ..
        } = self;
        if self.resend {
            return client.post(
                &format!("{path}/resend"),
                &DeadLetterResend {
                    queue,
                    offset,
                    max,
                    only_group,
                },
            );
        }
        client.get(&format!("{path}?{}", query(&DeadLetterQuery { queue, offset, max })?))
    }
}
