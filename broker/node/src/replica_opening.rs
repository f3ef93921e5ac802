//! Opens the state store and the log of one replica, and bootstraps a new Raft group.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_cluster_view::Broker;
use flotilla_config::Flush;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::recovery::GroupRecovery;
use flotilla_process::threads::RaftThread;
use flotilla_process::{fail_point, memory, threads};
use flotilla_raft_store::blocking;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::GroupConfig;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::state_machine::StateMachine;
use flotilla_replica::load_meter::LoadMeter;
use flotilla_replica::raft::BrokerGroup;
use flotilla_replica::{MachineHandles, NodeHandles, Replica};
use flotilla_store::kv::KvSettings;
use flotilla_store::machine::{Machine, MachineSettings};
use flotilla_tasks::disk_usage::DiskUsage;
use flotilla_tasks::repair::recovery::{self, CorruptReplica};
use flotilla_transport::peer::PeerTransport;
use tokio::sync::watch;
use tracing::{error, info};

use super::events::NodeEvents;

/// How long the bootstrap replica waits for the others before the first election, and how often it polls them.
const FIRST_ELECTION_WAIT_MAX: Duration = Duration::from_secs(3);
const FIRST_ELECTION_POLL: Duration = Duration::from_millis(5);

/// Directory of a Raft group that holds its state.
pub(super) const STATE: &str = "state";

pub(super) fn config_of(broker: &Broker, number: u16, group: &RaftGroup, id: u64, directory: &Path) -> GroupConfig {
    let settings = &broker.settings;
    GroupConfig {
        identity: GroupIdentity {
            cluster: broker.peers.cluster(),
            group: u32::from(number),
            creation: group.creation,
        },
        replica: id,
        node: settings.node.clone(),
        folder: directory.to_owned(),
        timing: settings.timing(),
        log_file_bytes: settings.log.file_bytes,
        log_tail_bytes: memory::budgets().log_tail,
        flush_sync: settings.log.flush == Flush::Sync,
    }
}

/// Creates a replica's disk and its transport to the other replicas.
pub(super) fn disk_and_transport(broker: &Broker, identity: GroupIdentity) -> (FileDisk, PeerTransport) {
    let flushes = broker.metrics.flush_seconds.clone();
    let syncs = (broker.settings.log.flush == Flush::Sync).then(|| broker.replicas.syncs.clone());
    let disk = FileDisk::observed(move |took| {
        flushes.observe(took.as_secs_f64());
        if let Some(syncs) = &syncs {
            syncs.add(took, std::time::Instant::now);
        }
    });
    let disk = disk.with_write_pool(RaftThread::of(identity).write_pool());
    let disk = disk.with_read_budget(broker.read_budget.clone());
    (disk, PeerTransport::new(broker.peers.clone(), identity))
}

/// Opens a replica. The inner error reports corrupt files, the outer error any other failure.
pub(super) async fn open(
    broker: &Arc<Broker>,
    number: u16,
    group: &RaftGroup,
    id: u64,
    directory: &Path,
    forced: Option<&GroupRecovery>,
) -> anyhow::Result<Result<Replica, CorruptReplica>> {
    let config = config_of(broker, number, group, id, directory);
    let identity = config.identity;
    let load = Arc::new(LoadMeter::default());
    let waiting = Arc::new(watch::Sender::new(()));
    let events = Arc::new(NodeEvents {
        group: (number, group.name.clone()),
        broker: Arc::downgrade(broker),
        parked: broker.clients.parked.clone(),
        pop_waits: broker.clients.pop_waits.clone(),
        light_sessions: broker.clients.light_sessions.clone(),
        connections: broker.clients.connections.clone(),
        load: load.clone(),
        waiting: waiting.clone(),
        counters: broker.clients.traffic.clone(),
        led_terms: Default::default(),
        apply_seconds: broker.metrics.apply_seconds.clone(),
        runtime: tokio::runtime::Handle::current(),
    });
    let state_directory = directory.join(STATE);
    let mut settings = MachineSettings::default();
    if let Some(disk) = DiskUsage::of(&broker.settings.data) {
        let policy = &broker.settings.policy;
        settings.kv = KvSettings::for_reserve(disk.reserve_bytes(policy.disk_used_percent_max));
        flotilla_store::kv::allow_threads(threads::raft_threads(), disk.reject_below_bytes(policy))
            .context("failed to start the threads of the state store")?;
    }
    if !config.flush_sync {
        // Applied entries may not be on disk yet, and a power loss during a flush would leave the state ahead of its log.
        settings.replay_bytes = usize::MAX;
    }
    flotilla_store::kv::limit_memory(memory::budgets().block_cache, memory::budgets().memtables);
    let (mut machine, state) = blocking::spawn(move || Machine::open(&state_directory, settings, events))
        .await
        .context("failed to open state store")?
        .context("failed to open state store")?;
    let applied = machine.applied();
    let (disk, transport) = disk_and_transport(broker, identity);
    let (others, above_term) = (
        recovery::other_replicas(group, id),
        forced.map(|forced| forced.above_term),
    );
    let opening = async move {
        if let Some(term) = above_term {
            config.force_membership(disk.clone(), &mut machine, term).await?;
            fail_point::reached(fail_point::RECOVERY_FORCED);
        }
        BrokerGroup::open(config, disk, transport, machine, others).await
    };
    let opened = match RaftThread::of(identity).run(opening).await {
        Err(reason) if recovery::is_corruption(&reason) => return Ok(Err(CorruptReplica { applied, reason })),
        opened => opened.context("failed to open log")?,
    };
    let handles = MachineHandles { state, load, waiting };
    opened.limit_refill_rate(broker.settings.policy.refill_bytes_per_second);
    opened.share_refill_space(broker.replicas.refill_space.clone());
    if broker.settings.policy.pacing {
        opened.enable_gathering();
    }
    if broker.directory.allows(Feature::Compression) {
        opened.enable_blocks();
    }
    let (name, clock, blocks) = (group.name.clone(), broker.clock.clone(), broker.blocks.clone());
    let node = NodeHandles { clock, blocks };
    Ok(Ok(Replica::new(number, name, identity, id, opened, handles, node)))
}

/// Bootstraps the Raft group with the members listed in the metadata.
pub(super) async fn bootstrap_group(broker: Arc<Broker>, replica: Arc<Replica>) {
    let members: Vec<(u64, String)> = broker.metadata.read(|metadata| {
        let group = metadata.groups.get(&replica.number);
        let members = group.into_iter().flat_map(|group| &group.members);
        members.map(|member| (member.id, member.node.clone())).collect()
    });
    wait_for_quorum(&broker, replica.number, &members).await;
    match replica.group.initialize(members).await {
        Ok(()) => info!(group = replica.name, "bootstrapped Raft group"),
        Err(error) => error!(group = replica.name, %error, "failed to bootstrap Raft group"),
    }
}

/// Waits briefly until a quorum of replicas is open, because a premature first election costs an election timeout.
async fn wait_for_quorum(broker: &Broker, raft_group: u16, members: &[(u64, String)]) {
    let deadline = Instant::now() + FIRST_ELECTION_WAIT_MAX;
    let others: Vec<&String> = members
        .iter()
        .map(|(_, node)| node)
        .filter(|node| **node != broker.node)
        .collect();
    while Instant::now() < deadline {
        let requests = others.iter().map(|node| broker.peers.fetch_info(node, deadline));
        let responses = futures_util::future::join_all(requests).await;
        let opened = responses
            .iter()
            .flatten()
            .filter(|info| info.replicas.contains_key(&raft_group));
        if opened.count() >= others.len().div_ceil(2) {
            return;
        }
        tokio::time::sleep(FIRST_ELECTION_POLL).await;
    }
}
