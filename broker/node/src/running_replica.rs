//! Starts the background tasks of an open replica, and stops them when it closes.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, OnReplica};
use flotilla_process::fail_point;
use flotilla_process::tasks::TaskGroup;
use flotilla_process::volume::ReplicaWatch;
use flotilla_replica::Replica;
use flotilla_tasks::spawn;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::warn;

/// Timeout for closing a replica.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct RunningReplica {
    pub(super) replica: Arc<Replica>,
    /// Whether it is hidden from requests, because its Raft group is being recovered.
    pub(super) is_hidden: bool,
    pub(super) tasks: TaskGroup,
    pub(super) watch: ReplicaWatch,
}

impl RunningReplica {
    /// Returns the reason why the replica cannot continue, if any.
    pub(super) fn closed(&self) -> Option<String> {
        let broken = self.tasks.has_panicked().then(|| "a replica task panicked".to_owned());
        let group = &self.replica.group;
        let lost = self.watch.loss(|| group.active_log_file());
        lost.or(group.status().closed).or(broken)
    }

    /// Lets requests reach the replica, and starts its background tasks.
    pub(super) fn serve(&mut self, broker: &Arc<Broker>) {
        self.is_hidden = false;
        broker.replicas.insert(self.replica.clone());
        let (broker, replica) = (broker.clone(), self.replica.clone());
        spawn::for_replica(&mut self.tasks, &Arc::new(OnReplica { broker, replica }));
    }

    /// Closes the replica. Returns its shutdown task, which may still write to its files after a timeout.
    pub(super) async fn close(mut self, broker: &Broker) -> JoinHandle<()> {
        broker.replicas.remove(self.replica.number);
        // A long poll would keep the state store locked until its timeout, and the replica could not be reopened.
        broker.clients.parked.wake_all();
        broker.clients.pop_waits.wake_all();
        broker.clients.light_sessions.end_group(self.replica.number);
        self.tasks.signal_stop();
        let replica = self.replica.clone();
        let mut shutdown = tokio::spawn(async move {
            fail_point::stall_while(fail_point::REPLICA_SHUTDOWN_STALLS).await;
            replica.group.shutdown().await;
        });
        if timeout(CLOSE_TIMEOUT, &mut shutdown).await.is_err() {
            warn!(
                group = self.replica.name,
                "timed out closing replica; it is not reopened or deleted until its writes end; check the disk"
            );
        }
        self.tasks.abort().await;
        shutdown
    }
}
