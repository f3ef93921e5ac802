//! Gives the subscribers of a topic an offset in the queues that were added to it.
//!
//! A consumer group without an offset starts at a queue's first message only until something has expired. So a group that is stopped
//! when the topic grows could later be taken for a new one, and skip what the added queues still hold.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{OnReplica, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::subscription_group::TopicUse;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_state::{NO_OFFSET, OffsetUpdate, State, key_queues};
use futures_util::{StreamExt, TryStreamExt, stream};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Concurrent commits.
const COMMITS_MAX: usize = 1_024;

/// A consumer group, and a topic with those of its added queues that are open here and still have their first message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Subscriber {
    group: String,
    topic: String,
    topic_id: u64,
    queues: Vec<u32>,
}

#[derive(Default)]
pub struct AddedQueues {
    /// Each subscriber is served once. An operator's deletion removes its offsets before its subscription, and must not be undone.
    served: BTreeSet<Subscriber>,
    /// The metadata epoch and the last applied entry before the last complete round, which passes over all consumer groups.
    settled_at: Option<(u64, Option<LogId>)>,
}

impl Task<OnReplica> for AddedQueues {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "added-queues")
        .on_reconciled_leader()
        .requires(Feature::DeferredOffsets)
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let inputs = Some((broker.metadata.epoch(), replica.state.applied()));
        if self.settled_at == inputs {
            return Ok(Next::Interval);
        }
        let metadata = broker.metadata.snapshot();
        let (subscribers, missing) = replica.state.with(|state| {
            let subscribers = subscribers(state, &metadata);
            let new = subscribers.difference(&self.served);
            let missing: Vec<_> = new.flat_map(|subscriber| missing_offsets(state, subscriber)).collect();
            (subscribers, missing)
        });
        // Old metadata may name a consumer group that has been deleted.
        if !missing.is_empty() && (!topic_changes::catch_up(broker).await || broker.metadata.epoch() != metadata.epoch)
        {
            return Ok(Next::Interval);
        }
        let commits = stream::iter(missing).map(|update| OffsetCommits::commit(replica, update, Some(NO_OFFSET), true));
        let stored: Result<(), _> = commits.buffer_unordered(COMMITS_MAX).try_collect().await;
        stored.map_err(|failure| format!("failed to store the start offsets of added queues: {failure}"))?;
        (self.served, self.settled_at) = (subscribers, inputs);
        Ok(Next::Interval)
    }
}

fn subscribers(state: &State, metadata: &Metadata) -> BTreeSet<Subscriber> {
    let subscriber = |group: &String, name: &String| {
        // The subscribers of a lite topic have an offset per light queue, and none in its queues.
        let topic = state.topics.get(name).filter(|topic| !topic.config.is_lite())?;
        let first_added = key_queues::growths(&topic.config).next()?.from;
        let young = topic
            .queues()
            .filter(|(queue, open)| *queue >= first_added && open.first_offset() == 0);
        let queues: Vec<u32> = young.map(|(queue, _)| queue).collect();
        (!queues.is_empty()).then(|| Subscriber {
            group: group.clone(),
            topic: name.clone(),
            topic_id: topic.uid,
            queues,
        })
    };
    let mut all = BTreeSet::new();
    for (group, config) in &metadata.subscription_groups {
        let subscribed = config.topics.iter().filter(|(_, used)| **used == TopicUse::Subscribed);
        all.extend(subscribed.filter_map(|(topic, _)| subscriber(group, topic)));
    }
    all
}

/// Returns offset 0 for each of the subscriber's queues in which it has no offset, unless the Raft group can store no more.
fn missing_offsets(state: &State, subscriber: &Subscriber) -> impl Iterator<Item = OffsetUpdate> {
    let (
        Subscriber {
            group, topic, queues, ..
        },
        offsets,
    ) = (subscriber, &state.consumer_offsets);
    let missing = queues
        .iter()
        .filter(|queue| !offsets.is_full() && offsets.get(group, topic, **queue).is_none());
    missing.map(|queue| OffsetUpdate {
        group: group.clone(),
        topic: topic.clone(),
        queue: *queue,
        offset: 0,
    })
}
