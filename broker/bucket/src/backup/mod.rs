//! The formats of a backup in the bucket, and their reader. `docs/internals/backup.md` explains how they are written.
//!
//! Names are relative to `PREFIX/CLUSTER-ID/`. A token is random, so no name is ever written with two contents.
//!
//! ```text
//! backup/points/{id}                   the manifest of a restore point, written after all that it names
//! backup/metadata/{epoch}-{token}.{n}  a part of the controllers' metadata
//! backup/entries/{group}-{token}.{n}   object n of a run of log entries
//! backup/state/{group}-{token}         the file list of a checkpoint
//! backup/state/{group}-{token}.{n}     a part of one of its files; later checkpoints may name it too
//! ```

mod listing;
mod manifest;
mod object;
pub mod point_id;
mod reader;

pub use listing::PointPage;
pub use manifest::{
    CheckpointFile, CheckpointRef, EntryId, EntryRun, FilePart, GroupBackup, Manifest, MetadataRef, OBJECTS_MAX,
};
pub use object::FORMAT as OBJECT_FORMAT;
pub use object::{OBJECT_TARGET_BYTES, ObjectWriter};
pub use reader::{BackupError, BackupReader};

/// The directory of all objects of a cluster's backup.
pub const ROOT: &str = "backup";
/// The directories of manifests, metadata, log entries and checkpoints.
pub const POINTS: &str = "backup/points";
pub const METADATA: &str = "backup/metadata";
pub const ENTRIES: &str = "backup/entries";
pub const STATE: &str = "backup/state";

/// Returns a name in `directory` that was never used.
pub fn new_name(directory: &str, label: impl std::fmt::Display) -> String {
    format!("{directory}/{label}-{:016x}", rand::random::<u64>())
}

/// Returns the name of object `number` of a run, a checkpoint or the metadata.
pub fn numbered_name(name: &str, number: u32) -> String {
    format!("{name}.{number}")
}

/// Returns the name of a restore point's manifest.
pub fn manifest_name(id: &str) -> String {
    format!("{POINTS}/{id}")
}
