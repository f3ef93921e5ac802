//! Runs the processes of a simulated cluster with realistic settings, and restarts them when they exit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use flotilla_broker::config::controller::{BalanceReplicas, ControllerPolicy, ControllerPorts};
use flotilla_broker::config::{ControllerSettings, Flush, Log, Policy, Ports, Settings, StorageTables};
use flotilla_broker::{ControllerListeners, ControllerProcess, Listeners, Node, Options};
use flotilla_controller::protocol::{BootstrapMember, BootstrapRecord};
use flotilla_group_simulator::random::Random;
use flotilla_process::volume::{Owner, Role, Volume, new_id};
use flotilla_virtual_os::mounts;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use crate::machines::Machines;
use crate::process::Process;
use crate::trace::Trace;
use crate::wires::Wires;

/// Number of the first controller; nodes count from 1.
pub const CONTROLLERS_FROM: u16 = 50;
/// Number of the only node of a second cluster, the source of links.
pub const SOURCE: u16 = SmallSite::SECOND.node;
/// Number of the process in which all clients run.
pub const CLIENTS: u16 = 90;
/// Numbers of the controllers that a cluster starts with.
pub const CONTROLLERS: Range<u16> = CONTROLLERS_FROM..CONTROLLERS_FROM + 3;
/// Ports of one process.
const PORTS_EACH: u16 = 100;
/// Ports of process 0, which has none.
const PORTS_FROM: u16 = 10_000;
/// Small files, so that logs roll.
const LOG_FILE_BYTES: u64 = 64 << 10;

/// Another cluster, with one node and one controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SmallSite {
    name: &'static str,
    /// The node's number. The controller has the next one.
    pub node: u16,
}

impl SmallSite {
    /// The other side of links.
    pub const SECOND: Self = Self {
        name: "second",
        node: 40,
    };
    /// A copy that is restored beside the main cluster.
    pub const DRILL: Self = Self {
        name: "drill",
        node: 42,
    };

    /// Returns the numbers of the node and the controller.
    pub fn processes(self) -> [u16; 2] {
        [self.node, self.node + 1]
    }
}

/// The process that listens on a port.
fn owner(port: u16) -> u16 {
    (port - PORTS_FROM) / PORTS_EACH
}

const fn port(process: u16, service: u16) -> u16 {
    PORTS_FROM + process * PORTS_EACH + service
}

/// Returns the process of a node name such as `n2` or a controller name such as `c1`.
pub fn process_number(name: &Value) -> anyhow::Result<u16> {
    let split = name.as_str().and_then(|name| name.split_at_checked(1));
    let (kind, number) = split.with_context(|| format!("not a process name: {name}"))?;
    Ok(number.parse::<u16>()? + if kind == "c" { CONTROLLERS_FROM - 1 } else { 0 })
}

/// Returns the remoting port of a node.
pub const fn remoting_port(node: u16) -> u16 {
    port(node, 11)
}

/// Returns the name server port of a process.
pub const fn name_server_port(process: u16) -> u16 {
    port(process, 76)
}

/// Returns the admin API port of a process.
pub const fn http_port(process: u16) -> u16 {
    port(process, 80)
}

/// The nodes that a cluster starts with, and how its replicas are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub nodes: u16,
    /// Whether the nodes are in [zones](zone_of).
    pub has_zones: bool,
    pub balance: BalanceReplicas,
    /// The size of each node's disk, or `None` if it never fills.
    pub disk_bytes: Option<u64>,
}

impl Layout {
    /// Returns the layout with default settings.
    pub const fn of(nodes: u16) -> Self {
        let (has_zones, balance) = (false, BalanceReplicas::Auto);
        Self {
            nodes,
            has_zones,
            balance,
            disk_bytes: None,
        }
    }
}

/// Returns the zone of a node in a cluster that has zones.
pub fn zone_of(node: u16) -> &'static str {
    ["c", "a", "b"][usize::from(node % 3)]
}

pub struct Cluster {
    /// All processes.
    pub machines: Machines,
    /// The network between the processes.
    pub wires: Wires,
    /// The event trace.
    pub trace: Trace,
    /// Number of nodes, including the absent ones.
    pub nodes: u16,
    /// The nodes that nothing starts.
    pub absent: BTreeSet<u16>,
    /// The controllers that run, and that the settings of the processes list from now on.
    pub controllers: Vec<u16>,
    layout: Layout,
    /// The policy of the nodes that start from now on.
    pub policy: Policy,
    /// The log settings of the nodes that start from now on.
    pub log: Log,
    /// The policy of the controllers that start from now on.
    pub controller_policy: ControllerPolicy,
    /// The settings of storage, backup and restore of the processes that start from now on.
    pub tables: StorageTables,
    /// Whether the controllers that start from now on have `restore.nodes` set to the first node.
    pub rebuilds_controllers: bool,
    /// Processes that ended by themselves, with the reason.
    ended: Arc<Mutex<BTreeMap<u16, String>>>,
    /// Tell processes to stop that were not told yet.
    stops: BTreeMap<u16, Arc<Notify>>,
    directory: PathBuf,
}

impl Cluster {
    /// Starts a cluster that stores its data in `directory`, which it empties and makes the working directory.
    pub fn new(layout: Layout, directory: &Path, trace: Trace, random: &Random) -> io::Result<Self> {
        let nodes = layout.nodes;
        // A killed simulator leaves its files to the next one that gets its process id.
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir_all(directory)?;
        std::env::set_current_dir(directory)?;
        let wires = Wires::new(random.fork(), owner);
        let network = Process::new(0, "network", None, random.fork())?;
        let mut processes = vec![network];
        let named = (1..=nodes).map(|number| (number, format!("n{number}")));
        let controllers = CONTROLLERS.map(|number| (number, controller_name(number)));
        let all = named.chain(controllers).chain([(CLIENTS, "clients".to_owned())]);
        for (number, name) in all {
            let disk_bytes = layout.disk_bytes.filter(|_| number <= nodes);
            processes.push(Process::new(number, &name, disk_bytes, random.fork())?);
        }
        let mut cluster = Self {
            machines: Machines::new(processes, random.fork()),
            wires: wires.clone(),
            trace,
            nodes,
            absent: BTreeSet::new(),
            controllers: CONTROLLERS.collect(),
            layout,
            policy: Policy {
                // Delays of a few seconds then wait on disk, and shorter ones in memory.
                delay_memory_seconds: 1,
                leave_seconds: 0,
                ..Policy::default()
            },
            log: Log {
                file_bytes: LOG_FILE_BYTES,
                ..Log::default()
            },
            controller_policy: ControllerPolicy {
                replicas: 3,
                groups_per_node: 1,
                balance_replicas: layout.balance,
                ..ControllerPolicy::default()
            },
            tables: StorageTables::default(),
            rebuilds_controllers: false,
            ended: Arc::default(),
            stops: BTreeMap::new(),
            directory: directory.to_owned(),
        };
        cluster.machines.process(0).start(async move {
            if let Err(error) = wires.carry().await {
                panic!("the simulated network failed: {error}");
            }
        })?;
        cluster.machines.process(CLIENTS).start(std::future::pending())?;
        cluster.start_all(cluster.servers())?;
        Ok(cluster)
    }

    /// Returns the numbers of the nodes that are not absent.
    pub fn present_nodes(&self) -> Vec<u16> {
        (1..=self.nodes).filter(|node| !self.absent.contains(node)).collect()
    }

    /// Returns the numbers of those nodes and of the controllers.
    pub fn servers(&self) -> Vec<u16> {
        [self.present_nodes(), self.controllers.clone()].concat()
    }

    /// Labels the empty volumes of the stopped controllers as a release with this feature level does when it bootstraps.
    pub fn bootstrap_at(&mut self, feature_level: u32) -> anyhow::Result<()> {
        let mut record = BootstrapRecord {
            cluster: ControllerSettings::default().cluster,
            id: new_id(),
            members: BTreeMap::new(),
            feature_level,
        };
        let mut volumes = Vec::new();
        for (number, replica) in CONTROLLERS.zip(1..) {
            let (role, name) = (Role::Controller, controller_name(number));
            let volume = Volume::open(&self.machines.process(number).volume.data(), &Owner { role, name })?;
            let member = BootstrapMember {
                replica,
                volume: volume.id().to_owned(),
                address: controller_address(number),
            };
            record.members.insert(controller_name(number), member);
            volumes.push(volume);
        }
        Ok(volumes
            .iter_mut()
            .try_for_each(|volume| volume.set_bootstrap(record.clone()))?)
    }

    /// Returns the links from and to a process, except those of clients.
    pub fn links_of(&self, process: u16) -> Vec<(u16, u16)> {
        let others = self.servers().into_iter().filter(|other| *other != process);
        others.flat_map(|other| [(process, other), (other, process)]).collect()
    }

    /// Starts those of the processes that are stopped.
    pub fn start_all(&mut self, numbers: impl IntoIterator<Item = u16>) -> io::Result<()> {
        numbers.into_iter().try_for_each(|number| self.start(number))
    }

    /// Resumes the nodes and controllers that are paused, and starts those that are stopped.
    pub fn revive_servers(&mut self) -> io::Result<()> {
        for number in self.servers() {
            self.machines.process(number).paused_until = None;
            self.start(number)?;
        }
        Ok(())
    }

    /// Starts a stopped process, unless it is absent.
    pub fn start(&mut self, number: u16) -> io::Result<()> {
        let is_removed = number >= CONTROLLERS_FROM && !self.controllers.contains(&number);
        let process = self.machines.process(number);
        if process.lives() || is_removed || self.absent.contains(&number) {
            return Ok(());
        }
        let (name, directory) = (process.name.clone(), process.volume.data());
        self.trace.add(&name, "starts");
        let ended = self.ended.clone();
        let trace = self.trace.clone();
        let end = move |reason: String| {
            trace.add(&name, format!("ends by itself: {reason}"));
            ended.lock().insert(number, reason);
        };
        let stop = Arc::new(Notify::new());
        self.stops.insert(number, stop.clone());
        let StorageTables {
            storage,
            backup,
            restore,
        } = self.tables.clone();
        if number < CONTROLLERS_FROM {
            let settings = Settings {
                controllers: self.controllers.iter().copied().map(controller_address).collect(),
                storage,
                backup,
                zone: if self.layout.has_zones {
                    zone_of(number).to_owned()
                } else {
                    String::new()
                },
                ..node_settings(number, directory, self.policy, self.log)
            };
            process.start(async move { end(run_node(settings, &stop).await) })
        } else {
            let peer = |number: &u16| format!("{}={}", controller_name(*number), controller_address(*number));
            let mut settings = ControllerSettings {
                peers: self.controllers.iter().map(peer).collect(),
                storage,
                backup,
                restore,
                policy: self.controller_policy.clone(),
                ..controller_settings(number, directory)
            };
            if self.rebuilds_controllers {
                settings.restore.nodes = vec![format!("127.0.0.1:{}", port(1, 12))];
            }
            process.start(async move { end(run_controller(settings, &stop).await) })
        }
    }

    /// Starts one more node.
    pub fn add_node(&mut self) -> io::Result<()> {
        self.nodes += 1;
        let name = format!("n{}", self.nodes);
        self.machines
            .process_or_new(self.nodes, &name, self.layout.disk_bytes)?;
        self.start(self.nodes)
    }

    /// Starts one more controller, with a name that none had before.
    pub fn add_controller(&mut self) -> io::Result<()> {
        let known = self.machines.processes.iter().map(|process| process.number);
        let number = known.filter(|number| *number < CLIENTS).max().unwrap_or_default() + 1;
        self.machines.process_or_new(number, &controller_name(number), None)?;
        self.controllers.push(number);
        self.start(number)
    }

    /// Starts the stopped processes of another cluster. It exists only in the runs that call this.
    pub fn start_site(&mut self, site: SmallSite, tables: &StorageTables) -> io::Result<()> {
        let ([node, controller], name) = (site.processes(), site.name);
        let address = controller_address(controller);
        let process = self.machines.process_or_new(controller, &format!("{name}-c1"), None)?;
        if !process.lives() {
            let mut settings = ControllerSettings {
                cluster: name.to_owned(),
                peers: vec![format!("c1={address}")],
                ports: controller_ports(controller),
                storage: tables.storage.clone(),
                restore: tables.restore.clone(),
                ..controller_settings(CONTROLLERS_FROM, process.volume.data())
            };
            settings.policy.replicas = 1;
            let trace = self.trace.clone();
            process.start(async move { trace.add(name, run_controller(settings, &Notify::new()).await) })?;
        }
        let process = self.machines.process_or_new(node, &format!("{name}-n{node}"), None)?;
        if !process.lives() {
            self.trace.add(&process.name, "starts");
            let log = Log {
                flush: Flush::Sync,
                ..self.log
            };
            let settings = Settings {
                controllers: vec![address],
                storage: tables.storage.clone(),
                ..node_settings(node, process.volume.data(), self.policy, log)
            };
            let trace = self.trace.clone();
            process.start(async move { trace.add(name, run_node(settings, &Notify::new()).await) })?;
        }
        Ok(())
    }

    /// Kills processes and empties their disks.
    pub fn wipe(&mut self, processes: &[u16]) -> io::Result<()> {
        for number in processes {
            self.kill(*number, false)?;
            let process = self.machines.process(*number);
            self.trace.add(&process.name, "loses its disk");
            process.volume.erase()?;
            // Otherwise data that a cut has held up would still arrive.
            self.wires.reset(*number);
        }
        Ok(())
    }

    /// Shuts a process down gracefully, as for an upgrade. [`Cluster::supervise`] restarts it.
    pub fn stop(&mut self, number: u16) {
        let name = &self.machines.process(number).name;
        self.trace.add(name, "is told to stop");
        if let Some(stop) = self.stops.remove(&number) {
            stop.notify_one();
        }
    }

    /// Kills the processes that are still shutting down, as a supervisor eventually does.
    pub fn end_stopping(&mut self) -> io::Result<()> {
        for number in self.servers() {
            if !self.stops.contains_key(&number) {
                self.kill(number, false)?;
            }
        }
        Ok(())
    }

    /// Kills a process immediately.
    pub fn kill(&mut self, number: u16, power_loss: bool) -> io::Result<()> {
        let process = self.machines.process(number);
        if process.lives() {
            let how = if power_loss { "loses power" } else { "is killed" };
            self.trace.add(&process.name, how);
            process.kill(power_loss)?;
        }
        self.ended.lock().remove(&number);
        Ok(())
    }

    /// Kills several processes at the same moment.
    pub fn kill_all(&mut self, numbers: impl IntoIterator<Item = u16>, power_loss: bool) -> io::Result<()> {
        numbers.into_iter().try_for_each(|number| self.kill(number, power_loss))
    }

    /// Restarts the processes that exited, as a supervisor does. Returns their exit reasons.
    pub fn supervise(&mut self) -> io::Result<Vec<String>> {
        let ended = std::mem::take(&mut *self.ended.lock());
        for number in ended.keys() {
            self.kill(*number, false)?;
            self.start(*number)?;
        }
        Ok(ended.into_values().collect())
    }

    /// Runs a task in the client process until it finishes or `timeout` expires.
    pub fn ask<T: Send + 'static>(
        &mut self,
        timeout: Duration,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let answer = Arc::new(Mutex::new(None));
        let told = answer.clone();
        self.machines.process(CLIENTS).spawn(async move {
            let answer = task.await;
            *told.lock() = Some(answer);
        });
        let step = Duration::from_millis(50);
        let mut waited = Duration::ZERO;
        while answer.lock().is_none() && waited < timeout {
            self.machines.run_for(step);
            waited += step;
        }
        answer.lock().take()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.machines.processes {
            process.end();
        }
        // Leftovers do no harm: `new` removes them.
        let volumes = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        for volume in volumes.filter(|_| self.layout.disk_bytes.is_some()) {
            let _ = mounts::unmount(&volume.path());
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Why a process ended that was told to.
const STOPPED: &str = "stopped in order";

async fn run_node(settings: Settings, stop: &Notify) -> String {
    let listeners = match Listeners::bind(&settings) {
        Ok(listeners) => listeners,
        Err(error) => return error.to_string(),
    };
    match Node::start(settings, listeners).await {
        Ok(node) => tokio::select! {
            reason = node.must_end() => reason,
            () = stop.notified() => {
                node.stop(std::future::pending()).await;
                STOPPED.to_owned()
            }
        },
        Err(error) => format!("{error:#}"),
    }
}

async fn run_controller(settings: ControllerSettings, stop: &Notify) -> String {
    let listeners = match ControllerListeners::bind(&settings, true) {
        Ok(listeners) => listeners,
        Err(error) => return format!("{error:#}"),
    };
    let policy = settings.policy.shared();
    match ControllerProcess::start(Options { settings, policy }, listeners).await {
        Ok(controller) => tokio::select! {
            reason = controller.must_end() => reason,
            () = stop.notified() => {
                controller.stop().await;
                STOPPED.to_owned()
            }
        },
        Err(error) => format!("{error:#}"),
    }
}

/// Returns the name of the controller with this process number.
pub fn controller_name(number: u16) -> String {
    format!("c{}", number - CONTROLLERS_FROM + 1)
}

fn controller_address(number: u16) -> String {
    format!("127.0.0.1:{}", port(number, 78))
}

fn node_settings(number: u16, data: PathBuf, policy: Policy, log: Log) -> Settings {
    Settings {
        node: format!("n{number}"),
        data,
        ports: Ports {
            remoting: remoting_port(number),
            http: http_port(number),
            grpc: port(number, 81),
            peer: port(number, 12),
            name_server: name_server_port(number),
        },
        log,
        policy,
        ..Settings::default()
    }
}

fn controller_ports(number: u16) -> ControllerPorts {
    ControllerPorts {
        controller: port(number, 78),
        http: http_port(number),
        name_server: name_server_port(number),
    }
}

fn controller_settings(number: u16, data: PathBuf) -> ControllerSettings {
    ControllerSettings {
        node: controller_name(number),
        data,
        ports: controller_ports(number),
        ..ControllerSettings::default()
    }
}
