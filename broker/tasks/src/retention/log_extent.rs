//! Converts size limits and disk pressure to trim points.
//!
//! A size is converted to a log index by linear interpolation. Entries vary in size, so the caller repeats this until
//! the log fits.

use flotilla_raft_store::commit_log::LogFileInfo;

/// Percentage of the log that is trimmed in one step under disk pressure.
const PRESSURE_STEP_PERCENT: u64 = 10;
/// A file of this many times the current file size was written before the disk ran short.
const OVERSIZE_FACTOR: u64 = 8;

/// Extent of the retained data. Messages up to `trimmed` have expired, messages after `archived_after` and up to
/// `freed` are in the archive, and the rest are in the log.
#[derive(Clone, Copy, Debug)]
pub struct LogExtent {
    pub trimmed: u64,
    pub archived_after: u64,
    pub freed: u64,
    pub applied: u64,
    pub archive_bytes: u64,
    pub bytes: u64,
}

impl LogExtent {
    /// Leaves out the files that only await their deletion, and what a running reclaim has added. The archive is not
    /// compressed, so it can briefly exceed a limit that the finished reclaim meets.
    pub fn without_transient(self, files: &[LogFileInfo], reclaim_bytes: u64) -> Self {
        let closed = files.iter().rev().skip(1);
        let freed = closed.filter(|file| file.last_index <= self.freed);
        let transient = freed.map(|file| file.bytes).sum::<u64>() + reclaim_bytes;
        Self {
            bytes: self.bytes.saturating_sub(transient),
            archive_bytes: self.archive_bytes.saturating_sub(transient.saturating_sub(self.bytes)),
            ..self
        }
    }

    pub fn by_bytes(self, bytes_max: u64) -> Option<u64> {
        if bytes_max == 0 || self.all_bytes() <= bytes_max {
            return None;
        }
        self.index_after_bytes(self.all_bytes() - bytes_max)
    }

    /// Returns the next trim point under disk pressure. `file_ends` are the last indexes of the log files that may be
    /// deleted, oldest first.
    pub fn by_disk(self, file_ends: &[u64]) -> Option<u64> {
        let point = self.index_after_bytes(self.step_bytes())?;
        let has_archive = self.archive_bytes > 0 && self.archived_after < self.freed;
        let in_archive = has_archive.then(|| point.clamp(self.archived_after + 1, self.freed));
        // Trimming part of a file frees nothing.
        let in_log = file_ends.iter().rfind(|end| **end <= point).or(file_ends.first());
        let point = match has_archive && point <= self.freed {
            true => in_archive,
            false => in_log.copied().or(in_archive),
        };
        point.filter(|point| *point > self.trimmed)
    }

    /// Returns the bytes that one step under disk pressure aims to free.
    pub fn step_bytes(self) -> u64 {
        self.all_bytes() / 100 * PRESSURE_STEP_PERCENT
    }

    fn all_bytes(self) -> u64 {
        self.archive_bytes + self.bytes
    }

    /// Estimates the log index up to which the data amounts to `bytes`.
    fn index_after_bytes(self, bytes: u64) -> Option<u64> {
        let (from, to, part, whole) = match bytes.checked_sub(self.archive_bytes) {
            None | Some(0) => (self.archived_after, self.freed, bytes, self.archive_bytes),
            Some(of_log) => (self.freed, self.applied, of_log, self.bytes),
        };
        let entries = to.checked_sub(from)?;
        let share = u128::from(entries) * u128::from(part) / u128::from(whole.max(1));
        u64::try_from(share).ok().map(|share| from + share)
    }
}

/// Returns the last indexes of the files that disk pressure may delete, in a log that ends at `end_offset`. The newest
/// `file_bytes` stay, unless they are in an oversized file and `is_full` says that no sends can follow it.
pub fn expendable_files(files: &[LogFileInfo], end_offset: u64, file_bytes: u64, is_full: bool) -> Vec<u64> {
    let closed = files.iter().zip(files.iter().skip(1));
    let expendable = closed.filter(|(file, next)| {
        let is_oversized = (next.first_offset - file.first_offset) / OVERSIZE_FACTOR >= file_bytes;
        end_offset.saturating_sub(next.first_offset) >= file_bytes || is_full && is_oversized
    });
    expendable.map(|(file, _)| file.last_index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogExtent = LogExtent {
        trimmed: 1000,
        archived_after: 1000,
        freed: 1000,
        applied: 3000,
        archive_bytes: 0,
        bytes: 400,
    };

    #[test]
    fn a_reclaim_that_exceeds_the_limit_only_briefly_trims_nothing() {
        let files = [1000, 2000, 3000].map(|last_index| LogFileInfo {
            name: String::new(),
            first_index: last_index - 999,
            last_index,
            first_offset: 0,
            bytes: 100,
        });
        let archiving = LogExtent {
            archive_bytes: 200,
            ..LOG
        };
        assert!(archiving.by_bytes(500).is_some());
        assert_eq!(archiving.without_transient(&files, 0).all_bytes(), 500);
        assert_eq!(archiving.without_transient(&files, 200).by_bytes(300), None);
        assert_eq!(archiving.without_transient(&files, 400).all_bytes(), 100);
    }

    #[test]
    fn bytes_over_limit_are_trimmed_proportionally() {
        assert_eq!(LOG.by_bytes(0), None);
        assert_eq!(LOG.by_bytes(400), None);
        assert_eq!(LOG.by_bytes(300), Some(1500));
    }

    #[test]
    fn archive_is_trimmed_before_log() {
        let log = LogExtent {
            trimmed: 3,
            archived_after: 200,
            archive_bytes: 80,
            ..LOG
        };
        assert_eq!(log.by_bytes(480), None);
        assert_eq!(log.by_bytes(440), Some(600));
        assert_eq!(log.by_bytes(400), Some(1000));
        assert_eq!(log.by_bytes(300), Some(1500));
    }

    #[test]
    fn disk_pressure_trims_about_a_tenth_of_log() {
        assert_eq!(LOG.by_disk(&[1100, 1200, 1300]), Some(1200));
        assert_eq!(LOG.by_disk(&[1100, 1300]), Some(1100), "in whole files");
        assert_eq!(LOG.by_disk(&[2000]), Some(2000), "at least one");
        assert_eq!(LOG.by_disk(&[]), None, "its files stay");
        let archived = |archive_bytes| LogExtent {
            trimmed: 200,
            archived_after: 200,
            archive_bytes,
            ..LOG
        };
        assert_eq!(archived(1600).by_disk(&[2000]), Some(300));
        assert_eq!(archived(100).by_disk(&[]), Some(600));
        assert_eq!(archived(20).by_disk(&[]), Some(1000), "and no message of the log");
        assert_eq!(archived(20).by_disk(&[2000]), Some(2000));
        let few_entries = LogExtent {
            freed: 202,
            ..archived(1600)
        };
        assert_eq!(few_entries.by_disk(&[]), Some(201), "every step makes progress");
    }

    /// Files of 10 entries each that start at these log offsets.
    fn files(offsets: &[u64]) -> Vec<LogFileInfo> {
        let file = |(number, first_offset): (u64, &u64)| LogFileInfo {
            name: String::new(),
            first_index: 10 * number + 1,
            last_index: 10 * number + 10,
            first_offset: *first_offset,
            bytes: 0,
        };
        (0..).zip(offsets).map(file).collect()
    }

    #[test]
    fn the_newest_messages_stay_under_disk_pressure() {
        let files = files(&[0, 100, 200, 300]);
        assert_eq!(expendable_files(&files, 400, 100, false), [10, 20, 30]);
        assert_eq!(expendable_files(&files, 399, 100, false), [10, 20]);
        assert_eq!(expendable_files(&files, 399, 100, true), [10, 20]);
        assert!(expendable_files(&files[..1], 5000, 100, true).is_empty());
    }

    #[test]
    fn oversized_file_is_expendable_only_if_sends_are_rejected() {
        let files = files(&[0, 5000]);
        assert!(expendable_files(&files, 5001, 100, false).is_empty());
        assert_eq!(expendable_files(&files, 5001, 100, true), [10]);
    }
}
