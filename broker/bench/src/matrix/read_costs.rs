//! Rows A1 to A3: the bytes that the nodes read per useful byte.
//!
//! The messages are sent 256 at a time to one Raft group, so that many share a log entry. The nodes are then restarted,
//! and their files evicted from the page cache. Each row counts the bytes that read calls return, including those of
//! the state store. The row with the suffix `d` counts the bytes that come from the device, including readahead.

use std::time::{Duration, Instant};

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::{timers, traffic};
use crate::local::wait::poll;
use crate::target::BenchTarget;
use crate::{DueWindow, RunArgs, SendArgs, consume, send};

const BODY_BYTES: usize = 1024;
const WINDOW: u32 = 256;
const BACKLOG_QUEUES: u32 = 800;
const BACKLOG_MIB: u64 = 128;
const DELAYED_MIB: u64 = 64;
/// Long enough that messages of the same entry are rarely due together.
const DUE_OVER: Duration = Duration::from_secs(300);
/// Nodes read delayed messages ahead in batches, every 5 s. A shorter run could see no read at all.
const DELIVERY_SECONDS_MIN: f64 = 20.0;
const KEPT_QUEUES: u32 = 200;
/// Far more than the log grows in one step of sends, so that only one file is closed.
const LOG_FILE_BYTES: u64 = 64 << 20;
const STEP_SECONDS: f64 = 0.1;
/// Lets the reads that follow a start come to an end.
const SETTLE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Row A1: reads the backlog of one queue of 800. The useful bytes are its bodies.
pub(super) fn one_queue(cluster: &mut LocalCluster) -> anyhow::Result<Vec<MatrixRow>> {
    traffic::fill_with(&sending(cluster, "backlog", BACKLOG_QUEUES, WINDOW)?, BACKLOG_MIB)?;
    restart(cluster)?;
    let mut consuming = traffic::backlog(cluster, "backlog", "flotilla_bench_queue", TIMEOUT.as_secs_f64());
    consuming.target.queues = Some(1);
    measure(cluster, "A1", 8.0, || {
        let report = consume::run(&consuming)?;
        anyhow::ensure!(
            report.offset_faults == Some(0),
            "queue offsets were skipped or duplicated"
        );
        Ok(report.messages * BODY_BYTES as u64)
    })
}

/// Row A2: delivers delayed messages that were sent in random order of their due times. The useful bytes are the bodies
/// that are delivered within `seconds`.
pub(super) fn delayed(cluster: &mut LocalCluster, seconds: f64) -> anyhow::Result<Vec<MatrixRow>> {
    let sending = SendArgs {
        due: Some(DueWindow::after(Duration::ZERO, DUE_OVER)),
        ..sending(cluster, "delayed", 8, WINDOW)?
    };
    traffic::fill_with(&sending, DELAYED_MIB)?;
    restart(cluster)?;
    let target = BenchTarget::discover(&sending.target)?;
    measure(cluster, "A2", 8.0, || {
        let before = timers::count_stored(&target, &target.topic)?;
        // This is the measurement interval: messages become due throughout it, and no event ends it.
        std::thread::sleep(Duration::from_secs_f64(seconds.max(DELIVERY_SECONDS_MIN)));
        Ok((timers::count_stored(&target, &target.topic)? - before) * BODY_BYTES as u64)
    })
}

/// Row A3: reclaims a log file in which a quarter of the messages, in 200 queues, are still retained. The useful bytes
/// are those of the file.
pub(super) fn reclaim(cluster: &mut LocalCluster) -> anyhow::Result<Vec<MatrixRow>> {
    cluster.configure_log_files(LOG_FILE_BYTES)?;
    restart(cluster)?;
    let kept = sending(cluster, "kept", KEPT_QUEUES, WINDOW / 4)?;
    let deleted = sending(cluster, "deleted", 8, WINDOW - kept.window)?;
    let deadline = Instant::now() + TIMEOUT;
    // A file ends with the entry that exceeds its size.
    while cluster.logged_bytes(1)? < LOG_FILE_BYTES + LOG_FILE_BYTES / 16 {
        anyhow::ensure!(Instant::now() < deadline, "timed out filling a log file");
        std::thread::scope(|scope| {
            let sender = scope.spawn(|| send(&kept));
            send(&deleted)?;
            sender.join().map_err(|_| anyhow::anyhow!("sender thread panicked"))?
        })?;
    }
    restart(cluster)?;
    measure(cluster, "A3", 4.0, || {
        cluster.delete_topic(&deleted.target.topic)?;
        let reclaimed = poll(TIMEOUT, POLL_INTERVAL, || cluster.log_start(), |start| *start > 0)?;
        anyhow::ensure!(reclaimed > 0, "the log file was not reclaimed");
        Ok(reclaimed)
    })
}

/// Creates a topic, and returns one step of sends to it. They use one connection, which visits the queues in turn.
fn sending(cluster: &LocalCluster, topic: &str, queues: u32, window: u32) -> anyhow::Result<SendArgs> {
    cluster.wait_until_balanced(1)?;
    let mut sending = SendArgs {
        connections: 1,
        window,
        size: BODY_BYTES,
        run: RunArgs::unmeasured(STEP_SECONDS),
        ..traffic::send_to(cluster, topic, queues, STEP_SECONDS)
    };
    sending.target.address = vec![cluster.remoting(cluster.leader()?)];
    BenchTarget::discover(&sending.target)?;
    Ok(sending)
}

fn restart(cluster: &mut LocalCluster) -> anyhow::Result<()> {
    cluster.terminate_all()?;
    cluster.start_missing()?;
    cluster.wait_for_ack()?;
    cluster.wait_until_balanced(1)?;
    cluster.wait_until_caught_up()?;
    std::thread::sleep(SETTLE);
    Ok(())
}

/// Relates the reads of all nodes during `work` to the useful bytes that it returns.
fn measure(
    cluster: &LocalCluster,
    id: &str,
    goal: f64,
    work: impl FnOnce() -> anyhow::Result<u64>,
) -> anyhow::Result<Vec<MatrixRow>> {
    cluster.sync_file_system()?;
    cluster.evict_page_cache()?;
    let before = (cluster.file_bytes_read()?, cluster.bytes_read()?);
    let useful = work()?;
    let (file, device) = (cluster.file_bytes_read()? - before.0, cluster.bytes_read()? - before.1);
    anyhow::ensure!(useful > 0, "no message arrived");
    eprintln!("  {file} bytes read from files and {device} from the device, for {useful} bytes");
    let row = |id: &str, unit, read| MatrixRow::new(id, unit, Goal::AtMost(goal), vec![read as f64 / useful as f64]);
    Ok(vec![
        row(id, "file B/B", file),
        row(&format!("{id}d"), "device B/B", device),
    ])
}
