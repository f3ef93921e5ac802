//! Runs a controller: a replica of the controllers' Raft group, the controller port, and an ingress that serves clients
//! like a node by forwarding their requests.
//!
//! Startup: bind, lock the volume, serve other controllers, bootstrap or join the cluster, open the replica, and serve
//! clients once the metadata is available. Shutdown: wait until it is safe to stop, transfer leadership, close.
//!
//! Invariant: the controller does not participate in Raft until the bootstrap record names its volume or the leader has
//! assigned it a new replica id.

mod address_book;
mod backup;
mod balancer;
mod bootstrap;
mod change_gate;
mod drains;
mod members;
mod objections;
mod quorum;
mod rebalancer;
mod rebalancing;
mod rebuild;
mod reconciler;
mod recovery;
mod replacements;
mod replica_planner;
mod restore;
mod seed;
mod seed_error;
mod server;
mod storage_owner;
mod task_scope;
mod upgrade;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use address_book::AddressBook;
use anyhow::Context;
use bootstrap::BootstrapContext;
use change_gate::ChangeGate;
use flotilla_bucket::storage::{Bucket, Ownership};
use flotilla_cluster_view::{Broker, metadata_copy};
use flotilla_config::{ControllerPeer, ControllerSettings, Policy as NodePolicy, Ports, Settings};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::{Metadata, Policy};
use flotilla_controller::protocol::BootstrapRecord;
use flotilla_controller::state::Refusal;
use flotilla_http::doctor::Reporter;
use flotilla_node::{BoundPorts, ReservedPort, bind, spawn_common};
use flotilla_process::clock::Clock;
use flotilla_process::health::ProcessHealth;
use flotilla_process::memory;
use flotilla_process::metrics::Metrics;
use flotilla_process::readiness::Readiness;
use flotilla_process::tasks::TaskGroup;
use flotilla_process::volume::{Owner, ReplicaWatch, Role, Volume};
use flotilla_protocol_servers::remoting::serve_remoting;
use flotilla_raft_store::group::{GroupConfig, Timing};
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_replica::raft::ControllerGroup;
use flotilla_transport::peer::controllers::ControllerClient;
use flotilla_transport::peer::{Peers, serve_peers};
use flotilla_transport::tls::peers::PeerTls;
use flotilla_transport::tls::{ClientTls, WithTls};
use futures_util::future::BoxFuture;
use objections::Objections;
use parking_lot::Mutex;
use quorum::QuorumMonitor;
use rebalancer::Rebalancer;
use server::ControllerServer;
use task_scope::OnController;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tracing::{info, warn};
use upgrade::{UpgradeMonitor, UpgradeTimer};

/// Name under which a volume records the controllers' Raft group.
const GROUP_NAME: &str = "controllers";
/// Directory in the volume that holds the group's log and state.
const DIRECTORY: &str = "controller";
/// Creation number of the group. It is created only once per cluster.
const GROUP_CREATION: u64 = 1;
/// Commands are small, so small log files suffice.
const LOG_FILE_BYTES: u64 = 16 << 20;
/// Metadata changes are rare, so controllers can afford conservative election timeouts.
const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(800),
};
/// How long to wait for a routable node before serving clients, and how often to check for one.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_NODE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between checks whether this controller was removed, is refused as banned, or has lost its files.
const BAN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a graceful shutdown waits for the leadership transfer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Bound sockets of a controller. A controller embedded in another process has no ingress.
#[derive(Debug)]
pub struct ControllerListeners {
    /// Listener for other controllers and nodes.
    pub controller: TcpListener,
    /// Listeners for HTTP and the name server protocol.
    pub ingress: Option<(TcpListener, ReservedPort)>,
}

/// Options for starting a controller.
#[derive(Debug)]
pub struct Options {
    pub settings: ControllerSettings,
    /// Cluster-wide policy, which this controller applies while it leads.
    pub policy: Policy,
}

/// A running controller.
#[derive(Debug)]
pub struct ControllerProcess {
    name: String,
    ports: BoundPorts,
    group: ControllerGroup,
    gate: Arc<ChangeGate>,
    /// The other replicas of the Raft group.
    peers: Arc<Peers>,
    quorum: QuorumMonitor,
    feed: Arc<Feed>,
    clients: TaskGroup,
    tasks: TaskGroup,
    /// Keeps the data directory locked while the controller runs.
    volume: Volume,
    watch: ReplicaWatch,
}

impl ControllerListeners {
    /// Binds the ports in `settings`, or only the controller port if `ingress` is false.
    pub fn bind(settings: &ControllerSettings, ingress: bool) -> anyhow::Result<Self> {
        let address: IpAddr = settings.listen.parse().context("invalid `listen` address")?;
        let ports = settings.ports;
        Ok(Self {
            controller: bind(address, ports.controller)?,
            ingress: match ingress {
                true => Some((
                    bind(address, ports.http)?,
                    ReservedPort::bind(address, ports.name_server)?,
                )),
                false => None,
            },
        })
    }

    /// Returns the bound controller port.
    pub fn controller_port(&self) -> anyhow::Result<u16> {
        Ok(self.controller.local_addr()?.port())
    }

    fn ports(&self) -> anyhow::Result<BoundPorts> {
        let port = |listener: &TcpListener| Ok::<_, std::io::Error>(listener.local_addr()?.port());
        let (http, name_server) = match &self.ingress {
            Some((http, name_server)) => (port(http)?, name_server.number()?),
            None => (0, 0),
        };
        Ok(BoundPorts {
            name_server,
            http,
            remoting: 0,
            vip: 0,
            grpc: None,
            peer: 0,
            controller: Some(port(&self.controller)?),
        })
    }
}

impl ControllerProcess {
    /// Starts a controller on bound sockets and returns once it has joined the cluster, which may mean waiting for the
    /// bootstrap. Dropping the future cancels the start and closes everything. Boxed for the same reason as
    /// [`Node::start`](flotilla_node::Node::start).
    pub fn start(options: Options, listeners: ControllerListeners) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(Self::start_on(options, listeners))
    }

    async fn start_on(options: Options, listeners: ControllerListeners) -> anyhow::Result<Self> {
        let Options { settings, policy } = options;
        let ports = listeners.ports()?;
        let owner = Owner {
            role: Role::Controller,
            name: settings.node.clone(),
        };
        let mut volume = Volume::open_when_free(&settings.data, &owner).await?;
        let metrics = Arc::new(Metrics::new());
        let ownership = Ownership::default();
        let peer_tls =
            PeerTls::open(&settings.tls, metrics.clone()).context("failed to load the peer TLS certificate")?;
        let members = configured_members(&settings, &listeners)?;
        let addresses: Vec<String> = members.iter().map(|member| member.address.clone()).collect();
        let feed = Arc::new(Feed::new(Metadata::default()));
        // Controllers send no cluster id to each other, because they may not have one yet.
        let others = ControllerClient::new(&settings.node, &addresses, [0; 16], peer_tls.clone());
        let book = Arc::new(AddressBook::open(
            &settings.node,
            &settings.data,
            &members,
            others.clone(),
        ));
        let objections = Arc::new(Objections::new(feed.clone()));
        let server = Arc::new(ControllerServer::new(
            (&settings, &policy),
            &volume,
            book.clone(),
            feed.clone(),
            others.clone(),
            objections.clone(),
            metrics.clone(),
        ));
        let mut tasks = TaskGroup::new(&metrics);
        tasks.spawn(serve_peers(
            listeners.controller,
            peer_tls.clone(),
            server.clone(),
            tasks.stop_signal(),
        ));
        peer_tls.spawn_reloader(&mut tasks);
        let stage = Arc::new(OnceLock::new());
        let startup = Arc::new(ProcessHealth::default());
        let name_server = match listeners.ingress {
            Some((http, name_server)) => {
                let tls = ClientTls::open(&ingress_settings(&settings), metrics.clone());
                let tls = tls.context("failed to load the client TLS certificate")?;
                tls.spawn_reloader(&mut tasks);
                let http = WithTls {
                    socket: http,
                    tls: tls.http(),
                };
                tasks.spawn(flotilla_http::serve(
                    http,
                    flotilla_console::router_with_api(stage.clone()),
                    startup.clone(),
                    tasks.stop_signal(),
                ));
                Some(WithTls {
                    socket: name_server,
                    tls: tls.remoting(),
                })
            }
            None => None,
        };

        let context = BootstrapContext {
            settings: &settings,
            members: &members,
            book: &book,
            others: &others,
            objections: &objections,
            startup: &startup,
            is_embedded: name_server.is_none(),
        };
        let membership = bootstrap::bootstrap_or_join(&mut volume, &context).await?;
        objections.set_cluster(id_bytes(&membership.bootstrap)?);
        server.set_bootstrap(membership.bootstrap.clone());
        let peers = Peers::new(&settings.node, id_bytes(&membership.bootstrap)?, peer_tls.clone());
        peers.set_volume(volume.id());
        peers.set_members(book.addresses());
        let opening = recovery::ReplicaOpener {
            volume: &mut volume,
            context: &context,
            peers: &peers,
            feed: feed.clone(),
        };
        let (membership, group) = opening.open(membership).await?;
        let bootstrap = membership.bootstrap;
        let gate = Arc::new(ChangeGate::new(group.clone(), feed.clone(), objections.clone()));
        server.set_group(volume.id(), membership.replica, group.clone(), gate.clone());
        if membership.bootstraps {
            let initial_members = bootstrap.members.iter();
            let initial_members = initial_members
                .map(|(name, member)| (member.replica, name.clone()))
                .collect();
            group
                .initialize(initial_members)
                .await
                .context("failed to bootstrap the controller Raft group")?;
        }
        let nodes = name_server.is_some().then(|| stage.clone());
        let upgrade = Arc::new(UpgradeMonitor {
            name: settings.node.clone(),
            group: group.clone(),
            gate: gate.clone(),
            feed: feed.clone(),
            others: others.clone(),
            book: book.clone(),
            nodes: nodes.clone(),
            finish_after: settings.policy.finish_upgrade_after(),
            timer: Mutex::new(UpgradeTimer::default()),
        });
        server.set_upgrade(upgrade.clone());
        let scope = Arc::new(OnController {
            group: group.clone(),
            feed: feed.clone(),
        });
        tasks.start(&scope, upgrade::UpgradeCheck(upgrade));
        tasks.start(&scope, upgrade::DowngradeBlock(settings.data.clone()));
        let address_sync = members::AddressSync {
            book: book.clone(),
            peers: peers.clone(),
        };
        tasks.start(&scope, address_sync);
        let member_sync = members::MemberSync {
            name: settings.node.clone(),
            replica: membership.replica,
            cluster_id: bootstrap.id.clone(),
            to_clean: Some(settings.data.clone()),
            book: book.clone(),
            peers: peers.clone(),
            others: others.clone(),
            gate: gate.clone(),
            configured_replicas: policy.replicas,
            gauges: metrics.member_gauges(),
            polled_at: None,
            outdated: Vec::new(),
        };
        tasks.start(&scope, member_sync);
        let reconciler = reconciler::Reconciler {
            feed: feed.clone(),
            gate: gate.clone(),
            bootstrap,
            policy,
            balance: settings.policy.balance_replicas,
            nodes,
            state: reconciler::ReconcilerState::default(),
        };
        tasks.start(&scope, reconciler);
        if let Some(bucket) = Bucket::open(&settings.storage, &metrics) {
            server.set_bucket(bucket.clone());
            let backup = backup::BackupTask {
                settings: settings.clone(),
                volume: volume.id().to_owned(),
                authority: backup::Authority {
                    group: group.clone(),
                    gate: gate.clone(),
                    feed: feed.clone(),
                    ownership: ownership.clone(),
                },
                bucket: bucket.clone(),
                tls: peer_tls.clone(),
                control: server.backup.clone(),
            };
            let sweeper = backup::TieredSweeper {
                settings: settings.clone(),
                volume: backup.volume.clone(),
                authority: backup.authority.clone(),
                bucket: bucket.clone(),
                tls: peer_tls.clone(),
            };
            tasks.start(&scope, sweeper);
            if settings.backup.enabled {
                tasks.start(&scope, backup);
            }
            let owner = storage_owner::StorageOwner {
                feed: feed.clone(),
                gate: gate.clone(),
                bucket,
                settings: settings.storage.clone(),
                ownership: ownership.clone(),
                progress: None,
            };
            tasks.start(&scope, owner);
        }
        let reporter = Reporter::of_controller(&settings, ingress_settings(&settings), stage.clone());
        let quorum = QuorumMonitor {
            name: settings.node.clone(),
            group: group.clone(),
            replica: membership.replica,
            book,
            others,
            server: server.clone(),
            objections: objections.clone(),
        };
        let readiness = quorum::ReadinessCheck {
            quorum: quorum.clone(),
            stage: stage.clone(),
            startup,
            readiness: Readiness::new(tokio::time::Instant::now()),
            has_leader: metrics.controller_gauge(),
            is_blocked: metrics.blocked_gauge(),
        };
        tasks.start(&scope, readiness);
        let mut process = Self {
            name: settings.node.clone(),
            ports,
            group,
            gate,
            peers,
            quorum,
            feed,
            clients: TaskGroup::new(&metrics),
            tasks,
            watch: ReplicaWatch::new(volume.directory().join(DIRECTORY)),
            volume,
        };
        if let Some(name_server) = name_server {
            process
                .serve_clients(&settings, name_server, stage, metrics, &addresses)
                .await?;
        }
        server.set_reporter(reporter);
        info!(node_id = process.name, "controller started");
        Ok(process)
    }

    /// Serves clients like a node without replicas.
    async fn serve_clients(
        &mut self,
        settings: &ControllerSettings,
        name_server: WithTls<ReservedPort>,
        stage: flotilla_http::BrokerCell,
        metrics: Arc<Metrics>,
        addresses: &[String],
    ) -> anyhow::Result<()> {
        let mut epochs = self.feed.subscribe();
        let has_metadata = async { epochs.wait_for(|epoch| *epoch > 0).await.map(drop) };
        tokio::select! {
            outcome = has_metadata => outcome.context("failed to wait for cluster bootstrap")?,
            // A replica that no leader reaches may never apply its log.
            reason = self.excluded() => return Err(reason),
        }
        let id = self.feed.read(|metadata| metadata.cluster.id.clone());
        let id = flotilla_controller::protocol::cluster_id_bytes(&id).context("invalid cluster id")?;
        let controllers = ControllerClient::new(&settings.node, addresses, id, self.quorum.others.tls().clone());
        let (mut broker, appeared) = Broker::new(
            ingress_settings(settings),
            self.feed.clone(),
            controllers,
            metrics,
            Arc::new(Clock::with_peers()),
        )?;
        broker.is_controller = true;
        let broker = Arc::new(broker);
        metadata_copy::set_peers(&broker);
        let name_server = WithTls {
            socket: name_server.socket.open()?,
            tls: name_server.tls,
        };
        if stage.set(broker.clone()).is_err() {
            unreachable!("the broker of a process is created only once");
        }
        spawn_common(&mut self.tasks, &broker, appeared);
        if settings.policy.auto_rebalance {
            let rebalancer = Rebalancer {
                gate: self.gate.clone(),
                broker: broker.clone(),
                pace: settings.policy.pace(),
                state: rebalancer::RebalancerState::default(),
            };
            let (group, feed) = (self.group.clone(), self.feed.clone());
            self.tasks.start(&Arc::new(OnController { group, feed }), rebalancer);
        }
        // Clients cannot be routed until a node is known to be live.
        let first_node = async {
            while !broker.peers.nodes().iter().any(|node| node.routable().is_some()) {
                tokio::time::sleep(FIRST_NODE_POLL_INTERVAL).await;
            }
        };
        if self.feed.read(|metadata| !metadata.nodes.is_empty()) {
            // All nodes may be down.
            let _ = timeout(FIRST_NODE_TIMEOUT, first_node).await;
        }
        self.clients
            .spawn(serve_remoting(name_server, broker.clone(), self.clients.stop_signal()));
        Ok(())
    }

    /// Returns the bound ports.
    pub fn ports(&self) -> BoundPorts {
        self.ports
    }

    /// Returns this controller's view of the cluster metadata.
    pub fn metadata(&self) -> &Arc<Feed> {
        &self.feed
    }

    /// Waits for a fatal error and returns its description: the controller was removed, the volume is banned or gone,
    /// the replica closed itself, or an essential task panicked.
    pub fn must_end(&self) -> BoxFuture<'_, String> {
        Box::pin(self.wait_for_fatal_error())
    }

    async fn wait_for_fatal_error(&self) -> String {
        let reason = tokio::select! {
            reason = self.excluded() => reason.to_string(),
            reason = self.group.closed() => format!("its replica closed itself: {reason}"),
            () = self.clients.panicked() => "a client listener panicked".to_owned(),
            () = self.tasks.panicked() => "a task panicked".to_owned(),
        };
        format!("controller {}: {reason}", self.name)
    }

    /// Waits until this controller was removed, has lost its files, or is refused by another because its volume is banned.
    async fn excluded(&self) -> anyhow::Error {
        while !self.peers.is_refused_as_banned() {
            if self.quorum.book.is_removed(self.quorum.replica) {
                return Refusal::ControllerRemoved(self.quorum.name.clone()).into();
            }
            let lost_log = || self.watch.loss(|| self.group.active_log_file());
            if let Some(reason) = self.volume.loss().or_else(lost_log) {
                return anyhow::Error::msg(reason);
            }
            tokio::time::sleep(BAN_POLL_INTERVAL).await;
        }
        Refusal::VolumeBanned(self.peers.volume().to_owned()).into()
    }

    /// Waits until the other controllers have a quorum without this one, `max_wait` elapses, or `hurry` completes. Call
    /// it before [`Self::stop`].
    pub async fn spared(&self, max_wait: Duration, hurry: impl Future<Output = ()>) {
        self.quorum.wait_until_safe_to_stop(max_wait, hurry).await;
    }

    /// Shuts down gracefully.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(self.shut_down())
    }

    async fn shut_down(mut self) {
        self.clients.stop("client ports").await;
        if timeout(CLOSE_TIMEOUT, self.group.shutdown()).await.is_err() {
            warn!("timed out closing the controller replica");
        }
        self.tasks.stop("tasks").await;
        self.volume.set_aside_if_lost(GROUP_NAME, &self.watch);
        info!(node_id = self.name, "controller stopped");
    }
}

fn id_bytes(bootstrap: &BootstrapRecord) -> anyhow::Result<[u8; 16]> {
    bootstrap.id_bytes().context("invalid cluster id")
}

/// Returns all configured controllers, or only this one at its advertised address if none are configured.
fn configured_members(
    settings: &ControllerSettings,
    listeners: &ControllerListeners,
) -> anyhow::Result<Vec<ControllerPeer>> {
    let listed = settings.members();
    if !listed.is_empty() {
        return Ok(listed);
    }
    let host = ingress_settings(settings).advertised_host();
    let address = format!("{host}:{}", listeners.controller_port()?);
    Ok(vec![ControllerPeer {
        name: settings.node.clone(),
        address,
    }])
}

/// Derives the node settings that the ingress uses.
fn ingress_settings(settings: &ControllerSettings) -> Settings {
    Settings {
        node: settings.node.clone(),
        data: settings.data.clone(),
        listen: settings.listen.clone(),
        advertise: settings.advertise.clone(),
        ports: Ports {
            http: settings.ports.http,
            name_server: settings.ports.name_server,
            ..Ports::chosen_by_system()
        },
        tls: settings.tls.clone(),
        auth: settings.auth.clone(),
        audit: settings.audit.clone(),
        console: settings.console.clone(),
        storage: settings.storage.clone(),
        backup: settings.backup.clone(),
        restore: settings.restore.clone(),
        policy: NodePolicy::default(),
        ..Settings::default()
    }
}

/// Returns the configuration of this controller's replica in `directory`.
fn group_config(settings: &ControllerSettings, cluster: [u8; 16], replica: u64, directory: PathBuf) -> GroupConfig {
    GroupConfig {
        identity: identity(cluster),
        replica,
        node: settings.node.clone(),
        folder: directory,
        timing: TIMING,
        log_file_bytes: LOG_FILE_BYTES,
        log_tail_bytes: memory::budgets().log_tail,
        flush_sync: true,
    }
}

/// Returns the identity of a cluster's controller Raft group.
fn identity(cluster: [u8; 16]) -> GroupIdentity {
    GroupIdentity {
        cluster,
        group: 0,
        creation: GROUP_CREATION,
    }
}

#[cfg(test)]
mod later_test;
