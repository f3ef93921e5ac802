//! Message groups and ordering keys keep their order when queues are added to a topic with a backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::bodies::{LockBatchRequest, LockBatchResponse, MessageQueue};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::tag::java_string_hash;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::mqadmin::{End, Mqadmin};
use flotilla_e2e::network::{self, Direction};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::requests::{consumer_data, consumer_group_request, heartbeat_request};
use flotilla_e2e::{admin, grpc_flows, moves, wait};
use serde_json::{Value, json};

const TOPIC: &str = "growing";
const SOON: Duration = Duration::from_secs(90);
const MESSAGE_GROUPS: usize = 16;
const MESSAGES_PER_ROUND: usize = 160;
/// Ordering keys with an odd and an even hash: a second queue takes the first one.
const MOVING: &str = "a";
const STAYING: &str = "b";

fn put_topic(cluster: &Cluster, settings: &Value) -> Result<Value> {
    cluster.http(0).put_ok(&format!("/v1/topics/{TOPIC}"), settings)
}

/// Waits for all messages `ROUND-NUMBER`, and checks the order of first deliveries in each message group.
fn assert_ordered(client: &GrpcClient, task: &str, rounds: usize) -> Result<()> {
    let got = wait::until("all messages are consumed", SOON, || {
        let (mut got, mut seen) = (client.got(task), BTreeSet::new());
        got.retain(|got| seen.insert(got.body.clone()));
        Ok((got.len() == rounds * MESSAGES_PER_ROUND).then_some(got))
    })?;
    let mut groups = BTreeMap::<usize, Vec<(usize, usize)>>::new();
    for got in got {
        let (round, number) = got.body.split_once('-').expect("a numbered body");
        let sent: (usize, usize) = (round.parse()?, number.parse()?);
        groups.entry(sent.1 % MESSAGE_GROUPS).or_default().push(sent);
    }
    groups.retain(|_, messages| !messages.is_sorted());
    ensure!(
        groups.is_empty(),
        "{task}: message groups {:?} are out of order",
        groups.keys()
    );
    Ok(())
}

#[test]
fn java_message_groups_stay_in_order_through_growth_moves_and_failover() -> Result<()> {
    let program = Program::install(Language::Java)?;
    let mut cluster = Cluster::start(3)?;
    put_topic(&cluster, &json!({ "queues": 2, "type": "fifo" }))?;
    for group in ["during", "after"] {
        let put = consumer_group_request(group, json!({ "consumeMessageOrderly": true }));
        cluster.client(0)?.call_ok(put)?;
    }
    let client = program.start(cluster.folder(), &grpc_flows::address(&cluster, 0), None)?;
    let tell = |task: &str| client.tell(&format!("{task} topic={TOPIC} {}", long_timeout()));
    let send = |round: &str| {
        tell(&format!(
            "send as={round} count={MESSAGES_PER_ROUND} groups={MESSAGE_GROUPS} pause=5"
        ))
    };
    let sent = |round: &str, count| client.await_told(round, "sent", count, SOON);

    send("0")?;
    sent("0", MESSAGES_PER_ROUND)?;
    let mut tool = Mqadmin::start(cluster.folder(), &cluster.name_servers(), CLUSTER_NAME)?;
    let words = ["updateTopic", "-c", CLUSTER_NAME, "-t", TOPIC, "-r", "3", "-w", "3"];
    let run = tool.run(None, &words.map(str::to_owned))?;
    ensure!(
        run.end == End::Done && admin::queues(&cluster.http(0), TOPIC).len() == 3,
        "{}",
        run.printed
    );
    drop(tool);
    // These growths happen under traffic, the second one also under consumption.
    for (round, queues) in [("1", 8), ("2", 11)] {
        send(round)?;
        sent(round, 2 * MESSAGE_GROUPS)?;
        put_topic(&cluster, &json!({ "queues": queues }))?;
        sent(round, MESSAGES_PER_ROUND)?;
        if round == "1" {
            tell("push as=during group=during")?;
        }
    }
    assert_ordered(&client, "during", 3)?;

    for queue in [0, 2] {
        moves::move_elsewhere(&cluster.http(0), TOPIC, queue, SOON)?;
    }
    let leader = cluster.leader_but_first(&cluster.owner(TOPIC, 2)?)?;
    tell("push as=after group=after")?;
    client.await_told("after", "got", 1, SOON)?;
    cluster.kill(leader)?;
    cluster.leaders()?;
    // The client retries an acknowledgement at the same node, and holds its message group meanwhile.
    cluster.launch(leader)?;
    cluster.await_whole()?;
    assert_ordered(&client, "after", 3)?;
    cluster.await_alike(SOON)
}

fn send(cluster: &Cluster, node: usize, key: &str, body: &str) -> Value {
    admin::send(&cluster.http(node), TOPIC, json!({ "body": body, "ordering_key": key }))["queue"].clone()
}

#[test]
fn an_added_queue_waits_for_the_backlog_of_each_ordered_consumer_group() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    put_topic(&cluster, &json!({ "queues": 1 }))?;
    assert_eq!(send(&cluster, 0, MOVING, "first"), 0);
    put_topic(&cluster, &json!({ "queues": 2 }))?;
    assert_eq!(send(&cluster, 1, MOVING, "second"), 1);
    let (mut popper, mut client) = (Popper::over(cluster.client(0)?), cluster.client(0)?);
    let ordered = |queue| PopAsk {
        queue,
        attempt: Some("attempt".to_owned()),
        ..PopAsk::new(TOPIC, "popping")
    };
    let next = |popper: &mut Popper, ask: &PopAsk| wait::until("a message", SOON, || Ok(popper.pop(ask)?.pop()));
    let is_held =
        |popper: &mut Popper| wait::until("a response", SOON, || Ok(Some(popper.pop(&ordered(1))?.is_empty())));

    let unordered = PopAsk {
        queue: 1,
        ..PopAsk::new(TOPIC, "unordered")
    };
    assert_eq!(next(&mut popper, &unordered)?.body, "second");
    assert!(is_held(&mut popper)?, "the first message is not delivered");
    wait::until("the held queue has a consumer offset", SOON, || {
        assert!(is_held(&mut popper)?);
        Ok(client
            .consumer_offset("popping", TOPIC, 1)?
            .filter(|offset| *offset == 0))
    })?;
    let first = next(&mut popper, &ordered(0))?;
    cluster.kill(cluster.leader_but_first(&cluster.owner(TOPIC, 1)?)?)?;
    cluster.leaders()?;
    assert!(is_held(&mut popper)?, "the first message is not acknowledged");
    popper.ack(&first)?;
    let second = next(&mut popper, &ordered(1))?;
    assert_eq!(second.body, "second");
    popper.ack(&second)?;
    for queue in 0..2 {
        client.set_consumer_offset("popping", TOPIC, queue, 0)?;
    }
    assert!(is_held(&mut popper)?, "a replay waits too");

    let locks_added_queue = || -> Result<bool> {
        let body = LockBatchRequest {
            queues: vec![MessageQueue {
                broker_name: "any".to_owned(),
                queue: 1,
                topic: TOPIC.to_owned(),
            }],
            client_id: "client".to_owned(),
            consumer_group: "locking".to_owned(),
            only_this_broker: false,
        };
        let lock = RemotingCommand::request(request::LOCK_BATCH_MQ).with_body(body.to_bytes());
        let response = cluster.client(0)?.call_idempotent(lock)?;
        Ok(!LockBatchResponse::from_bytes(&response.body)?.queues.is_empty())
    };
    assert!(!locks_added_queue()?);
    client.set_consumer_offset("locking", TOPIC, 0, 1)?;
    wait::until("the added queue is locked", SOON, || {
        Ok(locks_added_queue()?.then_some(()))
    })
}

#[test]
fn a_node_with_stale_metadata_cannot_send_a_moved_key_to_its_old_queue() -> Result<()> {
    if !network::available_or_skip() {
        return Ok(());
    }
    let cluster = Shape::of(3).controllers(1).networked().steady_leaders().start()?;
    cluster.await_preferred_leaders()?;
    let led_by: BTreeMap<usize, String> = cluster
        .leaders()?
        .into_iter()
        .map(|(group, node)| (node, group))
        .collect();
    let (fresh, stale, http) = (&led_by[&0], &led_by[&2], cluster.http(0));
    // The queue starts in the Raft group of the node that will be stale, so that this group knows the old queue count.
    moves::topic_in(&http, TOPIC, 1, stale)?;
    assert_eq!(send(&cluster, 2, MOVING, "first"), 0);
    moves::complete(&http, TOPIC, 0, fresh, SOON)?;
    cluster.await_copies_on_disk()?;
    cluster.network()?.cut("n3", &["c1"], Direction::Both)?;
    put_topic(&cluster, &json!({ "queues": 2, "groups": [fresh] }))?;
    put_topic(&cluster, &json!({ "groups": [] }))?;
    assert_eq!(send(&cluster, 0, MOVING, "second"), 1);
    let assert_fenced = || -> Result<()> {
        assert_eq!(send(&cluster, 2, STAYING, "other"), 0);
        let third = json!({ "body": "third", "ordering_key": MOVING });
        let (status, body) = cluster.http(2).post(&format!("/v1/topics/{TOPIC}/messages"), &third)?;
        // After some seconds the node gets the metadata from other nodes.
        ensure!(status == 503 || body["queue"] == 1, "{status} {body}");
        // What it forwards until then. The body is long because bundles of short sends drop unknown fields.
        let forwarded = send_request(TOPIC, 0, vec![1; 1 << 20]).with_field("keyHash", java_string_hash(MOVING));
        wait::until("the old queue refuses the key", SOON, || {
            let response = cluster.client(2)?.call(forwarded.clone())?;
            assert_ne!(response.code, response::SUCCESS);
            Ok(response.remark.filter(|remark| remark.starts_with("[KEY_MOVED]")))
        })?;
        Ok(())
    };
    assert_fenced()?;
    moves::complete(&http, TOPIC, 0, stale, SOON)?;
    assert_fenced()?;
    cluster.network()?.heal()?;
    assert_eq!(send(&cluster, 2, MOVING, "third"), 1);
    Ok(())
}

/// Reported as apache/rocketmq#9307.
#[test]
fn stopped_subscriber_keeps_the_backlog_of_an_added_queue_through_expiry_and_failover() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    put_topic(&cluster, &json!({ "queues": 1 }))?;
    let mut member = cluster.client(0)?;
    member.call_ok(consumer_group_request("stopped", json!({})))?;
    member.call_ok(heartbeat_request("one", &[consumer_data("stopped", TOPIC, "*")], &[]))?;

    // The member never pulls or commits. It stays for now, because its subscription is recorded with a delay.
    put_topic(&cluster, &json!({ "queues": 2 }))?;
    let mut client = cluster.client(0)?;
    let offset = wait::until("a start offset", SOON, || client.consumer_offset("stopped", TOPIC, 1))?;
    assert_eq!(offset, 0);
    drop(member);
    client.send(TOPIC, 1, "expires")?;
    put_topic(&cluster, &json!({ "retention": { "time": "1s" } }))?;
    wait::until("the expiry", SOON, || {
        Ok((client.min_offset(TOPIC, 1)? == 1).then_some(()))
    })?;
    put_topic(&cluster, &json!({ "retention": { "time": "1h" } }))?;
    cluster.kill(cluster.leader_but_first(&cluster.owner(TOPIC, 1)?)?)?;
    cluster.leaders()?;
    client.send(TOPIC, 1, "retained")?;

    let mut popper = Popper::over(cluster.client(0)?);
    let from_the_end = PopAsk {
        queue: 1,
        from_first: false,
        ..PopAsk::new(TOPIC, "stopped")
    };
    let popped = wait::until("a message", SOON, || Ok(popper.pop(&from_the_end)?.pop()))?;
    assert_eq!(popped.body, "retained");
    Ok(())
}
