//! Moves leadership away from a node whose disk is full.
//!
//! A leader with a full disk rejects sends, whereas a Raft group tolerates one such follower in three. Leadership returns
//! as after a restart (`group_reconciler.rs`) once the disk has room again.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};

use super::leadership_transfer::transfer_one;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Transfers this node's leaderships to nodes with room while its disk is full.
#[derive(Default)]
pub struct FullDiskCheck {
    transfers: usize,
}

impl Task<Broker> for FullDiskCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "full-disk-check");

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        if broker.condition.is_disk_full() {
            self.transfers += 1;
            transfer_one(broker, self.transfers, "local disk is full", |_| true).await;
        }
        Ok(Next::Interval)
    }
}
