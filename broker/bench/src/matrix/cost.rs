//! Rows G1 to G11: the cost of a message in the default configuration, with a topic that is spread over three Raft
//! groups. A suffix such as `-9` names another number of groups.

use std::collections::BTreeMap;

use anyhow::Context;

use super::cluster::{LocalCluster, NODES};
use super::row::{Goal, MatrixRow, median_index};
use super::{pops, traffic};
use crate::report::BenchReport;
use crate::target::BenchTarget;
use crate::{Body, SendArgs, pop, send};

/// The default of `policy.default_queues`.
const QUEUES_MIN: usize = 8;
const STEADY_RATE: u64 = 2_000;
const ORDER_BYTES: usize = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Load {
    /// A closed loop of sends: connections, and requests in flight on each.
    Sends(usize, u32),
    /// The same over gRPC.
    GrpcSends(usize, u32),
    /// One message at a time. The value is the median latency rather than CPU time.
    Single,
    /// An open loop of this many sends per second. The value is the median latency.
    Rate(u64),
    /// Pipelined orders in JSON. The value is the log bytes per message.
    Orders,
    /// [`STEADY_RATE`] sends per second to four tailing consumers.
    Steady,
    /// Pops and acknowledges a backlog over the remoting protocol.
    Pops,
    /// The same over gRPC.
    GrpcPops,
}

/// The definition of a row.
#[derive(Debug, Clone, Copy)]
pub(super) struct CostRow {
    pub(super) id: &'static str,
    pub(super) groups: usize,
    load: Load,
    /// The upper bound of the value.
    goal: f64,
}

const fn row(id: &'static str, groups: usize, load: Load, goal: f64) -> CostRow {
    CostRow { id, groups, load, goal }
}

pub(super) const ROWS: &[CostRow] = &[
    row("G1", 3, Load::Sends(64, 1), 47.0),
    row("G2", 3, Load::Sends(4, 64), 12.0),
    row("G3", 3, Load::Sends(4, 512), 7.5),
    row("G4", 3, Load::Single, 0.6),
    row("G5", 3, Load::Steady, 290.0),
    row("G6", 3, Load::Pops, 22.0),
    row("G7", 3, Load::GrpcPops, 33.0),
    row("G8", 3, Load::Sends(8, 1), 300.0),
    row("G9", 3, Load::Rate(10_000), 4.8),
    row("G10", 3, Load::Orders, 315.0),
    row("G11", 3, Load::GrpcSends(4, 64), 15.0),
    row("G2-1", 1, Load::Sends(4, 64), 8.5),
    row("G1-9", 9, Load::Sends(64, 1), 66.0),
    row("G2-9", 9, Load::Sends(4, 64), 23.0),
    row("G5-9", 9, Load::Steady, 335.0),
];

const LOG_BYTES: &str = "log_bytes_per_message";

type Details = BTreeMap<&'static str, f64>;

/// Counters that are read before and after a run.
struct Counters {
    device_bytes: Option<u64>,
    entries: u64,
    log_bytes: u64,
}

/// Measures a row `runs` times. All measures are those of the median run.
pub(super) fn run_row(id: &str, cluster: &LocalCluster, seconds: f64, runs: usize) -> anyhow::Result<MatrixRow> {
    let row = ROWS.iter().find(|row| row.id == id);
    row.with_context(|| format!("row {id} has no load"))?
        .run(cluster, seconds, runs)
}

/// Returns a pipelined workload of orders in JSON.
pub(super) fn orders(cluster: &LocalCluster, topic: &str, seconds: f64) -> SendArgs {
    SendArgs {
        size: ORDER_BYTES,
        body: Body::Json,
        ..traffic::send_to(cluster, topic, QUEUES_MIN as u32, seconds)
    }
}

/// Creates the topic with a queue in each of `groups` Raft groups, and spreads the connections over the nodes. They
/// start at the leader of the first group, so that every run forwards the same share.
pub(super) fn spread(cluster: &LocalCluster, groups: usize, mut sending: SendArgs) -> anyhow::Result<SendArgs> {
    sending.target.address = cluster.addresses_from_leader(LocalCluster::remoting)?;
    sending.target.create_topic = Some(groups.max(QUEUES_MIN) as u32);
    BenchTarget::discover(&sending.target)?;
    Ok(sending)
}

impl CostRow {
    fn run(&self, cluster: &LocalCluster, seconds: f64, runs: usize) -> anyhow::Result<MatrixRow> {
        cluster.wait_until_balanced(self.groups)?;
        let (mut values, mut measured) = (Vec::new(), Vec::new());
        let closed_loop = |connections, window| SendArgs {
            connections,
            window,
            ..traffic::full_load(cluster, seconds)
        };
        let mut unit = "";
        for run in 0..runs.max(1) {
            let (report, mut details) = match self.load {
                Load::Sends(connections, window) | Load::GrpcSends(connections, window) => {
                    self.sends(cluster, closed_loop(connections, window))?
                }
                Load::Single => self.sends(cluster, closed_loop(1, 1))?,
                Load::Rate(rate) => self.sends(cluster, traffic::steady(cluster, rate, seconds))?,
                Load::Orders => self.sends(cluster, orders(cluster, "bench", seconds))?,
                Load::Steady => self.steady(cluster, seconds)?,
                Load::Pops | Load::GrpcPops => self.pops(cluster, run)?,
            };
            anyhow::ensure!(report.messages > 0, "no message arrived; errors: {:?}", report.errors);
            let nodes_us = report.cpu.servers_us_per_message;
            let nodes_us = nodes_us.context("the nodes' CPU time is unknown")?;
            details.extend(cluster.peak_mib().map(|mib| ("node_peak_mib", mib)));
            details.insert("messages_per_second", report.messages_per_second);
            eprintln!(
                "  {:.0} messages/s  nodes {nodes_us:.1} us  p50 {:.3} ms  p99 {:.3} ms",
                report.messages_per_second, report.latency_ms.p50, report.latency_ms.p99
            );
            let value;
            (value, unit) = match self.load {
                Load::Single | Load::Rate(_) => (report.latency_ms.p50, "ms"),
                Load::Orders => (details[LOG_BYTES], "log bytes"),
                _ => (nodes_us, "us of nodes"),
            };
            values.push(value);
            measured.push((report, nodes_us, details));
        }
        let errors: u64 = measured.iter().map(|(report, ..)| report.error_count()).sum();
        let (report, nodes_us, details) = measured.swap_remove(median_index(&values).unwrap_or(0));
        Ok(MatrixRow {
            body: report.body.unwrap_or(Body::Random.as_str()),
            cpu_us_per_message: Some(report.cpu_us_per_message()),
            nodes_us_per_message: Some(nodes_us),
            details,
            errors,
            ..MatrixRow::new(self.id, unit, Goal::AtMost(self.goal), values).with_report(&report)
        })
    }

    fn sends(&self, cluster: &LocalCluster, sending: SendArgs) -> anyhow::Result<(BenchReport, Details)> {
        let mut sending = spread(cluster, self.groups, sending)?;
        if matches!(self.load, Load::GrpcSends(..)) {
            sending.grpc = true;
            sending.target.address = cluster.addresses_from_leader(LocalCluster::grpc)?;
        }
        let before = self.counters(cluster)?;
        let report = send(&sending)?;
        let details = before.per_message(&self.counters(cluster)?, report.messages_with_warmup);
        Ok((report, details))
    }

    /// Returns the report of the consumers, whose latency is end to end.
    fn steady(&self, cluster: &LocalCluster, seconds: f64) -> anyhow::Result<(BenchReport, Details)> {
        let sending = spread(cluster, self.groups, traffic::steady(cluster, STEADY_RATE, seconds))?;
        let before = self.counters(cluster)?;
        let (sent, mut consumed) = traffic::send_and_consume(sending, None)?;
        let mut details = before.per_message(&self.counters(cluster)?, sent.messages_with_warmup);
        // End-to-end latency has a resolution of only one millisecond.
        details.insert("ack_p50_ms", sent.latency_ms.p50);
        details.insert("ack_p99_ms", sent.latency_ms.p99);
        for (code, count) in sent.errors {
            *consumed.errors.entry(code).or_default() += count;
        }
        Ok((consumed, details))
    }

    fn pops(&self, cluster: &LocalCluster, run: usize) -> anyhow::Result<(BenchReport, Details)> {
        if run == 0 {
            pops::fill(cluster)?;
        }
        let backlog = pops::pull(cluster, run)?.messages;
        let (mut consuming, node) = (pops::consuming(cluster, "pop", run), cluster.leader()?);
        consuming.target.address = vec![cluster.remoting(node)];
        let before = self.counters(cluster)?;
        let report = match self.load {
            Load::GrpcPops => pop::run_grpc(&consuming, cluster.grpc(node).parse()?, Some(backlog))?,
            _ => pop::run(&consuming, Some(backlog))?,
        };
        anyhow::ensure!(
            report.messages >= backlog,
            "only {} of {backlog} messages were popped; errors by code: {:?}",
            report.messages,
            report.errors
        );
        let details = before.per_message(&self.counters(cluster)?, report.messages);
        Ok((report, details))
    }

    fn counters(&self, cluster: &LocalCluster) -> anyhow::Result<Counters> {
        Ok(Counters {
            entries: cluster.committed_entries(self.groups)?,
            log_bytes: cluster.logged_bytes(self.groups)?,
            device_bytes: cluster.device_bytes()?,
        })
    }
}

impl Counters {
    /// Relates the growth until `after` to a number of messages. Bytes are per replica.
    fn per_message(&self, after: &Counters, messages: u64) -> Details {
        let messages = messages.max(1) as f64;
        let entries = after.entries.saturating_sub(self.entries).max(1) as f64;
        let log_bytes = after.log_bytes.saturating_sub(self.log_bytes) as f64;
        let mut details = Details::from([
            ("messages_per_entry", messages / entries),
            (LOG_BYTES, log_bytes / messages),
        ]);
        if let Some((before, after)) = self.device_bytes.zip(after.device_bytes) {
            let per_replica = after.saturating_sub(before) as f64 / NODES as f64;
            details.insert("device_bytes_per_message", per_replica / messages);
        }
        details
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_bytes_are_per_replica_and_omitted_without_a_device() {
        let counters = |device_bytes, entries| Counters {
            device_bytes,
            entries,
            log_bytes: entries * 15_000,
        };
        assert_eq!(
            counters(Some(1_000), 5).per_message(&counters(Some(121_000), 7), 100),
            Details::from([
                ("device_bytes_per_message", 400.0),
                ("messages_per_entry", 50.0),
                (LOG_BYTES, 300.0)
            ])
        );
        assert_eq!(counters(None, 5).per_message(&counters(None, 7), 100).len(), 2);
    }
}
