//! Reads records from the in-memory tail or, in chunks, from the files.
//!
//! Every checksum read from a file is verified. Corrupt records are repaired first if another replica has them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::file::{LogFile, Part, RecordRange};
use super::record::{PAYLOAD_BYTES_MAX, RECORD_HEADER_BYTES, Record, parse};
use super::shared::LogShared;
use super::state::CommitLogState;
use super::{index, positions, repair};
use crate::disk::{Disk, DiskFile};
use crate::format::Unreadable;

/// Bytes read from a file at once, unless one record is larger.
const READ_BYTES_MAX: usize = 4 << 20;

/// Positions read from an index file at once.
const POSITIONS_MAX: usize = 4_096;

/// The records that a read wants from one file.
pub(super) struct Located<D: Disk> {
    pub file: Arc<LogFile<D>>,
    /// Their numbers within the file. The read stops earlier after `bytes_max` bytes.
    pub wanted: Range<usize>,
    bytes_max: usize,
    /// The number of records in the file, and where the last one ends.
    records: usize,
    end: u32,
    /// Known at once if the file's positions are in memory.
    range: Option<RecordRange<D>>,
    /// The state's `cut_count` at the time.
    cut_count: u64,
}

impl<D: Disk> Located<D> {
    /// Returns the range of the wanted records, given the starts of the records from the first of them on. Returns `None`
    /// if these cannot be the file's positions.
    fn range(&self, starts: &[u32]) -> Option<RecordRange<D>> {
        let (mut lengths, mut bytes) = (Vec::new(), 0);
        for (at, record) in self.wanted.clone().enumerate() {
            let end = if record + 1 == self.records {
                self.end
            } else {
                *starts.get(at + 1)?
            };
            let length = end.checked_sub(*starts.get(at)?).filter(|_| end <= self.end)? as usize;
            bytes += length;
            if bytes > self.bytes_max && !lengths.is_empty() {
                break;
            }
            lengths.push(length);
        }
        let is_plausible =
            |length: &usize| (RECORD_HEADER_BYTES..=RECORD_HEADER_BYTES + PAYLOAD_BYTES_MAX + 8).contains(length);
        lengths.iter().all(is_plausible).then_some(RecordRange {
            file: self.file.clone(),
            first_index: self.file.header.first_index + self.wanted.start as u64,
            log_offset: self.file.header.first_offset + u64::from(*starts.first()?),
            lengths,
        })
    }

    /// Returns the range from memory, or else as the index file gives it. A failure to read it may be that of the index.
    pub async fn unverified_range(mut self, shared: &LogShared<D>) -> Option<RecordRange<D>> {
        match self.range.take() {
            Some(range) => Some(range),
            None => self.range_by_index(shared).await,
        }
    }

    async fn range_by_index(&self, shared: &LogShared<D>) -> Option<RecordRange<D>> {
        let index = shared
            .open_files
            .open(&shared.disk, &self.file, Part::Index)
            .await
            .ok()?;
        let numbers = self.wanted.start..self.records.min(self.wanted.end + 1);
        let starts = index::read_positions(index.as_ref(), numbers).await.ok()?;
        self.range(&starts)
    }

    async fn read_verified(mut self, shared: &Arc<LogShared<D>>, reader: Reader) -> io::Result<Vec<Record>> {
        let range = match self.range.take() {
            Some(range) => range,
            None => {
                if let Some(range) = self.range_by_index(shared).await
                    && let Ok(records) = read_range(shared, &range, reader).await
                {
                    return Ok(records);
                }
                // The handle may be of an index that was replaced since.
                self.file.reader(Part::Index).take();
                let starts = positions::load(shared, &self.file).await?;
                let range = starts.get(self.wanted.start..).and_then(|starts| self.range(starts));
                range.ok_or_else(|| io::Error::other("the log was truncated during a read"))?
            }
        };
        match read_range(shared, &range, reader).await {
            Err(error) if reader != Reader::Peer && shared.state.lock().cut_count == self.cut_count => {
                repair::repair(shared, &range, error).await?;
                read_range(shared, &range, reader).await
            }
            read => read,
        }
    }

    /// Reads the records. Returns `None` after a failure if records were removed meanwhile: it then means no corruption.
    pub async fn read(self, shared: &Arc<LogShared<D>>, reader: Reader) -> io::Result<Option<Vec<Record>>> {
        let cut_count = self.cut_count;
        match self.read_verified(shared, reader).await {
            Err(_) if shared.state.lock().cut_count != cut_count => Ok(None),
            read => read.map(Some),
        }
    }
}

/// On whose behalf records are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    /// Replication or apply.
    Raft,
    /// Another replica that repairs its log. Corruption is an error; the other readers have it repaired.
    Peer,
    /// A consumer or a background task, which is subject to the disk's read budget.
    OldData,
}

/// Reads a prefix of the records `from..to`, which is non-empty if `from` exists.
pub(super) async fn read<D: Disk>(
    shared: &Arc<LogShared<D>>,
    from: u64,
    to: u64,
    bytes_max: usize,
    reader: Reader,
) -> io::Result<Vec<Record>> {
    loop {
        let located = {
            let state = shared.state.lock();
            let recent = state.tail.range(from, to, bytes_max);
            if !recent.is_empty() {
                return Ok(recent);
            }
            // Records in the tail may not be in the files yet.
            let to = state.tail.first_index().map_or(to, |first| to.min(first));
            match locate(&state, from, to, bytes_max.min(READ_BYTES_MAX)) {
                Some(located) => located,
                None => return Ok(Vec::new()),
            }
        };
        if let Some(records) = located.read(shared, reader).await? {
            return Ok(records);
        }
    }
}

/// Locates the records `from..to`, up to the end of the first one's file.
pub(super) fn locate<D: Disk>(state: &CommitLogState<D>, from: u64, to: u64, bytes_max: usize) -> Option<Located<D>> {
    if from >= to {
        return None;
    }
    let entry = state.entry_of(from)?;
    let first = usize::try_from(from - entry.first_index()).ok()?;
    let count = usize::try_from(to.min(entry.next_index()) - from).ok()?;
    let starts = entry.positions.in_memory();
    let count = starts.map_or(
        count.min(POSITIONS_MAX).min(bytes_max / RECORD_HEADER_BYTES + 1),
        |_| count,
    );
    let mut located = Located {
        file: entry.file.clone(),
        wanted: first..first + count,
        bytes_max,
        records: entry.positions.records(),
        end: entry.end,
        range: None,
        cut_count: state.cut_count,
    };
    located.range = starts.and_then(|starts| located.range(&starts[first..]));
    Some(located)
}

async fn read_range<D: Disk>(shared: &LogShared<D>, range: &RecordRange<D>, reader: Reader) -> io::Result<Vec<Record>> {
    let handle = shared.open_files.records(&shared.disk, &range.file).await?;
    let (position, length) = (range.file.position(range.log_offset), range.lengths.iter().sum());
    let bytes = match reader {
        Reader::OldData => handle.read_within_budget(position, length).await?,
        Reader::Raft | Reader::Peer => handle.read_at(position, length).await?,
    };
    let mut records = Vec::with_capacity(range.lengths.len());
    let mut at = 0;
    for (index, length) in (range.first_index..).zip(&range.lengths) {
        let record = parse(shared.seed, range.log_offset + at as u64, bytes.slice(at..at + length));
        match record {
            Ok(record) if record.log_id.index == index => records.push(record),
            Err(Unreadable::Newer(newer)) => return Err(newer.into()),
            _ => {
                let message = format!("corrupt record at log index {index} in {}", range.file.name);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        at += length;
    }
    Ok(records)
}
