//! Moves producers and a consumer group from a link's source, and promotes the topic under traffic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_broker::wall_ms;
use flotilla_e2e::client::{SUCCESS, commit_request, number, send_request};
use flotilla_e2e::links::PATH;
use flotilla_e2e::pop::{PopAsk, popped};
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::driver::{self, Driver, ms};
use super::links::{QUEUES, TOPIC, kill_each_node, read, start, start_move};
use crate::cluster::SOURCE;
use crate::http::items;

const GROUP: &str = "billing";
/// Ten idle seconds at the source, and a few rounds of the coordinator.
const SWITCH_MAX: Duration = ms(18_000);
/// The slowest send while its queue is promoted.
const PROMOTION_PAUSE_MAX: Duration = ms(1_000);

/// One send, which the producer did not retry.
#[derive(Debug)]
struct Sent {
    queue: u32,
    body: String,
    /// `None` unless the send was acknowledged.
    offset: Option<i64>,
    took: Duration,
}

pub fn play(driver: &mut Driver<'_>) -> Result<()> {
    start(driver)?;
    let mut sent = driver.with_producers([1, 2, SOURCE], Duration::ZERO, produce, |driver| {
        // A forwarded send is then in flight whenever its leader is killed.
        driver.cluster.machines.process(SOURCE).disk_delay = ms(100);
        kill_each_node(driver)?;
        driver.cluster.machines.process(SOURCE).disk_delay = Duration::ZERO;
        start_move(driver, 0)?;
        driver.run_for(ms(3_000));
        Ok(())
    })?;
    move_before_retry(driver)?;
    switch_group(driver)?;

    let promoted = driver.with_producers([1, 2], Duration::ZERO, produce, |driver| {
        let mut delayed = send_request(TOPIC, 0, "delayed");
        delayed.fields.set("properties", "TIMER_DELAY_SEC\u{1}1\u{2}");
        driver.call(1, delayed)?;
        // This one waits on disk, and must not go to the source as a plain message either.
        let distant = send_request(TOPIC, 0, "distant").with_field("properties", "TIMER_DELAY_SEC\u{1}3600\u{2}");
        driver.call(1, distant)?;
        let waiting = driver.get(&format!("/v1/topics/{TOPIC}/waiting"))?;
        ensure!(
            items(&waiting["items"]).any(|message| message["body_bytes"] == "distant".len()
                && message["due_at"].as_i64() > Some(wall_ms() + 60_000)),
            "{waiting}"
        );
        driver.until("the topic is promoted", |driver| {
            let link = driver.http("POST", &format!("{PATH}/promote"), json!({}))?;
            Ok(link["topics"][0]["state"] == "draining")
        })?;
        driver.run_for(ms(500));
        Ok(())
    })?;
    let failed = promoted.iter().find(|send| send.offset.is_none());
    ensure!(failed.is_none(), "a send failed without a fault: {failed:?}");
    let slowest = promoted.iter().map(|send| send.took).max().unwrap_or_default();
    driver.at_most("the slowest send around the promotion", slowest, PROMOTION_PAUSE_MAX);
    sent.extend(promoted);

    for node in 1..=driver.cluster.nodes {
        driver.call(SOURCE, send_request(TOPIC, 0, format!("late {node}")))?;
        driver.run_for(ms(400) * u32::from(node));
        driver.cluster.kill(node, node.is_multiple_of(2))?;
        driver.run_for(ms(2_000));
        driver.restore()?;
    }
    let late = driver.cluster.nodes;
    driver.until("the late messages are drained", |driver| {
        Ok(driver.get(PATH)?["topics"][0]["late_messages"] == late)
    })?;
    check(driver, &sent)
}

/// The response to a forwarded send is lost, and its queue moves before the ingress node retries.
fn move_before_retry(driver: &mut Driver<'_>) -> Result<()> {
    const BODY: &str = "moved before its retry";
    driver.restore()?;
    let group = driver.group_of(TOPIC, 0)?;
    let (own, others): (Vec<_>, Vec<_>) = driver.queues.iter().cloned().partition(|queue| group == queue.group);
    let (leader, ingress, target) = (own[0].leader, others[0].leader, &others[1]);
    driver.call(ingress, send_request(TOPIC, 0, "over a working connection"))?;
    driver.cut(&[(leader, ingress)]);
    let send = driver.start_call(ingress, send_request(TOPIC, 0, BODY));
    driver.run_for(ms(100));
    let path = driver.start_move(leader, TOPIC, 0, &target.group)?;
    driver.until("the queue has moved", |driver| {
        Ok(driver.http_at(leader, "GET", &path, Value::Null)?["state"] == "done")
    })?;
    driver.cluster.wires.reset(leader);
    driver.run_for(ms(10));
    driver.cluster.wires.heal_all();
    let remark = driver.join(send)?.0.remark.unwrap_or_default();
    ensure!(remark.starts_with("[UNKNOWN]"), "the response says {remark:?}");
    driver.restore()?;
    let stored = read(driver, SOURCE, 0)?;
    let count = stored.iter().filter(|message| message.body == BODY).count();
    ensure!(count == 1, "{BODY:?} is stored {count} times");
    Ok(())
}

/// A consumer here gets nothing until its group has been idle at the source, and then continues at its offset.
fn switch_group(driver: &mut Driver<'_>) -> Result<()> {
    for queue in 0..QUEUES {
        driver.call(SOURCE, commit_request(GROUP, TOPIC, queue, 4))?;
    }
    driver.until("the link knows the consumer group", |driver| {
        let link = driver.get(PATH)?;
        let mut groups = items(&link["consumer_groups"]);
        Ok(groups.any(|row| row["group"] == GROUP && row["source_members"] == 0))
    })?;
    driver.call(SOURCE, commit_request(GROUP, TOPIC, 0, 5))?;
    let mut ask = PopAsk::new(TOPIC, GROUP);
    (ask.queue, ask.max) = (0, 1);
    let mut first = None;
    let took = driver.until("the consumer group is active here", |driver| {
        first = popped(&ask, &driver.call(1, ask.request())?)?.pop();
        Ok(first.is_some())
    })?;
    // The coordinator may notice the last commit only in its next round.
    driver.between("switching a consumer group", took, ms(8_000), SWITCH_MAX);
    ensure!(first.as_ref().is_some_and(|first| first.offset == 5), "{first:?}");
    Ok(())
}

/// Every acknowledged message is at its offset, the delayed and late messages are there, and none is there twice.
fn check(driver: &mut Driver<'_>, sent: &[Sent]) -> Result<()> {
    for queue in 0..QUEUES {
        let stored = read(driver, 1, queue)?;
        let mut seen = BTreeSet::new();
        let repeated = stored.iter().find(|message| !seen.insert(&message.body));
        ensure!(repeated.is_none(), "{repeated:?} is stored twice");
        let acked = sent.iter().filter(|send| send.queue == queue);
        let acked: Vec<(i64, &Sent)> = acked.filter_map(|send| Some((send.offset?, send))).collect();
        ensure!(acked.len() > 10, "only {} sends were acknowledged", acked.len());
        for (offset, send) in acked {
            let found = stored.get(offset as usize).map(|message| &message.body);
            ensure!(found.is_some_and(|body| *body == send.body), "{send:?} is {found:?}");
        }
        if queue == 0 {
            let late = (1..=driver.cluster.nodes).map(|node| format!("late {node}"));
            for body in late.chain(["delayed".to_owned()]) {
                let count = stored.iter().filter(|message| message.body == body).count();
                ensure!(count == 1, "{body} is stored {count} times");
            }
        }
    }
    Ok(())
}

async fn produce(process: u16, stop: Arc<AtomicBool>) -> Result<Vec<Sent>> {
    let (mut caller, mut sent) = (driver::caller(process), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let (queue, begin) = (sent.len() as u32 % QUEUES, os::now());
        let body = format!("through {process} at {begin:?}");
        let response = caller.call(send_request(TOPIC, queue.into(), body.clone())).await;
        let response = response.ok().filter(|response| response.code == SUCCESS);
        sent.push(Sent {
            queue,
            body,
            offset: response.and_then(|response| number(&response, "queueOffset").ok()),
            took: os::now() - begin,
        });
        sleep(ms(50)).await;
    }
    Ok(sent)
}
