//! Gathers what the nodes report for [`flotilla_controller::balance`], and decides when a replica may move.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_cluster_view::{Broker, sites};
use flotilla_controller::balance::{self, ClusterSight};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::replacement::Replacement;
use tokio::time::Instant;
use tracing::info;

/// How long all nodes must have been present and ready. Nodes join one after the other, and a move for the first could
/// be undone for the next.
const SETTLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Balancer {
    /// The steady nodes, and since when they have been the same.
    steady: Option<(BTreeSet<String>, Instant)>,
    /// The reason that was logged last.
    paused: Option<&'static str>,
}

impl Balancer {
    /// Returns the move to start now, if any.
    pub fn next_move(&mut self, broker: &Broker, metadata: &Metadata, now: Instant) -> Option<Replacement> {
        let sight = sight(broker, metadata);
        let nodes: BTreeSet<String> = sight.steady.keys().cloned().collect();
        self.steady.take_if(|(known, _)| *known != nodes);
        let (_, since) = self.steady.get_or_insert((nodes, now));
        if !metadata.cluster.policy.balance_replicas || now.duration_since(*since) < SETTLE_TIME {
            return None;
        }
        let next = balance::next_move(metadata, &sites::of(broker, metadata), &sight)?;
        let reason = balance::pause_reason(metadata, &sight);
        if let Some(reason) = reason.filter(|_| reason != self.paused) {
            info!(reason, "replica balancing waits");
        }
        self.paused = reason;
        reason.is_none().then_some(next)
    }
}

fn sight(broker: &Broker, metadata: &Metadata) -> ClusterSight {
    let steady = broker.peers.nodes().into_iter().filter_map(|node| {
        let info = node
            .info
            .filter(|info| node.live && info.ready && !info.stopping && !info.sheds_clients())?;
        Some((node.name, info.usable_bytes))
    });
    let healthy = metadata.groups.iter().filter_map(|(number, group)| {
        let members: BTreeSet<u64> = group.members.iter().map(|member| member.id).collect();
        let replicas = broker.peers.replicas(*number).into_iter().map(|(_, replica)| replica);
        let sizes = replicas.filter_map(|replica| {
            let all_vote = matches!(&replica.voters[..], [voters] if members == voters.iter().copied().collect());
            (all_vote && replica.leader.is_some() && replica.closed.is_none()).then_some(replica.bytes)
        });
        let sizes: Vec<u64> = sizes.collect();
        Some((
            *number,
            sizes.iter().copied().max().filter(|_| sizes.len() == members.len())?,
        ))
    });
    ClusterSight {
        steady: steady.collect(),
        healthy: healthy.collect(),
    }
}
