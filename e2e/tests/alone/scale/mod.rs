//! Cases at production size, on nodes with a real memory limit. `make test-all` runs them small and asserts safety.
//! `make scale` runs them at the sizes N and 10 N, prints the ratios and enforces their goals.

mod delayed;
mod idle;
mod long_polls;
mod refill;
mod retained;
mod retries;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::resources::Usage;
use flotilla_e2e::settings::is_full;
use flotilla_e2e::{progress, time_bound};

/// The chart's default.
const NODE_MEMORY: u64 = 1 << 30;

/// Starts three nodes with these settings and the memory limit, and one controller.
fn start_limited(settings: &[(&'static str, String)]) -> Result<Cluster> {
    let mut cluster = Shape::of(3).controllers(1).configure(Vec::new())?;
    for node in cluster.nodes_mut() {
        node.add_environment(settings.to_vec());
        node.limit_memory(NODE_MEMORY)?;
    }
    cluster.launch_all()?;
    cluster.await_whole()?;
    Ok(cluster)
}

/// Prints a ratio. The goal is for production size, so only `make scale` checks it. At the small sizes the memtables and
/// the block cache are still filling, and CPU times are a few clock ticks.
fn report(what: &str, unit: &str, figures: (f64, f64), goal: f64) {
    report_all([(what.to_owned(), unit, figures)], goal);
}

/// Like [`report`], but prints all ratios before a missed goal ends the test.
fn report_all<'a>(rows: impl IntoIterator<Item = (String, &'a str, (f64, f64))>, goal: f64) {
    let mut missed = Vec::new();
    for (what, unit, (small, large)) in rows {
        let ratio = large / small;
        let line = format!("{what}: {small:.2} and {large:.2} {unit}, ratio {ratio:.2}, goal at most {goal}");
        progress::line(format!("scale: {line}"));
        let is_met = ratio <= goal;
        missed.extend((!is_met).then_some(line));
    }
    if is_full() {
        time_bound!(missed.is_empty(), "{missed:?}");
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn resident_mib(cluster: &Cluster, node: usize) -> Result<f64> {
    let bytes = Usage::of(cluster, &cluster.nodes()[node].name)?.resident_bytes()?;
    Ok(bytes as f64 / f64::from(1 << 20))
}

/// Returns the median time from the start of a node until it is ready, in milliseconds.
fn restart_ms(cluster: &mut Cluster, node: usize) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..3 {
        cluster.terminate(node)?;
        let begun = Instant::now();
        cluster.launch(node)?;
        cluster.await_node(node)?;
        times.push(milliseconds(begun.elapsed()));
        cluster.await_whole()?;
    }
    Ok(median(times))
}

fn ensure_within_memory(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        ensure!(node.killed_for_memory()? == 0, "{} ran out of memory", node.name);
    }
    Ok(())
}
