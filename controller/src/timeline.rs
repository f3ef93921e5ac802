//! Tells whether a copy of the metadata belongs to the controllers' history.
//!
//! Controllers that are restored from an older copy of their volumes use epochs and Raft terms a second time, so neither
//! identifies a version of the metadata. Each leader therefore logs a random id, and its first change starts a
//! *timeline* with that id. A copy belongs to the history if its timeline does and reaches the copy's epoch.

use serde::{Deserialize, Serialize};

/// Number of timelines that the metadata remembers.
const TIMELINES_MAX: usize = 64;

/// Identifies a version of the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub epoch: u64,
    /// The id of the timeline that the epoch is on; 0 before the first one.
    pub timeline: u64,
}

/// The most recent timelines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timelines {
    /// Copies with a lower epoch are accepted unchecked: their timelines were dropped from `recent`, or the controllers
    /// have been rebuilt since.
    checked_from: u64,
    /// Oldest first.
    recent: Vec<Timeline>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Timeline {
    id: u64,
    /// The last epoch of the previous timeline.
    parent_epoch: u64,
}

impl Timelines {
    /// Starts a history that supersedes all copies below `epoch`.
    pub(crate) fn starting_at(epoch: u64) -> Self {
        Self {
            checked_from: epoch,
            recent: Vec::new(),
        }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns these timelines with a new one that follows `parent_epoch`.
    pub(crate) fn extended(&self, id: u64, parent_epoch: u64) -> Self {
        let mut next = self.clone();
        next.recent.push(Timeline { id, parent_epoch });
        if next.recent.len() > TIMELINES_MAX {
            next.recent.remove(0);
            next.checked_from = next.recent[0].parent_epoch + 1;
        }
        next
    }

    /// Returns the id of the newest timeline; 0 before the first one.
    pub(crate) fn current(&self) -> u64 {
        self.recent.last().map_or(0, |timeline| timeline.id)
    }

    /// Returns whether `revision` is part of this history, which has reached `epoch`.
    pub(crate) fn contains(&self, revision: Revision, epoch: u64) -> bool {
        let Self { checked_from, recent } = self;
        let ids = [0].into_iter().chain(recent.iter().map(|timeline| timeline.id));
        let ends = recent.iter().map(|timeline| timeline.parent_epoch).chain([epoch]);
        let mut timelines = ids.zip(ends);
        revision.epoch < *checked_from || timelines.any(|(id, end)| id == revision.timeline && revision.epoch <= end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Metadata;

    /// Returns `metadata` after the leader `id` has changed it up to `epoch`.
    fn led(metadata: &Metadata, id: u64, epoch: u64) -> Metadata {
        Metadata {
            epoch,
            timelines: metadata.timelines.extended(id, metadata.epoch),
            ..Metadata::default()
        }
    }

    #[test]
    fn restored_metadata_never_descends_from_lost_revisions() {
        let backup = led(&Metadata::default(), 7, 10);
        let same_leader = Metadata {
            epoch: 11,
            ..backup.clone()
        };
        let next_leader = led(&backup, 8, 20);
        assert!(next_leader.descends_from(backup.revision()));
        for epoch in [11, 20, 1_000] {
            let restored = led(&backup, 9, epoch);
            assert!(restored.descends_from(backup.revision()));
            assert!(restored.descends_from(restored.revision()));
            assert!(restored.descends_from(Revision::default()));
            for lost in [&same_leader, &next_leader] {
                assert!(!backup.descends_from(lost.revision()));
                assert!(!restored.descends_from(lost.revision()));
            }
        }
    }

    #[test]
    fn copy_older_than_retained_timelines_is_accepted() {
        let mut history = vec![Metadata::default()];
        for id in 1..=3 * TIMELINES_MAX as u64 {
            history.push(led(&history[history.len() - 1], id, 10 * id));
        }
        let newest = &history[history.len() - 1];
        assert_eq!(newest.timelines.recent.len(), TIMELINES_MAX);
        assert!(history.iter().all(|copy| newest.descends_from(copy.revision())));
        let forked = led(&history[history.len() - 5], 9_999, newest.epoch - 1);
        assert!(!newest.descends_from(forked.revision()));
    }
}
