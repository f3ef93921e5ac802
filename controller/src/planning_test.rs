//! Tests plans for small clusters: tables of obvious cases, and random layouts compared with the optimal layout.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::coordinator_slots;
use crate::metadata::{RaftGroup, Topic};
use crate::queue_move::{MoveState, QueueMove};
use crate::testing;

/// Raft groups `g1` to `g{groups}`.
fn cluster(groups: u16, draining: &[u16]) -> Metadata {
    let mut metadata = Metadata::default();
    for number in 1..=groups {
        let group = RaftGroup {
            draining: draining.contains(&number),
            ..testing::raft_group(number, [])
        };
        metadata.groups.insert(number, group);
    }
    metadata
}

/// One more topic, with a queue open in each of these groups.
fn add_topic(metadata: &mut Metadata, name: &str, queues: &[u16]) {
    let topic = Topic {
        id: metadata.topics.len() as u64 + 1,
        ..testing::topic(name, queues)
    };
    metadata.topics.insert(name.to_owned(), Arc::new(topic));
}

/// The coordinator slots, the first ones open in these groups, the others in the last of them.
fn add_slots(metadata: &mut Metadata, first: &[u16]) {
    let last = *first.last().expect("a group");
    let rest = std::iter::repeat_n(last, coordinator_slots::SLOTS as usize - first.len());
    let groups: Vec<u16> = first.iter().copied().chain(rest).collect();
    add_topic(metadata, coordinator_slots::TOPIC, &groups);
    let topic = metadata.topics.get_mut(coordinator_slots::TOPIC).unwrap();
    Arc::make_mut(topic).id = coordinator_slots::TOPIC_ID;
}

fn with_topics(groups: u16, draining: &[u16], topics: &[Vec<u16>]) -> Metadata {
    let mut metadata = cluster(groups, draining);
    for (number, queues) in topics.iter().enumerate() {
        add_topic(&mut metadata, &format!("t{number}"), queues);
    }
    metadata
}

/// The moves are done.
fn done(metadata: &mut Metadata, moves: &[PlannedMove]) {
    for planned in moves {
        let topic = Arc::make_mut(metadata.topics.get_mut(&planned.topic).unwrap());
        let open = topic.queues[planned.queue as usize].last_mut().unwrap();
        assert_eq!(open.group, planned.from);
        open.group = planned.to;
    }
}

/// Marks the moves as started.
fn started(metadata: &mut Metadata, moves: &[PlannedMove]) {
    for planned in moves {
        let id = metadata.moves.len() as u64 + 1;
        let queue_move = QueueMove {
            topic: planned.topic.clone(),
            topic_id: metadata.topics[&planned.topic].id,
            queue: planned.queue,
            from: planned.from,
            to: planned.to,
            generation: 2,
            state: MoveState::Preparing,
            reason: String::new(),
            started_ms: 0,
            ended_ms: None,
            end_offset: None,
            writer_pause_ms: None,
            bytes_copied: 0,
        };
        metadata.moves.insert(id, queue_move);
    }
}

/// Binds a topic to these groups.
fn pin(metadata: &mut Metadata, name: &str, groups: &[u16]) {
    Arc::make_mut(metadata.topics.get_mut(name).unwrap()).pinned = groups.to_vec();
}

fn idle(_: u64, _: u32) -> u64 {
    0
}

/// What comes into every queue, by topic id and number, in MiB a second.
fn loads(metadata: &Metadata, load: impl Fn(u64, u32) -> u64) -> Loads {
    let mut groups: BTreeMap<u16, GroupLoad> = metadata
        .groups
        .keys()
        .map(|group| (*group, GroupLoad::default()))
        .collect();
    for topic in metadata.topics.values() {
        for (segments, queue) in topic.queues.iter().zip(0..) {
            let rate = Rate {
                messages: 0.0,
                bytes: (load(topic.id, queue) << 20) as f64,
            };
            let group = groups.get_mut(&segments.last().unwrap().group).unwrap();
            group.queues.insert((topic.id, queue), rate);
        }
    }
    let mut loads = Loads::default();
    groups.into_iter().for_each(|(group, load)| loads.insert(group, load));
    loads
}

/// A plan with every group measured and no queue at rest.
fn rebalance(metadata: &Metadata, load: impl Fn(u64, u32) -> u64) -> Vec<PlannedMove> {
    super::rebalance(metadata, &loads(metadata, load), &BTreeSet::new()).moves
}

/// What the groups carry, by number.
fn carried(metadata: &Metadata, load: impl Fn(u64, u32) -> u64) -> BTreeMap<u16, u64> {
    let loads = loads(metadata, load);
    let groups = metadata.groups.keys();
    groups
        .map(|group| (*group, loads.of_group(*group).unwrap().load() >> 20))
        .collect()
}

/// Open queues of a topic, or of all, by group; groups without any are left out.
fn open(metadata: &Metadata, topic: Option<&str>) -> BTreeMap<u16, usize> {
    let mut open = BTreeMap::new();
    for (name, known) in &metadata.topics {
        if topic.is_none_or(|topic| topic == name) {
            for queue in &known.queues {
                *open.entry(queue.last().unwrap().group).or_default() += 1;
            }
        }
    }
    open
}

fn staying(metadata: &Metadata) -> Vec<u16> {
    let groups = metadata.groups.iter();
    groups
        .filter(|(_, group)| !group.draining)
        .map(|(number, _)| *number)
        .collect()
}

fn difference(metadata: &Metadata, counts: &BTreeMap<u16, usize>) -> usize {
    let counts = staying(metadata)
        .into_iter()
        .map(|group| counts.get(&group).copied().unwrap_or(0));
    let (least, most) = counts.fold((usize::MAX, 0), |(least, most), count| {
        (least.min(count), most.max(count))
    });
    most - least
}

fn short(moves: &[PlannedMove]) -> Vec<String> {
    let line = |planned: &PlannedMove| format!("{}/{} {}>{}", planned.topic, planned.queue, planned.from, planned.to);
    moves.iter().map(line).collect()
}

#[test]
fn individually_pinned_queues_move_to_pinned_groups_and_stay() {
    let mut metadata = with_topics(3, &[], &[vec![1; 4]]);
    let topic = Arc::make_mut(metadata.topics.get_mut("t0").unwrap());
    topic.pinned_queues = [(0, vec![3]), (1, vec![1])].into();
    let moves = rebalance(&metadata, |_, _| 0);
    let moved: Vec<_> = moves.iter().map(|planned| (planned.queue, planned.to)).collect();
    assert_eq!(moved, [(0, 3), (2, 2)]);
    assert_eq!(moves[0].reason, "pins: the queue is not pinned to g1");
    done(&mut metadata, &moves);
    assert_eq!(rebalance(&metadata, |_, _| 0), []);
    let left: Vec<u32> = drain(&metadata, 1).iter().map(|planned| planned.queue).collect();
    assert_eq!((left, held_by_pins(&metadata, 1)), (vec![3], 1));
}

#[test]
fn rebalance_spreads_queues_to_new_groups() {
    let mut metadata = with_topics(4, &[], &[vec![1, 2, 1, 2, 1, 2, 1, 2]]);
    let moves = rebalance(&metadata, idle);
    assert_eq!(short(&moves), ["t0/0 1>3", "t0/1 2>4", "t0/2 1>3", "t0/3 2>4"]);
    assert_eq!(moves[0].reason, "rebalance: g1 has 4 queues of the topic, g3 has 0");
    started(&mut metadata, &moves);
    assert_eq!(
        rebalance(&metadata, idle),
        [],
        "a moving queue counts towards its destination"
    );
    metadata.moves.clear();
    done(&mut metadata, &moves);
    assert_eq!(rebalance(&metadata, idle), []);
}

#[test]
fn rebalance_spreads_single_queue_topics() {
    let metadata = with_topics(3, &[], &[vec![1], vec![1], vec![1], vec![2]]);
    let moves = rebalance(&metadata, idle);
    assert_eq!(moves.len(), 1, "{moves:?}");
    assert_eq!((moves[0].from, moves[0].to), (1, 3));
    assert_eq!(moves[0].reason, "rebalance: g1 has 3 queues, g3 has 0");
}

#[test]
fn imbalance_across_balanced_topics_is_fixed_with_one_move() {
    // By itself each topic is even; g1 has 4, g2 3 and g3 2.
    let metadata = with_topics(3, &[], &[vec![1, 2], vec![1, 2], vec![1, 2], vec![1, 3], vec![3]]);
    assert_eq!(rebalance(&metadata, idle).len(), 1);
}

#[test]
fn balanced_layout_needs_no_moves() {
    for topics in [
        vec![vec![1, 2, 3, 1]],
        vec![vec![3], vec![1], vec![2, 3]],
        vec![],
        vec![vec![]],
    ] {
        let metadata = with_topics(3, &[], &topics);
        assert_eq!(rebalance(&metadata, idle), [], "{topics:?}");
    }
    assert_eq!(rebalance(&Metadata::default(), idle), []);
}

#[test]
fn rebalance_moves_all_queues_off_draining_group() {
    let metadata = with_topics(3, &[1], &[vec![1, 2, 3, 1], vec![1, 1]]);
    let moves = rebalance(&metadata, idle);
    assert_eq!(moves.len(), 4);
    for planned in &moves {
        assert_eq!((planned.from, planned.reason.as_str()), (1, "drain of g1"));
    }
    assert_eq!(open(&after(&metadata, &moves), None), BTreeMap::from([(2, 3), (3, 3)]));
}

fn after(metadata: &Metadata, moves: &[PlannedMove]) -> Metadata {
    let mut metadata = metadata.clone();
    done(&mut metadata, moves);
    metadata
}

#[test]
fn drain_moves_only_queues_of_drained_group() {
    let mut metadata = with_topics(3, &[], &[vec![1, 2, 3, 1, 1], vec![1, 2, 2], vec![2, 2, 2]]);
    let moves = drain(&metadata, 1);
    assert_eq!(short(&moves), ["t0/0 1>3", "t0/3 1>2", "t0/4 1>3", "t1/0 1>3"]);
    assert_eq!(moves[0].reason, "drain of g1");
    started(&mut metadata, &moves[..2]);
    assert_eq!(short(&drain(&metadata, 1)), ["t0/4 1>3", "t1/0 1>3"]);
    // Nowhere to go.
    let metadata = with_topics(2, &[1, 2], &[vec![1, 2]]);
    assert_eq!(drain(&metadata, 1), []);
    assert_eq!(drain(&Metadata::default(), 7), []);
}

#[test]
fn slots_are_rebalanced_and_drained_without_affecting_queue_moves() {
    let topics = [vec![1, 1, 1, 1], vec![1], vec![2]];
    let without = with_topics(3, &[], &topics);
    let mut metadata = without.clone();
    add_slots(&mut metadata, &[1, 2, 3]);
    let is_slot = |planned: &PlannedMove| planned.topic == coordinator_slots::TOPIC;
    for (all, queues) in [
        (rebalance(&metadata, idle), rebalance(&without, idle)),
        (drain(&metadata, 1), drain(&without, 1)),
    ] {
        let others: Vec<_> = all.into_iter().filter(|planned| !is_slot(planned)).collect();
        assert_eq!(others, queues);
    }
    let mut metadata = after(&metadata, &rebalance(&metadata, idle));
    assert_eq!(rebalance(&metadata, idle), []);
    let slots = open(&metadata, Some(coordinator_slots::TOPIC));
    assert!(slots.values().all(|slots| (21..=22).contains(slots)), "{slots:?}");
    let moves = drain(&metadata, 2);
    assert_eq!(moves.iter().filter(|planned| is_slot(planned)).count(), slots[&2]);
    done(&mut metadata, &moves);
    assert_eq!(
        open(&metadata, Some(coordinator_slots::TOPIC)),
        BTreeMap::from([(1, 32), (3, 32)])
    );
}

#[test]
fn pinned_queues_move_among_the_groups_of_their_topic_only() {
    let mut metadata = with_topics(4, &[], &[vec![1, 1, 1, 1], vec![3, 3]]);
    pin(&mut metadata, "t0", &[1, 2]);
    pin(&mut metadata, "t1", &[3]);
    assert_eq!(short(&rebalance(&metadata, idle)), ["t0/0 1>2", "t0/1 1>2"]);
    // What lies elsewhere goes where it belongs.
    pin(&mut metadata, "t1", &[4]);
    let moves = rebalance(&metadata, idle);
    assert_eq!(short(&moves[2..]), ["t1/0 3>4", "t1/1 3>4"]);
    assert_eq!(moves[2].reason, "pins: the topic is not pinned to g3");
    // A group of its own that drains is left, the last one is not.
    metadata.groups.get_mut(&1).unwrap().draining = true;
    metadata.groups.get_mut(&4).unwrap().draining = true;
    let moves = rebalance(&metadata, idle);
    assert_eq!(moves.len(), 4, "{moves:?}");
    assert!(moves.iter().all(|planned| planned.topic == "t0" && planned.to == 2));
}

#[test]
fn load_balancing_exchanges_respect_pins() {
    let mut metadata = with_topics(2, &[], &[vec![1], vec![1], vec![2], vec![2]]);
    let load = |topic: u64, _: u32| [50, 50, 10, 10][topic as usize - 1];
    assert_eq!(rebalance(&metadata, load).len(), 2);
    pin(&mut metadata, "t0", &[1]);
    let moves = rebalance(&metadata, load);
    assert_eq!(moves.len(), 2, "{moves:?}");
    assert!(moves.iter().all(|planned| planned.topic != "t0"), "{moves:?}");
    pin(&mut metadata, "t1", &[1]);
    assert_eq!(rebalance(&metadata, load), []);
}

#[test]
fn drain_skips_queues_pinned_to_no_other_open_group() {
    let mut metadata = with_topics(3, &[], &[vec![1, 1], vec![1, 1, 2], vec![1]]);
    pin(&mut metadata, "t0", &[1]);
    pin(&mut metadata, "t1", &[1, 3]);
    assert_eq!(short(&drain(&metadata, 1)), ["t1/0 1>3", "t1/1 1>3", "t2/0 1>2"]);
    assert_eq!((held_by_pins(&metadata, 1), held_by_pins(&metadata, 2)), (2, 0));
    metadata.groups.get_mut(&3).unwrap().draining = true;
    assert_eq!(short(&drain(&metadata, 1)), ["t2/0 1>2"]);
    assert_eq!(held_by_pins(&metadata, 1), 4);
}

#[test]
fn load_is_balanced_without_changing_queue_counts() {
    // The queues of g1 carry ten times as much as the queues of g2.
    let metadata = with_topics(2, &[], &[vec![1, 2, 1, 2, 1, 2, 1, 2]]);
    let load = |_: u64, queue: u32| if queue.is_multiple_of(2) { 100 } else { 10 };
    let moves = rebalance(&metadata, load);
    assert_eq!(moves.len(), 4, "{moves:?}");
    assert_eq!(
        moves[0].reason,
        "rebalance: balances the load of g1 and g2; g1 receives 0 messages/s, 419.4 MB/s, afterwards 0 messages/s, \
         230.7 MB/s; g2 receives 0 messages/s, 41.9 MB/s, afterwards 0 messages/s, 230.7 MB/s"
    );
    let mut metadata = after(&metadata, &moves);
    assert_eq!(open(&metadata, None), BTreeMap::from([(1, 4), (2, 4)]));
    assert_eq!(rebalance(&metadata, load), []);
    // Topics of one queue exchange with each other; a little is not worth it.
    metadata = with_topics(2, &[], &[vec![1], vec![1], vec![2], vec![2]]);
    assert_eq!(
        rebalance(&metadata, |topic, _| [50, 50, 10, 10][topic as usize - 1]).len(),
        2
    );
    assert_eq!(
        rebalance(&metadata, |topic, _| [51, 51, 50, 50][topic as usize - 1]),
        []
    );
    // Where queues move anyway, the right ones are picked: g1 has 16, of which 8 go.
    metadata = with_topics(2, &[], &[vec![1, 1, 1, 1]]);
    let moves = rebalance(&metadata, |_, queue| [7, 7, 1, 1][queue as usize]);
    assert_eq!(moves.len(), 2, "{moves:?}");
    let numbers: BTreeSet<u32> = moves.iter().map(|planned| planned.queue / 2).collect();
    assert_eq!(numbers.len(), 2, "one of each kind: {moves:?}");
}

#[test]
fn plan_reports_queues_and_load_per_group_before_and_after() {
    let metadata = with_topics(3, &[], &[vec![1, 1, 1, 2]]);
    let mut known = Loads::default();
    let rate = |messages: f64, bytes: f64| Rate { messages, bytes };
    let queues = BTreeMap::from([((1, 0), rate(10.0, 1_000.0)), ((1, 1), rate(30.0, 60_000.0))]);
    let others = rate(5.0, 500.0);
    known.insert(1, GroupLoad { queues, others });
    known.insert(3, GroupLoad::default());
    let plan = super::rebalance(&metadata, &known, &BTreeSet::new());
    assert_eq!(short(&plan.moves), ["t0/1 1>3"]);
    assert_eq!(
        plan.moves[0].reason,
        "rebalance: g1 has 3 queues of the topic, g3 has 0; g1 receives 45 messages/s, 61.5 kB/s, afterwards \
         15 messages/s, 1.5 kB/s; g3 receives 0 messages/s, 0 B/s, afterwards 30 messages/s, 60.0 kB/s"
    );
    let told = plan.groups.iter().map(|group| {
        let rate = |share: GroupShare| share.rate.map(|rate| rate.messages);
        (
            group.before.queues,
            group.after.queues,
            rate(group.before),
            rate(group.after),
        )
    });
    let expected = [
        (3, 2, Some(45.0), Some(15.0)),
        (1, 1, None, None),
        (0, 1, Some(0.0), Some(30.0)),
    ];
    assert_eq!(told.collect::<Vec<_>>(), expected);
}

#[test]
fn load_of_many_low_traffic_queues_is_balanced() {
    // Each carries a hundredth of what its group does.
    let queues: Vec<u16> = (0..200).map(|queue| 1 + queue % 2).collect();
    let metadata = with_topics(2, &[], &[queues]);
    let load = |_: u64, queue: u32| 2 * u64::from(queue.is_multiple_of(2));
    let moves = rebalance(&metadata, load);
    let carried = carried(&after(&metadata, &moves), load);
    assert!(carried[&1] <= 110 && carried[&2] >= 90, "{carried:?}");
    assert!(moves.len() <= 100, "{} moves", moves.len());
}

#[test]
fn single_move_is_preferred_to_exchange_if_counts_stay_balanced() {
    // Whichever group has two of the three queues, the counts are even.
    let metadata = with_topics(2, &[], &[vec![1, 2, 1]]);
    let moves = rebalance(&metadata, |_, queue| [40, 0, 60][queue as usize]);
    assert_eq!(short(&moves), ["t0/0 1>2"]);
    // Alone none may go when that leaves two more on the other side.
    let metadata = with_topics(2, &[], &[vec![1, 2, 1, 2]]);
    let moves = rebalance(&metadata, |_, queue| [40, 0, 60, 0][queue as usize]);
    assert_eq!(short(&moves), ["t0/0 1>2", "t0/1 2>1"]);
}

#[test]
fn low_or_nearly_balanced_load_causes_no_moves() {
    let metadata = with_topics(2, &[], &[vec![1, 2, 1, 2]]);
    let little = |queue: u32| Rate {
        messages: f64::from(7 * (1 - queue % 2)),
        bytes: 0.0,
    };
    let mut known = Loads::default();
    for group in [1, 2] {
        let queues = (0..4).filter(|queue| queue % 2 + 1 == u32::from(group));
        let queues = queues.map(|queue| ((1, queue), little(queue))).collect();
        known.insert(
            group,
            GroupLoad {
                queues,
                ..GroupLoad::default()
            },
        );
    }
    assert_eq!(
        super::rebalance(&metadata, &known, &BTreeSet::new()).moves,
        [],
        "a few messages a second"
    );
    assert_eq!(
        rebalance(&metadata, |_, queue| [55, 45, 54, 46][queue as usize]),
        [],
        "a tenth"
    );
}

#[test]
fn hot_queue_is_isolated_without_oscillation() {
    let metadata = with_topics(2, &[], &[vec![1, 2, 1, 2, 1, 2]]);
    assert_eq!(
        rebalance(&metadata, |_, queue| [100, 0, 0, 0, 0, 0][queue as usize]),
        []
    );
    assert_eq!(
        rebalance(&metadata, |_, queue| [100, 0, 12, 0, 10, 0][queue as usize]).len(),
        4
    );
    // One exchange parts it from the others; it does not come back, also when it is measured a third lower or higher.
    let load = |_: u64, queue: u32| [100, 0, 20, 0, 20, 0][queue as usize];
    let moves = rebalance(&metadata, load);
    assert_eq!(moves.len(), 2, "{moves:?}");
    let after = after(&metadata, &moves);
    assert_eq!(*carried(&after, load).values().max().unwrap(), 100);
    for hot in [67, 90, 100, 110, 133] {
        let load = |_: u64, queue: u32| [hot, 0, 20, 0, 20, 0][queue as usize];
        assert_eq!(rebalance(&after, load), [], "{hot}");
    }
}

#[test]
fn unmeasured_group_is_balanced_by_queue_count_only() {
    let metadata = with_topics(3, &[], &[vec![1, 1, 1, 2, 2, 2, 3, 3, 3]]);
    let mut known = loads(&metadata, |_, queue| [10, 20, 90, 30, 30, 30, 1, 1, 1][queue as usize]);
    assert!(!super::rebalance(&metadata, &known, &BTreeSet::new()).moves.is_empty());
    // Without a word from g3 nothing is exchanged with it, idle as it may look.
    known = Loads::default();
    let all = loads(&metadata, |_, queue| [30, 30, 35, 30, 30, 30, 0, 0, 0][queue as usize]);
    for group in [1, 2] {
        let queues = (0..9).filter(|queue| 1 + queue / 3 == u32::from(group));
        let queues = queues.map(|queue| ((1, queue), all.of_queue((1, queue), group, Rate::default())));
        let load = GroupLoad {
            queues: queues.collect(),
            ..GroupLoad::default()
        };
        known.insert(group, load);
    }
    let plan = super::rebalance(&metadata, &known, &BTreeSet::new());
    assert_eq!(plan.moves, []);
    assert_eq!(plan.groups[2].before, GroupShare { queues: 3, rate: None });
    // Its queues leave for the counts' sake, taken for average ones.
    let metadata = with_topics(3, &[], &[vec![1, 2, 3, 3, 3, 3]]);
    let moves = super::rebalance(&metadata, &known, &BTreeSet::new()).moves;
    assert_eq!(moves.len(), 2, "{moves:?}");
    assert!(moves.iter().all(|planned| planned.from == 3), "{moves:?}");
}

#[test]
fn resting_queues_move_only_for_drain_or_pins() {
    let metadata = with_topics(2, &[], &[vec![1, 1, 1, 1]]);
    let resting = BTreeSet::from([(1, 0), (1, 1), (1, 3)]);
    let plan = |metadata: &Metadata| super::rebalance(metadata, &Loads::default(), &resting).moves;
    assert_eq!(short(&plan(&metadata)), ["t0/2 1>2"]);
    assert_eq!(
        plan(&with_topics(2, &[1], &[vec![1, 1, 1, 1]])).len(),
        4,
        "a drain goes on"
    );
    let mut metadata = metadata;
    pin(&mut metadata, "t0", &[2]);
    assert_eq!(plan(&metadata).len(), 4, "and so do pins");
}

/// The fewest moves to any layout that is even by topic and in all, found by trying every one.
fn fewest_moves(metadata: &Metadata) -> usize {
    let groups = staying(metadata);
    let topics: Vec<&str> = metadata.topics.keys().map(String::as_str).collect();
    let mut best = usize::MAX;
    let mut totals = vec![0; groups.len()];
    try_topics(metadata, &groups, &topics, 0, &mut totals, &mut best);
    best
}

fn try_topics(
    metadata: &Metadata,
    groups: &[u16],
    topics: &[&str],
    moves: usize,
    totals: &mut Vec<usize>,
    best: &mut usize,
) {
    let Some((topic, rest)) = topics.split_first() else {
        if totals.iter().max().unwrap() - totals.iter().min().unwrap() <= 1 {
            *best = moves.min(*best);
        }
        return;
    };
    let open = open(metadata, Some(topic));
    let count: usize = open.values().sum();
    let (level, extras) = (count / groups.len(), count % groups.len());
    for chosen in (0..1_u32 << groups.len()).filter(|chosen| chosen.count_ones() as usize == extras) {
        let mut arriving = 0;
        let wanted = |place: usize| level + (chosen >> place & 1) as usize;
        for (place, group) in groups.iter().enumerate() {
            totals[place] += wanted(place);
            arriving += wanted(place).saturating_sub(open.get(group).copied().unwrap_or(0));
        }
        try_topics(metadata, groups, rest, moves + arriving, totals, best);
        for (place, total) in totals.iter_mut().enumerate() {
            *total -= wanted(place);
        }
    }
}

fn layouts(groups_max: u16, topics_max: usize, queues_max: usize) -> impl Strategy<Value = Metadata> {
    (1..=groups_max).prop_flat_map(move |groups| {
        let topics = prop::collection::vec(prop::collection::vec(1..=groups, 0..=queues_max), 0..=topics_max);
        let draining = prop::collection::vec(2..=groups.max(2), 0..=usize::from(groups / 3));
        (topics, draining).prop_map(move |(topics, draining)| with_topics(groups, &draining, &topics))
    })
}

/// Layouts whose topics are pinned now and then.
fn pinned_layouts() -> impl Strategy<Value = Metadata> {
    let pins = prop::collection::vec(prop::collection::btree_set(1..=7_u16, 0..4), 12);
    (layouts(7, 12, 12), pins).prop_map(|(mut metadata, pins)| {
        let groups = metadata.groups.len() as u16;
        let names: Vec<String> = metadata.topics.keys().cloned().collect();
        for (name, pins) in names.iter().zip(pins) {
            let pins: Vec<u16> = pins.into_iter().filter(|group| *group <= groups).collect();
            pin(&mut metadata, name, &pins);
        }
        metadata
    })
}

proptest! {
    #[test]
    fn plans_never_violate_pins(metadata in pinned_layouts(), loads in any::<u64>(), drained in 1..=7_u16) {
        let load = |topic: u64, queue: u32| (topic.wrapping_mul(loads) >> 7) % 100 * (loads % 2) + u64::from(queue) % 3;
        let moves = rebalance(&metadata, load);
        let drain = drain(&metadata, drained);
        for planned in moves.iter().chain(&drain) {
            prop_assert!(metadata.topics[&planned.topic].may_be_in(planned.queue, planned.to), "{planned:?}");
            prop_assert!(!metadata.groups[&planned.to].draining && planned.from != planned.to, "{planned:?}");
        }
        let after = after(&metadata, &moves);
        let staying = staying(&metadata);
        for (name, topic) in &after.topics {
            let own: Vec<u16> = staying.iter().copied().filter(|group| topic.may_be_in(0, *group)).collect();
            let open = open(&after, Some(name));
            if own.is_empty() {
                prop_assert!(moves.iter().all(|planned| planned.topic != *name), "{name} has nowhere to go");
                continue;
            }
            prop_assert!(open.keys().all(|group| own.contains(group)), "{name}: {open:?}");
            let counts = own.iter().map(|group| open.get(group).copied().unwrap_or(0));
            prop_assert!(counts.clone().max().unwrap() - counts.min().unwrap() <= 1, "{name}: {open:?}");
        }
        prop_assert_eq!(rebalance(&after, load), []);
        let left = self::open(&self::after(&metadata, &drain), None).remove(&drained).unwrap_or(0);
        let others = staying.iter().any(|other| *other != drained);
        prop_assert!(left == held_by_pins(&metadata, drained) || !others, "{left} left");
    }

    #[test]
    fn rebalance_converges_in_one_plan(metadata in layouts(9, 30, 20), loads in any::<u64>()) {
        let load = |topic: u64, queue: u32| match loads % 3 {
            0 => 0,
            _ => (topic.wrapping_mul(loads) >> 7) % 100 + u64::from(queue).wrapping_mul(loads >> 9) % 50,
        };
        let moves = rebalance(&metadata, load);
        prop_assert_eq!(&moves, &rebalance(&metadata, load));
        for planned in &moves {
            prop_assert_ne!(planned.from, planned.to);
            prop_assert!(!metadata.groups[&planned.to].draining);
        }
        let after = after(&metadata, &moves);
        for name in after.topics.keys() {
            prop_assert!(difference(&after, &open(&after, Some(name))) <= 1, "{name}");
        }
        let all = open(&after, None);
        prop_assert!(difference(&after, &all) <= 1, "{all:?}");
        prop_assert!(all.keys().all(|group| !after.groups[group].draining));
        prop_assert_eq!(rebalance(&after, load), []);
        let mut under_way = metadata.clone();
        started(&mut under_way, &moves);
        prop_assert_eq!(rebalance(&under_way, idle), []);
    }

    #[test]
    fn slots_and_queues_are_balanced_independently(
        metadata in layouts(7, 12, 12),
        slots in prop::collection::vec(1..=7_u16, 1..64),
        loads in any::<u64>(),
    ) {
        let mut metadata = metadata;
        let groups = metadata.groups.len() as u16;
        let slots: Vec<u16> = slots.into_iter().map(|group| (group - 1) % groups + 1).collect();
        add_slots(&mut metadata, &slots);
        let load = |topic: u64, queue: u32| (topic.wrapping_mul(loads) >> 7) % 100 * (loads % 2) + u64::from(queue) % 3;
        let after = after(&metadata, &rebalance(&metadata, load));
        prop_assert_eq!(rebalance(&after, load), []);
        for name in after.topics.keys() {
            prop_assert!(difference(&after, &open(&after, Some(name))) <= 1, "{name}");
        }
        let mut queues = after.clone();
        queues.topics.remove(coordinator_slots::TOPIC);
        prop_assert!(difference(&queues, &open(&queues, None)) <= 1);
    }

    #[test]
    fn load_jitter_does_not_cause_oscillation(
        metadata in layouts(6, 8, 12),
        skew in any::<u64>(),
        noise in prop::collection::vec(any::<u64>(), 40),
    ) {
        // Some queues carry a hundred times what others do, and each measurement is up to a thirtieth wrong.
        let steady = |topic: u64, queue: u32| match topic.wrapping_mul(skew).wrapping_add(u64::from(queue)) % 7 {
            0 => 10_000,
            1 | 2 => 1_000,
            _ => 100,
        };
        let mut metadata = metadata;
        let mut moved: BTreeMap<(String, u32), usize> = BTreeMap::new();
        for (number, seed) in noise.into_iter().enumerate() {
            let measured = |topic: u64, queue: u32| {
                let wavers = (topic ^ u64::from(queue) << 8).wrapping_mul(seed | 1) >> 40;
                steady(topic, queue) * (970 + wavers % 61) / 1_000
            };
            let moves = rebalance(&metadata, measured);
            done(&mut metadata, &moves);
            for planned in moves.into_iter().filter(|_| number > 0) {
                *moved.entry((planned.topic, planned.queue)).or_default() += 1;
            }
        }
        // Later plans may take up what the first one found barely even; no queue goes to and fro for it.
        prop_assert!(moved.values().all(|times| *times <= 4), "{moved:?}");
    }

    #[test]
    fn rebalance_uses_minimum_number_of_moves(metadata in layouts(4, 4, 7)) {
        prop_assert_eq!(rebalance(&metadata, idle).len(), fewest_moves(&metadata));
    }

    #[test]
    fn rebalance_skips_queues_with_moves_in_flight(metadata in layouts(5, 8, 9), part in 0_usize..20) {
        let moves = rebalance(&metadata, idle);
        let mut metadata = metadata;
        // Some go elsewhere than planned.
        let mut begun = moves[..part.min(moves.len())].to_vec();
        let to = *metadata.groups.keys().next_back().unwrap();
        begun.iter_mut().filter(|planned| planned.from != to).for_each(|planned| planned.to = to);
        started(&mut metadata, &begun);
        let busy: BTreeSet<(&str, u32)> = begun.iter().map(|planned| (planned.topic.as_str(), planned.queue)).collect();
        let planned = rebalance(&metadata, idle);
        for more in &planned {
            prop_assert!(!busy.contains(&(more.topic.as_str(), more.queue)));
            prop_assert_ne!(more.from, more.to);
        }
        let mut settled = metadata.clone();
        settled.moves.clear();
        done(&mut settled, &begun);
        done(&mut settled, &planned);
        started(&mut metadata, &planned);
        prop_assert_eq!(rebalance(&metadata, idle), []);
        let last = rebalance(&settled, idle);
        done(&mut settled, &last);
        prop_assert!(difference(&settled, &open(&settled, None)) <= 1);
    }

    #[test]
    fn a_drain_empties_its_group(metadata in layouts(6, 10, 9), group in 1..=6_u16) {
        let moves = drain(&metadata, group);
        prop_assert!(moves.iter().all(|planned| planned.from == group && planned.to != group));
        prop_assert!(moves.iter().all(|planned| !metadata.groups[&planned.to].draining));
        let left = open(&after(&metadata, &moves), None).remove(&group).unwrap_or(0);
        let others = staying(&metadata).iter().any(|other| *other != group);
        prop_assert!(left == 0 || !others, "{left} left");
    }
}

#[test]
fn a_large_plan_is_made_quickly() {
    // 100,000 topics of one queue and one of 16,384: from two groups to twelve.
    let mut metadata = cluster(12, &[]);
    for number in 0..100_000_u32 {
        add_topic(&mut metadata, &format!("t{number}"), &[1 + u16::from(number % 2 == 1)]);
    }
    let large: Vec<u16> = (0..16_384).map(|queue| 1 + queue % 2).collect();
    add_topic(&mut metadata, "u", &large);
    let begun = std::time::Instant::now();
    let moves = rebalance(&metadata, idle);
    println!("{} moves planned in {:?}", moves.len(), begun.elapsed());
    let after = after(&metadata, &moves);
    assert!(difference(&after, &open(&after, None)) <= 1);
    let load = |topic: u64, queue: u32| (topic * 7 + u64::from(queue)) % 10 * u64::from(topic % 5 < 2);
    let begun = std::time::Instant::now();
    let moves = rebalance(&after, load);
    println!("{} moves for the load planned in {:?}", moves.len(), begun.elapsed());
}
