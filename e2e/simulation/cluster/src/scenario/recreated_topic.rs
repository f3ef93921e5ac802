//! A topic is deleted and created again while its Raft groups have no leader.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::{SUCCESS, pull_request, send_request};
use serde_json::{Value, json};

use super::driver::{Driver, HANG, TOPIC, ms};
use crate::cluster::{CONTROLLERS, CONTROLLERS_FROM};

pub fn play(driver: &mut Driver<'_>) -> Result<()> {
    let (nodes, path) = (driver.cluster.nodes, format!("/v1/topics/{TOPIC}"));
    driver.call(1, send_request(TOPIC, 0, "old".to_owned()))?;
    let between_nodes = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
    driver.cut(&Vec::from_iter(between_nodes.filter(|(from, to)| from != to)));
    driver.run_for(ms(5_000));
    // The controllers commit both changes. Their outcome is unknown, because no Raft group can confirm them.
    let _ = driver.http("DELETE", &path, Value::Null);
    let _ = driver.http("PUT", &path, json!({ "queues": nodes }));

    let pull = driver.start_call(1, pull_request(TOPIC, 0, 0, Duration::ZERO));
    let (pulled, _) = driver.join(pull)?;
    ensure!(pulled.body.is_empty(), "a pull returned the old message: {pulled:?}");
    let read = driver.get(&format!("/v1/messages?topic={TOPIC}&queue=0&offset=0"));
    let is_unavailable = read.as_ref().is_err_and(|error| error.to_string().contains(": 503 "));
    ensure!(is_unavailable, "a read without a leader returned {read:?}");

    // A new leader asks the controllers before it deletes the old topic.
    for controller in CONTROLLERS_FROM..CONTROLLERS_FROM + CONTROLLERS {
        driver.cluster.machines.process(controller).paused_until = Some(flotilla_virtual_os::now() + HANG);
    }
    driver.cluster.wires.change(|weather| weather.cut.clear());
    driver.until("a send succeeds", |driver| {
        driver.call(1, send_request(TOPIC, 0, "new".to_owned())).map(|_| true)
    })?;
    driver.restore()?;
    let pull = driver.start_call(1, pull_request(TOPIC, 0, 0, Duration::ZERO));
    let (pulled, _) = driver.response(pull, SUCCESS)?;
    let first = flotilla_api::message::records(&pulled.body).next().transpose()?;
    ensure!(first.is_some_and(|first| first.body == b"new"), "{pulled:?}");
    Ok(())
}
