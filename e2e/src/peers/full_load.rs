//! Measures whether a consumer keeps up with a producer that sends as fast as it can.
//!
//! Every run has a new cluster, because it leaves gigabytes of log and perhaps a backlog.

use std::fmt::Write as _;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::flotilla::FlotillaCluster;
use super::generator::Generator;
use super::kafka::{self, KafkaCluster};
use super::page::rounded;
use super::{Arguments, PeerName, Run, median_of, publish};
use crate::apache::{ADMIN, ApacheCluster};
use crate::java::{Java, NEWEST_VERSION};
use crate::placement::Placement;
use crate::progress;

/// Also names the configuration of the load generator's clients.
pub(super) const TOPIC: &str = "batched";
/// As in the load generator, which creates Kafka's topic.
pub(super) const QUEUES: u32 = 18;

/// The protocol of RocketMQ's push consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consumer {
    Remoting,
    Grpc,
}

#[derive(Clone, Copy)]
pub(super) struct FullLoad {
    pub seconds: f64,
    /// How long the consumer's listener sleeps for each message.
    pub listener_ms: u32,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct FullLoadRun {
    sent_per_second: f64,
    consumed: Run,
    /// The consumer's rate after the producer has stopped, if it was behind.
    drained_per_second: Option<f64>,
    /// The percentage of both halves of the run in which any node throttled sends. Only Flotilla has it.
    pub throttled_percent: Option<f64>,
}

impl FullLoadRun {
    /// Returns the consumer's rate as a share of what the producer and its own speed allow.
    fn share(&self) -> f64 {
        let possible = self.sent_per_second.min(self.drained_per_second.unwrap_or(f64::MAX));
        self.consumed.messages_per_second / possible
    }
}

type Measure<'a> = Box<dyn Fn() -> Result<FullLoadRun> + 'a>;

/// Measures the systems in alternation, and writes the results.
pub(super) fn run(arguments: &Arguments, consumer: Consumer) -> Result<()> {
    let java = &Java::peers(kafka::VERSION)?;
    let load = FullLoad {
        seconds: f64::from(arguments.full_load_seconds),
        listener_ms: arguments.listener_ms,
    };
    let mut systems: Vec<(String, Measure<'_>)> = Vec::new();
    for (name, program) in arguments.programs()? {
        let measure = move || FlotillaCluster::start_for_full_load(java, &program)?.full_load(load, consumer);
        systems.push((name, Box::new(measure)));
    }
    if arguments.runs_peer(PeerName::Kafka) && consumer == Consumer::Remoting {
        let measure = move || KafkaCluster::start(java, &Placement::loopback())?.full_load(load);
        systems.push((format!("Kafka {}, `acks=all`", kafka::VERSION), Box::new(measure)));
    }
    if arguments.runs_peer(PeerName::Rocketmq) && consumer == Consumer::Remoting {
        let servers = Java::apache(NEWEST_VERSION)?;
        let measure = move || measure_rocketmq(java, servers.clone(), load);
        let name = format!("RocketMQ {NEWEST_VERSION}, synchronous master");
        systems.push((name, Box::new(measure)));
    }
    let mut results: Vec<(&str, Vec<FullLoadRun>)> = systems.iter().map(|(name, _)| (&**name, Vec::new())).collect();
    for _ in 0..arguments.runs {
        for ((name, measure), (_, runs)) in systems.iter().zip(&mut results) {
            let run = measure()?;
            progress::line(format!("{name}: {run:.1?}"));
            ensure!(run.consumed.messages > 0, "the consumer of {name} received nothing");
            runs.push(run);
        }
    }
    let name = match consumer {
        Consumer::Remoting => "full-load",
        Consumer::Grpc => "full-load-grpc",
    };
    publish(arguments, name, &results, &table(&results))
}

fn measure_rocketmq(java: &Java, servers: Java, load: FullLoad) -> Result<FullLoadRun> {
    let cluster = ApacheCluster::start_synchronous_master(servers, Placement::loopback(), "")?;
    cluster.create_topic(TOPIC, QUEUES)?;
    let (address, pids) = (cluster.name_server(), cluster.broker_pids());
    Generator::start(java, cluster.folder(), "rocketmq", address, &pids, Some(ADMIN))?.full_load(load, None)
}

fn table(results: &[(&str, Vec<FullLoadRun>)]) -> String {
    let mut text = "| System | Sent/s | Consumed/s | Range of the runs | Share of the possible rate | \
                    CPU time per consumed message, µs | End to end p50, ms | Failed sends |\n|---|--:|--:|--:|--:|--:|--:|--:|\n"
        .to_owned();
    for (name, runs) in results {
        let median = |measure: fn(&FullLoadRun) -> f64| rounded(median_of(runs, measure));
        let rates = runs.iter().map(|run| run.consumed.messages_per_second);
        let [lowest, highest] = [f64::min, f64::max].map(|pick| rounded(rates.clone().fold(f64::NAN, pick)));
        let _ = writeln!(
            text,
            "| {name} | {} | {} | {lowest} to {highest} | {} | {} | {} | {} |",
            median(|run| run.sent_per_second),
            median(|run| run.consumed.messages_per_second),
            median(FullLoadRun::share),
            median(|run| run.consumed.cpu_us),
            median(|run| run.consumed.p50_ms),
            runs.iter().map(|run| run.consumed.errors).sum::<u64>(),
        );
    }
    text
}
