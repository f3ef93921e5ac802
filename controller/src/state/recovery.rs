//! Applies the commands of a recovery from a lost quorum ([`crate::recovery`]), and bans volumes.
//!
//! Invariants: every replica of a recovered Raft group gets a new id, so no earlier replica can reach it. Lost nodes
//! leave the cluster in the same command, and their volumes are banned.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::limits::REPLICAS_MAX;
use super::{ChangeSet, Refusal, State};
use crate::features::Feature;
use crate::metadata::{Change, RaftGroup, Replica, Segment};
use crate::placement::NodeLoads;
use crate::recovery::{GroupRecovery, LostGroup, Recovery, RecoveryPlan, RecoverySource, RecoveryStep};

impl State {
    pub(super) fn start_recovery(
        &mut self,
        plan: RecoveryPlan,
        offset_gap: u64,
        now_ms: i64,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        self.check_plan(&plan)?;
        let RecoveryPlan { lost_nodes, mut groups } = plan;
        let unfinished = self.metadata.recovering_groups();
        let earlier = self.metadata.recovery.as_ref();
        let sums_gaps = self.metadata.cluster.allows(Feature::RepeatedRecovery);
        let mut recovery = Recovery {
            id: changes.log_index,
            started_ms: now_ms,
            lost_nodes: lost_nodes.keys().cloned().collect(),
            groups: unfinished.map(|(number, group)| (number, group.clone())).collect(),
            wanted_replicas: earlier.map_or_else(BTreeMap::new, |earlier| earlier.wanted_replicas.clone()),
            skipped_offsets: (earlier.filter(|_| sums_gaps))
                .map_or_else(BTreeMap::new, |earlier| earlier.skipped_so_far()),
        };
        for name in lost_nodes.keys() {
            self.cancel_moves_to(name, changes);
        }
        for (name, volume) in lost_nodes {
            self.ban(volume, changes);
            self.change(Change::Node(name, None), changes);
        }
        for (number, present) in self.metadata.groups.clone() {
            let mut group = self.without_lost_members(&present, &recovery);
            if group.staying().count() < present.staying().count() {
                let wanted = recovery.wanted_replicas.entry(number).or_default();
                *wanted = present.staying().count().max(*wanted);
            }
            if let Some(lost) = groups.remove(&number) {
                self.renew_members(&mut group, &lost);
                let all_gaps = sums_gaps.then(|| recovery.add_gap(number, offset_gap));
                // An empty replica starts its queues where their segments began, before the gaps of earlier recoveries. So
                // may the survivor of an unfinished recovery.
                let lacks_gaps = lost.survivor.is_none() || recovery.groups.contains_key(&number);
                let started = GroupRecovery {
                    step: RecoveryStep::Reconcile,
                    source: lost.survivor.map_or(RecoverySource::Nothing, RecoverySource::Survivor),
                    replica: group.founder,
                    above_term: lost.above_term,
                    offset_gap: all_gaps.filter(|_| lacks_gaps).unwrap_or(offset_gap),
                    queues: self.metadata.open_queues_in(number),
                };
                if started.source == RecoverySource::Nothing {
                    group.creation = changes.log_index;
                }
                recovery.groups.insert(number, started);
            }
            if group != present {
                self.change(Change::Group(number, Some(group)), changes);
            }
        }
        self.change(Change::Recovery(Arc::new(recovery)), changes);
        self.regrow(changes);
        Ok(())
    }

    /// Checks that the plan was made for the present nodes and replicas.
    fn check_plan(&self, plan: &RecoveryPlan) -> Result<(), Refusal> {
        let metadata = &self.metadata;
        let is_lost = |node: &String| plan.lost_nodes.contains_key(node);
        let has_volume = |(name, volume): (&String, &String)| {
            let node = metadata.nodes.get(name);
            node.is_some_and(|node| node.volume == *volume)
        };
        let is_unchanged = |(number, lost): (&u16, &LostGroup)| {
            metadata.groups.get(number).is_some_and(|group| {
                let has_survivor = lost.survivor.as_ref().is_none_or(|survivor| {
                    let member = group.on(&survivor.node);
                    !is_lost(&survivor.node) && member.is_some_and(|member| member.id == survivor.replica)
                });
                group.founder == lost.bootstrap_replica && has_survivor
            })
        };
        if !plan.lost_nodes.iter().all(has_volume) || !plan.groups.iter().all(is_unchanged) {
            return Err(Refusal::StalePlan);
        }
        let mut nodes = metadata.nodes.iter();
        let has_room = nodes.any(|(name, node)| !is_lost(name) && !node.evacuating);
        for (number, group) in &metadata.groups {
            if group.members.iter().any(|member| !is_lost(&member.node)) {
                continue;
            }
            if !plan.groups.contains_key(number) {
                return Err(Refusal::StalePlan);
            }
            if !has_room {
                return Err(Refusal::TooFewNodes(group.name.clone()));
            }
        }
        Ok(())
    }

    /// Returns a Raft group without its replicas on lost nodes. It keeps at least one replica that is not leaving.
    fn without_lost_members(&mut self, present: &RaftGroup, recovery: &Recovery) -> RaftGroup {
        let mut group = present.clone();
        let is_lost = |node: &String| recovery.lost_nodes.contains(node);
        group.members.retain(|member| !is_lost(&member.node));
        // The Raft group starts empty, so a full node is better than none.
        if group.members.is_empty() && self.add_replica(&mut group, false).is_none() {
            self.add_replica(&mut group, true);
        }
        if group.staying().next().is_none() {
            group.members.iter_mut().for_each(|member| member.leaving = false);
        }
        if is_lost(&group.preferred) {
            group.preferred = self
                .next_preferred(&group)
                .expect("the plan was checked to leave a node");
        }
        group
    }

    /// Gives all replicas new ids. The survivor, or else the preferred leader, becomes the bootstrap replica.
    fn renew_members(&mut self, group: &mut RaftGroup, lost: &LostGroup) {
        let first = lost
            .survivor
            .as_ref()
            .map_or(&group.preferred, |survivor| &survivor.node);
        for member in &mut group.members {
            member.id = self.counters.next_replica();
            if member.node == *first {
                group.founder = member.id;
            }
        }
    }

    /// Adds a replica on the best node that has none. Returns that node, or `None` if there is no such node.
    fn add_replica(&mut self, group: &mut RaftGroup, even_if_full: bool) -> Option<String> {
        let mut loads = NodeLoads::of(&self.metadata, |node| even_if_full || !self.metadata.nodes[node].full);
        let node = loads.place_instead(&self.metadata, group, "")?.to_owned();
        group
            .members
            .push(Replica::new(self.counters.next_replica(), node.clone()));
        Some(node)
    }

    /// Adds replicas to the Raft groups that have too few since a recovery, as far as there are nodes for them.
    pub(super) fn regrow(&mut self, changes: &mut ChangeSet) {
        let Some(recovery) = self.metadata.recovery.clone() else {
            return;
        };
        let mut wanted_replicas = BTreeMap::new();
        for (number, wanted) in &recovery.wanted_replicas {
            let Some(mut group) = self.metadata.groups.get(number).cloned() else {
                continue;
            };
            let wanted = group.replicas_max.map_or(*wanted, |max| max.min(*wanted));
            let step = self.metadata.recovery_of(*number).map(|recovery| recovery.step);
            while step != Some(RecoveryStep::Download)
                && group.staying().count() < wanted
                && group.members.len() < REPLICAS_MAX
                && let Some(node) = self.add_replica(&mut group, false)
            {
                if self.preferred_count(&node) + 1 < self.preferred_count(&group.preferred) {
                    group.preferred = node;
                }
                self.change(Change::Group(*number, Some(group.clone())), changes);
            }
            if group.staying().count() < wanted {
                wanted_replicas.insert(*number, wanted);
            }
        }
        if wanted_replicas != recovery.wanted_replicas {
            let recovery = Recovery {
                wanted_replicas,
                ..Recovery::clone(&recovery)
            };
            self.change(Change::Recovery(Arc::new(recovery)), changes);
        }
    }

    pub(super) fn advance_recovery(&mut self, number: u16, replica: u64, step: RecoveryStep, changes: &mut ChangeSet) {
        let mut recovery = self.metadata.recovery.as_deref().cloned().unwrap_or_default();
        let group = recovery.groups.get_mut(&number);
        if let Some(group) = group.filter(|group| group.replica == replica && group.step < step) {
            group.step = step;
            self.change(Change::Recovery(Arc::new(recovery)), changes);
            self.regrow(changes);
        }
    }

    pub(super) fn reopen_queue(
        &mut self,
        (name, topic_id, queue): (&str, u64, u32),
        generation: u32,
        end_offset: i64,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let topic = self.metadata.topics.get(name).filter(|topic| topic.id == topic_id);
        let open = topic.ok_or(Refusal::TopicNotExist)?.open_segment(queue);
        let open = *open.ok_or(Refusal::QueueNotExist)?;
        if open.generation != generation {
            // Already done.
            return Ok(());
        }
        if self.moves.of_queue(topic_id, queue).is_some() {
            return Err(Refusal::MoveUnderWay);
        }
        let mut counters = self.counters.clone();
        let generation = counters.next_generation();
        let next = Segment {
            generation: generation.ok_or_else(|| Refusal::limit("segment generations"))?,
            start: end_offset,
            ..open
        };
        self.open_next_segment((name, topic_id, queue), next, changes)?;
        self.counters = counters;
        Ok(())
    }

    /// Bans a volume. At the limit, the oldest ban is lifted.
    pub(super) fn ban(&mut self, volume: String, changes: &mut ChangeSet) {
        if let Some(oldest) = self.metadata.ban_to_lift() {
            self.change(Change::BannedVolume(oldest, None), changes);
        }
        let epoch = changes.log_index;
        self.change(Change::BannedVolume(volume, Some(epoch)), changes);
    }
}

#[cfg(test)]
#[path = "recovery_test.rs"]
mod tests;
