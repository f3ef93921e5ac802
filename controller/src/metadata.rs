//! What every process knows of the cluster: nodes, Raft groups, topics with their queues and the moves of those,
//! subscription groups, users.
//!
//! The controller's replicated state contains one [`Metadata`]; each node keeps a copy, on disk as well, and brings it
//! up to date with the [`Change`]s that follow. [`Metadata::apply`] is the only way either changes.
//!
//! Holds: the *epoch* is the controllers' log index of the last change, so a copy with a larger epoch is newer and two
//! copies of the same epoch are equal. Group numbers, topic ids, move ids, generations of moved queues and replica ids
//! are never given out twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::User;
use crate::coordinator_slots;
use crate::features::Feature;
use crate::queue_move::QueueMove;
use crate::subscription_group::SubscriptionGroupConfig;
use crate::topic::TopicConfig;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The controllers' log index of the last change.
    pub epoch: u64,
    /// The cluster itself.
    pub cluster: Cluster,
    /// Controllers by name.
    pub controllers: BTreeMap<String, Controller>,
    /// Nodes by name.
    pub nodes: BTreeMap<String, Node>,
    /// Raft groups by number.
    pub groups: BTreeMap<u16, RaftGroup>,
    /// Numbers of the Raft groups that ended. Files of their replicas can be removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ended_groups: BTreeSet<u16>,
    /// Topics by name, with the one of the [`coordinator_slots`] once there are Raft groups. What users see comes from
    /// [`Metadata::topic`] and [`Metadata::user_topics`].
    pub topics: BTreeMap<String, Arc<Topic>>,
    /// Subscription groups by name.
    pub subscription_groups: BTreeMap<String, Arc<SubscriptionGroupConfig>>,
    /// Queue moves under way, and recently ended moves, by move id.
    #[serde(default)]
    pub moves: BTreeMap<u64, QueueMove>,
    /// Users by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, Arc<User>>,
}

/// The cluster itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its name; empty until it is founded.
    pub name: String,
    /// Chosen at random when the cluster was founded: 32 hexadecimal digits.
    pub id: String,
    /// Features of a higher level are neither logged nor sent yet: see [`crate::features`].
    pub feature_level: u32,
    /// The program version that raised the level. Empty at level 1: the first release did not record it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub feature_version: String,
    /// What the cluster does without an operator.
    pub policy: Policy,
}

/// What the cluster does without an operator. Comes from the configuration of the leading controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// Replicas of a Raft group.
    pub replicas: usize,
    /// Raft groups made for each node.
    pub groups_per_node: usize,
    /// Raft groups in all, whatever the number of nodes; 0: `groups_per_node` for each node.
    pub groups: usize,
    /// How long a node may be silent before its replicas are re-created elsewhere, in milliseconds; 0: never replace
    /// them.
    pub replace_after_ms: u64,
    /// Make a topic when a client first sends to it.
    pub auto_create_topics: bool,
    /// Queues of a topic made without a number.
    pub default_queues: u32,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            replicas: 3,
            groups_per_node: 1,
            groups: 0,
            replace_after_ms: 0,
            auto_create_topics: false,
            default_queues: 8,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controller {
    /// `host:port` of its controller port.
    pub address: String,
    /// Its Raft id among the controllers.
    pub replica: u64,
    pub volume: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its volume. A new volume means that the node lost its disk.
    pub volume: String,
    /// Failure zone; may be empty.
    pub zone: String,
    /// `host:port` of its peer port.
    pub peer: String,
    /// Its replicas are re-created on other nodes, and it gets no others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evacuating: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftGroup {
    /// Its name, such as `g1`.
    pub name: String,
    /// The epoch in which it was made.
    pub creation: u64,
    /// Its replicas, including the leaving ones.
    pub members: Vec<Replica>,
    /// The node that should lead it.
    pub preferred: String,
    /// The replica that founds the group. Only it may start the group with an empty log.
    pub founder: u64,
    /// The group gets no more queues, and its queues move away.
    #[serde(default)]
    pub draining: bool,
    /// There are too few nodes for this group: it drains, and ends once it is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ending: bool,
}

/// A replica of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Its Raft id: never used again with another disk.
    pub id: u64,
    pub node: String,
    /// The replica leaves once all that stay have a vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
}

/// A topic and where its queues lie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Never reused: a topic that is deleted and made again gets a new id.
    pub id: u64,
    /// The epoch of its last change.
    pub epoch: u64,
    /// When it was made, in milliseconds since 1970 by the proposer's clock.
    pub created_ms: i64,
    pub config: TopicConfig,
    /// Numbers of the Raft groups that may have its queues, in order; empty: any group.
    #[serde(default)]
    pub pinned: Vec<u16>,
    /// Pins of single queues, by queue number. They replace the topic's pins and are never empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pinned_queues: BTreeMap<u32, Vec<u16>>,
    /// By queue number, the segments in the order of their generations. The last one takes writes.
    pub queues: Vec<Vec<Segment>>,
}

/// The part of a queue that lies in one Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// 1 for the first segment; a move gives the next one a larger number.
    pub generation: u32,
    /// The Raft group's number.
    pub group: u16,
    /// First queue offset.
    pub start: i64,
    /// One past the last queue offset; `None` while it takes writes.
    pub end: Option<i64>,
}

/// One change of the metadata; `None` removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The cluster itself.
    Cluster(Cluster),
    Controller(String, Option<Controller>),
    Node(String, Option<Node>),
    /// A Raft group, by number.
    Group(u16, Option<RaftGroup>),
    Topic(String, Option<Arc<Topic>>),
    SubscriptionGroup(String, Option<Arc<SubscriptionGroupConfig>>),
    /// A queue's way to another Raft group, by move id.
    Move(u64, Option<QueueMove>),
    /// A user with its rules.
    User(String, Option<Arc<User>>),
}

/// What brings a copy of the metadata up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// The whole metadata, which replaces the copy.
    Full(Arc<Metadata>),
    /// The changes after the copy's epoch.
    Changes {
        /// The epoch after them.
        epoch: u64,
        /// In order.
        changes: Vec<Change>,
    },
}

impl Cluster {
    /// Whether every process can read what this feature writes.
    pub fn allows(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}

impl Metadata {
    /// The `host:port` of the peer port of a node or controller.
    pub fn address(&self, name: &str) -> Option<&str> {
        let node = self.nodes.get(name).map(|node| node.peer.as_str());
        node.or_else(|| Some(self.controllers.get(name)?.address.as_str()))
    }

    /// Applies changes that lead to `epoch`.
    pub fn apply(&mut self, epoch: u64, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            match change {
                Change::Cluster(cluster) => self.cluster = cluster,
                Change::Controller(name, controller) => set(&mut self.controllers, name, controller),
                Change::Node(name, node) => set(&mut self.nodes, name, node),
                Change::Group(number, group) => {
                    if group.is_none() {
                        self.ended_groups.insert(number);
                    }
                    set(&mut self.groups, number, group);
                }
                Change::Topic(name, topic) => set(&mut self.topics, name, topic),
                Change::SubscriptionGroup(name, group) => set(&mut self.subscription_groups, name, group),
                Change::Move(id, queue_move) => set(&mut self.moves, id, queue_move),
                Change::User(name, user) => set(&mut self.users, name, user),
            }
        }
        self.epoch = epoch;
    }

    /// The number of the Raft group called `name`.
    pub fn group_number(&self, name: &str) -> Option<u16> {
        self.groups
            .iter()
            .find_map(|(number, group)| (group.name == name).then_some(*number))
    }

    /// A topic that users know of.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name).filter(|topic| !topic.is_coordinator_slots())
    }

    /// The topics that users know of, in the order of their names.
    pub fn user_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values().filter(|topic| !topic.is_coordinator_slots())
    }

    /// How many topics users know of.
    pub fn user_topic_count(&self) -> usize {
        self.topics.len() - usize::from(self.topics.contains_key(coordinator_slots::TOPIC))
    }

    /// Whether a Raft group holds a segment of any queue, coordinator slots included.
    pub fn has_segments(&self, raft_group: u16) -> bool {
        let queues = self.topics.values().flat_map(|topic| &topic.queues);
        queues.flatten().any(|segment| segment.group == raft_group)
    }

    /// The name of a Raft group, even if the group ended.
    pub fn group_name(&self, number: u16) -> String {
        let group = self.groups.get(&number);
        group.map_or_else(|| RaftGroup::name_of(number), |group| group.name.clone())
    }

    /// How many coordinator slots are open in a Raft group.
    pub fn slots_in(&self, raft_group: u16) -> usize {
        let slots = self.topics.get(coordinator_slots::TOPIC);
        let open = slots.into_iter().flat_map(|topic| &topic.queues);
        open.filter(|segments| segments.last().is_some_and(|open| open.group == raft_group))
            .count()
    }
}

impl RaftGroup {
    /// The name of the Raft group with this number.
    pub fn name_of(number: u16) -> String {
        format!("g{number}")
    }

    /// The replica on a node.
    pub fn on(&self, node: &str) -> Option<&Replica> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The replicas that are not leaving.
    pub fn staying(&self) -> impl Iterator<Item = &Replica> {
        self.members.iter().filter(|member| !member.leaving)
    }
}

impl Topic {
    /// Whether its queues are the coordinator slots.
    pub fn is_coordinator_slots(&self) -> bool {
        self.id == coordinator_slots::TOPIC_ID
    }

    /// Numbers of the Raft groups that may have this queue, in order; empty: any group.
    pub fn pins_of(&self, queue: u32) -> &[u16] {
        self.pinned_queues.get(&queue).unwrap_or(&self.pinned)
    }

    /// Whether its pins allow a queue in this Raft group.
    pub fn may_be_in(&self, queue: u32, raft_group: u16) -> bool {
        let pins = self.pins_of(queue);
        pins.is_empty() || pins.binary_search(&raft_group).is_ok()
    }

    /// The segment of a queue that takes writes.
    pub fn open_segment(&self, queue: u32) -> Option<&Segment> {
        self.queues.get(queue as usize)?.last()
    }

    /// The segment that holds an offset. Offsets before all segments belong to the first one.
    pub fn segment_at(&self, queue: u32, offset: i64) -> Option<&Segment> {
        let segments = self.queues.get(queue as usize)?;
        let holds = segments.iter().rev().find(|segment| segment.start <= offset);
        holds.or_else(|| segments.first())
    }

    /// Numbers of the Raft groups that take writes of its queues, each once, in order.
    pub fn open_groups(&self) -> Vec<u16> {
        let last = self.queues.iter().filter_map(|segments| segments.last());
        let mut groups: Vec<u16> = last.map(|segment| segment.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Numbers of the Raft groups that hold any of its segments, each once, in order.
    pub fn groups(&self) -> Vec<u16> {
        let mut groups: Vec<u16> = self.queues.iter().flatten().map(|segment| segment.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}

fn set<K: Ord, V>(table: &mut BTreeMap<K, V>, name: K, value: Option<V>) {
    match value {
        Some(value) => {
            table.insert(name, value);
        }
        None => {
            table.remove(&name);
        }
    }
}
