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
use flotilla_e2e::client::{GET_MAX_OFFSET, SUCCESS, bound_request, number, pull_request, pulled, send_request};
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::driver::{Driver, HANG, TOPIC, items, ms, process_number};
use crate::caller::Caller;
use crate::cluster::{CONTROLLERS, CONTROLLERS_FROM, http_port, remoting_port};
use crate::http;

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
    let first_offset = end_offset(driver, 1)?;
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
    let acked = with_producers(driver, |driver| {
        driver.run_for(ms(REPLICATED_MS));
        let links: Vec<(u16, u16)> = survivors.iter().flat_map(|node| driver.links_of(*node)).collect();
        times[0] = os::now();
        if loss.cut_after_ms.is_none() {
            driver.cut(&links);
            // The survivor never learns of the outbox numbers that these use.
            for _ in 0..5 {
                drop(driver.start_call(lost[0], delayed(100).1));
            }
        }
        let id = start_move(driver, lost[0], &target)?;
        if let Some(delay_ms) = loss.cut_after_ms {
            driver.run_for(ms(delay_ms));
            driver.cut(&links);
        }
        driver.run_for(ms(loss.trail_ms));
        times[1] = os::now();
        wipe(driver, &lost)?;
        let recover =
            |driver: &mut Driver, method, body| admin(driver, CONTROLLERS_FROM, method, "/v1/cluster/recover", body);
        driver.until("the recovery starts", |driver| {
            Ok(recover(driver, "POST", json!({ "accept_data_loss": true }))?["groups"][0].is_object())
        })?;
        driver.until("the recovery is done", |driver| {
            Ok(recover(driver, "GET", Value::Null)?["state"] == "done")
        })?;
        await_whole(driver)?;
        driver.get(&format!("/v1/moves/{id}")).map(drop)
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
    let controllers: Vec<u16> = (CONTROLLERS_FROM..CONTROLLERS_FROM + CONTROLLERS).collect();
    driver.cluster.rebuilds_controllers = true;
    let led_by_n2 = driver.queues.iter().find(|queue| queue.leader == 2);
    let led_by_n2 = led_by_n2.context("n2 leads no queue")?.group.clone();
    for delay_ms in STEPS_MS.into_iter().chain([200]) {
        let (_, target) = next_move(driver)?;
        let (first_offset, topic) = (end_offset(driver, 1)?, format!("/v1/topics/new-{delay_ms}"));
        let acked = with_producers(driver, |driver| {
            // The rebuild starts at n1, whose copy of the metadata lacks the new topic and the move.
            let links: Vec<(u16, u16)> = controllers.iter().map(|controller| (*controller, 1)).collect();
            driver.cut(&links);
            admin(driver, 2, "PUT", &topic, json!({ "queues": 1, "groups": [&led_by_n2] }))?;
            // The rebuild drops the record of a move that went on without the controllers, or gives it a new id.
            start_move(driver, 2, &target)?;
            driver.run_for(ms(delay_ms));
            wipe(driver, &controllers)?;
            driver.until("the controllers are rebuilt", |driver| {
                admin(
                    driver,
                    CONTROLLERS_FROM,
                    "PUT",
                    &format!("{topic}-later"),
                    json!({ "queues": 1 }),
                )
                .map(|_| true)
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
    driver.cluster.wires.change(|weather| weather.cut.clear());
    for process in processes {
        driver.cluster.start(*process)?;
    }
    Ok(())
}

fn admin(driver: &mut Driver, process: u16, method: &'static str, path: &str, body: Value) -> Result<Value> {
    let path = path.to_owned();
    let task = driver.spawn(async move {
        let (status, document) = http::request(http_port(process), method, &path, &body).await?;
        ensure!((200..300).contains(&status), "{method} {path}: {status} {document}");
        Ok(document)
    });
    Ok(driver.join(task)?.0)
}

/// Returns the Raft group of the first queue, and another one that is on other nodes if possible.
fn next_move(driver: &mut Driver) -> Result<(String, String)> {
    let owner = driver.get(&format!("/v1/topics/{TOPIC}/queues"))?["queues"][0]["group"].take();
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

fn start_move(driver: &mut Driver, node: u16, target: &str) -> Result<Value> {
    let path = format!("/v1/topics/{TOPIC}/queues/0/move");
    Ok(admin(driver, node, "POST", &path, json!({ "group": target }))?["id"].take())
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
            let digests = driver.http("POST", &format!("/v1/groups/{}/digest", queue.group), json!({}))?;
            let computed = items(&digests["members"]).filter(|member| member["digest"].is_object());
            ensure!(computed.count() == 3 && digests["equal"] == true, "{digests}");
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
    let encoded = properties::encode([(properties::TIMER_DELAY_MS, delay_ms.to_string())]);
    (
        body.clone(),
        send_request(TOPIC, 0, body).with_field("properties", encoded),
    )
}

/// Runs `during` while a producer sends through each node. Each producer ends with an acknowledged send.
fn with_producers<'a>(
    driver: &mut Driver<'a>,
    during: impl FnOnce(&mut Driver<'a>) -> Result<()>,
) -> Result<Vec<Acked>> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut producers = Vec::new();
    for node in 1..=driver.cluster.nodes {
        producers.push(driver.spawn(produce(node, stop.clone())));
        driver.run_for(ms(7));
    }
    during(driver)?;
    stop.store(true, Ordering::Relaxed);
    let mut acked = Vec::new();
    for producer in producers {
        acked.extend(driver.join(producer)?.0);
    }
    Ok(acked)
}

async fn produce(node: u16, stop: Arc<AtomicBool>) -> Result<Vec<Acked>> {
    let (mut caller, mut acked) = (Caller::new(remoting_port(node)), Vec::new());
    let mut stopped_at = None;
    loop {
        let begin = os::now();
        if stop.load(Ordering::Relaxed) {
            stopped_at.get_or_insert(begin);
        }
        let body = format!("through n{node} at {begin:?}");
        match caller.call(send_request(TOPIC, 0, body.clone()), HANG).await {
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

fn end_offset(driver: &mut Driver, node: u16) -> Result<i64> {
    number(&driver.call(node, bound_request(GET_MAX_OFFSET, TOPIC, 0))?, "offset")
}

/// Reads the first queue from `offset` to its end, as a consumer does.
fn read(driver: &mut Driver, node: u16, mut offset: i64) -> Result<BTreeMap<i64, String>> {
    let (end, mut stored) = (end_offset(driver, node)?, BTreeMap::new());
    while offset < end {
        let pull = driver.start_call(node, pull_request(TOPIC, 0, offset, Duration::ZERO));
        let (response, _) = driver.join(pull)?;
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
