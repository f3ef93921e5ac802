//! Records in the metadata which topics each consumer group consumes, so that every node can compute its lag, also once its
//! members are gone. A coordinator reports the subscriptions, and the leader of a queue the offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_api::names::RETRY_PREFIX;
use flotilla_cluster_view::{OnReplica, lags, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command;
use flotilla_controller::state::limits::TOPIC_USES_MAX;
use flotilla_controller::subscription_group::TopicUse;
use flotilla_leader_requests::members::subscriptions;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::log_id::LogId;
use flotilla_state::State;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long after a group has left a topic its last commits may arrive.
const LAST_COMMITS: Duration = Duration::from_secs(60);

/// By consumer group and topic.
type Changes = BTreeMap<String, BTreeMap<String, Option<TopicUse>>>;

#[derive(Default)]
pub struct TopicUses {
    left: LeftOffsets,
    /// The metadata epoch and the last applied entry before a round that had nothing to record. A round passes over all
    /// consumer groups, so it is repeated only when one of the two has changed.
    settled_at: Option<(u64, Option<LogId>)>,
}

/// The offsets in the topics that groups have left, by consumer group, topic and queue, and since when they are watched.
#[derive(Default)]
struct LeftOffsets(BTreeMap<(String, String, u32), (i64, Instant)>);

impl LeftOffsets {
    /// Replaces the offsets, and returns the topics in which one has advanced: a consumer reads them without subscribing.
    fn advance(&mut self, offsets: Vec<((String, String, u32), i64)>, now: Instant) -> Changes {
        let (before, mut changes) = (std::mem::take(&mut self.0), Changes::new());
        for (key, offset) in offsets {
            let (last, since) = before.get(&key).copied().unwrap_or((offset, now));
            if offset > last && now - since >= LAST_COMMITS {
                let topics = changes.entry(key.0.clone()).or_default();
                topics.insert(key.1.clone(), Some(TopicUse::Read));
            }
            self.0.insert(key, (offset, since));
        }
        changes
    }
}

/// Returns the offsets in the topics that groups have left, except those that a reset has set.
fn left_offsets(state: &State, metadata: &Metadata) -> Vec<((String, String, u32), i64)> {
    let mut offsets = Vec::new();
    for group in state.consumer_offsets.groups() {
        let topics = metadata.subscription_groups.get(group).map(|config| &config.topics);
        let Some(topics) = topics.filter(|topics| topics.values().any(|used| *used == TopicUse::Left)) else {
            continue;
        };
        for (topic, queue, offset) in state.consumer_offsets.of_group(group) {
            if topics.get(topic) == Some(&TopicUse::Left) && state.resets.get(group, topic, queue).is_none() {
                offsets.push(((group.to_owned(), topic.to_owned(), queue), offset));
            }
        }
    }
    offsets
}

impl Task<OnReplica> for TopicUses {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "topic-uses")
        .on_leader()
        .requires(Feature::FailingConsumers)
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let metadata = broker.metadata.snapshot();
        let inputs = Some((metadata.epoch, replica.state.applied()));
        if self.settled_at == inputs {
            return Ok(Next::Interval);
        }
        let left = replica.state.with(|state| left_offsets(state, &metadata));
        let read = self.left.advance(left, Instant::now());
        let find = || {
            let metadata = broker.metadata.snapshot();
            replica.state.with(|state| changes(state, &metadata, read.clone()))
        };
        if find().is_empty() {
            self.settled_at = inputs;
            return Ok(Next::Interval);
        }
        // A deposed leader would record old subscriptions.
        replica
            .group
            .read_index()
            .await
            .context("failed to confirm the leadership")?;
        let (mut uses, mut room) = (Changes::new(), TOPIC_USES_MAX);
        for (group, mut topics) in find() {
            // The coordinator has the subscriptions of the latest heartbeat, and other members may still consume the topic.
            if topics.values().any(|used| *used == Some(TopicUse::Left)) && subscriptions::differ(broker, &group).await
            {
                topics.retain(|_, used| *used != Some(TopicUse::Left));
            }
            let topics: BTreeMap<_, _> = topics.into_iter().take(room).collect();
            room -= topics.len();
            uses.extend((!topics.is_empty()).then_some((group, topics)));
        }
        if !uses.is_empty() {
            let recorded = broker.controllers.propose(Command::RecordTopicUses { uses }).await;
            let reply = recorded.context("failed to record the topics of consumer groups")?;
            topic_changes::wait_for_epoch(broker, reply.epoch()).await;
        }
        Ok(Next::Interval)
    }
}

/// Adds what the metadata lacks of this Raft group's offsets and subscriptions.
fn changes(state: &State, metadata: &Metadata, mut changes: Changes) -> Changes {
    let offsets = state.consumer_offsets.groups();
    let offsets = offsets.flat_map(|group| state.consumer_offsets.topics_of(group).map(move |topic| (group, topic)));
    for (group, topic) in offsets.chain(state.light_readers()) {
        let recorded = metadata.subscription_groups.get(group).map(|config| &config.topics);
        let is_new = recorded.is_some_and(|recorded| !recorded.contains_key(topic) && recorded.len() < TOPIC_USES_MAX);
        let is_same_topic =
            || metadata.topic(topic).map(|topic| topic.id) == state.topics.get(topic).map(|topic| topic.uid);
        if is_new && is_same_topic() {
            changes
                .entry(group.to_owned())
                .or_default()
                .insert(topic.to_owned(), Some(TopicUse::Read));
        }
    }
    for (name, group) in state.consumer_groups_here() {
        // Consumers that are assigned their queues name no topics.
        let Some(config) = metadata
            .subscription_groups
            .get(name)
            .filter(|_| !group.subscriptions.is_empty())
        else {
            continue;
        };
        // Other names, such as those of LMQs, would fill the record. A subscription outlives the deletion of its topic.
        let is_topic = |topic: &&String| metadata.topic(topic).is_some() || config.topics.contains_key(*topic);
        let subscribed = lags::subscribed_topics(group).filter(is_topic);
        let changed = of_subscriptions(&config.topics, &subscribed.map(String::as_str).collect());
        if !changed.is_empty() {
            changes.entry(name.to_owned()).or_default().extend(changed);
        }
    }
    changes
}

/// Returns the changes to a group's record after which it says that the members subscribe to these topics.
fn of_subscriptions(
    recorded: &BTreeMap<String, TopicUse>,
    subscribed: &BTreeSet<&str>,
) -> Vec<(String, Option<TopicUse>)> {
    let has_room = recorded.len() < TOPIC_USES_MAX;
    let added = subscribed.iter().filter(|topic| {
        recorded
            .get(**topic)
            .map_or(has_room, |used| *used != TopicUse::Subscribed)
    });
    let added = added.map(|topic| ((*topic).to_owned(), Some(TopicUse::Subscribed)));
    // gRPC consumers receive the retries of their group without subscribing to them.
    let left = recorded.iter().filter(|(topic, used)| {
        **used == TopicUse::Subscribed && !subscribed.contains(topic.as_str()) && !topic.starts_with(RETRY_PREFIX)
    });
    added
        .chain(left.map(|(topic, _)| (topic.clone(), Some(TopicUse::Left))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_left_topic_is_read_if_its_offset_advances_after_the_last_commits() {
        let (mut left, start) = (LeftOffsets::default(), Instant::now());
        let mut is_read = |offset, after| {
            let offsets = vec![(("G".to_owned(), "T".to_owned(), 0), offset)];
            !left.advance(offsets, start + after).is_empty()
        };
        assert!(!is_read(5, Duration::ZERO) && !is_read(6, LAST_COMMITS / 2) && !is_read(6, LAST_COMMITS));
        assert!(is_read(7, LAST_COMMITS));
    }

    #[test]
    fn only_a_topic_that_was_subscribed_is_left() {
        use TopicUse::{Left, Read, Subscribed};
        let recorded = [
            ("%RETRY%G", Subscribed),
            ("assigned", Read),
            ("back", Left),
            ("kept", Subscribed),
            ("old", Subscribed),
        ];
        let recorded = recorded.map(|(topic, used)| (topic.to_owned(), used)).into();
        let expected = [("back", Subscribed), ("new", Subscribed), ("old", Left)];
        let expected = expected.map(|(topic, used)| (topic.to_owned(), Some(used)));
        assert_eq!(of_subscriptions(&recorded, &["back", "kept", "new"].into()), expected);
    }
}
