//! A node stops reading a producer's connection while its large sends queue, and still responds to every request.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_client::blocking::{self, BlockingClient};
use flotilla_e2e::bulk_sends::BulkSends;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::Java;
use flotilla_e2e::{moves, progress, timing};

const TOPIC: &str = "pushed_back";
/// A node rejects this request code as soon as it has read it.
const UNKNOWN_CODE: i32 = 9_999;
/// Sends of this age queue, and of that age are stuck.
const QUEUEING: Duration = Duration::from_millis(50);
const STUCK: Duration = Duration::from_secs(1);

#[test]
fn requests_wait_behind_a_full_window_of_queueing_sends() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    moves::topic_in(&cluster.http(0), TOPIC, 4, &cluster.groups()?[0])?;
    let ingress = cluster.queue_leader(TOPIC, 0)?;
    // Four of these fill a connection's window.
    let body = "x".repeat(1 << 20);
    for queue in 0..4 {
        cluster.client(ingress)?.send(TOPIC, queue, &body)?;
    }
    let timeout = timing::timeout(Duration::from_secs(20));
    let mut producer = BlockingClient::new(blocking::connect(cluster.remoting(ingress), timeout)?, None);
    let followers = || (0..3).filter(|node| *node != ingress);
    followers().try_for_each(|node| cluster.pause(node))?;

    let begun = Instant::now();
    let sends = producer.send_all((0..4).map(|queue| send_request(TOPIC, queue, body.clone())))?;
    let mut unanswered = BTreeSet::from_iter(sends);
    // The first response shows that the sends were read. The node may already be waiting to read the second request.
    for _ in 0..3 {
        let probe = producer.send(RemotingCommand::request(UNKNOWN_CODE))?;
        unanswered.insert(probe);
        while unanswered.contains(&probe) {
            unanswered.remove(&producer.receive(timeout)?.opaque);
        }
        std::thread::sleep(QUEUEING);
    }
    assert!(
        unanswered.len() < 4 || begun.elapsed() >= STUCK,
        "the node kept reading"
    );

    followers().try_for_each(|node| cluster.resume(node))?;
    while !unanswered.is_empty() {
        unanswered.remove(&producer.receive(timeout)?.opaque);
    }
    Ok(())
}

#[test]
fn a_pushed_back_java_producer_continues_after_a_kill_and_loses_nothing() -> Result<()> {
    /// Messages of 64 KiB: four times the bytes that a connection may always have in flight.
    const WINDOW: u64 = 256;
    const SERVED: Duration = Duration::from_secs(60);
    let mut cluster = Cluster::start(3)?;
    moves::topic_in(&cluster.http(0), TOPIC, 4, &cluster.groups()?[0])?;
    let properties = [
        ("namesrv", cluster.name_servers()),
        ("routes.ms", "500".to_owned()),
        ("topic", TOPIC.to_owned()),
        ("window", WINDOW.to_string()),
        ("bytes", (64 << 10).to_string()),
    ];
    let sends = BulkSends::start(&Java::build("5.3.3")?, cluster.folder(), &properties)?;
    sends.await_more_acks(WINDOW, SERVED)?;
    for killed in 0..3 {
        // One round kills the producer's node, at which its whole window queues without a quorum.
        let others = || (0..3).filter(|node| *node != killed);
        others().try_for_each(|node| cluster.pause(node))?;
        std::thread::sleep(4 * QUEUEING);
        cluster.kill(killed)?;
        others().try_for_each(|node| cluster.resume(node))?;
        sends.await_more_acks(2 * WINDOW, SERVED)?;
        cluster.launch_all()?;
    }
    progress::line(format!("{} acknowledged messages were consumed", sends.finish(SERVED)?));
    cluster.await_alike(SERVED)
}
