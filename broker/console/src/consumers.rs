//! Renders the consumer group pages: lag, members and subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::http::{ConsumerGroup, ConsumerGroupPath, ConsumerQueue};
use flotilla_cluster_view::Broker;
use flotilla_http::consumer_groups;
use flotilla_http::input::{PathParams, QueryParams};
use maud::{Html, html};

use super::actions::{self, DeleteOffsets, LimitDelivery, ResetOffsets};
use super::history_charts::TimeRange;
use super::humanize::{count, counted, span};
use super::labels::delivery_limit;
use super::layout::{Page, PageResult};
use super::links;
use super::list::{self, ListQuery, ROWS_MAX};
use super::text::text;
use super::{history_charts, page_url};

/// Maximum number of members shown.
const MEMBERS_MAX: usize = 100;

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let found = consumer_groups::page(&broker, &query.find, query.from, ROWS_MAX).await;
    Ok(found.map(|(groups, all)| {
        let body = html! {
            p { "The members of a consumer group share the queues of the topics that they consume." }
            (query.search(links::CONSUMERS, "Consumer group"))
            (table(&groups))
            (query.pager(links::CONSUMERS, all))
        };
        Page::live(links::CONSUMERS, "Consumer groups", body)
    }))
}

/// Returns the lag of a consumer group in the queues that could be counted, in messages.
pub fn lag(group: &ConsumerGroup) -> i64 {
    group.queues.iter().map(|queue| queue.lag).sum()
}

/// Formats the lag in some or all queues of a consumer group.
fn shown_lag(group: &ConsumerGroup, lag: i64) -> String {
    match (group.lag, lag) {
        (Some(_), _) => count(lag),
        (None, 0) => "unknown".to_owned(),
        (None, _) => format!("at least {}", count(lag)),
    }
}

fn oldest_ms(queues: &[ConsumerQueue]) -> i64 {
    queues.iter().map(|queue| queue.lag_ms).max().unwrap_or_default()
}

/// Renders a table of consumer groups with their lag.
pub fn table(groups: &[ConsumerGroup]) -> Html {
    let columns = ["Consumer group", "#Members", "#Lag", "Lag time"];
    let rows = html! {
        @for group in groups {
            tr {
                th scope="row" { (links::consumer_group(&group.name)) }
                td.number {
                    @if group.members.is_empty() && lag(group) > 0 { span.state.weak { "none" } }
                    @else { (count(group.members.len() as u64)) }
                }
                td.number { (shown_lag(group, lag(group))) }
                td { @if lag(group) > 0 { (span(oldest_ms(&group.queues))) } }
            }
        }
    };
    list::table("Consumer groups", &columns, &rows)
}

pub async fn one(
    broker: Arc<Broker>,
    (PathParams(ConsumerGroupPath { group: name }), (QueryParams(query), QueryParams(reach))): (
        PathParams<ConsumerGroupPath>,
        (QueryParams<ListQuery>, QueryParams<TimeRange>),
    ),
) -> PageResult {
    let (group, last_hour) = tokio::join!(
        consumer_groups::with_light_queues(&broker, &name),
        history_charts::consumer_group(&broker, &name, reach)
    );
    let group = group?;
    Ok(group.map(|mut group| {
        let all_lag = lag(&group);
        let mut by_topic: BTreeMap<&str, (u32, i64)> = BTreeMap::new();
        for queue in &group.queues {
            let (queues, lag) = by_topic.entry(&queue.topic).or_default();
            *queues += 1;
            *lag += queue.lag;
        }
        let shown_topics = html! {
            @for (topic, (queues, lag)) in by_topic.iter().take(MEMBERS_MAX) {
                tr {
                    th scope="row" { (links::topic(topic)) }
                    td.number { (count(*queues)) }
                    td.number { (shown_lag(&group, *lag)) }
                    td {
                        (actions::link::<ResetOffsets>("Reset offsets", &[("group", &name), ("topic", topic)]))
                        @if !topic.starts_with(flotilla_api::names::RETRY_PREFIX) && group.subscriptions.iter().all(|wanted| wanted.topic != *topic) {
                            " " (actions::link::<DeleteOffsets>("Delete offsets", &[("group", &name), ("topic", topic)]))
                        }
                    }
                }
            }
        };
        let most = group.queues.iter().map(|queue| queue.lag).max().unwrap_or_default();
        let oldest = oldest_ms(&group.queues);
        let pending = group.queues.iter().filter(|queue| queue.reset_pending).count();
        group.queues.sort_by_key(|queue| std::cmp::Reverse(queue.lag));
        let (queues, all_queues) = query.rows(std::mem::take(&mut group.queues), |queue| &queue.topic);
        let own = page_url("consumers", &name);
        let body = html! {
            p.health.(if all_lag > 0 && group.members.is_empty() { "weak" } else { "well" }) {
                @if group.lag.is_none() && all_lag == 0 { "The lag is unknown, because not all queues could be counted." }
                @else if all_lag == 0 && group.broadcasting { "The lag is unknown: the group broadcasts, so each member stores its own offsets." }
                @else if all_lag == 0 { "No lag: all messages in these queues have been consumed." }
                @else if group.lag.is_none() { "At least " (counted(all_lag, "message")) " behind; not all queues could be counted." }
                @else if oldest == 0 { (counted(all_lag, "message")) " behind." }
                @else { (counted(all_lag, "message")) " behind; the oldest has waited " (span(oldest)) "." }
                @if group.members.is_empty() { " No consumers are connected." }
            }
            @if group.subscriptions_differ == Some(true) {
                p.problem {
                    "The members have different subscriptions, so some receive messages meant for others. Configure all of them \
                     with the same subscriptions."
                }
            }
            @for client_id in &group.shared_client_ids {
                p.problem {
                    "Several processes have the client id " (text(client_id)) ", so they consume the same messages. Give each its own \
                     instanceName."
                }
            }
            @if pending > 0 { p.hint { "An offset reset is pending in " (counted(pending as u64, "queue")) ": the consumers have not adopted it yet." } }
            @for warning in &group.warnings { p.problem { "Warning: " (text(warning)) "." } }
            (last_hour)
            p { "Delivery limit: " (delivery_limit(group.settings.limits.unwrap_or_default())) "." }
            p { (links::dead_letters(&name)) " " (LimitDelivery::link(&group)) }
            h2 { "Topics" }
            (list::table("Topics", &["Topic", "#Queues", "#Lag", ""], &shown_topics))
            h2 { "Members" }
            @if group.members.is_empty() { p.empty { "No members." } } @else { (members(&group)) }
            @if !group.subscriptions.is_empty() { (subscriptions(&group)) }
            h2 { "Queues by lag" }
            (query.search(&own, "Topic"))
            (list::table("Queues", &["Topic", "#Queue", "#Lag", "", "Lag time", "#Consumer offset", "#End offset"], &html! {
                @for queue in &queues { (queue_row(queue, most)) }
            }))
            (query.pager(&own, all_queues))
        };
        Page::live(links::CONSUMERS, format!("Consumer group {name}"), body)
    }))
}

fn queue_row(queue: &ConsumerQueue, most: i64) -> Html {
    html! {
        tr {
            th scope="row" { (links::topic(&queue.topic)) }
            td.number { (queue.queue) }
            td.number { (count(queue.lag)) }
            td { (bar(queue.lag, most)) }
            td { @if queue.lag > 0 { (span(queue.lag_ms)) } }
            td.number { (queue.consumer_offset.map_or("–".to_owned(), count)) @if queue.reset_pending { " (reset pending)" } }
            td.number { (count(queue.max_offset)) }
        }
    }
}

/// Renders a value as a bar relative to the maximum. It is decorative: the number is in the adjacent cell.
fn bar(part: i64, most: i64) -> Html {
    let width = part.saturating_mul(100).checked_div(most).unwrap_or_default();
    html! {
        svg.bar width="100" height="8" aria-hidden="true" {
            rect.all width="100" height="8" rx="2" {}
            rect.part width=(width) height="8" rx="2" {}
        }
    }
}

fn subscriptions(group: &ConsumerGroup) -> Html {
    let rows = html! {
        @for wanted in group.subscriptions.iter().take(ROWS_MAX) {
            tr {
                th scope="row" { (text(&wanted.topic)) }
                td { (text(&wanted.expression_type)) }
                td.typed { (text(&wanted.expression)) }
            }
        }
    };
    html! {
        h2 { "Subscriptions" }
        (list::table("Subscriptions", &["Topic", "Filter type", "Filter"], &rows))
        @if group.subscriptions.len() > ROWS_MAX {
            p { "And " (count((group.subscriptions.len() - ROWS_MAX) as u64)) " more." }
        }
    }
}

fn members(group: &ConsumerGroup) -> Html {
    let rows = html! {
        @for member in group.members.iter().take(MEMBERS_MAX) {
            tr {
                th scope="row" { (text(&member.client_id)) }
                td { (text(&member.node)) }
                td { (text(&member.language)) }
            }
        }
    };
    html! {
        (list::table("Members", &["Client", "Node", "Language"], &rows))
        @if group.members.len() > MEMBERS_MAX {
            p { "And " (count((group.members.len() - MEMBERS_MAX) as u64)) " more." }
        }
    }
}
