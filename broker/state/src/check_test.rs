//! Tests that each check detects its violation and reports the table, the key and both values.

use flotilla_controller::topic::TopicConfig;
use flotilla_raft_store::invariant::caught;

use super::*;
use crate::set_back::ClockCorrection;
use crate::testing::{Bench, UID, assignment, commit};
use crate::waiting::WaitKind;
use crate::{Assignment, Command, ConsumerGroup, FrameHead, Pop, Reply, Reset};

const GROUP: &str = "CG";

/// A queue with messages, of which one is in flight, and one from which a consumer group read; a message that waits.
fn filled() -> Bench {
    let mut bench = Bench::with_topic("T", 2);
    bench.append(&[("T", 0, 5), ("T", 0, 5), ("T", 1, 5)]);
    assert_eq!(bench.apply(commit(GROUP, "T", 1, 1)), Reply::Done);
    let pop = Pop {
        after: 1,
        fresh: vec![0],
        pop_time: 6,
        visible_at: 9,
        ..bench.empty_pop(GROUP, "T", 0)
    };
    assert_eq!(bench.apply(Command::Pop(pop)), Reply::Done);
    let wait = FrameHead::Wait {
        what: WaitKind::Time,
        due_ms: 50,
    };
    assert!(matches!(bench.message(("T", 0, 7), wait), Reply::Appended { .. }));
    bench
}

/// What somebody changed past the commands, and what is said of it.
type Broken = (&'static str, fn(&mut State, &mut Effects));

const BROKEN: [Broken; 12] = [
    (r#"topics, "T": id 0 is not below the next topic id 0"#, |state, _| {
        state.next_topic_id = 0
    }),
    (
        "first message is in entry 2, but the log is trimmed up to 9",
        |state, _| state.trimmed = 9,
    ),
    (
        "waiting messages, Some(WaitingId(10240)): message is still waiting, but the log is freed up to 5",
        |state, _| state.freed = 5,
    ),
    (
        r#"consumer offsets, ("CG", "gone", 0): state exists for a queue that is not in this Raft group: None"#,
        |state, effects| {
            state.consumer_offsets.set(GROUP, "gone", 0, 5, effects);
        },
    ),
    (
        r#"messages in flight, ("CG", "T", 0): first unacknowledged offset is 0, but the consumer offset is Some(1)"#,
        |state, effects| {
            state.consumer_offsets.set(GROUP, "T", 0, 1, effects);
        },
    ),
    (
        r#"resets, ("CG", "T", 1): reset target is 9, but the consumer offset is Some(1)"#,
        |state, effects| {
            state.resets.set(GROUP, "T", 1, Reset { offset: 9, at_ms: 1 }, effects);
        },
    ),
    (
        r#"fence: 99, renewed_ms: 1 })) was granted after the last applied entry 5"#,
        |state, effects| {
            let lock = ("CG".to_owned(), "c1".to_owned(), 1);
            state.locks.import("T", 0, &[lock], 99, effects);
        },
    ),
    (r#"consumer groups, "CG": has no members"#, |state, effects| {
        state
            .coordinator
            .import(&[(GROUP.to_owned(), ConsumerGroup::default())], effects);
    }),
    (
        "relayed, QueueId(7): state exists for a queue that is not in this Raft group",
        |state, effects| state.relayed.set(QueueId(7), 3, 1, effects),
    ),
    ("clock corrections, \"all\": not sorted by log index", |state, _| {
        let set_back = |log_index| ClockCorrection { log_index, now_ms: 1 };
        state.clock_corrections = vec![set_back(4), set_back(3)];
    }),
    (
        "waiting messages, QueueId(0): queue has waiting messages, but its topic does not exist",
        |state, effects| {
            state.topics.delete("T", UID, effects);
            (state.consumer_offsets, state.pops) = Default::default();
        },
    ),
    (
        r#"topics, "T": id 1 is not below the next topic id 1"#,
        |state, effects| {
            // Made again under an id that is given out twice next time.
            state.topics.delete("T", UID, effects);
            let config = TopicConfig::new("T", 1);
            let again = Assignment {
                config,
                ..assignment("T", 1, [0])
            };
            state.topics.assign(again, &mut 1, effects);
        },
    ),
];

/// What a check says; where all look closely it panics.
fn found(check: impl FnOnce() -> CheckResult) -> String {
    let checked = caught("state", || Ok(check()?));
    checked.expect_err("something is wrong").to_string()
}

#[test]
fn check_reports_each_invariant_violation() {
    let bench = filled();
    for (expected, change) in BROKEN {
        let mut state = bench.state.clone();
        change(&mut state, &mut Effects::default());
        let found = found(|| state.check(bench.log_index));
        assert!(found.contains(expected), "{found}, not {expected}");
    }
}

#[test]
fn entry_check_detects_batch_that_mismatches_queue_end() {
    let mut bench = filled();
    bench.append(&[("T", 1, 8)]);
    let mut effects = Effects::default();
    std::mem::swap(&mut effects.batches, &mut bench.effects.batches);
    bench
        .state
        .check_entry(bench.log_index, &effects)
        .expect("nothing is wrong");
    effects.batches[0].first_offset = 7;
    let found = found(|| bench.state.check_entry(bench.log_index, &effects));
    assert!(
        found.ends_with("segments, QueueId(1): queue ends at 2, but its last batch ends at 8"),
        "{found}"
    );
}
