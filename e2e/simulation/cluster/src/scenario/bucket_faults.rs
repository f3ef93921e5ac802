//! Backs up a busy cluster to a bucket that fails, and then restores it on empty disks.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_broker::config::StorageTables;
use flotilla_e2e::client::{number, pull_request, pulled, send_request};
use flotilla_virtual_os as os;
use serde_json::{Value, json};

use super::driver::{Driver, TOPIC, ms};
use super::traffic::{Acked, Attempt, Sends, UNDISTURBED};
use crate::bucket::{BucketFault, SimulatedBucket};

/// `backup.pause_max`, which is the default.
const PAUSE_MAX: Duration = ms(50);
/// Longer than any send may take.
const FREEZE: Duration = ms(200);
/// How long each fault lasts: more than two backup intervals.
const FAULT_TIME: Duration = ms(2_500);
/// After the bucket has recovered: a request that hangs times out after 10 s.
const NEXT_POINT_WITHIN: Duration = ms(30_000);

struct Scene {
    bucket: SimulatedBucket,
    acked: Acked,
    moves: usize,
}

pub fn play(driver: &mut Driver) -> Result<()> {
    driver.cluster.tables = tables();
    let mut scene = Scene {
        bucket: driver.restart_with_bucket()?,
        acked: Acked::new(),
        moves: 0,
    };
    scene.bucket_faults(driver)?;
    scene.abandoned_barriers(driver)?;
    scene.kills(driver)?;
    ensure!(scene.bucket.deleted() > 0, "no expired object was deleted");
    scene.restore_on_empty_disks(driver)
}

/// Times so short that checkpoints are replaced and objects are deleted during the scenario.
fn tables() -> StorageTables {
    let mut tables = StorageTables::default();
    tables.storage.delete_delay = "3s".to_owned();
    tables.backup.enabled = true;
    tables.backup.interval = "1s".to_owned();
    tables.backup.checkpoint_interval = "8s".to_owned();
    tables.backup.retention = "4s".to_owned();
    tables
}

impl Scene {
    /// Runs `during` under traffic to all queues, and remembers the acknowledged messages.
    fn traffic<'a>(
        &mut self,
        driver: &mut Driver<'a>,
        during: impl FnOnce(&mut Self, &mut Driver<'a>) -> Result<()>,
    ) -> Result<Sends> {
        let queues = driver.queues.clone();
        let sends = Sends::record(driver, &queues, |driver| during(self, driver))?;
        self.acked.extend(sends.acked());
        Ok(sends)
    }

    /// Moves the first queue to the next Raft group.
    fn move_queue(&mut self, driver: &mut Driver) -> Result<()> {
        self.moves += 1;
        let group = driver.queues[self.moves % driver.queues.len()].group.clone();
        driver.move_queue(TOPIC, 0, &group)
    }

    /// No send fails or waits because of the bucket, and backups resume by themselves.
    fn bucket_faults(&mut self, driver: &mut Driver) -> Result<()> {
        use BucketFault::{Down, Flaky, Hung, Slow};
        for fault in [BucketFault::None, Down, Hung, Flaky, Slow] {
            driver.cluster.trace.add("bucket", format!("fault: {fault:?}"));
            let affected = self.bucket.affected();
            self.bucket.set_fault(fault);
            let sends = self.traffic(driver, |scene, driver| {
                driver.run_for(FAULT_TIME / 2);
                scene.move_queue(driver)?;
                driver.run_for(FAULT_TIME / 2);
                Ok(())
            })?;
            let slowest = sends.all_acked()?.slowest();
            driver.at_most(&format!("send, bucket {fault:?}"), slowest, UNDISTURBED + PAUSE_MAX);
            let was_used = fault == BucketFault::None || self.bucket.affected() > affected;
            ensure!(was_used, "no request met the fault {fault:?}");
            self.bucket.set_fault(BucketFault::None);
            await_next_point(driver, &format!("bucket {fault:?}"))?;
        }
        Ok(())
    }

    /// Leaders resume by themselves when their release never arrives.
    fn abandoned_barriers(&mut self, driver: &mut Driver) -> Result<()> {
        let controller = driver.leading_controller()?;
        let sends = self.traffic(driver, |_, driver| {
            // The controller gets one step further each time it runs, so one freeze begins just after it has paused the
            // leaders. Each is shorter than the controllers' election timeout.
            for _ in 0..60 {
                driver.cluster.machines.process(controller).paused_until = Some(os::now() + FREEZE);
                driver.run_for(FREEZE + ms(1));
            }
            Ok(())
        })?;
        // The lower bound shows that a pause did last until it expired.
        let (what, slowest) = ("send, controller frozen in a barrier", sends.all_acked()?.slowest());
        driver.between(what, slowest, PAUSE_MAX * 4 / 5, UNDISTURBED + PAUSE_MAX);
        await_next_point(driver, "a frozen controller")
    }

    /// Each node and the leading controller lose power while the bucket loses requests and responses.
    fn kills(&mut self, driver: &mut Driver) -> Result<()> {
        self.bucket.set_fault(BucketFault::Flaky);
        for victim in [driver.leading_controller()?, 1, 2, 3] {
            self.traffic(driver, |scene, driver| {
                scene.move_queue(driver)?;
                driver.run_for(ms(300));
                driver.cluster.kill(victim, true)?;
                driver.run_for(ms(1_200));
                Ok(())
            })?;
            driver.restore()?;
        }
        self.bucket.set_fault(BucketFault::None);
        await_next_point(driver, "kills")
    }

    fn restore_on_empty_disks(&mut self, driver: &mut Driver) -> Result<()> {
        let cluster_id = text(&driver.get("/v1/storage")?["cluster_id"])?;
        self.bucket.set_fault(BucketFault::Flaky);
        let (mut requested, mut point) = (Duration::ZERO, Value::Null);
        self.traffic(driver, |scene, driver| {
            scene.move_queue(driver)?;
            driver.run_for(ms(300));
            point = driver.retry("a restore point is taken", |driver| {
                requested = os::now();
                driver.http("POST", "/v1/backups", json!({}))
            })?;
            Ok(())
        })?;
        for process in driver.cluster.servers() {
            driver.cluster.kill(process, true)?;
            driver.cluster.machines.process(process).volume.erase()?;
        }
        let originals = self.bucket.objects(&cluster_id);
        driver.cluster.tables.restore.cluster_id.clone_from(&cluster_id);
        driver.cluster.tables.restore.point = text(&point["id"])?;
        driver.cluster.start_all(driver.cluster.servers())?;
        driver.until("the cluster is restored", |driver| {
            let restore = driver.get("/v1/restore")?;
            ensure!(restore["state"] == "restored", "{restore}");
            Ok(true)
        })?;
        for queue in driver.queues.clone() {
            self.check_queue(driver, queue.id, requested)?;
        }
        self.bucket.set_fault(BucketFault::None);
        driver.http("POST", "/v1/restore/finish", json!({}))?;
        await_next_point(driver, "the restore")?;
        // Longer than the retention and the delete delay together.
        driver.run_for(ms(8_000));
        let is_untouched = self.bucket.objects(&cluster_id) == originals;
        ensure!(is_untouched, "the restored cluster changed the original's objects");
        Ok(())
    }

    /// Checks that a queue has every message that was acknowledged before the point was requested, that no message has
    /// changed, and that a new one gets an offset that was never used.
    fn check_queue(&self, driver: &mut Driver, queue: u32, requested: Duration) -> Result<()> {
        let acked = || self.acked.range((queue, 0)..(queue + 1, 0));
        let required = acked().filter(|(_, send)| send.end <= requested);
        let last = required
            .map(|((_, offset), _)| *offset)
            .max()
            .context("nothing was acknowledged")?;
        let (node, mut stored, mut next) = (1 + queue as u16, BTreeMap::new(), 0);
        driver.until(&format!("queue {queue} is read up to {last}"), |driver| {
            while next <= last {
                let response = driver.call(node, pull_request(TOPIC, queue.into(), next, Duration::ZERO))?;
                let messages = pulled(&response, TOPIC, queue)?;
                next = messages.last().context("an empty response")?.0 + 1;
                stored.extend(messages);
            }
            Ok(true)
        })?;
        let mut highest = 0;
        for ((_, offset), Attempt { body, .. }) in acked() {
            let found: Option<&String> = stored.get(offset);
            let is_right = found.map_or(*offset > last, |found| found == body);
            ensure!(is_right, "queue {queue} has {found:?} at {offset} instead of {body:?}");
            highest = *offset;
        }
        let offset = driver.retry("a send is acknowledged", |driver| {
            let response = driver.call(node, send_request(TOPIC, queue.into(), "after the restore"))?;
            number(&response, "queueOffset")
        })?;
        ensure!(offset > highest, "queue {queue} uses offset {offset} again");
        Ok(())
    }
}

/// Waits for a restore point that nobody requested, and checks that the cluster did not take itself for a clone.
fn await_next_point(driver: &mut Driver, after: &str) -> Result<()> {
    let newest = |driver: &mut Driver| -> Result<Value> { Ok(driver.get("/v1/backups")?["items"][0]["id"].clone()) };
    let before = newest(driver)?;
    let what = format!("next restore point after {after}");
    let took = driver.until(&what, |driver| Ok(newest(driver)? != before))?;
    driver.at_most(&what, took, NEXT_POINT_WITHIN);
    let storage = driver.get("/v1/storage")?;
    ensure!(storage["state"] != "conflict", "after {after}: {storage}");
    Ok(())
}

fn text(value: &Value) -> Result<String> {
    Ok(value
        .as_str()
        .with_context(|| format!("not a string: {value}"))?
        .to_owned())
}
