//! Adds late messages, pending messages and the state of consumer groups to the status of a link.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::http::{self, LinkSide};
use flotilla_cluster::context::Broker;
use flotilla_controller::link::Link;
use tokio::time::timeout;

use super::{pending, report};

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
            (LinkSide::Source, _) => observed.reason,
            (LinkSide::Here, Some(1..)) => Some("it also has members at the source; stop them".to_owned()),
            (LinkSide::Here, _) => None,
        };
    }
}
