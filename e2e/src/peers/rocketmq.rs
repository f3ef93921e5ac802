//! Drives Apache RocketMQ with `flotilla bench send`, the load generator of Flotilla's own rows.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::{ClosedLoop, Load, QUEUES, Run, Servers, bench, number};
use crate::apache::ApacheCluster;

const TOPIC: &str = "bench";

pub(super) fn create_topic(cluster: &ApacheCluster) -> Result<()> {
    cluster.create_topic(TOPIC, QUEUES)
}

impl Servers for ApacheCluster {
    fn jvms(&self) -> Vec<u32> {
        self.broker_pids()
    }

    fn directory(&self) -> &Path {
        self.folder()
    }

    fn send(&self, _: usize, load: Load, seconds: f64) -> Result<Run> {
        match load {
            Load::Closed(closed) => send(self, closed, seconds),
            Load::Paced(_) => bail!("RocketMQ runs only closed loops"),
        }
    }

    fn log_bytes(&self) -> Result<Option<u64>> {
        Ok(None)
    }
}

fn send(cluster: &ApacheCluster, load: ClosedLoop, seconds: f64) -> Result<Run> {
    let pids: Vec<String> = cluster.broker_pids().iter().map(u32::to_string).collect();
    // A cold JVM can exceed the default timeout.
    let report = bench(&format!(
        "send --name-server {} --topic {TOPIC} --connections {} --window {} --pids {} --duration {seconds} \
         --warmup 0 --timeout 30000 --quiet --json",
        cluster.name_server(),
        load.connections,
        load.window,
        pids.join(",")
    ))?;
    let errors = report["errors"].as_object().context("the result has no error counts")?;
    Ok(Run {
        messages: number(&report["messages"])? as u64,
        errors: errors.values().filter_map(|count| count.as_u64()).sum(),
        messages_per_second: number(&report["messages_per_second"])?,
        cpu_us: number(&report["cpu"]["servers_us_per_message"])?,
        p50_ms: number(&report["latency_ms"]["p50"])?,
        p99_ms: number(&report["latency_ms"]["p99"])?,
        ..Run::default()
    })
}
