//! Buffers the writes of several entries and passes them to RocksDB as one batch ([`Kv::write_buffered`]), which keeps
//! the memtable in the CPU caches.
//!
//! Reads and flushes drain the buffer first. A record that is created and deleted while it is in the buffer never
//! reaches RocksDB ([`HeldRecords`]).

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use flotilla_raft_store::blocking;
use parking_lot::MutexGuard;
use rocksdb::WriteBatch;

use super::Kv;

/// Limits of the write buffer in records and bytes: about 0.1 ms of work.
pub(super) const BUFFER_RECORDS_MAX: usize = 128;
pub(super) const BUFFER_BYTES_MAX: usize = 128 << 10;

/// Number of held records at which the write buffer is drained.
pub(super) const HELD_RECORDS_MAX: usize = 512;

/// A thread that holds the write buffer lock for longer than this is assumed to be waiting for the disk.
const DRAIN_LOCK_TIMEOUT: Duration = Duration::from_millis(2);

/// A thread that holds the write buffer lock for longer than this is assumed to be draining the buffer.
const APPEND_LOCK_TIMEOUT: Duration = Duration::from_micros(200);

/// Buffered records that are added to the batch only when it is written. They exist neither in RocksDB nor in the batch,
/// so removing one from this map deletes it. A writer must remove a key from here before it adds that key to the batch.
pub type HeldRecords = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes that have not yet been passed to RocksDB.
#[derive(Default)]
pub(super) struct WriteBuffer {
    pub(super) batch: WriteBatch,
    pub(super) held: HeldRecords,
    /// Set if a caller panicked after adding only some of its records. All further writes fail.
    is_torn: bool,
}

impl Kv {
    /// Atomically writes the records that `add` puts into the batch or holds, either now or together with later writes.
    pub fn write_buffered<T>(&self, add: impl FnOnce(&mut WriteBatch, &mut HeldRecords) -> T) -> io::Result<T> {
        let mut guard = self.lock_buffer();
        let buffer = &mut *guard;
        let was_torn = std::mem::replace(&mut buffer.is_torn, true);
        let added = add(&mut buffer.batch, &mut buffer.held);
        buffer.is_torn = was_torn;
        let batch = &buffer.batch;
        let is_full = batch.len() >= BUFFER_RECORDS_MAX || batch.size_in_bytes() >= BUFFER_BYTES_MAX;
        if was_torn || is_full || buffer.held.len() >= HELD_RECORDS_MAX {
            self.write_out(buffer, Self::write_waiting)?;
        }
        Ok(added)
    }

    fn lock_buffer(&self) -> MutexGuard<'_, WriteBuffer> {
        let soon = self.buffer.try_lock_for(DRAIN_LOCK_TIMEOUT);
        soon.unwrap_or_else(|| blocking::in_place(|| self.buffer.lock()))
    }

    fn write_out(
        &self,
        WriteBuffer { batch, held, is_torn }: &mut WriteBuffer,
        write: fn(&Self, &WriteBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        if *is_torn {
            return Err(io::Error::other("write buffer contains a partial entry after a panic"));
        }
        for (key, value) in std::mem::take(held) {
            batch.put(key, value);
        }
        if batch.is_empty() {
            // A read follows, and releasing a snapshot may have started a compaction.
            self.settle(false);
            return Ok(());
        }
        // If the write fails, the batch stays: later batches must not be written without this one.
        write(self, batch)?;
        match batch.size_in_bytes() > 2 * BUFFER_BYTES_MAX {
            true => *batch = WriteBatch::default(),
            false => batch.clear(),
        }
        Ok(())
    }

    /// Like [`Kv::drain_buffer`], but fails with `WouldBlock` if it might have to wait for the disk.
    pub(super) fn try_drain_buffer(&self) -> io::Result<()> {
        // Other threads usually hold the lock only to see that the buffer is empty, or to add an entry.
        let buffer = self.buffer.try_lock_for(APPEND_LOCK_TIMEOUT);
        self.write_out(&mut *buffer.ok_or(io::ErrorKind::WouldBlock)?, Self::try_write)
    }

    /// Passes all buffered writes to RocksDB.
    pub(super) fn drain_buffer(&self) -> io::Result<()> {
        self.write_out(&mut self.lock_buffer(), Self::write_waiting)
    }
}
