//! A topic is deleted and created again while its Raft groups have no leader, or created while a node is cut off.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::{committed, committed_request, pull_request, send_request};
use serde_json::{Value, json};

use super::driver::{Driver, TOPIC, ms};

pub fn play(driver: &mut Driver<'_>) -> Result<()> {
    after_power_loss(driver)?;
    without_controllers(driver)?;
    unknown_to_a_node(driver)
}

/// A node that has missed the creation of a topic must not report its queue as empty or unread.
fn unknown_to_a_node(driver: &mut Driver<'_>) -> Result<()> {
    const MISSED: &str = "missed";
    driver.cut(&driver.cluster.links_of(3));
    driver.retry("the topic is created", |driver| {
        driver.http("PUT", &format!("/v1/topics/{MISSED}"), json!({ "queues": 1 }))
    })?;
    let offset = driver.try_call(3, committed_request("readers", MISSED, 0))?;
    ensure!(committed(&offset).is_err(), "{offset:?}");
    let end = driver.end_offset(3, MISSED, 0);
    ensure!(end.is_err(), "{end:?}");
    Ok(())
}

/// Cuts the nodes off from each other, and replaces the topic in the metadata.
fn recreate_without_leaders(driver: &mut Driver<'_>) -> Result<()> {
    let (nodes, path) = (driver.cluster.nodes, format!("/v1/topics/{TOPIC}"));
    driver.call(1, send_request(TOPIC, 0, "old".to_owned()))?;
    driver.depose_leaders();
    // The controllers commit both changes. Their outcome is unknown, because no Raft group can confirm them.
    let _ = driver.http("DELETE", &path, Value::Null);
    let _ = driver.http("PUT", &path, json!({ "queues": nodes }));
    Ok(())
}

/// The new leaders have the old topic in their logs, but have not applied it again when they are elected.
fn after_power_loss(driver: &mut Driver<'_>) -> Result<()> {
    recreate_without_leaders(driver)?;
    driver.cluster.kill_all(1..=driver.cluster.nodes, true)?;
    driver.cluster.wires.heal_all();
    driver.cluster.start_all(1..=driver.cluster.nodes)?;
    let waited = driver.until("every queue accepts a send", |driver| {
        for queue in 0..driver.cluster.nodes {
            driver.call(1, send_request(TOPIC, queue.into(), "old".to_owned()))?;
        }
        Ok(true)
    })?;
    driver.at_most("the new topic opens after a power loss", waited, ms(10_000));
    driver.restore()
}

fn without_controllers(driver: &mut Driver<'_>) -> Result<()> {
    recreate_without_leaders(driver)?;
    let pulled = driver.try_call(1, pull_request(TOPIC, 0, 0, Duration::ZERO))?;
    ensure!(pulled.body.is_empty(), "a pull returned the old message: {pulled:?}");
    let read = driver.get(&format!("/v1/messages?topic={TOPIC}&queue=0&offset=0"));
    let is_unavailable = read.as_ref().is_err_and(|error| error.to_string().contains(": 503 "));
    ensure!(is_unavailable, "a read without a leader returned {read:?}");

    // A new leader asks the controllers before it deletes the old topic.
    driver.heal_without_controllers();
    driver.retry("a send succeeds", |driver| {
        driver.call(1, send_request(TOPIC, 0, "new".to_owned()))
    })?;
    driver.restore()?;
    let pulled = driver.call(1, pull_request(TOPIC, 0, 0, Duration::ZERO))?;
    let first = flotilla_api::message::records(&pulled.body).next().transpose()?;
    ensure!(first.is_some_and(|first| first.body == b"new"), "{pulled:?}");
    Ok(())
}
