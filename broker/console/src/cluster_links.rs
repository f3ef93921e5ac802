//! Renders the page that shows the links to other clusters: each topic's state, and the next step.

use std::sync::Arc;

use flotilla_api::http::{Link, LinkSide, LinkTopic, LinkTopicState};
use flotilla_cluster_view::Broker;
use flotilla_http::input::QueryParams;
use flotilla_http::links as api;
use flotilla_http::response::ReadResult;
use maud::{Html, html};

use super::humanize::{count, duration};
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, ROWS_MAX, table};
use super::text::text;

pub async fn show(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let all = api::list(&broker).await;
    let body = html! {
        @if all.is_empty() {
            p { "This cluster has no links. A link copies topics from Apache RocketMQ or another Flotilla cluster." }
            p { "To see what would move, run " code { "flotilla link check NAME --source HOST:9876" } "." }
        } @else {
            (query.search(links::LINKS, "Topic or consumer group"))
        }
        @for link in &all { (section(link, &query)) }
    };
    Ok(ReadResult::fresh(Page::live(links::LINKS, "Links", body)))
}

fn section(link: &Link, query: &ListQuery) -> Html {
    let (topics, topic_count) = query.rows(&link.topics, |topic| topic.topic.as_str());
    let (groups, group_count) = query.rows(&link.consumer_groups, |group| group.group.as_str());
    let source = link.source.join(", ");
    let columns = [
        "Topic",
        "State",
        "#Messages behind",
        "#Time behind",
        "#Skipped",
        "#Late",
        "Next step",
    ];
    html! {
        h2 { (text(&link.name)) }
        @if let Some(error) = &link.error {
            p.health.broken { (text(error)) }
        } @else if link.up {
            p.health.well { "Connected to " (text(&source)) @if link.read_only { ", read-only" } "." }
        } @else {
            p.health.open { "Connecting to " (text(&source)) "." }
        }
        @for finding in link.findings.iter().take(ROWS_MAX) {
            p.health.weak { (text(&finding.subject)) ": " (text(&finding.reason)) }
        }
        @if !topics.is_empty() {
            (table(&format!("Topics of link {}", link.name), &columns, &html! {
                @for topic in &topics {
                    tr {
                        th scope="row" { (links::topic(&topic.topic)) }
                        td { (state(topic.state)) @if topic.paused { ", paused" } }
                        td.number { (number(topic.lag_messages)) }
                        td.number { (time(topic.lag_seconds)) }
                        td.number { (count(topic.skipped_messages)) }
                        td.number { (count(topic.late_messages)) }
                        td { (step(link, topic)) }
                    }
                }
            }))
        }
        @if !groups.is_empty() {
            (table(&format!("Consumer groups of link {}", link.name), &["Consumer group", "Consumes", "#Members at the source", "Note"], &html! {
                @for group in &groups {
                    tr {
                        th scope="row" { (links::consumer_group(&group.group)) }
                        td { @if group.active == LinkSide::Here { "here" } @else { "at the source" } }
                        td.number { (number(group.source_members)) }
                        td { (text(group.reason.as_deref().unwrap_or("–"))) }
                    }
                }
            }))
        }
        (query.pager(links::LINKS, topic_count.max(group_count)))
    }
}

fn number(value: Option<u64>) -> String {
    value.map_or_else(|| "–".to_owned(), count)
}

fn time(seconds: Option<u64>) -> String {
    match seconds {
        None | Some(0) => "–".to_owned(),
        Some(seconds) => duration(seconds.saturating_mul(1_000)),
    }
}

fn state(state: LinkTopicState) -> &'static str {
    match state {
        LinkTopicState::Mirroring => "mirroring",
        LinkTopicState::Diverged => "diverged",
        LinkTopicState::Draining => "draining",
        LinkTopicState::Detached => "detached",
    }
}

fn step(link: &Link, topic: &LinkTopic) -> Html {
    let (advice, command) = next_step(link, topic);
    html! {
        (text(advice))
        @if let Some(command) = command { " " code { (text(&command)) } }
    }
}

/// Returns what to do next with a topic, and the command that does it.
fn next_step<'a>(link: &Link, topic: &'a LinkTopic) -> (&'a str, Option<String>) {
    let command = |verb: &str| format!("flotilla link {verb} {}", link.name);
    let promote = |force: &str| Some(format!("{} --topics {}{force}", command("promote"), topic.topic));
    match (topic.state, &topic.error) {
        (LinkTopicState::Diverged, Some(error)) => (error.as_str(), promote(" --force")),
        _ if topic.paused => ("Once the source is available, continue:", Some(command("resume"))),
        (LinkTopicState::Draining | LinkTopicState::Detached, _) => match topic.pending_at_source {
            Some(1..) => ("Keep the source running until its waiting messages have arrived.", None),
            _ => ("Once all topics are drained, detach them:", Some(command("delete"))),
        },
        _ if link.read_only => ("None. If the source is lost:", promote(" --force")),
        (_, Some(error)) => (error.as_str(), None),
        _ if topic.lag_seconds != Some(0) => ("Wait until the mirror has caught up.", None),
        _ => (
            "Restart the applications with this cluster's address, then:",
            promote(""),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_step_depends_on_the_link_topic_state() {
        let link = Link {
            name: "old".to_owned(),
            ..Link::default()
        };
        let command = |topic: &LinkTopic| next_step(&link, topic).1;
        let mut topic = LinkTopic {
            topic: "T".to_owned(),
            lag_seconds: Some(30),
            ..LinkTopic::default()
        };
        assert_eq!(command(&topic), None);
        topic.lag_seconds = Some(0);
        assert_eq!(command(&topic).as_deref(), Some("flotilla link promote old --topics T"));
        (topic.state, topic.pending_at_source) = (LinkTopicState::Draining, Some(3));
        assert_eq!(command(&topic), None);
        topic.pending_at_source = Some(0);
        assert_eq!(command(&topic).as_deref(), Some("flotilla link delete old"));
    }
}
