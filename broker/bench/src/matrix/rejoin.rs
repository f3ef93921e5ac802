//! Row R3: a follower loses its disk and catches up from scratch.

use std::time::{Duration, Instant};

use super::cluster::{LocalCluster, NODES};
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::SendArgs;
use crate::report::BenchReport;
use crate::send;

const TOPIC: &str = "rejoin";
const BODY_BYTES: usize = 4096;
/// Background sends per second during the copy.
const SEND_RATE: u64 = 2_000;
/// Pause between filling the log and measuring.
const SETTLE: Duration = Duration::from_secs(3);

/// Wipes a follower with `mib` MiB of log. Measures the time until it is a caught-up voter again, the copy rate and the
/// relative send latency during the copy.
pub(super) fn empty_follower(cluster: &mut LocalCluster, mib: u64, seconds: f64) -> anyhow::Result<Vec<MatrixRow>> {
    traffic::fill(cluster, TOPIC, BODY_BYTES, mib)?;
    cluster.wait_until_caught_up()?;
    let leader = cluster.leader()?;
    let follower = (leader + 1) % NODES;
    let survivors: Vec<usize> = (0..NODES).filter(|index| *index != follower).collect();
    let mut sending = traffic::steady(cluster, SEND_RATE, seconds.max(5.0));
    // Send through the surviving nodes, to measure only the effect of the copy.
    sending.target.address = survivors.iter().map(|index| cluster.remoting(*index)).collect();
    std::thread::sleep(SETTLE);
    let before = send(&sending)?;
    let bytes = cluster.log_bytes(leader)?;
    cluster.kill(follower)?;
    cluster.wipe(follower)?;
    let lost = cluster.replica_of(leader, follower)?;
    let sender = traffic::Sender::start(sending.clone())?;
    // Keep the node down long enough for the others to notice.
    std::thread::sleep(Duration::from_secs(1));
    let start = Instant::now();
    cluster.start_missing()?;
    cluster.wait_for_new_voter(leader, follower, lost)?;
    let taken = start.elapsed().as_secs_f64();
    let during = sender.report()?;
    report(&sending, &before, &during);
    let slower = during.latency_ms.p99 / before.latency_ms.p99.max(f64::MIN_POSITIVE);
    Ok(vec![
        MatrixRow::new("R3", "s", Goal::AtMost(60.0), vec![taken]),
        MatrixRow::new("R3r", "MB/s", Goal::AtLeast(200.0), vec![bytes as f64 / 1e6 / taken]),
        MatrixRow::new("R3s", "of p99 before", Goal::AtMost(2.0), vec![slower]).with_report(&during),
    ])
}

fn report(sending: &SendArgs, before: &BenchReport, during: &BenchReport) {
    eprintln!(
        "  sends over {:.0} s: p99 {:.2} ms before, {:.2} ms during",
        sending.run.duration, before.latency_ms.p99, during.latency_ms.p99
    );
}
