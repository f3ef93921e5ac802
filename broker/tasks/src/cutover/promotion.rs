//! Checks that applications have left a link's source, and starts the promotion of its topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::GroupList;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::{message, names};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::{REQUEST_TIMEOUT, request};
use flotilla_controller::link::{Link, LinkChange, SourceQueue};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::sends::{self, FORWARDED_BY};
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use tokio::time::{Instant, sleep};

use super::round::{LinkRound, is_active_here};
use super::{change_link, report, set_active, try_all};
use crate::links::offsets;

/// A message that was sent to the source this recently shows that a producer has not moved.
const DIRECT_SEND_WINDOW_MS: i64 = 30_000;
/// How long the mirror may take to reach the source's end.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the leaders to promote their queues. They go on afterwards.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the reasons against promoting mirroring topics. If there are none, their consumer groups' final offsets have
/// been copied.
pub async fn prepare(broker: &Arc<Broker>, link: &Link, topics: &BTreeSet<String>) -> Result<Vec<String>, Failure> {
    if link.paused {
        return Ok(vec!["the link is paused; resume it".to_owned()]);
    }
    let round = LinkRound::fetch(broker, link).await?;
    let mut queries = Vec::new();
    for topic in topics {
        queries.push(subscribers(&round, topic));
    }
    let mut groups: BTreeSet<String> = try_all(queries).await?.into_iter().flatten().collect();
    let with_offsets = round.offsets.groups();
    groups.extend(
        with_offsets
            .filter(|group| !round.offsets.topics(group).is_disjoint(topics))
            .cloned(),
    );
    groups.retain(|group| !names::is_system_group(group));
    let statuses = report(broker, &link.name).await?.groups;
    let mut reasons = Vec::new();
    for group in &groups {
        match round.count_members(group).await? {
            0 if statuses.get(group).is_some_and(|status| status.is_consuming) => {
                reasons.push(format!("consumer group {group} is still consuming at the source"));
            }
            0 => {}
            members => reasons.push(format!("consumer group {group} has {members} members at the source")),
        }
    }
    for (topic, linked) in &round.linked {
        if !topics.contains(topic) {
            continue;
        }
        let mut checks = Vec::new();
        for (queue, number) in linked.queues.iter().zip(0..) {
            checks.push(check_queue(&round, topic, queue, number));
        }
        let found = try_all(checks).await?.into_iter().flatten().next();
        reasons.extend(found.map(|reason| format!("topic {topic} {reason}")));
    }
    for group in &groups {
        if !reasons.is_empty() || is_active_here(link, group) {
            continue;
        }
        if !link.consumer_groups.contains_key(group) {
            set_active(broker, &link.name, group, false).await?;
        }
        let consumed: BTreeSet<String> = round.offsets.topics(group).intersection(topics).cloned().collect();
        let as_reset = statuses.get(group).is_some_and(|status| status.reason.is_some());
        if !round.copy_final_offsets(group, &consumed, as_reset).await? {
            reasons.push(format!(
                "the mirror has not reached the offsets of consumer group {group}"
            ));
        }
    }
    Ok(reasons)
}

/// Returns the consumer groups that subscribe to a topic at the source.
async fn subscribers(round: &LinkRound<'_>, topic: &str) -> Result<Vec<String>, Failure> {
    let mut groups = Vec::new();
    for master in &round.offsets.masters {
        let query = request(codes::QUERY_TOPIC_CONSUME_BY_WHO, &[("topic", topic)]);
        let response = round.source.call_ok(master, query, REQUEST_TIMEOUT).await?;
        groups.extend(GroupList::from_bytes(&response.body)?.groups);
    }
    Ok(groups)
}

/// Returns what speaks against promoting a queue, as the rest of a sentence about its topic.
async fn check_queue(
    round: &LinkRound<'_>,
    topic: &str,
    source_queue: &SourceQueue,
    queue: u32,
) -> Result<Option<String>, Failure> {
    let broker = round.broker;
    let source_end = round.source.max_offset(topic, source_queue).await?;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut end = max_offset(broker, topic, queue).await?;
    // Polls, because the queue's leader may be another node, and this one may have no replica that sees the appends.
    while end < source_end && Instant::now() < deadline {
        sleep(Duration::from_millis(50)).await;
        end = max_offset(broker, topic, queue).await?;
    }
    if end < source_end {
        return Ok(Some(format!(
            "lags {} messages behind in queue {queue}",
            source_end - end
        )));
    }
    // Messages that have waited keep one of these properties.
    let direct = format!(
        "{FORWARDED_BY} IS NULL AND REAL_TOPIC IS NULL AND TIMER_OUT_MS IS NULL AND TRAN_MSG IS NULL \
         AND (DELAY IS NULL OR DELAY = '0')"
    );
    let now_ms = broker.clock.now_ms();
    let mut next = queue_offsets::bound(
        broker,
        topic,
        queue,
        QueueBound::FirstSince(now_ms - DIRECT_SEND_WINDOW_MS),
    )
    .await?;
    while next < end {
        let pulled = sends::read(broker, (topic, queue), next, 1, Some(&direct)).await?;
        if let Ok(found) = message::view(&pulled.body)
            && found.store_timestamp >= now_ms - DIRECT_SEND_WINDOW_MS
        {
            let (producer, seconds) = (found.born_host.ip(), (now_ms - found.store_timestamp).max(0) / 1_000);
            return Ok(Some(format!(
                "received a message at the source from {producer} {seconds} s ago"
            )));
        }
        next = pulled.result.next_offset.max(next + 1);
    }
    Ok(None)
}

pub(super) async fn max_offset(broker: &Arc<Broker>, topic: &str, queue: u32) -> Result<i64, Failure> {
    queue_offsets::bound(broker, topic, queue, QueueBound::End).await
}

/// Records the promotion of topics, and waits briefly until their leaders have carried it out.
pub async fn start(broker: &Arc<Broker>, link: &Link, topics: &BTreeSet<String>, force: bool) -> Result<(), Failure> {
    let change = LinkChange::Promote {
        topics: topics.iter().cloned().collect(),
        force,
    };
    change_link(broker, &link.name, change).await?;
    let linked = offsets::linked_topics(broker, &link.name);
    let queues: usize = topics
        .iter()
        .filter_map(|topic| linked.get(topic))
        .map(|topic| topic.queues.len())
        .sum();
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    // Polls, because each leader records a promotion in its own Raft group and notifies no other node.
    while Instant::now() < deadline {
        let promoted = report(broker, &link.name).await.unwrap_or_default().promoted;
        if promoted.iter().filter(|queue| topics.contains(&queue.topic)).count() >= queues {
            break;
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
