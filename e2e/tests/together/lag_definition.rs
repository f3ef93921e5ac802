//! Tests that the API and both families of metrics report one lag: the messages that a consumer group is meant to consume
//! and has not finished.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::message;
use flotilla_e2e::client::{pull_request, send_back_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::{fails, succeeds};
use flotilla_e2e::light_queues::{self, lite_request};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::requests::{consumer_data, heartbeat_request, unregister_request};
use flotilla_e2e::{filler, moves, wait};
use serde_json::{Value, json};

use super::console::Browser;

/// The only consumer group of each cluster.
const GROUP: &str = "readers";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until everything reports this lag, and returns the consumer group.
fn await_lag(cluster: &Cluster, lag: u32) -> Result<Value> {
    let http = cluster.http(cluster.first_running()?);
    wait::until(&format!("the lag is {lag}"), TIMEOUT, || {
        let group = http.get_ok(&format!("/v1/consumer-groups/{GROUP}"))?;
        let reported = [
            group["lag"].as_f64(),
            http.get_ok("/v1/consumer-groups")?["items"][0]["lag"].as_f64(),
            Some(cluster.metric_sum("flotilla_consumer_lag")?),
            Some(cluster.metric_sum("rocketmq_consumer_lag_messages")?),
        ];
        ensure!(reported == [Some(lag.into()); 4], "{reported:?} in {group}");
        Ok(Some(group))
    })
}

fn send(cluster: &Cluster, topic: &str, queue: u32, count: usize) -> Result<()> {
    let mut client = cluster.client(0)?;
    (0..count).try_for_each(|_| client.send(topic, queue, "m").map(drop))
}

#[test]
fn a_group_has_lag_in_the_topics_that_its_last_members_subscribed_to() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    for topic in ["old", "new"] {
        cluster.http(0).create_topic(topic, 1)?;
    }
    let mut member = cluster.client(0)?;
    member.call_ok(heartbeat_request("c1", &[consumer_data(GROUP, "old", "*")], &[]))?;
    cluster.client(0)?.fill("old", 1, GROUP, 20, "m")?;
    await_lag(&cluster, 10)?;
    let delete = |topic: &str| {
        format!(
            "{} consumers {GROUP} --delete-offsets {topic}",
            cluster.admin_command(0)
        )
    };
    fails(&delete("old"), 1, &["409", "subscribe to old"]);

    // Nodes record subscriptions every few seconds.
    let recorded = Duration::from_secs(5);
    std::thread::sleep(recorded);
    member.call_ok(heartbeat_request("c1", &[consumer_data(GROUP, "new", "*")], &[]))?;
    send(&cluster, "old", 0, 50)?;
    send(&cluster, "new", 0, 7)?;
    await_lag(&cluster, 7)?;
    assert_eq!(cluster.client(0)?.consumer_offset(GROUP, "old", 0)?, Some(10));
    succeeds(&delete("old"), "");
    assert_eq!(
        await_lag(&cluster, 7)?["queues"]
            .as_array()
            .map(|queues| queues.iter().any(|queue| queue["topic"] == "old")),
        Some(false)
    );

    // Crashed consumers must still raise alerts, also once no node remembers them.
    member.call_ok(unregister_request("c1", GROUP))?;
    cluster.kill_all()?;
    cluster.launch_stopped()?;
    cluster.await_ready()?;
    await_lag(&cluster, 7)?;
    let form = [("group", GROUP), ("topic", "new")];
    Browser::at(cluster.nodes()[0].ports.http).act("/console/delete-offsets", &form, "lose its offsets", || ());
    await_lag(&cluster, 0).map(drop)
}

#[test]
fn acknowledged_messages_behind_a_waiting_retry_are_no_lag_and_queues_without_an_offset_are() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic("t", 3)?;
    (0..3).try_for_each(|queue| send(&cluster, "t", queue, 30))?;
    let mut popper = Popper::over(cluster.client(0)?);
    let ask = PopAsk {
        queue: 1,
        max: 2,
        invisible: Duration::from_secs(3_600),
        ..PopAsk::new("t", GROUP)
    };
    assert_eq!(popper.pop(&ask)?.len(), 2);
    await_lag(&cluster, 90)?;
    for queue in 0..3 {
        let popped = popper.pop(&PopAsk {
            queue,
            ..PopAsk::new("t", GROUP)
        })?;
        popped.iter().try_for_each(|message| popper.ack(message))?;
    }
    await_lag(&cluster, 2).map(drop)
}

#[test]
fn a_moved_queue_without_an_offset_counts_the_messages_in_its_earlier_raft_group() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic("t", 1)?;
    let mut member = cluster.client(0)?;
    member.call_ok(heartbeat_request("c1", &[consumer_data(GROUP, "t", "*")], &[]))?;
    send(&cluster, "t", 0, 6)?;
    await_lag(&cluster, 6)?;
    moves::move_elsewhere(&cluster.http(0), "t", 0, TIMEOUT)?;
    send(&cluster, "t", 0, 1)?;
    await_lag(&cluster, 7).map(drop)
}

#[test]
fn expired_messages_of_a_moved_queue_are_no_lag() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.put_retrying(
        "/v1/topics/t",
        &json!({ "queues": 1, "retention": { "bytes": 100_000 } }),
    )?;
    client.call_ok(heartbeat_request("c1", &[consumer_data(GROUP, "t", "*")], &[]))?;
    (0..200).try_for_each(|number| client.send("t", 0, &filler::text(number, 1_000)).map(drop))?;
    wait::until("messages expire", TIMEOUT, || {
        Ok((client.min_offset("t", 0)? > 0).then_some(()))
    })?;
    moves::move_elsewhere(&http, "t", 0, TIMEOUT)?;
    wait::until("the lag is what is retained", TIMEOUT, || {
        let retained = 200 - client.min_offset("t", 0)?;
        let lag = http.get_ok(&format!("/v1/consumer-groups/{GROUP}"))?["lag"].take();
        ensure!(retained > 0 && lag == retained, "lag {lag}, retained {retained}");
        Ok(Some(()))
    })
}

#[test]
fn a_retry_that_a_pull_consumer_has_sent_back_is_lag() -> Result<()> {
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic("t", 1)?;
    cluster
        .http(0)
        .put_ok(&format!("/v1/consumer-groups/{GROUP}"), &json!({}))?;
    send(&cluster, "t", 0, 1)?;
    let mut client = cluster.client(0)?;
    let pulled = client.call_ok(pull_request("t", 0, 0, Duration::ZERO).with_field("consumerGroup", GROUP))?;
    for failed in message::records(&pulled.body) {
        client.call_ok(send_back_request(GROUP, &failed?, 18))?;
    }
    client.set_consumer_offset(GROUP, "t", 0, 1)?;
    client.set_consumer_offset(GROUP, &format!("%RETRY%{GROUP}"), 0, 0)?;
    await_lag(&cluster, 1).map(drop)
}

#[test]
fn unread_messages_of_a_lite_topic_are_lag_with_an_age() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    let http = cluster.http(0);
    light_queues::create(&http, "chat", 2)?;
    http.put_ok(&format!("/v1/consumer-groups/{GROUP}"), &json!({}))?;
    cluster.client(0)?.call_ok(lite_request("chat", "room", "read"))?;
    light_queues::receive_until(&http, "chat", GROUP, "room", "read")?;
    for _ in 0..3 {
        cluster.client(0)?.call_ok(lite_request("chat", "room", "unread"))?;
    }
    // Gives the messages the age that is asserted below. A slow machine only makes them older.
    std::thread::sleep(Duration::from_secs(1));
    let group = await_lag(&cluster, 3)?;
    assert!(group["queues"][0]["lag_ms"].as_i64() >= Some(1_000), "{group}");
    assert!(cluster.metric_sum("rocketmq_consumer_lag_latency_milliseconds")? >= 1_000.0);
    Ok(())
}
