//! Runs a consumer that always fails on some messages, resets its offsets, and checks the lag that this leaves.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::client::{SUCCESS, expect};
use flotilla_e2e::pop::{PopAsk, ack_request, change_request, popped};
use serde_json::json;

use super::history::label_of;
use super::model::{Kind, Topic, Write};
use super::stage::Stage;
use super::world::{Site, World};
use super::{Feature, reading};
use crate::caller::Caller;
use crate::clients::now;
use crate::http::items;

/// Returns a third of the messages for a retry, again and again, and acknowledges the others.
pub const RETURNERS: &str = "returners";
/// Longer than the longest delay of a retry, plus an invisible time.
const RETRIED_WITHIN_MS: u64 = 60_000;
/// More than a topic has Raft groups, each of which may fill a response.
const POPS_AT_END: usize = 16;

/// Its topics keep all their messages, so that a reading tells what the lag must be.
pub fn is_consumed(topic: &Topic) -> bool {
    matches!(topic.kind, Kind::Plain | Kind::Fifo | Kind::Priority)
}

fn always_fails(body: &str) -> bool {
    label_of(body).bytes().map(usize::from).sum::<usize>() % 3 == 0
}

pub async fn consume(world: &World, caller: &mut Caller, index: usize) -> Result<()> {
    let Some(name) = world.with_topic(index, |topic| is_consumed(topic).then(|| topic.name.clone())) else {
        return Ok(());
    };
    // At the end it pops without a pause, as real consumers do. Otherwise retries of a high priority are due at every pop, and
    // messages of a low priority never get a turn.
    let pops = if world.state.lock().sends { 1 } else { POPS_AT_END };
    for _ in 0..pops {
        if !pop_once(world, caller, index, &name).await? {
            break;
        }
    }
    Ok(())
}

/// Returns whether there were messages.
async fn pop_once(world: &World, caller: &mut Caller, index: usize, name: &str) -> Result<bool> {
    let ask = PopAsk {
        invisible: Duration::from_secs(8),
        ..PopAsk::new(name, RETURNERS)
    };
    let response = caller.call(ask.request()).await?;
    if response.code != SUCCESS {
        return Ok(false);
    }
    let messages = popped(&ask, &response)?;
    world.with_topic(index, |topic| {
        let received = messages.iter().map(|message| (message.body.clone(), now()));
        topic.last_received.extend(received);
    });
    for message in messages {
        let request = match always_fails(&message.body) {
            true => change_request(&message, world.random.millis(5_000..40_000)),
            false => ack_request(&message, &message.handle),
        };
        expect(&caller.call(request).await?, &[SUCCESS])?;
        world.reach(Feature::Failing);
    }
    Ok(true)
}

/// Resets the consumer to the beginning of a topic.
pub async fn reset(world: &World, site: Site) -> Result<()> {
    let index = world.pick_topic(is_consumed).context("no topic")?;
    let (name, begin) = (world.with_topic(index, |topic| topic.name.clone()), now());
    let path = format!("/v1/consumer-groups/{RETURNERS}/reset");
    let (outcome, response) = world
        .request(site, "POST", &path, &json!({ "topic": name, "timestamp": 0 }))
        .await;
    world.trace.add(
        "operator",
        format!("reset {RETURNERS} in {name} at {site:?}: {outcome:?}"),
    );
    ensure!(response["items"].is_array() && site == world.active(), "{response}");
    // A node that has not heard of added queues resets only the others.
    world.with_topic(index, |topic| {
        let value = items(&response["items"]).count() as u32;
        topic.resets.push(Write { value, begin, outcome });
    });
    Ok(())
}

/// Waits until the consumer has received every message since its last reset, and its lag is the messages that it fails on.
pub fn check(stage: &mut Stage<'_>, site: Site, index: usize) -> Result<()> {
    stage.eventually("the failing consumer has only its failures left", |stage| {
        let topic = stage.world.with_topic(index, |topic| topic.clone());
        topic.check_received_since_reset(now())?;
        let name = topic.name.clone();
        let stored = stage.run(|world| async move { reading::read(&world, site, &topic).await })?;
        let failing = stored.messages.iter().filter(|stored| always_fails(&stored.body));
        let is_skipped = |body| stage.world.with_topic(index, |topic| is_left_behind(topic, body));
        let expected = failing.filter(|stored| !is_skipped(&stored.body)).count();
        check_lag(stage, site, RETURNERS, &name, expected as i64)
    })
}

/// Records the messages that a standby site has, and the main site has lost.
pub fn note_only_at_standby(stage: &mut Stage<'_>, standby: Site) -> Result<()> {
    if !stage.has_skipped_offsets || !stage.world.plan.has(Feature::Failing) {
        return Ok(());
    }
    let count = stage.world.state.lock().topics.len();
    for index in 0..count {
        stage.until("both sites are read", |stage| {
            let topic = stage.world.with_topic(index, |topic| topic.clone());
            if !is_consumed(&topic) || topic.exists_since.is_none() {
                return Ok(());
            }
            stage.run(|world| async move {
                // In this order, so that the main site also has what is sent meanwhile.
                let copied = reading::read(&world, standby, &topic).await?;
                let kept = reading::read(&world, Site::Main, &topic).await?;
                let lost = copied
                    .bodies()
                    .difference(&kept.bodies())
                    .map(|body| (*body).to_owned())
                    .collect();
                world.with_topic(index, |topic| topic.only_at_standby = lost);
                Ok(())
            })
        })?;
    }
    Ok(())
}

/// Returns whether the main site had lost a message before a failover, and it is no longer retried. The standby site takes the
/// consumer's progress from the main site, where the message's offset is in a gap.
fn is_left_behind(topic: &Topic, body: &str) -> bool {
    let idle_since = now().saturating_sub(RETRIED_WITHIN_MS);
    topic.only_at_standby.contains(body) && topic.last_received.get(body) < Some(&idle_since)
}

/// Fails unless a consumer group has this lag in a topic, and has adopted all resets.
pub fn check_lag(stage: &mut Stage<'_>, site: Site, group: &str, topic: &str, expected: i64) -> Result<()> {
    let shown = stage.get(site, &format!("/v1/consumer-groups/{group}"))?;
    let queues = Vec::from_iter(items(&shown["queues"]).filter(|queue| queue["topic"] == topic));
    let lag: i64 = queues.iter().filter_map(|queue| queue["lag"].as_i64()).sum();
    let is_pending = queues.iter().any(|queue| queue["reset_pending"] == true);
    ensure!(
        shown["lag"].is_i64() && lag == expected && !is_pending,
        "{group} has a lag of {lag} in {topic}, not {expected}, or a pending reset: {queues:?}"
    );
    Ok(())
}
