//! Adds late messages, pending messages and the state of consumer groups to the status of a link.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::http::{self, LinkSide};
use flotilla_api::names;
use flotilla_cluster_view::Broker;
use flotilla_controller::link::Link;
use tokio::time::timeout;

use super::{pending, report, revert};

/// How long the status waits for the source's pending messages to be counted.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Leaves out what cannot be fetched now, so that the status is available while a leader or the source is not.
pub async fn fill(broker: &Arc<Broker>, link: &Link, status: &mut http::Link) {
    let is_up = status.up;
    let count = async {
        match is_up {
            true => timeout(COUNT_TIMEOUT, pending::count(broker, link)).await.ok()?.ok(),
            false => None,
        }
    };
    let (reported, pending) = tokio::join!(report(broker, &link.name), count);
    let mut reported = reported.unwrap_or_default();
    for topic in &mut status.topics {
        for queue in reported.promoted.iter().filter(|queue| queue.topic == topic.topic) {
            topic.late_messages += queue.late_messages;
            topic.error = topic.error.take().or_else(|| queue.error.clone());
        }
        topic.pending_at_source = pending.as_ref().and_then(|pending| pending.of(&topic.topic));
    }
    for group in &mut status.consumer_groups {
        let observed = reported.groups.remove(&group.group).unwrap_or_default();
        group.source_members = observed.source_members;
        group.reason = match (group.active, observed.source_members) {
            (LinkSide::Source, _) if observed.reason.is_some() => observed.reason,
            (LinkSide::Source, _) => retries_here(broker, link, &group.group).await,
            (LinkSide::Here, Some(1..)) => Some("it also has members at the source; stop them".to_owned()),
            (LinkSide::Here, _) => None,
        };
    }
}

/// Says so if a consumer group that has returned to the source still has retries here.
async fn retries_here(broker: &Arc<Broker>, link: &Link, group: &str) -> Option<String> {
    broker
        .directory
        .topic(&names::retry_topic(group))
        .filter(|_| !link.settings.read_only)?;
    match revert::count_retries(broker, group).await {
        Ok(0) => None,
        Ok(count) => Some(format!(
            "it has {count} retries here, which follow when they are due; keep the link"
        )),
        Err(failure) => Some(format!("failed to count its retries here: {failure}")),
    }
}
