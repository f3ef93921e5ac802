//! Copies the retries and dead letters of a consumer group that is active here from the source, each once.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_api::names;
use flotilla_base::error::Failure;
use flotilla_cluster::context::{RoutingKey, topic_changes};
use flotilla_cluster::links::message::SourceMessage;
use flotilla_cluster::links::source::Pull;
use flotilla_controller::link::SourceQueue;
use flotilla_controller::topic::TopicConfig;
use flotilla_handlers::link_gate;
use flotilla_service::leader::cutover::copy_request;
use flotilla_state::cutover::FIRST_COPY_SOURCE;
use flotilla_state::key_hash;

use super::round::LinkRound;
use super::{offsets, pending};

/// Pulls per source queue and round, so that a long backlog does not delay other groups.
const PULLS_MAX: usize = 64;

pub(super) async fn copy(round: &LinkRound<'_>, group: &str) -> Result<(), Failure> {
    for (topic, is_retry) in [(names::retry_topic(group), true), (names::dlq_topic(group), false)] {
        let queues = round.source.route(&topic).await?.map(|route| route.queues);
        let queues = queues.unwrap_or_default();
        for (queue, cursor) in queues.iter().zip(cursors(&round.link.name, &queues)) {
            copy_queue(round, group, (&topic, queue), cursor, is_retry).await?;
        }
    }
    Ok(())
}

/// Returns whether the source has dead letters of a consumer group behind the cursors here.
pub(super) async fn has_dead_letters_left(round: &LinkRound<'_>, group: &str) -> Result<bool, Failure> {
    let topic = names::dlq_topic(group);
    let queues = round
        .source
        .route(&topic)
        .await?
        .map(|route| route.queues)
        .unwrap_or_default();
    for (queue, cursor) in queues.iter().zip(cursors(&round.link.name, &queues)) {
        let next = match round.broker.directory.topic(&topic) {
            Some(_) => append(round, &topic, cursor, &[]).await?,
            None => 0,
        };
        if pending::has_message(round, &topic, queue, next).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the relay source number of each source queue. It is derived from the queue's name, so that it stays the same
/// when brokers join or leave the source.
fn cursors(link: &str, queues: &[SourceQueue]) -> Vec<u16> {
    let count = u64::from(u16::MAX - FIRST_COPY_SOURCE);
    let mut taken = BTreeSet::new();
    let cursor = |queue: &SourceQueue| {
        let hash = key_hash(link, &format!("{}/{}", queue.broker_name, queue.queue_id)) % count;
        let mut candidates = (0..count).map(|step| FIRST_COPY_SOURCE + ((hash + step) % count) as u16);
        candidates.find(|candidate| taken.insert(*candidate))
    };
    queues.iter().map_while(cursor).collect()
}

async fn copy_queue(
    round: &LinkRound<'_>,
    group: &str,
    (topic, queue): (&str, &SourceQueue),
    cursor: u16,
    is_retry: bool,
) -> Result<(), Failure> {
    let source = &round.source;
    let consumed = match is_retry {
        true => source.consumer_offset(group, topic, queue).await?.unwrap_or(0),
        false => 0,
    };
    if source.max_offset(topic, queue).await? <= consumed {
        return Ok(());
    }
    if round.broker.directory.topic(topic).is_none() {
        topic_changes::create(round.broker, TopicConfig::new(topic, 1)).await?;
    }
    let mut next = append(round, topic, cursor, &[]).await?.max(consumed);
    for _ in 0..PULLS_MAX {
        let pull = Pull {
            group,
            topic,
            queue,
            offset: next,
            max: 32,
            wait: Duration::ZERO,
        };
        let pulled = source.pull(pull).await?;
        if pulled.next <= next {
            break;
        }
        append(round, topic, cursor, &pulled.messages).await?;
        next = pulled.next;
    }
    // The source then shows what is left, and does not deliver these retries again after a revert.
    if is_retry && next > consumed {
        offsets::commit(source, group, topic, queue, next).await?;
    }
    Ok(())
}

/// Returns the next source offset to copy.
async fn append(round: &LinkRound<'_>, topic: &str, cursor: u16, messages: &[SourceMessage]) -> Result<i64, Failure> {
    let request = copy_request(topic, cursor, messages);
    link_gate::execute(round.broker, RoutingKey::Queue(topic, 0), &request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_queues_have_distinct_cursors_that_outlast_other_brokers() {
        let queues: Vec<SourceQueue> = (0..2_000)
            .map(|number| SourceQueue {
                broker_name: format!("broker-{number}"),
                queue_id: 0,
            })
            .collect();
        let all = cursors("L", &queues);
        assert_eq!(BTreeSet::from_iter(&all).len(), queues.len());
        assert!(all.iter().all(|cursor| *cursor >= FIRST_COPY_SOURCE));
        assert_eq!(cursors("L", &queues[1..3]), all[1..3]);
    }
}
