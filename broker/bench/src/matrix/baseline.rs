//! Measures the hardware baseline: the minimum cost of a replicated write on this machine. A frame is acknowledged once
//! two of three replicas have fsynced it. Each replica is one thread, with no protocol, index or election.
//!
//! Throughput and latency mean little without a baseline: the cost of a system call, a wake-up and an fsync varies
//! tenfold between machines of the same size.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::iter;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

use crate::cpu::thread_seconds;
use crate::measure::Sample;

/// Approximate log size of a message with a 128-byte body.
const FRAME_BYTES: usize = 300;
/// Maximum size of a log entry.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Size of each log, which is overwritten cyclically.
const LOG_BYTES: usize = 16 << 20;
const RUN_DURATION: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Serialize)]
pub(super) struct Baseline {
    /// Median latency with one frame in flight, as in row L1.
    pub(super) lone_ms: f64,
    /// Frames per second with 4 × 64 in flight, as in row T2.
    pub(super) frames_per_second: f64,
}

impl Baseline {
    /// Measures the baseline with temporary logs in `directory`. Takes about two seconds.
    pub(super) fn measure(directory: &Path) -> io::Result<Baseline> {
        Ok(Baseline {
            lone_ms: BaselineRun::measure(directory, BaselineLoad::closed(1, 1))?.p50_ms,
            frames_per_second: BaselineRun::measure(directory, BaselineLoad::closed(4, 64))?.frames_per_second,
        })
    }
}

/// The load that the clients generate.
#[derive(Debug, Clone, Copy)]
pub(super) struct BaselineLoad {
    pub(super) clients: usize,
    /// Maximum frames in flight per client.
    pub(super) window: usize,
    /// Total frames per second. `None` keeps the windows full.
    pub(super) rate: Option<u64>,
}

impl BaselineLoad {
    fn closed(clients: usize, window: usize) -> Self {
        Self {
            clients,
            window,
            rate: None,
        }
    }
}

/// The result of running one row's load for a second without a broker.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct BaselineRun {
    pub(super) frames_per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// Sum over the leader and the followers.
    pub(super) cpu_us_per_frame: f64,
}

impl BaselineRun {
    pub(super) fn measure(directory: &Path, load: BaselineLoad) -> io::Result<Self> {
        let (sample, frames_per_second, cpu_seconds) = run(directory, load)?;
        let latency = sample.latency_us();
        let ms = |quantile| latency.value_at_quantile(quantile) as f64 / 1_000.0;
        Ok(Self {
            frames_per_second,
            p50_ms: ms(0.5),
            p99_ms: ms(0.99),
            cpu_us_per_frame: cpu_seconds * 1e6 / latency.len().max(1) as f64,
        })
    }
}

/// Returns the latency sample, the frames per second and the CPU seconds of the replicas.
///
/// Each thread exits when its input is closed, starting with the clients.
fn run(directory: &Path, load: BaselineLoad) -> io::Result<(Sample, f64, f64)> {
    thread::scope(|scope| {
        let (mut replicas, mut followers) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            let ((follower, leader), log) = (socket_pair()?, BaselineLog::create(directory)?);
            replicas.push(scope.spawn(move || cpu_seconds_of(|| run_follower(leader, log))));
            followers.push(follower);
        }
        let ends: io::Result<(Vec<_>, Vec<_>)> = (0..load.clients).map(|_| socket_pair()).collect();
        let ((sending, served), log) = (ends?, BaselineLog::create(directory)?);
        replicas.push(scope.spawn(move || cpu_seconds_of(|| run_leader(&served, &followers, log))));
        let begun = Instant::now();
        let sample = match load.rate {
            None => send(sending, load.window, begun + RUN_DURATION),
            Some(rate) => send_at_rate(sending, load.window, rate, begun..begun + RUN_DURATION),
        };
        let took = begun.elapsed();
        // Report a replica's error first: clients only see a closed connection.
        let mut used = 0.0;
        for replica in replicas {
            used += replica.join().map_err(|_| io::Error::other("a replica panicked"))??;
        }
        let sample = sample?;
        let rate = sample.latency_us().len() as f64 / took.as_secs_f64();
        Ok((sample, rate, used))
    })
}

fn cpu_seconds_of(replica: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match replica() {
        Err(error) if !matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) => Err(error),
        _ => Ok(thread_seconds()),
    }
}

/// Waits until at least one connection is readable, and returns the indexes of the readable ones.
fn readable(connections: &[TcpStream]) -> io::Result<Vec<usize>> {
    readable_within(connections, None)
}

fn readable_within(connections: &[TcpStream], limit: Option<Duration>) -> io::Result<Vec<usize>> {
    let limit = limit.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
    let mut polled: Vec<_> = connections.iter().map(|one| PollFd::new(one, PollFlags::IN)).collect();
    rustix::io::retry_on_intr(|| poll(&mut polled, limit.as_ref()))?;
    Ok((0..polled.len())
        .filter(|at| !polled[*at].revents().is_empty())
        .collect())
}

/// Reads at least one byte.
fn read_some(mut connection: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    match connection.read(buffer)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        read => Ok(read),
    }
}

/// Returns both ends of a loopback connection.
fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// An unlinked file that is written in full before use, like the files of a CommitLog.
struct BaselineLog {
    file: File,
    end: u64,
}

impl BaselineLog {
    fn create(directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!("bare-{}", std::process::id()));
        let mut file = File::create(&path)?;
        std::fs::remove_file(path)?;
        file.write_all(&vec![0; LOG_BYTES])?;
        file.sync_all()?;
        Ok(Self { file, end: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.end as usize + bytes.len() > LOG_BYTES {
            self.end = 0;
        }
        self.file.write_all_at(bytes, self.end)?;
        self.end += bytes.len() as u64;
        self.file.sync_data()
    }
}

/// Sends frames on every connection, keeping its window full.
fn send(connections: Vec<TcpStream>, window: usize, until: Instant) -> io::Result<Sample> {
    let (frames, mut responses) = (vec![1; window * FRAME_BYTES], vec![0; window]);
    let (mut sample, mut sent) = (Sample::new(), vec![Vec::with_capacity(window); connections.len()]);
    let mut clients: Vec<_> = (0..connections.len()).collect();
    while Instant::now() < until {
        for client in clients {
            let (mut connection, sent) = (&connections[client], &mut sent[client]);
            if !sent.is_empty() {
                let answered = read_some(connection, &mut responses)?;
                sent.drain(..answered)
                    .for_each(|sent: Instant| sample.record(sent.elapsed()));
            }
            let free_slots = window - sent.len();
            sent.extend(iter::repeat_n(Instant::now(), free_slots));
            connection.write_all(&frames[..free_slots * FRAME_BYTES])?;
        }
        clients = readable(&connections)?;
    }
    Ok(sample)
}

/// Sends frames at a fixed rate, round-robin over the connections. Latency runs from the scheduled send time, as in row
/// L2.
fn send_at_rate(connections: Vec<TcpStream>, window: usize, rate: u64, span: Range<Instant>) -> io::Result<Sample> {
    let interval = Duration::from_nanos(1_000_000_000 / rate);
    let (mut sample, mut sent) = (Sample::new(), vec![VecDeque::new(); connections.len()]);
    let (mut responses, mut due, mut turn) = (vec![0; window], span.start, 0);
    while due < span.end || sent.iter().any(|sent| !sent.is_empty()) {
        let may_send = due < span.end && sent[turn].len() < window;
        let wait = may_send.then(|| due.saturating_duration_since(Instant::now()));
        for client in readable_within(&connections, wait)? {
            let answered = read_some(&connections[client], &mut responses)?;
            let answered = sent[client].drain(..answered);
            answered.for_each(|due: Instant| sample.record(due.elapsed()));
        }
        if may_send && due <= Instant::now() {
            (&connections[turn]).write_all(&[1; FRAME_BYTES])?;
            sent[turn].push_back(due);
            (due, turn) = (due + interval, (turn + 1) % connections.len());
        }
    }
    Ok(sample)
}

/// Replicates incoming frames to a quorum, one batch at a time, and acknowledges each frame with one byte.
fn run_leader(clients: &[TcpStream], followers: &[TcpStream], mut log: BaselineLog) -> io::Result<()> {
    let (mut batch, mut received) = (vec![0; 4 + BATCH_BYTES_MAX], vec![0; clients.len()]);
    let mut written = vec![0; followers.len()];
    for batches in 1.. {
        let (mut end, mut frames) = (4, Vec::new());
        for client in readable(clients)? {
            let range = end..end + BATCH_BYTES_MAX / clients.len();
            let read = read_some(&clients[client], &mut batch[range])?;
            end += read;
            received[client] += read;
            frames.push((&clients[client], received[client] / FRAME_BYTES));
            received[client] %= FRAME_BYTES;
        }
        batch[..4].copy_from_slice(&(end as u32 - 4).to_be_bytes());
        for mut follower in followers {
            follower.write_all(&batch[..end])?;
        }
        log.append(&batch[4..end])?;
        while !written.contains(&batches) {
            for follower in readable(followers)? {
                written[follower] += read_some(&followers[follower], &mut [0; 64])?;
            }
        }
        for (mut client, count) in frames {
            client.write_all(&batch[..count])?;
        }
    }
    Ok(())
}

/// Appends batches to the log and acknowledges each with one byte.
fn run_follower(mut leader: TcpStream, mut log: BaselineLog) -> io::Result<()> {
    let (mut length, mut batch) = ([0; 4], vec![0; BATCH_BYTES_MAX]);
    loop {
        leader.read_exact(&mut length)?;
        let batch = &mut batch[..u32::from_be_bytes(length) as usize];
        leader.read_exact(batch)?;
        log.append(batch)?;
        leader.write_all(&[1])?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_frame_gets_a_response_and_all_threads_exit() {
        let directory = tempfile::tempdir().unwrap();
        // A closed loop ends on time, so a stall can leave it without a response. A fixed rate waits for every one.
        BaselineRun::measure(directory.path(), BaselineLoad::closed(64, 1)).unwrap();
        let paced = BaselineLoad {
            rate: Some(200),
            ..BaselineLoad::closed(4, 64)
        };
        let (sample, ..) = run(directory.path(), paced).unwrap();
        assert_eq!(sample.latency_us().len(), 200);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    #[ignore = "a time bound: make soak"]
    fn baseline_measures_latency_rate_and_cpu_time_in_real_time() {
        let directory = tempfile::tempdir().unwrap();
        let bare = Baseline::measure(directory.path()).unwrap();
        assert!(bare.lone_ms > 0.0 && bare.frames_per_second > 0.0, "{bare:?}");
        let many = BaselineRun::measure(directory.path(), BaselineLoad::closed(64, 1)).unwrap();
        assert!(many.cpu_us_per_frame > 0.0, "{many:?}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn latency_of_frames_delayed_by_full_window_counts_from_due_time() {
        let (client, mut server) = socket_pair().unwrap();
        let answering = thread::spawn(move || {
            while server.read_exact(&mut [0; FRAME_BYTES]).is_ok() {
                server.write_all(&[1]).unwrap();
            }
        });
        let end = Instant::now() - RUN_DURATION;
        let sample = send_at_rate(vec![client], 2, 200, end - RUN_DURATION..end).unwrap();
        answering.join().unwrap();
        assert_eq!(sample.latency_us().len(), 200);
        assert!(u128::from(sample.latency_us().min()) >= RUN_DURATION.as_micros());
    }
}
