//! Decides which replicas change next, from the metadata and what the nodes report.
//!
//! The most urgent kind of change comes first: cancelled moves, replacements, missing replicas, and last the optional
//! moves that separate and balance replicas.

use std::time::Duration;

use flotilla_cluster_view::{Broker, sites};
use flotilla_controller::growth;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::observed::{Observed, Room};
use flotilla_controller::replacement::{self, NodeLiveness, Replacement};
use flotilla_controller::state::Command;
use flotilla_tasks::cluster_health;
use tokio::time::Instant;
use tracing::info;

use super::balancer::Balancer;
use super::replacements::AbsenceTracker;

/// Minimum interval between changes of the full nodes in the metadata. A disk at its limit crosses it all the time.
const FULL_NODES_INTERVAL: Duration = Duration::from_secs(5);
/// How long no optional move goes to the target of a cancelled one. It would otherwise start again at once.
const REST_AFTER_CANCEL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct ReplicaPlanner {
    absences: AbsenceTracker,
    balancer: Balancer,
    full_nodes_changed_at: Option<Instant>,
    /// The optional move that was proposed last, and whether the metadata has shown it.
    optional: Option<(Replacement, bool)>,
    /// The target of the optional move that was cancelled last, and when that was.
    cancelled: Option<(String, Instant)>,
}

impl ReplicaPlanner {
    /// Returns the commands to propose now. Without a `broker`, the nodes run in this process and count as live.
    pub fn plan(&mut self, metadata: &Metadata, broker: Option<&Broker>, now: Instant) -> Vec<Command> {
        let observed = broker.map_or_else(Observed::default, |broker| cluster_health::observe(broker, metadata));
        let lives = |name: &String| broker.is_none() || observed.nodes.contains_key(name);
        let nodes = metadata.nodes.keys().map(|name| (name.clone(), lives(name)));
        let after = Some(metadata.cluster.policy.replace_after_ms).filter(|after| *after > 0);
        let liveness = self.absences.observe(nodes, now, after.map(Duration::from_millis));
        self.follow_optional_move(metadata, now);

        let mut commands = replacement::cancellations(metadata, &liveness);
        commands.extend(self.full_node_changes(metadata, &observed, now));
        commands.extend(growth::missing_groups(metadata, &liveness.living));
        if !commands.is_empty() {
            info!(?commands, "updating the placement of replicas");
        }
        let mut due = replacement::plan(metadata, &liveness, &observed);
        if due.is_empty() {
            if let Some((group, node)) = growth::next_replica(metadata, &liveness.living, &observed) {
                info!(group = metadata.group_name(group), to = node, "adding replica");
                let (add, remove) = (Some(node), None);
                commands.push(Command::ChangeMembers { group, add, remove });
                return commands;
            }
            due.extend(broker.and_then(|broker| self.optional_move(broker, metadata, &liveness, &observed, now)));
        }
        for replacement in &due {
            info!(
                group = metadata.group_name(replacement.group),
                lost = liveness.lost.contains(&replacement.leaving),
                from = replacement.leaving,
                to = replacement.node,
                "replacing replica"
            );
        }
        commands.extend(due.iter().map(Replacement::command));
        commands
    }

    fn full_node_changes(&mut self, metadata: &Metadata, observed: &Observed, now: Instant) -> Vec<Command> {
        if self
            .full_nodes_changed_at
            .is_some_and(|at| now < at + FULL_NODES_INTERVAL)
        {
            return Vec::new();
        }
        let changes = growth::full_node_changes(metadata, observed);
        self.full_nodes_changed_at = (!changes.is_empty()).then_some(now);
        changes
    }

    /// Notices whether the optional move in flight has ended, and whether it was cancelled.
    fn follow_optional_move(&mut self, metadata: &Metadata, now: Instant) {
        self.cancelled.take_if(|(_, at)| now >= *at + REST_AFTER_CANCEL);
        let Some((moved, has_started)) = self.optional.take() else {
            return;
        };
        match metadata.groups.get(&moved.group) {
            Some(group) if group.is_changing() => self.optional = Some((moved, true)),
            Some(group) if has_started && group.on(&moved.node).is_none() => self.cancelled = Some((moved.node, now)),
            _ => {}
        }
    }

    fn optional_move(
        &mut self,
        broker: &Broker,
        metadata: &Metadata,
        liveness: &NodeLiveness,
        observed: &Observed,
        now: Instant,
    ) -> Option<Replacement> {
        let is_healthy = |number: u16| {
            let replicas = broker.peers.replicas(number).into_iter();
            let following = replicas.filter(|(_, replica)| replica.leader.is_some() && replica.closed.is_none());
            following.count() == metadata.groups[&number].members.len()
        };
        let room = Room::of(metadata, observed, &liveness.living);
        let repair = sites::of(broker, metadata).next_repair(&room, is_healthy);
        let next = repair.or_else(|| self.balancer.next_move(broker, metadata, now))?;
        if self.cancelled.as_ref().is_some_and(|(node, _)| *node == next.node) {
            return None;
        }
        self.optional = Some((next.clone(), false));
        Some(next)
    }
}
