//! Reconciliation loop of the controller leader. It records the cluster's bootstrap, applies the configured policy,
//! resumes stalled drains, replaces replicas on evacuated or lost nodes and on shared machines, and balances replicas.
//!
//! Every step is idempotent, so a new leader simply repeats them.

use std::sync::Arc;
use std::time::Duration;

use flotilla_config::controller::BalanceReplicas;
use flotilla_controller::features::{BinaryVersion, Feature};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Policy;
use flotilla_controller::protocol::BootstrapRecord;
use flotilla_controller::state::{Command, Reply};
use flotilla_process::clock::wall_ms;
use flotilla_process::fail_point;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::change_gate::ChangeGate;
use super::drains::{self, DrainTracker};
use super::replica_planner::ReplicaPlanner;
use super::restore::PlacementTimer;
use crate::controller::task_scope::OnController;

/// Interval between reconciliation rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while restored Raft groups wait for nodes to download them.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Reconciler {
    pub(super) feed: Arc<Feed>,
    pub(super) gate: Arc<ChangeGate>,
    pub(super) bootstrap: BootstrapRecord,
    pub(super) policy: Policy,
    pub(super) balance: BalanceReplicas,
    /// Source of node liveness, once initialized. `None` if the nodes run in this process.
    pub(super) nodes: Option<flotilla_http::BrokerCell>,
    pub(super) state: ReconcilerState,
}

/// State kept between rounds while this controller leads.
#[derive(Debug, Default)]
pub struct ReconcilerState {
    drains: DrainTracker,
    replicas: ReplicaPlanner,
    placement: PlacementTimer,
}

impl Task<OnController> for Reconciler {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "controller-reconciler")
        .on_leader()
        .during_restore();

    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        let mut state = std::mem::take(&mut self.state);
        self.reconcile(&mut state).await;
        self.state = state;
        let is_placed = self.feed.read(|metadata| metadata.unplaced_downloads().is_empty());
        Ok(Next::After(if is_placed {
            POLL_INTERVAL
        } else {
            PLACEMENT_POLL_INTERVAL
        }))
    }

    fn suspend(&mut self, _: &OnController) {
        self.state = ReconcilerState::default();
    }
}

impl Reconciler {
    async fn reconcile(&self, state: &mut ReconcilerState) {
        // Entries from earlier leaders must be applied before anything is considered missing.
        if !self.gate.pass_as_leader().await {
            return;
        }
        let cluster = self.feed.read(|metadata| metadata.cluster.clone());
        if cluster.name.is_empty() {
            self.propose(self.bootstrap_command()).await;
            return;
        }
        let policy = self.policy_at(cluster.feature_level, cluster.policy.balance_replicas);
        if cluster.policy != policy {
            info!(policy = %serde_json::json!(policy), "applying the policy from this controller's configuration");
            self.propose(Command::SetPolicy { policy }).await;
        }
        self.place_restore(&mut state.placement).await;
        for group in state.drains.due(&self.feed.snapshot(), Instant::now()) {
            self.resume_drain(group).await;
        }
        self.change_replicas(&mut state.replicas).await;
    }

    async fn place_restore(&self, timer: &mut PlacementTimer) {
        let (groups, nodes) = self
            .feed
            .read(|metadata| (metadata.unplaced_downloads(), metadata.nodes.len()));
        if !groups.is_empty() && timer.is_due(groups.len(), nodes, self.policy.replicas, Instant::now()) {
            info!(?groups, nodes, "placing the downloads of restored Raft groups");
            self.propose(Command::PlaceRestore).await;
        }
    }

    async fn change_replicas(&self, planner: &mut ReplicaPlanner) {
        let broker = self.nodes.as_ref().and_then(|stage| stage.get());
        if self.nodes.is_some() && broker.is_none() {
            return;
        }
        for command in planner.plan(&self.feed.snapshot(), broker.map(Arc::as_ref), Instant::now()) {
            let changes_members = matches!(command, Command::ChangeMembers { .. });
            self.propose(command).await;
            if changes_members {
                fail_point::reached(fail_point::MEMBERS_REQUESTED);
            }
        }
    }

    async fn resume_drain(&self, raft_group: u16) {
        let metadata = self.feed.snapshot();
        // Planning can be slow with many queues.
        let planned = blocking::spawn(move || drains::plan_drain_moves(&metadata, raft_group));
        let moves = planned.await.unwrap_or_default();
        if moves.is_empty() {
            return;
        }
        let queues = moves.len();
        let broker = self.nodes.as_ref().and_then(|stage| stage.get());
        let command = Command::StartMoves {
            moves,
            reason: "drain, again".to_owned(),
            now_ms: broker.map_or_else(wall_ms, |broker| broker.clock.now_ms()),
        };
        match self.gate.propose(&command).await {
            // The metadata changed in the meantime; the next round plans again.
            Ok(Some(Reply::Refused(refusal))) => {
                debug!(%refusal, group = raft_group, "moves to resume drain were rejected")
            }
            Ok(_) => info!(group = raft_group, queues, "resuming stalled drain"),
            Err(error) => debug!(%error, group = raft_group, "failed to resume drain"),
        }
    }

    /// Returns the policy for a cluster at this feature level that has balanced its replicas until now, or not.
    fn policy_at(&self, feature_level: u32, has_balanced: bool) -> Policy {
        Policy {
            balance_replicas: feature_level >= Feature::Balancing.level() && self.balance.resolve(has_balanced),
            ..self.policy.clone()
        }
    }

    fn bootstrap_command(&self) -> Command {
        Command::Found {
            name: self.bootstrap.cluster.clone(),
            id: self.bootstrap.id.clone(),
            policy: self.policy_at(self.bootstrap.feature_level, true),
            controllers: self.bootstrap.controllers(),
            feature_level: self.bootstrap.feature_level,
            // The first release knows only level 1 and has no version field.
            feature_version: match self.bootstrap.feature_level {
                0 | 1 => String::new(),
                _ => BinaryVersion::own().version,
            },
        }
    }

    async fn propose(&self, command: Command) {
        match self.gate.propose(&command).await {
            Ok(Some(Reply::Refused(refusal))) => warn!(%refusal, ?command, "reconciliation command was rejected"),
            Ok(_) => {}
            Err(error) => debug!(%error, "failed to propose reconciliation command"),
        }
    }
}
