//! The bucket, and the formats of backups in it.

pub mod backup;
pub mod compression;
pub mod storage;
