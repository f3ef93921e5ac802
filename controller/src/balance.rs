//! Chooses the replica moves that even out the number of replicas per node. This module is pure.
//!
//! A joining node gets replicas only of the Raft groups that are created for it, so older nodes end up with more.
//!
//! Invariants: a move goes to a node with at least two replicas fewer, and never brings the replicas of a Raft group
//! closer together ([`Sites`]), so moves come to an end. There is none while anything else changes or is unhealthy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::features::NEWEST;
use crate::metadata::{Metadata, RaftGroup};
use crate::replacement::Replacement;
use crate::spread::Sites;

/// What the nodes report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSight {
    /// The nodes that are ready and not about to stop, each with its usable disk space if that is known.
    pub steady: BTreeMap<String, Option<u64>>,
    /// The Raft groups whose replicas all follow a leader and vote, each with the size of a replica in bytes.
    pub healthy: BTreeMap<u16, u64>,
}

/// Returns the number of replicas of each node that may hold some. Raft groups that are ending do not count.
pub fn replica_counts(metadata: &Metadata) -> BTreeMap<&str, usize> {
    let nodes = metadata.nodes.iter().filter(|(_, node)| !node.evacuating);
    let mut counts: BTreeMap<&str, usize> = nodes.map(|(name, _)| (name.as_str(), 0)).collect();
    let groups = metadata.groups.values().filter(|group| !group.ending);
    for member in groups.flat_map(|group| group.staying()) {
        counts.entry(&member.node).and_modify(|count| *count += 1);
    }
    counts
}

/// Returns the largest difference between the replica counts of two nodes in one zone.
pub fn imbalance(metadata: &Metadata) -> usize {
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for (node, count) in replica_counts(metadata) {
        let (fewest, most) = zones.entry(&metadata.nodes[node].zone).or_insert((count, count));
        (*fewest, *most) = (count.min(*fewest), count.max(*most));
    }
    zones
        .into_values()
        .map(|(fewest, most)| most - fewest)
        .max()
        .unwrap_or(0)
}

/// Returns why no replica may move now.
pub fn pause_reason(metadata: &Metadata, sight: &ClusterSight) -> Option<&'static str> {
    let mut members = metadata.groups.values().flat_map(|group| &group.members);
    let mut nodes = metadata.nodes.iter().filter(|(_, node)| !node.evacuating);
    if metadata.cluster.feature_level < NEWEST {
        Some("an upgrade is unfinished")
    } else if metadata.suspends_retention() || metadata.is_recovering() {
        Some("a restore or a recovery is unfinished")
    } else if metadata.groups.values().any(RaftGroup::is_changing)
        || members.any(|member| metadata.nodes.get(&member.node).is_none_or(|node| node.evacuating))
    {
        Some("another replica is moving")
    } else if nodes.any(|(name, _)| !sight.steady.contains_key(name)) {
        Some("a node is down or stopping")
    } else if metadata.groups.keys().any(|number| !sight.healthy.contains_key(number)) {
        Some("a Raft group has an unhealthy replica")
    } else {
        None
    }
}

/// Returns the best move, whether or not balancing is paused.
pub fn next_move(metadata: &Metadata, sites: &Sites<'_>, sight: &ClusterSight) -> Option<Replacement> {
    let counts = replica_counts(metadata);
    let free = |node: &str| sight.steady.get(node).copied().flatten();
    let zone = |node: &str| metadata.nodes.get(node).map(|node| &node.zone);
    let mut moves = Vec::new();
    for (number, group) in metadata.groups.iter().filter(|(_, group)| !group.ending) {
        let bytes = sight.healthy.get(number).copied().unwrap_or(0);
        for from in group.staying().map(|member| member.node.as_str()) {
            let Some(&most) = counts.get(from) else { continue };
            let targets = counts
                .iter()
                .filter(|(to, fewest)| **fewest + 1 < most && group.on(to).is_none());
            for (&to, fewest) in targets {
                // The replica also grows while it is copied.
                let fits = free(to).is_none_or(|free| free >= bytes.saturating_add(bytes / 2));
                if fits && sites.keeps_spread(group, from, to) {
                    // Moving the preferred leader's replica would unbalance the leaders instead.
                    let cost = (from == group.preferred, Reverse(most - fewest), zone(from) != zone(to));
                    moves.push((cost, Reverse(free(to)), free(from), bytes, *number, from, to));
                }
            }
        }
    }
    let (.., group, from, to) = moves.into_iter().min()?;
    Some(Replacement {
        group,
        leaving: from.to_owned(),
        node: to.to_owned(),
    })
}

#[cfg(test)]
#[path = "balance_test.rs"]
mod tests;
