//! Drives Apache RocketMQ with `flotilla bench send`, the load generator of Flotilla's own rows.

use anyhow::{Context as _, Result};

use super::{Run, Workload, bench, number};
use crate::apache::ApacheCluster;

const TOPIC: &str = "bench";
const QUEUES: u32 = 8;

pub(super) fn create_topic(cluster: &ApacheCluster) -> Result<()> {
    cluster.create_topic(TOPIC, QUEUES)
}

pub(super) fn send(cluster: &ApacheCluster, load: &Workload, seconds: f64) -> Result<Run> {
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
        device_bytes: None,
    })
}
