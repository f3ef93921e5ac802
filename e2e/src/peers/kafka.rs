//! Runs three Kafka servers from Maven Central on loopback, and the load generator of `e2e/clients/kafka`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use super::{REPLICAS, Run, Workload};
use crate::client_process::{ClientProcess, Dialogue};
use crate::java::Java;
use crate::ports::{Ports, Reserved};
use crate::{packages, progress};

pub(super) const VERSION: &str = "4.4.0";
/// Any 16 bytes in Base64.
const CLUSTER_ID: &str = "ZmxvdGlsbGEtYmVuY2gtMQ";
/// How long the cluster may take to start, and a run to end after its duration.
const TIMEOUT: Duration = Duration::from_secs(240);
/// Everything else has Kafka's defaults. A topic that a metadata request creates would have one replica.
const SETTINGS: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
auto.create.topics.enable=false
";

/// Dropping it kills the processes, and then removes their data.
pub(super) struct KafkaCluster {
    load: Dialogue,
    servers: Vec<ClientProcess>,
    _ports: Reserved,
    directory: TempDir,
}

impl KafkaCluster {
    /// Starts the servers, and waits until the load generator has created its topics.
    pub(super) fn start(java: &Java) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-kafka-").tempdir()?;
        let (home, mut reserved) = (directory.path(), Reserved::default());
        let ports: Vec<Ports> = (0..REPLICAS).map(|_| reserved.node()).collect::<Result<_>>()?;
        let voters = ports.iter().enumerate();
        let voters: Vec<String> = voters.map(|(id, own)| format!("{id}@127.0.0.1:{}", own.peer)).collect();
        let addresses: Vec<String> = ports.iter().map(|own| format!("127.0.0.1:{}", own.remoting)).collect();
        let server = java.clone().in_package("kafka");
        let mut servers = Vec::new();
        for (id, (own, address)) in ports.iter().zip(&addresses).enumerate() {
            let settings = format!(
                "{SETTINGS}node.id={id}\ncontroller.quorum.voters={}\nlog.dirs={}\n\
                 listeners=PLAINTEXT://{address},CONTROLLER://127.0.0.1:{}\nadvertised.listeners=PLAINTEXT://{address}\n",
                voters.join(","),
                home.join(format!("data-{id}")).display(),
                own.peer
            );
            let file = home.join(format!("server-{id}.properties"));
            fs::write(&file, settings)?;
            let mut storage = server.command("tools.StorageTool", home, &[])?;
            packages::run(
                storage
                    .args(["format", "--cluster-id", CLUSTER_ID, "--config"])
                    .arg(&file),
            )?;
            let mut command = server.command("Kafka", home, &[])?;
            command.arg(&file).current_dir(home);
            // Without a configuration, Log4j prints only errors.
            let log = move |line: String| progress::line(format!("Kafka server {id}: {line}"));
            servers.push(ClientProcess::spawn(&mut command, &file.with_extension("stderr"), log)?);
        }
        let pids: Vec<String> = servers.iter().map(|server| server.id().to_string()).collect();
        let properties = [("servers", addresses.join(",")), ("pids", pids.join(","))];
        let load = Dialogue::spawn(&mut java.command("Load", home, &properties)?, &home.join("load.stderr"))?;
        let cluster = Self {
            load,
            servers,
            _ports: reserved,
            directory,
        };
        cluster.await_line("ready", TIMEOUT)?;
        Ok(cluster)
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the process ids of the servers and the load generator. A cold producer sends smaller batches.
    pub(super) fn pids(&self) -> Vec<u32> {
        let servers = self.servers.iter().map(ClientProcess::id);
        servers.chain([self.load.id()]).collect()
    }

    /// Runs a workload on the topic `cached` or `fsynced`.
    pub(super) fn send(&self, topic: &str, load: &Workload, seconds: f64) -> Result<Run> {
        self.load
            .tell(&format!("{topic} {} {} {seconds}", load.connections, load.window))?;
        let result = self.await_line("result ", TIMEOUT + Duration::from_secs_f64(seconds))?;
        serde_json::from_str(&result).with_context(|| format!("invalid result of Kafka's load generator: {result}"))
    }

    /// Returns the rest of the load generator's next line that starts with `prefix`. Other lines are its log.
    fn await_line(&self, prefix: &str, timeout: Duration) -> Result<String> {
        let deadline = Instant::now() + timeout;
        loop {
            let line = self.load.line(deadline.saturating_duration_since(Instant::now()));
            let line = line.with_context(|| {
                let errors: Vec<String> = self.servers.iter().map(ClientProcess::errors).collect();
                format!(
                    "Kafka's load generator failed; the servers wrote:\n{}",
                    errors.join("\n")
                )
            })?;
            match line.strip_prefix(prefix) {
                Some(rest) => return Ok(rest.to_owned()),
                None => progress::line(line),
            }
        }
    }
}
