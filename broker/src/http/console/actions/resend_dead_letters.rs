//! Sends dead letters to their topics again.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_api::http::DeadLetterResend;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::super::super::admission::By;
use super::super::super::dead_letters;
use super::super::super::problem::Problem;
use super::super::figures::count;
use super::super::links;
use super::super::list::table;
use super::super::text::text;
use super::{Action, Preview, field, number};
use crate::access::needs::{self, May};
use crate::access::{self, Denied, Resource};
use crate::cluster::Broker;

/// Most dead letters that are named when they could not be sent.
const NAMED_MAX: usize = 5;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResendDeadLetters {
    group: String,
    queue: String,
    offset: String,
    max: String,
}

impl ResendDeadLetters {
    fn wish(&self) -> Result<DeadLetterResend, Problem> {
        // One alone is the one at that offset, and no other behind it.
        let max = number("How many", &self.max)?.filter(|max| *max != 1);
        Ok(DeadLetterResend {
            queue: number("Queue", &self.queue)?,
            offset: Some(number("Offset", &self.offset)?.unwrap_or_default()),
            max,
        })
    }
}

impl Action for ResendDeadLetters {
    const PATH: &'static str = "/console/resend-dead-letters";
    const AREA: &'static str = links::CONSUMERS;
    const TITLE: &'static str = "Send dead letters again";

    fn fields(&self) -> Markup {
        html! {
            (field("group", "Consumer group", &self.group, ""))
            (field("queue", "Queue of its dead letters", &self.queue, "The first one if empty."))
            (field("offset", "Offset", &self.offset, "Of the first dead letter."))
            (field("max", "How many", &self.max, "Up to 100, from there on. That one alone if empty."))
        }
    }

    fn needs(&self, may: &mut May<'_>) -> Result<(), Denied> {
        may(&[access::Action::Update], Resource::Group(self.group.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, by: &By) -> Result<Preview, Problem> {
        let group = self.group.trim();
        let (letters, _) = dead_letters::chosen(broker, group, self.wish()?).await?.value;
        if letters.is_empty() {
            return Err(Problem::not_found(format!("{group} has no dead letters there.")).refused());
        }
        let mut by_topic: BTreeMap<Option<String>, u32> = BTreeMap::new();
        for letter in &letters {
            *by_topic.entry(dead_letters::topic_of(letter)).or_default() += 1;
        }
        let becomes = |topic: &str| match by.ask(|may| needs::publish(topic, may)) {
            Ok(()) => html! { "every consumer group of that topic gets them" },
            Err(denied) => html! { "they cannot be sent: " (text(&denied.to_string())) },
        };
        let rows = html! {
            @for (topic, letters) in &by_topic {
                tr {
                    @match topic {
                        Some(topic) => { th scope="row" { (links::topic(topic)) } td.number { (count(*letters)) } td { (becomes(topic)) } },
                        None => { th scope="row" { "–" } td.number { (count(*letters)) } td { "they do not say where they are from" } },
                    }
                }
            }
        };
        Ok(Preview {
            summary: html! {
                (letters.len()) " dead letters of " (text(group)) " will be sent to their topics again, as new messages. The dead \
                letters themselves stay where they are."
            },
            details: table("Topics", &["To", "#Messages", ""], &rows),
        })
    }

    async fn seen(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let (letters, _) = dead_letters::chosen(broker, self.group.trim(), self.wish()?)
            .await?
            .value;
        let places = letters
            .iter()
            .map(|letter| format!("{}/{} ", letter.queue, letter.offset));
        Ok(places.collect())
    }

    async fn carry_out(self, broker: &Arc<Broker>, by: &By) -> Result<String, Problem> {
        let sent = dead_letters::resend(broker, self.group.trim(), self.wish()?, by).await?;
        let all = &sent.body.items;
        let failed = all.iter().filter_map(|letter| Some((letter, letter.problem.as_ref()?)));
        let reasons: Vec<String> = failed
            .map(|(letter, problem)| format!("offset {} of queue {}: {problem}", letter.offset, letter.queue))
            .collect();
        if !reasons.is_empty() {
            let (done, named) = (all.len() - reasons.len(), &reasons[..reasons.len().min(NAMED_MAX)]);
            let detail = format!("{done} of {} were sent again. Not {}", all.len(), named.join("; "));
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
