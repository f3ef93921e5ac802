//! Defines the manifest of a restore point, and the file list of a checkpoint. Both are stored as JSON.
//!
//! A manifest names log entries by runs of numbered objects. Its size therefore hardly grows with the log, and a reader
//! still knows the name of every object without listing the bucket.

use std::collections::BTreeMap;

use flotilla_raft_store::log_id::LogId;
use serde::{Deserialize, Serialize};

/// The most objects of a run or of the metadata. A reader lists their names in memory.
pub const OBJECTS_MAX: u32 = 4_096;
/// The largest log index, time or total size. It leaves room for the arithmetic of readers.
const NUMBER_MAX: u64 = 1 << 62;

/// The term and index of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

impl From<LogId> for EntryId {
    fn from(LogId { term, index }: LogId) -> Self {
        Self { term, index }
    }
}

impl From<EntryId> for LogId {
    fn from(EntryId { term, index }: EntryId) -> Self {
        Self { term, index }
    }
}

/// A restore point: one consistent cut of the metadata and all Raft groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Derived from `time_ms`: see [`super::point_id`].
    pub id: String,
    /// The time of the cut, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster: String,
    /// The feature level of that metadata, for listings. It is absent in the restore points of releases before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u32>,
    pub metadata: MetadataRef,
    /// Every Raft group of that metadata, by number.
    pub groups: BTreeMap<u16, GroupBackup>,
}

impl Manifest {
    /// Returns the size of all that a restore reads, after decompression.
    pub fn bytes(&self) -> u64 {
        self.metadata.bytes + self.groups.values().map(GroupBackup::bytes).sum::<u64>()
    }

    /// Returns whether all counts, sizes, indexes and times are within their limits. The other methods assume so.
    pub(super) fn has_valid_numbers(&self) -> bool {
        let is_valid_time = |time_ms: i64| time_ms.unsigned_abs() <= NUMBER_MAX;
        let mut bytes = self.metadata.bytes;
        let mut is_valid = self.metadata.objects <= OBJECTS_MAX && is_valid_time(self.time_ms);
        for group in self.groups.values() {
            let checkpoint = &group.checkpoint;
            bytes = bytes.saturating_add(checkpoint.bytes);
            is_valid &= checkpoint.freed.max(checkpoint.applied.index).max(group.last.index) <= NUMBER_MAX;
            is_valid &= is_valid_time(checkpoint.time_ms);
            for run in &group.runs {
                bytes = bytes.saturating_add(run.bytes);
                is_valid &= run.objects <= OBJECTS_MAX && run.first.max(run.last.index) <= NUMBER_MAX;
            }
        }
        is_valid && bytes <= NUMBER_MAX
    }
}

/// The controllers' metadata: JSON, split into consecutively numbered objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataRef {
    /// The name of the objects, without their number.
    pub name: String,
    pub objects: u32,
    pub epoch: u64,
    pub bytes: u64,
}

impl MetadataRef {
    /// Returns the names of the objects, in order.
    pub fn object_names(&self) -> Vec<String> {
        object_names(&self.name, self.objects)
    }
}

fn object_names(name: &str, objects: u32) -> Vec<String> {
    (0..objects).map(|number| super::numbered_name(name, number)).collect()
}

/// One Raft group in a restore point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupBackup {
    pub name: String,
    /// The group's `creation` and `founder`. A recovery changes the latter, and reuses log indexes.
    pub origin: (u64, u64),
    pub checkpoint: CheckpointRef,
    /// Adjacent runs, which hold at least the entries after the checkpoint's freed index and end with `last`.
    pub runs: Vec<EntryRun>,
    /// The last entry of the cut.
    pub last: EntryId,
}

impl GroupBackup {
    /// Returns the size of the checkpoint and of the entries in a log.
    pub fn bytes(&self) -> u64 {
        self.checkpoint.bytes + self.runs.iter().map(|run| run.bytes).sum::<u64>()
    }

    /// Returns whether the checkpoint is within the cut, and the runs hold every entry that a restore needs.
    pub fn is_complete(&self) -> bool {
        let (Some(oldest), Some(newest)) = (self.runs.first(), self.runs.last()) else {
            return false;
        };
        self.runs.iter().all(|run| run.objects > 0)
            && self.runs.windows(2).all(|pair| pair[0].last.index + 1 == pair[1].first)
            && oldest.first <= self.checkpoint.freed + 1
            && self.checkpoint.applied.index <= self.last.index
            && newest.last == self.last
    }
}

/// Consecutive log entries in consecutively numbered objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRun {
    /// The name of the objects, without their number.
    pub name: String,
    pub objects: u32,
    /// The index of the first entry.
    pub first: u64,
    pub last: EntryId,
    /// The size of the entries in a log.
    pub bytes: u64,
}

impl EntryRun {
    /// Returns the names of the objects, in order.
    pub fn object_names(&self) -> Vec<String> {
        object_names(&self.name, self.objects)
    }
}

/// A copy of a Raft group's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRef {
    /// The object that holds its list of [`CheckpointFile`]s.
    pub name: String,
    /// The last entry in it.
    pub applied: EntryId,
    /// It needs no entry up to and including this index.
    pub freed: u64,
    /// The size of its files.
    pub bytes: u64,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub time_ms: i64,
}

/// A file of a checkpoint, which is the concatenation of its parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointFile {
    pub name: String,
    pub parts: Vec<FilePart>,
}

impl CheckpointFile {
    /// Returns whether the name stays inside the directory that the file is written to.
    pub(super) fn has_plain_name(&self) -> bool {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        !self.name.is_empty() && !self.name.starts_with('.') && self.name.bytes().all(is_plain)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePart {
    /// The name of the object that holds it.
    pub object: String,
    pub bytes: u64,
    /// The 128-bit XXH3 of its content, in hexadecimal. The next checkpoint reuses the object for equal content.
    pub hash: String,
}
