//! Expires messages, moves them to the bucket, and reclaims log files.

pub(crate) mod archive_compaction;
mod archiving;
pub(crate) mod future_timestamps;
mod log_extent;
pub(crate) mod log_reclaim;
pub(crate) mod log_retention;
pub(crate) mod paged_compaction;
pub(crate) mod tiering;
pub(crate) mod topic_bytes;
pub(crate) mod topic_retention;
