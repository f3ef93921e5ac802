//! Tests the records and lookups of compacted topics. A test message consists of its key, padded with zeros.

use std::ops::Range;

use flotilla_controller::topic::Compaction;
use flotilla_state::compacted_keys;
use flotilla_state::message_frame::Survivor;
use flotilla_state::records::{ARCHIVE, ARCHIVE_KEY, COMPACTION, QUEUE_INDEX, TOMBSTONE};
use flotilla_state::topics::compaction::{Compact, CompactAction, RemovedMessage};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::*;

const OUTDATED: Reply = Reply::Refused(Refusal::NotNextToArchive);

fn assign_compacted(start: i64) -> Bytes {
    let mut topic = assignment("C", 1, &[(0, start)]);
    topic.config.set_compaction(Compaction::default());
    assign(topic)
}

fn key_of(message: &[u8]) -> Option<&str> {
    std::str::from_utf8(message).ok()?.split('\0').next()
}

fn hash(key: &str) -> u64 {
    compacted_keys::archive_hash("C", 0, key)
}

fn compact(basis: u64, action: CompactAction, removed: Vec<RemovedMessage>) -> Bytes {
    let segment = move_step("C", 1);
    Command::Compact(Compact {
        segment,
        basis,
        action,
        removed,
    })
    .encode()
}

fn advance(basis: u64, to: i64, removed: Vec<RemovedMessage>) -> Bytes {
    compact(basis, CompactAction::Advance { to, now_ms: 100 }, removed)
}

fn removed(queue_offset: i64, position: (u64, u16), key: &str, is_tombstone: bool) -> Vec<RemovedMessage> {
    vec![RemovedMessage {
        queue_offset,
        position,
        bytes: STORED_MESSAGE_BYTES_MIN as u32,
        is_tombstone,
        key_hashes: vec![hash(key)],
    }]
}

/// The frame of a survivor. `hashed_as` is its key, unless the test makes hashes collide.
fn survivor_as(queue_offset: i64, position: (u64, u16), key: &str, hashed_as: &str, is_tombstone: bool) -> Bytes {
    let mut keys = KeyHashes::none();
    keys.push(hash(hashed_as));
    let header = AppendHeader {
        keys,
        ..append_header("C", 0, 10)
    };
    let mut message = key.as_bytes().to_vec();
    message.resize(STORED_MESSAGE_BYTES_MIN, 0);
    let head = FrameHead::Survivor(Survivor {
        queue_offset,
        position,
        is_tombstone,
    });
    with_head(head, &header.frame(&message))
}

fn survivor(queue_offset: i64, position: (u64, u16), key: &str, is_tombstone: bool) -> Bytes {
    survivor_as(queue_offset, position, key, key, is_tombstone)
}

/// Offsets 0 to 4 have the keys a, b, a, b (a tombstone) and c. The first pass ends inside their batch.
fn log() -> Vec<Vec<Bytes>> {
    vec![
        vec![assign_compacted(0)],
        ["a", "b", "a", "b", "c"].map(|key| message("C", 0, 10, key)).to_vec(),
        vec![
            advance(0, 3, Vec::new()),
            survivor(1, (2, 1), "b", false),
            survivor(2, (2, 2), "a", false),
        ],
        vec![
            advance(3, 5, removed(1, (2, 1), "b", false)),
            survivor(3, (2, 3), "b", true),
            survivor(4, (2, 4), "c", true),
        ],
        vec![compact(4, CompactAction::Expire, removed(3, (2, 3), "b", true))],
        vec![Command::FreeLog { log_index: 5 }.encode(), trim(5)],
    ]
}

impl Node {
    fn segment(&self) -> CompactedSegment {
        self.reader.compacted_segment("C", 0, 1).unwrap()
    }

    fn readable(&self) -> Vec<i64> {
        let located = located(&self.reader, "C", 0, 0, 9).into_iter();
        located.map(|(offset, ..)| offset).collect()
    }

    fn archived_key(&self, offsets: Range<i64>, key: &str) -> Option<i64> {
        let found = self.reader.archived_with_key(&self.segment(), offsets, key, key_of);
        found.unwrap().map(|found| found.located.queue_offset)
    }

    fn expired(&self, cutoff_ms: i64) -> Vec<i64> {
        let found = self
            .reader
            .expired_tombstones(&self.segment(), 0, cutoff_ms, 9, 1 << 20);
        found.unwrap().iter().map(|found| found.located.queue_offset).collect()
    }

    /// Counts the records of the queue index, the archive, its keys, the tombstones and the progress.
    fn compaction_records(&self) -> [usize; 5] {
        [QUEUE_INDEX, ARCHIVE, ARCHIVE_KEY, TOMBSTONE, COMPACTION].map(|kind| self.records(kind..kind + 1).len())
    }

    fn all_done(&mut self, frames: &[Bytes]) {
        assert_eq!(self.apply(frames), vec![Reply::Done; frames.len()]);
    }
}

#[test]
fn superseded_messages_are_removed_with_all_their_records() {
    let mut node = Node::temporary();
    let log = log();
    node.apply_all(&log[..2]);
    let uncompacted = |node: &Node, key: &str| {
        let found = node.reader.uncompacted_with_key(&node.segment(), key, i64::MAX, 9);
        found.unwrap()
    };
    assert_eq!((uncompacted(&node, "b"), node.segment().pending), (vec![3, 1], 5));
    node.all_done(&log[2]);
    assert_eq!((node.readable(), uncompacted(&node, "b")), (vec![1, 2, 3, 4], vec![3]));
    node.all_done(&log[3]);
    assert_eq!(
        (node.readable(), node.archived_key(0..5, "b")),
        (vec![2, 3, 4], Some(3))
    );
    assert_eq!(node.expired(99), [0_i64; 0]);
    assert_eq!(node.expired(100), [3], "the last message stays");
    let from = |offset: i64| node.reader.expired_tombstones(&node.segment(), offset, 100, 9, 1 << 20);
    assert_eq!([3, 4].map(|offset| from(offset).unwrap().len()), [1, 0]);
    node.all_done(&log[4]);
    node.all_done(&log[5]);
    assert_eq!((node.readable(), node.archived_key(0..5, "b")), (vec![2, 4], None));
    assert_eq!((node.segment().pending, node.segment().removed), (0, 3));
    assert_eq!(node.reader.freed(), 5);
    assert_eq!(node.reader.archive_bytes(), 2 * STORED_MESSAGE_BYTES_MIN as u64);
    // Each message is found by its key and by its position.
    assert_eq!(node.compaction_records(), [2, 2, 4, 1, 1]);
    node.all_done(&[delete_topic("C", 1)]);
    node.reader.sweep_archive(&[], 9).unwrap();
    assert_eq!(node.compaction_records(), [0; 5]);
}

#[test]
fn stale_compaction_pass_changes_nothing() {
    let mut node = Node::temporary();
    node.apply_all(&log()[..3]);
    let stale = [advance(0, 5, Vec::new()), survivor(4, (2, 4), "c", false)];
    assert_eq!(node.apply(&stale), [OUTDATED, OUTDATED]);
    assert_eq!(node.apply(&[advance(3, 6, Vec::new())]), [OUTDATED]);
    node.apply(&[expire("C", 1, 3), trim(3)]);
    assert_eq!(node.readable(), [1, 2, 3, 4]);
}

#[test]
fn retention_never_expires_compacted_keys() {
    let mut node = Node::temporary();
    node.apply_all(&log()[..5]);
    assert!(node.reader.expired(1_000_000, 100).unwrap().is_empty());
    assert!(!node.reader.trim_point(1_000_000, 100).unwrap().unwrap().forgets);
}

#[test]
fn a_search_by_time_returns_no_removed_offset() {
    let mut node = Node::temporary();
    node.apply_all(&log()[..2]);
    node.apply(&[message("C", 0, 20, "c")]);
    node.all_done(&[advance(0, 5, Vec::new()), survivor(2, (2, 2), "a", false)]);
    let found = |time: i64, upper: bool| node.reader.offset_by_time("C", 0, 1, time, upper).unwrap();
    assert_eq!([found(5, false), found(15, false)], [2, 5]);
    assert_eq!([found(5, true), found(15, true), found(20, true)], [0, 2, 5]);
}

/// Returns the number of RocksDB deletion markers that cursors pass during `read`.
fn markers_passed(read: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    read();
    context.metric(PerfMetric::InternalDeleteSkippedCount)
}

#[test]
fn lookups_do_not_scan_the_deletion_markers_of_earlier_values() {
    let mut node = Node::temporary();
    node.apply(&[assign_compacted(0)]);
    node.apply(&vec![message("C", 0, 10, "a"); 100]);
    node.all_done(&[advance(0, 1, Vec::new()), survivor(0, (2, 0), "a", false)]);
    for slot in 1..100_u16 {
        let offset = i64::from(slot);
        let replaced = removed(offset - 1, (2, slot - 1), "a", false);
        node.all_done(&[
            advance(u64::from(slot) + 2, offset + 1, replaced),
            survivor(offset, (2, slot), "a", false),
        ]);
    }
    let (reader, queue) = (&node.reader, node.segment().id.queue);
    let pull = markers_passed(|| assert_eq!(node.readable(), [99]));
    assert!(pull >= 99, "a pull from offset 0 passed only {pull} markers");
    let lookups = markers_passed(|| {
        assert_eq!(node.archived_key(0..100, "a"), Some(99));
        assert_eq!(reader.find_by_key("C", "a", 0, i64::MAX, 9).unwrap().len(), 1);
        assert!(!reader.is_readable(queue, 50).unwrap());
        assert!(reader.is_readable(queue, 99).unwrap());
    });
    assert!(lookups < 10, "the lookups passed {lookups} markers");
    // Once in each direction. Backwards, RocksDB counts both markers of an offset.
    let search = markers_passed(|| assert_eq!(reader.offset_by_time("C", 0, 1, 5, false).unwrap(), 99));
    assert!(search < 400, "the search by time passed {search} markers");
}

#[test]
fn keys_with_colliding_hashes_are_distinguished() {
    let mut node = Node::temporary();
    node.apply_all(&log()[..2]);
    node.all_done(&[
        advance(0, 2, Vec::new()),
        survivor(0, (2, 0), "a", false),
        survivor_as(1, (2, 1), "b", "a", false),
    ]);
    assert_eq!(node.archived_key(0..2, "a"), Some(0));
    assert_eq!(node.archived_key(1..2, "a"), None);
}

#[test]
fn copies_are_invisible_until_they_are_adopted() {
    let mut node = Node::temporary();
    node.all_done(&[assign_compacted(10)]);
    let copy = |basis, to, removed| compact(basis, CompactAction::Copy { to, now_ms: 100 }, removed);
    let adopt = |basis| compact(basis, CompactAction::Adopt, Vec::new());
    node.all_done(&[copy(0, 5, Vec::new()), survivor(4, (0, 0), "a", false)]);
    node.all_done(&[
        copy(2, 9, removed(4, (2, 1), "a", false)),
        survivor(7, (0, 0), "a", false),
    ]);
    assert_eq!(node.apply(&[adopt(3)]), [OUTDATED]);
    node.all_done(&[copy(3, 10, Vec::new()), survivor(9, (0, 0), "b", true)]);
    assert_eq!(node.reader.sweep_archive(&[], 9).unwrap(), (Vec::new(), 0));
    assert_eq!((node.readable(), node.archived_key(0..10, "a")), (vec![], Some(7)));
    node.all_done(&[adopt(5)]);
    assert_eq!(located(&node.reader, "C", 0, 0, 9), [(7, 3, 1, 10), (9, 5, 1, 10)]);
    assert_eq!((node.segment().bounds.start, node.segment().can_adopt), (0, false));
    assert_eq!(node.reader.archive_bytes(), 2 * STORED_MESSAGE_BYTES_MIN as u64);
    node.apply(&[message("C", 0, 20, "c")]);
    assert_eq!((node.readable(), node.expired(100)), (vec![7, 9, 10], vec![9]));

    node.apply(&[seal(move_step("C", 2))]);
    let expire = compact(6, CompactAction::Expire, removed(9, (5, 1), "b", true));
    assert_eq!(node.apply(&[expire]), [OUTDATED]);
    node.all_done(&[
        Command::Delivered(move_step("C", 2)).encode(),
        Command::ForgetSegments(move_step("C", 2)).encode(),
    ]);
    node.reader.sweep_archive(&[], 9).unwrap();
    assert_eq!(node.compaction_records(), [0; 5]);
}

#[test]
fn replay_after_crash_during_compaction_yields_same_state() {
    assert_replay_after_crash(&log(), |node| assert_eq!(node.archived_key(0..5, "a"), Some(2)));
}
