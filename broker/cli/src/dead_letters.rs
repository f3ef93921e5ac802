//! Implements `flotilla dead-letter`, which lists or resends messages that exceeded the retry limit.

use clap::{Args, Subcommand};
use flotilla_api::http::{DeadLetterQuery, DeadLetterResend};

use super::admin_client::{path_part, query};
use super::outcome::all_resent;
use super::session::{Session, Verb, example};
use super::table::{Column, TEXT_BODY};

pub(super) const DEAD_LETTERS: &[Column] = &[
    ("queue", "queue"),
    ("offset", "offset"),
    ("from topic", "original_topic"),
    ("id there", "original_message_id"),
    ("keys", "keys"),
    ("stored at", "stored_at"),
    TEXT_BODY,
];
pub(super) const RESENT: &[Column] = &[
    ("queue", "queue"),
    ("offset", "offset"),
    ("to topic", "topic"),
    ("new message id", "message_id"),
    ("problem", "problem"),
];
pub(super) const NEXT: &[Column] = &[("next queue", "queue"), ("next offset", "offset")];

#[derive(Debug, Subcommand)]
pub enum DeadLetterVerb {
    /// List the messages that exceeded the retry limit of a consumer group.
    #[command(after_help = example("dead-letter list billing"))]
    List(DeadLetterSelection),
    /// Resend dead letters to their original topic: the message at --offset, or up to --max messages starting there.
    /// Without --offset, starts at the oldest. Fails if there is none at --offset, or if any of them is not resent.
    #[command(after_help = example("dead-letter resend billing --only-group --max 100"))]
    Resend {
        #[command(flatten)]
        selection: DeadLetterSelection,
        /// Resend to this consumer group alone, as retries. Without it, every consumer group of the topic gets the messages.
        #[arg(long)]
        only_group: bool,
    },
}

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
}

impl Verb for DeadLetterVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let (Self::List(selection) | Self::Resend { selection, .. }) = &self;
        let path = format!(
            "/v1/consumer-groups/{}/dead-letters",
            path_part(&selection.consumer_group)
        );
        let DeadLetterSelection { queue, offset, max, .. } = *selection;
        let Self::Resend { only_group, .. } = self else {
            let selected = query(&DeadLetterQuery { queue, offset, max })?;
            let response = session.client.get(&format!("{path}?{selected}"))?;
            return match response["next"].is_null() {
                true => session.print(&response, &[("items", DEAD_LETTERS)]),
                false => session.print(&response, &[("items", DEAD_LETTERS), ("next", NEXT)]),
            };
        };
        let resend = DeadLetterResend {
            queue,
            offset,
            max,
            only_group,
        };
        let response = session.client.post(&format!("{path}/resend"), &resend)?;
        match response["next"].is_null() {
            true => session.print(&response, &[("items", RESENT)])?,
            false => session.print(&response, &[("items", RESENT), ("next", NEXT)])?,
        }
        all_resent(&response)
    }
}
