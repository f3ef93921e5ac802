//! Resends dead letters to their original topics, or to their consumer group alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_access::permissions::{self, PermissionCheck};
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::DeadLetterResend;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::dead_letters;
use flotilla_http::problem::Problem;
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::{count, counted};
use super::super::links;
use super::super::list::table;
use super::super::text::text;
use super::{FormAction, Preview, choice, field, number};

/// Maximum number of failed dead letters listed in an error.
const FAILURES_LISTED_MAX: usize = 5;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ResendDeadLetters {
    group: String,
    queue: String,
    offset: String,
    max: String,
    to: String,
}

impl ResendDeadLetters {
    fn request(&self) -> Result<DeadLetterResend, Problem> {
        Ok(DeadLetterResend {
            queue: number("Queue", &self.queue)?,
            offset: number("Offset", &self.offset)?,
            max: number("Count", &self.max)?.or(Some(1)),
            only_group: self.to == "group",
        })
    }
}

impl FormAction for ResendDeadLetters {
    const PATH: &'static str = "/console/resend-dead-letters";
    const AREA: &'static str = links::CONSUMERS;
    const TITLE: &'static str = "Resend dead letters";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("group", "Consumer group", &self.group, ""))
            (field("queue", "Dead-letter queue", &self.queue, "Leave empty for the first queue."))
            (field("offset", "Offset", &self.offset, "The offset of the first dead letter. Leave empty for the oldest."))
            (field("max", "Count", &self.max, "Up to 100, starting at that offset. Leave empty for one."))
            (choice("to", "Deliver to", &self.to, &[("topic", "Every consumer group of the original topic"), ("group", "Only this consumer group")]))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Update], Resource::Group(self.group.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, principal: &Principal) -> Result<Preview, Problem> {
        let group = self.group.trim();
        let (letters, _) = dead_letters::select(broker, group, self.request()?).await?.value;
        let Some(first) = letters.first() else {
            return Err(Problem::not_found(format!("{group} has no dead letters at that position.")).refused());
        };
        let mut by_topic: BTreeMap<Option<String>, u32> = BTreeMap::new();
        for letter in &letters {
            *by_topic.entry(dead_letters::original_topic(letter)).or_default() += 1;
        }
        let only_group = self.request()?.only_group;
        let effect = |topic: &str| match principal.preview(|may| permissions::publish(topic, may)) {
            _ if only_group => html! { "delivered to this consumer group only" },
            Ok(()) => html! { "delivered to every consumer group of the topic" },
            Err(denied) => html! { "cannot be sent: " (text(&denied.to_string())) },
        };
        let rows = html! {
            @for (topic, letters) in &by_topic {
                tr {
                    @match topic {
                        Some(topic) => { th scope="row" { (links::topic(topic)) } td.number { (count(*letters)) } td { (effect(topic)) } },
                        None => { th scope="row" { "–" } td.number { (count(*letters)) } td { "original topic unknown" } },
                    }
                }
            }
        };
        Ok(Preview {
            summary: html! {
                (counted(letters.len() as u64, "dead letter")) " of " (text(group))
                ", starting at offset " (count(first.offset)) " of queue " (first.queue) ","
                @if only_group { " will be resent to it as retries." } @else { " will be resent to their original topics as new messages." }
                " They also remain in the dead-letter queue."
            },
            details: table("Topics", &["Topic", "#Messages", ""], &rows),
        })
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let (letters, _) = dead_letters::select(broker, self.group.trim(), self.request()?)
            .await?
            .value;
        let positions = letters
            .iter()
            .map(|letter| format!("{}/{} ", letter.queue, letter.offset));
        Ok(positions.collect())
    }

    async fn execute(self, broker: &Arc<Broker>, principal: &Principal) -> Result<String, Problem> {
        let sent = dead_letters::resend(broker, self.group.trim(), self.request()?, principal).await?;
        let all = &sent.body.items;
        let failed = all.iter().filter_map(|letter| Some((letter, letter.problem.as_ref()?)));
        let reasons: Vec<String> = failed
            .map(|(letter, problem)| format!("offset {} of queue {}: {problem}", letter.offset, letter.queue))
            .collect();
        if !reasons.is_empty() {
            let (done, named) = (
                all.len() - reasons.len(),
                &reasons[..reasons.len().min(FAILURES_LISTED_MAX)],
            );
            let detail = format!("Resent {done} of {}. Failed: {}", all.len(), named.join("; "));
            return Err(Problem::new(StatusCode::CONFLICT, detail));
        }
        Ok(match &all[..] {
            [letter] => links::message_address(letter.message_id.as_deref().unwrap_or_default()),
            letters => {
                let topic = letters.iter().find_map(|letter| letter.topic.as_deref());
                links::newest_address(topic.unwrap_or_default())
            }
        })
    }
}
