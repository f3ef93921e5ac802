//! A leader with turns proposes larger entries, but never delays a lone caller or an urgent proposal. All sleeps and
//! bounds are in virtual time, so runs are deterministic.

use std::time::Duration;

use bytes::Bytes;
use flotilla_group_simulator::cluster::{Node, SimGroup};
use flotilla_group_simulator::runtime::{SimInstant, SimRuntime};
use flotilla_raft_store::runtime::AsyncRuntime;
use futures_util::future::{join, join_all};
use openraft_rt::Instant;

use crate::{founded, write};

/// Several times the duration of an entry.
const TURN: Duration = Duration::from_millis(10);
/// Far longer than any of these tests takes without waiting for a turn.
const DISTANT_TURN: Duration = Duration::from_secs(60);

fn group(node: &Node) -> &SimGroup {
    node.group().expect("runs")
}

fn last_index(node: &Node) -> u64 {
    group(node).status().last.map_or(0, |id| id.index)
}

/// Writes `count` values, four per millisecond, without waiting for the earlier ones.
async fn write_steadily(leader: &Node, count: u32) {
    let writes = (0..count).map(|number| async move {
        SimRuntime::sleep(number * Duration::from_micros(250)).await;
        write(leader).await;
    });
    join_all(writes).await;
}

#[test]
fn concurrent_proposals_share_one_entry_per_turn() {
    let entries = |interval| {
        SimRuntime::with_seed(1).block_on(async move {
            let (_network, nodes, leader) = founded(1, false).await;
            let (leader, before) = (&nodes[leader], last_index(&nodes[leader]));
            group(leader).set_turns(interval, Duration::ZERO);
            write_steadily(leader, 2_000).await;
            assert_eq!(group(leader).proposed_frames(), 2_000);
            last_index(leader) - before
        })
    };
    let (paced, unpaced) = (entries(TURN), entries(Duration::ZERO));
    assert!((45..=55).contains(&paced), "{paced} entries in 50 turns");
    assert!(unpaced > 2 * paced, "{unpaced} entries without turns");
}

#[test]
fn a_lone_caller_does_not_wait_for_turns() {
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, false).await;
        group(&nodes[leader]).set_turns(DISTANT_TURN, Duration::ZERO);
        let started = SimInstant::now();
        for _ in 0..100 {
            write(&nodes[leader]).await;
        }
        assert!(started.elapsed() < DISTANT_TURN / 2, "{:?}", started.elapsed());
    });
}

#[test]
fn an_urgent_proposal_takes_the_waiting_ones_with_it() {
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, false).await;
        let leader = &nodes[leader];
        group(leader).set_turns(DISTANT_TURN, Duration::ZERO);
        let started = SimInstant::now();
        let urgent = async {
            // Virtual time: long enough to commit every proposal that does not wait for the distant turn.
            SimRuntime::sleep(Duration::from_secs(1)).await;
            assert!(leader.image().frames.len() < 8, "no proposal waits for its turn");
            let proposed = group(leader).propose_urgent(vec![Bytes::from("urgent")]);
            proposed.await.expect("stored");
        };
        join(write_steadily(leader, 8), urgent).await;
        assert!(started.elapsed() < DISTANT_TURN / 2, "{:?}", started.elapsed());
        assert_eq!(leader.image().frames.len(), 9);
    });
}

#[test]
fn a_follower_trails_by_several_turns_and_catches_up_soon() {
    SimRuntime::with_seed(1).block_on(async {
        let (_network, nodes, leader) = founded(1, true).await;
        let syncs_before: Vec<u64> = nodes.iter().map(Node::syncs).collect();
        group(&nodes[leader]).set_turns(TURN, Duration::ZERO);
        write_steadily(&nodes[leader], 8_000).await;
        let syncs: Vec<u64> = (0..3).map(|place| nodes[place].syncs() - syncs_before[place]).collect();
        let of_followers = syncs.iter().sum::<u64>() - syncs[leader];
        assert!(5 * of_followers < 9 * syncs[leader], "{syncs:?}, leader {leader}");
        // Virtual time: longer than the trailing follower may hold back entries and commits.
        SimRuntime::sleep(Duration::from_millis(100)).await;
        assert!(nodes.iter().all(|node| node.image().frames.len() == 8_000));
    });
}
