//! Row M1: the speed, lag, memory and CPU time of a mirror whose source is a second cluster.

use std::time::{Duration, Instant};

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::cpu::CpuTimes;
use crate::local::wait::poll;
use crate::{RunArgs, SendArgs, send};

const BODY_BYTES: usize = 1024;
/// Sends per second while the lag is measured.
const SEND_RATE: u64 = 2_000;
/// Each poll costs the nodes CPU time for every queue.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit of one pass, in seconds.
const PASS_MAX: f64 = 600.0;

/// What copying one backlog took.
struct Copied {
    messages_per_second: f64,
    cpu_us_per_message: f64,
    /// The peak memory of the largest node so far.
    peak_mib: f64,
}

/// Copies a quarter of `mib` MiB from 10 queues, all of it from 10 queues, and all of it from 1,000 queues.
pub(super) fn mirror(
    source: &LocalCluster,
    target: &LocalCluster,
    mib: u64,
    seconds: f64,
) -> anyhow::Result<Vec<MatrixRow>> {
    let small = copy(source, target, "small", 10, mib / 4)?;
    let large = copy(source, target, "large", 10, mib)?;
    let read = traffic::read_backlog(source, "large", "flotilla_bench_link", 1, PASS_MAX)?;
    let lags = lags_ms(source, target, "large", seconds)?;
    let wide = copy(source, target, "wide", 1_000, mib)?;
    eprintln!("  one consumer reads {:.0} messages/s", read.messages_per_second);
    let row = |id: &str, unit: &'static str, goal, value| MatrixRow::new(id, unit, goal, vec![value]);
    let speed = large.messages_per_second / read.messages_per_second;
    let cpu = wide.cpu_us_per_message / large.cpu_us_per_message;
    Ok(vec![
        row("M1", "of a consumer", Goal::AtLeast(0.5), speed),
        row(
            "M1l",
            "ms at most",
            Goal::AtMost(1_000.0),
            lags.into_iter().fold(0.0, f64::max),
        ),
        row("M1m", "MiB more", Goal::AtMost(64.0), large.peak_mib - small.peak_mib),
        row("M1q", "of 10 queues", Goal::AtMost(1.1), cpu),
    ])
}

/// Writes a backlog to the source, and then measures how the target copies it.
fn copy(source: &LocalCluster, target: &LocalCluster, topic: &str, queues: u32, mib: u64) -> anyhow::Result<Copied> {
    let sending = SendArgs {
        size: BODY_BYTES,
        run: RunArgs::unmeasured(1.0),
        ..traffic::send_to(source, topic, queues, 1.0)
    };
    let mut sent = 0;
    while sent == 0 || sent * (BODY_BYTES as u64) < mib << 20 {
        let step = send(&sending)?.messages;
        anyhow::ensure!(step > 0, "no message was acknowledged while filling the source");
        sent += step;
    }
    let (messages, pids) = (source.stored(topic)?, target.pids());
    let (before, start) = (CpuTimes::read(&pids), Instant::now());
    target.link(source, topic)?;
    wait_for(target, topic, messages)?;
    let messages_per_second = messages as f64 / start.elapsed().as_secs_f64();
    let cpu_us_per_message = CpuTimes::read(&pids).since(&before).servers_total() * 1e6 / messages as f64;
    eprintln!(
        "  {messages} messages in {queues} queues: {messages_per_second:.0} messages/s, {cpu_us_per_message:.2} us each"
    );
    Ok(Copied {
        messages_per_second,
        cpu_us_per_message,
        peak_mib: target.peak_mib()?,
    })
}

fn wait_for(target: &LocalCluster, topic: &str, messages: u64) -> anyhow::Result<()> {
    // The topic may not exist yet.
    let count = || Ok(target.stored(topic).unwrap_or(0));
    let stored = poll(Duration::from_secs_f64(PASS_MAX), POLL_INTERVAL, count, |stored| {
        *stored >= messages
    })?;
    anyhow::ensure!(stored >= messages, "only {stored} of {messages} messages were copied");
    Ok(())
}

/// While the source gets steady sends, measures again and again how long the target takes to have as many messages.
fn lags_ms(source: &LocalCluster, target: &LocalCluster, topic: &str, seconds: f64) -> anyhow::Result<Vec<f64>> {
    let mut sending = traffic::steady(source, SEND_RATE, seconds);
    (sending.target.topic, sending.target.create_topic) = (topic.to_owned(), None);
    let sender = traffic::Sender::start(sending)?;
    let mut lags = Vec::new();
    while lags.is_empty() || !sender.is_finished() {
        let (start, messages) = (Instant::now(), source.stored(topic)?);
        wait_for(target, topic, messages)?;
        lags.push(start.elapsed().as_secs_f64() * 1e3);
        std::thread::sleep(POLL_INTERVAL);
    }
    sender.report()?;
    Ok(lags)
}
