//! A refill copies a replica once, although it is interrupted, or takes longer than a busy topic is retained.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{filler, progress, wait};
use serde_json::json;

use super::{ensure_within_memory, report, start_limited};
use crate::alone;

const GROUP: &str = "g1";
const BUSY: &str = "busy";
const MIB: u64 = 1 << 20;
/// Too large to share a block, so equal bodies are not compressed.
const MESSAGE_BYTES: u64 = 16 << 10;
const LIMIT: Duration = Duration::from_secs(120);

struct Scene {
    cluster: Cluster,
    /// The leader, the other full replica, and the node that is refilled.
    nodes: [usize; 3],
}

fn send_mib(cluster: &Cluster, node: usize, topic: &str, mib: u64) -> Result<()> {
    let body = Bytes::from(filler::text(topic, MESSAGE_BYTES as usize));
    let sends = (0..mib * MIB / MESSAGE_BYTES).map(|_| send_request(topic, 0, body.clone()));
    cluster.client(node)?.call_all_ok(sends)
}

impl Scene {
    /// Starts a Raft group whose refill takes `seconds`. One follower is down, and lacks entries that were purged.
    fn new(kept_mib: u64, seconds: u64, is_archived: bool) -> Result<Self> {
        let rate = kept_mib * MIB / seconds;
        let mut cluster = start_limited(&[
            ("FLOTILLA_POLICY_REFILL_BYTES_PER_SECOND", rate.to_string()),
            ("FLOTILLA_LOG_FILE_BYTES", (16 * MIB).to_string()),
        ])?;
        cluster.await_preferred_leaders()?;
        for (topic, retention) in [("kept", json!({})), (BUSY, json!({ "time": "1s" }))] {
            let settings = json!({ "queues": 1, "groups": [GROUP], "retention": retention });
            cluster.http(0).put_ok(&format!("/v1/topics/{topic}"), &settings)?;
        }
        let leader = cluster.leader(GROUP)?;
        let nodes = [leader, (leader + 1) % 3, (leader + 2) % 3];
        cluster.kill(nodes[2])?;
        let mut scene = Self { cluster, nodes };
        if is_archived {
            // Each log file is less than half retained, so its messages are archived.
            for _ in 0..kept_mib {
                send_mib(&scene.cluster, leader, "kept", 1)?;
                send_mib(&scene.cluster, leader, BUSY, 3)?;
            }
            scene.await_purge(3 * kept_mib)?;
        } else {
            // Only the first log file is purged. The second is mostly retained, so it is not archived meanwhile.
            send_mib(&scene.cluster, leader, BUSY, 17)?;
            scene.await_purge(15)?;
            send_mib(&scene.cluster, leader, "kept", kept_mib)?;
        }
        scene.cluster.launch(nodes[2])?;
        Ok(scene)
    }

    fn gauge(&self, node: usize, name: &str) -> Result<f64> {
        self.cluster
            .http(node)
            .metrics()?
            .get(name, &[("group", GROUP)])
            .context(name.to_owned())
    }

    fn await_purge(&self, mib: u64) -> Result<()> {
        self.nodes[..2].iter().try_for_each(|node| {
            wait::until("the log is purged", LIMIT, || {
                Ok((self.gauge(*node, "flotilla_commitlog_min_offset")? >= (mib * MIB) as f64).then_some(()))
            })
        })
    }

    /// Waits until this part of the snapshot is fetched, and returns its size.
    fn await_fetched(&self, part: f64) -> Result<f64> {
        wait::until("the refill advances", LIMIT, || {
            let metrics = self.cluster.http(self.nodes[2]).metrics()?;
            let (total, left) = (
                metrics.sum("flotilla_refill_bytes"),
                metrics.sum("flotilla_refill_remaining_bytes"),
            );
            Ok((total > 0.0 && left <= total * (1.0 - part)).then_some(total))
        })
    }

    fn await_caught_up(&self) -> Result<()> {
        let committed = self.gauge(self.nodes[0], "flotilla_raft_committed_index")?;
        wait::until("the replica has caught up", LIMIT, || {
            let applied = self.gauge(self.nodes[2], "flotilla_raft_applied_index")?;
            Ok((applied >= committed).then_some(()))
        })
    }

    fn transferred(&self) -> Result<f64> {
        let sent = self.nodes[..2].iter().map(|node| {
            let metrics = self.cluster.http(*node).metrics()?;
            Ok(metrics
                .get("flotilla_group_transfer_bytes_total", &[("purpose", "files")])
                .unwrap_or(0.0))
        });
        sent.sum()
    }

    /// Runs `during` while the busy topic gets about this many MiB per second.
    fn while_busy(&mut self, mib: u64, during: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let (mut client, stop) = (self.cluster.client(self.nodes[0])?, AtomicBool::new(false));
        let body = Bytes::from(filler::text(BUSY, 1 + (mib * MIB / 10) as usize));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // A send may fail during a transfer of leadership.
                while !stop.load(Ordering::Relaxed) && client.call(send_request(BUSY, 0, body.clone())).is_ok() {
                    // Paces the sends: each has a tenth of the bytes of a second.
                    std::thread::sleep(Duration::from_millis(100));
                }
            });
            let done = during(self);
            stop.store(true, Ordering::Relaxed);
            done
        })?;
        self.cluster.await_alike(LIMIT)?;
        ensure_within_memory(&self.cluster)
    }
}

fn interrupted(what: &str, interrupt: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    let _alone = alone();
    let (mut scene, mut size) = (Scene::new(sized(60, 600), 12, false)?, 0.0);
    scene.while_busy(0, |scene| {
        size = scene.await_fetched(0.7)?;
        interrupt(scene)?;
        scene.await_caught_up()
    })?;
    let transferred = scene.transferred()?;
    let mib = |bytes| bytes / MIB as f64;
    report(
        &format!("a replica, and its refill with {what} at 70 %"),
        "MiB",
        (mib(size), mib(transferred)),
        1.2,
    );
    ensure!(transferred <= 1.2 * size, "{transferred} bytes for a replica of {size}");
    Ok(())
}

#[test]
fn a_refill_resumes_after_a_kill() -> Result<()> {
    interrupted("a kill", |scene| {
        scene.cluster.kill(scene.nodes[2])?;
        // The leader meanwhile sends requests without entries, which must not make the replica drop its files.
        scene.cluster.launch(scene.nodes[2])
    })
}

#[test]
fn a_refill_resumes_under_another_leader() -> Result<()> {
    interrupted("a new leader", |scene| {
        scene.cluster.transfer_leadership(GROUP, scene.nodes[1], LIMIT)
    })
}

#[test]
fn a_refill_that_outlasts_the_retention_of_a_busy_topic_is_not_repeated() -> Result<()> {
    let _alone = alone();
    let mut scene = Scene::new(30, 25, true)?;
    scene.while_busy(2, |scene| {
        scene.await_fetched(0.9)?;
        scene.await_caught_up()
    })?;
    let copies = scene.cluster.nodes()[scene.nodes[2]]
        .logged()?
        .matches("fetching a snapshot")
        .count();
    progress::line(format!("scale: a refill beside a busy topic: {copies} copy"));
    ensure!(copies == 1, "{copies} snapshots");
    Ok(())
}
