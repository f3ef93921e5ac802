//! Row Q3: the time of a scrape of `/metrics` with many topics and consumer groups.
//!
//! Every consumer group is behind in every queue of its topic, with messages in flight, and the groups of a topic are at
//! different offsets. So a node must look up the age of two messages for each series of lag.

use std::time::{Duration, Instant};

use flotilla_api::names::AUTO_CREATE_TOPIC;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pull::{PullMessageHeader, SYS_COMMIT_OFFSET, SYS_SUBSCRIPTION};
use flotilla_api::remoting::headers::send::SendMessageHeader;
use serde_json::json;

use super::cluster::{LocalCluster, NODES};
use super::consumer_groups::group_name;
use super::row::{Goal, MatrixRow};
use crate::consume::pull_header;
use crate::local::wait::poll;
use crate::statistics;
use crate::stream::{RemotingClient, connect_remoting};
use crate::target::resolve;

const TOPICS: u32 = 2_000;
const GROUPS: u32 = 5_000;
/// The default of `policy.default_queues`.
const QUEUES: i32 = 8;
/// A committed and a pulled offset for each consumer group of a topic, and a message before and after them.
const MESSAGES_PER_QUEUE: u32 = 2 * GROUPS.div_ceil(TOPICS) + 2;
const SCRAPES: usize = 7;
/// Requests in flight while the row is set up.
const WINDOW: usize = 128;
const TIMEOUT: Duration = Duration::from_secs(30);
const SETUP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Measures the mean time of a scrape of one node.
pub(super) fn many_groups(cluster: &LocalCluster, raft_groups: usize) -> anyhow::Result<MatrixRow> {
    cluster.wait_until_balanced(raft_groups)?;
    for topic in 0..TOPICS {
        cluster.create_topic(&topic_name(topic), &json!({ "queues": QUEUES }))?;
    }
    (0..GROUPS).try_for_each(|group| cluster.create_consumer_group(&group_name(group)))?;
    // The connections stay open, because only the pulls of connected clients count as in flight.
    let mut clients = Vec::new();
    for node in 0..NODES {
        clients.push(connect_remoting(resolve(&cluster.remoting(node))?, TIMEOUT)?);
    }
    let queues = |count: u32| (0..count).flat_map(|number| (0..QUEUES).map(move |queue| (number, queue)));
    for _ in 0..MESSAGES_PER_QUEUE {
        call_all(&mut clients, queues(TOPICS).map(|(topic, queue)| send(topic, queue)))?;
    }
    call_all(&mut clients, queues(GROUPS).map(|(group, queue)| pull(group, queue)))?;
    await_groups(cluster)?;
    let (mut times, mut bytes) = (Vec::new(), 0);
    for _ in 0..SCRAPES {
        let start = Instant::now();
        bytes = scrape_all(cluster)?.iter().map(String::len).sum();
        times.push(start.elapsed().as_secs_f64() * 1_000.0 / NODES as f64);
    }
    let median = statistics::median(&times).unwrap_or(f64::NAN);
    Ok(MatrixRow {
        details: [("scrape_mib", (bytes / NODES) as f64 / f64::from(1 << 20))].into(),
        ..MatrixRow::new("Q3", "ms a scrape", Goal::AtMost(500.0), vec![median])
    })
}

fn topic_name(topic: u32) -> String {
    format!("flotilla_bench_topic_{topic}")
}

fn send(topic: u32, queue: i32) -> RemotingCommand {
    let mut command = RemotingCommand::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; 128]);
    let header = SendMessageHeader {
        producer_group: "flotilla_bench",
        topic: &topic_name(topic),
        default_topic: AUTO_CREATE_TOPIC,
        default_topic_queues: QUEUES,
        queue,
        ..SendMessageHeader::default()
    };
    header.encode(&mut command.fields, true);
    command
}

/// Commits the consumer group's offset, and pulls the message there.
fn pull(group: u32, queue: i32) -> RemotingCommand {
    // A pull does not commit offset 0.
    let offset = i64::from(1 + 2 * (group / TOPICS));
    let mut command = RemotingCommand::request(request::PULL_MESSAGE);
    let (name, topic) = (group_name(group), topic_name(group % TOPICS));
    let header = PullMessageHeader {
        sys_flag: SYS_COMMIT_OFFSET | SYS_SUBSCRIPTION,
        commit_offset: offset,
        ..pull_header(&name, &topic, queue, offset)
    };
    header.encode(&mut command.fields);
    command
}

/// Sends the requests, spread over the nodes. Fails unless all succeed.
fn call_all(clients: &mut [RemotingClient], requests: impl Iterator<Item = RemotingCommand>) -> anyhow::Result<()> {
    let requests: Vec<RemotingCommand> = requests.collect();
    for (window, node) in requests.chunks(WINDOW).zip((0..clients.len()).cycle()) {
        for request in window {
            clients[node].send(request.clone())?;
        }
        for request in window {
            let reply = clients[node].receive(TIMEOUT)?;
            anyhow::ensure!(
                reply.code == response::SUCCESS,
                "request {} failed with response code {}: {}",
                request.code,
                reply.code,
                reply.remark.unwrap_or_default()
            );
        }
    }
    Ok(())
}

fn scrape_all(cluster: &LocalCluster) -> anyhow::Result<Vec<String>> {
    (0..NODES).map(|node| cluster.metrics(node)).collect()
}

/// Waits until the nodes know the lag in every queue of every consumer group, whether they report or omit it.
fn await_groups(cluster: &LocalCluster) -> anyhow::Result<()> {
    let wanted = GROUPS as usize * QUEUES as usize;
    let count = |line: &str| match line.strip_prefix("flotilla_consumer_lag_omitted_series ") {
        Some(omitted) => omitted.parse().unwrap_or(0),
        None => usize::from(line.starts_with("flotilla_consumer_lag{")),
    };
    let count_all = || {
        Ok(scrape_all(cluster)?
            .iter()
            .flat_map(|page| page.lines())
            .map(count)
            .sum::<usize>())
    };
    let found = poll(SETUP_TIMEOUT, POLL_INTERVAL, count_all, |found| *found >= wanted)?;
    anyhow::ensure!(found >= wanted, "the nodes know {found} of {wanted} series of lag");
    Ok(())
}
