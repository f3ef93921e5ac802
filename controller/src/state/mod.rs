//! The replicated state of the controllers: an in-memory, pure function of their log.
//!
//! This module uses no I/O, clocks, randomness, tasks or hash maps, so equal logs produce equal states. Only
//! [`State::apply`] modifies the state. It returns every modification of the metadata as a [`Change`], so that a copy
//! that applies the same changes stays identical.
//!
//! Invariants: a rejected command modifies nothing and returns no change, and neither does a command that requests the
//! current state. Numbers and ids are never reused ([`Counters`]). Invariants
//! between the tables are in `check.rs`.
//!
//! See also: [`crate::placement`] for the placement of Raft groups and queues, and `machine.rs` for persistence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::User;
use crate::coordinator_slots;
use crate::metadata::{Change, Cluster, Controller, Metadata, Policy, Segment, Topic};
use crate::placement;
use crate::subscription_group::{RequestMode, SubscriptionGroupConfig};
use crate::topic::TopicConfig;

pub mod command;
pub mod reply;

mod check;
mod controllers;
mod kv_config;
mod links;
mod move_index;
mod moves;
mod nodes;
mod recovery;
mod refound;
mod replicas;
mod restore;
mod topic_uses;
mod users;
mod validation;

pub use command::{Command, CommandDecodeError};
use limits::{
    CONTROLLERS_MAX, QUEUES_MAX, QUEUES_PER_TOPIC_MAX, REPLICAS_MAX, REQUEST_MODES_PER_GROUP_MAX,
    SUBSCRIPTION_GROUPS_MAX, SUBSCRIPTION_GROUPS_PER_COMMAND_MAX, TOPICS_MAX,
};
use move_index::MoveIndex;
pub use moves::check_drain;
pub use nodes::check_evacuation;
pub(crate) use refound::MARGIN;
pub use reply::{Refusal, Reply};

pub use crate::counters::{self, Counters, FIRST_GENERATION, QueueCounts};
pub use crate::deprecated::state::*;
pub use crate::limits;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "PersistedState")]
pub struct State {
    metadata: Metadata,
    counters: Counters,
    /// The timeline id of the latest leader; 0 if none was logged.
    #[serde(skip_serializing_if = "is_zero")]
    timeline: u64,
    #[serde(skip)]
    queues: QueueCounts,
    #[serde(skip)]
    moves: MoveIndex,
}

/// The persisted part of a [`State`]. The rest is derived from it.
#[derive(Deserialize)]
struct PersistedState {
    metadata: Metadata,
    counters: Counters,
    #[serde(default)]
    timeline: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl From<PersistedState> for State {
    fn from(stored: PersistedState) -> Self {
        let queues = QueueCounts::of(stored.metadata.topics.values().map(Arc::as_ref));
        let moves = MoveIndex::of(&stored.metadata.moves);
        Self {
            metadata: stored.metadata,
            counters: stored.counters,
            timeline: stored.timeline,
            queues,
            moves,
        }
    }
}

/// Collects the changes of one command, in order.
struct ChangeSet {
    log_index: u64,
    recorded: Vec<Change>,
}

impl State {
    /// Returns the part of the state that every process has a copy of.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the queue counts, in total and by Raft group.
    #[cfg(test)]
    pub fn queue_counts(&self) -> &QueueCounts {
        &self.queues
    }

    /// Applies one command of the entry `log_index`.
    pub fn apply(&mut self, command: Command, log_index: u64) -> (Reply, Vec<Change>) {
        let mut changes = ChangeSet {
            log_index,
            recorded: Vec::new(),
        };
        let before = self.metadata.revision();
        let reply = self.execute(command, &mut changes).unwrap_or_else(Reply::Refused);
        if !changes.recorded.is_empty() && self.timeline != before.timeline {
            let timelines = self.metadata.timelines.extended(self.timeline, before.epoch);
            self.change(Change::Timelines(timelines), &mut changes);
        }
        (reply, changes.recorded)
    }

    fn execute(&mut self, command: Command, changes: &mut ChangeSet) -> Result<Reply, Refusal> {
        if self.metadata.cluster.name.is_empty() && !matches!(command, Command::Found { .. }) {
            return Err(Refusal::NotFounded);
        }
        match command {
            Command::Found {
                name,
                id,
                policy,
                controllers,
                feature_level,
                feature_version,
            } => {
                let cluster = Cluster {
                    name,
                    id,
                    feature_level,
                    feature_version,
                    policy,
                };
                self.bootstrap(cluster, controllers, changes)?;
            }
            Command::Lead { timeline } => self.timeline = timeline,
            Command::SetPolicy { policy } => self.set_policy(policy, changes)?,
            Command::PutController { volume, .. } | Command::RegisterNode { volume, .. }
                if self.metadata.is_banned(&volume) =>
            {
                return Err(Refusal::VolumeBanned(volume));
            }
            Command::PutController { name, address, volume } => {
                return self.put_controller(name, address, volume, changes);
            }
            Command::RemoveController { name } => self.remove_controller(name, changes)?,
            Command::EndController { name, replica } => self.end_controller(name, replica, changes),
            Command::AdmitController { name } => self.admit_controller(name, changes)?,
            Command::RegisterNode { name, .. } if self.metadata.controllers.contains_key(&name) => {
                return Err(Refusal::NameTaken);
            }
            Command::RegisterNode {
                name,
                volume,
                zone,
                peer,
            } => self.register_node(name, volume, zone, peer, changes)?,
            Command::PutTopic { config, .. } if config.name == coordinator_slots::TOPIC => {
                return Err(Refusal::NameReserved);
            }
            Command::PutTopic {
                mut config,
                if_absent,
                expected,
                groups,
                now_ms,
            } => {
                let present = self.metadata.topics.get(&config.name).map_or(0, |topic| topic.epoch);
                if expected.is_some_and(|expected| expected != present) {
                    return Err(Refusal::Changed);
                }
                if !if_absent || present == 0 {
                    self.keep_link(&mut config)?;
                }
                return self.put_topic(config, if_absent, groups, now_ms, changes);
            }
            Command::DeleteTopic { name } => {
                let topic = self.metadata.topic(&name).ok_or(Refusal::TopicNotExist)?.clone();
                self.queues.remove(&topic);
                self.cancel_moves_of(topic.id, changes);
                self.change(Change::Topic(name.clone(), None), changes);
                self.forget_topic_uses(&name, changes);
                self.set_linked(name, None, changes);
            }
            Command::PutSubscriptionGroups { configs, if_absent } => {
                self.put_subscription_groups(configs, if_absent, changes)?;
            }
            Command::DeleteSubscriptionGroup { name } => {
                if !self.metadata.subscription_groups.contains_key(&name) {
                    return Err(Refusal::GroupNotExist);
                }
                self.change(Change::SubscriptionGroup(name, None), changes);
            }
            Command::SetRequestMode { group, topic, mode } => self.set_request_mode(group, topic, mode, changes)?,
            Command::RecordTopicUses { uses } => self.record_topic_uses(uses, changes),
            Command::PreferLeader { group, node } => self.prefer_leader(group, node, changes)?,
            Command::ChangeMembers { group, add, remove } => self.change_members(group, add, remove, changes)?,
            Command::EndReplica { group, replica } => self.end_replica(group, replica, changes)?,
            Command::CancelReplicaMoves { group, target } => {
                self.cancel_replica_moves(group, target.as_deref(), changes)?;
            }
            Command::SettleMembers { group, members_epoch } => self.settle_members(group, members_epoch, changes)?,
            Command::SetNodeFull { node, full } => self.set_node_full(node, full, changes)?,
            Command::RenewReplica { group, replica } => self.renew_replica(group, replica, changes)?,
            Command::SetEvacuating { node, evacuating } => self.set_evacuating(node, evacuating, changes)?,
            Command::RemoveNode { node } => self.remove_node(node, changes)?,
            Command::StartMoves { moves, reason, now_ms } => return self.start_moves(moves, &reason, now_ms, changes),
            Command::PinQueue { topic, queue, groups } => self.pin_queue(&topic, queue, groups, changes)?,
            Command::EndMove { id, outcome, now_ms } => self.end_move(id, outcome, now_ms, changes)?,
            Command::DropSegment {
                topic,
                topic_id,
                queue,
                generation,
            } => self.drop_segment(&topic, topic_id, queue, generation, changes)?,
            Command::SetDraining { group, draining } => self.set_draining(group, draining, changes)?,
            Command::EndGroup { group, creation } => self.end_group(group, creation, changes)?,
            Command::RaiseLevel { level, version } => self.raise_level(level, version, changes),
            Command::PlaceRestore => self.place_restore(changes),
            Command::FinishRestore => self.finish_restore(changes),
            Command::StartRecovery {
                plan,
                offset_gap,
                now_ms,
            } => self.start_recovery(plan, offset_gap, now_ms, changes)?,
            Command::AdvanceRecovery { group, replica, step } => self.advance_recovery(group, replica, step, changes),
            Command::ReopenQueue {
                topic,
                topic_id,
                queue,
                generation,
                end_offset,
            } => self.reopen_queue((&topic, topic_id, queue), generation, end_offset, changes)?,
            Command::RelistSegments {
                topic,
                topic_id,
                queue,
                generation,
                earlier,
            } => {
                self.relist_segments((&topic, topic_id, queue), generation, earlier, changes)?;
            }
            Command::CreateUser { if_first: true, .. } if !self.metadata.users.is_empty() => {}
            Command::CreateUser {
                name,
                is_super,
                enabled,
                secret,
                ..
            } => {
                let user = User {
                    is_super,
                    enabled,
                    secret,
                    rules: Vec::new(),
                };
                self.create_user(name, user, changes)?;
            }
            Command::ChangeUser {
                name,
                is_super,
                enabled,
                secret,
                expected,
            } => {
                let update = users::UserUpdate {
                    is_super,
                    enabled,
                    secret,
                };
                self.change_user(name, update, expected.as_ref(), changes)?;
            }
            Command::SetStorageStatus { expected, status } => {
                if expected != self.metadata.storage {
                    return Err(Refusal::Changed);
                }
                if status != expected {
                    self.change(Change::Storage(status), changes);
                }
            }
            Command::DeleteUser { name } => self.delete_user(name, changes)?,
            Command::PutRules { user, rules, only } => self.put_rules(user, rules, only, changes)?,
            Command::DeleteRules {
                user,
                resource,
                is_default,
            } => self.delete_rules(user, resource.map(|resource| (resource, is_default)), changes)?,
            Command::ChangeLink { name, change } => self.change_link(name, change, changes)?,
            Command::SetKvConfig { namespace, key, value } => self.set_kv_config(namespace, key, value, changes)?,
        }
        Ok(self.done())
    }

    fn bootstrap(
        &mut self,
        cluster: Cluster,
        controllers: BTreeMap<String, Controller>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = &self.metadata.cluster;
        if !present.name.is_empty() {
            let same = present.name == cluster.name && present.id == cluster.id;
            return if same { Ok(()) } else { Err(Refusal::AlreadyFounded) };
        }
        if cluster.name.is_empty() {
            return Err(Refusal::Malformed);
        }
        check_policy(&cluster.policy)?;
        if controllers.len() > CONTROLLERS_MAX {
            return Err(Refusal::limit("controllers"));
        }
        self.change(Change::Cluster(cluster), changes);
        for (name, controller) in controllers {
            self.counters.controller = self.counters.controller.max(controller.replica);
            self.change(Change::Controller(name, Some(controller)), changes);
        }
        Ok(())
    }

    fn set_policy(&mut self, policy: Policy, changes: &mut ChangeSet) -> Result<(), Refusal> {
        check_policy(&policy)?;
        let counts = |policy: &Policy| (policy.groups, policy.groups_per_node);
        let counts_differ = counts(&self.metadata.cluster.policy) != counts(&policy);
        if policy.replicas > self.metadata.cluster.policy.replicas {
            self.lift_replica_limits(changes);
        }
        if self.metadata.cluster.policy != policy {
            let cluster = Cluster {
                policy,
                ..self.metadata.cluster.clone()
            };
            self.change(Change::Cluster(cluster), changes);
        }
        self.create_missing_groups(None, changes);
        if counts_differ {
            self.end_surplus_groups(changes);
        }
        Ok(())
    }

    fn raise_level(&mut self, level: u32, version: String, changes: &mut ChangeSet) {
        if level > self.metadata.cluster.feature_level {
            let recorded_moves = self.records_replica_moves();
            let cluster = Cluster {
                feature_level: level,
                feature_version: version,
                ..self.metadata.cluster.clone()
            };
            self.change(Change::Cluster(cluster), changes);
            if self.records_replica_moves() && !recorded_moves {
                self.adopt_replica_moves(changes);
            }
        }
    }

    /// Creates the Raft groups that the policy requires, and groups to lead for a new node without replicas.
    fn create_missing_groups(&mut self, newcomer: Option<&str>, changes: &mut ChangeSet) {
        if self.awaits_placement() {
            return;
        }
        let missing = placement::missing_groups(&self.metadata, newcomer, &mut self.counters, changes.log_index);
        let created_any = !missing.is_empty();
        for (number, group) in missing {
            self.change(Change::Group(number, Some(group)), changes);
        }
        if created_any {
            self.end_surplus_groups(changes);
        }
        let slots_placed = self.metadata.topics.contains_key(coordinator_slots::TOPIC);
        if !self.metadata.groups.is_empty() && !slots_placed {
            self.place_coordinator_slots(changes);
        }
    }

    /// Marks the surplus Raft groups as ending: their queues move away, and each group is removed once its last message
    /// has expired. Called only when nodes or groups are added or removed, so that a reopened group stays until then.
    fn end_surplus_groups(&mut self, changes: &mut ChangeSet) {
        if self.awaits_placement() {
            return;
        }
        for number in placement::surplus_groups(&self.metadata) {
            let mut group = self.metadata.groups[&number].clone();
            (group.ending, group.draining) = (true, true);
            self.change(Change::Group(number, Some(group)), changes);
        }
    }

    fn place_coordinator_slots(&mut self, changes: &mut ChangeSet) {
        let config = coordinator_slots::config();
        let placed = placement::place_queues(&self.metadata, &self.queues, &[], config.queues as usize, &[]);
        let topic = Topic {
            id: coordinator_slots::TOPIC_ID,
            epoch: changes.log_index,
            // The command carries no time.
            created_ms: 0,
            pinned: Vec::new(),
            pinned_queues: BTreeMap::new(),
            queues: placed.into_iter().map(first_segment).collect(),
            config,
        };
        self.change(Change::Topic(topic.config.name.clone(), Some(Arc::new(topic))), changes);
    }

    fn put_topic(
        &mut self,
        config: TopicConfig,
        if_absent: bool,
        pinned: Option<Vec<u16>>,
        now_ms: i64,
        changes: &mut ChangeSet,
    ) -> Result<Reply, Refusal> {
        let present = self.metadata.topics.get(&config.name).cloned();
        let unchanged = Reply::Topic {
            created: false,
            epoch: self.metadata.epoch,
        };
        if if_absent && present.is_some() {
            return Ok(unchanged);
        }
        let kept = || present.as_deref().map(|present| present.pinned.clone());
        let mut pinned = pinned.or_else(kept).unwrap_or_default();
        pinned.sort_unstable();
        pinned.dedup();
        self.check_topic(&config, present.as_deref(), &pinned)?;
        let is_unchanged = |present: &Topic| present.config == config && present.pinned == pinned;
        if present.as_deref().is_some_and(is_unchanged) {
            return Ok(unchanged);
        }
        let created = present.is_none();
        let mut topic = match &present {
            Some(present) => Topic {
                epoch: changes.log_index,
                config,
                pinned,
                ..Topic::clone(present)
            },
            None => Topic {
                id: self.counters.next_topic(),
                epoch: changes.log_index,
                created_ms: now_ms,
                config,
                pinned,
                pinned_queues: BTreeMap::new(),
                queues: Vec::new(),
            },
        };
        let count = topic.config.queues as usize - topic.queues.len();
        let placed = placement::place_queues(&self.metadata, &self.queues, &topic.queues, count, &topic.pinned);
        topic.queues.extend(placed.into_iter().map(first_segment));
        if let Some(present) = present {
            self.queues.remove(&present);
        }
        self.queues.add(&topic);
        self.change(Change::Topic(topic.config.name.clone(), Some(Arc::new(topic))), changes);
        let epoch = self.metadata.epoch;
        Ok(Reply::Topic { created, epoch })
    }

    fn check_topic(&self, config: &TopicConfig, present: Option<&Topic>, pinned: &[u16]) -> Result<(), Refusal> {
        if config.queues == 0 || config.queues > QUEUES_PER_TOPIC_MAX {
            return Err(Refusal::QueueOutOfRange);
        }
        let queues = present.map_or(0, |present| present.queues.len());
        let Some(more) = (config.queues as usize).checked_sub(queues) else {
            return Err(Refusal::FewerQueues);
        };
        if self.metadata.groups.is_empty() {
            return Err(Refusal::NoGroups);
        }
        self.check_pins(pinned)?;
        if present.is_none() && self.metadata.user_topic_count() >= TOPICS_MAX {
            return Err(Refusal::limit("topics"));
        }
        if self.queues.total() + more as u64 > QUEUES_MAX {
            return Err(Refusal::limit("queues"));
        }
        Ok(())
    }

    fn put_subscription_groups(
        &mut self,
        configs: Vec<SubscriptionGroupConfig>,
        if_absent: bool,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        if configs.len() > SUBSCRIPTION_GROUPS_PER_COMMAND_MAX {
            return Err(Refusal::limit("subscription groups per command"));
        }
        let present = &self.metadata.subscription_groups;
        let names = configs.iter().map(|config| config.name.as_str());
        let absent: BTreeSet<&str> = names.filter(|name| !present.contains_key(*name)).collect();
        if !absent.is_empty() && present.len() + absent.len() > SUBSCRIPTION_GROUPS_MAX {
            return Err(Refusal::limit("subscription groups"));
        }
        for mut config in configs {
            let present = self.metadata.subscription_groups.get(&config.name);
            config.request_modes = present.map_or_else(BTreeMap::new, |present| present.request_modes.clone());
            config.topics = present.map_or_else(BTreeMap::new, |present| present.topics.clone());
            if present.is_none_or(|present| !if_absent && **present != config) {
                let name = config.name.clone();
                self.change(Change::SubscriptionGroup(name, Some(Arc::new(config))), changes);
            }
        }
        Ok(())
    }

    fn set_request_mode(
        &mut self,
        group: String,
        topic: String,
        mode: RequestMode,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.subscription_groups.get(&group);
        if present.is_none() && self.metadata.subscription_groups.len() >= SUBSCRIPTION_GROUPS_MAX {
            return Err(Refusal::limit("subscription groups"));
        }
        let mut config = match present {
            Some(present) if present.request_mode(&topic) == mode => return Ok(()),
            Some(present) => SubscriptionGroupConfig::clone(present),
            None => SubscriptionGroupConfig::new(group.clone()),
        };
        if mode == RequestMode::default() {
            config.request_modes.remove(&topic);
        } else {
            config.request_modes.insert(topic, mode);
        }
        if config.request_modes.len() > REQUEST_MODES_PER_GROUP_MAX {
            return Err(Refusal::limit("request modes per subscription group"));
        }
        self.change(Change::SubscriptionGroup(group, Some(Arc::new(config))), changes);
        Ok(())
    }

    fn change(&mut self, mut change: Change, changes: &mut ChangeSet) {
        if let Change::Group(number, Some(group)) = &mut change {
            self.track_members(*number, group, changes.log_index);
        }
        self.metadata.apply(changes.log_index, [change.clone()]);
        changes.recorded.push(change);
    }

    fn done(&self) -> Reply {
        Reply::Done {
            epoch: self.metadata.epoch,
        }
    }
}

/// Returns the segment list of a new queue.
fn first_segment(raft_group: u16) -> Vec<Segment> {
    vec![Segment {
        generation: FIRST_GENERATION,
        group: raft_group,
        start: 0,
        end: None,
    }]
}

fn check_policy(policy: &Policy) -> Result<(), Refusal> {
    if (1..=REPLICAS_MAX).contains(&policy.replicas) {
        Ok(())
    } else {
        Err(Refusal::limit("replicas"))
    }
}

#[cfg(test)]
#[path = "mod_test.rs"]
mod tests;

#[cfg(test)]
mod moves_test;
