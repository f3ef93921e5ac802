//! Logs how many deduplication keys a Raft group may hold. Apply cannot derive that from the memory of its node, because
//! all replicas must evict the same keys.

use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::Broker;
use flotilla_controller::features::Feature;
use flotilla_replica::{Replica, propose};
use flotilla_state::Command;
use tokio::sync::watch;
use tracing::debug;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether to log the limit `wanted`. A limit that the keys are far from is not worth an entry.
fn needs_entry(keys: usize, limit: usize, wanted: usize) -> bool {
    keys > wanted || limit != wanted && keys > limit.min(wanted) / 2
}

/// Keeps the limit current while this replica leads, until `stop`.
pub async fn run(broker: Arc<Broker>, replica: Arc<Replica>, mut stop: watch::Receiver<bool>) {
    loop {
        let round = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            adjust(&broker, &replica).await;
        };
        tokio::select! {
            () = round => {}
            () = stopped(&mut stop) => return,
        }
    }
}

async fn adjust(broker: &Broker, replica: &Replica) {
    if !replica.group.is_leader() || !broker.directory.allows(Feature::Budgets) {
        return;
    }
    let (keys, limit) = replica.state.unique_key_usage();
    let wanted = broker.unique_key_limit(replica.number);
    if needs_entry(keys, limit, wanted)
        && let Err(error) = propose::one(replica, &Command::LimitUniqueKeys { keys: wanted as u64 }).await
    {
        debug!(
            group = replica.name,
            ?error,
            "failed to log the limit of deduplication keys"
        );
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
