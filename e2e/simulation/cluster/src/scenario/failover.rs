//! Measures how long sends pause when a node, a controller, a link or a disk fails.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::client::send_request;
use flotilla_e2e::history::Outcome;
use flotilla_virtual_os as os;
use serde_json::json;

use super::driver::{self, Driver, Queue, TOPIC, ms};
use super::traffic::{Attempt, RESPONSE_MAX, Sends, UNDISTURBED};

/// The peers of a killed process see its connections close, and elect without waiting for a timeout. This is below
/// the shortest election timeout, so that losing that shortcut fails.
pub const PAUSE_AFTER_KILL: Duration = ms(200);
/// The peers of a silent process wait for an election timeout, and for another one after a split vote.
pub const PAUSE_AFTER_SILENCE: Duration = ms(2_000);
/// A leadership transfer needs no timeout.
const PAUSE_AFTER_TRANSFER: Duration = ms(200);

pub fn leader_killed(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    for Queue { id, leader, .. } in queues.clone() {
        let sends = Sends::record(driver, &queues, |driver| {
            driver.cluster.kill(leader, false)?;
            driver.run_for(PAUSE_AFTER_KILL);
            Ok(())
        })?;
        let sends = sends.select(|send| send.node != leader)?;
        driver.at_most("pause after a kill", sends.all_acked()?.pause()?, PAUSE_AFTER_KILL);
        let others = sends.select(|send| send.queue != id)?;
        driver.at_most("pause of the other queues", others.pause()?, UNDISTURBED);
        driver.restore()?;
    }
    Ok(())
}

pub fn leader_silent(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    let faults = ["frozen", "cut off", "cut off outbound", "cut off inbound"];
    for (fault, &Queue { id, leader, .. }) in faults.into_iter().zip(queues.iter().cycle()) {
        let mut links = driver.cluster.links_of(leader);
        links.retain(|&(from, to)| match fault {
            "cut off outbound" => from == leader,
            "cut off inbound" => to == leader,
            _ => true,
        });
        let mut begin = Duration::ZERO;
        let sends = Sends::record(driver, &queues, |driver| {
            begin = os::now();
            match fault {
                "frozen" => driver.cluster.machines.process(leader).paused_until = Some(begin + ms(3_000)),
                _ => driver.cut(&links),
            }
            driver.run_for(PAUSE_AFTER_SILENCE);
            Ok(())
        })?;
        let survivors = sends.select(|send| send.node != leader)?;
        driver.at_most(
            &format!("pause, leader {fault}"),
            survivors.pause()?,
            PAUSE_AFTER_SILENCE,
        );
        let others = survivors.select(|send| send.queue != id)?;
        driver.at_most("pause of the other queues", others.all_acked()?.pause()?, UNDISTURBED);
        if fault != "frozen" {
            let isolated = sends.select(|send| send.node == leader && send.begin >= begin)?;
            isolated.all("got an error response", |send| !send.is_acked() && has_response(send))?;
            driver.at_most("error from the isolated node", isolated.slowest(), RESPONSE_MAX);
        }
        driver.restore()?;
    }
    Ok(())
}

fn has_response(send: &Attempt) -> bool {
    send.response.starts_with("code ")
}

pub fn link_cut(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    for links in [&[(1, 2), (2, 1)][..], &[(2, 3)]] {
        let sends = Sends::record(driver, &queues, |driver| {
            driver.cut(links);
            driver.run_for(ms(2_000));
            Ok(())
        })?;
        let reachable = sends.select(|send| {
            let (node, leader) = (send.node, queues[send.queue as usize].leader);
            !links.contains(&(node, leader)) && !links.contains(&(leader, node))
        })?;
        driver.at_most("pause beside a cut link", reachable.all_acked()?.pause()?, UNDISTURBED);
        let slowest = sends.all("got a response", has_response)?.slowest();
        driver.at_most("response across a cut link", slowest, RESPONSE_MAX);
        driver.restore()?;
    }
    Ok(())
}

pub fn controller_killed(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    for round in 0..3 {
        let controller = driver.leading_controller()?;
        let sends = Sends::record(driver, &queues, |driver| {
            driver.cluster.kill(controller, false)?;
            let path = format!("/v1/topics/round-{round}");
            let created = driver.until("a topic is created", |driver| {
                driver.http("PUT", &path, json!({ "queues": 1 })).map(|_| true)
            })?;
            driver.at_most("topic creation after a kill", created, ms(1_000));
            Ok(())
        })?;
        driver.at_most("pause of sends", sends.all_acked()?.pause()?, UNDISTURBED);
        driver.restore()?;
    }
    Ok(())
}

pub fn quorum_lost(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    let has_quorum = |queue: &Queue, dead: [u16; 2]| !dead.iter().all(|node| queue.members.contains(node));
    let splits = |dead: &[u16; 2]| (1..queues.len()).contains(&queues.iter().filter(|q| has_quorum(q, *dead)).count());
    let dead = [[2, 3], [2, 4], [3, 4]].into_iter().find(splits);
    let dead = dead.with_context(|| format!("no two nodes take the quorum of only some of {queues:?}"))?;
    let mut noticed = Duration::ZERO;
    let sends = Sends::record(driver, &queues, |driver| {
        driver.cluster.kill_all(dead, false)?;
        noticed = os::now() + ms(2_000);
        driver.run_for(ms(3_000));
        Ok(())
    })?;
    let sends = sends.select(|send| !dead.contains(&send.node))?;
    let served = sends.select(|send| has_quorum(&queues[send.queue as usize], dead))?;
    driver.at_most("pause with a quorum", served.all_acked()?.pause()?, PAUSE_AFTER_KILL);
    let later = served.select(|send| send.begin >= noticed)?;
    driver.at_most("later send with a quorum", later.slowest(), UNDISTURBED);
    driver.at_most("response without a quorum", sends.slowest(), RESPONSE_MAX);
    let refused = sends.select(|send| send.begin >= noticed && !has_quorum(&queues[send.queue as usize], dead))?;
    refused.all("was refused with code 14", |send| {
        send.outcome == Outcome::Failed && send.response.starts_with("code 14:")
    })?;
    Ok(())
}

pub fn rolling_restart(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    for node in 1..=driver.cluster.nodes {
        let sends = Sends::record(driver, &queues, |driver| {
            restart(driver, node)?;
            driver.restore()
        })?;
        let pause = sends.select(|send| send.node != node)?.all_acked()?.pause()?;
        driver.at_most("pause during a restart", pause, PAUSE_AFTER_TRANSFER);
    }

    // A node waits for clients to leave only while the cluster has some. The setting applies from its next start.
    let leave = Duration::from_secs(3);
    driver.cluster.policy.leave_seconds = leave.as_secs();
    restart(driver, 1)?;
    driver.restore()?;
    let stopped = restart(driver, 1)?;
    driver.at_most("stop without clients", stopped, ms(1_000));
    let _client = driver.run(async {
        let mut client = driver::caller(2);
        client.call(send_request(TOPIC, 0, "x")).await?;
        Ok(client)
    })?;
    driver.restore()?;
    let stopped = restart(driver, 1)?;
    driver.between("stop with a client elsewhere", stopped, leave, leave + ms(1_000));
    Ok(())
}

/// Stops a node gracefully and starts it again. Returns how long it took to stop.
fn restart(driver: &mut Driver, node: u16) -> Result<Duration> {
    driver.cluster.stop(node);
    driver.until("the node stops", |driver| Ok(!driver.cluster.supervise()?.is_empty()))
}

pub fn slow_disk(driver: &mut Driver) -> Result<()> {
    let queues = driver.queues.clone();
    let Queue { id, group, leader, .. } = &queues[0];
    let leads = |driver: &mut Driver| -> Result<bool> {
        Ok(driver.get(&format!("/v1/groups/{group}"))?["leader"] == format!("n{leader}"))
    };
    let mut transferred = Duration::ZERO;
    let sends = Sends::record(driver, &queues, |driver| {
        driver.cluster.machines.process(*leader).disk_delay = ms(150);
        let took = driver.until("the slow node stops leading", |driver| Ok(!leads(driver)?))?;
        // The disk is checked once a second, and must be slow five times in a row.
        driver.between("transfer from a slow disk", took, ms(4_000), ms(8_000));
        transferred = os::now() + PAUSE_AFTER_TRANSFER;
        driver.run_for(ms(1_500));
        Ok(())
    })?;
    ensure!(!leads(driver)?, "the slow node leads again");
    let sends = sends.all_acked()?.select(|send| send.node != *leader)?;
    let elsewhere = sends.select(|send| send.queue != *id || send.begin >= transferred)?;
    driver.at_most("send with a slow follower", elsewhere.slowest(), ms(75));

    // Only new writes show that the disk has recovered.
    driver.cluster.machines.process(*leader).disk_delay = Duration::ZERO;
    let took = driver.until("the node leads again", |driver| {
        driver.call(*leader, send_request(TOPIC, (*id).into(), "x"))?;
        leads(driver)
    })?;
    driver.at_most("transfer back", took, ms(15_000));
    Ok(())
}
