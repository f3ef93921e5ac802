//! Tests that a queue's state arrives as it was sealed, even if parts are sent early, late, twice or not at all.

use flotilla_controller::topic::attributes;
use proptest::prelude::*;

use super::*;
use crate::limits::GROUPS_FORGOTTEN_PER_COMMAND_MAX;
use crate::testing::{self, Bench, assignment, commit, forget_group, move_step, offset_update};
use crate::{Assignment, Command, CopyProgress, MoveStep, Pop, PopAck, QueueStatePart, Refusal, Reply};

const TOPIC: &str = "T";
const QUEUE: u32 = 1;

fn step(generation: u32) -> MoveStep {
    move_step(TOPIC, QUEUE, generation)
}

/// It remembers three unique keys a queue.
fn topic(open: impl IntoIterator<Item = u32>) -> Assignment {
    let mut topic = assignment(TOPIC, 2, open);
    topic.config.attributes.set_number(attributes::UNIQUE_KEYS, 3);
    topic
}

fn reserve(generation: u32) -> Command {
    testing::reserve(topic([]), &step(generation))
}

fn seal(generation: u32) -> Command {
    Command::Seal {
        step: step(generation),
        to: 2,
        now_ms: 7,
    }
}

/// A Raft group with the queue, and messages in it.
fn owning() -> Bench {
    let mut bench = Bench::assigned(topic([QUEUE]));
    bench.append(&[(TOPIC, QUEUE, 10); 20]);
    bench
}

fn offset(group: &str, offset: i64) -> Command {
    commit(group, TOPIC, QUEUE, offset)
}

fn forget(group: &str) -> Command {
    forget_group(group, true)
}

fn known(bench: &Bench) -> QueueState {
    bench.state.state_of_queue(TOPIC, QUEUE)
}

/// Sends the next message that was never handed out.
fn pop(bench: &Bench, group: &str) -> Command {
    let empty = bench.empty_pop(group, TOPIC, QUEUE);
    let cursor = empty.after;
    Command::Pop(Pop {
        after: cursor + 1,
        fresh: vec![cursor],
        pop_time: 5,
        visible_at: 50,
        ..empty
    })
}

/// Plays the old group's leader, which sends the state ahead of the seal.
struct Copier {
    copied: CopyProgress,
    known: QueueState,
}

impl Copier {
    fn new(copy: u64) -> Self {
        Self {
            copied: CopyProgress { copy, parts: 0 },
            known: QueueState::default(),
        }
    }

    /// Sends what is new, of which so many parts arrive; true if all did.
    fn send(&mut self, old: &Bench, new: &mut Bench, arrive: usize, said: &mut Vec<Command>) -> bool {
        let now = known(old);
        let mut parts = QueueStateDelta::between(&self.known, &now).in_parts(40);
        if parts.is_empty() && self.copied.parts == 0 {
            parts.push(QueueStateDelta::default());
        }
        let count = parts.len();
        for changes in parts.into_iter().take(arrive) {
            let part = Command::Copy(QueueStatePart {
                step: step(2),
                after: self.copied,
                changes,
            });
            assert_eq!(Command::decode(&part.encode()).as_ref(), Ok(&part));
            said.push(part.clone());
            if new.apply(part) != Reply::Done {
                return false;
            }
            self.copied.parts += 1;
        }
        self.known = now;
        arrive >= count
    }
}

#[test]
fn delta_splits_into_parts_of_requested_size_without_loss() {
    let mut bench = owning();
    for number in 0..100 {
        bench.apply(offset(&format!("G{number:03}"), number));
    }
    let all = known(&bench);
    let changes = QueueStateDelta::between(&QueueState::default(), &all);
    let parts = changes.clone().in_parts(140);
    assert_eq!(parts.len(), 10);
    let offsets = parts.iter().flat_map(|part| part.state.offsets.clone());
    assert_eq!(offsets.collect::<Vec<_>>(), all.offsets);
    assert_eq!(changes.in_parts(usize::MAX).len(), 1);
    assert_eq!(QueueStateDelta::between(&all, &all).in_parts(1), []);
}

#[test]
fn delta_contains_only_changed_groups() {
    let mut bench = owning();
    for group in ["A", "B", "C"] {
        bench.apply(offset(group, 1));
    }
    let before = known(&bench);
    bench.apply(offset("B", 2));
    bench.apply(forget("C"));
    let changes = QueueStateDelta::between(&before, &known(&bench));
    assert_eq!(changes.gone, ["C"]);
    assert_eq!(changes.state.offsets, [("B".to_owned(), 2)]);
}

#[test]
fn sealed_queue_keeps_state_until_delivered_then_drops_it_in_batches() {
    let (mut old, mut new) = (owning(), Bench::default());
    let groups = GROUPS_FORGOTTEN_PER_COMMAND_MAX + 10;
    for number in 0..groups {
        old.apply(offset(&format!("G{number}"), 3));
    }
    let before = known(&old);
    assert_eq!(new.apply(reserve(2)), Reply::Done);
    old.apply(seal(2));
    assert_eq!(known(&old), before);
    assert!(matches!(old.apply(offset("G1", 4)), Reply::Refused(Refusal::Moved(_))));
    assert_eq!(known(&old), before);
    assert_eq!(
        old.state.consumer_offsets_of("G1").count(),
        0,
        "it is not told any more"
    );
    let opening = old.state.opening(&step(2)).unwrap();
    assert_eq!(new.apply(Command::Open(opening)), Reply::Done);
    assert_eq!(known(&new), before);

    assert_eq!(old.apply(Command::Delivered(step(2))), Reply::Unfinished);
    assert_eq!(known(&old).offsets.len(), 10);
    old.check_records();
    assert_eq!(old.apply(Command::Delivered(step(2))), Reply::Done);
    assert_eq!(known(&old).offsets, []);
    assert_eq!(old.state.opening(&step(2)), None);
    old.check_records();
}

#[test]
fn aborted_move_discards_copied_state() {
    let (mut old, mut new) = (owning(), Bench::default());
    old.apply(offset("G", 3));
    new.apply(reserve(2));
    assert!(Copier::new(1).send(&old, &mut new, usize::MAX, &mut Vec::new()));
    assert_eq!(known(&new), known(&old));
    assert_eq!(
        new.state.consumer_offsets_of("G").count(),
        0,
        "it is not the queue's owner"
    );
    assert_eq!(new.apply(Command::Bar(step(2))), Reply::Done);
    assert_eq!(known(&new).offsets, []);
    new.check_records();
}

#[test]
fn returning_queue_discards_stale_local_state() {
    let (mut a, mut b) = (owning(), Bench::default());
    a.apply(offset("A", 1));
    b.apply(reserve(2));
    a.apply(seal(2));
    b.apply(Command::Open(a.state.opening(&step(2)).unwrap()));
    // The delivery is not logged yet.
    b.apply(forget("A"));
    b.apply(offset("B", 2));
    a.apply(reserve(3));
    assert_eq!(known(&a).offsets, [], "it is known to have arrived");
    b.apply(seal(3));
    a.apply(Command::Open(b.state.opening(&step(3)).unwrap()));
    assert_eq!(a.apply(Command::Delivered(step(2))), Reply::Done);
    assert_eq!(known(&a).offsets, [("B".to_owned(), 2)]);
    a.check_records();
}

#[derive(Clone, Debug)]
enum Act {
    /// A message with a unique key comes.
    Send {
        key: u8,
    },
    Offset {
        group: usize,
        offset: i64,
    },
    Reset {
        group: usize,
        offset: i64,
    },
    Lock {
        group: usize,
        client: u8,
    },
    Unlock {
        group: usize,
        client: u8,
    },
    Pop {
        group: usize,
    },
    Ack {
        group: usize,
        offset: i64,
    },
    /// A consumer group is deleted, in one of the two Raft groups first.
    Forget {
        group: usize,
        at_old: bool,
    },
    /// One of two that take themselves for the leader sends what is new, and so many parts arrive.
    Copy {
        leader: usize,
        arrive: usize,
    },
    /// A part is heard again.
    Again {
        what: prop::sample::Index,
    },
}

const GROUPS: [&str; 4] = ["A", "B", "C", "D"];

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let group = || 0..GROUPS.len();
    let act = prop_oneof![
        4 => (0..9_u8).prop_map(|key| Act::Send { key }),
        4 => (group(), 0..20_i64).prop_map(|(group, offset)| Act::Offset { group, offset }),
        1 => (group(), 0..20_i64).prop_map(|(group, offset)| Act::Reset { group, offset }),
        2 => (group(), 0..2_u8).prop_map(|(group, client)| Act::Lock { group, client }),
        1 => (group(), 0..2_u8).prop_map(|(group, client)| Act::Unlock { group, client }),
        3 => group().prop_map(|group| Act::Pop { group }),
        2 => (group(), 0..20_i64).prop_map(|(group, offset)| Act::Ack { group, offset }),
        1 => (group(), any::<bool>()).prop_map(|(group, at_old)| Act::Forget { group, at_old }),
        3 => (0..2_usize, 0..6_usize).prop_map(|(leader, arrive)| Act::Copy { leader, arrive }),
        2 => any::<prop::sample::Index>().prop_map(|what| Act::Again { what }),
    ];
    prop::collection::vec(act, 0..60)
}

fn command(act: &Act, old: &Bench) -> Command {
    let queues = vec![(TOPIC.to_owned(), QUEUE)];
    match *act {
        Act::Offset { group, offset } => self::offset(GROUPS[group], offset),
        Act::Reset { group, offset } => Command::ResetConsumerOffsets {
            resets: vec![offset_update(GROUPS[group], TOPIC, QUEUE, offset)],
            now_ms: 9,
        },
        Act::Lock { group, client } => Command::LockQueues {
            group: GROUPS[group].to_owned(),
            client_id: client.to_string(),
            queues,
            now_ms: 3,
        },
        Act::Unlock { group, client } => Command::UnlockQueues {
            group: GROUPS[group].to_owned(),
            client_id: client.to_string(),
            queues,
        },
        Act::Pop { group } => pop(old, GROUPS[group]),
        Act::Ack { group, offset } => Command::PopAck(PopAck {
            group: GROUPS[group].to_owned(),
            topic: TOPIC.to_owned(),
            queue: QUEUE,
            pop_time: 5,
            offsets: vec![offset],
        }),
        Act::Forget { group, .. } => forget(GROUPS[group]),
        Act::Send { .. } | Act::Copy { .. } | Act::Again { .. } => unreachable!("not the old group's"),
    }
}

proptest! {
    #[test]
    fn moved_queue_opens_with_state_at_seal(acts in acts()) {
        let (mut old, mut new) = (owning(), Bench::default());
        new.apply(reserve(2));
        let mut copies = 0..;
        let mut copier = || Copier::new(copies.next().expect("there are many"));
        let mut leaders = [copier(), copier()];
        let mut said = Vec::new();
        for act in acts {
            match &act {
                Act::Copy { leader, arrive } => {
                    if !leaders[*leader].send(&old, &mut new, *arrive, &mut said) {
                        leaders[*leader] = copier();
                    }
                }
                Act::Again { what } if !said.is_empty() => {
                    new.apply(said[what.index(said.len())].clone());
                }
                Act::Again { .. } => {}
                Act::Send { key } => {
                    old.append_with_key((TOPIC, QUEUE, 10), &key.to_string());
                }
                Act::Forget { at_old: false, group } => {
                    new.apply(forget(GROUPS[*group]));
                }
                _ => {
                    old.apply(command(&act, &old));
                }
            }
            new.check_records();
        }
        let sealed = old.apply(seal(2));
        let is_sealed = matches!(sealed, Reply::Sealed { end: 20.. });
        prop_assert!(is_sealed);
        let frozen = known(&old);
        let [mut leader, _] = leaders;
        loop {
            if leader.send(&old, &mut new, usize::MAX, &mut said) {
                let mut opening = old.state.opening(&step(2)).expect("sealed");
                opening.state = QueueState { last_store_time: 10, ..QueueState::default() };
                opening.copied = Some(leader.copied);
                if new.apply(Command::Open(opening)) == Reply::Done {
                    break;
                }
            }
            leader = copier();
        }
        prop_assert_eq!(known(&new), frozen);
        // Nothing that is late changes it any more.
        for part in said {
            prop_assert_eq!(new.apply(part), Reply::Done);
        }
        prop_assert_eq!(known(&new), known(&old));
        new.check_records();
        old.check_records();
    }
}
