//! Tests the consumer offsets that pulls carry, at a queue's leader, at its followers and at a node without a replica.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::bodies::{LockBatchRequest, MessageQueue};
use flotilla_api::remoting::codes::request::UNLOCK_BATCH_MQ;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{commit_request, committed, committed_request, pull_request, send_request, with_offset};
use flotilla_e2e::requests::unregister_request;
use flotilla_virtual_os as os;
use serde_json::{Value, json};

use super::driver::{Driver, TOPIC, ms};
use super::traffic::UNDISTURBED;

/// The consumer group of [`pull_request`].
const GROUP: &str = "e2e-reader";
/// The guarantee: a crash loses only the offsets of this last period.
const STORED_WITHIN: Duration = ms(1_000);
/// Each case starts with this offset stored.
const START: i64 = 2;

pub fn play(driver: &mut Driver) -> Result<()> {
    for _ in 0..10 {
        driver.call(1, send_request(TOPIC, 0, "message"))?;
    }
    for node in 1..=driver.cluster.nodes {
        let other = node % driver.cluster.nodes + 1;
        returns_without_quorum(driver, node)?;
        let path = format!("/v1/consumer-groups/{GROUP}");

        after_pull(driver, node, "a crash", Some(8), |driver| {
            driver.run_for(STORED_WITHIN);
            driver.cluster.kill(node, true)?;
            driver.restore()
        })?;
        after_pull(driver, node, "a graceful stop", Some(8), |driver| {
            driver.cluster.stop(node);
            driver.run_for(ms(30_000));
            driver.cluster.end_stopping()?;
            driver.restore()
        })?;
        after_pull(driver, node, "a query", Some(8), |driver| {
            expect_stored(driver, node, Some(8))
        })?;
        after_pull(driver, node, "an unlock", Some(8), |driver| {
            driver.call(node, unlock_request())?;
            expect_stored(driver, other, Some(8))
        })?;
        after_pull(driver, node, "a departure", Some(8), |driver| {
            driver.call(node, unregister_request("reader", GROUP))?;
            expect_stored(driver, other, Some(8))
        })?;
        after_pull(driver, node, "a commit at another node", Some(5), |driver| {
            commit(driver, other, 5)
        })?;
        after_pull(driver, node, "a commit of the stored offset", Some(START), |driver| {
            commit(driver, node, START)
        })?;
        after_pull(driver, node, "a reset to the stored offset", Some(START), |driver| {
            let reset = json!({ "topic": TOPIC, "queue": 0, "offset": START });
            driver.http_at(other, "POST", &format!("{path}/reset"), reset)?;
            driver.try_call(node, pull_with_offset(9))?;
            commit(driver, node, START)
        })?;
        after_pull(driver, node, "a deletion", None, |driver| {
            let deleted = driver.http_at(other, "DELETE", &format!("{path}/offsets/{TOPIC}"), Value::Null);
            deleted.map(drop)
        })?;
    }
    let target = driver.queues[1].group.clone();
    after_pull(driver, 1, "a move", Some(8), |driver| {
        driver.move_queue(TOPIC, 0, &target)
    })
}

/// Stores [`START`], and lets the node learn it.
fn start(driver: &mut Driver, node: u16) -> Result<()> {
    commit(driver, node, START - 1)?;
    driver.run_for(ms(100));
    driver.call(node, pull_with_offset(START))?;
    driver.run_for(STORED_WITHIN);
    Ok(())
}

/// Pulls with offset 8, lets `event` happen at once, and checks the offset that remains.
fn after_pull(
    driver: &mut Driver,
    node: u16,
    what: &str,
    expected: Option<i64>,
    event: impl FnOnce(&mut Driver) -> Result<()>,
) -> Result<()> {
    start(driver, node)?;
    driver.call(node, pull_with_offset(8))?;
    let checked = event(driver).and_then(|()| {
        driver.run_for(STORED_WITHIN);
        expect_stored(driver, node % driver.cluster.nodes + 1, expected)
    });
    checked.map_err(|error| error.context(format!("{what} after a pull at n{node}")))
}

/// A pull of committed messages returns at once, even if no commit can complete.
fn returns_without_quorum(driver: &mut Driver, node: u16) -> Result<()> {
    start(driver, node)?;
    let queue = driver.queues[0].clone();
    let followers = queue.members.iter().filter(|member| **member != queue.leader);
    driver.cut(&Vec::from_iter(followers.map(|follower| (*follower, queue.leader))));
    let begin = os::now();
    driver.call(node, pull_with_offset(8))?;
    driver.at_most(
        &format!("pull at n{node} without a quorum"),
        os::now() - begin,
        UNDISTURBED,
    );
    driver.restore()?;
    expect_stored(driver, queue.leader, Some(8))
}

fn pull_with_offset(offset: i64) -> RemotingCommand {
    with_offset(pull_request(TOPIC, 0, offset, Duration::ZERO), offset)
}

fn unlock_request() -> RemotingCommand {
    let body = LockBatchRequest {
        consumer_group: GROUP.to_owned(),
        client_id: "reader".to_owned(),
        queues: vec![MessageQueue {
            topic: TOPIC.to_owned(),
            ..MessageQueue::default()
        }],
        ..LockBatchRequest::default()
    };
    RemotingCommand::request(UNLOCK_BATCH_MQ).with_body(body.to_bytes())
}

fn commit(driver: &mut Driver, node: u16, offset: i64) -> Result<()> {
    driver.call(node, commit_request(GROUP, TOPIC, 0, offset)).map(drop)
}

fn expect_stored(driver: &mut Driver, node: u16, expected: Option<i64>) -> Result<()> {
    let stored = committed(&driver.try_call(node, committed_request(GROUP, TOPIC, 0))?)?;
    ensure!(
        stored == expected,
        "n{node} reports offset {stored:?} instead of {expected:?}"
    );
    Ok(())
}
