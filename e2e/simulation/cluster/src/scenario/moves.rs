//! Measures how long sends pause while a queue or a replica moves.

use std::slice;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::driver::{Driver, TOPIC, ms};
use super::failover::PAUSE_AFTER_SILENCE;
use super::traffic::{Sends, UNDISTURBED};

/// Fail points abort the whole simulation, so faults begin at these delays after the request. A move takes about 30 ms.
const FAULT_DELAYS_MS: [u64; 4] = [0, 7, 14, 21];

pub fn undisturbed(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    let sends = Sends::record(driver, &queues, |driver| {
        for to in queues.iter().cycle().skip(1).take(6) {
            let path = driver.start_move(1, TOPIC, 0, &to.group)?;
            let moved = await_end(driver, &path)?;
            ensure!(moved["state"] == "done", "{moved}");
            let time = |field: &str| {
                moved[field]
                    .as_u64()
                    .map(ms)
                    .with_context(|| format!("no {field}: {moved}"))
            };
            driver.at_most("writer pause of a move", time("writer_pause_ms")?, ms(50));
            driver.at_most("duration of a move", time("duration_ms")?, ms(200));
        }
        Ok(())
    })?;
    driver.at_most("send during moves", sends.all_acked()?.slowest(), UNDISTURBED);
    Ok(())
}

/// The processes that take part in a move.
#[derive(Clone, Copy, Debug)]
enum Role {
    OldLeader,
    NewLeader,
    Controller,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill(Role),
    Isolate(Role),
    Cut(Role, Role),
}

const ROLES: [Role; 3] = [Role::OldLeader, Role::NewLeader, Role::Controller];

pub fn with_kills(driver: &mut Driver) -> Result<()> {
    for role in ROLES {
        for delay in FAULT_DELAYS_MS {
            move_with_fault(driver, Fault::Kill(role), ms(delay), ms(1_000))?;
        }
    }
    Ok(())
}

pub fn with_cuts(driver: &mut Driver) -> Result<()> {
    for (role, other) in ROLES.into_iter().zip(ROLES.into_iter().cycle().skip(1)) {
        for (fault, delay) in [Fault::Isolate(role), Fault::Cut(role, other)]
            .repeat(2)
            .into_iter()
            .zip(FAULT_DELAYS_MS)
        {
            move_with_fault(driver, fault, ms(delay), PAUSE_AFTER_SILENCE)?;
        }
    }
    Ok(())
}

/// Moves the first queue to the next Raft group, and bounds the pause at the node that leads neither group.
fn move_with_fault(driver: &mut Driver, fault: Fault, delay: Duration, pause_max: Duration) -> Result<()> {
    let queues = driver.queues.clone();
    let owner = driver.group_of(TOPIC, 0)?;
    let from = queues.iter().position(|queue| owner == queue.group);
    let from = from.with_context(|| format!("unknown group {owner}"))?;
    let [from, to, third] = [0, 1, 2].map(|step| &queues[(from + step) % queues.len()]);
    let controller = driver.leading_controller()?;
    let process = |role| match role {
        Role::OldLeader => from.leader,
        Role::NewLeader => to.leader,
        Role::Controller => controller,
    };
    let mut path = String::new();
    let sends = Sends::record(driver, slice::from_ref(&queues[0]), |driver| {
        path = driver.start_move(1, TOPIC, 0, &to.group)?;
        driver.run_for(delay);
        match fault {
            Fault::Kill(role) => driver.cluster.kill(process(role), false)?,
            Fault::Isolate(role) => driver.cut(&driver.cluster.links_of(process(role))),
            Fault::Cut(one, other) => driver.cut(&[(process(one), process(other)), (process(other), process(one))]),
        }
        driver.run_for(pause_max);
        Ok(())
    })?;
    let what = format!("pause of a move, {fault:?} after {delay:?}");
    let pause = sends.select(|send| send.node == third.leader)?.pause();
    driver.at_most(&what, pause.context(what.clone())?, pause_max);
    driver.restore()?;
    await_end(driver, &path).map(drop)
}

fn await_end(driver: &mut Driver, path: &str) -> Result<Value> {
    driver.until("the move ends", |driver| {
        Ok(matches!(
            driver.get(path)?["state"].as_str(),
            Some("done" | "cancelled")
        ))
    })?;
    driver.get(path)
}

pub fn evacuation(driver: &mut Driver) -> Result<()> {
    let (queues, killed) = (driver.queues.clone(), 2);
    let sends = Sends::record(driver, &queues, |driver| {
        driver.http("POST", "/v1/nodes/n4/evacuate", json!({}))?;
        driver.run_for(ms(500));
        driver.cluster.kill(killed, false)?;
        driver.run_for(ms(1_000));
        driver.cluster.start(killed)?;
        let evacuated = |driver: &mut Driver| Ok(driver.get("/v1/nodes/n4")?["evacuated"] == true);
        driver.until("the node is evacuated", evacuated).map(drop)
    })?;
    let pause = sends.select(|send| send.node != killed)?.pause()?;
    driver.at_most("pause during an evacuation", pause, ms(1_000));
    Ok(())
}
