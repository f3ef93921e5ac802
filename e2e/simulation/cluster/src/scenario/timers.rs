//! Timers fire neither early nor late, also when the leader that set them is killed.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, properties};
use flotilla_broker::wall_ms;
use flotilla_e2e::client::{SUCCESS, pull_request, pulled, send_back_request, send_request};
use flotilla_e2e::pop::{PopAsk, ack_request, popped};
use flotilla_e2e::transaction::half_request;
use flotilla_virtual_os as os;
use serde_json::json;
use tokio::time::timeout;

use super::driver::{self, Driver, HANG, TOPIC, ms};
use super::wake_ups::{LONG_POLL, pop};
use crate::clients::delayed_request;

/// Includes the request that sets the timer, and the delivery to a waiting consumer.
const LATE_MAX: Duration = ms(200);
/// Longer than a failover.
const DELAY_MS: u64 = 1_700;

pub fn play(driver: &mut Driver) -> Result<()> {
    let leader = driver.queues[0].leader;
    let node = leader % driver.cluster.nodes + 1;
    delayed(driver, node, 0, (properties::DELAY, 1), ms(1_000), None)?;
    let due_ms = wall_ms().unsigned_abs() + DELAY_MS;
    delayed(
        driver,
        node,
        1,
        (properties::TIMER_DELIVER_MS, due_ms),
        ms(DELAY_MS),
        None,
    )?;
    for (offset, killed) in [(2, None), (3, Some(leader))] {
        delayed(
            driver,
            node,
            offset,
            (properties::TIMER_DELAY_MS, DELAY_MS),
            ms(DELAY_MS),
            killed,
        )?;
        driver.restore()?;
    }
    for killed in [None, Some(leader)] {
        invisible(driver, node, killed)?;
        driver.restore()?;
    }
    retries(driver, node)?;
    recalls(driver, node, leader)?;
    transaction_check(driver, node)
}

fn on_time(driver: &mut Driver, what: &str, measured: Duration, due: Duration) {
    driver.between(what, measured, due, due + LATE_MAX);
}

/// Kills the node, if one is given, while a timer runs. Returns a suffix for the name of the measurement.
fn fail_over(driver: &mut Driver, killed: Option<u16>) -> Result<&'static str> {
    let Some(node) = killed else { return Ok("") };
    driver.run_for(ms(300));
    driver.cluster.kill(node, false)?;
    Ok(" across a failover")
}

fn delayed(
    driver: &mut Driver,
    node: u16,
    offset: i64,
    (property, value): (&str, u64),
    due: Duration,
    killed: Option<u16>,
) -> Result<()> {
    let begin = os::now();
    let pull = driver.start_call(node, pull_request(TOPIC, 0, offset, LONG_POLL));
    driver.call(node, delayed_request(TOPIC, 0, "later", (property, value)))?;
    let suffix = fail_over(driver, killed)?;
    let (_, end) = driver.response(pull, SUCCESS)?;
    on_time(driver, &format!("{property}{suffix}"), end - begin, due);
    Ok(())
}

/// Pops the messages in the queue without acknowledging them, and waits for them to come back.
fn invisible(driver: &mut Driver, node: u16, killed: Option<u16>) -> Result<()> {
    driver.call(node, send_request(TOPIC, 0, "popped twice"))?;
    let (short, long) = (
        PopAsk {
            invisible: ms(DELAY_MS),
            ..pop(LONG_POLL)
        },
        pop(LONG_POLL),
    );
    let begin = os::now();
    let first = popped(&short, &driver.call(node, short.request())?)?;
    let waiting = driver.start_call(node, long.request());
    let suffix = fail_over(driver, killed)?;
    let (response, end) = driver.response(waiting, SUCCESS)?;
    on_time(driver, &format!("invisible time{suffix}"), end - begin, short.invisible);
    let again = popped(&long, &response)?;
    ensure!(again.len() == first.len(), "{first:?} came back as {again:?}");
    for message in &again {
        ensure!(message.reconsume_times == 1, "{message:?}");
        driver.call(node, ack_request(message, &message.handle))?;
    }
    Ok(())
}

/// A consumer sends a message back, and gets it again from the retry topic of its group.
fn retries(driver: &mut Driver, node: u16) -> Result<()> {
    let listed = json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": [1, 1, 700, 1500] } });
    let exponential =
        json!({ "type": "EXPONENTIAL", "exponentialRetryPolicy": { "initial": 500, "multiplier": 3, "max": 1400 } });
    for (group, policy, delays) in [
        ("listed", Some(listed), &[700, 1_500][..]),
        ("exponential", Some(exponential), &[500, 1_400][..]),
        ("standard", None, &[10_000][..]),
    ] {
        let mut settings = json!({ "groupName": group });
        if let Some(policy) = policy {
            settings["groupRetryPolicy"] = policy;
        }
        let create = RemotingCommand::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        driver.call(node, create.with_body(settings.to_string()))?;
        let mut response = driver.call(node, pull_request(TOPIC, 0, 0, Duration::ZERO))?;
        for (offset, delay) in (0..).zip(delays) {
            let pulled = message::records(&response.body).next().context("no message")??;
            let send_back = send_back_request(group, &pulled, 0);
            let begin = os::now();
            driver.call(node, send_back)?;
            response = driver.call(node, pull_request(&format!("%RETRY%{group}"), 0, offset, LONG_POLL))?;
            on_time(
                driver,
                &format!("{group} retry {}", offset + 1),
                os::now() - begin,
                ms(*delay),
            );
        }
    }
    Ok(())
}

/// Messages are recalled while they wait on disk, across a failover, and after they were paged in. Only the third arrives.
fn recalls(driver: &mut Driver, node: u16, leader: u16) -> Result<()> {
    let end = driver.end_offset(node, TOPIC, 0)?;
    let (begin, mut recalls) = (os::now(), Vec::new());
    for body in ["on disk", "in memory", "kept"] {
        let delayed = delayed_request(TOPIC, 0, body, (properties::TIMER_DELAY_MS, 8_000));
        let sent = driver.call(node, delayed)?;
        let handle = sent.fields.get("recallHandle").context("no recall handle")?.to_owned();
        let recall = RemotingCommand::request(request::RECALL_MESSAGE).with_field("producerGroup", "e2e");
        recalls.push(recall.with_field("topic", TOPIC).with_field("recallHandle", handle));
    }
    fail_over(driver, Some(leader))?;
    driver.run_for(ms(1_500));
    driver.call(node, recalls[0].clone())?;
    driver.call(node, recalls[0].clone())?;
    driver.run_for(begin + ms(7_750) - os::now());
    driver.call(node, recalls[1].clone())?;
    driver.run_for(ms(1_000));
    let arrived = pulled(
        &driver.call(node, pull_request(TOPIC, 0, end, Duration::ZERO))?,
        TOPIC,
        0,
    )?;
    ensure!(arrived == [(end, "kept".to_owned())], "{arrived:?}");
    driver.restore()
}

/// A producer leaves a transaction open, and the broker checks it after six seconds.
fn transaction_check(driver: &mut Driver, node: u16) -> Result<()> {
    let begin = os::now();
    let checked = driver.spawn(async move {
        let mut producer = driver::caller(node);
        let body =
            json!({ "clientID": "p@1", "consumerDataSet": [], "producerDataSet": [{ "groupName": "producers" }] });
        let heartbeat = RemotingCommand::request(request::HEART_BEAT).with_body(body.to_string());
        producer.call(heartbeat).await?;
        producer.call(half_request(TOPIC, 0, "half", "producers")).await?;
        while timeout(HANG, producer.next()).await??.code != request::CHECK_TRANSACTION_STATE {}
        Ok(())
    });
    let ((), end) = driver.join(checked)?;
    on_time(driver, "first transaction check", end - begin, ms(6_000));
    Ok(())
}
