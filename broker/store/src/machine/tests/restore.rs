//! Tests that a snapshot either replaces the state or leaves it unchanged.

use super::*;

#[test]
fn restored_state_matches_sender() {
    let root = tempfile::tempdir().unwrap();
    let log = sample_log();
    let mut sender = Node::open(root.path().join("sender"));
    sender.apply_all(&log);
    sender
        .machine
        .apply_membership(LogId::new(1, 20), Some(Bytes::from_static(b"members")))
        .unwrap();
    let snapshot = root.path().join("snapshot");
    assert_eq!(
        sender.machine.checkpoint(&snapshot).unwrap().applied,
        Some(LogId::new(1, 20))
    );

    let directory = root.path().join("receiver");
    let mut receiver = Node::open(directory.clone());
    receiver.apply_all(&log[..5]);
    receiver.machine.verify(&snapshot).unwrap();
    assert_eq!(receiver.machine.applied().map(|applied| applied.index), Some(5));
    receiver.told.take();
    receiver.machine.restore(&snapshot).unwrap();
    let told = receiver.told.take();
    for waited_for in ["A/0 to 15", "S/2 to 1012", "members of CG"] {
        assert!(told.iter().any(|line| line == waited_for), "{waited_for}: {told:?}");
    }
    assert_eq!(receiver.machine.applied(), Some(LogId::new(1, 20)));
    assert_eq!(receiver.machine.membership(), sender.machine.membership());
    for (topic, queue, messages) in [("B", 2, 1), ("S", 2, 12)] {
        let found = located(&receiver.reader, topic, queue, 0, 20);
        assert_eq!(found.len(), messages);
        assert_eq!(found, located(&sender.reader, topic, queue, 0, 20));
    }
    for topic in ["A", "B", "S"] {
        assert_eq!(receiver.reader.queues_of(topic), sender.reader.queues_of(topic));
        assert_eq!(
            receiver.reader.topic_identity(topic),
            sender.reader.topic_identity(topic)
        );
    }
    let expected = sender.digest(1);
    assert_eq!(
        receiver.digest(1),
        expected,
        "a reader made before the restore sees it, and so does the digest"
    );
    drop(receiver);
    let receiver = Node::open(directory);
    assert_eq!(receiver.machine.applied(), Some(LogId::new(1, 21)));
    assert!(snapshot.join("CURRENT").exists(), "the source is left as it was");
}

#[test]
fn unopenable_snapshot_leaves_state_unchanged() {
    let root = tempfile::tempdir().unwrap();
    let mut node = Node::open(root.path().join("n"));
    node.apply_all(&sample_log());
    let snapshot = root.path().join("snapshot");
    node.machine.checkpoint(&snapshot).unwrap();
    fs::remove_file(snapshot.join("CURRENT")).unwrap();
    let refusal = node.machine.verify(&snapshot).unwrap_err();
    assert_eq!(refusal.kind(), io::ErrorKind::InvalidData);
    assert!(node.machine.restore(&snapshot).is_err());
    assert_eq!(node.machine.applied().map(|applied| applied.index), Some(19));
    assert_eq!(node.apply(&[message("A", 0, 1, "k")]), [appended(15, 300)]);
}

#[test]
fn crash_between_restore_renames_leaves_one_complete_state() {
    let root = tempfile::tempdir().unwrap();
    let directory = Node::closed(&root, &sample_log());
    fs::rename(directory.join("live"), directory.join("live.old")).unwrap();
    copy_directory(&directory.join("live.old"), &directory.join("live.new")).unwrap();
    let node = Node::open(directory.clone());
    assert_eq!(node.machine.applied().map(|applied| applied.index), Some(19));
    assert!(!directory.join("live.old").exists() && !directory.join("live.new").exists());
    drop(node);
    copy_directory(&directory.join("live"), &directory.join("live.old")).unwrap();
    let node = Node::open(directory.clone());
    assert_eq!(node.machine.applied().map(|applied| applied.index), Some(19));
    assert!(!directory.join("live.old").exists());
}

/// RocksDB creates its links in a directory with this name.
fn refuse_links(checkpoint: &Path) {
    fs::write(checkpoint.with_added_extension("tmp"), "in the way").unwrap();
}

#[test]
fn snapshot_is_copied_concurrently_with_applies_without_hard_links() {
    let root = tempfile::tempdir().unwrap();
    let log = sample_log();
    let mut sender = Node::open(root.path().join("sender"));
    sender.apply_all(&log[..10]);
    let snapshot = root.path().join("snapshot");
    refuse_links(&snapshot);
    let Checkpoint { applied, copied } = sender.machine.checkpoint(&snapshot).unwrap();
    sender.apply_all(&log);
    assert_eq!(applied, Some(LogId::new(1, 10)));
    copied.unwrap().blocking_recv().unwrap().unwrap();

    let mut receiver = Node::open(root.path().join("receiver"));
    receiver.machine.restore(&snapshot).unwrap();
    assert_eq!(receiver.machine.applied(), applied);
    receiver.apply_all(&log);
    assert_eq!(receiver.digest(1), sender.digest(1));
}

#[test]
fn fallback_checkpoint_is_created_without_hard_links() {
    let root = tempfile::tempdir().unwrap();
    let log = sample_log();
    let mut node = Node::open(root.path().join("n"));
    refuse_links(&node.directory.join("checkpoint.tmp"));
    node.apply_all(&log[..10]);
    node.machine.flush().unwrap();
    wait_until("the checkpoint exists", || {
        node.machine.directories.newest_checkpoint().unwrap() == Some(10)
    });
    let directory = node.directory.clone();
    drop(node);
    fs::remove_file(directory.join("checkpoint.tmp.tmp")).unwrap();
    fs::remove_dir_all(directory.join("live")).unwrap();
    assert_eq!(Node::open(directory).machine.applied(), Some(LogId::new(1, 10)));
}

#[test]
fn rollback_uses_only_points_from_which_log_can_be_replayed() {
    let log = sample_log();
    let mut node = Node::temporary();
    for entries in [2, 5] {
        node.apply_all(&log[..entries]);
        node.machine.flush().unwrap();
        node.machine.keep_rollback_point();
    }
    node.apply_all(&log);
    let (keys, digest) = (node.found_by_key(), node.digest(1));
    let applied = node.machine.applied();
    assert!(!node.machine.roll_back(Some(3), 5).unwrap());
    assert_eq!(node.machine.applied(), applied);
    for (purged, end, expected) in [(Some(2), 5, Some(2)), (None, 2, None)] {
        assert!(node.machine.roll_back(purged, end).unwrap());
        assert_eq!(node.machine.applied().map(|id| id.index), expected);
        node = node.reopen();
        node.apply_all(&log);
        assert_eq!(node.found_by_key(), keys);
        assert_eq!(node.digest(1), digest);
    }
}
