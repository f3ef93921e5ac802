//! Makes room for the refills of a node, and reports what they lack.
//!
//! The files of finished or abandoned transfers go first, then the copies that were set aside when a replica was
//! re-created. If a refill still does not fit, its replica is re-created, which sets its old copy aside. Both steps need
//! proof that the other replicas are healthy ([`super::obsolete_copy`]). Neither keeps any state across a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::state::Command;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::{self, GROUPS};
use flotilla_raft_store::blocking;
use flotilla_raft_store::group::RefillShortage;
use flotilla_replica::Replica;
use flotilla_transport::peer::ReplicaInfo;
use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::{info, warn};

use super::obsolete_copy::{self, OldCopy};
use crate::disk_usage::DiskUsage;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shortage must last before a copy is given up. Retention or another refill may just have freed space.
const SHORT_FOR: Duration = Duration::from_secs(5);
/// How long the successor of a copy that was given up has to start its refill before the next copy is given up.
const SUCCESSOR_WAIT_MAX: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The time that the other replicas get to apply the log of their leader.
const APPLY_WAIT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

const NO_GAIN: &str = "giving up the old copy would not make enough room";
const NO_PROOF: &str = "the old copy is kept until the controllers respond and the other replicas are healthy";

#[derive(Default)]
pub struct RefillRoom {
    /// The replicas that lack space while no other one is refilled, by Raft group and id.
    stalled: BTreeMap<(u16, u64), Stall>,
    /// The Raft group and the id of the copy that was given up last, and when.
    given_up: Option<(u16, u64, Instant)>,
}

struct Stall {
    since: Instant,
    warned: Option<Instant>,
}

impl Task<Broker> for RefillRoom {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "refill-room").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let (replicas, mut short, mut errors) = (broker.replicas.all(), Vec::new(), Vec::new());
        for replica in &replicas {
            let shortage = replica.group.refill_shortage().await;
            let lacking = shortage.map_or(0, |shortage| {
                obsolete_copy::lacking_bytes(shortage, &replica.info(), &last_reports(broker, replica.number))
            });
            replica.refill_lacking_bytes.store(lacking, Ordering::Relaxed);
            short.extend(shortage.map(|shortage| (replica, shortage)));
        }
        let settings = &broker.settings;
        let is_full = DiskUsage::of(&settings.data).is_some_and(|usage| usage.is_under_pressure(&settings.policy));
        let is_short = is_full || !short.is_empty();
        for replica in &replicas {
            if let Err(error) = replica.group.release_refill_files(is_short).await {
                errors.push(format!("failed to remove snapshot files of {}: {error}", replica.name));
            }
        }
        if is_short {
            match empty_set_aside(broker).await {
                Ok(true) => short.clear(),
                Ok(false) => {}
                Err(error) => errors.push(format!("failed to remove the old copy of a replica: {error}")),
            }
        }
        if broker.replicas.refill_space.has_transfer() {
            short.clear();
        }
        let key = |replica: &Replica| (replica.number, replica.id);
        self.stalled
            .retain(|stalled, _| short.iter().any(|(replica, _)| key(replica) == *stalled));
        for (replica, shortage) in short {
            self.relieve(broker, replica, shortage).await;
        }
        Next::Interval.despite(errors)
    }
}

impl RefillRoom {
    /// Gives up the copy of a replica that has lacked space for a while, or else reports why not.
    async fn relieve(&mut self, broker: &Arc<Broker>, replica: &Replica, shortage: RefillShortage) {
        let is_turn = !self.awaits_successor(broker);
        let stall = self.stalled.entry((replica.number, replica.id)).or_insert(Stall {
            since: Instant::now(),
            warned: None,
        });
        if !is_turn || stall.since.elapsed() < SHORT_FOR {
            return;
        }
        let (group, lacking_bytes) = (&replica.name, replica.refill_lacking_bytes.load(Ordering::Relaxed));
        match give_up(broker, replica, shortage).await {
            Ok(()) => {
                warn!(
                    group,
                    lacking_bytes, "giving up the old copy of a replica to make room for its refill"
                );
                self.given_up = Some((replica.number, replica.id, Instant::now()));
            }
            Err(reason) if stall.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                stall.warned = Some(Instant::now());
                warn!(
                    group,
                    lacking_bytes, reason, "refill lacks disk space; free that much on this node, or enlarge its disk"
                );
            }
            Err(_) => {}
        }
    }

    /// Returns true while the last copy that was given up may still make room.
    fn awaits_successor(&self, broker: &Broker) -> bool {
        self.given_up.is_some_and(|(number, id, at)| {
            let successor = broker.replicas.get(number).filter(|replica| replica.id != id);
            at.elapsed() < SUCCESSOR_WAIT_MAX && successor.is_none_or(|replica| !replica.is_caught_up())
        })
    }
}

/// Requests a new id for the replica, or returns the reason why it keeps its copy.
async fn give_up(broker: &Arc<Broker>, replica: &Replica, shortage: RefillShortage) -> Result<(), String> {
    let own = replica.info();
    if !obsolete_copy::makes_room(shortage, &own, &last_reports(broker, replica.number)) {
        return Err(NO_GAIN.to_owned());
    }
    if !prove_others(broker, replica.number, own.last_index + 1, OldCopy::Open).await {
        return Err(NO_PROOF.to_owned());
    }
    if broker.replicas.refill_space.has_transfer() || replica.group.refill_shortage().await.is_none() {
        return Err("space may have become free".to_owned());
    }
    renew(broker, replica.number, replica.id).await
}

/// Like [`give_up`], for a replica in `directory` that cannot open because its disk has no space at all. It would never learn
/// that the others have removed messages.
pub async fn give_up_closed(broker: &Arc<Broker>, number: u16, id: u64, directory: PathBuf) -> Result<(), String> {
    let measured = blocking::spawn(move || stored_bytes(&directory, &mut BTreeSet::new())).await;
    let own_bytes = measured.map_err(|error| error.to_string())?;
    let emptied = DiskUsage::of(&broker.settings.data).map(|disk| disk.after_freeing(own_bytes));
    let needed = obsolete_copy::new_copy_bytes(&last_reports(broker, number));
    if emptied
        .zip(needed)
        .is_none_or(|(disk, needed)| !disk.has_space_for(needed))
    {
        return Err(NO_GAIN.to_owned());
    }
    if !prove_others(broker, number, 0, OldCopy::Open).await {
        return Err(NO_PROOF.to_owned());
    }
    renew(broker, number, id).await
}

async fn renew(broker: &Broker, group: u16, replica: u64) -> Result<(), String> {
    let renewed = broker
        .controllers
        .propose(Command::RenewReplica { group, replica })
        .await;
    renewed.map_err(|error| format!("failed to request a new replica id: {error}"))?;
    broker.metrics.replicas_renewed.inc();
    Ok(())
}

/// Returns the size of the readable files below `directory`. Hard links count once.
fn stored_bytes(directory: &Path, inodes: &mut BTreeSet<u64>) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(file) if file.is_dir() => stored_bytes(&entry.path(), inodes),
        Ok(file) if inodes.insert(file.ino()) => file.len(),
        _ => 0,
    });
    sizes.sum()
}

/// Deletes the files of the copies that were set aside, where the other replicas are healthy. Returns true if it deleted any.
///
/// The directories stay until their successors have caught up: on a full disk, they may be the only record that the old id
/// must not be opened again.
async fn empty_set_aside(broker: &Arc<Broker>) -> io::Result<bool> {
    let mut has_deleted = false;
    for (name, directory) in volume::list_set_aside(&broker.settings.data.join(GROUPS))? {
        let number = broker.metadata.read(|metadata| {
            let mut groups = metadata.groups.iter();
            groups.find(|(_, group)| group.name == name).map(|(number, _)| *number)
        });
        let has_files = fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some());
        if let Some(number) = number.filter(|_| has_files)
            && prove_others(broker, number, 0, OldCopy::SetAside).await
        {
            match blocking::spawn(move || empty(&directory))
                .await
                .map_err(io::Error::other)?
            {
                // The successor has caught up meanwhile, and the replica manager removes the directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                emptied => emptied?,
            }
            info!(
                group = name,
                "deleted the old copy of a replica because disk space is short"
            );
            has_deleted = true;
        }
    }
    Ok(has_deleted)
}

fn empty(directory: &Path) -> io::Result<()> {
    fs::read_dir(directory)?.try_for_each(|entry| {
        let path = entry?.path();
        match path.is_dir() {
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        }
    })
}

/// Returns true if fresh reports show that the other replicas are healthy, keep up with their leader, and have the entry `index`.
async fn prove_others(broker: &Arc<Broker>, number: u16, index: u64, copy: OldCopy) -> bool {
    // Not its commit index: a leader that has restarted does not know what it committed with the help of this copy.
    let Some(last) = obsolete_copy::leader(&last_reports(broker, number)).map(|leader| leader.last_index) else {
        return false;
    };
    sleep(APPLY_WAIT).await;
    if !topic_changes::catch_up(broker).await {
        return false;
    }
    let Some(group) = broker.metadata.read(|metadata| metadata.groups.get(&number).cloned()) else {
        return false;
    };
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let others = group.members.iter().filter(|member| member.node != broker.node);
    let reports = others.map(|member| async move {
        let mut info = broker.peers.fetch_info(&member.node, deadline).await.ok()?;
        Some((member.node.clone(), info.replicas.remove(&number)?))
    });
    let reports: Vec<_> = join_all(reports).await.into_iter().flatten().collect();
    obsolete_copy::are_healthy(&group, &reports, last.max(index), copy)
}

fn last_reports(broker: &Broker, number: u16) -> Vec<(String, ReplicaInfo)> {
    let mut reports = broker.peers.replicas(number);
    reports.retain(|(node, _)| *node != broker.node);
    reports
}
