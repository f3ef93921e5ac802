//! Continuously checks whether this node is ready, meaning that it could take over from another node. See
//! `readiness.rs`.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, quorums};
use flotilla_controller::metadata::RaftGroup;
use flotilla_process::dns;
use flotilla_process::readiness::{ALL_GROUPS, GroupObservation, Readiness};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use tokio::time::Instant;
use tracing::{info, warn};

/// Interval between checks before and after the node becomes ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const READY_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct ReadinessCheck(pub Readiness);

impl Task<Broker> for ReadinessCheck {
    const SCHEDULE: Schedule = Schedule::every(READY_POLL_INTERVAL, "readiness").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        // Otherwise a node whose own Raft groups are new, or already downloaded, would count as ready.
        let reason = match broker.metadata.read(|metadata| metadata.is_restoring()) {
            true => Some("the cluster is being restored; see `flotilla restore status`".to_owned()),
            false => self.0.check(&all_group_health(broker), Instant::now()),
        };
        let reason = reason.map(|reason| match quorums::all_lost(broker).first() {
            Some(lost) => format!("{reason}; {}", lost.message()),
            None => reason,
        });
        let is_ready = reason.is_none();
        let after_ms = self.0.age(Instant::now()).as_millis() as u64;
        let before = broker.condition.set_not_ready(reason.clone());
        match (before, reason) {
            (Some(_), None) => info!(node_id = broker.node, after_ms, "node is ready"),
            (None, Some(reason)) => warn!(node_id = broker.node, reason, "node is no longer ready"),
            _ => {}
        }
        Ok(if is_ready {
            Next::Interval
        } else {
            Next::After(POLL_INTERVAL)
        })
    }
}

/// Returns the health of each Raft group with a replica on this node. A node without replicas gets one entry for all
/// groups.
fn all_group_health(broker: &Broker) -> Vec<GroupObservation> {
    let groups = broker.metadata.read(|metadata| metadata.groups.clone());
    let here = groups.iter().filter(|(_, group)| {
        let member = group.on(&broker.node);
        member.is_some_and(|member| !member.leaving)
    });
    let health: Vec<GroupObservation> = here
        .map(|(number, group)| group_health(broker, *number, group))
        .collect();
    if !health.is_empty() || groups.is_empty() {
        return health;
    }
    let nodes = broker.peers.nodes();
    vec![GroupObservation {
        group: ALL_GROUPS.to_owned(),
        has_leader: groups
            .keys()
            .any(|number| broker.leaderships.of(*number).leader.is_some()),
        is_reached: true,
        is_caught_up: true,
        has_violation: false,
        all_respond: true,
        quorum_responds: false,
        others_are_absent: nodes.iter().all(|node| node.live || dns::is_absent(&node.peer_address)),
    }]
}

fn group_health(broker: &Broker, number: u16, group: &RaftGroup) -> GroupObservation {
    let replica = broker.replicas.get(number);
    let is_reached = replica.as_ref().is_some_and(|replica| replica.group.takes_part());
    let is_caught_up = replica.is_some_and(|replica| {
        let others = broker.peers.replicas(number).into_iter();
        replica.is_in_sync_with(others.filter(|(node, _)| *node != broker.node).map(|(_, info)| info))
    });
    let members = group.members.iter().map(|member| &member.node);
    let silent: Vec<&String> = members.filter(|node| !broker.peers.is_live(node)).collect();
    let is_absent = |node: &String| {
        let address = broker.peers.address(node);
        address.is_some_and(|address| dns::is_absent(&address))
    };
    GroupObservation {
        group: group.name.clone(),
        has_leader: broker.leaderships.of(number).leader.is_some(),
        is_reached,
        is_caught_up,
        has_violation: broker.replicas.has_violation(number),
        all_respond: silent.is_empty(),
        quorum_responds: group.members.len() - silent.len() > group.members.len() / 2,
        others_are_absent: silent.into_iter().all(is_absent),
    }
}
