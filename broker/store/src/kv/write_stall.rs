//! Waits for RocksDB's flushes and compactions when writes get ahead of them.
//!
//! RocksDB is never left to stall a write itself. A write that it stalls holds the write queue, and keeps waiting after a
//! flush has failed on a full disk. RocksDB's recovery from that failure needs the write queue, so neither would ever end.

use std::io;
use std::time::Duration;

use flotilla_raft_store::blocking;
use rocksdb::{ErrorKind, WaitForCompactOptions, WriteBatch, WriteOptions};

use super::Kv;
use super::options::LEVEL0_TABLES_STOP;

/// The time between two attempts of a stalled write.
const PAUSE: Duration = Duration::from_millis(1);

/// Returns options with which a write fails with [`ErrorKind::Incomplete`] instead of stalling.
pub(super) fn write_options() -> WriteOptions {
    let mut options = WriteOptions::new();
    options.disable_wal(true);
    options.set_no_slowdown(true);
    options
}

impl Kv {
    /// Writes a batch. Fails with `WouldBlock`, and writes nothing, if RocksDB has stalled writes.
    pub(super) fn try_write(&self, batch: &WriteBatch) -> io::Result<()> {
        // RocksDB's binding consumes the batch even if the write fails.
        let copy = WriteBatch::from_data(batch.data());
        let written = self.db.write_opt(copy, &self.write_options);
        self.settle(false);
        written.map_err(|error| self.health.error(error))
    }

    /// Writes a batch as soon as RocksDB accepts it. Fails if the flush or compaction that it has to wait for has failed.
    pub(super) fn write_waiting(&self, batch: &WriteBatch) -> io::Result<()> {
        let is_stalled = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let mut written = self.try_write(batch);
        if written.as_ref().is_err_and(is_stalled) {
            // Only now, because each thread that takes over this thread's tasks retains memory of its own.
            blocking::in_place(|| {
                while written.as_ref().is_err_and(is_stalled) {
                    std::thread::sleep(PAUSE);
                    written = self.await_compaction().and_then(|()| self.try_write(batch));
                }
            });
        }
        written
    }

    /// Waits for a compaction if one more table would stall writes. Call it before anything that flushes: RocksDB would wait for
    /// the same, but goes on waiting after the compaction has failed for lack of space.
    pub(super) fn await_compaction(&self) -> io::Result<()> {
        while self.level0_tables() + 1 >= LEVEL0_TABLES_STOP as u64 {
            let mut options = WaitForCompactOptions::default();
            options.set_timeout(PAUSE.as_micros() as u64);
            match self.db.wait_for_compact(&options) {
                Err(error) if error.kind() == ErrorKind::TimedOut => {}
                ended => return ended.map_err(|error| self.health.error(error)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::properties;

    use super::super::KvSettings;
    use super::*;
    use crate::read_scope::ReadScope;

    const MEMTABLE_BYTES: usize = 64 << 10;

    fn put(kv: &Kv, key: &[u8], bytes: usize) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.put(key, vec![7; bytes]);
        kv.write(batch)
    }

    /// Returns a store with one table, and a full memtable that the next write starts to flush.
    fn before_flush(directory: &tempfile::TempDir) -> Kv {
        let settings = KvSettings {
            memtable_bytes: MEMTABLE_BYTES,
            ..KvSettings::default()
        };
        let kv = Kv::open(directory.path(), &settings).unwrap();
        put(&kv, b"a", 1).and_then(|()| kv.flush()).unwrap();
        put(&kv, b"a", 2 * MEMTABLE_BYTES).unwrap();
        kv
    }

    /// Makes RocksDB stall writes until it has flushed a second table and compacted the two.
    fn stall(kv: &Kv) {
        let options = [
            ("level0_stop_writes_trigger", "1"),
            ("level0_file_num_compaction_trigger", "2"),
        ];
        kv.db.set_options(&options).unwrap();
        assert_eq!(kv.count(properties::IS_WRITE_STOPPED), 1);
    }

    #[test]
    fn stalled_write_succeeds_after_compaction() {
        let directory = tempfile::tempdir().unwrap();
        let kv = before_flush(&directory);
        stall(&kv);
        put(&kv, b"b", 1).unwrap();
        assert_eq!(kv.get(b"b").unwrap(), Some(vec![7]));
    }

    /// A throttle charges for rejected attempts too, so a write that repeats them would never get through.
    #[test]
    fn writes_are_not_throttled_before_they_stall() {
        let directory = tempfile::tempdir().unwrap();
        let kv = Kv::open(directory.path(), &KvSettings::default()).unwrap();
        kv.db
            .set_options(&[("level0_file_num_compaction_trigger", "100")])
            .unwrap();
        for tables in 1..LEVEL0_TABLES_STOP as u64 {
            put(&kv, b"a", 1).and_then(|()| kv.flush()).unwrap();
            assert_eq!(kv.level0_tables(), tables);
            assert_eq!(kv.count(properties::ACTUAL_DELAYED_WRITE_RATE), 0);
        }
    }

    #[test]
    fn stalled_write_ends_when_disk_is_full_and_store_recovers() {
        let directory = tempfile::tempdir().unwrap();
        let kv = before_flush(&directory);
        stall(&kv);
        // The next table gets one of these numbers. RocksDB deletes the links after the failure, which ends the lack of space.
        for number in 1..100 {
            let table = directory.path().join(format!("{number:06}.sst"));
            if !table.exists() {
                std::os::unix::fs::symlink("/dev/full", table).unwrap();
            }
        }
        while let Err(error) = put(&kv, b"b", 1) {
            assert!(error.to_string().contains("No space left"), "{error}");
            std::thread::sleep(PAUSE);
        }
        assert!(kv.count(properties::BACKGROUND_ERRORS) > 0);
        assert_eq!(kv.get(b"a").unwrap().unwrap().len(), 2 * MEMTABLE_BYTES);
        assert_eq!(kv.get(b"b").unwrap(), Some(vec![7]));
    }

    #[test]
    fn memory_only_read_does_not_wait_for_stalled_write() {
        let directory = tempfile::tempdir().unwrap();
        let kv = Kv::open(directory.path(), &KvSettings::default()).unwrap();
        put(&kv, b"z", 1).and_then(|()| kv.flush()).unwrap();
        let read = |scope| {
            let mut cursor = kv.cursor_with_scope(b"a".to_vec(), b"b".to_vec(), scope);
            cursor.seek_to_first().map_err(|error| error.kind())
        };
        // Fills the block cache.
        assert_eq!(read(ReadScope::Disk), Ok(false));
        kv.write_buffered(|batch, _| batch.put(b"a", b"")).unwrap();
        stall(&kv);
        assert_eq!(read(ReadScope::Memory), Err(io::ErrorKind::WouldBlock));
        kv.db.set_options(&[("level0_stop_writes_trigger", "36")]).unwrap();
        assert_eq!(read(ReadScope::Memory), Ok(true));
    }
}
