//! Hands a stopped consumer group back to a link's source, and then its retries.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::{names, properties};
use flotilla_cluster_view::links::source::{REQUEST_TIMEOUT, Source};
use flotilla_cluster_view::{Broker, Origin, leader_call};
use flotilla_connected_clients::known_topics::ConsumerGroupQueue;
use flotilla_controller::features::Feature;
use flotilla_controller::link::{Link, LinkPhase, SourceQueue};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::{calls, sends};
use flotilla_leader_requests::requests::offsets::{OffsetCommit, OffsetKey};
use flotilla_request_handlers::{consumer_stats, offset_commit, reset_offset};
use tokio::time::sleep;

use super::round::LinkRound;
use super::{promotion, set_active, try_all};
use crate::links::offsets;
use crate::links::pull::own_pulled;

/// How long to let a pop by the link finish (`pops.rs`), which advances the offsets at the source.
const POP_GRACE: Duration = Duration::from_secs(1);

/// Retries returned per queue and round, so that a long backlog does not delay other consumer groups.
const RETURNED_MAX: usize = 1_024;

/// A topic, one of its source queues and the offset to set there.
type SourceOffset = (String, SourceQueue, i64);

/// Writes a consumer group's offsets to the source and makes it active there, or returns the reason against that.
pub async fn revert(broker: &Arc<Broker>, link: &Link, group: &str) -> Result<Result<(), String>, Failure> {
    if link.consumer_groups.get(group).is_some_and(|group| !group.active_here) {
        return Ok(Ok(()));
    }
    if link.settings.read_only {
        return Ok(Err("the link is read-only".to_owned()));
    }
    let origin = Origin::local(broker);
    if let Some(members) = consumer_stats::members(broker, group, &origin).await? {
        let count = members.connections.len();
        return Ok(Err(format!("it has {count} members here; stop them first")));
    }
    let linked = offsets::linked_topics(broker, &link.name);
    let consumed = consumer_stats::consumed_topics(broker, group, &origin).await?;
    // Release 0.3.0 returns no retries, and one of another topic would hold back the rest.
    let returns_retries = broker.directory.allows(Feature::Completeness)
        && consumed
            .iter()
            .all(|topic| linked.contains_key(topic) || topic.starts_with(names::RETRY_PREFIX));
    if !returns_retries && let retries @ 1.. = count_retries(broker, group).await? {
        return Ok(Err(format!("it has {retries} retries here; let it consume them first")));
    }
    let mut stored = Vec::new();
    for topic in consumed {
        let Some(linked) = linked.get(&topic) else { continue };
        if linked.phase != LinkPhase::Mirroring {
            return Ok(Err(format!(
                "topic {topic} is promoted, so the source lacks its newer messages"
            )));
        }
        for (source_queue, queue) in linked.queues.iter().zip(0..) {
            let consumed = ConsumerGroupQueue {
                group,
                topic: &topic,
                queue,
            };
            let offset = reset_offset::committed_offset(broker, consumed).await?;
            stored.extend(offset.map(|offset| (topic.clone(), source_queue.clone(), offset)));
        }
    }
    if stored.is_empty() && !link.consumer_groups.contains_key(group) {
        return Ok(Err("it consumes none of the link's topics".to_owned()));
    }
    // The offsets go first: once the group is active at the source, its offsets there overwrite those here.
    let source = broker.links.source(link)?;
    commit_all(&source, group, &stored).await?;
    set_active(broker, &link.name, group, false).await?;
    sleep(POP_GRACE).await;
    commit_all(&source, group, &stored).await?;
    Ok(Ok(()))
}

/// Counts the retries of a consumer group here that are waiting or not consumed.
pub(super) async fn count_retries(broker: &Arc<Broker>, group: &str) -> Result<u64, Failure> {
    let group = group.to_owned();
    let counts = leader_call::call_each(broker, broker.directory.group_numbers(), calls::CountRetries { group });
    Ok(counts.await?.into_iter().sum())
}

async fn commit_all(source: &Source, group: &str, stored: &[SourceOffset]) -> Result<(), Failure> {
    let mut commits = Vec::new();
    for (topic, queue, offset) in stored {
        commits.push(offsets::commit(source, group, topic, queue, *offset));
    }
    try_all(commits).await.map(drop)
}

/// Sends the retries that have become due here to the source, where their consumer group is active. A failure between a
/// send and the commit of its offset repeats that retry.
pub(super) async fn return_retries(round: &LinkRound<'_>, group: &str) -> Result<(), Failure> {
    let (broker, topic) = (round.broker, &names::retry_topic(group));
    let Some(here) = broker.directory.topic(topic).filter(|_| !round.link.settings.read_only) else {
        return Ok(());
    };
    for queue in 0..here.config.queues {
        let consumed = ConsumerGroupQueue { group, topic, queue };
        let first = reset_offset::committed_offset(broker, consumed).await?;
        let (first, end) = (first.unwrap_or(0), promotion::max_offset(broker, topic, queue).await?);
        if first >= end {
            continue;
        }
        // Ends a pending reset, which would ignore the commit below.
        let (key, origin) = (OffsetKey::new(group, topic, queue), Origin::local(broker));
        let notice = OffsetCommit {
            ends_reset: true,
            ..OffsetCommit::new(key, first)
        };
        offset_commit::commit(broker, &notice, &origin).await?;
        let mut next = first;
        let outcome = send_retries(round, (topic, queue), &mut next, end).await;
        if next > first {
            offset_commit::commit(broker, &OffsetCommit::new(key, next), &origin).await?;
        }
        outcome?;
    }
    Ok(())
}

/// Sends the retries of a queue from `next` up to `end`, and advances `next` past each that the source has stored.
async fn send_retries(
    round: &LinkRound<'_>,
    (topic, queue): (&str, u32),
    next: &mut i64,
    end: i64,
) -> Result<(), Failure> {
    // The source creates the topic when a member of the consumer group connects.
    let Some(to) = round.source_queues(topic).await?.into_iter().next() else {
        return Ok(());
    };
    let mut sent = 0;
    while *next < end && sent < RETURNED_MAX {
        let pulled = own_pulled(sends::read(round.broker, (topic, queue), *next, RETURNED_MAX, None).await?)?;
        for retry in &pulled.messages {
            let view = retry.view()?;
            let origin = properties::get(view.properties, properties::RETRY_TOPIC).unwrap_or_default();
            // Its consumers are not at the source. The link's status shows the retries that stay here.
            if !offsets::is_mirroring(&round.linked, origin) {
                return Ok(());
            }
            let send = sends::send_request(topic, &to, &[view], &round.broker.cluster)?;
            sends::stored_offset(&round.source.call(&to.broker_name, send, REQUEST_TIMEOUT).await?)?;
            (*next, sent) = (retry.offset + 1, sent + 1);
        }
        if pulled.messages.is_empty() && pulled.next <= *next {
            break;
        }
        *next = pulled.next.max(*next);
    }
    Ok(())
}
