//! Pipelined sends to a queue are stored once and in order through any node: in steady state, while the queue moves,
//! and during a leadership transfer. Connections with few sends in flight share their calls to the leader, and each
//! keeps its own order, responses and address.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::BytesMut;
use flotilla_api::message;
use flotilla_e2e::client::{pull_request, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::moves;
use flotilla_e2e::pipeline::{Order, Pipeline, Plan};
use flotilla_e2e::progress;
use flotilla_e2e::{time_bound, wait};
use serde_json::json;

const TOPIC: &str = "pipelined";
const QUEUES: u32 = 4;
/// Sends in flight per connection and queue.
const WINDOW: u64 = 64;
/// Connections per node with few sends in flight.
const NARROW: usize = 6;
/// Sends of one connection to one queue, where a test has no other end.
const MESSAGES: u64 = 5_000;
/// All queues go from one group to the other so often.
const MOVES: usize = 12;
/// Leadership goes to another node so often.
const TRANSFERS: usize = 6;
const SENT_AGAIN: &str = "flotilla_forward_retries_total";
const MOVED: Duration = Duration::from_secs(20);
const SERVED: Duration = Duration::from_secs(20);

/// Three nodes; all queues in one group.
fn start(nodes: fn(usize) -> Result<Cluster>) -> (Cluster, String, String) {
    let cluster = nodes(3).expect("three nodes start");
    let groups = cluster.groups().expect("groups");
    let [first, second, ..] = groups.as_slice() else {
        panic!("groups {groups:?}");
    };
    moves::topic_in(&cluster.http(0), TOPIC, QUEUES, first).expect("topic");
    (cluster, first.clone(), second.clone())
}

fn pipelines(cluster: &Cluster, messages_max: u64) -> Vec<Pipeline> {
    let mut all = Pipeline::to_every_node(cluster, (TOPIC, QUEUES), WINDOW, messages_max);
    all.extend((0..cluster.len()).flat_map(|node| narrow(cluster, node, messages_max / WINDOW)));
    all
}

/// A long send follows a short one that still waits for the sends of other connections.
fn narrow(cluster: &Cluster, node: usize, messages_max: u64) -> impl Iterator<Item = Pipeline> {
    (0..NARROW).map(move |number| {
        Pipeline::start(Plan {
            address: cluster.remoting(node),
            name: format!("c{node}.{number}"),
            topic: TOPIC.to_owned(),
            queues: QUEUES,
            window: 2,
            messages_max,
            long_every: (number == 0).then_some(2),
        })
    })
}

/// Waits until every connection has received the given number of additional windows of responses.
fn await_rounds(pipelines: &[Pipeline], rounds: u64) -> Result<()> {
    let wanted = |one: &Pipeline| one.answered() + rounds * one.plan().window * u64::from(QUEUES);
    let wanted: Vec<u64> = pipelines.iter().map(wanted).collect();
    wait::until("answers on every connection", SERVED, || {
        let mut pairs = pipelines.iter().zip(&wanted);
        Ok(pairs.all(|(one, wanted)| one.answered() >= *wanted).then_some(()))
    })
}

fn order(pipelines: Vec<Pipeline>, stop: bool) -> Order {
    Order::of(pipelines, stop).expect("every send is answered")
}

#[test]
fn pipelined_sends_are_stored_in_order_whether_local_or_forwarded() {
    let (cluster, ..) = start(Cluster::steady);
    let order = order(pipelines(&cluster, MESSAGES), false);
    let of_a_node = MESSAGES + NARROW as u64 * (MESSAGES / WINDOW);
    assert_eq!(order.sent, 3 * u64::from(QUEUES) * of_a_node);
    order.assert_holds();
    for node in 0..cluster.len() {
        one_way_sends_outlive_their_connection(&cluster, node).expect("all are stored");
    }
}

/// A few of them come with the first read, and the others with the end of the connection.
fn one_way_sends_outlive_their_connection(cluster: &Cluster, node: usize) -> Result<()> {
    const CONNECTIONS: i64 = 10;
    const SENDS: i64 = 50;
    let mut client = cluster.client(node)?;
    let wanted = client.max_offset(TOPIC, 0)? + CONNECTIONS * SENDS;
    let mut frames = BytesMut::new();
    (0..SENDS).for_each(|_| send_request(TOPIC, 0, "one way").mark_one_way().encode(&mut frames));
    for _ in 0..CONNECTIONS {
        TcpStream::connect(cluster.remoting(node))?.write_all(&frames)?;
    }
    wait::until("the queue has every one-way send", SERVED, || {
        Ok((client.max_offset(TOPIC, 0)? == wanted).then_some(()))
    })
}

/// Calls `disturb` so many times under pipelined sends. Some must be sent again, and all must keep their order.
fn assert_order_survives(cluster: &Cluster, times: usize, disturb: impl Fn(usize)) {
    let sent_again = || cluster.metric_sum(SENT_AGAIN).expect("metrics");
    let pipelines = pipelines(cluster, u64::MAX);
    await_rounds(&pipelines, 4).expect("service");
    let before = sent_again();
    for number in 0..times {
        await_rounds(&pipelines, 4).expect("service");
        disturb(number);
    }
    await_rounds(&pipelines, 4).expect("service");
    let again = sent_again() - before;
    let order = order(pipelines, true);
    progress::line(format!("{again} were sent again"));
    order.assert_holds();
    assert!(again > 0.0, "nothing met what it was to meet");
}

#[test]
fn moves_keep_the_order_of_pipelined_sends() {
    let (cluster, first, second) = start(Cluster::steady);
    assert_order_survives(&cluster, MOVES, |number| {
        let to = [&second, &first][number % 2];
        let http = cluster.http(number % cluster.len());
        let started = (0..QUEUES).map(|queue| moves::start(&http, TOPIC, queue, to));
        let ids = started.collect::<Result<Vec<_>>>().expect("moves start");
        let moved = moves::await_ended(&http, &ids, MOVED).expect("moves end");
        time_bound!(moved.iter().all(|one| one.state == "done"), "{moved:?}");
        for (queue, _) in (0..).zip(&moved).filter(|(_, one)| one.state != "done") {
            moves::complete(&http, TOPIC, queue, to, MOVED).expect("a cancelled move is repeated");
        }
    });
}

#[test]
fn leadership_transfer_preserves_the_order_of_pipelined_sends() {
    let (cluster, group, _) = start(Cluster::steady);
    assert_order_survives(&cluster, TRANSFERS, |_| {
        hand_over(&cluster, &group).expect("another leader");
    });
}

#[test]
fn batched_forwarded_sends_are_stored_once_with_their_origin_after_leader_kill() {
    let (mut cluster, group, _) = start(Cluster::start);
    let leader = cluster.leaders().expect("leaders")[&group];
    let others: Vec<_> = (0..cluster.len()).filter(|node| *node != leader).collect();
    let pipelines = others.iter().flat_map(|node| narrow(&cluster, *node, u64::MAX));
    let pipelines: Vec<_> = pipelines.collect();
    await_rounds(&pipelines, 20).expect("service");
    cluster.kill(leader).expect("a kill");
    await_rounds(&pipelines, 20).expect("service");
    let order = order(pipelines, true);
    // After a kill no order is promised, and a send may be refused.
    assert_eq!((order.lost, order.doubled), (0, 0), "{order}");
    let again = cluster.metric_sum(SENT_AGAIN).expect("metrics");
    assert!(again > 0.0, "no send met the kill");

    let mut client = cluster.client(others[0]).expect("a client");
    let (mut hosts, mut offset) = (BTreeMap::new(), 0);
    while offset < client.max_offset(TOPIC, 0).expect("the end") {
        let pulled = client
            .call_idempotent(pull_request(TOPIC, 0, offset, SERVED))
            .expect("a pull");
        assert_eq!(pulled.code, 0, "{pulled:?}");
        for stored in message::records(&pulled.body).map(|record| record.expect("a message")) {
            let name = stored.body.split(|byte| *byte == b' ').next().expect("a name");
            let name = String::from_utf8_lossy(name).into_owned();
            let first_host = *hosts.entry(name.clone()).or_insert(stored.born_host);
            assert_eq!(stored.born_host, first_host, "sent by {name}");
            offset += 1;
        }
    }
    // Connections to different nodes can have the same port. A name begins with its node.
    let connections = hosts.iter().map(|(name, host)| (name.split('.').next(), host));
    assert_eq!(connections.collect::<BTreeSet<_>>().len(), others.len() * NARROW);
}

/// Has the next node lead.
fn hand_over(cluster: &Cluster, group: &str) -> Result<()> {
    let leader = *cluster.leaders()?.get(group).context("a leader")?;
    let next = (leader + 1) % cluster.len();
    let wanted = json!({ "node": cluster.nodes()[next].name });
    let path = format!("/v1/groups/{group}/leader");
    wait::until(&format!("node {next} leads"), SERVED, || {
        let (status, _) = cluster.http(next).post(&path, &wanted)?;
        Ok((status == 200).then_some(()))
    })
}
