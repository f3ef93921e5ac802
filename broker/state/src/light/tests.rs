//! Tests the index records and the consumer state of light queues.

use super::*;
use crate::testing::{Bench, UID, assignment, commit, delete_topic, forget_group};
use crate::{Command, Pop, PopAck, PopChange};

const TOPIC: &str = "T";
const VISIBLE_AT: i64 = 1_000;

fn bench() -> Bench {
    let mut lite = assignment(TOPIC, 1, [0]);
    lite.config.set_lite();
    Bench::assigned(lite)
}

/// Sends a message, and returns the names and offsets under which it was indexed.
fn send(bench: &mut Bench, topic: &str, names: &str) -> Vec<(String, i64)> {
    bench.append_with_property((topic, 0, 1), properties::LITE_TOPIC, names);
    let indexed = bench.effects.names.iter();
    indexed.map(|one| (one.name.to_string(), one.queue_offset)).collect()
}

fn done(bench: &mut Bench, command: Command) {
    assert_eq!(bench.apply_logged(command), Reply::Done);
}

/// Returns a state in which `CG` has popped offsets 0 and 2 from name `a`. Offset 1 belongs to name `b`.
fn popped() -> Bench {
    let mut bench = bench();
    for name in ["a", "b", "a"] {
        send(&mut bench, TOPIC, name);
    }
    let pop = Pop {
        after: 3,
        fresh: vec![0, 2],
        pop_time: 5,
        visible_at: VISIBLE_AT,
        ..bench.empty_pop(&scoped("CG", "a"), TOPIC, 0)
    };
    done(&mut bench, Command::Pop(pop));
    bench
}

fn cleanup(first_offset: i64, expired_before_ms: i64) -> LightCleanup {
    LightCleanup {
        topic: TOPIC.to_owned(),
        uid: UID,
        queue: 0,
        first_offset,
        expired_before_ms,
    }
}

#[test]
fn only_messages_of_a_lite_topic_are_indexed() {
    let mut bench = bench();
    bench.assign_topic("Plain", 1);
    assert_eq!(send(&mut bench, TOPIC, "a"), [("a".to_owned(), 0)]);
    assert_eq!(send(&mut bench, TOPIC, "b"), [("b".to_owned(), 1)]);
    assert!(send(&mut bench, "Plain", "a").is_empty());
    assert_eq!(bench.state.light_offsets(), 0);
}

#[test]
fn index_keys_sort_by_name_and_then_by_offset() {
    let entries = [("a", 0), ("a", 256), ("a-", 1), ("ab", 0), ("b", 0)];
    let keys = entries.map(|(name, offset)| index_key(QueueId(7), name, offset));
    assert!(keys.is_sorted());
    for (key, (name, offset)) in keys.iter().zip(entries) {
        assert_eq!(parse_index_key(key), Some((QueueId(7), name, offset)));
    }
}

#[test]
fn only_the_consumer_offset_remains_after_the_last_acknowledgement() {
    let mut bench = popped();
    for (offset, committed) in [(0, 2), (2, 3)] {
        assert!(bench.state.pops.get("CG/a", TOPIC, 0).is_some());
        let ack = PopAck {
            group: scoped("CG", "a"),
            topic: TOPIC.to_owned(),
            queue: 0,
            pop_time: 5,
            offsets: vec![offset],
        };
        done(&mut bench, Command::PopAck(ack));
        assert_eq!(bench.state.consumer_offsets.get("CG/a", TOPIC, 0), Some(committed));
    }
    assert!(bench.state.pops.get("CG/a", TOPIC, 0).is_none());
    assert_eq!(bench.state.consumer_offsets.get("CG", TOPIC, 0), None);
    assert_eq!(bench.count(records::LIGHT_OFFSET), 1);
}

#[test]
fn a_suspended_delivery_does_not_count_as_an_attempt() {
    let mut bench = popped();
    let change = PopChange {
        group: scoped("CG", "a"),
        topic: TOPIC.to_owned(),
        queue: 0,
        offset: 0,
        pop_time: 5,
        new_pop_time: 6,
        visible_at: 7,
    };
    done(&mut bench, Command::PopSuspend(change));
    let held = bench.state.pops.get("CG/a", TOPIC, 0).unwrap();
    assert_eq!(held.get(0).unwrap().attempts + 1, held.get(2).unwrap().attempts);
}

#[test]
fn cleanup_removes_expired_batches_and_offsets_below_the_first_message() {
    let mut bench = popped();
    done(&mut bench, commit("CG/b", TOPIC, 0, 2));
    assert!(!bench.state.needs_light_cleanup(&cleanup(2, VISIBLE_AT)));
    done(&mut bench, Command::CleanUpLight(cleanup(0, VISIBLE_AT + 1)));
    assert!(bench.state.pops.get("CG/a", TOPIC, 0).is_none());
    assert_eq!(bench.state.light_offsets(), 2);
    done(&mut bench, Command::CleanUpLight(cleanup(2, 0)));
    assert_eq!(bench.state.light_offsets(), 1);
    assert_eq!(bench.state.light_consumers(TOPIC, 0, "b", 10), [("CG".to_owned(), 2)]);
}

#[test]
fn deleting_a_consumer_group_or_the_topic_removes_their_state() {
    let mut bench = popped();
    done(&mut bench, commit("CG2/a", TOPIC, 0, 1));
    assert_eq!(bench.state.light_consumers(TOPIC, 0, "a", 10).len(), 2);
    done(&mut bench, forget_group("CG", true));
    assert!(bench.state.pops.get("CG/a", TOPIC, 0).is_none());
    assert_eq!(bench.state.light_consumers(TOPIC, 0, "a", 10), [("CG2".to_owned(), 1)]);
    bench.apply(delete_topic(TOPIC, UID));
    bench.check_records();
    assert_eq!(bench.state.light_offsets(), 0);
    assert_eq!(bench.count(records::LIGHT_OFFSET), 0);
}
