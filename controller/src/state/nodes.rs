//! Applies the commands that register, evacuate and remove nodes. Nodes register themselves, and an operator removes
//! them once they are empty. Raft groups are created and ended accordingly.

use super::limits::NODES_MAX;
use super::{ChangeSet, Refusal, State};
use crate::features::Feature;
use crate::metadata::{Change, Metadata, Node};

/// Checks that the other nodes can take over the replicas of a node.
pub fn check_evacuation(metadata: &Metadata, node: &str) -> Result<(), Refusal> {
    let nodes = metadata.nodes.iter();
    let others = nodes.filter(|(name, other)| *name != node && !other.evacuating).count();
    for group in metadata.groups.values() {
        // A joining replica is cancelled, and needs no other node.
        let is_here = group
            .staying()
            .any(|member| member.node == node && member.joining.is_none());
        if is_here && others < group.staying().count() {
            return Err(Refusal::TooFewNodes(group.name.clone()));
        }
    }
    Ok(())
}

impl State {
    /// Registers a node with its volume id, zone and peer address.
    pub(super) fn register_node(
        &mut self,
        name: String,
        volume: String,
        zone: String,
        peer: String,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.nodes.get(&name);
        if present.is_none() && self.metadata.nodes.len() >= NODES_MAX {
            return Err(Refusal::limit("nodes"));
        }
        let lost_disk = present.filter(|present| present.volume != volume);
        let lost_disk = lost_disk.map(|present| present.volume.clone());
        let node = Node {
            volume,
            zone,
            peer,
            evacuating: present.is_some_and(|present| present.evacuating),
            full: lost_disk.is_none() && present.is_some_and(|present| present.full),
        };
        if present != Some(&node) {
            self.change(Change::Node(name.clone(), Some(node)), changes);
        }
        if let Some(volume) = lost_disk {
            self.renew_replicas(&name, changes);
            if self.metadata.cluster.allows(Feature::Recovery) {
                self.ban(volume, changes);
            }
        }
        self.regrow(changes);
        self.create_missing_groups(Some(&name), changes);
        Ok(())
    }

    /// Assigns new ids to a node's replicas: an id that voted with the lost disk must not vote again with an empty one.
    fn renew_replicas(&mut self, node: &str, changes: &mut ChangeSet) {
        let mut renewed = Vec::new();
        for (number, group) in &self.metadata.groups {
            if let Some(index) = group.members.iter().position(|member| member.node == node) {
                let mut group = group.clone();
                group.members[index].id = self.counters.next_replica();
                renewed.push((*number, group));
            }
        }
        for (number, group) in renewed {
            self.change(Change::Group(number, Some(group)), changes);
        }
    }

    pub(super) fn set_evacuating(
        &mut self,
        name: String,
        evacuating: bool,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let node = self.metadata.nodes.get(&name).ok_or(Refusal::NodeNotExist)?;
        if node.evacuating == evacuating {
            return Ok(());
        }
        if evacuating {
            check_evacuation(&self.metadata, &name)?;
        }
        let node = Node {
            evacuating,
            ..node.clone()
        };
        self.change(Change::Node(name.clone(), Some(node)), changes);
        if evacuating {
            self.cancel_moves_to(&name, changes);
        } else {
            self.create_missing_groups(Some(&name), changes);
        }
        Ok(())
    }

    pub(super) fn set_node_full(&mut self, name: String, full: bool, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let node = self.metadata.nodes.get(&name).ok_or(Refusal::NodeNotExist)?;
        if node.full != full {
            let node = Node { full, ..node.clone() };
            self.change(Change::Node(name, Some(node)), changes);
        }
        Ok(())
    }

    pub(super) fn remove_node(&mut self, name: String, changes: &mut ChangeSet) -> Result<(), Refusal> {
        if !self.metadata.nodes.contains_key(&name) {
            return Err(Refusal::NodeNotExist);
        }
        if self.metadata.groups.values().any(|group| group.on(&name).is_some()) {
            return Err(Refusal::NodeInUse);
        }
        self.change(Change::Node(name, None), changes);
        self.end_surplus_groups(changes);
        Ok(())
    }
}
