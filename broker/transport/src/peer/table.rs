//! Tracks the nodes of the cluster: their addresses, their liveness, and one call connection to each.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_api::route::RouteRoles;
use flotilla_controller::features::BinaryVersion;
use flotilla_controller::protocol::EndingCertificate;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::{debug, info};

use super::calls::{CallRequest, PendingCall};
use super::dial::dial;
use super::handler::CallKind;
use super::handshake::{Channel, Hello};
use super::link::PeerLink;
use super::stream::{PeerReceiver, PeerSender};
use super::{LIVENESS_TIMEOUT, PROBE_INTERVAL};
use crate::tls::peers::PeerTls;

/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The status that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's name.
    pub node: String,
    /// The machine that it runs on; empty if unknown.
    #[serde(default)]
    pub machine: String,
    /// The `host:port` of its peer port that it registers; empty before release 0.5.0.
    #[serde(default)]
    pub peer: String,
    /// Whether it accepts clients.
    pub ready: bool,
    /// Whether it is about to stop and should be left out of routes.
    pub leaving: bool,
    /// Whether it should be left out of routes because it expects to stop soon.
    #[serde(default)]
    pub withdrawn: bool,
    /// Whether shutdown was requested. It keeps serving until it is safe to stop.
    #[serde(default)]
    pub stopping: bool,
    /// Whether clients are connected to it.
    #[serde(default)]
    pub clients: bool,
    /// Its current address for remoting clients.
    pub remoting: Option<SocketAddr>,
    /// A stable address at which some node always accepts clients.
    pub home: Option<SocketAddr>,
    /// Its `host:port` for gRPC clients.
    #[serde(default)]
    pub grpc: Option<String>,
    /// Its admin API.
    pub http: Option<SocketAddr>,
    /// Its name-server port.
    pub name_server: Option<SocketAddr>,
    /// The epoch of its copy of the metadata.
    pub epoch: u64,
    /// The timeline of that epoch.
    #[serde(default)]
    pub timeline: u64,
    /// Its log fsync latency in microseconds: the minimum of the last few, or of its repeated stalls.
    #[serde(default)]
    pub sync_us: Option<u64>,
    /// Its free disk space in bytes, rounded down.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// The size of its disk in bytes.
    #[serde(default)]
    pub total_bytes: Option<u64>,
    /// The bytes that it can store before its disk is under pressure.
    #[serde(default)]
    pub usable_bytes: Option<u64>,
    /// Whether its disk is over `policy.disk_used_percent_max`, or nearly full.
    #[serde(default)]
    pub disk_over_limit: bool,
    /// Whether its disk is nearly out of inodes. It then counts as over its limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_inodes: bool,
    /// The deduplication keys that each of its replicas has memory for.
    #[serde(default)]
    pub unique_keys_max: Option<u64>,
    /// Its wall-clock time, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub clock_ms: Option<i64>,
    /// Its replicas, by the number of the Raft group.
    pub replicas: BTreeMap<u16, ReplicaInfo>,
    /// Why replicas that it should have are closed or fail to open, by the number of the Raft group. It retries them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_replicas: BTreeMap<u16, String>,
    /// The nodes that do not respond to it. Releases before 0.5.0 do not report them.
    #[serde(default)]
    pub unreachable: Option<Vec<String>>,
    /// Its retention settings. Releases before 0.5.0 do not report them.
    #[serde(default)]
    pub retention: Option<Retention>,
    /// Its version and supported feature levels.
    #[serde(default)]
    pub program: BinaryVersion,
    /// The Raft groups that it downloads for a restore, by number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub downloads: BTreeMap<u16, DownloadInfo>,
    /// The latest errors of its background tasks that keep failing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_tasks: BTreeMap<String, String>,
    /// Its certificates that have expired or soon will.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ending_certificates: Vec<EndingCertificate>,
}

/// A node's `policy.retention_hours` and `policy.retention_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub ms: u64,
    /// 0 stands for no limit.
    pub bytes: u64,
}

impl Retention {
    /// Returns the limits that keep every message that either keeps.
    pub fn union(self, other: Self) -> Self {
        let is_limited = self.bytes > 0 && other.bytes > 0;
        Self {
            ms: self.ms.max(other.ms),
            bytes: if is_limited { self.bytes.max(other.bytes) } else { 0 },
        }
    }
}

/// The progress of a Raft group's download from a backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DownloadInfo {
    pub bytes_done: u64,
    /// Why the download does not advance.
    pub error: Option<String>,
    /// Whether that error lasts until an operator removes its cause.
    pub is_stopped: bool,
}

impl NodeInfo {
    /// Returns why its replica of a Raft group is closed, if it is.
    pub fn closed(&self, raft_group: u16) -> Option<String> {
        match self.replicas.get(&raft_group) {
            Some(replica) => replica.closed.clone(),
            None => self.failed_replicas.get(&raft_group).cloned(),
        }
    }

    /// Returns true if clients should move to other nodes.
    pub fn sheds_clients(&self) -> bool {
        self.leaving || self.withdrawn
    }

    fn takes_clients(&self) -> bool {
        self.ready && !self.sheds_clients()
    }
}

/// The status of a replica, as reported by its node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplicaInfo {
    /// Its Raft id; 0 if it is not reported.
    #[serde(default)]
    pub id: u64,
    /// The voters according to its log: one set, two during a membership change, or none.
    #[serde(default)]
    pub voters: Vec<Vec<u64>>,
    /// The term of the last entry in its log.
    #[serde(default)]
    pub last_term: u64,
    /// Node name of the leader it knows.
    pub leader: Option<String>,
    pub term: u64,
    /// Last log index in its log.
    pub last_index: u64,
    /// Last log index that is durable.
    pub flushed_index: u64,
    /// Last log index known committed.
    pub committed_index: u64,
    /// Last log index applied.
    pub applied_index: u64,
    /// One past the last log offset.
    pub log_offset_end: u64,
    /// The size of its log and its state on disk.
    #[serde(default)]
    pub bytes: u64,
    /// The bytes that it has fetched of a snapshot, during a transfer.
    #[serde(default)]
    pub refill_fetched_bytes: Option<u64>,
    /// Why it stopped, if it did.
    pub closed: Option<String>,
    /// Its last digest.
    pub digest: Option<DigestInfo>,
    /// Set while its disk is short of space: the log index up to which it has freed the space of trimmed messages.
    #[serde(default)]
    pub disk_pressure_at: Option<u64>,
    /// Whether it has found corruption that is not repaired yet. Releases before 0.5.0 do not say.
    #[serde(default)]
    pub is_damaged: Option<bool>,
    /// The free disk space that it lacks to catch up.
    #[serde(default)]
    pub refill_lacking_bytes: u64,
}

/// The digest a replica computed at a digest point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestInfo {
    /// The digest point's nonce.
    pub nonce: u64,
    /// Its log index.
    pub index: u64,
    /// Digest of the state at that index.
    pub value: u64,
}

/// This process's view of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    pub name: String,
    /// Whether it is the local node.
    pub is_local: bool,
    /// Whether it responded within [`LIVENESS_TIMEOUT`].
    pub live: bool,
    /// The `host:port` of its peer port.
    pub peer_address: String,
    /// Its last reported status, if any.
    pub info: Option<NodeInfo>,
}

impl NodeView {
    /// Returns its remoting address if clients should be routed to it: it is live, ready and not shedding clients.
    pub fn routable(&self) -> Option<SocketAddr> {
        let info = self.info.as_ref().filter(|info| self.live && info.takes_clients())?;
        info.remoting
    }
}

/// The members of a cluster, and connections to them. One per process and kind of member.
#[derive(Debug)]
pub struct Peers {
    local: String,
    cluster: [u8; 16],
    nodes: RwLock<BTreeMap<String, Arc<PeerEntry>>>,
    tls: Arc<PeerTls>,
    /// Whether handshakes include this binary's version.
    sends_version: Arc<AtomicBool>,
    /// The id of this process's volume, for handshakes.
    volume: OnceLock<String>,
}

#[derive(Debug, Default)]
struct PeerEntry {
    address: RwLock<String>,
    seen: RwLock<Option<(NodeInfo, Instant)>>,
    link: RwLock<Arc<PeerLink>>,
    /// Notified after each probe that finds the member not live.
    lost: Notify,
}

/// Returns the handshake identity for calls, which belong to no Raft group.
pub fn calls_identity(cluster: [u8; 16]) -> GroupIdentity {
    GroupIdentity {
        cluster,
        group: 0,
        creation: 0,
    }
}

impl Peers {
    /// Creates an empty table for the process `local`.
    pub fn new(local: &str, cluster: [u8; 16], tls: Arc<PeerTls>) -> Arc<Self> {
        Arc::new(Self {
            local: local.to_owned(),
            cluster,
            nodes: RwLock::default(),
            tls,
            sends_version: Arc::default(),
            volume: OnceLock::new(),
        })
    }

    /// Sets the volume id that handshakes carry, so that peers can refuse a banned volume.
    pub fn set_volume(&self, volume: &str) {
        self.volume.get_or_init(|| volume.to_owned());
    }

    /// Returns the id of this process's volume; empty if it is not set.
    pub fn volume(&self) -> &str {
        self.volume.get().map_or("", String::as_str)
    }

    /// Returns whether a member has refused a connection because this process's volume is banned.
    pub fn is_refused_as_banned(&self) -> bool {
        let nodes = self.nodes.read();
        nodes.values().any(|node| node.link.read().is_refused_as_banned())
    }

    /// Enables sending this binary's version in handshakes, which the first release does not understand. Cannot be
    /// undone. Raft connections opened without it are reopened, so that data of a newer feature level never reaches a
    /// process that may not be able to read it.
    pub fn set_version_handshake(&self, allowed: bool) {
        self.sends_version.fetch_or(allowed, Ordering::AcqRel);
    }

    /// Sets the members by name and peer `host:port`. Keeps the state of members that remain.
    pub fn set_members(&self, members: impl IntoIterator<Item = (String, String)>) {
        let mut nodes = self.nodes.write();
        let mut before = std::mem::take(&mut *nodes);
        for (name, address) in members {
            let node = match before.remove(&name) {
                Some(node) => {
                    let mut known = node.address.write();
                    if *known != address {
                        // An open connection would still lead to the old address.
                        *node.link.write() = Arc::default();
                        *known = address;
                    }
                    drop(known);
                    node
                }
                None => Arc::new(PeerEntry {
                    address: RwLock::new(address),
                    ..PeerEntry::default()
                }),
            };
            nodes.insert(name, node);
        }
        // Keep the local entry even if this process is not in the list.
        if let Some(local) = before.remove(&self.local) {
            nodes.entry(self.local.clone()).or_insert(local);
        }
    }

    /// The cluster's id.
    pub fn cluster(&self) -> [u8; 16] {
        self.cluster
    }

    /// Returns the peer address of the member `name`.
    pub fn address(&self, name: &str) -> Option<String> {
        Some(self.nodes.read().get(name)?.address.read().clone())
    }

    fn get(&self, name: &str) -> Option<Arc<PeerEntry>> {
        self.nodes.read().get(name).cloned()
    }

    /// Updates the status of the local node.
    pub fn set_local(&self, info: NodeInfo) {
        let local = self.nodes.write().entry(self.local.clone()).or_default().clone();
        *local.seen.write() = Some((info, Instant::now()));
    }

    /// All members, sorted by name.
    pub fn nodes(&self) -> Vec<NodeView> {
        self.nodes
            .read()
            .iter()
            .map(|(name, node)| self.view(name, node))
            .collect()
    }

    /// One member.
    pub fn node(&self, name: &str) -> Option<NodeView> {
        self.get(name).map(|node| self.view(name, &node))
    }

    /// Returns true if the member has responded recently.
    pub fn is_live(&self, name: &str) -> bool {
        name == self.local
            || self.get(name).is_some_and(|node| {
                let seen = node.seen.read();
                seen.as_ref().is_some_and(|(_, at)| at.elapsed() < LIVENESS_TIMEOUT)
            })
    }

    /// Returns the limits that keep whatever `own` or the last report of any member keeps, also of one that is down now.
    pub fn longest_retention(&self, own: Retention) -> Retention {
        let nodes = self.nodes.read();
        let reported = nodes.values().filter_map(|node| node.seen.read().as_ref()?.0.retention);
        reported.fold(own, Retention::union)
    }

    /// Returns the names of the members that are not live.
    pub fn unreachable(&self) -> Vec<String> {
        let mut names: Vec<String> = self.nodes.read().keys().cloned().collect();
        names.retain(|name| !self.is_live(name));
        names
    }

    /// Returns whether a member's machine refused the last connection, so that its process is known to be down.
    pub fn refuses_connections(&self, name: &str) -> bool {
        self.get(name).is_some_and(|node| node.link.read().is_port_closed())
    }

    /// Completes once a member is not live.
    pub async fn lost(&self, name: &str) {
        if let Some(node) = self.get(name) {
            node.lost.notified().await;
        }
    }

    /// Returns a node's remoting address, if known.
    pub fn remoting_address(&self, name: &str) -> Option<SocketAddr> {
        self.get(name)?.seen.read().as_ref()?.0.remoting
    }

    /// Returns the remoting address of the node at [`RouteRoles::first_home_index`], if it is routable.
    pub fn first_home_address(&self) -> Option<SocketAddr> {
        let nodes = self.nodes.read();
        let (name, node) = nodes.iter().nth(RouteRoles::first_home_index(nodes.len()))?;
        self.if_routable(name, node, |info| info.remoting)
    }

    /// Returns the gRPC addresses of the routable nodes ([`NodeView::routable`]), by name.
    pub fn grpc_addresses(&self) -> BTreeMap<String, String> {
        let nodes = self.nodes.read();
        let ready = nodes.iter().filter_map(|(name, node)| {
            let address = self.if_routable(name, node, |info| info.grpc.clone())?;
            Some((name.clone(), address))
        });
        ready.collect()
    }

    /// Reads a part of a node's status, if clients should be routed to that node.
    fn if_routable<T>(&self, name: &str, node: &PeerEntry, read: impl Fn(&NodeInfo) -> Option<T>) -> Option<T> {
        let seen = node.seen.read();
        let (info, at) = seen.as_ref()?;
        let live = name == self.local || at.elapsed() < LIVENESS_TIMEOUT;
        read(info).filter(|_| live && info.takes_clients())
    }

    /// Returns this process's gRPC address.
    pub fn own_grpc_address(&self) -> Option<String> {
        self.get(&self.local)?.seen.read().as_ref()?.0.grpc.clone()
    }

    /// Returns the status of a Raft group's replicas on live members.
    pub fn replicas(&self, raft_group: u16) -> Vec<(String, ReplicaInfo)> {
        let nodes = self.nodes.read();
        let reported = nodes.iter().filter_map(|(name, node)| {
            let seen = node.seen.read();
            let (info, at) = seen.as_ref()?;
            (at.elapsed() < LIVENESS_TIMEOUT).then(|| Some((name.clone(), info.replicas.get(&raft_group)?.clone())))?
        });
        reported.collect()
    }

    fn view(&self, name: &str, node: &PeerEntry) -> NodeView {
        let is_local = name == self.local;
        let seen = node.seen.read();
        NodeView {
            name: name.to_owned(),
            is_local,
            live: is_local || seen.as_ref().is_some_and(|(_, at)| at.elapsed() < LIVENESS_TIMEOUT),
            peer_address: node.address.read().clone(),
            info: seen.as_ref().map(|(info, _)| info.clone()),
        }
    }

    fn record_status(&self, name: &str, info: NodeInfo) {
        let Some(node) = self.get(name) else { return };
        let (ready, leaving) = (info.ready, info.leaving);
        let before = node.seen.write().replace((info, Instant::now()));
        let before = before.map(|(info, at)| (info.ready, info.leaving, at.elapsed() < LIVENESS_TIMEOUT));
        if before != Some((ready, leaving, true)) {
            info!(node = name, ready, leaving, "peer status changed");
        }
    }

    /// Sends a request to the node `name` and waits for the response. See [`super::surely_not_sent`] to classify
    /// errors.
    pub async fn call_kind(&self, name: &str, kind: CallKind, request: Bytes, deadline: Instant) -> io::Result<Bytes> {
        let pending = self.enqueue(name, (kind, request).into(), deadline, None).await?;
        pending.response().await
    }

    /// Returns the unique id of the current call connection to `name`, if any.
    pub fn connection(&self, name: &str) -> Option<NonZeroU64> {
        self.get(name)?.link.read().connection()
    }

    /// Queues a request to `name` behind earlier ones without waiting for the response. If `only` is given, fails
    /// unless that connection is still current.
    pub async fn enqueue(
        &self,
        name: &str,
        request: CallRequest,
        deadline: Instant,
        only: Option<NonZeroU64>,
    ) -> io::Result<PendingCall> {
        let Some(node) = self.get(name) else {
            let why = format!("{name} is not a member");
            return Err(io::Error::new(io::ErrorKind::NotConnected, why));
        };
        let hello = || self.hello(name, Channel::Calls, calls_identity(self.cluster), 0);
        let (address, link) = (node.address.read().clone(), node.link.read().clone());
        link.enqueue(&address, hello, &self.tls, request, deadline, only).await
    }

    fn hello(&self, to: &str, channel: Channel, identity: GroupIdentity, replica: u64) -> Hello {
        Hello {
            channel,
            identity,
            replica,
            from: self.local.clone(),
            to: to.to_owned(),
            program: self.sends_version.load(Ordering::Relaxed).then(BinaryVersion::own),
            volume: self.volume().to_owned(),
        }
    }

    /// Dials a replica of a Raft group on the member `name`.
    pub(super) async fn dial(
        &self,
        name: &str,
        purpose: Purpose,
        identity: GroupIdentity,
        replica: u64,
    ) -> io::Result<(PeerSender, PeerReceiver)> {
        let address = self.address(name).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("{name} is not a member of this cluster"),
            )
        })?;
        let hello = self.hello(name, Channel::Raft(purpose), identity, replica);
        let (mut sender, receiver) = dial(&address, &hello, &self.tls).await.inspect_err(|error| {
            if let Some(node) = self.get(name) {
                node.link.read().record_refusal(error);
            }
        })?;
        if hello.program.is_none() {
            sender.close_when(self.sends_version.clone());
        }
        Ok((sender, receiver))
    }

    /// Fetches and records the status of `node`.
    pub async fn fetch_info(&self, node: &str, deadline: Instant) -> io::Result<NodeInfo> {
        let bytes = self.call_kind(node, CallKind::Info, Bytes::new(), deadline).await?;
        let info: NodeInfo = serde_json::from_slice(&bytes)?;
        self.record_status(node, info.clone());
        Ok(info)
    }

    /// Probes all other members until the future is dropped. Calls `on_response` with each response and the time of its request.
    pub async fn probe(self: Arc<Self>, on_response: impl Fn(&NodeInfo, Instant) + Clone + Send + 'static) {
        let mut probed = BTreeMap::new();
        let mut probes = tokio::task::JoinSet::new();
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        loop {
            ticks.tick().await;
            let members: Vec<String> = self
                .nodes
                .read()
                .keys()
                .filter(|name| **name != self.local)
                .cloned()
                .collect();
            probed.retain(|name, task: &mut tokio::task::AbortHandle| {
                let stays = members.contains(name);
                if !stays {
                    task.abort();
                }
                stays
            });
            for name in members {
                probed
                    .entry(name)
                    .or_insert_with_key(|name| probes.spawn(self.clone().probe_one(name.clone(), on_response.clone())));
            }
            while let Some(ended) = probes.try_join_next() {
                // A member whose probe task died would appear dead forever.
                if let Err(error) = ended
                    && let Ok(panic) = error.try_into_panic()
                {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    async fn probe_one(self: Arc<Self>, name: String, on_response: impl Fn(&NodeInfo, Instant)) {
        let mut was_live = false;
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let requested_at = Instant::now();
            let response = self.fetch_info(&name, requested_at + PROBE_TIMEOUT).await;
            let is_live = self.is_live(&name);
            match response {
                Ok(info) => on_response(&info, requested_at),
                Err(error) => {
                    debug!(node = name, %error, "probe failed");
                    if was_live && !is_live {
                        info!(node = name, %error, "node stopped responding");
                    }
                }
            }
            if let Some(node) = self.get(&name).filter(|_| !is_live) {
                node.lost.notify_waiters();
            }
            was_live = is_live;
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_process::metrics::Metrics;

    use super::*;

    /// Reported as apache/rocketmq#1868.
    #[test]
    fn retention_is_the_longest_that_a_member_has_reported() {
        let peers = Peers::new("n1", [0; 16], PeerTls::disabled(Arc::new(Metrics::new())));
        let set_members =
            |names: &[&str]| peers.set_members(names.iter().map(|name| ((*name).to_owned(), String::new())));
        let report = |name: &str, retention| {
            let info = NodeInfo {
                retention,
                ..NodeInfo::default()
            };
            *peers.get(name).unwrap().seen.write() = Some((info, Instant::now()));
        };
        let of = |ms, bytes| Retention { ms, bytes };
        set_members(&["n1", "n2", "n3"]);
        report("n2", None);
        assert_eq!(peers.longest_retention(of(1, 50)), of(1, 50));
        report("n2", Some(of(720, 10)));
        assert_eq!(peers.longest_retention(of(1, 50)), of(720, 50));
        report("n3", Some(of(2, 0)));
        assert_eq!(peers.longest_retention(of(1, 50)), of(720, 0));
        set_members(&["n1"]);
        assert_eq!(peers.longest_retention(of(1, 50)), of(1, 50));
    }
}
