//! Implements [`Disk`] on the local file system.
//!
//! Calls run on a blocking pool, so that a slow disk never blocks a worker. Only short reads that the page
//! cache can serve run inline.

use std::fs::{File, OpenOptions};
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};
use tokio::runtime::Handle;
use tokio::task::coop::consume_budget;

use super::appends::{DirectAppender, zero_blocks};
use super::positioned::{read_exact_at, write_all_at};
use super::read_budget::ReadBudget;
use super::write_pool::WritePool;
use super::{Disk, DiskFile, DiskSpace, write_zeros};

/// Longer reads always use the blocking pool: two thread switches cost little compared with the copy.
const CACHED_READ_BYTES_MAX: usize = 512 << 10;
/// A read this long is assumed to be sequential, as during catch-up or startup, and triggers read-ahead.
const SEQUENTIAL_READ_BYTES: usize = 2 << 20;

/// The number of bytes read per unit of Tokio's cooperative budget. A task yields after about a hundred units.
const STEP_BYTES: usize = 16 << 10;

/// Receives the duration of each file fsync.
type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// The local file system. Paths are used as they are.
#[derive(Clone, Default)]
pub struct FileDisk {
    synced: Option<SyncObserver>,
    write_pool: Option<WritePool>,
    read_budget: Option<ReadBudget>,
}

impl std::fmt::Debug for FileDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileDisk").finish_non_exhaustive()
    }
}

impl FileDisk {
    /// Creates a disk that reports the duration of each file fsync to `synced`.
    pub fn observed(synced: impl Fn(Duration) + Send + Sync + 'static) -> Self {
        Self {
            synced: Some(Arc::new(synced)),
            ..Self::default()
        }
    }

    /// Runs the writers of logs on the pool's runtime, and file modifications on its threads.
    #[must_use]
    pub fn with_write_pool(self, write_pool: Option<WritePool>) -> Self {
        Self { write_pool, ..self }
    }

    /// Limits the reads of [`DiskFile::read_within_budget`] that the page cache cannot serve.
    #[must_use]
    pub fn with_read_budget(self, budget: ReadBudget) -> Self {
        let read_budget = Some(budget);
        Self { read_budget, ..self }
    }

    fn opened(&self, file: File) -> OpenFile {
        OpenFile {
            appends: Arc::default(),
            file: Arc::new(BackgroundClose(Some(file))),
            disk: self.clone(),
        }
    }

    /// Runs a call that modifies the file system.
    async fn run_write<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match &self.write_pool {
            Some(pool) => pool.threads.spawn_blocking(call).await?,
            None => blocking(call).await,
        }
    }

    /// Runs a call that ends with an fsync, and reports its duration.
    async fn sync(&self, call: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let started = Instant::now();
        let (outcome, took) = self.run_write(move || Ok(timed(call))).await?;
        if let Some(synced) = &self.synced {
            // A simulated disk adds its latency before the call.
            let is_simulated = crate::blocking::is_single_threaded();
            synced(if is_simulated { started.elapsed() } else { took });
        }
        outcome
    }
}

/// Runs `call` on the runtime's blocking pool, or here if there is no runtime.
async fn blocking<T: Send + 'static>(call: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    if Handle::try_current().is_err() {
        return call();
    }
    match crate::blocking::spawn(call).await {
        // The runtime is shutting down and will drop this task next. This is not a disk failure.
        Err(ended) if ended.is_cancelled() => std::future::pending().await,
        ended => ended?,
    }
}

/// Times only the call, because the wait for a thread is not disk latency.
fn timed<T>(call: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    (call(), started.elapsed())
}

impl Disk for FileDisk {
    type File = OpenFile;

    fn spawn_writer(&self, writer: impl Future<Output = ()> + Send + 'static) {
        drop(match &self.write_pool {
            Some(pool) => pool.runtime.spawn(writer),
            None => tokio::spawn(writer),
        });
    }

    async fn pause(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn open(&self, path: &Path) -> io::Result<OpenFile> {
        let path = path.to_owned();
        let opened = blocking(move || OpenOptions::new().read(true).write(true).open(path)).await;
        opened.map(|file| self.opened(file))
    }

    async fn create(&self, path: &Path) -> io::Result<OpenFile> {
        let path = path.to_owned();
        let created = self
            .run_write(move || OpenOptions::new().read(true).write(true).create_new(true).open(path))
            .await;
        created.map(|file| self.opened(file))
    }

    async fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let directory = directory.to_owned();
        blocking(move || {
            let mut names = Vec::new();
            for entry in std::fs::read_dir(directory)? {
                // This crate never creates non-UTF-8 names.
                if let Ok(name) = entry?.file_name().into_string() {
                    names.push(name);
                }
            }
            names.sort();
            Ok(names)
        })
        .await
    }

    async fn create_folder(&self, directory: &Path) -> io::Result<()> {
        let directory = directory.to_owned();
        self.run_write(move || {
            let missing: Vec<&Path> = directory.ancestors().take_while(|part| !part.exists()).collect();
            std::fs::create_dir_all(&directory)?;
            // Make the new directory entries durable.
            for part in missing {
                let parent = part.parent().filter(|parent| !parent.as_os_str().is_empty());
                std::fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
            }
            Ok(())
        })
        .await
    }

    async fn remove_folder(&self, directory: &Path) -> io::Result<()> {
        let directory = directory.to_owned();
        self.run_write(move || std::fs::remove_dir(directory)).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.run_write(move || std::fs::rename(from, to)).await
    }

    async fn unlink(&self, path: &Path) -> io::Result<()> {
        let path = path.to_owned();
        self.run_write(move || std::fs::remove_file(path)).await
    }

    async fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.run_write(move || std::fs::hard_link(from, to)).await
    }

    async fn sync_folder(&self, directory: &Path) -> io::Result<()> {
        let directory = if directory.as_os_str().is_empty() {
            PathBuf::from(".")
        } else {
            directory.to_owned()
        };
        self.run_write(move || File::open(directory)?.sync_all()).await
    }

    async fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let directory = directory.to_owned();
        blocking(move || {
            let levels = rustix::fs::statvfs(&directory)?;
            Ok(DiskSpace {
                free: levels.f_bavail.saturating_mul(levels.f_frsize),
                total: levels.f_blocks.saturating_mul(levels.f_frsize),
            })
        })
        .await
    }
}

/// A file of the local file system.
pub struct OpenFile {
    /// Declared first, so that its direct I/O handle is not the last one to be closed.
    appends: Arc<Mutex<DirectAppender>>,
    file: Arc<BackgroundClose>,
    disk: FileDisk,
}

/// A file that is closed on the blocking pool: the last close of a removed file frees its blocks, and waits for the disk.
#[derive(Debug)]
struct BackgroundClose(Option<File>);

impl Deref for BackgroundClose {
    type Target = File;

    fn deref(&self) -> &File {
        self.0.as_ref().expect("it is taken only in drop")
    }
}

impl Drop for BackgroundClose {
    fn drop(&mut self) {
        if let (Ok(runtime), false) = (Handle::try_current(), crate::blocking::is_single_threaded()) {
            let file = self.0.take();
            drop(runtime.spawn_blocking(move || drop(file)));
        }
    }
}

impl std::fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OpenFile").field(&self.file).finish()
    }
}

impl OpenFile {
    async fn read(&self, offset: u64, length: usize, budget: Option<&ReadBudget>) -> io::Result<Bytes> {
        // A simulation must not depend on what the page cache holds.
        let may_be_cached = length <= CACHED_READ_BYTES_MAX && !crate::blocking::is_single_threaded();
        // A probe starts the read of what is missing, so it must not overtake the readers that wait for the budget.
        if may_be_cached
            && budget.is_none_or(ReadBudget::has_room)
            && let Some(bytes) = read_cached(&self.file, offset, length)
        {
            for _ in 0..length.div_ceil(STEP_BYTES) {
                consume_budget().await;
            }
            return Ok(bytes);
        }
        let read = read_blocking(self.file.clone(), offset, length);
        match budget {
            Some(budget) => budget.run(length, read).await,
            None => read.await,
        }
    }
}

async fn read_blocking(file: Arc<BackgroundClose>, offset: u64, length: usize) -> io::Result<Bytes> {
    // Allocate here: otherwise each blocking thread's allocator cache would retain memory.
    let mut bytes = Vec::with_capacity(length);
    blocking(move || {
        read_exact_at(&file, offset, length, &mut bytes)?;
        if length >= SEQUENTIAL_READ_BYTES {
            let (next, ahead) = (offset + length as u64, NonZeroU64::new(length as u64));
            // Only a hint, so errors are ignored.
            let _ = fadvise(&**file, next, ahead, Advice::WillNeed);
        }
        Ok(Bytes::from(bytes))
    })
    .await
}

impl DiskFile for OpenFile {
    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> io::Result<()> {
        let (file, buffers) = (self.file.clone(), buffers.to_vec());
        self.disk.run_write(move || write_all_at(&file, offset, &buffers)).await
    }

    async fn append_at(&self, offset: u64, buffers: &[Bytes]) -> io::Result<()> {
        let (file, appends, buffers) = (self.file.clone(), self.appends.clone(), buffers.to_vec());
        let append = move || appends.lock().append(&file, offset, &buffers);
        self.disk.sync(append).await
    }

    async fn zero_for_appends(&self, range: Range<u64>) -> io::Result<()> {
        let (file, blocks) = (self.file.clone(), range.clone());
        match self.disk.run_write(move || zero_blocks(&file, blocks)).await? {
            true => Ok(()),
            false => write_zeros(self, range).await,
        }
    }

    fn forget_appends(&self) {
        self.appends.lock().forget();
    }

    async fn read_at(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.read(offset, length, None).await
    }

    async fn read_within_budget(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.read(offset, length, self.disk.read_budget.as_ref()).await
    }

    async fn sync(&self) -> io::Result<()> {
        let file = self.file.clone();
        self.disk.sync(move || file.sync_data()).await
    }

    async fn set_len(&self, length: u64) -> io::Result<()> {
        let file = self.file.clone();
        self.disk.run_write(move || file.set_len(length)).await
    }

    async fn len(&self) -> io::Result<u64> {
        let file = self.file.clone();
        blocking(move || Ok(file.metadata()?.len())).await
    }
}

/// Returns the `length` bytes at `offset`, if the page cache holds all of them.
fn read_cached(file: &File, offset: u64, length: usize) -> Option<Bytes> {
    let mut bytes = vec![0; length];
    // A real error recurs in the blocking read.
    let read = preadv2(file, &mut [IoSliceMut::new(&mut bytes)], offset, ReadWriteFlags::NOWAIT);
    (read == Ok(length)).then(|| bytes.into())
}
