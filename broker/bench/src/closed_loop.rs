//! Closed-loop load: every connection keeps a fixed window of requests in flight.
//!
//! One thread drives all connections. Each response frees a slot for the next request, and all requests of one
//! iteration are sent in one write, so a burst of responses costs two system calls regardless of its size.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use super::SendArgs;
use super::measure::{DISCONNECTED, MeasurementSpan, RunProgress, Sample, TIMED_OUT, monitor_run, now_ms};
use super::report::BenchReport;
use super::stream::{AsyncStream, connect};

const READ_BYTES: usize = 64 * 1024;
/// How often a connection checks for timed-out requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The client side of a protocol on one connection, without I/O. A *slot* is an index into the window.
pub(crate) trait ClientProtocol {
    /// Appends the connection preface to `out`.
    fn write_preface(&mut self, _out: &mut Vec<u8>) {}

    /// Returns whether the server accepts another request.
    fn has_capacity(&self) -> bool {
        true
    }

    /// Appends a request to `out`. Its message keys count up from `key`.
    fn send(&mut self, out: &mut Vec<u8>, slot: u32, born_ms: u64, key: u64) -> anyhow::Result<()>;

    /// Parses the complete frames in `input` and returns the number of bytes consumed.
    fn receive(&mut self, input: &[u8], out: &mut Vec<u8>, responses: &mut Vec<Completion>) -> anyhow::Result<usize>;
}

pub(crate) struct Completion {
    pub(crate) slot: u32,
    /// The protocol's error code, if the request failed.
    pub(crate) failure: Option<i32>,
}

/// Runs the benchmark and returns its report. `wire` builds the protocol state from a connection's number and address.
pub(crate) async fn drive<W: ClientProtocol>(
    args: &SendArgs,
    addresses: &[SocketAddr],
    wire: impl Fn(usize, SocketAddr) -> W,
) -> anyhow::Result<BenchReport> {
    let mut report = args.report("send-closed");
    let driver = LoopDriver {
        args,
        addresses,
        span: MeasurementSpan::of(&args.run),
        progress: Arc::default(),
        sample: RefCell::new(Sample::new()),
    };
    let (run, span, progress) = (args.run.clone(), driver.span, driver.progress.clone());
    let watcher = std::thread::Builder::new().name("bench-watch".to_owned());
    let watcher = watcher.spawn(move || monitor_run(&run, span, &progress))?;
    join_all((0..args.connections).map(|number| driver.keep_connected(number, &wire))).await;
    let watched = watcher.join();
    let (cpu, seconds) = watched.map_err(|_| anyhow::anyhow!("progress thread panicked"))?;
    report.messages_with_warmup = driver.progress.messages.load(Ordering::Relaxed);
    Ok(report.with_measurements(&driver.sample.into_inner(), &cpu, seconds))
}

struct LoopDriver<'a> {
    args: &'a SendArgs,
    addresses: &'a [SocketAddr],
    span: MeasurementSpan,
    progress: Arc<RunProgress>,
    sample: RefCell<Sample>,
}

impl LoopDriver<'_> {
    /// Drives one connection until the measurement ends. After a failure, reconnects to the next broker.
    async fn keep_connected<W: ClientProtocol>(&self, number: usize, wire: impl Fn(usize, SocketAddr) -> W) {
        let mut attempt = number;
        while Instant::now() < self.span.end {
            let address = self.addresses[attempt % self.addresses.len()];
            attempt += 1;
            let lost = match timeout(self.args.run.timeout(), connect(address)).await {
                Ok(Ok(stream)) => {
                    let connection = LoadConnection::new(self, stream, number, wire(number, address));
                    connection.drive().await
                }
                Ok(Err(_)) | Err(_) => Some((DISCONNECTED, 1)),
            };
            let Some((key, requests)) = lost else { return };
            if self.span.contains(Instant::now()) {
                self.sample.borrow_mut().record_errors(key, requests);
            }
            self.progress.add(0, requests);
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}

struct LoadConnection<'a, W> {
    driver: &'a LoopDriver<'a>,
    stream: AsyncStream,
    wire: W,
    /// Send time of the request in each slot.
    slots: Vec<Option<Instant>>,
    free: Vec<u32>,
    responses: Vec<Completion>,
    next_key: u64,
    output: Vec<u8>,
    written: usize,
    input: Vec<u8>,
    filled: usize,
}

enum ConnectionEvent {
    Read,
    Check,
    Broken,
}

impl<'a, W: ClientProtocol> LoadConnection<'a, W> {
    fn new(driver: &'a LoopDriver<'a>, stream: AsyncStream, number: usize, mut wire: W) -> Self {
        let window = driver.args.window;
        let mut output = Vec::new();
        wire.write_preface(&mut output);
        LoadConnection {
            driver,
            stream,
            wire,
            slots: vec![None; window as usize],
            free: (0..window).collect(),
            responses: Vec::new(),
            next_key: (u64::from(std::process::id()) << 40) ^ ((number as u64) << 32) ^ (now_ms() << 20),
            output,
            written: 0,
            input: vec![0; READ_BYTES],
            filled: 0,
        }
    }

    /// Runs until the measurement ends (`None`) or the connection fails (the error key and the number of lost
    /// requests).
    async fn drive(mut self) -> Option<(i32, u64)> {
        let mut check = pin!(tokio::time::sleep(CHECK_INTERVAL));
        let mut last_read = Instant::now();
        loop {
            let now = Instant::now();
            if now >= self.driver.span.end {
                return None;
            }
            if self.fill_window(now).is_err() {
                return Some((DISCONNECTED, self.in_flight()));
            }
            let event = poll_fn(|context| {
                if self.poll_write(context).is_err() {
                    return Poll::Ready(ConnectionEvent::Broken);
                }
                match self.poll_read(context) {
                    Poll::Ready(Ok(0)) | Poll::Ready(Err(_)) => return Poll::Ready(ConnectionEvent::Broken),
                    Poll::Ready(Ok(_)) => return Poll::Ready(ConnectionEvent::Read),
                    Poll::Pending => {}
                }
                check.as_mut().poll(context).map(|()| ConnectionEvent::Check)
            })
            .await;
            match event {
                ConnectionEvent::Read => {
                    last_read = Instant::now();
                    if self.handle_responses(last_read).is_err() {
                        return Some((DISCONNECTED, self.in_flight()));
                    }
                }
                ConnectionEvent::Check => {
                    // If nothing is in flight, the server is not granting any capacity.
                    let oldest = self.slots.iter().flatten().min().unwrap_or(&last_read);
                    if oldest.elapsed() > self.driver.args.run.timeout() {
                        return Some((TIMED_OUT, self.in_flight().max(1)));
                    }
                    check.as_mut().reset(tokio::time::Instant::now() + CHECK_INTERVAL);
                }
                ConnectionEvent::Broken => return Some((DISCONNECTED, self.in_flight())),
            }
        }
    }

    fn in_flight(&self) -> u64 {
        (self.slots.len() - self.free.len()) as u64
    }

    fn batch(&self) -> u64 {
        self.driver.args.batch.max(1) as u64
    }

    fn fill_window(&mut self, now: Instant) -> anyhow::Result<()> {
        let born_ms = now_ms();
        while self.wire.has_capacity()
            && let Some(slot) = self.free.pop()
        {
            self.slots[slot as usize] = Some(now);
            self.wire.send(&mut self.output, slot, born_ms, self.next_key)?;
            self.next_key = self.next_key.wrapping_add(self.batch());
        }
        Ok(())
    }

    fn poll_write(&mut self, context: &mut std::task::Context<'_>) -> std::io::Result<()> {
        while self.written < self.output.len() {
            match Pin::new(&mut self.stream).poll_write(context, &self.output[self.written..]) {
                Poll::Ready(count) => self.written += count?,
                Poll::Pending => break,
            }
        }
        if self.written >= self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.written));
        }
        // The TLS layer may still buffer the last bytes.
        match Pin::new(&mut self.stream).poll_flush(context) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Ok(()),
        }
    }

    fn poll_read(&mut self, context: &mut std::task::Context<'_>) -> Poll<std::io::Result<usize>> {
        if self.filled == self.input.len() {
            self.input.resize(self.input.len() * 2, 0);
        }
        let mut buffer = ReadBuf::new(&mut self.input[self.filled..]);
        match Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
            Poll::Ready(Ok(())) => {
                let count = buffer.filled().len();
                self.filled += count;
                Poll::Ready(Ok(count))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }

    fn handle_responses(&mut self, now: Instant) -> anyhow::Result<()> {
        let input = &self.input[..self.filled];
        let read = self.wire.receive(input, &mut self.output, &mut self.responses)?;
        self.input.copy_within(read..self.filled, 0);
        self.filled -= read;
        let (counts, batch) = (self.driver.span.contains(now), self.batch());
        let mut sample = self.driver.sample.borrow_mut();
        let (mut messages, mut errors) = (0, 0);
        for Completion { slot, failure } in self.responses.drain(..) {
            let Some(sent) = self.slots.get_mut(slot as usize).and_then(Option::take) else {
                continue;
            };
            self.free.push(slot);
            match failure {
                None => messages += batch,
                Some(_) => errors += 1,
            }
            match failure {
                _ if !counts => {}
                None => sample.record(now - sent),
                Some(code) => sample.record_errors(code, 1),
            }
        }
        if counts {
            sample.messages += messages;
            sample.bytes += messages * self.driver.args.size as u64;
        }
        self.driver.progress.add(messages, errors);
        Ok(())
    }
}
