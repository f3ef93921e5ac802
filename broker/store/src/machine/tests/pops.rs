//! Tests that holding back the records of popped messages changes nothing that is stored.

use flotilla_state::{Pop, PopAck, PopBasis};

use super::*;
use crate::kv::HeldRecords;

fn pop(basis: PopBasis, again: &[i64], fresh: Range<i64>, pop_time: i64) -> Bytes {
    let pop = Pop {
        group: "G".to_owned(),
        topic: "A".to_owned(),
        queue: 0,
        generation: 1,
        basis,
        after: fresh.end,
        again: again.to_vec(),
        fresh: fresh.collect(),
        gone: Vec::new(),
        pop_time,
        visible_at: pop_time + 50,
        attempt: None,
        from_first: false,
    };
    Command::Pop(pop).encode()
}

fn ack(offsets: &[i64]) -> Bytes {
    let ack = PopAck {
        group: "G".to_owned(),
        topic: "A".to_owned(),
        queue: 0,
        pop_time: 100,
        offsets: offsets.to_vec(),
    };
    Command::PopAck(ack).encode()
}

/// Each entry, and the number of messages in flight after it.
fn log() -> (Vec<Vec<Bytes>>, Vec<usize>) {
    let entries = [
        (vec![assign_topic("A", 1)], 0),
        (vec![message("A", 0, 10, "k"); 8], 0),
        (vec![pop(PopBasis::Nothing, &[], 0..4, 100)], 4),
        (vec![ack(&[0, 2])], 2),
        (vec![pop(PopBasis::Cursor(4), &[1, 3], 4..6, 200)], 4),
        (
            vec![ack(&[1, 4]), pop(PopBasis::Cursor(6), &[], 6..8, 201), ack(&[6])],
            3,
        ),
        (vec![delete_topic("A", 1)], 0),
    ];
    entries.into_iter().unzip()
}

#[test]
fn in_flight_messages_survive_crash_regardless_of_buffer_drain_point() {
    let root = tempfile::tempdir().unwrap();
    let (log, in_flight) = log();
    for end in 3..=log.len() {
        // A flush after each entry gives every record and deletion to RocksDB.
        let mut reference = Node::open(root.path().join(format!("reference {end}")));
        for entry in &log[..end] {
            reference.apply(entry);
            reference.machine.flush().unwrap();
        }
        let expected = reference.digest(1);
        for drained in 2..end {
            let mut node = Node::open(root.path().join(format!("node {drained} {end}")));
            for applied in [drained, end] {
                node.apply_all(&log[..applied]);
                node.machine.flush().unwrap();
            }
            let mut again = Node::open(node.crash_copy(&root, &format!("crash {drained} {end}")));
            let found = again.reader.with(|state| state.pops.in_flight());
            assert_eq!(found, in_flight[end - 1], "drained after {drained} of {end}");
            assert_eq!(again.digest(1), expected, "drained after {drained} of {end}");
        }
    }
}

#[test]
fn quickly_acknowledged_message_adds_nothing_to_write_batch() {
    let (mut out, mut held) = (WriteBatch::default(), HeldRecords::new());
    let mut effects = Effects::default();
    effects.create_short_lived(b"a".to_vec(), Vec::new());
    effects.create_short_lived(b"b".to_vec(), Vec::new());
    effects.delete(b"a".to_vec());
    put_records(&mut out, &mut held, effects.records, &effects.short_lived);
    assert_eq!((out.len(), held.len()), (0, 1));
}
