//! Tests long polls at a queue's leader, at its followers and at a node without a replica.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::response::{
    POLLING_TIMEOUT, PULL_NOT_FOUND, PULL_OFFSET_MOVED, PULL_RETRY_IMMEDIATELY,
};
use flotilla_e2e::client::{SUCCESS, commit_request, pull_request, pulled, send_request, with_offset};
use flotilla_e2e::pop::{PopAsk, popped};
use flotilla_virtual_os as os;
use serde_json::{Value, json};

use super::driver::{Driver, Queue, TOPIC, ms};
use super::failover::PAUSE_AFTER_KILL;
use super::traffic::UNDISTURBED;
use crate::http::items;

/// Longer than any wait for a message here: a poll that misses its wake-up misses its bound by far.
pub const LONG_POLL: Duration = ms(20_000);
/// How long a node tries to store the consumer offset of a pull at the leader.
const COMMIT_TIMEOUT: Duration = ms(2_500);
/// The consumer group of [`pull_request`].
const PULL_GROUP: &str = "e2e-reader";

/// A pop from the first queue.
pub fn pop(poll: Duration) -> PopAsk {
    PopAsk {
        queue: 0,
        poll,
        invisible: Duration::from_secs(600),
        ..PopAsk::new(TOPIC, "poppers")
    }
}

pub fn play(driver: &mut Driver) -> Result<()> {
    let (nodes, leader) = (driver.cluster.nodes, driver.queues[0].leader);
    let mut offset = 0;
    for node in 1..=nodes {
        expires(driver, node, offset)?;
        woken_by_send(driver, node, offset, None)?;
        offset += 1;
    }
    for node in (1..=nodes).filter(|node| *node != leader) {
        woken_by_send(driver, node, offset, Some(leader))?;
        offset += 1;
        driver.restore()?;
    }
    let next = leader % nodes + 1;
    ends_on_a_removed_replica(driver, next, offset)?;
    woken_by_offset_reset(driver, next, offset)
}

fn expires(driver: &mut Driver, node: u16, offset: i64) -> Result<()> {
    let (begin, poll) = (os::now(), ms(600));
    let pull = driver.start_call(node, pull_request(TOPIC, 0, offset, poll));
    let pop = driver.start_call(node, pop(poll).request());
    for (kind, call, code) in [("pull", pull, PULL_NOT_FOUND), ("pop", pop, POLLING_TIMEOUT)] {
        let (_, end) = driver.response(call, code)?;
        driver.between(
            &format!("empty {kind} at n{node}"),
            end - begin,
            poll,
            poll + UNDISTURBED,
        );
    }
    Ok(())
}

/// Parks a pull and a pop, kills a node if one is given, and sends the message with this offset.
fn woken_by_send(driver: &mut Driver, node: u16, offset: i64, killed: Option<u16>) -> Result<()> {
    let pull_call = driver.start_call(node, pull_request(TOPIC, 0, offset, LONG_POLL));
    let pop_call = driver.start_call(node, pop(LONG_POLL).request());
    driver.run_for(ms(700));
    let mut sender = node % driver.cluster.nodes + 1;
    if let Some(killed) = killed {
        driver.cluster.kill(killed, false)?;
        driver.run_for(PAUSE_AFTER_KILL);
        sender = node;
    }
    let (begin, body) = (os::now(), format!("message {offset}"));
    driver.call(sender, send_request(TOPIC, 0, body.clone()))?;
    let what = format!("at n{node}{}", killed.map_or("", |_| " after a failover"));

    let (response, end) = driver.response(pull_call, SUCCESS)?;
    ensure!(pulled(&response, TOPIC, 0)? == [(offset, body.clone())], "{response:?}");
    driver.at_most(&format!("send to pull {what}"), end - begin, UNDISTURBED);

    let (response, end) = driver.response(pop_call, SUCCESS)?;
    let messages = popped(&pop(LONG_POLL), &response)?;
    ensure!(messages.len() == 1 && messages[0].body == body, "{messages:?}");
    driver.at_most(&format!("send to pop {what}"), end - begin, UNDISTURBED);
    Ok(())
}

/// Removes a follower's replica while a pull there is still storing the group's first offset, and so is not parked yet.
/// The node `spared` keeps its replica.
fn ends_on_a_removed_replica(driver: &mut Driver, spared: u16, offset: i64) -> Result<()> {
    let Queue {
        group, leader, members, ..
    } = driver.queues[0].clone();
    let follower = members.iter().find(|node| ![leader, spared].contains(node));
    let follower = *follower.context("no follower")?;
    let target = (1..=driver.cluster.nodes).find(|node| !members.contains(node));
    let target = target.context("every node has a replica")?;
    let request = with_offset(pull_request(TOPIC, 0, offset, LONG_POLL), offset);

    driver.cut(&[(follower, leader)]);
    let (begin, pull) = (os::now(), driver.start_call(follower, request));
    let (path, name) = (format!("/v1/groups/{group}"), format!("n{follower}"));
    let replacement = json!({ "node": format!("n{target}"), "replaces": name });
    driver.http_at(leader, "POST", &format!("{path}/members"), replacement)?;
    driver.until("the replica is removed", |driver| {
        let group = driver.http_at(leader, "GET", &path, Value::Null)?;
        Ok(items(&group["members"]).all(|member| member["node"] != name))
    })?;
    // After the commit's timeout the pull parks, and the removal would simply wake it.
    driver.at_most("replica removal", os::now() - begin, COMMIT_TIMEOUT);
    let (_, end) = driver.response(pull, PULL_RETRY_IMMEDIATELY)?;
    driver.at_most("pull on a removed replica", end - begin, COMMIT_TIMEOUT + UNDISTURBED);
    driver.restore()
}

fn woken_by_offset_reset(driver: &mut Driver, node: u16, offset: i64) -> Result<()> {
    driver.call(node, commit_request(PULL_GROUP, TOPIC, 0, offset))?;
    let pull = driver.start_call(node, pull_request(TOPIC, 0, offset, LONG_POLL));
    driver.run_for(ms(700));
    let (begin, path) = (os::now(), format!("/v1/consumer-groups/{PULL_GROUP}/reset"));
    driver.http("POST", &path, json!({ "topic": TOPIC, "queue": 0, "offset": 1 }))?;
    let (_, end) = driver.response(pull, PULL_OFFSET_MOVED)?;
    driver.at_most("offset reset to pull", end - begin, UNDISTURBED);
    Ok(())
}
