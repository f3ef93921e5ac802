//! Concurrent proposals share entries, and wait for no timer on a machine that is never busy. All sleeps and bounds are in
//! virtual time, so runs are deterministic.

use std::time::Duration;

use bytes::Bytes;
use flotilla_group_simulator::cluster::Node;
use flotilla_group_simulator::runtime::{SimInstant, SimRuntime};
use flotilla_raft_store::runtime::AsyncRuntime;
use futures_util::future::{join, join_all};
use openraft_rt::Instant as _;

use crate::{founded, group, last_index, write};

/// Writes `count` values, four per millisecond, without waiting for the earlier ones.
async fn write_steadily(leader: &Node, count: u32) {
    let writes = (0..count).map(|number| async move {
        SimRuntime::sleep(number * Duration::from_micros(250)).await;
        write(leader).await;
    });
    join_all(writes).await;
}

#[test]
fn concurrent_proposals_are_batched_into_back_to_back_entries() {
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, false).await;
        let leader = &nodes[leader];
        for _ in 0..100 {
            write(leader).await;
        }
        let (before, alone) = (last_index(leader), group(leader).unpaced_wait());
        write_steadily(leader, 2_000).await;
        assert_eq!(group(leader).proposed_frames(), 2_100);
        let entries = last_index(leader) - before;
        assert!(entries < 1_000, "{entries} entries");
        // At most the entry in flight, and its own.
        let (concurrent, alone) = ((group(leader).unpaced_wait() - alone) / 2_000, alone / 100);
        assert!(concurrent < 2 * alone, "{concurrent:?} against {alone:?}");
    });
}

#[test]
fn follower_trails_under_concurrent_writes_and_catches_up() {
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, true).await;
        let syncs_before: Vec<u64> = nodes.iter().map(Node::syncs).collect();
        write_steadily(&nodes[leader], 8_000).await;
        let syncs: Vec<u64> = (0..3).map(|place| nodes[place].syncs() - syncs_before[place]).collect();
        let of_followers = syncs.iter().sum::<u64>() - syncs[leader];
        assert!(5 * of_followers < 9 * syncs[leader], "{syncs:?}, leader {leader}");
        // Virtual time: longer than the trailing follower may hold back entries and commits.
        SimRuntime::sleep(Duration::from_millis(100)).await;
        assert!(nodes.iter().all(|node| node.image().frames.len() == 8_000));
    });
}

#[test]
fn a_throttle_delays_full_entries_of_sends_but_no_consumer() {
    const INTERVAL: Duration = Duration::from_millis(80);
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, false).await;
        let leader = group(&nodes[leader]);
        let frames = |count| vec![Bytes::from_static(b"frame"); count];
        leader.propose_sends(frames(1_024)).await.expect("a send");
        leader.throttle_sends(INTERVAL);
        let begun = SimInstant::now();
        let sends = join_all((0..4).map(|_| leader.propose_sends(frames(1_024))));
        let consumer = async {
            SimRuntime::sleep(INTERVAL / 2).await;
            leader.propose_ahead(frames(1)).await.expect("the consumer's proposal")
        };
        let (sends, consumer) = join(sends, consumer).await;
        let offsets: Vec<u64> = sends.into_iter().map(|sent| sent.expect("a send").replies[0]).collect();
        assert_eq!(
            (offsets, consumer.replies),
            (vec![1_025, 2_049, 3_073, 4_097], vec![1_024])
        );
        assert!(begun.elapsed() >= 3 * INTERVAL);

        let begun = SimInstant::now();
        leader.propose_sends(frames(1)).await.expect("a single send");
        assert!(begun.elapsed() < INTERVAL / 2);
    });
}
