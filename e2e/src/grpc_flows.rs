//! Runs a producer and a consumer of an official gRPC client during cluster faults, and checks their output.
//!
//! The client retains no messages. The test keeps two short lines per message, about 6 MB per flow and hour.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::grpc_clients::{GrpcClient, long_timeout};
use crate::requests::consumer_group_request;
use crate::{moves, wait};

/// Number of queues of every topic created here.
pub const QUEUES: u32 = 4;
/// More than there are queues, so that every queue has one and some share theirs.
const MESSAGE_GROUPS: usize = 6;
/// About ten messages a second.
const PAUSE_MS: u32 = 100;
const DELAY_MS: u32 = 5_000;

/// Returns the gRPC address of a node.
pub fn address(cluster: &Cluster, node: usize) -> String {
    format!("127.0.0.1:{}", cluster.nodes()[node].ports.grpc)
}

/// Creates a topic for messages of type `kind`. With `raft_group`, all queues start in that group but may move.
pub fn topic(cluster: &Cluster, name: &str, kind: &str, raft_group: Option<&str>) -> Result<()> {
    let settings = json!({ "queues": QUEUES, "type": kind });
    moves::create_topic_with(&cluster.http(0), name, settings, raft_group)
}

/// Creates a consumer group that starts at the first message.
pub fn group(cluster: &Cluster, name: &str, topic: &str, settings: &Value) -> Result<()> {
    let mut client = cluster.client(0)?;
    let create = consumer_group_request(name, settings.clone());
    client.call_ok(create).with_context(|| format!("group {name}"))?;
    for queue in 0..QUEUES {
        client.set_consumer_offset(name, topic, queue, 0)?;
    }
    Ok(())
}

/// The type of a flow's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Plain ones.
    Normal,
    /// In message groups, for a consumer group that consumes in order.
    Fifo,
    /// Due some seconds later.
    Delay,
    /// Half messages that the checker commits, so that some are always undecided.
    Transaction,
}

#[derive(Debug)]
pub struct Flow {
    /// The name of its topic, its consumer group and its producer's task.
    pub name: String,
    /// The name of its consumer's task.
    pub consumer: String,
    kind: Kind,
}

impl Flow {
    /// Creates the topic and consumer group, and starts both tasks.
    pub fn start(cluster: &Cluster, client: &mut GrpcClient, kind: Kind, raft_group: Option<&str>) -> Result<Self> {
        Self::start_with(
            cluster,
            client,
            kind,
            raft_group,
            &format!("pause={PAUSE_MS} {}", long_timeout()),
        )
    }

    /// Like `start`, with extra parameters for both tasks, including the producer's `pause`.
    pub fn start_with(
        cluster: &Cluster,
        client: &GrpcClient,
        kind: Kind,
        raft_group: Option<&str>,
        more: &str,
    ) -> Result<Self> {
        let (type_name, words) = match kind {
            Kind::Normal => ("normal", String::new()),
            Kind::Fifo => ("fifo", format!(" groups={MESSAGE_GROUPS}")),
            Kind::Delay => ("delay", format!(" delay={DELAY_MS}")),
            Kind::Transaction => ("transaction", " end=check".to_owned()),
        };
        let name = format!("{}-flow-{type_name}", client.language.name());
        let consumer = format!("{name}-consumer");
        topic(cluster, &name, type_name, raft_group)?;
        let settings = json!({ "consumeMessageOrderly": kind == Kind::Fifo });
        group(cluster, &name, &name, &settings)?;
        let verb = client.language.consumer();
        client.tell(&format!("{verb} as={consumer} topic={name} group={name} {more}"))?;
        let count = i32::MAX;
        client.tell(&format!("send as={name} topic={name} count={count} {more}{words}"))?;
        Ok(Self { name, consumer, kind })
    }

    /// Waits until the consumer runs and ten more messages are acknowledged.
    pub fn await_more(&self, client: &GrpcClient, limit: Duration) -> Result<()> {
        client.await_told(&self.consumer, "ready", 1, limit)?;
        let before = client.told(&self.name, "sent").len();
        client.await_told(&self.name, "sent", before + 10, limit)
    }

    /// Stops sending. The producer stays alive, because it may still receive transaction checks.
    pub fn stop(&self, client: &mut GrpcClient) -> Result<()> {
        client.tell(&format!("stop as={}", self.name))
    }

    /// Returns a summary of the counts so far.
    pub fn counts(&self, client: &GrpcClient) -> String {
        let [sent, refused] = ["sent ", "refused "].map(|word| client.told(&self.name, word).len());
        let got = client.got(&self.consumer);
        let bodies: HashSet<&str> = got.iter().map(|got| got.body.as_str()).collect();
        format!(
            "{}: {sent} acknowledged, {refused} failed, {} got, {} deliveries again",
            self.name,
            bodies.len(),
            got.len() - bodies.len()
        )
    }

    /// Checks, after [`Flow::stop`], that every acknowledged message arrived with its id, that no unsent message
    /// arrived, and that the first deliveries of each message group are in order.
    pub fn check(&self, client: &GrpcClient, limit: Duration) -> Result<()> {
        client.await_told(&self.name, "stopped", 1, limit)?;
        let [sent, refused] = ["sent ", "refused "].map(|word| client.told(&self.name, word));
        let sent: HashMap<&str, &str> = sent.iter().filter_map(|line| line.split_once(' ')).collect();
        let refused: HashSet<&str> = refused.iter().filter_map(|line| line.split(' ').next()).collect();
        ensure!(!sent.is_empty(), "{}: nothing was acknowledged", self.name);
        let got = wait::until(&format!("{}: all that was acknowledged", self.name), limit, || {
            let got = client.got(&self.consumer);
            let bodies: HashSet<&str> = got.iter().map(|got| got.body.as_str()).collect();
            let missing: Vec<&str> = sent.keys().copied().filter(|body| !bodies.contains(body)).collect();
            let some = &missing[..missing.len().min(20)];
            ensure!(missing.is_empty(), "{} are missing, such as {some:?}", missing.len());
            Ok(Some(got))
        })?;
        let mut numbers = Vec::new();
        for one in &got {
            // A send that failed may be stored all the same, and at any later time: it has no place in the order.
            let Some(id) = sent.get(one.body.as_str()) else {
                ensure!(refused.contains(one.body.as_str()), "nobody sent {one:?}");
                continue;
            };
            ensure!(*id == one.id, "{one:?} was sent as {id}");
            let (_, number) = one.body.rsplit_once('-').context("a body with a number")?;
            numbers.push(number.parse::<usize>()?);
        }
        if self.kind == Kind::Fifo {
            let late = overtaken(&numbers);
            ensure!(late.is_empty(), "{}: later messages came before {late:?}", self.name);
        }
        Ok(())
    }
}

/// The numbers whose first delivery came after that of a higher number of their message group.
fn overtaken(deliveries: &[usize]) -> Vec<usize> {
    let mut seen = HashSet::new();
    let mut highest = [0; MESSAGE_GROUPS];
    let mut late = Vec::new();
    for &number in deliveries {
        let of_group = &mut highest[number % MESSAGE_GROUPS];
        if seen.insert(number) && number < *of_group {
            late.push(number);
        }
        *of_group = number.max(*of_group);
    }
    late
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_checked_only_for_first_deliveries_within_a_message_group() {
        assert!(overtaken(&[1, 0, 6, 0, 6, 18, 7]).is_empty());
        assert_eq!(overtaken(&[0, 12, 1, 6, 6]), [6]);
    }
}
