//! A consumer group has one state, whichever protocols its members use: where it starts, its pending retries, and who
//! consumes which queue. Official Java clients on three nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::bodies::LockBatchResponse;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::address;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::pop_consumers::PopConsumers;
use flotilla_e2e::{time_bound, wait};
use serde_json::{Value, json};

const GROUP: &str = "mixed";
const QUEUES: u32 = 4;
const TIMEOUT: Duration = Duration::from_secs(90);

fn cluster_with(topics: &[&str]) -> Result<Cluster> {
    let cluster = Cluster::steady(3)?;
    for topic in topics {
        cluster.http(0).create_topic(topic, QUEUES)?;
    }
    Ok(cluster)
}

fn grpc_client(cluster: &Cluster) -> Result<GrpcClient> {
    Program::install(Language::Java)?.start(&cluster.folder().join("grpc"), &address(cluster, 0), None)
}

fn start_consumer(client: &GrpcClient, name: &str, task: &str) -> Result<()> {
    client.tell(&format!("{task} as={name} group={GROUP} {}", long_timeout()))?;
    client.await_told(name, "ready", 1, TIMEOUT)
}

fn pulling_consumer(cluster: &Cluster, version: &str, topics: &str, strategy: &str) -> Result<PopConsumers> {
    let properties = [
        ("namesrv", cluster.name_servers()),
        ("topic", topics.to_owned()),
        ("group", GROUP.to_owned()),
        ("members", "1".to_owned()),
        ("pull", strategy.to_owned()),
    ];
    PopConsumers::start(&Java::build(version)?, &cluster.folder().join("remoting"), &properties)
}

/// Sends to the queues in turn; returns the bodies.
fn send(cluster: &Cluster, topic: &str, prefix: &str, count: u32) -> Result<BTreeSet<String>> {
    let mut client = cluster.client(0)?;
    let send = |number| {
        let body = format!("{prefix}-{number}");
        client.send(topic, number % QUEUES, &body)?;
        Ok(body)
    };
    (0..count).map(send).collect()
}

/// Leaves the first `queues` queues with an expired message each.
fn expire(cluster: &Cluster, topic: &str, queues: u32) -> Result<()> {
    let retain = |time: &str| {
        let settings = json!({ "queues": QUEUES, "retention": { "time": time } });
        cluster.http(0).update_topic(topic, &settings)
    };
    send(cluster, topic, "expired", queues)?;
    retain("1s")?;
    let mut client = cluster.client(0)?;
    for queue in 0..queues {
        wait::until("messages expire", TIMEOUT, || {
            Ok((client.min_offset(topic, queue)? > 0).then_some(()))
        })?;
    }
    retain("72h")
}

fn described(cluster: &Cluster) -> Result<Value> {
    cluster.http(0).get_ok(&format!("/v1/consumer-groups/{GROUP}"))
}

fn await_lag(cluster: &Cluster, expected: i64) -> Result<()> {
    wait::until(&format!("the lag is {expected}"), TIMEOUT, || {
        let group = described(cluster)?;
        let queues = group["queues"].as_array().context("queues")?;
        let lag: i64 = queues.iter().filter_map(|queue| queue["lag"].as_i64()).sum();
        ensure!(lag == expected && group["stale"] != true, "{group}");
        ensure!(group["lag"] == expected, "the total differs from the queues: {group}");
        Ok(Some(()))
    })
}

/// Waits until a gRPC consumer got these messages as this attempt, and checks that it got no others.
fn await_attempt(client: &GrpcClient, name: &str, bodies: &BTreeSet<String>, attempt: u32) -> Result<()> {
    wait::until(&format!("{name} gets attempt {attempt}"), TIMEOUT, || {
        let got = client.got(name);
        let reached = got.iter().filter(|got| got.attempt >= attempt);
        let reached: BTreeSet<String> = reached.map(|got| got.body.clone()).collect();
        ensure!(reached == *bodies, "{} of {}: {got:?}", reached.len(), bodies.len());
        Ok(Some(()))
    })
}

#[test]
fn a_new_consumer_group_gets_all_messages_since_it_subscribed() -> Result<()> {
    let cluster = cluster_with(&["first", "added"])?;
    for topic in ["first", "added"] {
        expire(&cluster, topic, QUEUES)?;
        send(&cluster, topic, "before", QUEUES)?;
    }
    let client = grpc_client(&cluster)?;
    start_consumer(&client, "late", "simple topic=first also=added idle=1")?;
    let mut sent = send(&cluster, "first", "first", 8)?;
    sent.extend(send(&cluster, "added", "added", 8)?);
    await_lag(&cluster, 16)?;
    client.tell("stop as=late")?;
    await_attempt(&client, "late", &sent, 1)?;
    await_lag(&cluster, 0)
}

#[test]
fn the_first_remoting_pop_starts_all_queues() -> Result<()> {
    let cluster = cluster_with(&["orders"])?;
    expire(&cluster, "orders", 3)?;
    let mut client = cluster.client(0)?;
    client.send("orders", 3, "backlog")?;
    let pop = PopAsk {
        queue: 3,
        from_first: false,
        ..PopAsk::new("orders", GROUP)
    };
    ensure!(Popper::over(cluster.client(1)?).pop(&pop)?.len() == 1);
    send(&cluster, "orders", "after", 3)?;
    for queue in 0..3 {
        let start = wait::until("the queue starts", TIMEOUT, || {
            client.consumer_offset(GROUP, "orders", queue)
        })?;
        ensure!(start == 1, "queue {queue} starts at {start}");
    }
    Ok(())
}

#[test]
fn retries_of_a_remoting_consumer_reach_grpc_and_http_consumers_of_their_topics() -> Result<()> {
    let mut cluster = cluster_with(&["web", "push", "simple"])?;
    let mut old = pulling_consumer(&cluster, VERSIONS[0], "web,push,simple", "average")?;
    send(&cluster, "web", "fail-99-web", 5)?;
    let for_push = send(&cluster, "push", "fail-99-push", 5)?;
    let for_simple = send(&cluster, "simple", "fail-99-simple", 5)?;
    wait::until("each message fails once", TIMEOUT, || {
        let failed: BTreeSet<String> = old.got().into_iter().map(|got| got.body).collect();
        Ok((failed.len() == 15).then_some(()))
    })?;
    old.stop()?;

    // The push consumer fails each retry once more, so the handle must also change the invisible time.
    let client = grpc_client(&cluster)?;
    start_consumer(&client, "push", "push topic=push fail=1")?;
    start_consumer(&client, "simple", "simple topic=simple")?;
    await_attempt(&client, "simple", &for_simple, 2)?;
    await_attempt(&client, "push", &for_push, 3)?;
    let attempts: Vec<u32> = client.got("simple").iter().map(|got| got.attempt).collect();
    time_bound!(attempts == [2; 5], "attempts: {attempts:?}");

    let leader = cluster.leader_but_first(&cluster.owner(&format!("%25RETRY%25{GROUP}"), 0)?)?;
    cluster.kill(leader)?;
    let (http, mut received) = (cluster.http(0), Vec::new());
    let request = json!({ "group": GROUP, "max": 2, "wait": "2s", "invisible": "20s" });
    wait::until("the retries arrive over HTTP", TIMEOUT, || {
        let (_, response) = http.post("/v1/topics/web/receive", &request)?;
        for message in response["items"].as_array().with_context(|| response.to_string())? {
            received.push(message.clone());
            http.post_retrying("/v1/topics/web/acks", &json!({ "handles": [message["handle"]] }))?;
        }
        let offsets: BTreeSet<_> = received.iter().map(|message| message["offset"].as_i64()).collect();
        Ok((offsets.len() >= 5).then_some(()))
    })?;
    let is_retry = |message: &Value| message["topic"] == "web" && message["attempts"].as_u64() >= Some(2);
    ensure!(received.iter().all(is_retry), "{received:?}");
    await_lag(&cluster, 0)
}

#[test]
fn retries_of_a_grpc_consumer_reach_a_remoting_consumer() -> Result<()> {
    let cluster = cluster_with(&["orders"])?;
    let client = grpc_client(&cluster)?;
    start_consumer(&client, "new", "simple topic=orders again=600")?;
    let sent = send(&cluster, "orders", "pending", 5)?;
    await_attempt(&client, "new", &sent, 1)?;
    drop(client);
    let old = pulling_consumer(&cluster, VERSIONS[0], "orders", "average")?;
    wait::until("the retries arrive", TIMEOUT, || {
        let got: BTreeSet<String> = old.got().into_iter().map(|got| got.body).collect();
        Ok((got == sent).then_some(()))
    })?;
    await_lag(&cluster, 0)
}

/// Sends rounds of messages until one is divided as expected. Earlier rounds may meet a rebalance, which can duplicate
/// messages but must lose none. Returns the number of rounds.
fn await_shares(
    cluster: &Cluster,
    (old, new): (&PopConsumers, &GrpcClient),
    phase: &str,
    expected: [usize; 2],
) -> Result<u32> {
    let mut shares = [0; 2];
    for round in 1..=8 {
        let sent = send(cluster, "orders", &format!("{phase}{round}"), 40)?;
        let deliveries = || {
            let old = old.got().into_iter().map(|got| got.body).collect::<Vec<_>>();
            let new = new.got("new").into_iter().map(|got| got.body).collect();
            [old, new].map(|bodies| {
                bodies
                    .into_iter()
                    .filter(|body| sent.contains(body))
                    .collect::<Vec<_>>()
            })
        };
        wait::until("every message is consumed", TIMEOUT, || {
            Ok((BTreeSet::from_iter(deliveries().concat()) == sent).then_some(()))
        })?;
        await_lag(cluster, 0)?;
        shares = deliveries().map(|bodies| bodies.len());
        if shares == expected {
            return Ok(round);
        }
        std::thread::sleep(Duration::from_secs(5));
    }
    anyhow::bail!("{phase}: the remoting and the gRPC member got {shares:?} of 40 messages")
}

fn members_share(version: &str, strategy: &str) -> Result<()> {
    let mut cluster = cluster_with(&["orders"])?;
    let mut old = pulling_consumer(&cluster, version, "orders", strategy)?;
    let new = grpc_client(&cluster)?;
    await_shares(&cluster, (&old, &new), "alone", [40, 0])?;
    start_consumer(&new, "new", "push topic=orders")?;
    await_shares(&cluster, (&old, &new), "joined", [20, 20])?;
    let rounds = await_shares(&cluster, (&old, &new), "steady", [20, 20])?;
    time_bound!(rounds == 1, "duplicates without a rebalance");
    let group = described(&cluster)?;
    ensure!(group["subscriptions_differ"] == false, "{group}");

    let leader = cluster.leader_but_first(&cluster.owner("orders", 0)?)?;
    cluster.kill(leader)?;
    await_lag(&cluster, 0)?;
    await_shares(&cluster, (&old, &new), "failover", [20, 20])?;
    old.stop()?;
    await_shares(&cluster, (&old, &new), "left", [0, 40]).map(drop)
}

#[test]
fn a_pulling_and_a_grpc_member_share_the_messages() -> Result<()> {
    members_share(VERSIONS[0], "average")
}

#[test]
fn members_share_the_messages_under_another_allocation_strategy() -> Result<()> {
    members_share(VERSIONS[1], "circle")
}

#[test]
fn a_queue_lock_and_an_ordered_pop_exclude_each_other() -> Result<()> {
    let cluster = cluster_with(&["ordered"])?;
    let mut client = cluster.client(0)?;
    client.send("ordered", 0, "first")?;
    client.send("ordered", 0, "second")?;
    let queues = json!([{ "brokerName": "b", "topic": "ordered", "queueId": 0 }]);
    let body = json!({ "clientId": "puller", "consumerGroup": GROUP, "mqSet": queues });
    let mut lock = || -> Result<bool> {
        let request = RemotingCommand::request(request::LOCK_BATCH_MQ).with_body(body.to_string());
        let response = client.call_idempotent(request)?;
        Ok(!LockBatchResponse::from_bytes(&response.body)?.queues.is_empty())
    };
    let pop = PopAsk {
        queue: 0,
        max: 1,
        invisible: Duration::from_secs(600),
        attempt: Some("attempt".to_owned()),
        ..PopAsk::new("ordered", GROUP)
    };
    let mut popper = Popper::over(cluster.client(1)?);
    let first = wait::until("a message is popped", TIMEOUT, || Ok(popper.pop(&pop)?.pop()))?;
    ensure!(!lock()?, "the queue was locked during an ordered pop");
    popper.ack(&first)?;
    wait::until("the queue is locked", TIMEOUT, || Ok(lock()?.then_some(())))?;
    ensure!(popper.pop(&pop)?.is_empty(), "a locked queue was popped");
    Ok(())
}
