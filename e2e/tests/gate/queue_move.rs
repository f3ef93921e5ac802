//! A queue moves to another Raft group under traffic. Nothing is lost, duplicated or reordered, and no message is copied.

use std::time::{Duration, Instant};

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::traffic::Traffic;
use flotilla_e2e::{moves, verify};

const TOPIC: &str = "queue-move";
const NODES: usize = 3;
/// Queue 0 moves and queue 1 stays.
const QUEUES: u32 = 2;
/// Short, so that the move is likely to hit sends in flight.
const SEND_INTERVAL: Duration = Duration::from_millis(2);
const PROGRESS: Duration = Duration::from_secs(20);

#[test]
fn a_queue_moves_under_traffic_without_loss_or_copying() {
    let cluster = Cluster::start(NODES).expect("start three nodes");
    let http = cluster.http(0);
    moves::topic_in(&http, TOPIC, QUEUES, "g1").expect("create the topic");
    let traffic = Traffic::paced(&cluster, TOPIC, QUEUES, |_| SEND_INTERVAL);
    traffic
        .await_all_lanes(NODES, PROGRESS, Instant::now())
        .expect("sends succeed before the move");

    let moved = moves::complete(&http, TOPIC, 0, "g2", PROGRESS).expect("move the queue");
    assert_eq!(moved.bytes_copied, 0, "{moved:?}");
    assert_eq!(http.owners(TOPIC).expect("read the owners"), ["g2", "g1"]);
    traffic
        .await_all_lanes(NODES, PROGRESS, Instant::now())
        .expect("sends succeed after the move");

    verify::traffic(traffic, &cluster);
    cluster.await_alike(PROGRESS).expect("replica digests are equal");
}
