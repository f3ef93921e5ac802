//! Runs a local benchmark cluster: controllers and three nodes as child processes on loopback, in a dedicated data
//! directory.
//!
//! All ports are chosen before the first start, so a restarted node keeps its addresses. Dropping the cluster kills all
//! processes.

mod backup;
mod compaction;
mod groups;
mod http;
mod io;
mod links;
pub(super) mod tiering;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flotilla_api::http::{Cluster, Member, RaftGroup, Role};
use flotilla_client::trust::Trust;
use serde_json::{Value, json};

use self::http::AdminApi;
use super::security;
use crate::RunArgs;
use crate::failover::{FailoverArgs, send_one_by_one};
use crate::local::config::{self, Config};
use crate::local::ports::{Ports, Reserved};
use crate::local::process::{self, OwnedChild};
use crate::local::wait::wait_for;
use crate::target::{BenchTarget, TargetArgs};

/// Number of nodes in every cluster.
pub(super) const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval while a refill or a restore runs. Faster polls would take CPU time from it.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a wiped node may take to catch up.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The Raft group whose leader the failover rows target.
const RAFT_GROUP: &str = "g1";
/// Environment variable that sets a node's worker threads. Defaults to the number of CPUs.
const THREADS: &str = "TOKIO_WORKER_THREADS";

/// Whether nodes fsync before they acknowledge a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushMode {
    Sync,
    Async,
}

impl FlushMode {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            FlushMode::Sync => "sync",
            FlushMode::Async => "async",
        }
    }
}

/// The cluster configuration that a row needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClusterSetup {
    pub(super) flush: FlushMode,
    /// Number of Raft groups, each with a replica on every node.
    pub(super) groups: usize,
    pub(super) controllers: usize,
    /// Whether the cluster is backed up, to a directory beside its data.
    pub(super) backup: bool,
}

struct ServerProcess {
    name: String,
    data: PathBuf,
    arguments: Vec<String>,
    api: AdminApi,
    process: Option<OwnedChild>,
}

impl ServerProcess {
    fn new(config: &Config<'_>, arguments: Vec<String>, http: u16) -> Self {
        Self {
            name: config.name.to_owned(),
            data: config.data.to_owned(),
            arguments,
            api: AdminApi { port: http },
            process: None,
        }
    }

    fn spawn(&mut self, program: &Path) -> anyhow::Result<()> {
        let mut command = Command::new(program);
        command
            .args(&self.arguments)
            .env(THREADS, threads())
            .envs(security::environment())
            // The only bucket is this tool's own, on loopback.
            .envs([("AWS_ACCESS_KEY_ID", "bench"), ("AWS_SECRET_ACCESS_KEY", "bench")])
            .envs([("AWS_SESSION_TOKEN", ""), ("NO_PROXY", "127.0.0.1")]);
        let child = OwnedChild::spawn(&mut command, process::open_log(&self.data.with_extension("log"))?);
        self.process = Some(child.with_context(|| format!("failed to start {}", self.name))?);
        Ok(())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        self.process
            .take()
            .map_or(Ok(()), |mut child| process::kill(&mut child))
    }

    fn wipe(&self) -> anyhow::Result<()> {
        std::fs::remove_dir_all(&self.data).with_context(|| format!("failed to wipe {}", self.data.display()))
    }

    /// Changes the configuration file for the next start.
    fn edit_config(&self, edit: impl FnOnce(String) -> String) -> anyhow::Result<()> {
        let file = config::file_of(&self.data);
        let edited = std::fs::read_to_string(&file).and_then(|text| std::fs::write(&file, edit(text)));
        edited.with_context(|| format!("failed to write {}", file.display()))
    }
}

/// Returns a node's share of this machine's CPUs, unless the environment overrides it.
fn threads() -> OsString {
    std::env::var_os(THREADS).unwrap_or_else(|| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        (processors / NODES).max(1).to_string().into()
    })
}

/// A running cluster.
pub(super) struct LocalCluster {
    program: PathBuf,
    directory: PathBuf,
    remove_directory: bool,
    controllers: Vec<ServerProcess>,
    nodes: Vec<ServerProcess>,
    node_ports: Vec<Ports>,
    reserved: Reserved,
}

impl LocalCluster {
    /// Starts three empty nodes. Also returns the time until the first message was acknowledged.
    pub(super) fn start(
        program: Option<&Path>,
        directory: Option<&Path>,
        setup: ClusterSetup,
    ) -> anyhow::Result<(LocalCluster, Duration)> {
        let program = match program {
            Some(program) => program.to_path_buf(),
            None => std::env::current_exe().context("failed to locate the current executable")?,
        };
        // Numbered, because `--folder` keeps the data of earlier clusters.
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let name = format!("flotilla-bench-{}-{number}", std::process::id());
        let parent = directory.map_or_else(std::env::temp_dir, Path::to_path_buf);
        let directory_given = directory.is_some();
        let directory = parent.join(name);
        std::fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
        let mut cluster = LocalCluster {
            program,
            controllers: Vec::new(),
            nodes: Vec::new(),
            node_ports: Vec::new(),
            reserved: Reserved::default(),
            directory,
            remove_directory: !directory_given,
        };
        cluster.write_configurations(setup)?;
        if setup.backup {
            cluster.configure_backup()?;
        }
        let start = Instant::now();
        cluster.start_missing()?;
        cluster.create_load_user()?;
        cluster.wait_for_ack()?;
        Ok((cluster, start.elapsed()))
    }

    fn write_configurations(&mut self, setup: ClusterSetup) -> anyhow::Result<()> {
        let tls = security::settings(&self.directory)?;
        let (mut controllers, mut addresses, mut peers) = (Vec::new(), Vec::new(), Vec::new());
        for number in 1..=setup.controllers {
            let (name, ports) = (format!("c{number}"), self.reserved.controller()?);
            addresses.push(format!("127.0.0.1:{}", ports.controller));
            peers.push(format!("{name}=127.0.0.1:{}", ports.controller));
            controllers.push((name, ports));
        }
        let (groups, flush) = (setup.groups, setup.flush.as_str());
        for (name, ports) in controllers {
            let config = Config {
                name: &name,
                data: &self.directory.join(&name),
                listen: None,
                tables: &format!("[policy]\nreplicas = {NODES}\ngroups = {groups}\nauto_create_topics = true\n{tls}"),
            };
            let arguments = config.write_controller("flotilla-bench", ports, &peers)?;
            self.controllers
                .push(ServerProcess::new(&config, arguments, ports.http));
        }
        for number in 1..=NODES {
            let (name, ports) = (format!("n{number}"), self.reserved.node()?);
            let config = Config {
                name: &name,
                data: &self.directory.join(&name),
                listen: None,
                tables: &format!("[log]\nflush = \"{flush}\"\n\n[policy]\nleave_seconds = 0\n{tls}"),
            };
            let arguments = config.write_node(ports, &addresses)?;
            self.nodes.push(ServerProcess::new(&config, arguments, ports.http));
            self.node_ports.push(ports);
        }
        Ok(())
    }

    fn api(&self, index: usize) -> &AdminApi {
        &self.nodes[index].api
    }

    /// Returns the process ids of the running nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes
            .iter()
            .filter_map(|node| node.process.as_deref().map(Child::id))
            .collect()
    }

    /// Returns the name server address of a node.
    pub(super) fn name_server(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.node_ports[index].name_server)
    }

    /// Returns the remoting address of a node.
    pub(super) fn remoting(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.node_ports[index].remoting)
    }

    /// Returns the gRPC address of a node.
    pub(super) fn grpc(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.node_ports[index].grpc)
    }

    /// Returns an `address` of each node, beginning with the leader, so that every run forwards the same share of sends.
    pub(super) fn addresses_from_leader(&self, address: fn(&Self, usize) -> String) -> anyhow::Result<Vec<String>> {
        let leader = self.leader()?;
        Ok((0..NODES).map(|next| address(self, (leader + next) % NODES)).collect())
    }

    /// Returns target options for `topic` that use the given node as name server.
    pub(super) fn target(&self, topic: &str, index: usize) -> TargetArgs {
        TargetArgs {
            name_server: self.name_server(index),
            topic: topic.to_owned(),
            create_topic: Some(8),
            queues: None,
            address: Vec::new(),
            trust: Trust::default(),
        }
    }

    /// Creates the load user. Until then only the initial user has any permissions.
    fn create_load_user(&self) -> anyhow::Result<()> {
        for (path, document) in security::load_user() {
            wait_for("the load user", START_TIMEOUT, POLL_INTERVAL, || {
                self.api(0).change("PUT", &path, &document.to_string())
            })?;
        }
        Ok(())
    }

    /// Waits until a message is acknowledged.
    pub(super) fn wait_for_ack(&self) -> anyhow::Result<()> {
        let what = format!("an acknowledged message; see the logs in {}", self.directory.display());
        wait_for(&what, START_TIMEOUT, POLL_INTERVAL, || self.send_probe())
    }

    fn send_probe(&self) -> anyhow::Result<()> {
        let mut target_args = self.target("first", 0);
        target_args.create_topic = None;
        let target = BenchTarget::discover(&target_args)?;
        let args = FailoverArgs {
            target: target_args,
            size: 128,
            request_timeout: 1000,
            run: RunArgs::unmeasured(0.0),
        };
        let deadline = Instant::now() + Duration::from_secs(2);
        let (_, acks) = send_one_by_one(&args, &target, &|acks| acks.count() > 0 || Instant::now() > deadline)?;
        ensure!(acks.count() > 0, "no acknowledgement");
        Ok(())
    }

    /// Fetches the status of the Raft group from a node.
    fn raft_group(&self, index: usize) -> anyhow::Result<RaftGroup> {
        self.api(index).get(&format!("/v1/groups/{RAFT_GROUP}"))
    }

    /// Returns the index of the leader, according to the reachable node with the highest term.
    pub(super) fn leader(&self) -> anyhow::Result<usize> {
        wait_for("a leader", START_TIMEOUT, POLL_INTERVAL, || {
            let running = (0..NODES).filter(|index| self.nodes[*index].process.is_some());
            let groups = running.filter_map(|index| self.raft_group(index).ok());
            let leader = groups.max_by_key(|group| group.term).and_then(|group| group.leader);
            let index = self.nodes.iter().position(|node| Some(&node.name) == leader.as_ref());
            index.context("no node reports one")
        })
    }

    /// Waits until every replica has all committed entries.
    pub(super) fn wait_until_caught_up(&self) -> anyhow::Result<()> {
        wait_for("the replicas to catch up", START_TIMEOUT, POLL_INTERVAL, || {
            let group = self.raft_group(self.leader()?)?;
            let current = group
                .members
                .iter()
                .filter(|member| member.matched_index >= group.committed_index);
            ensure!(
                group.members.len() == NODES && current.count() == NODES,
                "a replica lags"
            );
            for index in 0..NODES {
                self.raft_group(index)?.leader.context("a node knows no leader")?;
            }
            Ok(())
        })
    }

    /// Returns the terms of all Raft groups, ordered by group name.
    pub(super) fn terms(&self) -> anyhow::Result<Vec<u64>> {
        let mut groups = self.api(0).get::<Cluster>("/v1/cluster")?.groups;
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(groups.iter().map(|group| group.term).collect())
    }

    /// Returns the size of the Raft group's log in bytes, as reported by a node.
    pub(super) fn log_bytes(&self, index: usize) -> anyhow::Result<u64> {
        let log = self.raft_group(index)?.commitlog;
        Ok(log.max_offset - log.min_offset)
    }

    /// Returns the offset at which the Raft group's log begins.
    pub(super) fn log_start(&self) -> anyhow::Result<u64> {
        Ok(self.raft_group(0)?.commitlog.min_offset)
    }

    /// Sets the size of the nodes' log files, from their next start on.
    pub(super) fn configure_log_files(&self, bytes: u64) -> anyhow::Result<()> {
        let edit = |text: String| text.replace("[log]\n", &format!("[log]\nfile_bytes = {bytes}\n"));
        self.nodes.iter().try_for_each(|node| node.edit_config(edit))
    }

    /// Returns the Raft id of the replica on node `index`, as reported by node `observer`.
    pub(super) fn replica_of(&self, observer: usize, index: usize) -> anyhow::Result<u64> {
        Ok(self.member(observer, index)?.replica)
    }

    /// Waits until a node has a replica other than `before` that is a voter and has all committed entries.
    pub(super) fn wait_for_new_voter(&self, observer: usize, index: usize, before: u64) -> anyhow::Result<()> {
        wait_for(
            "the wiped node to become a voter",
            REJOIN_TIMEOUT,
            COPY_POLL_INTERVAL,
            || {
                let member = self.member(observer, index)?;
                ensure!(
                    member.replica != before && member.role == Role::Follower,
                    "its replica is {member:?}"
                );
                Ok(())
            },
        )?;
        self.wait_until_caught_up()
    }

    fn member(&self, observer: usize, index: usize) -> anyhow::Result<Member> {
        let members = self.raft_group(observer)?.members.into_iter();
        let own = members.filter(|member| member.node == self.nodes[index].name);
        // A lost replica may still be listed next to its replacement.
        own.max_by_key(|member| member.replica)
            .context("the node has no replica")
    }

    /// Returns the status of each queue of a topic.
    fn queues(&self, topic: &str) -> anyhow::Result<Vec<Value>> {
        let mut document: Value = self.api(0).get(&format!("/v1/topics/{topic}/queues"))?;
        serde_json::from_value(document["queues"].take()).context("the topic has no queues")
    }

    /// Returns the Raft group that owns a queue.
    pub(super) fn owner(&self, topic: &str, queue: u32) -> anyhow::Result<String> {
        let queues = self.queues(topic)?;
        let owner = queues.get(queue as usize).and_then(|queue| queue["group"].as_str());
        Ok(owner
            .context("queue list does not name the queue's Raft group")?
            .to_owned())
    }

    /// Moves a queue to a Raft group. Returns the move's status document and its duration.
    pub(super) fn move_queue(&self, topic: &str, queue: u32, group: &str) -> anyhow::Result<(Value, Duration)> {
        let path = format!("/v1/topics/{topic}/queues/{queue}/move?wait=1s");
        let start = Instant::now();
        let response = self
            .api(0)
            .call("POST", &path, &json!({ "group": group }).to_string())?;
        let taken = start.elapsed();
        let moved: Value = serde_json::from_str(&response.body)?;
        ensure!(
            moved["state"] == "done",
            "failed to move queue {queue} to {group}: {moved}"
        );
        Ok((moved, taken))
    }

    /// Deletes all data of a node. The node must be stopped.
    pub(super) fn wipe(&self, index: usize) -> anyhow::Result<()> {
        self.nodes[index].wipe()
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.nodes[index].kill()
    }

    /// Kills all nodes with SIGKILL.
    pub(super) fn kill_all(&mut self) -> anyhow::Result<()> {
        (0..NODES).try_for_each(|index| self.kill(index))
    }

    /// Starts the processes that are not running.
    pub(super) fn start_missing(&mut self) -> anyhow::Result<()> {
        for node in self.controllers.iter_mut().chain(&mut self.nodes) {
            if node.process.is_none() {
                node.spawn(&self.program)?;
            }
        }
        Ok(())
    }

    /// Starts the processes that are not running, and lets all replicas catch up. Returns the seconds from the start to
    /// the first acknowledgement.
    pub(super) fn seconds_to_recover(&mut self) -> anyhow::Result<f64> {
        let start = Instant::now();
        self.start_missing()?;
        self.wait_for_ack()?;
        let taken = start.elapsed().as_secs_f64();
        self.wait_until_caught_up()?;
        Ok(taken)
    }

    /// Like [`Self::seconds_to_recover`], after a graceful shutdown of all nodes.
    pub(super) fn seconds_to_restart(&mut self) -> anyhow::Result<f64> {
        self.terminate_all()?;
        self.seconds_to_recover()
    }

    /// Returns the index of the leading controller, as reported by the first node.
    pub(super) fn leading_controller(&self) -> anyhow::Result<usize> {
        wait_for("a controller leader", START_TIMEOUT, POLL_INTERVAL, || {
            let status: Cluster = self.api(0).get("/v1/cluster")?;
            let leader = status.controllers.iter().find(|one| one.leader).map(|one| &one.node);
            let index = self.controllers.iter().position(|one| Some(&one.name) == leader);
            index.context("no controller leads")
        })
    }

    /// Kills a controller with SIGKILL.
    pub(super) fn kill_controller(&mut self, index: usize) -> anyhow::Result<()> {
        self.controllers[index].kill()
    }

    /// Creates a topic that must not exist yet.
    pub(super) fn create_topic(&self, topic: &str, settings: &Value) -> anyhow::Result<()> {
        let status = self
            .api(0)
            .call("PUT", &format!("/v1/topics/{topic}"), &settings.to_string())?
            .status;
        ensure!(status == 201, "creating {topic} returned status {status}");
        Ok(())
    }

    pub(super) fn create_consumer_group(&self, group: &str) -> anyhow::Result<()> {
        self.api(0).change("PUT", &format!("/v1/consumer-groups/{group}"), "{}")
    }

    pub(super) fn delete_topic(&self, topic: &str) -> anyhow::Result<()> {
        self.api(0).change("DELETE", &format!("/v1/topics/{topic}"), "")
    }

    /// Transfers leadership of the Raft group to the given node.
    pub(super) fn transfer_leader(&self, index: usize) -> anyhow::Result<()> {
        let (node, path) = (&self.nodes[index], format!("/v1/groups/{RAFT_GROUP}/leader"));
        let status = node
            .api
            .call("POST", &path, &json!({ "node": node.name }).to_string())?
            .status;
        ensure!(status == 200, "leadership transfer failed with HTTP status {status}");
        Ok(())
    }

    /// Shuts the nodes down gracefully, one after the other.
    pub(super) fn terminate_all(&mut self) -> anyhow::Result<()> {
        for mut child in self.nodes.iter_mut().filter_map(|node| node.process.take()) {
            process::tell_to_stop(&child)?;
            child.wait().context("failed to wait for node to exit")?;
        }
        Ok(())
    }

    /// Pauses (SIGSTOP) or resumes (SIGCONT) a node.
    pub(super) fn pause(&self, index: usize, paused: bool) -> anyhow::Result<()> {
        let child = self.nodes[index].process.as_ref().context("node is not running")?;
        if paused {
            process::pause(child)
        } else {
            process::resume(child)
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // Kills the processes, so that none writes to the directory any more.
        self.nodes.clear();
        self.controllers.clear();
        if self.remove_directory {
            // Best effort: errors cannot be reported from `drop`.
            let _ = std::fs::remove_dir_all(&self.directory);
        }
    }
}
