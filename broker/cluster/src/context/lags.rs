//! Computes the lag of consumer groups in a replica's queues, from memory only.

use flotilla_controller::coordinator_slots;
use flotilla_replica::Replica;
use flotilla_state::State;

pub use super::queue_lag::{PopProgress, QueueLag};
use super::{Broker, coordinators};

/// Queues read per lock acquisition. The lock blocks the Raft group's apply.
const QUEUES_PER_LOCK: usize = 256;

/// Returns the topics that a consumer group subscribes to, as far as this node knows.
pub fn topics_of(broker: &Broker, consumer_group: &str) -> Vec<String> {
    let topics = coordinators::read_last_known(broker, consumer_group, |group| {
        let subscriptions = group.into_iter().flat_map(|group| group.subscriptions.keys());
        subscriptions.cloned().collect()
    });
    topics.unwrap_or_default()
}

/// Returns the lag in each open queue of a replica that the consumer group has an offset in, or that belongs to
/// `topics`.
pub fn of_replica(replica: &Replica, consumer_group: &str, topics: &[String]) -> Vec<QueueLag> {
    let mut queues: Vec<(String, u32)> = replica.state.with(|state| {
        let read = state.consumer_offsets.of_group(consumer_group);
        read.map(|(topic, queue, _)| (topic.to_owned(), queue)).collect()
    });
    for name in topics.iter().filter(|name| *name != coordinator_slots::TOPIC) {
        replica.state.with(|state| {
            // The subscribers of a lite topic have an offset per light queue, and none in its queues.
            let topic = state.topics.get(name).filter(|topic| !topic.config.is_lite());
            let here = topic.into_iter().flat_map(|topic| topic.queues());
            queues.extend(here.map(|(queue, _)| (name.clone(), queue)));
        });
    }
    queues.sort_unstable();
    queues.dedup();
    let (mut lags, now_ms) = (Vec::with_capacity(queues.len()), replica.clock.now_ms());
    for some in queues.chunks(QUEUES_PER_LOCK) {
        replica.state.with(|state| {
            let open = some.iter();
            lags.extend(open.filter_map(|(topic, queue)| of_queue(state, consumer_group, topic, *queue, now_ms)));
        });
    }
    lags
}

fn of_queue(state: &State, consumer_group: &str, topic: &str, queue: u32, now_ms: i64) -> Option<QueueLag> {
    let (_, open) = state.topics.queue(topic, queue)?;
    let consumer_offset = state.consumer_offsets.get(consumer_group, topic, queue);
    let next = match consumer_offset {
        // Earlier offsets are in other segments, where they may still be unread.
        Some(offset) if open.start > 0 && offset < open.start => offset,
        Some(offset) => offset.max(open.min_offset),
        None => open.min_offset,
    };
    let next = open.gaps.at_or_after(next);
    let skipped_from = |from: i64| (open.max_offset - from).max(0) - open.gaps.count(from..open.max_offset);
    let popped = state.pops.get(consumer_group, topic, queue).map(|popped| {
        let cursor = popped.cursor().max(next);
        PopProgress {
            cursor,
            fresh: (open.max_offset - cursor).max(0) - skipped_from(cursor),
            unacknowledged: popped.len() as i64,
            expired: popped.visible(now_ms).count() as i64,
        }
    });
    Some(QueueLag {
        topic: topic.to_owned(),
        queue,
        consumer_offset,
        next,
        max_offset: open.max_offset,
        skipped: skipped_from(next),
        popped,
    })
}
