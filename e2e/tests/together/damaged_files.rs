//! Corrupts every kind of file on a node. The other nodes keep serving, corrupt data is never served, and the node
//! repairs itself from them automatically.

mod archive;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::damage::{Damage, Stored};
use flotilla_e2e::history::Dump;
use flotilla_e2e::progress;
use flotilla_e2e::settings::{is_full, setting};
use flotilla_e2e::wait;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const TOPIC: &str = "damaged-files";
/// Some in each Raft group.
const QUEUES: u32 = 6;
const GROUP: &str = "damaged-files-group";
const MESSAGES: i64 = 40;
/// The node is whole again after so much time: it has little to fetch.
const REPAIRED_WITHIN: Duration = Duration::from_secs(60);
/// The rest goes on after a node was killed.
const GOES_ON_WITHIN: Duration = Duration::from_secs(10);
/// How long a node may take to read all it has for damage in these tests.
const SCRUB_SECONDS: u64 = 1;

type View = (Dump, Vec<Option<i64>>);

fn set_scrub_seconds(cluster: &Cluster, node: usize, seconds: u64) -> Result<()> {
    let section = format!("[log]\nscrub_seconds = {seconds}\n");
    cluster.edit_config(node, |config| config.replace("[log]\n", &section))
}

fn start() -> Cluster {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    for node in 0..3 {
        set_scrub_seconds(&cluster, node, SCRUB_SECONDS).expect("settings");
        cluster.restart(node).expect("restart");
    }
    send(&cluster, 0, "before").expect("send");
    cluster
}

fn send(cluster: &Cluster, node: usize, what: &str) -> Result<()> {
    cluster.client(node)?.fill(TOPIC, QUEUES, GROUP, MESSAGES, what)
}

fn view(cluster: &Cluster, node: usize) -> Result<View> {
    cluster.client(node)?.view(TOPIC, QUEUES, GROUP)
}

/// Counts of the node's repairs: logs rebuilt, replicas re-created and records repaired.
fn repaired(cluster: &Cluster, node: usize) -> Result<[f64; 3]> {
    let metrics = cluster.http(node).metrics()?;
    Ok([
        metrics.sum("flotilla_logs_rebuilt_total"),
        metrics.sum("flotilla_replicas_renewed_total"),
        metrics.sum("flotilla_commitlog_mended_records"),
    ])
}

/// Every replica is there, votes and has what the others have; the node shows the same as another one.
fn await_repaired(cluster: &Cluster, node: usize) -> Result<()> {
    let voters = || -> Result<Option<()>> {
        let document = cluster.http((node + 1) % 3).get_ok("/v1/groups")?;
        let groups = document["items"].as_array().context("items")?;
        let whole = groups.iter().all(|group| {
            let members = group["members"].as_array();
            members
                .is_some_and(|members| members.len() == 3 && members.iter().all(|member| member["role"] != "learner"))
        });
        Ok(whole.then_some(()))
    };
    wait::until("three voters in every Raft group", REPAIRED_WITHIN, voters)?;
    cluster.await_alike(REPAIRED_WITHIN)?;
    let others = view(cluster, (node + 1) % 3)?;
    wait::until("the node shows what the others show", REPAIRED_WITHIN, || {
        Ok((view(cluster, node)? == others).then_some(()))
    })
}

/// Kills a node, damages a file in each of its Raft groups, and starts it again.
fn trial(cluster: &mut Cluster, plan: &[(Stored, Damage)], random: &mut StdRng) -> Result<()> {
    let node = random.random_range(0..3);
    let other = (node + 1) % 3;
    // Once in a while what is in memory goes to tables, as it does with more messages.
    if random.random() {
        cluster.terminate(node)?;
    } else {
        cluster.kill(node)?;
    }
    for (group, (stored, damage)) in cluster.groups()?.iter().zip(plan) {
        let done = damage.strike(&cluster.replica_directory(node, group), *stored, random);
        let done = done.with_context(|| format!("{damage:?} of {stored:?}"))?;
        progress::line(format!("n{} {group}: {damage:?} of {stored:?}: {done}", node + 1));
    }
    wait::until("the others go on", GOES_ON_WITHIN, || {
        send(cluster, other, "without it").map(Some)
    })?;
    let begin = Instant::now();
    cluster.launch(node)?;
    cluster.await_ready()?;
    await_repaired(cluster, node)?;
    progress::line(format!(
        "whole after {:?}: {:?}",
        begin.elapsed(),
        repaired(cluster, node)?
    ));
    send(cluster, node, "after")
}

#[test]
fn a_node_with_damaged_files_repairs_itself() {
    let seed = setting("DAMAGE_SEED", u64::from(std::process::id()));
    progress::line(format!("DAMAGE_SEED={seed}"));
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = start();
    let all = Stored::ALL
        .into_iter()
        .flat_map(|stored| Damage::ALL.map(|damage| (stored, damage)));
    let few = [
        (Stored::Log, Damage::Bit),
        (Stored::Vote, Damage::Garbage),
        (Stored::State, Damage::Garbage),
        (Stored::Marker, Damage::Gone),
        (Stored::Log, Damage::Gone),
        (Stored::State, Damage::Gone),
    ];
    let full = is_full();
    let plan: Vec<_> = if full { all.collect() } else { few.to_vec() };
    let mut trials = 0;
    for _ in 0..if full { setting("DAMAGE_ROUNDS", 10) } else { 1 } {
        for some in plan.chunks(3) {
            let outcome = trial(&mut cluster, some, &mut random);
            outcome.unwrap_or_else(|error| panic!("{some:?}: {error:#}"));
            trials += some.len();
        }
    }
    println!("figure: D5 damaged files of live nodes repaired: {trials}");
}

#[test]
fn corruption_on_a_running_node_is_detected_repaired_and_never_served() {
    let cluster = start();
    let mut random = StdRng::seed_from_u64(5);
    let before = view(&cluster, 1).expect("read");
    for group in cluster.groups().expect("groups") {
        for damage in [Damage::Bit, Damage::Garbage] {
            let done = damage.strike(&cluster.replica_directory(0, &group), Stored::Log, &mut random);
            progress::line(format!("{group}: {}", done.expect("damage")));
        }
    }
    let begin = Instant::now();
    let count = wait::until("damage is found and repaired", REPAIRED_WITHIN, || {
        let metrics = cluster.http(0).metrics()?;
        let (found, repaired) = (
            metrics.sum("flotilla_commitlog_damaged_records"),
            metrics.sum("flotilla_commitlog_mended_records"),
        );
        ensure!(view(&cluster, 0)? == before, "something else was served");
        Ok((found >= 3.0 && repaired == found).then_some(repaired))
    });
    progress::line(format!(
        "{} records repaired after {:?}",
        count.expect("repaired"),
        begin.elapsed()
    ));
    assert_eq!(view(&cluster, 0).expect("read"), before);
    cluster.await_alike(REPAIRED_WITHIN).expect("alike");
}

#[test]
fn controller_with_damaged_files_rejoins() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let mut random = StdRng::seed_from_u64(7);
    let plan = [
        (Stored::Log, Damage::Bit),
        (Stored::Metadata, Damage::Garbage),
        (Stored::Vote, Damage::Gone),
        (Stored::Marker, Damage::Garbage),
    ];
    for (number, (stored, damage)) in plan.into_iter().enumerate() {
        let place = number % 3;
        cluster
            .http(0)
            .create_topic(&format!("before-{number}"), 1)
            .expect("topic");
        cluster.controllers_mut()[place].terminate().expect("stop");
        let directory = cluster.controllers()[place].data().join("controller");
        let done = damage.strike(&directory, stored, &mut random).expect("damage");
        progress::line(format!("c{}: {damage:?} of {stored:?}: {done}", place + 1));
        cluster
            .http(0)
            .create_topic(&format!("without-{number}"), 1)
            .expect("the others go on");
        let begin = Instant::now();
        cluster.controllers_mut()[place].launch().expect("start");
        wait::until("three controllers that vote", REPAIRED_WITHIN, || {
            let seen = cluster.controllers_seen_at(0)?;
            let whole = seen.len() == 3 && seen.iter().all(|controller| controller.votes && controller.alive);
            let alike = seen.iter().all(|controller| controller.epoch == seen[0].epoch);
            Ok((whole && alike).then_some(()))
        })
        .unwrap_or_else(|error| panic!("{damage:?} of {stored:?}: {error:#}"));
        progress::line(format!("whole after {:?}", begin.elapsed()));
    }
}

/// Reported for NATS as nats-io/nats-server#6211, and as apache/rocketmq-docker#17.
#[test]
fn replica_that_cannot_open_fails_the_health_check() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.kill(0)?;
    // Permissions do not stop root, but a link to itself stops everyone.
    let log = cluster.replica_directory(0, "g1").join("commitlog");
    let aside = cluster.folder().join("aside");
    std::fs::rename(&log, &aside)?;
    std::os::unix::fs::symlink(&log, &log)?;
    cluster.launch(0)?;

    let limit = Duration::from_secs(30);
    wait::until("the leader knows why the replica is closed", limit, || {
        let group = cluster.http(1).get_ok("/v1/groups/g1")?;
        let mut members = group["members"].as_array().into_iter().flatten();
        let is_closed = members.any(|member| member["node"] == "n1" && member["closed"].is_string());
        Ok((is_closed && group["leader"].is_string()).then_some(()))
    })?;
    let health = format!("{} health", cluster.admin_command(1));
    let says = [
        "g1 lacks its replica on n1, which stopped",
        "groups/g1: ",
        "failed to open log",
    ];
    flotilla_e2e::command::fails(&health, 1, &says);
    let closed = || {
        cluster
            .http(0)
            .metrics()
            .map(|all| all.get("flotilla_raft_closed", &[("group", "g1")]))
    };
    wait::until("the metric is 1", limit, || {
        Ok(closed()?.filter(|closed| *closed == 1.0))
    })?;

    std::fs::remove_file(&log)?;
    std::fs::rename(&aside, &log)?;
    flotilla_e2e::command::succeeds_with_progress(&format!("{health} --wait 2m"), "");
    wait::until("the metric is 0", limit, || {
        Ok(closed()?.filter(|closed| *closed == 0.0))
    })?;
    Ok(())
}
