//! Chooses the replicas and Raft groups to add so that the cluster matches its policy. This module is pure.
//!
//! Invariants: replicas are added one at a time in the whole cluster, and never beyond what an operator has left
//! ([`RaftGroup::replicas_max`]). Nothing is removed here, also if the policy was lowered.

use std::collections::BTreeSet;

use crate::counters::Counters;
use crate::features::Feature;
use crate::metadata::{Metadata, RaftGroup};
use crate::observed::{Observed, Room};
use crate::placement::{self, NodeLoads};
use crate::state::Command;

/// Returns the number of replicas that the controllers give a Raft group.
fn wanted_replicas(metadata: &Metadata, group: &RaftGroup) -> usize {
    let policy = metadata.cluster.policy.replicas;
    group.replicas_max.map_or(policy, |max| max.min(policy))
}

/// Returns the Raft group that gets a replica now, and the node. The group with the fewest replicas comes first.
pub fn next_replica(metadata: &Metadata, living: &BTreeSet<String>, observed: &Observed) -> Option<(u16, String)> {
    let groups = metadata.groups.iter().map(|(number, group)| (*number, group));
    let groups = groups.filter(|(number, _)| metadata.recovery_of(*number).is_none());
    let mut groups: Vec<_> = groups
        .filter(|(number, group)| observed.has_quorum(*number, group, living))
        .collect();
    // A copy to a node that is down takes no bandwidth, and may never end.
    let is_copying = |group: &RaftGroup| group.joining().any(|member| living.contains(&member.node));
    if !metadata.cluster.allows(Feature::ReplicaMoves) || groups.iter().any(|(_, group)| is_copying(group)) {
        return None;
    }
    groups.retain(|(number, group)| {
        let is_short = group.members.len() < wanted_replicas(metadata, group);
        is_short && !group.is_changing() && observed.learners(*number, group).is_empty()
    });
    groups.sort_by_key(|(_, group)| group.members.len());
    let room = Room::of(metadata, observed, living);
    let mut loads = NodeLoads::of(metadata, |_| true);
    groups.into_iter().find_map(|(number, group)| {
        let node = loads.place_among(metadata, group, "", |node| room.fits(number, node))?;
        Some((number, node.to_owned()))
    })
}

/// Returns the command that creates the missing Raft groups, if they can be placed now. They are not created when their
/// nodes register if too few nodes have room, or if the others have no replicas yet and so could be lost.
pub fn missing_groups(metadata: &Metadata, living: &BTreeSet<String>) -> Option<Command> {
    let mut nodes = metadata.nodes.iter();
    let all_live = nodes.all(|(name, node)| node.evacuating || living.contains(name));
    if !metadata.cluster.allows(Feature::ReplicaMoves) || metadata.is_recovering() || !all_live {
        return None;
    }
    let numbers = metadata.groups.keys().chain(&metadata.ended_groups);
    let mut counters = Counters {
        group: numbers.copied().max().unwrap_or(0),
        ..Counters::default()
    };
    let missing = placement::missing_groups(metadata, None, &mut counters, 0);
    (!missing.is_empty()).then(|| Command::SetPolicy {
        policy: metadata.cluster.policy.clone(),
    })
}

/// Returns the commands that record which nodes have no room. Raft groups are placed while a command is applied, where
/// only the metadata is known.
pub fn full_node_changes(metadata: &Metadata, observed: &Observed) -> Vec<Command> {
    let nodes = metadata.nodes.iter();
    let nodes = nodes.filter(|_| metadata.cluster.allows(Feature::ReplicaMoves));
    let changes = nodes.filter_map(|(name, node)| {
        let full = observed.nodes.get(name)?.usable_bytes? == 0;
        (full != node.full).then(|| Command::SetNodeFull {
            node: name.clone(),
            full,
        })
    });
    changes.collect()
}

#[cfg(test)]
#[path = "growth_test.rs"]
mod tests;
