//! Copies the retries and dead letters of a consumer group from the source: each once, unless the source loses messages.

use std::collections::BTreeSet;
use std::ops::Range;

use flotilla_api::names;
use flotilla_cluster_view::links::message::SourceMessage;
use flotilla_cluster_view::links::source::is_flotilla;
use flotilla_cluster_view::{Origin, RoutingKey, leader_call, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::link::SourceQueue;
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::leader::cutover::calls;
use flotilla_leader_requests::requests::admin::SourceCopy;
use flotilla_state::cutover::FIRST_COPY_SOURCE;
use flotilla_state::key_hash;

use super::known_dead_letters::KnownDeadLetters;
use super::pending;
use super::round::LinkRound;
use crate::links::divergence::{Comparison, compare_appended};
use crate::links::offsets;
use crate::links::pull::pull_at;

/// Pulls per source queue and round, so that a long backlog does not delay other groups.
const PULLS_MAX: usize = 64;
/// How often a source's retry or dead-letter topic can be created again, which is how operators purge it.
const GENERATIONS_MAX: usize = 32;

pub(super) async fn copy(round: &LinkRound<'_>, group: &str, known: &mut KnownDeadLetters) -> Result<(), Failure> {
    let topic = names::retry_topic(group);
    for (queue, cursors) in &queues_with_cursors(round, &topic).await? {
        let consumed = round.source.consumer_offset(group, &topic, queue).await?.unwrap_or(0);
        let end = round.source.max_offset(&topic, queue).await?;
        if end <= consumed {
            continue;
        }
        let (cursor, _) = current_cursor(round, &topic, queue, cursors, end).await?;
        round.check_not_circular().await?;
        ensure_topic(round, &topic).await?;
        let none = &mut KnownDeadLetters::default();
        let next = copy_queue(round, group, (&topic, queue), cursor, consumed, none).await?;
        // The source then shows what is left, and does not deliver these retries again after a revert.
        if next > consumed {
            offsets::commit(&round.source, group, &topic, queue, next).await?;
        }
    }
    copy_dead_letters(round, group, known).await
}

pub(super) async fn copy_dead_letters(
    round: &LinkRound<'_>,
    group: &str,
    known: &mut KnownDeadLetters,
) -> Result<(), Failure> {
    let topic = names::dlq_topic(group);
    let left = dead_letter_queues(round, &topic).await?;
    if left.is_empty() {
        return Ok(());
    }
    if let Err(failure) = round.check_not_circular().await {
        // The source may be copying dead letters from here, so the comparison must start again.
        *known = KnownDeadLetters::default();
        return Err(failure);
    }
    ensure_topic(round, &topic).await?;
    // Only Flotilla can have copied dead letters from here.
    let compares =
        left.iter().any(|(queue, ..)| is_flotilla(queue)) && round.broker.directory.allows(Feature::KnownDeadLetters);
    if compares && !known.read(round.broker, &topic).await? {
        return Ok(());
    }
    for (queue, cursor, offsets) in &left {
        let mut pulls = 0..PULLS_MAX;
        while let Some(next) = known.next_copied(*cursor, offsets.start) {
            if pulls.next().is_none() {
                return Ok(());
            }
            known.forget_copied(*cursor, &round.source.pull(pull_at(group, &topic, queue, next)).await?)?;
        }
    }
    let mut has_caught_up = true;
    for (queue, cursor, offsets) in left {
        has_caught_up &= copy_queue(round, group, (&topic, &queue), cursor, 0, known).await? >= offsets.end;
    }
    if has_caught_up {
        known.finish();
    }
    Ok(())
}

async fn ensure_topic(round: &LinkRound<'_>, topic: &str) -> Result<(), Failure> {
    if round.broker.directory.topic(topic).is_none() {
        topic_changes::create(round.broker, TopicConfig::new(topic, 1)).await?;
    }
    Ok(())
}

/// Returns whether the source has retries that are due and not marked as consumed there. The copy marks what it takes.
pub(super) async fn has_retries_left(round: &LinkRound<'_>, group: &str) -> Result<bool, Failure> {
    let topic = names::retry_topic(group);
    for queue in round.source_queues(&topic).await? {
        // The source refuses the pull of a disabled consumer group even if all its retries have expired.
        if !round.source.has_messages(&topic, &queue).await? {
            continue;
        }
        let consumed = round.source.consumer_offset(group, &topic, &queue).await?;
        if pending::has_message(round, &topic, &queue, consumed.unwrap_or(0)).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the source has dead letters of a consumer group behind the cursors here.
pub(super) async fn has_dead_letters_left(round: &LinkRound<'_>, group: &str) -> Result<bool, Failure> {
    let topic = names::dlq_topic(group);
    for (queue, _, offsets) in dead_letter_queues(round, &topic).await? {
        if pending::has_message(round, &topic, &queue, offsets.start).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the source queues, each with one cursor for every generation of its topic.
async fn queues_with_cursors(round: &LinkRound<'_>, topic: &str) -> Result<Vec<(SourceQueue, Vec<u16>)>, Failure> {
    let queues = round.source_queues(topic).await?;
    let (all, count) = (cursors(&round.link.name, &queues), queues.len());
    let generations = (0..count).map(|index| all.iter().copied().skip(index).step_by(count).collect());
    Ok(queues.into_iter().zip(generations).collect())
}

/// Returns the source queues with dead letters that may not be copied yet, each with its cursor and the offsets to copy.
async fn dead_letter_queues(
    round: &LinkRound<'_>,
    topic: &str,
) -> Result<Vec<(SourceQueue, u16, Range<i64>)>, Failure> {
    let mut left = Vec::new();
    for (queue, cursors) in queues_with_cursors(round, topic).await? {
        let end = round.source.max_offset(topic, &queue).await?;
        let (cursor, next) = current_cursor(round, topic, &queue, &cursors, end).await?;
        if next < end {
            left.push((queue, cursor, next..end));
        }
    }
    Ok(left)
}

/// Returns the cursor of a source queue that ends at `end`, and the next offset to copy. A topic that was
/// created again starts at offset 0, so it takes the next unused cursor.
async fn current_cursor(
    round: &LinkRound<'_>,
    topic: &str,
    queue: &SourceQueue,
    cursors: &[u16],
    mut end: i64,
) -> Result<(u16, i64), Failure> {
    let exists = round.broker.directory.topic(topic).is_some();
    let (mut used, mut unused) = (None, None);
    for &cursor in cursors {
        let next = if exists {
            append(round, topic, cursor, &[]).await?
        } else {
            0
        };
        if next == 0 {
            unused = Some((cursor, 0));
            break;
        }
        used = Some((cursor, next));
    }
    // A previous coordinator may have copied more since `end` was read.
    if used.is_some_and(|(_, next)| end < next) {
        end = round.source.max_offset(topic, queue).await?;
    }
    if let Some((_, next)) = used
        && let Comparison::Diverged(_) =
            compare_appended(round.broker, &round.source, (topic, 0), queue, next, end).await?
    {
        used = None;
    }
    used.or(unused).ok_or_else(|| {
        Failure::refused(format!(
            "the source has created {topic} again too often; consume it and delete it here to copy it anew"
        ))
    })
}

/// Returns a relay source number for each source queue, then for the second generation of each, and so on. It is derived
/// from the queue's name, so that it stays the same when brokers join or leave the source.
fn cursors(link: &str, queues: &[SourceQueue]) -> Vec<u16> {
    let count = u64::from(u16::MAX - FIRST_COPY_SOURCE);
    let mut taken = BTreeSet::new();
    let cursor = |(generation, queue): (usize, &SourceQueue)| {
        let name = format!("{}/{}{}", queue.broker_name, queue.queue_id, "+".repeat(generation));
        let hash = key_hash(link, &name) % count;
        let mut candidates = (0..count).map(|step| FIRST_COPY_SOURCE + ((hash + step) % count) as u16);
        candidates.find(|candidate| taken.insert(*candidate))
    };
    let all = (0..GENERATIONS_MAX).flat_map(|generation| queues.iter().map(move |queue| (generation, queue)));
    all.map_while(cursor).collect()
}

/// Copies the messages of a source queue that are at or after both `from` and the cursor, except the `known` ones.
/// Returns the next offset to copy.
async fn copy_queue(
    round: &LinkRound<'_>,
    group: &str,
    (topic, queue): (&str, &SourceQueue),
    cursor: u16,
    from: i64,
    known: &mut KnownDeadLetters,
) -> Result<i64, Failure> {
    let mut next = append(round, topic, cursor, &[]).await?.max(from);
    for _ in 0..PULLS_MAX {
        let pulled = round.source.pull(pull_at(group, topic, queue, next)).await?;
        if pulled.next <= next {
            break;
        }
        let last = pulled.messages.last().map_or(0, |last| last.offset);
        let (new, passed) = known.split(pulled.messages)?;
        append(round, topic, cursor, &new).await?;
        if !passed.is_empty() {
            let call = calls::PassOver {
                topic: topic.to_owned(),
                cursor,
                next: last.unsigned_abs() + 1,
            };
            leader_call::call(round.broker, RoutingKey::Queue(topic, 0), call).await?;
            known.remove(&passed);
        }
        next = pulled.next;
    }
    Ok(next)
}

/// Returns the next source offset to copy.
async fn append(round: &LinkRound<'_>, topic: &str, cursor: u16, messages: &[SourceMessage]) -> Result<i64, Failure> {
    let wire: Vec<&[u8]> = messages.iter().map(|message| &message.wire[..]).collect();
    let request = SourceCopy {
        topic,
        cursor,
        messages: &wire.concat().into(),
    };
    let (key, origin) = (RoutingKey::Queue(topic, 0), Origin::local(round.broker));
    let next = forward::to_owner(round.broker, key, &request, &origin, Idempotency::Idempotent).await?;
    Ok(next.cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_queue_cursors_are_distinct_and_independent_of_other_brokers() {
        let queues: Vec<SourceQueue> = (0..2_000)
            .map(|number| SourceQueue {
                broker_name: format!("broker-{number}"),
                queue_id: 0,
            })
            .collect();
        let all = cursors("L", &queues);
        assert_eq!(BTreeSet::from_iter(&all[..queues.len()]).len(), queues.len());
        // The cursors run out before the last generation of that many queues.
        let generations = cursors("L", &queues[..1_000]);
        assert_eq!(BTreeSet::from_iter(&generations).len(), GENERATIONS_MAX * 1_000);
        assert!(all.iter().all(|cursor| *cursor >= FIRST_COPY_SOURCE));
        assert_eq!(cursors("L", &queues[1..3])[..2], all[1..3]);
    }
}
