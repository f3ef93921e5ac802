//! The leader of a queue's Raft group is killed under traffic and restarted. Sends resume and nothing acknowledged is lost.

use std::time::{Duration, Instant};

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::traffic::{Attempt, Traffic};
use flotilla_e2e::verify;

const TOPIC: &str = "kill";
const NODES: usize = 3;
/// One in each Raft group, so that the victim leads one queue and follows two.
const QUEUES: u32 = 3;
/// Short, so that the kill is likely to hit sends in flight.
const SEND_INTERVAL: Duration = Duration::from_millis(2);
const PROGRESS: Duration = Duration::from_secs(20);

#[test]
fn a_killed_leader_is_replaced_and_rejoins_without_loss() {
    let mut cluster = Cluster::start(NODES).expect("start three nodes");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("create the topic");
    let traffic = Traffic::paced(&cluster, TOPIC, QUEUES, |_| SEND_INTERVAL);
    traffic
        .await_all_lanes(NODES, PROGRESS, Instant::now())
        .expect("sends succeed before the kill");

    let victim = cluster.queue_leader(TOPIC, 0).expect("find the leader");
    cluster.kill(victim).expect("kill the leader");
    let killed = Instant::now();
    for node in (0..NODES).filter(|node| *node != victim) {
        for queue in 0..QUEUES {
            let what = format!("an acknowledged send to queue {queue} through node {node}");
            let is_acked = |send: &Attempt| (send.node, send.queue) == (node, queue) && send.is_acked();
            traffic
                .await_send(&what, PROGRESS, killed, is_acked)
                .expect("sends resume on the two other nodes");
        }
    }

    cluster.launch(victim).expect("restart the node");
    cluster.await_whole().expect("the node rejoins");
    traffic
        .await_all_lanes(NODES, PROGRESS, Instant::now())
        .expect("sends succeed after the restart");

    verify::traffic(traffic, &cluster);
    cluster.await_alike(PROGRESS).expect("replica digests are equal");
}
