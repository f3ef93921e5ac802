//! Abstracts the file system: all of this crate's file I/O goes through [`Disk`].
//!
//! [`files`] is the production implementation. Tests use a simulated disk that loses unsynced data
//! (`e2e/simulation/virtual-disk`).

use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

mod appends;
pub mod files;
mod positioned;
pub mod read_budget;
pub mod write_pool;

pub use crate::deprecated::standby;

/// The block size and alignment of direct I/O.
pub const BLOCK_BYTES: u64 = 4096;

/// A file system. Handles are cheap clones.
pub trait Disk: Clone + Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;

    /// Runs the log's writer, or one of its helpers.
    fn spawn_writer(&self, writer: impl Future<Output = ()> + Send + 'static);

    /// Sleeps within a future run by [`Disk::spawn_writer`].
    fn pause(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "is not called: appends no longer block other tasks")]
    fn before_writes(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns how far at most a log file is prefilled ahead of the writer. 0 disables prefilling.
    fn zero_ahead(&self) -> u64 {
        16 << 20
    }

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> impl Future<Output = io::Result<Self::File>> + Send;

    /// Creates a new, empty file; an existing one is an error.
    fn create(&self, path: &Path) -> impl Future<Output = io::Result<Self::File>> + Send;

    /// Lists the names in a directory, sorted.
    fn list(&self, directory: &Path) -> impl Future<Output = io::Result<Vec<String>>> + Send;

    /// Creates a directory and its parents. Succeeds if it already exists.
    fn create_folder(&self, directory: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Removes an empty directory.
    fn remove_folder(&self, directory: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Renames a file or directory, replacing an existing file.
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Unlinks a file.
    fn unlink(&self, path: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Like [`Disk::unlink`], but succeeds if the file does not exist.
    fn unlink_if_there(&self, path: &Path) -> impl Future<Output = io::Result<()>> + Send {
        let unlinked = self.unlink(path);
        async {
            match unlinked.await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                done => done,
            }
        }
    }

    /// Creates a hard link.
    fn hard_link(&self, from: &Path, to: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Makes creations, renames and removals in a directory durable.
    fn sync_folder(&self, directory: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Returns the free and total space of the file system.
    fn space(&self, directory: &Path) -> impl Future<Output = io::Result<DiskSpace>> + Send;

    /// Returns the real path of a directory, for components that do their own I/O, such as the state store.
    fn local_path(&self, directory: &Path) -> PathBuf {
        directory.to_owned()
    }
}

/// The chunk size of a copy.
const COPY_BYTES: u64 = 4 << 20;
/// A copy must leave `1 / FREE_SHARE` of the disk free.
pub(crate) const FREE_SHARE: u64 = 10;

/// Creates a hard link. Falls back to a durable copy if the file system does not support links or has reached its
/// limit.
pub async fn link_or_copy<D: Disk>(disk: &D, from: &Path, to: &Path) -> io::Result<()> {
    match disk.hard_link(from, to).await {
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
            tracing::debug!(from = %from.display(), %error, "failed to create hard link; copying the file instead");
            copy(disk, from, to).await
        }
        done => done,
    }
}

async fn copy<D: Disk>(disk: &D, from: &Path, to: &Path) -> io::Result<()> {
    let (source, target) = (disk.open(from).await?, disk.create(to).await?);
    let length = source.len().await?;
    let space = disk.space(to.parent().unwrap_or(to)).await?;
    if space.free.saturating_sub(length) < space.total / FREE_SHARE {
        return Err(io::Error::new(
            io::ErrorKind::StorageFull,
            "not enough free disk space to copy the file",
        ));
    }
    let mut at = 0;
    while at < length {
        let bytes = source.read_at(at, COPY_BYTES.min(length - at) as usize).await?;
        at += bytes.len() as u64;
        target.write_at(at - bytes.len() as u64, &[bytes]).await?;
    }
    target.sync().await
}

/// Writes zeros through the page cache and fsyncs them.
pub(crate) async fn write_zeros<F: DiskFile + ?Sized>(file: &F, range: Range<u64>) -> io::Result<()> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let lengths = range
        .clone()
        .step_by(ZEROS.len())
        .map(|at| (range.end - at).min(ZEROS.len() as u64));
    let buffers: Vec<Bytes> = lengths
        .map(|length| Bytes::from_static(&ZEROS[..length as usize]))
        .collect();
    file.write_at(range.start, &buffers).await?;
    file.sync().await
}

/// An open file of a [`Disk`]. Dropping it closes it.
#[expect(clippy::len_without_is_empty, reason = "a file is not a collection")]
pub trait DiskFile: Send + Sync + 'static {
    /// Writes the buffers consecutively at `offset`, extending the file if needed. The data may be only in the page
    /// cache on return.
    fn write_at(&self, offset: u64, buffers: &[Bytes]) -> impl Future<Output = io::Result<()>> + Send;

    /// Durably writes the buffers at `offset`, after all earlier appends. The bytes up to the next multiple of
    /// [`BLOCK_BYTES`] may be zeroed. Calls must not overlap, and a failure is permanent.
    fn append_at(&self, offset: u64, buffers: &[Bytes]) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            self.write_at(offset, buffers).await?;
            self.sync().await
        }
    }

    /// Durably zeroes a range that [`DiskFile::append_at`] will write later.
    fn zero_for_appends(&self, range: Range<u64>) -> impl Future<Output = io::Result<()>> + Send {
        write_zeros(self, range)
    }

    /// Drops cached append state. Call it when the last append's final block has changed, or when no append will follow
    /// soon.
    fn forget_appends(&self) {}

    /// Reads exactly `length` bytes at `offset`; past the end is `UnexpectedEof`.
    fn read_at(&self, offset: u64, length: usize) -> impl Future<Output = io::Result<Bytes>> + Send;

    /// Like [`DiskFile::read_at`], for old data that no acknowledgement waits for. It may be delayed in favour of appends.
    fn read_within_budget(&self, offset: u64, length: usize) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.read_at(offset, length)
    }

    /// Makes all previously written data durable. A failure is permanent: never retry it.
    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send;

    /// Sets the length, extending the file with zeros if needed.
    fn set_len(&self, length: u64) -> impl Future<Output = io::Result<()>> + Send;

    /// Returns the current length in bytes.
    fn len(&self) -> impl Future<Output = io::Result<u64>> + Send;
}

/// Free and total bytes of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that can still be written.
    pub free: u64,
    /// Total bytes.
    pub total: u64,
}
