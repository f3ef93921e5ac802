//! Rows O1 to O3: replaying tiered messages, replacing a node whose messages are tiered, and their size in the bucket.

use std::time::{Duration, Instant};

use super::cluster::tiering::EMPTY_LOG_MIB_MAX;
use super::cluster::{LocalCluster, NODES};
use super::row::{Goal, MatrixRow};
use super::{cost, traffic};
use crate::{SendArgs, send};

const TIERED: &str = "tiered";
const LOCAL: &str = "local";
const BODY_BYTES: usize = 1024;
/// Added to every request to the bucket.
const BUCKET_DELAY: Duration = Duration::from_millis(20);
/// Background sends per second during a replay.
const SEND_RATE: u64 = 2_000;
/// A virtual machine returns evicted pages to its host a few seconds later, which can stall every fsync for half a
/// second. That must not fall into a measurement.
const EVICTION_DELAY: Duration = Duration::from_secs(10);
/// Time limit of one pass, in seconds.
const PASS_MAX: f64 = 600.0;

/// Row O1: replays `mib` MiB from the bucket and from a cold disk, in alternation, and compares the rates. O1s is the
/// send p99 during the replay from the bucket, relative to a run without a replay.
pub(super) fn replay(
    cluster: &mut LocalCluster,
    mib: u64,
    seconds: f64,
    runs: usize,
) -> anyhow::Result<Vec<MatrixRow>> {
    let bucket = cluster.use_bucket(BUCKET_DELAY)?;
    cluster.keep_local(TIERED)?;
    let (_, tiered_messages) = traffic::fill(cluster, TIERED, BODY_BYTES, mib)?;
    cluster.tier(TIERED)?;
    let (_, local_messages) = traffic::fill(cluster, LOCAL, BODY_BYTES, mib)?;
    cluster.wait_until_caught_up()?;
    let sending = traffic::steady(cluster, SEND_RATE, seconds.max(5.0));
    let (mut rates, mut latencies) = (Vec::new(), Vec::new());
    for _ in 0..runs.max(1) {
        let (local, local_p99) = passes(cluster, LOCAL, local_messages, &sending, || cluster.bytes_read())?;
        cluster.evict_page_cache()?;
        std::thread::sleep(EVICTION_DELAY);
        let quiet_p99 = send(&sending)?.latency_ms.p99;
        let (tiered, p99) = passes(cluster, TIERED, tiered_messages, &sending, || {
            Ok(bucket.server.range_bytes())
        })?;
        eprintln!(
            "  {local:.0} messages/s from disk, {tiered:.0} from the bucket; send p99 {quiet_p99:.2} ms without a replay, \
             {local_p99:.2} ms during that from disk, {p99:.2} ms during that from the bucket"
        );
        rates.push(tiered / local);
        latencies.push(p99 / quiet_p99.max(f64::MIN_POSITIVE));
    }
    Ok(vec![
        MatrixRow::new("O1", "of local rate", Goal::AtLeast(0.6), rates),
        MatrixRow::new("O1s", "of p99 before", Goal::AtMost(1.2), latencies),
    ])
}

/// Reads a topic again and again while `sending` runs. Returns the rate of the first pass, and the send p99. `fetched`
/// counts the bytes that did not come from a cache.
fn passes(
    cluster: &LocalCluster,
    topic: &str,
    messages: u64,
    sending: &SendArgs,
    fetched: impl Fn() -> anyhow::Result<u64>,
) -> anyhow::Result<(f64, f64)> {
    let sender = traffic::Sender::start(sending.clone())?;
    let mut rates = Vec::new();
    while rates.is_empty() || !sender.is_finished() {
        cluster.evict_page_cache()?;
        let before = fetched()?;
        let pass = traffic::read_backlog(cluster, topic, "flotilla_bench_replay", 4, PASS_MAX)?;
        anyhow::ensure!(
            pass.messages >= messages && pass.offset_faults.unwrap_or(0) == 0,
            "received {} of {messages} messages, with {:?} offset faults",
            pass.messages,
            pass.offset_faults
        );
        let (read, bodies) = (fetched()? - before, pass.messages * BODY_BYTES as u64);
        anyhow::ensure!(
            read >= bodies / 10 * 9,
            "only {read} of {bodies} bytes of {topic} were fetched, and the rest was cached; raise --restart-mib"
        );
        rates.push(pass.messages_per_second);
    }
    let sent = sender.report()?;
    Ok((rates[0], sent.latency_ms.p99))
}

/// Row O2: the time to replace a follower with `mib` MiB of tiered messages, relative to a tenth of that. O2b is the
/// size of the log that it has copied then.
pub(super) fn replace_node(cluster: &mut LocalCluster, mib: u64, runs: usize) -> anyhow::Result<Vec<MatrixRow>> {
    let _bucket = cluster.use_bucket(BUCKET_DELAY)?;
    let (mut medians, mut copied) = (Vec::new(), Vec::new());
    for more_mib in [mib / 10, mib - mib / 10] {
        cluster.keep_local(TIERED)?;
        traffic::fill(cluster, TIERED, BODY_BYTES, more_mib.max(1))?;
        cluster.tier(TIERED)?;
        let mut seconds = Vec::new();
        copied.clear();
        for _ in 0..runs.max(1) {
            let leader = cluster.leader()?;
            let follower = (leader + 1) % NODES;
            let lost = cluster.replica_of(leader, follower)?;
            cluster.kill(follower)?;
            cluster.wipe(follower)?;
            let start = Instant::now();
            cluster.start_missing()?;
            cluster.wait_for_new_voter(leader, follower, lost)?;
            seconds.push(start.elapsed().as_secs_f64());
            copied.push(cluster.log_mib(follower)?);
        }
        eprintln!("  seconds after {more_mib} MiB more: {seconds:.2?}");
        seconds.sort_by(f64::total_cmp);
        medians.push(seconds[seconds.len() / 2]);
    }
    Ok(vec![
        MatrixRow::new("O2", "of a tenth", Goal::AtMost(1.2), vec![medians[1] / medians[0]]),
        MatrixRow::new("O2b", "MiB", Goal::AtMost(EMPTY_LOG_MIB_MAX), copied),
    ])
}

/// Row O3: the bytes in the bucket per message, for the orders of row G10.
pub(super) fn bucket_bytes(cluster: &mut LocalCluster, groups: usize, seconds: f64) -> anyhow::Result<MatrixRow> {
    let bucket = cluster.use_bucket(Duration::ZERO)?;
    cluster.wait_until_balanced(groups)?;
    cluster.keep_local(TIERED)?;
    let sending = cost::spread(cluster, groups, cost::orders(cluster, TIERED, seconds))?;
    let report = send(&sending)?;
    anyhow::ensure!(report.messages > 0, "no message arrived; errors: {:?}", report.errors);
    let messages = cluster.upload(TIERED, f64::INFINITY)?;
    let bytes = bucket.stored_bytes() as f64 / messages as f64;
    Ok(MatrixRow {
        body: sending.body.as_str(),
        errors: report.error_count(),
        ..MatrixRow::new("O3", "bucket bytes", Goal::AtMost(210.0), vec![bytes])
    })
}
