//! Open-loop load: messages are sent on schedule, whether or not earlier ones were acknowledged.
//!
//! A request's id determines its scheduled time, and latency runs from that time even if the tool or the connection was
//! late. A server stall therefore affects every message that was due during it. One thread paces and writes; one thread
//! per connection reads.

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

use super::SendArgs;
use super::frame_scan;
use super::measure::{DISCONNECTED, MeasurementSpan, RunProgress, Sample, TIMED_OUT, monitor_run, now_ms};
use super::report::BenchReport;
use super::stream::BlockingStream;
use super::target::BenchTarget;
use super::template::{OPAQUE_BASE, OPAQUE_BITS, SendTemplate};

/// Waits shorter than this spin, because a sleep overshoots by about as much.
const SPIN: Duration = Duration::from_micros(60);
const READ_BYTES: usize = 64 * 1024;
/// Maximum number of overdue requests to write before reading the clock again.
const BURST_MAX: u64 = 64;

struct OpenLoopState {
    start: Instant,
    interval_ns: f64,
    messages_per_request: u64,
    size: u64,
    span: MeasurementSpan,
    stop: AtomicBool,
    completed: AtomicU64,
    progress: RunProgress,
}

impl OpenLoopState {
    fn due(&self, number: u64) -> Instant {
        self.start + Duration::from_nanos((number as f64 * self.interval_ns) as u64)
    }
}

/// Runs the benchmark and returns its report.
pub(crate) fn run(args: &SendArgs, rate: u64) -> anyhow::Result<BenchReport> {
    anyhow::ensure!(rate > 0, "--rate must be greater than 0");
    let target = BenchTarget::discover(&args.target)?;
    let templates = SendTemplate::for_queues(args, &target.topic, target.write_queues)?;
    let messages_per_request = templates[0].messages;
    let mut report = args.report("send-open");
    report.rate_wanted = Some(rate);
    let mut streams = Vec::new();
    for number in 0..args.connections {
        let address = target.addresses[number % target.addresses.len()];
        let stream = BlockingStream::connect(address, args.run.timeout())
            .with_context(|| format!("failed to connect to {address}"))?;
        stream.socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        streams.push(stream);
    }
    let shared = Arc::new(OpenLoopState {
        start: Instant::now(),
        interval_ns: 1e9 * messages_per_request as f64 / rate as f64,
        messages_per_request,
        size: args.size as u64,
        span: MeasurementSpan::of(&args.run),
        stop: AtomicBool::new(false),
        completed: AtomicU64::new(0),
        progress: RunProgress::default(),
    });
    let mut readers = Vec::new();
    for stream in &streams {
        let (stream, shared) = (stream.clone(), Arc::clone(&shared));
        readers.push(
            std::thread::Builder::new()
                .name("bench-read".to_owned())
                .spawn(move || read(stream, &shared))?,
        );
    }
    let writer = {
        let (shared, window) = (Arc::clone(&shared), u64::from(args.window) * args.connections as u64);
        std::thread::Builder::new()
            .name("bench-write".to_owned())
            .spawn(move || write(streams, &templates, window, &shared))?
    };
    let (cpu, seconds) = monitor_run(&args.run, shared.span, &shared.progress);
    let (sent, mut sample) = writer.join().map_err(|_| anyhow::anyhow!("writer thread panicked"))?;
    let deadline = Instant::now() + args.run.timeout();
    while shared.completed.load(Ordering::Relaxed) < sent && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    shared.stop.store(true, Ordering::Relaxed);
    for reader in readers {
        sample.merge(&reader.join().map_err(|_| anyhow::anyhow!("reader thread panicked"))?);
    }
    sample.record_errors(TIMED_OUT, sent.saturating_sub(shared.completed.load(Ordering::Relaxed)));
    report.messages_with_warmup = shared.progress.messages.load(Ordering::Relaxed);
    Ok(report.with_measurements(&sample, &cpu, seconds))
}

/// Writes requests on schedule until the measurement ends. Returns the number of requests and the errors.
fn write(
    mut streams: Vec<BlockingStream>,
    templates: &[SendTemplate],
    window: u64,
    shared: &OpenLoopState,
) -> (u64, Sample) {
    let (mut number, mut sample) = (0, Sample::new());
    let mut outputs: Vec<Vec<u8>> = vec![Vec::new(); streams.len()];
    let key = (u64::from(std::process::id()) << 40) ^ (now_ms() << 20);
    while !streams.is_empty() {
        let now = Instant::now();
        if now >= shared.span.end {
            break;
        }
        let due = shared.due(number);
        if due > now {
            match (due - now).checked_sub(SPIN) {
                Some(pause) if !pause.is_zero() => std::thread::sleep(pause),
                _ => std::hint::spin_loop(),
            }
            continue;
        }
        if number - shared.completed.load(Ordering::Relaxed) >= window {
            // The in-flight limit is reached. The wait counts toward the latency of every message that it delays.
            std::thread::sleep(SPIN);
            continue;
        }
        let born_ms = now_ms();
        let last = (number + BURST_MAX).min(shared.completed.load(Ordering::Relaxed) + window);
        while number < last && shared.due(number) <= now {
            let template = &templates[number as usize % templates.len()];
            let index = number as usize % streams.len();
            template.write(
                &mut outputs[index],
                number as u32,
                born_ms,
                key.wrapping_add(number * template.messages),
            );
            number += 1;
        }
        for index in (0..streams.len()).rev() {
            if !outputs[index].is_empty() && streams[index].write_all(&outputs[index]).is_err() {
                sample.record_errors(DISCONNECTED, 1);
                streams.remove(index);
                outputs.remove(index);
            } else {
                outputs[index].clear();
            }
        }
    }
    shared.progress.done.store(true, Ordering::Relaxed);
    (number, sample)
}

/// Reads responses until the run stops or the connection closes.
fn read(mut stream: BlockingStream, shared: &OpenLoopState) -> Sample {
    let (mut sample, mut input, mut filled) = (Sample::new(), vec![0; READ_BYTES], 0);
    let mut highest = 0u64;
    while !shared.stop.load(Ordering::Relaxed) {
        if filled == input.len() {
            input.resize(input.len() * 2, 0);
        }
        match stream.read(&mut input[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error)
                if matches!(
                    error.kind(),
                    std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                ) =>
            {
                continue;
            }
            Err(_) => break,
        }
        let now = Instant::now();
        let mut at = 0;
        while let Ok(Some(response)) = frame_scan::scan(&input[at..filled]) {
            at += response.bytes;
            if !response.is_response {
                continue;
            }
            let number = unwrap_number(response.opaque.wrapping_sub(OPAQUE_BASE) as u32, highest);
            highest = highest.max(number);
            shared.completed.fetch_add(1, Ordering::Relaxed);
            let due = shared.due(number);
            if response.code == 0 {
                shared.progress.add(shared.messages_per_request, 0);
                if shared.span.contains(due) {
                    sample.record(now.saturating_duration_since(due));
                    sample.messages += shared.messages_per_request;
                    sample.bytes += shared.messages_per_request * shared.size;
                }
            } else {
                shared.progress.add(0, 1);
                if shared.span.contains(due) {
                    sample.record_errors(response.code, 1);
                }
            }
        }
        input.copy_within(at..filled, 0);
        filled -= at;
    }
    sample
}

/// Restores a request number from its low bits, choosing the candidate closest to `highest`.
fn unwrap_number(low: u32, highest: u64) -> u64 {
    let range = 1u64 << OPAQUE_BITS;
    let candidate = (highest & !(range - 1)) | u64::from(low);
    if candidate + range / 2 < highest {
        candidate + range
    } else if candidate > highest + range / 2 && candidate >= range {
        candidate - range
    } else {
        candidate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_request_numbers_unwrap_near_highest_seen() {
        let range = 1u64 << OPAQUE_BITS;
        assert_eq!(unwrap_number(5, 0), 5);
        assert_eq!(unwrap_number(3, range - 2), range + 3);
        assert_eq!(unwrap_number((range - 1) as u32, range + 3), range - 1);
        assert_eq!(unwrap_number(9, 7 * range + 4), 7 * range + 9);
    }
}
