//! Checks the invariants of a log's pointers after each change, and after each sync before it is reported.

use super::state::{CommitLogState, FileEntry};
use crate::disk::Disk;
use crate::invariant::{CheckResult, full_checks_enabled};
use crate::log_id::LogId;
use crate::must_hold;

const POINTERS: &str = "log pointers";
const FILES: &str = "log files";

fn index(id: Option<LogId>) -> Option<u64> {
    id.map(|id| id.index)
}

impl<D: Disk> CommitLogState<D> {
    /// Checks the pointers, and also the file list if full checks are enabled.
    pub fn check(&self) -> CheckResult {
        let Self { last, flushed, .. } = *self;
        let purged = self.marker.purged;
        must_hold!(
            index(flushed) <= index(last),
            POINTERS,
            "flushed",
            "flushed entry {flushed:?} is past the last entry {last:?}"
        );
        must_hold!(
            index(purged) <= index(last),
            POINTERS,
            "purged",
            "purged entry {purged:?} is past the last entry {last:?}"
        );
        let (start, end) = (self.marker.start_offset, self.end_offset);
        let Some((first_file, last_file)) = self.files.front().zip(self.files.back()) else {
            must_hold!(
                last == purged,
                POINTERS,
                "last",
                "the log has no files, but the last entry {last:?} is not the purged entry {purged:?}"
            );
            must_hold!(
                start == end,
                POINTERS,
                "end",
                "the log has no files, but spans offsets {start} to {end}"
            );
            return Ok(());
        };
        let (first_offset, end_offset) = (first_file.file.header.first_offset, last_file.end_offset());
        must_hold!(
            start == first_offset,
            POINTERS,
            "start",
            "the log starts at {start}, but the first file starts at {first_offset}"
        );
        must_hold!(
            end == end_offset,
            POINTERS,
            "end",
            "the log ends at {end}, but the last file ends at {end_offset}"
        );
        let in_files = last_file.next_index().checked_sub(1);
        must_hold!(
            in_files == index(last) || last == purged && in_files < index(purged),
            POINTERS,
            "last",
            "the last entry is {last:?}, but the files end with {in_files:?} and the purged entry is {purged:?}"
        );
        let in_memory = self.tail.last_index();
        must_hold!(
            in_memory.is_none() || in_memory == in_files,
            POINTERS,
            "tail",
            "the in-memory tail ends with {in_memory:?}, but the files end with {in_files:?}"
        );
        if full_checks_enabled() {
            self.check_files()
        } else {
            Ok(())
        }
    }

    fn check_files(&self) -> CheckResult {
        for entry in &self.files {
            let (name, end) = (&entry.file.name, entry.end);
            let Some(offsets) = entry.positions.in_memory() else {
                must_hold!(
                    entry.sealed,
                    FILES,
                    name,
                    "is not sealed, but its positions are not in memory"
                );
                continue;
            };
            let last = offsets.last().copied();
            must_hold!(
                last.is_some_and(|last| last < end),
                FILES,
                name,
                "the last record begins at {last:?} and ends at {end}"
            );
        }
        for (file, next) in self.files.iter().zip(self.files.iter().skip(1)) {
            let (end, begin) = (file.end_offset(), next.file.header.first_offset);
            let name = &next.file.name;
            must_hold!(
                end == begin,
                FILES,
                name,
                "starts at offset {begin}, but the previous file ends at {end}"
            );
            let (end, begin) = (file.next_index(), next.first_index());
            must_hold!(
                end <= begin,
                FILES,
                name,
                "starts with index {begin}, but the previous file extends to {end}"
            );
            must_hold!(
                file.sealed,
                FILES,
                name,
                "exists, but the previous file {} is not sealed",
                file.file.name
            );
        }
        let (first, begun) = (
            self.files.front().map(FileEntry::first_index),
            index(self.terms.first().copied()),
        );
        must_hold!(
            first == begun,
            FILES,
            "terms",
            "the terms start at {begun:?}, but the files start at {first:?}"
        );
        for pair in self.terms.windows(2) {
            let grow = pair[0].term < pair[1].term && pair[0].index < pair[1].index;
            must_hold!(grow, FILES, "terms", "{} is followed by {}", pair[0], pair[1]);
        }
        let (last, known) = (self.last_record(), index(self.terms.last().copied()));
        must_hold!(
            known <= index(last),
            FILES,
            "terms",
            "the last term starts at {known:?}, but the files end with {last:?}"
        );
        Ok(())
    }
}
