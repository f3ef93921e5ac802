//! Recovers a replica that fails to open because its files are corrupt.
//!
//! The log is first rebuilt from the other replicas, which preserves the replica's id and vote. If that is impossible,
//! because the vote or the start of the log is lost, the replica is re-created under a new id, as after a disk loss: it
//! may have forgotten its promises. That is requested only while another replica leads, which proves that the others
//! have a quorum without it. The old files are set aside until the new replica has caught up.

use std::io;
use std::path::Path;

use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::state::Command;
use flotilla_process::metrics::Metrics;
use flotilla_process::volume;
use flotilla_raft_store::blocking;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::GroupConfig;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::raft::BrokerGroup;
use flotilla_replica::{Replica, Replicas};
use flotilla_store::machine::StateReader;
use flotilla_transport::peer::{PeerTransport, ReplicaInfo};
use tracing::{info, warn};

/// `EIO`: the disk cannot read its data.
const EIO: i32 = 5;
/// Attempt limits for a scan that finds no corruption, and for other replicas that cannot supply the records yet.
const RESCANS_MAX: u32 = 3;
const REFETCHES_MAX: u32 = 12;
/// Length of each replica's turn to discard its state.
const TURN_MS: i64 = 10_000;

/// Describes a replica whose files are corrupt.
#[derive(Debug)]
pub struct CorruptReplica {
    /// The last entry applied to the state.
    pub applied: Option<LogId>,
    /// The error that revealed the corruption.
    pub reason: io::Error,
}

/// Returns true if the error concerns the contents of the files rather than access to them. Data from a newer release
/// is not corruption; see [`flotilla_raft_store::format`].
pub fn is_corruption(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || error.raw_os_error() == Some(EIO)
}

/// Returns the ids and nodes of the other replicas.
pub fn other_replicas(group: &RaftGroup, replica: u64) -> Vec<(u64, String)> {
    let others = group.members.iter().filter(|member| member.id != replica);
    others.map(|member| (member.id, member.node.clone())).collect()
}

/// The next step after a recovery attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryAction {
    /// The log was rebuilt, and the replica can be opened.
    Rebuilt,
    /// The log files appear intact. The other replicas may be too far behind to supply an unreadable record, or the
    /// cause is elsewhere.
    Rescan,
    /// The other replicas cannot supply the records yet.
    Refetch,
    /// A local problem, such as a full disk, blocks recovery.
    Wait,
    /// The log cannot be rebuilt; the replica must be re-created.
    Recreate,
}

impl RecoveryAction {
    /// Returns true if the replica should be re-created after this many attempts.
    pub fn should_recreate(self, attempts: u32) -> bool {
        match self {
            Self::Rebuilt | Self::Wait => false,
            Self::Rescan => attempts > RESCANS_MAX,
            Self::Refetch => attempts > REFETCHES_MAX,
            Self::Recreate => true,
        }
    }
}

/// Action for a replica whose directory is missing. It may be on a disk that is mounted a little later.
pub const ON_MISSING_DIRECTORY: RecoveryAction = RecoveryAction::Rescan;

/// Tries to rebuild the log from the other replicas.
pub async fn rebuild(
    metrics: &Metrics,
    config: &GroupConfig,
    disk: FileDisk,
    transport: PeerTransport,
    group: &RaftGroup,
    damaged: &CorruptReplica,
) -> RecoveryAction {
    warn!(group = group.name, reason = %damaged.reason, "replica is corrupt; rebuilding its log from the other replicas");
    let others = other_replicas(group, config.replica);
    match BrokerGroup::rebuild_log(config, disk, transport, damaged.applied, others).await {
        Ok(rebuilt) if rebuilt.is_empty() => RecoveryAction::Rescan,
        Ok(rebuilt) => {
            let records: u64 = rebuilt.iter().map(|file| (file.to + 1).saturating_sub(file.from)).sum();
            metrics.logs_rebuilt.inc();
            info!(group = group.name, files = rebuilt.len(), records, "rebuilt log");
            RecoveryAction::Rebuilt
        }
        Err(error) => {
            warn!(group = group.name, %error, "failed to rebuild log");
            match error.kind() {
                io::ErrorKind::InvalidData => RecoveryAction::Recreate,
                kind if kind == io::ErrorKind::WouldBlock || is_corruption(&error) => RecoveryAction::Refetch,
                _ => RecoveryAction::Wait,
            }
        }
    }
}

/// Discards a corrupt state that cannot be repaired, so that the replica reopens from another copy, provided that the
/// Raft group has a quorum without it. Replicas take turns, so that two that detect corruption together do not both
/// close.
pub fn try_discard_state(broker: &Broker, replica: &Replica) -> bool {
    replica.state.is_damaged() && may_close(broker, replica) && discard_state(&replica.state)
}

/// Returns true if it is this replica's turn to close and the others form a quorum without it.
pub fn may_close(broker: &Broker, replica: &Replica) -> bool {
    let members = replica.group.status().members;
    let seen = broker.peers.replicas(replica.number);
    let (mut voters, mut others) = (0, 0);
    for member in members.iter().filter(|member| member.voter) {
        let serves = |(node, info): &(String, ReplicaInfo)| *node == member.node && info.closed.is_none();
        voters += 1;
        others += usize::from(member.replica != replica.id && seen.iter().any(serves));
    }
    let turn = usize::try_from(broker.clock.now_ms() / TURN_MS).unwrap_or(0) % members.len().max(1);
    2 * others > voters && members.iter().position(|member| member.replica == replica.id) == Some(turn)
}

/// Makes the next open use another copy of the state. Returns true on success.
pub fn discard_state(state: &StateReader) -> bool {
    let given_up = state.abandon();
    given_up
        .inspect_err(|error| warn!(%error, "failed to discard corrupt state"))
        .is_ok()
}

/// Returns true if a replica on another node is open, so that its state can be copied.
pub fn another_is_open(broker: &Broker, number: u16) -> bool {
    let seen = broker.peers.replicas(number);
    seen.iter()
        .any(|(node, info)| *node != broker.node && info.closed.is_none())
}

/// Returns true if a replica on another node leads the Raft group.
pub fn another_leads(broker: &Broker, number: u16) -> bool {
    let leads = |node: &str, info: &ReplicaInfo| {
        node != broker.node && info.closed.is_none() && info.leader.as_deref() == Some(node)
    };
    broker
        .peers
        .replicas(number)
        .iter()
        .any(|(node, info)| leads(node, info))
}

/// Requests a new id for this node's replica, provided that another replica leads. Returns true if it was granted.
pub async fn recreate(broker: &Broker, number: u16, group: &RaftGroup, replica: u64) -> bool {
    if !another_leads(broker, number) {
        warn!(
            group = group.name,
            replica, "cannot re-create corrupt replica while the other replicas have no leader; retrying"
        );
        return false;
    }
    let command = Command::RenewReplica { group: number, replica };
    match broker.controllers.propose(command).await {
        Ok(_) => {
            broker.metrics.replicas_renewed.inc();
            warn!(
                group = group.name,
                replica, "re-creating corrupt replica from the other replicas"
            );
            true
        }
        Err(error) => {
            warn!(group = group.name, replica, %error, "failed to request a replacement for corrupt replica; retrying");
            false
        }
    }
}

/// Removes the files that re-created replicas left in `groups`, once their successors have caught up. Returns true if any
/// remain. If space is short, [`super::refill_room`] deletes them earlier.
pub async fn remove_leftovers(groups: &Path, replicas: &Replicas) -> io::Result<bool> {
    let mut left = false;
    for (name, directory) in volume::list_set_aside(groups)? {
        if replicas
            .all()
            .iter()
            .any(|replica| replica.name == name && is_voter(replica))
        {
            let shown = directory.display().to_string();
            let removed = blocking::spawn(move || std::fs::remove_dir_all(directory)).await;
            removed.map_err(io::Error::other)??;
            info!(
                group = name,
                folder = shown,
                "removed leftover files of re-created replica"
            );
        } else {
            left = true;
        }
    }
    Ok(left)
}

/// Returns true if the replica is a voter, which implies that it has caught up.
fn is_voter(replica: &Replica) -> bool {
    let status = replica.group.status();
    let own = status.members.iter().find(|member| member.replica == replica.id);
    status.members_settled && own.is_some_and(|own| own.voter)
}
