//! The upgrade schedule: when each process gets which binary, and the operations performed in between.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::disturb::drain_and_refill;
use flotilla_e2e::moves;
use flotilla_e2e::progress;
use flotilla_e2e::upgrade::{Binaries, Clients, Step, Upgrade};
use flotilla_e2e::wait;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;

use super::probes::Probes;

const MOVED_WITHIN: Duration = Duration::from_secs(30);
const DIES_WITHIN: Duration = Duration::from_secs(20);
/// Programs beside the load: consumers in order, by tag and SQL92, requests; delays and transactions.
const PROGRAMS: [(&str, usize); 3] = [("Ways", 0), ("Ways", 1), ("Waits", 1)];

/// As Kubernetes does it, the last first. Then two go back.
const STEPS: [Step; 7] = [
    Step::upgrade(2).with_lost_disks(),
    Step::upgrade(1),
    Step::upgrade(0),
    Step::rollback(2).with_lost_disks(),
    Step::rollback(1),
    Step::upgrade(2),
    Step::upgrade(1),
];

struct Scene<'a> {
    upgrade: Upgrade<'a>,
    probes: Probes,
    groups: Vec<String>,
    checks: usize,
    /// Whether the old binary has fail points. Those of releases since 0.3.0 have none.
    has_fail_points: bool,
}

/// Carries out `random_steps` steps with kills, then the planned steps, and finishes the upgrade.
pub fn play(cluster: &mut Cluster, binaries: &Binaries, random_steps: usize, random: &mut StdRng) -> Result<()> {
    let clients = Clients::start(cluster, &PROGRAMS)?;
    let mut scene = Scene {
        probes: Probes::start(cluster)?,
        groups: cluster.groups()?,
        checks: 0,
        has_fail_points: String::from_utf8_lossy(&fs::read(&binaries.old)?).contains("FLOTILLA_FAIL_POINTS"),
        upgrade: Upgrade::begin(cluster, binaries, clients)?,
    };
    for _ in 0..random_steps {
        let step = Step {
            node: random.random_range(0..scene.upgrade.cluster.len()),
            is_upgrade: random.random(),
            loses_disks: random.random_ratio(1, 4),
        };
        scene.disturbed(step, random)?;
    }
    for step in STEPS {
        scene.undisturbed(step)?;
    }
    let rollback_is_closed = scene.upgrade.finish()?;
    scene.check().context("after the upgrade")?;
    if rollback_is_closed {
        scene.upgrade.expect_refused_rollback()?;
        scene.check().context("after the refused rollback")?;
    } else {
        scene.undisturbed(Step::rollback(0))?;
        scene.undisturbed(Step::upgrade(0))?;
    }
    let acked = scene.upgrade.verify()?;
    println!("figure: R10 acknowledged messages checked: {acked}");
    println!(
        "figure: R10 processes that got another version: {}",
        2 * (STEPS.len() + random_steps)
    );
    println!("figure: R10 kills while versions were mixed: {}", 2 * random_steps);
    Ok(())
}

impl Scene<'_> {
    /// A planned step, and everything that must work after it.
    fn undisturbed(&mut self, step: Step) -> Result<()> {
        let begin = Instant::now();
        let controller = self.upgrade.restart(step)?;
        let restarted = begin.elapsed();
        self.check().with_context(|| format!("after {step:?}"))?;
        progress::line(format!(
            "{step:?} with c{}: {restarted:?}, whole after {:?}",
            controller + 1,
            begin.elapsed()
        ));
        Ok(())
    }

    /// The same with kills: of the processes that change version, of a node after that, and during a move.
    fn disturbed(&mut self, step: Step, random: &mut StdRng) -> Result<()> {
        let controller = self.upgrade.kill_and_restart(step)?;
        let victim = random.random_range(0..self.upgrade.cluster.len());
        self.upgrade.cluster.kill(victim)?;
        self.upgrade.cluster.launch_all()?;
        let group = self.groups.choose(random).context("a group")?.clone();
        let point = if self.has_fail_points {
            let point = *moves::STEPS.choose(random).context("a fail point")?;
            self.die_in_a_move(point, &group)?;
            point
        } else {
            self.kill_in_a_move(&group, random)?;
            "the start of a drain"
        };
        let cluster = &mut *self.upgrade.cluster;
        cluster.launch_all()?;
        // Each of the moves ends all the same.
        moves::await_none(&cluster.http(0), MOVED_WITHIN)?;
        drain_and_refill(cluster, &group, MOVED_WITHIN)?;
        self.check()
            .with_context(|| format!("after {step:?}, n{} killed, a death at {point} of {group}", victim + 1))?;
        progress::line(format!(
            "{step:?} with c{}, n{} killed, a death at {point}",
            controller + 1,
            victim + 1
        ));
        Ok(())
    }

    /// Replicas are alike, each node leads a Raft group, queues and coordinators move, and every node serves everything.
    fn check(&mut self) -> Result<()> {
        let upgrade = &self.upgrade;
        upgrade.await_alike()?;
        upgrade.spread_leaders()?;
        let group = &self.groups[self.checks % self.groups.len()];
        self.checks += 1;
        drain_and_refill(upgrade.cluster, group, MOVED_WITHIN).with_context(|| format!("drain {group}"))?;
        self.probes.round(upgrade.cluster)?;
        upgrade.clients.await_progress()?;
        upgrade.await_alike()
    }

    /// Some process dies at this point of the moves that empty a group.
    fn die_in_a_move(&mut self, point: &str, group: &str) -> Result<()> {
        self.upgrade.cluster.await_whole()?;
        // After the kills one node may lead all Raft groups, and some points are only reached between two nodes.
        self.upgrade.spread_leaders()?;
        let cluster = &mut *self.upgrade.cluster;
        cluster.arm(point)?;
        let http = cluster.http(0);
        wait::until(&format!("a death at {point}"), DIES_WITHIN, || {
            // The node that gets the request may die.
            let response = http.post(&format!("/v1/groups/{group}/drain"), &json!({}));
            ensure!(!cluster.is_armed(point), "{response:?}");
            Ok(Some(()))
        })?;
        cluster.await_death(point, DIES_WITHIN).map(drop)
    }

    /// Kills a random node as soon as a drain has been accepted.
    fn kill_in_a_move(&mut self, group: &str, random: &mut StdRng) -> Result<()> {
        let cluster = &mut *self.upgrade.cluster;
        cluster.await_whole()?;
        let http = cluster.http(0);
        let (status, response) = http.post_retrying(&format!("/v1/groups/{group}/drain"), &json!({}))?;
        ensure!(status < 300, "{status} {response}");
        cluster.kill(random.random_range(0..cluster.len()))
    }
}
