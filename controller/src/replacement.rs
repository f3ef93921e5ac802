//! Chooses the replicas to re-create on other nodes because their nodes are evacuating or lost. This module is pure: it
//! takes the leading controller's view of the nodes and returns the changes to propose.
//!
//! Invariants: a limited number of Raft groups change at a time ([`IN_FLIGHT_MAX`], and [`PER_NODE_MAX`] for each
//! receiving node). Changes that are waiting for a quorum do not count. A group without a live quorum is skipped,
//! because it could not log the change. Nodes are treated as lost only while fewer than half of all nodes are;
//! otherwise it is more likely that this controller is partitioned. A target has room for its replica.

use std::collections::{BTreeMap, BTreeSet};

pub use crate::deprecated::replacement::*;
use crate::features::Feature;
use crate::metadata::{Metadata, RaftGroup, Replica};
use crate::observed::{Observed, Room};
use crate::placement::NodeLoads;
use crate::state::Command;

/// Maximum number of Raft groups that change at a time.
pub const IN_FLIGHT_MAX: usize = 4;
/// Maximum number of replicas that one node receives at a time.
pub const PER_NODE_MAX: usize = 2;

/// Node liveness as seen by the leading controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLiveness {
    /// Nodes that respond.
    pub living: BTreeSet<String>,
    /// Nodes that have been unreachable for long enough to count as lost.
    pub lost: BTreeSet<String>,
}

/// A replica to re-create on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The Raft group's number.
    pub group: u16,
    /// The node that loses its replica.
    pub leaving: String,
    /// The node that gets the new replica.
    pub node: String,
}

impl Replacement {
    /// Returns the command that starts the replacement.
    pub fn command(&self) -> Command {
        Command::ChangeMembers {
            group: self.group,
            add: Some(self.node.clone()),
            remove: Some(self.leaving.clone()),
        }
    }
}

/// Returns whether a node is lost, as far as that is plausible.
fn is_lost(metadata: &Metadata, liveness: &NodeLiveness, node: &str) -> bool {
    2 * liveness.lost.len() < metadata.nodes.len() && liveness.lost.contains(node)
}

/// Returns the commands that cancel the moves to nodes that are lost or evacuating.
pub fn cancellations(metadata: &Metadata, liveness: &NodeLiveness) -> Vec<Command> {
    let is_gone = |node: &str| is_lost(metadata, liveness, node) || metadata.is_evacuating(node);
    let commands = metadata.groups.iter().flat_map(|(number, group)| {
        let gone = group.joining().filter(|member| is_gone(&member.node));
        gone.map(|member| Command::CancelReplicaMoves {
            group: *number,
            target: Some(member.node.clone()),
        })
    });
    commands.collect()
}

/// Returns the replacements to start now.
pub fn plan(metadata: &Metadata, liveness: &NodeLiveness, observed: &Observed) -> Vec<Replacement> {
    let mut in_flight = InFlightChanges::of(metadata, liveness, observed);
    let mut room = Room::of(metadata, observed, &liveness.living);
    let mut loads = NodeLoads::of(metadata, |_| true);
    let mut due = Vec::new();
    for (&number, group) in &metadata.groups {
        let voters = observed.voters(number, group);
        let is_changing = group.is_changing();
        // A joining replica is cancelled instead.
        let joined = || group.staying().filter(|member| member.joining.is_none());
        // Another change may never finish without a lost replica, or while it waits for an evacuated one to catch up.
        let lost = joined().find(|member| is_lost(metadata, liveness, &member.node));
        let may_leave = |member: &&Replica| !is_changing || !voters.contains(member);
        let mut evacuated = joined().filter(|member| metadata.is_evacuating(&member.node));
        let Some(leaving) = lost.or_else(|| evacuated.find(may_leave)) else {
            continue;
        };
        let is_at_limit = !is_changing && in_flight.groups >= IN_FLIGHT_MAX;
        if is_at_limit || !observed.has_quorum(number, group, &liveness.living) {
            continue;
        }
        let kept = voter_to_keep(metadata, group, &voters, &room).filter(|_| !voters.contains(&leaving));
        let placed = || loads.place_among(metadata, group, &leaving.node, |node| room.fits(number, node));
        let Some(node) = kept.or_else(placed) else {
            continue;
        };
        if !in_flight.begin(node, is_changing) {
            continue;
        }
        room.reserve(number, node);
        due.push(Replacement {
            group: number,
            leaving: leaving.node.clone(),
            node: node.to_owned(),
        });
    }
    due
}

/// Returns the node of a voter that could stay, although it is leaving. The target of a move is such a voter if the move
/// was cancelled after the source had lost its vote. It needs no copy, and may be on the only node that is left.
fn voter_to_keep<'g>(
    metadata: &Metadata,
    group: &RaftGroup,
    voters: &[&'g Replica],
    room: &Room<'_>,
) -> Option<&'g str> {
    if !metadata.cluster.allows(Feature::ReplicaMoves) || group.joining().next().is_some() {
        return None;
    }
    let mut leaving = voters.iter().copied().filter(|voter| voter.leaving);
    let voter = leaving.find(|voter| room.nodes().any(|node| node == voter.node))?;
    Some(&voter.node)
}

/// The membership changes in flight.
struct InFlightChanges {
    groups: usize,
    /// Number of replicas that each node may be receiving.
    arriving: BTreeMap<String, usize>,
}

impl InFlightChanges {
    fn of(metadata: &Metadata, liveness: &NodeLiveness, observed: &Observed) -> Self {
        let changing = metadata.groups.iter().filter(|(number, group)| {
            // A copy to a node that is down takes no bandwidth, and may never end.
            let is_copied = group.joining().all(|member| liveness.living.contains(&member.node));
            group.is_changing() && is_copied && observed.has_quorum(**number, group, &liveness.living)
        });
        let mut in_flight = Self {
            groups: 0,
            arriving: BTreeMap::new(),
        };
        for (_, group) in changing {
            in_flight.groups += 1;
            // The highest id belongs to the most recently added replica.
            if let Some(newest) = group.staying().max_by_key(|member| member.id) {
                *in_flight.arriving.entry(newest.node.clone()).or_default() += 1;
            }
        }
        in_flight
    }

    /// Counts one more change; returns false if the node is already at its limit.
    fn begin(&mut self, node: &str, counted: bool) -> bool {
        let arriving = self.arriving.entry(node.to_owned()).or_default();
        if *arriving >= PER_NODE_MAX {
            return false;
        }
        *arriving += 1;
        self.groups += usize::from(!counted);
        true
    }
}

#[cfg(test)]
#[path = "replacement_test.rs"]
mod tests;
