//! Mirrors a topic from a second cluster while nodes are killed, queues move, the network is cut and the source restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message::StoredMessage;
use flotilla_broker::config::StorageTables;
use flotilla_e2e::client::{SUCCESS, send_request};
use flotilla_e2e::links::{PATH, ensure_copied, pull_request, pulled};
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::driver::{self, Driver, ms};
use crate::cluster::{SOURCE, SmallSite, name_server_port};

pub const TOPIC: &str = "linked";
pub const QUEUES: u32 = 3;
/// The lag of a mirror that no fault affects.
const STEADY_LAG_MAX: Duration = ms(1_000);
/// A pull on a connection that was cut fails after 20 s. Everything else is noticed sooner.
const CATCH_UP_MAX: Duration = ms(25_000);

pub fn play(driver: &mut Driver<'_>) -> Result<()> {
    start(driver)?;
    for queue in 0..QUEUES {
        let copy = driver.start_call(1, pull_request(TOPIC, queue, 0, ms(15_000)));
        driver.call(SOURCE, send_request(TOPIC, queue.into(), "first"))?;
        let sent = os::now();
        let (_, arrived) = driver.response(copy, SUCCESS)?;
        driver.at_most(
            "from the source to a consumer here",
            arrived.saturating_sub(sent),
            STEADY_LAG_MAX,
        );
    }

    let stop = Arc::new(AtomicBool::new(false));
    let producer = driver.spawn(produce(stop.clone()));
    kill_each_node(driver)?;
    for queue in 0..QUEUES {
        start_move(driver, queue as usize)?;
        driver.run_for(ms(1_000));
    }
    let links = driver.cluster.links_of(SOURCE);
    driver.cut(&links);
    driver.run_for(ms(8_000));
    driver.restore()?;
    driver.cluster.kill(SOURCE, true)?;
    driver.run_for(ms(1_000));
    driver
        .cluster
        .start_site(SmallSite::SECOND, &StorageTables::default())?;
    driver.retry("the source serves again", |driver| {
        driver.call(SOURCE, send_request(TOPIC, 0, "after the restart"))
    })?;
    stop.store(true, Ordering::Relaxed);
    driver.join(producer)?;

    let took = driver.until("the mirror has caught up", |driver| {
        Ok(ends(driver, 1)? == ends(driver, SOURCE)?)
    })?;
    driver.at_most("catching up", took, CATCH_UP_MAX);
    for queue in 0..QUEUES {
        let originals = read(driver, SOURCE, queue)?;
        ensure!(originals.len() > 10, "the source has only {} messages", originals.len());
        for node in 1..=driver.cluster.nodes {
            ensure_copied(&originals, &read(driver, node, queue)?)?;
        }
    }

    let copied = ends(driver, 1)?;
    at_source(driver, "DELETE", Value::Null)?;
    at_source(driver, "PUT", json!({ "queues": QUEUES }))?;
    driver.until("the link has diverged", |driver| {
        Ok(driver.get(PATH)?["topics"][0]["state"] == "diverged")
    })?;
    ensure!(ends(driver, 1)? == copied, "the copies have changed");
    Ok(())
}

/// Starts the source with its topic, and a link that has caught up with it.
pub fn start(driver: &mut Driver<'_>) -> Result<()> {
    driver
        .cluster
        .start_site(SmallSite::SECOND, &StorageTables::default())?;
    driver.retry("the source has the topic", |driver| {
        at_source(driver, "PUT", json!({ "queues": QUEUES }))
    })?;
    let source = format!("127.0.0.1:{}", name_server_port(SOURCE));
    driver.http("PUT", PATH, json!({ "source": [source] }))?;
    driver.until("the mirror runs", |driver| {
        Ok(driver.get(PATH)?["topics"][0]["lag_messages"] == 0)
    })?;
    Ok(())
}

/// Kills and restarts one node after another. Every other one loses power.
pub fn kill_each_node(driver: &mut Driver<'_>) -> Result<()> {
    for node in 1..=driver.cluster.nodes {
        driver.run_for(ms(500));
        driver.cluster.kill(node, node.is_multiple_of(2))?;
        driver.run_for(ms(2_000));
        driver.restore()?;
    }
    Ok(())
}

/// Starts to move a queue of the mirror to another Raft group.
pub fn start_move(driver: &mut Driver<'_>, queue: usize) -> Result<()> {
    let is_in_first = driver.group_of(TOPIC, queue)? == "g1";
    let group = if is_in_first { "g2" } else { "g1" };
    driver.start_move(1, TOPIC, queue, group).map(drop)
}

fn at_source(driver: &mut Driver<'_>, method: &'static str, body: Value) -> Result<Value> {
    let response = driver.http_at(SOURCE, method, &format!("/v1/topics/{TOPIC}"), body);
    response.context("at the source")
}

/// Sends to the source until `stop`. The source decides what was stored, so failed sends do not matter.
async fn produce(stop: Arc<AtomicBool>) -> Result<()> {
    let mut caller = driver::caller(SOURCE);
    let mut number: u32 = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let request = send_request(TOPIC, i64::from(number % QUEUES), format!("message {number}"));
        let _ = caller.call(request).await;
        sleep(ms(30)).await;
    }
    Ok(())
}

fn ends(driver: &mut Driver<'_>, node: u16) -> Result<Vec<i64>> {
    (0..QUEUES).map(|queue| driver.end_offset(node, TOPIC, queue)).collect()
}

pub fn read(driver: &mut Driver<'_>, node: u16, queue: u32) -> Result<Vec<StoredMessage>> {
    let end = ends(driver, node)?[queue as usize];
    let mut messages = Vec::new();
    driver.until("a queue is read", |driver| {
        let offset = messages.len() as i64;
        messages.extend(pulled(
            &driver.call(node, pull_request(TOPIC, queue, offset, Duration::ZERO))?,
        )?);
        Ok(messages.len() as i64 >= end)
    })?;
    Ok(messages)
}
