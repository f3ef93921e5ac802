//! Tests that any interleaving of pops, acknowledgements, visibility changes and moves loses no message and never
//! delivers an invisible one.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::testing::{Bench, UID, assignment, commit, delete_topic, forget_group, move_step, offset_update, reserve};
use crate::{Command, Reply};

pub(super) const GROUP: &str = "CG";
pub(super) const TOPIC: &str = "T";
pub(super) const QUEUE: u32 = 1;

pub(super) fn bench(messages: usize) -> Bench {
    let mut bench = Bench::assigned(assignment(TOPIC, 2, [QUEUE]));
    send(&mut bench, messages);
    bench
}

fn send(bench: &mut Bench, messages: usize) {
    if messages > 0 {
        bench.append(&vec![(TOPIC, QUEUE, 1); messages]);
    }
}

pub(super) fn known(bench: &Bench) -> Option<&PopQueue> {
    bench.state.pops.get(GROUP, TOPIC, QUEUE)
}

pub(super) fn stored(bench: &Bench) -> Option<i64> {
    bench.state.consumer_offsets.get(GROUP, TOPIC, QUEUE)
}

/// As the leader would choose it, at this time: what is over first, then new ones.
pub(super) fn choose(bench: &Bench, max: usize, now: i64, invisible: i64) -> Pop {
    let (_, queue) = bench.state.topics.queue(TOPIC, QUEUE).expect("open");
    let empty = bench.empty_pop(GROUP, TOPIC, QUEUE);
    let mut again: Vec<i64> = known(bench)
        .into_iter()
        .flat_map(|known| known.visible(now))
        .take(max)
        .collect();
    again.sort_unstable();
    let cursor = empty.after;
    let after = queue.max_offset.min(cursor + (max - again.len()) as i64);
    Pop {
        after,
        again,
        fresh: (cursor..after).collect(),
        pop_time: now,
        visible_at: now + invisible,
        ..empty
    }
}

pub(super) fn pop(bench: &mut Bench, max: usize, now: i64, invisible: i64) -> Vec<i64> {
    let chosen = choose(bench, max, now, invisible);
    let mut offsets = [chosen.again.clone(), chosen.fresh.clone()].concat();
    assert_eq!(bench.apply(Command::Pop(chosen)), Reply::Done);
    bench.check_records();
    offsets.sort_unstable();
    offsets
}

#[test]
fn a_pipelined_pop_is_accepted_only_behind_its_predecessor() {
    let mut bench = bench(6);
    pop(&mut bench, 2, 100, 50);
    let first = choose(&bench, 2, 101, 50);
    let second = Pop {
        basis: PopBasis::Cursor(4),
        after: 6,
        fresh: vec![4, 5],
        ..first.clone()
    };
    let replies = [&second, &first, &second].map(|pop| bench.apply(Command::Pop(pop.clone())));
    assert_eq!(replies, [Reply::Refused(Refusal::PopChanged), Reply::Done, Reply::Done]);
    assert_eq!(known(&bench).map(PopQueue::len), Some(6));
}

pub(super) fn ack(bench: &mut Bench, offsets: &[i64], pop_time: i64) -> Reply {
    let reply = bench.apply(Command::PopAck(PopAck {
        group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue: QUEUE,
        pop_time,
        offsets: offsets.to_vec(),
    }));
    bench.check_records();
    reply
}

pub(super) fn change(bench: &mut Bench, offset: i64, pop_time: i64, now: i64, invisible: i64) -> Reply {
    let reply = bench.apply(Command::PopChange(PopChange {
        group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue: QUEUE,
        offset,
        pop_time,
        new_pop_time: now,
        visible_at: now + invisible,
    }));
    bench.check_records();
    reply
}

/// Moves the queue to an empty Raft group.
fn move_on(old: &mut Bench, generation: u32) -> Bench {
    let mut new = Bench::default();
    let step = move_step(TOPIC, QUEUE, generation);
    assert_eq!(new.apply(reserve(assignment(TOPIC, 2, []), &step)), Reply::Done);
    let seal = Command::Seal {
        step: step.clone(),
        to: 2,
        now_ms: 1,
    };
    assert!(matches!(old.apply(seal), Reply::Sealed { .. }));
    old.check_records();
    let open = Command::Open(old.state.opening(&step).expect("sealed"));
    assert_eq!(new.apply_logged(open), Reply::Done);
    new
}

#[test]
fn the_consumer_offset_is_the_lowest_unacknowledged() {
    let mut bench = bench(5);
    assert_eq!(pop(&mut bench, 3, 100, 50), [0, 1, 2]);
    assert_eq!(stored(&bench), Some(0));
    ack(&mut bench, &[1], 100);
    assert_eq!(stored(&bench), Some(0));
    ack(&mut bench, &[0, 1, 7], 100);
    assert_eq!(stored(&bench), Some(2));
    assert_eq!(pop(&mut bench, 9, 120, 50), [3, 4]);
    ack(&mut bench, &[2, 3, 4], 100);
    assert_eq!(stored(&bench), Some(5), "any handle acknowledges");
    assert_eq!(bench.state.pops.in_flight(), 0);
}

#[test]
fn expired_message_is_redelivered_with_incremented_attempts() {
    let mut bench = bench(2);
    assert_eq!(pop(&mut bench, 9, 100, 50), [0, 1]);
    assert_eq!(pop(&mut bench, 9, 149, 50), [0_i64; 0]);
    assert_eq!(pop(&mut bench, 9, 150, 50), [0, 1]);
    let first = known(&bench).and_then(|known| known.get(0)).copied();
    let expected = InFlight {
        visible_at: 200,
        pop_time: 150,
        attempts: 2,
    };
    assert_eq!(first, Some(expected));
}

#[test]
fn pop_based_on_stale_state_is_rejected() {
    let mut bench = bench(4);
    let first = choose(&bench, 2, 100, 50);
    assert_eq!(bench.apply(Command::Pop(first.clone())), Reply::Done);
    let changed = Reply::Refused(Refusal::PopChanged);
    assert_eq!(bench.apply(Command::Pop(first.clone())), changed, "said twice");
    let early = Pop {
        again: vec![0],
        ..choose(&bench, 0, 149, 50)
    };
    assert_eq!(bench.apply(Command::Pop(early.clone())), changed, "invisible");
    let late = Pop {
        pop_time: 150,
        visible_at: 150,
        ..early
    };
    assert_eq!(bench.apply(Command::Pop(late)), Reply::Done);
    let beyond = Pop {
        after: 5,
        ..choose(&bench, 1, 150, 50)
    };
    assert_eq!(bench.apply(Command::Pop(beyond)), changed, "not there yet");
    let stale = Pop {
        generation: 7,
        ..choose(&bench, 1, 150, 50)
    };
    assert_eq!(
        bench.apply(Command::Pop(stale)),
        Reply::Refused(Refusal::StaleGeneration)
    );
    bench.check_records();
}

#[test]
fn only_latest_handle_can_change_invisible_time() {
    let mut bench = bench(1);
    pop(&mut bench, 1, 100, 50);
    assert_eq!(change(&mut bench, 0, 100, 110, 5), Reply::Done);
    let gone = Reply::Refused(Refusal::NotInFlight);
    assert_eq!(change(&mut bench, 0, 100, 111, 900), gone);
    assert_eq!(pop(&mut bench, 1, 115, 50), [0]);
    assert_eq!(change(&mut bench, 0, 110, 116, 900), gone, "another one has it");
    ack(&mut bench, &[0], 100);
    assert_eq!(change(&mut bench, 0, 115, 117, 900), gone);
}

#[test]
fn ordered_batch_blocks_queue_until_acknowledged() {
    let mut bench = bench(5);
    let ordered = |bench: &Bench, now, attempt: &str| Pop {
        attempt: Some(attempt.to_owned()),
        ..choose(bench, 2, now, 50)
    };
    let first = ordered(&bench, 100, "a");
    assert_eq!(bench.apply(Command::Pop(first)), Reply::Done);
    assert!(known(&bench).is_some_and(|known| known.is_blocked("b", 110) && !known.is_blocked("a", 110)));
    let changed = Reply::Refused(Refusal::PopChanged);
    let other = ordered(&bench, 110, "b");
    assert_eq!(bench.apply(Command::Pop(other)), changed);
    let same = Pop {
        again: vec![0, 1],
        fresh: Vec::new(),
        after: 2,
        ..ordered(&bench, 110, "a")
    };
    assert_eq!(bench.apply(Command::Pop(same)), Reply::Done, "the same attempt");
    ack(&mut bench, &[0, 1], 100);
    assert_eq!(stored(&bench), Some(0), "an old handle of an ordered batch");
    ack(&mut bench, &[0, 1], 110);
    assert_eq!(stored(&bench), Some(2));
    assert!(known(&bench).is_some_and(|known| !known.is_blocked("b", 110)));
    bench.check_records();
}

#[test]
fn ordered_pop_resumes_from_first_unacknowledged_message() {
    let mut bench = bench(5);
    let ordered = |bench: &mut Bench, attempt: &str, now, again: &[i64], fresh: &[i64], after| {
        let pop = Pop {
            attempt: Some(attempt.to_owned()),
            from_first: true,
            again: again.to_vec(),
            fresh: fresh.to_vec(),
            after,
            ..choose(bench, 3, now, 50)
        };
        let reply = bench.apply(Command::Pop(pop));
        bench.check_records();
        reply
    };
    let attempts = |bench: &Bench| {
        let known = known(bench).unwrap();
        known
            .messages()
            .map(|(offset, message)| (offset, message.attempts))
            .collect::<Vec<_>>()
    };
    assert_eq!(ordered(&mut bench, "a", 100, &[], &[0, 1, 2], 3), Reply::Done);
    assert_eq!(ordered(&mut bench, "a", 110, &[0, 1, 2], &[], 3), Reply::Done);
    assert_eq!(
        attempts(&bench),
        [(0, 1), (1, 1), (2, 1)],
        "the same attempt is one try"
    );
    ack(&mut bench, &[0, 2], 110);
    assert_eq!(stored(&bench), Some(1));
    let changed = Reply::Refused(Refusal::PopChanged);
    assert_eq!(
        ordered(&mut bench, "b", 200, &[], &[1, 2, 3], 4),
        changed,
        "it is in flight"
    );
    assert_eq!(
        ordered(&mut bench, "b", 200, &[1], &[0, 2, 3], 4),
        changed,
        "it is acknowledged for good"
    );
    assert_eq!(ordered(&mut bench, "b", 200, &[1], &[2, 3], 4), Reply::Done);
    assert_eq!(attempts(&bench), [(1, 2), (2, 2), (3, 1)]);
    ack(&mut bench, &[1, 2, 3], 200);
    assert_eq!(stored(&bench), Some(4));
}

#[test]
fn changing_consumer_offset_clears_in_flight_messages() {
    let mut bench = bench(5);
    pop(&mut bench, 4, 100, 50);
    let set = |offset| commit(GROUP, TOPIC, QUEUE, offset);
    bench.apply(set(0));
    assert!(known(&bench).is_some(), "what is so already");
    bench.apply(set(1));
    bench.check_records();
    assert_eq!((known(&bench), bench.state.pops.in_flight()), (None, 0));
    ack(&mut bench, &[1], 100);
    assert_eq!(pop(&mut bench, 2, 110, 50), [1, 2]);
}

#[test]
fn offset_reset_redelivers_all_messages_from_target() {
    let mut bench = bench(5);
    let reset = |offset| Command::ResetConsumerOffsets {
        resets: vec![offset_update(GROUP, TOPIC, QUEUE, offset)],
        now_ms: 1,
    };
    pop(&mut bench, 4, 100, 50);
    ack(&mut bench, &[1, 3], 100);
    assert_eq!(stored(&bench), Some(0));
    bench.apply(reset(0));
    bench.check_records();
    assert_eq!((known(&bench), bench.state.pops.in_flight()), (None, 0));
    assert_eq!(pop(&mut bench, 4, 110, 50), [0, 1, 2, 3]);
    ack(&mut bench, &[0, 1, 2, 3], 110);
    bench.apply(reset(4));
    bench.check_records();
    assert!(known(&bench).is_some(), "nothing is before or behind it");
}

#[test]
fn removed_messages_are_acknowledged_regardless_of_their_consumer() {
    let mut bench = bench(6);
    pop(&mut bench, 4, 100, 50);
    let gone = |gone: &[i64], now| Pop {
        again: Vec::new(),
        gone: gone.to_vec(),
        ..choose(&bench, 1, now, 50)
    };
    let (some, wrong) = (gone(&[0, 1, 3], 120), gone(&[1, 4], 120));
    let twice = Pop {
        again: vec![1],
        ..gone(&[1], 150)
    };
    let changed = Reply::Refused(Refusal::PopChanged);
    assert_eq!(bench.apply(Command::Pop(wrong)), changed, "never handed out");
    assert_eq!(bench.apply(Command::Pop(twice)), changed, "both");
    assert_eq!(bench.apply(Command::Pop(some.clone())), Reply::Done);
    bench.check_records();
    assert_eq!(stored(&bench), Some(2));
    let held = known(&bench).map(|known| known.messages().map(|(offset, _)| offset).collect::<Vec<_>>());
    assert_eq!((held, bench.state.pops.in_flight()), (Some(vec![2, 4]), 2));
    let again = Pop {
        basis: PopBasis::Cursor(5),
        after: 5,
        fresh: Vec::new(),
        ..some
    };
    assert_eq!(bench.apply(Command::Pop(again)), Reply::Done, "gone already");
    bench.check_records();
}

#[test]
fn claiming_a_dead_message_is_exclusive() {
    for attempt in [None, Some("a")] {
        let mut bench = bench(3);
        let ask = |bench: &Bench, max, now| Pop {
            attempt: attempt.map(str::to_owned),
            ..choose(bench, max, now, 50)
        };
        let first = ask(&bench, 2, 100);
        assert_eq!(bench.apply(Command::Pop(first)), Reply::Done);
        let claim = Pop {
            after: 2,
            again: vec![0],
            fresh: Vec::new(),
            visible_at: 60_150,
            attempt: attempt.map(|_| String::new()),
            ..ask(&bench, 0, 150)
        };
        assert_eq!(bench.apply(Command::Pop(claim.clone())), Reply::Done);
        let changed = Reply::Refused(Refusal::PopChanged);
        assert_eq!(bench.apply(Command::Pop(claim)), changed, "the other of two that meet");
        let next = ask(&bench, 3, 160);
        assert!(!next.again.contains(&0), "{next:?}");
        let in_order = known(&bench).is_some_and(|known| known.is_blocked("a", 160));
        assert!(in_order, "an ordered pop waits for it");
        ack(&mut bench, &[0], 150);
        assert!(known(&bench).is_some_and(|known| known.get(0).is_none() && !known.is_blocked("a", 160)));
    }
}

#[test]
fn in_flight_messages_are_limited_per_consumer_group() {
    let mut bench = bench(3);
    pop(&mut bench, 1, 100, 50);
    assert_eq!(bench.state.pops.room(GROUP), POP_IN_FLIGHT_PER_GROUP_MAX - 1);
    bench.state.pops.update_count(GROUP, 1, POP_IN_FLIGHT_PER_GROUP_MAX);
    assert_eq!(bench.state.pops.room(GROUP), 0);
    assert_eq!(bench.state.pops.room("other"), POP_IN_FLIGHT_PER_GROUP_MAX);
    let more = choose(&bench, 1, 110, 50);
    let full = Reply::Refused(Refusal::LimitReached("messages in flight of the consumer group"));
    assert_eq!(bench.apply(Command::Pop(more)), full);
    let again = choose(&bench, 1, 150, 50);
    assert_eq!((again.again.len(), again.fresh.len()), (1, 0));
    assert_eq!(bench.apply(Command::Pop(again)), Reply::Done, "nothing new");
    bench
        .state
        .pops
        .update_count("other", 0, POP_IN_FLIGHT_MAX - POP_IN_FLIGHT_PER_GROUP_MAX - 1);
    assert_eq!(bench.state.pops.room("third"), 1);
}

#[test]
fn in_flight_messages_are_limited_per_queue() {
    let messages = POP_IN_FLIGHT_PER_QUEUE_MAX + 1;
    let mut bench = bench(messages);
    let all = Pop {
        fresh: (0..messages as i64).collect(),
        after: messages as i64,
        ..choose(&bench, 0, 100, 50)
    };
    let full = Reply::Refused(Refusal::LimitReached("messages in flight"));
    assert_eq!(bench.apply(Command::Pop(all.clone())), full);
    let fewer = Pop {
        fresh: all.fresh[1..].to_vec(),
        ..all
    };
    assert_eq!(bench.apply(Command::Pop(fewer)), Reply::Done, "the first was left out");
    bench.effects = Effects::default();
    ack(&mut bench, &[1], 100);
    assert_eq!(known(&bench).map(PopQueue::len), Some(POP_IN_FLIGHT_PER_QUEUE_MAX - 1));
}

#[test]
fn deleting_topic_or_group_clears_in_flight_messages() {
    for goes in [delete_topic(TOPIC, UID), forget_group(GROUP, false)] {
        let mut bench = bench(3);
        pop(&mut bench, 2, 100, 50);
        bench.apply(goes);
        bench.check_records();
        assert_eq!((known(&bench), bench.state.pops.in_flight()), (None, 0));
    }
}

#[derive(Clone, Debug)]
enum Action {
    Send(usize),
    Pop {
        max: usize,
        invisible: i64,
        leaves_out: bool,
    },
    Ack(prop::sample::Index, bool),
    Change(prop::sample::Index, i64),
    Pass(i64),
    Move,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let action = prop_oneof![
        3 => (1..6_usize).prop_map(Action::Send),
        5 => (1..5_usize, 1..40_i64, any::<bool>())
            .prop_map(|(max, invisible, leaves_out)| Action::Pop { max, invisible, leaves_out }),
        5 => (any::<prop::sample::Index>(), any::<bool>()).prop_map(|(which, old)| Action::Ack(which, old)),
        2 => (any::<prop::sample::Index>(), 0..40_i64).prop_map(|(which, for_ms)| Action::Change(which, for_ms)),
        3 => (1..30_i64).prop_map(Action::Pass),
        1 => Just(Action::Move),
    ];
    prop::collection::vec(action, 1..60)
}

/// What consumers saw.
#[derive(Default)]
struct Model {
    now: i64,
    /// Of messages not dealt with: when they come back, their newest handle, how often they were handed out.
    held: BTreeMap<i64, (i64, i64, u32)>,
    /// Handed out at least once, or left out.
    reached: i64,
}

impl Model {
    fn check(&self, bench: &Bench) {
        let lowest = self.held.first_key_value().map_or(self.reached, |(offset, _)| *offset);
        if let Some(known) = known(bench) {
            assert_eq!(stored(bench), Some(lowest));
            let messages = known
                .messages()
                .map(|(offset, message)| (offset, (message.visible_at, message.pop_time, message.attempts)));
            assert_eq!(messages.collect::<BTreeMap<_, _>>(), self.held);
            let sorted: Vec<i64> = known.visible(i64::MAX).collect();
            assert_eq!(sorted.len(), known.len(), "one place in time each");
        }
        assert_eq!(bench.state.pops.in_flight(), self.held.len());
    }

    fn pop(&mut self, bench: &mut Bench, max: usize, invisible: i64, leaves_out: bool) {
        let mut chosen = choose(bench, max, self.now, invisible);
        if leaves_out {
            chosen.fresh.retain(|offset| offset % 3 != 0);
        }
        for offset in chosen.again.iter().chain(&chosen.fresh) {
            let before = self.held.get(offset).copied();
            let (visible_at, _, attempts) = before.unwrap_or((i64::MIN, 0, 0));
            assert!(visible_at <= self.now, "{offset} is handed out while it is invisible");
            assert!(before.is_some() || *offset >= self.reached, "{offset} comes again");
            self.held
                .insert(*offset, (self.now + invisible, self.now, attempts + 1));
        }
        self.reached = chosen.after;
        assert_eq!(bench.apply(Command::Pop(chosen)), Reply::Done);
    }
}

proptest! {
    #[test]
    fn no_message_is_lost_or_delivered_while_invisible(actions in actions()) {
        let mut bench = bench(1);
        let mut model = Model::default();
        let (mut generation, mut sent) = (1, 1);
        for action in actions {
            match action {
                Action::Send(messages) => {
                    send(&mut bench, messages);
                    sent += messages as i64;
                }
                Action::Pop { max, invisible, leaves_out } => model.pop(&mut bench, max, invisible, leaves_out),
                Action::Ack(which, with_old_handle) if !model.held.is_empty() => {
                    let held: Vec<i64> = model.held.keys().copied().collect();
                    let offset = held[which.index(held.len())];
                    let handle = model.held[&offset].1 - i64::from(with_old_handle);
                    ack(&mut bench, &[offset], handle);
                    model.held.remove(&offset);
                }
                Action::Change(which, for_ms) if !model.held.is_empty() => {
                    let held: Vec<i64> = model.held.keys().copied().collect();
                    let offset = held[which.index(held.len())];
                    let entry = model.held.get_mut(&offset).expect("held");
                    prop_assert_eq!(change(&mut bench, offset, entry.1, model.now, for_ms), Reply::Done);
                    (entry.0, entry.1) = (model.now + for_ms, model.now);
                }
                Action::Ack(..) | Action::Change(..) => {}
                Action::Pass(ms) => model.now += ms,
                Action::Move => {
                    generation += 1;
                    bench = move_on(&mut bench, generation);
                }
            }
            bench.check_records();
            model.check(&bench);
        }
        // A later consumer gets all the rest.
        model.now += 1_000;
        while model.reached < sent || !model.held.is_empty() {
            model.pop(&mut bench, 7, 10, false);
            let held: Vec<i64> = model.held.keys().copied().collect();
            ack(&mut bench, &held, model.now);
            model.held.clear();
            model.check(&bench);
        }
        prop_assert_eq!(stored(&bench), Some(sent));
    }
}

#[test]
fn clock_set_back_corrects_visibility_of_in_flight_messages() {
    const AHEAD: i64 = 900_000_000;
    let mut bench = bench(3);
    assert_eq!(pop(&mut bench, 1, 1_000, 60_000), [0]);
    assert_eq!(pop(&mut bench, 2, AHEAD, 30_000), [0, 1]);
    assert!(bench.state.runs_ahead(10_000));
    assert_eq!(bench.apply(Command::SetBack { now_ms: 10_000 }), Reply::Done);
    bench.check_records();
    assert!(!bench.state.runs_ahead(10_000));
    let visible = |now| known(&bench).expect("known").visible(now).count();
    assert_eq!([39_999, 40_000].map(visible), [0, 2]);
    // The handles stay good.
    assert_eq!(ack(&mut bench, &[0], AHEAD), Reply::Done);
    assert_eq!(stored(&bench), Some(1));
    // Once is enough, also where the clock was ahead by less than a message is held.
    assert_eq!(pop(&mut bench, 1, 40_000, 60_000), [1]);
    for now_ms in [20_000, 22_000, 24_000] {
        assert_eq!(bench.apply(Command::SetBack { now_ms }), Reply::Done);
        assert_eq!(known(&bench).expect("known").last_visible(), Some(100_000), "{now_ms}");
    }
}
