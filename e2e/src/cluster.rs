//! Runs a cluster of real controller and node processes, on free local ports or in a dedicated network.
//!
//! A [`Cluster`] owns a temporary directory (configuration, data, logs) and the processes that it starts; it never
//! kills any other process. On drop, the processes are killed and the directory is removed. If the test is failing, the
//! directory is kept and the tail of every log is printed.

mod configuration;
mod controllers;
mod groups;
mod nodes;
mod shape;
mod summaries;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use configuration::{controller_tables, node_tables};
pub use controllers::ControllerView;
use flotilla_bench::local::config::Config;
use flotilla_bench::local::process::OwnedChild;
pub use shape::Shape;
use tempfile::TempDir;

use crate::client::Client;
use crate::history::Dump;
use crate::host::Host;
use crate::http::Http;
use crate::network::Network;
use crate::ports::{ControllerPorts, Ports, Reserved};
use crate::process::{Controller, Node, Process, READY};
use crate::progress;
use crate::storage::Environment;
use crate::wait;

/// The name of every cluster started here, except standalone ones.
pub const CLUSTER_NAME: &str = "e2e";
/// The initial user's password when authentication is enabled. No process may reveal it.
pub const ADMINS_PASSWORD: &str = "admins-password";
/// The key that encrypts stored secrets. No process may reveal it.
pub const SECRETS_KEY: &str = "the-key-that-encrypts-secrets-in-tests";
/// How long a process that came to its end may take to be gone.
const DEAD: Duration = Duration::from_secs(20);
/// The Raft groups of a standalone cluster that is not told how many.
const STANDALONE_GROUPS: usize = 2;

/// The nodes and controllers of one cluster.
pub struct Cluster {
    directory: Option<TempDir>,
    shape: Shape,
    /// Added to the environment of every process.
    variables: Environment,
    controllers: Vec<Controller>,
    nodes: Vec<Node>,
    // After the processes that listen on them.
    ports: Reserved,
    // The last: its machines go after the processes on them.
    network: Option<Network>,
}

impl Cluster {
    /// Starts `nodes` broker processes and their controllers in the default [`Shape`]. Returns once all serve clients
    /// and all nodes agree on the leader of every Raft group.
    pub fn start(nodes: usize) -> Result<Self> {
        Shape::of(nodes).start()
    }

    /// Like [`Cluster::start`], for a test that kills nothing: a busy machine does not trigger elections.
    pub fn steady(nodes: usize) -> Result<Self> {
        Shape::of(nodes).steady_leaders().start()
    }

    pub(crate) fn of(shape: Shape, program: Option<&Path>, variables: Environment) -> Result<Self> {
        let mut cluster = Self::configured(shape, variables)?;
        if let Some(program) = program {
            cluster.controllers.iter_mut().for_each(|one| one.set_program(program));
            cluster.nodes.iter_mut().for_each(|one| one.set_program(program));
        }
        for controller in &mut cluster.controllers {
            controller.launch()?;
        }
        for node in &mut cluster.nodes {
            node.launch()?;
        }
        cluster.await_whole()?;
        Ok(cluster)
    }

    fn configured(shape: Shape, variables: Environment) -> Result<Self> {
        let mut cluster = Self {
            directory: Some(tempfile::Builder::new().prefix("flotilla-e2e-").tempdir()?),
            shape,
            variables,
            controllers: Vec::new(),
            nodes: Vec::new(),
            ports: Reserved::default(),
            network: shape.networked.then(Network::new).transpose()?,
        };
        cluster.add_controllers(shape.controllers)?;
        for _ in 0..shape.nodes {
            cluster.configure_node()?;
        }
        Ok(cluster)
    }

    /// Starts `flotilla standalone`, a whole cluster in one process, on ephemeral ports.
    pub fn standalone() -> Result<Self> {
        Self::standalone_on(|_| Ok(()), [])
    }

    /// Like [`Cluster::standalone`], with a cluster name.
    pub fn standalone_named(name: &str) -> Result<Self> {
        Self::standalone_with(&["--cluster", name], |_| Ok(()), [])
    }

    /// Like [`Cluster::standalone`], with the data that `put` writes into the given directory, and with these
    /// environment variables.
    pub fn standalone_on(
        put: impl FnOnce(&Path) -> Result<()>,
        environment: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self> {
        Self::standalone_with(&[], put, environment)
    }

    /// Like [`Cluster::standalone_on`], with more flags.
    pub fn standalone_with(
        flags: &[&str],
        put: impl FnOnce(&Path) -> Result<()>,
        environment: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-e2e-").tempdir()?;
        let data = directory.path().join("standalone");
        put(&data)?;
        let arguments = ["standalone", "--ports", "0", "--data"].map(str::to_owned).into_iter();
        let arguments = arguments.chain([data.display().to_string()]);
        let arguments = arguments.chain(flags.iter().copied().map(str::to_owned)).collect();
        let mut node = Process::new("n1", Host::loopback(), Ports::default(), arguments, data);
        node.set_environment(environment);
        node.launch()?;
        node.ports = wait::until("ports.json", READY, || {
            let ended = node.ended()?;
            ensure!(ended.is_none(), "standalone ended: {ended:?}");
            let file = node.data().join("ports.json");
            if file.exists() {
                serde_json::from_slice(&fs::read(file)?)
                    .map(Some)
                    .context("read ports.json")
            } else {
                Ok(None)
            }
        })?;
        let mut cluster = Self {
            directory: Some(directory),
            shape: Shape::of(1).groups_per_node(STANDALONE_GROUPS),
            variables: Vec::new(),
            controllers: Vec::new(),
            nodes: vec![node],
            ports: Reserved::default(),
            network: None,
        };
        cluster.await_whole()?;
        Ok(cluster)
    }

    /// Configures more controllers without starting them. Their `peers` are all controllers; no other configuration changes.
    pub fn add_controllers(&mut self, count: usize) -> Result<()> {
        let mut places: Vec<(String, Host, ControllerPorts)> = Vec::new();
        for number in (self.controllers.len() + 1..).take(count) {
            let name = format!("c{number}");
            let host = self.host(&name)?;
            places.push((name, host, self.ports.controller()?));
        }
        let earlier = self.controllers.iter().map(|one| (&one.name, &one.host, &one.ports));
        let peers: Vec<String> = earlier
            .chain(places.iter().map(|(name, host, ports)| (name, host, ports)))
            .map(|(name, host, ports)| format!("{name}={}:{}", host.address, ports.controller))
            .collect();
        for (name, host, ports) in places {
            let data = self.folder().join(&name);
            let config = Config {
                name: &name,
                data: &data,
                listen: Some(host.address),
                tables: &controller_tables(&self.shape),
            };
            let arguments = config.write_controller(CLUSTER_NAME, ports, &peers)?;
            let mut controller = Process::new(&name, host, ports, arguments, data);
            controller.set_environment(self.environment());
            self.controllers.push(controller);
        }
        Ok(())
    }

    fn configure_node(&mut self) -> Result<()> {
        let name = format!("n{}", self.nodes.len() + 1);
        let (data, ports) = (self.folder().join(&name), self.ports.node()?);
        let host = self.host(&name)?;
        let arguments = self.configure_ports(&name, &host, ports)?;
        let mut node = Process::new(&name, host, ports, arguments, data);
        node.set_environment(self.environment());
        let zone = Shape::zone_of(self.nodes.len()).to_owned();
        node.add_environment(self.shape.zoned.then_some(("FLOTILLA_ZONE", zone)));
        self.nodes.push(node);
        Ok(())
    }

    /// Returns the variables that set the secrets key and, if required, enable authentication, and those of the test.
    fn environment(&self) -> Vec<(&'static str, String)> {
        let access = match self.shape.auth {
            true => users(true),
            false => vec![secrets_key()],
        };
        [access, self.variables.clone()].concat()
    }

    /// Writes a node's configuration; returns what its process is started with.
    fn configure_ports(&self, name: &str, host: &Host, ports: Ports) -> Result<Vec<String>> {
        let controllers = self.controllers.iter();
        let controllers: Vec<String> = controllers
            .map(|controller| format!("{}:{}", controller.host.address, controller.ports.controller))
            .collect();
        let config = Config {
            name,
            data: &self.folder().join(name),
            listen: Some(host.address),
            tables: &node_tables(&self.shape),
        };
        config.write_node(ports, &controllers)
    }

    /// Assigns new ports to a stopped node, like a machine that returns with another address.
    pub fn readdress(&mut self, number: usize) -> Result<()> {
        let node = &self.nodes[number];
        ensure!(!node.is_running(), "{} runs", node.name);
        let ports = self.ports.node()?;
        self.configure_ports(&node.name, &node.host, ports)?;
        self.nodes[number].ports = ports;
        Ok(())
    }

    /// The machine that a process gets.
    fn host(&mut self, name: &str) -> Result<Host> {
        match &mut self.network {
            Some(network) => network.add(name),
            None => Ok(Host::loopback()),
        }
    }

    /// Starts another node and returns its index once it serves clients. Its new Raft groups may not have leaders yet;
    /// see [`Cluster::leaders`].
    pub fn add_node(&mut self) -> Result<usize> {
        self.configure_node()?;
        let place = self.nodes.len() - 1;
        self.nodes[place].launch()?;
        self.nodes[place].await_ready()?;
        Ok(place)
    }

    /// Returns the nodes, `n1` first.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the nodes mutably.
    pub fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// Returns the controllers, `c1` first. Empty for a standalone cluster, whose controller is embedded.
    pub fn controllers(&self) -> &[Controller] {
        &self.controllers
    }

    /// Returns the controllers mutably.
    pub fn controllers_mut(&mut self) -> &mut [Controller] {
        &mut self.controllers
    }

    /// Returns the number of nodes, running or not.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns whether the cluster has no nodes.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the index of the node with this name.
    pub fn place(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    /// Returns the name server addresses of all nodes, formatted for official clients.
    pub fn name_servers(&self) -> String {
        let addresses: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("{}:{}", node.host.address, node.ports.name_server))
            .collect();
        addresses.join(";")
    }

    /// Returns an admin API client for a node.
    pub fn http(&self, number: usize) -> Http {
        self.nodes[number].http()
    }

    /// Opens a remoting connection to a node, authenticated as the initial user if there is one.
    pub fn client(&self, number: usize) -> Result<Client> {
        let mut client = Client::stall_tolerant(self.remoting(number))?;
        if let Some((user, password)) = self.nodes[number].first_user() {
            client.sign_in(user, password);
        }
        Ok(client)
    }

    /// Reads a whole topic through a node, and starts again on a new connection after an error.
    pub fn await_dump(&self, node: usize, topic: &str, queues: u32, limit: Duration) -> Result<Dump> {
        wait::until(&format!("node {node} serves all messages"), limit, || {
            self.client(node)?.dump(topic, queues).map(Some)
        })
    }

    /// Returns the remoting address of a node.
    pub fn remoting(&self, number: usize) -> SocketAddr {
        let node = &self.nodes[number];
        SocketAddr::from((node.host.address, node.ports.remoting))
    }

    /// Returns the cluster's network, if its [`Shape`] has one.
    pub fn network(&self) -> Result<&Network> {
        self.network.as_ref().context("this cluster has no network of its own")
    }

    /// Returns a directory for the test's files, which is kept if the test fails.
    pub fn folder(&self) -> &Path {
        self.directory.as_ref().map_or_else(|| Path::new("."), TempDir::path)
    }

    /// Returns whether a node was started and has not been stopped by the test.
    pub fn is_running(&self, number: usize) -> bool {
        self.nodes[number].is_running()
    }

    /// Arms a fail point: the first process that reaches it crashes. See the broker's `fail_point.rs`.
    pub fn arm(&self, point: &str) -> Result<()> {
        self.put_fail_point(point, "")
    }

    /// Arms a fail point: the first process that reaches it pauses for 100 ms.
    pub fn arm_pause(&self, point: &str) -> Result<()> {
        self.put_fail_point(point, "pause")
    }

    fn put_fail_point(&self, point: &str, what: &str) -> Result<()> {
        let directory = self.nodes[0].fail_points();
        std::fs::create_dir_all(&directory)?;
        // Found whole or not at all.
        let unseen = directory.join("next.tmp");
        std::fs::write(&unseen, what)?;
        std::fs::rename(unseen, directory.join(point))?;
        Ok(())
    }

    /// Ends a condition that [`Cluster::arm`] set.
    pub fn disarm(&self, condition: &str) -> Result<()> {
        Ok(std::fs::remove_file(self.nodes[0].fail_points().join(condition))?)
    }

    /// Returns whether a fail point is still armed.
    pub fn is_armed(&self, point: &str) -> bool {
        self.nodes[0].fail_points().join(point).exists()
    }

    /// Reaps the processes that exited on their own, and returns their names.
    pub fn bury(&mut self) -> Result<Vec<String>> {
        let mut dead = Vec::new();
        for node in &mut self.nodes {
            dead.extend(node.bury()?);
        }
        for controller in &mut self.controllers {
            dead.extend(controller.bury()?);
        }
        Ok(dead)
    }

    /// Waits until a process has crashed at the armed fail point. Returns the names of the dead processes.
    pub fn await_death(&mut self, point: &str, limit: Duration) -> Result<Vec<String>> {
        wait::until(&format!("some process dies at {point}"), limit, || {
            Ok((!self.is_armed(point)).then_some(()))
        })?;
        wait::until("a dead process", DEAD, || {
            let dead = self.bury()?;
            Ok((!dead.is_empty()).then_some(dead))
        })
    }

    /// Restarts every stopped process with its data and ports, and waits until all are ready.
    pub fn launch_all(&mut self) -> Result<()> {
        self.launch_stopped()?;
        self.await_ready()
    }

    /// Launches all processes that do not run, without waiting for them. Nodes go first, so that they register together.
    pub fn launch_stopped(&mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|node| !node.is_running()) {
            node.launch()?;
        }
        let controllers = self.controllers.iter_mut();
        for controller in controllers.filter(|controller| !controller.is_running()) {
            controller.launch()?;
        }
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.nodes[number].kill()
    }

    /// Kills all running nodes at once with SIGKILL. The controllers keep running.
    pub fn kill_all(&mut self) -> Result<()> {
        end_together(self.nodes.iter_mut().filter_map(Process::give_up))
    }

    /// Kills all running controllers at once with SIGKILL. The nodes keep running.
    pub fn kill_controllers(&mut self) -> Result<()> {
        end_together(self.controllers.iter_mut().filter_map(Process::give_up))
    }

    /// Kills all running processes at once with SIGKILL.
    pub fn kill_everything(&mut self) -> Result<()> {
        let controllers = self.controllers.iter_mut().filter_map(Process::give_up);
        end_together(controllers.chain(self.nodes.iter_mut().filter_map(Process::give_up)))
    }

    /// Shuts a node down gracefully. Fails unless it exits successfully.
    pub fn terminate(&mut self, number: usize) -> Result<()> {
        self.nodes[number].terminate()
    }

    /// Pauses a node until [`Cluster::resume`].
    pub fn pause(&self, number: usize) -> Result<()> {
        self.nodes[number].pause()
    }

    /// Resumes a paused node.
    pub fn resume(&self, number: usize) -> Result<()> {
        self.nodes[number].resume()
    }

    /// Deletes all data of a node. The node must be stopped.
    pub fn wipe(&self, number: usize) -> Result<()> {
        self.nodes[number].wipe()
    }

    /// Restarts a stopped node with its data and ports.
    pub fn launch(&mut self, number: usize) -> Result<()> {
        self.nodes[number].launch()
    }

    /// Restarts the nodes one at a time with a memory limit of `bytes`; see [`MemoryGroup`](crate::memory_group).
    pub fn limit_memory(&mut self, bytes: u64) -> Result<()> {
        for number in 0..self.nodes.len() {
            self.nodes[number].limit_memory(bytes)?;
            self.restart(number)?;
        }
        Ok(())
    }

    /// Waits until every running process is ready: nodes serve clients, and controllers have joined their Raft group.
    pub fn await_ready(&mut self) -> Result<()> {
        for controller in &mut self.controllers {
            controller.await_ready()?;
        }
        for node in &mut self.nodes {
            node.await_ready()?;
        }
        Ok(())
    }

    /// Waits until a running node is ready.
    pub fn await_node(&mut self, number: usize) -> Result<()> {
        self.nodes[number].await_ready()
    }

    /// Waits until every running process is ready, all running nodes agree on the leader of every Raft group and, if a
    /// quorum of controllers is running, all nodes have reached the leading controller.
    pub fn await_whole(&mut self) -> Result<()> {
        self.await_ready()?;
        self.leaders()?;
        let running = self.controllers.iter().filter(|controller| controller.is_running());
        if 2 * running.count() > self.controllers.len() {
            self.await_controllers()?;
        }
        Ok(())
    }
}

/// Ends processes that this one started; all are told before any is waited for.
fn end_together(children: impl Iterator<Item = OwnedChild>) -> Result<()> {
    let mut children: Vec<OwnedChild> = children.collect();
    // None is left behind because of another.
    let killed: Vec<_> = children.iter_mut().map(|child| child.kill()).collect();
    let gone: Vec<_> = children.iter_mut().map(|child| child.wait()).collect();
    killed.into_iter().collect::<io::Result<()>>().context("kill")?;
    gone.into_iter()
        .collect::<io::Result<Vec<_>>>()
        .context("wait for the killed process")?;
    Ok(())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A test that returns an error does not panic, so its logs are not kept.
        let of_nodes = self.nodes.iter_mut().filter_map(Process::failure);
        for failure in of_nodes.chain(self.controllers.iter_mut().filter_map(Process::failure)) {
            // Captured, and shown only if the test fails: some tests expect a process to exit.
            eprintln!("{failure}");
        }
        // Pending writes must finish before the directory is removed or kept.
        let _ = self.kill_everything();
        let of_nodes = self.nodes.iter().find_map(Process::violation);
        let violation = of_nodes.or_else(|| self.controllers.iter().find_map(Process::violation));
        if (std::thread::panicking() || violation.is_some())
            && let Some(directory) = self.directory.take()
        {
            let path = directory.keep();
            let controllers = self.controllers.iter().map(Process::log_tail);
            for tail in controllers.chain(self.nodes.iter().map(Process::log_tail)) {
                progress::line(tail);
            }
            progress::line(format!("data and logs stay in {}", path.display()));
        }
        assert!(std::thread::panicking() || violation.is_none(), "{violation:?}");
    }
}

/// Returns the environment variables that create the initial user and, if `enabled`, require authentication.
pub fn users(enabled: bool) -> Vec<(&'static str, String)> {
    vec![
        ("FLOTILLA_AUTH_ENABLED", enabled.to_string()),
        ("FLOTILLA_USER", "admin".to_owned()),
        ("FLOTILLA_PASSWORD", ADMINS_PASSWORD.to_owned()),
        secrets_key(),
    ]
}

/// All processes of a cluster need the same.
fn secrets_key() -> (&'static str, String) {
    ("FLOTILLA_AUTH_KEY", SECRETS_KEY.to_owned())
}
