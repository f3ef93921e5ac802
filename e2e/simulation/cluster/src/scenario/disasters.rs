//! Loses the majority of Raft groups, or all controllers, at each step of a queue move and a relay, and recovers.
//!
//! Two writers of a queue would acknowledge one offset twice, or a message that readers do not find.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::properties;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{SUCCESS, number, pull_request, pulled, send_request};
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::driver::{self, Driver, HANG, TOPIC, ms};
use super::traffic::STAGGER;
use crate::clients::delayed_request;
use crate::cluster::{CONTROLLERS, CONTROLLERS_FROM, process_number};
use crate::http::items;

/// Delays after the request of a move, which takes about 30 ms.
const STEPS_MS: [u64; 4] = [0, 7, 14, 21];
/// Every replica has a message this long after it was acknowledged.
const REPLICATED_MS: u64 = 1_000;

/// Which Raft groups of a move lose their majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Source,
    Target,
    Both,
}

#[derive(Clone, Copy, Debug)]
struct Loss {
    victim: Victim,
    /// How long after the request of the move the survivors are cut off. `None`: before the request.
    cut_after_ms: Option<u64>,
    /// How long the others go on without them. The survivors lack all that happens meanwhile.
    trail_ms: u64,
}

/// An acknowledged send to the first queue.
#[derive(Debug)]
struct Acked {
    offset: i64,
    body: String,
    begin: Duration,
    end: Duration,
}

pub fn source_lost(driver: &mut Driver) -> Result<()> {
    at_each_step(driver, Victim::Source)
}

pub fn target_lost(driver: &mut Driver) -> Result<()> {
    at_each_step(driver, Victim::Target)
}

pub fn both_lost(driver: &mut Driver) -> Result<()> {
    at_each_step(driver, Victim::Both)
}

fn at_each_step(driver: &mut Driver, victim: Victim) -> Result<()> {
    let steps = [None].into_iter().chain(STEPS_MS.map(Some)).map(|step| (step, 400));
    // In 3 s the majority replaces a leader that is cut off, whose last entries are then not part of its log.
    for (cut_after_ms, trail_ms) in steps.chain([(Some(14), 0), (None, 3_000)]) {
        let loss = Loss {
            victim,
            cut_after_ms,
            trail_ms,
        };
        driver.cluster.trace.add("scenario", format!("{loss:?}"));
        lose_majority(driver, loss).with_context(|| format!("{loss:?}"))?;
    }
    Ok(())
}

fn lose_majority(driver: &mut Driver, loss: Loss) -> Result<()> {
    let (source, target) = next_move(driver)?;
    let (lost, survivors) = choose_nodes(members(driver, &source)?, members(driver, &target)?, loss.victim)?;
    let first_offset = driver.end_offset(1, TOPIC, 0)?;
    // These wait in the source, and are relayed if the queue has moved when they are due.
    let mut must_arrive = Vec::new();
    let during_loss = (0..20).map(|number| REPLICATED_MS + 100 + 15 * number);
    let after_loss = REPLICATED_MS + loss.trail_ms + 3_000;
    for delay_ms in during_loss.chain([after_loss]) {
        let (body, request) = delayed(delay_ms);
        driver.call(lost[0], request)?;
        // The target may lose a message that the source has already settled.
        if delay_ms == after_loss || loss.victim == Victim::Source {
            must_arrive.push(body);
        }
    }
    let mut times = [Duration::ZERO; 2];
    let acked = driver.with_producers(1..=driver.cluster.nodes, STAGGER, produce, |driver| {
        driver.run_for(ms(REPLICATED_MS));
        let links: Vec<_> = survivors
            .iter()
            .flat_map(|node| driver.cluster.links_of(*node))
            .collect();
        times[0] = os::now();
        if loss.cut_after_ms.is_none() {
            driver.cut(&links);
            // The survivor never learns of the outbox numbers that these use.
            for _ in 0..5 {
                drop(driver.start_call(lost[0], delayed(100).1));
            }
        }
        let move_path = driver.start_move(lost[0], TOPIC, 0, &target)?;
        if let Some(delay_ms) = loss.cut_after_ms {
            driver.run_for(ms(delay_ms));
            driver.cut(&links);
        }
        driver.run_for(ms(loss.trail_ms));
        times[1] = os::now();
        wipe(driver, &lost)?;
        let recover =
            |driver: &mut Driver, method, body| driver.http_at(CONTROLLERS_FROM, method, "/v1/cluster/recover", body);
        driver.until("the recovery starts", |driver| {
            Ok(recover(driver, "POST", json!({ "accept_data_loss": true }))?["groups"][0].is_object())
        })?;
        driver.until("the recovery is done", |driver| {
            Ok(recover(driver, "GET", Value::Null)?["state"] == "done")
        })?;
        await_whole(driver)?;
        driver.get(&move_path).map(drop)
    })?;
    driver.run_for(ms(after_loss).saturating_sub(os::now() - times[0]));
    let may_be_lost = |send: &Acked| send.end + ms(REPLICATED_MS) > times[0] && send.begin <= times[1];
    check(driver, first_offset, &acked, may_be_lost, &must_arrive)
}

/// Returns two nodes to lose, and the other members of the Raft groups that lose their majority with them.
fn choose_nodes(source: BTreeSet<u16>, target: BTreeSet<u16>, victim: Victim) -> Result<(Vec<u16>, BTreeSet<u16>)> {
    let shared: Vec<u16> = source.intersection(&target).copied().collect();
    let own = match victim {
        Victim::Source => source.difference(&target).next(),
        Victim::Target => target.difference(&source).next(),
        Victim::Both => None,
    };
    let lost: Vec<u16> = own.into_iter().chain(&shared).copied().take(2).collect();
    ensure!(lost.len() == 2, "{source:?} and {target:?} share too few nodes");
    ensure!(
        source != target,
        "the source and the target cannot lose their majority apart: both are on {source:?}"
    );
    let hit = [source, target]
        .into_iter()
        .filter(|group| lost.iter().all(|node| group.contains(node)));
    let survivors = hit.flatten().filter(|node| !lost.contains(node)).collect();
    Ok((lost, survivors))
}

pub fn controllers_lost(driver: &mut Driver) -> Result<()> {
    let controllers: Vec<u16> = CONTROLLERS.collect();
    driver.cluster.rebuilds_controllers = true;
    let led_by_n2 = driver.queues.iter().find(|queue| queue.leader == 2);
    let led_by_n2 = led_by_n2.context("n2 leads no queue")?.group.clone();
    for delay_ms in STEPS_MS.into_iter().chain([200]) {
        let (_, target) = next_move(driver)?;
        let (first_offset, topic) = (driver.end_offset(1, TOPIC, 0)?, format!("/v1/topics/new-{delay_ms}"));
        let acked = driver.with_producers(1..=driver.cluster.nodes, STAGGER, produce, |driver| {
            // The rebuild starts at n1, whose copy of the metadata lacks the new topic and the move.
            let links: Vec<(u16, u16)> = controllers.iter().map(|controller| (*controller, 1)).collect();
            driver.cut(&links);
            driver.http_at(2, "PUT", &topic, json!({ "queues": 1, "groups": [&led_by_n2] }))?;
            // The rebuild drops the record of a move that went on without the controllers, or gives it a new id.
            driver.start_move(2, TOPIC, 0, &target)?;
            driver.run_for(ms(delay_ms));
            wipe(driver, &controllers)?;
            driver.retry("the controllers are rebuilt", |driver| {
                driver.http_at(
                    CONTROLLERS_FROM,
                    "PUT",
                    &format!("{topic}-later"),
                    json!({ "queues": 1 }),
                )
            })?;
            await_whole(driver)
        });
        let context = || format!("controllers lost {delay_ms} ms into a move");
        check(driver, first_offset, &acked.with_context(context)?, |_| false, &[]).with_context(context)?;
        driver.get(&topic).with_context(context)?;
    }
    Ok(())
}

/// Kills processes, heals the network, and starts them with empty disks.
fn wipe(driver: &mut Driver, processes: &[u16]) -> Result<()> {
    driver.cluster.wipe(processes)?;
    driver.cluster.wires.heal_all();
    Ok(driver.cluster.start_all(processes.iter().copied())?)
}

/// Returns the Raft group of the first queue, and another one that is on other nodes if possible.
fn next_move(driver: &mut Driver) -> Result<(String, String)> {
    let owner = driver.group_of(TOPIC, 0)?;
    let mut groups: Vec<String> = driver.queues.iter().map(|queue| queue.group.clone()).collect();
    let source = groups.iter().position(|group| owner == *group);
    groups.rotate_left(source.with_context(|| format!("unknown group {owner}"))?);
    let of_source = members(driver, &groups[0])?;
    for target in &groups[1..] {
        if members(driver, target)? != of_source {
            return Ok((groups[0].clone(), target.clone()));
        }
    }
    Ok((groups[0].clone(), groups[1].clone()))
}

fn members(driver: &mut Driver, group: &str) -> Result<BTreeSet<u16>> {
    let group = driver.get(&format!("/v1/groups/{group}"))?;
    items(&group["members"])
        .map(|member| process_number(&member["node"]))
        .collect()
}

/// Waits until all moves have ended and every Raft group has three equal replicas.
fn await_whole(driver: &mut Driver) -> Result<()> {
    driver.until("the moves end", |driver| {
        let known = driver.get("/v1/moves")?;
        let has_ended = |one: &Value| matches!(one["state"].as_str(), Some("done" | "cancelled"));
        ensure!(items(&known["moves"]).all(has_ended), "{known}");
        Ok(true)
    })?;
    for queue in driver.queues.clone() {
        driver.until("three equal digests", |driver| {
            driver.check_three_digests(&queue.group)?;
            let group = driver.get(&format!("/v1/groups/{}", queue.group))?;
            ensure!(
                items(&group["members"]).all(|member| member["role"] != "learner"),
                "{group}"
            );
            Ok(true)
        })?;
    }
    Ok(())
}

fn delayed(delay_ms: u64) -> (String, RemotingCommand) {
    let body = format!("delayed at {:?}", os::now());
    let request = delayed_request(TOPIC, 0, &body, (properties::TIMER_DELAY_MS, delay_ms));
    (body, request)
}

/// Sends through a node until `stop`, and ends with an acknowledged send.
async fn produce(node: u16, stop: Arc<AtomicBool>) -> Result<Vec<Acked>> {
    let (mut caller, mut acked) = (driver::caller(node), Vec::new());
    let mut stopped_at = None;
    loop {
        let begin = os::now();
        if stop.load(Ordering::Relaxed) {
            stopped_at.get_or_insert(begin);
        }
        let body = format!("through n{node} at {begin:?}");
        match caller.call(send_request(TOPIC, 0, body.clone())).await {
            Ok(response) if response.code == SUCCESS => {
                let (offset, end) = (number(&response, "queueOffset")?, os::now());
                acked.push(Acked {
                    offset,
                    body,
                    begin,
                    end,
                });
                if stopped_at.is_some() {
                    return Ok(acked);
                }
            }
            failed => ensure!(
                stopped_at.is_none_or(|at| begin < at + HANG),
                "n{node} stores nothing: {failed:?}"
            ),
        }
        sleep(ms(50)).await;
    }
}

/// Checks that offsets grew with time, and that every node serves the messages that cannot have been lost.
fn check(
    driver: &mut Driver,
    first_offset: i64,
    acked: &[Acked],
    may_be_lost: impl Fn(&Acked) -> bool,
    must_arrive: &[String],
) -> Result<()> {
    let mut by_offset: Vec<&Acked> = acked.iter().collect();
    by_offset.sort_by_key(|send| send.offset);
    for pair in by_offset.windows(2) {
        let is_ordered = pair[0].offset < pair[1].offset && pair[0].begin <= pair[1].end;
        ensure!(is_ordered, "an offset was used twice or went back: {pair:?}");
    }
    for node in 1..=driver.cluster.nodes {
        driver.until(&format!("n{node} serves all messages"), |driver| {
            let stored = read(driver, node, first_offset)?;
            let missing = acked
                .iter()
                .find(|send| stored.get(&send.offset) != Some(&send.body) && !may_be_lost(send));
            ensure!(missing.is_none(), "{missing:?} is missing");
            let missing = must_arrive
                .iter()
                .find(|body| !stored.values().any(|stored| stored == *body));
            ensure!(missing.is_none(), "{missing:?} has not arrived");
            Ok(true)
        })?;
    }
    Ok(())
}

/// Reads the first queue from `offset` to its end, as a consumer does.
fn read(driver: &mut Driver, node: u16, mut offset: i64) -> Result<BTreeMap<i64, String>> {
    let (end, mut stored) = (driver.end_offset(node, TOPIC, 0)?, BTreeMap::new());
    while offset < end {
        let response = driver.try_call(node, pull_request(TOPIC, 0, offset, Duration::ZERO))?;
        stored.extend(pulled(&response, TOPIC, 0)?);
        let next = number(&response, "nextBeginOffset")?;
        ensure!(
            next > offset,
            "a pull at {offset} does not advance towards {end}: {response:?}"
        );
        offset = next;
    }
    Ok(stored)
}
