//! Expires what this process has learned from other nodes about leaders and moved queues.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use tokio::time::Instant;

pub struct CacheExpiry;

impl Task<Broker> for CacheExpiry {
    const SCHEDULE: Schedule = Schedule::every(Duration::from_secs(1), "cache-expiry").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        broker.leaderships.reported.expire_unconfirmed(Instant::now());
        broker.directory.prune();
        Ok(Next::Interval)
    }
}
