//! Fills the disks of the main site's nodes. Each incident returns whether it has happened.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::properties;
use flotilla_e2e::client::{GET_MAX_OFFSET, SUCCESS, expect, send_request};
use flotilla_e2e::filler;
use flotilla_virtual_os as os;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use super::Feature;
use super::coverage::Event;
use super::plan::DISK_BYTES;
use super::stage::Stage;
use super::traffic::with_property;
use super::world::{Site, World};
use crate::clients::{bound, now};
use crate::http::items;

const QUEUES: u32 = 3;
const MESSAGE_BYTES: u64 = 48 << 10;
/// How long a producer keeps trying to send its backlog.
const FILLS_WITHIN_MS: u64 = 20_000;
/// What the other topics and the newest log files may take once the backlogs have expired.
const LEFT_PERCENT_MAX: u64 = 40;

/// Messages that take much of each disk, in a topic of their own. The model does not follow them one by one.
#[derive(Clone)]
pub struct Backlog {
    topic: String,
    bytes: u64,
    /// When all its messages are due, on the true wall clock, if they are delayed.
    due: Option<Duration>,
    /// Whether its topic keeps them until the backlog is released. Otherwise they expire after a second.
    is_kept: bool,
    /// Whether expired messages may come to lie between its own in the log: those of an earlier backlog that are still to be written,
    /// or the second copies that deliveries leave below feature level 5.
    may_share_files: bool,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    acknowledged: i64,
    has_ended: bool,
    is_released: bool,
}

impl Backlog {
    /// Returns whether it is kept, and may break the rule for free space of `docs/sizing.md`.
    fn is_oversized(&self) -> bool {
        self.is_kept && self.bytes >= DISK_BYTES
    }

    async fn fill(&self, world: &World) {
        let deadline = now() + FILLS_WITHIN_MS;
        let time = if self.is_kept { "365d" } else { "1s" };
        let mut caller = None;
        let mut exists = false;
        while now() < deadline && !self.progress.lock().is_released {
            exists = exists || self.set_retention(world, time).await.is_ok();
            let count = self.progress.lock().acknowledged;
            if count as u64 * MESSAGE_BYTES >= self.bytes {
                break;
            }
            let body = filler::text(world.random.next(), MESSAGE_BYTES as usize);
            let mut request = send_request(&self.topic, count % i64::from(QUEUES), body);
            if let Some(due) = self.due {
                request = with_property(request, properties::TIMER_DELIVER_MS, due.as_millis());
            }
            match caller
                .get_or_insert_with(|| world.caller(Site::Main))
                .call(request)
                .await
            {
                Ok(response) if response.code == SUCCESS => self.progress.lock().acknowledged += 1,
                other => {
                    let remark = other.ok().and_then(|response| response.remark).unwrap_or_default();
                    world.note(Event::SendRefusedForSpace, remark.contains("disk"));
                    if remark.contains("disk") && count as u64 * MESSAGE_BYTES > DISK_BYTES / 2 {
                        break;
                    }
                    caller = None;
                    // Backs off in simulated time, because the disk may stay full until the deadline.
                    sleep(Duration::from_millis(300)).await;
                }
            }
        }
        let mut progress = self.progress.lock();
        progress.has_ended = true;
        let line = format!("{} has {} messages", self.topic, progress.acknowledged);
        world.trace.add("incident", line);
    }

    async fn set_retention(&self, world: &World, time: &str) -> Result<()> {
        let settings = json!({ "queues": QUEUES, "retention": { "time": time } });
        let path = format!("/v1/topics/{}", self.topic);
        world.admin(Site::Main, "PUT", &path, &settings).await.map(drop)
    }

    /// Stops the producer, and lets the messages expire.
    async fn release(&self, world: &World) -> Result<()> {
        self.progress.lock().is_released = true;
        self.set_retention(world, "1s").await
    }

    /// Fails unless its queues have received every acknowledged message, and accept another.
    async fn check_arrived(&self, world: &World) -> Result<()> {
        let (mut caller, mut arrived) = (world.caller(Site::Main), 0);
        for queue in 0..QUEUES {
            arrived += bound(&mut caller, GET_MAX_OFFSET, &self.topic, queue).await?;
        }
        let acknowledged = self.progress.lock().acknowledged;
        ensure!(
            arrived >= acknowledged,
            "only {arrived} of {acknowledged} messages of {} have arrived",
            self.topic
        );
        for queue in 0..QUEUES {
            expect(
                &caller.call(send_request(&self.topic, queue.into(), "more")).await?,
                &[SUCCESS],
            )?;
        }
        let was_delayed = self.due.is_some();
        world.note(Event::DelayedBacklogArrived, was_delayed);
        let is_kept = self.is_kept && !self.progress.lock().is_released;
        world.note(Event::KeptBacklogArrived, was_delayed && is_kept);
        Ok(())
    }
}

/// Releases the previous backlog, and starts another: of half the disk, or as much as the nodes accept.
pub fn change_backlog(stage: &mut Stage<'_>) -> Result<bool> {
    let random = stage.world.random.clone();
    if !random.one_in(4) {
        await_producers(stage)?;
    }
    let previous = stage.backlogs.last().cloned();
    let percent = if random.one_in(5) { 100 } else { 44 + random.below(8) };
    let due = (!random.one_in(3)).then(|| os::true_wall() + random.millis(8_000..20_000));
    let is_upgraded =
        !stage.world.plan.has(Feature::Upgrade) || stage.world.state.lock().reached.contains(&Feature::Upgrade);
    let may_be_written = |earlier: &Backlog| earlier.due.is_some() || !earlier.progress.lock().has_ended;
    let backlog = Backlog {
        topic: format!("backlog-{}", random.next() % 1_000_000),
        bytes: DISK_BYTES * percent / 100,
        due,
        is_kept: due.is_none() || !random.one_in(4),
        may_share_files: due.is_some() && !is_upgraded || stage.backlogs.iter().any(may_be_written),
        progress: Arc::default(),
    };
    let line = format!(
        "{} takes {percent} % of a disk, due {due:?}, kept: {}",
        backlog.topic, backlog.is_kept
    );
    stage.cluster.trace.add("incident", line);
    stage.backlogs.push(backlog.clone());
    stage.spawn(|world| async move {
        // If this fails, the release is repeated when the site settles.
        if let Some(previous) = previous {
            let _ = previous.release(&world).await;
        }
        backlog.fill(&world).await;
    });
    // Under dense faults a producer rarely fills the disks.
    if !random.one_in(3) {
        await_producers(stage)?;
    }
    Ok(true)
}

pub fn await_producers(stage: &mut Stage<'_>) -> Result<()> {
    while stage.backlogs.iter().any(|backlog| !backlog.progress.lock().has_ended) {
        stage.idle(Duration::from_secs(1))?;
    }
    Ok(())
}

/// Returns whether the last backlog is delayed, and is then kept in its topic.
pub fn keeps_delayed_backlog(stage: &Stage<'_>) -> bool {
    let last = stage.backlogs.last();
    last.is_some_and(|last| last.due.is_some() && last.is_kept && !last.is_oversized())
}

/// Waits for the producers, and releases backlogs until the rest meets the rule for free space: all but the last one, unless that
/// is too large itself.
pub fn shrink_backlogs(stage: &mut Stage<'_>) -> Result<()> {
    await_producers(stage)?;
    let mut backlogs = stage.backlogs.clone();
    backlogs.pop_if(|last| !last.is_oversized());
    release(stage, &backlogs)
}

fn release(stage: &mut Stage<'_>, backlogs: &[Backlog]) -> Result<()> {
    backlogs.iter().try_for_each(|backlog| {
        stage.eventually("a retention is lowered", |stage| {
            let backlog = backlog.clone();
            stage.run(|world| async move { backlog.release(&world).await })
        })
    })
}

/// Expired messages use disk space until half of their log file has expired. If that may be why a disk is over its limit, the manual
/// asks for a shorter retention. Returns whether the backlogs were released.
pub fn release_if_over_limit(stage: &mut Stage<'_>, backlogs: &[Backlog]) -> Result<bool> {
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    let is_over_limit = items(&cluster["warnings"]).any(|warning| warning["kind"] == "disk_over_limit");
    if !(is_over_limit && backlogs.last().is_some_and(|last| last.may_share_files)) {
        return Ok(false);
    }
    stage.trace_disks();
    stage.cluster.trace.add(
        "operator",
        "shortens a retention, because expired messages break the rule",
    );
    release(stage, backlogs).map(|()| true)
}

/// The data now fits into the disks less their reserve, so all backlogs must arrive and sends must work. Once released, they must
/// leave the disks.
pub fn end_backlogs(stage: &mut Stage<'_>) -> Result<()> {
    let backlogs = std::mem::take(&mut stage.backlogs);
    if let Err(error) = await_arrival(stage, &backlogs) {
        if !release_if_over_limit(stage, &backlogs)? {
            return Err(error);
        }
        await_arrival(stage, &backlogs)?;
    }
    release(stage, &backlogs)?;
    let nodes = stage.cluster.present_nodes();
    stage.eventually("expired backlogs leave the disks", |stage| {
        nodes.iter().filter(|_| !backlogs.is_empty()).try_for_each(|node| {
            let percent = stage.cluster.machines.process(*node).volume.used_percent()?;
            ensure!(percent <= LEFT_PERCENT_MAX, "the disk of n{node} is {percent} % full");
            Ok(())
        })
    })
}

fn await_arrival(stage: &mut Stage<'_>, backlogs: &[Backlog]) -> Result<()> {
    // A topic may not have been created.
    let mut sent = backlogs
        .iter()
        .filter(|backlog| backlog.progress.lock().acknowledged > 0);
    sent.try_for_each(|backlog| {
        stage.eventually("a backlog arrives", |stage| {
            let backlog = backlog.clone();
            stage.run(|world| async move { backlog.check_arrived(&world).await })
        })
    })
}

/// Another program fills a node's disk to about its limit, or completely.
pub fn change_foreign_data(stage: &mut Stage<'_>) -> Result<bool> {
    let random = stage.world.random.clone();
    let (node, percent) = (stage.world.node(Site::Main), random.pick(&[0, 75, 90, 97, 100, 100]));
    let line = format!("another program fills the disk of n{node} to {percent} %");
    stage.cluster.trace.add("incident", line);
    stage.world.note(Event::DiskWithoutSpace, percent == 100);
    stage.cluster.machines.process(node).volume.fill_to(percent)?;
    Ok(percent > 0)
}

pub fn remove_foreign_data(stage: &mut Stage<'_>) -> Result<()> {
    for node in stage.cluster.present_nodes() {
        stage.cluster.machines.process(node).volume.fill_to(0)?;
    }
    Ok(())
}
