//! Row P1: consumes the same backlog by pop and by pull, with the same number of connections.

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow, median_index};
use super::traffic;
use crate::consume::{self, ConsumeArgs};
use crate::pop;
use crate::report::BenchReport;

const TOPIC: &str = "pops";
const BODY_BYTES: usize = 128;
const BACKLOG_MIB: u64 = 16;
/// Time limit of one pass, in seconds.
const PASS_MAX: f64 = 120.0;

/// Measures the messages popped and acknowledged per second, and the ratio to the pull rate. Each popped message costs
/// two quorum writes; a pulled message costs none.
pub(super) fn compare_with_pull(cluster: &LocalCluster, runs: usize) -> anyhow::Result<Vec<MatrixRow>> {
    fill(cluster)?;
    let (mut popped, mut shares, mut cpu) = (Vec::new(), Vec::new(), Vec::new());
    for run in 0..runs.max(1) {
        let pull = pull(cluster, run)?;
        let pop = pop::run(&consuming(cluster, "pop", run), Some(pull.messages))?;
        anyhow::ensure!(
            pop.messages == pull.messages,
            "{} messages were pulled, {} popped in {:.0} s; errors by code: {:?}",
            pull.messages,
            pop.messages,
            pop.seconds,
            pop.errors
        );
        eprintln!(
            "  {:.0} messages/s pulled, {:.0} popped, p50 {:.1} ms per pop, {} redelivered; errors by code: {:?}",
            pull.messages_per_second,
            pop.messages_per_second,
            pop.latency_ms.p50,
            pop.offset_faults.unwrap_or(0),
            pop.errors
        );
        shares.push(pop.messages_per_second / pull.messages_per_second.max(1.0));
        popped.push(pop.messages_per_second);
        cpu.push(pop.cpu_us_per_message());
    }
    Ok(vec![
        MatrixRow {
            cpu_us_per_message: median_index(&popped).map(|run| cpu[run]),
            ..MatrixRow::new("P1", "messages/s", Goal::AtLeast(25_000.0), popped)
        },
        MatrixRow::new("P1p", "of pulled", Goal::AtLeast(0.1), shares),
    ])
}

/// Writes the backlog.
pub(super) fn fill(cluster: &LocalCluster) -> anyhow::Result<()> {
    traffic::fill(cluster, TOPIC, BODY_BYTES, BACKLOG_MIB)?;
    cluster.wait_until_caught_up()
}

/// Pulls the whole backlog, which also counts it.
pub(super) fn pull(cluster: &LocalCluster, run: usize) -> anyhow::Result<BenchReport> {
    consume::run(&consuming(cluster, "pull", run))
}

/// Returns the options of one pass over the backlog, with a consumer group of its own.
pub(super) fn consuming(cluster: &LocalCluster, group: &str, run: usize) -> ConsumeArgs {
    let mut consuming = traffic::backlog(cluster, TOPIC, &format!("flotilla_bench_{group}_{run}"), PASS_MAX);
    consuming.consumers = 4;
    consuming.run.pids = cluster.pids();
    consuming
}
