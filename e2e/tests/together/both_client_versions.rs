//! Java clients of both versions share one consumer group on a topic with 16 queues across all Raft groups. They see
//! the same queues, divide them, and consume every message once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{SUCCESS, expect};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::{Java, Load, VERSIONS};
use flotilla_e2e::progress;
use flotilla_e2e::{time_bound, wait};
use serde_json::Value;

const TOPIC: &str = "mixed";
const QUEUES: u32 = 16;
const GROUP: &str = "mixed";
const ACKS: u64 = 2_000;
/// Each waits for its answer, which takes long on a busy machine.
const SENDERS: usize = 16;
const SHARED_WITHIN: Duration = Duration::from_secs(40);
const CONSUMED_WITHIN: Duration = Duration::from_secs(60);

/// A consumer of one version, and senders if wanted.
fn start(cluster: &Cluster, version: &str, group: &str, senders: usize) -> Result<(Load, PathBuf)> {
    let java = Java::build(version)?;
    let home = tempfile::tempdir_in(cluster.folder())?.keep();
    let history = home.join("history.jsonl");
    let properties = [
        ("namesrv", cluster.name_servers()),
        ("topic", TOPIC.to_owned()),
        ("group", group.to_owned()),
        ("ordered", "0".to_owned()),
        ("plain", senders.to_string()),
    ];
    Ok((java.load(&home, &history, &properties)?, history))
}

/// Queue and offset of everything a consumer received.
fn received(history: &Path) -> Result<Vec<(u64, u64)>> {
    let text = std::fs::read_to_string(history)?;
    let mut received = Vec::new();
    for line in text.lines() {
        let event: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        if event["op"] == "receive" {
            let number = |name: &str| event[name].as_u64().with_context(|| format!("{name} in {line}"));
            received.push((number("queue")?, number("offset")?));
        }
    }
    Ok(received)
}

/// The queues of the topic that a member says it holds.
fn held(cluster: &Cluster, client_id: &str) -> Result<BTreeSet<u64>> {
    let question = RemotingCommand::request(request::GET_CONSUMER_RUNNING_INFO)
        .with_field("consumerGroup", GROUP)
        .with_field("clientId", client_id)
        .with_field("jstackEnable", "false");
    let answer = cluster.client(0)?.call(question)?;
    expect(&answer, &[SUCCESS])?;
    // The whole is no JSON, for queues are keys in it. Each queue by itself is.
    let innermost = std::str::from_utf8(&answer.body)?.split('{').filter_map(|rest| {
        let (fields, _) = rest.split_once('}')?;
        serde_json::from_str::<Value>(&format!("{{{fields}}}")).ok()
    });
    let of_topic = innermost.filter(|object| object["topic"] == TOPIC);
    Ok(of_topic.filter_map(|queue| queue["queueId"].as_u64()).collect())
}

fn run(cluster: &Cluster) -> Result<()> {
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let consumers = VERSIONS
        .iter()
        .map(|version| start(cluster, version, GROUP, 0))
        .collect::<Result<Vec<_>>>()?;
    // Both share the queues before the first message, so that nothing is consumed twice by handing over.
    let members: [String; 2] = wait::until("both are members", SHARED_WITHIN, || {
        let members = cluster.http(0).members(GROUP)?.into_iter();
        let ids = members.filter_map(|member| member["client_id"].as_str().map(str::to_owned));
        Ok(<[String; 2]>::try_from(ids.collect::<Vec<_>>()).ok())
    })?;
    wait::until("each holds half of the queues", SHARED_WITHIN, || {
        let (one, other) = (held(cluster, &members[0])?, held(cluster, &members[1])?);
        let halves = [one.len(), other.len()] == [QUEUES as usize / 2; 2];
        ensure!(halves && one.is_disjoint(&other), "they hold {one:?} and {other:?}");
        Ok(Some(()))
    })?;
    let (mut sender, _) = start(cluster, VERSIONS[0], "sender", SENDERS)?;
    sender.await_more_acks(ACKS, SHARED_WITHIN)?;
    sender.stop_sending(SHARED_WITHIN)?;
    let (sent, mut client) = (sender.state(), cluster.client(0)?);
    let ends = (0..QUEUES).map(|queue| Ok(u64::try_from(client.max_offset(TOPIC, queue)?)?));
    let stored = ends.sum::<Result<u64>>()?;
    // A send that timed out may be stored. A stall makes the client repeat the few sends in flight, never a tenth of all.
    let sends = sent.acked + sent.unknown;
    ensure!(
        (sent.acked..=sends + sends / 10).contains(&stored),
        "{stored} are stored of {sent:?}"
    );
    time_bound!(
        stored <= sends,
        "the client repeated sends: {stored} are stored of {sent:?}"
    );
    let all = || consumers.iter().map(|(load, _)| load.state().received).sum::<u64>();
    wait::until("everything is consumed", CONSUMED_WITHIN, || {
        Ok((all() >= stored).then_some(()))
    })?;
    sender.exit(SHARED_WITHIN)?;
    let mut owners: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    let mut once = BTreeSet::new();
    for (place, (load, history)) in consumers.into_iter().enumerate() {
        load.exit(SHARED_WITHIN)?;
        for (queue, offset) in received(&history)? {
            ensure!(
                once.insert((queue, offset)),
                "offset {offset} of queue {queue} was consumed twice"
            );
            owners.entry(queue).or_default().insert(place);
        }
    }
    let shares = [0, 1].map(|place| owners.values().filter(|owners| owners.contains(&place)).count());
    progress::line(format!("{stored} messages consumed once, queues shared {shares:?}"));
    ensure!(once.len() as u64 == stored, "{} of {stored} consumed", once.len());
    ensure!(owners.len() == QUEUES as usize, "queues with messages: {owners:?}");
    ensure!(
        owners.values().all(|owners| owners.len() == 1),
        "a queue had two owners: {owners:?}"
    );
    ensure!(shares == [QUEUES as usize / 2; 2], "shares of the queues: {shares:?}");
    Ok(())
}

#[test]
fn both_client_versions_share_a_consumer_group_and_consume_each_message_once() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    run(&cluster).expect("the run completes");
}
