//! Elections happen only when needed and finish quickly, even with slow disks and links. All sleeps and bounds are in
//! virtual time, so runs are deterministic.

use std::time::Duration;

use bytes::Bytes;
use flotilla_group_simulator::cluster::{Node, SimGroup};
use flotilla_group_simulator::runtime::{SimInstant, SimRuntime};
use flotilla_raft_store::runtime::AsyncRuntime;
use futures_util::future::join;
use openraft_rt::Instant;

use crate::{founded, founded_by, group, leader_of, write};

/// The running replicas but for the one at `place`.
fn others(nodes: &[Node], place: usize) -> Vec<SimGroup> {
    let others = nodes.iter().filter(|node| node.replica != nodes[place].replica);
    others.filter_map(Node::group).cloned().collect()
}

/// How long it takes until one of these replicas leads and stores something.
async fn until_stored(seed: u64, groups: &[SimGroup]) -> Duration {
    until_stored_after(seed, 0, groups).await
}

/// The same, with a leader of a later term than `term`.
async fn until_stored_after(seed: u64, term: u64, groups: &[SimGroup]) -> Duration {
    let begun = SimInstant::now();
    loop {
        if let Some(leader) = groups
            .iter()
            .find(|group| group.is_leader() && group.status().term > term)
            && leader.propose(vec![Bytes::from("value")]).await.is_ok()
        {
            return begun.elapsed();
        }
        assert!(begun.elapsed() < Duration::from_secs(10), "seed {seed}: no leader");
        // A poll in virtual time, which passes only while all tasks wait.
        SimRuntime::sleep(Duration::from_millis(5)).await;
    }
}

/// How a leader gives up its leadership.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Leaves {
    Transfers,
    Stops,
    IsKilled,
}

/// How long nothing is stored after the leader left, while a sync takes up to 300 ms on every disk.
async fn pause_on_slow_disks(seed: u64, leaves: Leaves) -> Duration {
    let (network, mut nodes, old) = founded(seed, false).await;
    for node in &nodes {
        *node.sync_delay.lock() = 300_000;
    }
    let leader = group(&nodes[old]).clone();
    let mut successors = others(&nodes, old);
    let term = leader.status().term;
    let left = async {
        match leaves {
            Leaves::Transfers => drop(leader.transfer_leader(None).await),
            Leaves::Stops => {
                leader.resign().await;
                leader.shutdown().await;
                nodes[old].end_process(&network);
            }
            Leaves::IsKilled => nodes[old].end_process(&network),
        }
    };
    // A leader that stays may win the election after a transfer that failed.
    if leaves == Leaves::Transfers {
        successors.push(leader.clone());
    }
    join(until_stored_after(seed, term, &successors), left).await.0
}

/// A vote takes two syncs, here as long as an election timeout.
#[test]
fn slow_disks_do_not_cause_repeated_elections() {
    for leaves in [Leaves::Transfers, Leaves::Stops, Leaves::IsKilled] {
        let pause = |seed| SimRuntime::with_seed(seed).block_on(pause_on_slow_disks(seed, leaves));
        let mut pauses: Vec<Duration> = (0..40).map(pause).collect();
        pauses.sort();
        let mean = pauses.iter().sum::<Duration>() / 40;
        // Nine in ten end within what a client waits for a send.
        assert!(
            mean < Duration::from_millis(2_000) && pauses[36] < Duration::from_millis(2_500),
            "{leaves:?}: {pauses:?}"
        );
    }
}

#[test]
fn a_replica_that_resigned_votes_but_is_not_elected() {
    for (seed, is_killed) in (0..16).flat_map(|seed| [(seed, true), (seed, false)]) {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, mut nodes, resigned) = founded(seed, false).await;
            group(&nodes[resigned]).resign().await;
            let successor = leader_of(&nodes).expect("a leader");
            assert_ne!(successor, resigned, "seed {seed}");
            // The resigned replica refuses this transfer, so the others elect.
            let _ = group(&nodes[successor])
                .transfer_leader(Some(&nodes[resigned].name))
                .await;
            until_stored(seed, &others(&nodes, resigned)).await;
            let successor = leader_of(&nodes).expect("a leader");
            // Both followers get the whole log meanwhile, so either could win.
            SimRuntime::sleep(Duration::from_secs(1)).await;
            // An early election, or one by the timers.
            match is_killed {
                true => nodes[successor].end_process(&network),
                false => group(&nodes[successor]).stop_engine().await,
            }
            until_stored(seed, &[group(&nodes[3 - resigned - successor]).clone()]).await;
        });
    }
}

/// The stall outlasts the leader's lease, and not the followers' timers.
#[test]
fn short_stall_triggers_no_election() {
    for seed in 0..8 {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, nodes, place) = founded(seed, false).await;
            let leader = group(&nodes[place]);
            let term = leader.status().term;
            let stall = Duration::from_millis(550);
            network.stall(stall);
            SimRuntime::sleep(stall).await;
            let pause = until_stored(seed, std::slice::from_ref(leader)).await;
            assert!(pause < Duration::from_millis(150), "seed {seed}: {pause:?}");
            // Several election timeouts, in which no election may happen.
            SimRuntime::sleep(Duration::from_secs(2)).await;
            assert_eq!((leader.is_leader(), leader.status().term), (true, term), "seed {seed}");
        });
    }
}

/// Of five replicas one is lost, and the leader reaches only one of the other three. They need that one's vote.
#[test]
fn leader_without_quorum_lets_its_last_follower_vote() {
    for seed in 0..8 {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, mut nodes, leader) = founded_by(5, seed, false).await;
            nodes[(leader + 1) % 5].end_process(&network);
            for next in [2, 3] {
                network.part(&nodes[leader].name, &nodes[(leader + next) % 5].name);
            }
            let pause = until_stored(seed, &others(&nodes, leader)).await;
            assert!(pause < Duration::from_millis(3_500), "seed {seed}: {pause:?}");
        });
    }
}

/// The follower returns without its last entry and cannot be elected. Only a heartbeat tells the leader of that.
#[test]
fn leader_without_quorum_resumes_when_a_follower_returns() {
    for seed in 0..8 {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, mut nodes, place) = founded(seed, false).await;
            let leader = group(&nodes[place]).clone();
            write(&nodes[place]).await;
            // Both followers have the entry, and have not noted yet that it is on disk.
            SimRuntime::sleep(Duration::from_millis(10)).await;
            for next in [1, 2] {
                nodes[(place + next) % 3].end_process(&network);
            }
            // The seeds spread the return over a quiet phase and a sending one.
            SimRuntime::sleep(Duration::from_millis(2_000 + 300 * seed)).await;
            let follower = &mut nodes[(place + 1) % 3];
            follower.lose_last_entry();
            follower.start(&network).await.expect("start");
            let pause = until_stored(seed, &[leader]).await;
            assert!(pause < Duration::from_millis(1_300), "seed {seed}: {pause:?}");
        });
    }
}

/// As with TLS on a busy machine, or between distant ones.
#[test]
fn stable_leader_is_elected_when_handshakes_exceed_the_election_timeout() {
    for seed in 0..20 {
        SimRuntime::with_seed(seed).block_on(async move {
            let (network, mut nodes, old) = founded(seed, false).await;
            network.slow_down_handshakes(300);
            nodes[old].end_process(&network);
            // Virtual time, the same in every run: the bound for an election that needs several handshakes.
            SimRuntime::sleep(Duration::from_secs(10)).await;
            let leader = &nodes[leader_of(&nodes).unwrap_or_else(|| panic!("seed {seed}: no leader"))];
            let term = || group(leader).status().term;
            let elected_in = term();
            // Many election timeouts of virtual time, in which no election may happen.
            SimRuntime::sleep(Duration::from_secs(5)).await;
            write(leader).await;
            assert_eq!(term(), elected_in, "seed {seed}");
        });
    }
}
