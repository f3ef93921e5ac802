//! With async flush a power loss can cost committed entries. No replica may keep their effects. All sleeps are in virtual time.

use flotilla_raft_store::group::StopReason;

use super::*;

/// Entries that the quorum loses.
const TAIL: usize = 40;

#[test]
fn replicas_stay_equal_through_random_power_losses() {
    let mut total = Summary::default();
    for seed in 0..sized(10, 100) {
        total.add(&trial(seed, Mix::AsyncFlush));
    }
    println!("{total}");
    assert!(total.diverged >= 3 && total.acked > 10_000, "too few events: {total}");
}

async fn settle() {
    SimRuntime::sleep(Duration::from_secs(5)).await;
}

async fn restart(node: &mut Node, network: &Network) {
    node.end_process(network);
    node.start(network).await.expect("start");
}

async fn write_many(nodes: &[Node], count: usize) {
    for _ in 0..count {
        write(&nodes[leader_of(nodes).expect("a leader")]).await;
    }
}

/// Three nodes with async flush. The first one leads, and all have applied entries that are not fsynced yet.
async fn with_unsynced_tail() -> (Network, Vec<Node>) {
    let (network, mut nodes, _) = founded(1, false).await;
    for node in &mut nodes {
        node.flush_sync = false;
        restart(node, &network).await;
    }
    settle().await;
    let leader = leader_of(&nodes).expect("a leader");
    nodes.swap(0, leader);
    // Writes until no node has fsynced during the last entries.
    let syncs = |nodes: &[Node]| nodes.iter().map(Node::syncs).sum::<u64>();
    for _ in 0..20 {
        let before = syncs(&nodes);
        write_many(&nodes, TAIL).await;
        if syncs(&nodes) == before {
            return (network, nodes);
        }
    }
    panic!("an fsync interrupted every attempt to write {TAIL} entries");
}

/// Isolates the first node, and restarts the others without their log tails.
async fn cut_power_of_quorum(nodes: &mut [Node], network: &Network) {
    for at in [1, 2] {
        network.part(&nodes[0].name, &nodes[at].name);
        nodes[at].lose_unsynced(network);
    }
    for node in &mut nodes[1..] {
        node.start(network).await.expect("start");
    }
}

async fn assert_converges(nodes: &[Node]) {
    settle().await;
    write_many(nodes, 1).await;
    settle().await;
    for node in nodes {
        assert_eq!(group(node).status().closed, None);
        assert_eq!(node.image(), nodes[0].image());
    }
}

#[test]
fn a_replica_that_applied_lost_entries_stops_and_is_rebuilt() {
    for case in 0..16 {
        let [was_leader, is_shorter, by_snapshot, restarts] = [1, 2, 4, 8].map(|bit| case & bit != 0);
        println!("was leader: {was_leader}, shorter: {is_shorter}, snapshot: {by_snapshot}, restarts: {restarts}");
        SimRuntime::with_seed(1).block_on(async move {
            let (network, mut nodes) = with_unsynced_tail().await;
            nodes.swap(0, usize::from(!was_leader));
            let term = group(&nodes[0]).status().term;
            cut_power_of_quorum(&mut nodes, &network).await;
            settle().await;
            assert!(group(&nodes[1]).status().term > term, "log ids are reused");
            write_many(&nodes[1..], if is_shorter { 1 } else { 4 * TAIL }).await;
            if by_snapshot {
                let leader = group(&nodes[leader_of(&nodes).expect("a leader")]);
                leader.trim(u64::MAX).await.expect("trim");
            }
            if restarts {
                group(&nodes[0]).flush_state().await.expect("flush");
                restart(&mut nodes[0], &network).await;
            }
            let before = nodes[0].image();
            network.heal();
            settle().await;
            let status = group(&nodes[0]).status();
            assert!(
                matches!(status.stopped, Some(StopReason::Contradiction(_))),
                "{status:?}"
            );
            assert_eq!(nodes[0].image(), before);
            nodes[0].lose_unsynced(&network);
            nodes[0].start(&network).await.expect("start");
            assert_converges(&nodes).await;
        });
    }
}

#[test]
fn a_replaced_tail_wins_no_election_after_a_second_power_loss() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes) = with_unsynced_tail().await;
        let stale = group(&nodes[0]).status().last;
        cut_power_of_quorum(&mut nodes, &network).await;
        elected(&nodes[1..]).await;
        write_many(&nodes[1..], 1).await;
        cut_power_of_quorum(&mut nodes, &network).await;
        assert!(nodes[1..].iter().all(|node| group(node).status().last > stale));
        // The stale replica is needed for a quorum, so it must recover under its own id.
        nodes[2].end_process(&network);
        network.heal();
        settle().await;
        assert!(group(&nodes[0]).status().stopped.is_some());
        restart(&mut nodes[0], &network).await;
        assert_converges(&nodes[..2]).await;
    });
}

#[test]
fn a_leader_that_keeps_its_tail_sends_it_to_followers_that_lost_it() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes) = with_unsynced_tail().await;
        let before = nodes[0].image();
        cut_power_of_quorum(&mut nodes, &network).await;
        assert!(group(&nodes[1]).status().last < before.applied);
        network.heal();
        assert_converges(&nodes).await;
        assert!(nodes[1].image().frames.starts_with(&before.frames));
    });
}

#[test]
fn all_replicas_open_with_a_state_ahead_of_their_logs() {
    SimRuntime::with_seed(1).block_on(async {
        let (network, mut nodes) = with_unsynced_tail().await;
        for node in &mut nodes {
            node.persist_state();
            node.lose_unsynced(&network);
        }
        for node in &mut nodes {
            let applied = node.image().applied;
            node.start(&network).await.expect("start");
            assert!(group(node).status().last < applied);
        }
        assert_converges(&nodes).await;
    });
}
