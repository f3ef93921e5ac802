//! Compares this process's clock with those of the nodes ([`flotilla_base::process::clock`]). A process whose clock is wrong
//! logs a warning and transfers its leaderships. They return as after a restart (`group_reconciler.rs`) once the clock
//! is correct.

use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::clock::Clock;
use flotilla_base::process::clock::ClockVerdict;
use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::Broker;
use tokio::sync::watch;
use tracing::{info, warn};

use super::leadership_transfer::transfer_one;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks until other clocks are known.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Consecutive checks that must agree before a result is reported, because all clocks may be adjusted at about the same
/// time.
const STABLE_CHECKS: u32 = 3;

/// Monitors the clock until `stop`.
pub async fn watch(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    let (mut reported, mut seen) = (ClockVerdict::Correct, (ClockVerdict::Unknown, 0));
    let mut turn = 0;
    loop {
        let verdict = broker.clock.compare(clock_count(&broker));
        seen = match is_same_kind(verdict, seen.0) {
            true => (verdict, seen.1 + 1),
            false => (verdict, 1),
        };
        if seen.1 >= STABLE_CHECKS && broker.clock.is_settled() {
            if !is_same_kind(verdict, reported) {
                report(&broker, verdict);
                reported = verdict;
            }
            if matches!(verdict, ClockVerdict::Wrong(_)) {
                turn += 1;
                transfer_one(&broker, turn, "local clock is wrong", |node| {
                    may_lead(&broker.clock, node)
                })
                .await;
            }
        }
        let pause = match broker.clock.is_settled() {
            true => POLL_INTERVAL,
            false => INITIAL_POLL_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stopped(&mut stop) => return,
        }
    }
}

/// Returns true unless the node's clock is known to be wrong.
pub fn may_lead(clock: &Clock, node: &str) -> bool {
    !clock.is_wrong(node)
}

/// Counts the clocks of all nodes and of this process.
fn clock_count(broker: &Broker) -> usize {
    broker
        .metadata
        .read(|metadata| metadata.nodes.len() + usize::from(!metadata.nodes.contains_key(&broker.node)))
}

fn is_same_kind(one: ClockVerdict, other: ClockVerdict) -> bool {
    std::mem::discriminant(&one) == std::mem::discriminant(&other)
}

fn report(broker: &Broker, verdict: ClockVerdict) {
    let node_id = &broker.node;
    match verdict {
        ClockVerdict::Correct => info!(node_id, "clock agrees with the other nodes"),
        ClockVerdict::Wrong(ahead_ms) => warn!(
            node_id,
            ahead_ms,
            "local clock disagrees with the other nodes; ignoring it and suspending time-based retention; check time synchronization"
        ),
        ClockVerdict::Unknown => info!(
            node_id,
            "cannot verify the local clock; suspending time-based retention"
        ),
    }
}
