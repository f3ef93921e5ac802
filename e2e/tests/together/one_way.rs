//! One-way requests take effect although their client disconnects during an election.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_e2e::client::{commit_request, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::raw::Raw;
use flotilla_e2e::wait;

const TOPIC: &str = "orders";
const GROUP: &str = "billing";

#[test]
fn one_way_offset_commit_survives_client_disconnect_and_quorum_loss() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let leader = cluster.queue_leader(TOPIC, 0)?;
    let (paused, ingress) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut client = cluster.client(ingress)?;
    client.set_consumer_offset(GROUP, TOPIC, 0, 0)?;
    cluster.pause(paused)?;
    cluster.kill(leader)?;

    let port = cluster.nodes()[ingress].ports.remoting;
    let mut consumer = Raw::connect(port)?;
    for offset in 1..=20 {
        consumer.ask(&commit_request(GROUP, TOPIC, 0, offset).mark_one_way())?;
    }
    drop(consumer);
    // The outage lasts longer than a request waits for a leader.
    let mut producer = Raw::connect(port)?;
    producer.ask(&send_request(TOPIC, 0, "refused"))?;
    ensure!(
        producer.answer()?.code != response::SUCCESS,
        "a send succeeded without a quorum"
    );
    cluster.resume(paused)?;

    wait::until("the last commit is stored", Duration::from_secs(30), || {
        Ok((client.consumer_offset(GROUP, TOPIC, 0)? == Some(20)).then_some(()))
    })
}
