//! Recovers a log on open: loads its files, truncates a torn tail, and reports corruption without truncating it.
//!
//! Only the last log file is scanned, and only the part that its checkpoint does not cover or the state has not
//! applied. Of the other files only the headers and the starts of their indexes are read, and each is checked against its
//! neighbors.
//!
//! The tail of the last file is *torn* if the first unreadable record was never known to be durable. Every record
//! stores the highest durable index at the time it was written, and records after the bad one are inspected too, so the
//! sectors of an unfinished write may be lost in any order. Otherwise the file is *corrupt*: a record that was fsynced,
//! and perhaps acknowledged, is unreadable. The log then fails to open and no record is changed. The caller rebuilds it
//! from other replicas ([`super::rebuild`]) or rejoins as a new replica.
//!
//! Everything is read before anything is written, so data from a newer release causes an error
//! ([`crate::format::NewerFormat`]) and leaves the log unchanged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::file::{FILE_HEADER_BYTES, FileHeader, LogFile, file_name, index_name, parse_file_name};
use super::index::{self, FileIndex, IndexSummary};
use super::marker::Marker;
use super::ops::IdleWriter;
use super::record::checksum_seed;
use super::scan::{FileScan, scan_after, scan_remainder};
use super::shared::LogShared;
use super::slots::Slots;
use super::state::{CommitLogState, FileEntry, Positions, generation_name};
use super::tail::Tail;
use super::writer::write_index;
use super::{LogOptions, OpenError, checkpoint};
use crate::disk::{Disk, DiskFile};
use crate::format::Unreadable;
use crate::identity::GroupIdentity;
use crate::log_id::LogId;
use crate::vote;

/// The chunk size for rewriting records.
const REWRITE_BYTES: u32 = 4 << 20;

const VOTE_FILE: &str = "vote";
const MARKER_FILE: &str = "marker";

pub(super) fn damaged(file: &str, reason: &'static str) -> OpenError {
    OpenError::Damaged {
        file: file.to_owned(),
        log_offset: None,
        log_index: None,
        reason,
    }
}

/// Converts a decoding error of `file` to an [`OpenError`].
fn unreadable(error: Unreadable, file: &str, reason: &'static str) -> OpenError {
    match error {
        Unreadable::Damaged => damaged(file, reason),
        Unreadable::Newer(newer) => OpenError::Io(newer.into()),
    }
}

/// A log file that was inspected but not yet modified.
struct InspectedFile<D: Disk> {
    file: LogFile<D>,
    length: u64,
    /// The end of the file according to the next file's header.
    expected_end: Option<u64>,
    content: FileContent,
}

/// The records of a file, from its index or from a scan.
enum FileContent {
    Indexed(IndexSummary),
    Scanned(FileScan),
}

/// A recovered log file and its index.
struct RecoveredFile<D: Disk> {
    entry: FileEntry<D>,
    terms: Vec<LogId>,
    last: Option<LogId>,
}

impl<D: Disk> RecoveredFile<D> {
    fn sealed(file: LogFile<D>, IndexSummary { records, end, terms }: IndexSummary) -> Self {
        file.indexed.store(true, Ordering::Relaxed);
        let last_index = file.header.first_index + records as u64 - 1;
        Self {
            last: terms.last().map(|start| LogId::new(start.term, last_index)),
            entry: FileEntry {
                file: Arc::new(file),
                positions: Positions::InIndex(records),
                end,
                sealed: true,
            },
            terms,
        }
    }
}

/// Opens or creates the log in `directory`.
pub(super) async fn open<D: Disk>(
    disk: D,
    directory: &Path,
    identity: GroupIdentity,
    options: LogOptions,
    known_synced: Option<LogId>,
) -> Result<LogShared<D>, OpenError> {
    let (shared, marker) = open_without_files(disk, directory, identity, options).await?;
    load_files(&shared, marker, known_synced).await?;
    replace_checkpoint(&shared).await;
    Ok(shared)
}

/// Replaces the checkpoint that [`load_files`] has removed. The follower of an idle Raft group appends nothing, so its next
/// startup would otherwise scan the whole last file.
async fn replace_checkpoint<D: Disk>(shared: &LogShared<D>) {
    let (file, synced) = {
        let mut state = shared.state.lock();
        let (Some(last), Some(synced)) = (state.files.back(), state.last_record()) else {
            return;
        };
        let (file, end) = (last.file.clone(), FILE_HEADER_BYTES + u64::from(last.end));
        if end < shared.options.checkpoint_bytes {
            return;
        }
        state.idle.as_mut().expect("the writer has not started").checkpointed = end;
        (file, synced)
    };
    checkpoint::save(shared, &file, synced).await;
}

/// Opens the vote and the marker of a log, without its records. Call [`rewrite_slots`] before relying on either.
pub(super) async fn open_without_files<D: Disk>(
    disk: D,
    directory: &Path,
    identity: GroupIdentity,
    options: LogOptions,
) -> Result<(LogShared<D>, Marker), OpenError> {
    let (vote_slots, vote, marker_slots, marker) = open_slots(&disk, directory, identity).await?;
    let state = CommitLogState {
        files: VecDeque::new(),
        tail: Tail::new(options.tail_bytes),
        terms: Vec::new(),
        last: marker.purged,
        flushed: None,
        vote,
        marker,
        end_offset: marker.start_offset,
        cut_count: 0,
        cuts: VecDeque::new(),
        queue: VecDeque::new(),
        waiters: BTreeMap::new(),
        failure: None,
        closing: false,
        installing: false,
        writer_ended: false,
        unsynced: false,
        idle: Some(IdleWriter {
            vote: vote_slots,
            marker: marker_slots,
            marker_value: marker,
            last_record: None,
            checkpointed: 0,
        }),
        active: None,
        prepared: None,
        prepare_failed: false,
    };
    Ok((
        LogShared::new(disk, directory.to_owned(), identity, options, state),
        marker,
    ))
}

/// Makes the vote and the marker durable with the values that were read.
pub(super) async fn rewrite_slots<D: Disk>(shared: &LogShared<D>) -> io::Result<()> {
    let idle = shared.state.lock().idle.take();
    let mut idle = idle.ok_or_else(super::ops::closed)?;
    idle.vote.write_again().await?;
    idle.marker.write_again().await?;
    shared.state.lock().idle = Some(idle);
    Ok(())
}

type OpenSlots<F> = (Slots<F>, Option<vote::StoredVote>, Slots<F>, Marker);

/// Opens the vote and the marker, or creates a new log. The marker is created last and shows that creation is complete.
async fn open_slots<D: Disk>(
    disk: &D,
    directory: &Path,
    identity: GroupIdentity,
) -> Result<OpenSlots<D::File>, OpenError> {
    disk.create_folder(directory).await?;
    let names = disk.list(directory).await?;
    let (vote_path, marker_path) = (directory.join(VOTE_FILE), directory.join(MARKER_FILE));
    let has_vote = names.iter().any(|name| name == VOTE_FILE);
    if names.iter().any(|name| name == MARKER_FILE) {
        if !has_vote {
            return Err(damaged(VOTE_FILE, "missing"));
        }
        let (vote_slots, value) = Slots::open(disk, &vote_path, identity).await?;
        let vote = vote::decode(&value).map_err(|error| unreadable(error, VOTE_FILE, "not a vote"))?;
        let (marker_slots, value) = Slots::open(disk, &marker_path, identity).await?;
        let marker = Marker::decode(&value).map_err(|error| unreadable(error, MARKER_FILE, "not a marker"))?;
        disk.sync_folder(directory).await?;
        return Ok((vote_slots, vote, marker_slots, marker));
    }
    // No marker: a new log, or one whose creation was interrupted before it stored anything.
    if has_vote {
        let (_, value) = Slots::open(disk, &vote_path, identity).await?;
        let vote = vote::decode(&value).map_err(|error| unreadable(error, VOTE_FILE, "not a vote"))?;
        if vote.is_some() {
            return Err(damaged(MARKER_FILE, "missing"));
        }
        disk.unlink(&vote_path).await?;
    }
    let marker = Marker::default();
    let files = directory.join(generation_name(marker.generation));
    disk.create_folder(&files).await?;
    if disk
        .list(&files)
        .await?
        .iter()
        .any(|name| parse_file_name(name).is_some())
    {
        return Err(damaged(MARKER_FILE, "missing"));
    }
    let vote_slots = Slots::create(disk, &vote_path, identity, &vote::encode(None)).await?;
    disk.sync_folder(directory).await?;
    let marker_slots = Slots::create(disk, &marker_path, identity, &marker.encode()).await?;
    disk.sync_folder(directory).await?;
    if let Some(parent) = directory.parent() {
        disk.sync_folder(parent).await?;
    }
    Ok((vote_slots, None, marker_slots, marker))
}

/// Removes temporary files, and log directories that a snapshot replaced or left incomplete.
async fn remove_leftovers<D: Disk>(disk: &D, directory: &Path, generation: u64) -> io::Result<()> {
    let current = generation_name(generation);
    for name in disk.list(directory).await? {
        if name.ends_with(".tmp") {
            disk.unlink(&directory.join(&name)).await?;
        }
        if name.starts_with("files-") && name != current {
            remove_files(disk, &directory.join(name)).await?;
        }
    }
    Ok(())
}

/// Removes a directory and its files.
pub(super) async fn remove_files<D: Disk>(disk: &D, directory: &Path) -> io::Result<()> {
    for name in disk.list(directory).await? {
        disk.unlink(&directory.join(name)).await?;
    }
    disk.remove_folder(directory).await
}

async fn load_files<D: Disk>(
    shared: &LogShared<D>,
    marker: Marker,
    known_synced: Option<LogId>,
) -> Result<(), OpenError> {
    let directory = shared.directory.join(generation_name(marker.generation));
    let (names, leftovers) = list_directory(shared, &directory, marker).await?;
    // The caller's entry may have been purged beyond the last record; the marker's entry always refers to a record.
    let needed = known_synced.filter(|known| marker.purged.is_none_or(|purged| purged.index < known.index));
    let known = needed.max_by_index(marker.synced);
    let mut found: Vec<RecoveredFile<D>> = Vec::new();
    let mut headers = Vec::new();
    for name in &names {
        headers.push(read_header(shared, &directory, name).await?);
    }
    if headers
        .first()
        .is_some_and(|header| header.first_offset != marker.start_offset)
    {
        return Err(damaged(&names[0], "earlier log files are missing"));
    }
    let mut inspected = Vec::with_capacity(headers.len());
    for (at, header) in headers.iter().enumerate() {
        inspected.push(inspect_file(shared, &directory, *header, headers.get(at + 1), known_synced).await?);
    }
    rewrite_slots(shared).await?;
    remove_leftovers(&shared.disk, &shared.directory, marker.generation).await?;
    for name in leftovers {
        shared.disk.unlink(&directory.join(name)).await?;
    }
    for inspected in inspected {
        if let Some(previous) = found.last() {
            check_follows(&inspected.file, previous, marker)?;
        }
        let path = inspected.file.path();
        match load_file(shared, inspected, known).await? {
            Some(file) => found.push(file),
            // The file was created, but a crash occurred before its first record was durable.
            None => shared.disk.unlink(&path).await?,
        }
    }
    shared.disk.sync_folder(&directory).await?;
    let mut state = shared.state.lock();
    for RecoveredFile { entry, terms, last } in found {
        state.add_terms(&terms);
        state.last = last.max_by_index(state.last);
        if !entry.sealed {
            state.active = Some(entry.file.clone());
        }
        state.files.push_back(entry);
    }
    if let Some(end_offset) = state.files.back().map(FileEntry::end_offset) {
        state.end_offset = end_offset;
    }
    if state
        .files
        .back()
        .is_some_and(|entry| Some(entry.next_index()) != state.next_index())
    {
        // Purged beyond the last record: the next one starts a file.
        let entry = state.files.back_mut().expect("just seen");
        entry.sealed = true;
    }
    state.flushed = state.last;
    let last_record = state.last_record();
    if let Some(idle) = &mut state.idle {
        idle.last_record = last_record;
    }
    if let Some(known) = known_synced {
        check_known(&state, known, |term| term == known.term)?;
    }
    if let Some(known) = marker.synced {
        // A rebuilt log holds the committed entry at that index, which may have a later term.
        check_known(&state, known, |term| term >= known.term)?;
    }
    Ok(())
}

trait MaxByIndex {
    fn max_by_index(self, other: Self) -> Self;
}

impl MaxByIndex for Option<LogId> {
    fn max_by_index(self, other: Self) -> Self {
        if self.map(|id| id.index) >= other.map(|id| id.index) {
            self
        } else {
            other
        }
    }
}

/// Checks that an entry known to be durable still exists, unless it was purged.
fn check_known<D: Disk>(
    state: &CommitLogState<D>,
    known: LogId,
    is_right: impl Fn(u64) -> bool,
) -> Result<(), OpenError> {
    if state.marker.purged.is_some_and(|purged| purged.index >= known.index) {
        return Ok(());
    }
    if state.term_of(known.index).is_some_and(is_right) {
        return Ok(());
    }
    Err(OpenError::Damaged {
        file: state
            .files
            .back()
            .map(|entry| entry.file.name.clone())
            .unwrap_or_default(),
        log_offset: Some(state.end_offset),
        log_index: Some(known.index),
        reason: "an entry known to be durable is missing",
    })
}

/// Lists the log files in order, and the files that startup removes: the checkpoint and crash leftovers.
async fn list_directory<D: Disk>(
    shared: &LogShared<D>,
    directory: &Path,
    marker: Marker,
) -> io::Result<(Vec<String>, Vec<String>)> {
    let names = shared.disk.list(directory).await?;
    let is_kept =
        |name: &String| parse_file_name(name).is_some_and(|(first_offset, _)| first_offset >= marker.start_offset);
    let (kept, others): (Vec<String>, Vec<String>) = names.into_iter().partition(is_kept);
    let indexes: BTreeSet<String> = kept.iter().map(|name| index_name(name)).collect();
    let leftovers = others.into_iter().filter(|name| !indexes.contains(name)).collect();
    Ok((kept, leftovers))
}

async fn read_header<D: Disk>(shared: &LogShared<D>, directory: &Path, name: &str) -> Result<FileHeader, OpenError> {
    let file = shared.disk.open(&directory.join(name)).await?;
    read_file_header(&file, name, shared.identity).await
}

/// Reads the header of the log file `name`, and checks that it is intact and matches the name and the Raft group.
pub(super) async fn read_file_header<F: DiskFile>(
    file: &F,
    name: &str,
    identity: GroupIdentity,
) -> Result<FileHeader, OpenError> {
    if file.len().await? < FILE_HEADER_BYTES {
        return Err(damaged(name, "file is shorter than its header"));
    }
    let bytes = file.read_at(0, FILE_HEADER_BYTES as usize).await?;
    let header = FileHeader::decode(&bytes).map_err(|error| unreadable(error, name, "invalid file header"))?;
    if header.identity != identity {
        return Err(OpenError::Foreign {
            file: name.to_owned(),
            found: header.identity,
        });
    }
    if parse_file_name(name) != Some((header.first_offset, header.first_index)) {
        return Err(damaged(name, "file name does not match the header"));
    }
    Ok(header)
}

/// Checks that a file starts where the previous one ends, or after a purge beyond that point.
fn check_follows<D: Disk>(file: &LogFile<D>, previous: &RecoveredFile<D>, marker: Marker) -> Result<(), OpenError> {
    let header = &file.header;
    let end = previous.entry.end_offset();
    let after_purge = header.previous.is_some_and(|before| {
        marker.purged.is_some_and(|purged| before.index <= purged.index)
            && previous.last.is_some_and(|last| last.index < before.index)
    });
    if header.first_offset != end || !(header.previous == previous.last || after_purge) {
        return Err(damaged(&file.name, "does not follow the previous log file"));
    }
    Ok(())
}

/// Reads a log file's index, or scans the file.
async fn inspect_file<D: Disk>(
    shared: &LogShared<D>,
    directory: &Path,
    header: FileHeader,
    next: Option<&FileHeader>,
    applied: Option<LogId>,
) -> io::Result<InspectedFile<D>> {
    let name = file_name(header.first_offset, header.first_index);
    let handle = shared.disk.open(&directory.join(name)).await?;
    let length = handle.len().await?;
    let file = LogFile::new(directory, header, length);
    let expected_end = next.map(|next| next.first_offset - header.first_offset);
    let mut summary = match next {
        Some(next) => index::read_summary(&shared.disk, &file.index_path(), &header, next).await,
        None => None,
    };
    if summary
        .as_ref()
        .is_none_or(|summary| FILE_HEADER_BYTES + u64::from(summary.end) > length)
    {
        summary = read_index(shared, &file, length, expected_end)
            .await?
            .map(IndexSummary::from);
    }
    let content = match summary {
        Some(summary) => FileContent::Indexed(summary),
        None => {
            let skipped = match (next, applied) {
                (None, Some(applied)) => checkpointed_prefix(shared, &file, length, applied).await?,
                _ => FileIndex::default(),
            };
            let (seed, check) = (shared.seed, shared.options.check);
            FileContent::Scanned(scan_after(skipped, &handle, &header, seed, check, length, expected_end).await?)
        }
    };
    Ok(InspectedFile {
        file,
        length,
        expected_end,
        content,
    })
}

/// Returns the records of the last file that need no scan. Unapplied records are scanned even if the checkpoint covers
/// them: corruption or an entry from a newer release must be detected before the replica votes.
async fn checkpointed_prefix<D: Disk>(
    shared: &LogShared<D>,
    file: &LogFile<D>,
    length: u64,
    applied: LogId,
) -> io::Result<FileIndex> {
    let checkpoint = checkpoint::read(&shared.disk, &file.directory, &file.header).await?;
    let mut index = checkpoint
        .filter(|index| ends_within(index, length))
        .unwrap_or_default();
    index.truncate(&file.header, applied.index + 1);
    Ok(index)
}

/// Recovers one log file and makes it durable. Returns `None` for a last file without records.
async fn load_file<D: Disk>(
    shared: &LogShared<D>,
    inspected: InspectedFile<D>,
    known: Option<LogId>,
) -> Result<Option<RecoveredFile<D>>, OpenError> {
    let InspectedFile {
        file,
        length,
        expected_end,
        content,
    } = inspected;
    let header = file.header;
    let scan = match content {
        FileContent::Scanned(scan) => scan,
        FileContent::Indexed(summary) => return Ok(Some(RecoveredFile::sealed(file, summary))),
    };
    let handle = shared.disk.open(&file.path()).await?;
    rewrite_unsynced(&handle, &scan).await?;
    if let Some(end) = expected_end {
        if u64::from(scan.index.end) != end {
            return Err(damaged_record(&file, &scan));
        }
        write_index(shared, &file, &scan.index.encode(&header)).await?;
        return Ok(Some(RecoveredFile::sealed(file, scan.index.into())));
    }
    // Any index that the last file still has is unusable.
    shared.disk.unlink_if_there(&file.index_path()).await?;
    truncate_torn_tail(&handle, &file, &scan, length, known).await?;
    if scan.index.offsets.is_empty() {
        return Ok(None);
    }
    file.set_handle(handle);
    let FileScan { index, last, .. } = scan;
    Ok(Some(RecoveredFile {
        entry: FileEntry {
            file: Arc::new(file),
            positions: Positions::InMemory(index.offsets),
            end: index.end,
            sealed: false,
        },
        terms: index.terms,
        last,
    }))
}

/// Rewrites and fsyncs records that may exist only in the page cache. A killed process leaves its last write there, and
/// after a failed fsync the kernel treats pages as clean that never reached the disk.
async fn rewrite_unsynced<F: DiskFile>(handle: &F, scan: &FileScan) -> io::Result<()> {
    let Some(last) = scan.last else {
        return handle.sync().await;
    };
    let first = last.index + 1 - scan.index.offsets.len() as u64;
    let synced = scan.synced.map_or(0, |synced| (synced + 1).saturating_sub(first));
    let synced = usize::try_from(synced).unwrap_or(usize::MAX);
    let mut from = scan.index.offsets.get(synced).copied().unwrap_or(scan.index.end);
    while from < scan.index.end {
        let length = (scan.index.end - from).min(REWRITE_BYTES);
        let position = FILE_HEADER_BYTES + u64::from(from);
        let bytes = handle.read_at(position, length as usize).await?;
        handle.write_at(position, &[bytes]).await?;
        from += length;
    }
    handle.sync().await
}

fn damaged_record<D: Disk>(file: &LogFile<D>, scan: &FileScan) -> OpenError {
    OpenError::Damaged {
        file: file.name.clone(),
        log_offset: Some(file.header.first_offset + u64::from(scan.index.end)),
        log_index: Some(file.header.first_index + scan.index.offsets.len() as u64),
        reason: scan.stop,
    }
}

/// Reads the index file, if it is consistent with the log file and the next one.
pub(super) async fn read_index<D: Disk>(
    shared: &LogShared<D>,
    file: &LogFile<D>,
    length: u64,
    expected_end: Option<u64>,
) -> io::Result<Option<FileIndex>> {
    let Some(index) = index::read(&shared.disk, &file.index_path(), &file.header).await? else {
        return Ok(None);
    };
    let fits = ends_within(&index, length) && expected_end.is_none_or(|end| end == u64::from(index.end));
    Ok(fits.then_some(index))
}

fn ends_within(index: &FileIndex, file_length: u64) -> bool {
    FILE_HEADER_BYTES + u64::from(index.end) <= file_length
}

/// Truncates a torn tail of the last file. Fails if the tail is corrupt rather than torn.
async fn truncate_torn_tail<D: Disk>(
    handle: &D::File,
    file: &LogFile<D>,
    scan: &FileScan,
    length: u64,
    known: Option<LogId>,
) -> Result<(), OpenError> {
    let seed = checksum_seed(file.header.identity);
    let rest = scan_remainder(handle, &file.header, seed, length, scan.index.end).await?;
    let next = file.header.first_index + scan.index.offsets.len() as u64;
    let synced = scan.synced.max(rest.synced).max(known.map(|known| known.index));
    if synced.is_some_and(|synced| synced >= next) {
        return Err(damaged_record(file, scan));
    }
    let end = FILE_HEADER_BYTES + u64::from(scan.index.end);
    if rest.dirty {
        tracing::warn!(
            file = file.name,
            next,
            reason = scan.stop,
            bytes = length - end,
            "truncated torn log tail"
        );
        handle.set_len(end).await?;
        handle.sync().await?;
        file.space.set(end, end);
    } else {
        file.space.set(end, length);
    }
    Ok(())
}
