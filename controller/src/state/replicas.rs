//! Applies the commands that change the replicas and the preferred leader of a Raft group.
//!
//! A replica is removed in two steps. First it is marked as leaving: the Raft group promotes all remaining replicas to
//! voters and then removes this one's vote. Once that is committed, the replica is removed from the metadata. Its node
//! keeps it open until then, so a group never has fewer copies than before the change.
//!
//! A *move* pairs a leaving replica, its source, with a joining one, its target. Cancelling it swaps their roles, which
//! is safe at every step: a source that has already lost its vote catches up and regains it before the target leaves.
//! The leader's report names the members that it refers to, so a late one removes nothing.
//!
//! Invariants: a Raft group has at least one replica that is not leaving; the preferred node has such a replica; a node
//! has at most one replica of a group; the source of a move is leaving.

use super::limits::REPLICAS_MAX;
use super::{ChangeSet, Refusal, State};
use crate::features::Feature;
use crate::metadata::{Change, Joining, RaftGroup, Replica};

fn member_on<'g>(group: &'g mut RaftGroup, node: &str) -> Option<&'g mut Replica> {
    group.members.iter_mut().find(|member| member.node == node)
}

/// Lets the joining replica on `target` leave, and its source stay. Returns the move, or `None` if there is none.
fn cancel_move(group: &mut RaftGroup, target: &str) -> Option<Joining> {
    let target = member_on(group, target)?;
    let cancelled = target.joining.take()?;
    target.leaving = true;
    if let Some(source) = cancelled.replaces.as_deref().and_then(|node| member_on(group, node)) {
        source.leaving = false;
    }
    Some(cancelled)
}

/// Lets the replica on a node leave. If it stayed until now, it becomes the source of a replica that joins without one,
/// so that cancelling that replica does not remove both.
fn start_leaving(group: &mut RaftGroup, node: &str) {
    let Some(source) = member_on(group, node).filter(|member| !member.leaving) else {
        return;
    };
    source.leaving = true;
    let targets = group.members.iter_mut().rev();
    let mut joining = targets.filter_map(|member| member.joining.as_mut());
    if let Some(joining) = joining.find(|joining| joining.replaces.is_none()) {
        joining.replaces = Some(node.to_owned());
    }
}

impl State {
    /// Returns whether the feature level allows joining replicas and limits in the metadata.
    pub(super) fn records_replica_moves(&self) -> bool {
        self.metadata.cluster.allows(Feature::ReplicaMoves)
    }

    pub(super) fn change_members(
        &mut self,
        number: u16,
        mut add: Option<String>,
        mut remove: Option<String>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        if remove.as_ref().is_some_and(|node| present.on(node).is_none()) {
            return Err(Refusal::ReplicaNotExist);
        }
        if self.records_replica_moves() && add.is_some() && add == remove {
            return Err(Refusal::ReplicaExists);
        }
        let mut group = present.clone();
        if let Some(cancelled) = remove.as_ref().and_then(|node| cancel_move(&mut group, node)) {
            // An added replica takes over the move, unless it is the source.
            add = add.filter(|node| Some(node) != cancelled.replaces.as_ref());
            remove = cancelled.replaces.filter(|_| add.is_some());
        }
        if let Some(node) = add {
            self.add_member(&mut group, node, remove.is_some())?;
        }
        if let Some(node) = remove {
            start_leaving(&mut group, &node);
        }
        self.put_members(number, group, true, changes)
    }

    fn add_member(&self, group: &mut RaftGroup, node: String, is_replacement: bool) -> Result<(), Refusal> {
        let known = self.metadata.nodes.get(&node).ok_or(Refusal::NodeNotExist)?;
        if known.evacuating {
            return Err(Refusal::NodeEvacuating);
        }
        let joining = self.records_replica_moves().then_some(Joining { replaces: None });
        if let Some(member) = member_on(group, &node) {
            if !member.leaving || joining.is_none() {
                return Err(Refusal::ReplicaExists);
            }
            member.leaving = false;
            // If it was the source of a move, that move's target takes over the replacement. Were both to join, cancelling
            // would remove two replicas and keep one.
            let mut moves = group.members.iter_mut().filter_map(|member| member.joining.as_mut());
            if let Some(joining) = moves.find(|joining| joining.replaces.as_ref() == Some(&node)) {
                joining.replaces = None;
            } else if let Some(member) = member_on(group, &node) {
                member.joining = joining.filter(|_| is_replacement);
            }
        } else if group.members.len() >= REPLICAS_MAX {
            return Err(Refusal::limit("replicas"));
        } else {
            let added = Replica::new(self.counters.replica + 1, node);
            group.members.push(Replica { joining, ..added });
        }
        Ok(())
    }

    /// Stores a Raft group with changed members. If it `lasts`, the controllers do not make up for a removal.
    fn put_members(
        &mut self,
        number: u16,
        mut group: RaftGroup,
        lasts: bool,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = &self.metadata.groups[&number];
        if group == *present {
            return Ok(());
        }
        if group.on(&group.preferred).is_some_and(|member| member.leaving) {
            group.preferred = self.next_preferred(&group).ok_or(Refusal::LastReplica)?;
        }
        let staying = group.staying().count();
        if staying == 0 {
            return Err(Refusal::LastReplica);
        }
        let sets_limit = staying < present.staying().count() || group.replicas_max.is_some_and(|max| staying > max);
        if lasts && sets_limit && self.records_replica_moves() {
            group.replicas_max = Some(staying).filter(|staying| *staying < self.metadata.cluster.policy.replicas);
        }
        let ids = group.members.iter().map(|member| member.id);
        self.counters.replica = ids.fold(self.counters.replica, u64::max);
        self.change(Change::Group(number, Some(group)), changes);
        Ok(())
    }

    pub(super) fn cancel_replica_moves(
        &mut self,
        number: u16,
        target: Option<&str>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        let mut group = present.clone();
        for member in present.joining() {
            if target.is_none_or(|node| node == member.node) {
                cancel_move(&mut group, &member.node);
            }
        }
        if group == *present {
            return Err(Refusal::NoReplicaMove);
        }
        self.put_members(number, group, target.is_none(), changes)
    }

    /// Cancels the moves of all Raft groups to a node.
    pub(super) fn cancel_moves_to(&mut self, node: &str, changes: &mut ChangeSet) {
        for number in self.metadata.groups.keys().copied().collect::<Vec<_>>() {
            // Most Raft groups have no such move, and a refusal changes nothing.
            let _ = self.cancel_replica_moves(number, Some(node), changes);
        }
    }

    pub(super) fn settle_members(
        &mut self,
        number: u16,
        members_epoch: Option<u64>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let group = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        if group.members_epoch == members_epoch && group.is_changing() {
            let mut group = group.clone();
            group.members.retain(|member| !member.leaving);
            group.members.iter_mut().for_each(|member| member.joining = None);
            self.change(Change::Group(number, Some(group)), changes);
        }
        Ok(())
    }

    /// Runs before every change of a Raft group, because recoveries and lost disks change the members too. Dissolves the
    /// moves that have lost their source, and records when the members changed.
    pub(super) fn track_members(&self, number: u16, group: &mut RaftGroup, epoch: u64) {
        let present = self.metadata.groups.get(&number);
        let Some(present) = present.filter(|_| self.records_replica_moves()) else {
            return;
        };
        let before = group.clone();
        let all_join = before.joining().count() == before.members.len();
        for member in &mut group.members {
            let source = member.joining.as_ref().and_then(|joining| joining.replaces.as_ref());
            match source.map(|node| before.on(node)) {
                // There is nothing to go back to.
                Some(None) => member.joining = None,
                _ if all_join => member.joining = None,
                Some(Some(source)) if !source.leaving => member.joining = Some(Joining { replaces: None }),
                _ => {}
            }
        }
        group.members_epoch = match group.members == present.members {
            true => present.members_epoch,
            false => Some(epoch),
        };
    }

    /// Records the moves that began below [`Feature::ReplicaMoves`], so that they can be cancelled. A Raft group that is
    /// moving a replica has more than the policy's, and its target has the highest id.
    pub(super) fn adopt_replica_moves(&mut self, changes: &mut ChangeSet) {
        for (number, mut group) in self.metadata.groups.clone() {
            let source = group.members.iter().find(|member| member.leaving).cloned();
            let is_moving = group.members.len() > self.metadata.cluster.policy.replicas;
            let newest = group.members.iter_mut().max_by_key(|member| member.id);
            if let Some((source, target)) = source.zip(newest.filter(|newest| is_moving && !newest.leaving)) {
                let replaces = Some(source.node);
                target.joining = Some(Joining { replaces });
                self.change(Change::Group(number, Some(group)), changes);
            }
        }
    }

    /// Lets the Raft groups from which an operator has removed replicas grow again.
    pub(super) fn lift_replica_limits(&mut self, changes: &mut ChangeSet) {
        for (number, mut group) in self.metadata.groups.clone() {
            if group.replicas_max.take().is_some() {
                self.change(Change::Group(number, Some(group)), changes);
            }
        }
    }

    /// Returns the node that is the preferred leader of the fewest Raft groups, among the nodes with a remaining
    /// replica.
    pub(super) fn next_preferred(&self, group: &RaftGroup) -> Option<String> {
        let next = group.staying().min_by_key(|member| self.preferred_count(&member.node));
        next.map(|member| member.node.clone())
    }

    /// Returns the number of Raft groups whose preferred leader is `node`.
    pub(super) fn preferred_count(&self, node: &str) -> usize {
        let groups = self.metadata.groups.values();
        groups.filter(|group| group.preferred == node).count()
    }

    pub(super) fn end_replica(&mut self, number: u16, replica: u64, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let group = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        let Some(index) = group.members.iter().position(|member| member.id == replica) else {
            // Already done.
            return Ok(());
        };
        if !group.members[index].leaving {
            return Err(Refusal::ReplicaStays);
        }
        let mut group = group.clone();
        group.members.remove(index);
        self.change(Change::Group(number, Some(group)), changes);
        Ok(())
    }

    /// Assigns a new id to a replica that restarts with an empty disk, because it could vote twice with the old id.
    /// Fails for the last remaining replica.
    pub(super) fn renew_replica(&mut self, number: u16, replica: u64, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let group = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        let Some(index) = group.members.iter().position(|member| member.id == replica) else {
            // Already done.
            return Ok(());
        };
        if group.staying().all(|member| member.id == replica) {
            return Err(Refusal::LastReplica);
        }
        let mut group = group.clone();
        group.members[index].id = self.counters.next_replica();
        self.change(Change::Group(number, Some(group)), changes);
        Ok(())
    }

    pub(super) fn prefer_leader(&mut self, number: u16, node: String, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let group = self.metadata.groups.get(&number).ok_or(Refusal::GroupNotExist)?;
        if group.staying().all(|member| member.node != node) {
            return Err(Refusal::ReplicaNotExist);
        }
        if group.preferred != node {
            let mut group = group.clone();
            group.preferred = node;
            self.change(Change::Group(number, Some(group)), changes);
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "replicas_test.rs"]
mod tests;
