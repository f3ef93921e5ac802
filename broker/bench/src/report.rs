//! Formats the result of a run as text or JSON.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use hdrhistogram::Histogram;
use serde::Serialize;

use super::cpu::CpuTimes;
use super::measure::{DISCONNECTED, Sample, TIMED_OUT};

/// The result of one run. Times are in milliseconds unless the field name says otherwise.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct BenchReport {
    /// `send-closed`, `send-open`, `send-grpc`, `consume` or `failover`.
    pub(crate) mode: String,
    /// Topic.
    pub(crate) topic: String,
    /// Connections used.
    pub(crate) connections: usize,
    /// Requests in flight per connection; an upper limit in an open loop.
    pub(crate) window: u32,
    /// Message body size in bytes.
    pub(crate) size_bytes: usize,
    /// Contents of the bodies, `random` or `json`; sends only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<&'static str>,
    /// Messages per request.
    pub(crate) batch: usize,
    /// Target rate in messages per second; open loop only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rate_wanted: Option<u64>,
    /// Duration of the measurement.
    pub(crate) seconds: f64,
    /// Messages acknowledged or received during the measurement.
    pub(crate) messages: u64,
    /// Messages acknowledged since the start of the warm-up; sends only.
    #[serde(skip)]
    pub(crate) messages_with_warmup: u64,
    /// Throughput in messages per second.
    pub(crate) messages_per_second: f64,
    /// Body megabytes (10^6) per second.
    pub(crate) megabytes_per_second: f64,
    /// Time from request to acknowledgement; from the scheduled time in an open loop; end to end for `consume`.
    pub(crate) latency_ms: LatencySummary,
    /// Failed requests by response code; `timeout` and `disconnected` got no response.
    pub(crate) errors: BTreeMap<String, u64>,
    /// CPU time.
    pub(crate) cpu: CpuUsage,
    /// `consume`: skipped or duplicate queue offsets; `pop`: redelivered messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset_faults: Option<u64>,
    /// `failover` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failover: Option<AckGaps>,
    /// Statistics of the idle clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) idle: Option<IdleClients>,
}

/// Statistics of clients that were connected but sent nothing.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct IdleClients {
    pub(crate) clients: usize,
    /// Server memory growth per client; requires `--pids`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bytes_each: Option<u64>,
}

/// Latency percentiles.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct LatencySummary {
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) max: f64,
}

/// CPU time used during the measurement, in total seconds and in microseconds per message.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct CpuUsage {
    pub(crate) tool_seconds: f64,
    pub(crate) tool_us_per_message: f64,
    /// By process id.
    pub(crate) servers_seconds: BTreeMap<u32, f64>,
    /// Sum over all servers; requires `--pids`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) servers_us_per_message: Option<f64>,
}

/// Gaps between acknowledgements.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct AckGaps {
    /// Length of the longest gap.
    pub(crate) longest_ms: f64,
    /// Start of the longest gap, relative to the start of the run.
    pub(crate) longest_at_ms: f64,
    /// All gaps above 100 ms, in order, as (start, length).
    pub(crate) over_100_ms: Vec<(f64, f64)>,
}

impl LatencySummary {
    pub(crate) fn of(histogram: &Histogram<u64>) -> LatencySummary {
        let ms = |us: u64| us as f64 / 1000.0;
        if histogram.is_empty() {
            return LatencySummary::default();
        }
        LatencySummary {
            mean: histogram.mean() / 1000.0,
            p50: ms(histogram.value_at_quantile(0.5)),
            p90: ms(histogram.value_at_quantile(0.9)),
            p99: ms(histogram.value_at_quantile(0.99)),
            p999: ms(histogram.value_at_quantile(0.999)),
            max: ms(histogram.max()),
        }
    }
}

impl BenchReport {
    /// Fills in the measurements common to all modes.
    pub(crate) fn with_measurements(mut self, sample: &Sample, cpu: &CpuTimes, seconds: f64) -> BenchReport {
        let per_message = |cpu_seconds: f64| cpu_seconds * 1e6 / (sample.messages.max(1) as f64);
        self.seconds = seconds;
        self.messages = sample.messages;
        self.messages_per_second = sample.messages as f64 / seconds.max(1e-9);
        self.megabytes_per_second = sample.bytes as f64 / seconds.max(1e-9) / 1e6;
        self.latency_ms = LatencySummary::of(sample.latency_us());
        self.errors = sample
            .errors
            .iter()
            .map(|(key, count)| (error_name(*key), *count))
            .collect();
        self.cpu = CpuUsage {
            tool_seconds: cpu.tool,
            tool_us_per_message: per_message(cpu.tool),
            servers_seconds: cpu.servers.clone(),
            servers_us_per_message: (!cpu.servers.is_empty()).then(|| per_message(cpu.servers_total())),
        };
        self
    }

    /// Returns the number of failed requests.
    pub(crate) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the CPU time of this tool and the servers per message.
    pub(crate) fn cpu_us_per_message(&self) -> f64 {
        self.cpu.tool_us_per_message + self.cpu.servers_us_per_message.unwrap_or(0.0)
    }

    /// Prints the result, and writes it to `json` if given.
    pub(crate) fn finish(&self, json: Option<&Path>) -> anyhow::Result<()> {
        print!("{}", self.text());
        if let Some(path) = json {
            let text = serde_json::to_string_pretty(self)?;
            std::fs::write(path, text + "\n").with_context(|| format!("failed to write {}", path.display()))?;
        }
        Ok(())
    }

    fn text(&self) -> String {
        let l = &self.latency_ms;
        let mut text = format!(
            "{}: {:.0} messages/s, {:.1} MB/s ({} messages in {:.1} s)\n\
             latency ms: p50 {:.3}  p90 {:.3}  p99 {:.3}  p99.9 {:.3}  max {:.3}  mean {:.3}\n\
             cpu us/message: tool {:.2}",
            self.mode,
            self.messages_per_second,
            self.megabytes_per_second,
            self.messages,
            self.seconds,
            l.p50,
            l.p90,
            l.p99,
            l.p999,
            l.max,
            l.mean,
            self.cpu.tool_us_per_message,
        );
        if let Some(servers) = self.cpu.servers_us_per_message {
            text += &format!("  servers {servers:.2}");
        }
        text += "\n";
        if let Some(body) = self.body {
            text += &format!("bodies: {body}, {} bytes\n", self.size_bytes);
        }
        if let Some(gaps) = &self.failover {
            text += &format!(
                "longest time without an acknowledgement: {:.1} ms, from {:.1} ms on; over 100 ms: {}\n",
                gaps.longest_ms,
                gaps.longest_at_ms,
                gaps.over_100_ms.len()
            );
        }
        if let Some(IdleClients {
            clients,
            bytes_each: Some(bytes),
        }) = self.idle
        {
            text += &format!("idle clients: {clients}, {bytes} bytes each\n");
        }
        if let Some(faults) = self.offset_faults {
            text += &format!("queue offsets skipped or repeated: {faults}\n");
        }
        for (name, count) in &self.errors {
            text += &format!("errors: {name}: {count}\n");
        }
        text
    }
}

fn error_name(key: i32) -> String {
    match key {
        TIMED_OUT => "timeout".to_owned(),
        DISCONNECTED => "disconnected".to_owned(),
        code => code.to_string(),
    }
}
