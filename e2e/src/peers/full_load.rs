//! Measures whether a consumer keeps up with a producer that sends as fast as it can.
//!
//! Every run has a new cluster, because it leaves gigabytes of log and perhaps a backlog.

use std::fmt::Write as _;
use std::fs;

use anyhow::Result;
use flotilla_bench::statistics;
use serde::{Deserialize, Serialize};

use super::flotilla::FlotillaCluster;
use super::generator::Generator;
use super::kafka::{self, KafkaCluster};
use super::{Arguments, PeerName, Run};
use crate::apache::{ADMIN, ApacheCluster};
use crate::java::{Java, NEWEST_VERSION};
use crate::{process, progress};

/// Also names the configuration of the load generator's clients.
pub(super) const TOPIC: &str = "batched";
/// As in the load generator, which creates Kafka's topic.
pub(super) const QUEUES: u32 = 18;

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct FullLoadRun {
    sent_per_second: f64,
    consumed: Run,
}

type Measure<'a> = Box<dyn Fn() -> Result<FullLoadRun> + 'a>;

/// Measures the systems in alternation, and writes the results.
pub(super) fn run(arguments: &Arguments, seconds: u32) -> Result<()> {
    let (java, seconds) = (&Java::peers(kafka::VERSION)?, f64::from(seconds));
    let mut systems: Vec<(String, Measure<'_>)> = Vec::new();
    let own = (format!("Flotilla {}", env!("CARGO_PKG_VERSION")), process::program()?);
    let others = (arguments.against.iter()).map(|path| (format!("`{}`", path.display()), path.clone()));
    for (name, program) in std::iter::once(own).chain(others) {
        let measure = move || FlotillaCluster::start_with_users(java, &program)?.full_load(seconds);
        systems.push((name, Box::new(measure)));
    }
    if arguments.runs_peer(PeerName::Kafka) {
        let measure = move || KafkaCluster::start(java)?.full_load(seconds);
        systems.push((format!("Kafka {}, `acks=all`", kafka::VERSION), Box::new(measure)));
    }
    if arguments.runs_peer(PeerName::Rocketmq) {
        let servers = Java::apache(NEWEST_VERSION)?;
        let measure = move || {
            let cluster = ApacheCluster::start_synchronous_master(servers.clone())?;
            cluster.create_topic(TOPIC, QUEUES)?;
            let (address, pids) = (cluster.name_server(), cluster.broker_pids());
            Generator::start(java, cluster.folder(), "rocketmq", address, &pids, Some(ADMIN))?.full_load(seconds)
        };
        systems.push((
            format!("RocketMQ {NEWEST_VERSION}, synchronous master"),
            Box::new(measure),
        ));
    }
    let mut results: Vec<(&str, Vec<FullLoadRun>)> = systems.iter().map(|(name, _)| (&**name, Vec::new())).collect();
    for _ in 0..arguments.runs {
        for ((name, measure), (_, runs)) in systems.iter().zip(&mut results) {
            let run = measure()?;
            progress::line(format!("{name}: {run:.1?}"));
            runs.push(run);
        }
    }
    let text = table(&results);
    fs::write(
        arguments.out.join("full-load.json"),
        serde_json::to_string_pretty(&results)?,
    )?;
    fs::write(arguments.out.join("full-load.md"), &text)?;
    print!("{text}");
    Ok(())
}

fn table(results: &[(&str, Vec<FullLoadRun>)]) -> String {
    let mut text =
        "| System | Sent/s | Consumed/s | CPU time per consumed message, µs | End to end p50, ms | Failed sends |\n\
                    |---|--:|--:|--:|--:|--:|\n"
            .to_owned();
    for (name, runs) in results {
        let median = |measure: fn(&FullLoadRun) -> f64| {
            statistics::median(&runs.iter().map(measure).collect::<Vec<_>>()).expect("there is at least one run")
        };
        let _ = writeln!(
            text,
            "| {name} | {:.0} | {:.0} | {:.1} | {:.0} | {} |",
            median(|run| run.sent_per_second),
            median(|run| run.consumed.messages_per_second),
            median(|run| run.consumed.cpu_us),
            median(|run| run.consumed.p50_ms),
            runs.iter().map(|run| run.consumed.errors).sum::<u64>(),
        );
    }
    text
}
