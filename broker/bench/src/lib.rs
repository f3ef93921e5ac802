//! `flotilla bench`: a load generator for any broker that implements the RocketMQ remoting protocol, and for sends over
//! gRPC.
//!
//! | mode | description |
//! |---|---|
//! | `send` | closed loop (a fixed number of requests in flight per connection), or open loop with `--rate` |
//! | `consume` | pulls all queues of a topic, from the end or the beginning |
//! | `failover` | one send in flight, short timeout; prints the longest time without an acknowledgement |
//! | `matrix` | starts a local three-node cluster and runs the benchmark matrix |
//!
//! Closed-loop latency suffers from coordinated omission: a stall delays later requests but is not counted for them.
//! Open-loop latency runs from the time a message was *due*, so quote that one. The tool also reports its own CPU time,
//! because on a small machine it competes with the servers.

mod body;
pub mod caller;
mod closed_loop;
mod consume;
mod cpu;
mod credentials;
mod deprecated;
pub mod device;
mod failover;
mod frame_scan;
mod grpc;
pub mod local;
mod matrix;
mod measure;
mod open_loop;
mod pop;
mod remoting;
mod report;
pub mod statistics;
mod stream;
mod target;
mod template;
mod trust;

use std::path::PathBuf;
use std::time::Duration;

pub use body::Body;
use clap::{Args, Subcommand};
pub use flotilla_client::credentials::Credentials;
pub use flotilla_client::trust::Trust;
use report::BenchReport;
use target::TargetArgs;

/// Benchmark a broker.
#[derive(Debug, Args)]
pub struct BenchArgs {
    #[command(subcommand)]
    mode: BenchMode,
}

#[derive(Debug, Subcommand)]
enum BenchMode {
    /// Send messages as fast as the window allows, or at a fixed rate.
    #[command(after_help = "Example:\n  flotilla bench send --topic load --size 1024")]
    Send(SendArgs),
    /// Pull all queues of a topic.
    #[command(after_help = "Example:\n  flotilla bench consume --topic load")]
    Consume(consume::ConsumeArgs),
    /// Send one message at a time and report the longest time without an acknowledgement.
    #[command(after_help = "Example:\n  flotilla bench failover --topic load")]
    Failover(failover::FailoverArgs),
    /// Start a local three-node cluster and run the benchmark matrix.
    #[command(after_help = "Example:\n  flotilla bench matrix --rows pipelined,pop")]
    Matrix(matrix::MatrixArgs),
}

impl BenchMode {
    /// Returns the benchmark target, or `None` if the mode starts its own cluster.
    fn target(&self) -> Option<&TargetArgs> {
        match self {
            Self::Send(args) => Some(&args.target),
            Self::Consume(args) => Some(&args.target),
            Self::Failover(args) => Some(&args.target),
            Self::Matrix(_) => None,
        }
    }
}

/// Options of `flotilla bench send`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SendArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Number of connections, spread over the brokers in the route.
    #[arg(long, default_value_t = 4)]
    connections: usize,
    /// Requests in flight per connection.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    window: u32,
    /// Message body size in bytes.
    #[arg(long, default_value_t = 128)]
    size: usize,
    /// Contents of the bodies, which differ in every message.
    #[arg(long, value_enum, default_value_t = Body::Random)]
    body: Body,
    /// Messages per request; a value above 1 uses batch sends.
    #[arg(long, default_value_t = 1)]
    batch: usize,
    /// Total messages per second. Runs an open loop that measures latency from each message's scheduled send time.
    #[arg(long)]
    rate: Option<u64>,
    /// Give every message a unique key.
    #[arg(long)]
    keys: bool,
    /// Give every message this tag.
    #[arg(long)]
    tags: Option<String>,
    /// Use the binary header instead of JSON.
    #[arg(long)]
    binary: bool,
    /// Send over gRPC to each --address (default: 127.0.0.1:8081).
    #[arg(long, conflicts_with_all = ["rate", "binary", "due", "queues"])]
    grpc: bool,
    /// Number of additional idle gRPC clients; with --pids, their memory cost is reported.
    #[arg(long, value_name = "CLIENTS", default_value_t = 0, requires = "grpc")]
    idle: usize,
    /// Send delayed messages that are due from FIRST seconds from now, spread over OVER seconds.
    #[arg(long, value_name = "FIRST,OVER", value_parser = DueWindow::parse)]
    due: Option<DueWindow>,
    #[command(flatten)]
    run: RunArgs,
}

impl SendArgs {
    /// Returns the options of one producer with one message of 128 random bytes in flight.
    fn single(target: TargetArgs, run: RunArgs) -> Self {
        Self {
            target,
            connections: 1,
            window: 1,
            size: 128,
            body: Body::Random,
            batch: 1,
            rate: None,
            keys: false,
            tags: None,
            binary: false,
            grpc: false,
            idle: 0,
            due: None,
            run,
        }
    }

    /// Returns a report of this workload, without measurements.
    fn report(&self, mode: &str) -> BenchReport {
        BenchReport {
            mode: mode.to_owned(),
            topic: self.target.topic.clone(),
            connections: self.connections,
            window: self.window,
            size_bytes: self.size,
            body: Some(self.body.as_str()),
            batch: self.batch.max(1),
            ..BenchReport::default()
        }
    }
}

/// The interval in which delayed messages are due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DueWindow {
    /// Start of the interval, in milliseconds since the Unix epoch.
    from_ms: u64,
    /// Length of the interval in milliseconds. Delivery times are spread evenly over it.
    over_ms: u64,
}

impl DueWindow {
    /// Returns the interval that starts `first` from now and lasts for `over`.
    fn after(first: Duration, over: Duration) -> Self {
        Self {
            from_ms: measure::now_ms() + first.as_millis() as u64,
            over_ms: over.as_millis().max(1) as u64,
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let (first, over) = text.split_once(',').unwrap_or((text, "0"));
        let time = |text: &str| parse_seconds(text).map(Duration::from_secs_f64);
        Ok(Self::after(time(first)?, time(over)?))
    }
}

/// Duration and output options shared by all modes.
#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    /// Measurement duration in seconds.
    #[arg(long, default_value_t = 20.0, value_parser = parse_seconds)]
    duration: f64,
    /// Warm-up duration in seconds.
    #[arg(long, default_value_t = 3.0, value_parser = parse_seconds)]
    warmup: f64,
    /// Request timeout in milliseconds.
    #[arg(long, default_value_t = 3000)]
    timeout: u64,
    /// Server PIDs to sample for CPU usage.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Write the result to this file as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Do not print a progress line every second.
    #[arg(long)]
    quiet: bool,
}

impl RunArgs {
    /// Returns options for a run without warm-up, progress lines or server CPU accounting.
    fn unmeasured(seconds: f64) -> Self {
        Self {
            duration: seconds,
            warmup: 0.0,
            timeout: 3000,
            pids: Vec::new(),
            json: None,
            quiet: true,
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout.max(1))
    }
}

fn parse_seconds(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(value) if (0.0..=86_400.0).contains(&value) => Ok(value),
        _ => Err("expected a number of seconds between 0 and 86400".to_owned()),
    }
}

impl BenchArgs {
    /// Runs the benchmark and prints the result.
    pub fn run(self) -> anyhow::Result<()> {
        if let Some(target) = self.mode.target() {
            credentials::install_signer(Credentials::given()?.as_ref());
            trust::enable_tls(&target.trust)?;
        }
        match self.mode {
            BenchMode::Send(args) => {
                let report = send(&args)?;
                report.finish(args.run.json.as_deref())
            }
            BenchMode::Consume(args) => {
                let report = consume::run(&args)?;
                report.finish(args.run.json.as_deref())
            }
            BenchMode::Failover(args) => {
                let report = failover::run(&args)?;
                report.finish(args.run.json.as_deref())
            }
            BenchMode::Matrix(args) => matrix::run(&args),
        }
    }
}

/// Runs the send benchmark that `args` selects.
fn send(args: &SendArgs) -> anyhow::Result<BenchReport> {
    anyhow::ensure!(args.connections >= 1, "--connections must be at least 1");
    args.body.check_size(args.size)?;
    if args.grpc {
        return grpc::run(args);
    }
    match args.rate {
        Some(rate) => open_loop::run(args, rate),
        None => remoting::run(args),
    }
}
