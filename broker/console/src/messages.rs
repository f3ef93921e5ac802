//! Renders the message search (by offset, time, key or id) and the message detail page.

use std::sync::Arc;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_access::{Action, Resource};
use flotilla_api::http::{KeyPath, KeyQuery, Message, MessageQuery, Messages, Queue};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::input::QueryParams;
use flotilla_http::messages_by_key::{self, KeyFilter, KeyedMessages};
use flotilla_http::messages_by_time::{self, MergedMessages, TimeOrder};
use flotilla_http::problem::Problem;
use flotilla_http::response::ReadResult;
use flotilla_http::{keys, messages, topics};
use maud::{Html, html};
use schemars::JsonSchema;
use serde::Deserialize;

use super::actions::{non_empty, number};
use super::body::{self, View};
use super::humanize::{count, counted, parse_timestamp, size, timestamp};
use super::layout::{Page, PageResult, problem_body};
use super::links;
use super::links::MESSAGES;
use super::list::table;
use super::text::text;
use super::{consumption, encoded, trace};

/// Messages per page. Each is fetched with its body.
const MESSAGES_MAX: usize = 20;
/// Messages per page of a search by key.
const KEY_MESSAGES_MAX: usize = 100;
/// Number of body bytes shown in a list.
const PREVIEW_BYTES: usize = 100;

/// The search form. Unused fields are empty.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Search {
    topic: String,
    queue: String,
    offset: String,
    /// A `datetime-local` value in UTC.
    time: String,
    key: String,
    /// The latest store time of a search by key, in Unix milliseconds. The link to the next page sets it.
    until: Option<i64>,
    id: String,
    /// How the body is shown.
    view: Option<View>,
}

/// The result of a search.
enum SearchResult {
    Nothing,
    One(Box<Message>),
    /// Consecutive messages of a queue, with the queue and the start offset of the previous page.
    Range(Vec<Message>, u32, Option<i64>),
    Several(Vec<Message>),
    ByKey(KeyedMessages),
    ByTime(MergedMessages),
}

pub async fn show(
    broker: Arc<Broker>,
    (principal, QueryParams(search)): (Principal, QueryParams<Search>),
) -> PageResult {
    let (found, problem) = match find(&broker, &principal, &search).await {
        Ok(found) => (found, None),
        Err(problem) => (ReadResult::fresh(SearchResult::Nothing), Some(problem)),
    };
    let delivery = match &found.value {
        SearchResult::One(message) if message.offset >= 0 => delivery_details(&broker, &principal, message).await,
        _ => html! {},
    };
    Ok(found.map(|found| {
        let body = html! {
            (form(&search))
            @if let Some(problem) = &problem { (problem_body(problem)) }
            (render_result(&search, &found, &delivery))
        };
        let title = if let SearchResult::One(_) = found {
            "Message"
        } else {
            "Messages"
        };
        Page {
            status: problem.as_ref().map_or(StatusCode::OK, Problem::status),
            ..Page::fixed(links::MESSAGES, title, body)
        }
    }))
}

/// Renders the consumption status and the trace of a message.
async fn delivery_details(broker: &Arc<Broker>, principal: &Principal, message: &Message) -> Html {
    // This reveals all consumer groups and their clients, which a permission on one topic does not cover.
    if principal.require(Action::Get, Resource::Cluster).is_err() {
        return html! { p.hint { "Consumption status and trace require the Get permission on the cluster." } };
    }
    let (readers, trace) = tokio::join!(consumption::fetch(broker, message), trace::fetch(broker, message));
    html! {
        @match &readers { Ok(readers) => (consumption::render(readers)), Err(problem) => (problem_body(problem)) }
        (trace::render(&trace))
    }
}

async fn find(
    broker: &Arc<Broker>,
    principal: &Principal,
    search: &Search,
) -> Result<ReadResult<SearchResult>, Problem> {
    let (topic, key, id) = (non_empty(&search.topic), non_empty(&search.key), non_empty(&search.id));
    let (queue, offset) = (
        number::<u32>("Queue", &search.queue)?,
        number::<i64>("Offset", &search.offset)?,
    );
    if let Some(time) = non_empty(&search.time) {
        let since = parse_timestamp(&time)
            .ok_or_else(|| Problem::malformed("Time: expected a value such as 2026-01-31T14:05."))?;
        let topic = topic.filter(|_| key.is_none() && id.is_none() && offset.is_none());
        let topic = topic.ok_or_else(|| {
            Problem::malformed("A search by time requires a topic, and cannot be combined with a key, offset or id.")
        })?;
        return by_time(broker, &topic, queue, TimeOrder::Since(since)).await;
    }
    let query = MessageQuery {
        topic: topic.clone(),
        ..MessageQuery::default()
    };
    let Some(topic) = topic.filter(|_| id.is_none()) else {
        if id.is_none() {
            let is_empty = key.is_none() && queue.is_none() && offset.is_none();
            let lacks_topic = || Problem::malformed("A topic is required.");
            return is_empty
                .then(|| ReadResult::fresh(SearchResult::Nothing))
                .ok_or_else(lacks_topic);
        }
        return Ok(
            messages::find_authorized(broker, principal, MessageQuery { id, ..query })
                .await?
                .map(found),
        );
    };
    let known = broker.directory.topic(&topic);
    if let Some(key) = key
        .clone()
        .filter(|_| known.is_some_and(|known| known.config.is_compacted()))
    {
        let latest = keys::get(broker, KeyPath { topic, key }, KeyQuery { queue }).await?;
        return Ok(latest.map(|message| SearchResult::One(Box::new(message))));
    }
    if let Some(key) = &key {
        let filter = KeyFilter {
            topic: &topic,
            key,
            queue,
            since: None,
            until: search.until,
        };
        let found = messages_by_key::find(broker, filter, KEY_MESSAGES_MAX).await?;
        return Ok(found.map(SearchResult::ByKey));
    }
    let Some(queue) = queue else {
        return by_time(broker, &topic, None, TimeOrder::NewestFirst).await;
    };
    let queues = topics::queues(broker, &topic).await?.value.queues;
    let known = queues.get(queue as usize);
    let offset = offset.or_else(|| known.map(last_page_offset)).unwrap_or_default();
    let gaps = known.map(topics::gaps_of).unwrap_or_default();
    let older = (offset > 0).then(|| gaps.start_of_last(0..offset, MESSAGES_MAX as i64));
    let stretch = topics::read_from_offset(broker, &topic, queue, offset, Some(MESSAGES_MAX)).await?;
    Ok(stretch.map(|messages| match messages {
        Messages::List(list) => SearchResult::Range(list.items, queue, older),
        one => found(one),
    }))
}

async fn by_time(
    broker: &Arc<Broker>,
    topic: &str,
    queue: Option<u32>,
    order: TimeOrder,
) -> Result<ReadResult<SearchResult>, Problem> {
    let merged = messages_by_time::find(broker, topic, queue, order, MESSAGES_MAX).await?;
    Ok(merged.map(SearchResult::ByTime))
}

fn found(messages: Messages) -> SearchResult {
    match messages {
        Messages::One(message) => SearchResult::One(Box::new(message)),
        Messages::List(list) => SearchResult::Several(list.items),
    }
}

fn last_page_offset(queue: &Queue) -> i64 {
    topics::gaps_of(queue).start_of_last(queue.min_offset..queue.max_offset, MESSAGES_MAX as i64)
}

fn queue_url(topic: &str, queue: u32, offset: i64) -> String {
    format!("{MESSAGES}?topic={}&queue={queue}&offset={offset}", encoded(topic))
}

/// Returns the URL of a queue's newest messages.
pub fn newest_url(topic: &str, queue: &Queue) -> String {
    queue_url(topic, queue.queue, last_page_offset(queue))
}

fn form(search: &Search) -> Html {
    let fields = [
        ("topic", "Topic", &search.topic, "text"),
        ("key", "Key", &search.key, "text"),
        ("queue", "Queue", &search.queue, "numeric"),
        ("offset", "Offset", &search.offset, "numeric"),
        ("id", "Message ID", &search.id, "text"),
    ];
    html! {
        form.fields method="get" action=(links::MESSAGES) role="search" {
            @for (name, label, value, mode) in fields {
                div {
                    label for=(name) { (label) }
                    input id=(name) name=(name) value=(value) inputmode=(mode) autocomplete="off" spellcheck="false";
                }
            }
            div.wide {
                label for="time" { "Start time (UTC)" }
                input id="time" name="time" type="datetime-local" step="1" value=(search.time);
            }
            button type="submit" { "Search" }
        }
        p.hint {
            "Enter a topic to list its newest messages, and optionally a key, a start time, or a queue and offset. Or enter \
             a message ID; an ID generated by the producer also needs its topic."
        }
    }
}

fn render_result(search: &Search, found: &SearchResult, delivery: &Html) -> Html {
    html! {
        @match found {
            SearchResult::Nothing => {},
            SearchResult::One(message) => (one(search, message, delivery)),
            SearchResult::Several(messages) => (several(messages)),
            SearchResult::ByKey(found) => (by_key(search, found)),
            SearchResult::ByTime(merged) => {
                (several(&merged.messages))
                @if merged.has_more { p { "There are more messages. Change the start time, or open a message and browse its queue." } }
                @if merged.queues_skipped > 0 {
                    p { "Skipped " (counted(merged.queues_skipped as u64, "non-empty queue")) ". Enter a queue to search it." }
                }
            },
            SearchResult::Range(messages, queue, older) => {
                (several(messages))
                nav.pager aria-label="Queue pagination" {
                    @if let Some(older) = older {
                        a rel="prev" href=(queue_url(search.topic.trim(), *queue, *older)) { "← Older" }
                    }
                    @if let Some(last) = messages.last() {
                        a rel="next" href=(queue_url(search.topic.trim(), *queue, last.offset + 1)) { "Newer →" }
                    }
                }
            },
        }
    }
}

/// Renders the messages with a key, what is missing, and the link to older ones.
fn by_key(search: &Search, found: &KeyedMessages) -> Html {
    let times = found.messages.first().zip(found.messages.last());
    let times = times.map(|(first, last)| (first.stored_at, last.stored_at));
    let [topic, key, queue] = [&search.topic, &search.key, &search.queue].map(|field| encoded(field.trim()));
    html! {
        (several(&found.messages))
        @if found.lacks_groups { p { "The list is incomplete, because a Raft group could not be searched." } }
        @if found.lacks_tiered {
            p { "Not all tiered messages were searched. Search a time range with " code { "flotilla message find" } "." }
        }
        @if found.has_more {
            p { "There are more messages with this key." }
            @if let Some((newest, oldest)) = times {
                // The next page repeats the last millisecond, unless that would be the same page.
                @let until = oldest - i64::from(newest == oldest);
                @if until < oldest {
                    p { "The next page skips any others of this millisecond. Open a message and browse its queue to see them." }
                }
                nav.pager aria-label="Pagination" {
                    a rel="next" href=(format!("{MESSAGES}?topic={topic}&key={key}&queue={queue}&until={until}")) { "Older →" }
                }
            }
        }
    }
}

fn several(messages: &[Message]) -> Html {
    table_of(messages.iter().map(|message| (message, html! {})).collect(), &[])
}

/// Renders a table of messages, each with cells for the extra columns in `more`.
pub fn table_of(messages: Vec<(&Message, Html)>, more: &[&str]) -> Html {
    let columns = ["Stored", "#Queue", "#Offset", "Tag", "Keys", "Body", "#Bytes"];
    let rows = html! {
        @for (message, cells) in &messages {
            @let body = BASE64.decode(&message.body_base64).unwrap_or_default();
            tr {
                th scope="row" { a href=(links::message_address(&message.message_id)) { (timestamp(message.stored_at)) } }
                td.number { (message.queue) }
                td.number { (count(message.offset)) }
                td.typed { (text(message.tag.as_deref().unwrap_or_default())) }
                td.typed { (text(&message.keys.join(" "))) }
                td.beginning { (body::preview(&body, PREVIEW_BYTES)) }
                td.number { (count(body.len() as u64)) }
                (cells)
            }
        }
    };
    html! {
        @if messages.is_empty() { p.empty { "No messages found." } }
        @else { (table("Messages", &[&columns, more].concat(), &rows)) }
    }
}

fn one(search: &Search, message: &Message, delivery: &Html) -> Html {
    let bytes = BASE64.decode(&message.body_base64).unwrap_or_default();
    let view = search.view.unwrap_or_else(|| View::detect(&bytes));
    let id = encoded(&message.message_id);
    html! {
        dl {
            div { dt { "Topic" } dd { (links::topic(&message.topic)) } }
            div { dt { "Queue" } dd { a href=(queue_url(&message.topic, message.queue, message.offset.max(0))) { (message.queue) " (browse from here)" } } }
            div {
                dt { "Offset" }
                dd { @if message.offset < 0 { "None: this is a delayed or half message as it was sent." } @else { (count(message.offset)) } }
            }
            div { dt { "Stored" } dd { (timestamp(message.stored_at)) } }
            div { dt { "Produced" } dd { (timestamp(message.born_at)) } }
            @if let Some(tag) = &message.tag { div { dt { "Tag" } dd { (text(tag)) } } }
            @if !message.keys.is_empty() { div { dt { "Keys" } dd { @for key in &message.keys { (text(key)) " " } } } }
            div { dt { "Message ID" } dd { (text(&message.message_id)) } }
            div { dt { "Raft group" } dd { (links::raft_group(&message.group)) } }
        }
        (delivery)
        h2 { "Body, " (size(bytes.len() as u64)) }
        nav.views aria-label="Body format" {
            @for (other, name) in [(View::Text, "Text"), (View::Json, "JSON"), (View::Hex, "Hex")] {
                a href=(format!("{MESSAGES}?id={id}&view={}", name.to_lowercase())) aria-current=[(other == view).then_some("true")] { (name) }
            }
        }
        (body::render(&bytes, view))
        h2 { "Properties" }
        (table("Properties", &["Name", "Value"], &html! {
            @for (name, value) in &message.properties { tr { th scope="row" { (text(name)) } td { (text(value)) } } }
        }))
    }
}
