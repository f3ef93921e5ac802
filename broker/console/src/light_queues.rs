//! Renders the light queues of a lite topic: a list by prefix, and the consumer groups of the name that is searched for.

use std::sync::Arc;

use flotilla_api::http::{LightQueue, LightQueueDetails, LightQueueQuery, TopicPath};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::light_queues;
use maud::{Html, html};

use super::humanize::count;
use super::layout::{Page, PageResult};
use super::list::{ROWS_MAX, table};
use super::text::text;
use super::{encoded, links};

pub async fn list(
    broker: Arc<Broker>,
    (PathParams(TopicPath { topic }), QueryParams(query)): (PathParams<TopicPath>, QueryParams<LightQueueQuery>),
) -> PageResult {
    let prefix = query.prefix.clone().unwrap_or_default();
    let query = LightQueueQuery {
        max: Some(ROWS_MAX),
        ..query
    };
    let found = light_queues::list(&broker, &topic, query).await?;
    let exact = match found.value.items.first() {
        Some(first) if first.name == prefix => Some(light_queues::one(&broker, &topic, &prefix).await?.value),
        _ => None,
    };
    let address = links::light_queues_address(&topic);
    Ok(found.map(|found| {
        let columns = ["Light queue", "#Queue", "#First offset", "#Last offset"];
        let rows = html! { @for one in &found.items { (row(&address, one)) } };
        let last = found.items.last().filter(|_| found.truncated);
        let next = last.map(|last| format!("{address}?prefix={}&after={}", encoded(&prefix), encoded(&last.name)));
        let body = html! {
            p { "The light queues of " (links::topic(&topic)) " that have messages." }
            form.search method="get" action=(address) role="search" {
                label for="prefix" { "Name starts with" }
                input #prefix type="search" name="prefix" value=(prefix) autocomplete="off" spellcheck="false";
                button type="submit" { "Search" }
            }
            @if found.items.is_empty() { p.empty { "No light queues." } } @else { (table("Light queues", &columns, &rows)) }
            @if let Some(next) = &next { nav.pager aria-label="Pagination" { a rel="next" href=(next) { "Next →" } } }
            @if let Some(exact) = &exact { (details(exact)) }
        };
        Page::fixed(links::TOPICS, format!("Light queues of {topic}"), body)
    }))
}

fn row(address: &str, one: &LightQueue) -> Html {
    html! {
        tr {
            th scope="row" { a href=(format!("{address}?prefix={}", encoded(&one.name))) { (text(&one.name)) } }
            td.number { (one.queue) }
            td.number { (one.first_offset) }
            td.number { (one.last_offset) }
        }
    }
}

fn details(one: &LightQueueDetails) -> Html {
    let rows = html! {
        @for consumer in &one.consumer_groups {
            tr {
                th scope="row" { (links::consumer_group(&consumer.group)) }
                td.number { (consumer.offset) }
                td.number { (count(consumer.lag)) }
            }
        }
    };
    html! {
        h2 { (text(&one.light_queue.name)) }
        p { "Messages: " (count(one.messages)) }
        @if one.consumer_groups.is_empty() {
            p.empty { "No consumer group has read this light queue." }
        } @else {
            (table("Consumer groups", &["Consumer group", "#Consumer offset", "#Lag"], &rows))
        }
    }
}
