//! Writes a server's log to standard error on a thread of its own, so that a pipe that nobody reads stalls no Raft group.
//!
//! The queue is bounded. Lines that do not fit are dropped and counted. `tracing-appender` does not fit here: it bounds
//! lines instead of bytes, and flushes only when its guard is dropped, which a panic hook cannot do.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, LazyLock, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use prometheus::IntCounter;
use tracing::warn;

/// New lines are dropped while this many bytes wait.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long a flush waits for standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();
/// Shared by all nodes of a process, like standard error.
pub(crate) static DROPPED: LazyLock<IntCounter> = LazyLock::new(|| {
    let counter = IntCounter::new(
        "flotilla_log_lines_dropped_total",
        "log lines that were dropped because standard error was not read fast enough",
    );
    counter.expect("the metric name is valid")
});

/// Queues all later output of [`Stderr`], and the messages of panics.
pub fn start() -> io::Result<()> {
    let queue = Queue::start(io::stderr())?;
    assert!(QUEUE.set(queue).is_ok(), "a process starts its log once");
    panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Waits until the queued lines are written, unless standard error is blocked. Call it before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Replaces the default hook, which would block. It flushes because the panic may abort the process.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {panic}\n", thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    // Queuing cannot fail.
    let _ = Stderr.write_all(text.as_bytes());
    flush();
}

/// Standard error. After [`start`], a write never blocks, and is either queued or dropped as a whole.
#[derive(Clone, Copy, Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = QUEUE.get() else {
            return io::stderr().write(line);
        };
        queue.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The dropped lines that the log does not mention yet.
    dropped: u64,
    /// When the current write began.
    writing_since: Option<Instant>,
}

impl Queue {
    fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let source = queue.clone();
        let builder = thread::Builder::new().name("log".to_owned());
        builder.spawn(move || source.write_to(output))?;
        Ok(queue)
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.bytes >= QUEUE_BYTES_MAX {
            state.dropped += 1;
            DROPPED.inc();
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    fn write_to(&self, mut output: impl Write) {
        loop {
            let (line, dropped) = self.next();
            // A closed pipe or terminal leaves no place to report the error.
            let _ = output.write_all(&line);
            if dropped > 0 {
                warn!(
                    lines = dropped,
                    "dropped log lines because standard error was not read fast enough; check the log collector"
                );
            }
        }
    }

    /// Waits for a line. With the last one in the queue, also returns how many were dropped.
    fn next(&self) -> (Vec<u8>, u64) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                state.writing_since = Some(Instant::now());
                let dropped = match state.lines.is_empty() {
                    true => std::mem::take(&mut state.dropped),
                    false => 0,
                };
                return (line, dropped);
            }
            state.writing_since = None;
            self.changed.notify_all();
            self.changed.wait(&mut state);
        }
    }

    /// The timeout counts from the start of the current write, so that a blocked output does not delay every flush.
    fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        let deadline = state.writing_since.unwrap_or_else(Instant::now) + timeout;
        while state.writing_since.is_some() || !state.lines.is_empty() {
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeouts::HANG;

    /// An output that blocks while the test holds its lock.
    #[derive(Clone, Default)]
    struct Output(Arc<Mutex<Vec<u8>>>);

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Reported for etcd as etcd-io/etcd#22326.
    #[test]
    fn blocked_output_costs_only_the_lines_that_do_not_fit() {
        const LINE_BYTES: usize = 1024;
        let output = Output::default();
        let queue = Queue::start(output.clone()).unwrap();
        let line = |number: usize| format!("{number:>width$}\n", width = LINE_BYTES - 1);
        let blocked = output.0.lock();
        queue.push(line(0).as_bytes());
        while queue.state.lock().writing_since.is_none() {
            thread::yield_now();
        }
        let queued = QUEUE_BYTES_MAX / LINE_BYTES;
        (1..=queued + 7).for_each(|number| queue.push(line(number).as_bytes()));
        queue.flush(Duration::from_millis(10));
        assert_eq!((queue.state.lock().dropped, DROPPED.get()), (7, 7));

        drop(blocked);
        queue.flush(HANG);
        queue.push(b"last\n");
        queue.flush(HANG);
        let expected = (0..=queued).map(line).collect::<String>() + "last\n";
        assert!(*output.0.lock() == expected.as_bytes());
        assert_eq!(queue.state.lock().dropped, 0, "the drops were reported");
    }
}
