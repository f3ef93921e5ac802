//! Tests that a reset overrides stale commits, moves with its queue, and ends when consumers adopt it.

use super::*;
use crate::testing::{Bench, UID, assignment, commit, delete_topic, forget_group, move_step, offset_update, reserve};
use crate::{Command, Refusal, Reply};

fn says(offset: i64) -> Command {
    commit("G", "T", 1, offset)
}

fn reset(offset: i64) -> Command {
    Command::ResetConsumerOffsets {
        resets: vec![offset_update("G", "T", 1, offset)],
        now_ms: 77,
    }
}

fn owning() -> Bench {
    let mut bench = Bench::assigned(assignment("T", 2, [1]));
    assert_eq!(bench.apply(says(40)), Reply::Done);
    bench
}

/// The stored offset, and the pending reset.
fn stored(bench: &Bench) -> (Option<i64>, Option<i64>) {
    bench.check_records();
    let offset = bench.state.consumer_offsets.get("G", "T", 1);
    let pending = bench.state.resets.get("G", "T", 1);
    assert!(pending.is_none_or(|pending| pending.at_ms == 77));
    (offset, pending.map(|pending| pending.offset))
}

#[test]
fn offset_commits_are_ignored_until_consumer_reaches_reset_offset() {
    let mut bench = owning();
    assert_eq!(bench.apply(reset(7)), Reply::Done);
    assert_eq!(bench.effects.resets, [("T".to_owned(), 1)], "long polls are woken");
    assert_eq!(stored(&bench), (Some(7), Some(7)));
    assert_eq!(bench.apply(says(41)), Reply::Done);
    assert_eq!(stored(&bench), (Some(7), Some(7)), "from before the reset");
    assert_eq!(bench.apply(reset(9)), Reply::Done);
    assert_eq!(bench.apply(says(7)), Reply::Done);
    assert_eq!(stored(&bench), (Some(9), Some(9)), "the last reset counts");
    assert_eq!(bench.apply(says(9)), Reply::Done);
    assert_eq!(stored(&bench), (Some(9), None));
    assert_eq!(bench.apply(says(10)), Reply::Done);
    assert_eq!(stored(&bench), (Some(10), None));
}

#[test]
fn offset_of_a_pull_yields_to_later_commits_resets_and_deletions() {
    let advance = |from, to| Command::AdvanceOffset {
        update: offset_update("G", "T", 1, to),
        from,
    };
    let later = [
        (vec![], (Some(50), None)),
        (vec![says(45)], (Some(45), None)),
        (vec![says(3)], (Some(3), None)),
        (vec![reset(40)], (Some(40), Some(40))),
        (vec![reset(7), says(7)], (Some(7), None)),
        (vec![forget_group("G", true)], (None, None)),
    ];
    for (commands, expected) in later {
        let mut bench = owning();
        for command in commands.into_iter().chain([advance(40, 50)]) {
            assert_eq!(bench.apply(command), Reply::Done);
        }
        assert_eq!(stored(&bench), expected);
    }
}

#[test]
fn start_offset_is_stored_only_where_there_is_none() {
    let start = || Command::AdvanceOffset {
        update: offset_update("G", "T", 1, 0),
        from: crate::NO_OFFSET,
    };
    let mut bench = owning();
    bench.apply(start());
    assert_eq!(stored(&bench), (Some(40), None));
    bench.apply(forget_group("G", true));
    bench.apply(start());
    assert_eq!(stored(&bench), (Some(0), None));
}

#[test]
fn end_reset_clears_pending_reset() {
    let mut bench = owning();
    bench.apply(reset(7));
    let end = Command::EndReset {
        group: "G".to_owned(),
        topic: "T".to_owned(),
        queue: 1,
    };
    assert_eq!(bench.apply(end.clone()), Reply::Done);
    assert_eq!(bench.apply(end), Reply::Done);
    assert_eq!(bench.apply(says(50)), Reply::Done);
    assert_eq!(stored(&bench), (Some(50), None));
}

#[test]
fn pending_reset_moves_with_its_queue() {
    let (mut old, mut new) = (owning(), Bench::default());
    old.apply(reset(7));
    assert!(old.state.bytes_of_queue("T", 1) > 0);
    let step = move_step("T", 1, 2);
    assert_eq!(new.apply(reserve(assignment("T", 2, []), &step)), Reply::Done);
    let seal = Command::Seal {
        step: step.clone(),
        to: 2,
        now_ms: 7,
    };
    assert!(matches!(old.apply(seal), Reply::Sealed { .. }));
    assert!(matches!(old.apply(reset(8)), Reply::Refused(Refusal::Moved(_))));
    let open = Command::Open(old.state.opening(&step).unwrap());
    assert_eq!(new.apply(open), Reply::Done);
    assert_eq!(stored(&new), (Some(7), Some(7)));
    assert_eq!(new.apply(says(41)), Reply::Done);
    assert_eq!(stored(&new), (Some(7), Some(7)));
}

#[test]
fn deleting_topic_or_group_removes_pending_reset() {
    for gone in [delete_topic("T", UID), forget_group("G", false)] {
        let mut bench = owning();
        bench.apply(reset(7));
        assert_eq!(bench.apply(gone), Reply::Done);
        assert_eq!(stored(&bench).1, None);
        assert_eq!(bench.state.resets, Resets::default());
    }
}

#[test]
fn reset_of_unknown_topic_is_rejected() {
    let mut bench = Bench::default();
    assert_eq!(bench.apply(reset(7)), Reply::Refused(Refusal::TopicNotExist));
    assert_eq!(bench.state.resets, Resets::default());
    bench.check_records();
}

#[test]
fn overdue_resets_are_evicted_at_capacity() {
    let (mut resets, mut effects) = (Resets::default(), Effects::default());
    let at = |at_ms| Reset { offset: 7, at_ms };
    for number in 0..RESETS_MAX {
        let at_ms = i64::from(number % 2 == 1);
        assert!(resets.set(&format!("G{number}"), "T", 0, at(at_ms), &mut effects));
    }
    effects = Effects::default();
    assert!(!resets.set("G", "T", 0, at(RESET_PENDING_MS_MAX), &mut effects));
    assert!(effects.records.is_empty());
    assert!(resets.set("G", "T", 0, at(RESET_PENDING_MS_MAX + 1), &mut effects));
    assert_eq!(resets.count, RESETS_MAX / 2 + 1);
    assert_eq!(effects.records.len(), RESETS_MAX / 2 + 1, "each goes with its record");
    assert_eq!(resets.get("G0", "T", 0), None);
    assert_eq!(resets.get("G1", "T", 0), Some(at(1)));
    assert!(resets.get("G", "T", 0).is_some());
}
