//! Renders the topic pages.

use std::sync::Arc;

use flotilla_api::http::{Queue, Rate, Topic, TopicPath};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::response::ReadResult;
use flotilla_http::topics;
use maud::{Html, html};

use super::actions::{self, CreateTopic};
use super::history_charts::TimeRange;
use super::humanize::{count, counted, message_rate, size};
use super::labels::{leader, retention_time, topic_kind};
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, ROWS_MAX, table};
use super::text::text;
use super::{history_charts, messages, page_url, segment_bar};

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let (topics, all) = topics::page(&broker, &query.find, query.from, ROWS_MAX);
    let body = html! {
        p { (actions::link::<CreateTopic>("Create a topic", &[])) }
        (query.search(links::TOPICS, "Topic"))
        (table("Topics", &["Topic", "Type", "#Queues", "Retention", "#Raft groups"], &html! {
            @for topic in &topics { (row(topic, broker.default_retention_ms())) }
        }))
        (query.pager(links::TOPICS, all))
    };
    Ok(ReadResult::fresh(Page::live(links::TOPICS, "Topics", body)))
}

fn retention(topic: &Topic, default_ms: Option<u64>) -> Html {
    if let Some(compaction) = &topic.compaction {
        let shown = |time: &Option<String>| time.clone().unwrap_or_default();
        return html! { "latest per key (lag " (shown(&compaction.lag)) ", tombstones " (shown(&compaction.tombstones)) ")" };
    }
    let bytes = topic.retention.bytes.filter(|bytes| *bytes > 0);
    html! {
        (retention_time(topic.retention.time.as_deref(), default_ms))
        @if let Some(bytes) = bytes { ", at most " (size(bytes)) }
        @if let Some(local) = &topic.retention.local { ", in the bucket after " (retention_time(Some(local.as_str()), None)) }
    }
}

fn row(topic: &Topic, default_retention_ms: Option<u64>) -> Html {
    html! {
        tr {
            th scope="row" { (links::topic(&topic.topic)) }
            td { (topic_kind(topic.kind)) }
            td.number { (count(topic.queues)) }
            td { (retention(topic, default_retention_ms)) }
            td.number { (topic.groups.len()) }
        }
    }
}

pub async fn one(
    broker: Arc<Broker>,
    (PathParams(TopicPath { topic: name }), (QueryParams(query), QueryParams(reach))): (
        PathParams<TopicPath>,
        (QueryParams<ListQuery>, QueryParams<TimeRange>),
    ),
) -> PageResult {
    let topic = topics::one(&broker, &name)?;
    let (queues, charts) = tokio::join!(
        topics::queues(&broker, &name),
        history_charts::topic(&broker, &name, reach)
    );
    let queues = queues?;
    Ok(queues.map(|queues| {
        let messages: i64 = queues.queues.iter().map(|queue| queue.messages).sum();
        let rate: Rate = queues.queues.iter().filter_map(|queue| queue.rate).sum();
        let (messages_in, bytes_in) = (message_rate(rate), size(rate.bytes));
        let (rows, all) = query.rows(queues.queues, |_| "");
        let columns = ["Queue", "#Messages", "#Start offset", "#End offset", "#Messages/s", "Raft group", "Leader", "Segments"];
        let own = page_url("topics", &name);
        let body = html! {
            @for warning in &topic.warnings { p.problem { "Warning: " (text(warning)) "." } }
            dl {
                div { dt { "Type" } dd { (topic_kind(topic.kind)) } }
                div { dt { "Messages" } dd { (count(messages)) } }
                div { dt { "Messages in" } dd { (messages_in) "/s, " (bytes_in) "/s" } }
                div { dt { "Retention" } dd { (retention(&topic, broker.default_retention_ms())) } }
                div { dt { "Permissions" } dd { (match topic.perm { 6 => "read and write", 4 => "read only", 2 => "write only", _ => "none" }) } }
                @if topic.unique_keys > 0 {
                    div { dt { "Deduplication window" } dd { (counted(topic.unique_keys, "key")) " per queue" } }
                }
                @if !topic.pinned.is_empty() {
                    div { dt { "Pinned to" } dd { @for group in &topic.pinned { (links::raft_group(group)) " " } } }
                }
                @for (name, value) in &topic.attributes { div { dt { (text(name)) } dd { (text(value)) } } }
            }
            p { a.action href=(links::newest_address(&name)) { "Newest messages" } " " (actions::topic_links(&topic)) }
            @if topic.compaction.is_some() {
                form.search method="get" action=(links::MESSAGES) role="search" {
                    input type="hidden" name="topic" value=(name);
                    label for="key" { "Key" }
                    input #key type="search" name="key" autocomplete="off" spellcheck="false";
                    button type="submit" { "Look up" }
                }
            }
            (charts)
            h2 { "Queues" }
            p.hint {
                "Each move of a queue starts a new segment in another Raft group. Segments are sized by their retained "
                "messages, oldest first. The open segment is solid; sealed segments are dashed."
            }
            (table("Queues", &columns, &html! { @for queue in &rows { (queue_row(&name, queue)) } }))
            (query.pager(&own, all))
        };
        Page::live(links::TOPICS, format!("Topic {name}"), body)
    }))
}

fn queue_row(topic: &str, queue: &Queue) -> Html {
    let held = queue.messages;
    html! {
        tr {
            th scope="row" { (queue.queue) }
            td.number {
                @if held > 0 { a href=(messages::newest_url(topic, queue)) { (count(held)) } } @else { "0" }
                @if queue.tiered_bytes > 0 {
                    br;
                    small { (size(queue.tiered_bytes)) " in the bucket, before offset " (count(queue.local_offset)) }
                }
            }
            td.number { (count(queue.min_offset)) }
            td.number { (count(queue.max_offset)) }
            td.number { (queue.rate.map_or("–".to_owned(), message_rate)) }
            td { (links::raft_group(&queue.group)) }
            td { (leader(queue.leader.as_deref())) }
            td.segments { (segment_bar::draw(queue)) }
        }
    }
}
