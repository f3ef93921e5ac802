//! Holds the components of a process that serve requests. Code that needs one component takes only that one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use flotilla_access::Access;
use flotilla_access::audit::AuditLog;
use flotilla_api::remoting::bodies::MessageQueue;
use flotilla_bucket::storage::{Bucket, Usage};
use flotilla_config::Settings;
use flotilla_connected_clients::Clients;
use flotilla_connected_clients::traffic::TrafficAmount;
use flotilla_controller::feed::Feed;
use flotilla_controller::health::HealthTracker;
use flotilla_controller::protocol::cluster_id_bytes;
use flotilla_process::clock::Clock;
use flotilla_process::health::ProcessHealth;
use flotilla_process::metrics::Metrics;
use flotilla_raft_store::disk::read_budget::ReadBudget;
use flotilla_replica::tiers::cache::BlockCache;
use flotilla_replica::{Replica, Replicas};
use flotilla_state::limits::UNIQUE_KEYS_MAX;
use flotilla_transport::peer::Peers;
use flotilla_transport::peer::Retention;
use flotilla_transport::peer::controllers::ControllerClient;
use rand::seq::IndexedRandom;

use super::cutover::Cutover;
use super::directory::{Directory, RoutingKey};
use super::history::History;
use super::leaderships::Leaderships;
use super::new_groups::{GroupCreator, NewGroupReceiver};
use super::pools::Pools;
use super::pulled_queues::PulledQueues;
use super::retry_checks::RetryChecks;
use super::sequences::Sequences;
use crate::links::Links;

/// The shared state of a process. A controller has one without replicas, and forwards client requests.
#[derive(Debug)]
pub struct Broker {
    /// This process's stable name.
    pub node: String,
    /// The cluster's name.
    pub cluster: String,
    pub settings: Settings,
    /// Whether this process is a controller. Its `settings.policy` then holds the built-in defaults, not the nodes' values.
    pub is_controller: bool,
    pub condition: ProcessHealth,
    /// The progress of the cluster's operations, as this process has seen it.
    pub health: parking_lot::Mutex<HealthTracker>,
    pub clock: Arc<Clock>,
    pub metrics: Arc<Metrics>,
    pub history: History,
    /// The root of `storage.url`, if that is set. This cluster's objects are in the directory named by its id.
    pub bucket: Option<Bucket>,
    pub storage_usage: Usage,
    /// Tiered messages that were read from the bucket.
    pub blocks: Arc<BlockCache>,
    /// Shared by the logs of all replicas.
    pub read_budget: ReadBudget,

    pub metadata: Arc<Feed>,
    pub directory: Directory,
    pub leaderships: Leaderships,
    pub replicas: Arc<Replicas>,
    pub peers: Arc<Peers>,
    pub controllers: Arc<ControllerClient>,
    /// Numbers the requests that this process forwards.
    pub sequences: Sequences,
    pub pools: Pools,

    pub clients: Clients,
    pub pulled_queues: PulledQueues,
    pub retry_checks: RetryChecks,
    pub cutover: Cutover,
    pub access: Arc<Access>,
    pub audit: Arc<AuditLog>,
    pub links: Links,

    /// Creates the records of new consumer groups.
    pub(super) consumer_groups: GroupCreator,
    /// When this process last caught up with the controllers, and whether that succeeded. Concurrent callers share one
    /// request.
    pub(super) last_catch_up: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

fn read_budget(settings: &Settings, metrics: &Metrics) -> ReadBudget {
    let (read_bytes, wait_seconds) = (
        metrics.uncached_read_bytes.clone(),
        metrics.uncached_read_wait_seconds.clone(),
    );
    ReadBudget::new(settings.log.uncached_read_bytes, move |bytes, waited| {
        read_bytes.inc_by(bytes as u64);
        wait_seconds.observe(waited.as_secs_f64());
    })
}

impl Broker {
    /// Creates a broker without replicas, and the receiver for its background task that creates consumer groups.
    pub fn new(
        settings: Settings,
        metadata: Arc<Feed>,
        controllers: Arc<ControllerClient>,
        metrics: Arc<Metrics>,
        clock: Arc<Clock>,
    ) -> anyhow::Result<(Self, NewGroupReceiver)> {
        let cluster = metadata.read(|metadata| metadata.cluster.clone());
        let id = cluster_id_bytes(&cluster.id).context("invalid cluster id")?;
        let (consumer_groups, appeared) = GroupCreator::new();
        let replicas = Arc::new(Replicas::default());
        let access = Arc::new(Access::open(&settings.auth, metadata.clone())?);
        let bucket = Bucket::open(&settings.storage, &metrics);
        let broker = Self {
            node: settings.node.clone(),
            cluster: cluster.name,
            is_controller: false,
            condition: ProcessHealth::default(),
            health: parking_lot::Mutex::default(),
            clock,
            history: History::default(),
            blocks: Arc::new(BlockCache::new(bucket.clone(), settings.storage.cache_memory())),
            read_budget: read_budget(&settings, &metrics),
            bucket,
            storage_usage: Usage::default(),
            directory: Directory::new(metadata.clone()),
            leaderships: Leaderships::new(&settings.node, replicas.clone()),
            replicas,
            peers: Peers::new(&settings.node, id, controllers.tls().clone()),
            controllers,
            sequences: Sequences::default(),
            pools: Pools::default(),
            clients: Clients::new(&settings),
            pulled_queues: PulledQueues::default(),
            retry_checks: RetryChecks::default(),
            cutover: Cutover::default(),
            links: Links::new(access.clone()),
            access,
            audit: Arc::new(AuditLog::new(&settings, &metrics)),
            consumer_groups,
            last_catch_up: tokio::sync::Mutex::default(),
            metadata,
            metrics,
            settings,
        };
        Ok((broker, appeared))
    }

    /// Returns the retention of topics without their own. It is a node setting, so a controller does not know it.
    pub fn default_retention_ms(&self) -> Option<u64> {
        (!self.is_controller).then(|| self.retention().ms)
    }

    /// Returns this node's own retention settings.
    pub fn configured_retention(&self) -> Retention {
        Retention {
            ms: self.settings.policy.retention_ms(),
            bytes: self.settings.policy.retention_bytes,
        }
    }

    /// Returns the retention in force: the longest that a node has. A leader's expiry deletes on all replicas, so one node with an
    /// outdated configuration must not decide it.
    pub fn retention(&self) -> Retention {
        self.peers.longest_retention(self.configured_retention())
    }

    /// Returns a queue's end offset as far as this node knows. It is at least the start of the open segment.
    pub fn known_end(&self, topic: &str, queue: u32) -> i64 {
        let start = self
            .directory
            .segments(topic, queue)
            .last()
            .map_or(0, |open| open.start);
        let replica = self.replica_of(RoutingKey::Queue(topic, queue));
        let bounds = replica.and_then(|replica| replica.state.queue_bounds(topic, queue));
        bounds.map_or(start, |bounds| bounds.max_offset.max(start))
    }

    /// Returns the local replica that can serve `key` from its own state. A replica that is still catching up cannot.
    pub fn replica_of(&self, key: RoutingKey<'_>) -> Option<Arc<Replica>> {
        self.replicas
            .get(self.directory.owner(key)?)
            .filter(|replica| replica.is_caught_up())
    }

    /// Picks another node with a replica of the Raft group, preferably a live one. That node knows the leader.
    pub fn other_member(&self, raft_group: u16) -> Option<String> {
        let mut members: Vec<String> = self.metadata.read(|metadata| {
            let raft_group = metadata.groups.get(&raft_group)?;
            Some(raft_group.members.iter().map(|replica| replica.node.clone()).collect())
        })?;
        members.retain(|node| *node != self.node);
        if members.iter().any(|node| self.peers.is_live(node)) {
            members.retain(|node| self.peers.is_live(node));
        }
        members.choose(&mut rand::rng()).cloned()
    }

    /// Returns how many deduplication keys every replica of a Raft group has memory for, as far as their nodes report it.
    pub fn unique_key_limit(&self, raft_group: u16) -> usize {
        let members = self
            .metadata
            .read(|metadata| Some(metadata.groups.get(&raft_group)?.members.clone()));
        let nodes = members
            .into_iter()
            .flatten()
            .filter_map(|member| self.peers.node(&member.node));
        let reported = nodes.filter_map(|node| usize::try_from(node.info?.unique_keys_max?).ok());
        reported.fold(UNIQUE_KEYS_MAX, usize::min)
    }

    /// Counts messages that this node delivers to a consumer group. `retried` is the part that pops delivered before.
    pub fn record_delivery(&self, consumer_group: &str, topic: &str, all: TrafficAmount, retried: TrafficAmount) {
        self.metrics.messages_out.inc_by(all.messages);
        self.metrics.message_bytes_out.inc_by(all.bytes);
        let traffic = &self.clients.traffic;
        traffic.record_outgoing(consumer_group, topic, all, retried, Instant::now());
    }

    /// Returns the nodes in a client's zone. `named` is the zone that the client has named, if any.
    pub fn nodes_near(&self, named: Option<&str>) -> BTreeSet<String> {
        self.metadata.read(|metadata| {
            let own = metadata
                .nodes
                .get(&self.node)
                .filter(|_| self.settings.policy.clients_in_zone);
            let zone = named
                .or(own.map(|node| node.zone.as_str()))
                .filter(|zone| !zone.is_empty());
            let near = metadata.nodes.iter().filter(|(_, node)| zone == Some(&node.zone));
            near.map(|(name, _)| name.clone()).collect()
        })
    }

    /// Returns the fraction of a topic's queues that this node leads, from 0 to 1.
    pub fn share_of_queues(&self, topic: &str) -> f64 {
        let Some(topic) = self.directory.topic(topic) else {
            return 0.0;
        };
        let led: Vec<u16> = self.replicas.leading().iter().map(|replica| replica.number).collect();
        let open = topic.queues.iter().zip(0..).filter(|(_, queue)| {
            let group = self.directory.owner(RoutingKey::Queue(&topic.config.name, *queue));
            group.is_some_and(|group| led.contains(&group))
        });
        open.count() as f64 / topic.queues.len().max(1) as f64
    }

    /// Returns the constant broker name under which clients see all queues. It contains the cluster name, so that a
    /// client of two clusters does not confuse their addresses.
    pub fn queue_name(&self) -> String {
        format!("{}-all", self.cluster)
    }

    /// Returns a queue under that broker name.
    pub fn message_queue(&self, topic: &str, queue: u32) -> MessageQueue {
        MessageQueue {
            broker_name: self.queue_name(),
            queue: i32::try_from(queue).unwrap_or(i32::MAX),
            topic: topic.to_owned(),
        }
    }
}
