//! A leader has a corrupt entry that a follower needs, and that no other replica can supply. All sleeps and bounds are in virtual
//! time, so runs are deterministic.

use std::time::Duration;

use bytes::Bytes;
use flotilla_group_simulator::cluster::Node;
use flotilla_group_simulator::network::Network;
use flotilla_group_simulator::random::Random;
use flotilla_group_simulator::runtime::SimRuntime;
use flotilla_raft_store::runtime::AsyncRuntime;

use crate::{elected, founded, group, write};

const CORRUPT: &[u8] = b"the entry that is corrupted";
/// Many times what a transfer of leadership and a refill take.
const SETTLES_WITHIN: Duration = Duration::from_secs(20);

/// Returns three nodes that read their entries from disk. The first leads.
async fn reading_from_disk(seed: u64) -> (Network, Vec<Node>) {
    let (network, mut nodes, _) = founded(seed, true).await;
    for node in &mut nodes {
        node.end_process(&network);
        node.log_tail_bytes = 1;
        node.start(&network).await.expect("start");
    }
    let leader = elected(&nodes).await;
    nodes.swap(0, leader);
    write(&nodes[0]).await;
    (network, nodes)
}

/// Returns such nodes, of which the last was killed before it got [`CORRUPT`]. That entry is in the middle of several log files.
async fn with_corrupt_leader(seed: u64) -> (Network, Vec<Node>) {
    let (network, mut nodes) = reading_from_disk(seed).await;
    nodes[2].kill(&network);
    let filler = vec![Bytes::from(vec![7; 4_000]); 10];
    for value in [filler.clone(), vec![Bytes::from(CORRUPT)], filler].concat() {
        group(&nodes[0]).propose(vec![value]).await.expect("stored");
    }
    // The live follower must apply these entries before it can trim them.
    SimRuntime::sleep(Duration::from_secs(1)).await;
    nodes[0].corrupt_record(CORRUPT).await;
    (network, nodes)
}

/// The leader must have met the corruption, and must still be a working replica.
async fn assert_all_have_the_data(nodes: &[Node]) {
    assert_eq!(group(&nodes[0]).damage(), (1, 0));
    assert_eq!(group(&nodes[0]).status().closed, None);
    write(&nodes[elected(nodes).await]).await;
    // Many heartbeats, by which the followers learn of the commit.
    SimRuntime::sleep(Duration::from_secs(1)).await;
    assert_eq!(nodes[1].image().frames.len(), 23);
    assert!(nodes.iter().all(|node| node.image() == nodes[1].image()));
}

/// The new replica has no vote yet, so the Raft group would never have a quorum again if the leader closed.
#[test]
fn a_lost_replica_is_replaced_although_the_other_follower_has_trimmed_the_entry() {
    for (seed, sends_snapshot) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        SimRuntime::with_seed(seed).block_on(async {
            let (network, mut nodes) = with_corrupt_leader(seed).await;
            if sends_snapshot {
                let second_file = group(&nodes[0]).log_files()[1].first_index;
                assert!(group(&nodes[0]).trim(second_file).await.expect("trim") > 0);
            }
            group(&nodes[1]).trim(u64::MAX).await.expect("trim");
            nodes[2] = Node::new(4, Random::new(seed));
            nodes[2].start(&network).await.expect("start");
            let members: Vec<_> = nodes.iter().map(|node| (node.replica, node.name.clone())).collect();
            let replaced = SimRuntime::timeout(SETTLES_WITHIN, async {
                while group(&nodes[elected(&nodes).await])
                    .set_members(&members)
                    .await
                    .is_err()
                {
                    // A leader refuses at once during a transfer, and virtual time passes only while all tasks wait.
                    SimRuntime::sleep(Duration::from_millis(100)).await;
                }
            });
            let is_replaced = replaced.await.is_ok();
            let closed = group(&nodes[0]).status().closed;
            assert!(
                is_replaced,
                "seed {seed}, snapshot: {sends_snapshot}, closed: {closed:?}"
            );
            assert_all_have_the_data(&nodes).await;
        });
    }
}

#[test]
fn a_lagging_follower_catches_up_from_the_replica_that_has_trimmed_the_entry() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes) = with_corrupt_leader(1).await;
        group(&nodes[1]).trim(u64::MAX).await.expect("trim");
        nodes[2].start(&network).await.expect("start");
        SimRuntime::sleep(SETTLES_WITHIN).await;
        assert_all_have_the_data(&nodes).await;
    });
}

#[test]
fn a_leader_stays_open_until_its_successor_returns() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes) = with_corrupt_leader(1).await;
        group(&nodes[1]).trim(u64::MAX).await.expect("trim");
        nodes[1].kill(&network);
        nodes[2].start(&network).await.expect("start");
        SimRuntime::sleep(SETTLES_WITHIN).await;
        nodes[1].start(&network).await.expect("start");
        SimRuntime::sleep(SETTLES_WITHIN).await;
        assert_all_have_the_data(&nodes).await;
    });
}

/// The leader has the longest log, but must not win every election while it can commit nothing.
#[test]
fn the_followers_continue_without_a_corrupt_entry_that_is_not_committed() {
    for seed in 0..8 {
        SimRuntime::with_seed(seed).block_on(async {
            let (network, mut nodes) = reading_from_disk(seed).await;
            nodes[1].end_process(&network);
            nodes[2].end_process(&network);
            let proposed = group(&nodes[0]).propose(vec![Bytes::from(CORRUPT)]);
            assert!(SimRuntime::timeout(Duration::from_millis(50), proposed).await.is_err());
            nodes[0].corrupt_record(CORRUPT).await;
            for follower in &mut nodes[1..] {
                follower.start(&network).await.expect("start");
            }
            SimRuntime::sleep(SETTLES_WITHIN).await;
            assert_eq!(group(&nodes[0]).damage(), (1, 0), "seed {seed}");
            let stored = SimRuntime::timeout(SETTLES_WITHIN, async { write(&nodes[elected(&nodes).await]).await });
            assert!(stored.await.is_ok(), "seed {seed}");
        });
    }
}
