//! Resolves topics, queues and their owning Raft groups from the metadata, and from moves that it does not show yet.

use std::collections::HashMap;
use std::sync::Arc;

use flotilla_controller::coordinator_slots;
use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::{Metadata, Policy, Segment, Topic};
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::{SendLimits, TopicConfig};
use flotilla_state::Successor;
use parking_lot::Mutex;

use super::moved_queues::{MovedQueues, is_of_other_topic};

#[derive(Debug)]
pub struct Directory {
    metadata: Arc<Feed>,
    moved: MovedQueues,
    /// End offsets of old queues in grown topics, by topic id, queue and new queue count: see `leader/pop/queue_growth.rs`.
    pub fenced_ends: Mutex<HashMap<(u64, u32, u32), i64>>,
}

/// Identifies a resource that one Raft group owns at a time, and so where a request is routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingKey<'a> {
    /// A queue, owned by the Raft group of its open segment.
    Queue(&'a str, u32),
    /// An offset of a queue, owned by the Raft group of the segment that contains it.
    Segment(&'a str, u32, i64),
    /// The members of a consumer group, owned by the Raft group of its coordinator slot.
    Members(&'a str),
    /// A specific Raft group.
    Group(u16),
}

impl Directory {
    pub fn new(metadata: Arc<Feed>) -> Self {
        Self {
            metadata,
            moved: MovedQueues::default(),
            fenced_ends: Mutex::default(),
        }
    }

    /// Removes the moves that the metadata now shows.
    pub fn prune(&self) {
        self.metadata.read(|metadata| self.moved.prune(metadata));
    }

    /// Removes all moves that the metadata does not show. Redirects report the real ones again.
    pub fn forget_moves(&self) {
        self.moved.clear();
    }

    /// Returns the Raft group that owns `key`, or `None` if this process knows of no such resource.
    pub fn owner(&self, key: RoutingKey<'_>) -> Option<u16> {
        let open = |topic: &Topic, queue: u32| self.owner_of_queue(topic, queue);
        match key {
            RoutingKey::Queue(topic, queue) => self.metadata.read(|metadata| open(metadata.topic(topic)?, queue)),
            RoutingKey::Segment(topic, queue, offset) => self.metadata.read(|metadata| {
                let topic = metadata.topic(topic)?;
                let segment = topic.segment_at(queue, offset)?;
                Some(self.moved.at(topic, queue, offset).unwrap_or(segment.group))
            }),
            RoutingKey::Members(consumer_group) => self.metadata.read(|metadata| {
                let slots = metadata.topics.get(coordinator_slots::TOPIC)?;
                open(slots, coordinator_slots::slot(consumer_group))
            }),
            RoutingKey::Group(number) => Some(number),
        }
    }

    /// Like [`Directory::owner`], for a queue whose topic is already looked up.
    pub fn owner_of_queue(&self, topic: &Topic, queue: u32) -> Option<u16> {
        let open = topic.open_segment(queue)?;
        Some(self.moved.open(topic, queue).unwrap_or(open.group))
    }

    /// Returns a queue's segments, oldest first, including those that the metadata does not show yet. Empty for an
    /// unknown queue.
    pub fn segments(&self, topic: &str, queue: u32) -> Vec<Segment> {
        self.metadata.read(|metadata| {
            let topic = metadata.topic(topic);
            topic.map_or_else(Vec::new, |topic| self.moved.segments(topic, queue))
        })
    }

    /// Returns the Raft groups that hold any segment of a topic's queues, even if the metadata does not show it yet.
    pub fn groups_of(&self, topic: &Topic) -> Vec<u16> {
        self.with_moved_groups(topic, topic.groups())
    }

    /// Adds the Raft groups of a topic's unpublished segments to `groups`. The result is sorted and distinct.
    fn with_moved_groups(&self, topic: &Topic, mut groups: Vec<u16>) -> Vec<u16> {
        groups.extend(self.moved.groups(topic));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the Raft groups with open queues of a topic, sorted and distinct, including moves that the metadata does
    /// not show yet.
    pub fn open_groups_of(&self, topic: &str) -> Vec<u16> {
        self.metadata.read(|metadata| {
            let topic = metadata.topic(topic);
            topic.map_or_else(Vec::new, |topic| self.with_moved_groups(topic, topic.open_groups()))
        })
    }

    /// Records that a queue or a coordinator slot moved. Returns false if that is already known, there is no such
    /// queue, or the move belongs to an earlier topic with this name.
    pub fn record_move(&self, key: RoutingKey<'_>, segment: Successor) -> bool {
        let (topic, queue) = match key {
            RoutingKey::Queue(topic, queue) | RoutingKey::Segment(topic, queue, _) => (topic, queue),
            RoutingKey::Members(consumer_group) => (coordinator_slots::TOPIC, coordinator_slots::slot(consumer_group)),
            RoutingKey::Group(_) => return false,
        };
        let topic = self.any_topic(topic);
        topic.is_some_and(|topic| {
            let is_foreign =
                |metadata: &Metadata| is_of_other_topic(&metadata.moves, &topic, queue, segment.generation);
            !self.metadata.read(is_foreign) && self.moved.record(&topic, queue, segment)
        })
    }

    /// Returns whether a queue's owner is known only from a redirect, and so may not have opened the queue yet.
    pub fn is_owner_unconfirmed(&self, key: RoutingKey<'_>) -> bool {
        let RoutingKey::Queue(topic, queue) = key else {
            return false;
        };
        if self.moved.is_empty() {
            return false;
        }
        self.metadata.read(|metadata| {
            let topic = metadata.topics.get(topic);
            topic.is_some_and(|topic| self.moved.is_unconfirmed(topic, queue))
        })
    }

    /// Records that a Raft group stored a message of a queue, which proves that it has opened the queue.
    pub fn confirm_owner(&self, key: RoutingKey<'_>, raft_group: u16) {
        if let RoutingKey::Queue(topic, queue) = key
            && let Some(topic) = self.topic(topic)
        {
            self.moved.confirm_open(&topic, queue, raft_group);
        }
    }

    /// Returns a user topic with its queues. For the coordinator slots, see [`Self::any_topic`].
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.metadata.read(|metadata| metadata.topic(name).cloned())
    }

    /// Returns a topic with its queues, including the internal topic of coordinator slots. Used for assignments and
    /// moves.
    pub fn any_topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.metadata.read(|metadata| metadata.topics.get(name).cloned())
    }

    /// Returns a topic's queue count and permissions, which every send and pull needs.
    pub fn queues_and_perm(&self, topic: &str) -> Option<(u32, u8)> {
        self.metadata.read(|metadata| {
            let config = &metadata.topic(topic)?.config;
            Some((config.queues, config.perm))
        })
    }

    /// Returns a topic's permissions and send rate limits.
    pub fn send_rules(&self, topic: &str) -> Option<(u8, SendLimits)> {
        self.metadata.read(|metadata| {
            let config = &metadata.topic(topic)?.config;
            Some((config.perm, config.attributes.send_limits()))
        })
    }

    /// Returns the settings of all user topics, ordered by name.
    pub fn topics(&self) -> Vec<TopicConfig> {
        self.metadata
            .read(|metadata| metadata.user_topics().map(|topic| topic.config.clone()).collect())
    }

    /// Returns the settings of a subscription group, if it has a record.
    pub fn subscription_group(&self, name: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.metadata
            .read(|metadata| metadata.subscription_groups.get(name).cloned())
    }

    /// Returns the policy for the cluster's automatic actions.
    pub fn policy(&self) -> Policy {
        self.metadata.read(|metadata| metadata.cluster.policy.clone())
    }

    /// Returns whether the cluster's feature level allows a feature.
    pub fn allows(&self, feature: Feature) -> bool {
        self.metadata.read(|metadata| metadata.cluster.allows(feature))
    }

    /// Fails unless the cluster's feature level allows a feature. `subjects` names what needs it, in the plural.
    pub fn require(&self, feature: Feature, subjects: &str) -> Result<(), String> {
        if self.allows(feature) {
            return Ok(());
        }
        let level = feature.level();
        Err(format!(
            "{subjects} need feature level {level}; finish the upgrade first"
        ))
    }

    /// Returns whether nothing may expire, because the cluster was restored and the restore is not finished.
    pub fn suspends_retention(&self) -> bool {
        self.metadata.read(|metadata| metadata.suspends_retention())
    }

    /// Returns the number and name of each Raft group.
    pub fn groups(&self) -> Vec<(u16, String)> {
        self.metadata.read(|metadata| {
            let groups = metadata.groups.iter();
            groups.map(|(number, group)| (*number, group.name.clone())).collect()
        })
    }

    /// Returns the numbers of all Raft groups, in order.
    pub fn group_numbers(&self) -> Vec<u16> {
        self.metadata.read(|metadata| metadata.groups.keys().copied().collect())
    }

    /// Returns the name of a Raft group.
    pub fn group_name(&self, number: u16) -> String {
        self.metadata.read(|metadata| metadata.group_name(number))
    }
}
