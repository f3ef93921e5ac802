//! Tracks what the bucket holds of one Raft group, and decides what to upload next.
//!
//! Invariants: the runs are adjacent, and begin no later than the entry after the checkpoint's freed index. A name that
//! was given to a failed upload is never given out again, because that upload may still take effect.

use flotilla_bucket::backup::{CheckpointRef, EntryId, EntryRun, GroupBackup, OBJECTS_MAX};
use flotilla_controller::metadata::RaftGroup;
use flotilla_tasks::backup::protocol::EntriesRequest;

/// The number of objects at which a run is closed. Runs expire as a whole, so this bounds the entries that a restore
/// point names without needing them.
const RUN_OBJECTS: u32 = 256;
// A manifest with a longer run counts as damaged, and its objects would expire. The last upload adds a few objects.
const _: () = assert!(2 * RUN_OBJECTS <= OBJECTS_MAX);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// See [`GroupBackup::origin`].
    pub origin: (u64, u64),
    checkpoint: Option<CheckpointRef>,
    runs: Vec<EntryRun>,
    /// Whether the last run may get more objects.
    is_open: bool,
    /// Whether the group has recently filled a whole object.
    pub is_busy: bool,
}

pub fn origin_of(group: &RaftGroup) -> (u64, u64) {
    (group.creation, group.founder)
}

impl From<GroupBackup> for Chain {
    fn from(backup: GroupBackup) -> Self {
        Self {
            origin: backup.origin,
            checkpoint: Some(backup.checkpoint),
            runs: backup.runs,
            ..Self::default()
        }
    }
}

impl Chain {
    pub fn empty(origin: (u64, u64)) -> Self {
        Self {
            origin,
            ..Self::default()
        }
    }

    /// Starts again with nothing.
    pub fn clear(&mut self) {
        *self = Self::empty(self.origin);
    }

    pub fn checkpoint(&self) -> Option<&CheckpointRef> {
        self.checkpoint.as_ref()
    }

    /// Returns the index after which entries are still to be uploaded, if that is known.
    pub fn uploaded(&self) -> Option<u64> {
        let last = self.runs.last().map(|run| run.last.index);
        last.or(self.checkpoint.as_ref().map(|checkpoint| checkpoint.freed))
    }

    /// Returns the request for the next entries, up to `cut` if there is one. `new_run` is an unused name. The last run
    /// stays closed unless [`Self::end_upload`] follows.
    pub fn begin_upload(&mut self, new_run: String, cut: Option<EntryId>) -> EntriesRequest {
        let was_open = std::mem::take(&mut self.is_open);
        let open = self.runs.last().filter(|run| was_open && run.objects < RUN_OBJECTS);
        let from = self.uploaded().map(|index| index + 1);
        // By Raft's log matching, an equal entry proves that all earlier ones are equal too.
        let applied = self.checkpoint.as_ref().map(|checkpoint| checkpoint.applied);
        let applied = applied.filter(|applied| Some(applied.index) >= from);
        let expected = [self.runs.last().map(|run| run.last), applied, cut];
        EntriesRequest {
            run: open.map_or(new_run, |run| run.name.clone()),
            first_object: open.map_or(0, |run| run.objects),
            from,
            upto: cut.map(|cut| cut.index),
            expected: expected.into_iter().flatten().collect(),
        }
    }

    /// Records that `request` succeeded, and wrote these objects.
    pub fn end_upload(&mut self, request: &EntriesRequest, written: Option<EntryRun>) {
        self.is_open = written.is_some() || request.first_object > 0;
        let Some(written) = written else { return };
        match self.runs.last_mut().filter(|_| request.first_object > 0) {
            Some(run) => {
                run.objects += written.objects;
                run.bytes += written.bytes;
                run.last = written.last;
            }
            None => self.runs.push(written),
        }
    }

    /// Returns whether to take a checkpoint of a state that has applied up to the index `applied`.
    pub fn needs_checkpoint(&self, applied: u64, now_ms: i64, interval_ms: u64) -> bool {
        self.checkpoint.as_ref().is_none_or(|checkpoint| {
            applied > checkpoint.applied.index && now_ms.abs_diff(checkpoint.time_ms) >= interval_ms
        })
    }

    /// Replaces the checkpoint, and drops the runs that the new one does not need.
    pub fn set_checkpoint(&mut self, checkpoint: CheckpointRef) {
        self.runs.retain(|run| run.last.index > checkpoint.freed);
        // A state that was rolled back needs entries from before the runs.
        if self.runs.first().is_some_and(|run| run.first > checkpoint.freed + 1) {
            self.runs.clear();
        }
        // Later entries get a run of their own, so that the earlier ones can expire.
        self.is_open = false;
        self.checkpoint = Some(checkpoint);
    }

    /// Returns this group's part of a restore point, or `None` if the uploads do not end with `cut`.
    pub fn backup(&self, name: &str, cut: EntryId) -> Option<GroupBackup> {
        let backup = GroupBackup {
            name: name.to_owned(),
            origin: self.origin,
            checkpoint: self.checkpoint.clone()?,
            runs: self.runs.clone(),
            last: cut,
        };
        backup.is_complete().then_some(backup)
    }

    /// Returns the names of the checkpoint and the runs.
    pub fn names(&self) -> Vec<String> {
        let runs = self.runs.iter().map(|run| run.name.clone());
        runs.chain(self.checkpoint_name()).collect()
    }

    /// Returns the names of the checkpoint's file list and of all objects with entries.
    pub fn objects(&self) -> Vec<String> {
        let entries = self.runs.iter().flat_map(EntryRun::object_names);
        entries.chain(self.checkpoint_name()).collect()
    }

    fn checkpoint_name(&self) -> Option<String> {
        self.checkpoint.as_ref().map(|checkpoint| checkpoint.name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64) -> EntryId {
        EntryId { term: 1, index }
    }

    fn checkpoint(applied: u64, freed: u64) -> CheckpointRef {
        CheckpointRef {
            name: format!("state-{applied}"),
            applied: id(applied),
            freed,
            bytes: 1,
            time_ms: 1_000,
        }
    }

    /// Uploads one object that ends at `last`, as a leader would.
    fn upload(chain: &mut Chain, new_run: &str, last: u64) {
        let request = chain.begin_upload(new_run.to_owned(), Some(id(last)));
        let written = EntryRun {
            name: request.run.clone(),
            objects: 1,
            first: request.from.unwrap_or(1),
            last: id(last),
            bytes: 10,
        };
        chain.end_upload(&request, Some(written));
    }

    #[test]
    fn a_run_grows_until_an_upload_fails() {
        let mut chain = Chain::default();
        upload(&mut chain, "a", 5);
        let idle = chain.begin_upload("b".to_owned(), None);
        chain.end_upload(&idle, None);
        upload(&mut chain, "c", 9);
        let failed = chain.begin_upload("d".to_owned(), None);
        assert_eq!((failed.run.as_str(), failed.first_object), ("a", 2));
        upload(&mut chain, "e", 12);
        assert_eq!(chain.objects(), ["a.0", "a.1", "e.0"]);
    }

    #[test]
    fn week_of_restore_points_references_few_runs() {
        let mut chain = Chain::default();
        chain.set_checkpoint(checkpoint(1, 0));
        for minute in 1..=10_080 {
            upload(&mut chain, &format!("run-{minute}"), minute);
        }
        assert_eq!(chain.backup("g1", id(10_080)).unwrap().runs.len(), 40);
    }

    #[test]
    fn a_checkpoint_bounds_the_entries_and_is_never_ahead_of_the_cut() {
        let mut chain = Chain::default();
        upload(&mut chain, "a", 5);
        assert_eq!(chain.backup("g1", id(5)), None);
        chain.set_checkpoint(checkpoint(8, 3));
        assert_eq!(chain.backup("g1", id(5)), None);
        assert_eq!(
            chain.clone().begin_upload("x".to_owned(), None).expected,
            [id(5), id(8)]
        );
        upload(&mut chain, "b", 9);
        assert_eq!(chain.backup("g1", id(9)).unwrap().runs.len(), 2);
        assert_eq!(chain.backup("g1", id(10)), None);
        chain.set_checkpoint(checkpoint(20, 5));
        assert_eq!(chain.names(), ["b", "state-20"]);
        chain.set_checkpoint(checkpoint(30, 25));
        assert_eq!(chain.begin_upload("c".to_owned(), None).from, Some(26));
    }

    #[test]
    fn an_idle_group_gets_no_new_checkpoint() {
        let mut chain = Chain::default();
        assert!(chain.needs_checkpoint(8, 1_000, 500));
        chain.set_checkpoint(checkpoint(8, 0));
        assert!(!chain.needs_checkpoint(8, 9_000, 500));
        assert!(!chain.needs_checkpoint(9, 1_499, 500));
        assert!(chain.needs_checkpoint(9, 1_500, 500));
    }
}
