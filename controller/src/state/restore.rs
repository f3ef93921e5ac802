//! Applies the commands of a restore: chooses the node that downloads each Raft group, and resumes retention.
//!
//! A group serves no client until its recovery is done. Until then it can be placed again, with a new replica id, any
//! number of times.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ChangeSet, State};
use crate::metadata::{Change, Replica};
use crate::recovery::{Recovery, RecoveryStep};
use crate::restore::Restore;

impl State {
    /// Gives the largest Raft groups first to the node with the fewest bytes to download.
    pub(super) fn place_restore(&mut self, changes: &mut ChangeSet) {
        let metadata = &self.metadata;
        let mut unplaced = metadata.unplaced_downloads();
        let nodes = metadata.nodes.iter().filter(|(_, node)| !node.evacuating);
        let mut loads: BTreeMap<String, u64> = nodes.map(|(name, _)| (name.clone(), 0)).collect();
        let (Some(restore), Some(recovery)) = (&metadata.restore, &metadata.recovery) else {
            return;
        };
        if unplaced.is_empty() || loads.is_empty() {
            return;
        }
        let bytes = |number: &u16| restore.bytes.get(number).copied().unwrap_or(0).max(1);
        for number in metadata.groups.keys() {
            if let Some(load) = metadata
                .restoring_replica(*number)
                .and_then(|(node, _)| loads.get_mut(node))
            {
                *load += bytes(number);
            }
        }
        unplaced.sort_by_key(|number| Reverse(bytes(number)));
        let mut recovery = Recovery::clone(recovery);
        let mut placed = Vec::new();
        for number in unplaced {
            let least = loads.iter_mut().min_by_key(|(_, load)| **load);
            let (node, load) = least.expect("there is a node");
            *load += bytes(&number);
            let id = self.counters.next_replica();
            let mut group = metadata.groups[&number].clone();
            group.members = vec![Replica::new(id, node.clone())];
            (group.founder, group.preferred) = (id, node.clone());
            placed.push(Change::Group(number, Some(group)));
            recovery
                .groups
                .entry(number)
                .and_modify(|group| (group.replica, group.step) = (id, RecoveryStep::Download));
            recovery
                .wanted_replicas
                .insert(number, metadata.cluster.policy.replicas);
        }
        self.change(Change::Recovery(Arc::new(recovery)), changes);
        for change in placed {
            self.change(change, changes);
        }
        self.create_missing_groups(None, changes);
    }

    /// Returns whether the restored Raft groups have no members yet. The number of nodes means nothing until then.
    pub(super) fn awaits_placement(&self) -> bool {
        self.metadata.groups.values().any(|group| group.members.is_empty())
    }

    pub(super) fn finish_restore(&mut self, changes: &mut ChangeSet) {
        if let Some(restore) = self.metadata.restore.clone()
            && !restore.is_finished
            && !self.metadata.is_restoring()
        {
            let finished = Restore {
                is_finished: true,
                ..restore
            };
            self.change(Change::Restore(finished), changes);
        }
    }
}

#[cfg(test)]
#[path = "restore_test.rs"]
mod tests;
