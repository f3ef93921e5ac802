//! Follows `docs/standby-site.md` and `docs/migration.md`: a failover, a failback, and a migration to a second cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::names::{DLQ_PREFIX, RETRY_PREFIX};
use flotilla_broker::config::StorageTables;
use serde_json::{Value, json};

use super::coverage::Event;
use super::model::{Kind, Outcome, Topic};
use super::stage::Stage;
use super::traffic::LMQ_INDEX;
use super::world::Site;
use super::{Feature, failing};
use crate::clients::now;
use crate::cluster::{SmallSite, name_server_port};
use crate::http::items;

const LINK: &str = "/v1/links/other";
const SECOND: Site = Site::Small(SmallSite::SECOND);
/// "Every 2 s", and a round that began before the faults ended may have to time out.
const OFFSETS_COPIED_WITHIN: Duration = Duration::from_secs(8);

/// Starts the processes of the second site.
fn start_second(stage: &mut Stage<'_>) -> Result<()> {
    let tables = StorageTables {
        storage: stage.cluster.tables.storage.clone(),
        ..StorageTables::default()
    };
    stage.cluster.start_site(SmallSite::SECOND, &tables)?;
    stage.until("the second site has a Raft group", |stage| {
        let groups = stage.get(SECOND, "/v1/groups")?;
        ensure!(groups["items"][0]["leader"].is_string(), "{groups}");
        Ok(())
    })
}

/// Sometimes lets the second site lose power.
fn crash_second(stage: &mut Stage<'_>) -> Result<()> {
    if !stage.world.random.one_in(4) {
        return Ok(());
    }
    stage.wait_up_to(1)?;
    stage.cluster.kill_all(SmallSite::SECOND.processes(), true)?;
    stage.world.note(Event::CrashOfSecondSite, true);
    start_second(stage)
}

fn link(stage: &mut Stage<'_>, source: Site, target: Site, read_only: bool) -> Result<()> {
    let nodes = match source {
        Site::Main => stage.cluster.present_nodes(),
        Site::Small(small) => vec![small.node],
    };
    let source: Vec<String> = nodes
        .into_iter()
        .map(|node| format!("127.0.0.1:{}", name_server_port(node)))
        .collect();
    let settings = json!({ "source": source, "read_only": read_only });
    stage.insist(target, "PUT", LINK, settings).map(drop)
}

pub fn set_up_standby(stage: &mut Stage<'_>) -> Result<()> {
    start_second(stage)?;
    stage.world.state.lock().standby = Some(SECOND);
    link(stage, Site::Main, SECOND, true)
}

/// Retries follow only once their consumer group is active at the link's side.
fn is_at_standby(topic: &Topic) -> bool {
    !topic.name.starts_with(RETRY_PREFIX)
}

/// In a migration, so do dead letters.
fn is_mirrored(topic: &Topic) -> bool {
    is_at_standby(topic) && !topic.name.starts_with(DLQ_PREFIX)
}

/// Sometimes waits until the link has copied the acknowledgements of the messages that it had mirrored at that time. Returns
/// the time before which all are copied.
fn await_acknowledgements(stage: &mut Stage<'_>, mirrored_at: u64) -> Result<u64> {
    if !stage.world.plan.has_any(&[Feature::Pull, Feature::Pop]) || stage.world.random.one_in(2) {
        return Ok(0);
    }
    stage.idle(OFFSETS_COPIED_WITHIN)?;
    Ok(mirrored_at)
}

/// Moves the applications. Acknowledgements from `copied_at` on, and those of light queues, stay behind. Messages from
/// `mirrored_at` on may follow after newer ones.
fn switch_to(stage: &mut Stage<'_>, site: Site, mirrored_at: u64, copied_at: u64) {
    let mut state = stage.world.state.lock();
    (state.active, state.standby) = (site, None);
    state.fails_messages &= stage.world.random.one_in(2);
    for topic in &mut state.topics {
        topic.forgive_acks(if topic.kind == Kind::Lite { 0 } else { copied_at });
        // A link appends retries and dead letters to the site's own, at other offsets.
        if !is_mirrored(topic) {
            topic.places.clear();
        }
        for write in &mut topic.messages {
            write.value.may_be_late |= !matches!(write.outcome, Outcome::Acknowledged(at) if at < mirrored_at);
        }
    }
}

/// The standby site is cut off, and the main site fails a while later. It returns after the failover.
pub fn fail_over(stage: &mut Stage<'_>) -> Result<()> {
    failing::note_only_at_standby(stage, SECOND)?;
    let mirrored_at = now();
    stage.check(SECOND, mirrored_at, is_at_standby)?;
    let copied_at = await_acknowledgements(stage, mirrored_at)?;
    stage.cluster.wires.cut(&stage.cluster.links_of(SmallSite::SECOND.node));
    stage.fall_behind(8)?;
    let no_changes = stage.hold_topic_changes()?;
    stage.kill_main(true)?;
    stage.insist(SECOND, "POST", &format!("{LINK}/promote"), json!({ "force": true }))?;
    switch_to(stage, SECOND, mirrored_at, copied_at);
    stage.world.for_each_topic(|topic| {
        // "Except for lower retention limits after a failover."
        topic.forgive_limits(mirrored_at);
        // "Compacted topics are left out" of what is fetched later.
        if topic.kind == Kind::Compacted {
            topic.forgive_messages(mirrored_at);
        }
    });
    stage.wait_up_to(3)?;
    crash_second(stage)?;
    stage.cluster.wires.heal_all();
    stage.heal()?;
    stage.await_replicated()?;
    stage.insist(SECOND, "POST", &format!("{LINK}/resume"), json!({}))?;
    if stage.world.random.one_in(2) {
        stage.disturb(stage.world.random.millis(0..3_000))?;
    }
    detach(stage, Site::Main, SECOND)?;
    if stage.world.plan.has(Feature::Failback) {
        let topics = stage.insist(Site::Main, "GET", "/v1/topics", Value::Null)?;
        let names = items(&topics["items"]).filter_map(|topic| topic["topic"].as_str());
        // "The `%DLQ%` topics can stay", but not below feature level 5.
        let keeps_dead_letters = !stage.world.plan.has(Feature::Upgrade) && stage.world.random.one_in(2);
        for name in names.filter(|name| !name.starts_with('%') || name.starts_with(DLQ_PREFIX) && !keeps_dead_letters) {
            stage.insist(
                Site::Main,
                "DELETE",
                &format!("/v1/topics/{}", name.replace('%', "%25")),
                Value::Null,
            )?;
        }
        migrate(stage, SECOND, Site::Main)?;
        stage.cluster.wipe(&SmallSite::SECOND.processes())?;
        stage.world.reach(Feature::Failback);
    } else {
        stage.kill_main(false)?;
    }
    drop(no_changes);
    Ok(())
}

/// Moves the applications to a second cluster without a failure, and gives up the main site.
pub fn migrate_away(stage: &mut Stage<'_>) -> Result<()> {
    let _no_changes = stage.hold_topic_changes()?;
    start_second(stage)?;
    migrate(stage, Site::Main, SECOND)?;
    Ok(stage.kill_main(false)?)
}

fn migrate(stage: &mut Stage<'_>, source: Site, target: Site) -> Result<()> {
    link(stage, source, target, false)?;
    stage.disturb(stage.world.random.millis(0..3_000))?;
    let mirrored_at = now();
    stage.check(target, mirrored_at, is_mirrored)?;
    let copied_at = await_acknowledgements(stage, mirrored_at)?;
    switch_to(stage, target, mirrored_at, copied_at);
    let switched_at = now();
    stage.insist(target, "POST", &format!("{LINK}/promote"), json!({}))?;
    // "The source does not deduplicate. [...] A message may also be stored twice without a retry if it was delayed."
    stage.world.for_each_topic(|topic| {
        for write in topic.messages.iter_mut().filter(|write| write.begin >= switched_at) {
            write.value.may_repeat |= (1..=now()).contains(&write.value.due);
        }
    });
    detach(stage, source, target)
}

/// Returns how a refusal to delete a link names the half messages that no producer will decide, for each topic with some.
fn undecided(stage: &mut Stage<'_>, source: Site) -> Vec<String> {
    if !stage.world.plan.has(Feature::Transactional) {
        return Vec::new();
    }
    let mut topics = stage.world.state.lock().topics.clone();
    topics.retain(|topic| matches!(topic.kind, Kind::Plain | Kind::Expiring));
    let names: BTreeSet<String> = topics.into_iter().map(|topic| topic.name).collect();
    let mut reasons = Vec::new();
    for name in names {
        // The topic may be deleted.
        let halves = stage
            .get(source, &format!("/v1/topics/{name}/waiting?undecided=true&max=256"))
            .unwrap_or_default();
        if let count @ 1.. = items(&halves["items"]).count() {
            reasons.push(format!("topic {name} has {count} delayed messages"));
        }
    }
    reasons
}

/// Deletes the link as soon as it allows that. The site must then hold everything.
fn detach(stage: &mut Stage<'_>, source: Site, site: Site) -> Result<()> {
    crash_second(stage)?;
    let mut before = Vec::new();
    stage.until("the link is deleted", |stage| {
        let status = stage.get(site, LINK).unwrap_or_default();
        let is_late = items(&status["topics"]).any(|topic| topic["late_messages"].as_u64() > Some(0));
        stage.world.note(Event::LateMessage, is_late);
        let reasons = match stage.admin(site, "DELETE", LINK, Value::Null) {
            Ok(_) => return Ok(()),
            Err(refusal) => refusal.to_string(),
        };
        stage.world.note(
            Event::DetachRefusedForWaitingMessage,
            reasons.contains("pending at the source"),
        );
        // The link has found a topic that was created while it was cut off.
        if reasons.contains("is not promoted") {
            stage.admin(site, "POST", &format!("{LINK}/promote"), json!({}))?;
        }
        // The first LMQ of the main site was never copied, and this site has its own by now.
        let has_own_lmqs = reasons.contains("both clusters have LMQs");
        let halves = undecided(stage, source);
        let has_no_other_reason = std::mem::replace(&mut before, halves.clone()) == halves
            && halves.iter().all(|reason| reasons.contains(reason))
            && reasons.matches("; ").count() == halves.len() + 2 * usize::from(has_own_lmqs);
        ensure!(has_no_other_reason && (has_own_lmqs || !halves.is_empty()), reasons);
        if has_own_lmqs {
            stage.world.with_topic(LMQ_INDEX, |lmq| lmq.forgive_messages(0));
        }
        stage
            .admin(site, "DELETE", &format!("{LINK}?force=true"), Value::Null)
            .map(drop)
    })?;
    stage.check(site, now(), |_| true)
}
