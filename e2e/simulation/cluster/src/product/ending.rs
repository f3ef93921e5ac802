//! Checks the end of a seed: sends work, nothing is lost, every operation has ended, and expired messages are gone.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use super::coverage::Event;
use super::model::{Kind, Topic};
use super::stage::Stage;
use super::traffic::{POPPERS, PULLERS};
use super::world::Site;
use super::{Feature, failing, reading, settling, traffic};
use crate::clients::now;
use crate::http::items;

/// Stops producers and operators, and checks the active site.
pub fn finish(stage: &mut Stage<'_>) -> Result<()> {
    stage.world.state.lock().sends = false;
    let _no_changes = stage.hold_topic_changes()?;
    let site = stage.world.active();
    if site == Site::Main {
        settling::settle(stage)?;
        if stage.world.plan.has(Feature::Upgrade) {
            stage.finish_upgrade()?;
        }
    }
    check_sends(stage, site)?;
    await_waiting_messages(stage)?;
    stage.check(site, now(), |_| true)?;
    check_consumers(stage, site)?;
    check_moves(stage, site)?;
    check_expired(stage, site)?;
    if site == Site::Main {
        stage.await_replicated()?;
    }
    Ok(())
}

fn existing_topics(stage: &Stage<'_>) -> Vec<(usize, Topic)> {
    let topics = stage.world.state.lock().topics.clone().into_iter().enumerate();
    topics
        .filter(|(_, topic)| topic.exists_since.is_some() && topic.kind != Kind::Derived)
        .collect()
}

fn check_sends(stage: &mut Stage<'_>, site: Site) -> Result<()> {
    for (index, topic) in existing_topics(stage) {
        // A restore may have undone its growth.
        let shown = stage.insist(site, "GET", &format!("/v1/topics/{}", topic.name), Value::Null)?;
        for queue in 0..shown["queues"].as_u64().context("a topic without queues")? as u32 {
            stage.until(&format!("{} accepts a send", topic.name), |stage| {
                stage.run(|world| async move {
                    traffic::send(&world, site, &mut world.caller(site), (index, queue), None).await
                })
            })?;
        }
    }
    Ok(())
}

fn await_waiting_messages(stage: &mut Stage<'_>) -> Result<()> {
    let state = stage.world.state.lock();
    let messages = state.topics.iter().flat_map(|topic| &topic.messages);
    let last = messages.map(|write| write.value.queued_by).max().unwrap_or_default();
    drop(state);
    Ok(stage.idle(Duration::from_millis(1 + last.saturating_sub(now())))?)
}

fn check_consumers(stage: &mut Stage<'_>, site: Site) -> Result<()> {
    let plan = stage.world.plan.clone();
    for (feature, group) in [(Feature::Pull, PULLERS), (Feature::Pop, POPPERS)] {
        stage.until("consumers catch up", |stage| {
            // Each time, because an earlier request of an operator may still take effect.
            if stage.world.plan.has(Feature::DeliveryLimit) {
                let path = format!("/v1/consumer-groups/{group}");
                stage.admin(site, "PUT", &path, json!({ "limits": {} }))?;
            }
            let mut topics = existing_topics(stage)
                .into_iter()
                .filter(|_| stage.world.plan.has(feature));
            topics.try_for_each(|(_, topic)| topic.check_delivered(group, now()))
        })?;
        for (_, topic) in existing_topics(stage).into_iter().filter(|_| plan.has(feature)) {
            stage.until("the lag ends", |stage| {
                failing::check_lag(stage, site, group, &topic.name, 0)
            })?;
        }
    }
    let topics = existing_topics(stage).into_iter();
    for (index, _) in topics.filter(|(_, topic)| plan.has(Feature::Failing) && failing::is_consumed(topic)) {
        failing::check(stage, site, index)?;
    }
    Ok(())
}

fn check_moves(stage: &mut Stage<'_>, site: Site) -> Result<()> {
    stage.until("all moves end", |stage| {
        let moves = stage.get(site, "/v1/moves")?;
        let running = items(&moves["moves"]);
        let has_moved = items(&moves["moves"]).any(|one| one["state"] == "done");
        stage.world.note(Event::FinishedMove, has_moved);
        let mut running = running.filter(|one| !matches!(one["state"].as_str(), Some("done" | "cancelled")));
        running.next().map_or(Ok(()), |one| bail!("{one}"))
    })
}

fn check_expired(stage: &mut Stage<'_>, site: Site) -> Result<()> {
    let topics = existing_topics(stage).into_iter();
    for (_, topic) in topics.filter(|(_, topic)| topic.kind == Kind::Expiring) {
        stage.until("expired messages are gone", |stage| {
            let copy = topic.clone();
            let read = stage.run(|world| async move { reading::read(&world, site, &copy).await });
            let count = read.with_context(|| topic.name.clone())?.messages.len();
            ensure!(count == 0, "{} has {count} messages", topic.name);
            Ok(())
        })?;
    }
    Ok(())
}
