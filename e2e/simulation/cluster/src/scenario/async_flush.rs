//! Simulates power losses with `log.flush = "async"`. They may lose the last messages, but none that is acknowledged
//! afterwards.

use anyhow::{Context as _, Result, ensure};
use flotilla_broker::config::Flush;
use flotilla_e2e::client::{number, send_request};
use flotilla_virtual_os as os;
use serde_json::json;

use super::driver::{Driver, HANG, TOPIC, ms};
use crate::clients;

const NODES: [u16; 3] = [1, 2, 3];

/// An acknowledged message: queue, queue offset and body.
type Acked = (u32, i64, String);

pub fn play(driver: &mut Driver) -> Result<()> {
    driver.cluster.log.flush = Flush::Async;
    driver.cluster.kill_all(NODES, false)?;
    driver.restore()?;
    let (mut kept, mut lost) = (Vec::new(), 0);
    for frozen in NODES {
        let at_risk = send(driver, frozen, 4)?;
        driver.cluster.machines.process(frozen).paused_until = Some(os::now() + HANG);
        for node in NODES.into_iter().filter(|node| *node != frozen) {
            driver.cluster.kill(node, true)?;
            driver.cluster.start(node)?;
        }
        // The new log is shorter than the frozen node's in the first round, and longer in the last.
        kept.extend(send(driver, frozen % 3 + 1, frozen * frozen)?);
        driver.restore()?;
        let stored = check(driver, &kept)?;
        lost += at_risk.iter().filter(|acked| !stored.contains(acked)).count();
    }
    ensure!(lost > 0, "no power loss cost a message, so nothing was tested");
    for to in driver.queues.clone().into_iter().rev() {
        // The seal is fsynced, and with it the messages before it.
        kept.extend(send(driver, 1, 2)?.into_iter().filter(|(queue, ..)| *queue == 0));
        let path = format!("/v1/topics/{TOPIC}/queues/0/move?wait=10s");
        driver.http("POST", &path, json!({ "group": to.group }))?;
        driver.cluster.kill_all(NODES, true)?;
        driver.restore()?;
        kept.extend(send(driver, 1, 1)?);
        check(driver, &kept)?;
    }
    Ok(())
}

/// Sends `count` messages to each queue, retrying while it has no leader.
fn send(driver: &mut Driver, node: u16, count: u16) -> Result<Vec<Acked>> {
    let mut acked = Vec::new();
    for queue in (0..count).flat_map(|_| 0..3_u32) {
        acked.push(driver.retry("a send is acknowledged", |driver| {
            let body = format!("sent at {:?}", os::now());
            let response = driver.call(node, send_request(TOPIC, queue.into(), body.clone()))?;
            Ok((queue, number(&response, "queueOffset")?, body))
        })?);
    }
    Ok(acked)
}

/// Checks that all replicas are equal and that every node serves `kept`. Returns all stored messages.
fn check(driver: &mut Driver, kept: &[Acked]) -> Result<Vec<Acked>> {
    for queue in driver.queues.clone() {
        driver.retry("three equal digests", |driver| driver.check_three_digests(&queue.group))?;
    }
    let mut stored = Vec::new();
    for node in NODES {
        let dump = driver.cluster.ask(HANG, clients::dump(node, TOPIC, 3));
        stored.clear();
        for (queue, read) in dump.context("a read hangs")??.0 {
            stored.extend(read.messages.into_iter().map(|(offset, body)| (queue, offset, body)));
        }
        let missing = kept.iter().find(|acked| !stored.contains(acked));
        ensure!(missing.is_none(), "n{node} does not serve {missing:?}");
    }
    // Longer than the fsync interval, so that the next power loss spares these messages.
    driver.run_for(ms(500));
    Ok(stored)
}
