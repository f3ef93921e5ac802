//! Scrubs the log files to detect corruption before a reader needs the data, and before a snapshot carries it to
//! another replica.
//!
//! Records are read from their file even if they are in memory. Corruption is repaired as for any reader (see
//! [`super::repair`]).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::file::{FILE_HEADER_BYTES, FileHeader, LogFile};
use super::positions;
use super::read::{Reader, locate};
use super::record::Record;
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};

/// The progress of one scrub step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubProgress {
    /// The index at which the next step starts; `None` at the end of the flushed log.
    pub next: Option<u64>,
    /// Bytes read.
    pub bytes: u64,
}

/// Scrubs about `bytes_max` bytes of one file, starting at `from` or at the first remaining record.
pub(super) async fn step<D: Disk>(
    shared: &Arc<LogShared<D>>,
    from: u64,
    bytes_max: usize,
) -> io::Result<ScrubProgress> {
    loop {
        let located = {
            let state = shared.state.lock();
            let first = state.files.front().map_or(0, super::state::FileEntry::first_index);
            let to = state.flushed.map_or(0, |flushed| flushed.index + 1);
            locate(&state, from.max(first), to, bytes_max)
        };
        let Some(located) = located else {
            return Ok(ScrubProgress { next: None, bytes: 0 });
        };
        if located.wanted.start == 0 {
            check_header(shared, &located.file).await?;
        }
        if let Some(records) = located.read(shared, Reader::OldData).await? {
            return Ok(ScrubProgress {
                next: records.last().map(|last| last.log_id.index + 1),
                bytes: records.iter().map(Record::stored_bytes).sum(),
            });
        }
    }
}

/// Scrubs the parts of one log file that are about to be sent. A snapshot links the file, so it shares the repairs.
pub(crate) struct FileScrub<D: Disk> {
    shared: Arc<LogShared<D>>,
    file: Arc<LogFile<D>>,
    /// The position of each record, relative to the first.
    starts: Vec<u32>,
    /// The log indexes that were scrubbed last. A large record is sent in several parts.
    scrubbed: Range<u64>,
}

impl<D: Disk> FileScrub<D> {
    /// Returns `None` if the log no longer has the file.
    pub(super) async fn open(shared: &Arc<LogShared<D>>, name: &str) -> io::Result<Option<Self>> {
        let file = {
            let state = shared.state.lock();
            let entry = state.files.iter().find(|entry| entry.file.name == name);
            entry.map(|entry| entry.file.clone())
        };
        let Some(file) = file else { return Ok(None) };
        let starts = positions::load(shared, &file).await?;
        Ok(Some(Self {
            shared: shared.clone(),
            file,
            starts,
            scrubbed: 0..0,
        }))
    }

    /// Verifies the header and the records that overlap these bytes of the file. Fails if one cannot be repaired.
    pub async fn verify(&mut self, bytes: Range<u64>) -> io::Result<()> {
        if bytes.start < FILE_HEADER_BYTES {
            check_header(&self.shared, &self.file).await?;
        }
        let starting_before = |position| {
            let is_before = |start: &u32| FILE_HEADER_BYTES + u64::from(*start) < position;
            self.starts.partition_point(is_before) as u64
        };
        let first = self.file.header.first_index;
        let start = first + starting_before(bytes.start + 1).saturating_sub(1);
        let end = first + starting_before(bytes.end);
        let mut from = match self.scrubbed.contains(&start) {
            true => self.scrubbed.end,
            false => start,
        };
        loop {
            let located = locate(&self.shared.state.lock(), from, end, usize::MAX);
            let Some(located) = located else { break };
            if let Some(records) = located.read(&self.shared, Reader::Raft).await? {
                from += records.len() as u64;
            }
        }
        self.scrubbed = start..from;
        Ok(())
    }
}

/// Verifies a file's header and rewrites it if corrupt. The header is kept in memory, so no other replica is needed.
async fn check_header<D: Disk>(shared: &LogShared<D>, file: &Arc<LogFile<D>>) -> io::Result<()> {
    let handle = shared.open_files.records(&shared.disk, file).await?;
    let bytes = handle.read_at(0, FILE_HEADER_BYTES as usize).await;
    if bytes.is_ok_and(|bytes| FileHeader::decode(&bytes) == Ok(file.header)) {
        return Ok(());
    }
    shared
        .corruption
        .found
        .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let written = async {
        handle.write_at(0, &[file.header.encode()]).await?;
        handle.sync().await
    };
    if let Err(error) = written.await {
        shared.fail(&error);
        return Err(error);
    }
    shared
        .corruption
        .repaired
        .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    tracing::warn!(identity = %shared.identity, file = file.name, "rewrote corrupt log file header");
    Ok(())
}
