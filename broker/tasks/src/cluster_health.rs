//! Gathers what the nodes report, and derives this process's warnings from it ([`flotilla_controller::health`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cluster_view::{Broker, sites};
use flotilla_controller::health::Warning;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::observed::{NodeStatus, Observed, ReplicaStatus};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::{NodeInfo, ReplicaInfo};

use crate::disk_usage::DiskUsage;

/// Follows the progress of operations, so that the first request already finds one that has stalled.
pub struct ProgressCheck;

impl Task<Broker> for ProgressCheck {
    const SCHEDULE: Schedule = Schedule::every(Duration::from_secs(5), "progress-check").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        warnings(broker);
        Ok(Next::Interval)
    }
}

/// Returns the warnings about the cluster, as this process sees it.
pub fn warnings(broker: &Broker) -> Vec<Warning> {
    let metadata = broker.metadata.snapshot();
    let (observed, sites) = (observe(broker, &metadata), sites::of(broker, &metadata));
    broker
        .health
        .lock()
        .observe(&metadata, &observed, &sites, Instant::now())
}

/// Returns the reports of the live nodes.
pub fn observe(broker: &Broker, metadata: &Metadata) -> Observed {
    let nodes = broker.peers.nodes().into_iter();
    let live = nodes.filter(|node| node.live && metadata.nodes.contains_key(&node.name));
    let nodes = live.map(|node| {
        let info = node.info.unwrap_or_default();
        // A node does not probe itself.
        let info = if node.is_local {
            with_storage(broker, info)
        } else {
            info
        };
        (node.name, node_status(info))
    });
    Observed { nodes: nodes.collect() }
}

/// Fills in the current state of this node's disk and replicas.
pub fn with_storage(broker: &Broker, info: NodeInfo) -> NodeInfo {
    let (disk, policy) = (DiskUsage::of(&broker.settings.data), &broker.settings.policy);
    NodeInfo {
        free_bytes: disk.map(DiskUsage::free_bytes),
        total_bytes: disk.map(|disk| disk.total_bytes),
        usable_bytes: disk.map(|disk| disk.usable_bytes(policy)),
        disk_over_limit: disk.is_some_and(|disk| disk.lacks_inodes || disk.is_full(policy.disk_used_percent_max)),
        lacks_inodes: disk.is_some_and(|disk| disk.lacks_inodes),
        replicas: broker.replicas.infos(),
        failed_replicas: broker.replicas.failed.lock().clone(),
        downloads: broker.replicas.downloads.lock().clone(),
        ..info
    }
}

fn node_status(info: NodeInfo) -> NodeStatus {
    // Release 0.4.0 reports only the pressure on its replicas.
    let is_under_pressure = info.replicas.values().any(|replica| replica.disk_pressure_at.is_some());
    let (replicas, downloads) = (info.replicas.into_iter(), info.downloads.into_iter());
    NodeStatus {
        stopping: info.stopping || info.leaving,
        usable_bytes: info.usable_bytes,
        over_limit: info.disk_over_limit || is_under_pressure && info.usable_bytes == Some(0),
        lacks_inodes: info.lacks_inodes,
        replicas: replicas.map(|(number, info)| (number, replica_status(info))).collect(),
        downloaded: downloads.map(|(number, info)| (number, info.bytes_done)).collect(),
    }
}

fn replica_status(info: ReplicaInfo) -> ReplicaStatus {
    ReplicaStatus {
        id: info.id,
        voters: info.voters,
        last_term: info.last_term,
        last_index: info.last_index,
        bytes: info.bytes,
        fetched_bytes: info.refill_fetched_bytes,
        lacking_bytes: info.refill_lacking_bytes,
    }
}
