//! Runs three Kafka servers from Maven Central, and a load generator for them.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use super::full_load::{FullLoad, FullLoadRun};
use super::generator::Generator;
use super::{Load, REPLICAS, Run, Servers};
use crate::client_process::ClientProcess;
use crate::java::Java;
use crate::placement::Placement;
use crate::ports::{Ports, Reserved};
use crate::{packages, progress};

pub(super) const VERSION: &str = "4.4.0";
/// Any 16 bytes in Base64.
const CLUSTER_ID: &str = "ZmxvdGlsbGEtYmVuY2gtMQ";
/// The topic of each configuration. The load generator creates them.
const TOPICS: [&str; 3] = ["fsynced", "cached", "compressed"];
/// Everything else has Kafka's defaults. A topic that a metadata request creates would have one replica.
const SETTINGS: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
auto.create.topics.enable=false
group.initial.rebalance.delay.ms=0
";

/// Dropping it kills the processes, and then removes their data.
pub(super) struct KafkaCluster {
    pub generator: Generator,
    servers: Vec<ClientProcess>,
    _ports: Reserved,
    directory: TempDir,
}

impl KafkaCluster {
    /// Starts the servers, and waits until the load generator has created its topics.
    pub(super) fn start(java: &Java, placement: &Placement) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-kafka-").tempdir()?;
        let (home, mut reserved) = (directory.path(), Reserved::default());
        let ports: Vec<Ports> = (0..REPLICAS).map(|_| reserved.node()).collect::<Result<_>>()?;
        let address = |id: usize, port: u16| format!("{}:{port}", placement.servers[id].address);
        let controllers: Vec<String> = (0..REPLICAS).map(|id| address(id, ports[id].peer)).collect();
        let voters: Vec<String> = (0..REPLICAS).map(|id| format!("{id}@{}", controllers[id])).collect();
        let addresses: Vec<String> = (0..REPLICAS).map(|id| address(id, ports[id].remoting)).collect();
        let server = java.clone().in_package("kafka");
        let mut servers = Vec::new();
        for (id, (controller, address)) in controllers.iter().zip(&addresses).enumerate() {
            let settings = format!(
                "{SETTINGS}node.id={id}\ncontroller.quorum.voters={}\nlog.dirs={}\n\
                 listeners=PLAINTEXT://{address},CONTROLLER://{controller}\nadvertised.listeners=PLAINTEXT://{address}\n",
                voters.join(","),
                home.join(format!("data-{id}")).display(),
            );
            let file = home.join(format!("server-{id}.properties"));
            fs::write(&file, settings)?;
            let mut storage = server.command("tools.StorageTool", home, &[])?;
            packages::run(
                storage
                    .args(["format", "--cluster-id", CLUSTER_ID, "--config"])
                    .arg(&file),
            )?;
            let server = server.on(&placement.servers[id], &placement.environment);
            let mut command = server.command("Kafka", home, &[])?;
            command.arg(&file).current_dir(home);
            // Without a configuration, Log4j prints only errors.
            let log = move |line: String| progress::line(format!("Kafka server {id}: {line}"));
            servers.push(ClientProcess::spawn(&mut command, &file.with_extension("stderr"), log)?);
        }
        let pids: Vec<u32> = servers.iter().map(ClientProcess::id).collect();
        let generator = Generator::start(java, home, "kafka", addresses.join(","), &pids, None);
        Ok(Self {
            generator: generator.with_context(|| errors_of(&servers))?,
            servers,
            _ports: reserved,
            directory,
        })
    }

    pub(super) fn full_load(&self, load: FullLoad) -> Result<FullLoadRun> {
        self.generator
            .full_load(load, None)
            .with_context(|| errors_of(&self.servers))
    }
}

fn errors_of(servers: &[ClientProcess]) -> String {
    let errors: Vec<String> = servers.iter().map(ClientProcess::errors).collect();
    format!("Kafka's servers wrote:\n{}", errors.join("\n"))
}

impl Servers for KafkaCluster {
    /// Includes the load generator, because a cold producer sends smaller batches.
    fn jvms(&self) -> Vec<u32> {
        let servers = self.servers.iter().map(ClientProcess::id);
        servers.chain([self.generator.pid()]).collect()
    }

    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn send(&self, configuration: usize, load: Load, seconds: f64) -> Result<Run> {
        let run = self.generator.send(TOPICS[configuration], load, seconds);
        run.with_context(|| errors_of(&self.servers))
    }

    /// Sums the segments of the first server, which has a replica of every partition.
    fn log_bytes(&self) -> Result<Option<u64>> {
        let mut bytes = 0;
        for partition in fs::read_dir(self.directory().join("data-0"))? {
            let partition = partition?.path();
            if !partition.is_dir() || partition.ends_with("__cluster_metadata-0") {
                continue;
            }
            for file in fs::read_dir(partition)? {
                let file = file?;
                if file.path().extension().is_some_and(|extension| extension == "log") {
                    bytes += file.metadata()?.len();
                }
            }
        }
        Ok(Some(bytes))
    }
}
