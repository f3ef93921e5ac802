//! Computes the lag of consumer groups in a replica's queues, from memory only.
//!
//! A group is meant to consume the topics that it subscribes to or last subscribed to, and those in which it has offsets
//! without ever having subscribed. The metadata records both ([`TopicUse`]). A broadcasting group keeps its offsets in its
//! clients, so it has no lag here.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::names::RETRY_PREFIX;
use flotilla_api::remoting::bodies::MessageModel;
use flotilla_controller::coordinator_slots;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::subscription_group::TopicUse;
use flotilla_replica::Replica;
use flotilla_state::{ConsumerGroup, State};

pub use super::queue_lag::{PopProgress, QueueLag};
use super::{Broker, coordinators};

/// Queues read per lock acquisition. The lock blocks the Raft group's apply.
const QUEUES_PER_LOCK: usize = 256;

/// The lag in light queues by consumer group, which takes reads of their index. `None` if it could not be counted.
pub type LightLags = BTreeMap<String, Option<Vec<QueueLag>>>;

/// Returns the topics in which the members of a consumer group store their offsets here.
pub fn subscribed_topics(group: &ConsumerGroup) -> impl Iterator<Item = &String> {
    let is_broadcasting = group.shape.message_model == MessageModel::Broadcasting.ordinal();
    group.subscriptions.keys().filter(move |_| !is_broadcasting)
}

/// Returns how a consumer group uses topics, as far as this node knows. `subscribed` adds topics that are not recorded yet.
pub fn topics_of(broker: &Broker, consumer_group: &str, subscribed: &[String]) -> BTreeMap<String, TopicUse> {
    let recorded = broker.directory.subscription_group(consumer_group);
    let mut topics = recorded.map_or_else(BTreeMap::new, |config| config.topics.clone());
    let known = coordinators::read_last_known(broker, consumer_group, |group| {
        group
            .into_iter()
            .flat_map(subscribed_topics)
            .cloned()
            .collect::<Vec<_>>()
    });
    topics.extend(known.into_iter().flatten().map(|topic| (topic, TopicUse::Subscribed)));
    for topic in subscribed {
        topics.entry(topic.clone()).or_insert(TopicUse::Subscribed);
    }
    topics
}

/// Returns the lag of a consumer group in the queues of the replicas that this node leads.
pub fn of_led(broker: &Broker, led: &[Arc<Replica>], consumer_group: &str, light: &LightLags) -> Vec<QueueLag> {
    let topics = topics_of(broker, consumer_group, &[]);
    let queues = led
        .iter()
        .flat_map(|replica| of_replica(broker, replica, consumer_group, &topics));
    let mut queues: Vec<_> = queues.collect();
    // A queue that moves between the reads of two replicas is open in both. Its later segment ends last.
    queues.sort_unstable_by(|a, b| (&a.topic, a.queue, b.max_offset).cmp(&(&b.topic, b.queue, a.max_offset)));
    queues.dedup_by(|a, b| a.queue == b.queue && a.topic == b.topic);
    for light in light.get(consumer_group).into_iter().flatten().flatten() {
        match queues.binary_search_by(|queue| (&queue.topic, queue.queue).cmp(&(&light.topic, light.queue))) {
            // A queue has one series.
            Ok(at) => queues[at].other += light.messages(),
            Err(at) => queues.insert(at, light.clone()),
        }
    }
    queues
}

/// Returns the lag in each open queue of a replica that the consumer group has an offset in, or that belongs to a topic
/// that it consumes.
pub fn of_replica(
    broker: &Broker,
    replica: &Replica,
    consumer_group: &str,
    topics: &BTreeMap<String, TopicUse>,
) -> Vec<QueueLag> {
    let mut queues: Vec<(String, u32)> = replica.state.with(|state| {
        let read = state.consumer_offsets.of_group(consumer_group);
        read.map(|(topic, queue, _)| (topic.to_owned(), queue)).collect()
    });
    let consumed = topics
        .iter()
        .filter(|(name, used)| **used != TopicUse::Left && *name != coordinator_slots::TOPIC);
    for (name, _) in consumed {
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
    let metadata = broker.metadata.snapshot();
    for some in queues.chunks(QUEUES_PER_LOCK) {
        // Before the lock, because this reads other replicas.
        let firsts = some
            .iter()
            .map(|(topic, queue)| first_offset(broker, &metadata, replica, topic, *queue));
        let firsts: Vec<Option<FirstOffset>> = firsts.collect();
        replica.state.with(|state| {
            let open = some.iter().zip(firsts);
            lags.extend(
                open.filter_map(|((topic, queue), first)| {
                    of_queue(state, consumer_group, topic, *queue, first, now_ms)
                }),
            );
        });
    }
    for lag in lags
        .iter_mut()
        .filter(|lag| topics.get(&lag.topic) == Some(&TopicUse::Left))
    {
        (lag.skipped, lag.popped, lag.other) = (lag.max_offset - lag.next, None, 0);
    }
    lags
}

/// An offset before which no segment of a queue has a message.
struct FirstOffset {
    /// The topic in the metadata. A replica may still have a deleted topic of the same name.
    topic_uid: u64,
    offset: i64,
}

/// Returns where a queue begins. If it has moved, the offset is exact only if this node has a replica of the first segment.
fn first_offset(
    broker: &Broker,
    metadata: &Metadata,
    replica: &Replica,
    name: &str,
    queue: u32,
) -> Option<FirstOffset> {
    let topic = metadata.topic(name)?;
    let first = topic.queues.get(queue as usize)?.first()?;
    let has_moved = first.end.is_some() || first.group != replica.number;
    let holder = has_moved.then(|| broker.replicas.get(first.group)).flatten();
    let segment = holder.and_then(|holder| holder.state.segment(name, queue, first.generation));
    Some(FirstOffset {
        topic_uid: topic.id,
        offset: segment.map_or(first.start, |segment| segment.min_offset),
    })
}

fn of_queue(
    state: &State,
    consumer_group: &str,
    topic: &str,
    queue: u32,
    first: Option<FirstOffset>,
    now_ms: i64,
) -> Option<QueueLag> {
    let (id, open) = state.topics.queue(topic, queue)?;
    let consumer_offset = state.consumer_offsets.get(consumer_group, topic, queue);
    let first = first.filter(|first| state.topics.get(topic).is_some_and(|here| here.uid == first.topic_uid));
    let next = match consumer_offset.max(first.map(|first| first.offset)) {
        // Earlier offsets are in other segments, where they may still be unread.
        Some(offset) if open.start > 0 && offset < open.start => offset,
        Some(offset) => offset.max(open.min_offset),
        None => open.min_offset,
    };
    let next = open.gaps.at_or_after(next);
    let skipped_from = |from: i64| (open.max_offset - from).max(0) - open.gaps.count(from..open.max_offset);
    let popped = state.pops.get(consumer_group, topic, queue).map(|popped| {
        let cursor = popped.cursor().max(next);
        // Retention may have removed messages that a stopped group has not acknowledged.
        let removed =
            popped.messages().take_while(|(offset, _)| *offset < next).count() + popped.pages().count_before(next);
        let unacknowledged = popped.len() + popped.pages().messages() - removed;
        let expired = popped.visible(now_ms).count() + popped.pages().count_visible(now_ms);
        PopProgress {
            cursor,
            fresh: (open.max_offset - cursor).max(0) - skipped_from(cursor),
            unacknowledged: unacknowledged as i64,
            expired: expired.min(unacknowledged) as i64,
        }
    });
    let waiting = match topic.strip_prefix(RETRY_PREFIX) == Some(consumer_group) {
        true => state.waiting.scheduled_in(id) as u64 + state.waiting.paged.queue(id).map_or(0, |paged| paged.messages),
        false => 0,
    };
    let reset = state.resets.get(consumer_group, topic, queue);
    Some(QueueLag {
        topic: topic.to_owned(),
        queue,
        consumer_offset,
        next,
        max_offset: open.max_offset,
        skipped: skipped_from(next),
        popped,
        other: waiting.cast_signed(),
        is_reset_pending: reset.is_some_and(|reset| !reset.is_overdue(now_ms)),
    })
}
