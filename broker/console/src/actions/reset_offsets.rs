//! Resets the offsets of a consumer group in a topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::{OffsetReset, Queue};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{consumer_groups, offset_reset, topics};
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::{count, counted, parse_timestamp};
use super::super::links;
use super::super::list::{ROWS_MAX, table};
use super::super::page_url;
use super::super::text::text;
use super::{FormAction, Preview, choice, field, number};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ResetOffsets {
    group: String,
    topic: String,
    to: String,
    time: String,
    queue: String,
}

impl ResetOffsets {
    fn request(&self) -> Result<OffsetReset, Problem> {
        let timestamp = match self.to.as_str() {
            "beginning" => 0,
            "end" => -1,
            _ => parse_timestamp(self.time.trim())
                .filter(|ms| *ms >= 0)
                .ok_or_else(|| Problem::malformed("Time: expected a value such as 2026-01-31T14:05.").refused())?,
        };
        Ok(OffsetReset {
            topic: self.topic.trim().to_owned(),
            queue: number("Queue", &self.queue)?,
            offset: None,
            timestamp: Some(timestamp),
        })
    }
}

/// Returns the number of messages that a reset skips, or minus the number that it replays. Without a consumer offset,
/// all messages of the queue are unread, as they are for the lag.
fn passed(queue: &Queue, now: Option<i64>, then: i64) -> i64 {
    let [now, then] = [now.unwrap_or_default(), then].map(|offset| offset.max(queue.min_offset));
    topics::gaps_of(queue).count(now.min(then)..now.max(then)) * (then - now).signum()
}

impl FormAction for ResetOffsets {
    const PATH: &'static str = "/console/reset-offsets";
    const AREA: &'static str = links::CONSUMERS;
    const TITLE: &'static str = "Reset offsets";

    fn fields(&self, _: &Broker) -> Html {
        let targets = [("time", "Timestamp"), ("beginning", "Earliest"), ("end", "Latest")];
        html! {
            (field("group", "Consumer group", &self.group, ""))
            (field("topic", "Topic", &self.topic, ""))
            (choice("to", "Reset to", &self.to, &targets))
            div {
                label for="time" { "Time (UTC)" }
                input id="time" name="time" type="datetime-local" step="1" value=(self.time);
                small { "Resets to the first message stored at or after this time." }
            }
            (field("queue", "Queue", &self.queue, "Leave empty for all queues."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Update], Resource::Topic(self.topic.trim()))?;
        may(&[access::Action::Update], Resource::Group(self.group.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (name, wanted) = (self.group.trim(), self.request()?);
        let targets = offset_reset::preview(broker, name, &wanted).await?;
        let group = consumer_groups::one(broker, name).await?.value;
        let queues = group.queues.iter().filter(|queue| queue.topic == wanted.topic);
        let now: BTreeMap<u32, Option<i64>> = queues.map(|queue| (queue.queue, queue.consumer_offset)).collect();
        let steps = targets.iter().map(|target| {
            let now = now.get(&target.queue).copied().flatten();
            (target.queue, now, target.offset)
        });
        let steps: Vec<(u32, Option<i64>, i64)> = steps.collect();
        let queues = topics::queues(broker, &wanted.topic).await?.value.queues;
        let moved = || {
            let steps = steps.iter();
            steps.filter_map(|(queue, now, then)| Some(passed(queues.get(*queue as usize)?, *now, *then)))
        };
        let replayed: i64 = moved().filter(|step| *step < 0).map(i64::abs).sum();
        let skipped: i64 = moved().filter(|step| *step > 0).sum();
        let rows = html! {
            @for (queue, now, then) in steps.iter().take(ROWS_MAX) {
                tr {
                    th scope="row" { (queue) }
                    td.number { (now.map_or("–".to_owned(), count)) }
                    td.number { (count(*then)) }
                }
            }
        };
        let topic = broker.directory.topic(&wanted.topic);
        let is_lite = topic.is_some_and(|topic| topic.config.is_lite());
        Ok(Preview {
            summary: html! {
                "Consumer group " (text(name))
                @if is_lite {
                    " will continue every light queue of " (text(&wanted.topic)) " at the new offset of its queue: earlier "
                    "messages are skipped, and later ones are replayed"
                } @else {
                    " will replay " (counted(replayed, "message")) " of " (text(&wanted.topic)) " and skip " (count(skipped))
                }
                ". Its consumers can keep running."
            },
            details: html! {
            (table("Queues", &["Queue", "#Current offset", "#New offset"], &rows))
            @if steps.len() > ROWS_MAX { p { "And " (counted((steps.len() - ROWS_MAX) as u64, "more queue")) "." } }
            },
        })
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let name = self.group.trim();
        offset_reset::reset(broker, name, self.request()?).await?;
        Ok(page_url("consumers", name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reported for RocketMQ as apache/rocketmq-dashboard#4926.
    #[test]
    fn preview_counts_the_retained_messages_with_or_without_an_offset() {
        let queue = Queue {
            min_offset: 10,
            max_offset: 22,
            ..Queue::default()
        };
        assert_eq!(passed(&queue, None, 22), 12);
        assert_eq!(passed(&queue, None, 10), 0);
        assert_eq!(passed(&queue, Some(3), 22), 12);
        assert_eq!(passed(&queue, Some(22), 15), -7);
    }
}
