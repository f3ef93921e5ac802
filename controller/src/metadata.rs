//! Defines the cluster metadata that every process has: nodes, Raft groups, topics, queue moves, subscription groups,
//! users and the name servers' key-value configuration.
//!
//! The controller's replicated state contains one [`Metadata`]. Each node keeps a copy, in memory and on disk, and
//! updates it with the subsequent [`Change`]s. Both are modified only by [`Metadata::apply`].
//!
//! Invariants: the *epoch* is the controllers' log index of the last change, so a copy with a larger epoch is newer and
//! two copies with the same epoch are equal. Group numbers, topic ids, move ids, generations of moved queues and
//! replica ids are never reused.

mod controllers;
mod links;
mod recovery;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::User;
use crate::coordinator_slots;
use crate::features::Feature;
use crate::link::{Link, LinkedTopic};
use crate::queue_move::QueueMove;
use crate::recovery::Recovery;
use crate::restore::Restore;
use crate::storage::StorageStatus;
use crate::subscription_group::SubscriptionGroupConfig;
use crate::timeline::{Revision, Timelines};
use crate::topic::TopicConfig;

pub use controllers::{ControllerRemoval, RemovalStep};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The controllers' log index of the last change.
    pub epoch: u64,
    /// Cluster-wide identity and settings.
    pub cluster: Cluster,
    /// Tells this history of the metadata from those of restored controllers.
    #[serde(default, skip_serializing_if = "Timelines::is_default")]
    pub timelines: Timelines,
    /// Controllers by name.
    pub controllers: BTreeMap<String, Controller>,
    /// The controllers that are being removed or were removed, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub controller_removals: BTreeMap<String, ControllerRemoval>,
    /// Nodes by name.
    pub nodes: BTreeMap<String, Node>,
    /// Raft groups by number.
    pub groups: BTreeMap<u16, RaftGroup>,
    /// Numbers of the removed Raft groups. The files of their replicas can be deleted.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ended_groups: BTreeSet<u16>,
    /// Topics by name, including the [`coordinator_slots`] topic once Raft groups exist. Use [`Metadata::topic`] and
    /// [`Metadata::user_topics`] for user-visible topics.
    pub topics: BTreeMap<String, Arc<Topic>>,
    /// Subscription groups by name.
    pub subscription_groups: BTreeMap<String, Arc<SubscriptionGroupConfig>>,
    /// Running and recently finished queue moves, by move id.
    #[serde(default)]
    pub moves: BTreeMap<u64, QueueMove>,
    /// The latest recovery from a lost quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Arc<Recovery>>,
    /// The volumes that may not take part in the cluster again, by id, each with the epoch of its ban.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub banned_volumes: BTreeMap<String, u64>,
    /// The restore that created this cluster, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// The tokens that mark the cluster's objects in the bucket as its own, and the bucket's last known state.
    #[serde(default, skip_serializing_if = "StorageStatus::is_empty")]
    pub storage: StorageStatus,
    /// Users by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, Arc<User>>,
    /// The name servers' key-value configuration, by namespace and key. Only tools read it. No namespace is empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kv_config: BTreeMap<String, BTreeMap<String, String>>,
    /// Links to other clusters, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<String, Arc<Link>>,
    /// The topics that links copy, by topic name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub linked_topics: BTreeMap<String, Arc<LinkedTopic>>,
}

/// Cluster-wide identity and settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Cluster name; empty until bootstrap.
    pub name: String,
    /// Random id generated at bootstrap: 32 hexadecimal digits.
    pub id: String,
    /// Features of a higher level are neither logged nor sent yet: see [`crate::features`].
    pub feature_level: u32,
    /// The version that raised the level. Empty at level 1, because the first release did not record it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub feature_version: String,
    /// Settings for automatic cluster management.
    pub policy: Policy,
}

/// Settings for automatic cluster management, taken from the configuration of the leading controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// Number of replicas per Raft group.
    pub replicas: usize,
    /// Number of Raft groups created per node.
    pub groups_per_node: usize,
    /// Total number of Raft groups, independent of the number of nodes; 0 uses `groups_per_node`.
    pub groups: usize,
    /// How long a node may be unreachable before its replicas are re-created elsewhere, in milliseconds; 0 disables
    /// replacement.
    pub replace_after_ms: u64,
    /// Whether to create a topic when a client first sends to it.
    pub auto_create_topics: bool,
    /// Number of queues of a topic that is created without a queue count.
    pub default_queues: u32,
    /// Whether replicas move from nodes with many to nodes with few. Never set below [`crate::features::Feature::Balancing`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub balance_replicas: bool,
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
            balance_replicas: false,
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
    /// Volume id. A new id means that the node lost its disk.
    pub volume: String,
    /// Failure zone; may be empty.
    pub zone: String,
    /// `host:port` of its peer port.
    pub peer: String,
    /// Whether its replicas are being re-created on other nodes. It gets no new replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evacuating: bool,
    /// Whether its disk was at its limit when the leading controller last looked. It gets no new Raft groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftGroup {
    /// Its name, such as `g1`.
    pub name: String,
    /// The epoch at which it was created.
    pub creation: u64,
    /// Its replicas, including the leaving ones.
    pub members: Vec<Replica>,
    /// The preferred leader node.
    pub preferred: String,
    /// The bootstrap replica. Only this replica may start the group with an empty log.
    pub founder: u64,
    /// Whether its queues are being moved away. It gets no new queues.
    #[serde(default)]
    pub draining: bool,
    /// Whether the group is surplus for the number of nodes. It is drained, and removed once it is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ending: bool,
    /// The epoch at which `members` last changed; `None` if that was below [`Feature::ReplicaMoves`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_epoch: Option<u64>,
    /// The number of replicas that an operator has left, if that is fewer than the policy's. The controllers add none
    /// beyond it until the policy is raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas_max: Option<usize>,
}

/// A replica of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Raft id; never reused with another disk.
    pub id: u64,
    pub node: String,
    /// Whether the replica will be removed once all remaining replicas are voters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// Set from its addition until the Raft group's leader reports that it votes. Until then it can be cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<Joining>,
}

/// The purpose of a replica that is being added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// The node of the leaving replica that it replaces; `None` if the Raft group grows.
    pub replaces: Option<String>,
}

/// A topic and the placement of its queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Never reused: a deleted and re-created topic gets a new id.
    pub id: u64,
    /// The epoch of its last change.
    pub epoch: u64,
    /// Creation time, in milliseconds since the Unix epoch by the proposer's clock.
    pub created_ms: i64,
    pub config: TopicConfig,
    /// Sorted numbers of the Raft groups that its queues are pinned to; empty means any group.
    #[serde(default)]
    pub pinned: Vec<u16>,
    /// Per-queue pins, by queue number. They override the topic's pins and are never empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pinned_queues: BTreeMap<u32, Vec<u16>>,
    /// The segments of each queue, by queue number and then by generation. The last segment accepts writes.
    pub queues: Vec<Vec<Segment>>,
}

/// The generation of a queue's first segment.
pub const FIRST_GENERATION: u32 = 1;

/// The part of a queue that is stored in one Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// 1 for the first segment; a move gives the next one a larger number.
    pub generation: u32,
    /// The Raft group's number.
    pub group: u16,
    /// First queue offset.
    pub start: i64,
    /// One past the last queue offset; `None` while the segment accepts writes.
    pub end: Option<i64>,
}

/// One change to the metadata. `None` removes the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Cluster-wide identity and settings.
    Cluster(Cluster),
    /// The timelines, after the first change of a new leader.
    Timelines(Timelines),
    Controller(String, Option<Controller>),
    /// The removal of a controller, by its name.
    ControllerRemoval(String, Option<ControllerRemoval>),
    Node(String, Option<Node>),
    /// A Raft group, by number.
    Group(u16, Option<RaftGroup>),
    Topic(String, Option<Arc<Topic>>),
    SubscriptionGroup(String, Option<Arc<SubscriptionGroupConfig>>),
    /// A queue move, by id.
    Move(u64, Option<QueueMove>),
    /// The latest recovery.
    Recovery(Arc<Recovery>),
    /// The ban of a volume, by its id.
    BannedVolume(String, Option<u64>),
    /// The restore that created this cluster.
    Restore(Restore),
    /// The status of the bucket.
    Storage(StorageStatus),
    /// A user with its rules.
    User(String, Option<Arc<User>>),
    /// A value of the key-value configuration, by namespace and key.
    KvConfig(String, String, Option<String>),
    Link(String, Option<Arc<Link>>),
    /// The state of a topic in its link, by topic name.
    LinkedTopic(String, Option<Arc<LinkedTopic>>),
}

/// An update that brings a copy of the metadata up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// The full metadata, which replaces the copy.
    Full(Arc<Metadata>),
    /// The changes after the copy's epoch.
    Changes {
        /// The resulting epoch.
        epoch: u64,
        /// The changes, in order.
        changes: Vec<Change>,
    },
}

impl Cluster {
    /// Returns whether the feature level allows this feature, so that every process can read its data.
    pub fn allows(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}

impl Metadata {
    /// Returns the version of this metadata.
    pub fn revision(&self) -> Revision {
        Revision {
            epoch: self.epoch,
            timeline: self.timelines.current(),
        }
    }

    /// Returns whether this metadata is the one of `revision`, or a successor of it.
    pub fn descends_from(&self, revision: Revision) -> bool {
        self.timelines.contains(revision, self.epoch)
    }

    /// Returns the `host:port` at which other processes reach a node or controller.
    pub fn address(&self, name: &str) -> Option<&str> {
        let node = self.nodes.get(name).map(|node| node.peer.as_str());
        node.or_else(|| Some(self.controllers.get(name)?.address.as_str()))
    }

    /// Returns whether a node's replicas are being re-created on other nodes.
    pub fn is_evacuating(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.evacuating)
    }

    /// Returns whether two nodes are in one zone, and the feature level lets them serve each other's reads.
    pub fn share_zone(&self, one: &str, other: &str) -> bool {
        let zone = |name: &str| self.nodes.get(name).map_or("", |node| node.zone.as_str());
        self.cluster.allows(Feature::Zones) && !zone(one).is_empty() && zone(one) == zone(other)
    }

    /// Applies changes that lead to `epoch`.
    pub fn apply(&mut self, epoch: u64, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            match change {
                Change::Cluster(cluster) => self.cluster = cluster,
                Change::Timelines(timelines) => self.timelines = timelines,
                Change::Controller(name, controller) => set(&mut self.controllers, name, controller),
                Change::ControllerRemoval(name, removal) => set(&mut self.controller_removals, name, removal),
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
                Change::Recovery(recovery) => self.recovery = Some(recovery),
                Change::Restore(restore) => self.restore = Some(restore),
                Change::BannedVolume(volume, epoch) => set(&mut self.banned_volumes, volume, epoch),
                Change::Storage(status) => self.storage = status,
                Change::User(name, user) => set(&mut self.users, name, user),
                Change::Link(name, link) => set(&mut self.links, name, link),
                Change::LinkedTopic(name, linked) => set(&mut self.linked_topics, name, linked),
                Change::KvConfig(namespace, key, value) => {
                    let mut entries = self.kv_config.remove(&namespace).unwrap_or_default();
                    set(&mut entries, key, value);
                    if !entries.is_empty() {
                        self.kv_config.insert(namespace, entries);
                    }
                }
            }
        }
        self.epoch = epoch;
    }

    /// Returns a value of the key-value configuration.
    pub fn kv_value(&self, namespace: &str, key: &str) -> Option<&str> {
        self.kv_config.get(namespace)?.get(key).map(String::as_str)
    }

    /// Returns the number of the Raft group called `name`.
    pub fn group_number(&self, name: &str) -> Option<u16> {
        self.groups
            .iter()
            .find_map(|(number, group)| (group.name == name).then_some(*number))
    }

    /// Returns a user-visible topic.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name).filter(|topic| !topic.is_coordinator_slots())
    }

    /// Iterates over the user-visible topics in name order.
    pub fn user_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values().filter(|topic| !topic.is_coordinator_slots())
    }

    /// Returns the number of user-visible topics.
    pub fn user_topic_count(&self) -> usize {
        self.topics.len() - usize::from(self.topics.contains_key(coordinator_slots::TOPIC))
    }

    /// Returns whether a Raft group holds a segment of any queue, including coordinator slots.
    pub fn has_segments(&self, raft_group: u16) -> bool {
        let queues = self.topics.values().flat_map(|topic| &topic.queues);
        queues.flatten().any(|segment| segment.group == raft_group)
    }

    /// Returns the name of a Raft group, even if the group has been removed.
    pub fn group_name(&self, number: u16) -> String {
        let group = self.groups.get(&number);
        group.map_or_else(|| RaftGroup::name_of(number), |group| group.name.clone())
    }

    /// Returns the number of coordinator slots that are open in a Raft group.
    pub fn slots_in(&self, raft_group: u16) -> usize {
        let slots = self.topics.get(coordinator_slots::TOPIC);
        let open = slots.into_iter().flat_map(|topic| &topic.queues);
        open.filter(|segments| segments.last().is_some_and(|open| open.group == raft_group))
            .count()
    }
}

impl RaftGroup {
    /// Returns the name of the Raft group with this number.
    pub fn name_of(number: u16) -> String {
        format!("g{number}")
    }

    /// Returns the replica on a node.
    pub fn on(&self, node: &str) -> Option<&Replica> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Iterates over the replicas that are not leaving.
    pub fn staying(&self) -> impl Iterator<Item = &Replica> {
        self.members.iter().filter(|member| !member.leaving)
    }

    /// Iterates over the replicas that are joining.
    pub fn joining(&self) -> impl Iterator<Item = &Replica> {
        self.members.iter().filter(|member| member.joining.is_some())
    }

    /// Returns whether a replica is joining or leaving.
    pub fn is_changing(&self) -> bool {
        let mut members = self.members.iter();
        members.any(|member| member.leaving || member.joining.is_some())
    }
}

impl Replica {
    /// Returns a replica that is neither joining nor leaving.
    pub fn new(id: u64, node: String) -> Self {
        Self {
            id,
            node,
            leaving: false,
            joining: None,
        }
    }
}

impl Segment {
    /// Returns whether this segment has offsets, and `next` can follow it in a queue.
    pub fn precedes(&self, next: &Self) -> bool {
        self.end.is_some_and(|end| self.start < end && end <= next.start) && self.generation < next.generation
    }
}

impl Topic {
    /// Returns whether this is the topic of the coordinator slots.
    pub fn is_coordinator_slots(&self) -> bool {
        self.id == coordinator_slots::TOPIC_ID
    }

    /// Returns the sorted numbers of the Raft groups that a queue is pinned to; empty means any group.
    pub fn pins_of(&self, queue: u32) -> &[u16] {
        self.pinned_queues.get(&queue).unwrap_or(&self.pinned)
    }

    /// Returns whether the pins allow a queue in this Raft group.
    pub fn may_be_in(&self, queue: u32, raft_group: u16) -> bool {
        let pins = self.pins_of(queue);
        pins.is_empty() || pins.binary_search(&raft_group).is_ok()
    }

    /// Returns the segment of a queue that accepts writes.
    pub fn open_segment(&self, queue: u32) -> Option<&Segment> {
        self.queues.get(queue as usize)?.last()
    }

    /// Returns whether a compacted queue is still copying its keys from the Raft group that it has left. It cannot move
    /// until then. After a recovery, its Raft group may hold an earlier segment too; then only a move starts the copy.
    pub fn is_copying_keys(&self, queue: u32) -> bool {
        let segments = self.queues.get(queue as usize).filter(|_| self.config.is_compacted());
        let split = segments.and_then(|segments| segments.split_last());
        split.is_some_and(|(open, earlier)| {
            !earlier.is_empty() && earlier.iter().all(|segment| segment.group != open.group)
        })
    }

    /// Returns the segment that holds an offset. An offset before all segments maps to the first one.
    pub fn segment_at(&self, queue: u32, offset: i64) -> Option<&Segment> {
        let segments = self.queues.get(queue as usize)?;
        let holds = segments.iter().rev().find(|segment| segment.start <= offset);
        holds.or_else(|| segments.first())
    }

    /// Returns the sorted, distinct numbers of the Raft groups that accept writes for its queues.
    pub fn open_groups(&self) -> Vec<u16> {
        let last = self.queues.iter().filter_map(|segments| segments.last());
        let mut groups: Vec<u16> = last.map(|segment| segment.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the sorted, distinct numbers of the Raft groups that hold any of its segments.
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
