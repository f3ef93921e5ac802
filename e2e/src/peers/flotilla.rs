//! Runs a Flotilla cluster under RocketMQ's official Java clients.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::full_load::{self, FullLoadRun};
use super::generator::Generator;
use super::{Load, QUEUES, REPLICAS, Run, Servers};
use crate::cluster::{ADMINS_PASSWORD, Cluster, Shape};
use crate::java::Java;
use crate::resources::Usage;

const TOPIC: &str = "orders";
/// The default, which test clusters lower.
const LOG_FILE_BYTES: u64 = 1 << 30;

pub(super) struct FlotillaCluster {
    generator: Generator,
    cluster: Cluster,
}

impl FlotillaCluster {
    /// Starts three nodes in the default configuration.
    pub(super) fn start(java: &Java) -> Result<Self> {
        let cluster = Shape::of(REPLICAS)
            .controllers(1)
            .start_with_environment(environment()?)?;
        Self::with_generator(java, cluster, (TOPIC, QUEUES), None)
    }

    /// Starts three nodes of a binary for the full load, with authentication.
    pub(super) fn start_with_users(java: &Java, program: &Path) -> Result<Self> {
        let cluster = Cluster::of(Shape::of(REPLICAS).controllers(1).auth(), Some(program), environment()?)?;
        let topic = (full_load::TOPIC, full_load::QUEUES);
        Self::with_generator(java, cluster, topic, Some(("admin", ADMINS_PASSWORD)))
    }

    fn with_generator(
        java: &Java,
        cluster: Cluster,
        (topic, queues): (&str, u32),
        user: Option<(&str, &str)>,
    ) -> Result<Self> {
        cluster.await_preferred_leaders()?;
        cluster.http(0).create_topic(topic, queues)?;
        let nodes = cluster.nodes().iter();
        let pids = nodes.map(|node| Ok(Usage::of(&cluster, &node.name)?.pid));
        let pids: Vec<u32> = pids.collect::<Result<_>>()?;
        let generator = Generator::start(java, cluster.folder(), "rocketmq", cluster.name_servers(), &pids, user)?;
        Ok(Self { generator, cluster })
    }

    pub(super) fn full_load(&self, seconds: f64) -> Result<FullLoadRun> {
        self.generator.full_load(seconds)
    }
}

/// The nodes divide the cores as in `flotilla bench matrix`.
fn environment() -> Result<Vec<(&'static str, String)>> {
    let threads = (std::thread::available_parallelism()?.get() / REPLICAS).max(1);
    Ok(vec![
        ("TOKIO_WORKER_THREADS", threads.to_string()),
        ("FLOTILLA_LOG_FILE_BYTES", LOG_FILE_BYTES.to_string()),
    ])
}

impl Servers for FlotillaCluster {
    fn jvms(&self) -> Vec<u32> {
        vec![self.generator.pid()]
    }

    fn directory(&self) -> &Path {
        self.cluster.folder()
    }

    fn send(&self, _: usize, load: Load, seconds: f64) -> Result<Run> {
        self.generator.send(TOPIC, load, seconds)
    }

    fn log_bytes(&self) -> Result<Option<u64>> {
        let ends = self.cluster.groups()?.into_iter().map(|group| {
            let status = self.cluster.http(0).get_ok(&format!("/v1/groups/{group}"))?;
            let end = status["commitlog"]["max_offset"].as_u64();
            end.context("a Raft group reports no log offset")
        });
        ends.sum::<Result<u64>>().map(Some)
    }
}
