//! Lets the batching task and replication share flags without depending on each other.

use std::sync::atomic::{AtomicBool, AtomicU64};

/// The flags that the batching task shares with the rest of its replica.
#[derive(Debug, Default)]
pub struct Batching {
    /// See [`crate::group::Group::enable_blocks`].
    pub packs_blocks: AtomicBool,
    /// See [`crate::group::Group::enable_gathering`].
    pub gathers: AtomicBool,
    /// See [`crate::group::Group::throttle_sends`].
    pub bulk_interval_us: AtomicU64,
    /// Whether the last entry was for callers whose proposals overlap.
    pub is_concurrent: AtomicBool,
}
