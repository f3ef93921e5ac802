//! Tests that archived messages are unchanged after their log is purged.

use flotilla_state::ArchivedPosition;
use flotilla_state::records::{ARCHIVE_KEY, QueueId};

use super::*;
use crate::read_scope::ReadScope;

pub fn archive(queue_offset: i64, (log_index, slot): (u64, u16), store_time: i64, key: &str) -> Bytes {
    let head = FrameHead::Archive(ArchivedPosition {
        uid: 1,
        queue_offset,
        log_index,
        slot,
    });
    with_head(head, &message("kept", 0, store_time, key))
}

/// Of two topics only one is kept; it is in the archive at the end, and the log up to the third entry may go.
fn log() -> Vec<Vec<Bytes>> {
    vec![
        vec![assign_topic("kept", 1), assign_topic("busy", 1)],
        vec![
            message("kept", 0, 10, "k"),
            message("busy", 0, 10, "k"),
            message("kept", 0, 10, "one"),
        ],
        vec![message("kept", 0, 20, "k"), message("busy", 0, 20, "k")],
        vec![archive(0, (2, 0), 10, "k"), archive(1, (2, 2), 10, "one")],
        // Another leader began before it knew of the first one's.
        vec![archive(1, (2, 2), 10, "one"), archive(2, (3, 0), 20, "k")],
        vec![expire("busy", 1, 3)],
        vec![Command::FreeLog { log_index: 3 }.encode()],
        vec![message("kept", 0, 30, "k"), message("busy", 0, 30, "k")],
    ]
}

fn with_key(node: &Node, key: &str) -> Vec<i64> {
    let found = node.reader.find_by_key("kept", key, 0, 25, 10).unwrap();
    found.iter().map(|found| found.located.queue_offset).collect()
}

#[test]
fn archived_messages_stay_readable_after_log_is_freed() {
    let mut node = Node::temporary();
    let log = log();
    node.apply_all(&log[..3]);
    let before = located(&node.reader, "kept", 0, 0, 9);
    assert_eq!(before, [(0, 2, 0, 10), (1, 2, 2, 10), (2, 3, 0, 20)]);
    for entry in &log[3..7] {
        let replies = node.apply(entry);
        assert!(replies.iter().all(|reply| *reply == Reply::Done), "{replies:?}");
        assert_eq!(located(&node.reader, "kept", 0, 0, 9), before);
        assert_eq!((with_key(&node, "k"), with_key(&node, "one")), (vec![2, 0], vec![1]));
    }
    assert_eq!((node.reader.freed(), node.reader.trimmed()), (3, 0));
    assert_eq!(node.reader.offset_by_time("kept", 0, 1, 11, false).unwrap(), 2);
    let queue = QueueId::new(0, 0);
    let read = |from, bytes_max| {
        let found = node
            .reader
            .read_archive(queue, from, bytes_max, ReadScope::Disk)
            .unwrap();
        let whole = found
            .iter()
            .all(|(_, message)| *message == [7; STORED_MESSAGE_BYTES_MIN].as_slice());
        assert!(whole);
        found.into_iter().map(|(offset, _)| offset).collect::<Vec<_>>()
    };
    assert_eq!(
        [read(0, 1_000), read(0, 0), read(1, 0), read(3, 0)],
        [vec![0, 1, 2], vec![0], vec![1], vec![]]
    );
    let at = |log_index, slot| {
        let located = node.reader.archived_at(log_index, slot).unwrap();
        located.map(|located| located.queue_offset)
    };
    assert_eq!(
        [at(2, 0), at(2, 1), at(2, 2), at(3, 0)],
        [Some(0), None, Some(1), Some(2)]
    );
    assert_eq!(node.reader.unarchived(3).unwrap(), []);
}

#[test]
fn reader_reports_unarchived_messages() {
    let root = tempfile::tempdir().unwrap();
    let mut node = Node::open(root.path().join("n"));
    let log = log();
    let left = |node: &Node, log_index| {
        let left = node.reader.unarchived(log_index).unwrap().into_iter();
        left.map(|left| (left.topic.to_string(), left.offsets))
            .collect::<Vec<_>>()
    };
    node.apply_all(&log[..3]);
    let of = |topic: &str, offsets| (topic.to_owned(), offsets);
    assert_eq!(left(&node, 2), [of("kept", 0..2), of("busy", 0..1)]);
    assert_eq!(left(&node, 3), [of("kept", 0..3), of("busy", 0..2)]);
    let begins = node.reader.unarchived_fingerprint(3);
    node.apply_all(&log[..4]);
    assert_eq!(left(&node, 3), [of("kept", 2..3), of("busy", 0..2)]);
    assert_ne!(node.reader.unarchived_fingerprint(3), begins);
    let mut node = Node::open(root.path().join("expired"));
    node.apply_all(&log[..3]);
    node.apply(&log[5]);
    assert_eq!(left(&node, 3), [of("kept", 0..3)]);
    assert_ne!(
        node.reader.unarchived_fingerprint(3),
        begins,
        "a queue that began at 0 is empty"
    );
}

#[test]
fn replay_after_crash_at_any_entry_yields_same_state() {
    assert_replay_after_crash(&log(), |node| assert_eq!(with_key(node, "k"), [2, 0]));
}

#[test]
fn trim_and_sweep_remove_all_archive_records() {
    let mut node = Node::temporary();
    node.apply_all(&log());
    assert_eq!(node.reader.sweep_archive(&[], 2).unwrap().0.first(), Some(&ARCHIVE_KEY));
    let is_kept = |node: &Node| [0, 1, 2].map(|offset| node.reader.is_retained(QueueId::new(0, 0), offset));
    assert_eq!(is_kept(&node), [true; 3]);
    node.apply(&[trim(2)]);
    assert_eq!(is_kept(&node), [false, false, true]);
    assert_eq!(located(&node.reader, "kept", 0, 0, 9), [(2, 3, 0, 20), (3, 8, 0, 30)]);
    assert_eq!((with_key(&node, "k"), with_key(&node, "one")), (vec![2], vec![]));
    let left = node.reader.read_archive(QueueId::new(0, 0), 0, 1_000, ReadScope::Disk);
    assert_eq!(left.unwrap().len(), 1);
    node.apply(&[trim(3)]);
    assert_eq!(node.reader.sweep_archive(&[], 9).unwrap(), (Vec::new(), 3));
    assert_eq!(node.reader.archive_bytes(), 0);
    assert_eq!(node.records(ARCHIVE_KEY..ARCHIVE_KEY + 1), []);
}

#[test]
fn archive_compaction_reclaims_space_from_store_and_checkpoints() {
    const MESSAGES: u16 = 1_000;
    let mut node = Node::temporary();
    node.apply(&[assign_topic("kept", 1)]);
    let messages: Vec<Bytes> = (0..MESSAGES).map(|_| message("kept", 0, 10, "k")).collect();
    node.apply(&messages);
    let archived = (0..MESSAGES).map(|slot| archive(slot.into(), (2, slot), 10, "k"));
    node.apply(&archived.collect::<Vec<_>>());
    node.apply(&[message("kept", 0, 20, "k")]);
    node.machine.flush().unwrap();
    assert!(node.reader.archive_usage().unwrap().uses_disk());
    node.apply(&[trim(2)]);
    let (mut from, mut parts) = (0, 0);
    while let Some(part) = node.reader.archive_part(from).unwrap() {
        node.reader.compact_archive(&part).unwrap();
        (from, parts) = (part.to, parts + 1);
    }
    assert_eq!((parts, node.reader.checkpoints_pin_files()), (1, true));
    assert!(!node.reader.archive_usage().unwrap().uses_disk());
    assert_eq!(node.machine.directories.newest_checkpoint().unwrap(), Some(4));
    node.machine.flush().unwrap();
    assert!(!node.reader.checkpoints_pin_files());
    assert_eq!(node.machine.directories.newest_checkpoint().unwrap(), Some(5));
    assert!(!node.directory.join("checkpoint-4").exists());
}
