//! Derives a cluster's first metadata from a backup, and looks up the progress of the restore.

use std::sync::Arc;

use super::Metadata;
use crate::features::Feature;
use crate::recovery::{GroupRecovery, Recovery, RecoverySource, RecoveryStep};
use crate::restore::Restore;
use crate::storage::StorageStatus;

impl Metadata {
    /// Turns the metadata of a restore point into that of the new cluster `id`, which has no nodes yet.
    pub fn restored(mut self, id: String, restore: Restore, offset_gap: u64, now_ms: i64) -> Self {
        let mut recovery = Recovery {
            id: self.epoch + 1,
            started_ms: now_ms,
            ..Recovery::default()
        };
        let sums_gaps = self.cluster.allows(Feature::RepeatedRecovery);
        if let Some(earlier) = self.recovery.as_ref().filter(|_| sums_gaps) {
            recovery.skipped_offsets = earlier.skipped_so_far();
        }
        for number in self.groups.keys() {
            if sums_gaps {
                recovery.add_gap(*number, offset_gap);
            }
            let download = GroupRecovery {
                step: RecoveryStep::Download,
                source: RecoverySource::Backup,
                replica: 0,
                above_term: 0,
                offset_gap,
                queues: self.open_queues_in(*number),
            };
            recovery.groups.insert(*number, download);
        }
        for group in self.groups.values_mut() {
            // New replica ids are allocated above this one, as forcing a membership requires.
            let ids = group.members.drain(..).map(|member| member.id);
            group.founder = ids.fold(group.founder, u64::max);
            group.preferred.clear();
            group.replicas_max = None;
        }
        self.cluster.id = id;
        self.nodes.clear();
        self.banned_volumes.clear();
        // The new id has its own directory in the bucket, with its own owner.
        self.storage = StorageStatus::default();
        self.recovery = Some(Arc::new(recovery));
        self.restore = Some(restore);
        self
    }

    /// Returns whether nothing may expire: the messages of an old backup would be gone at once.
    pub fn suspends_retention(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| !restore.is_finished)
    }

    /// Returns whether a restored Raft group does not serve clients yet.
    pub fn is_restoring(&self) -> bool {
        self.recovering_groups()
            .any(|(_, group)| group.source == RecoverySource::Backup)
    }

    /// Returns whether a Raft group has yet to be downloaded.
    pub fn awaits_download(&self, raft_group: u16) -> bool {
        self.recovery_of(raft_group)
            .is_some_and(|group| group.step == RecoveryStep::Download)
    }

    /// Returns the node that restores a Raft group, and its replica id. There is none before the group is placed, and
    /// after that node lost its disk or is evacuated.
    pub fn restoring_replica(&self, raft_group: u16) -> Option<(&str, u64)> {
        let recovery = self.recovery_of(raft_group)?;
        let mut members = self.groups.get(&raft_group)?.staying();
        let member = members.find(|member| member.id == recovery.replica)?;
        let stays = !self.nodes.get(&member.node)?.evacuating;
        stays.then_some((member.node.as_str(), member.id))
    }

    /// Returns the Raft groups that are not restored yet, and that no node restores.
    pub fn unplaced_downloads(&self) -> Vec<u16> {
        let unplaced = self.recovering_groups().filter(|(number, group)| {
            group.source == RecoverySource::Backup && self.restoring_replica(*number).is_none()
        });
        unplaced.map(|(number, _)| number).collect()
    }
}
