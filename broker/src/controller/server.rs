//! Handles requests and Raft connections on the controller port.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_bucket::storage::{Bucket, check};
use flotilla_config::ControllerSettings;
use flotilla_controller::features::BinaryVersion;
use flotilla_controller::feed::Feed;
use flotilla_controller::membership;
use flotilla_controller::metadata::Policy;
use flotilla_controller::protocol::{BootstrapRecord, Request, Response, Status};
use flotilla_controller::state::limits::NAME_BYTES_MAX;
use flotilla_controller::state::{Command, Refusal as CommandRefusal, Reply};
use flotilla_controller::timeline::Revision;
use flotilla_controller::upgrade::{UpgradeStatus, expected};
use flotilla_http::doctor::Reporter;
use flotilla_process::fail_point;
use flotilla_process::metrics::Metrics;
use flotilla_process::volume::Volume;
use flotilla_raft_store::error::{ProposeError, ReadError};
use flotilla_raft_store::group::GroupStatus;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use flotilla_transport::peer::controllers::ControllerClient;
use flotilla_transport::peer::{CallKind, Channel, HandshakeRefusal, Hello, PeerHandler, PeerReceiver, PeerSender};
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::address_book::AddressBook;
use super::backup::BackupControl;
use super::change_gate::ChangeGate;
use super::objections::{Objection, Objections};
use super::upgrade::{self, UpgradeMonitor};
use super::{ControllerGroup, identity};

/// Timeout for confirming leadership with a quorum before a command is proposed. Shorter than the caller's timeout.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a registration waits for a response from the process that had the node's name until now.
const NAMESAKE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time that a watch request may wait for a change.
const WATCH_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a controller may trail a node before it asks the leader whether the node's epoch exists.
const TRAIL_WAIT: Duration = Duration::from_millis(200);

/// The process behind a watch request, and its copy of the metadata.
struct Watcher {
    name: String,
    epoch: u64,
    /// `None` below the feature level that has timelines.
    timeline: Option<u64>,
    cluster: String,
}

#[derive(Debug)]
pub struct ControllerServer {
    name: String,
    cluster: String,
    /// Changes if the controller gives up a corrupt replica.
    volume: Mutex<String>,
    machine: String,
    configured_replicas: usize,
    book: Arc<AddressBook>,
    feed: Arc<Feed>,
    others: Arc<ControllerClient>,
    objections: Arc<Objections>,
    metrics: Arc<Metrics>,
    gate: OnceLock<Arc<ChangeGate>>,
    bootstrap: OnceLock<BootstrapRecord>,
    /// The replica and its Raft id.
    group: OnceLock<(u64, ControllerGroup)>,
    upgrade: OnceLock<Arc<UpgradeMonitor>>,
    stopping: AtomicBool,
    pub backup: Arc<BackupControl>,
    /// Unset without `storage.url`.
    bucket: OnceLock<Bucket>,
    reporter: OnceLock<Reporter>,
}

impl ControllerServer {
    /// Creates the server of a controller that has not opened its replica yet.
    pub fn new(
        (settings, policy): (&ControllerSettings, &Policy),
        volume: &Volume,
        book: Arc<AddressBook>,
        feed: Arc<Feed>,
        others: Arc<ControllerClient>,
        objections: Arc<Objections>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let bootstrap = OnceLock::new();
        if let Some(known) = volume.bootstrap() {
            bootstrap.get_or_init(|| known.clone());
        }
        Self {
            name: settings.node.clone(),
            cluster: settings.cluster.clone(),
            volume: Mutex::new(volume.id().to_owned()),
            machine: settings.machine.clone(),
            configured_replicas: policy.replicas,
            book,
            feed,
            others,
            objections,
            metrics,
            gate: OnceLock::new(),
            bootstrap,
            group: OnceLock::new(),
            upgrade: OnceLock::new(),
            stopping: AtomicBool::new(false),
            backup: Arc::new(BackupControl::new(settings.backup.enabled)),
            bucket: OnceLock::new(),
            reporter: OnceLock::new(),
        }
    }

    /// Marks this controller as shutting down in its status.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Records that the cluster was bootstrapped, with or without this controller.
    pub fn set_bootstrap(&self, bootstrap: BootstrapRecord) {
        self.bootstrap.get_or_init(|| bootstrap);
    }

    /// Records that the replica is open.
    pub fn set_group(&self, volume: &str, replica: u64, group: ControllerGroup, gate: Arc<ChangeGate>) {
        volume.clone_into(&mut self.volume.lock());
        self.gate.get_or_init(|| gate);
        self.group.get_or_init(|| (replica, group));
    }

    /// Sets the source of the upgrade status.
    pub fn set_upgrade(&self, upgrade: Arc<UpgradeMonitor>) {
        self.upgrade.get_or_init(|| upgrade);
    }

    /// Sets the bucket that [`Request::CheckStorage`] tests.
    pub fn set_bucket(&self, bucket: Bucket) {
        self.bucket.get_or_init(|| bucket);
    }

    /// Sets the source of the response to [`Request::Report`].
    pub fn set_reporter(&self, reporter: Reporter) {
        self.reporter.get_or_init(|| reporter);
    }

    fn group(&self) -> Option<&ControllerGroup> {
        self.group.get().map(|(_, group)| group)
    }

    async fn handle(&self, request: Request) -> Response {
        match request {
            Request::Status => Response::Status(Box::new(self.status())),
            Request::Watch {
                epoch,
                cluster,
                wait_ms,
                at_leader,
            } => {
                let watcher = Watcher {
                    name: "unnamed".to_owned(),
                    epoch,
                    timeline: None,
                    cluster,
                };
                self.watch(&watcher, wait_ms, at_leader).await
            }
            Request::Follow {
                node,
                revision,
                cluster,
                wait_ms,
                at_leader,
            } => {
                let watcher = Watcher {
                    name: node.chars().take(NAME_BYTES_MAX).collect(),
                    epoch: revision.epoch,
                    timeline: Some(revision.timeline),
                    cluster,
                };
                self.watch(&watcher, wait_ms, at_leader).await
            }
            Request::Propose(Command::RaiseLevel { .. }) => {
                let why = "only the controller leader can raise the feature level".to_owned();
                Response::Reply(Reply::Refused(CommandRefusal::NotUpgraded(why)))
            }
            Request::Propose(Command::EndController { .. }) => {
                let why = "only the controller leader knows when a controller has left the Raft group".to_owned();
                Response::Reply(Reply::Refused(CommandRefusal::ControllerNeeded(why)))
            }
            Request::Propose(command) => self.propose(&command).await,
            Request::FinishUpgrade => self.finish_upgrade().await,
            Request::CheckStorage { marker } => {
                let Some(bootstrap) = self.bootstrap.get() else {
                    return Response::Unavailable("the cluster is not bootstrapped yet".to_owned());
                };
                let error = Box::pin(check::run(self.bucket.get(), &bootstrap.id, &self.name, &marker)).await;
                Response::StorageChecked { error }
            }
            Request::BackupStatus | Request::TakeBackup if !self.is_leader() => self.not_leader(None),
            Request::BackupStatus => self.backup.status(),
            Request::TakeBackup => self.backup.take_point().await,
            Request::Report { details } => match self.reporter.get() {
                Some(reporter) => Response::Report(reporter.report_as_json(details).await),
                None => Response::Unavailable("the controller is starting".to_owned()),
            },
            Request::Epoch => self.newest_epoch().await,
            Request::Join { name, address, volume } => self.join(name, address, volume).await,
        }
    }

    /// Returns the status reported to other processes.
    pub fn status(&self) -> Status {
        let raft = self.group().map(|group| group.status());
        let cluster = self.feed.read(|metadata| metadata.cluster.clone());
        let (epoch, controllers, controller_removals) = self.feed.read(|metadata| {
            let removals = metadata.controller_removals.clone();
            (metadata.epoch, metadata.controllers.clone(), removals)
        });
        Status {
            name: self.name.clone(),
            cluster: self.cluster.clone(),
            volume: self.volume.lock().clone(),
            machine: self.machine.clone(),
            founding: self.bootstrap.get().cloned(),
            leader: raft.as_ref().and_then(|raft| raft.leader.clone()),
            term: raft.as_ref().map_or(0, |raft| raft.term),
            epoch,
            takes_part: raft.is_some(),
            voters: raft.map(voters).unwrap_or_default(),
            program: BinaryVersion::own(),
            feature_level: cluster.feature_level,
            feature_version: cluster.feature_version,
            upgraded: self.upgrade.get().and_then(|upgrade| upgrade.upgraded()),
            blocked: self.objections.current(),
            failing_tasks: self.metrics.tasks.failing(),
            ending_certificates: self.metrics.ending_certificates(),
            is_empty: self.feed.read(|metadata| metadata.groups.is_empty()),
            stopping: self.stopping.load(Ordering::Relaxed),
            configured: self.feed.read(|metadata| expected(metadata, self.book.configured())),
            controllers,
            controller_removals,
            configured_replicas: self.configured_replicas,
        }
    }

    fn is_leader(&self) -> bool {
        self.group().is_some_and(|group| group.is_leader())
    }

    fn not_leader(&self, leader: Option<String>) -> Response {
        let known = || self.group()?.leadership().leader.as_deref().map(str::to_owned);
        let leader = leader.or_else(known).filter(|leader| *leader != self.name);
        let leader = leader.and_then(|name| self.book.address(&name));
        Response::NotLeader { leader }
    }

    async fn watch(&self, watcher: &Watcher, wait_ms: u64, at_leader: bool) -> Response {
        if at_leader && !self.is_leader() {
            return self.not_leader(None);
        }
        let Watcher { epoch, cluster, .. } = watcher;
        let id = self.feed.read(|metadata| metadata.cluster.id.clone());
        if id.is_empty() {
            return Response::Unavailable("the cluster is not bootstrapped yet".to_owned());
        }
        if !cluster.is_empty() && id != *cluster {
            return Response::Unavailable(format!("this is cluster {id}, not {cluster}"));
        }
        let mut epochs = self.feed.subscribe();
        let changed = async {
            let has_caught_up = timeout(TRAIL_WAIT, epochs.wait_for(|now| now >= epoch)).await.is_ok();
            if !has_caught_up && self.confirmed_epoch().await.is_some_and(|newest| newest < *epoch) {
                self.objections.record(&watcher.name, Objection::NewerMetadata);
            }
            if self.objection_after(watcher).is_none() {
                // The feed lives as long as this server.
                let _ = epochs.wait_for(|now| now > epoch).await;
            }
        };
        // A timeout yields an empty update.
        let _ = timeout(Duration::from_millis(wait_ms).min(WATCH_WAIT_MAX), changed).await;
        // Taken before the check, which then covers it.
        let update = self.feed.since(*epoch);
        match self.objection_after(watcher) {
            Some(objection) => Response::Unavailable(objection),
            None => Response::Update(update),
        }
    }

    /// Returns the current objection, after adding the watcher's if its copy is not in this controller's history. A
    /// controller that trails the watcher cannot tell.
    fn objection_after(&self, watcher: &Watcher) -> Option<String> {
        let epoch = watcher.epoch;
        let has_diverged = watcher.timeline.is_some_and(|timeline| {
            self.feed
                .read(|metadata| metadata.epoch >= epoch && !metadata.descends_from(Revision { epoch, timeline }))
        });
        if has_diverged {
            self.objections.record(&watcher.name, Objection::NewerMetadata);
        }
        self.objections.current()
    }

    /// Returns an epoch that covers every committed change, if the controllers have a leader.
    async fn confirmed_epoch(&self) -> Option<u64> {
        match self.newest_epoch().await {
            Response::Epoch(epoch) => Some(epoch),
            _ => self.others.epoch().await.ok(),
        }
    }

    async fn propose(&self, command: &Command) -> Response {
        let (Some(group), Some(gate)) = (self.group(), self.gate.get()) else {
            return self.not_leader(None);
        };
        // A partitioned leader would append the command to its log, and the outcome would be unknown.
        match timeout(CONFIRM_TIMEOUT, group.read_index()).await {
            Ok(Ok(())) => {}
            Ok(Err(ReadError::NotLeader { leader })) => return self.not_leader(leader),
            Ok(Err(ReadError::Unavailable(reason))) => return Response::Unavailable(reason),
            Err(_) => return Response::Unavailable("no controller quorum is reachable".to_owned()),
        }
        if let Err(reason) = gate.pass().await {
            return Response::Unavailable(reason);
        }
        if let Some(refusal) = self.check_feature_level(command) {
            return Response::Reply(Reply::Refused(refusal));
        }
        if let Some(refusal) = self.check_members(group, command).await {
            return Response::Reply(Reply::Refused(refusal));
        }
        if let Some(response) = self.check_namesake(command).await {
            return response;
        }
        if let Command::EndMove { .. } = command {
            fail_point::reached(fail_point::END_REQUESTED);
        }
        let proposed = gate.propose(command).await;
        match command {
            Command::StartMoves { .. } => fail_point::reached(fail_point::START_LOGGED),
            Command::EndMove { .. } => fail_point::reached(fail_point::END_LOGGED),
            Command::EndReplica { .. } | Command::SettleMembers { .. } => {
                fail_point::reached(fail_point::REPLICA_ENDED)
            }
            _ => {}
        }
        match proposed {
            Ok(Some(reply)) => Response::Reply(reply),
            Ok(None) => Response::Unknown("no reply".to_owned()),
            Err(ProposeError::NotLeader { leader }) => self.not_leader(leader),
            Err(error @ (ProposeError::Busy(_) | ProposeError::TooLarge)) => Response::Unavailable(error.to_string()),
            Err(ProposeError::Unknown(reason)) => Response::Unknown(reason),
        }
    }

    /// Rejects a command that older binaries could not read, until the feature level allows it.
    fn check_feature_level(&self, command: &Command) -> Option<CommandRefusal> {
        let feature = command.feature()?;
        let (level, allows) = self
            .feed
            .read(|metadata| (metadata.cluster.feature_level, metadata.cluster.allows(feature)));
        // Raising the level is what enables the other commands; every process was checked beforehand.
        if allows || matches!(command, Command::RaiseLevel { .. }) {
            return None;
        }
        Some(CommandRefusal::NotUpgraded(format!(
            "requires feature level {}, but the cluster is at {level}; finish the upgrade first",
            feature.level()
        )))
    }

    /// Returns the response to a registration if another process may still run under the node's name.
    async fn check_namesake(&self, command: &Command) -> Option<Response> {
        let Command::RegisterNode { name, volume, peer, .. } = command else {
            return None;
        };
        let known = self.feed.read(|metadata| metadata.nodes.get(name).cloned())?;
        if (&known.volume, &known.peer) == (volume, peer) {
            return None;
        }
        let undecided = || Response::Unavailable(format!("checking whether {name} still runs at {}", known.peer));
        let Some(broker) = self.upgrade.get()?.nodes.as_ref()?.get() else {
            return Some(undecided());
        };
        let Ok(running) = broker.peers.fetch_info(name, Instant::now() + NAMESAKE_TIMEOUT).await else {
            let may_run = broker.peers.is_live(name) && !broker.peers.refuses_connections(name);
            return may_run.then(undecided);
        };
        // A node that changes its address may still be reachable at the old one. One with a new volume responds only once it is
        // registered.
        let is_another = known.volume != *volume || !running.peer.is_empty() && running.peer != *peer;
        is_another.then(|| Response::Reply(Reply::Refused(CommandRefusal::NodeRunning(known.peer.clone()))))
    }

    /// Rejects a removal that would lose the quorum. Also keeps the retries of a removed controller out of the log.
    async fn check_members(&self, group: &ControllerGroup, command: &Command) -> Option<CommandRefusal> {
        match command {
            Command::PutController { name, volume, .. } => {
                let is_refused = self.feed.read(|metadata| metadata.refuses_controller(name, volume));
                is_refused.then(|| CommandRefusal::ControllerRemoved(name.clone()))
            }
            Command::RemoveController { name } => {
                let statuses = self.book.poll(&self.bootstrap.get()?.id).await;
                let statuses = statuses.into_values().chain([self.status()]);
                let reliable = statuses.filter(|status| status.takes_part && !status.stopping);
                let reliable: BTreeSet<String> = reliable.map(|status| status.name).collect();
                let raft = group.status();
                let obstacle = self
                    .feed
                    .read(|metadata| membership::removal_obstacle(metadata, name, &raft, &reliable));
                obstacle.map(CommandRefusal::ControllerNeeded)
            }
            _ => None,
        }
    }

    async fn finish_upgrade(&self) -> Response {
        let Some(upgrade) = self.upgrade.get().filter(|_| self.is_leader()) else {
            return self.not_leader(None);
        };
        match upgrade.outlook().await.0 {
            UpgradeStatus::Newest => self.newest_epoch().await,
            UpgradeStatus::Ready(level) => self.propose(&upgrade::raise_level_command(level)).await,
            waits => {
                let why = waits.obstacle().unwrap_or_default();
                Response::Reply(Reply::Refused(CommandRefusal::NotUpgraded(why)))
            }
        }
    }

    async fn newest_epoch(&self) -> Response {
        let Some(group) = self.group() else {
            return self.not_leader(None);
        };
        match group.read_index().await {
            Ok(()) => Response::Epoch(self.feed.epoch()),
            Err(ReadError::NotLeader { leader }) => self.not_leader(leader),
            Err(ReadError::Unavailable(reason)) => Response::Unavailable(reason),
        }
    }

    /// Assigns an unused replica id to a new or empty controller. `members.rs` then adds it to the Raft group.
    async fn join(&self, name: String, address: String, volume: String) -> Response {
        let Some(bootstrap) = self.bootstrap.get() else {
            return Response::Unavailable("the cluster is not bootstrapped yet".to_owned());
        };
        if self.feed.read(|metadata| metadata.nodes.contains_key(&name)) {
            return Response::Unavailable(format!(
                "a node is named {name}; choose another `node` for the controller"
            ));
        }
        match self.propose(&Command::PutController { name, address, volume }).await {
            Response::Reply(Reply::Controller { replica, .. }) => Response::Joined {
                replica,
                founding: bootstrap.clone(),
            },
            removed @ Response::Reply(Reply::Refused(CommandRefusal::ControllerRemoved(_))) => removed,
            Response::Reply(Reply::Refused(refusal)) => Response::Unavailable(refusal.to_string()),
            Response::Reply(other) => Response::Unavailable(format!("unexpected reply {other:?}")),
            other => other,
        }
    }
}

fn voters(raft: GroupStatus) -> BTreeMap<u64, String> {
    let voters = raft.members.into_iter().filter(|member| member.voter);
    voters.map(|member| (member.replica, member.node)).collect()
}

impl PeerHandler for ControllerServer {
    fn admit(&self, hello: &Hello) -> Result<(), HandshakeRefusal> {
        if !hello.to.is_empty() && hello.to != self.name {
            return Err(HandshakeRefusal::Address);
        }
        if self.feed.read(|metadata| metadata.is_banned(&hello.volume)) {
            return Err(HandshakeRefusal::Banned);
        }
        let ours = self.bootstrap.get().and_then(BootstrapRecord::id_bytes);
        // A process that sends its version is told the feature level, and checks compatibility itself.
        if hello.program.is_none() || hello.channel != Channel::Calls {
            hello.check_level(self.feed.read(|metadata| metadata.cluster.feature_level))?;
        }
        match hello.channel {
            // A process that has not joined a cluster yet sends no cluster id.
            Channel::Calls if hello.identity.cluster == [0; 16] => Ok(()),
            Channel::Calls if ours == Some(hello.identity.cluster) => Ok(()),
            Channel::Calls => {
                let objection = Objection::OtherCluster(hello.identity.cluster);
                self.objections.record(&hello.from, objection);
                Err(ours.map_or(HandshakeRefusal::NotReady, |_| HandshakeRefusal::Cluster))
            }
            Channel::Raft(_) => {
                let known = self.book.address(&hello.from).is_some();
                if ours != Some(hello.identity.cluster) && !known {
                    self.objections
                        .record(&hello.from, Objection::UnlistedPeer(hello.identity.cluster));
                }
                let ours = ours.ok_or(HandshakeRefusal::NotReady)?;
                if hello.identity.cluster != ours {
                    return Err(HandshakeRefusal::Cluster);
                }
                if hello.identity != identity(ours) {
                    return Err(HandshakeRefusal::Group);
                }
                if !known {
                    return Err(HandshakeRefusal::Stranger);
                }
                let (replica, _) = self.group.get().ok_or(HandshakeRefusal::NotReady)?;
                if *replica != hello.replica {
                    return Err(HandshakeRefusal::Replica);
                }
                Ok(())
            }
        }
    }

    fn address(&self, peer: &str) -> Option<String> {
        let known = self.feed.read(|metadata| metadata.address(peer).map(str::to_owned));
        known.or_else(|| self.book.address(peer))
    }

    fn raft(
        &self,
        _identity: GroupIdentity,
        purpose: Purpose,
        sender: PeerSender,
        receiver: PeerReceiver,
    ) -> BoxFuture<'static, io::Result<()>> {
        match self.group().cloned() {
            Some(group) => async move { group.serve(purpose, sender, receiver, Box::new(|| false)).await }.boxed(),
            None => std::future::ready(Ok(())).boxed(),
        }
    }

    fn call(self: Arc<Self>, kind: CallKind, request: Bytes, _: Instant) -> BoxFuture<'static, Result<Bytes, String>> {
        if kind != CallKind::Controller {
            return std::future::ready(Err("this port serves only controller requests".to_owned())).boxed();
        }
        async move {
            let response = match serde_json::from_slice(&request) {
                Ok(request) => self.handle(request).await,
                Err(error) => {
                    let version = env!("CARGO_PKG_VERSION");
                    Response::Unavailable(format!("version {version} does not support this request: {error}"))
                }
            };
            let response = serde_json::to_vec(&response).map_err(|error| error.to_string())?;
            Ok(response.into())
        }
        .boxed()
    }
}
