//! Pop benchmark: each connection pops from all queues and acknowledges every message individually before the next pop,
//! as official push consumers do.
//!
//! Messages are deduplicated, so that a redelivery cannot hide a lost message. If a pop response is lost, its messages
//! become visible again within the run.

mod grpc;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_api::message;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::{AckMessageHeader, INIT_MODE_MIN, PopMessageHeader, PopMessageResponse};

use super::consume::ConsumeArgs;
use super::measure::{DISCONNECTED, MeasurementSpan, RunProgress, Sample, monitor_run, now_ms};
use super::report::BenchReport;
use super::target::BenchTarget;
use crate::stream::{RemotingClient, connect_remoting};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Invisibility time; much longer than processing a batch takes.
const INVISIBLE: Duration = Duration::from_secs(20);
/// How long a pop waits for a message.
const POLL: Duration = Duration::from_secs(1);
/// The `initMode` of a consumer group that starts at the end of each queue.
const INIT_MODE_MAX: i32 = 1;

struct PopState {
    args: ConsumeArgs,
    topic: String,
    span: MeasurementSpan,
    progress: RunProgress,
    /// The run ends after this many distinct messages.
    wanted: u64,
    /// Queue and offset of each popped message.
    popped: Mutex<HashSet<(u32, i64)>>,
    /// Number of redeliveries.
    redeliveries: AtomicU64,
}

impl PopState {
    fn new(args: &ConsumeArgs, messages: Option<u64>) -> Self {
        Self {
            args: args.clone(),
            topic: args.target.topic.clone(),
            span: MeasurementSpan::of(&args.run),
            progress: RunProgress::default(),
            wanted: messages.unwrap_or(u64::MAX),
            popped: Mutex::default(),
            redeliveries: AtomicU64::new(0),
        }
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.span.end || self.progress.done.load(Ordering::Relaxed)
    }

    fn finish(&self) {
        self.progress.done.store(true, Ordering::Relaxed);
    }

    /// Counts popped messages, even if their acknowledgements fail later. Returns whether all wanted ones have arrived.
    fn record_popped(&self, positions: Vec<(u32, i64)>, sample: Option<&mut Sample>) -> bool {
        let received = positions.len() as u64;
        let mut popped = self.popped.lock().unwrap_or_else(PoisonError::into_inner);
        let before = popped.len();
        popped.extend(positions);
        let new = (popped.len() - before) as u64;
        if let Some(sample) = sample {
            sample.messages += new;
        }
        self.redeliveries.fetch_add(received - new, Ordering::Relaxed);
        self.progress.add(new, 0);
        popped.len() as u64 >= self.wanted
    }
}

/// Runs the benchmark and returns its report. Latency is per pop, and `offset_faults` counts redeliveries. With
/// `messages`, the run ends after that many distinct messages.
pub(crate) fn run(args: &ConsumeArgs, messages: Option<u64>) -> anyhow::Result<BenchReport> {
    let target = BenchTarget::discover(&args.target)?;
    let address = target
        .read_queues
        .first()
        .context("the topic has no readable queue")?
        .address;
    run_consumers(args, messages, move |_, shared| Ok(consume(address, shared)))
}

/// Like [`run`], over gRPC. A new consumer group starts at the first message only if the topic has lost none to
/// retention.
pub(crate) fn run_grpc(args: &ConsumeArgs, address: SocketAddr, messages: Option<u64>) -> anyhow::Result<BenchReport> {
    run_consumers(args, messages, move |number, shared| {
        grpc::consume(address, number, shared)
    })
}

/// Runs `consumer` in one thread per connection.
fn run_consumers(
    args: &ConsumeArgs,
    messages: Option<u64>,
    consumer: impl Fn(usize, &PopState) -> anyhow::Result<Sample> + Copy + Send + 'static,
) -> anyhow::Result<BenchReport> {
    let shared = Arc::new(PopState::new(args, messages));
    let mut threads = Vec::new();
    for number in 0..args.consumers.max(1) {
        let shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("bench-pop".to_owned());
        threads.push(thread.spawn(move || consumer(number, &shared))?);
    }
    let (cpu, seconds) = monitor_run(&args.run, shared.span, &shared.progress);
    let mut sample = Sample::new();
    for thread in threads {
        let popped = thread.join().map_err(|_| anyhow::anyhow!("pop thread panicked"))??;
        sample.merge(&popped);
    }
    let mut report = args.report("pop").with_measurements(&sample, &cpu, seconds);
    report.offset_faults = Some(shared.redeliveries.load(Ordering::Relaxed));
    Ok(report)
}

fn consume(address: SocketAddr, shared: &PopState) -> Sample {
    let mut sample = Sample::new();
    let mut caller = None;
    while !shared.is_over() {
        let connected = match caller.take() {
            Some(connected) => Ok(connected),
            None => connect_remoting(address, CALL_TIMEOUT),
        };
        let popped = connected.and_then(|mut connected| {
            pop(&mut connected, shared, &mut sample)?;
            Ok(connected)
        });
        match popped {
            Ok(connected) => caller = Some(connected),
            Err(_) => {
                sample.record_errors(DISCONNECTED, 1);
                shared.progress.add(0, 1);
            }
        }
    }
    sample
}

/// Pops once and acknowledges the messages received.
fn pop(caller: &mut RemotingClient, shared: &PopState, sample: &mut Sample) -> std::io::Result<()> {
    let (group, topic) = (shared.args.group.as_str(), shared.topic.as_str());
    let mut command = RemotingCommand::request(request::POP_MESSAGE);
    PopMessageHeader {
        consumer_group: group,
        topic,
        queue: -1,
        max_messages: shared.args.pull_batch,
        invisible_time: INVISIBLE.as_millis() as i64,
        poll_time: Some(POLL.as_millis() as i64),
        born_time: Some(now_ms() as i64),
        init_mode: Some(if shared.args.from_start {
            INIT_MODE_MIN
        } else {
            INIT_MODE_MAX
        }),
        expression_type: Some("TAG"),
        expression: Some("*"),
        order: Some(false),
        attempt: None,
    }
    .encode(&mut command.fields);
    let begun = Instant::now();
    let response = caller.call(command, POLL + CALL_TIMEOUT)?;
    let counts = shared.span.contains(Instant::now());
    if counts {
        sample.record(begun.elapsed());
    }
    if response.code != response::SUCCESS {
        if response.code != response::POLLING_TIMEOUT && counts {
            sample.record_errors(response.code, 1);
        }
        return Ok(());
    }
    let popped = PopMessageResponse::decode(&response.fields).map_err(std::io::Error::other)?;
    let mut positions = Vec::new();
    for read in message::records(&response.body) {
        let read = read.map_err(std::io::Error::other)?;
        // A minimal receipt handle: the message's queue and offset, and its pop time.
        let handle = format!(
            "{offset} {} {} {} 0 b {} {offset}",
            popped.pop_time,
            popped.invisible_time,
            popped.revive_queue,
            read.queue,
            offset = read.queue_offset
        );
        let mut command = RemotingCommand::request(request::ACK_MESSAGE);
        AckMessageHeader {
            consumer_group: group,
            topic,
            queue: read.queue as i32,
            extra_info: &handle,
            offset: read.queue_offset,
        }
        .encode(&mut command.fields);
        caller.send(command)?;
        positions.push((read.queue, read.queue_offset));
        if counts {
            sample.bytes += read.body.len() as u64;
        }
    }
    let acks_sent = positions.len();
    let is_last = shared.record_popped(positions, counts.then_some(&mut *sample));
    for _ in 0..acks_sent {
        let response = caller.receive(CALL_TIMEOUT)?;
        if counts && response.code != response::SUCCESS {
            sample.record_errors(response.code, 1);
        }
    }
    if is_last {
        shared.finish();
    }
    Ok(())
}
