//! Installs a snapshot so that a crash at any point leaves either the old replica or the new one.
//!
//! The log and the state are replaced one after the other, and neither may be visible without the other. The marker
//! `snapshot/installing` (the manifest and the directory name, with a checksum) is therefore made durable first. While
//! it exists, opening the replica finishes the installation from the fetched files before anything else reads them.
//! Both parts are verified before anything is replaced. A corrupt snapshot at worst stops the running process: the next
//! startup continues with the old data, and removes the corrupt files so that only these are fetched again.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};

use crate::blocking;
use crate::bytes_reader::BytesReader;
use crate::commit_log::CommitLog;
use crate::commit_log::staged::StagedLog;
use crate::disk::{Disk, DiskFile};
use crate::format::INSTALLATION;
use crate::invariant::is_violation;
use crate::log_id::LogId;
use crate::snapshot::{self, Manifest, SnapshotFiles};
use crate::state_machine::StateMachine;

const MARKER: &str = "installing";
const DAMAGED: &str = "snapshot installation marker is corrupt";

/// Replaces the log and the state with `files`. `directory` is the replica's `snapshot` directory.
pub async fn install<D: Disk, S: StateMachine>(
    disk: &D,
    directory: &Path,
    log: &CommitLog<D>,
    state: &mut S,
    files: &SnapshotFiles,
) -> io::Result<()> {
    write_marker(disk, directory, files).await?;
    // If this state has diverged from the snapshot, the next open finishes the installation, without readers.
    let served = state.applied();
    let finished = finish(disk, directory, log, state, files, served).await;
    finished.inspect_err(|error| {
        if is_violation(error) {
            state.on_contradiction(error);
        }
    })
}

/// Finishes the installation that a crash [`interrupted`], and removes the transfers that cannot be resumed.
pub async fn recover<D: Disk, S: StateMachine>(
    disk: &D,
    directory: &Path,
    interrupted: Option<SnapshotFiles>,
    log: &CommitLog<D>,
    state: &mut S,
) -> io::Result<()> {
    disk.create_folder(directory).await?;
    if let Some(files) = interrupted {
        tracing::info!(last = %files.manifest.last, "finishing an interrupted snapshot installation");
        match finish(disk, directory, log, state, &files, None).await {
            // The fetched files are corrupt and nothing was replaced yet, so keep the old replica.
            Err(error) if error.kind() == io::ErrorKind::InvalidData && log.purged() != Some(files.manifest.last) => {
                tracing::warn!(%error, "failed to install snapshot; fetching its corrupt files again");
                disk.unlink(&directory.join(MARKER)).await?;
                disk.sync_folder(directory).await?;
                remove_corrupt(disk, state, &files).await?;
            }
            outcome => outcome?,
        }
    }
    remove_transfers(disk, directory, Some(directory.join(snapshot::STAGING))).await
}

/// Removes the outgoing and incoming snapshots in `directory`, except the one at `kept`.
pub async fn remove_transfers<D: Disk>(disk: &D, directory: &Path, kept: Option<PathBuf>) -> io::Result<()> {
    for name in disk.list(directory).await.unwrap_or_default() {
        let path = directory.join(&name);
        if (name.starts_with("out-") || name.starts_with("in-")) && Some(&path) != kept.as_ref() {
            snapshot::remove(disk, &path).await?;
        }
    }
    Ok(())
}

/// Removes the corrupt log files of a snapshot, or else its corrupt state, or else all of it.
async fn remove_corrupt<D: Disk, S: StateMachine>(disk: &D, state: &mut S, files: &SnapshotFiles) -> io::Result<()> {
    if let Ok(mut staged) = StagedLog::open(disk, &files.log_directory(), files.manifest.identity).await
        && staged.remove_corrupt().await?
    {
        return Ok(());
    }
    let checkpoint = disk.local_path(&files.state_directory());
    match blocking::in_place(|| state.verify(&checkpoint)) {
        Err(_) => snapshot::remove_part(disk, &files.state_directory()).await,
        Ok(()) => snapshot::remove(disk, &files.directory).await,
    }
}

async fn finish<D: Disk, S: StateMachine>(
    disk: &D,
    directory: &Path,
    log: &CommitLog<D>,
    state: &mut S,
    files: &SnapshotFiles,
    served: Option<LogId>,
) -> io::Result<()> {
    let last = files.manifest.last;
    let checkpoint = disk.local_path(&files.state_directory());
    if log.purged() != Some(last) || log.last() < Some(last) {
        if state.applied() != Some(last) {
            blocking::in_place(|| state.verify(&checkpoint))?;
        }
        log.install_checked(&files.log_directory(), &files.manifest.log, last, served)
            .await?;
    }
    if state.applied() != Some(last) {
        blocking::in_place(|| state.restore(&checkpoint))?;
    }
    disk.unlink(&directory.join(MARKER)).await?;
    disk.sync_folder(directory).await?;
    snapshot::remove(disk, &files.directory).await
}

async fn write_marker<D: Disk>(disk: &D, directory: &Path, files: &SnapshotFiles) -> io::Result<()> {
    let name = files
        .directory
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    let mut body = BytesMut::new();
    body.put_u16(u16::try_from(name.len()).expect("a directory name is short"));
    body.put_slice(name.as_bytes());
    body.put_slice(&files.manifest.encode());
    let body = body.freeze();
    let crc = Bytes::copy_from_slice(&crc32c::crc32c(&body).to_be_bytes());
    let new = directory.join("installing.new");
    disk.unlink_if_there(&new).await?;
    let file = disk.create(&new).await?;
    file.write_at(0, &[crc, body]).await?;
    file.sync().await?;
    disk.rename(&new, &directory.join(MARKER)).await?;
    disk.sync_folder(directory).await
}

/// Returns the snapshot that was being installed when the replica was last open, if any. Changes nothing.
pub async fn interrupted<D: Disk>(disk: &D, directory: &Path) -> io::Result<Option<SnapshotFiles>> {
    let file = match disk.open(&directory.join(MARKER)).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, DAMAGED);
    let length = usize::try_from(file.len().await?).map_err(|_| damaged())?;
    let bytes = file.read_at(0, length).await?;
    let mut reader = BytesReader::new(bytes);
    let crc = reader.u32().map_err(|_| damaged())?;
    let body = reader.bytes(reader.remaining()).map_err(|_| damaged())?;
    if crc32c::crc32c(&body) != crc {
        return Err(damaged());
    }
    // The directory name is short, so its length starts with 0 in the first version.
    INSTALLATION.check_first_byte(body.first().copied().unwrap_or_default())?;
    let mut reader = BytesReader::new(body);
    let name: PathBuf = reader.string().map_err(|_| damaged())?.into();
    let manifest = reader.bytes(reader.remaining()).map_err(|_| damaged())?;
    let manifest = Manifest::decode(manifest).map_err(|error| error.into_io(DAMAGED))?;
    Ok(Some(SnapshotFiles::from_complete(directory.join(name), manifest)))
}
