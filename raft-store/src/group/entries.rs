//! Reads the frames of a replica's entries.

use std::io;

use openraft::AsyncRuntime;

use super::Group;
use crate::block_reader::BlockReader;
use crate::commit_log::Record;
use crate::disk::Disk;
use crate::frames::Frames;
use crate::state_machine::StateMachine;
use crate::transport::Transport;

/// [`Group::read_frames_from`] stops once its entries have decompressed to this many times the bytes that it may read.
const EXPANSION_MAX: usize = 8;

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Returns a reader of single blocks of applied entries.
    pub fn block_reader(&self) -> BlockReader<'_, D> {
        BlockReader::new(&self.shared.log).with_decoded(&self.shared.decoded)
    }

    /// Reads the frames of an applied entry from memory or from the log files. Returns `None` if retention removed the
    /// entry or it has no frames.
    pub async fn read_frames(&self, log_index: u64) -> io::Result<Option<Frames>> {
        Ok(self.shared.log.read_one(log_index).await?.and_then(Record::into_frames))
    }

    /// Like [`Group::read_frames`], but only if the entry is in memory.
    pub fn recent_frames(&self, log_index: u64) -> Option<Frames> {
        self.shared.log.recent(log_index).and_then(Record::into_frames)
    }

    /// Like [`Group::read_frames`], for the entries `from..to`, with their log indexes. Returns as many as `bytes_max`
    /// allows, and at least one. The result is empty if retention removed the first entry.
    pub async fn read_frames_from(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Option<Frames>)>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for record in self.read_records(from, to, bytes_max).await? {
            let (log_index, frames) = (record.log_id.index, record.into_frames());
            bytes += frames.as_ref().map_or(0, Frames::bytes_len);
            entries.push((log_index, frames));
            if bytes / EXPANSION_MAX > bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Returns the size of the entries `first..=last` in the log files, if it can be found.
    pub async fn stored_bytes(&self, first: u64, last: u64) -> Option<u64> {
        let start = self.shared.log.stored(first).await?.log_offsets().start;
        self.shared.log.stored(last).await?.log_offsets().end.checked_sub(start)
    }
}
