//! Tests reopening a state after a clean close, a crash, or corruption.

use flotilla_raft_store::format::is_newer;
use flotilla_state::StoredAt;
use flotilla_state::records::{
    ARCHIVE, ARCHIVE_KEY, CONSUMER_OFFSET, FORWARDED, KEY_FRESH, KEY_INDEX, KEY_RUN, QUEUE_INDEX, RELAYED,
    TIERED_OBJECT,
};

use super::*;
use crate::kv::Kv;

#[test]
fn delta_encoding_requires_feature_level_and_preserves_digest() {
    let root = tempfile::tempdir().unwrap();
    let sent = |sequence| vec![forwarded_message("A", 0, 5, sequence, false)];
    let log = [vec![assign_topic("A", 1)], sent(1), sent(2)];
    // The first bytes of both entries' forwarded messages, then of their keys.
    let cases = [(3, [1, 1, 0, 0]), (2, [1, 2, 0, 0x82]), (0, [2, 2, 0x82, 0x82])];
    let digests = cases.map(|(raised_after, expected)| {
        let mut node = Node::open(root.path().join(raised_after.to_string()));
        for (entries, is_first_level) in [(&log[..raised_after], true), (&log[..], false)] {
            node.told.is_first_level.store(is_first_level, Ordering::Relaxed);
            node.apply_all(entries);
        }
        let stored = [FORWARDED, KEY_FRESH].map(|kind| node.records(kind..kind + 1)).concat();
        let first_bytes: Vec<u8> = stored.iter().map(|(_, value)| value[0]).collect();
        assert_eq!(first_bytes, expected);
        let mut node = node.reopen();
        assert_eq!(node.found_by_key(), [("k", 0, 1), ("k", 0, 0)]);
        let again = node.apply(&[1, 2].map(|sequence| forwarded_message("A", 0, 6, sequence, true)));
        assert!(
            again.iter().all(|reply| matches!(reply, Reply::Repeated(_))),
            "{again:?}"
        );
        node.digest(1)
    });
    assert_eq!(digests, [digests[0]; 3]);
}

#[test]
fn state_reopens_unchanged_after_clean_shutdown() {
    let mut node = Node::temporary();
    node.apply_all(&sample_log());
    node.machine
        .apply_membership(LogId::new(2, 20), Some(Bytes::from_static(b"members")))
        .unwrap();
    node.machine.apply_membership(LogId::new(3, 21), None).unwrap();
    assert_eq!(node.machine.flush().unwrap(), Some(LogId::new(3, 21)));
    let lock = node.reader.lock_owner("CG", "A", 0, 5);
    assert!(lock.is_some());
    let mut node = node.reopen();
    assert_eq!(node.machine.applied(), Some(LogId::new(3, 21)));
    assert_eq!(
        node.machine.membership(),
        Some((LogId::new(2, 20), Bytes::from_static(b"members")))
    );
    assert_eq!(node.reader.lock_owner("CG", "A", 0, 5), lock);
    assert_eq!(node.reader.consumer_offset("CG", "A", 0), Some(1));
    assert_eq!(node.reader.members(), members(&["c1", "c2"]));
    assert_eq!(node.reader.topic_identity("B"), Some((2, 1)));
    assert_eq!(node.reader.queues_of("B"), [0, 2]);
    assert_eq!(node.reader.topic_identity("S"), Some((1, 2)));
    assert_eq!(node.reader.queues_of("S"), [2, 4]);
    assert_eq!(
        located(&node.reader, "S", 2, 0, 2),
        [(1_000, 5, 2, 200), (1_001, 6, 2, 201)]
    );
    assert_eq!(located(&node.reader, "A", 0, 14, 5), [(14, 17, 1, 300)]);
    node.apply(&[message("A", 0, 1, "k")]);
    assert_eq!(
        located(&node.reader, "A", 0, 14, 5),
        [(14, 17, 1, 300), (15, 22, 0, 300)]
    );
    let replies = node.apply(&[
        message("S", 4, 500, "k"),
        forwarded_message("S", 2, 500, 1, true),
        forwarded_message("S", 2, 500, 12, true),
    ]);
    let first_time = StoredAt {
        log_index: 6,
        slot: 2,
        queue_offset: 1_001,
        store_time: 201,
    };
    assert_eq!(
        replies,
        [appended(7, 500), Reply::Repeated(first_time), appended(1_012, 500)]
    );
}

#[test]
fn crash_leaves_a_prefix_and_replay_yields_same_digest() {
    let root = tempfile::tempdir().unwrap();
    let log = sample_log();
    let mut node = Node::open(root.path().join("whole"));
    for (number, entry) in log.iter().enumerate() {
        node.apply(entry);
        if number % 3 == 0 {
            node.machine.flush().unwrap();
        }
        let crashed = node.crash_copy(&root, &format!("crash {number}"));
        let mut again = Node::open(crashed);
        let applied = again.machine.applied().map_or(0, |applied| applied.index as usize);
        assert!(
            applied > number - number % 3 && applied <= number + 1,
            "{applied} after {number}"
        );
        again.apply_all(&log[..=number]);
        let mut reference = Node::open(root.path().join(format!("reference {number}")));
        reference.apply_all(&log[..=number]);
        assert_eq!(again.digest(1), reference.digest(1), "after entry {number}");
        assert_eq!(again.found_by_key(), reference.found_by_key(), "after entry {number}");
    }
}

#[test]
fn state_is_flushed_automatically_at_replay_bytes_limit() {
    let root = tempfile::tempdir().unwrap();
    let log = sample_log();
    let mut node = Node::open(root.path().join("n"));
    node.machine.settings.replay_bytes = log.iter().flatten().map(Bytes::len).sum();
    node.apply_all(&log);
    let is_on_disk = (0..1_000).any(|attempt| {
        // RocksDB's own thread says nothing when it is done.
        std::thread::sleep(Duration::from_millis(10));
        let crashed = Node::open(node.crash_copy(&root, &format!("crash {attempt}")));
        crashed.machine.applied().is_some()
    });
    assert!(is_on_disk);
}

#[test]
fn damaged_state_is_set_aside_and_restored_from_checkpoint() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("n");
    let log = sample_log();
    let mut node = Node::open(directory.clone());
    node.apply_all(&log[..10]);
    node.machine.flush().unwrap();
    node.apply_all(&log);
    node.machine.flush().unwrap();
    let whole = node.digest(1);
    drop(node);
    let kept = || {
        let names = fs::read_dir(&directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| !name.starts_with("live")).collect();
        names.sort();
        names
    };
    assert_eq!(kept(), ["checkpoint-10", "checkpoint-19"]);

    let cut_manifests = |of: &str| {
        for path in files_named(&directory.join(of), "MANIFEST") {
            let bytes = fs::read(&path).unwrap();
            let mut damaged = bytes[..bytes.len() / 2].to_vec();
            damaged[10] ^= 0xff;
            fs::write(&path, damaged).unwrap();
        }
    };
    cut_manifests("live");
    cut_manifests("checkpoint-19");
    let mut node = Node::open(directory.clone());
    assert_eq!(node.machine.applied().map(|applied| applied.index), Some(10));
    assert_eq!(kept(), ["checkpoint-10", "checkpoint-19", "set-aside-0", "set-aside-1"]);
    node.apply_all(&log);
    assert_eq!(node.digest(1), whole);
}

#[test]
fn state_without_current_file_is_treated_as_damaged() {
    let root = tempfile::tempdir().unwrap();
    let directory = Node::closed(&root, &sample_log());
    fs::remove_file(directory.join("live/CURRENT")).unwrap();
    let node = Node::open(directory.clone());
    assert_eq!(node.machine.applied().map(|applied| applied.index), Some(19));
    assert!(directory.join("set-aside-0").exists());
}

/// Returns the records of the store in a directory.
fn records(directory: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let kv = Kv::open(&directory.join("live"), &KvSettings::default()).unwrap();
    records_in(&kv, &[0], &[u8::MAX]).into_iter().collect()
}

/// Replaces all records of the store in a directory.
fn set_records(directory: &Path, wanted: &BTreeMap<Vec<u8>, Vec<u8>>) {
    let mut batch = WriteBatch::default();
    batch.delete_range(vec![0], vec![u8::MAX]);
    for (key, value) in wanted {
        batch.put(key, value);
    }
    let kv = Kv::open(&directory.join("live"), &KvSettings::default()).unwrap();
    kv.write(batch).and_then(|()| kv.flush()).unwrap();
}

#[test]
fn records_of_newer_release_are_rejected_and_left_unchanged() {
    let root = tempfile::tempdir().unwrap();
    let directory = Node::closed(&root, &sample_log());
    let ours = records(&directory);
    let others = [
        (QUEUE_INDEX, formats::QUEUE_BATCH),
        (ARCHIVE, formats::ARCHIVED),
        (ARCHIVE_KEY, formats::ARCHIVED_KEY),
        (KEY_FRESH, formats::FRESH_KEYS),
        (KEY_RUN, formats::KEY_RUNS),
        (flotilla_state::records::LIGHT_INDEX, formats::LIGHT_NAME),
        (0x0c, formats::RECORD_KINDS),
        (TIERED_OBJECT, formats::TIERED_OBJECTS),
        (ARCHIVE_KEY - 1, formats::RECORD_KINDS),
        (ARCHIVE_KEY + 1, formats::RECORD_KINDS),
        (KEY_INDEX + 1, formats::RECORD_KINDS),
    ];
    for (kind, format) in formats::RECORDS.iter().copied().chain(others) {
        let has_mark = kind >= QUEUE_INDEX || [CONSUMER_OFFSET, RELAYED].contains(&kind);
        let version = match has_mark {
            true if kind == QUEUE_INDEX => 0x84,
            true if [KEY_FRESH, KEY_RUN].contains(&kind) => 0x83,
            true => 0x82,
            false => format.known as u8 + 1,
        };
        let mut later = ours.clone();
        let mut changed = 0;
        for (_, value) in later.range_mut(vec![kind]..vec![kind + 1]) {
            *value = vec![version, 1, 2];
            changed += 1;
        }
        if changed == 0 {
            later.insert(vec![kind, 9], vec![version, 1, 2]);
        }
        set_records(&directory, &later);
        let outcome = Machine::open(&directory, MachineSettings::default(), Arc::new(Told::default()));
        let refusal = outcome.map(drop).expect_err(format.name);
        assert!(is_newer(&refusal), "{}: {refusal}", format.name);
        assert!(
            refusal.to_string().starts_with(format.name),
            "{}: {refusal}",
            format.name
        );
        assert_eq!(records(&directory), later, "{}", format.name);
        assert!(!directory.join("set-aside-0").exists(), "{}", format.name);
    }
    set_records(&directory, &ours);
    let mut node = Node::open(directory);
    let mut whole = Node::open(root.path().join("whole"));
    whole.apply_all(&sample_log());
    assert_eq!(node.digest(1), whole.digest(1));
}
