//! Rows B1 and B2: the cost of a continuous backup, and the speed of a restore.

use std::time::Instant;

use super::cluster::{LocalCluster, NODES};
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::cpu::CpuTimes;
use crate::{RunArgs, SendArgs, send};

const TOPIC: &str = "backup";
const BODY_BYTES: usize = 1024;
const PAUSE_BUCKET: &str = "flotilla_backup_pause_seconds_bucket{le=\"";

/// Row B1: sends to a cluster with backup and one without, in alternation. Compares the nodes' CPU time per message
/// (B1) and their peak memory (B1m), and reports the histogram bucket of the longest pause (B1p).
pub(super) fn overhead(
    backed_up: &LocalCluster,
    plain: &LocalCluster,
    seconds: f64,
    runs: usize,
) -> anyhow::Result<Vec<MatrixRow>> {
    let mut ratios = Vec::new();
    for _ in 0..runs.max(1) {
        let without = cpu_us_per_message(plain, seconds, || Ok(()))?;
        // Uploads that lag behind the sends count too.
        let with = cpu_us_per_message(backed_up, seconds, || backed_up.take_restore_point())?;
        eprintln!("  {without:.2} us per message without backup, {with:.2} us with it");
        ratios.push(with / without);
    }
    let mut pause_ms: f64 = 0.0;
    for index in 0..NODES {
        pause_ms = pause_ms.max(longest_pause_ms(&backed_up.metrics(index)?));
    }
    let more_mib = backed_up.peak_mib()? - plain.peak_mib()?;
    Ok(vec![
        MatrixRow::new("B1", "of CPU without", Goal::AtMost(1.1), ratios),
        MatrixRow::new("B1p", "ms at most", Goal::AtMost(50.0), vec![pause_ms]),
        MatrixRow::new("B1m", "MiB more", Goal::AtMost(128.0), vec![more_mib]),
    ])
}

/// Measures the nodes' CPU time from the first send until `settle` returns.
fn cpu_us_per_message(
    cluster: &LocalCluster,
    seconds: f64,
    settle: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let mut sending = SendArgs {
        size: BODY_BYTES,
        run: RunArgs::unmeasured(seconds),
        ..traffic::send_to(cluster, TOPIC, 8, seconds)
    };
    // Both clusters must forward the same share of the sends.
    sending.target.address = cluster.addresses_from_leader(LocalCluster::remoting)?;
    let pids = cluster.pids();
    let before = CpuTimes::read(&pids);
    let report = send(&sending)?;
    settle()?;
    anyhow::ensure!(report.messages > 0, "no message was acknowledged");
    Ok(CpuTimes::read(&pids).since(&before).servers_total() * 1e6 / report.messages as f64)
}

/// Returns the upper bound of the last bucket of the pause histogram that has an observation.
fn longest_pause_ms(metrics: &str) -> f64 {
    let buckets = metrics.lines().filter_map(|line| {
        let (bound, count) = line.strip_prefix(PAUSE_BUCKET)?.split_once("\"} ")?;
        Some((bound.parse::<f64>().ok()?, count.parse::<u64>().ok()?))
    });
    let (mut longest, mut counted) = (0.0, 0);
    for (bound, count) in buckets {
        if count > counted {
            (longest, counted) = (bound * 1e3, count);
        }
    }
    longest
}

/// Row B2: with `mib` MiB of messages and a cold page cache, measures the time to fill a wiped follower (B2f). Then
/// wipes everything, and measures the time from the start of a restore to the first acknowledgement (B2) and until all
/// three replicas have the data (B2a).
pub(super) fn restore(cluster: &mut LocalCluster, mib: u64) -> anyhow::Result<Vec<MatrixRow>> {
    traffic::fill(cluster, TOPIC, BODY_BYTES, mib)?;
    cluster.take_restore_point()?;
    cluster.wait_until_caught_up()?;
    let leader = cluster.leader()?;
    let follower = (leader + 1) % NODES;
    let lost = cluster.replica_of(leader, follower)?;
    cluster.evict_page_cache()?;
    cluster.kill(follower)?;
    cluster.wipe(follower)?;
    cluster.sync_file_system()?;
    let start = Instant::now();
    cluster.start_missing()?;
    cluster.wait_for_new_voter(leader, follower, lost)?;
    let filled = start.elapsed().as_secs_f64();
    eprintln!("  refilled a replica in {filled:.2} s");

    cluster.prepare_restore()?;
    let start = Instant::now();
    cluster.start_missing()?;
    cluster.wait_until_restored()?;
    cluster.wait_for_ack()?;
    let restored = start.elapsed().as_secs_f64();
    eprintln!("  restored the cluster in {restored:.2} s");
    let leader = cluster.leader()?;
    for index in (0..NODES).filter(|index| *index != leader) {
        cluster.wait_for_new_voter(leader, index, lost)?;
    }
    let replicated = start.elapsed().as_secs_f64();
    let bytes = cluster.log_bytes(leader)?;
    anyhow::ensure!(bytes >= mib << 20, "the restored log has only {bytes} bytes");
    Ok(vec![
        MatrixRow::new("B2", "s", Goal::AtMost(filled), vec![restored]),
        MatrixRow::new("B2f", "s", Goal::AtMost(60.0), vec![filled]),
        MatrixRow::new("B2a", "s", Goal::AtMost(180.0), vec![replicated]),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_is_upper_bound_of_its_histogram_bucket() {
        let lines = [("0.002", 0), ("0.004", 7), ("0.008", 9), ("0.016", 9), ("+Inf", 9)];
        let lines = lines.map(|(bound, count)| format!("{PAUSE_BUCKET}{bound}\"}} {count}\n"));
        assert_eq!(longest_pause_ms(&lines.concat()), 8.0);
    }
}
