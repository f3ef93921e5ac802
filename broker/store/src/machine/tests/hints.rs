//! Tests that index hints spare apply its searches, and never change its result.

use flotilla_state::index_hints::IndexHints;
use flotilla_state::records;

use super::tiers::{log, offload};
use super::*;

/// Returns the frames of a command with the hints of a leader that has applied `log`.
fn hinted(log: &[Vec<Bytes>], frame: &Bytes) -> Vec<Bytes> {
    let mut leader = Node::temporary();
    leader.apply_all(log);
    let (mut command, mut hints) = (Command::decode(frame).unwrap(), IndexHints::default());
    leader.reader.add_hints(&mut command, &mut hints).unwrap();
    vec![Command::IndexHints(hints).encode(), command.encode()]
}

/// Applies a command after `log`, with hints that are `age` entries old, and compares the result with that of the
/// command alone. Returns the searches of apply with and without the hints.
fn searches(log: &[Vec<Bytes>], age: usize, frame: &Bytes) -> (usize, usize) {
    let [with, without] = [hinted(&log[..log.len() - age], frame), vec![frame.clone()]].map(|entry| {
        let mut node = Node::temporary();
        node.apply_all(log);
        let before = node.told.searches.load(Ordering::Relaxed);
        assert_eq!(node.apply(&entry).last(), Some(&Reply::Done));
        let stored = node.records(records::COUNTERS..records::DIGEST_TO);
        (stored, node.told.searches.load(Ordering::Relaxed) - before)
    });
    assert_eq!(with.0, without.0);
    (with.1, without.1)
}

/// Entries 2 and 3 have a message for each of 50 queues.
fn wide_log() -> Vec<Vec<Bytes>> {
    let round = |time| (0..50).map(|queue| message("T", queue, time, "k")).collect();
    vec![vec![assign_topic("T", 50)], round(10), round(20)]
}

#[test]
fn retention_with_hints_needs_no_index_search() {
    for command in [expire("T", 1, 2), expire("T", 1, 3), trim(2), trim(3)] {
        assert_eq!(searches(&wide_log(), 0, &command), (0, 50));
    }
}

#[test]
fn only_emptied_and_refilled_queue_needs_index_search() {
    let mut log = wide_log();
    log.push(vec![message("T", 7, 30, "k")]);
    assert_eq!(searches(&log, 1, &expire("T", 1, 2)), (0, 50));
    assert_eq!(searches(&log, 1, &expire("T", 1, 3)), (1, 50));
}

#[test]
fn hints_avoid_index_search_for_tiered_and_archived_messages() {
    let free = Command::FreeLog { log_index: 5 }.encode();
    assert_eq!(searches(&log(), 0, &free), (0, 1));
    assert_eq!(searches(&log(), 0, &trim(5)), (0, 2));
    assert_eq!(searches(&log()[..6], 0, &offload(0..3)), (0, 1));
    // This object ends within an index record.
    assert_eq!(searches(&log()[..6], 0, &offload(0..1)), (1, 1));
}

#[test]
fn a_hint_from_before_an_offload_is_not_used() {
    // It names the offset 2, which is now within a block.
    assert_eq!(searches(&log(), 2, &expire("kept", 1, 2)), (1, 1));
}
