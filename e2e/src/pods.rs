//! Emulates the pod lifecycle with real processes. Each runs from the container image on its own machine, with the
//! configuration that the chart renders. It has a stable name, and a new address after every start.
//!
//! The names come from `charts/tests/golden/default.yaml`. The test controls their DNS records, so that a record can
//! lag behind its pod.

mod names;
mod service;

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use names::Names;
use service::Service;
use tempfile::TempDir;

use crate::container::Image;
use crate::http::Http;
use crate::network::{Direction, Network};
use crate::ports::{ControllerPorts, Ports};
use crate::process::{Controller, Node, Process, READY};
use crate::wait;

/// What the chart renders without any value.
const RENDERED: &str = include_str!("../../charts/tests/golden/default.yaml");
/// The domain of the pods of a set, behind the name of the set.
const DOMAIN: &str = "messaging.svc.cluster.local";
/// What the chart calls things.
const NAME: &str = "mq-flotilla";
/// The broker name that routes show for the queues.
pub const QUEUE_NAME: &str = "mq-all";
/// Nodes and controllers of the chart.
const PODS: usize = 3;
/// The ports of the chart: every pod has its own network.
const PORTS: Ports = Ports {
    remoting: 10911,
    http: 9880,
    peer: 10912,
    name_server: 9876,
    grpc: 8081,
};
const CONTROLLER_PORTS: ControllerPorts = ControllerPorts {
    controller: 9878,
    http: 9880,
    name_server: 9876,
};
/// How long a pod may take to stop: `terminationGracePeriodSeconds` of the chart.
const GRACE: Duration = Duration::from_secs(60);

pub struct Pods {
    nodes: Vec<Node>,
    controllers: Vec<Controller>,
    image: Image,
    names: Names,
    service: Service,
    address: Ipv4Addr,
    births: usize,
    directory: TempDir,
    // The last: its machines go after the processes on them.
    network: Network,
}

impl Pods {
    /// Starts three controllers and three nodes. Returns once all are ready and every Raft group has a leader.
    pub fn start() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-pods-").tempdir()?;
        let image = Image::unpack(directory.path())?;
        let mut network = Network::new()?;
        let address = network.tester()?.address;
        let names = Names::serve(address)?;
        network.ask_for_names(address);
        let service = Service::serve(address, &[PORTS.name_server, PORTS.remoting], PORTS.http)?;
        names.set(&format!("{NAME}.{DOMAIN}"), address);
        for file in ["controller.toml", "broker.toml"] {
            let configuration = directory.path().join("configuration");
            fs::create_dir_all(&configuration)?;
            fs::write(configuration.join(file), rendered(file)?)?;
        }
        let mut pods = Self {
            nodes: Vec::new(),
            controllers: Vec::new(),
            image,
            names,
            service,
            address,
            births: 0,
            directory,
            network,
        };
        for number in 0..PODS {
            let controller = pods.bear("controller", number, CONTROLLER_PORTS)?;
            pods.controllers.push(controller);
            let node = pods.bear("node", number, PORTS)?;
            pods.nodes.push(node);
            pods.announce_controller(number);
            pods.announce(number);
        }
        pods.await_whole()?;
        Ok(pods)
    }

    /// A process on a machine that nobody has heard of, with the volume of its name.
    fn bear<P>(&mut self, set: &str, number: usize, ports: P) -> Result<Process<P>> {
        self.births += 1;
        let name = format!("{NAME}-{set}-{number}");
        let mut host = self.network.add(&format!("pod-{}", self.births))?;
        let volume = self.directory.path().join(&name);
        host.container = Some(
            self.image
                .container(&volume, &self.directory.path().join("configuration"))?,
        );
        let mut arguments = arguments(if set == "node" { "broker" } else { "controller" })?;
        // What the chart has in the pod's environment.
        arguments.push(format!("--node={name}"));
        arguments.push(format!("--advertise={}", domain_name(set, number)));
        if set == "node" {
            arguments.push(format!("--set=client_address={}", host.address));
            arguments.push(format!(
                "--set=grpc.address={}:{}",
                domain_name(set, number),
                PORTS.grpc
            ));
            arguments.push(format!("--set=home_address={NAME}.{DOMAIN}:{}", PORTS.remoting));
        }
        let mut process = Process::new(&name, host, ports, arguments, volume);
        process.launch()?;
        Ok(process)
    }

    /// Points a node's DNS name at its current address, and adds it to the service once it is ready.
    pub fn announce(&self, number: usize) {
        let address = self.nodes[number].host.address;
        self.names.set(&domain_name("node", number), address);
        self.service.add(address);
    }

    fn announce_controller(&self, number: usize) {
        let address = self.controllers[number].host.address;
        self.names.set(&domain_name("controller", number), address);
    }

    /// Kills a node and drops all packets to its address. Its DNS name still points there.
    pub fn lose(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        let machine = self.network.machine_at(node.host.address)?;
        let others = self.network.machines();
        let others: Vec<&str> = others
            .iter()
            .map(String::as_str)
            .filter(|other| *other != machine)
            .collect();
        self.network.cut(&machine, &others, Direction::Both)?;
        self.service.remove(node.host.address);
        node.kill()
    }

    /// Like [`Pods::lose`], for a controller.
    pub fn lose_controller(&mut self, number: usize) -> Result<()> {
        self.controllers[number].kill()
    }

    /// Deletes a node gracefully: no new connections, SIGTERM, and the chart's grace period.
    pub fn delete(&mut self, number: usize) -> Result<()> {
        self.service.remove(self.nodes[number].host.address);
        self.nodes[number].terminate_within(GRACE)
    }

    /// Requests a shutdown of the node and the controller with this number, as an upgrade does, without waiting.
    pub fn tell_to_stop(&self, number: usize) -> Result<()> {
        self.service.remove(self.nodes[number].host.address);
        self.nodes[number].tell_to_stop()?;
        self.controllers[number].tell_to_stop()
    }

    /// Returns the exit statuses of the node and the controller with this number, if they have exited.
    pub fn ended(&mut self, number: usize) -> Result<[Option<ExitStatus>; 2]> {
        Ok([self.nodes[number].ended()?, self.controllers[number].ended()?])
    }

    /// Waits until both have shut down gracefully.
    pub fn await_end(&mut self, number: usize) -> Result<()> {
        wait::until("an end in order", 2 * GRACE, || {
            let ended = self.ended(number)?;
            ensure!(ended.iter().flatten().all(ExitStatus::success), "ended with {ended:?}");
            Ok(ended.iter().all(Option::is_some).then_some(()))
        })?;
        self.nodes[number].bury()?;
        self.controllers[number].bury()?;
        Ok(())
    }

    /// Restarts a node at a new address. Its DNS name is not updated until [`Pods::announce`].
    pub fn replace(&mut self, number: usize) -> Result<()> {
        self.nodes[number] = self.bear("node", number, PORTS)?;
        Ok(())
    }

    /// Restarts a controller at a new address, and updates its DNS name.
    pub fn replace_controller(&mut self, number: usize) -> Result<()> {
        self.controllers[number] = self.bear("controller", number, CONTROLLER_PORTS)?;
        self.announce_controller(number);
        Ok(())
    }

    /// Temporarily removes a node's DNS name.
    pub fn forget_name(&self, number: usize) {
        self.names.remove(&domain_name("node", number));
    }

    /// Makes the DNS server stop responding.
    pub fn silence_names(&self) {
        self.names.fall_silent();
    }

    /// Waits until a node reports a leader other than `lost` for every Raft group.
    pub fn await_leaders_without(&self, number: usize, lost: usize, limit: Duration) -> Result<()> {
        let lost = &self.nodes[lost].name;
        wait::until("other leaders", limit, || {
            let leaders = self.nodes[number].http().leaders()?;
            let led = |leader: &Option<String>| leader.as_ref().is_some_and(|leader| leader != lost);
            ensure!(leaders.values().all(led), "there are {leaders:?}");
            Ok(Some(()))
        })
    }

    /// Returns an admin API client for a node.
    pub fn http(&self, number: usize) -> Http {
        self.nodes[number].http()
    }

    /// Returns the name server address for clients, which is that of the service.
    pub fn name_server(&self) -> String {
        format!("{}:{}", self.address, PORTS.name_server)
    }

    /// Returns a directory for the test's files.
    pub fn folder(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until all pods are ready and in the service, and all nodes agree on the leader of every Raft group.
    pub fn await_whole(&mut self) -> Result<()> {
        for controller in &mut self.controllers {
            controller.await_ready()?;
        }
        for node in &mut self.nodes {
            node.await_ready()?;
        }
        wait::until("a service of all nodes", READY, || {
            Ok((self.service.ready() == PODS).then_some(()))
        })?;
        wait::until("leaders that all nodes name", READY, || {
            let mut views = Vec::new();
            for node in &self.nodes {
                views.push(node.http().leaders()?);
            }
            views.dedup();
            ensure!(views.len() == 1, "there are {views:?}");
            Ok((views[0].len() == PODS && views[0].values().all(Option::is_some)).then_some(()))
        })
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("{}", node.log_tail());
            }
            for controller in &self.controllers {
                eprintln!("{}", controller.log_tail());
            }
        }
    }
}

fn domain_name(set: &str, number: usize) -> String {
    format!("{NAME}-{set}-{number}.{NAME}-{set}.{DOMAIN}")
}

/// With which the chart starts a kind of process.
fn arguments(kind: &str) -> Result<Vec<String>> {
    let item = |line: &str| {
        line.trim()
            .strip_prefix("- ")
            .map(|text| text.trim_matches('"').to_owned())
    };
    let lines = RENDERED.lines().skip_while(|line| line.trim() != format!("- {kind}"));
    let lines = lines.take_while(|line| line.trim() != "env:");
    let arguments: Vec<String> = lines.filter_map(item).collect();
    ensure!(!arguments.is_empty(), "the chart starts no {kind}");
    Ok(arguments)
}

/// A file of a ConfigMap among what the chart rendered.
fn rendered(file: &str) -> Result<String> {
    let begin = format!("  {file}: |\n");
    let (_, text) = RENDERED
        .split_once(&begin)
        .with_context(|| format!("the chart renders no {file}"))?;
    let lines = text
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with("    "));
    let lines = lines.map(|line| line.trim_start_matches("    "));
    Ok(lines.collect::<Vec<_>>().join("\n"))
}
