//! Creates a link through the admin API, waits for its mirror, and sends and reads on either side.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message::{self, StoredMessage};
use flotilla_api::names::TOOLS_CONSUMER;
use flotilla_api::remoting::codes::response::{PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY};
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::Value;

use crate::client::{self, Client, SUCCESS, expect, number};
use crate::cluster::Cluster;
use crate::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use crate::http::Http;
use crate::java::{Java, VERSIONS};
use crate::{grpc_flows, packages, wait};

/// The name of the link that these functions use.
pub const LINK: &str = "old";
pub const PATH: &str = "/v1/links/old";
/// The name of the task that [`grpc`] starts.
pub const TASK: &str = "task";
/// Covers the survey of the source, which runs every 10 s.
const SOON: Duration = Duration::from_secs(60);

/// Creates the link or replaces its settings, and returns its status.
pub fn put(http: &Http, settings: &Value) -> Result<Value> {
    http.put_ok(PATH, settings)
}

/// Returns a topic's part of the link's status.
pub fn topic(http: &Http, topic: &str) -> Result<Value> {
    let link = http.get_ok(PATH)?;
    let mut topics = link["topics"].as_array().into_iter().flatten();
    let found = topics.find(|row| row["topic"] == topic).cloned();
    found.with_context(|| format!("the link has no topic {topic}: {link}"))
}

/// Waits until a field of a topic's status has this value, and returns that status.
pub fn await_topic(http: &Http, name: &str, field: &str, value: impl Into<Value>) -> Result<Value> {
    let value = value.into();
    wait::until(&format!("{field} of topic {name} is {value}"), SOON, || {
        let row = topic(http, name)?;
        ensure!(row[field] == value, "{row}");
        Ok(Some(row))
    })
}

/// Waits until deleting the link is refused for all these reasons.
pub fn await_refusal(http: &Http, reasons: &[&str], limit: Duration) -> Result<()> {
    wait::until("the link stays", limit, || {
        let answer = http.request("DELETE", PATH, None)?;
        assert_ne!(answer.status, 200, "the link was deleted");
        ensure!(
            reasons.iter().all(|reason| answer.text.contains(reason)),
            "{}",
            answer.text
        );
        Ok(Some(()))
    })
}

/// Waits until the queues of a topic end at these offsets.
pub fn await_ends(http: &Http, name: &str, ends: &[i64]) -> Result<()> {
    wait::until(&format!("the queues of {name} end at {ends:?}"), SOON, || {
        let queues = http.get_ok(&format!("/v1/topics/{name}/queues"))?;
        let queues = queues["queues"].as_array().into_iter().flatten();
        let found: Vec<i64> = queues.map(|queue| queue["max_offset"].as_i64().unwrap_or(-1)).collect();
        ensure!(found == ends, "they end at {found:?}: {:?}", http.get(PATH));
        Ok(Some(()))
    })
}

/// Builds a pull for the consumer group of tools, which gets messages on both sides of a link.
pub fn pull_request(topic: &str, queue: u32, offset: i64, timeout: Duration) -> RemotingCommand {
    let mut request = client::pull_request(topic, queue.into(), offset, timeout);
    request.fields.set("consumerGroup", TOOLS_CONSUMER);
    request
}

/// Decodes the messages of a pull response.
pub fn pulled(response: &RemotingCommand) -> Result<Vec<StoredMessage>> {
    expect(response, &[SUCCESS, PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY])?;
    let records = message::records(&response.body);
    records.map(|record| Ok(record?.to_owned())).collect()
}

/// Reads all messages that a queue has now.
pub fn read(client: &mut Client, topic: &str, queue: u32) -> Result<Vec<StoredMessage>> {
    let (mut from, end) = (client.min_offset(topic, queue)?, client.max_offset(topic, queue)?);
    let mut messages = Vec::new();
    while from < end {
        from = wait::until(&format!("{topic} {queue} from {from} to {end}"), SOON, || {
            let response = client.call_idempotent(pull_request(topic, queue, from, Duration::ZERO))?;
            let next = number(&response, "nextBeginOffset")?;
            messages.extend(pulled(&response)?);
            Ok((next > from).then_some(next))
        })?;
    }
    Ok(messages)
}

/// Fails unless a copy has the same messages at the same offsets. Only the place in the cluster may differ.
pub fn ensure_copied(originals: &[StoredMessage], copies: &[StoredMessage]) -> Result<()> {
    for (original, copy) in originals.iter().zip(copies) {
        let expected = StoredMessage {
            queue: copy.queue,
            position: copy.position,
            store_host: copy.store_host,
            prepared_transaction_offset: 0,
            ..original.clone()
        };
        ensure!(*copy == expected, "{original:?} was copied as {copy:?}");
    }
    ensure!(
        originals.len() == copies.len(),
        "{} of {} messages were copied",
        copies.len(),
        originals.len()
    );
    Ok(())
}

/// Kills the leader of a topic's first queue, and starts it again.
pub fn restart_leader(cluster: &mut Cluster, topic: &str) -> Result<()> {
    let leader = cluster.queue_leader(topic, 0)?;
    cluster.kill(leader)?;
    cluster.launch(leader)?;
    cluster.await_whole()
}

/// Sends numbered messages with the official remoting producer; see `EveryKind.java`.
pub fn official_send(home: &Path, name_server: &str, topic: &str, numbers: Range<u32>) -> Result<()> {
    let properties = [
        ("namesrv", name_server.to_owned()),
        ("topic", topic.to_owned()),
        ("from", numbers.start.to_string()),
        ("to", numbers.end.to_string()),
    ];
    packages::run(&mut Java::build(VERSIONS[1])?.command("EveryKind", home, &properties)?)
}

/// Returns the gRPC addresses of all nodes, formatted for the Java client.
pub fn grpc_addresses(cluster: &Cluster) -> String {
    let addresses: Vec<String> = (0..cluster.len())
        .map(|node| grpc_flows::address(cluster, node))
        .collect();
    addresses.join(";")
}

/// Starts the official gRPC client for Java with one task, and waits until that has printed `word` so many times.
pub fn grpc(home: &Path, address: &str, task: &str, word: &str, times: usize) -> Result<GrpcClient> {
    let client = Program::install(Language::Java)?.start(home, address, None)?;
    client.tell(&format!("{task} as={TASK} {}", long_timeout()))?;
    client.await_told(TASK, word, times, SOON)?;
    Ok(client)
}

/// Waits until a consumer of [`grpc`] has received exactly `count` different bodies, and returns them.
pub fn await_received(consumer: &GrpcClient, count: usize) -> Result<BTreeSet<String>> {
    wait::until(&format!("the gRPC consumer has {count} messages"), 2 * SOON, || {
        let bodies: BTreeSet<String> = consumer.got(TASK).into_iter().map(|got| got.body).collect();
        ensure!(
            bodies.len() == count,
            "it has {}, up to {:?}",
            bodies.len(),
            bodies.last()
        );
        Ok(Some(bodies))
    })
}

/// Reads `count` messages from the start of a topic with the official lite pull consumer. Returns messages per second.
pub fn official_read_rate(java: &Java, home: &Path, name_server: &str, topic: &str, count: u64) -> Result<f64> {
    let properties = [
        ("namesrv", name_server.to_owned()),
        ("topic", topic.to_owned()),
        ("count", count.to_string()),
    ];
    let output = java
        .command("Backlog", home, &properties)?
        .output()
        .context("run java")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rate = text.lines().find_map(|line| line.strip_prefix("rate ")?.parse().ok());
    rate.with_context(|| format!("{text}{}", String::from_utf8_lossy(&output.stderr)))
}
