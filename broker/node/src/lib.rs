//! Starts and stops a node: its sockets, its volume and its replicas.
//!
//! Startup: bind all listeners, lock the volume, load the metadata from disk or from the controllers, open the client
//! ports and forward requests, open the replicas, report ready. Shutdown: wait until it is safe to stop, withdraw from
//! the routes, wait for clients to leave, transfer leadership, complete pending requests, close the replicas, close the
//! sockets.
//!
//! Invariant: a replica participates in Raft only under the id that the controller assigned to this volume. A crash at
//! any step is equivalent to a restart. The controller, not the node, decides which groups exist and where.

mod address;
mod advertiser;
mod assigned_replicas;
mod audit;
mod download;
mod early_withdrawal;
pub mod events;
mod history;
mod last_time;
mod listeners;
mod message_type;
mod metadata_report;
mod peer_calls;
mod peer_handler;
mod readiness_check;
mod replica_manager;
mod replica_opening;
mod running_replica;
mod safe_stop;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use advertiser::NodeAdvertiser;
use anyhow::{Context, bail};
use flotilla_cluster_view::metadata_copy::Registration;
use flotilla_cluster_view::new_groups::NewGroupReceiver;
use flotilla_cluster_view::{Broker, metadata_copy};
use flotilla_config::Settings;
use flotilla_controller::features::{self, BinaryVersion, WrongLevel};
use flotilla_controller::feed::Feed;
use flotilla_controller::protocol::{Status, cluster_id_bytes};
use flotilla_controller::state::Refusal;
use flotilla_leader_requests::pull_commits;
use flotilla_process::clock::Clock;
use flotilla_process::metrics::Metrics;
use flotilla_process::readiness::Readiness;
use flotilla_process::tasks::{TaskGroup, stopped};
use flotilla_process::volume::{ClusterLabel, Owner, Role, Volume};
use flotilla_protocol_servers::grpc::serve_grpc;
use flotilla_protocol_servers::remoting::serve_remoting;
use flotilla_replica::Replica;
use flotilla_tasks::spawn;
use flotilla_transport::peer::controllers::ControllerClient;
use flotilla_transport::peer::{NodeInfo, NodeView, serve_peers};
use flotilla_transport::tls::peers::PeerTls;
use flotilla_transport::tls::{ClientTls, WithTls};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use replica_manager::ReplicaManager;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

pub use listeners::{BoundPorts, Listeners, ReservedPort, bind};
pub use peer_handler::NodePeerHandler;

/// How long a graceful shutdown waits for leadership transfers.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a graceful shutdown waits for the consumer offsets of the last pulls to be stored.
const OFFSETS_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a node with local metadata waits for the controllers to confirm their cluster.
const CLUSTER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a graceful shutdown checks whether clients and other nodes have left.
const LEAVE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A running node.
#[derive(Debug)]
pub struct Node {
    broker: Arc<Broker>,
    ports: BoundPorts,
    leaving: watch::Sender<bool>,
    withdrawn: watch::Receiver<Option<tokio::time::Instant>>,
    displaced: watch::Sender<Option<String>>,
    clients: TaskGroup,
    replicas: TaskGroup,
    tasks: TaskGroup,
}

impl Node {
    /// Starts a node on bound sockets and returns once it accepts clients and has opened its replicas. A node without
    /// local metadata waits for the controllers. Dropping the future cancels the start and closes everything.
    ///
    /// The future is boxed, like all futures here that other crates await: a crate recompiles every `async fn` that it
    /// awaits, transitively.
    pub fn start(settings: Settings, listeners: Listeners) -> BoxFuture<'static, anyhow::Result<Self>> {
        Self::start_with(settings, listeners, Arc::new(Clock::with_peers()))
    }

    /// Like [`Node::start`], with a given clock, for nodes that share one.
    pub fn start_with(
        settings: Settings,
        listeners: Listeners,
        clock: Arc<Clock>,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(Self::start_on(settings, listeners, clock))
    }

    async fn start_on(settings: Settings, listeners: Listeners, clock: Arc<Clock>) -> anyhow::Result<Self> {
        let mut ports = listeners.ports().context("failed to read the bound ports")?;
        let owner = Owner {
            role: Role::Node,
            name: settings.node.clone(),
        };
        let mut volume = Volume::open_when_free(&settings.data, &owner).await?;
        last_time::load(volume.directory(), &clock);
        let metrics = Arc::new(Metrics::new());
        let tls = ClientTls::open(&settings, metrics.clone()).context("failed to load the client TLS certificate")?;
        let peer_tls =
            PeerTls::open(&settings.tls, metrics.clone()).context("failed to load the peer TLS certificate")?;
        let stage = Arc::new(OnceLock::new());
        let leaving = watch::Sender::new(false);
        let (withdraws, withdrawn) = watch::channel(None);
        let mut tasks = TaskGroup::new(&metrics);
        let peering = Arc::new(NodePeerHandler {
            node: settings.node.clone(),
            broker: stage.clone(),
        });
        tasks.spawn(serve_peers(
            listeners.peer,
            peer_tls.clone(),
            peering,
            tasks.stop_signal(),
        ));
        tls.spawn_reloader(&mut tasks);
        peer_tls.spawn_reloader(&mut tasks);
        let http = WithTls {
            socket: listeners.http,
            tls: tls.http(),
        };
        let routes = flotilla_console::router_with_api(stage.clone());
        tasks.spawn(flotilla_http::serve(http, routes, Arc::default(), tasks.stop_signal()));

        let registration = Registration {
            name: settings.node.clone(),
            volume: volume.id().to_owned(),
            zone: settings.zone().to_owned(),
            peer: format!("{}:{}", settings.advertised_host(), ports.peer),
        };
        let (feed, controllers) = load_metadata(&settings, &mut volume, &registration, peer_tls).await?;
        let (broker, appeared) = Broker::new(settings, feed, controllers, metrics, clock)?;
        let broker = Arc::new(broker);
        broker.peers.set_volume(volume.id());
        metadata_copy::set_peers(&broker);
        let mut advertiser = NodeAdvertiser {
            peers: broker.peers.clone(),
            host: broker.settings.advertised_host(),
            clients: broker.settings.client_address(ports.remoting),
            grpc: ports.grpc.map(|port| broker.settings.grpc_address(port)),
            home: broker.settings.home_address.clone(),
            ports,
            info: NodeInfo {
                node: broker.node.clone(),
                machine: broker.settings.machine.clone(),
                peer: registration.peer.clone(),
                program: BinaryVersion::own(),
                ..NodeInfo::default()
            },
            leaving: leaving.subscribe(),
            withdrawn: withdrawn.clone(),
        };
        advertiser.refresh().await;
        let remoting = [
            listeners.remoting.open()?,
            listeners.vip.open()?,
            listeners.name_server.open()?,
        ];
        let grpc = listeners::open_grpc(listeners.grpc)?;
        if grpc.is_none() {
            (ports.grpc, advertiser.grpc, advertiser.info.grpc) = (None, None, None);
        }
        if stage.set(broker.clone()).is_err() {
            unreachable!("the broker of a process is created only once");
        }
        let directory = volume.directory().to_owned();
        let checkpoint = last_time::ClockCheckpoint {
            directory: directory.clone(),
            has_warned: false,
        };
        tasks.start(&broker, checkpoint);
        tasks.spawn(metadata_copy::persist_changes(
            broker.metadata.clone(),
            directory,
            tasks.stop_signal(),
        ));
        let displaced = watch::Sender::new(None);
        tasks.start(
            &broker,
            metadata_copy::Registrar {
                registration,
                displaced: displaced.clone(),
                was_registered: false,
            },
        );
        spawn_common(&mut tasks, &broker, appeared);
        tasks.start(&broker, history::Sampling::default());
        tasks.start(&broker, download::Downloads);
        spawn::for_node(&mut tasks, &broker);

        // Start forwarding first, so that a restarted node can serve clients before its replicas are open.
        let mut clients = TaskGroup::new(&broker.metrics);
        for listener in remoting {
            let listener = WithTls {
                socket: listener,
                tls: tls.remoting(),
            };
            clients.spawn(serve_remoting(listener, broker.clone(), clients.stop_signal()));
        }
        if let Some(listener) = grpc {
            let listener = WithTls {
                socket: listener,
                tls: tls.grpc(),
            };
            clients.spawn(serve_grpc(
                listener,
                broker.clone(),
                leaving.subscribe(),
                clients.stop_signal(),
            ));
        }
        advertiser.info.ready = true;
        advertiser.refresh().await;
        let withdrawal = early_withdrawal::EarlyWithdrawal {
            withdrawn: withdraws,
            expected_until: tokio::time::Instant::now(),
        };
        tasks.start(&broker, withdrawal);
        tasks.start(&broker, advertiser);
        let mut manager = ReplicaManager::new(broker.clone(), volume, displaced.clone());
        manager.reconcile().await;
        let readiness = Readiness::new(tokio::time::Instant::now());
        tasks.start(&broker, readiness_check::ReadinessCheck(readiness));
        let mut replicas = TaskGroup::new(&broker.metrics);
        replicas.spawn(manager.run(replicas.stop_signal()));
        info!(
            node_id = broker.node,
            remoting = ports.remoting,
            grpc = ports.grpc,
            http = ports.http,
            "accepting client connections"
        );
        Ok(Self {
            broker,
            ports,
            leaving,
            withdrawn,
            displaced,
            clients,
            replicas,
            tasks,
        })
    }

    /// Waits for a fatal error and returns its description: the volume is banned or gone, another volume registered under
    /// this node's name, the metadata was rejected, or an essential task panicked.
    pub fn must_end(&self) -> BoxFuture<'_, String> {
        Box::pin(self.wait_for_fatal_error())
    }

    async fn wait_for_fatal_error(&self) -> String {
        let mut displaced = self.displaced.subscribe();
        let reason = tokio::select! {
            // A replaced volume is also displaced, and the ban says more.
            biased;
            refusal = metadata_copy::banned(&self.broker) => return format!("node {}: {refusal}", self.broker.node),
            refusal = self.broker.metadata.refused() => return format!("node {}: {refusal}", self.broker.node),
            // The sender lives as long as the node.
            Ok(reason) = displaced.wait_for(Option::is_some) => {
                return format!("node {}: {}", self.broker.node, reason.as_deref().unwrap_or_default());
            }
            () = self.clients.panicked() => "a client listener panicked",
            () = self.replicas.panicked() => "the replica manager panicked",
            () = self.tasks.panicked() => "a task panicked",
        };
        format!("node {}: {reason}", self.broker.node)
    }

    /// Returns the state shared by this node's request handlers.
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Returns the bound ports.
    pub fn ports(&self) -> BoundPorts {
        self.ports
    }

    /// Waits until the node's Raft groups have a quorum without it, `policy.stop_wait_seconds` elapse, or `hurry`
    /// completes. Call it before [`Self::stop`].
    pub async fn spared(&self, hurry: impl Future<Output = ()>) {
        safe_stop::wait(&self.broker, &mut std::pin::pin!(hurry)).await;
    }

    /// Shuts down gracefully. If `hurry` completes, stops waiting for clients to leave.
    pub fn stop<'a>(self, hurry: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, ()> {
        self.shut_down_boxed(Box::pin(hurry))
    }

    fn shut_down_boxed(self, hurry: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        Box::pin(self.shut_down(hurry))
    }

    async fn shut_down(mut self, hurry: BoxFuture<'_, ()>) {
        info!(
            node_id = self.broker.node,
            "shutting down; withdrawing from client routes"
        );
        self.leaving.send_replace(true);
        let others = self.broker.peers.nodes().iter().any(|node| !node.is_local && node.live);
        if others {
            let leave = Duration::from_secs(self.broker.settings.policy.leave_seconds);
            let withdrawn_for = self.withdrawn.borrow().map_or(Duration::ZERO, |since| since.elapsed());
            let max_wait = early_withdrawal::remaining(leave, withdrawn_for);
            tokio::select! {
                () = self.clients_gone() => {}
                () = tokio::time::sleep(max_wait) => {}
                () = hurry => {}
            }
            self.resign().await;
        }
        self.clients.stop("client ports").await;
        let flushed = timeout(OFFSETS_WAIT_MAX, pull_commits::flush_all(&self.broker, None));
        if flushed.await.is_err() {
            info!("timed out storing the consumer offsets of the last pulls; their messages may be redelivered");
        }
        self.replicas.stop("replicas").await;
        self.tasks.stop("tasks").await;
        info!(node_id = self.broker.node, "stopped");
    }

    /// Waits until other nodes lead all Raft groups that have a quorum without this one. Keeps voting in the meantime.
    async fn resign(&self) {
        let replicas = self.broker.replicas.all();
        let resigned = replicas.iter().map(|replica| async move {
            let led = replica.group.is_leader();
            let resigned = tokio::select! {
                biased;
                () = self.quorum_lost(replica) => return,
                resigned = timeout(TRANSFER_WAIT_MAX, replica.group.resign()) => resigned,
            };
            match resigned {
                Ok(()) if led => info!(group = replica.name, "resigned leadership"),
                Ok(()) => {}
                Err(_) => warn!(
                    group = replica.name,
                    "timed out waiting for another node to take over leadership"
                ),
            }
        });
        join_all(resigned).await;
    }

    /// Waits until too few voters remain for the Raft group to keep a leader.
    async fn quorum_lost(&self, replica: &Replica) {
        let mut checks = tokio::time::interval(LEAVE_CHECK_INTERVAL);
        while safe_stop::quorum_remains(&self.broker, replica) {
            checks.tick().await;
        }
    }

    /// Waits until no client is connected to any node. A client connected elsewhere may have this node in its routes,
    /// and may use it at any time until it refreshes them.
    async fn clients_gone(&self) {
        let mut checks = tokio::time::interval(LEAVE_CHECK_INTERVAL);
        let elsewhere = |node: NodeView| node.live && node.info.is_some_and(|info| info.clients);
        while !self.broker.clients.connections.is_empty() || self.broker.peers.nodes().into_iter().any(elsewhere) {
            checks.tick().await;
        }
    }
}

/// Spawns the background tasks that nodes and controllers both need to serve clients.
pub fn spawn_common(tasks: &mut TaskGroup, broker: &Arc<Broker>, appeared: NewGroupReceiver) {
    spawn::for_ingress(tasks, broker, appeared);
    tasks.spawn(audit::run(broker.clone(), tasks.stop_signal()));
    let on_probe = {
        let broker = Arc::downgrade(broker);
        move |info: &NodeInfo, requested_at: Instant| {
            let Some(broker) = broker.upgrade() else { return };
            if let Some(wall_ms) = info.clock_ms {
                broker.clock.record_peer_time(&info.node, wall_ms, requested_at);
            }
            for (group, replica) in &info.replicas {
                broker
                    .leaderships
                    .reported
                    .record(*group, replica.term, replica.leader.as_deref());
            }
        }
    };
    let (probes, mut stop) = (broker.peers.clone().probe(on_probe), tasks.stop_signal());
    tasks.spawn(async move {
        tokio::select! {
            () = probes => {}
            () = stopped(&mut stop) => {}
        }
    });
}

/// Returns the controllers' cluster if it differs from `ours`. If no controller responds, the volume's cluster is
/// assumed to be right. So it is if they have an empty cluster of the same name: they have then lost their volumes, and
/// can be rebuilt only from running nodes. Fails if this binary does not support the cluster's feature level.
async fn other_cluster(
    settings: &Settings,
    ours: &ClusterLabel,
    tls: Arc<PeerTls>,
) -> Result<Option<ClusterLabel>, WrongLevel> {
    // Send no cluster id, because the controllers of another cluster would reject the connection.
    let controllers = ControllerClient::new(&settings.node, &settings.controllers, [0; 16], tls);
    let deadline = Instant::now() + CLUSTER_CHECK_TIMEOUT;
    let requests = settings.controllers.iter();
    let requests = requests.map(|address| controllers.status(address, deadline));
    let mut responses: FuturesUnordered<_> = requests.collect();
    let mut other = None;
    while let Some(response) = responses.next().await {
        let Some(Status {
            founding: Some(bootstrap),
            feature_level,
            feature_version,
            is_empty,
            ..
        }) = response
        else {
            continue;
        };
        let label = ClusterLabel {
            name: bootstrap.cluster,
            id: bootstrap.id,
        };
        if label == *ours {
            features::check(feature_level, &feature_version)?;
            return Ok(None);
        }
        if !is_empty || label.name != ours.name {
            other = Some(label);
        }
    }
    Ok(other)
}

/// Loads the metadata from the volume, or fetches it from the controllers if the volume has none.
async fn load_metadata(
    settings: &Settings,
    volume: &mut Volume,
    registration: &Registration,
    tls: Arc<PeerTls>,
) -> anyhow::Result<(Arc<Feed>, Arc<ControllerClient>)> {
    let label = volume.cluster().cloned();
    let known_id = label.as_ref().and_then(|label| cluster_id_bytes(&label.id));
    if let Some(label) = &label
        && let Some(other) = other_cluster(settings, label, tls.clone()).await?
    {
        // Fails with an error that names both clusters.
        volume.join(other)?;
    }
    let controllers = ControllerClient::new(&settings.node, &settings.controllers, known_id.unwrap_or_default(), tls);
    let copy = metadata_copy::load(volume.directory()).context("failed to read the local metadata copy")?;
    let copy = copy.filter(|copy| label.as_ref().is_some_and(|label| label.id == copy.cluster.id));
    let metadata = match copy {
        Some(copy) => {
            if copy.is_banned(&registration.volume) {
                bail!(
                    "node {}: {}",
                    registration.name,
                    Refusal::VolumeBanned(registration.volume.clone())
                );
            }
            let known = copy.nodes.get(&registration.name);
            if let Some(other) = known.filter(|node| node.volume != registration.volume) {
                bail!(
                    "node {} is registered with volume {}, but this is volume {}: another disk took its place; start \
                     with an empty data directory to take over the name with new replicas",
                    registration.name,
                    other.volume,
                    registration.volume
                );
            }
            if known.is_some_and(|node| node.peer != registration.peer) {
                let checked = metadata_copy::check_new_address(&controllers, registration).await;
                checked.context("failed to register this node")?;
            }
            Arc::new(copy)
        }
        None => {
            let first = metadata_copy::fetch_first(&controllers, registration)
                .await
                .context("failed to register this node")?;
            volume.join(ClusterLabel {
                name: first.cluster.name.clone(),
                id: first.cluster.id.clone(),
            })?;
            metadata_copy::save(volume.directory(), &first).context("failed to save the local metadata copy")?;
            first
        }
    };
    let id = cluster_id_bytes(&metadata.cluster.id).context("invalid cluster id")?;
    controllers.set_cluster(id);
    Ok((Arc::new(Feed::new(metadata)), controllers))
}
