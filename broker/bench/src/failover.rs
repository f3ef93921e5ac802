//! Failover benchmark: measures the gaps between acknowledgements with one send in flight and a short timeout.
//!
//! A send that fails or times out is retried immediately at the next broker, as a client would do. A gap runs from the
//! last acknowledgement before a fault to the first one after it. The user injects the fault.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use clap::Args;
use flotilla_api::remoting::frame;

use super::cpu::CpuTimes;
use super::measure::{DISCONNECTED, Sample, TIMED_OUT, now_ms};
use super::report::{AckGaps, BenchReport};
use super::target::{BenchTarget, TargetArgs};
use super::template::SendTemplate;
use super::{RunArgs, SendArgs};
use crate::stream::{RemotingClient, connect_remoting};

const GAP_LISTED: Duration = Duration::from_millis(100);
/// Backoff after a rejected attempt, so that the tool does not take CPU time from an election.
const RETRY_BACKOFF: Duration = Duration::from_millis(2);

/// Maximum delay between injecting a fault and its effect on the process.
const FAULT_DELAY_MAX: Duration = Duration::from_millis(50);

/// Options of `flotilla bench failover`.
#[derive(Debug, Clone, Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Message body size in bytes.
    #[arg(long, default_value_t = 128)]
    pub(crate) size: usize,
    /// Timeout in milliseconds after which a send is retried at the next broker.
    #[arg(long, default_value_t = 500)]
    pub(crate) request_timeout: u64,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Runs the benchmark for the configured duration and returns its report.
pub(crate) fn run(args: &FailoverArgs) -> anyhow::Result<BenchReport> {
    let end = Instant::now() + Duration::from_secs_f64(args.run.duration);
    run_until(args, &|_| Instant::now() >= end)
}

/// Acknowledgement times so far; passed to the stop condition.
pub(crate) struct AckTimes {
    start: Instant,
    times: Vec<Instant>,
}

impl AckTimes {
    /// Returns the number of acknowledgements.
    pub(crate) fn count(&self) -> usize {
        self.times.len()
    }

    /// Returns the number of acknowledgements after `time`.
    pub(crate) fn since(&self, time: Instant) -> usize {
        self.times.len() - self.times.partition_point(|ack| *ack <= time)
    }

    /// Returns the longest gap between acknowledgements around a fault injected between `begun` and `done`. An
    /// acknowledgement that arrived during the injection, or before the signal reached the process, does not indicate
    /// recovery.
    pub(crate) fn gap_around(&self, begun: Instant, done: Instant) -> Option<Duration> {
        let effective = done + FAULT_DELAY_MAX;
        self.times.last().filter(|last| **last > done)?;
        let around = self
            .times
            .windows(2)
            .filter(|pair| pair[1] > begun && pair[0] <= effective);
        around.map(|pair| pair[1] - pair[0]).max()
    }

    fn gaps(&self) -> AckGaps {
        let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
        let mut gaps = AckGaps::default();
        for pair in self.times.windows(2) {
            let (at, length) = (ms(pair[0] - self.start), pair[1] - pair[0]);
            if ms(length) > gaps.longest_ms {
                (gaps.longest_ms, gaps.longest_at_ms) = (ms(length), at);
            }
            if length > GAP_LISTED {
                gaps.over_100_ms.push((at, ms(length)));
            }
        }
        gaps
    }
}

/// Sends until `stop` returns true, and returns the report.
pub(crate) fn run_until(args: &FailoverArgs, stop: &dyn Fn(&AckTimes) -> bool) -> anyhow::Result<BenchReport> {
    let target = BenchTarget::discover(&args.target)?;
    let cpu_before = CpuTimes::read(&args.run.pids);
    let (sample, acks) = send_one_by_one(args, &target, stop)?;
    let seconds = acks.start.elapsed().as_secs_f64();
    let report = BenchReport {
        failover: Some(acks.gaps()),
        ..send_args(args).report("failover")
    };
    Ok(report.with_measurements(&sample, &CpuTimes::read(&args.run.pids).since(&cpu_before), seconds))
}

/// Sends one message at a time until `stop` returns true. Returns the sample and all acknowledgement times.
pub(crate) fn send_one_by_one(
    args: &FailoverArgs,
    target: &BenchTarget,
    stop: &dyn Fn(&AckTimes) -> bool,
) -> anyhow::Result<(Sample, AckTimes)> {
    let timeout = Duration::from_millis(args.request_timeout.max(1));
    let templates = SendTemplate::for_queues(&send_args(args), &target.topic, target.write_queues)?;
    let mut sample = Sample::new();
    let mut acks = AckTimes {
        start: Instant::now(),
        times: Vec::new(),
    };
    let mut address_index = 0;
    let mut connection: Option<RemotingClient> = None;
    let mut number = 0u32;
    while !stop(&acks) {
        number = number.wrapping_add(1);
        let address = target.addresses[address_index % target.addresses.len()];
        let mut caller = match connection.take() {
            Some(caller) => caller,
            None => match connect_remoting(address, timeout) {
                Ok(caller) => caller,
                Err(_) => {
                    sample.record_errors(DISCONNECTED, 1);
                    address_index += 1;
                    std::thread::sleep(RETRY_BACKOFF);
                    continue;
                }
            },
        };
        let mut out = Vec::new();
        templates[number as usize % templates.len()].write(&mut out, number, now_ms(), u64::from(number));
        let command = frame::decode(&mut BytesMut::from(&out[..]))?.expect("a template is a complete frame");
        let sent = Instant::now();
        match caller.call(command, timeout) {
            Ok(response) if response.code == 0 => {
                let now = Instant::now();
                sample.record(now - sent);
                sample.messages += 1;
                sample.bytes += args.size as u64;
                acks.times.push(now);
                connection = Some(caller);
            }
            Ok(response) => {
                sample.record_errors(response.code, 1);
                address_index += 1;
                std::thread::sleep(RETRY_BACKOFF);
            }
            Err(error) => {
                let timed_out = error.kind() == std::io::ErrorKind::TimedOut;
                sample.record_errors(if timed_out { TIMED_OUT } else { DISCONNECTED }, 1);
                address_index += 1;
            }
        }
    }
    Ok((sample, acks))
}

fn send_args(args: &FailoverArgs) -> SendArgs {
    SendArgs {
        size: args.size,
        ..SendArgs::single(args.target.clone(), args.run.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_gap_is_measured_around_a_fault() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let acks = AckTimes {
            start,
            times: vec![at(10), at(20), at(320), at(325)],
        };
        let gap_around = |begun, done| acks.gap_around(at(begun), at(done));
        assert_eq!(gap_around(25, 26), Some(Duration::from_millis(300)));
        // One more arrives while the fault is made, or just after.
        assert_eq!(gap_around(15, 25), Some(Duration::from_millis(300)));
        assert_eq!(gap_around(15, 16), Some(Duration::from_millis(300)));
        assert_eq!(gap_around(321, 322), Some(Duration::from_millis(5)));
        assert_eq!(gap_around(400, 401), None);
        assert_eq!(gap_around(15, 400), None, "none after the fault");
        assert_eq!((acks.count(), acks.since(at(25))), (4, 2));
        let gaps = acks.gaps();
        assert_eq!(
            (gaps.longest_ms, gaps.longest_at_ms, gaps.over_100_ms.len()),
            (300.0, 20.0, 1)
        );
    }
}
