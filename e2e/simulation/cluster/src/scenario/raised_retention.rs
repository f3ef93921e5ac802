//! A topic's retention time is raised while its Raft groups have no leader.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::client::{SUCCESS, pull_request, send_request};
use serde_json::json;

use super::driver::{Driver, TOPIC, ms};

/// The rounds elect their leaders at different times relative to the periodic retention and clock checks.
const ROUNDS: u32 = 10;

pub fn play(driver: &mut Driver<'_>) -> Result<()> {
    let path = format!("/v1/topics/{TOPIC}");
    for round in 0..ROUNDS {
        driver.http("PUT", &path, json!({ "retention": { "time": "10s" } }))?;
        driver.call(1, send_request(TOPIC, 0, "kept".to_owned()))?;
        driver.depose_leaders();
        // The controllers commit the change, although no Raft group can confirm it.
        let _ = driver.http("PUT", &path, json!({ "retention": { "time": "1h" } }));
        driver.run_for(ms(5_000) + ms(700) * round);

        // A new leader waits for the controllers before it logs the new settings.
        driver.heal_without_controllers();
        driver.run_for(ms(5_000));
        driver.restore()?;
        let pull = driver.start_call(1, pull_request(TOPIC, 0, round.into(), Duration::ZERO));
        let (pulled, _) = driver.response(pull, SUCCESS).context("the message has expired")?;
        let first = flotilla_api::message::records(&pulled.body).next().transpose()?;
        ensure!(first.is_some_and(|first| first.body == b"kept"), "{pulled:?}");
    }
    Ok(())
}
