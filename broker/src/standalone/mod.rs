//! Runs a complete cluster in one process, for evaluation and tests: a controller and nodes `n1 … nR` on loopback.
//!
//! Each node has its own ports and its own directory `DIR/nodes/{node}`; node 1 has the default ports. `DIR/ports.json`
//! is written once all nodes accept clients and every Raft group has a leader. Sockets and disks are real; nothing is
//! simulated.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use flotilla_access::{KEY_VARIABLE, create_key_file};
use flotilla_api::http::RestoreState;
use flotilla_config::controller::{ControllerPolicy, ControllerPorts};
use flotilla_config::{Auth, ControllerSettings, Log, Policy, Ports, Settings, StorageTables};
use flotilla_controller::metadata::{self, RaftGroup};
use flotilla_http::restore_status;
use flotilla_node::{BoundPorts, Listeners, Node};
use flotilla_process::clock::Clock;
use flotilla_process::volume::{Owner, Role, Volume, write_durably};
use futures_util::future::{select_all, try_join_all};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::controller::{self, ControllerListeners, ControllerProcess};

/// Allowed replica counts. An even count tolerates no more failures than the odd count below it.
pub const REPLICAS: [usize; 3] = [1, 3, 5];
/// Maximum Raft groups in a standalone cluster.
pub const GROUPS_MAX: usize = 64;
/// How long to wait for all Raft groups to elect leaders.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often the progress of a restore is read, and logged.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESTORE_LOG_INTERVAL: Duration = Duration::from_secs(2);
/// File in the data directory with the key that encrypts user secrets.
const KEY_FILE: &str = "auth.key";

/// Options for starting a standalone cluster.
#[derive(Clone, Debug)]
pub struct StandaloneOptions {
    /// The cluster's data directory.
    pub data: PathBuf,
    /// The cluster's name. `None` selects the name stored in the data directory, or the default.
    pub cluster: Option<String>,
    /// Number of Raft groups.
    pub groups: usize,
    /// Number of nodes. Each has a replica of every Raft group.
    pub replicas: usize,
    /// The ports of node 1. The operating system chooses those of the other nodes.
    pub ports: Ports,
    /// The controller's port.
    pub controller_port: u16,
    /// The listen address of the controller and all nodes.
    pub listen: String,
    /// The host advertised to clients; empty for the listen address.
    pub advertise: String,
    /// Limits and automatic behaviour of the nodes.
    pub policy: Policy,
    /// Log settings of the nodes.
    pub log: Log,
    /// Whether clients must authenticate.
    pub auth: bool,
    /// The settings of storage, backup and restore.
    pub tables: StorageTables,
}

/// Returns the node policy of a standalone cluster. Shutdown does not wait for clients to leave, because all nodes stop
/// together.
pub fn policy() -> Policy {
    Policy {
        leave_seconds: 0,
        ..Policy::default()
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Standalone {
    controller: ControllerProcess,
    nodes: Vec<Node>,
}

impl Standalone {
    /// Starts the cluster. Returns once all nodes accept clients, all Raft groups have leaders and `ports.json` is
    /// written. Topics are created on the first send.
    pub async fn start(options: &StandaloneOptions) -> anyhow::Result<Self> {
        let cluster = Self::open(options).await?;
        if let Err(error) = cluster.become_ready(options.groups).await {
            cluster.stop().await;
            return Err(error);
        }
        write_ports(&options.data, &cluster)?;
        Ok(cluster)
    }

    async fn become_ready(&self, groups: usize) -> anyhow::Result<()> {
        self.wait_for_restore().await?;
        let led = timeout(STARTUP_TIMEOUT, self.wait_for_leaders(groups)).await;
        led.unwrap_or_else(|_| bail!("timed out waiting for {groups} Raft groups to elect leaders"))?;
        self.create_initial_user().await
    }

    /// Waits while a restore is downloading, and logs its progress. Fails if it stops; a restart resumes it.
    async fn wait_for_restore(&self) -> anyhow::Result<()> {
        let mut logged = Instant::now();
        while let Some(restore) = self.nodes.first().and_then(|node| restore_status(node.broker())) {
            if let Some(error) = restore.error.filter(|_| restore.stopped) {
                bail!("the restore has stopped: {error}");
            }
            match restore.state {
                RestoreState::Downloading => {}
                RestoreState::Restored => {
                    warn!("retention is suspended; check the data, then run `flotilla restore finish`");
                    break;
                }
                RestoreState::Finished => break,
            }
            if logged.elapsed() >= RESTORE_LOG_INTERVAL {
                logged = Instant::now();
                info!(bytes_done = restore.bytes_done, bytes = restore.bytes, "restoring");
            }
            tokio::select! {
                () = sleep(RESTORE_POLL_INTERVAL) => {}
                reason = self.must_end() => bail!(reason),
            }
        }
        Ok(())
    }

    async fn create_initial_user(&self) -> anyhow::Result<()> {
        let Some(first) = self.nodes.first().map(Node::broker) else {
            return Ok(());
        };
        let made = timeout(STARTUP_TIMEOUT, first.access.create_first_user(&first.controllers));
        made.await
            .unwrap_or_else(|_| bail!("timed out creating the initial user"))
    }

    /// Starts all processes.
    async fn open(options: &StandaloneOptions) -> anyhow::Result<Self> {
        let defaults = ControllerSettings::default();
        let owner = Owner {
            role: Role::Controller,
            name: defaults.node.clone(),
        };
        let directory = Volume::open(&options.data, &owner)?;
        let known = directory.cluster().map(|cluster| cluster.name.clone());
        drop(directory);
        let auth = auth(options)?;
        let settings = ControllerSettings {
            auth: auth.clone(),
            data: options.data.clone(),
            listen: options.listen.clone(),
            cluster: options.cluster.clone().or(known).unwrap_or(defaults.cluster),
            ports: ControllerPorts {
                controller: options.controller_port,
                ..ControllerPorts::default()
            },
            // Everything runs in one binary, so an upgrade can finish immediately.
            policy: ControllerPolicy {
                finish_upgrade_after: "0s".to_owned(),
                ..ControllerPolicy::default()
            },
            storage: options.tables.storage.clone(),
            backup: options.tables.backup.clone(),
            restore: options.tables.restore.clone(),
            ..ControllerSettings::default()
        };
        let policy = metadata::Policy {
            replicas: options.replicas,
            groups: options.groups,
            auto_create_topics: true,
            ..metadata::Policy::default()
        };
        let listeners = ControllerListeners::bind(&settings, false)?;
        let controllers = vec![format!(
            "{}:{}",
            local_host(&options.listen),
            listeners.controller_port()?
        )];
        let controller = ControllerProcess::start(controller::Options { settings, policy }, listeners);
        let nodes = try_join_all(start_nodes(options, &controllers, &auth)?);
        let (controller, nodes) = futures_util::try_join!(controller, nodes)?;
        Ok(Self { controller, nodes })
    }

    /// Waits until every node sees a leader for `groups` Raft groups. Fails if a leaderless group has a stopped
    /// replica.
    async fn wait_for_leaders(&self, groups: usize) -> anyhow::Result<()> {
        loop {
            let (mut led, mut stopped) = (true, BTreeMap::new());
            for node in &self.nodes {
                let broker = node.broker();
                let known = broker.directory.groups();
                let leaderless = known
                    .iter()
                    .filter(|(number, _)| broker.leaderships.of(*number).leader.is_none());
                let leaderless: Vec<u16> = leaderless.map(|(number, _)| *number).collect();
                led &= known.len() >= groups && leaderless.is_empty();
                let here = broker.replicas.stopped().into_iter();
                stopped.extend(here.filter(|(number, _)| leaderless.contains(number)));
            }
            if led {
                return Ok(());
            }
            if !stopped.is_empty() {
                let reasons = stopped.iter();
                let reasons = reasons.map(|(number, reason)| format!("{}: {reason}", RaftGroup::name_of(*number)));
                bail!("stopped replicas\n{}", reasons.collect::<Vec<_>>().join("\n"));
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    /// The nodes, `n1` first.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The cluster's name.
    pub fn name(&self) -> &str {
        self.nodes.first().map_or("", |node| &node.broker().cluster)
    }

    /// Waits for a fatal error in the controller or a node, and returns its description.
    pub async fn must_end(&self) -> String {
        let nodes = select_all(self.nodes.iter().map(|node| Box::pin(node.must_end())));
        tokio::select! {
            reason = self.controller.must_end() => reason,
            (reason, ..) = nodes => reason,
        }
    }

    /// Stops the nodes one at a time, so that each can transfer leadership to those still running, and then the
    /// controller.
    pub async fn stop(self) {
        for node in self.nodes {
            node.stop(std::future::ready(())).await;
        }
        self.controller.stop().await;
    }
}

/// Binds the listeners of every node and returns the futures that start the nodes.
fn start_nodes(
    options: &StandaloneOptions,
    controllers: &[String],
    auth: &Auth,
) -> anyhow::Result<Vec<impl Future<Output = anyhow::Result<Node>> + use<>>> {
    let mut starting = Vec::new();
    // All nodes exit with this process, so the first node's address is the only one that clients need.
    let mut home_address = String::new();
    let clock = Arc::new(Clock::single_machine());
    for number in 1..=options.replicas {
        let node = format!("n{number}");
        let mut settings = Settings {
            data: options.data.join("nodes").join(&node),
            node: node.clone(),
            listen: options.listen.clone(),
            advertise: options.advertise.clone(),
            controllers: controllers.to_vec(),
            ports: if number == 1 {
                options.ports
            } else {
                Ports::chosen_by_system()
            },
            policy: options.policy,
            log: options.log,
            auth: auth.clone(),
            storage: options.tables.storage.clone(),
            backup: options.tables.backup.clone(),
            ..Settings::default()
        };
        let listeners = Listeners::bind(&settings)?;
        if number == 1 && options.replicas > 1 {
            let (host, port) = settings.client_address(listeners.ports()?.remoting);
            home_address = format!("{host}:{port}");
        }
        settings.home_address.clone_from(&home_address);
        let clock = clock.clone();
        starting.push(async move {
            Node::start_with(settings, listeners, clock)
                .await
                .with_context(|| format!("failed to start node {node}"))
        });
    }
    Ok(starting)
}

/// Builds the authentication settings. Uses a key file in the data directory unless the environment provides a key.
fn auth(options: &StandaloneOptions) -> anyhow::Result<Auth> {
    let mut auth = Auth {
        enabled: options.auth,
        ..Auth::default()
    };
    let own = options.data.join(KEY_FILE);
    if std::env::var_os(KEY_VARIABLE).is_none() {
        if options.auth {
            create_key_file(&own).with_context(|| own.display().to_string())?;
        }
        if own.exists() {
            auth.key_file = own;
        }
    }
    Ok(auth)
}

/// Maps a wildcard listen address to loopback.
fn local_host(listen: &str) -> &str {
    match listen {
        "0.0.0.0" => "127.0.0.1",
        "::" => "[::1]",
        other => other,
    }
}

#[derive(Serialize)]
struct PortsFile {
    #[serde(flatten)]
    first: BoundPorts,
    /// Every node's ports, by name.
    nodes: BTreeMap<String, BoundPorts>,
}

fn write_ports(directory: &Path, cluster: &Standalone) -> anyhow::Result<()> {
    let controller = cluster.controller.ports().controller;
    let nodes: BTreeMap<String, BoundPorts> = cluster
        .nodes
        .iter()
        .map(|node| (node.broker().node.clone(), node.ports()))
        .collect();
    let first = *nodes.values().next().context("cluster has no nodes")?;
    let first = BoundPorts { controller, ..first };
    write_ports_file(directory, &PortsFile { first, nodes }).context("failed to write ports.json")
}

/// Writes the `ports.json` of one process.
pub fn write_ports_of(directory: &Path, node: &str, ports: BoundPorts) -> io::Result<()> {
    write_ports_file(
        directory,
        &PortsFile {
            first: ports,
            nodes: BTreeMap::from([(node.to_owned(), ports)]),
        },
    )
}

fn write_ports_file(directory: &Path, ports: &PortsFile) -> io::Result<()> {
    write_durably(&directory.join("ports.json"), &serde_json::to_vec_pretty(ports)?)
}

#[cfg(test)]
impl StandaloneOptions {
    /// A new cluster on loopback, on free ports.
    fn for_test(data: PathBuf, groups: usize, replicas: usize) -> Self {
        flotilla_process::timeouts::relax();
        Self {
            cluster: None,
            data,
            groups,
            replicas,
            ports: Ports::chosen_by_system(),
            controller_port: 0,
            listen: "127.0.0.1".to_owned(),
            advertise: String::new(),
            policy: policy(),
            log: Log::default(),
            auth: false,
            tables: StorageTables::default(),
        }
    }
}

#[cfg(test)]
#[path = "support_test.rs"]
mod test_support;

#[cfg(test)]
#[path = "invariant_test.rs"]
mod invariant_test;

#[cfg(test)]
#[path = "tls_test.rs"]
mod tls_test;

#[cfg(test)]
#[path = "mod_test.rs"]
mod tests;
