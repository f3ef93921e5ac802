//! The store on a real disk, and the format of its files.

use super::write_buffer::{BUFFER_BYTES_MAX, BUFFER_RECORDS_MAX, HELD_RECORDS_MAX};
use super::*;
use crate::testing::{files_named, flip_bit, records_in, tables};

fn open(path: &Path) -> Kv {
    Kv::open(path, &KvSettings::default()).unwrap()
}

#[track_caller]
fn assert_damaged(path: &Path) {
    let opened = Kv::open(path, &KvSettings::default());
    assert!(matches!(opened, Err(OpenError::Damaged(_))));
}

/// What RocksDB says that it does with tables and files, where others than these may be unreadable for the RocksDB of the
/// first release. A new version of RocksDB that has other defaults fails here.
#[test]
fn file_format_matches_first_release() {
    const OPTIONS: [&str; 16] = [
        "format_version=7",
        "checksum=kXXH3",
        "index_type=kBinarySearch",
        "data_block_index_type=kDataBlockBinarySearch",
        "index_block_search_type=kBinary",
        "filter_policy=bloomfilter",
        "partition_filters=false",
        "separate_key_value_in_data_block=false",
        "uniform_cv_threshold=-1.000000",
        "user_defined_index_factory=nullptr",
        "super_block_alignment_size=0",
        "compression=kNoCompression",
        "comparator=leveldb.BytewiseComparator",
        "enable_blob_files=false",
        "track_and_verify_wals_in_manifest=false",
        "wal_compression=kNoCompression",
    ];
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let mut batch = WriteBatch::default();
    batch.put(b"key", b"value");
    kv.write(batch).and_then(|()| kv.flush()).unwrap();
    drop(kv);
    let said = std::fs::read_to_string(files_named(directory.path(), "OPTIONS-").last().unwrap()).unwrap();
    let said: Vec<&str> = said.lines().map(str::trim).collect();
    for option in OPTIONS {
        assert!(said.contains(&option), "{option}");
    }
    let table = std::fs::read(&tables(directory.path())[0]).unwrap();
    // Before the magic number at the end.
    assert_eq!(
        table[table.len() - 12..table.len() - 8],
        options::TABLE_VERSION.to_le_bytes()
    );
}

#[test]
fn store_with_newer_format_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    drop(open(&path));
    for text in ["2\n", "another"] {
        std::fs::write(path.join(FORMAT_FILE), text).unwrap();
        match Kv::open(&path, &KvSettings::default()) {
            Err(OpenError::Io(error)) => assert!(flotilla_raft_store::format::is_newer(&error), "{error}"),
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("opened"),
        }
    }
    std::fs::remove_file(path.join(FORMAT_FILE)).unwrap();
    open(&path);
}

#[test]
fn store_without_current_file_is_reported_as_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let kv = open(&path);
    let mut batch = WriteBatch::default();
    batch.put(b"key", b"value");
    kv.write(batch).unwrap();
    kv.flush().unwrap();
    drop(kv);

    std::fs::remove_file(path.join("CURRENT")).unwrap();
    assert_damaged(&path);
    assert!(!tables(&path).is_empty());
}

#[test]
fn scrub_detects_damage_and_abandoned_store_does_not_reopen() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let kv = open(&path);
    let mut batch = WriteBatch::default();
    for number in 0..10_000_u32 {
        batch.put(number.to_be_bytes(), [7; 40]);
    }
    kv.write(batch).unwrap();
    kv.flush().unwrap();
    drop(kv);
    flip_bit(&tables(&path)[0], 100_000);

    let kv = open(&path);
    let mut next = Some(Vec::new());
    let failed = loop {
        match kv.scrub(&next.unwrap(), 50_000).map(|step| step.next) {
            Ok(Some(key)) => next = Some(key),
            Ok(None) => panic!("the damage was not found"),
            Err(error) => break error,
        }
    };
    assert_eq!(failed.kind(), io::ErrorKind::InvalidData);
    assert!(kv.is_damaged());
    drop(kv);
    let kv = open(&path);
    kv.abandon().unwrap();
    drop(kv);
    assert_damaged(&path);
}

#[test]
fn the_scrub_finds_damage_behind_the_block_cache() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    kv.write_buffered(|batch, _| batch.put(b"key", [7; 100])).unwrap();
    kv.flush().unwrap();
    assert!(kv.get(b"key").unwrap().is_some());
    assert_eq!(kv.scrub(&[], 1_000).unwrap().bytes, 103);
    flip_bit(&tables(directory.path())[0], 50);
    assert_eq!(kv.scrub(&[], 1_000).unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert!(kv.is_damaged());
}

#[test]
fn failed_compaction_of_damaged_table_rejects_writes_until_reopen() {
    const TABLES_MAX: u32 = 100;
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let table = |kv: &Kv, number: u32| {
        let mut batch = WriteBatch::default();
        for key in 0..1_000_u32 {
            batch.put(key.to_be_bytes(), [number as u8; 40]);
        }
        kv.write(batch).and_then(|()| kv.flush())
    };
    table(&kv, 0).unwrap();
    flip_bit(&tables(directory.path())[0], 20_000);

    let failed = (1..TABLES_MAX).find_map(|number| table(&kv, number).err());
    assert_eq!(failed.expect("no merge fails").kind(), io::ErrorKind::InvalidData);
    assert!(kv.is_damaged() && kv.check_writable().is_err());

    drop(kv);
    let kv = open(directory.path());
    assert!(kv.is_damaged() && kv.compact(&[], &[0xff]).is_err());
    // More than the 36 uncompacted tables at which RocksDB would stop writes.
    (0..40).try_for_each(|number| table(&kv, number)).unwrap();
}

#[test]
fn store_without_manifest_is_reported_as_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    drop(open(&path));
    std::fs::remove_file(&files_named(&path, "MANIFEST-")[0]).unwrap();
    assert_damaged(&path);
}

/// As on a volume without hard links.
#[test]
fn snapshot_copy_opens_as_store_with_all_records() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(&directory.path().join("kv"));
    let records = |from: u32, to: u32| (from..to).map(|number| (number.to_be_bytes().to_vec(), vec![7; 100]));
    let fill = |table: &mut TableWriter<'_>| records(0, 20_000).try_for_each(|(key, value)| table.put(&key, &value));
    kv.ingest_table(fill).unwrap();
    assert!(!directory.path().join("kv").join(UNFINISHED_TABLE).exists());
    let mut batch = WriteBatch::default();
    records(20_000, 30_000).for_each(|(key, value)| batch.put(key, value));
    kv.write(batch).unwrap();
    let into = directory.path().join("copy");
    let snapshot = kv.snapshot().unwrap();
    let mut later = WriteBatch::default();
    records(30_000, 30_001).for_each(|(key, value)| later.put(key, value));
    kv.write(later).unwrap();
    assert!(snapshot.copy(&into, || true).is_err() && !into.exists());
    snapshot.copy(&into, || false).unwrap();
    drop(snapshot);
    drop(kv);
    let found = records_in(&open(&into), &[], &[0xff; 4]);
    assert!(found.into_iter().eq(records(0, 30_000)));
}

#[test]
fn a_cursor_stays_in_its_range() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let mut batch = WriteBatch::default();
    for key in [b"a", b"b", b"c", b"d"] {
        batch.put(key, b"");
    }
    kv.write(batch).unwrap();
    let mut cursor = kv.cursor(b"b".to_vec(), b"d".to_vec());
    assert!(cursor.seek_to_last().unwrap());
    assert_eq!(cursor.item().unwrap().0, b"c");
    assert!(!cursor.seek_back(b"a").unwrap());
}

/// Each way to the store comes first after a record was gathered.
#[test]
fn buffered_writes_are_visible_to_subsequent_operations() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(&directory.path().join("kv"));
    let gather = |key: &[u8]| {
        kv.write_buffered(|batch, _| batch.put(key, b"")).unwrap();
        assert_eq!(kv.db.get(key).unwrap(), None, "RocksDB does not have it yet");
    };
    gather(b"a");
    assert!(kv.get(b"a").unwrap().is_some());
    gather(b"b");
    assert!(kv.cursor(b"b".to_vec(), b"c".to_vec()).seek_to_first().unwrap());
    gather(b"c");
    let snapshot = kv.snapshot().unwrap();
    assert!(snapshot.scan(b"c".to_vec(), b"d".to_vec()).seek_to_first().unwrap());
    drop(snapshot);
    gather(b"d");
    let mut later = WriteBatch::default();
    later.delete(b"d");
    kv.write(later).unwrap();
    assert_eq!(kv.get(b"d").unwrap(), None, "writes keep their order");
    gather(b"e");
    kv.flush().unwrap();
    assert!(kv.db.get(b"e").unwrap().is_some());
    gather(b"f");
    assert!(kv.link(&directory.path().join("linked")).unwrap());
    assert!(open(&directory.path().join("linked")).get(b"f").unwrap().is_some());
    gather(b"g");
    drop(kv);
    assert!(open(&directory.path().join("kv")).get(b"g").unwrap().is_some());
}

#[test]
fn write_buffer_is_bounded_by_records_and_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    for number in 0..BUFFER_RECORDS_MAX {
        assert_eq!(kv.buffer.lock().batch.len(), number);
        kv.write_buffered(|batch, _| batch.put(number.to_be_bytes(), b""))
            .unwrap();
    }
    assert!(kv.buffer.lock().batch.is_empty());
    kv.write_buffered(|batch, _| batch.put(b"a", [0; BUFFER_BYTES_MAX]))
        .unwrap();
    assert!(kv.buffer.lock().batch.is_empty());
}

#[test]
fn held_records_are_bounded_and_visible_to_reads() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let hold = |key: &[u8]| kv.write_buffered(|_, held| held.insert(key.to_vec(), vec![7])).unwrap();
    hold(b"a");
    assert_eq!(kv.db.get(b"a").unwrap(), None);
    assert_eq!(kv.get(b"a").unwrap(), Some(vec![7]));
    for number in 0..HELD_RECORDS_MAX {
        assert_eq!(kv.buffer.lock().held.len(), number);
        hold(&number.to_be_bytes());
    }
    assert!(kv.buffer.lock().held.is_empty());
}

#[test]
fn memory_only_read_does_not_block_on_writes() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let read = |scope| {
        let mut cursor = kv.cursor_with_scope(b"a".to_vec(), b"b".to_vec(), scope);
        cursor.seek_to_first().map_err(|error| error.kind())
    };
    kv.write_buffered(|batch, _| batch.put(b"a", b"")).unwrap();
    let writing = kv.buffer.lock();
    assert_eq!(read(ReadScope::Memory), Err(io::ErrorKind::WouldBlock));
    drop(writing);
    assert_eq!([read(ReadScope::Disk), read(ReadScope::Memory)], [Ok(true), Ok(true)]);
}

#[test]
fn partial_entry_is_never_written() {
    let directory = tempfile::tempdir().unwrap();
    let kv = open(directory.path());
    let half = |batch: &mut WriteBatch, _: &mut HeldRecords| {
        batch.put(b"a", b"");
        panic!("in the middle of an entry");
    };
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| kv.write_buffered(half))).is_err());
    assert!(kv.write_buffered(|batch, _| batch.put(b"b", b"")).is_err() && kv.flush().is_err());
    drop(kv);
    assert_eq!(open(directory.path()).get(b"a").unwrap(), None);
}

/// A seed would not replay if its outcome depended on RocksDB's threads.
#[test]
fn a_simulation_never_sees_a_flush_or_a_compaction_in_progress() {
    let simulation = std::thread::spawn(|| {
        blocking::stay_on_this_thread(std::time::Duration::default);
        let directory = tempfile::tempdir().unwrap();
        let kv = open(directory.path());
        for round in 0..20_u8 {
            let mut batch = WriteBatch::default();
            batch.put(b"key", [round]);
            kv.write(batch).unwrap();
            assert!(kv.begin_flush().unwrap());
            for work in [properties::NUM_IMMUTABLE_MEM_TABLE, properties::NUM_RUNNING_COMPACTIONS] {
                assert_eq!(kv.db.property_int_value(work).unwrap(), Some(0), "{work}");
            }
        }
    });
    simulation.join().unwrap();
}
