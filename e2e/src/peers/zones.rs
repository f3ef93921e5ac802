//! Measures sends across three emulated zones, with a set round trip and write time.
//!
//! The clients are in the first zone. Data is on tmpfs, so that a write lasts as long as the [`Volume`] makes it last.

use std::fmt::Write as _;

use anyhow::{Result, anyhow};
use serde::Serialize;

use super::flotilla::FlotillaCluster;
use super::generator::Generator;
use super::kafka::{self, KafkaCluster};
use super::page::rounded;
use super::volume::Volume;
use super::{Arguments, Load, PeerName, REPLICAS, Run, baseline, median_of, publish};
use crate::apache::{ADMIN, ApacheCluster};
use crate::java::{Java, NEWEST_VERSION};
use crate::network::{Network, TESTER};
use crate::placement::Placement;
use crate::progress;

const TMPFS: &str = "/dev/shm";
/// The servers' machines, one per zone. They have the names of a test cluster's nodes.
const MACHINES: [&str; 3] = ["n1", "n2", "n3"];
/// The topic with a consumer, and the one without. Kafka's load generator derives both from its configuration's name.
pub(super) const TOPICS: [&str; 2] = ["orders", "unread"];
const KAFKA_TOPICS: [&str; 2] = ["cached", "cached"];
/// The same number for each Raft group.
pub(super) const QUEUES: u32 = 9;
const RATE: u32 = 1_000;
const PRODUCERS: [usize; 2] = [8, 64];

#[derive(Clone, Copy, Debug, Serialize)]
struct ZonesRun {
    paced: Run,
    /// Durable writes of one server at the fixed rate.
    writes_per_second: f64,
    /// Messages per second for each of [`PRODUCERS`].
    synchronous: [f64; 2],
}

/// A running system whose zones are not separated yet.
struct Zoned<'a> {
    name: String,
    generator: &'a Generator,
    network: &'a Network,
    volume: &'a Volume,
    topics: [&'static str; 2],
}

type Results = Vec<(String, Vec<ZonesRun>)>;

/// Measures the systems and writes the results. Later temporary directories of this process are on tmpfs, too.
pub(super) fn run(arguments: &Arguments) -> Result<()> {
    tempfile::env::override_temp_dir(TMPFS.as_ref()).map_err(|_| anyhow!("failed to move the data to {TMPFS}"))?;
    let java = &Java::peers(kafka::VERSION)?;
    if arguments.runs_peer(PeerName::Rocketmq) {
        // Install it now: this thread is about to enter a namespace from which Maven cannot download.
        Java::apache(NEWEST_VERSION)?;
    }
    let mut clusters = Vec::new();
    for (name, program) in arguments.programs()? {
        let volume = Volume::new(arguments.write())?;
        let cluster = FlotillaCluster::start_in_zones(java, &program, volume.environment())?;
        // Networks are dropped in the reverse order of their creation, so that this thread returns to its machine.
        clusters.insert(0, (name, cluster, volume));
    }
    let (mut own, mut lines) = (Vec::new(), Vec::new());
    for (name, cluster, volume) in clusters.iter().rev() {
        let zoned = Zoned {
            name: name.clone(),
            generator: &cluster.generator,
            network: cluster.network()?,
            volume,
            topics: TOPICS,
        };
        lines.push(zoned.network.separate(&MACHINES[1..], arguments.round_trip())?);
        zoned.warm_up(arguments)?;
        own.push(zoned);
    }
    let mut results = Results::new();
    if arguments.only == Some(PeerName::Flotilla) {
        alternate(arguments, &own.iter().collect::<Vec<_>>(), &mut results)?;
    }
    for peer in [PeerName::Kafka, PeerName::Rocketmq] {
        if arguments.runs_peer(peer) {
            measure_peer(arguments, java, peer, &own, &mut results)?;
        }
    }
    let [first, second, third] = MACHINES;
    let baseline = baseline::measure(own[0].network, [TESTER, first, second, third], arguments.write())?;
    publish(arguments, "zones", &results, &table(&results, &baseline))
}

fn measure_peer(
    arguments: &Arguments,
    java: &Java,
    peer: PeerName,
    own: &[Zoned],
    results: &mut Results,
) -> Result<()> {
    let (mut network, volume) = (Network::new()?, Volume::new(arguments.write())?);
    let [first, second, third] = MACHINES.map(|machine| network.add(machine));
    let placement = Placement {
        clients: network.tester()?,
        // RocketMQ's master is the first server. Like two of three leaders, it is not in the clients' zone.
        servers: [second?, third?, first?],
        environment: volume.environment(),
    };
    let mut measure = |name: String, generator: &Generator, topics| {
        let _lines = network.separate(&MACHINES[1..], arguments.round_trip())?;
        let peer = Zoned {
            name,
            generator,
            network: &network,
            volume: &volume,
            topics,
        };
        peer.warm_up(arguments)?;
        alternate(arguments, &own.iter().chain([&peer]).collect::<Vec<_>>(), results)
    };
    if peer == PeerName::Kafka {
        let cluster = KafkaCluster::start(java, &placement)?;
        let name = format!("Kafka {}, `acks=all`, no fsync", kafka::VERSION);
        return measure(name, &cluster.generator, KAFKA_TOPICS);
    }
    let servers = Java::apache(NEWEST_VERSION)?;
    let cluster = ApacheCluster::start_synchronous_master(servers, placement, "flushDiskType=SYNC_FLUSH\n")?;
    TOPICS
        .iter()
        .try_for_each(|topic| cluster.create_topic(topic, QUEUES))?;
    let (address, pids) = (cluster.name_server(), cluster.broker_pids());
    let generator = Generator::start(java, cluster.folder(), "rocketmq", address, &pids, Some(ADMIN))?;
    let name = format!("RocketMQ {NEWEST_VERSION}, synchronous master, which fsyncs");
    measure(name, &generator, TOPICS)
}

fn alternate(arguments: &Arguments, systems: &[&Zoned], results: &mut Results) -> Result<()> {
    for _ in 0..arguments.runs {
        for system in systems {
            let run = system.measure(f64::from(arguments.seconds))?;
            progress::line(format!("{}: {run:.2?}", system.name));
            match results.iter_mut().find(|(name, _)| *name == system.name) {
                Some((_, runs)) => runs.push(run),
                None => results.push((system.name.clone(), vec![run])),
            }
        }
    }
    Ok(())
}

impl Zoned<'_> {
    /// Lets the JVMs compile their code, at a higher rate than the measured one.
    fn warm_up(&self, arguments: &Arguments) -> Result<()> {
        let seconds = f64::from(arguments.warmup) / 2.0;
        if !arguments.cold && seconds > 0.0 {
            self.generator.synchronous(self.topics[1], PRODUCERS[1], seconds)?;
            self.generator.send(self.topics[0], Load::Paced(3 * RATE), seconds)?;
        }
        Ok(())
    }

    fn measure(&self, seconds: f64) -> Result<ZonesRun> {
        let before = self.volume.writes()?;
        let paced = self.generator.send(self.topics[0], Load::Paced(RATE), seconds)?;
        // The writes and the messages both include the unmeasured start of the run.
        let writes_per_message = (self.volume.writes()? - before) as f64 / paced.messages as f64;
        let [few, many] = PRODUCERS.map(|producers| self.generator.synchronous(self.topics[1], producers, seconds));
        let (few, many) = (few?, many?);
        Ok(ZonesRun {
            paced: Run {
                errors: paced.errors + few.errors + many.errors,
                ..paced
            },
            writes_per_second: writes_per_message * f64::from(RATE) / REPLICAS as f64,
            synchronous: [few.messages_per_second, many.messages_per_second],
        })
    }
}

fn table(results: &Results, baseline: &[f64]) -> String {
    let [few, many] = PRODUCERS;
    let mut text = format!(
        "| System | Acknowledgement p50, ms | End to end p50 / p99, ms | CPU time, µs | Writes/s per server | \
         {few} synchronous producers, per s | {many} synchronous producers, per s | Failed sends |\n\
         |---|--:|--:|--:|--:|--:|--:|--:|\n"
    );
    for (name, runs) in results {
        let median = |measure: fn(&ZonesRun) -> f64| rounded(median_of(runs, measure));
        let _ = writeln!(
            text,
            "| {name} | {} | {} / {} | {} | {} | {} | {} | {} |",
            median(|run| run.paced.acknowledged_p50_ms),
            median(|run| run.paced.p50_ms),
            median(|run| run.paced.p99_ms),
            median(|run| run.paced.cpu_us),
            median(|run| run.writes_per_second),
            median(|run| run.synchronous[0]),
            median(|run| run.synchronous[1]),
            runs.iter().map(|run| run.paced.errors).sum::<u64>(),
        );
    }
    let [p50, p99] = [50, 99].map(|percent| rounded(baseline[baseline.len() * percent / 100]));
    let _ = writeln!(
        text,
        "| Baseline: only the hops and writes | {p50} | {p50} / {p99} | | | | | |"
    );
    text
}
