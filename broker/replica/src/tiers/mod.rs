//! Encodes, names and caches the objects that hold tiered messages. `docs/internals/tiering.md` describes the design.

pub mod cache;
pub mod name;
pub mod object;

use std::collections::{BTreeMap, BTreeSet};

/// The differences that a leader has found between its state and the bucket.
#[derive(Debug, Default)]
pub struct BucketFindings {
    /// For each topic with an unreadable object, the reason. `None` before the first check.
    pub incomplete: Option<Vec<String>>,
    /// By topic id: the log index from which the next check reads every object, because one there was unreadable.
    pub unproven_from: BTreeMap<u32, u64>,
    /// Objects that the state lacks since a recovery, and that may hold the last copy of messages.
    pub orphans: BTreeSet<String>,
}

/// The messages that a leader has found due and has yet to upload. Only the next object of each topic is counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pub bytes: u64,
    /// When the oldest of them became due, in milliseconds since the Unix epoch.
    pub due_since_ms: Option<i64>,
}
