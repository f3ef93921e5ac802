//! Tests official push consumers in pop mode, with more consumers than queues. Every message is consumed, a failed one
//! is redelivered with a growing count, and a leader failure or queue move duplicates only in-flight messages.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::response::SERVICE_NOT_AVAILABLE;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{SUCCESS, expect, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::moves;
use flotilla_e2e::pop::Popper;
use flotilla_e2e::pop_consumers::{Got, PopConsumers};
use flotilla_e2e::progress;
use flotilla_e2e::{retry, time_bound, wait};

const GROUP: &str = "java-poppers";
const QUEUES: u32 = 2;
const MEMBERS: u32 = 4;
/// What a member has not acknowledged comes back after so long.
const INVISIBLE: Duration = Duration::from_secs(15);
/// Messages of one pop.
const BATCH: usize = 32;
const CONSUMED_WITHIN: Duration = Duration::from_secs(60);
/// The first failure is put off by 10 s, the second by 30 s; a dead node is left for another after 30 s.
const ALL_WITHIN: Duration = Duration::from_secs(180);
const MOVED_WITHIN: Duration = Duration::from_secs(30);

/// The first line that can pop: 4.9 cannot.
fn java() -> Result<Java> {
    let version = VERSIONS.iter().find(|version| version.starts_with('5'));
    Java::build(version.context("a 5.x client")?)
}

fn start(cluster: &Cluster, topic: &str) -> Result<PopConsumers> {
    Popper::over(cluster.client(1)?).set_mode(topic, GROUP, "POP")?;
    let properties = [
        ("namesrv", cluster.name_servers()),
        ("topic", topic.to_owned()),
        ("group", GROUP.to_owned()),
        ("members", MEMBERS.to_string()),
        ("invisible.ms", INVISIBLE.as_millis().to_string()),
    ];
    PopConsumers::start(&java()?, &cluster.folder().join("poppers"), &properties)
}

/// Sends messages numbered so, every tenth of which fails once and every fiftieth twice; how often each is to come.
fn send(cluster: &Cluster, topic: &str, numbers: std::ops::Range<u32>) -> Result<BTreeMap<String, u32>> {
    let mut client = cluster.client(0)?;
    let mut sent = BTreeMap::new();
    for number in numbers {
        let fails = match number {
            number if number % 50 == 0 => 2,
            number if number % 10 == 0 => 1,
            _ => 0,
        };
        let body = format!("fail-{fails}-{number}");
        let request = send_request(topic, (number % QUEUES).into(), body.clone());
        // During an election a node refuses the send and stores nothing.
        let is_refused = |response: &RemotingCommand| response.code == SERVICE_NOT_AVAILABLE;
        expect(
            &retry::while_transient(|| client.call(request.clone()), is_refused)?,
            &[SUCCESS],
        )?;
        sent.insert(body, fails + 1);
    }
    Ok(sent)
}

/// Deliveries of each message, by the count each came with.
fn deliveries(got: &[Got]) -> BTreeMap<&str, Vec<u32>> {
    let mut all: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for got in got {
        all.entry(&got.body).or_default().push(got.reconsume_times);
    }
    all
}

/// Waits until each message was consumed with success; how many deliveries there were beyond what had to be.
fn await_consumed(consumers: &PopConsumers, sent: &BTreeMap<String, u32>) -> Result<usize> {
    let missing = |got: &[Got]| {
        let deliveries = deliveries(got);
        let missing = sent.iter().filter(|(body, times)| {
            let last = deliveries.get(body.as_str()).and_then(|counts| counts.iter().max());
            last.is_none_or(|last| last + 1 < **times)
        });
        missing.count()
    };
    wait::until("every message is consumed", ALL_WITHIN, || {
        Ok((missing(&consumers.got()) == 0).then_some(()))
    })
    .with_context(|| format!("{} of {} are missing", missing(&consumers.got()), sent.len()))?;
    // Whatever would come twice had the time to.
    std::thread::sleep(INVISIBLE + Duration::from_secs(3));
    let got = consumers.got();
    let mut more = 0;
    for (body, counts) in deliveries(&got) {
        let expected = sent.get(body).with_context(|| format!("{body} was never sent"))?;
        ensure!(
            counts.windows(2).all(|pair| pair[0] < pair[1]),
            "{body} came with {counts:?}"
        );
        more += counts.len().saturating_sub(*expected as usize);
    }
    Ok(more)
}

#[test]
fn failed_messages_are_redelivered_and_others_are_delivered_once() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    let topic = "java-pops";
    cluster.http(0).create_topic(topic, QUEUES).expect("topic");
    let mut sent = send(&cluster, topic, 0..100).expect("send");
    let consumers = start(&cluster, topic).expect("consumers start");
    sent.extend(send(&cluster, topic, 100..400).expect("send"));
    let more = await_consumed(&consumers, &sent).expect("all consumed");
    // A stall can time out the pops and acknowledgements that are in flight.
    assert!(more <= MEMBERS as usize * BATCH, "{more} came again");
    time_bound!(more == 0, "{more} came again");
    let members: std::collections::BTreeSet<u32> = consumers.got().iter().map(|got| got.member).collect();
    assert!(
        members.len() > QUEUES as usize,
        "members beyond the queues consume, too: {members:?}"
    );
    for queue in 0..QUEUES {
        let offset = cluster.client(2).expect("connect").consumer_offset(GROUP, topic, queue);
        assert_eq!(
            offset.expect("offset"),
            Some(200),
            "all of queue {queue} is acknowledged"
        );
    }
}

#[test]
fn move_and_leader_failover_redeliver_only_in_flight_messages() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let topic = "java-pops-on";
    moves::topic_in(&cluster.http(0), topic, QUEUES, "g2").expect("topic");
    let consumers = start(&cluster, topic).expect("consumers start");
    let mut sent = send(&cluster, topic, 0..200).expect("send");
    let id = moves::start(&cluster.http(0), topic, 0, "g3").expect("a move");
    sent.extend(send(&cluster, topic, 200..300).expect("send"));
    let ended = moves::await_ended(&cluster.http(0), &[id], MOVED_WITHIN).expect("ended");
    assert_eq!(ended[0].state, "done");
    wait::until("half is consumed", CONSUMED_WITHIN, || {
        Ok((deliveries(&consumers.got()).len() > 150).then_some(()))
    })
    .expect("consumers go on");
    let leader = cluster.leader_but_first("g2").expect("leader");
    cluster.kill(leader).expect("kill");
    wait::until("a new leader", CONSUMED_WITHIN, || {
        Ok(cluster.client(0)?.max_offset(topic, 1).ok())
    })
    .expect("another leader");
    sent.extend(send(&cluster, topic, 300..500).expect("send"));
    let more = await_consumed(&consumers, &sent).expect("all consumed");
    progress::line(format!("{more} deliveries more than had to be"));
    assert!(more <= MEMBERS as usize * BATCH, "{more} came again");
}
