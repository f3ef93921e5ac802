//! Benchmarks Flotilla beside Apache Kafka and Apache RocketMQ, each with three replicas on loopback.
//!
//! One peer runs at a time. It is warmed up once, which takes minutes, and then its runs alternate with Flotilla's.

mod chart;
mod kafka;
mod page;
mod rocketmq;
mod warm_up;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use flotilla_bench::{device, statistics};
use kafka::KafkaCluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::apache::ApacheCluster;
use crate::java::{Java, NEWEST_VERSION};
use crate::{packages, process, progress};

const REPLICAS: usize = 3;
/// Seconds of a workload before each measurement, as in `flotilla bench matrix`.
const SETTLE_SECONDS: f64 = 1.0;
/// Seconds in which a pass of the warm-up runs all workloads.
const PASS_SECONDS: f64 = 20.0;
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
    /// Minimum seconds of load before a peer is measured. The warm-up continues until its JVMs have finished compiling.
    #[arg(long, default_value_t = 60)]
    warmup: u32,
    /// Directory for peers.json, peers.md and peers.svg.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Also replace the results in docs/speed.md, and its chart.
    #[arg(long)]
    docs: bool,
}

/// A closed loop of sends with 128-byte bodies.
struct Workload {
    name: &'static str,
    /// The same load in `flotilla bench matrix`.
    row: &'static str,
    connections: usize,
    window: usize,
}

const fn workload(name: &'static str, row: &'static str, connections: usize, window: usize) -> Workload {
    Workload {
        name,
        row,
        connections,
        window,
    }
}

const WORKLOADS: [Workload; 4] = [
    workload("Single producer", "G4", 1, 1),
    workload("Synchronous producers", "G1", 64, 1),
    workload("Pipelined", "G2", 4, 64),
    workload("Saturated", "G3", 4, 512),
];
/// Indexes into [`WORKLOADS`].
const SINGLE: usize = 0;
const PIPELINED: usize = 2;

/// The result of one run.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
struct Run {
    /// Acknowledged messages. Zero for Flotilla, whose rows report only values per message.
    messages: u64,
    errors: u64,
    messages_per_second: f64,
    /// CPU time of the three servers per message.
    cpu_us: f64,
    p50_ms: f64,
    /// Per message and replica.
    device_bytes: Option<f64>,
}

/// One configuration of a system, and its results.
#[derive(Debug, Serialize)]
struct System {
    name: String,
    /// Where a message is when it is acknowledged.
    durability: &'static str,
    /// The runs of each of [`WORKLOADS`].
    runs: [Vec<Run>; 4],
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
    let (kafka_java, rocketmq_java) = (Java::kafka(kafka::VERSION)?, Java::apache(NEWEST_VERSION)?);
    fs::create_dir_all(&arguments.out)?;
    let kafka_name = |setting: &str| format!("Kafka {}, `{setting}`", kafka::VERSION);
    let mut systems = [
        System::new(format!("Flotilla {}", env!("CARGO_PKG_VERSION")), "quorum fsync"),
        System::new(kafka_name("flush.messages=1"), "fsync"),
        System::new(kafka_name("acks=all"), "page cache"),
        System::new(format!("RocketMQ {NEWEST_VERSION}, DLedger"), "page cache"),
    ];
    let cluster = KafkaCluster::start(&kafka_java)?;
    let kafka = Peer {
        systems: 1..3,
        jvms: cluster.pids(),
        directory: cluster.directory(),
        send: &|configuration, load, seconds| cluster.send(["fsynced", "cached"][configuration], load, seconds),
    };
    kafka.alternate_with_flotilla(arguments, &mut systems)?;
    drop(cluster);

    let cluster = ApacheCluster::start_for_benchmark(rocketmq_java)?;
    rocketmq::create_topic(&cluster)?;
    let rocketmq = Peer {
        systems: 3..4,
        jvms: cluster.broker_pids(),
        directory: cluster.folder(),
        send: &|_, load, seconds| rocketmq::send(&cluster, load, seconds),
    };
    let machine = rocketmq.alternate_with_flotilla(arguments, &mut systems)?;
    drop(cluster);

    let method = format!(
        "Medians of {} runs of {} s, and twice as many for Flotilla, on {machine}.",
        arguments.runs, arguments.seconds
    );
    write(arguments, &systems, &method)?;
    print!("{}", fs::read_to_string(arguments.out.join("peers.md"))?);
    Ok(())
}

fn write(arguments: &Arguments, systems: &[System], method: &str) -> Result<()> {
    let (text, image) = (page::results(systems, method), chart::svg(systems));
    fs::write(arguments.out.join("peers.json"), serde_json::to_string_pretty(systems)?)?;
    fs::write(arguments.out.join("peers.md"), &text)?;
    fs::write(arguments.out.join("peers.svg"), &image)?;
    if arguments.docs {
        let path = Path::new(DOCS).join("speed.md");
        fs::write(&path, page::replace_results(&fs::read_to_string(&path)?, &text)?)?;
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

/// Runs each workload once, on a new cluster in the default configuration. Returns a description of the machine.
fn measure_flotilla(arguments: &Arguments, system: &mut System) -> Result<String> {
    let ids = WORKLOADS.map(|load| load.row).join(",");
    let report = bench(&format!(
        "matrix --rows {ids} --runs 1 --seconds {} --out",
        arguments.seconds
    ))?;
    let rows = report["rows"].as_array().context("the matrix has no rows")?;
    for (index, load) in WORKLOADS.iter().enumerate() {
        let row = rows.iter().find(|row| row["id"] == load.row);
        let row = row.with_context(|| format!("the matrix has no row {}", load.row))?;
        ensure!(row["failure"].is_null(), "row {} failed: {}", load.row, row["failure"]);
        let run = Run {
            messages: 0,
            errors: number(&row["errors"])? as u64,
            messages_per_second: number(&row["messages_per_second"])?,
            cpu_us: number(&row["nodes_us_per_message"])?,
            p50_ms: number(&row["p50_ms"])?,
            device_bytes: row["device_bytes_per_message"].as_f64(),
        };
        system.record(index, run);
    }
    let (cores, model) = (&report["machine"]["cores"], &report["machine"]["cpu"]);
    Ok(format!("{cores} cores ({})", model.as_str().unwrap_or_default()))
}

/// A running cluster of JVMs.
struct Peer<'a> {
    /// The indexes of its configurations among all systems.
    systems: Range<usize>,
    /// The process ids of the JVMs that must warm up.
    jvms: Vec<u32>,
    directory: &'a Path,
    /// Runs a workload on one of its configurations for some seconds.
    send: &'a dyn Fn(usize, &Workload, f64) -> Result<Run>,
}

impl Peer<'_> {
    /// Warms the peer up and runs all rounds. Returns a description of the machine.
    fn alternate_with_flotilla(&self, arguments: &Arguments, systems: &mut [System]) -> Result<String> {
        let configurations = self.systems.len();
        let seconds = PASS_SECONDS / (configurations * WORKLOADS.len()) as f64;
        warm_up::run(&self.jvms, Duration::from_secs(arguments.warmup.into()), || {
            for load in &WORKLOADS {
                for configuration in 0..configurations {
                    (self.send)(configuration, load, seconds)?;
                }
            }
            Ok(())
        })?;
        let mut machine = String::new();
        for round in 1..=arguments.runs {
            progress::line(format!("round {round} of {}", arguments.runs));
            machine = measure_flotilla(arguments, &mut systems[0])?;
            self.measure(arguments, &mut systems[self.systems.clone()])?;
        }
        Ok(machine)
    }

    /// Runs each workload once for each configuration.
    fn measure(&self, arguments: &Arguments, systems: &mut [System]) -> Result<()> {
        for (index, load) in WORKLOADS.iter().enumerate() {
            for (configuration, system) in systems.iter_mut().enumerate() {
                (self.send)(configuration, load, SETTLE_SECONDS)?;
                let before = device::bytes_written(self.directory)?;
                let mut run = (self.send)(configuration, load, f64::from(arguments.seconds))?;
                ensure!(
                    run.messages > 0,
                    "{} acknowledged no message ({run:?}); raise --seconds",
                    system.name
                );
                let written = before.zip(device::bytes_written(self.directory)?);
                let copies = run.messages as f64 * REPLICAS as f64;
                run.device_bytes = written.map(|(before, after)| after.saturating_sub(before) as f64 / copies);
                system.record(index, run);
            }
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
                ..Run::default()
            });
        }
    }
    systems
}
