//! Reads and copies a store as it was at one point in time.

use std::io;
use std::path::Path;

use rocksdb::{DB, FlushOptions, ReadOptions, Snapshot, WriteBatch};

use super::{COPY_BYTES, Cursor, Kv, bounded, remove_dir_if_exists, to_io};

/// A point-in-time view of a store.
pub struct KvSnapshot<'a> {
    pub(super) snapshot: Snapshot<'a>,
    pub(super) kv: &'a Kv,
}

impl KvSnapshot<'_> {
    /// Returns the store that this is a snapshot of.
    pub fn store(&self) -> &Kv {
        self.kv
    }

    /// Returns the value for a key.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.snapshot.get(key).map_err(|error| self.kv.health.error(error))
    }

    /// Returns a cursor over the keys in `from..to` that does not fill the block cache.
    pub fn scan(&self, from: Vec<u8>, to: Vec<u8>) -> Cursor<'_> {
        let mut options = bounded(from, to);
        options.fill_cache(false);
        Cursor {
            failure: None,
            raw: self.snapshot.raw_iterator_opt(options),
            health: &self.kv.health,
        }
    }

    /// Copies all records into a new store in the directory `into`. Removes the directory on failure or cancellation.
    pub fn copy(&self, into: &Path, is_cancelled: impl Fn() -> bool) -> io::Result<()> {
        let copied = remove_dir_if_exists(into).and_then(|()| self.write_copy(into, is_cancelled));
        if copied.is_err() {
            // Report the original error, not a cleanup error.
            let _ = remove_dir_if_exists(into);
        }
        copied
    }

    fn write_copy(&self, into: &Path, is_cancelled: impl Fn() -> bool) -> io::Result<()> {
        let copy = DB::open(&self.kv.options, into).map_err(to_io)?;
        let write = |batch| copy.write_opt(batch, &self.kv.write_options).map_err(to_io);
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut cursor = Cursor {
            failure: None,
            raw: self.snapshot.raw_iterator_opt(options),
            health: &self.kv.health,
        };
        let mut is_valid = cursor.seek_to_first()?;
        let mut batch = WriteBatch::default();
        while is_valid {
            let Some((key, value)) = cursor.item() else { break };
            batch.put(key, value);
            if batch.size_in_bytes() >= COPY_BYTES {
                write(std::mem::take(&mut batch))?;
                if is_cancelled() {
                    return Err(io::Error::new(
                        io::ErrorKind::Interrupted,
                        "state store copy was cancelled",
                    ));
                }
            }
            is_valid = cursor.step()?;
        }
        write(batch)?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        copy.flush_opt(&options).map_err(to_io)
    }
}
