//! Lists the background tasks of a process and of a replica. Each runs until `stop` becomes true.
//!
//! An `async fn` is compiled in the crate that spawns it, so the tasks are spawned here and not by the node.

use std::sync::Arc;

use flotilla_base::process::tasks::TaskGroup;
use flotilla_cluster::access;
use flotilla_cluster::context::consumer_groups::{self, NewGroupReceiver};
use flotilla_cluster::context::{Broker, metadata_copy, topic_changes};
use flotilla_replica::Replica;
use flotilla_service::members::{membership, sharing};
use tokio::sync::watch;

use crate::leadership::{clock_check, group_reconciler, slow_disk};
use crate::repair::scrub;
use crate::retention::{
    archive_compaction, disk_pressure, future_timestamps, log_reclaim, log_retention, tiering, topic_retention,
};
use crate::{backup, bucket_proof, compaction, cutover, light_queues, links, queue_moves, recovery, waiting};

/// Spawns the tasks that nodes and controllers both need to serve clients.
pub fn for_ingress(
    tasks: &mut TaskGroup,
    broker: &Arc<Broker>,
    appeared: NewGroupReceiver,
    stop: &watch::Sender<bool>,
) {
    let stop = || stop.subscribe();
    tasks.spawn(metadata_copy::sync_peers(broker.clone(), stop()));
    tasks.spawn(recovery::forget_lost_moves(broker.clone(), stop()));
    tasks.spawn(consumer_groups::run_creator(broker.clone(), appeared, stop()));
    tasks.spawn(clock_check::watch(broker.clone(), stop()));
    tasks.spawn(backup::gauges::run(broker.clone(), stop()));
    tasks.spawn(access::run(broker.access.clone(), broker.controllers.clone(), stop()));
}

/// Spawns the tasks that run once per node.
pub fn for_node(tasks: &mut TaskGroup, broker: &Arc<Broker>, stop: &watch::Sender<bool>) {
    let stop = || stop.subscribe();
    tasks.spawn(disk_pressure::watch_disk(broker.clone(), stop()));
    tasks.spawn(slow_disk::watch(broker.clone(), stop()));
    tasks.spawn(links::run(broker.clone(), stop()));
    tasks.spawn(membership::expire(broker.clone(), stop()));
    tasks.spawn(cutover::run(broker.clone(), stop()));
    tasks.spawn(sharing::poll(broker.clone(), stop()));
    tasks.spawn(light_queues::run(broker.clone(), stop()));
}

/// Spawns the tasks of a replica that serves requests.
pub fn for_replica(tasks: &mut TaskGroup, broker: &Arc<Broker>, replica: &Arc<Replica>, stop: &watch::Sender<bool>) {
    let (broker, replica, stop) = (|| broker.clone(), || replica.clone(), || stop.subscribe());
    tasks.spawn(topic_changes::reconcile_assignments(broker(), replica(), stop()));
    tasks.spawn(queue_moves::run(broker(), replica(), stop()));
    tasks.spawn(waiting::run(broker(), replica(), stop()));
    tasks.spawn(log_retention::run(broker(), replica(), stop()));
    tasks.spawn(topic_retention::run(broker(), replica(), stop()));
    tasks.spawn(tiering::run(broker(), replica(), stop()));
    tasks.spawn(bucket_proof::run(broker(), replica(), stop()));
    tasks.spawn(compaction::run(broker(), replica(), stop()));
    tasks.spawn(log_reclaim::run(broker(), replica(), stop()));
    tasks.spawn(archive_compaction::run(broker(), replica(), stop()));
    tasks.spawn(future_timestamps::run(broker(), replica(), stop()));
    tasks.spawn(group_reconciler::run(broker(), replica(), stop()));
    tasks.spawn(crate::unique_key_limit::run(broker(), replica(), stop()));
    tasks.spawn(scrub::run(broker(), replica(), stop()));
}

/// Spawns the only task of a replica whose Raft group is being recovered.
pub fn for_recovery(tasks: &mut TaskGroup, broker: &Arc<Broker>, replica: &Arc<Replica>, stop: &watch::Sender<bool>) {
    tasks.spawn(recovery::run(broker.clone(), replica.clone(), stop.subscribe()));
}
