//! Renders the waiting messages of a topic: delayed messages and half messages of transactions.

use std::sync::Arc;

use flotilla_api::http::{TopicPath, WaitingMessage, WaitingQuery, WaitsFor};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::waiting;
use maud::{Html, html};

use super::actions::{self, ResolveTransaction};
use super::humanize::{count, size, timestamp};
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, table};
use super::text::text;

pub async fn list(
    broker: Arc<Broker>,
    (PathParams(TopicPath { topic: name }), QueryParams(query)): (PathParams<TopicPath>, QueryParams<ListQuery>),
) -> PageResult {
    let found = waiting::list(&broker, &name, WaitingQuery::default()).await?;
    Ok(found.map(|found| {
        let is_whole = !found.truncated;
        let (shown, all) = query.rows(found.items, |_| "");
        let columns = ["Produced", "Waiting for", "Due", "#Checks", "Producer group", "Tag", "Keys", "#Body", "Raft group", ""];
        let body = html! {
            p {
                "These messages are not in a queue yet. Delayed messages wait for their delivery time, and half messages for \
                 their producer to commit or roll back."
            }
            @if !is_whole { p.hint { "Showing the oldest " (count(all as u64)) "." } }
            @if all > 0 { (table("Waiting messages", &columns, &html! { @for message in &shown { (row(message)) } })) }
            (query.pager(&links::waiting_address(&name), all))
        };
        Page::fixed(links::TOPICS, format!("Waiting messages of {name}"), body)
    }))
}

fn row(message: &WaitingMessage) -> Html {
    let waits_for = match message.waits_for {
        WaitsFor::Time => "delivery time",
        WaitsFor::Producer => "commit or rollback",
        WaitsFor::Delivery => "delivery (committed)",
        WaitsFor::Nobody => "commit or rollback (no more checks)",
    };
    html! {
        tr {
            th scope="row" { a href=(links::message_address(&message.message_id)) { (timestamp(message.born_at)) } }
            td { (waits_for) }
            td { @if message.waits_for != WaitsFor::Nobody { (timestamp(message.due_at)) } }
            td.number { (count(message.checks)) }
            td { (text(message.producer_group.as_deref().unwrap_or("–"))) }
            td { (text(message.tag.as_deref().unwrap_or_default())) }
            td { (text(&message.keys.join(" "))) }
            td.number { (size(message.body_bytes as u64)) }
            td { (links::raft_group(&message.group)) }
            td {
                @if matches!(message.waits_for, WaitsFor::Producer | WaitsFor::Nobody) {
                    (actions::link::<ResolveTransaction>("Resolve", &[("topic", &message.topic), ("id", &message.message_id)]))
                }
            }
        }
    }
}
