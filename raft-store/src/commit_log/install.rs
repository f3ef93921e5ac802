//! Links log files into an outgoing snapshot, and installs the files of an incoming snapshot as the log.
//!
//! Files are copied where hard links are unsupported. Received files are linked into a new directory, verified and
//! fsynced before anything changes. Recording that directory in the marker makes them the log, so a crash leaves either
//! the old log or the new one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::file::{FILE_HEADER_BYTES, LogFile, parse_file_name};
use super::positions;
use super::recovery::{read_file_header, remove_files};
use super::scan::scan;
use super::shared::LogShared;
use super::state::{FileEntry, Positions, generation_name};
use super::{LinkedFile, OpenError, writer};
use crate::disk::{Disk, DiskFile, link_or_copy};
use crate::invariant::InvariantViolation;
use crate::log_id::LogId;

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// Links every file with entries up to `upto` into the directory `into`. Returns each file's length up to `upto`.
pub(super) async fn link_files<D: Disk>(
    shared: &Arc<LogShared<D>>,
    into: &Path,
    upto: LogId,
) -> io::Result<Vec<LinkedFile>> {
    let files: Vec<_> = {
        let state = shared.state.lock();
        let files = state.files.iter().filter(|entry| entry.first_index() <= upto.index);
        files
            .map(|entry| (entry.file.clone(), entry.end, entry.next_index()))
            .collect()
    };
    let mut links: Vec<(PathBuf, LinkedFile)> = Vec::new();
    for (file, mut end, next_index) in files {
        if upto.index + 1 < next_index {
            let offsets = positions::load(shared, &file).await?;
            let next = offsets.get((upto.index + 1 - file.header.first_index) as usize);
            end = *next.ok_or_else(|| io::Error::other("the log was truncated while a snapshot was built"))?;
        }
        let (name, bytes) = (file.name.clone(), FILE_HEADER_BYTES + u64::from(end));
        links.push((file.path(), LinkedFile { name, bytes }));
    }
    shared.disk.create_folder(into).await?;
    let mut linked = Vec::with_capacity(links.len());
    for (path, file) in links {
        match link_or_copy(&shared.disk, &path, &into.join(&file.name)).await {
            Ok(()) => linked.push(file),
            // Retention removed the file meanwhile, so the snapshot starts at a later file.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !shared.state.lock().has_file(&file.name) => {
                linked.clear();
            }
            Err(error) => return Err(error),
        }
    }
    shared.disk.sync_folder(into).await?;
    Ok(linked)
}

/// Replaces the log with these files of `staged`, which end with `purged`. Only purges if the log already holds
/// `purged`: it then also holds all earlier entries, and possibly later ones that must be kept.
pub(super) async fn install<D: Disk>(
    shared: &Arc<LogShared<D>>,
    staged: &Path,
    files: &[LinkedFile],
    purged: LogId,
    served: Option<LogId>,
) -> io::Result<()> {
    let (old, present) = {
        let mut state = shared.state.lock();
        if state.marker.purged.is_some_and(|old| old.index >= purged.index) {
            return Ok(());
        }
        let present = state.term_of(purged.index) == Some(purged.term);
        if !present && std::mem::replace(&mut state.installing, true) {
            return Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "a snapshot is being installed",
            ));
        }
        (state.marker.generation, present)
    };
    if present {
        return shared.submit_and_wait(|state| Ok(state.purge(purged))).await;
    }
    let generation = old + 1;
    let directory = shared.directory.join(generation_name(generation));
    let outcome = async {
        let entries = adopt(shared, &directory, staged, files, purged).await?;
        if let Some(served) = served
            && let Some(other) = log_id_in(&entries, served.index).filter(|id| *id != served)
        {
            return Err(InvariantViolation::diverged(served, other).into());
        }
        shared
            .submit_and_wait(|state| Ok(Some(state.replace(generation, entries, purged))))
            .await
    }
    .await;
    shared.state.lock().installing = false;
    outcome?;
    shared.fill.notify_one();
    let old = shared.directory.join(generation_name(old));
    if let Err(error) = remove_files(&shared.disk, &old).await {
        // Removed at the next start.
        tracing::warn!(folder = %old.display(), %error, "failed to remove log files replaced by a snapshot; they will be removed when the replica is reopened");
    }
    Ok(())
}

type Adopted<D> = Vec<(FileEntry<D>, Vec<LogId>)>;

fn log_id_in<D: Disk>(files: &Adopted<D>, index: u64) -> Option<LogId> {
    let (_, terms) = files.iter().find(|(file, _)| index < file.next_index())?;
    let start = terms.iter().rfind(|start| start.index <= index)?;
    Some(LogId::new(start.term, index))
}

/// Links the staged files into their directory, verifies every record, and makes everything durable.
async fn adopt<D: Disk>(
    shared: &Arc<LogShared<D>>,
    directory: &Path,
    staged: &Path,
    files: &[LinkedFile],
    purged: LogId,
) -> io::Result<Adopted<D>> {
    let disk = &shared.disk;
    disk.create_folder(directory).await?;
    for name in disk.list(directory).await? {
        disk.unlink(&directory.join(name)).await?;
    }
    let mut entries: Adopted<D> = Vec::new();
    let mut last: Option<LogId> = None;
    for LinkedFile { name, bytes } in files {
        if parse_file_name(name).is_none() {
            return Err(invalid(format!("not a log file: {name:?}")));
        }
        let path = directory.join(name);
        link_or_copy(disk, &staged.join(name), &path).await?;
        let handle = disk.open(&path).await?;
        let header = read_file_header(&handle, name, shared.identity)
            .await
            .map_err(OpenError::into_io)?;
        if let Some((before, _)) = entries.last() {
            let gap = header
                .previous
                .is_some_and(|previous| last.is_some_and(|last| last.index < previous.index));
            if before.end_offset() != header.first_offset || !(header.previous == last || gap) {
                return Err(invalid(format!("{name} does not follow the previous log file")));
            }
        }
        let end = bytes
            .checked_sub(FILE_HEADER_BYTES)
            .ok_or_else(|| invalid(format!("{name} is too short")))?;
        let found = scan(
            &handle,
            &header,
            shared.seed,
            shared.options.check,
            handle.len().await?,
            Some(end),
        )
        .await?;
        if u64::from(found.index.end) != end || found.index.offsets.is_empty() {
            return Err(invalid(format!("{name} is corrupt: {}", found.stop)));
        }
        last = found.last;
        handle.sync().await?;
        let file = Arc::new(LogFile::new(directory, header, FILE_HEADER_BYTES + end));
        writer::write_index(shared, &file, &found.index.encode(&header)).await?;
        file.indexed.store(true, Ordering::Relaxed);
        let terms = found.index.terms;
        entries.push((
            FileEntry {
                file,
                positions: Positions::InIndex(found.index.offsets.len()),
                end: found.index.end,
                sealed: true,
            },
            terms,
        ));
    }
    if last.is_some_and(|last| last != purged) {
        return Err(invalid(format!(
            "snapshot log files end with {last:?}, expected {purged}"
        )));
    }
    disk.sync_folder(directory).await?;
    disk.sync_folder(&shared.directory).await?;
    Ok(entries)
}
