//! Idle long polls cost other consumers and metadata changes nothing.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_api::remoting::codes::response::SUCCESS;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{Client, expect, pull_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::pop::PopAsk;
use flotilla_e2e::resources::Usage;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{moves, time_bound, wait};
use serde_json::json;

use super::{NODE_MEMORY, ensure_within_memory, median, milliseconds, report};
use crate::alone;

const IDLE: &str = "idle";
const BUSY: &str = "busy";
/// The longest long poll. A measurement must end before the idle ones do.
const POLL: Duration = Duration::from_secs(20);
const POLLS_PER_CONNECTION: usize = 500;

fn idle_pull() -> RemotingCommand {
    pull_request(IDLE, 0, 0, POLL)
}

fn idle_pop() -> RemotingCommand {
    let mut ask = PopAsk::new(IDLE, "poppers");
    ask.poll = POLL;
    ask.request()
}

fn long_polls(cluster: &Cluster, node: usize) -> Result<usize> {
    let used = cluster
        .http(node)
        .metrics()?
        .get("flotilla_budget_used", &[("budget", "long_polls")]);
    Ok(used.context("no metric of long polls")? as usize)
}

/// Measures something beside `count` long polls that are sent to `node`, and wait at `server`.
fn beside(
    cluster: &Cluster,
    (node, server): (usize, usize),
    (count, request): (usize, fn() -> RemotingCommand),
    measure: impl FnOnce() -> Result<f64>,
) -> Result<f64> {
    let mut clients: Vec<Client> = Vec::new();
    for first in (0..count).step_by(POLLS_PER_CONNECTION) {
        let (mut client, end) = (cluster.client(node)?, count.min(first + POLLS_PER_CONNECTION));
        (first..end).try_for_each(|_| client.ask(request()).map(drop))?;
        clients.push(client);
    }
    // On a stalled machine the first ones may expire before the last ones arrive.
    let mut most = 0;
    let parked = wait::at_most("all wait", POLL, || {
        most = most.max(long_polls(cluster, server)?);
        Ok((most >= count).then_some(()))
    });
    time_bound!(
        parked.is_ok(),
        "at most {most} of {count} long polls waited: {parked:?}"
    );
    let measured = measure()?;
    time_bound!(
        long_polls(cluster, server)? >= count,
        "the long polls ended before the measurement"
    );
    drop(clients);
    wait::until("none waits", 2 * POLL, || {
        Ok((long_polls(cluster, server)? == 0).then_some(()))
    })?;
    Ok(measured)
}

/// Returns the median time from a send until a waiting pull has the message.
fn delivery_ms(cluster: &Cluster, node: usize) -> Result<f64> {
    let (mut producer, mut consumer, mut times) = (cluster.client(node)?, cluster.client(node)?, Vec::new());
    let first = producer.max_offset(BUSY, 0)?;
    for offset in first..first + 100 {
        let pull = consumer.ask(pull_request(BUSY, 0, offset, POLL))?;
        // Lets the pull reach the leader first. One that arrives after the send still gets the message.
        std::thread::sleep(Duration::from_millis(5));
        let begun = Instant::now();
        producer.send(BUSY, 0, "news")?;
        expect(&consumer.answer(pull)?, &[SUCCESS])?;
        times.push(milliseconds(begun.elapsed()));
    }
    Ok(median(times))
}

#[test]
fn idle_long_polls_do_not_delay_a_delivery_at_a_node_without_a_replica() -> Result<()> {
    let _alone = alone();
    let mut cluster = Shape::of(4).controllers(1).fixed_replicas().steady_leaders().start()?;
    cluster.limit_memory(NODE_MEMORY)?;
    cluster.await_preferred_leaders()?;
    for topic in [IDLE, BUSY] {
        moves::topic_in(&cluster.http(0), topic, 1, "g1")?;
    }
    // The fourth node joined after g1 was created, unless it was among the first three to register.
    let places = (cluster.node_without_replica("g1")?, cluster.leader("g1")?);
    let many = sized(3_000, 20_000);
    for (kind, request) in [("pulls", idle_pull as fn() -> _), ("pops", idle_pop)] {
        let measure = |count| beside(&cluster, places, (count, request), || delivery_ms(&cluster, places.0));
        let what = format!("delivery beside 300 and {many} idle {kind}");
        report(&what, "ms", (measure(300)?, measure(many)?), 2.0);
    }
    ensure_within_memory(&cluster)
}

#[test]
fn idle_long_polls_do_not_slow_down_the_creation_of_consumer_groups() -> Result<()> {
    let _alone = alone();
    let mut cluster = Shape::of(1).start()?;
    // A node of 1 GiB has memory for about 31,000 long polls.
    cluster.limit_memory(2 * NODE_MEMORY)?;
    let (http, usage) = (cluster.http(0), Usage::of(&cluster, "n1")?);
    http.create_topic(IDLE, 1)?;
    let (few, groups) = sized((400, 20), (4_000, 300));
    for (kind, request) in [("pulls", idle_pull as fn() -> _), ("pops", idle_pop)] {
        let measure = |count| {
            beside(&cluster, (0, 0), (count, request), || {
                let before = usage.cpu_time()?;
                for number in 0..groups {
                    http.put_ok(&format!("/v1/consumer-groups/{kind}-{count}-{number}"), &json!({}))?;
                }
                Ok(milliseconds(usage.cpu_time()? - before) / f64::from(groups))
            })
        };
        let what = format!(
            "CPU time per new consumer group beside {few} and {} idle {kind}",
            10 * few
        );
        report(&what, "ms", (measure(few)?, measure(10 * few)?), 2.0);
    }
    ensure_within_memory(&cluster)
}
