//! Looks up banned volumes and the progress of a recovery in the metadata.

use std::collections::BTreeMap;

use super::Metadata;
use crate::limits::BANNED_VOLUMES_MAX;
use crate::recovery::{GroupRecovery, RecoveryStep};

impl Metadata {
    /// Returns whether a volume may never take part in the cluster again.
    pub fn is_banned(&self, volume: &str) -> bool {
        self.banned_volumes.contains_key(volume)
    }

    /// Returns the volume with the oldest ban if there is no room for another.
    pub(crate) fn ban_to_lift(&self) -> Option<String> {
        let oldest = self.banned_volumes.iter().min_by_key(|(_, epoch)| **epoch);
        let (volume, _) = oldest.filter(|_| self.banned_volumes.len() >= BANNED_VOLUMES_MAX)?;
        Some(volume.clone())
    }

    /// Iterates over the Raft groups whose recovery is not done.
    pub fn recovering_groups(&self) -> impl Iterator<Item = (u16, &GroupRecovery)> {
        let groups = self.recovery.iter().flat_map(|recovery| &recovery.groups);
        let unfinished = groups.filter(|(_, group)| group.step != RecoveryStep::Done);
        unfinished.map(|(number, group)| (*number, group))
    }

    /// Returns whether the recovery of any Raft group is not done.
    pub fn is_recovering(&self) -> bool {
        self.recovering_groups().next().is_some()
    }

    /// Returns the recovery of a Raft group, unless it is done.
    pub fn recovery_of(&self, raft_group: u16) -> Option<&GroupRecovery> {
        let group = self.recovery.as_ref()?.groups.get(&raft_group)?;
        (group.step != RecoveryStep::Done).then_some(group)
    }

    /// Returns the queues that have a segment in a Raft group, by topic, without the coordinator slots.
    pub fn queues_in(&self, raft_group: u16) -> BTreeMap<String, Vec<u32>> {
        let mut topics: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for topic in self.user_topics() {
            for (segments, queue) in topic.queues.iter().zip(0..) {
                if segments.iter().any(|segment| segment.group == raft_group) {
                    topics.entry(topic.config.name.clone()).or_default().push(queue);
                }
            }
        }
        topics
    }

    /// Returns the number of queues that are open in a Raft group, without the coordinator slots.
    pub fn open_queues_in(&self, raft_group: u16) -> usize {
        let queues = self.user_topics().flat_map(|topic| &topic.queues);
        let open = queues.filter_map(|segments| segments.last());
        open.filter(|segment| segment.group == raft_group).count()
    }
}
