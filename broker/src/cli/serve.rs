//! Implements `flotilla standalone`, `controller start`, `node start` and `validate`.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use clap::builder::BoolishValueParser;
use flotilla_config::controller::ControllerPorts;
use flotilla_config::load::{Loadable, is_controller_config, load_unfinished, read_text, to_toml, variables_set};
use flotilla_config::{
    ControllerSettings, Log, Overrides, Ports, Settings, StorageLocation, StorageTables, advertise_fault, load,
    node_name_fault,
};
use flotilla_node::{BoundPorts, Listeners, Node};
use flotilla_process::threads::Threads;
use flotilla_process::{log_queue, memory, open_files};
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::signals::ShutdownSignals;
use crate::controller::{ControllerListeners, ControllerProcess, Options};
use crate::standalone::{self, Standalone};

/// Time limit for leadership transfers and closing during shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a process waits for its standard output to take the announcement that it is ready.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The only setting outside [`StorageTables`] that `standalone` reads from the environment.
const AUTH_VARIABLE: &str = "FLOTILLA_AUTH_ENABLED";

/// Run a complete cluster in one process.
#[derive(Debug, Args)]
pub struct StandaloneArgs {
    /// Data directory of the cluster.
    #[arg(long, value_name = "DIR", default_value = "flotilla-data")]
    data: PathBuf,
    /// Cluster name, such as DefaultCluster, which RocketMQ examples use. Stored in the data directory; a new cluster
    /// defaults to `flotilla`.
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Number of Raft groups. The queues of a topic are spread across them.
    #[arg(long, value_name = "N", default_value_t = 2)]
    groups: usize,
    /// Number of nodes: 1, 3 or 5. Each has a replica of every Raft group.
    #[arg(long, value_name = "R", default_value_t = 1)]
    replicas: usize,
    /// Use OS-assigned ports and write them to DIR/ports.json (only 0 is accepted). By default, the first node uses the
    /// standard ports.
    #[arg(long, value_name = "0", value_parser = clap::value_parser!(u16).range(0..=0))]
    ports: Option<u16>,
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    listen: String,
    /// Host name or address to advertise to clients instead of the listen address.
    #[arg(long, value_name = "HOST", default_value = "")]
    advertise: String,
    /// Require authentication. The initial user is taken from FLOTILLA_USER and FLOTILLA_PASSWORD.
    #[arg(long, env = AUTH_VARIABLE, value_parser = BoolishValueParser::new())]
    auth: bool,
    /// Back up continuously to this directory, or to s3://BUCKET/PREFIX. The variables FLOTILLA_STORAGE_…,
    /// FLOTILLA_BACKUP_… and FLOTILLA_RESTORE_… set the other keys of those tables.
    #[arg(long, value_name = "DIR")]
    storage: Option<String>,
    /// Restore the backup of this cluster from the storage. Ignored if the data directory already holds a cluster.
    #[arg(long, value_name = "CLUSTER_ID")]
    restore: Option<String>,
    /// The restore point: an id, or an RFC 3339 time. By default, the latest.
    #[arg(long, value_name = "POINT")]
    restore_point: Option<String>,
}

/// Configuration sources of a node or a controller.
#[derive(Debug, Args)]
pub struct ServerArgs {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the effective configuration from the file, environment and flags, then exit.
    #[arg(long)]
    print_config: bool,
    #[command(flatten)]
    flags: SettingFlags,
}

/// Validate the configuration file of a node or a controller.
#[derive(Debug, Args)]
pub struct ValidateArgs {
    /// Configuration file.
    file: PathBuf,
}

#[derive(Debug, Args)]
struct SettingFlags {
    /// Name of this node or controller.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Data directory.
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// Host name or address to advertise to clients.
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Override any setting, such as `ports.http=9999`; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    set: Vec<(String, String)>,
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
        None => Err("expected KEY=VALUE".to_owned()),
    }
}

impl SettingFlags {
    fn overrides(&self) -> Overrides {
        let named = [
            ("node", &self.node),
            ("data", &self.data),
            ("listen", &self.listen),
            ("advertise", &self.advertise),
        ];
        let named = named
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value.clone()?)));
        Overrides {
            set: named.chain(self.set.iter().cloned()).collect(),
        }
    }
}

impl ValidateArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let text = read_text(&self.file).with_context(|| self.file.display().to_string())?;
        let (file, none) = (Some(self.file.as_path()), Overrides::default());
        let kind = match is_controller_config(&text) {
            true => load::<ControllerSettings>(file, &none).map(|_| "controller")?,
            false => load::<Settings>(file, &none).map(|_| "node")?,
        };
        flotilla_cli::stdout::print(&format!("{}: valid for a {kind}\n", self.file.display()))?;
        Ok(())
    }
}

impl ServerArgs {
    pub(super) fn run_broker(self) -> anyhow::Result<()> {
        self.serve(Threads::for_nodes, run_broker)
    }

    pub(super) fn run_controller(self) -> anyhow::Result<()> {
        self.serve(Threads::for_controller, run_controller)
    }

    fn serve<S: Loadable>(
        self,
        threads: fn() -> std::io::Result<Threads>,
        run: impl AsyncFnOnce(S) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (file, overrides) = (self.config.as_deref(), self.flags.overrides());
        if self.print_config {
            flotilla_cli::stdout::print(&to_toml(&load_unfinished::<S>(file, &overrides)?))?;
            return Ok(());
        }
        let settings: S = load(file, &overrides)?;
        run_on(threads, run(settings))
    }
}

impl StandaloneArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        warn_about_ignored_variables();
        if !(1..=standalone::GROUPS_MAX).contains(&self.groups) {
            bail!(
                "--groups {}: must be between 1 and {}",
                self.groups,
                standalone::GROUPS_MAX
            );
        }
        if !standalone::REPLICAS.contains(&self.replicas) {
            bail!("--replicas {}: must be 1, 3 or 5", self.replicas);
        }
        let (ports, controller_port) = match self.ports {
            Some(_) => (Ports::chosen_by_system(), 0),
            None => (Ports::default(), ControllerPorts::default().controller),
        };
        let tables = self.tables()?;
        let options = standalone::StandaloneOptions {
            data: self.data,
            cluster: self.cluster,
            groups: self.groups,
            replicas: self.replicas,
            ports,
            controller_port,
            listen: self.listen,
            advertise: self.advertise,
            policy: standalone::policy(),
            log: Log::default(),
            auth: self.auth,
            tables,
        };
        if options.listen.parse::<IpAddr>().is_err() {
            bail!("--listen {}: not an IP address", options.listen);
        }
        if let Some(fault) = advertise_fault(&options.advertise) {
            bail!("--advertise: {fault}");
        }
        if let Some(fault) = options.cluster.as_deref().and_then(node_name_fault) {
            bail!("--cluster: {}", fault.replace("node name", "cluster name"));
        }
        run_on(Threads::for_nodes, run_standalone(options))
    }

    /// Reads the settings of storage, backup and restore from the environment and the flags.
    fn tables(&self) -> anyhow::Result<StorageTables> {
        let url = match &self.storage {
            Some(directory) if !directory.contains("://") => {
                let directory = std::path::absolute(directory).context("--storage: invalid directory")?;
                Some(format!("file://{}", directory.display()))
            }
            url => url.clone(),
        };
        let enables_backup = url.is_some() && std::env::var_os("FLOTILLA_BACKUP_ENABLED").is_none();
        let flags = [
            ("storage.url", url),
            ("backup.enabled", enables_backup.then(|| "true".to_owned())),
            ("restore.cluster_id", self.restore.clone()),
            ("restore.point", self.restore_point.clone()),
        ];
        let set = flags
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        let tables: StorageTables = load(None, &Overrides { set: set.collect() })?;
        if let Ok(StorageLocation::Directory(directory)) = tables.storage.location()
            && tables.restore.cluster_id.is_empty()
        {
            let created = std::fs::create_dir_all(&directory);
            created.with_context(|| format!("failed to create the storage directory {}", directory.display()))?;
        }
        Ok(tables)
    }
}

/// Warns about settings in the environment, such as `FLOTILLA_TLS_MODE`, that `standalone` does not apply.
fn warn_about_ignored_variables() {
    let mut variables: BTreeSet<String> = variables_set::<Settings>().into_iter().collect();
    variables.extend(variables_set::<ControllerSettings>());
    variables.remove(AUTH_VARIABLE);
    for variable in variables_set::<StorageTables>() {
        variables.remove(&variable);
    }
    for variable in variables {
        warn!(
            "ignoring {variable}: standalone is configured only by its flags; run `flotilla controller start` and `flotilla \
             node start` to use this setting"
        );
    }
}

fn run_on(
    threads: fn() -> std::io::Result<Threads>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    open_files::raise_limit();
    memory::disable_huge_pages();
    threads().context("failed to start runtime threads")?.run(work)
}

/// Writes `ports.json`. A failure is only logged, because a process whose disk is full must run to reclaim space.
fn record_ports(directory: &Path, name: &str, ports: BoundPorts) {
    if let Err(error) = standalone::write_ports_of(directory, name, ports) {
        warn!(%error, "failed to write ports.json, which may list old ports; check that the data directory is writable");
    }
}

async fn run_broker(mut settings: Settings) -> anyhow::Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    super::kubernetes_zone::fill(&mut settings);
    let (directory, name, policy) = (settings.data.clone(), settings.node.clone(), settings.policy);
    info!(node_id = name, data = %directory.display(), "starting");
    let listeners = Listeners::bind(&settings)?;
    let node = tokio::select! {
        node = Node::start(settings, listeners) => node?,
        () = signals.next() => return Ok(()),
    };
    let ports = node.ports();
    record_ports(&directory, &name, ports);
    let grpc = ports.grpc.map_or_else(|| "none".to_owned(), |port| port.to_string());
    announce(&format!(
        "node {name}\n  name server  {}\n  remoting     {} (and {})\n  grpc         {grpc}\n  http         {}\n  peers        {}\nready\n",
        ports.name_server, ports.remoting, ports.vip, ports.http, ports.peer
    ));
    let shutdown_requested = async {
        signals.next().await;
        signals.watch_claims(&directory);
        node.spared(signals.next()).await;
    };
    // Also watch for fatal errors while waiting until it is safe to stop: a partly failed process must not linger.
    let reason = tokio::select! {
        reason = node.must_end() => reason,
        () = shutdown_requested => {
            let limit = Duration::from_secs(policy.leave_seconds) + SHUTDOWN_TIMEOUT;
            return stop_within(policy.stop_wait_seconds, limit, node.stop(signals.next())).await;
        }
    };
    node.stop(std::future::ready(())).await;
    bail!(reason)
}

async fn run_controller(settings: ControllerSettings) -> anyhow::Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    let (directory, name) = (settings.data.clone(), settings.node.clone());
    info!(node_id = name, cluster = settings.cluster, data = %directory.display(), "starting");
    let listeners = ControllerListeners::bind(&settings, true)?;
    let policy = settings.policy.shared();
    let stop_wait = Duration::from_secs(settings.policy.stop_wait_seconds);
    let controller = tokio::select! {
        controller = ControllerProcess::start(Options { settings, policy }, listeners) => controller?,
        () = signals.next() => return Ok(()),
    };
    let ports = controller.ports();
    record_ports(&directory, &name, ports);
    announce(&format!(
        "controller {name}\n  controller   {}\n  name server  {}\n  http         {}\nready\n",
        ports.controller.unwrap_or_default(),
        ports.name_server,
        ports.http
    ));
    let shutdown_requested = async {
        signals.next().await;
        signals.watch_claims(&directory);
        controller.spared(stop_wait, signals.next()).await;
    };
    let failure = tokio::select! {
        reason = controller.must_end() => Some(reason),
        () = shutdown_requested => None,
    };
    stop_within(stop_wait.as_secs(), SHUTDOWN_TIMEOUT, controller.stop()).await?;
    failure.map_or(Ok(()), |reason| bail!(reason))
}

/// Awaits `stop`, and exits the process if that takes longer than `limit`. A supervisor with a grace period of
/// `stop_wait_seconds` would not kill a hung process any sooner. There is no limit if `stop_wait_seconds` is zero.
async fn stop_within(stop_wait_seconds: u64, limit: Duration, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    if stop_wait_seconds == 0 {
        stop.await;
    } else if timeout(limit, stop).await.is_err() {
        error!(?limit, "graceful shutdown timed out; exiting immediately");
        log_queue::flush();
        // Returning would block on the hung task.
        std::process::exit(1);
    }
    Ok(())
}

async fn run_standalone(options: standalone::StandaloneOptions) -> anyhow::Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    let cluster = tokio::select! {
        cluster = Standalone::start(&options) => cluster?,
        () = signals.next() => return Ok(()),
    };
    announce(&startup_banner(&options, &cluster));
    let failure = tokio::select! {
        reason = cluster.must_end() => Some(reason),
        () = signals.next() => None,
    };
    tokio::select! {
        () = cluster.stop() => {}
        () = signals.next() => {}
    }
    failure.map_or(Ok(()), |reason| bail!(reason))
}

fn startup_banner(options: &standalone::StandaloneOptions, cluster: &Standalone) -> String {
    let host = if options.advertise.is_empty() {
        &options.listen
    } else {
        &options.advertise
    };
    let mut text = format!(
        "flotilla cluster {} of {} node(s) with {} Raft group(s), data in {}\n",
        cluster.name(),
        options.replicas,
        options.groups,
        options.data.display()
    );
    for node in cluster.nodes() {
        let ports = node.ports();
        text.push_str(&format!(
            "  {}  name server {host}:{}  remoting {host}:{}  http http://{host}:{}\n",
            node.broker().node,
            ports.name_server,
            ports.remoting,
            ports.http
        ));
    }
    if let Some(node) = cluster.nodes().first().filter(|_| options.tables.backup.enabled) {
        let id = node.broker().metadata.read(|metadata| metadata.cluster.id.clone());
        text.push_str(&format!(
            "  backups in {}, cluster id {id}\n",
            options.tables.storage.url
        ));
    }
    let Some(first) = cluster.nodes().first().map(Node::ports) else {
        return text;
    };
    let (server, http) = (first.name_server, first.http);
    let grpc = first
        .grpc
        .map(|port| format!("point a gRPC client at endpoint {host}:{port}\n"));
    let grpc = grpc.unwrap_or_default();
    text.push_str(&format!(
        "\ntry\n  flotilla produce --server {host}:{server} --topic hello --body world\n  \
         flotilla consume --server {host}:{server} --topic hello --group readers --from first --count 1\n  \
         flotilla topic list --http {host}:{http}\n\
         open http://{host}:{http}/ in a browser for the console\n\
         point a RocketMQ client at name server {host}:{server}\n\
         {grpc}Ctrl-C stops the cluster; --log info shows what it does\nready\n"
    ));
    text
}

/// Writes to standard output and flushes, because a parent process may be waiting for the last line. It uses another thread,
/// because the caller must go on to handle signals and fatal errors even if the output is blocked.
fn announce(text: &str) {
    log_queue::flush();
    let (text, (done, written)) = (text.to_owned(), mpsc::channel());
    std::thread::spawn(move || {
        let mut out = std::io::stdout().lock();
        done.send(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
    });
    // A closed or blocked standard output is no reason to stop serving.
    let _ = written.recv_timeout(ANNOUNCE_TIMEOUT);
}
