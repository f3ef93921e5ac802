use proptest::prelude::*;

use super::*;
use crate::testing::{self, Bench, appended, delete_topic, move_step, reserve};
use crate::{Assignment, Command, FrameHead, MoveStep};

const QUEUES: u32 = 2;

fn assignment(version: u64, open: &[u32]) -> Assignment {
    Assignment {
        uid: 9,
        version,
        ..testing::assignment("T", QUEUES, open.iter().copied())
    }
}

/// A Raft group with all queues of one topic.
fn bench() -> Bench {
    Bench::assigned(assignment(1, &[0, 1]))
}

fn wait(bench: &mut Bench, queue: u32, what: WaitKind, due_ms: i64) -> WaitingId {
    let reply = bench.message(("T", queue, 5), FrameHead::Wait { what, due_ms });
    match reply {
        Reply::Appended { queue_offset, .. } => WaitingId(queue_offset as u64),
        reply => panic!("{reply:?}"),
    }
}

fn change(bench: &mut Bench, change: WaitingChange) -> Reply {
    bench.apply(Command::Waiting(change))
}

fn deliver(bench: &mut Bench, queue: u32, id: WaitingId) -> Reply {
    bench.message(("T", queue, 7), FrameHead::Deliver { id })
}

fn due(bench: &Bench, until_ms: i64) -> Vec<(i64, u32)> {
    let queues = bench.state.waiting.due_queues(until_ms);
    queues.map(|(due_ms, queue)| (due_ms, queue.queue())).collect()
}

const GONE: Reply = Reply::Refused(Refusal::NotWaiting);

fn step(generation: u32) -> MoveStep {
    MoveStep {
        uid: 9,
        ..move_step("T", 0, generation)
    }
}

/// Queue 0 leaves the group.
fn seal(bench: &mut Bench) {
    let sealed = bench.apply(Command::Seal {
        step: step(2),
        to: 8,
        now_ms: 6,
    });
    assert!(matches!(sealed, Reply::Sealed { .. }), "{sealed:?}");
}

#[test]
fn waiting_id_encodes_log_index_and_slot() {
    let id = WaitingId::new(1 << 39, 2_047);
    assert_eq!((id.log_index(), id.slot()), (1 << 39, 2_047));
    assert!(WaitingId::new(5, 2_047) < WaitingId::new(6, 0));
}

#[test]
fn waiting_message_enters_queue_only_on_delivery_and_only_once() {
    let mut bench = bench();
    let id = wait(&mut bench, 0, WaitKind::Time, 100);
    assert_eq!(bench.state.topics.queue("T", 0).unwrap().1.max_offset, 0);
    assert_eq!((due(&bench, 99), due(&bench, 100)), (vec![], vec![(100, 0)]));
    assert_eq!(deliver(&mut bench, 1, id), GONE, "to its own queue only");
    assert_eq!(deliver(&mut bench, 0, id), appended(0, 7));
    assert!(bench.state.waiting.is_empty());
    assert_eq!(deliver(&mut bench, 0, id), GONE);
    assert_eq!(bench.state.topics.queue("T", 0).unwrap().1.max_offset, 1);
    bench.check_records();
}

#[test]
fn due_queues_and_their_messages_are_ordered_by_due_time() {
    let mut bench = bench();
    let late = wait(&mut bench, 0, WaitKind::Time, 300);
    let first = wait(&mut bench, 0, WaitKind::Time, 200);
    wait(&mut bench, 1, WaitKind::Time, 100);
    assert_eq!(due(&bench, 1_000), [(100, 1), (200, 0)]);
    let queue = bench.state.waiting.get(first).unwrap().queue;
    let of_queue: Vec<_> = bench.state.waiting.due_of(queue).collect();
    assert_eq!(of_queue, [(200, first), (300, late)]);
    deliver(&mut bench, 0, first);
    assert_eq!(due(&bench, 1_000), [(100, 1), (300, 0)]);
    bench.check_records();
}

#[test]
fn a_half_message_is_delivered_only_when_committed_and_only_once() {
    let mut bench = bench();
    let id = wait(&mut bench, 0, WaitKind::Half, 100);
    assert_eq!((due(&bench, 1_000), deliver(&mut bench, 0, id)), (vec![], GONE));
    assert_eq!(
        change(&mut bench, WaitingChange::Recall { id }),
        GONE,
        "recall is for times"
    );
    assert_eq!(
        change(&mut bench, WaitingChange::Commit { id, due_ms: 50 }),
        Reply::Done
    );
    assert_eq!(due(&bench, 1_000), [(50, 0)]);
    assert_eq!(change(&mut bench, WaitingChange::RollBack { id }), GONE, "decided");
    assert_eq!(change(&mut bench, WaitingChange::Commit { id, due_ms: 90 }), GONE);
    assert!(matches!(deliver(&mut bench, 0, id), Reply::Appended { .. }));
    let taken_back = wait(&mut bench, 0, WaitKind::Half, 100);
    assert_eq!(
        change(&mut bench, WaitingChange::RollBack { id: taken_back }),
        Reply::Done
    );
    let commit = WaitingChange::Commit {
        id: taken_back,
        due_ms: 1,
    };
    assert_eq!(change(&mut bench, commit), GONE);
    assert!(bench.state.waiting.is_empty());
    bench.check_records();
}

#[test]
fn transaction_checks_are_bounded() {
    let mut bench = bench();
    let id = wait(&mut bench, 0, WaitKind::Half, 100);
    let ask = |bench: &mut Bench, counted| {
        let change = WaitingChange::Checked {
            ids: vec![id, WaitingId(1)],
            next_ms: 200,
            counted,
        };
        bench.apply(Command::Waiting(change))
    };
    for _ in 1..CHECKS_MAX {
        assert_eq!(ask(&mut bench, true), Reply::Done);
        assert_eq!(ask(&mut bench, false), Reply::Done, "nobody was there");
    }
    assert_eq!(bench.state.waiting.checks().collect::<Vec<_>>(), [(200, id)]);
    ask(&mut bench, true);
    assert_eq!(bench.state.waiting.get(id).unwrap().what, WaitKind::Parked);
    assert_eq!(bench.state.waiting.checks().count(), 0);
    assert_eq!(bench.state.waiting.undecided(), 1);
    assert_eq!(change(&mut bench, WaitingChange::Commit { id, due_ms: 1 }), Reply::Done);
    assert_eq!(
        (bench.state.waiting.undecided(), bench.state.waiting.checks().count()),
        (0, 0)
    );
    bench.check_records();
}

#[test]
fn due_messages_of_moved_queue_are_dispatched_through_outbox() {
    let mut bench = bench();
    let ids = [
        wait(&mut bench, 0, WaitKind::Time, 100),
        wait(&mut bench, 0, WaitKind::Time, 200),
    ];
    let other = wait(&mut bench, 1, WaitKind::Time, 100);
    seal(&mut bench);
    assert!(matches!(
        deliver(&mut bench, 0, ids[0]),
        Reply::Refused(Refusal::Moved(_))
    ));
    let queue = bench.state.waiting.get(ids[0]).unwrap().queue;
    let dispatch = WaitingChange::Dispatch {
        queue,
        ids: vec![ids[0], other, ids[1], WaitingId(1)],
    };
    assert_eq!(change(&mut bench, dispatch.clone()), Reply::Done);
    let expected = Outbox {
        first: 1,
        ids: ids.to_vec(),
        paged: Vec::new(),
    };
    assert_eq!(bench.state.waiting.outboxes().collect::<Vec<_>>(), [(queue, &expected)]);
    assert_eq!(due(&bench, 1_000), [(100, 1)]);
    assert_eq!(change(&mut bench, dispatch), Reply::Refused(Refusal::OutboxInUse));
    let recall = WaitingChange::Recall { id: ids[0] };
    assert_eq!(change(&mut bench, recall), GONE, "it may have arrived");
    assert_eq!(change(&mut bench, WaitingChange::Settle { queue, first: 2 }), GONE);
    assert_eq!(
        change(&mut bench, WaitingChange::Settle { queue, first: 1 }),
        Reply::Done
    );
    assert_eq!(change(&mut bench, WaitingChange::Settle { queue, first: 1 }), GONE);
    assert_eq!(bench.state.waiting.len(), 1);
    let third = wait(&mut bench, 1, WaitKind::Time, 5);
    assert_eq!(bench.state.waiting.outboxes().count(), 0);
    assert!(bench.state.waiting.get(third).is_some());
    bench.check_records();
}

#[test]
fn relayed_sequence_is_deduplicated_across_queue_move() {
    let relay = |bench: &mut Bench, source, sequence| {
        bench.message(
            ("T", 0, 7),
            FrameHead::Relay {
                source,
                sequence,
                uid: 9,
            },
        )
    };
    let mut bench = bench();
    for sequence in [1, 2] {
        assert!(matches!(relay(&mut bench, 5, sequence), Reply::Appended { .. }));
    }
    assert_eq!(relay(&mut bench, 5, 2), Reply::Done);
    assert_eq!(relay(&mut bench, 5, 1), Reply::Done);
    let of_other_topic = FrameHead::Relay {
        source: 5,
        sequence: 3,
        uid: 8,
    };
    assert_eq!(
        bench.message(("T", 0, 7), of_other_topic),
        Reply::Refused(Refusal::OtherTopic)
    );
    assert!(
        matches!(relay(&mut bench, 6, 1), Reply::Appended { .. }),
        "another source"
    );
    seal(&mut bench);
    assert!(matches!(relay(&mut bench, 5, 3), Reply::Refused(Refusal::Moved(_))));
    let opening = bench.state.opening(&step(2)).unwrap();
    assert_eq!(opening.state.relayed, [(5, 2), (6, 1)]);
    bench.check_records();

    let mut there = Bench::default();
    assert_eq!(there.apply(reserve(assignment(2, &[]), &step(2))), Reply::Done);
    assert_eq!(there.apply(Command::Open(opening)), Reply::Done);
    assert_eq!(relay(&mut there, 5, 2), Reply::Done);
    assert!(matches!(
        relay(&mut there, 5, 3),
        Reply::Appended { queue_offset: 3, .. }
    ));
    there.check_records();
}

#[test]
fn waiting_message_blocks_trim_until_carried_forward() {
    let mut bench = bench();
    bench.append(&[("T", 1, 1)]);
    let id = wait(&mut bench, 0, WaitKind::Time, 100);
    bench.append(&[("T", 1, 1)]);
    let upto = bench.log_index;
    bench.append(&[("T", 1, 1)]);
    assert_eq!(bench.state.waiting.stored_up_to(upto, 9), [id]);
    assert_eq!(bench.apply(Command::Trim { log_index: upto }), Reply::Done);
    assert_eq!(bench.state.trimmed, id.log_index() - 1);
    assert_eq!(bench.message(("T", 0, 5), FrameHead::Carry { id }), Reply::Done);
    let place = bench.state.waiting.get(id).unwrap().place;
    assert_eq!(
        (place.log_index(), bench.state.waiting.oldest_position()),
        (bench.log_index, Some(place))
    );
    assert_eq!(bench.state.waiting.stored_up_to(upto, 9), []);
    assert_eq!(bench.state.waiting.oldest_position_since(4), Some(place));
    assert_eq!(bench.state.waiting.oldest_position_since(5), None);
    assert_eq!(bench.state.waiting.stored_up_to(place.log_index(), 9), [id]);
    assert_eq!(bench.apply(Command::Trim { log_index: upto }), Reply::Done);
    assert_eq!(bench.state.trimmed, upto);
    assert_eq!(due(&bench, 100), [(100, 0)]);
    bench.check_records();
    assert!(matches!(deliver(&mut bench, 0, id), Reply::Appended { .. }));
    assert_eq!(bench.message(("T", 0, 5), FrameHead::Carry { id }), GONE);
}

#[test]
fn deleting_topic_removes_its_waiting_messages() {
    let mut bench = bench();
    wait(&mut bench, 0, WaitKind::Time, 100);
    wait(&mut bench, 1, WaitKind::Half, 100);
    assert_eq!(bench.apply(delete_topic("T", 9)), Reply::Done);
    assert_eq!(bench.state.waiting, WaitingTable::default());
    bench.check_records();
}

#[derive(Clone, Debug)]
enum Move {
    Wait(u32, bool, i64),
    Commit(usize),
    RollBack(usize),
    Recall(usize),
    Check(usize),
    Deliver(usize),
    Carry(usize),
    Dispatch(usize),
    Settle,
}

fn moves() -> impl Strategy<Value = Vec<Move>> {
    let which = 0..12_usize;
    let one = prop_oneof![
        (0..QUEUES, any::<bool>(), 0..50_i64).prop_map(|(queue, half, due)| Move::Wait(queue, half, due)),
        which.clone().prop_map(Move::Commit),
        which.clone().prop_map(Move::RollBack),
        which.clone().prop_map(Move::Recall),
        which.clone().prop_map(Move::Check),
        which.clone().prop_map(Move::Deliver),
        which.clone().prop_map(Move::Carry),
        which.prop_map(Move::Dispatch),
        Just(Move::Settle),
    ];
    prop::collection::vec(one, 0..60)
}

proptest! {
    #[test]
    fn waiting_messages_resolve_at_most_once_and_records_match_state(moves in moves()) {
        let mut bench = bench();
        let mut ids = Vec::new();
        let (mut delivered, mut taken_back) = (0, 0);
        for step in moves {
            let id = |which: usize| ids.get(which % ids.len().max(1)).copied().unwrap_or(WaitingId(1));
            let queue_of = |bench: &Bench, id| bench.state.waiting.get(id).map_or(0, |message| message.queue.queue());
            match step {
                Move::Wait(queue, half, due_ms) => {
                    let what = if half { WaitKind::Half } else { WaitKind::Time };
                    ids.push(wait(&mut bench, queue, what, due_ms));
                }
                Move::Commit(which) => drop(change(&mut bench, WaitingChange::Commit { id: id(which), due_ms: 20 })),
                Move::RollBack(which) => {
                    taken_back += usize::from(change(&mut bench, WaitingChange::RollBack { id: id(which) }) == Reply::Done);
                }
                Move::Recall(which) => {
                    taken_back += usize::from(change(&mut bench, WaitingChange::Recall { id: id(which) }) == Reply::Done);
                }
                Move::Check(which) => {
                    let ids = vec![id(which)];
                    change(&mut bench, WaitingChange::Checked { ids, next_ms: 9, counted: true });
                }
                Move::Deliver(which) => {
                    let id = id(which);
                    let queue = queue_of(&bench, id);
                    delivered += usize::from(matches!(deliver(&mut bench, queue, id), Reply::Appended { .. }));
                }
                Move::Carry(which) => drop(bench.message(("T", 0, 5), FrameHead::Carry { id: id(which) })),
                Move::Dispatch(which) => {
                    let Some(queue) = bench.state.waiting.get(id(which)).map(|message| message.queue) else { continue };
                    let ids = bench.state.waiting.due_of(queue).map(|(_, id)| id).collect();
                    change(&mut bench, WaitingChange::Dispatch { queue, ids });
                }
                Move::Settle => {
                    let first = bench.state.waiting.outboxes().next();
                    let Some((queue, first, count)) = first.map(|(queue, outbox)| (queue, outbox.first, outbox.ids.len())) else {
                        continue;
                    };
                    prop_assert_eq!(change(&mut bench, WaitingChange::Settle { queue, first }), Reply::Done);
                    delivered += count;
                }
            }
            prop_assert_eq!(bench.state.waiting.len() + delivered + taken_back, ids.len());
            let places = bench.state.waiting.from(WaitingId(0)).map(|(_, message)| message.place);
            prop_assert_eq!(bench.state.waiting.oldest_position(), places.min());
        }
        bench.check_records();
    }
}

#[test]
fn due_messages_of_several_queues_are_merged_by_due_time() {
    let mut bench = bench();
    let times = [(0, 50), (1, 20), (0, 10), (1, 40), (0, 30), (1, 10), (1, 35)];
    for (queue, due_ms) in times {
        wait(&mut bench, queue, WaitKind::Time, due_ms);
    }
    let waiting = &bench.state.waiting;
    let between = |after_ms, until_ms| -> Vec<(i64, u32)> {
        let queues: Vec<_> = waiting.due_queues(until_ms).map(|(_, queue)| queue).collect();
        let due = waiting.due_between(queues, (after_ms, WaitingId::MAX), until_ms);
        due.map(|(due_ms, id)| (due_ms, waiting.get(id).expect("it waits").queue.queue()))
            .collect()
    };
    let all = [(10, 0), (10, 1), (20, 1), (30, 0), (35, 1), (40, 1), (50, 0)];
    assert_eq!(between(i64::MIN, 100), all);
    assert_eq!(between(10, 40), all[2..6]);
    assert_eq!(between(50, 100), []);
}

#[test]
fn set_due_reschedules_waiting_message() {
    let mut bench = bench();
    let id = wait(&mut bench, 0, WaitKind::Time, 900_000_000);
    assert_eq!(due(&bench, 10), []);
    let set = DueCorrection {
        id,
        due_ms: 10,
        since_ms: 3,
    };
    assert_eq!(bench.apply(Command::SetDue(set)), Reply::Done);
    assert_eq!(due(&bench, 10), [(10, 0)]);
    bench.check_records();
    assert!(matches!(deliver(&mut bench, 0, id), Reply::Appended { .. }));
    assert_eq!(bench.apply(Command::SetDue(set)), GONE);
}
