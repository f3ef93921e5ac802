//! Kills processes under load from an official producer with default retries and an official push consumer: first a
//! random node repeatedly, sometimes with a random controller, then all three nodes at once, and then the controllers
//! with them. The whole history holds at the end (see `flotilla_e2e::history`), and the digests of all replicas of
//! every Raft group are equal after every round.
//!
//! `KILL_ONE_ROUNDS` (3), `KILL_ALL_ROUNDS` (3) and `KILL_SEED` (printed) configure the run, and `KILL_CLIENT` (5.3.3)
//! selects the client version.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::history;
use flotilla_e2e::java::{Java, Load};
use flotilla_e2e::load_run::{ALIKE_WITHIN, LoadRun};
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Also the consumer group.
const TOPIC: &str = "kill-under-load";
const QUEUES: u32 = 8;
/// Acknowledgements seen between two faults.
const ACKS_BETWEEN: u64 = 100;
/// Plain sends go on with one node dead; ordered ones to the dead node's clients wait for it.
const ACKS_WITHIN: Duration = Duration::from_secs(45);
/// A whole read of the topic every so many rounds.
const ROUNDS_PER_DUMP: usize = 5;

/// What is killed in one round.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Node(usize),
    NodeAndController(usize, usize),
    AllNodes,
    Everything,
}

impl Fault {
    /// Single nodes first, then all; every third time a controller dies, too.
    fn of_round(number: usize, one_rounds: usize, random: &mut StdRng, cluster: &Cluster) -> Self {
        let with_controllers = number % 3 == 2;
        if number >= one_rounds {
            return if with_controllers {
                Self::Everything
            } else {
                Self::AllNodes
            };
        }
        let node = random.random_range(0..cluster.len());
        if with_controllers {
            return Self::NodeAndController(node, random.random_range(0..cluster.controllers().len()));
        }
        Self::Node(node)
    }
}

/// One fault and what follows it.
fn round(cluster: &mut Cluster, load: &Load, fault: Fault) -> Result<()> {
    match fault {
        Fault::Node(node) => cluster.kill(node)?,
        Fault::NodeAndController(node, controller) => {
            cluster.kill(node)?;
            cluster.controllers_mut()[controller].kill()?;
        }
        Fault::AllNodes => cluster.kill_all()?,
        Fault::Everything => cluster.kill_everything()?,
    }
    if let Fault::Node(_) | Fault::NodeAndController(..) = fault {
        load.await_more_acks(ACKS_BETWEEN, ACKS_WITHIN)
            .context("with one node dead")?;
    }
    cluster.launch_all()?;
    load.await_more_acks(ACKS_BETWEEN, ACKS_WITHIN)
        .context("with all nodes back")?;
    cluster.await_alike(ALIKE_WITHIN)
}

fn run(cluster: &mut Cluster) -> Result<history::Report> {
    let seed = setting("KILL_SEED", std::process::id().into());
    let one_rounds = setting("KILL_ONE_ROUNDS", 3_usize);
    let all_rounds = setting("KILL_ALL_ROUNDS", 3_usize);
    let mut random = StdRng::seed_from_u64(seed);
    progress::line(format!("KILL_SEED={seed}"));

    let java = Java::build(&setting("KILL_CLIENT", "5.3.3".to_owned()))?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let mut run = LoadRun::start(cluster, &java, TOPIC, QUEUES, &[])?;
    run.load
        .await_more_acks(ACKS_BETWEEN, ACKS_WITHIN)
        .context("before any fault")?;

    run.watch_offsets(cluster);
    for number in 0..one_rounds + all_rounds {
        let begin = Instant::now();
        let fault = Fault::of_round(number, one_rounds, &mut random, cluster);
        round(cluster, &run.load, fault).with_context(|| format!("round {number}, killed {fault:?}"))?;
        progress::line(format!(
            "round {number}: killed {fault:?}, whole again after {:?}, {:?}",
            begin.elapsed(),
            run.load.state()
        ));
        if number % ROUNDS_PER_DUMP == 0 {
            run.dump(cluster, number % 3)?;
        }
    }

    println!("figure: R4 kills of one node: {one_rounds}");
    println!("figure: R4 kills of all nodes: {all_rounds}");
    let history = run.finish(cluster)?;
    let report = history::check(&history);
    progress::line(format!(
        "{report}{} samples of consumer offsets",
        history.consumer_offsets.len()
    ));
    assert!(report.violations.is_empty(), "{report}");
    Ok(report)
}

#[test]
fn acknowledged_messages_survive_kills_under_load_unchanged() {
    // Here, so that it is alive when an assertion fails: then its logs stay.
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let report = run(&mut cluster).expect("the run completes");
    assert!(report.violations.is_empty(), "{report}");
    assert!(report.acked > 1000 && report.received >= report.acked, "{report}");
    println!("figure: R4 acknowledged messages checked: {}", report.acked);
}
