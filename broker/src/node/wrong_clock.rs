//! Every process compares its clock with the nodes' clocks ([`crate::process::clock`]). A process whose clock is wrong says so and
//! transfers its leaderships; leadership comes back as after a restart (`leader_duties.rs`) once the clock is right.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::{info, warn};

use super::leadership_transfer::transfer_one;
use crate::cluster::Broker;
use crate::process::clock::Clock;
use crate::process::clock::Verdict;
use crate::process::tasks::stopped;

/// Between two looks,
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// and while nobody else was heard of.
const FIRST_LOOKS_INTERVAL: Duration = Duration::from_millis(100);
/// Looks in a row at which it must come to the same before it is said: all clocks may be set at about the same time.
const LOOKS: u32 = 3;

/// Looks at the clock until `stop`.
pub async fn watch(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    let (mut said, mut seen) = (Verdict::Right, (Verdict::Unknown, 0));
    let mut turn = 0;
    loop {
        let verdict = broker.clock.compare(clocks(&broker));
        seen = match is_like(verdict, seen.0) {
            true => (verdict, seen.1 + 1),
            false => (verdict, 1),
        };
        if seen.1 >= LOOKS && broker.clock.is_settled() {
            if !is_like(verdict, said) {
                say(&broker, verdict);
                said = verdict;
            }
            if matches!(verdict, Verdict::Wrong(_)) {
                turn += 1;
                transfer_one(&broker, turn, "the clock here is wrong", |node| {
                    may_lead(&broker.clock, node)
                })
                .await;
            }
        }
        let pause = match broker.clock.is_settled() {
            true => LOOK_INTERVAL,
            false => FIRST_LOOKS_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stopped(&mut stop) => return,
        }
    }
}

/// Whether a node's clock does not keep it from leading. What is not known keeps nobody from it.
pub(super) fn may_lead(clock: &Clock, node: &str) -> bool {
    !clock.is_wrong(node)
}

/// The clocks of all nodes, and this process's.
fn clocks(broker: &Broker) -> usize {
    broker
        .metadata
        .read(|metadata| metadata.nodes.len() + usize::from(!metadata.nodes.contains_key(&broker.node)))
}

fn is_like(one: Verdict, other: Verdict) -> bool {
    std::mem::discriminant(&one) == std::mem::discriminant(&other)
}

fn say(broker: &Broker, verdict: Verdict) {
    let node_id = &broker.node;
    match verdict {
        Verdict::Right => info!(node_id, "the clock is right"),
        Verdict::Wrong(ahead_ms) => warn!(
            node_id,
            ahead_ms, "the clock of this machine is wrong: goes on without it, and removes nothing for its age"
        ),
        Verdict::Unknown => info!(
            node_id,
            "cannot tell whether the clock is right: removes nothing for its age"
        ),
    }
}
