//! Runs `policy.auto_rebalance` on the controller leader: checks the Raft groups, collects their load from their
//! leaders, and starts the moves that the rebalance policy selects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::Broker;
use flotilla_config::RebalancePace;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::planning::Loads;
use flotilla_controller::state::{Command, Reply};
use flotilla_http::gather_loads;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use flotilla_replica::CAUGHT_UP_LAG_MAX;
use tokio::time::Instant;
use tracing::{debug, info};

use super::change_gate::ChangeGate;
use super::rebalancing::{ClusterView, GroupView, MoveBatch, RebalancePolicy};
use crate::controller::task_scope::OnController;

/// Interval between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between load measurements.
const LOADS_INTERVAL: Duration = Duration::from_secs(15);

pub struct Rebalancer {
    pub(super) gate: Arc<ChangeGate>,
    /// Gives access to the nodes.
    pub(super) broker: Arc<Broker>,
    pub(super) pace: RebalancePace,
    pub(super) state: RebalancerState,
}

/// State kept while this controller leads.
#[derive(Default)]
pub struct RebalancerState {
    rebalancing: RebalancePolicy,
    loads: Option<(Arc<Loads>, Instant)>,
}

impl Task<OnController> for Rebalancer {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "rebalancer")
        .delayed()
        .on_leader()
        .during_restore();

    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        // Entries from earlier leaders must be applied before planning.
        if !self.gate.pass_as_leader().await {
            return Ok(Next::Interval);
        }
        let stale = |(_, at): &(Arc<Loads>, Instant)| at.elapsed() >= LOADS_INTERVAL;
        if self.state.loads.as_ref().is_none_or(stale) {
            let loads = gather_loads(&self.broker).await;
            self.state.loads = Some((Arc::new(loads), Instant::now()));
        }
        let loads = self.state.loads.as_ref().map(|(loads, _)| loads.clone());
        let metadata = self.broker.metadata.snapshot();
        let groups = self.groups(&metadata);
        let (pace, now_ms) = (self.pace, self.broker.clock.now_ms());
        let mut rebalancing = std::mem::take(&mut self.state.rebalancing);
        // Planning can be slow with many queues.
        let decided = blocking::spawn(move || {
            let view = ClusterView {
                pace,
                metadata: &metadata,
                groups: &groups,
                loads: loads.as_deref(),
                now: Instant::now(),
                now_ms,
            };
            let start = rebalancing.next_moves(&view);
            (rebalancing, start)
        });
        let (rebalancing, start) = decided.await.context("failed to plan automatic rebalance")?;
        self.state.rebalancing = rebalancing;
        if let Some(start) = start
            && !self.start(start).await
        {
            self.state.rebalancing.discard_plan();
        }
        Ok(Next::Interval)
    }

    fn suspend(&mut self, _: &OnController) {
        self.state = RebalancerState::default();
    }
}

impl Rebalancer {
    fn groups(&self, metadata: &Metadata) -> BTreeMap<u16, GroupView> {
        let groups = metadata.groups.iter().map(|(number, group)| {
            let replicas = self.broker.peers.replicas(*number).into_iter();
            let replicas: BTreeMap<_, _> = replicas.collect();
            let leader = self.broker.leaderships.of(*number).leader;
            let leader = leader.filter(|leader| replicas.contains_key(&**leader));
            let last = leader.as_deref().map_or(0, |leader| replicas[leader].last_index);
            let mut view = GroupView {
                leader: leader.as_deref().map(str::to_owned),
                ..GroupView::default()
            };
            for member in group
                .members
                .iter()
                .filter(|member| self.broker.peers.is_live(&member.node))
            {
                let replica = replicas.get(&member.node).filter(|replica| replica.closed.is_none());
                if replica.is_some() {
                    view.live.insert(member.node.clone());
                }
                if replica.is_none_or(|replica| replica.applied_index + CAUGHT_UP_LAG_MAX < last) {
                    view.behind.insert(member.node.clone());
                }
            }
            (*number, view)
        });
        groups.collect()
    }

    /// Proposes the moves. Returns true if they were started.
    async fn start(&self, start: MoveBatch) -> bool {
        let MoveBatch { moves, reason } = start;
        let queues = moves.len();
        let command = Command::StartMoves {
            moves,
            reason: reason.to_owned(),
            now_ms: self.broker.clock.now_ms(),
        };
        match self.gate.propose(&command).await {
            // The metadata changed in the meantime; the next round plans again.
            Ok(Some(Reply::Refused(refusal))) => debug!(%refusal, reason, "automatic rebalance moves were rejected"),
            Ok(_) => {
                info!(queues, reason, "started automatic rebalance moves");
                return true;
            }
            Err(error) => debug!(%error, reason, "failed to start automatic rebalance moves"),
        }
        false
    }
}
