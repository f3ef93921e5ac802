//! Throughput and latency rows: closed-loop and open-loop sends, and tailing consumers.

use std::thread::JoinHandle;

use super::baseline::BaselineLoad;
use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow, median_index};
use crate::consume::{self, ConsumeArgs};
use crate::report::BenchReport;
use crate::{RunArgs, SendArgs, send};

/// The tag of messages that are consumed while they are sent.
const TAG: &str = "bench";
/// A filter that matches every tagged message, so that none may be missing.
const FILTER: &str = "TAGS = 'bench' AND price IS NULL AND UNIQ_KEY NOT IN ('none', 'other')";

/// Sends in the background.
pub(super) struct Sender(JoinHandle<anyhow::Result<BenchReport>>);

impl Sender {
    pub(super) fn start(sending: SendArgs) -> std::io::Result<Self> {
        let thread = std::thread::Builder::new().name("bench-send".to_owned());
        thread.spawn(move || send(&sending)).map(Self)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits for the end of the run.
    pub(super) fn report(self) -> anyhow::Result<BenchReport> {
        self.0.join().map_err(|_| anyhow::anyhow!("sender thread panicked"))?
    }
}

/// The workload of a row, and its goal.
struct Workload {
    connections: usize,
    window: u32,
    size: usize,
    batch: usize,
    rate: Option<u64>,
    goal: Goal,
}

const fn closed(connections: usize, window: u32, size: usize, batch: usize, goal: Goal) -> Workload {
    Workload {
        connections,
        window,
        size,
        batch,
        rate: None,
        goal,
    }
}

fn workload(name: &str) -> Option<Workload> {
    Some(match name {
        // Relative to the throughput of row T2.
        "T7" | "S2a" | "S2b" => closed(4, 64, 128, 1, Goal::AtLeast(0.9)),
        "T8" => closed(4, 64, 128, 1, Goal::AtLeast(0.7)),
        "T1" => closed(64, 1, 128, 1, Goal::AtLeast(25_000.0)),
        "T2" => closed(4, 64, 128, 1, Goal::AtLeast(120_000.0)),
        "T3" => closed(4, 512, 128, 1, Goal::AtLeast(250_000.0)),
        "T4" => closed(4, 64, 128, 32, Goal::AtLeast(600_000.0)),
        "T5a" => closed(4, 64, 1024, 1, Goal::AtLeast(90_000.0)),
        "T5b" => closed(4, 64, 4096, 1, Goal::AtLeast(45_000.0)),
        "T6a" => closed(64, 1, 128, 1, Goal::AtLeast(40_000.0)),
        "T6b" => closed(4, 64, 128, 1, Goal::AtLeast(200_000.0)),
        "L1" => closed(1, 1, 128, 1, Goal::AtMost(0.45)),
        "L2" => Workload {
            rate: Some(5_000),
            ..closed(4, 512, 128, 1, Goal::AtMost(2.0))
        },
        "L3" => Workload {
            rate: Some(5_000),
            ..closed(4, 512, 128, 1, Goal::AtMost(3.0))
        },
        "C1" | "C1f" => closed(4, 64, 128, 1, Goal::AtLeast(0.98)),
        _ => return None,
    })
}

/// Returns the load for rows that the baseline can reproduce: small single messages without consumers.
pub(super) fn baseline_load(name: &str) -> Option<BaselineLoad> {
    let shape = workload(name).filter(|_| matches!(name, "T1" | "T2" | "T3" | "L1" | "L2"))?;
    Some(BaselineLoad {
        clients: shape.connections,
        window: shape.window as usize,
        rate: shape.rate,
    })
}

/// Runs one row. `one_log` is the result of row T2, for the rows that are relative to it.
pub(super) fn run_row(
    name: &str,
    cluster: &LocalCluster,
    seconds: f64,
    runs: usize,
    one_log: Option<f64>,
) -> anyhow::Result<MatrixRow> {
    let shape = workload(name).ok_or_else(|| anyhow::anyhow!("row {name} has no workload"))?;
    let mut reports = Vec::new();
    let mut values = Vec::new();
    for _ in 0..runs.max(1) {
        let (report, value) = match name {
            "C1" => consume_while_sending(cluster, &shape, seconds, None)?,
            "C1f" => consume_while_sending(cluster, &shape, seconds, Some(FILTER))?,
            "L3" => {
                let (report, _) = consume_while_sending(cluster, &shape, seconds, None)?;
                let p99 = report.latency_ms.p99;
                (report, p99)
            }
            _ => {
                let mut args = send_args(cluster, &shape, seconds);
                args.grpc = name == "T8";
                let address = if args.grpc {
                    LocalCluster::grpc
                } else {
                    LocalCluster::remoting
                };
                // The nodes in a route differ between releases, which would change the share of forwarded sends.
                args.target.address = cluster.addresses_from_leader(address)?;
                let report = send(&args)?;
                let value = match name {
                    "L1" => report.latency_ms.p50,
                    "L2" => report.latency_ms.p99,
                    "T8" | "T7" | "S2a" | "S2b" => {
                        let one_log = one_log.ok_or_else(|| {
                            anyhow::anyhow!("this row is relative to send-pipelined; add that to --rows")
                        })?;
                        report.messages_per_second / one_log
                    }
                    _ => report.messages_per_second,
                };
                (report, value)
            }
        };
        eprintln!(
            "  {value:.3}  p50 {:.3} ms  p99 {:.3} ms  tool {:.1} us",
            report.latency_ms.p50, report.latency_ms.p99, report.cpu.tool_us_per_message
        );
        reports.push(report);
        values.push(value);
    }
    let unit = match name {
        "L1" | "L2" | "L3" => "ms",
        "C1" | "C1f" => "of send rate",
        "T8" | "T7" | "S2a" | "S2b" => "of T2",
        _ => "messages/s",
    };
    let chosen = &reports[median_index(&values).unwrap_or(0)];
    Ok(MatrixRow {
        cpu_us_per_message: Some(chosen.cpu_us_per_message()),
        nodes_us_per_message: chosen.cpu.servers_us_per_message,
        errors: reports.iter().map(BenchReport::error_count).sum(),
        ..MatrixRow::new(name, unit, shape.goal, values).with_report(chosen)
    })
}

/// Returns the consume report, with end-to-end latency, and the ratio of consume rate to send rate.
fn consume_while_sending(
    cluster: &LocalCluster,
    workload: &Workload,
    seconds: f64,
    filter: Option<&str>,
) -> anyhow::Result<(BenchReport, f64)> {
    let (sent, consumed) = send_and_consume(send_args(cluster, workload, seconds), filter)?;
    let share = consumed.messages_per_second / sent.messages_per_second.max(1.0);
    Ok((consumed, share))
}

/// Runs four tailing consumers during the sends. Returns the send report and the consume report.
pub(super) fn send_and_consume(
    mut sending: SendArgs,
    filter: Option<&str>,
) -> anyhow::Result<(BenchReport, BenchReport)> {
    sending.tags = Some(TAG.to_owned());
    sending.run.warmup = 2.0;
    let consuming = ConsumeArgs {
        target: sending.target.clone(),
        consumers: 4,
        group: "flotilla_bench_consumer".to_owned(),
        from_start: false,
        stop_at_end: false,
        pull_batch: 32,
        filter: filter.map(str::to_owned),
        // Measure both over the same interval, or a varying rate would show up as a difference.
        run: sending.run.clone(),
    };
    let sender = Sender::start(sending)?;
    let consumed = consume::run(&consuming);
    let sent = sender.report()?;
    let consumed = consumed?;
    let faults = consumed.offset_faults.unwrap_or(0);
    anyhow::ensure!(faults == 0, "{faults} queue offsets were skipped or duplicated");
    // The part of the end-to-end latency that is spent on the durable write.
    eprintln!(
        "  acknowledged after p50 {:.3} ms  p99 {:.3} ms",
        sent.latency_ms.p50, sent.latency_ms.p99
    );
    Ok((sent, consumed))
}

/// Returns the workload of row T2 for another topic.
pub(super) fn send_to(cluster: &LocalCluster, topic: &str, queues: u32, seconds: f64) -> SendArgs {
    let workload = closed(4, 64, 128, 1, Goal::AtLeast(0.0));
    let mut args = send_args(cluster, &workload, seconds);
    args.target.topic = topic.to_owned();
    args.target.create_topic = Some(queues);
    args
}

/// Writes `mib` MiB of `size`-byte messages to a topic. Returns options that send more of them, and the number written.
pub(super) fn fill(cluster: &LocalCluster, topic: &str, size: usize, mib: u64) -> anyhow::Result<(SendArgs, u64)> {
    let sending = SendArgs {
        target: cluster.target(topic, 0),
        run: RunArgs::unmeasured(2.0),
        ..send_args(cluster, &closed(4, 64, size, 8, Goal::AtLeast(0.0)), 2.0)
    };
    let messages = fill_with(&sending, mib)?;
    Ok((sending, messages))
}

/// Repeats a workload until it has written `mib` MiB of bodies. Returns the number of messages.
pub(super) fn fill_with(sending: &SendArgs, mib: u64) -> anyhow::Result<u64> {
    // Use short steps, or a faster build would get a longer log.
    let mut step = SendArgs {
        run: RunArgs::unmeasured(0.25),
        ..sending.clone()
    };
    let mut messages = 0;
    while messages * (sending.size as u64) < mib << 20 {
        let report = send(&step)?;
        if report.messages == 0 {
            // A slow machine may need more than one step for its first response.
            step.run.duration *= 2.0;
            anyhow::ensure!(
                step.run.duration <= 4.0,
                "no message was acknowledged while filling the log"
            );
        }
        messages += report.messages;
    }
    Ok(messages)
}

/// Reads a topic from its first message to its end, for at most `seconds_max`.
pub(super) fn read_backlog(
    cluster: &LocalCluster,
    topic: &str,
    group: &str,
    consumers: usize,
    seconds_max: f64,
) -> anyhow::Result<BenchReport> {
    consume::run(&ConsumeArgs {
        consumers,
        ..backlog(cluster, topic, group, seconds_max)
    })
}

/// Returns the options of one consumer that reads a topic from its first message to its end.
pub(super) fn backlog(cluster: &LocalCluster, topic: &str, group: &str, seconds_max: f64) -> ConsumeArgs {
    ConsumeArgs {
        target: cluster.target(topic, 0),
        consumers: 1,
        group: group.to_owned(),
        from_start: true,
        stop_at_end: true,
        pull_batch: 32,
        filter: None,
        run: RunArgs::unmeasured(seconds_max),
    }
}

/// Returns the workload of row T3.
pub(super) fn full_load(cluster: &LocalCluster, seconds: f64) -> SendArgs {
    send_args(cluster, &closed(4, 512, 128, 1, Goal::AtLeast(0.0)), seconds)
}

/// Returns an open-loop workload of `rate` sends per second.
pub(super) fn steady(cluster: &LocalCluster, rate: u64, seconds: f64) -> SendArgs {
    let workload = Workload {
        rate: Some(rate),
        ..closed(4, 512, 128, 1, Goal::AtLeast(0.0))
    };
    send_args(cluster, &workload, seconds)
}

fn send_args(cluster: &LocalCluster, workload: &Workload, seconds: f64) -> SendArgs {
    let run = RunArgs {
        warmup: 1.0,
        pids: cluster.pids(),
        ..RunArgs::unmeasured(seconds)
    };
    SendArgs {
        connections: workload.connections,
        window: workload.window,
        size: workload.size,
        batch: workload.batch,
        rate: workload.rate,
        ..SendArgs::single(cluster.target("bench", 0), run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_traffic_row_has_a_workload() {
        for name in super::super::rows() {
            let other = name.starts_with(['A', 'B', 'D', 'E', 'F', 'G', 'I', 'K', 'M', 'N', 'O', 'P', 'R', 'Q'])
                || ["C2", "C3", "S1"].contains(&name);
            assert_eq!(workload(name).is_none(), other, "{name}");
        }
    }
}
