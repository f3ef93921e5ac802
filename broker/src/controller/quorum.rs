//! Monitors the controller quorum. Reports whether there is a leader as a metric and as readiness, and delays shutdown
//! while stopping this controller would lose the quorum.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::quorums::REBUILD_ADVICE;
use flotilla_controller::membership;
use flotilla_controller::protocol::Status;
use flotilla_process::dns;
use flotilla_process::health::ProcessHealth;
use flotilla_process::readiness::{GroupObservation, Readiness};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::shutdown_guard::{self, VoterStatus, is_needed};
use flotilla_transport::peer::controllers::ControllerClient;
use futures_util::future::join_all;
use prometheus::IntGauge;
use tokio::time::{Instant, timeout};
use tracing::{error, info};

use super::ControllerGroup;
use super::address_book::AddressBook;
use super::objections::Objections;
use super::server::ControllerServer;
use crate::controller::task_scope::OnController;

/// Interval between checks for changes that raise no event.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a status request to another controller.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum lag, in metadata epochs, at which a controller still counts as caught up.
const EPOCH_LAG_MAX: u64 = 64;

#[derive(Clone, Debug)]
pub struct QuorumMonitor {
    pub(super) name: String,
    pub(super) group: ControllerGroup,
    /// The Raft id of this controller.
    pub(super) replica: u64,
    pub(super) book: Arc<AddressBook>,
    pub(super) others: Arc<ControllerClient>,
    pub(super) server: Arc<ControllerServer>,
    pub(super) objections: Arc<Objections>,
}

/// Updates the leader metric and readiness.
pub struct ReadinessCheck {
    pub quorum: QuorumMonitor,
    pub stage: flotilla_http::BrokerCell,
    /// Gets the reason while there is no broker.
    pub startup: Arc<ProcessHealth>,
    pub readiness: Readiness,
    pub has_leader: IntGauge,
    pub is_blocked: IntGauge,
}

impl Task<OnController> for ReadinessCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "controller-readiness").during_restore();

    async fn round(&mut self, scope: &Arc<OnController>) -> Outcome {
        let seen = scope.group.leadership();
        self.has_leader.set(i64::from(seen.leader.is_some()));
        let reason = self
            .readiness
            .check(&[self.quorum.group_health(seen.leader.is_some())], Instant::now());
        let reason = reason.map(|reason| match (&seen.leader, self.quorum.book.leader()) {
                (Some(_), _) => reason,
                (None, Some(leader)) => format!(
                    "{leader} leads, but has not reached this controller; check the network, and this controller's own address in `peers`"
                ),
                (None, None) => format!(
                    "{reason}; quorum lost: start the other controllers; if most have lost their data, then {REBUILD_ADVICE}"
                ),
            });
        let objection = self.quorum.objections.current();
        match (&objection, self.is_blocked.get()) {
            (Some(objection), 0) => error!("{objection}"),
            (None, 1) => info!("no node objects to the controllers' metadata any more"),
            _ => {}
        }
        self.is_blocked.set(i64::from(objection.is_some()));
        let health = self.stage.get().map_or(&*self.startup, |broker| &broker.condition);
        health.set_not_ready(objection.or(reason));
        let _ = timeout(POLL_INTERVAL, scope.group.leadership_changed(&seen)).await;
        Ok(Next::NOW)
    }
}

impl QuorumMonitor {
    fn group_health(&self, has_leader: bool) -> GroupObservation {
        let mut others = self.book.addresses();
        others.remove(&self.name);
        GroupObservation {
            group: "the controller Raft group".to_owned(),
            has_leader,
            is_reached: self.group.takes_part(),
            // A rolling restart must not stop a voter while this controller cannot take its place.
            is_caught_up: membership::votes(&self.group.status(), self.replica),
            has_violation: false,
            all_respond: true,
            quorum_responds: false,
            others_are_absent: others.values().all(|address| dns::is_absent(address)),
        }
    }

    /// Waits until the others have a quorum without this controller, `max_wait` elapses, or `hurry` completes.
    pub async fn wait_until_safe_to_stop(&self, max_wait: Duration, hurry: impl Future<Output = ()>) {
        self.server.set_stopping();
        let mut hurry = std::pin::pin!(hurry);
        shutdown_guard::wait(max_wait, &mut hurry, async || self.stop_blocker().await).await;
    }

    /// Returns the reason why this controller must keep running, if any.
    async fn stop_blocker(&self) -> Option<String> {
        let own = self.server.status();
        let others = own.voters.values().filter(|name| **name != self.name);
        let requests = others.map(|name| async move {
            let deadline = std::time::Instant::now() + STATUS_TIMEOUT;
            let status = match self.book.address(name) {
                Some(address) => self.others.status(&address, deadline).await,
                None => None,
            };
            (name.clone(), status.filter(|status| status.takes_part))
        });
        let others: Vec<(String, Option<Status>)> = join_all(requests).await;
        // The whole cluster is shutting down.
        if others
            .iter()
            .filter_map(|(_, status)| status.as_ref())
            .all(|status| status.stopping)
        {
            return None;
        }
        let standing = |(name, status): &(String, Option<Status>)| match status {
            Some(status) if status.epoch + EPOCH_LAG_MAX >= own.epoch => match status.stopping && *name < self.name {
                true => VoterStatus::Stopping,
                false => VoterStatus::Staying,
            },
            _ => VoterStatus::Unavailable,
        };
        let all: Vec<VoterStatus> = others.iter().map(standing).collect();
        let missing = others.iter().filter(|other| standing(other) != VoterStatus::Staying);
        let missing: Vec<&str> = missing.map(|(name, _)| name.as_str()).collect();
        let reason = || format!("the controllers would lose their quorum without {}", missing.join(", "));
        is_needed(&all).then(reason)
    }
}
