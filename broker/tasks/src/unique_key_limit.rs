//! Logs how many deduplication keys a Raft group may hold. Apply cannot derive that from the memory of its node, because
//! all replicas must evict the same keys.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::OnReplica;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::propose;
use flotilla_state::Command;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether to log the limit `wanted`. A limit that the keys are far from is not worth an entry.
fn needs_entry(keys: usize, limit: usize, wanted: usize) -> bool {
    keys > wanted || limit != wanted && keys > limit.min(wanted) / 2
}

pub struct UniqueKeyLimit;

impl Task<OnReplica> for UniqueKeyLimit {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "unique-key-limit")
        .on_leader()
        .requires(Feature::Budgets)
        .during_restore()
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (keys, limit) = replica.state.unique_key_usage();
        let wanted = broker.unique_key_limit(replica.number);
        if needs_entry(keys, limit, wanted) {
            let logged = propose::one(replica, &Command::LimitUniqueKeys { keys: wanted as u64 }).await;
            logged.context("failed to log the limit of deduplication keys")?;
        }
        Ok(Next::Interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_logged_only_when_key_count_nears_or_exceeds_it() {
        assert!(!needs_entry(0, 4_000_000, 1_000) && !needs_entry(500, 4_000_000, 1_000));
        assert!(needs_entry(501, 4_000_000, 1_000));
        assert!(needs_entry(1_001, 1_000, 1_000) && !needs_entry(1_000, 1_000, 1_000));
        assert!(needs_entry(1_000, 1_000, 2_000));
    }
}
