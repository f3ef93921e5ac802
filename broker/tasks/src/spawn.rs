//! Lists the background tasks of a process and of a replica. [`flotilla_process::runner`] runs them.
//!
//! An `async fn` is compiled in the crate that spawns it, so the tasks are started here and not by the node.

use std::sync::Arc;

use flotilla_access::KeyReloader;
use flotilla_cluster_view::new_groups::NewGroupReceiver;
use flotilla_cluster_view::{Broker, OnReplica, metadata_copy, topic_changes};
use flotilla_leader_requests::members::{membership, sharing};
use flotilla_process::tasks::TaskGroup;

use crate::leadership::{cache_expiry, clock_check, full_disk, group_reconciler, reachability_check, slow_disk};
use crate::repair::{refill_room, scrub};
use crate::retention::{
    archive_compaction, future_timestamps, log_reclaim, log_retention, paged_compaction, tiering, topic_retention,
};
use crate::{
    added_queues, backup, bucket_proof, cluster_health, compaction, cutover, disk_pressure, light_queues, links,
    queue_moves, recovery, send_throttle, stuck_resets, topic_uses, unique_key_limit, waiting,
};

/// Starts the tasks that nodes and controllers both need to serve clients.
pub fn for_ingress(tasks: &mut TaskGroup, broker: &Arc<Broker>, new_groups: NewGroupReceiver) {
    tasks.start(broker, metadata_copy::PeerSync);
    tasks.start(broker, recovery::LostMoves::default());
    tasks.start(broker, new_groups);
    tasks.start(broker, clock_check::ClockCheck::NEW);
    tasks.start(broker, cache_expiry::CacheExpiry);
    tasks.start(broker, cluster_health::ProgressCheck);
    if broker.bucket.is_some() {
        tasks.start(broker, backup::gauges::Gauges::new(broker));
    }
    let (access, controllers) = (broker.access.clone(), Some(broker.controllers.clone()));
    tasks.start(&Arc::new(()), KeyReloader { access, controllers });
}

/// Starts the tasks that run once per node.
pub fn for_node(tasks: &mut TaskGroup, broker: &Arc<Broker>) {
    tasks.start(broker, metadata_copy::Follower::new(broker));
    tasks.start(broker, disk_pressure::DiskCheck::default());
    tasks.start(broker, refill_room::RefillRoom::default());
    tasks.start(broker, slow_disk::SlowDiskCheck::default());
    tasks.start(broker, full_disk::FullDiskCheck::default());
    tasks.start(broker, reachability_check::ReachabilityCheck::default());
    tasks.start(broker, send_throttle::SendThrottle::default());
    tasks.start(broker, links::LinkTasks::default());
    tasks.start(broker, membership::Expiry::default());
    tasks.start(broker, cutover::GroupSwitches::default());
    tasks.start(broker, cutover::Promotions);
    tasks.start(broker, cutover::Drains);
    tasks.start(broker, sharing::Poller);
    tasks.start(broker, sharing::Cleanup);
    tasks.start(broker, light_queues::Registration);
    tasks.start(broker, light_queues::Cleanup::default());
}

/// Starts the tasks of a replica that serves requests.
pub fn for_replica(tasks: &mut TaskGroup, scope: &Arc<OnReplica>) {
    tasks.start(scope, topic_changes::Assignments::default());
    tasks.start(scope, queue_moves::Moves);
    tasks.start(scope, queue_moves::Cleanup);
    waiting::start(tasks, scope);
    tasks.start(scope, log_retention::LogRetention::new(scope));
    tasks.start(scope, topic_retention::TopicRetention::default());
    tasks.start(scope, tiering::Tiering::default());
    tasks.start(scope, bucket_proof::TieredCheck);
    tasks.start(scope, compaction::Compaction::default());
    tasks.start(scope, log_reclaim::LogReclaim::default());
    tasks.start(scope, archive_compaction::ArchiveCompaction::default());
    tasks.start(scope, paged_compaction::PagedCompaction::default());
    tasks.start(scope, light_queues::Sweep::default());
    tasks.start(scope, future_timestamps::FutureTimestamps::default());
    tasks.start(scope, group_reconciler::GroupReconciler::default());
    tasks.start(scope, unique_key_limit::UniqueKeyLimit);
    tasks.start(scope, stuck_resets::StuckResets::default());
    tasks.start(scope, topic_uses::TopicUses::default());
    tasks.start(scope, added_queues::AddedQueues::default());
    if scope.broker.settings.log.scrub_seconds > 0 {
        tasks.start(scope, scrub::LogScrub::default());
        tasks.start(scope, scrub::StateScrub::default());
    }
}

/// Starts the only task of a replica whose Raft group is being recovered.
pub fn for_recovery(tasks: &mut TaskGroup, scope: &Arc<OnReplica>) {
    tasks.start(scope, recovery::Reconciliation::default());
}
