//! Writes and deletes the keys of a compacted topic, while its queues move and processes lose power.

use anyhow::{Result, ensure};
use flotilla_e2e::compaction::{self, KeyModel, Replay, ensure_compacted, key, key_path, write_request};
use serde_json::Value;

use super::driver::{Driver, ms};
use super::random_numbers;

const TOPIC: &str = "state";
const QUEUES: u32 = 2;
const KEYS: usize = 24;

pub fn play(driver: &mut Driver) -> Result<()> {
    let mut random = random_numbers();
    let (topic, mut model) = (format!("/v1/topics/{TOPIC}"), KeyModel::default());
    let queues = format!("{topic}/queues");
    driver.http("PUT", &topic, compaction::settings(QUEUES))?;
    for round in 0..8 {
        write(driver, &mut model, &mut random)?;
        let (queue, mut source) = (random(QUEUES as usize), Value::Null);
        driver.until("the queue has one segment", |driver| {
            let mut response = driver.get(&queues)?;
            source = response["queues"][queue]["group"].take();
            Ok(response["queues"][queue]["segments"][1].is_null())
        })?;
        let groups = driver.groups_except(&source);
        driver.move_queue(TOPIC, queue, &groups[random(groups.len())])?;
        write(driver, &mut model, &mut random)?;
        check_lookups(driver, &model)?;
        // Before, during or after the copy.
        driver.run_for(ms(random(2_000) as u64));
        let victim = match round % 4 {
            0 => driver.leading_controller()?,
            node => node,
        };
        driver.cluster.kill(victim, true)?;
        driver.run_for(ms(random(3_000) as u64));
        driver.restore()?;
        check_lookups(driver, &model)?;
    }
    driver.until("the topic is compacted", |driver| {
        ensure_compacted(&driver.get(&queues)?, model.values_max()).map(|()| true)
    })?;
    for queue in driver.queues.clone() {
        driver.check_digests(&queue.group)?;
    }
    for node in 1..=driver.cluster.nodes {
        let replay = Replay::read(TOPIC, QUEUES, |pull| driver.try_call(node, pull))?;
        ensure!(replay.messages <= model.values_max() + QUEUES as usize, "{replay:?}");
        model.check_replay(&replay)?;
    }
    check_lookups(driver, &model)
}

/// Sets and deletes random keys for longer than the lag, so that passes run between the writes.
fn write(driver: &mut Driver, model: &mut KeyModel, random: &mut impl FnMut(usize) -> usize) -> Result<()> {
    for _ in 0..40 {
        let key = key(random(KEYS));
        let value = (random(10) < 7).then(|| random(1_000_000).to_string());
        let request = write_request(TOPIC, &key, value.as_deref());
        let answer = driver.try_call(1 + random(3) as u16, request)?;
        model.record(&key, value.as_deref(), &answer)?;
        driver.run_for(ms(30));
    }
    Ok(())
}

fn check_lookups(driver: &mut Driver, model: &KeyModel) -> Result<()> {
    for (key, node) in model.keys().into_iter().zip([1, 2, 3].into_iter().cycle()) {
        let mut found = (0, Value::Null);
        driver.until("a leader confirms the lookup", |driver| {
            found = driver.try_http(node, "GET", &key_path(TOPIC, &key), Value::Null)?;
            Ok(found.0 != 503 && found.1["stale"] != true)
        })?;
        model.check_lookup(&key, found)?;
    }
    Ok(())
}
