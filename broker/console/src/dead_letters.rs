//! Renders the dead letters of a consumer group.

use std::sync::Arc;

use flotilla_api::http::{ConsumerGroupPath, DeadLetter, DeadLetterPlace, DeadLetterQuery};
use flotilla_cluster_view::Broker;
use flotilla_http::dead_letters;
use flotilla_http::input::{PathParams, QueryParams};
use maud::html;

use super::actions::{self, ResendDeadLetters};
use super::layout::{Page, PageResult};
use super::links;
use super::messages;

/// Dead letters per page. Each is fetched with its body.
const DEAD_LETTERS_MAX: usize = 20;

pub async fn list(
    broker: Arc<Broker>,
    (PathParams(ConsumerGroupPath { group: name }), QueryParams(position)): (
        PathParams<ConsumerGroupPath>,
        QueryParams<DeadLetterPlace>,
    ),
) -> PageResult {
    let query = DeadLetterQuery {
        queue: Some(position.queue),
        offset: Some(position.offset),
        max: Some(DEAD_LETTERS_MAX),
    };
    let found = dead_letters::list(&broker, &name, query).await?;
    Ok(found.map(|found| {
        let letters = &found.items;
        let own = links::dead_letters_address(&name);
        let resend = |what: &str, first: &DeadLetter, max: &str| {
            let (queue, offset) = (first.message.queue.to_string(), first.message.offset.to_string());
            let filled = [("group", &*name), ("queue", &queue), ("offset", &offset), ("max", max)];
            actions::link::<ResendDeadLetters>(what, &filled)
        };
        let rows = letters.iter().map(|letter| {
            let cells = html! {
                td { @match &letter.original_topic { Some(topic) => (links::topic(topic)), None => "–" } }
                td { (resend("Resend", letter, "1")) }
            };
            (&letter.message, cells)
        });
        let body = html! {
            p {
                "Messages that exceeded the retry limit of this consumer group. They are retained like the messages of any \
                 topic, even after they have been resent."
            }
            @if let Some(first) = letters.first().filter(|_| letters.len() > 1) {
                p { (resend(&format!("Resend these {}", letters.len()), first, &letters.len().to_string())) }
            }
            (messages::table_of(rows.collect(), &["Original topic", ""]))
            nav.pager aria-label="Pagination" {
                @if position != DeadLetterPlace::default() { a rel="first" href=(own) { "← First" } }
                @if let Some(next) = found.next {
                    a rel="next" href=(format!("{own}?queue={}&offset={}", next.queue, next.offset)) { "Next →" }
                }
            }
        };
        Page::fixed(links::CONSUMERS, format!("Dead letters of {name}"), body)
    }))
}
