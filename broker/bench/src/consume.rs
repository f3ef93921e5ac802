//! Consume benchmark: a fixed number of connections continuously pull every queue of the topic.
//!
//! Latency runs from a message's born timestamp to its arrival. It has millisecond resolution, like the timestamp, and
//! requires producer and consumer to share a clock. Skipped and duplicate queue offsets are counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use flotilla_api::message;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{OffsetResponse, QueueHeader};
use flotilla_api::remoting::headers::pull::{PullMessageHeader, PullMessageResponse, SYS_SUBSCRIPTION, SYS_SUSPEND};

use super::RunArgs;
use super::measure::{DISCONNECTED, MeasurementSpan, RunProgress, Sample, monitor_run, now_ms};
use super::report::BenchReport;
use super::target::{BenchTarget, TargetArgs};
use crate::stream::{RemotingClient, connect_remoting};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SUSPEND: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Options of `flotilla bench consume`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConsumeArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Number of connections; the queues are distributed among them.
    #[arg(long, default_value_t = 4)]
    pub(crate) consumers: usize,
    /// Consumer group.
    #[arg(long, default_value = "flotilla_bench_consumer")]
    pub(crate) group: String,
    /// Start at the oldest message instead of the end of each queue.
    #[arg(long)]
    pub(crate) from_start: bool,
    /// Stop once every queue has been read up to its initial end offset.
    #[arg(long)]
    pub(crate) stop_at_end: bool,
    /// Maximum number of messages per pull.
    #[arg(long, default_value_t = 32)]
    pub(crate) pull_batch: i32,
    /// Consume only messages that match this SQL92 expression.
    #[arg(long)]
    pub(crate) filter: Option<String>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

impl ConsumeArgs {
    /// Returns a report of this workload, without measurements.
    pub(crate) fn report(&self, mode: &str) -> BenchReport {
        BenchReport {
            mode: mode.to_owned(),
            topic: self.target.topic.clone(),
            connections: self.consumers,
            window: 1,
            batch: self.pull_batch.max(1) as usize,
            ..BenchReport::default()
        }
    }
}

struct QueueCursor {
    number: u32,
    next_offset: i64,
    end_offset: i64,
}

struct ConsumeState {
    args: ConsumeArgs,
    topic: String,
    span: MeasurementSpan,
    progress: RunProgress,
    offset_errors: AtomicU64,
    queues_left: AtomicU64,
}

/// Runs the benchmark and returns its report.
pub(crate) fn run(args: &ConsumeArgs) -> anyhow::Result<BenchReport> {
    let target = BenchTarget::discover(&args.target)?;
    anyhow::ensure!(
        !target.read_queues.is_empty(),
        "topic {} has no readable queue",
        target.topic
    );
    let mut by_address: BTreeMap<SocketAddr, Vec<QueueCursor>> = BTreeMap::new();
    for read in &target.read_queues {
        let queue = fetch_bounds(read.address, &target.topic, read.queue, args.from_start)?;
        by_address.entry(read.address).or_default().push(queue);
    }
    let shared = Arc::new(ConsumeState {
        args: args.clone(),
        topic: target.topic.clone(),
        span: MeasurementSpan::of(&args.run),
        progress: RunProgress::default(),
        offset_errors: AtomicU64::new(0),
        queues_left: AtomicU64::new(target.read_queues.len() as u64),
    });
    let mut threads = Vec::new();
    for (address, queues) in by_address {
        for queues in distribute(queues, args.consumers.max(1)) {
            let shared = Arc::clone(&shared);
            let thread = std::thread::Builder::new().name("bench-pull".to_owned());
            threads.push(thread.spawn(move || consume(address, queues, &shared))?);
        }
    }
    let (cpu, seconds) = monitor_run(&args.run, shared.span, &shared.progress);
    let mut sample = Sample::new();
    for thread in threads {
        sample.merge(&thread.join().map_err(|_| anyhow::anyhow!("consumer thread panicked"))?);
    }
    let mut report = args.report("consume").with_measurements(&sample, &cpu, seconds);
    report.offset_faults = Some(shared.offset_errors.load(Ordering::Relaxed));
    Ok(report)
}

/// Fetches the start offset and the current end offset of a queue.
fn fetch_bounds(address: SocketAddr, topic: &str, queue: u32, from_start: bool) -> anyhow::Result<QueueCursor> {
    let mut caller =
        connect_remoting(address, CALL_TIMEOUT).with_context(|| format!("failed to connect to {address}"))?;
    let end_offset = fetch_offset(&mut caller, request::GET_MAX_OFFSET, topic, queue)?;
    let next_offset = if from_start {
        fetch_offset(&mut caller, request::GET_MIN_OFFSET, topic, queue)?.max(0)
    } else {
        end_offset
    };
    Ok(QueueCursor {
        number: queue,
        next_offset,
        end_offset,
    })
}

/// Fetches the start or the end offset of a queue, depending on the request code.
pub(crate) fn fetch_offset(caller: &mut RemotingClient, code: i32, topic: &str, queue: u32) -> anyhow::Result<i64> {
    let mut command = RemotingCommand::request(code);
    QueueHeader {
        topic,
        queue: queue as i32,
        committed: None,
    }
    .encode(&mut command.fields);
    Ok(OffsetResponse::decode(&caller.call_checked(command, CALL_TIMEOUT)?.fields)?.offset)
}

/// Returns the header of a pull of one message, without a filter, a commit or long polling.
pub(crate) fn pull_header<'a>(group: &'a str, topic: &'a str, queue: i32, offset: i64) -> PullMessageHeader<'a> {
    PullMessageHeader {
        consumer_group: group,
        topic,
        queue,
        queue_offset: offset,
        max_messages: 1,
        sys_flag: SYS_SUBSCRIPTION,
        commit_offset: 0,
        suspend_timeout_millis: 0,
        subscription: Some("*"),
        subscription_version: 0,
        expression_type: None,
        max_message_bytes: None,
        request_source: None,
    }
}

fn distribute(queues: Vec<QueueCursor>, consumers: usize) -> Vec<Vec<QueueCursor>> {
    let mut assignments: Vec<Vec<QueueCursor>> = (0..consumers).map(|_| Vec::new()).collect();
    for (index, queue) in queues.into_iter().enumerate() {
        assignments[index % consumers].push(queue);
    }
    assignments.retain(|assigned| !assigned.is_empty());
    assignments
}

/// Pulls `queues` until the measurement ends, reconnecting after a connection failure.
fn consume(address: SocketAddr, mut queues: Vec<QueueCursor>, shared: &ConsumeState) -> Sample {
    let mut sample = Sample::new();
    while Instant::now() < shared.span.end && !queues.is_empty() {
        if pull_all(address, &mut queues, shared, &mut sample).is_ok() {
            break;
        }
        if shared.span.contains(Instant::now()) {
            sample.record_errors(DISCONNECTED, 1);
        }
        shared.progress.add(0, 1);
        std::thread::sleep(RETRY_PAUSE);
    }
    sample
}

/// Keeps one pull per queue in flight.
fn pull_all(
    address: SocketAddr,
    queues: &mut Vec<QueueCursor>,
    shared: &ConsumeState,
    sample: &mut Sample,
) -> std::io::Result<()> {
    let mut caller = connect_remoting(address, CALL_TIMEOUT)?;
    let mut in_flight = BTreeMap::new();
    if shared.args.stop_at_end {
        remove_finished(queues, shared);
    }
    for queue in queues.iter() {
        in_flight.insert(caller.send(pull_request(queue, shared))?, queue.number);
    }
    while !queues.is_empty() {
        let left = shared.span.end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        let response = match caller.receive(left.min(SUSPEND + CALL_TIMEOUT)) {
            Ok(response) => response,
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut && left < SUSPEND + CALL_TIMEOUT => break,
            Err(error) => return Err(error),
        };
        let Some(number) = in_flight.remove(&response.opaque) else {
            continue;
        };
        let Some(queue) = queues.iter_mut().find(|queue| queue.number == number) else {
            continue;
        };
        handle_response(&response, queue, shared, sample);
        if shared.args.stop_at_end && queue.next_offset >= queue.end_offset {
            remove_finished(queues, shared);
            continue;
        }
        in_flight.insert(caller.send(pull_request(queue, shared))?, number);
    }
    Ok(())
}

/// Removes the queues that were read to their end. Ends the run when no queue is left.
fn remove_finished(queues: &mut Vec<QueueCursor>, shared: &ConsumeState) {
    let before = queues.len();
    queues.retain(|queue| queue.next_offset < queue.end_offset);
    let done = (before - queues.len()) as u64;
    if done > 0 && shared.queues_left.fetch_sub(done, Ordering::Relaxed) == done {
        shared.progress.done.store(true, Ordering::Relaxed);
    }
}

fn pull_request(queue: &QueueCursor, shared: &ConsumeState) -> RemotingCommand {
    let mut command = RemotingCommand::request(request::PULL_MESSAGE);
    PullMessageHeader {
        max_messages: shared.args.pull_batch,
        sys_flag: SYS_SUSPEND | SYS_SUBSCRIPTION,
        suspend_timeout_millis: SUSPEND.as_millis() as i64,
        subscription: Some(shared.args.filter.as_deref().unwrap_or("*")),
        expression_type: Some(if shared.args.filter.is_some() { "SQL92" } else { "TAG" }),
        ..pull_header(
            &shared.args.group,
            &shared.topic,
            queue.number as i32,
            queue.next_offset,
        )
    }
    .encode(&mut command.fields);
    command
}

fn handle_response(response: &RemotingCommand, queue: &mut QueueCursor, shared: &ConsumeState, sample: &mut Sample) {
    let counts = shared.span.contains(Instant::now());
    match response.code {
        response::SUCCESS => {
            let now = now_ms();
            let (mut messages, mut bytes) = (0, 0);
            for read in message::records(&response.body) {
                let Ok(read) = read else {
                    shared.offset_errors.fetch_add(1, Ordering::Relaxed);
                    break;
                };
                if read.queue_offset != queue.next_offset && shared.args.filter.is_none() {
                    shared.offset_errors.fetch_add(1, Ordering::Relaxed);
                }
                queue.next_offset = read.queue_offset + 1;
                messages += 1;
                bytes += read.body.len() as u64;
                if counts {
                    sample.record_ms(now.saturating_sub(read.born_timestamp as u64), 1);
                }
            }
            if counts {
                sample.messages += messages;
                sample.bytes += bytes;
            }
            shared.progress.add(messages, 0);
        }
        response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {
            if let Ok(moved) = PullMessageResponse::decode(&response.fields) {
                if response.code == response::PULL_OFFSET_MOVED {
                    shared.offset_errors.fetch_add(1, Ordering::Relaxed);
                }
                queue.next_offset = moved.next_begin_offset;
            }
        }
        code => {
            if counts {
                sample.record_errors(code, 1);
            }
            shared.progress.add(0, 1);
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}
