//! Failover, restart and idle rows: kill or pause the leader, restart all nodes, or leave the cluster idle.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::cpu::CpuTimes;
use crate::failover::{AckTimes, FailoverArgs, send_one_by_one};
use crate::measure::Sample;
use crate::target::BenchTarget;
use crate::{RunArgs, SendArgs};

/// Acknowledgements to wait for before a fault, to warm up the connections.
const WARM_ACKS: usize = 200;
/// Acknowledgements after a fault that indicate recovery.
const ACKS_AFTER: usize = 50;
const TRIAL_MAX: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT_MS: u64 = 500;
const IDLE_TOPICS: usize = 1000;
const IDLE_CLIENTS: usize = 100;

/// Runs each trial against the current leader and returns the gaps in milliseconds. All nodes catch up between trials.
fn run_trials(
    cluster: &mut LocalCluster,
    trials: usize,
    mut trial: impl FnMut(&mut LocalCluster, usize) -> anyhow::Result<Duration>,
) -> anyhow::Result<Vec<f64>> {
    let mut gaps = Vec::new();
    for _ in 0..trials.max(1) {
        let leader = cluster.leader()?;
        let gap_ms = trial(cluster, leader)?.as_secs_f64() * 1e3;
        eprintln!("  {gap_ms:.0} ms");
        gaps.push(gap_ms);
        cluster.wait_until_caught_up()?;
    }
    Ok(gaps)
}

/// Row F1: the leader is killed.
pub(super) fn killed_leader(cluster: &mut LocalCluster, trials: usize) -> anyhow::Result<MatrixRow> {
    let gaps = run_trials(cluster, trials, |cluster, leader| {
        let gap = measure_gap(cluster, leader, |cluster| cluster.kill(leader))?;
        cluster.start_missing()?;
        Ok(gap)
    })?;
    Ok(MatrixRow::new("F1", "ms", Goal::AtMost(300.0), gaps))
}

/// Row F2: the leader is paused, and its connections stay open.
pub(super) fn silent_leader(cluster: &mut LocalCluster, trials: usize) -> anyhow::Result<MatrixRow> {
    let gaps = run_trials(cluster, trials, |cluster, leader| {
        let gap = measure_gap(cluster, leader, |cluster| cluster.pause(leader, true));
        cluster.pause(leader, false)?;
        gap
    })?;
    Ok(MatrixRow::new("F2", "ms", Goal::AtMost(1000.0), gaps))
}

/// Row F3: leadership is transferred while messages are sent.
pub(super) fn planned_transfer(cluster: &mut LocalCluster, trials: usize) -> anyhow::Result<MatrixRow> {
    let gaps = run_trials(cluster, trials, |cluster, leader| {
        measure_gap(cluster, leader, |cluster| cluster.transfer_leader((leader + 1) % 3))
    })?;
    Ok(MatrixRow::new("F3", "ms", Goal::AtMost(50.0), gaps))
}

/// Row F4: kills the leading controller and measures the time until a topic can be created again. Sends that fail in
/// the meantime count as errors.
pub(super) fn killed_controller(cluster: &mut LocalCluster, trials: usize) -> anyhow::Result<MatrixRow> {
    let (mut times, mut errors) = (Vec::new(), 0);
    for trial in 0..trials.max(1) {
        let leader = cluster.leading_controller()?;
        let args = failover_args(cluster, 0);
        let target = BenchTarget::discover(&args.target)?;
        let done = Arc::new(AtomicBool::new(false));
        let sender = {
            let done = Arc::clone(&done);
            std::thread::Builder::new()
                .name("bench-f4".to_owned())
                .spawn(move || send_one_by_one(&args, &target, &|_| done.load(Ordering::Relaxed)))?
        };
        // Give the sender time to connect and start sending.
        std::thread::sleep(Duration::from_millis(300));
        let start = Instant::now();
        cluster.kill_controller(leader)?;
        let mut attempts = 0;
        while cluster
            .create_topic(&format!("f4-{trial}-{attempts}"), &json!({ "queues": 3 }))
            .is_err()
        {
            attempts += 1;
            anyhow::ensure!(start.elapsed() < TRIAL_MAX, "no topic was created within {TRIAL_MAX:?}");
        }
        times.push(start.elapsed().as_secs_f64() * 1e3);
        done.store(true, Ordering::Relaxed);
        let (sample, _) = sender.join().map_err(|_| anyhow::anyhow!("client thread panicked"))??;
        let failed: u64 = sample.errors.values().sum();
        eprintln!("  {:.0} ms, {failed} sends failed", times[times.len() - 1]);
        errors += failed;
        cluster.start_missing()?;
        cluster.leading_controller()?;
    }
    Ok(MatrixRow {
        errors,
        ..MatrixRow::new("F4", "ms", Goal::AtMost(1500.0), times)
    })
}

/// Row R1: shuts down all nodes gracefully with a long log, and measures the time from restart to the first
/// acknowledgement.
pub(super) fn clean_restart(cluster: &mut LocalCluster, mib: u64) -> anyhow::Result<MatrixRow> {
    fill(cluster, mib)?;
    let taken = cluster.seconds_to_restart()?;
    Ok(MatrixRow::new("R1", "s", Goal::AtMost(1.0), vec![taken]))
}

/// Injects `fault` while sending one message at a time through a surviving node. Returns the longest gap between
/// acknowledgements.
fn measure_gap(
    cluster: &mut LocalCluster,
    leader: usize,
    fault: impl FnOnce(&mut LocalCluster) -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    // Fetch the route from a survivor, which lists its own address first.
    let args = failover_args(cluster, (leader + 1) % 3);
    let target = BenchTarget::discover(&args.target)?;
    let warm = Arc::new(AtomicBool::new(false));
    let faulted: Arc<Mutex<Option<Instant>>> = Arc::default();
    let client = {
        let (warm, faulted) = (Arc::clone(&warm), Arc::clone(&faulted));
        let start = Instant::now();
        let stop = move |acks: &AckTimes| {
            if acks.count() >= WARM_ACKS {
                warm.store(true, Ordering::Relaxed);
            }
            let fault = *faulted.lock().expect("lock is not poisoned");
            start.elapsed() > TRIAL_MAX || fault.is_some_and(|fault| acks.since(fault) >= ACKS_AFTER)
        };
        let name = "bench-failover".to_owned();
        std::thread::Builder::new()
            .name(name)
            .spawn(move || send_one_by_one(&args, &target, &stop))?
    };
    while !warm.load(Ordering::Relaxed) && !client.is_finished() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let begun = Instant::now();
    let injected = fault(cluster);
    let done = Instant::now();
    *faulted.lock().expect("lock is not poisoned") = Some(done);
    let (_, acks): (Sample, AckTimes) = client.join().map_err(|_| anyhow::anyhow!("client thread panicked"))??;
    injected?;
    acks.gap_around(begun, done)
        .ok_or_else(|| anyhow::anyhow!("no acknowledgement within {TRIAL_MAX:?}"))
}

/// Row R2: kills all nodes under full load, and measures the time from restart to the first acknowledgement.
pub(super) fn crash_restart(cluster: &mut LocalCluster, mib: u64) -> anyhow::Result<MatrixRow> {
    let mut sending = fill(cluster, mib)?;
    sending.run.timeout = 1000;
    let sender = traffic::Sender::start(sending)?;
    // Kill the nodes halfway through the two seconds of sending.
    std::thread::sleep(Duration::from_secs(1));
    cluster.kill_all()?;
    let sent = sender.report()?;
    anyhow::ensure!(sent.messages > 0, "no message was acknowledged before the crash");
    let taken = cluster.seconds_to_recover()?;
    Ok(MatrixRow::new("R2", "s", Goal::AtMost(3.0), vec![taken]))
}

/// Writes `mib` MiB of log. Returns options that send more messages of the same kind.
fn fill(cluster: &LocalCluster, mib: u64) -> anyhow::Result<SendArgs> {
    let (sending, _) = traffic::fill(cluster, "restart", 4096, mib)?;
    Ok(sending)
}

/// Row I1: measures the largest node's memory and the total CPU usage with 1,000 topics, 100 connections and no
/// traffic.
pub(super) fn idle(cluster: &mut LocalCluster, seconds: f64) -> anyhow::Result<Vec<MatrixRow>> {
    for number in 0..IDLE_TOPICS {
        BenchTarget::discover(&cluster.target(&format!("idle-{number}"), 0))?;
    }
    let target = BenchTarget::discover(&cluster.target("idle-0", 0))?;
    let mut clients = Vec::new();
    for number in 0..IDLE_CLIENTS {
        clients.push(std::net::TcpStream::connect(
            target.addresses[number % target.addresses.len()],
        )?);
    }
    let pids = cluster.pids();
    let before = CpuTimes::read(&pids);
    let start = Instant::now();
    std::thread::sleep(Duration::from_secs_f64(seconds.max(1.0)));
    let used = CpuTimes::read(&pids).since(&before).servers_total() / start.elapsed().as_secs_f64();
    let resident: Vec<f64> = cluster
        .resident()
        .into_iter()
        .map(|bytes| bytes as f64 / f64::from(1 << 20))
        .collect();
    drop(clients);
    anyhow::ensure!(resident.len() == pids.len(), "a node died while idle");
    let largest = resident.iter().copied().fold(0.0, f64::max);
    let mut memory = MatrixRow::new("I1", "MiB a node", Goal::AtMost(20.0), vec![largest]);
    memory.runs = resident;
    Ok(vec![
        memory,
        MatrixRow::new("I1c", "% of a core", Goal::AtMost(0.5), vec![used * 100.0]),
    ])
}

fn failover_args(cluster: &LocalCluster, index: usize) -> FailoverArgs {
    FailoverArgs {
        target: cluster.target("bench", index),
        size: 128,
        request_timeout: REQUEST_TIMEOUT_MS,
        run: RunArgs::unmeasured(0.0),
    }
}
