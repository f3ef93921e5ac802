//! Serves the bounds of a queue's segments, by offset and by time, after a ReadIndex. Also checks whether a queue is
//! open in a Raft group.

use flotilla_cluster_view::Directory;
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::key_queues;
use flotilla_state::records::QueueId;
use flotilla_store::machine::SegmentBounds;

use crate::requests::offsets::{BoundQuery, FoundBound, QueueBound};

/// Returns the first queue offset and the end offset of the open segment, or (0, 0) if the queue does not exist.
pub fn bounds(replica: &Replica, topic: &str, queue: u32) -> (i64, i64) {
    replica.state.with(|state| {
        let open = state.topics.queue(topic, queue);
        open.map_or((0, 0), |(_, open)| (open.first_offset(), open.max_offset))
    })
}

/// Returns whether this Raft group has moved a message to the bucket.
pub fn is_tiered(replica: &Replica, topic: &str, queue: u32, offset: i64) -> bool {
    let id = replica.state.tiered_topic_id(topic);
    id.is_some_and(|id| replica.state.is_tiered(QueueId::new(id, queue), offset))
}

/// Returns whether a consumer group without an offset starts at a queue's `first` message, regardless of the client's
/// setting: nothing has been removed yet, and the group would not replay the bucket, unless the queue was added later.
pub fn is_young(replica: &Replica, topic: &str, queue: u32, first: i64, is_tiered: bool) -> bool {
    first == 0 && (!is_tiered || is_added(replica, topic, queue))
}

/// Returns whether a queue was added to its topic later. A consumer group without an offset there need not be new.
pub fn is_added(replica: &Replica, topic: &str, queue: u32) -> bool {
    replica.state.with(|state| {
        let first = state
            .topics
            .get(topic)
            .and_then(|topic| key_queues::growths(&topic.config).next());
        first.is_some_and(|first| queue >= first.from)
    })
}

/// Returns the generation of a queue's open segment, or the reason why it is not in this Raft group.
pub fn open_generation(replica: &Replica, topic: &str, queue: u32) -> Result<u32, Failure> {
    let generation = replica.state.generation(topic, queue);
    generation.ok_or_else(|| missing_segment(replica, topic, queue))
}

/// Fails while the replica still has a deleted topic with the name of `topic`, for example because it lags or was just elected.
/// A read would return the old messages, and a write would be deleted with them.
pub fn check_not_replaced(replica: &Replica, topic: Option<&Topic>) -> Result<(), Failure> {
    let Some(topic) = topic else { return Ok(()) };
    match replica.state.topic_identity(&topic.config.name) {
        Some((uid, _)) if uid < topic.id => Err(Failure::Unavailable(format!(
            "topic {} was created again, and Raft group {} has not deleted the old one yet",
            topic.config.name, replica.name
        ))),
        _ => Ok(()),
    }
}

/// Returns the local segment that serves a read at `offset`. Offsets before all remaining segments belong to the first
/// one, even if an earlier segment once existed: segments are dropped oldest first, and the metadata lists the
/// remaining ones.
pub fn segment_at(
    directory: &Directory,
    replica: &Replica,
    topic: &str,
    queue: u32,
    offset: i64,
) -> Result<SegmentBounds, Failure> {
    check_not_replaced(replica, directory.topic(topic).as_deref())?;
    let here = replica.state.segment_at(topic, queue, offset).or_else(|| {
        let first = directory.segments(topic, queue).into_iter().next()?;
        let first = Some(first).filter(|first| offset < first.start)?;
        replica.state.segment(topic, queue, first.generation)
    });
    let mut segment = here.ok_or_else(|| missing_segment(replica, topic, queue))?;
    // The start of a compacted segment drops to 0, so a replica that lags must not report its keys as removed.
    if (0..segment.start).contains(&offset)
        && let Some(compacted) = replica.state.compacted_segment(topic, queue, segment.generation)
        && (compacted.can_adopt || compacted.bounds.start <= offset)
    {
        return Err(Failure::Unavailable(format!(
            "queue {queue} of topic {topic} is still copying its keys to this replica"
        )));
    }
    // After a recovery, a sealed segment may end before or after the start of the next one. Readers continue there.
    if segment.successor.is_some()
        && let Some(end) = next_published_start(directory, replica, topic, queue, segment.generation)
    {
        segment.min_offset = segment.min_offset.min(end);
        segment.max_offset = end;
    }
    Ok(segment)
}

/// Returns the start of the segment after `generation`. Ignores segments known only from redirects, because one between
/// them may be missing.
fn next_published_start(
    directory: &Directory,
    replica: &Replica,
    topic: &str,
    queue: u32,
    generation: u32,
) -> Option<i64> {
    let (uid, _) = replica.state.topic_identity(topic)?;
    let topic = directory.topic(topic).filter(|topic| topic.id == uid)?;
    let segments = topic.queues.get(queue as usize)?;
    let pair = segments.windows(2).find(|pair| pair[0].generation == generation)?;
    Some(pair[1].start)
}

/// Returns the failure for a segment that is not in this Raft group.
pub fn missing_segment(replica: &Replica, topic: &str, queue: u32) -> Failure {
    match replica.state.moved_to(topic, queue) {
        Some(successor) => Failure::Moved(successor),
        None => Failure::not_open(topic, queue),
    }
}

/// Finds a bound of the segment that the query names. Fails if that is not in this Raft group.
pub async fn find(replica: &Replica, query: &BoundQuery<'_>) -> Result<FoundBound, Failure> {
    let BoundQuery {
        topic,
        queue,
        bound,
        segment,
    } = *query;
    replica.group.read_index().await?;
    if let QueueBound::EndAfterGrowth(wanted) = bound {
        let applied = replica
            .state
            .with(|state| state.topics.get(topic).map(|topic| topic.config.queues));
        if applied.is_some_and(|applied| applied < wanted) {
            return Err(Failure::Unavailable(
                "the Raft group has not applied the topic's added queues yet".to_owned(),
            ));
        }
    }
    let generation = segment.or_else(|| replica.state.generation(topic, queue));
    let segment = generation.and_then(|generation| replica.state.segment(topic, queue, generation));
    let segment = segment.ok_or_else(|| missing_segment(replica, topic, queue))?;
    let value = match bound {
        QueueBound::First => replica.state.first_offset(topic, queue, segment.generation),
        QueueBound::End | QueueBound::EndAfterGrowth(_) => segment.max_offset,
        QueueBound::FirstSince(ms) | QueueBound::LastUntil(ms) => {
            let is_upper = bound == QueueBound::LastUntil(ms);
            let found = replica
                .offset_by_time(topic, queue, segment.generation, ms, is_upper)
                .await;
            found.map_err(|error| Failure::storage(&error))?
        }
        QueueBound::FirstStoreTime => segment.min_store_time,
    };
    Ok(FoundBound {
        value,
        is_tiered: bound == QueueBound::First && is_tiered(replica, topic, queue, value),
    })
}
