//! Tests three replicas on virtual time, with crashes that drop unsynced data on any subset of nodes, slow disks, and
//! cut connections of live leaders. Each trial is determined by its seed; replay a failure with `flotilla-sim --group
//! --seed S`.

mod async_flush;
mod batching;
mod elections;
mod unreadable_entry;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum as _;
use flotilla_e2e::settings::sized;
use flotilla_group_simulator::cluster::{Node, SimGroup};
use flotilla_group_simulator::faults::Mix;
use flotilla_group_simulator::network::Network;
use flotilla_group_simulator::random::Random;
use flotilla_group_simulator::runtime::SimRuntime;
use flotilla_group_simulator::trial::{Settings, Summary, run};
use flotilla_raft_store::runtime::AsyncRuntime;

/// Runs a trial, which must find no violation.
fn trial(seed: u64, mix: Mix) -> Summary {
    let duration = Duration::from_secs(20);
    let summary = run(Settings { seed, duration, mix });
    let faults = mix.to_possible_value().expect("every mix has a name");
    let command = format!("flotilla-sim --group --faults {} --seed {seed}", faults.get_name());
    assert!(summary.violations.is_empty(), "{command}\n{summary}");
    summary
}

#[test]
fn acked_writes_survive_crashes_of_any_subset() {
    let seeds = sized(20, 100);
    let next = AtomicU64::new(0);
    let some = || {
        let mut total = Summary::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds {
                return total;
            }
            total.add(&trial(seed, Mix::Power));
        }
    };
    let mut total = Summary::default();
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let all: Vec<_> = (0..threads).map(|_| scope.spawn(some)).collect();
        for one in all {
            total.add(&one.join().expect("every trial keeps its promises"));
        }
    });
    println!("{seeds} seeds: {total}");
    println!("figure: S8 seeds: {seeds}");
    // A trial that never reaches the rare events proves nothing.
    let often = |count: usize, in_100_seeds: u64| count as u64 * 100 > in_100_seeds * seeds;
    assert!(
        often(total.acked, 100_000),
        "only {} writes were acknowledged",
        total.acked
    );
    assert!(
        often(total.power_losses, 500) && often(total.power_losses_of_all, 50) && often(total.cuts, 100),
        "too few faults: {total}"
    );
    assert!(
        often(total.failed_syncs, 50) && often(total.damaged.0, 30) && often(total.reads, 100_000),
        "too few faults: {total}"
    );
}

#[test]
fn same_seed_gives_the_same_digest() {
    for seed in 0..3 {
        let digest = || trial(seed, Mix::Power).digest;
        assert_eq!(digest(), digest(), "seed {seed}");
    }
}

fn leader_of(nodes: &[Node]) -> Option<usize> {
    nodes
        .iter()
        .position(|node| node.group().is_some_and(SimGroup::is_leader))
}

/// Waits until one of these nodes leads, and returns its index.
async fn elected(nodes: &[Node]) -> usize {
    loop {
        if let Some(leader) = leader_of(nodes) {
            return leader;
        }
        // A poll in virtual time, which passes only while all tasks wait.
        SimRuntime::sleep(Duration::from_millis(1)).await;
    }
}

fn group(node: &Node) -> &SimGroup {
    node.group().expect("runs")
}

fn last_index(node: &Node) -> u64 {
    group(node).status().last.map_or(0, |id| id.index)
}

/// Three nodes, and the place of their leader.
async fn founded(seed: u64, may_trail: bool) -> (Network, Vec<Node>, usize) {
    founded_by(3, seed, may_trail).await
}

async fn founded_by(replicas: u64, seed: u64, may_trail: bool) -> (Network, Vec<Node>, usize) {
    let random = Random::new(seed);
    let network = Network::new(random.fork());
    let mut nodes: Vec<Node> = (1..=replicas)
        .map(|replica| Node::new(replica, random.fork()))
        .collect();
    for node in &mut nodes {
        node.may_trail = may_trail;
        node.start(&network).await.expect("start");
    }
    let members = nodes.iter().map(|node| (node.replica, node.name.clone())).collect();
    group(&nodes[0]).initialize(members).await.expect("bootstrap");
    // Virtual time, the same in every run: many times what an election takes.
    SimRuntime::sleep(Duration::from_secs(5)).await;
    let leader = leader_of(&nodes).expect("a leader");
    (network, nodes, leader)
}

async fn write(leader: &Node) {
    let proposed = group(leader).propose(vec![Bytes::from("value")]);
    proposed.await.expect("stored");
}

#[test]
fn trailing_follower_reduces_fsyncs() {
    let syncs_of_followers = |may_trail| {
        SimRuntime::with_seed(1).block_on(async move {
            let (_network, nodes, leader) = founded(1, may_trail).await;
            for _ in 0..1_000 {
                write(&nodes[leader]).await;
            }
            nodes.iter().map(Node::syncs).sum::<u64>() - nodes[leader].syncs()
        })
    };
    let (trailing, level) = (syncs_of_followers(true), syncs_of_followers(false));
    assert!(5 * trailing < 4 * level, "{trailing} against {level}");
}

#[test]
fn followers_batch_applies_only_if_trailing_is_allowed_and_catch_up() {
    for may_trail in [true, false] {
        SimRuntime::with_seed(1).block_on(async move {
            let (_network, nodes, leader) = founded(1, may_trail).await;
            let applied = |node: &Node| node.image().frames.len();
            let mut all_behind = 0;
            for written in 1..=200 {
                write(&nodes[leader]).await;
                // The entry before the last one was committed when the last one left.
                all_behind += usize::from(nodes.iter().filter(|node| applied(node) + 1 < written).count() == 2);
            }
            assert_eq!(all_behind > 50, may_trail, "{all_behind} times");
            // Less than a heartbeat's interval, in virtual time.
            SimRuntime::sleep(Duration::from_millis(30)).await;
            assert_eq!(nodes.iter().map(applied).collect::<Vec<_>>(), [200; 3]);
        });
    }
}

/// Writes until a follower is behind, and returns its place.
async fn write_until_one_trails(nodes: &[Node], leader: usize) -> usize {
    loop {
        write(&nodes[leader]).await;
        let last = last_index(&nodes[leader]);
        assert!(last < 1_000, "no follower trails");
        if let Some(behind) = nodes.iter().position(|node| last_index(node) + 2 <= last) {
            return behind;
        }
    }
}

/// The earlier of the two followers' timers counts, though only one of them can win.
#[test]
fn trailing_follower_does_not_delay_failover_from_a_hung_leader() {
    let mean_failover = |may_trail| {
        let failover = |seed| {
            SimRuntime::with_seed(seed).block_on(async move {
                let (_network, nodes, leader) = founded(seed, may_trail).await;
                match may_trail {
                    true => drop(write_until_one_trails(&nodes, leader).await),
                    false => write(&nodes[leader]).await,
                }
                // Its node still takes connections, so nobody elects early.
                group(&nodes[leader]).stop_engine().await;
                let mut waited_ms = 0;
                while !(1..3).any(|next| nodes[(leader + next) % 3].group().is_some_and(SimGroup::is_leader)) {
                    // A poll in virtual time, which passes only while all tasks wait.
                    SimRuntime::sleep(Duration::from_millis(1)).await;
                    waited_ms += 1;
                    assert!(waited_ms < 5_000, "seed {seed}: no leader");
                }
                waited_ms
            })
        };
        (0..64).map(failover).sum::<u64>() / 64
    };
    let (trailing, level) = (mean_failover(true), mean_failover(false));
    assert!(trailing < level + 15, "{trailing} ms against {level}");
}

/// The follower with the lower id is not always the one that can win.
#[test]
fn trailing_follower_does_not_delay_failover() {
    for (seed, is_leader_lost) in (0..8).flat_map(|seed| [(seed, true), (seed, false)]) {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, mut nodes, leader) = founded(seed, true).await;
            let behind = write_until_one_trails(&nodes, leader).await;
            let lost = if is_leader_lost { leader } else { 3 - leader - behind };
            nodes[lost].end_process(&network);
            // Less than one follower waits for another in an election.
            let stored = SimRuntime::timeout(Duration::from_millis(50), async {
                write(&nodes[elected(&nodes).await]).await;
            });
            assert!(stored.await.is_ok(), "seed {seed}, leader lost: {is_leader_lost}");
        });
    }
}

/// Such a follower cannot know that it acknowledged more than it has. All sleeps pass in virtual time, the same in every run.
#[test]
fn follower_recovers_its_lost_last_entry_from_the_same_leader() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes, leader) = founded(1, false).await;
        let group = nodes[leader].group().expect("runs").clone();
        let write = |value: String| group.propose(vec![Bytes::from(value)]);
        for number in 0..50 {
            write(format!("value {number}")).await.expect("stored");
        }
        let before = group.status();

        // The followers have the last entry, too, and have not noted yet that it is on disk.
        SimRuntime::sleep(Duration::from_millis(10)).await;
        let follower = &mut nodes[(leader + 1) % 3];
        follower.end_process(&network);
        follower.lose_last_entry();
        follower
            .start(&network)
            .await
            .expect("what is lost looks like a write that was never finished");
        let left = follower.group().expect("runs").status().last;
        assert!(left < before.last, "{left:?} is what {:?} was", before.last);

        write("one more".to_owned()).await.expect("stored");
        // Many heartbeats, with each of which the leader could have learnt what is missing.
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert_eq!(follower.image().frames.len(), 51);
        assert_eq!((group.is_leader(), group.status().term), (true, before.term));
    });
}

#[test]
fn a_leader_makes_no_further_snapshots_for_a_dead_follower() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes, _) = founded(1, false).await;
        let leader = leader_of(&nodes).expect("a leader");
        nodes.swap(0, leader);
        nodes[2].kill(&network);
        for _ in 0..30 {
            write(&nodes[0]).await;
            group(&nodes[0]).trim(u64::MAX).await.expect("trim");
            SimRuntime::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(flotilla_group_simulator::machine::snapshots_made(), 1);
        nodes[2].start(&network).await.expect("start");
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes[2].image(), nodes[0].image());
    });
}
