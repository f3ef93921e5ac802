//! Measures the rate at which a consumer group with a delivery limit pulls and pops at all nodes, while one is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::BytesMut;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_api::{batch, message};
use flotilla_e2e::client::{expect, pull_request};
use flotilla_e2e::pop::PopAsk;
use flotilla_virtual_os as os;
use serde_json::json;
use tokio::time::sleep;

use super::driver::{self, Driver, ms};
use super::traffic::UNDISTURBED;
use crate::caller::Caller;

const GROUP: &str = "limited";
/// Messages per second.
const LIMIT: u32 = 100;
const WINDOW: Duration = Duration::from_secs(60);
/// More than one window may deliver.
const BACKLOG: usize = 7_200;
const BATCH_MESSAGES: usize = 100;
const LONG_POLL: Duration = Duration::from_secs(5);
/// The number of nodes, and of the queues of each topic.
const NODES: u16 = 3;

#[derive(Clone, Copy, Debug)]
enum Mode {
    Pull,
    Pop,
}

/// What the consumers of one case share.
#[derive(Default)]
struct Tally {
    delivered: AtomicUsize,
    failures: AtomicUsize,
    stop: AtomicBool,
}

pub fn play(driver: &mut Driver) -> Result<()> {
    let limits = json!({ "limits": { "messages": LIMIT } });
    driver.http("PUT", &format!("/v1/consumer-groups/{GROUP}"), limits)?;
    let all: Vec<(Mode, u16)> = (0..NODES)
        .flat_map(|queue| [(Mode::Pull, queue), (Mode::Pop, queue)])
        .collect();
    // Each case kills another node, so one of them kills the node that keeps the group's schedule.
    measure(driver, "all queues", &all, 1)?;
    measure(driver, "one pulled queue", &[(Mode::Pull, 1)], 2)?;
    measure(driver, "one popped queue", &[(Mode::Pop, 2)], 3)
}

/// Divides the backlog among these queues of new topics, and runs a pulling and a popping consumer at each node.
fn measure(driver: &mut Driver, case: &str, backlogs: &[(Mode, u16)], killed: u16) -> Result<()> {
    // Pops skip the queues that are pulled, so each mode has its own topic.
    let topic = |mode: Mode| format!("{mode:?}-{killed}");
    for mode in [Mode::Pull, Mode::Pop] {
        driver.http(
            "PUT",
            &format!("/v1/topics/{}", topic(mode)),
            json!({ "queues": NODES }),
        )?;
    }
    for (mode, queue) in backlogs {
        for _ in 0..BACKLOG / backlogs.len() / BATCH_MESSAGES {
            driver.call(1, batch_request(&topic(*mode), *queue)?)?;
        }
    }
    let (tally, begin) = (Arc::new(Tally::default()), os::now());
    let mut consumers = Vec::new();
    for node in 1..=NODES {
        for mode in [Mode::Pull, Mode::Pop] {
            consumers.push(driver.spawn(consume(mode, topic(mode), node, tally.clone())));
        }
    }
    driver.run_for(WINDOW / 2);
    let failures = tally.failures.load(Ordering::Relaxed);
    ensure!(failures == 0, "{case}: {failures} requests failed without a fault");

    let ((mode, queue), asked) = (backlogs[0], os::now());
    driver.call(killed, pull_request(&topic(mode), queue.into(), 0, Duration::ZERO))?;
    driver.at_most("pull of another group", os::now() - asked, UNDISTURBED);

    driver.cluster.kill(killed, false)?;
    driver.run_for(WINDOW / 2);
    let rate = tally.delivered.load(Ordering::Relaxed) as f64 / (os::now() - begin).as_secs_f64();
    let line = format!("{case}: {rate:.1} messages a second, limit {LIMIT}");
    driver.cluster.trace.add("measured", &line);
    ensure!((0.9..=1.1).contains(&(rate / f64::from(LIMIT))), "{line}");

    tally.stop.store(true, Ordering::Relaxed);
    driver.restore()?;
    for consumer in consumers {
        driver.join(consumer)?;
    }
    Ok(())
}

fn batch_request(topic: &str, queue: u16) -> Result<RemotingCommand> {
    let mut records = BytesMut::new();
    for _ in 0..BATCH_MESSAGES {
        batch::append(&mut records, 0, b"m", "")?;
    }
    let mut send = RemotingCommand::request(request::SEND_BATCH_MESSAGE).with_body(records.freeze());
    let header = SendMessageHeader {
        producer_group: "producers",
        topic,
        queue: queue.into(),
        batch: Some(true),
        ..SendMessageHeader::default()
    };
    header.encode(&mut send.fields, true);
    Ok(send)
}

/// Pulls one queue, or pops from all. After a failure it continues at the next node.
async fn consume(mode: Mode, topic: String, mut node: u16, tally: Arc<Tally>) -> Result<()> {
    let (queue, mut offset) = (i64::from(node - 1), 0);
    let mut caller = driver::caller(node);
    // The messages stay invisible to the end, which saves a log entry for each acknowledgement.
    let pop = PopAsk {
        poll: LONG_POLL,
        invisible: Duration::from_secs(3_600),
        ..PopAsk::new(&topic, GROUP)
    };
    while !tally.stop.load(Ordering::Relaxed) {
        let mut request = match mode {
            Mode::Pull => pull_request(&topic, queue, offset, LONG_POLL),
            Mode::Pop => pop.request(),
        };
        request.fields.set("consumerGroup", GROUP);
        match read(&mut caller, request).await {
            Ok(messages) => {
                offset += messages as i64;
                tally.delivered.fetch_add(messages, Ordering::Relaxed);
            }
            Err(_) => {
                tally.failures.fetch_add(1, Ordering::Relaxed);
                node = node % NODES + 1;
                caller = driver::caller(node);
                sleep(ms(100)).await;
            }
        }
    }
    Ok(())
}

/// Returns the number of messages in the response to a pull or pop.
async fn read(caller: &mut Caller, request: RemotingCommand) -> Result<usize> {
    let codes = [
        response::SUCCESS,
        response::PULL_NOT_FOUND,
        response::PULL_RETRY_IMMEDIATELY,
        response::POLLING_TIMEOUT,
    ];
    let received = caller.call(request).await?;
    expect(&received, &codes)?;
    Ok(message::records(&received.body).count())
}
