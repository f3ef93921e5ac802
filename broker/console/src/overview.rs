//! Renders the overview page: cluster health, problems that need attention, key metrics and replica placement.

use std::sync::Arc;

use flotilla_api::http::{ConsumerGroup, Rate};
use flotilla_cluster_view::Broker;
use flotilla_http::input::QueryParams;
use flotilla_http::response::ReadResult;
use flotilla_http::{cluster, consumer_groups, topics};
use maud::{Html, html};

use super::advice::{self, Advice, Severity};
use super::history_charts::{self, TimeRange};
use super::humanize::{count, counted, message_rate, size};
use super::layout::{Page, PageResult};
use super::text::text;
use super::{consumers, links, placement};

/// Maximum number of problems shown. A network failure can cause one per replica.
const ADVICE_MAX: usize = 20;
/// Maximum number of consumer groups whose lag is compared. Each refresh reads all their queues.
const CONSUMER_GROUPS_MAX: usize = 5_000;
/// Maximum number of lagging consumer groups shown.
const BACKLOGS_MAX: usize = 5;

pub async fn show(broker: Arc<Broker>, QueryParams(reach): QueryParams<TimeRange>) -> PageResult {
    let (cluster, consumers, charts) = tokio::join!(
        cluster::cluster(&broker),
        consumer_groups::page(&broker, "", 0, CONSUMER_GROUPS_MAX),
        history_charts::cluster(&broker, reach)
    );
    let stale = cluster.stale || consumers.stale;
    let cluster = cluster.value;
    let (consumer_groups, all_consumer_groups) = consumers.value;
    let (_, all_topics) = topics::page(&broker, "", 0, 0);
    let advice = advice::diagnose(&cluster);
    let rate: Rate = cluster.groups.iter().filter_map(|group| group.rate).sum();
    let alive = cluster.nodes.iter().filter(|node| node.alive).count();
    let log_bytes = cluster.groups.iter().map(|group| group.commitlog.bytes).sum();
    let waiting: u64 = cluster
        .groups
        .iter()
        .filter_map(|group| group.waiting)
        .map(|waiting| waiting.messages)
        .sum();
    let nodes = match alive == cluster.nodes.len() {
        true => count(alive as u64),
        false => format!("{alive} of {}", cluster.nodes.len()),
    };
    let figures = [
        (links::NODES, "Nodes", nodes),
        (links::RAFT_GROUPS, "Raft groups", count(cluster.groups.len() as u64)),
        (links::TOPICS, "Topics", count(all_topics as u64)),
        (links::CONSUMERS, "Consumer groups", count(all_consumer_groups as u64)),
        (links::RAFT_GROUPS, "Messages in", format!("{}/s", message_rate(rate))),
        (links::RAFT_GROUPS, "Bytes in", format!("{}/s", size(rate.bytes))),
        (links::RAFT_GROUPS, "Log size, one replica", size(log_bytes)),
        (links::RAFT_GROUPS, "Waiting messages", count(waiting)),
    ];
    let body = html! {
        (health(&advice::health(&cluster, &advice), &advice))
        ul.figures {
            @for (address, what, figure) in &figures { li { a href=(address) { span { (what) } " " strong { (figure) } } } }
        }
        @if all_topics == 0 { (first_steps()) } @else { (charts) }
        (placement::grid(&cluster.nodes, &cluster.groups))
        (backlogs(consumer_groups, all_consumer_groups))
    };
    Ok(ReadResult {
        value: Page::live("/", "Overview", body),
        stale,
    })
}

fn health(sentence: &str, advice: &[Advice]) -> Html {
    let kind = |weight| match weight {
        Severity::Critical => "broken",
        Severity::Warning => "weak",
        Severity::Info => "open",
    };
    let worst = advice
        .first()
        .map(|advice| advice.severity)
        .filter(|weight| *weight != Severity::Info);
    html! {
        p.health.(worst.map_or("well", kind)) { (sentence) }
        @if !advice.is_empty() {
            section aria-labelledby="attention" {
                h2 #attention { "Needs attention" }
                ul.advice {
                    @for advice in advice.iter().take(ADVICE_MAX) {
                        li.(kind(advice.severity)) { strong { (text(&advice.description)) } " " span { (text(&advice.remedy)) } }
                    }
                }
                @if advice.len() > ADVICE_MAX { p { "And " (advice.len() - ADVICE_MAX) " more." } }
            }
        }
    }
}

fn first_steps() -> Html {
    html! {
        section aria-labelledby="first" {
            h2 #first { "No topics yet" }
            p { "Send and consume a first message:" }
            pre { code {
                "flotilla produce --topic hello --body world\n"
                "flotilla consume --topic hello --group readers --from first --count 1"
            } }
        }
    }
}

/// Renders the consumer groups with the highest lag. `all` also counts those that are not in `groups`.
fn backlogs(mut groups: Vec<ConsumerGroup>, all: usize) -> Html {
    let compared = groups.len();
    let unknown = groups.iter().filter(|group| group.lag.is_none()).count();
    groups.retain(|group| consumers::lag(group) > 0);
    groups.sort_by_key(|group| std::cmp::Reverse(consumers::lag(group)));
    groups.truncate(BACKLOGS_MAX);
    html! {
        @if !groups.is_empty() || unknown > 0 || all > compared {
            section aria-labelledby="backlog" {
                h2 #backlog { "Highest consumer lag" }
                @if !groups.is_empty() { (consumers::table(&groups)) }
                @if unknown > 0 {
                    p.hint { "Not all queues could be counted for " (counted(unknown as u64, "consumer group")) "." }
                }
                @if all > compared {
                    p.hint {
                        "Only the first " (count(compared as u64)) " of " (count(all as u64)) " consumer groups were compared. "
                        "The metric " code { "flotilla_consumer_lag" } " also covers the others."
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlogs_say_what_they_leave_out() {
        let shown = |lag, all| {
            let group = ConsumerGroup {
                lag,
                ..ConsumerGroup::default()
            };
            backlogs(vec![group], all).into_string()
        };
        assert_eq!(shown(Some(0), 1), "");
        assert!(shown(Some(0), 2).contains("Only the first 1 of 2"));
        assert!(shown(None, 1).contains("counted for 1 consumer group."));
    }
}
