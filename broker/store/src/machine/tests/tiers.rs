//! Tests that blocks replace the index records of tiered messages, and how they are found and removed.

use flotilla_controller::topic::attributes::LOCAL_RETENTION;
use flotilla_state::topics::tiers::{Block, Offload, TieredObject};

use super::archive::archive;
use super::*;
use crate::queue_index::InBucket;
use crate::read_scope::ReadScope;

const QUEUE: QueueId = QueueId::new(0, 0);

/// The messages of `kept` by offset: entry and store time. Entry 2 has a message of `busy` too.
const KEPT: [(u64, i64); 5] = [(2, 10), (2, 10), (3, 20), (4, 30), (5, 40)];

/// Returns the offload of one object with one block.
pub(super) fn offload(offsets: Range<usize>) -> Bytes {
    let (first, last) = (KEPT[offsets.start], KEPT[offsets.end - 1]);
    let command = Command::Offload(Offload {
        topic: "kept".to_owned(),
        uid: 1,
        object: TieredObject {
            name: format!("{offsets:?}"),
            first_log_index: first.0,
            last_log_index: last.0,
            oldest_store_time: first.1,
            newest_store_time: last.1,
            ..TieredObject::default()
        },
        blocks: vec![Block {
            generation: 1,
            first_offset: offsets.start as i64,
            messages: offsets.len() as u32,
            first_log_index: first.0,
            first_store_time: first.1,
            last_store_time: last.1,
            ..Block::default()
        }],
    });
    command.encode()
}

/// The first message is archived. Then offsets 0 to 2 move to one object, and offset 3 to another.
pub(super) fn log() -> Vec<Vec<Bytes>> {
    let mut kept = assignment("kept", 1, &[(0, 0)]);
    kept.config.attributes.set_number(LOCAL_RETENTION, 1_000);
    let kept_at = |time| message("kept", 0, time, "k");
    vec![
        vec![assign(kept), assign_topic("busy", 1)],
        vec![kept_at(10), kept_at(10), message("busy", 0, 10, "k")],
        vec![kept_at(20)],
        vec![kept_at(30)],
        vec![kept_at(40)],
        vec![archive(0, (2, 0), 10, "k")],
        vec![offload(0..3)],
        vec![offload(3..4)],
    ]
}

fn tiered() -> Node {
    let mut node = Node::temporary();
    node.apply_all(&log());
    node
}

fn objects(node: &Node) -> Vec<String> {
    let objects = node.reader.objects(0, &ObjectQuery::From(0), 9).unwrap();
    objects.into_iter().map(|object| object.name).collect()
}

fn min_offset(node: &Node, topic: &str) -> i64 {
    node.reader.queue_bounds(topic, 0).unwrap().min_offset
}

#[test]
fn lookup_of_tiered_offset_reports_its_block() {
    let mut node = tiered();
    for (offset, object) in [(0, "0..3"), (2, "0..3"), (3, "3..4")] {
        let error = node.reader.locate("kept", 0, offset, 9).unwrap_err();
        assert_eq!(InBucket::block_of(&error).unwrap().object, object);
    }
    assert_eq!(located(&node.reader, "kept", 0, 4, 9), [(4, 5, 0, 40)]);
    let at = |time| node.reader.offset_by_time("kept", 0, 1, time, false).unwrap();
    assert_eq!([at(5), at(15), at(25), at(35), at(45)], [0, 0, 3, 4, 5]);
    assert_eq!(node.reader.find_by_key("kept", "k", 0, 99, 9).unwrap().len(), 1);
    assert!(
        node.reader
            .read_archive(QUEUE, 0, 9, ReadScope::Disk)
            .unwrap()
            .is_empty()
    );
    assert_eq!((node.reader.archive_bytes(), node.reader.tiered_to(0).unwrap()), (0, 4));
    assert_eq!(node.reader.sweep_archive(&[], 9).unwrap().1, 1);
    let refused = Reply::Refused(Refusal::NotNextToArchive);
    assert_eq!(node.apply(&[offload(3..5)]), [refused], "it repeats a message");
}

#[test]
fn a_trim_spares_tiered_messages_and_stops_at_the_first_local_one() {
    let mut node = tiered();
    node.apply(&[trim(8)]);
    assert_eq!(node.reader.trimmed(), 4);
    assert_eq!((min_offset(&node, "kept"), min_offset(&node, "busy")), (0, 1));
    assert_eq!(objects(&node), ["0..3", "3..4"]);
}

#[test]
fn objects_expire_only_when_all_their_messages_expire() {
    let mut node = tiered();
    assert!(!node.reader.can_expire("kept", 2).unwrap() && node.reader.can_expire("kept", 3).unwrap());
    node.apply(&[expire("kept", 1, 2)]);
    assert_eq!((min_offset(&node, "kept"), objects(&node).len()), (0, 2));
    node.apply(&[expire("kept", 1, 3)]);
    assert_eq!(
        (min_offset(&node, "kept"), objects(&node)),
        (3, vec!["3..4".to_owned()])
    );
    node.apply(&[offload(4..5), expire("kept", 1, 4)]);
    assert_eq!(min_offset(&node, "kept"), 3, "not in the entry of an offload");
    node.apply(&[expire("kept", 1, 5)]);
    assert_eq!((min_offset(&node, "kept"), objects(&node).len()), (5, 0));
    assert_eq!(node.reader.tiered("kept", 0, 1), None);
}

#[test]
fn partial_offload_keeps_rest_of_batch() {
    let mut node = Node::temporary();
    node.apply_all(&log()[..5]);
    assert_eq!(node.apply(&[offload(0..1)]), [Reply::Done]);
    assert_eq!(located(&node.reader, "kept", 0, 1, 2), [(1, 2, 1, 10), (2, 3, 0, 20)]);
}

#[test]
fn replay_after_crash_at_any_entry_yields_same_blocks() {
    assert_replay_after_crash(&log(), |node| {
        assert_eq!(node.reader.tiered("kept", 0, 1).map(|tiered| tiered.end), Some(4));
    });
}
