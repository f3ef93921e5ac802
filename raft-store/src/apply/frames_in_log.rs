//! Reads the frames of entries that the engine passes to apply without their payload.
//!
//! The engine collects the entries of a commit before it applies any. With their frames, they would use as much memory
//! as that part of the log. So [`crate::log_store`] omits the frames, and this module reads them a few MiB at a time.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use crate::commit_log::{CommitLog, Record};
use crate::disk::Disk;
use crate::log_store::READ_BYTES_MAX;

/// Records read ahead for one apply call, in order. They must not be reused by later calls, because an uncommitted
/// entry may be replaced.
#[derive(Default)]
pub struct FramesInLog {
    records: VecDeque<Record>,
}

impl FramesInLog {
    /// Returns the packed frames of entry `index`. `following` is the number of entries after it in the same call.
    pub async fn take<D: Disk>(&mut self, log: &CommitLog<D>, index: u64, following: usize) -> io::Result<Bytes> {
        // Skip entries without frames, which are never requested.
        while self.records.front().is_some_and(|record| record.log_id.index < index) {
            self.records.pop_front();
        }
        if self.records.is_empty() {
            self.records = log
                .read(index, index + 1 + following as u64, READ_BYTES_MAX)
                .await?
                .into();
        }
        let record = self.records.pop_front().filter(|record| record.log_id.index == index);
        let missing = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("committed entry {index} is missing from the log"),
            )
        };
        Ok(record.ok_or_else(missing)?.payload)
    }
}
