//! Tiers a busy topic to a bucket that fails, while queues move and processes lose power.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::client::{number, pull_request, pulled};
use serde_json::{Value, json};

use super::driver::{Driver, TOPIC, ms};
use super::traffic::{Acked, Attempt, Sends, UNDISTURBED};
use crate::bucket::BucketFault;
use crate::http::items;

pub fn play(driver: &mut Driver) -> Result<()> {
    let storage = &mut driver.cluster.tables.storage;
    storage.delete_delay = "3s".to_owned();
    storage.object_bytes_min = 1;
    let bucket = driver.restart_with_bucket()?;
    let topic = format!("/v1/topics/{TOPIC}");
    driver.http("PUT", &topic, json!({ "retention": { "local": "1s" } }))?;

    let (queues, mut acked) = (driver.queues.clone(), Acked::new());
    for fault in [
        BucketFault::None,
        BucketFault::Down,
        BucketFault::Slow,
        BucketFault::Hung,
    ] {
        driver.cluster.trace.add("bucket", format!("fault: {fault:?}"));
        bucket.set_fault(fault);
        let sends = Sends::record(driver, &queues, |driver| {
            driver.run_for(ms(2_000));
            Ok(())
        })?;
        acked.extend(sends.acked());
        let slowest = sends.all_acked()?.slowest();
        driver.at_most(&format!("send, bucket {fault:?}"), slowest, UNDISTURBED);
    }
    bucket.set_fault(BucketFault::None);
    await_tiered(driver)?;

    bucket.set_fault(BucketFault::Flaky);
    for (round, victim) in [1, 2, 3, driver.leading_controller()?].into_iter().enumerate() {
        let group = &queues[(round + 1) % queues.len()].group;
        let sends = Sends::record(driver, &queues, |driver| {
            driver.move_queue(TOPIC, 0, group)?;
            driver.run_for(ms(1_300));
            driver.cluster.kill(victim, true)?;
            driver.run_for(ms(700));
            Ok(())
        })?;
        acked.extend(sends.acked());
        driver.restore()?;
    }
    await_tiered(driver)?;
    // Long enough for a sweep to delete an object that it wrongly takes for unused.
    bucket.set_fault(BucketFault::None);
    driver.run_for(ms(10_000));
    bucket.set_fault(BucketFault::Flaky);
    for queue in queues {
        check_queue(driver, queue.id, &acked)?;
        driver.check_digests(&queue.group)?;
    }

    bucket.set_fault(BucketFault::None);
    let objects = || {
        bucket
            .objects("")
            .into_iter()
            .filter(|object| object.name.contains("/tiered/"))
    };
    ensure!(objects().next().is_some(), "nothing was uploaded");
    driver.http("DELETE", &topic, Value::Null)?;
    let deleted = driver.until("the objects are deleted", |_| Ok(objects().next().is_none()));
    deleted.map(drop)
}

fn await_tiered(driver: &mut Driver) -> Result<()> {
    driver.retry("all messages are in the bucket", |driver| {
        let response = driver.get(&format!("/v1/topics/{TOPIC}/queues"))?;
        let is_tiered = items(&response["queues"]).all(|queue| queue["local_offset"] == queue["max_offset"]);
        ensure!(is_tiered && response["stale"] != true, "{response}");
        Ok(())
    })
}

/// Checks that a queue is read without a hole, and has every acknowledged message.
fn check_queue(driver: &mut Driver, queue: u32, acked: &Acked) -> Result<()> {
    let of_queue = || acked.range((queue, 0)..(queue + 1, 0));
    let ((_, last), _) = of_queue().next_back().context("nothing was acknowledged")?;
    let (node, mut stored, mut next) = (1 + queue as u16, Vec::new(), 0);
    driver.until(&format!("queue {queue} is read up to {last}"), |driver| {
        while next <= *last {
            let response = driver.call(node, pull_request(TOPIC, queue.into(), next, Duration::ZERO))?;
            stored.extend(pulled(&response, TOPIC, queue)?);
            next = number(&response, "nextBeginOffset")?;
        }
        Ok(true)
    })?;
    let offsets = stored.iter().map(|(offset, _)| *offset);
    ensure!(offsets.eq(0..next), "queue {queue} skips or repeats an offset");
    for ((_, offset), Attempt { body, .. }) in of_queue() {
        let found = &stored[*offset as usize].1;
        ensure!(
            found == body,
            "queue {queue} has {found:?} at {offset} instead of {body:?}"
        );
    }
    Ok(())
}
