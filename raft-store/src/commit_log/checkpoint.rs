//! Stores a checkpoint of the last log file: an index of its synced records, so that startup does not have to read
//! them.
//!
//! The checkpoint has the layout of an index ([`super::index`]) and is stored next to the log files. It is derived data
//! and is not fsynced: if it is missing, torn or belongs to another file, the log file is scanned from the start.
//!
//! Invariant: it holds the correct positions of the applied entries. Later entries may be replaced, so a truncation
//! removes it, as does every startup, which may truncate a torn tail. If the file is long enough, a successful startup
//! writes a new one, and so does the first append after a truncation.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::file::{FileHeader, LogFile};
use super::index::{self, FileIndex};
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};
use crate::log_id::LogId;

const NAME: &str = "checkpoint";
const TEMPORARY: &str = "checkpoint.tmp";

/// Writes a checkpoint of the records of `file` up to `synced`. A failure only slows down the next startup.
pub(super) async fn save<D: Disk>(shared: &LogShared<D>, file: &Arc<LogFile<D>>, synced: LogId) {
    let Some(mut index) = shared.state.lock().index_of(file) else {
        return;
    };
    index.truncate(&file.header, synced.index + 1);
    if let Err(error) = write(&shared.disk, &file.directory, &file.header, &index).await {
        tracing::warn!(identity = %shared.identity, %error, "failed to write log checkpoint; the next startup may be slower");
    }
}

async fn write<D: Disk>(disk: &D, directory: &Path, header: &FileHeader, index: &FileIndex) -> io::Result<()> {
    let temporary = directory.join(TEMPORARY);
    disk.unlink_if_there(&temporary).await?;
    let file = disk.create(&temporary).await?;
    file.write_at(0, &[index.encode(header)]).await?;
    disk.rename(&temporary, &directory.join(NAME)).await
}

/// Reads the checkpoint, if it is intact and belongs to the log file with this header.
pub(super) async fn read<D: Disk>(disk: &D, directory: &Path, header: &FileHeader) -> io::Result<Option<FileIndex>> {
    index::read(disk, &directory.join(NAME), header).await
}

/// Removes the checkpoint durably.
pub(super) async fn remove<D: Disk>(disk: &D, directory: &Path) -> io::Result<()> {
    match disk.unlink(&directory.join(NAME)).await {
        Ok(()) => disk.sync_folder(directory).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
