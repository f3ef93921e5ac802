//! Compares this process's clock with those of the nodes ([`flotilla_process::clock`]). A process whose clock is wrong
//! logs a warning and transfers its leaderships. They return as after a restart (`group_reconciler.rs`) once the clock
//! is correct.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::clock::ClockVerdict;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use tracing::{info, warn};

use super::leadership_transfer::transfer_one;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks until other clocks are known.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Consecutive checks that must agree before a result is reported, because all clocks may be adjusted at about the same
/// time.
const STABLE_CHECKS: u32 = 3;

pub struct ClockCheck {
    reported: ClockVerdict,
    /// The last verdict, and the consecutive checks that have found its kind.
    seen: (ClockVerdict, u32),
    transfers: usize,
}

impl ClockCheck {
    pub const NEW: Self = Self {
        reported: ClockVerdict::Correct,
        seen: (ClockVerdict::Unknown, 0),
        transfers: 0,
    };
}

impl Task<Broker> for ClockCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "clock-check").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let verdict = broker.clock.compare(clock_count(broker));
        let earlier = if is_same_kind(verdict, self.seen.0) {
            self.seen.1
        } else {
            0
        };
        self.seen = (verdict, earlier + 1);
        if !broker.clock.is_settled() {
            return Ok(Next::After(INITIAL_POLL_INTERVAL));
        }
        if self.seen.1 >= STABLE_CHECKS {
            if !is_same_kind(verdict, self.reported) {
                report(broker, verdict);
                self.reported = verdict;
            }
            if matches!(verdict, ClockVerdict::Wrong(_)) {
                self.transfers += 1;
                transfer_one(broker, self.transfers, "local clock is wrong", |_| true).await;
            }
        }
        Ok(Next::Interval)
    }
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
