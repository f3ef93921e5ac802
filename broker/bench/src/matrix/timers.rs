//! Rows D1 and D2: many pending delayed messages, a burst of them, and a restart with them.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_api::message;
use flotilla_api::properties;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pull::{PullMessageHeader, PullMessageResponse};

use super::cluster::{LocalCluster, NODES};
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::consume::{fetch_offset, pull_header};
use crate::local::wait::{poll, wait_for};
use crate::measure::now_ms;
use crate::stream::connect_remoting;
use crate::target::BenchTarget;
use crate::{DueWindow, RunArgs, SendArgs, send};

const QUEUES: u32 = 8;
/// Duration of one send run, in seconds.
const SEND_RUN_SECONDS: f64 = 5.0;
/// Safety margin for scheduling all messages before the first is due: a factor and a fixed time.
const SCHEDULING_FACTOR: f64 = 1.5;
const SCHEDULING_MARGIN: Duration = Duration::from_secs(10);
/// The interval over which the messages are due.
const DUE_OVER: Duration = Duration::from_secs(60);
/// Size of the burst, and its delay.
const BURST: u64 = 200_000;
const BURST_DUE: Duration = Duration::from_secs(30);
/// Delay of messages that must not be delivered during the run.
const LONG_DELAY: Duration = Duration::from_secs(3_600);
/// MiB of ordinary messages to send before memory is measured.
const WARM_MIB: u64 = 256;
/// Delay of the first message to be delivered after the restart. All nodes have stopped by then.
const SHORT_DELAY: Duration = Duration::from_secs(20);
/// A message not delivered this long after the last due time counts as lost.
const LATE_MAX: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Statistics of the delivered messages.
#[derive(Debug, Default)]
struct DeliveryStats {
    /// Lateness of each message in milliseconds: store time minus due time.
    late_ms: Vec<i64>,
    last_ms: i64,
    /// Unique keys.
    keys: HashSet<String>,
}

impl DeliveryStats {
    /// Counts lost, duplicate and early messages. Messages that were scheduled but not acknowledged may be delivered,
    /// too.
    fn error_count(&self, acknowledged: u64) -> u64 {
        let lost = (acknowledged as usize).saturating_sub(self.keys.len());
        let duplicates = self.late_ms.len() - self.keys.len();
        let early = self.late_ms.iter().filter(|late| **late < 0).count();
        (lost + duplicates + early) as u64
    }
}

/// Row D1: measures the lateness of `timers` messages due over one minute, then the delivery rate of a burst.
pub(super) fn many_due(cluster: &LocalCluster, timers: u64) -> anyhow::Result<Vec<MatrixRow>> {
    // The scheduling rate determines the earliest safe due time.
    let (_, rate) = schedule(cluster, "warm-up", 1_000, DueWindow::after(LONG_DELAY, LONG_DELAY))?;
    let scheduling = Duration::from_secs_f64(timers as f64 / rate * SCHEDULING_FACTOR);
    let due = DueWindow::after(scheduling + SCHEDULING_MARGIN, DUE_OVER);
    let (sent, rate) = schedule(cluster, "timers", timers, due)?;
    let spread = await_delivery(cluster, "timers", sent, due)?;
    let p99 = percentile(&spread.late_ms, 0.99);
    eprintln!(
        "  {sent} scheduled at {rate:.0}/s, {} delivered, {} lost, duplicated or early, late p50 {} ms, p99 {p99} ms, max {} ms",
        spread.late_ms.len(),
        spread.error_count(sent),
        percentile(&spread.late_ms, 0.5),
        percentile(&spread.late_ms, 1.0),
    );

    let due = DueWindow::after(BURST_DUE, Duration::from_millis(1));
    let (scheduled, _) = schedule(cluster, "burst", BURST.min(timers), due)?;
    let burst = await_delivery(cluster, "burst", scheduled, due)?;
    let took = (burst.last_ms - due.from_ms as i64).max(1) as f64 / 1e3;
    Ok(vec![
        MatrixRow {
            errors: spread.error_count(sent),
            ..MatrixRow::new("D1", "ms late (p99)", Goal::AtMost(100.0), vec![p99 as f64])
        },
        MatrixRow::new("D1s", "scheduled/s", Goal::AtLeast(25_000.0), vec![rate]),
        MatrixRow {
            errors: burst.error_count(scheduled),
            ..MatrixRow::new(
                "D1b",
                "delivered/s",
                Goal::AtLeast(50_000.0),
                vec![burst.late_ms.len() as f64 / took],
            )
        },
    ])
}

/// Row D2: measures the memory per pending delayed message, and the time from a restart of all nodes to the delivery of
/// a message that became due during the downtime.
pub(super) fn restart_with_pending(cluster: &mut LocalCluster, timers: u64) -> anyhow::Result<Vec<MatrixRow>> {
    // Fill the caches of recent messages first, so that they are not measured.
    traffic::fill(cluster, "bench", 128, WARM_MIB)?;
    let before: u64 = cluster.resident().iter().sum();
    let (pending, _) = schedule(cluster, "pending", timers, DueWindow::after(LONG_DELAY, LONG_DELAY))?;
    let grown = cluster.resident().iter().sum::<u64>().saturating_sub(before);
    let soon = Instant::now() + SHORT_DELAY;
    schedule(
        cluster,
        "soon",
        1,
        DueWindow::after(SHORT_DELAY, Duration::from_millis(1)),
    )?;
    cluster.terminate_all()?;
    let left = soon.checked_duration_since(Instant::now());
    std::thread::sleep(left.context("the nodes took too long to stop")?);
    let start = Instant::now();
    cluster.start_missing()?;
    let target = wait_for_target(cluster, "soon")?;
    while !count_stored(&target, "soon").is_ok_and(|stored| stored > 0) {
        anyhow::ensure!(start.elapsed() < LATE_MAX, "no message was delivered after the restart");
        std::thread::sleep(POLL_INTERVAL);
    }
    let restarted = start.elapsed().as_secs_f64();
    eprintln!("  {pending} pending, the first delivered {restarted:.2} s after the start");
    Ok(vec![
        MatrixRow::new("D2", "s to first delivery", Goal::AtMost(3.0), vec![restarted]),
        MatrixRow::new(
            "D2m",
            "bytes each and node",
            Goal::AtMost(100.0),
            vec![grown as f64 / pending as f64 / NODES as f64],
        ),
    ])
}

/// Sends at least `messages` delayed messages. Returns their number and the rate per second.
fn schedule(cluster: &LocalCluster, topic: &str, messages: u64, due: DueWindow) -> anyhow::Result<(u64, f64)> {
    let seconds = if messages == 1 { 0.2 } else { SEND_RUN_SECONDS };
    let sending = SendArgs {
        due: Some(due),
        run: RunArgs::unmeasured(seconds),
        ..traffic::send_to(cluster, topic, QUEUES, seconds)
    };
    let (mut sent, mut took) = (0, 0.0);
    while sent < messages {
        let report = send(&sending)?;
        anyhow::ensure!(report.messages > 0, "no message was acknowledged");
        sent += report.messages;
        took += seconds;
    }
    Ok((sent, sent as f64 / took))
}

/// Waits until `messages` messages are delivered to the topic, and reads them.
fn await_delivery(cluster: &LocalCluster, topic: &str, messages: u64, due: DueWindow) -> anyhow::Result<DeliveryStats> {
    let target = wait_for_target(cluster, topic)?;
    let last_due = Duration::from_millis((due.from_ms + due.over_ms).saturating_sub(now_ms()));
    let count = || count_stored(&target, topic);
    poll(last_due + LATE_MAX, POLL_INTERVAL, count, |stored| *stored >= messages)?;
    read(&target, topic)
}

/// Returns the number of messages in the queues of a topic.
pub(super) fn count_stored(target: &BenchTarget, topic: &str) -> anyhow::Result<u64> {
    let mut stored = 0;
    for queue in &target.read_queues {
        let mut caller = connect_remoting(queue.address, TIMEOUT)?;
        stored += u64::try_from(fetch_offset(&mut caller, request::GET_MAX_OFFSET, topic, queue.queue)?)?;
    }
    Ok(stored)
}

fn wait_for_target(cluster: &LocalCluster, topic: &str) -> anyhow::Result<BenchTarget> {
    wait_for("the route", LATE_MAX, POLL_INTERVAL, || {
        BenchTarget::discover(&cluster.target(topic, 0))
    })
}

fn read(target: &BenchTarget, topic: &str) -> anyhow::Result<DeliveryStats> {
    let mut found = DeliveryStats::default();
    for queue in &target.read_queues {
        let mut caller = connect_remoting(queue.address, TIMEOUT)?;
        let mut offset = 0;
        loop {
            let mut command = RemotingCommand::request(request::PULL_MESSAGE);
            let header = PullMessageHeader {
                max_messages: 256,
                ..pull_header("flotilla_bench_timers", topic, queue.queue as i32, offset)
            };
            header.encode(&mut command.fields);
            let response = caller.call(command, TIMEOUT)?;
            if response.code != response::SUCCESS {
                break;
            }
            offset = PullMessageResponse::decode(&response.fields)?.next_begin_offset;
            for message in message::records(&response.body) {
                let message = message?;
                let due = properties::get(message.properties, properties::TIMER_OUT_MS);
                let due = due.context("a message was already due when it was sent; scheduling took too long")?;
                let due: i64 = due.parse().context("invalid due time in message")?;
                found.late_ms.push(message.store_timestamp - due);
                let key =
                    properties::get(message.properties, properties::UNIQUE_KEY).context("message has no unique key")?;
                found.keys.insert(key.to_owned());
                found.last_ms = found.last_ms.max(message.store_timestamp);
            }
        }
    }
    Ok(found)
}

fn percentile(values: &[i64], share: f64) -> i64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let at = ((sorted.len() as f64 * share) as usize).min(sorted.len().saturating_sub(1));
    sorted.get(at).copied().unwrap_or_default()
}
