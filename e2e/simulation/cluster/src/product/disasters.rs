//! Follows the recipes of `docs/disaster-recovery.md`: a forced recovery, a restore, and a drill beside the live cluster.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::light::LMQ_TOPIC;
use flotilla_broker::config::{RestoreSettings, StorageTables};
use flotilla_broker::wall_ms;
use flotilla_bucket::backup::point_id;
use serde_json::{Value, json};

use super::coverage::Event;
use super::model::{CLOCKS_APART_MS, Kind, LMQ, Topic};
use super::plan::REPLICAS;
use super::stage::{BACKUP_RETENTION, DELETE_DELAY, Stage};
use super::world::Site;
use super::{Feature, operations, reading, settling};
use crate::clients::now;
use crate::cluster::SmallSite;
use crate::http::items;

const RECOVER: &str = "/v1/cluster/recover";
const DRILL: Site = Site::Small(SmallSite::DRILL);

/// One node goes down, usually for a while. Then others lose their disks, and Raft groups continue from its replicas.
pub fn recover(stage: &mut Stage<'_>) -> Result<()> {
    let is_repeated = std::mem::replace(&mut stage.has_skipped_offsets, true);
    // "A second recovery, or one after a restore, can lose" later messages below feature level 5.
    if stage.world.plan.has(Feature::Upgrade) && is_repeated {
        stage.finish_upgrade()?;
    }
    let replicated_at = now();
    let replicated = stage.await_replicated()?;
    let random = stage.world.random.clone();
    // A survivor with flipped bits would have lost more than the manual says.
    let mut lost = stage.cluster.present_nodes();
    let damaged = stage.damage.node.take().filter(|node| lost.contains(node));
    lost.retain(|node| Some(*node) != damaged);
    let spared = random.pick(&lost);
    stage.cluster.kill(spared, false)?;
    // A stale survivor lacks the relayed sequence numbers of queues that moved to it while it was down. That hides outbox numbers
    // that a Raft group without a survivor uses again. From four nodes on, one survivor usually leaves such a Raft group.
    let is_current = is_repeated && lost.len() > REPLICAS && !random.one_in(4);
    if !is_current {
        stage.fall_behind(10)?;
    }
    if is_current || !random.one_in(8) {
        lost.retain(|node| *node != spared);
    }
    // With four nodes every Raft group then has a survivor, and some keep their quorum.
    if !is_current && lost.len() + damaged.iter().len() > 2 && !lost.contains(&spared) && random.one_in(3) {
        lost.remove(random.below(lost.len() as u64) as usize);
    }
    lost.extend(damaged);
    stage.cluster.wipe(&lost)?;
    let lost_at = now() + CLOCKS_APART_MS;
    let in_bucket = stage.bucket.tiered_bytes();
    stage.heal()?;
    let plan = stage.insist(Site::Main, "POST", RECOVER, json!({}))?;
    let has_survivor = |group: &Value| {
        let index = group["group"].as_str().and_then(|name| replicated.get(name));
        group["survivor"].is_string() && group["last_index"].as_u64() >= index.copied()
    };
    let has_survivors = items(&plan["groups"]).all(has_survivor);
    let of_spared = items(&plan["groups"]).filter(|group| group["survivor"] == format!("n{spared}"));
    let of_spared = of_spared.count();
    let are_all_spared = has_survivors && of_spared >= replicated.len();
    stage.world.note(Event::StaleSurvivor, !is_current && of_spared > 0);
    let is_mixed = is_current && of_spared > 0 && !has_survivors;
    stage.world.note(Event::CurrentSurvivorBesideEmptyGroup, is_mixed);
    stage.world.note(Event::NoSurvivor, !has_survivors);
    let moves = stage.insist(Site::Main, "GET", "/v1/moves", Value::Null)?;
    stage.world.for_each_topic(|topic| {
        let has_moved = items(&moves["moves"]).any(|one| one["topic"] == topic.name && one["state"] != "cancelled");
        let name = if topic.name == LMQ { LMQ_TOPIC } else { &topic.name }.to_owned();
        for group in items(&plan["groups"]).filter(|group| group["topics"][&name].is_array()) {
            // A survivor may lack the keys that a compacted queue has copied from another Raft group, which has deleted them.
            let keeps_older = has_survivor(group) && (are_all_spared || !has_moved || topic.kind != Kind::Compacted);
            let queues: Vec<u32> = items(&group["topics"][&name])
                .filter_map(|queue| queue.as_u64()?.try_into().ok())
                .collect();
            topic.forgive_queues(&queues, if keeps_older { replicated_at } else { 0 }..lost_at);
            // "Consumers may see duplicates."
            topic.forgive_acks(0);
        }
    });
    // "Choose a gap above the highest offset that the group's queues had."
    let earlier: u64 = stage.recoveries.iter().map(|(_, gap)| gap).sum();
    let gap = (!has_survivors).then_some((1 << 40) + earlier);
    stage.insist(
        Site::Main,
        "POST",
        RECOVER,
        json!({ "accept_data_loss": true, "offset_gap": gap }),
    )?;
    stage.disturb(stage.world.random.millis(0..3_000))?;
    stage.until("the recovery is done", |stage| {
        let recovery = stage.get(Site::Main, RECOVER)?;
        ensure!(recovery["state"] == "done", "{recovery}");
        Ok(())
    })?;
    stage.world.note(Event::RepeatedRecovery, !stage.recoveries.is_empty());
    note_waiting(stage, Event::DelayOutlastedRecovery);
    stage
        .recoveries
        .push((now(), gap.unwrap_or(RestoreSettings::default().offset_gap)));
    stage.check(Site::Main, now(), |_| true)?;
    if !in_bucket.is_empty() {
        wait_for_sweeps(stage)?;
        check_last_copies(stage, &in_bucket)?;
    }
    Ok(())
}

fn note_waiting(stage: &Stage<'_>, event: Event) {
    let has_waiting = stage
        .world
        .state
        .lock()
        .topics
        .iter()
        .any(|topic| topic.has_waiting(now()));
    stage.world.note(event, has_waiting);
}

/// Waits until an unused object with tiered messages is deleted.
fn wait_for_sweeps(stage: &mut Stage<'_>) -> Result<()> {
    let for_points = BACKUP_RETENTION * u32::from(stage.cluster.tables.backup.enabled);
    Ok(stage.idle(4 * DELETE_DELAY + for_points)?)
}

/// Fails if a message that was in the bucket is now neither there nor in its topic.
fn check_last_copies(stage: &mut Stage<'_>, before: &[u8]) -> Result<()> {
    let (before, after) = (String::from_utf8_lossy(before), stage.bucket.tiered_bytes());
    let after = String::from_utf8_lossy(&after);
    let _no_changes = stage.hold_topic_changes()?;
    let mut topics = stage.world.state.lock().topics.clone();
    topics.retain(|topic| topic.exists_since.is_some() && topic.is_tiered && topic.kind != Kind::Expiring);
    for topic in topics {
        let read = stage.until("the topic is read", |stage| {
            let topic = topic.clone();
            stage.run(|world| async move { reading::read(&world, Site::Main, &topic).await })
        })?;
        let readable = read.bodies();
        // An earlier send may have reached a deleted topic of this name, whose objects are removed.
        let own = topic
            .messages
            .iter()
            .filter(|write| Some(write.begin) >= topic.exists_since);
        let mut bodies = own.map(|write| &write.value.body);
        let deleted =
            bodies.find(|body| !readable.contains(body.as_str()) && before.contains(*body) && !after.contains(*body));
        ensure!(
            deleted.is_none(),
            "the last copy of {deleted:?} of {} was deleted",
            topic.name
        );
    }
    Ok(())
}

/// Returns the settings that restore a recent point, and the time at which that point was requested.
fn restore_point(stage: &mut Stage<'_>) -> Result<(RestoreSettings, u64)> {
    let known = stage.world.state.lock().restore_point.clone();
    if known.is_none_or(|(_, requested)| now() - requested > BACKUP_RETENTION.as_millis() as u64 / 2) {
        stage.until("a restore point is taken", |stage| {
            stage.run(|world| async move { operations::back_up(&world).await })
        })?;
    }
    let requested = stage.world.state.lock().restore_point.clone();
    let (point, requested) = match stage.world.random.one_in(2) {
        true => requested.context("no restore point")?,
        false => periodic_point(stage)?,
    };
    let storage = stage.insist(Site::Main, "GET", "/v1/storage", Value::Null)?;
    let mut settings = RestoreSettings {
        cluster_id: storage["cluster_id"].as_str().context("no cluster id")?.to_owned(),
        point,
        ..RestoreSettings::default()
    };
    // "If the original had a recovery after the restore point, add that gap."
    let later = stage.recoveries.iter().filter(|(at, _)| requested <= *at);
    settings.offset_gap += later.map(|(_, gap)| gap).sum::<u64>();
    Ok((settings, requested))
}

/// Waits for a restore point that nobody has requested. Returns its id, and a time before which it holds everything.
fn periodic_point(stage: &mut Stage<'_>) -> Result<(String, u64)> {
    let point = stage.until("the newest restore point is a periodic one", |stage| {
        stage.run(|world| async move {
            let points = world.admin(Site::Main, "GET", "/v1/backups", &Value::Null).await?;
            let id = points["items"][0]["id"].as_str().context("no restore point")?;
            let age_ms = wall_ms() - point_id::to_time(id).context("an id without a time")?;
            let requested = world.state.lock().restore_point.clone();
            // An operator who requests points all the time leaves no room for others.
            ensure!(
                world.plan.has(Feature::Backup) || requested.is_none_or(|(known, _)| known != id),
                "{id} was requested"
            );
            Ok((
                id.to_owned(),
                now().saturating_add_signed(-age_ms).saturating_sub(CLOCKS_APART_MS),
            ))
        })
    })?;
    stage
        .world
        .note(Event::PeriodicPointRestored, !stage.world.plan.has(Feature::Backup));
    Ok(point)
}

/// Waits for a restore, checks it and finishes it.
fn complete_restore(stage: &mut Stage<'_>, site: Site, requested: u64) -> Result<()> {
    stage.until("the cluster is restored", |stage| {
        let restore = stage.get(site, "/v1/restore")?;
        ensure!(restore["state"] == "restored", "{restore}");
        Ok(())
    })?;
    // The original may go on to delete an expiring topic's objects.
    stage.check(site, requested, |topic| topic.kind != Kind::Expiring)?;
    stage.until("the restore is finished", |stage| {
        let finished = stage.admin(site, "POST", "/v1/restore/finish", json!({}));
        let topics = stage.world.state.lock().topics.clone();
        // The original also deletes the objects of a deleted topic, once the restore point has expired.
        let is_deleted = |topic: &Topic| topic.exists_since.is_none_or(|since| since > requested);
        let has_expired = now() - requested > BACKUP_RETENTION.as_millis() as u64;
        let mut removable = topics
            .iter()
            .filter(|topic| topic.kind == Kind::Expiring || has_expired && is_deleted(topic));
        match finished.as_ref().is_err_and(|error| {
            site == DRILL && removable.any(|topic| error.to_string().contains(&format!("of topic {} ", topic.name)))
        }) {
            true => stage
                .admin(site, "POST", "/v1/restore/finish?force=true", json!({}))
                .map(drop),
            false => finished.map(drop),
        }
    })
}

/// The main site is lost, and is restored on empty disks.
pub fn restore(stage: &mut Stage<'_>) -> Result<()> {
    let (mut settings, mut requested) = restore_point(stage)?;
    stage.wait_up_to(3)?;
    let no_changes = stage.hold_topic_changes()?;
    // The last change of a topic may have outlasted the restore point.
    if now() - requested > BACKUP_RETENTION.as_millis() as u64 {
        (settings, requested) = restore_point(stage)?;
    }
    stage.cluster.wipe(&stage.cluster.servers())?;
    // Responses that are still on their way.
    stage.wait(Duration::from_millis(500))?;
    stage.world.for_each_topic(|topic: &mut Topic| topic.rewind(requested));
    stage.world.state.lock().restore_point = None;
    (stage.damage.node, stage.has_skipped_offsets) = (None, true);
    note_waiting(stage, Event::DelayOutlastedRestore);
    let adoption = json!({ "cluster_id": settings.cluster_id });
    stage.cluster.tables.restore = settings;
    stage.heal()?;
    stage.disturb(stage.world.random.millis(0..3_000))?;
    complete_restore(stage, Site::Main, requested)?;
    stage.cluster.tables.restore = RestoreSettings::default();
    drop(no_changes);
    if stage.world.plan.has(Feature::Tiered) {
        stage.insist(Site::Main, "POST", "/v1/storage/adopt", adoption)?;
        wait_for_sweeps(stage)?;
    }
    Ok(())
}

/// An operator practices a restore, with all its steps, while the original runs or is recovered.
pub fn drill(stage: &mut Stage<'_>) -> Result<()> {
    let (restore, requested) = restore_point(stage)?;
    let cluster_id = restore.cluster_id.clone();
    let adoption = json!({ "cluster_id": cluster_id });
    let tables = StorageTables {
        storage: stage.cluster.tables.storage.clone(),
        restore,
        ..StorageTables::default()
    };
    stage.cluster.start_site(SmallSite::DRILL, &tables)?;
    if stage.world.plan.has(Feature::Recovery) && stage.world.random.one_in(2) {
        recover(stage).context("Recovery")?;
        settling::settle(stage)?;
        stage.world.note(Event::RecoveryDuringDrill, true);
    }
    complete_restore(stage, DRILL, requested)?;
    // Nobody can tell a cluster that is gone from one that has not reached the bucket for `storage.delete_delay`.
    stage.until("the original writes to the bucket", |stage| {
        let age = stage.bucket.age(&format!("{cluster_id}/owner"));
        ensure!(
            age.is_some_and(|age| age < DELETE_DELAY / 2),
            "its last write was {age:?} ago"
        );
        Ok(())
    })?;
    // It may be refused. If it is not, the original must lose nothing by it.
    let is_adopted = stage.admin(DRILL, "POST", "/v1/storage/adopt", adoption).is_ok();
    stage.world.note(Event::RefusedAdoption, !is_adopted);
    if is_adopted {
        stage.idle(4 * DELETE_DELAY)?;
    }
    Ok(stage.cluster.wipe(&SmallSite::DRILL.processes())?)
}
