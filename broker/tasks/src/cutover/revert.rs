//! Hands a stopped consumer group back to a link's source.

use std::sync::Arc;
use std::time::Duration;

use flotilla_base::error::Failure;
use flotilla_cluster::clients::known_topics::ConsumerGroupQueue;
use flotilla_cluster::context::{Broker, Origin};
use flotilla_cluster::links::source::Source;
use flotilla_controller::link::{Link, LinkPhase, SourceQueue};
use flotilla_handlers::{consumer_stats, reset_offset};
use flotilla_service::leader::cutover::CutoverCall;
use tokio::time::sleep;

use super::{call_all, offsets, set_active, try_all};

/// How long to let a pop by the link finish (`pops.rs`), which advances the offsets at the source.
const POP_GRACE: Duration = Duration::from_secs(1);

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
    if let Some(members) = reset_offset::members(broker, group, &origin).await? {
        let count = members.connections.len();
        return Ok(Err(format!("it has {count} members here; stop them first")));
    }
    let count = CutoverCall::CountRetries {
        group: group.to_owned(),
    };
    let retries: u64 = call_all::<u64>(broker, &count).await?.into_iter().sum();
    if retries > 0 {
        return Ok(Err(format!("it has {retries} retries here; let it consume them first")));
    }
    let linked = offsets::linked_topics(broker, &link.name);
    let mut stored = Vec::new();
    for topic in consumer_stats::consumed_topics(broker, group, &origin).await? {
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
            let offset = reset_offset::committed_offset(broker, consumed, &origin).await?;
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

async fn commit_all(source: &Source, group: &str, stored: &[SourceOffset]) -> Result<(), Failure> {
    let mut commits = Vec::new();
    for (topic, queue, offset) in stored {
        commits.push(offsets::commit(source, group, topic, queue, *offset));
    }
    try_all(commits).await.map(drop)
}
