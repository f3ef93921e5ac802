//! Tests deduplication by unique key in topics that retain two keys per queue.

use flotilla_controller::topic::attributes;

use super::*;
use crate::testing::{Bench, appended, assignment, move_step, reserve};
use crate::{Command, Reply, SegmentOpening};

const TIME: i64 = 10;

/// The topic T with one queue, which is here if `open`.
fn topic(keys: u64, version: u64, open: bool) -> crate::Assignment {
    let mut topic = assignment("T", 1, open.then_some(0));
    topic.config.attributes.set_number(attributes::UNIQUE_KEYS, keys);
    topic.version = version;
    topic
}

fn bench() -> Bench {
    Bench::assigned(topic(2, 1, true))
}

fn send(bench: &mut Bench, key: &str) -> Reply {
    let reply = bench.append_with_key(("T", 0, TIME), key);
    bench.check_records();
    reply
}

/// What a key that was stored by the entry and lies there is answered with.
fn known(reply: Reply, raft_group: u16, log_index: u64, queue_offset: i64) {
    let Reply::SameKey(known) = reply else {
        panic!("{reply:?}");
    };
    let stored = StoredAt {
        log_index,
        slot: 0,
        queue_offset,
        store_time: TIME,
    };
    assert_eq!((known.group, known.stored), (raft_group, stored));
}

#[test]
fn resent_message_is_deduplicated_while_its_key_is_in_the_window() {
    let mut bench = bench();
    assert_eq!(send(&mut bench, "a"), appended(0, TIME));
    let entry = bench.log_index;
    known(send(&mut bench, "a"), 0, entry, 0);
    assert_eq!(send(&mut bench, "b"), appended(1, TIME));
    known(send(&mut bench, "a"), 0, entry, 0);
    assert_eq!(send(&mut bench, "c"), appended(2, TIME));
    assert_eq!(send(&mut bench, "a"), appended(3, TIME), "two are remembered");
    known(send(&mut bench, "c"), 0, bench.log_index - 2, 2);
}

#[test]
fn disabling_deduplication_clears_unique_keys() {
    let mut bench = bench();
    assert_eq!(send(&mut bench, "a"), appended(0, TIME));
    assert_eq!(bench.assign(topic(0, 2, true)), Reply::Done);
    assert_eq!(send(&mut bench, "a"), appended(1, TIME));
    assert_eq!(bench.state.unique_keys, UniqueKeys::default());
    assert_eq!(bench.assign(topic(2, 3, true)), Reply::Done);
    assert_eq!(
        send(&mut bench, "a"),
        appended(2, TIME),
        "what came meanwhile is not known"
    );
}

#[test]
fn unique_keys_move_with_queue_and_keep_original_positions() {
    const OLD_GROUP: u16 = 7;
    let step = move_step("T", 0, 2);
    let (mut old, mut new) = (bench(), Bench::default());
    assert_eq!(send(&mut old, "a"), appended(0, TIME));
    let entry = old.log_index;
    assert_eq!(new.apply(reserve(topic(2, 1, false), &step)), Reply::Done);
    let sealed = old.apply(Command::Seal {
        step: step.clone(),
        to: 8,
        now_ms: TIME,
    });
    assert_eq!(sealed, Reply::Sealed { end: 1 });
    old.check_records();
    let opening = old.state.opening(&step).expect("what goes along");
    let opening = Command::Open(SegmentOpening {
        state: opening.state.leaving(OLD_GROUP),
        ..opening
    });
    let opening = Command::decode(&opening.encode()).expect("its own bytes");
    assert_eq!(new.apply(opening), Reply::Done);
    known(send(&mut new, "a"), OLD_GROUP, entry, 0);
    assert_eq!(send(&mut new, "b"), appended(1, TIME));
    assert_eq!(old.apply(Command::Delivered(step)), Reply::Done);
    old.check_records();
    assert_eq!(old.state.unique_keys, UniqueKeys::default());
}

#[test]
fn key_limit_evicts_from_largest_window_and_admits_new_queue() {
    let (mut keys, mut effects) = (UniqueKeys::default(), Effects::default());
    let key = |hash: u64| {
        let (log_index, slot, queue_offset, store_time) = (1, 0, hash as i64, TIME);
        let stored = StoredAt {
            log_index,
            slot,
            queue_offset,
            store_time,
        };
        UniqueKeyEntry { hash, group: 0, stored }
    };
    let (large, new) = (QueueId::new(1, 0), QueueId::new(2, 0));
    (0..12).for_each(|hash| keys.insert(large, key(hash), 100, &mut effects));
    keys.set_limit(10, &mut effects);
    (0..3).for_each(|hash| keys.insert(new, key(hash), 100, &mut effects));
    assert_eq!((keys.of_queue(large).len(), keys.of_queue(new).len()), (7, 3));
    assert_eq!((keys.usage(), effects.keys_evicted_early), ((10, 10), 5));
    keys.set_limit(0, &mut effects);
    assert!(keys.get(large, 11).is_some() && keys.get(new, 2).is_some());
    assert_eq!(keys.usage().0, 2);
    keys.check().unwrap();
}
