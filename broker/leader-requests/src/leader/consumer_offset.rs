//! Reads and commits consumer offsets at the leader.

use std::sync::Arc;

use flotilla_errors::Failure;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, OffsetUpdate};

use super::{light_scope, offset, reset_offset};
use crate::requests::offsets::{CommitOutcome, OffsetCommit, OffsetKey, OffsetQuery};

/// Returns the stored consumer offset. Without one, a new consumer group starts at 0 if nothing has been removed from
/// the queue or moved to the bucket yet, regardless of the client's setting.
pub async fn query(replica: &Arc<Replica>, query: &OffsetQuery<'_>) -> Result<Option<i64>, Failure> {
    let (group, OffsetKey { topic, queue, .. }) = (query.key.group()?, query.key);
    OffsetCommits::read_barrier(replica).await?;
    offset::open_generation(replica, topic, queue)?;
    light_scope::check_topic(replica, &group, topic)?;
    let stored = replica.state.consumer_offset(&group, topic, queue);
    Ok(stored.or_else(|| (query.may_start_at_zero && is_young(replica, topic, queue)).then_some(0)))
}

fn is_young(replica: &Replica, topic: &str, queue: u32) -> bool {
    let (first, _) = offset::bounds(replica, topic, queue);
    offset::is_young(
        replica,
        topic,
        queue,
        first,
        offset::is_tiered(replica, topic, queue, 0),
    )
}

/// Stores a consumer offset, unless a reset overrides it.
pub async fn update(replica: &Arc<Replica>, commit: &OffsetCommit<'_>) -> Result<CommitOutcome, Failure> {
    let (group, OffsetKey { topic, queue, .. }) = (commit.key.group()?, commit.key);
    let (consumer_group, commit_offset) = (group.as_str(), commit.offset);
    if commit_offset < 0 {
        return Err(Failure::invalid(format!("consumer offset {commit_offset} is negative")));
    }
    offset::open_generation(replica, topic, queue)?;
    light_scope::check_topic(replica, consumer_group, topic)?;
    let pending = reset_offset::pending(replica, consumer_group, topic, queue);
    if pending.is_some_and(|target| target != commit_offset) {
        return Ok(CommitOutcome::BeforeReset);
    }
    if pending.is_none() && commit.ends_reset {
        // The reset has already ended, and the consumer may have advanced.
        return Ok(CommitOutcome::Done);
    }
    let update = OffsetUpdate {
        group: consumer_group.to_owned(),
        topic: topic.to_owned(),
        queue,
        offset: commit_offset,
    };
    if reset_offset::is_overdue(replica, consumer_group, topic, queue) {
        let end = Command::EndReset {
            group: consumer_group.to_owned(),
            topic: topic.to_owned(),
            queue,
        };
        propose::one(replica, &end).await?;
    }
    OffsetCommits::commit(replica, update, commit.replaces, !commit.is_one_way).await?;
    let stored = || replica.state.consumer_offset(consumer_group, topic, queue);
    Ok(match commit.replaces {
        Some(_) if stored() != Some(commit_offset) => CommitOutcome::Superseded,
        _ => CommitOutcome::Done,
    })
}
