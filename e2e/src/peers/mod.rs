//! Benchmarks Flotilla beside Apache Kafka and Apache RocketMQ, each with three replicas. This file runs the set on
//! loopback; [`full_load`] and [`zones`] run the others.
//!
//! One peer runs at a time. It is warmed up once, which takes minutes, and then its runs alternate with Flotilla's.
//! Flotilla's closed loops are rows of `flotilla bench matrix`; its runs at fixed rates use the official Java clients.

mod baseline;
mod chart;
mod flotilla;
mod full_load;
mod generator;
mod kafka;
mod page;
mod rocketmq;
mod volume;
mod warm_up;
mod zones;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, ValueEnum};
use flotilla::FlotillaCluster;
use flotilla_bench::{Body, device, statistics};
use full_load::Consumer;
use kafka::KafkaCluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::apache::ApacheCluster;
use crate::java::{Java, NEWEST_VERSION};
use crate::placement::Placement;
use crate::{packages, process, progress};

const REPLICAS: usize = 3;
const QUEUES: u32 = 8;
/// Seconds of a workload before each measurement, as in `flotilla bench matrix`.
const SETTLE_SECONDS: f64 = 1.0;
/// Seconds in which a pass of the warm-up runs all workloads.
const PASS_SECONDS: f64 = 30.0;
const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

/// Benchmarks Flotilla beside Apache Kafka and Apache RocketMQ.
#[derive(Parser)]
#[command(name = "bench_peers")]
pub struct Arguments {
    /// Number of runs of each peer; the medians are reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Minimum seconds of load before a peer is measured. The warm-up continues until its JVMs have finished compiling
    /// and its rates are flat.
    #[arg(long, default_value_t = 60)]
    warmup: u32,
    /// Skip the warm-up, for a smoke test. The results are then unfair to the JVMs.
    #[arg(long, conflicts_with_all = ["warmup", "docs"])]
    cold: bool,
    /// Compare only with this peer, or with none.
    #[arg(long, value_enum, conflicts_with = "docs")]
    only: Option<PeerName>,
    /// The sets of workloads to run [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    sets: Vec<Set>,
    /// Directory for the results: a Markdown table and a JSON file for each set, and peers.svg.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Also replace the results in docs/speed.md, and its chart.
    #[arg(long)]
    docs: bool,
    /// Duration of each run at full load, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(2..))]
    full_load_seconds: u32,
    /// Time that the consumer's listener takes for each message at full load, in milliseconds. Makes it a slow consumer.
    #[arg(long, default_value_t = 0, conflicts_with = "docs")]
    listener_ms: u32,
    /// Round trip between zones, in microseconds.
    #[arg(long, default_value_t = 2_000)]
    round_trip_us: u64,
    /// Duration of a durable write in the zones, in microseconds.
    #[arg(long, default_value_t = 2_000)]
    write_us: u64,
    /// Also run this Flotilla binary at full load and in the zones. Can be repeated.
    #[arg(long, value_name = "PROGRAM")]
    against: Vec<PathBuf>,
}

impl Arguments {
    fn runs_peer(&self, name: PeerName) -> bool {
        self.only.is_none_or(|only| only == name)
    }

    fn runs_set(&self, set: Set) -> bool {
        self.sets.is_empty() || self.sets.contains(&set)
    }

    fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us)
    }

    fn write(&self) -> Duration {
        Duration::from_micros(self.write_us)
    }

    /// Returns the Flotilla binaries to measure, each with its name in the tables.
    fn programs(&self) -> Result<Vec<(String, PathBuf)>> {
        let mut programs = vec![(format!("Flotilla {}", env!("CARGO_PKG_VERSION")), process::program()?)];
        for path in &self.against {
            let file = path
                .file_name()
                .with_context(|| format!("{} is no file", path.display()))?;
            programs.push((format!("Flotilla `{}`", file.display()), path.clone()));
        }
        Ok(programs)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PeerName {
    Kafka,
    Rocketmq,
    /// No peer. Skips the set on loopback.
    Flotilla,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Set {
    /// Sends of small messages on loopback.
    Loopback,
    /// A producer at full speed, and a push consumer.
    FullLoad,
    /// The same with a gRPC consumer.
    FullLoadGrpc,
    /// Sends across three emulated zones. Needs root.
    Zones,
}

#[derive(Clone, Copy)]
struct ClosedLoop {
    /// The same load in `flotilla bench matrix`.
    row: &'static str,
    connections: usize,
    window: usize,
    /// 128 random bytes, or an order of 400 bytes.
    body: Body,
}

#[derive(Clone, Copy)]
enum Load {
    Closed(ClosedLoop),
    /// This many orders per second, at random times, to one consumer.
    Paced(u32),
}

struct Workload {
    name: &'static str,
    load: Load,
}

const fn closed(name: &'static str, row: &'static str, connections: usize, window: usize, body: Body) -> Workload {
    let load = Load::Closed(ClosedLoop {
        row,
        connections,
        window,
        body,
    });
    Workload { name, load }
}

const fn paced(name: &'static str, rate: u32) -> Workload {
    let load = Load::Paced(rate);
    Workload { name, load }
}

const WORKLOADS: [Workload; 8] = [
    closed("Single producer", "G4", 1, 1, Body::Random),
    closed("Synchronous producers", "G1", 64, 1, Body::Random),
    closed("Pipelined", "G2", 4, 64, Body::Random),
    closed("Saturated", "G3", 4, 512, Body::Random),
    paced("200/s", 200),
    paced("1,000/s", 1_000),
    paced("5,000/s", 5_000),
    closed("Pipelined orders", "G10", 4, 64, Body::Json),
];
/// Indexes into [`WORKLOADS`].
const SINGLE: usize = 0;
const PIPELINED: usize = 2;
const RANDOM: Range<usize> = 0..4;
const PACED: Range<usize> = 4..7;
const ORDERS: Range<usize> = 4..8;
const ALL: Range<usize> = 0..WORKLOADS.len();
/// The workloads whose rates must be flat after the warm-up. They depend on batching, and rise for the longest time.
const BATCHING: [usize; 3] = [PIPELINED, RANDOM.end - 1, ORDERS.end - 1];

/// The result of one run.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
struct Run {
    /// Acknowledged messages. Zero for the rows of `flotilla bench matrix`, which report only values per message.
    messages: u64,
    errors: u64,
    messages_per_second: f64,
    /// CPU time of the three servers per message.
    cpu_us: f64,
    /// Until the acknowledgement, or end to end if there is a consumer.
    p50_ms: f64,
    p99_ms: f64,
    /// Only at a fixed rate.
    #[serde(default)]
    acknowledged_p50_ms: f64,
    /// Per message and replica.
    device_bytes: Option<f64>,
    /// The size of the log records, per message and replica.
    log_bytes: Option<f64>,
}

/// One configuration of a system, and its results.
#[derive(Debug, Serialize)]
struct System {
    name: String,
    /// Where a message is when it is acknowledged.
    durability: &'static str,
    /// The runs of each of [`WORKLOADS`].
    runs: [Vec<Run>; WORKLOADS.len()],
}

impl System {
    fn new(name: String, durability: &'static str) -> Self {
        Self {
            name,
            durability,
            runs: Default::default(),
        }
    }

    fn record(&mut self, workload: usize, run: Run) {
        progress::line(format!("{}, {}: {run:.2?}", self.name, WORKLOADS[workload].name));
        self.runs[workload].push(run);
    }

    /// Returns whether it has results for all these workloads.
    fn ran(&self, workloads: Range<usize>) -> bool {
        self.runs[workloads].iter().all(|runs| !runs.is_empty())
    }

    /// Returns the median of a measure, or `None` if no run has it.
    fn median(&self, workload: usize, measure: fn(&Run) -> Option<f64>) -> Option<f64> {
        let values: Vec<f64> = self.runs[workload].iter().filter_map(measure).collect();
        statistics::median(&values)
    }

    fn rate(&self, workload: usize) -> f64 {
        self.median(workload, |run| Some(run.messages_per_second))
            .unwrap_or_default()
    }

    fn cpu_us(&self, workload: usize) -> f64 {
        self.median(workload, |run| Some(run.cpu_us)).unwrap_or_default()
    }
}

/// Measures all systems and writes the results.
pub fn run(arguments: &Arguments) -> Result<()> {
    fs::create_dir_all(&arguments.out)?;
    if arguments.runs_set(Set::Loopback) && arguments.only != Some(PeerName::Flotilla) {
        run_on_loopback(arguments)?;
    }
    for (set, consumer) in [(Set::FullLoad, Consumer::Remoting), (Set::FullLoadGrpc, Consumer::Grpc)] {
        if arguments.runs_set(set) {
            full_load::run(arguments, consumer)?;
        }
    }
    // Last, because it moves temporary directories to tmpfs.
    if arguments.runs_set(Set::Zones) {
        zones::run(arguments)?;
    }
    Ok(())
}

fn median_of<T>(runs: &[T], measure: fn(&T) -> f64) -> f64 {
    statistics::median(&runs.iter().map(measure).collect::<Vec<_>>()).expect("there is at least one run")
}

/// Writes the runs and the table of a set, and prints the table.
fn publish(arguments: &Arguments, name: &str, runs: &impl Serialize, table: &str) -> Result<()> {
    let path = arguments.out.join(name);
    fs::write(path.with_extension("json"), serde_json::to_string_pretty(runs)?)?;
    fs::write(path.with_extension("md"), table)?;
    if arguments.docs {
        let path = Path::new(DOCS).join("speed.md");
        fs::write(&path, page::replace_results(&fs::read_to_string(&path)?, name, table)?)?;
    }
    print!("{table}");
    Ok(())
}

fn run_on_loopback(arguments: &Arguments) -> Result<()> {
    // Install everything first, so that a failure does not come after the measurements.
    let kafka_java = arguments
        .runs_peer(PeerName::Kafka)
        .then(|| Java::peers(kafka::VERSION));
    let rocketmq_java = arguments
        .runs_peer(PeerName::Rocketmq)
        .then(|| Java::apache(NEWEST_VERSION));
    let (kafka_java, rocketmq_java) = (kafka_java.transpose()?, rocketmq_java.transpose()?);
    let kafka_name = |settings: &str| format!("Kafka {}, {settings}", kafka::VERSION);
    let mut systems = [
        System::new(format!("Flotilla {}", env!("CARGO_PKG_VERSION")), "quorum fsync"),
        System::new(kafka_name("`flush.messages=1`"), "fsync"),
        System::new(kafka_name("`acks=all`"), "page cache"),
        System::new(kafka_name("`compression.type=lz4`, `linger.ms=5`"), "page cache"),
        System::new(format!("RocketMQ {NEWEST_VERSION}, DLedger"), "page cache"),
    ];
    let method = |machine: String| {
        let (runs, seconds) = (arguments.runs, arguments.seconds);
        let cold = if arguments.cold { "without a warm-up, " } else { "" };
        format!("Medians of {runs} runs of {seconds} s beside each peer, {cold}on {machine}.")
    };
    if let Some(java) = kafka_java {
        let flotilla = Peer {
            servers: &FlotillaCluster::start(&java)?,
            configurations: &[(0, PACED)],
        };
        let kafka = Peer {
            servers: &KafkaCluster::start(&java, &Placement::loopback())?,
            configurations: &[(1, ALL), (2, ALL), (3, ORDERS)],
        };
        let machine = alternate(arguments, &[flotilla, kafka], ALL, &mut systems)?;
        // Written after each peer, so that a failure of the next one loses nothing.
        write(arguments, &systems, &method(machine))?;
    }
    if let Some(java) = rocketmq_java {
        let cluster = ApacheCluster::start_for_benchmark(java)?;
        rocketmq::create_topic(&cluster)?;
        let rocketmq = Peer {
            servers: &cluster,
            configurations: &[(4, RANDOM)],
        };
        let machine = alternate(arguments, &[rocketmq], RANDOM, &mut systems)?;
        write(arguments, &systems, &method(machine))?;
    }
    Ok(())
}

fn write(arguments: &Arguments, systems: &[System], method: &str) -> Result<()> {
    publish(arguments, "peers", &systems, &page::results(systems, method))?;
    let image = chart::svg(systems);
    fs::write(arguments.out.join("peers.svg"), &image)?;
    if arguments.docs {
        fs::write(Path::new(DOCS).join(page::CHART), image)?;
    }
    Ok(())
}

/// Runs `flotilla bench` with arguments that end in the option for its JSON result, and returns that result.
fn bench(arguments: &str) -> Result<Value> {
    let file = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(process::program()?);
    packages::run(command.arg("bench").args(arguments.split(' ')).arg(file.path()))?;
    Ok(serde_json::from_slice(&fs::read(file.path())?)?)
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().context("a result of `flotilla bench` lacks a number")
}

/// Runs each closed loop among `workloads` once, on a new cluster in the default configuration. Returns a description of
/// the machine.
fn measure_flotilla(arguments: &Arguments, workloads: Range<usize>, system: &mut System) -> Result<String> {
    let loads = workloads.filter_map(|index| match WORKLOADS[index].load {
        Load::Closed(closed) => Some((index, closed)),
        Load::Paced(_) => None,
    });
    let ids = loads.clone().map(|(_, load)| load.row).collect::<Vec<_>>().join(",");
    let report = bench(&format!(
        "matrix --rows {ids} --runs 1 --seconds {} --out",
        arguments.seconds
    ))?;
    let rows = report["rows"].as_array().context("the matrix has no rows")?;
    for (index, load) in loads {
        let row = rows.iter().find(|row| row["id"] == load.row);
        let row = row.with_context(|| format!("the matrix has no row {}", load.row))?;
        ensure!(row["failure"].is_null(), "row {} failed: {}", load.row, row["failure"]);
        let run = Run {
            messages: 0,
            errors: number(&row["errors"])? as u64,
            messages_per_second: number(&row["messages_per_second"])?,
            cpu_us: number(&row["nodes_us_per_message"])?,
            p50_ms: number(&row["p50_ms"])?,
            p99_ms: number(&row["p99_ms"])?,
            acknowledged_p50_ms: 0.0,
            device_bytes: row["device_bytes_per_message"].as_f64(),
            log_bytes: row["log_bytes_per_message"].as_f64(),
        };
        system.record(index, run);
    }
    let (cores, model) = (&report["machine"]["cores"], &report["machine"]["cpu"]);
    Ok(format!("{cores} cores ({})", model.as_str().unwrap_or_default()))
}

/// A cluster that keeps running between runs, with its load generator.
trait Servers {
    /// Returns the process ids of the JVMs that must warm up.
    fn jvms(&self) -> Vec<u32>;

    fn directory(&self) -> &Path;

    /// Runs a load on one of its configurations.
    fn send(&self, configuration: usize, load: Load, seconds: f64) -> Result<Run>;

    /// Returns the bytes of all log records that one replica has written, if they can be counted.
    fn log_bytes(&self) -> Result<Option<u64>>;
}

struct Peer<'a> {
    servers: &'a dyn Servers,
    /// For each configuration, its index among all systems and the workloads that it runs.
    configurations: &'a [(usize, Range<usize>)],
}

/// Warms the peers up, and runs all rounds. Each round begins with Flotilla's closed loops among `workloads`. Returns a
/// description of the machine.
fn alternate(arguments: &Arguments, peers: &[Peer], workloads: Range<usize>, systems: &mut [System]) -> Result<String> {
    if !arguments.cold {
        peers.iter().try_for_each(|peer| peer.warm_up(arguments))?;
    }
    let mut machine = String::new();
    for round in 1..=arguments.runs {
        progress::line(format!("round {round} of {}", arguments.runs));
        machine = measure_flotilla(arguments, workloads.clone(), &mut systems[0])?;
        peers.iter().try_for_each(|peer| peer.measure(arguments, systems))?;
    }
    Ok(machine)
}

impl Peer<'_> {
    /// Returns the runs of a round as (workload, configuration).
    fn runs(&self) -> impl Iterator<Item = (usize, usize)> {
        let all = ALL.flat_map(|workload| (0..self.configurations.len()).map(move |number| (workload, number)));
        all.filter(|(workload, number)| self.configurations[*number].1.contains(workload))
    }

    fn warm_up(&self, arguments: &Arguments) -> Result<()> {
        let seconds = PASS_SECONDS / self.runs().count() as f64;
        warm_up::run(
            &self.servers.jvms(),
            Duration::from_secs(arguments.warmup.into()),
            || {
                let mut rates = Vec::new();
                for (workload, configuration) in self.runs() {
                    let run = self.servers.send(configuration, WORKLOADS[workload].load, seconds)?;
                    rates.extend(BATCHING.contains(&workload).then_some(run.messages_per_second));
                }
                Ok(rates)
            },
        )
    }

    /// Runs each workload once for each configuration.
    fn measure(&self, arguments: &Arguments, systems: &mut [System]) -> Result<()> {
        let servers = self.servers;
        let written = || anyhow::Ok((device::bytes_written(servers.directory())?, servers.log_bytes()?));
        for (workload, configuration) in self.runs() {
            let (system, load) = (
                &mut systems[self.configurations[configuration].0],
                WORKLOADS[workload].load,
            );
            // A paced run starts its own clients, and lets them settle.
            if let Load::Closed(_) = load {
                servers.send(configuration, load, SETTLE_SECONDS)?;
            }
            let before = written()?;
            let mut run = servers.send(configuration, load, f64::from(arguments.seconds))?;
            ensure!(
                run.messages > 0,
                "{} acknowledged no message ({run:?}); raise --seconds",
                system.name
            );
            let after = written()?;
            let per_message = |(before, after): (u64, u64)| after.saturating_sub(before) as f64 / run.messages as f64;
            let device_bytes = before.0.zip(after.0).map(per_message);
            run.log_bytes = before.1.zip(after.1).map(per_message);
            run.device_bytes = device_bytes.map(|bytes| bytes / REPLICAS as f64);
            system.record(workload, run);
        }
        Ok(())
    }
}

/// Returns Flotilla and a peer that is twice as fast and cheap only when pipelined.
#[cfg(test)]
fn sample_systems() -> [System; 2] {
    let mut systems = [("Flotilla", "quorum fsync"), ("Peer, `a=b`", "page cache")]
        .map(|(name, durability)| System::new(name.to_owned(), durability));
    for index in 0..WORKLOADS.len() {
        let speeds = [1.0, if index == PIPELINED { 2.0 } else { 0.5 }];
        for (system, speed) in systems.iter_mut().zip(speeds) {
            system.runs[index].push(Run {
                messages_per_second: 12_345.0 * speed,
                cpu_us: 8.0 / speed,
                p50_ms: 1.0 / speed,
                p99_ms: 2.0 / speed,
                log_bytes: Some(300.0 / speed),
                ..Run::default()
            });
        }
    }
    systems
}
