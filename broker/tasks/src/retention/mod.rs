//! Expires messages, moves them to the bucket, reclaims log files and tracks free disk space.

pub(crate) mod archive_compaction;
mod archiving;
pub(crate) mod disk_pressure;
pub mod disk_usage;
pub(crate) mod future_timestamps;
mod log_extent;
pub(crate) mod log_reclaim;
pub(crate) mod log_retention;
pub(crate) mod paged_compaction;
pub(crate) mod tiering;
pub(crate) mod topic_bytes;
pub(crate) mod topic_retention;
