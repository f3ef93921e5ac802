//! Three replicas on virtual time: crashes that drop unsynced data on any subset of nodes, slow disks, cut
//! connections of living leaders. Each trial is decided by its seed; a failure is replayed by
//! `flotilla-sim --group --seed S`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flotilla_e2e::settings::sized;
use flotilla_group_simulator::cluster::{Node, SimGroup};
use flotilla_group_simulator::faults::Mix;
use flotilla_group_simulator::network::Network;
use flotilla_group_simulator::random::Random;
use flotilla_group_simulator::runtime::SimRuntime;
use flotilla_group_simulator::trial::{Settings, Summary, run};
use flotilla_raft_store::runtime::AsyncRuntime;

fn trial(seed: u64) -> Summary {
    run(Settings {
        seed,
        duration: Duration::from_secs(20),
        mix: Mix::Power,
    })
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
            let summary = trial(seed);
            assert!(
                summary.violations.is_empty(),
                "flotilla-sim --group --seed {seed}\n{summary}"
            );
            total.add(&summary);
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
fn a_seed_decides_everything() {
    for seed in 0..3 {
        assert_eq!(trial(seed).digest, trial(seed).digest, "seed {seed}");
    }
}

/// Such a follower cannot know that it acknowledged more than it has. All sleeps pass in virtual time, the same in every run.
#[test]
fn a_follower_whose_disk_lost_the_last_entry_gets_it_back_from_the_same_leader() {
    SimRuntime::with_seed(1).block_on(async {
        let random = Random::new(1);
        let network = Network::new(random.fork());
        let mut nodes: Vec<Node> = (1..=3).map(|replica| Node::new(replica, random.fork())).collect();
        for node in &mut nodes {
            node.start(&network).await.expect("start");
        }
        let members = nodes.iter().map(|node| (node.replica, node.name.clone())).collect();
        let founder = nodes[0].group().expect("runs");
        founder.initialize(members).await.expect("founded");
        // Many times what an election takes.
        SimRuntime::sleep(Duration::from_secs(5)).await;
        let leads = |node: &Node| node.group().is_some_and(SimGroup::is_leader);
        let leader = nodes.iter().position(leads).expect("a leader");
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
