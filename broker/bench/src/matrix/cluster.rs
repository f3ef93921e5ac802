//! Runs a local benchmark cluster: controllers and three nodes as child processes on loopback, in a dedicated data
//! directory.
//!
//! All ports are chosen before the first start, so a restarted node keeps its addresses. Dropping the cluster kills all
//! processes.

mod backup;
mod compaction;
mod groups;
mod io;
mod light_queues;
mod links;
pub(super) mod tiering;

use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flotilla_api::http::RaftGroup;
use flotilla_client::trust::Trust;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::security;
use crate::RunArgs;
use crate::cpu::resident_bytes;
use crate::failover::{FailoverArgs, send_one_by_one};
use crate::stream::BlockingStream;
use crate::target::{BenchTarget, TargetArgs};

/// Number of nodes in every cluster.
pub(super) const NODES: usize = 3;
/// Below the ephemeral port range.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
const PORTS_PER_NODE: u16 = 6;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval while a refill or a restore runs. Faster polls would take CPU time from it.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a wiped node may take to catch up.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(600);
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);
/// The Raft group whose leader the failover rows target.
const RAFT_GROUP: &str = "g1";
const CONTROLLERS_MAX: usize = 3;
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
    /// The subcommand that starts the process.
    role: &'static str,
    config: PathBuf,
    name_server: u16,
    http: u16,
    /// `None` for a controller.
    remoting: Option<u16>,
    grpc: Option<u16>,
    process: Option<Child>,
}

impl ServerProcess {
    fn spawn(&mut self, program: &Path, directory: &Path) -> anyhow::Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(directory.join(format!("{}.log", self.name)))?;
        let child = Command::new(program)
            .args([self.role, "--config"])
            .arg(&self.config)
            .env(THREADS, threads())
            .envs(security::environment())
            // The only bucket is this tool's own, on loopback.
            .envs([("AWS_ACCESS_KEY_ID", "bench"), ("AWS_SECRET_ACCESS_KEY", "bench")])
            .envs([("AWS_SESSION_TOKEN", ""), ("NO_PROXY", "127.0.0.1")])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("failed to start {}", self.name))?;
        self.process = Some(child);
        Ok(())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.process.take() {
            child.kill().context("failed to kill process")?;
            child.wait().context("failed to wait for killed process")?;
        }
        Ok(())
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
        let base = free_ports(PORTS_PER_NODE * (NODES + CONTROLLERS_MAX) as u16)?;
        let port = |index: usize, offset: u16| base + index as u16 * PORTS_PER_NODE + offset;
        let controllers: Vec<(String, u16)> = (0..setup.controllers)
            .map(|index| (format!("c{}", index + 1), port(NODES + index, 4)))
            .collect();
        let peers: Vec<String> = controllers
            .iter()
            .map(|(name, port)| format!("\"{name}=127.0.0.1:{port}\""))
            .collect();
        for (index, (name, controller)) in controllers.iter().enumerate() {
            let (name_server, http) = (port(NODES + index, 0), port(NODES + index, 1));
            let text = format!(
                "node = \"{name}\"\ndata = \"{}\"\ncluster = \"flotilla-bench\"\npeers = [{}]\n\n\
                 [ports]\ncontroller = {controller}\nname_server = {name_server}\nhttp = {http}\n\n\
                 [policy]\nreplicas = {NODES}\ngroups = {}\nauto_create_topics = true\n",
                self.directory.join(name).display(),
                peers.join(", "),
                setup.groups,
            );
            let node = self.write_config(name, "controller", &text, name_server, http)?;
            self.controllers.push(node);
        }
        let addresses: Vec<String> = controllers
            .iter()
            .map(|(_, port)| format!("\"127.0.0.1:{port}\""))
            .collect();
        for index in 0..NODES {
            let name = format!("n{}", index + 1);
            let (name_server, http) = (port(index, 0), port(index, 1));
            let text = format!(
                "node = \"{name}\"\ndata = \"{}\"\ncontrollers = [{}]\n\n\
                 [ports]\nname_server = {name_server}\nhttp = {http}\nremoting = {}\npeer = {}\ngrpc = {}\n\n\
                 [log]\nflush = \"{}\"\n\n[policy]\nleave_seconds = 0\n",
                self.directory.join(&name).display(),
                addresses.join(", "),
                port(index, 5),
                port(index, 4),
                port(index, 2),
                setup.flush.as_str(),
            );
            let node = self.write_config(&name, "broker", &text, name_server, http)?;
            self.nodes.push(ServerProcess {
                remoting: Some(port(index, 5)),
                grpc: Some(port(index, 2)),
                ..node
            });
        }
        Ok(())
    }

    fn write_config(
        &self,
        name: &str,
        role: &'static str,
        text: &str,
        name_server: u16,
        http: u16,
    ) -> anyhow::Result<ServerProcess> {
        let config = self.directory.join(format!("{name}.toml"));
        let text = text.to_owned() + &security::settings(&self.directory)?;
        std::fs::write(&config, text).with_context(|| format!("failed to write {}", config.display()))?;
        Ok(ServerProcess {
            name: name.to_owned(),
            role,
            config,
            name_server,
            http,
            remoting: None,
            grpc: None,
            process: None,
        })
    }

    /// Returns the process ids of the running nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes
            .iter()
            .filter_map(|node| node.process.as_ref().map(Child::id))
            .collect()
    }

    /// Returns the name server address of a node.
    pub(super) fn name_server(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[index].name_server)
    }

    /// Returns the remoting address of a node.
    pub(super) fn remoting(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[index].remoting.unwrap_or_default())
    }

    /// Returns the gRPC address of a node.
    pub(super) fn grpc(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[index].grpc.unwrap_or_default())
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
                self.change(0, "PUT", &path, &document.to_string())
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
        let run = RunArgs {
            duration: 0.0,
            warmup: 0.0,
            timeout: 1000,
            pids: Vec::new(),
            json: None,
            quiet: true,
        };
        let args = FailoverArgs {
            target: target_args,
            size: 128,
            request_timeout: 1000,
            run,
        };
        let deadline = Instant::now() + Duration::from_secs(2);
        let (_, acks) = send_one_by_one(&args, &target, &|acks| acks.count() > 0 || Instant::now() > deadline)?;
        ensure!(acks.count() > 0, "no acknowledgement");
        Ok(())
    }

    /// Fetches the status of the Raft group from a node.
    fn raft_group(&self, index: usize) -> anyhow::Result<RaftGroup> {
        Ok(serde_json::from_slice(&http_get(
            self.nodes[index].http,
            &format!("/v1/groups/{RAFT_GROUP}"),
        )?)?)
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
        let body = http_get(self.nodes[0].http, "/v1/cluster")?;
        let mut groups = serde_json::from_slice::<flotilla_api::http::Cluster>(&body)?.groups;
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
        self.nodes.iter().try_for_each(|node| {
            let text = std::fs::read_to_string(&node.config)?;
            let text = text.replace("[log]\n", &format!("[log]\nfile_bytes = {bytes}\n"));
            Ok(std::fs::write(&node.config, text)?)
        })
    }

    /// Returns the Raft id of the replica on node `index`, as reported by node `observer`.
    pub(super) fn replica_of(&self, observer: usize, index: usize) -> anyhow::Result<u64> {
        let member = self.member(observer, index)?;
        member["replica"]
            .as_u64()
            .context("Raft group member has no replica id")
    }

    /// Waits until a node has a replica other than `before` that is a voter and has all committed entries.
    pub(super) fn wait_for_new_voter(&self, observer: usize, index: usize, before: u64) -> anyhow::Result<()> {
        wait_for(
            "the wiped node to become a voter",
            REJOIN_TIMEOUT,
            COPY_POLL_INTERVAL,
            || {
                let member = self.member(observer, index)?;
                let is_new = member["replica"].as_u64().is_some_and(|replica| replica != before);
                ensure!(is_new && member["role"] == "follower", "its replica is {member}");
                Ok(())
            },
        )?;
        self.wait_until_caught_up()
    }

    fn member(&self, observer: usize, index: usize) -> anyhow::Result<Value> {
        let path = format!("/v1/groups/{RAFT_GROUP}");
        let group: Value = serde_json::from_slice(&http_get(self.nodes[observer].http, &path)?)?;
        let members = group["members"]
            .as_array()
            .context("Raft group status has no members")?;
        let name = self.nodes[index].name.as_str();
        // A lost replica may still be listed next to its replacement.
        let newest = members.iter().filter(|member| member["node"] == name);
        let newest = newest.max_by_key(|member| member["replica"].as_u64());
        newest.cloned().context("the node has no replica")
    }

    /// Returns the Raft group that owns a queue.
    pub(super) fn owner(&self, topic: &str, queue: u32) -> anyhow::Result<String> {
        let path = format!("/v1/topics/{topic}/queues");
        let document: Value = serde_json::from_slice(&http_get(self.nodes[0].http, &path)?)?;
        let owner = document["queues"][queue as usize]["group"].as_str();
        Ok(owner
            .context("queue list does not name the queue's Raft group")?
            .to_owned())
    }

    /// Moves a queue to a Raft group. Returns the move's status document and its duration.
    pub(super) fn move_queue(&self, topic: &str, queue: u32, group: &str) -> anyhow::Result<(Value, Duration)> {
        let path = format!("/v1/topics/{topic}/queues/{queue}/move?wait=1s");
        let start = Instant::now();
        let response = http(
            self.nodes[0].http,
            "POST",
            &path,
            &format!("{{\"group\": \"{group}\"}}"),
        )?;
        let taken = start.elapsed();
        let moved: Value = serde_json::from_slice(body_of(&response)?)?;
        ensure!(
            moved["state"] == "done",
            "failed to move queue {queue} to {group}: {moved}"
        );
        Ok((moved, taken))
    }

    /// Deletes all data of a node. The node must be stopped.
    pub(super) fn wipe(&self, index: usize) -> anyhow::Result<()> {
        let directory = self.directory.join(&self.nodes[index].name);
        std::fs::remove_dir_all(&directory).with_context(|| format!("failed to wipe {}", directory.display()))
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
                node.spawn(&self.program, &self.directory)?;
            }
        }
        Ok(())
    }

    /// Returns the index of the leading controller, as reported by the first node.
    pub(super) fn leading_controller(&self) -> anyhow::Result<usize> {
        wait_for("a controller leader", START_TIMEOUT, POLL_INTERVAL, || {
            let status: flotilla_api::http::Cluster =
                serde_json::from_slice(&http_get(self.nodes[0].http, "/v1/cluster")?)?;
            let leader = status
                .controllers
                .into_iter()
                .find(|one| one.leader)
                .map(|one| one.node);
            let index = self
                .controllers
                .iter()
                .position(|one| Some(&one.name) == leader.as_ref());
            index.context("no controller leads")
        })
    }

    /// Kills a controller with SIGKILL.
    pub(super) fn kill_controller(&mut self, index: usize) -> anyhow::Result<()> {
        self.controllers[index].kill()
    }

    /// Creates a topic through a node. Returns whether it was created.
    pub(super) fn create_topic(&self, index: usize, topic: &str, queues: u32) -> anyhow::Result<bool> {
        let body = format!("{{\"queues\": {queues}}}");
        let status = http_status(self.nodes[index].http, "PUT", &format!("/v1/topics/{topic}"), &body)?;
        Ok(status == 201)
    }

    /// Sends a request to a node, and fails unless it succeeds.
    fn change(&self, index: usize, method: &str, path: &str, body: &str) -> anyhow::Result<()> {
        let status = http_status(self.nodes[index].http, method, path, body)?;
        ensure!(status / 100 == 2, "{method} {path} returned status {status}");
        Ok(())
    }

    pub(super) fn create_consumer_group(&self, group: &str) -> anyhow::Result<()> {
        self.change(0, "PUT", &format!("/v1/consumer-groups/{group}"), "{}")
    }

    pub(super) fn delete_topic(&self, topic: &str) -> anyhow::Result<()> {
        self.change(0, "DELETE", &format!("/v1/topics/{topic}"), "")
    }

    /// Transfers leadership of the Raft group to the given node.
    pub(super) fn transfer_leader(&self, index: usize) -> anyhow::Result<()> {
        let (node, path) = (&self.nodes[index], format!("/v1/groups/{RAFT_GROUP}/leader"));
        let status = http_status(node.http, "POST", &path, &format!("{{\"node\": \"{}\"}}", node.name))?;
        ensure!(status == 200, "leadership transfer failed with HTTP status {status}");
        Ok(())
    }

    /// Shuts a node down gracefully.
    pub(super) fn terminate(&mut self, index: usize) -> anyhow::Result<()> {
        if let Some(mut child) = self.nodes[index].process.take() {
            let pid = Pid::from_raw(child.id() as i32).context("invalid process id")?;
            kill_process(pid, Signal::TERM).context("failed to send SIGTERM to node")?;
            child.wait().context("failed to wait for node to exit")?;
        }
        Ok(())
    }

    /// Returns the resident memory of each running node, in bytes.
    pub(super) fn resident(&self) -> Vec<u64> {
        self.pids().into_iter().filter_map(resident_bytes).collect()
    }

    /// Pauses (SIGSTOP) or resumes (SIGCONT) a node.
    pub(super) fn pause(&self, index: usize, paused: bool) -> anyhow::Result<()> {
        let child = self.nodes[index].process.as_ref().context("node is not running")?;
        let pid = Pid::from_raw(child.id() as i32).context("invalid process id")?;
        kill_process(pid, if paused { Signal::STOP } else { Signal::CONT }).context("failed to signal node")
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // Best effort: errors cannot be reported from `drop`.
        let _ = self.kill_all();
        for controller in &mut self.controllers {
            let _ = controller.kill();
        }
        if self.remove_directory {
            let _ = std::fs::remove_dir_all(&self.directory);
        }
    }
}

/// Repeats `check` until it succeeds. Returns its last error if that takes longer than `timeout`.
fn wait_for<T>(
    what: &str,
    timeout: Duration,
    interval: Duration,
    mut check: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(interval),
            outcome => return outcome.with_context(|| format!("timed out waiting for {what}")),
        }
    }
}

/// Returns the first of `count` consecutive free ports.
fn free_ports(count: u16) -> anyhow::Result<u16> {
    let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let offset = (std::process::id() as u16).wrapping_mul(count) % (PORTS.end - PORTS.start);
    (0..100u16)
        .map(|attempt| PORTS.start + (offset.wrapping_add(attempt * count)) % (PORTS.end - PORTS.start - count))
        .find(|base| (0..count).all(|offset| free(base + offset)))
        .context("no free ports")
}

/// Sends a GET request and returns the response body.
fn http_get(port: u16, path: &str) -> anyhow::Result<Vec<u8>> {
    let response = http(port, "GET", path, "")?;
    ensure!(
        response.starts_with(b"HTTP/1.1 200"),
        "GET {path} did not return status 200"
    );
    Ok(body_of(&response)?.to_vec())
}

fn body_of(response: &[u8]) -> anyhow::Result<&[u8]> {
    let end = response
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .context("HTTP response header is incomplete")?;
    Ok(&response[end + 4..])
}

/// Sends a request and returns the response status.
fn http_status(port: u16, method: &str, path: &str, body: &str) -> anyhow::Result<u16> {
    let response = http(port, method, path, body)?;
    let status = response.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok());
    status
        .and_then(|digits| digits.parse().ok())
        .context("HTTP response has no status line")
}

fn http(port: u16, method: &str, path: &str, body: &str) -> anyhow::Result<Vec<u8>> {
    http_within(HTTP_TIMEOUT, port, method, path, body)
}

fn http_within(timeout: Duration, port: u16, method: &str, path: &str, body: &str) -> anyhow::Result<Vec<u8>> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut stream = BlockingStream::connect(address, HTTP_TIMEOUT)?;
    stream.socket.set_read_timeout(Some(timeout))?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{}Content-Type: application/json\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        security::authorization(),
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response)
}
