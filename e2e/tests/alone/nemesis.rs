//! Injects random faults into a cluster in its own network: processes are killed and paused, singly or all at once,
//! machines are partitioned in one or both directions, files are corrupted, and CPUs are saturated. A quarter of the
//! time is fault-free. Clients keep working through every node. At the end all faults are healed, all replicas must be
//! identical, and the history is checked against every guarantee.
//!
//! `NEMESIS_SECONDS` sets the duration, `NEMESIS_FAULTS` the kinds of faults (`kills,pauses,cuts,damage,busy`), and
//! `NEMESIS_SEED` reproduces the random choices.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::damage::{Damage, Stored};
use flotilla_e2e::network::Direction;
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use flotilla_e2e::traffic::Traffic;
use flotilla_e2e::{time_bound, verify, wait};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::alone;

const TOPIC: &str = "nemesis";
const QUEUES: u32 = 3;
const NODES: usize = 3;
/// Between two sends of a lane.
const PAUSE: Duration = Duration::from_millis(3);
/// How long something is done, in milliseconds.
const LASTS_MS: std::ops::Range<u64> = 200..8_000;
/// Between two things.
const BETWEEN: Duration = Duration::from_secs(2);
/// Every lane is served again after everything is healed.
const SERVED_WITHIN: Duration = Duration::from_secs(30);
const ALIKE_WITHIN: Duration = Duration::from_secs(120);

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Nothing,
    KillNode,
    KillController,
    KillAllNodes,
    KillEverything,
    Pause,
    PauseTwo,
    CutOff,
    CutPair,
    DamageFiles,
    BusyProcessors,
}

impl Fault {
    fn of(kinds: &str) -> Vec<Self> {
        let all = [
            (
                "kills",
                &[
                    Self::KillNode,
                    Self::KillController,
                    Self::KillAllNodes,
                    Self::KillEverything,
                ][..],
            ),
            ("pauses", &[Self::Pause, Self::PauseTwo]),
            ("cuts", &[Self::CutOff, Self::CutPair]),
            ("damage", &[Self::DamageFiles]),
            ("busy", &[Self::BusyProcessors]),
        ];
        let chosen = all
            .iter()
            .filter(|(name, _)| kinds.split(',').any(|kind| kind == *name));
        chosen.flat_map(|(_, faults)| faults.iter().copied()).collect()
    }
}

/// Does it, for so long, and undoes it.
fn strike(cluster: &mut Cluster, fault: Fault, lasts: Duration, random: &mut StdRng) -> Result<String> {
    let node = random.random_range(0..NODES);
    let name = cluster.nodes()[node].name.clone();
    let other = (node + random.random_range(1..NODES)) % NODES;
    let rest = || std::thread::sleep(lasts);
    match fault {
        Fault::Nothing => rest(),
        Fault::KillNode => {
            cluster.kill(node)?;
            rest();
        }
        Fault::KillController => {
            let controller = random.random_range(0..cluster.controllers().len());
            cluster.controllers_mut()[controller].kill()?;
            rest();
        }
        Fault::KillAllNodes => cluster.kill_all()?,
        Fault::KillEverything => cluster.kill_everything()?,
        Fault::Pause => {
            cluster.pause(node)?;
            rest();
            cluster.resume(node)?;
        }
        Fault::PauseTwo => {
            cluster.pause(node)?;
            cluster.pause(other)?;
            rest();
            cluster.resume(other)?;
            cluster.resume(node)?;
        }
        Fault::CutOff | Fault::CutPair => {
            let others = match fault {
                Fault::CutPair => vec![cluster.nodes()[other].name.as_str()],
                _ => cluster.other_machines(&name),
            };
            let direction = *Direction::ALL.choose(random).context("a direction")?;
            cluster.network()?.cut(&name, &others, direction)?;
            rest();
            cluster.network()?.heal()?;
            return Ok(format!("{name}, {direction:?}"));
        }
        Fault::DamageFiles => return damage(cluster, node, random),
        Fault::BusyProcessors => {
            let stop = AtomicBool::new(false);
            std::thread::scope(|scope| {
                for _ in 0..8 {
                    scope.spawn(|| {
                        while !stop.load(Ordering::Relaxed) {
                            std::hint::spin_loop();
                        }
                    });
                }
                rest();
                stop.store(true, Ordering::Relaxed);
            });
        }
    }
    Ok(name)
}

/// One node's files at a time: only while the others have everything can it get back what it lost.
fn damage(cluster: &mut Cluster, node: usize, random: &mut StdRng) -> Result<String> {
    cluster.await_alike(ALIKE_WITHIN)?;
    cluster.kill(node)?;
    let mut done = Vec::new();
    for group in cluster.groups()? {
        let (stored, damage) = (Stored::ALL.choose(random), Damage::ALL.choose(random));
        let (stored, damage) = stored.zip(damage).context("a choice")?;
        let directory = cluster.replica_directory(node, &group);
        done.push(format!(
            "{group} {stored:?} {}",
            damage.strike(&directory, *stored, random)?
        ));
    }
    cluster.launch(node)?;
    cluster.await_ready()?;
    cluster.await_alike(ALIKE_WITHIN)?;
    Ok(format!("{}: {}", cluster.nodes()[node].name, done.join(", ")))
}

fn run(cluster: &mut Cluster, length: Duration) -> Result<()> {
    let seed = setting("NEMESIS_SEED", u64::from(std::process::id()));
    let kinds = setting("NEMESIS_FAULTS", "kills,pauses,cuts,damage,busy".to_owned());
    progress::line(format!("NEMESIS_SEED={seed} NEMESIS_FAULTS={kinds}"));
    let faults = Fault::of(&kinds);
    let mut random = StdRng::seed_from_u64(seed);
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let traffic = Traffic::paced(cluster, TOPIC, QUEUES, |_| PAUSE);
    traffic.await_all_lanes(NODES, SERVED_WITHIN, Instant::now())?;
    cluster.await_preferred_leaders()?;
    let terms = cluster.terms()?;
    let (begin, mut counts) = (Instant::now(), BTreeMap::<Fault, u64>::new());
    while begin.elapsed() < length {
        let quiet = random.random_range(0..4) == 0;
        let fault = if quiet {
            Fault::Nothing
        } else {
            *faults.choose(&mut random).context("no such faults")?
        };
        let lasts = Duration::from_millis(random.random_range(LASTS_MS));
        let done = strike(cluster, fault, lasts, &mut random).with_context(|| format!("{fault:?}"))?;
        *counts.entry(fault).or_default() += 1;
        progress::line(format!("{:>5.0?} {fault:?} for {lasts:?}: {done}", begin.elapsed()));
        cluster.launch_all()?;
        std::thread::sleep(BETWEEN);
    }
    if faults == [Fault::BusyProcessors] {
        time_bound!(
            cluster.terms()? == terms,
            "a leader was taken for dead while processors were busy"
        );
    }
    let healed = Instant::now();
    let served = traffic.await_all_lanes(NODES, SERVED_WITHIN, healed)?;
    cluster.await_whole()?;
    cluster.await_alike(ALIKE_WITHIN)?;
    progress::line(format!(
        "every lane served {served:?} after the last fault, alike after {:?}",
        healed.elapsed()
    ));
    let history = traffic.finish(cluster)?;
    cluster.await_alike(ALIKE_WITHIN)?;
    progress::line(format!("{counts:?}"));
    let report = verify::history(&history);
    ensure!(report.stored >= report.acked, "{report}");
    time_bound!(report.acked > 1_000, "too few sends: {report}");
    println!(
        "figure: R9 seconds under a mix of faults: {}",
        begin.elapsed().as_secs()
    );
    println!("figure: R9 faults: {}", counts.values().sum::<u64>());
    println!("figure: R9 acknowledged messages checked: {}", report.acked);
    Ok(())
}

#[test]
#[ignore = "a minute or more, as root: make nemesis"]
fn acknowledged_messages_survive_random_faults_unchanged() {
    let _alone = alone();
    let length = Duration::from_secs(setting("NEMESIS_SECONDS", 60));
    // Here, so that it is alive when an assertion fails: then its logs stay.
    let mut cluster = Shape::of(NODES).networked().start().expect("three nodes start");
    wait::until("all replicas are alike", ALIKE_WITHIN, || {
        cluster.await_alike(ALIKE_WITHIN).map(Some)
    })
    .expect("alike");
    if let Err(error) = run(&mut cluster, length) {
        panic!("{error:#}");
    }
}
