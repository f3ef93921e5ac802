//! Tests promotion, the cursor of forwarded messages, and the take-over of popped messages.

use super::*;
use crate::testing::{Bench, UID, offset_update};
use crate::{Command, FrameHead};

/// A mirrored queue with three messages.
fn mirrored() -> Bench {
    let mut bench = Bench::mirroring();
    for offset in 0..3 {
        let reply = bench.message(("T", 0, 7), FrameHead::Mirror { uid: UID, offset });
        assert_eq!(offset_of(&reply), Some(offset));
    }
    bench
}

fn offset_of(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Appended { queue_offset, .. } => Some(*queue_offset),
        _ => None,
    }
}

/// Applies a step as it is read from the log.
fn apply(bench: &mut Bench, step: CutoverStep) -> Reply {
    bench.apply_logged(Command::Cutover(CutoverChange {
        topic: "T".to_owned(),
        uid: UID,
        queue: 0,
        step,
    }))
}

#[test]
fn promotion_adds_gap_once_and_stores_drained_messages_once() {
    let mut bench = mirrored();
    for _ in 0..2 {
        assert_eq!(apply(&mut bench, CutoverStep::Promote { gap: 100 }), Reply::Done);
    }
    let mirror = FrameHead::Mirror { uid: UID, offset: 103 };
    assert_eq!(bench.message(("T", 0, 8), mirror), Reply::Refused(Refusal::NotMirrored));
    assert_eq!(offset_of(&bench.append(&[("T", 0, 8)])[0]), Some(103));
    let mut drain = |source_offset: u64| {
        let head = FrameHead::Relay {
            source: DRAIN_SOURCE,
            sequence: source_offset + 1,
            uid: UID,
        };
        offset_of(&bench.message(("T", 0, 9), head))
    };
    assert_eq!([drain(2), drain(3), drain(3)], [None, Some(104), None]);
    assert_eq!(drain(1_000), Some(105), "after a gap at the source");
    let cursors = [LATE_SOURCE, DRAIN_SOURCE].map(|source| bench.state.relay_cursor("T", 0, source));
    assert_eq!(cursors, [Some(2), Some(1_001)]);
    bench.check_records();
}

#[test]
fn message_forwarded_to_source_is_deduplicated_after_promotion() {
    let mut bench = mirrored();
    for sequence in [5, 4] {
        let forwarded = CutoverStep::Forwarded { source: 2, sequence };
        assert_eq!(apply(&mut bench, forwarded), Reply::Done);
    }
    let forged = CutoverStep::Forwarded {
        source: DRAIN_SOURCE,
        sequence: 1,
    };
    assert_eq!(apply(&mut bench, forged), Reply::Refused(Refusal::Malformed));
    assert_eq!(apply(&mut bench, CutoverStep::Promote { gap: 0 }), Reply::Done);
    let mut relay = |sequence| {
        let (source, uid) = (2, UID);
        offset_of(&bench.message(("T", 0, 9), FrameHead::Relay { source, sequence, uid }))
    };
    assert_eq!([relay(5), relay(6)], [None, Some(3)]);
}

#[test]
fn passing_over_dead_letters_only_advances_the_cursor_of_a_copy() {
    let (mut bench, cursor) = (mirrored(), FIRST_COPY_SOURCE);
    for next in [5, 4] {
        assert_eq!(apply(&mut bench, CutoverStep::PassOver { cursor, next }), Reply::Done);
    }
    assert_eq!(bench.state.relay_cursor("T", 0, cursor), Some(5));
    let forged = CutoverStep::PassOver {
        cursor: DRAIN_SOURCE,
        next: 9,
    };
    assert_eq!(apply(&mut bench, forged), Reply::Refused(Refusal::Malformed));
}

#[test]
fn takeover_applies_only_to_messages_behind_the_pop_cursor() {
    let mut bench = mirrored();
    let resets = vec![offset_update("G", "T", 0, 2)];
    bench.apply(Command::ResetConsumerOffsets { resets, now_ms: 1 });
    for offset in [2, 0, 0] {
        let step = CutoverStep::TakeOver {
            group: "G".to_owned(),
            offset,
            attempts: 4,
            now_ms: 50,
        };
        assert_eq!(apply(&mut bench, step), Reply::Done);
    }
    let popped = bench.state.pops.get("G", "T", 0).unwrap();
    assert_eq!((popped.cursor(), Vec::from_iter(popped.visible(50))), (2, vec![0]));
    assert_eq!(popped.get(0).map(|message| message.attempts), Some(4));
    assert_eq!(bench.state.consumer_offsets.get("G", "T", 0), Some(0));
    assert_eq!(bench.state.resets.get("G", "T", 0), None);
}

#[test]
fn acknowledgements_are_copied_until_the_promotion() {
    let mut bench = mirrored();
    let copy = |bench: &mut Bench, cursor, unacknowledged: &[(i64, u32)]| {
        let popped = PopQueue::with_unacknowledged(cursor, unacknowledged, 9).unwrap();
        let group = "G".to_owned();
        let reply = apply(bench, CutoverStep::CopyPops { group, popped });
        let popped = bench.state.pops.get("G", "T", 0).unwrap();
        assert_eq!(bench.state.consumer_offsets.get("G", "T", 0), Some(popped.committed()));
        (reply, popped.cursor(), Vec::from_iter(popped.visible(9)))
    };
    assert_eq!(copy(&mut bench, 2, &[(0, 1), (5, 1)]), (Reply::Done, 2, vec![0]));
    assert_eq!(copy(&mut bench, 3, &[(1, 2)]), (Reply::Done, 3, vec![1]));
    let past_the_end = Reply::Refused(Refusal::QueueOutOfRange);
    assert_eq!(copy(&mut bench, 4, &[]), (past_the_end, 3, vec![1]));
    apply(&mut bench, CutoverStep::Promote { gap: 100 });
    assert_eq!(copy(&mut bench, 3, &[(0, 1)]), (Reply::Done, 3, vec![1]));
    assert_eq!(PopQueue::with_unacknowledged(3, &[(1, 1), (1, 1)], 9), None);
}
