//! Rebuilds a log that fails to open because of corruption, using records from another replica.
//!
//! A corrupt file is rewritten under a temporary name: first its intact prefix, then committed records from the other
//! replicas. It then replaces the old file, so a crash leaves either the corrupt file or the rebuilt one.
//!
//! This replica may have acknowledged everything it had on disk, and may vote again afterwards. The last file must
//! therefore be rebuilt up to the highest index that any readable part of the log mentions, and the other replicas must
//! have committed that index. Every entry up to there is then either committed or never will be. Any other file must
//! end exactly where the next one starts.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::file::{FILE_HEADER_BYTES, FileHeader, LogFile, file_name, index_name, parse_file_name};
use super::marker::Marker;
use super::record::Record;
use super::recovery::{damaged, open_without_files, read_file_header, read_index, rewrite_slots};
use super::repair::encode_record;
use super::scan::{scan, scan_remainder};
use super::shared::LogShared;
use super::source::RecordSource;
use super::state::generation_name;
use super::{LogOptions, OpenError};
use crate::disk::{Disk, DiskFile};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;
use crate::vote::{self, StoredVote};

/// Bytes copied at once.
const COPY_BYTES: u64 = 4 << 20;

/// A log file that was rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuiltFile {
    /// The file name.
    pub file: String,
    /// Index of the first record that came from another replica.
    pub from: u64,
    /// Index of the last one.
    pub to: u64,
}

/// A corrupt file that must be rebuilt.
struct CorruptFile {
    name: String,
    header: FileHeader,
    /// The length of the intact prefix, and its last entry (or the entry before the file).
    good: u32,
    last: Option<LogId>,
    /// Index of the first record that is missing.
    next: u64,
    end: RequiredEnd,
}

/// How far a rebuilt file must extend.
#[derive(Clone, Copy)]
enum RequiredEnd {
    /// Exactly this many bytes of records, the last of which has this log id if it is known.
    At(u64, Option<LogId>),
    /// At least this index.
    Index(u64),
}

fn would_block(message: impl Into<String>) -> OpenError {
    OpenError::Io(io::Error::new(io::ErrorKind::WouldBlock, message.into()))
}

/// See [`super::CommitLog::rebuild`].
pub(super) async fn rebuild<D: Disk>(
    disk: D,
    directory: &Path,
    identity: GroupIdentity,
    options: LogOptions,
    known_synced: Option<LogId>,
    source: &dyn RecordSource,
) -> Result<Vec<RebuiltFile>, OpenError> {
    let (shared, marker) = open_without_files(disk, directory, identity, options).await?;
    rewrite_slots(&shared).await?;
    let directory = shared.directory.join(generation_name(marker.generation));
    let names = shared.disk.list(&directory).await?;
    let mut files = Vec::new();
    for name in names {
        if let Some((offset, index)) = parse_file_name(&name).filter(|(offset, _)| *offset >= marker.start_offset) {
            files.push((name, offset, index));
        }
    }
    if files
        .first()
        .is_none_or(|(_, offset, _)| *offset != marker.start_offset)
    {
        return Err(damaged("log", "the first log file is missing"));
    }
    let known = [known_synced, marker.synced]
        .into_iter()
        .flatten()
        .map(|id| id.index)
        .max();
    let mut rebuilt = Vec::new();
    let mut previous = None;
    for (at, (name, offset, index)) in files.iter().enumerate() {
        let handle = shared.disk.open(&directory.join(name)).await?;
        let (header, header_intact) = match read_file_header(&handle, name, identity).await {
            Ok(header) => (header, true),
            Err(OpenError::Damaged { .. }) => {
                let header = FileHeader {
                    identity,
                    first_offset: *offset,
                    first_index: *index,
                    previous: entry_before(*offset, *index, previous, marker, source).await?,
                };
                (header, false)
            }
            Err(other) => return Err(other),
        };
        let next = files.get(at + 1).map(|(name, offset, _)| (name.as_str(), *offset));
        let (last, corrupt) = inspect_file(&shared, &directory, header, header_intact, next, known).await?;
        previous = last;
        if let Some(corrupt) = corrupt {
            let (last, done) = rebuild_file(&shared, &directory, corrupt, source).await?;
            previous = last;
            tracing::warn!(identity = %shared.identity, file = done.file, from = done.from, to = done.to, "rebuilt corrupt log file from another replica");
            rebuilt.push(done);
        }
    }
    Ok(rebuilt)
}

/// Returns the log id before the first entry of a file.
async fn entry_before(
    first_offset: u64,
    first_index: u64,
    last: Option<LogId>,
    marker: Marker,
    source: &dyn RecordSource,
) -> Result<Option<LogId>, OpenError> {
    let Some(before) = first_index.checked_sub(1).filter(|_| first_offset > 0) else {
        return Ok(None);
    };
    if let Some(known) = [last, marker.purged]
        .into_iter()
        .flatten()
        .find(|id| id.index == before)
    {
        return Ok(Some(known));
    }
    let fetched = source.borrow(before, first_index).await?;
    Ok(fetched.records.first().map(|record| record.log_id))
}

/// Inspects a file. Returns its last intact entry and, if it is corrupt, the part to rebuild.
async fn inspect_file<D: Disk>(
    shared: &LogShared<D>,
    directory: &Path,
    header: FileHeader,
    header_intact: bool,
    next: Option<(&str, u64)>,
    known: Option<u64>,
) -> Result<(Option<LogId>, Option<CorruptFile>), OpenError> {
    let name = file_name(header.first_offset, header.first_index);
    let handle = shared.disk.open(&directory.join(&name)).await?;
    let length = handle.len().await?;
    let wanted = next.map(|(_, offset)| offset - header.first_offset);
    let file = LogFile::new(directory, header, length);
    if header_intact
        && wanted.is_some()
        && let Some(index) = read_index(shared, &file, length, wanted).await?
    {
        let count = index.offsets.len() as u64;
        let last = index
            .last_term()
            .map(|term| LogId::new(term, header.first_index + count - 1));
        return Ok((last, None));
    }
    let scan = scan(&handle, &header, shared.seed, shared.options.check, length, wanted).await?;
    let next_index = header.first_index + scan.index.offsets.len() as u64;
    let last = scan.last.or(header.previous);
    let end = match next {
        Some((next, offset)) => {
            let next_header = match shared.disk.open(&directory.join(next)).await {
                Ok(file) => read_file_header(&file, next, shared.identity).await.ok(),
                Err(_) => None,
            };
            // After a purge beyond the last record, the entry before the next file is not in any file.
            let last = next_header.and_then(|next| next.previous);
            RequiredEnd::At(offset - header.first_offset, last)
        }
        None => {
            let rest = scan_remainder(&handle, &header, shared.seed, length, scan.index.end).await?;
            let held = scan.synced.max(rest.synced).max(known);
            if header_intact && held.is_none_or(|held| held < next_index) {
                // At worst a torn tail.
                return Ok((last, None));
            }
            RequiredEnd::Index(held.max(rest.last).unwrap_or(next_index))
        }
    };
    if let RequiredEnd::At(end, _) = end
        && header_intact
        && u64::from(scan.index.end) == end
    {
        return Ok((last, None));
    }
    let corrupt = CorruptFile {
        name,
        header,
        good: scan.index.end,
        last,
        next: next_index,
        end,
    };
    Ok((last, Some(corrupt)))
}

/// Rewrites the file and returns its last entry.
async fn rebuild_file<D: Disk>(
    shared: &LogShared<D>,
    directory: &Path,
    mut corrupt: CorruptFile,
    source: &dyn RecordSource,
) -> Result<(Option<LogId>, RebuiltFile), OpenError> {
    if !matches_committed(&corrupt, source).await? {
        // The intact prefix holds entries that were never committed, so fetch the whole file.
        corrupt.good = 0;
        corrupt.last = corrupt.header.previous;
        corrupt.next = corrupt.header.first_index;
        if !matches_committed(&corrupt, source).await? {
            return Err(damaged(
                &corrupt.name,
                "the preceding log differs from that of the other replicas",
            ));
        }
    }
    let (path, temporary) = (directory.join(&corrupt.name), directory.join("rebuilt.tmp"));
    shared.disk.unlink_if_there(&temporary).await?;
    let file = shared.disk.create(&temporary).await?;
    file.write_at(0, &[corrupt.header.encode()]).await?;
    copy(&shared.disk.open(&path).await?, &file, u64::from(corrupt.good)).await?;
    let mut vote = None;
    let (mut next, mut last, mut end) = (corrupt.next, corrupt.last, u64::from(corrupt.good));
    loop {
        let missing = match corrupt.end {
            RequiredEnd::At(wanted, _) => end < wanted,
            RequiredEnd::Index(index) => next <= index,
        };
        if !missing {
            break;
        }
        let to = match corrupt.end {
            RequiredEnd::At(..) => u64::MAX,
            RequiredEnd::Index(index) => index + 1,
        };
        let fetched = source.borrow(next, to).await?;
        vote = later(vote, fetched.vote);
        for record in fetched.records {
            let is_past = matches!(corrupt.end, RequiredEnd::At(wanted, _) if end >= wanted);
            if is_past {
                break;
            }
            check_next(&corrupt.name, next, last, &record)?;
            let log_offset = corrupt.header.first_offset + end;
            let bytes = encode_record(shared.seed, log_offset, &record, Some(next));
            file.write_at(FILE_HEADER_BYTES + end, &bytes).await?;
            end += record.stored_bytes();
            last = Some(record.log_id);
            next += 1;
        }
    }
    if let RequiredEnd::At(wanted, known) = corrupt.end {
        let other_end = known.is_some_and(|known| last.is_some_and(|last| last.index == known.index && last != known));
        if end != wanted || other_end {
            return Err(damaged(
                &corrupt.name,
                "the other replicas hold different entries in this range",
            ));
        }
    }
    file.sync().await?;
    save_vote(shared, last, vote).await?;
    shared
        .disk
        .unlink_if_there(&directory.join(index_name(&corrupt.name)))
        .await?;
    shared.disk.sync_folder(directory).await?;
    shared.disk.rename(&temporary, &path).await?;
    shared.disk.sync_folder(directory).await?;
    let rebuilt = RebuiltFile {
        file: corrupt.name,
        from: corrupt.next,
        to: next.saturating_sub(1),
    };
    Ok((last, rebuilt))
}

/// Returns whether the last intact entry matches the entry committed at its index. If so, all earlier entries match
/// too.
async fn matches_committed(corrupt: &CorruptFile, source: &dyn RecordSource) -> Result<bool, OpenError> {
    let Some(last) = corrupt.last else {
        return Ok(true);
    };
    let fetched = source.borrow(last.index, last.index + 1).await?;
    Ok(fetched.records.first().is_some_and(|record| record.log_id == last))
}

fn check_next(name: &str, next: u64, last: Option<LogId>, record: &Record) -> Result<(), OpenError> {
    let id = record.log_id;
    if id.index != next || last.is_some_and(|last| last.term > id.term) || !record.is_intact() {
        return Err(damaged(name, "the fetched records are out of order or corrupt"));
    }
    Ok(())
}

async fn copy<F: DiskFile>(from: &F, to: &F, bytes: u64) -> io::Result<()> {
    let mut done = 0;
    while done < bytes {
        let length = (bytes - done).min(COPY_BYTES);
        let part: Bytes = from.read_at(FILE_HEADER_BYTES + done, length as usize).await?;
        to.write_at(FILE_HEADER_BYTES + done, &[part]).await?;
        done += length;
    }
    Ok(())
}

fn later(a: Option<StoredVote>, b: Option<StoredVote>) -> Option<StoredVote> {
    if a.map(|vote| vote.term) >= b.map(|vote| vote.term) {
        a
    } else {
        b
    }
}

/// Ensures that the vote is not older than the last entry. This replica cannot have voted in a term that it never saw,
/// so it can safely adopt the vote of the replica that supplied the entries.
async fn save_vote<D: Disk>(
    shared: &LogShared<D>,
    last: Option<LogId>,
    vote: Option<StoredVote>,
) -> Result<(), OpenError> {
    let (term, own) = (last.map_or(0, |last| last.term), shared.state.lock().vote);
    if own.is_some_and(|own| own.term >= term) {
        return Ok(());
    }
    let Some(vote) = vote.filter(|vote| vote.term >= term) else {
        return Err(would_block("the source replica's vote is older than its entries"));
    };
    let idle = shared.state.lock().idle.take();
    let Some(mut idle) = idle else {
        return Err(OpenError::Io(super::ops::closed()));
    };
    idle.vote.write(&vote::encode(Some(vote))).await?;
    let mut state = shared.state.lock();
    state.vote = Some(vote);
    state.idle = Some(idle);
    Ok(())
}
