//! Tests skipped offsets and outbox numbers: alone, and against a model with trims, the archive and moves.

use std::convert::Infallible;

use flotilla_controller::coordinator_slots;
use proptest::prelude::*;

use super::*;
use crate::records::QueueId;
use crate::testing::{Bench, UID, appended, assignment, move_step, reserve};
use crate::topics::SegmentId;
use crate::waiting::{WaitKind, WaitingChange, WaitingId};
use crate::{ArchivedPosition, Command, FrameHead, Segment};

const GAP: i64 = 1_000_000_000;

fn recovery(recovery: u64, gap: i64) -> Command {
    Command::SkipOffsets(OffsetSkip {
        ends: Vec::new(),
        recovery,
        gap,
    })
}

fn known_end(uid: u64, queue: u32, offset: i64) -> KnownEnd {
    KnownEnd {
        topic: "T".to_owned(),
        uid,
        queue,
        offset,
    }
}

fn open<'a>(bench: &'a Bench, topic: &str, queue: u32) -> &'a Segment {
    bench.state.topics.queue(topic, queue).unwrap().1
}

fn bounds(bench: &Bench, queue: u32) -> (i64, i64) {
    let segment = open(bench, "T", queue);
    (segment.min_offset, segment.max_offset)
}

/// Queue 0 has three messages, queue 1 has none.
fn bench() -> Bench {
    let mut bench = Bench::coordinating();
    bench.assign_topic("T", 2);
    bench.append(&[("T", 0, 10); 3]);
    bench
}

/// Moves queue 0 of the topic, with the opening encoded as in the log.
fn move_queue(from: &mut Bench, to: &mut Bench, generation: u32) {
    let step = move_step("T", 0, generation);
    assert_eq!(to.apply(reserve(assignment("T", 2, []), &step)), Reply::Done);
    from.apply(Command::Seal {
        step: step.clone(),
        to: 2,
        now_ms: 7,
    });
    let opening = Command::Open(from.state.opening(&step).unwrap());
    assert_eq!(to.apply(Command::decode(&opening.encode()).unwrap()), Reply::Done);
    assert_eq!(from.apply(Command::Delivered(step)), Reply::Done);
}

#[test]
fn a_recovery_adds_its_gap_once() {
    let mut bench = bench();
    for _ in 0..2 {
        assert_eq!(bench.apply(recovery(7, GAP)), Reply::Done);
        assert_eq!([bounds(&bench, 0), bounds(&bench, 1)], [(0, GAP + 3), (GAP, GAP)]);
        assert_eq!(bench.state.last_recovery(), 7);
        bench.check_records();
    }
    assert_eq!(open(&bench, "T", 1).first_offset(), 0, "nothing was removed");
    assert_eq!(open(&bench, coordinator_slots::TOPIC, 0).max_offset, 0);
    bench.apply(recovery(8, GAP));
    bench.append(&[("T", 0, 20), ("T", 1, 20)]);
    assert_eq!(bounds(&bench, 1), (2 * GAP, 2 * GAP + 1));
    let runs: Vec<_> = open(&bench, "T", 0).gaps.runs(0..2 * GAP + 4).collect();
    assert_eq!(runs, [0..3, 2 * GAP + 3..2 * GAP + 4]);
    bench.check_records();
}

#[test]
fn known_ends_advance_only_matching_queues_before_gap_is_added() {
    let mut bench = bench();
    let ends = vec![
        known_end(UID, 0, 2),
        known_end(UID, 1, 50),
        known_end(UID + 1, 0, 60),
        known_end(UID, 9, 70),
    ];
    let skip = OffsetSkip {
        ends,
        ..OffsetSkip::default()
    };
    bench.apply(Command::SkipOffsets(skip));
    assert_eq!([bounds(&bench, 0), bounds(&bench, 1)], [(0, 3), (50, 50)]);
    let skip = OffsetSkip {
        ends: vec![known_end(UID, 0, 9)],
        recovery: 1,
        gap: 100,
    };
    for _ in 0..2 {
        bench.apply(Command::SkipOffsets(skip.clone()));
        assert_eq!([bounds(&bench, 0), bounds(&bench, 1)], [(0, 109), (150, 150)]);
    }
    bench.check_records();
}

#[test]
fn a_skip_that_cannot_be_applied_changes_nothing() {
    let mut bench = bench();
    let before = bench.state.clone();
    let too_far = OffsetSkip {
        ends: vec![known_end(UID, 1, i64::MAX)],
        recovery: 1,
        gap: 5,
    };
    for command in [recovery(1, -1), recovery(1, GAP_MAX + 1), Command::SkipOffsets(too_far)] {
        assert_eq!(bench.apply(command), Reply::Refused(Refusal::QueueOutOfRange));
    }
    let mut effects = Effects::default();
    effects.batches.push(crate::effects::IndexBatch {
        topic: "T".into(),
        queue: QueueId(0),
        first_offset: 0,
        store_time: 0,
        messages: vec![(0, 0)],
        bytes: 0,
    });
    let no_index = |_, _, _| Ok::<_, Infallible>(None);
    assert_eq!(
        bench.state.apply(recovery(1, 5), 9, no_index, &mut effects),
        Ok(Reply::Unfinished)
    );
    assert_eq!(bench.state, before);
}

#[test]
fn gaps_are_bounded_and_dropped_only_before_the_first_message() {
    let mut bench = bench();
    for id in 1..=crate::limits::GAPS_MAX as u64 {
        assert_eq!(bench.apply(recovery(id, 5)), Reply::Done);
        bench.append(&[("T", 0, 20)]);
    }
    assert!(matches!(
        bench.apply(recovery(999, 5)),
        Reply::Refused(Refusal::LimitReached(_))
    ));
    bench.apply(Command::Trim { log_index: 3 });
    assert_eq!(bench.apply(recovery(999, 5)), Reply::Done);
    assert_eq!(open(&bench, "T", 0).gaps.ranges().len(), crate::limits::GAPS_MAX);
    bench.check_records();
}

#[test]
fn messages_relayed_after_recovery_are_not_treated_as_duplicates() {
    let (mut survivor, mut target) = (bench(), Bench::default());
    let wait = FrameHead::Wait {
        what: WaitKind::Time,
        due_ms: 5,
    };
    let ids: Vec<WaitingId> = (0..2)
        .map(|_| {
            survivor.message(("T", 0, 10), wait);
            WaitingId::new(survivor.log_index, 0)
        })
        .collect();
    move_queue(&mut survivor, &mut target, 2);
    let mut relay = |sequence| {
        target.message(
            ("T", 0, 10),
            FrameHead::Relay {
                source: 1,
                sequence,
                uid: UID,
            },
        )
    };
    let queue = survivor.state.waiting.get(ids[0]).unwrap().queue;
    // The first recovery precedes the outbox, the second finds it empty.
    let mut used_by_lost_entries = 1_000;
    for (id, number) in ids.into_iter().zip(1..) {
        relay(used_by_lost_entries);
        survivor.apply(recovery(number, 0));
        survivor.check_records();
        survivor.apply(Command::Waiting(WaitingChange::Dispatch { queue, ids: vec![id] }));
        let first = survivor.state.waiting.outboxes().next().unwrap().1.first;
        assert!(matches!(relay(first), Reply::Appended { .. }), "{first}");
        survivor.apply(Command::Waiting(WaitingChange::Settle { queue, first }));
        used_by_lost_entries = first + 1_000;
    }
}

#[test]
fn outbox_numbers_are_not_used_again_after_a_recovery_without_a_survivor() {
    let skip = |recovery| OffsetSkip {
        recovery,
        ..OffsetSkip::default()
    };
    // Each recovery starts from an empty state, and the last one follows a rebuild of the controllers.
    let recoveries = [
        Command::SkipOffsets(skip(4)),
        Command::SkipAndRenumber(skip(5)),
        Command::SkipAndRenumber(skip(6)),
        Command::SkipAndRenumber(skip(1_000_007)),
    ];
    let mut target = bench();
    for recovery in recoveries {
        let mut empty = bench();
        assert_eq!(empty.apply(recovery.clone()), Reply::Done);
        let what = WaitKind::Time;
        empty.message(("T", 0, 10), FrameHead::Wait { what, due_ms: 5 });
        let id = WaitingId::new(empty.log_index, 0);
        let queue = empty.state.waiting.get(id).unwrap().queue;
        empty.apply(Command::Waiting(WaitingChange::Dispatch { queue, ids: vec![id] }));
        let first = |bench: &Bench| bench.state.waiting.outboxes().next().unwrap().1.first;
        let before = first(&empty);
        empty.apply(recovery);
        assert_eq!(first(&empty), before, "a repeated proposal changes nothing");
        empty.check_records();
        for sequence in [before, before + 1_000_000_000] {
            let (source, uid) = (1, UID);
            let reply = target.message(("T", 0, 10), FrameHead::Relay { source, sequence, uid });
            assert!(matches!(reply, Reply::Appended { .. }), "{sequence}: {reply:?}");
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(usize),
    Skip(i64),
    /// Trims all but this many entries.
    Trim(u64),
    /// Archives the next message.
    Archive,
    Move,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1_usize..4).prop_map(Step::Append),
        2 => prop_oneof![Just(1), Just(GAP)].prop_map(Step::Skip),
        1 => (0_u64..6).prop_map(Step::Trim),
        4 => Just(Step::Archive),
        1 => Just(Step::Move),
    ]
}

proptest! {
    #[test]
    fn queue_with_gaps_matches_offset_list_model(steps in prop::collection::vec(step(), 1..60)) {
        let (mut here, mut other) = (Bench::default(), Bench::default());
        here.assign(assignment("T", 2, [0]));
        // The retained messages of the open segment: offset, log index, and whether it is archived.
        let mut kept: Vec<(i64, u64, bool)> = Vec::new();
        let (mut next, mut stored, mut generation) = (0, 0, 1);
        for (step, id) in steps.into_iter().zip(1..) {
            match step {
                Step::Append(count) => {
                    for reply in here.append(&vec![("T", 0, 10); count]) {
                        prop_assert_eq!(reply, appended(next, 10));
                        kept.push((next, here.log_index, false));
                        next += 1;
                        stored += 1;
                    }
                }
                Step::Skip(gap) => {
                    prop_assert_eq!(here.apply(recovery(id, gap)), Reply::Done);
                    next += gap;
                }
                Step::Trim(back) => {
                    let log_index = here.log_index.saturating_sub(back);
                    here.apply(Command::Trim { log_index });
                    kept.retain(|message| message.1 > log_index);
                }
                Step::Archive => {
                    if let Some(message) = kept.iter_mut().find(|message| !message.2) {
                        let position = ArchivedPosition { uid: UID, queue_offset: message.0, log_index: message.1, slot: 0 };
                        prop_assert_eq!(here.message(("T", 0, 10), FrameHead::Archive(position)), Reply::Done);
                        message.2 = true;
                    }
                }
                Step::Move => {
                    generation += 1;
                    move_queue(&mut here, &mut other, generation);
                    std::mem::swap(&mut here, &mut other);
                    other.check_records();
                    kept.clear();
                }
            }
            here.check_records();
            let (queue, segment) = here.state.topics.queue("T", 0).unwrap();
            prop_assert_eq!(segment.max_offset, next);
            prop_assert_eq!(segment.min_offset, kept.first().map_or(next, |first| first.0));
            let offsets: Vec<i64> = segment.gaps.runs(segment.min_offset..next).flatten().take(999).collect();
            prop_assert_eq!(offsets, kept.iter().map(|message| message.0).collect::<Vec<_>>());
            prop_assert_eq!(segment.gaps.count(0..next), stored, "the lag of a consumer at offset 0");
            let unarchived = kept.iter().find(|message| !message.2).map_or(next, |message| message.0);
            prop_assert_eq!(here.state.topics.archived_to(SegmentId { queue, generation }), Some(unarchived));
        }
    }
}
