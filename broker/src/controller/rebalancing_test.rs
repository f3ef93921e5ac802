//! Tests the rebalance policy in virtual time, with the real controller state, loads set by the test, and one round per
//! second.

use flotilla_controller::metadata::Policy;
use flotilla_controller::planning::{GroupLoad, Rate};
use flotilla_controller::state::Command;
use flotilla_controller::testing::{
    Controllers, finish_empty_move, move_request, put_topic, register, set_draining, start_moves,
};

use super::*;

/// Between two measurements.
const MEASURED_EVERY: u64 = 15;
const MIB: f64 = 1_048_576.0;
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
/// How long a queue rests, and a plan for the load waits.
const REST_SECONDS: u64 = 600;
/// How long the load must be uneven.
const UNEVEN_SECONDS: u64 = 180;
const AT_A_TIME: usize = 16;

/// A move that the policy started.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Moved {
    second: u64,
    queue: (String, u32),
    to: u16,
    reason: String,
}

/// Each node has one Raft group of one replica.
struct Cluster {
    state: Controllers,
    rebalancing: RebalancePolicy,
    pace: RebalancePace,
    begun: Instant,
    second: u64,
    loads: Loads,
    /// Groups without a leader.
    silent: BTreeSet<u16>,
    /// Groups with a replica that is being filled.
    filling: BTreeSet<u16>,
    /// Without the moves of coordinator slots.
    moved: Vec<Moved>,
    max_in_flight: usize,
    /// Moves stay in flight.
    stuck: bool,
}

impl Cluster {
    fn of(nodes: u16) -> Self {
        let mut cluster = Self {
            state: Controllers::new(Policy {
                replicas: 1,
                ..Policy::default()
            }),
            rebalancing: RebalancePolicy::default(),
            pace: RebalancePace::default(),
            begun: Instant::now(),
            second: 0,
            loads: Loads::default(),
            silent: BTreeSet::new(),
            filling: BTreeSet::new(),
            moved: Vec::new(),
            max_in_flight: 0,
            stuck: false,
        };
        (1..=nodes).for_each(|_| cluster.add_node());
        cluster
    }

    fn metadata(&self) -> &Metadata {
        self.state.metadata()
    }

    fn now_ms(&self) -> i64 {
        1_800_000_000_000 + 1_000 * self.second as i64
    }

    fn add_node(&mut self) {
        let number = self.metadata().nodes.len() + 1;
        self.state.apply(register(&format!("n{number}"), &format!("v{number}")));
    }

    fn put(&mut self, topic: &str, queues: u32) {
        self.state.apply(put_topic(topic, queues, &[]));
    }

    fn open_group(&self, topic: &str, queue: u32) -> u16 {
        self.metadata().topics[topic].open_segment(queue).unwrap().group
    }

    /// The queues of the topic `t` that are open in a group.
    fn queues_in(&self, raft_group: u16) -> Vec<u32> {
        let queues = 0..self.metadata().topics["t"].config.queues;
        queues
            .filter(|queue| self.open_group("t", *queue) == raft_group)
            .collect()
    }

    /// Open queues by group.
    fn counts(&self) -> BTreeMap<u16, usize> {
        let mut counts: BTreeMap<u16, usize> = self.metadata().groups.keys().map(|group| (*group, 0)).collect();
        for segments in self.metadata().user_topics().flat_map(|topic| &topic.queues) {
            *counts.get_mut(&segments.last().unwrap().group).unwrap() += 1;
        }
        counts
    }

    /// Coordinator slots by group.
    fn slots(&self) -> BTreeMap<u16, usize> {
        let mut slots = BTreeMap::new();
        for segments in &self.metadata().topics[coordinator_slots::TOPIC].queues {
            *slots.entry(segments.last().unwrap().group).or_default() += 1;
        }
        slots
    }

    /// What every group carries in MiB a second when its queues carry so much.
    fn carried(&self, load: impl Fn(&str, u32) -> f64) -> BTreeMap<u16, f64> {
        let mut carried: BTreeMap<u16, f64> = self.metadata().groups.keys().map(|group| (*group, 0.0)).collect();
        for topic in self.metadata().user_topics() {
            let name = &topic.config.name;
            for queue in 0..topic.config.queues {
                *carried.get_mut(&self.open_group(name, queue)).unwrap() += load(name, queue);
            }
        }
        carried
    }

    fn measure(&self, load: impl Fn(&str, u32) -> f64) -> Loads {
        let groups = self
            .metadata()
            .groups
            .keys()
            .filter(|group| !self.silent.contains(group));
        let mut groups: BTreeMap<u16, GroupLoad> = groups.map(|group| (*group, GroupLoad::default())).collect();
        for topic in self.metadata().user_topics() {
            let name = &topic.config.name;
            for queue in 0..topic.config.queues {
                let rate = Rate {
                    messages: 0.0,
                    bytes: load(name, queue) * MIB,
                };
                if let Some(group) = groups.get_mut(&self.open_group(name, queue)) {
                    group.queues.insert((topic.id, queue), rate);
                }
            }
        }
        let mut loads = Loads::default();
        groups.into_iter().for_each(|(group, load)| loads.insert(group, load));
        loads
    }

    fn views(&self) -> BTreeMap<u16, GroupView> {
        let groups = self.metadata().groups.iter().map(|(number, group)| {
            let node = group.members[0].node.clone();
            let view = GroupView {
                leader: (!self.silent.contains(number)).then(|| node.clone()),
                live: BTreeSet::from([node.clone()]),
                behind: self.filling.contains(number).then_some(node).into_iter().collect(),
            };
            (*number, view)
        });
        groups.collect()
    }

    /// So many seconds pass; every queue carries what `load` says of it at that second, in MiB a second. A move is done
    /// a second after it was started.
    fn run(&mut self, seconds: u64, load: impl Fn(u64, &str, u32) -> f64) {
        for _ in 0..seconds {
            let second = self.second;
            if second.is_multiple_of(MEASURED_EVERY) {
                self.loads = self.measure(|topic, queue| load(second, topic, queue));
            }
            self.end_moves();
            self.look();
            self.second += 1;
        }
    }

    fn in_flight(&self) -> Vec<u64> {
        let moves = self.metadata().moves.iter();
        moves
            .filter(|(_, known)| known.is_in_flight())
            .map(|(id, _)| *id)
            .collect()
    }

    fn end_moves(&mut self) {
        if self.stuck {
            return;
        }
        for id in self.in_flight() {
            let now_ms = self.now_ms();
            self.state.apply(finish_empty_move(id, now_ms));
        }
    }

    fn look(&mut self) {
        let groups = self.views();
        let view = ClusterView {
            pace: self.pace,
            metadata: self.state.metadata(),
            groups: &groups,
            loads: Some(&self.loads),
            now: self.begun + Duration::from_secs(self.second),
            now_ms: self.now_ms(),
        };
        let Some(MoveBatch { moves, reason }) = self.rebalancing.next_moves(&view) else {
            return;
        };
        let of_users = moves.iter().filter(|one| one.topic != coordinator_slots::TOPIC);
        let moved = of_users.map(|one| Moved {
            second: self.second,
            queue: (one.topic.clone(), one.queue),
            to: one.to,
            reason: reason.to_owned(),
        });
        self.moved.extend(moved.collect::<Vec<_>>());
        let now_ms = self.now_ms();
        let reason = reason.to_owned();
        self.state.apply(Command::StartMoves { moves, reason, now_ms });
        self.max_in_flight = self.max_in_flight.max(self.in_flight().len());
    }
}

fn idle(_: u64, _: &str, _: u32) -> f64 {
    0.0
}

/// Different for every second and queue, the same in every run: between -1 and 1.
fn noise(second: u64, queue: u32) -> f64 {
    let mixed = (second / MEASURED_EVERY + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(queue + 1) << 32;
    let mixed = mixed.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed >> 40) as f64 / f64::from(1_u32 << 23) - 1.0
}

#[test]
fn queues_move_to_new_groups_only_once_all_groups_are_healthy() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 12);
    cluster.run(HOUR, idle);
    assert_eq!(cluster.moved, [], "even from the start");
    assert_eq!(
        cluster.slots(),
        BTreeMap::from([(1, 32), (2, 32)]),
        "slots are spread, too"
    );
    let came = cluster.second;
    cluster.add_node();
    cluster.filling.insert(3);
    cluster.run(5 * MINUTE, idle);
    assert_eq!(cluster.moved, [], "a replica is being filled");
    cluster.filling.clear();
    cluster.silent.insert(1);
    cluster.run(5 * MINUTE, idle);
    assert_eq!(cluster.moved, [], "a group has no leader");
    cluster.silent.clear();
    let well = cluster.second;
    cluster.run(MINUTE, idle);
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 4), (2, 4), (3, 4)]));
    assert_eq!(cluster.moved.len(), 4);
    assert!(
        cluster
            .moved
            .iter()
            .all(|moved| moved.to == 3 && moved.reason == BY_COUNT)
    );
    assert!(cluster.moved[0].second >= well + SETTLED_FOR.as_secs() && well > came);
    cluster.run(HOUR, idle);
    assert_eq!(cluster.moved.len(), 4);
}

#[test]
fn moved_queue_is_not_moved_again_during_its_cooldown() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 12);
    cluster.add_node();
    cluster.run(MINUTE, idle);
    cluster.add_node();
    cluster.run(MINUTE, idle);
    // The four that just came to g3 stay there for now.
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 3), (2, 3), (3, 4), (4, 2)]));
    cluster.run(REST_SECONDS, idle);
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 3), (2, 3), (3, 3), (4, 3)]));
    let mut last: BTreeMap<(String, u32), u64> = BTreeMap::new();
    for moved in &cluster.moved {
        let before = last.insert(moved.queue.clone(), moved.second);
        assert!(
            before.is_none_or(|before| moved.second - before >= REST_SECONDS),
            "{moved:?}"
        );
    }
}

#[test]
fn concurrent_moves_are_limited_including_manual_ones() {
    let mut cluster = Cluster::of(1);
    cluster.put("t", 1_000);
    cluster.add_node();
    cluster.run(2 * MINUTE, idle);
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 500), (2, 500)]));
    assert_eq!((cluster.moved.len(), cluster.max_in_flight), (500, AT_A_TIME));
    // None is started beside moves that hang; the next plan waits for them to end.
    cluster.put("u", 40);
    cluster.stuck = true;
    let moves = (0..AT_A_TIME as u32 - 2).map(|queue| move_request("u", queue, 3 - cluster.open_group("u", queue)));
    let manual = start_moves(moves);
    cluster.state.apply(manual);
    cluster.add_node();
    cluster.run(10 * MINUTE, idle);
    assert_eq!(cluster.moved.len(), 500);
    cluster.stuck = false;
    cluster.run(10 * MINUTE, idle);
    assert!(cluster.counts()[&3] > 300, "{:?}", cluster.counts());
    assert_eq!(cluster.max_in_flight, AT_A_TIME);
}

#[test]
fn rebalancing_follows_configured_limits_and_thresholds() {
    let mut cluster = Cluster::of(1);
    cluster.put("t", 40);
    cluster.pace = RebalancePace {
        at_a_time: 3,
        uneven_for: Duration::from_secs(20),
        uneven_percent: 10,
        rest: Duration::from_secs(30),
    };
    cluster.add_node();
    cluster.run(MINUTE, idle);
    assert_eq!((cluster.moved.len(), cluster.max_in_flight), (20, 3));
    let there = cluster.queues_in(cluster.open_group("t", 0));
    // A fifth more than the average, by every other queue.
    let load = |_: u64, _: &str, queue: u32| match there.binary_search(&queue) {
        Ok(place) if place % 2 == 0 => 11.0,
        Ok(_) => 1.0,
        Err(_) => 4.0,
    };
    cluster.run(2 * MINUTE, load);
    assert!(
        cluster.moved.len() > 20,
        "that much would not do by default, and not so soon"
    );
}

#[test]
fn sustained_load_imbalance_is_rebalanced_and_then_stable() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 16);
    // All that carry much lie in one group.
    let heavy = cluster.queues_in(cluster.open_group("t", 0));
    let load = |second: u64, _: &str, queue: u32| {
        let steady = if heavy.contains(&queue) { 20.0 } else { 1.0 };
        steady * (1.0 + noise(second, queue) / 5.0)
    };
    cluster.run(UNEVEN_SECONDS - 1, load);
    assert_eq!(cluster.moved, []);
    cluster.run(HOUR, load);
    let carried = cluster.carried(|_, queue| if heavy.contains(&queue) { 20.0 } else { 1.0 });
    assert!(
        carried.values().all(|carried| (*carried / 84.0 - 1.0).abs() < 0.15),
        "{carried:?}"
    );
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 8), (2, 8)]));
    assert!(cluster.moved.iter().all(|moved| moved.reason == BY_LOAD));
    let after_an_hour = cluster.moved.len();
    assert!(after_an_hour <= 8, "{:?}", cluster.moved);
    cluster.run(24 * HOUR, load);
    assert_eq!(
        cluster.moved.len(),
        after_an_hour,
        "{:?}",
        &cluster.moved[after_an_hour..]
    );
}

#[test]
fn short_load_bursts_trigger_no_moves() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 8);
    let heavy = cluster.queues_in(cluster.open_group("t", 0));
    // Two minutes of every five.
    cluster.run(5 * HOUR, |second, _, queue| {
        let burst = second % (5 * MINUTE) < 2 * MINUTE && heavy.contains(&queue);
        if burst { 50.0 } else { 1.0 }
    });
    assert_eq!(cluster.moved, []);
}

#[test]
fn single_hot_queue_does_not_oscillate() {
    let mut cluster = Cluster::of(3);
    cluster.put("t", 12);
    let load = |second: u64, _: &str, queue: u32| {
        let steady = if queue == 5 { 100.0 } else { 2.0 };
        steady * (1.0 + noise(second, queue) / 4.0)
    };
    cluster.run(48 * HOUR, load);
    // What lies beside it may leave; for two days the load stays uneven all the same.
    assert!(cluster.moved.len() <= 8, "{:?}", cluster.moved);
    assert!(
        cluster.moved.iter().all(|moved| moved.second < 2 * HOUR),
        "{:?}",
        cluster.moved
    );
    assert!(cluster.moved.iter().filter(|moved| moved.queue.1 == 5).count() <= 1);
}

#[test]
fn load_plans_keep_the_minimum_interval_under_shifting_load() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 24);
    // Every seven minutes some other queues carry everything.
    cluster.run(12 * HOUR, |second, _, queue| {
        let stretch = second / (7 * MINUTE) * 7 * MINUTE;
        if noise(stretch, queue) > 0.7 { 40.0 } else { 0.1 }
    });
    let mut plans: Vec<u64> = cluster.moved.iter().map(|moved| moved.second).collect();
    plans.dedup();
    let begun: Vec<u64> = plans
        .iter()
        .copied()
        .filter(|second| !plans.contains(&(second - 1)))
        .collect();
    assert!(begun.len() > 3, "{begun:?}");
    assert!(
        begun.windows(2).all(|pair| pair[1] - pair[0] >= REST_SECONDS),
        "{begun:?}"
    );
}

#[test]
fn the_policy_waits_for_a_drain_and_fills_the_group_again_when_it_is_reopened() {
    let mut cluster = Cluster::of(3);
    cluster.put("t", 9);
    cluster.state.apply(set_draining(3, true));
    cluster.add_node();
    cluster.run(10 * MINUTE, idle);
    assert_eq!(cluster.moved, [], "queues are to leave g3 first");
    let out = planning::drain(cluster.metadata(), 3);
    let moves = out.iter().map(PlannedMove::request).collect();
    let now_ms = cluster.now_ms();
    let reason = "drain".to_owned();
    cluster.state.apply(Command::StartMoves { moves, reason, now_ms });
    cluster.run(15 * MINUTE, idle);
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 3), (2, 3), (3, 0), (4, 3)]));
    cluster.state.apply(set_draining(3, false));
    cluster.run(15 * MINUTE, idle);
    assert!(
        cluster.counts().values().all(|count| (2..=3).contains(count)),
        "{:?}",
        cluster.counts()
    );
}

#[test]
fn new_leader_honors_the_cooldown_of_the_previous_leader() {
    let mut cluster = Cluster::of(2);
    cluster.put("t", 16);
    let heavy = cluster.queues_in(cluster.open_group("t", 0));
    cluster.run(5 * MINUTE, |_, _, queue| {
        f64::from(u8::from(heavy.contains(&queue))) * 20.0
    });
    let planned = cluster.moved.last().unwrap().second;
    let there = cluster.queues_in(2);
    cluster.rebalancing = RebalancePolicy::default();
    let begun = cluster.moved.len();
    cluster.run(HOUR, |_, _, queue| f64::from(u8::from(there.contains(&queue))) * 20.0);
    let next = cluster.moved[begun].second;
    assert!(next - planned >= REST_SECONDS - 1, "{planned} then {next}");
}

#[test]
fn unmeasured_groups_are_not_treated_as_idle() {
    let mut cluster = Cluster::of(3);
    cluster.put("t", 12);
    let load = |_: u64, _: &str, queue: u32| f64::from(queue % 3 + 1) * 10.0;
    cluster.run(1, load);
    let mut part = Loads::default();
    let all = cluster.measure(|topic, queue| load(0, topic, queue));
    part.insert(
        1,
        GroupLoad {
            others: all.of_group(1).unwrap(),
            ..GroupLoad::default()
        },
    );
    assert!(is_uneven(cluster.metadata(), &all, 25));
    assert!(!is_uneven(cluster.metadata(), &part, 25));
}
