//! The in-memory state of the log, which every call updates immediately while the writer follows asynchronously.
//!
//! Appends, truncations, purges and installs take effect here in call order and queue their disk operations for the
//! writer, so a reader never sees a state that a later call has superseded. `flushed` tracks the disk: it advances when
//! the writer completes an operation, but never past a truncation that is still queued.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::file::{FILE_HEADER_BYTES, FileHeader, LogFile};
use super::index::FileIndex;
use super::marker::Marker;
use super::ops::{IdleWriter, LogFailure, WriterAction, WriterOp, WriterQueue};
use super::prefill::PreparedFile;
use super::record::{PAYLOAD_BYTES_MAX, Record};
use super::tail::Tail;
use crate::disk::Disk;
use crate::identity::GroupIdentity;
use crate::log_id::LogId;
use crate::vote::StoredVote;

/// The log rolls after this many records, so that the positions of a file take at most 2 MiB.
pub(super) const FILE_RECORDS_MAX: usize = 1 << 19;

/// Where the records of a log file start, relative to its first record.
#[derive(Debug)]
pub(super) enum Positions {
    InMemory(Vec<u32>),
    /// The index file has the positions of this many records.
    InIndex(usize),
}

impl Positions {
    pub fn records(&self) -> usize {
        match self {
            Self::InMemory(offsets) => offsets.len(),
            Self::InIndex(records) => *records,
        }
    }

    pub fn in_memory(&self) -> Option<&Vec<u32>> {
        match self {
            Self::InMemory(offsets) => Some(offsets),
            Self::InIndex(_) => None,
        }
    }
}

/// A log file and the positions of its records. Holds at least one record.
pub(super) struct FileEntry<D: Disk> {
    pub file: Arc<LogFile<D>>,
    /// In memory unless the file is sealed.
    pub positions: Positions,
    /// Where the last record ends.
    pub end: u32,
    /// Nothing will be appended to it.
    pub sealed: bool,
}

impl<D: Disk> FileEntry<D> {
    pub fn first_index(&self) -> u64 {
        self.file.header.first_index
    }

    /// Returns one past the last index.
    pub fn next_index(&self) -> u64 {
        self.first_index() + self.positions.records() as u64
    }

    pub fn end_offset(&self) -> u64 {
        self.file.header.first_offset + u64::from(self.end)
    }
}

/// Determines when an append starts a new file, and that file's directory and header.
#[derive(Clone, Copy)]
pub(super) struct FileLayout<'a> {
    pub directory: &'a Path,
    pub identity: GroupIdentity,
    pub file_bytes: u64,
}

pub(super) type Waiters = BTreeMap<u64, Vec<oneshot::Sender<io::Result<()>>>>;

pub(super) struct CommitLogState<D: Disk> {
    pub files: VecDeque<FileEntry<D>>,
    pub tail: Tail,
    /// The first entry of every term, from the physical start.
    pub terms: Vec<LogId>,
    pub last: Option<LogId>,
    pub flushed: Option<LogId>,
    pub vote: Option<StoredVote>,
    /// The purged entry, physical start and directory number as of the last call.
    pub marker: Marker,
    /// The log offset of the next record.
    pub end_offset: u64,
    /// Incremented whenever records are removed, so that a reader can detect that its bytes may be gone.
    pub cut_count: u64,
    /// The last entry kept by each truncation that is still queued.
    pub cuts: VecDeque<Option<LogId>>,
    pub queue: WriterQueue<D>,
    pub waiters: Waiters,
    pub failure: Option<LogFailure>,
    pub closing: bool,
    pub installing: bool,
    pub writer_ended: bool,
    /// Whether some written data has not been fsynced.
    pub unsynced: bool,
    pub idle: Option<IdleWriter<D>>,
    /// The file being written.
    pub active: Option<Arc<LogFile<D>>>,
    pub prepared: Option<PreparedFile<D>>,
    pub prepare_failed: bool,
}

impl<D: Disk> CommitLogState<D> {
    /// Returns one past the last index, or `None` if the log never had an entry.
    pub fn next_index(&self) -> Option<u64> {
        self.last.map(|last| last.index + 1)
    }

    /// Returns whether the log has a file of this name.
    pub fn has_file(&self, name: &str) -> bool {
        self.files.iter().any(|entry| entry.file.name == name)
    }

    /// Returns the last entry in the files, ignoring a purged entry beyond them.
    pub fn last_record(&self) -> Option<LogId> {
        let index = self.files.back()?.next_index() - 1;
        self.term_of(index).map(|term| LogId::new(term, index))
    }

    /// Appends `records` and returns the writes to queue. The caller adds the completion to the last one.
    pub fn append(&mut self, layout: FileLayout<'_>, records: Vec<Record>) -> io::Result<Vec<WriterOp<D>>> {
        self.check_order(&records)?;
        let mut ops: Vec<WriterOp<D>> = Vec::new();
        for record in records {
            let bytes = u32::try_from(record.stored_bytes()).expect("payloads are bounded");
            let fits = self.files.back().is_some_and(|entry| {
                let free = layout
                    .file_bytes
                    .saturating_sub(FILE_HEADER_BYTES + u64::from(entry.end));
                !entry.sealed
                    && entry.next_index() == record.log_id.index
                    && entry.positions.records() < FILE_RECORDS_MAX
                    && u64::from(bytes) <= free
            });
            if !fits {
                self.add_file(layout, record.log_id.index);
            }
            let entry = self.files.back_mut().expect("just added");
            let log_offset = entry.end_offset();
            let Positions::InMemory(offsets) = &mut entry.positions else {
                unreachable!("only sealed files lack their positions");
            };
            offsets.push(entry.end);
            entry.end += bytes;
            self.end_offset = entry.end_offset();
            if self.terms.last().map(|start| start.term) != Some(record.log_id.term) {
                self.terms.push(record.log_id);
            }
            self.last = Some(record.log_id);
            self.tail.push(record.clone());
            match ops.last_mut() {
                Some(WriterOp {
                    action: WriterAction::Write { file, records, .. },
                    flushes,
                    ..
                }) if Arc::ptr_eq(file, &entry.file) => {
                    *flushes = Some(record.log_id);
                    records.push(record);
                }
                _ => {
                    let flushes = Some(record.log_id);
                    let file = entry.file.clone();
                    let action = WriterAction::Write {
                        file,
                        log_offset,
                        records: vec![record],
                    };
                    ops.push(WriterOp {
                        action,
                        done: None,
                        flushes,
                        is_cut: false,
                    });
                }
            }
        }
        Ok(ops)
    }

    fn check_order(&self, records: &[Record]) -> io::Result<()> {
        let mut last = self.last;
        for record in records {
            let follows =
                last.is_none_or(|last| record.log_id.index == last.index + 1 && record.log_id.term >= last.term);
            if !follows {
                let message = format!("cannot append entry {} after {last:?}", record.log_id);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
            if record.payload.len() > PAYLOAD_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "payload too large for one record",
                ));
            }
            last = Some(record.log_id);
        }
        Ok(())
    }

    fn add_file(&mut self, layout: FileLayout<'_>, first_index: u64) {
        if let Some(entry) = self.files.back_mut() {
            entry.sealed = true;
        }
        let header = FileHeader {
            identity: layout.identity,
            first_offset: self.end_offset,
            first_index,
            previous: self.last,
        };
        let directory = layout.directory.join(generation_name(self.marker.generation));
        let file = Arc::new(LogFile::new(&directory, header, 0));
        self.files.push_back(FileEntry {
            file,
            positions: Positions::InMemory(Vec::new()),
            end: 0,
            sealed: false,
        });
    }

    /// Prepares the truncation after `last` with the positions that were `loaded` for it. Returns the file whose
    /// positions have yet to be loaded.
    pub fn load_for_cut(
        &mut self,
        last: Option<LogId>,
        loaded: Option<(Vec<u32>, Arc<LogFile<D>>)>,
    ) -> Option<Arc<LogFile<D>>> {
        let next = last.map_or(0, |last| last.index + 1);
        let cut = self.entry_of(next).filter(|entry| entry.first_index() < next)?;
        let cut = self
            .entry_mut(&cut.file.clone())
            .filter(|entry| entry.positions.in_memory().is_none())?;
        match loaded {
            Some((offsets, file)) if Arc::ptr_eq(&file, &cut.file) => {
                cut.positions = Positions::InMemory(offsets);
                None
            }
            _ => Some(cut.file.clone()),
        }
    }

    /// Removes all entries after `last`. Returns the operation to queue, if any. See [`Self::load_for_cut`].
    pub fn truncate(&mut self, last: Option<LogId>) -> io::Result<Option<WriterOp<D>>> {
        let next = last.map_or(0, |last| last.index + 1);
        if self.marker.purged.is_some_and(|purged| purged.index >= next) && last != self.marker.purged {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot truncate below the purged entry",
            ));
        }
        if self.next_index().is_none_or(|end| end <= next) {
            return Ok(None);
        }
        if last.is_some_and(|last| Some(last) != self.marker.purged && self.term_of(last.index) != Some(last.term)) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot truncate after an entry that is not in the log",
            ));
        }
        let mut removed = Vec::new();
        let mut cut = None;
        while let Some(entry) = self.files.back_mut() {
            if entry.next_index() <= next {
                break;
            }
            if entry.first_index() >= next {
                removed.extend(self.files.pop_back().map(|entry| entry.file));
                continue;
            }
            let count = usize::try_from(next - entry.first_index()).expect("less than the records of a file");
            let Positions::InMemory(offsets) = &mut entry.positions else {
                unreachable!("the positions were loaded for the cut");
            };
            entry.end = offsets[count];
            offsets.truncate(count);
            entry.sealed = false;
            cut = Some((entry.file.clone(), entry.end));
            break;
        }
        self.end_offset = self
            .files
            .back()
            .map_or(self.marker.start_offset, FileEntry::end_offset);
        self.tail.truncate(next);
        while self.terms.last().is_some_and(|start| start.index >= next) {
            self.terms.pop();
        }
        self.last = last;
        self.add_cut(last);
        let action = WriterAction::Truncate {
            keep: self.last_record(),
            removed,
            cut,
        };
        Ok(Some(WriterOp {
            action,
            done: None,
            flushes: None,
            is_cut: true,
        }))
    }

    fn add_cut(&mut self, keep: Option<LogId>) {
        self.flushed = earlier(self.flushed, keep);
        self.cuts.push_back(keep);
        self.cut_count += 1;
    }

    /// Moves the Raft start.
    pub fn purge(&mut self, upto: LogId) -> Option<WriterOp<D>> {
        if self.marker.purged.is_some_and(|purged| purged.index >= upto.index) {
            return None;
        }
        self.marker.purged = Some(upto);
        self.marker.synced = None;
        let beyond = self.last.is_none_or(|last| last.index < upto.index);
        if beyond {
            self.last = Some(upto);
            if let Some(entry) = self.files.back_mut() {
                entry.sealed = true;
            }
        }
        let flushes = beyond.then_some(upto);
        Some(WriterOp {
            action: WriterAction::Marker(self.marker),
            done: None,
            flushes,
            is_cut: false,
        })
    }

    /// Drops the files that end before both `index` and the Raft start, except the last file.
    pub fn remove_before(&mut self, index: u64) -> (Vec<Arc<LogFile<D>>>, Option<WriterOp<D>>) {
        let raft_start = self.marker.purged.map_or(0, |purged| purged.index + 1);
        let index = index.min(raft_start);
        let mut removed = Vec::new();
        while self.files.len() > 1 && self.files[0].next_index() <= index {
            removed.extend(self.files.pop_front().map(|entry| entry.file));
        }
        if removed.is_empty() {
            return (removed, None);
        }
        let first = self.files[0].first_index();
        self.marker.start_offset = self.files[0].file.header.first_offset;
        self.marker.synced = None;
        self.cut_count += 1;
        let begun = self.terms.partition_point(|start| start.index <= first);
        if begun > 0 {
            self.terms.drain(..begun - 1);
            self.terms[0].index = self.terms[0].index.max(first);
        }
        let op = WriterOp {
            action: WriterAction::Marker(self.marker),
            done: None,
            flushes: None,
            is_cut: false,
        };
        (removed, Some(op))
    }

    /// Replaces the log with these files.
    pub fn replace(&mut self, generation: u64, files: Vec<(FileEntry<D>, Vec<LogId>)>, purged: LogId) -> WriterOp<D> {
        self.files.clear();
        self.terms.clear();
        self.tail.clear();
        for (entry, terms) in files {
            self.files.push_back(entry);
            self.add_terms(&terms);
        }
        let start_offset = self
            .files
            .front()
            .map_or(self.end_offset, |entry| entry.file.header.first_offset);
        self.end_offset = self.files.back().map_or(start_offset, FileEntry::end_offset);
        self.marker = Marker {
            generation,
            start_offset,
            purged: Some(purged),
            synced: None,
        };
        self.last = Some(purged);
        self.prepared = None;
        self.prepare_failed = false;
        self.add_cut(Some(purged));
        WriterOp {
            action: WriterAction::Marker(self.marker),
            done: None,
            flushes: Some(purged),
            is_cut: true,
        }
    }

    /// Adds the term starts of the next file.
    pub fn add_terms(&mut self, terms: &[LogId]) {
        for start in terms {
            if self.terms.last().map(|last| last.term) != Some(start.term) {
                self.terms.push(*start);
            }
        }
    }

    /// Returns the term of an entry in the files.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.entry_of(index)?;
        let after = self.terms.partition_point(|start| start.index <= index);
        Some(self.terms[after.checked_sub(1)?].term)
    }

    /// Returns the file that holds this entry.
    pub fn entry_of(&self, index: u64) -> Option<&FileEntry<D>> {
        let after = self.files.partition_point(|entry| entry.first_index() <= index);
        let entry = &self.files[after.checked_sub(1)?];
        (index < entry.next_index()).then_some(entry)
    }

    /// Returns the entry of `file`, unless it was removed.
    pub fn entry_mut(&mut self, file: &Arc<LogFile<D>>) -> Option<&mut FileEntry<D>> {
        self.files.iter_mut().rev().find(|entry| Arc::ptr_eq(&entry.file, file))
    }

    /// Drops the positions of a file whose index has just been written with the records up to `end`. Returns false if a
    /// truncation has changed the file meanwhile.
    pub fn release_positions(&mut self, file: &Arc<LogFile<D>>, end: u32) -> bool {
        let is_settled = self.cuts.is_empty();
        let entry = self
            .entry_mut(file)
            .filter(|entry| is_settled && entry.sealed && entry.end == end);
        entry
            .map(|entry| entry.positions = Positions::InIndex(entry.positions.records()))
            .is_some()
    }

    /// Returns the index of `file`, unless a queued truncation may change it.
    pub fn index_of(&self, file: &Arc<LogFile<D>>) -> Option<FileIndex> {
        let entry = self.files.iter().rev().find(|entry| Arc::ptr_eq(&entry.file, file))?;
        if !self.cuts.is_empty() {
            return None;
        }
        let first = LogId::new(self.term_of(entry.first_index())?, entry.first_index());
        let within = self
            .terms
            .iter()
            .filter(|start| start.index > first.index && start.index < entry.next_index());
        let terms = std::iter::once(first).chain(within.copied()).collect();
        Some(FileIndex {
            offsets: entry.positions.in_memory()?.clone(),
            end: entry.end,
            terms,
        })
    }

    /// Records that the writer completed an operation. Advances `flushed` and returns the waiters to notify.
    pub fn finish(&mut self, flushes: Option<LogId>, is_cut: bool) -> Vec<oneshot::Sender<io::Result<()>>> {
        if is_cut {
            self.cuts.pop_front();
        }
        let Some(flushes) = flushes else { return Vec::new() };
        let mut reached = Some(flushes);
        for cut in &self.cuts {
            reached = earlier(reached, *cut);
        }
        if reached.map(|id| id.index) > self.flushed.map(|id| id.index) {
            self.flushed = reached;
        }
        self.tail.evict(self.flushed.map(|id| id.index));
        let mut woken = Vec::new();
        while let Some(waiting) = self.waiters.first_entry()
            && self.flushed.is_some_and(|flushed| *waiting.key() <= flushed.index)
        {
            woken.extend(waiting.remove());
        }
        woken
    }
}

/// Returns the log id with the lower index.
fn earlier(a: Option<LogId>, b: Option<LogId>) -> Option<LogId> {
    if a.map(|id| id.index) <= b.map(|id| id.index) {
        a
    } else {
        b
    }
}

/// Returns the name of the log directory with this number.
pub(super) fn generation_name(generation: u64) -> String {
    format!("files-{generation}")
}
