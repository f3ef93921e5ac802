//! Rows C2 and C3: consumers read a backlog that is no longer in any node's memory.

use std::time::Duration;

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::send;

const TOPIC: &str = "cold";
const BODY_BYTES: usize = 1024;
/// Background sends per second during the catch-up.
const SEND_RATE: u64 = 2_000;
/// Pause between filling the log and measuring.
const SETTLE: Duration = Duration::from_secs(3);
/// Time limit of one pass, in seconds.
const PASS_MAX: f64 = 600.0;

/// Repeatedly reads `mib` MiB of messages from disk while measuring sends at a fixed rate. The second row is the send
/// p99 relative to a run without these reads.
pub(super) fn catch_up(
    id: &str,
    cluster: &LocalCluster,
    groups: usize,
    mib: u64,
    seconds: f64,
) -> anyhow::Result<Vec<MatrixRow>> {
    cluster.wait_until_balanced(groups)?;
    let (_, messages) = traffic::fill(cluster, TOPIC, BODY_BYTES, mib)?;
    cluster.wait_until_caught_up()?;
    let sending = traffic::steady(cluster, SEND_RATE, seconds.max(5.0));
    // Background work left over from filling the log would slow these sends down.
    std::thread::sleep(SETTLE);
    let before = send(&sending)?;
    let sender = traffic::Sender::start(sending)?;
    let (mut rates, mut faults) = (Vec::new(), 0);
    while rates.is_empty() || !sender.is_finished() {
        cluster.evict_page_cache()?;
        let read = cluster.bytes_read()?;
        let pass = traffic::read_backlog(cluster, TOPIC, "flotilla_bench_cold", 4, PASS_MAX)?;
        let read = cluster.bytes_read()? - read;
        anyhow::ensure!(
            pass.messages >= messages,
            "received only {} of {messages} messages",
            pass.messages
        );
        let bodies = pass.messages * BODY_BYTES as u64;
        anyhow::ensure!(
            read >= bodies / 10 * 9,
            "only {read} of {bodies} bytes were read from disk; the rest was cached"
        );
        faults += pass.offset_faults.unwrap_or(0);
        eprintln!(
            "  {:.0} messages/s, {:.0} MB/s, {:.2} bytes read per body byte",
            pass.messages_per_second,
            pass.messages_per_second * BODY_BYTES as f64 / 1e6,
            read as f64 / bodies as f64
        );
        // Discard the last pass, which outlasted the sends.
        if rates.is_empty() || !sender.is_finished() {
            rates.push(pass.messages_per_second);
        }
    }
    let during = sender.report()?;
    anyhow::ensure!(faults == 0, "{faults} queue offsets were skipped or duplicated");
    eprintln!(
        "  sends: p99 {:.2} ms before, {:.2} ms during",
        before.latency_ms.p99, during.latency_ms.p99
    );
    let slower = during.latency_ms.p99 / before.latency_ms.p99.max(f64::MIN_POSITIVE);
    Ok(vec![
        MatrixRow::new(id, "messages/s", Goal::AtLeast(300_000.0), rates),
        MatrixRow {
            details: [("p99_before_ms", before.latency_ms.p99)].into(),
            ..MatrixRow::new(&format!("{id}s"), "of p99 before", Goal::AtMost(1.5), vec![slower]).with_report(&during)
        },
    ])
}
