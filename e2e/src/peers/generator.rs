//! Runs the load generator of `e2e/clients/peers`, which uses the official Java clients.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_bench::Body;
use serde::de::DeserializeOwned;

use super::full_load::{self, FullLoad, FullLoadRun};
use super::{Load, Run};
use crate::client_process::Dialogue;
use crate::java::Java;
use crate::progress;

/// How long the servers may take to start, and a run to end after its duration.
const TIMEOUT: Duration = Duration::from_secs(240);
/// As in the row `json`.
pub(super) const ORDER_BYTES: usize = 400;
/// The generator sends these orders in turn. Together they are far larger than the window of any compressor here.
const ORDERS: usize = 100_000;

/// Dropping it kills the process.
pub(super) struct Generator(Dialogue);

impl Generator {
    /// Starts the generator with the `client` named `kafka` or `rocketmq`, and waits until it is ready. `user` has a name and
    /// a password.
    pub(super) fn start(
        java: &Java,
        home: &Path,
        client: &str,
        servers: String,
        pids: &[u32],
        user: Option<(&str, &str)>,
    ) -> Result<Self> {
        let mut orders = vec![b'\n'; ORDERS * (ORDER_BYTES + 1)];
        for line in orders.chunks_mut(ORDER_BYTES + 1) {
            Body::Json.fill(&mut line[..ORDER_BYTES]);
        }
        let file = home.join("orders");
        fs::write(&file, orders)?;
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let mut properties = vec![
            ("client", client.to_owned()),
            ("servers", servers),
            ("pids", pids.join(",")),
            ("orders", file.display().to_string()),
        ];
        if let Some((name, password)) = user {
            properties.extend([("user", name.to_owned()), ("password", password.to_owned())]);
        }
        let mut command = java.command("Load", home, &properties)?;
        let generator = Self(Dialogue::spawn(&mut command, &home.join("load.stderr"))?);
        generator.await_line("ready", TIMEOUT)?;
        Ok(generator)
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    pub(super) fn send(&self, topic: &str, load: Load, seconds: f64) -> Result<Run> {
        self.0.tell(&match load {
            Load::Closed(closed) => format!(
                "closed {topic} {seconds} {} {} {}",
                closed.connections,
                closed.window,
                closed.body.as_str()
            ),
            Load::Paced(rate) => format!("paced {topic} {seconds} {rate}"),
        })?;
        self.result(seconds)
    }

    /// Runs producers that each wait for their last send, without a consumer.
    pub(super) fn synchronous(&self, topic: &str, producers: usize, seconds: f64) -> Result<Run> {
        self.0.tell(&format!("synchronous {topic} {seconds} {producers}"))?;
        self.result(seconds)
    }

    /// With an endpoint, the consumer uses gRPC.
    pub(super) fn full_load(&self, load: FullLoad, grpc_endpoint: Option<String>) -> Result<FullLoadRun> {
        let FullLoad { seconds, listener_ms } = load;
        let (topic, endpoint) = (full_load::TOPIC, grpc_endpoint.unwrap_or_default());
        self.0
            .tell(&format!("full {topic} {seconds} {listener_ms} {endpoint}"))?;
        self.result(seconds)
    }

    fn result<T: DeserializeOwned>(&self, seconds: f64) -> Result<T> {
        let result = self.await_line("result ", TIMEOUT + Duration::from_secs_f64(seconds))?;
        serde_json::from_str(&result).with_context(|| format!("invalid result of the load generator: {result}"))
    }

    /// Returns the rest of the next line that starts with `prefix`. Other lines are the generator's log.
    fn await_line(&self, prefix: &str, timeout: Duration) -> Result<String> {
        let deadline = Instant::now() + timeout;
        loop {
            let line = self.0.line(deadline.saturating_duration_since(Instant::now()));
            let line = line.context("the load generator failed")?;
            match line.strip_prefix(prefix) {
                Some(rest) => return Ok(rest.to_owned()),
                None => progress::line(line),
            }
        }
    }
}
