//! Runs a Flotilla cluster under RocketMQ's official Java clients.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::full_load::{Consumer, FullLoad, FullLoadRun};
use super::generator::Generator;
use super::{Load, QUEUES, REPLICAS, Run, Servers, full_load, zones};
use crate::cluster::{ADMINS_PASSWORD, Cluster, Shape};
use crate::java::Java;
use crate::network::Network;
use crate::resources::Usage;
use crate::storage::Environment;

const TOPIC: &str = "orders";
/// The default, which test clusters lower.
const LOG_FILE_BYTES: u64 = 1 << 30;
const ADMIN: (&str, &str) = ("admin", ADMINS_PASSWORD);
const SHAPE: Shape = Shape::of(REPLICAS).controllers(1);

pub(super) struct FlotillaCluster {
    pub generator: Generator,
    cluster: Cluster,
}

impl FlotillaCluster {
    /// Starts three nodes in the default configuration.
    pub(super) fn start(java: &Java) -> Result<Self> {
        let cluster = SHAPE.start_with_environment(environment()?)?;
        Self::with_generator(java, cluster, (&[TOPIC], QUEUES), None)
    }

    /// Starts three nodes of a binary, with authentication.
    pub(super) fn start_for_full_load(java: &Java, program: &Path) -> Result<Self> {
        let cluster = Cluster::of(SHAPE.auth(), Some(program), environment()?)?;
        Self::with_generator(java, cluster, (&[full_load::TOPIC], full_load::QUEUES), Some(ADMIN))
    }

    /// Starts three nodes of a binary on machines of their own, with authentication. Clients connect to the first node, as
    /// through a load balancer that prefers their zone.
    pub(super) fn start_in_zones(java: &Java, program: &Path, volume: Environment) -> Result<Self> {
        let mut cluster = SHAPE.auth().networked().zoned().configure(environment()?)?;
        let home = ("FLOTILLA_HOME_ADDRESS", cluster.remoting(0).to_string());
        cluster.controllers_mut()[0].set_program(program);
        for node in cluster.nodes_mut() {
            node.set_program(program);
            node.add_environment(volume.iter().cloned().chain([home.clone()]));
        }
        cluster.launch_stopped()?;
        cluster.await_whole()?;
        Self::with_generator(java, cluster, (&zones::TOPICS, zones::QUEUES), Some(ADMIN))
    }

    fn with_generator(
        java: &Java,
        cluster: Cluster,
        (topics, queues): (&[&str], u32),
        user: Option<(&str, &str)>,
    ) -> Result<Self> {
        cluster.await_preferred_leaders()?;
        for topic in topics {
            cluster.http(0).create_topic(topic, queues)?;
        }
        let nodes = cluster.nodes().iter();
        let pids = nodes.map(|node| Ok(Usage::of(&cluster, &node.name)?.pid));
        let pids: Vec<u32> = pids.collect::<Result<_>>()?;
        let generator = Generator::start(java, cluster.folder(), "rocketmq", cluster.name_servers(), &pids, user)?;
        Ok(Self { generator, cluster })
    }

    /// Runs the full load, and meanwhile samples whether the nodes throttle sends.
    pub(super) fn full_load(&self, load: FullLoad, consumer: Consumer) -> Result<FullLoadRun> {
        let endpoint = (consumer == Consumer::Grpc).then(|| self.cluster.grpc(0).to_string());
        let (running, ended) = mpsc::channel();
        let cluster = &self.cluster;
        let (run, sampled) = thread::scope(|scope| {
            let sampler = scope.spawn(move || throttled_percent(cluster, load.seconds, &ended));
            let run = self.generator.full_load(load, endpoint);
            drop(running);
            (run, sampler.join().expect("the sampler does not panic"))
        });
        let mut run = run?;
        run.throttled_percent = Some(sampled?);
        Ok(run)
    }

    pub(super) fn network(&self) -> Result<&Network> {
        self.cluster.network()
    }
}

/// Samples the nodes once a second, for `seconds` or until `ended` is closed. Returns the percentage of the samples in which any
/// of them throttled sends.
fn throttled_percent(cluster: &Cluster, seconds: f64, ended: &Receiver<()>) -> Result<f64> {
    let (begun, mut samples, mut throttled) = (Instant::now(), 0.0, 0.0);
    while begun.elapsed().as_secs_f64() < seconds
        && ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout)
    {
        throttled += f64::from(cluster.metric_sum("flotilla_send_throttle_seconds")? > 0.0);
        samples += 1.0;
    }
    Ok(100.0 * throttled / samples)
}

/// The nodes divide the cores as in `flotilla bench matrix`.
fn environment() -> Result<Environment> {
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
