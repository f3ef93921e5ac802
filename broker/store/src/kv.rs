//! Wraps RocksDB as the state store uses it: one column family, no write-ahead log, and values of a few dozen bytes.
//!
//! Without a write-ahead log, a crash loses unflushed writes, but only a suffix of them: the store reopens at the end
//! of an earlier write batch. Each batch contains the id of the last applied log entry, and later entries are replayed.
//! [`Kv::ingest_table`] is exempt from this ordering.
//!
//! This module pins the table format instead of using RocksDB's default, so that the previous release can read the
//! tables. A future format will be declared in a file named `format` next to the tables, and this binary then refuses
//! to open the store.
//!
//! Tables have checksums, which are verified whenever a block is read from disk. After a checksum failure the store
//! keeps serving intact data, and runs without compactions until it is replaced, because a compaction that reads a
//! corrupt block stops all writes. A store that cannot be repaired is abandoned ([`Kv::abandon`]) and never opened
//! again.

mod cursor;
mod options;
mod snapshot;
mod write_buffer;
mod write_stall;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use cursor::Cursor;
use flotilla_raft_store::blocking;
use flotilla_raft_store::format::{Format, NewerFormat};
use options::{BLOOM_BITS, options};
pub use options::{KvSettings, allow_threads, limit_memory};
use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::properties::PropName;
use rocksdb::{
    BlockBasedOptions, DB, ErrorKind, FlushOptions, IngestExternalFileOptions, Options, ReadOptions, ReadTier,
    SstFileWriter, WaitForCompactOptions, WriteBatch, WriteOptions, properties,
};
pub use snapshot::KvSnapshot;
pub use write_buffer::HeldRecords;
use write_buffer::WriteBuffer;

use crate::read_scope::ReadScope;

/// Temporary file in the store's directory to which a table is written before it is ingested.
const UNFINISHED_TABLE: &str = "unfinished-table.tmp";

/// The format of a store: its tables, and the keys of its records.
pub const FORMAT: Format = Format::new("state store", 1);

/// File in the store's directory that holds the format version. Absent in the first format.
const FORMAT_FILE: &str = "format";

/// RocksDB's file that names the current manifest.
const CURRENT: &str = "CURRENT";

/// Marker file that records that the store was abandoned, and why.
const ABANDONED: &str = "given-up";

/// Marker file that records that corruption was detected, and where.
const DAMAGED: &str = "damaged";

/// Open file limit of a store opened with [`Kv::open_uncached`]. This is RocksDB's minimum.
const UNCACHED_FILES_MAX: i32 = 20;

/// Batch size in bytes when a store is copied.
const COPY_BYTES: usize = 1 << 20;

/// Number of level-0 tables at which early flushes are skipped.
const LEVEL0_TABLES_MAX: u64 = 12;

/// One in this many uncached reads fills the block cache anyway. Otherwise each of them could read the whole index and
/// filter of a table again. A prime, so that every read of a repeating sequence gets its turn.
const UNCACHED_FILL_PERIOD: u64 = 1_021;

/// Deleted and overwritten records that one move of a cursor in [`ReadScope::Memory`] may pass. A longer run, which
/// retention or compaction can leave, would keep a runtime worker from its sockets.
const SKIPPED_RECORDS_MAX: u64 = 1_024;

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its files are inconsistent or fail their checksums. Another copy is needed.
    #[error("state store is corrupt: {0}")]
    Damaged(String),
    /// Any other error. The files may be intact.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Damaged(reason) => Self::new(io::ErrorKind::InvalidData, reason),
            OpenError::Io(error) => error,
        }
    }
}

/// The result of one step of a scrub.
#[derive(Debug)]
pub struct KvScrubStep {
    /// The key to continue from; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// Bytes of the keys and values read.
    pub bytes: u64,
}

/// An open store.
pub struct Kv {
    db: DB,
    options: Options,
    write_options: WriteOptions,
    health: StoreHealth,
    /// Stays locked until RocksDB has accepted the buffered batch.
    buffer: Mutex<WriteBuffer>,
    uncached_reads: AtomicU64,
}

/// Records whether any read has found corruption or data from a newer release.
struct StoreHealth {
    directory: PathBuf,
    is_read_only: bool,
    damaged: AtomicBool,
    newer_format: OnceLock<NewerFormat>,
}

impl StoreHealth {
    fn error(&self, error: rocksdb::Error) -> io::Error {
        self.record_error(to_io(error))
    }

    fn record_error(&self, error: io::Error) -> io::Error {
        let is_damage = error.kind() == io::ErrorKind::InvalidData;
        if is_damage && !self.damaged.swap(true, Ordering::Relaxed) && !self.is_read_only {
            tracing::error!(folder = %self.directory.display(), %error, "state store is corrupt");
            if let Err(error) = std::fs::write(self.directory.join(DAMAGED), error.to_string()) {
                tracing::warn!(%error, "failed to write corruption marker; the corruption must be detected again after a restart");
            }
        }
        error
    }
}

impl Kv {
    /// Opens the store in `directory`, or creates a new one if none exists.
    pub fn open(directory: &Path, settings: &KvSettings) -> Result<Self, OpenError> {
        check_format(directory)?;
        reject_tables_without_manifest(directory)?;
        if let Ok(reason) = std::fs::read_to_string(directory.join(ABANDONED)) {
            return Err(OpenError::Damaged(reason));
        }
        remove_file_if_exists(&directory.join(UNFINISHED_TABLE))?;
        let mut options = options(settings);
        options.set_disable_auto_compactions(directory.join(DAMAGED).exists());
        let is_new = !directory.join(CURRENT).exists();
        let db = DB::open(&options, directory).map_err(|error| match error.kind() {
            ErrorKind::Corruption => OpenError::Damaged(error.to_string()),
            ErrorKind::IOError if !is_new && (is_file_missing(&error) || is_unreadable(&error)) => {
                OpenError::Damaged(error.to_string())
            }
            _ => OpenError::Io(to_io(error)),
        })?;
        let kv = Self::from_db(db, settings, false);
        kv.settle(false);
        Ok(kv)
    }

    /// Opens the flushed part of a store read-only, even if it is open elsewhere. Bypasses the block cache, because a
    /// cached block would hide corruption on disk.
    pub fn open_uncached(directory: &Path) -> io::Result<Self> {
        let mut blocks = BlockBasedOptions::default();
        blocks.disable_cache();
        blocks.set_bloom_filter(BLOOM_BITS, false);
        let settings = KvSettings {
            open_files_max: UNCACHED_FILES_MAX,
            ..KvSettings::default()
        };
        let mut options = options(&settings);
        options.create_if_missing(false);
        options.set_block_based_table_factory(&blocks);
        options.set_max_file_opening_threads(1);
        let db = DB::open_for_read_only(&options, directory, false).map_err(to_io)?;
        Ok(Self::from_db(db, &settings, true))
    }

    fn from_db(db: DB, settings: &KvSettings, is_read_only: bool) -> Self {
        let directory = db.path().to_owned();
        Self {
            db,
            options: options(settings),
            write_options: write_stall::write_options(),
            health: StoreHealth {
                damaged: AtomicBool::new(directory.join(DAMAGED).exists()),
                directory,
                is_read_only,
                newer_format: OnceLock::new(),
            },
            buffer: Mutex::default(),
            uncached_reads: AtomicU64::new(0),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.health.directory
    }

    /// Marks the store as corrupt if `error` indicates a corrupt file. Returns the error.
    pub fn record_error(&self, error: io::Error) -> io::Error {
        self.health.record_error(error)
    }

    /// Disables automatic compactions, and with them the write stalls that wait for them.
    pub fn stop_compactions(&self) -> io::Result<()> {
        self.db
            .set_options(&[("disable_auto_compactions", "true")])
            .map_err(to_io)
    }

    /// Fails if RocksDB has stopped writes after a failed flush or compaction.
    pub fn check_writable(&self) -> io::Result<()> {
        self.write(WriteBatch::default())
    }

    /// Returns the total size of all tables.
    pub fn table_bytes(&self) -> u64 {
        self.count(properties::LIVE_SST_FILES_SIZE)
    }

    /// Returns the first key of the table with this number, modulo the number of tables.
    pub fn table_start(&self, number: usize) -> Option<Vec<u8>> {
        let mut tables = self.db.live_files().ok()?;
        tables.swap_remove(number.checked_rem(tables.len())?).start_key
    }

    /// Returns whether corruption has been detected.
    pub fn is_damaged(&self) -> bool {
        self.health.damaged.load(Ordering::Relaxed)
    }

    /// Returns the format of the first record found that a newer release wrote.
    pub fn newer_format(&self) -> Option<NewerFormat> {
        self.health.newer_format.get().copied()
    }

    /// Makes the next open treat the store as corrupt.
    pub fn abandon(&self) -> io::Result<()> {
        std::fs::write(
            self.health.directory.join(ABANDONED),
            "the store was abandoned because it has unreadable records",
        )
    }

    /// Verifies about `bytes_max` bytes of records on disk, starting at the key `from`.
    pub fn scrub(&self, from: &[u8], bytes_max: usize) -> io::Result<KvScrubStep> {
        // To the second instance, a table that a concurrent compaction deletes would appear as corruption.
        self.db.disable_file_deletions().map_err(to_io)?;
        let checked = Self::open_uncached(self.directory()).and_then(|files| files.verify_from(from, bytes_max));
        self.db.enable_file_deletions().map_err(to_io)?;
        checked.map_err(|error| self.record_error(error))
    }

    /// Reads all records to detect corruption. Stops early once `is_cancelled` returns true.
    pub fn read_all(&self, is_cancelled: impl Fn() -> bool) -> io::Result<()> {
        let mut next = Some(Vec::new());
        while let Some(from) = next.filter(|_| !is_cancelled()) {
            next = self.verify_from(&from, COPY_BYTES)?.next;
        }
        Ok(())
    }

    fn verify_from(&self, from: &[u8], bytes_max: usize) -> io::Result<KvScrubStep> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut cursor = Cursor {
            failure: None,
            raw: self.db.raw_iterator_opt(options),
            health: &self.health,
        };
        let mut is_valid = cursor.seek(from)?;
        let mut bytes = 0;
        while is_valid {
            let Some((key, value)) = cursor.item() else { break };
            if bytes >= bytes_max as u64 {
                let next = Some(key.to_vec());
                return Ok(KvScrubStep { next, bytes });
            }
            bytes += (key.len() + value.len()) as u64;
            is_valid = cursor.step()?;
        }
        Ok(KvScrubStep { next: None, bytes })
    }

    /// Writes a batch atomically.
    pub fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.drain_buffer()?;
        self.write_waiting(&batch)
    }

    /// In a simulation, waits for RocksDB's flushes and compactions. They run on real threads, and how far they have got
    /// decides which files exist and which reads need the disk. A failure recurs in the next write.
    fn settle(&self, flushes: bool) {
        if blocking::is_single_threaded() {
            let mut options = WaitForCompactOptions::default();
            options.set_flush(flushes);
            let _ = self.db.wait_for_compact(&options);
        }
    }

    fn count(&self, property: &PropName) -> u64 {
        self.db.property_int_value(property).ok().flatten().unwrap_or(0)
    }

    fn level0_tables(&self) -> u64 {
        self.count(&properties::num_files_at_level(0))
    }

    /// Ingests the records that `fill` puts, in key order, as one table, which is durable on return. A crash may keep
    /// the table and lose batches written before it. Calls must be serialized.
    pub fn ingest_table(&self, fill: impl FnOnce(&mut TableWriter<'_>) -> io::Result<()>) -> io::Result<()> {
        let path = self.db.path().join(UNFINISHED_TABLE);
        // After a crash this name may still be a hard link to a live table, which must not be overwritten.
        remove_file_if_exists(&path)?;
        let writer = SstFileWriter::create(&self.options);
        writer.open(&path).map_err(|error| self.health.error(error))?;
        let health = &self.health;
        let mut table = TableWriter { writer, health };
        fill(&mut table)?;
        table.writer.finish().map_err(|error| self.health.error(error))?;
        let ingest = |moved| {
            let mut options = IngestExternalFileOptions::default();
            options.set_move_files(moved);
            self.db.ingest_external_file_opts(&options, vec![&path])
        };
        // Move with a hard link, or copy if hard links are not supported.
        ingest(true)
            .or_else(|_| ingest(false))
            .map_err(|error| self.health.error(error))?;
        self.settle(false);
        remove_file_if_exists(&path)
    }

    /// Returns the value for a key.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.drain_buffer()?;
        self.db.get(key).map_err(|error| self.health.error(error))
    }

    /// Like [`Kv::get`], for reads that are spread over a whole archive. They would fill the block cache with blocks that
    /// are rarely read again, so that memory would grow with the number of keys.
    pub fn get_uncached(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.drain_buffer()?;
        let options = self.uncached(ReadOptions::default());
        self.db.get_opt(key, &options).map_err(|error| self.health.error(error))
    }

    /// Like [`Kv::cursor`], for the same reads as [`Kv::get_uncached`].
    pub fn cursor_uncached(&self, from: Vec<u8>, to: Vec<u8>) -> Cursor<'_> {
        self.cursor_with_options(self.uncached(bounded(from, to)), ReadScope::Disk)
    }

    fn uncached(&self, mut options: ReadOptions) -> ReadOptions {
        let number = self.uncached_reads.fetch_add(1, Ordering::Relaxed);
        options.fill_cache(number.is_multiple_of(UNCACHED_FILL_PERIOD));
        options
    }

    /// Returns a cursor over the current keys in `from..to`.
    pub fn cursor(&self, from: Vec<u8>, to: Vec<u8>) -> Cursor<'_> {
        self.cursor_with_scope(from, to, ReadScope::Disk)
    }

    /// Like [`Kv::cursor`], but `scope` determines whether the cursor may read from disk.
    pub fn cursor_with_scope(&self, from: Vec<u8>, to: Vec<u8>, scope: ReadScope) -> Cursor<'_> {
        self.cursor_with_options(bounded(from, to), scope)
    }

    fn cursor_with_options(&self, mut options: ReadOptions, scope: ReadScope) -> Cursor<'_> {
        if scope == ReadScope::Memory {
            options.set_read_tier(ReadTier::BlockCache);
            options.set_max_skippable_internal_keys(SKIPPED_RECORDS_MAX);
        }
        let drained = match scope {
            ReadScope::Memory => self.try_drain_buffer(),
            ReadScope::Disk => self.drain_buffer(),
        };
        Cursor {
            failure: drained.err(),
            raw: self.db.raw_iterator_opt(options),
            health: &self.health,
        }
    }

    /// Estimates the size on disk of the keys in `from..to`, including deleted keys that are not yet compacted.
    pub fn bytes_within(&self, from: &[u8], to: &[u8]) -> u64 {
        let sizes = self.db.get_approximate_sizes(&[rocksdb::Range::new(from, to)]);
        sizes.into_iter().sum()
    }

    /// Compacts the keys from `from` to `to` to reclaim the space of deleted keys.
    pub fn compact(&self, from: &[u8], to: &[u8]) -> io::Result<()> {
        if self.is_damaged() {
            return Err(io::Error::other(
                "cannot compact the state store until its corruption is repaired",
            ));
        }
        self.drain_buffer()?;
        self.await_compaction()?;
        self.db.compact_range(Some(from), Some(to));
        // The compaction itself reports no failure.
        self.check_writable()
    }

    /// Returns a point-in-time snapshot of the store.
    pub fn snapshot(&self) -> io::Result<KvSnapshot<'_>> {
        self.drain_buffer()?;
        Ok(KvSnapshot {
            snapshot: self.db.snapshot(),
            kv: self,
        })
    }

    /// Flushes the memtables and waits until all writes are on disk.
    pub fn flush(&self) -> io::Result<()> {
        self.request_flush(true)
    }

    fn request_flush(&self, waits: bool) -> io::Result<()> {
        self.drain_buffer()?;
        self.await_compaction()?;
        let mut options = FlushOptions::default();
        options.set_wait(waits);
        let flushed = self.db.flush_opt(&options);
        self.settle(false);
        flushed.map_err(|error| self.health.error(error))
    }

    /// Starts a flush without waiting for it. Returns false if RocksDB is still busy with earlier writes.
    pub fn begin_flush(&self) -> io::Result<bool> {
        // RocksDB blocks even this call if one more table would stall writes.
        if self.count(properties::NUM_IMMUTABLE_MEM_TABLE) > 0 || self.level0_tables() >= LEVEL0_TABLES_MAX {
            return Ok(false);
        }
        self.request_flush(false).map(|()| true)
    }

    /// Creates a hard-linked copy in the new directory `into`. Returns false if linking fails, in which case the caller
    /// should use [`KvSnapshot::copy`].
    pub fn link(&self, into: &Path) -> io::Result<bool> {
        self.drain_buffer()?;
        self.await_compaction()?;
        self.settle(true);
        let linked = Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(into));
        let Err(error) = linked else { return Ok(true) };
        let error = self.health.error(error);
        if error.kind() == io::ErrorKind::InvalidData {
            return Err(error);
        }
        tracing::debug!(into = %into.display(), %error, "failed to hard-link state store; copying it instead");
        Ok(false)
    }
}

impl Drop for Kv {
    /// RocksDB flushes when it is closed, which shortens the replay at the next start.
    fn drop(&mut self) {
        blocking::in_place(|| {
            if let Err(error) = self.drain_buffer() {
                tracing::debug!(%error, "failed to write buffered entries at close; they will be replayed at the next start");
            }
            // The part of closing that waits for the disk.
            self.db.cancel_all_background_work(true);
        });
    }
}

/// A table that is being written.
pub struct TableWriter<'a> {
    writer: SstFileWriter<'a>,
    health: &'a StoreHealth,
}

impl TableWriter<'_> {
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.writer.put(key, value).map_err(|error| self.health.error(error))
    }
}

/// Converts a corruption error into `None`. The store has already recorded the corruption.
pub fn unless_damaged<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        read => read.map(Some),
    }
}

/// Returns whether the error reports a missing file.
fn is_file_missing(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("No such file or directory")
}

/// Returns whether the error reports an unreadable part of a file.
fn is_unreadable(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("Input/output error")
}

fn remove_dir_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn remove_file_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn check_format(directory: &Path) -> Result<(), OpenError> {
    match std::fs::read_to_string(directory.join(FORMAT_FILE)) {
        // Any content means a newer format, because only a newer release writes this file.
        Ok(text) => Ok(FORMAT
            .check(text.trim().parse().unwrap_or(FORMAT.known + 1))
            .map_err(io::Error::from)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Rejects a directory that has tables but no `CURRENT` file. RocksDB would treat it as a new store and delete the
/// tables.
fn reject_tables_without_manifest(directory: &Path) -> Result<(), OpenError> {
    if directory.join(CURRENT).exists() || !directory.exists() {
        return Ok(());
    }
    for file in std::fs::read_dir(directory)? {
        if file?.path().extension().is_some_and(|extension| extension == "sst") {
            return Err(OpenError::Damaged(
                "the directory contains tables but no CURRENT file".to_owned(),
            ));
        }
    }
    Ok(())
}

fn bounded(from: Vec<u8>, to: Vec<u8>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(from);
    options.set_iterate_upper_bound(to);
    options
}

fn to_io(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        ErrorKind::Incomplete => io::ErrorKind::WouldBlock,
        _ if is_unreadable(&error) => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

#[cfg(test)]
#[path = "kv_test.rs"]
mod tests;
