//! Finishes upgrades. Once every process supports a higher feature level, the controller leader raises it, on request
//! or automatically after a delay. Until then the cluster can be rolled back to the older version.
//!
//! Every controller tracks how long no older version has been running, and a starting controller adopts that time from
//! the others, so neither elections nor rolling restarts reset it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::node_versions;
use flotilla_controller::features::{self, BinaryVersion, Feature};
use flotilla_controller::feed::Feed;
use flotilla_controller::protocol::{Status, UpgradeReady};
use flotilla_controller::state::Command;
use flotilla_controller::upgrade::{Process, UpgradeStatus, controllers, expected};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::block_first_release;
use flotilla_raft_store::blocking;
use flotilla_transport::peer::controllers::ControllerClient;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, info};

use super::ControllerGroup;
use super::address_book::AddressBook;
use super::change_gate::ChangeGate;
use crate::controller::task_scope::OnController;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a status request to another controller.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug)]
pub struct UpgradeMonitor {
    pub(super) name: String,
    pub(super) group: ControllerGroup,
    pub(super) gate: Arc<ChangeGate>,
    pub(super) feed: Arc<Feed>,
    pub(super) others: Arc<ControllerClient>,
    pub(super) book: Arc<AddressBook>,
    /// Source of the nodes' versions, once initialized. `None` if the nodes run in this process.
    pub(super) nodes: Option<flotilla_http::BrokerCell>,
    /// Delay after which the level is raised automatically, if enabled.
    pub(super) finish_after: Option<Duration>,
    pub(super) timer: Mutex<UpgradeTimer>,
}

/// Measures how long no older version has been running.
#[derive(Debug, Default)]
pub struct UpgradeTimer {
    /// When this timer started, and the time adopted from other controllers.
    since: Option<(Instant, Duration)>,
    /// The others' time is adopted only once, because they may not have noticed yet that an older version returned.
    took_over: bool,
}

impl UpgradeTimer {
    fn update(&mut self, outlook: &UpgradeStatus, counted_by_others: Duration, now: Instant) {
        match outlook {
            UpgradeStatus::Ready(_) if self.since.is_none() => {
                let before = if self.took_over {
                    Duration::ZERO
                } else {
                    counted_by_others
                };
                self.since = Some((now, before));
                self.took_over = true;
            }
            // An unreachable process may return with its older version.
            UpgradeStatus::Ready(_) => {}
            UpgradeStatus::Waits { .. } if !outlook.has_older() => {}
            UpgradeStatus::Newest | UpgradeStatus::Waits { .. } => {
                *self = Self {
                    since: None,
                    took_over: true,
                };
            }
        }
    }

    fn elapsed(&self, now: Instant) -> Option<Duration> {
        self.since.map(|(since, before)| before + now.duration_since(since))
    }
}

/// Runs the timer, and raises the level when it expires if this controller leads.
pub struct UpgradeCheck(pub Arc<UpgradeMonitor>);

impl Task<OnController> for UpgradeCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "upgrade").during_restore();

    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        self.0.tick().await;
        Ok(Next::Interval)
    }
}

impl UpgradeMonitor {
    /// Returns the upgrade progress for the controller's status.
    pub fn upgraded(&self) -> Option<UpgradeReady> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Some(UpgradeReady {
            for_ms: ms(self.timer.lock().elapsed(Instant::now())?),
            finishes_after_ms: self.finish_after.map(ms),
        })
    }

    async fn tick(&self) {
        let level = self.level();
        if level == 0 || level >= features::NEWEST {
            return;
        }
        let (outlook, counted) = self.outlook().await;
        let now = Instant::now();
        let time = {
            let mut timer = self.timer.lock();
            let before = timer.elapsed(now);
            timer.update(&outlook, counted, now);
            let time = timer.elapsed(now);
            if before.is_none() && time.is_some() {
                info!(
                    level,
                    next = outlook.next(),
                    finish_after = self.finish_after.map(tracing::field::debug),
                    "all processes are upgraded"
                );
            }
            time
        };
        let is_due = self
            .finish_after
            .is_some_and(|after| time.is_some_and(|time| time >= after));
        if let UpgradeStatus::Ready(level) = outlook
            && is_due
            && self.group.is_leader()
            && self.gate.pass().await.is_ok()
        {
            match self.gate.propose(&raise_level_command(level)).await {
                Ok(_) => info!(level, "raised feature level; older versions can no longer join"),
                Err(error) => debug!(%error, level, "failed to raise feature level"),
            }
        }
    }

    fn level(&self) -> u32 {
        self.feed.read(|metadata| metadata.cluster.feature_level)
    }

    /// Returns whether the feature level can be raised, and the longest timer value among the other controllers.
    pub async fn outlook(&self) -> (UpgradeStatus, Duration) {
        let (nodes, statuses) = tokio::join!(self.nodes(), self.controllers());
        let counted = statuses.iter().filter_map(|(_, status)| status.as_ref()?.upgraded);
        let counted = counted.map(|upgraded| upgraded.for_ms).max().unwrap_or(0);
        let mut processes = controllers(statuses);
        processes.extend(nodes);
        (
            UpgradeStatus::of(self.level(), &processes),
            Duration::from_millis(counted),
        )
    }

    async fn nodes(&self) -> Vec<Process> {
        match self.nodes.as_ref().map(|stage| stage.get()) {
            Some(Some(broker)) => node_versions::probe_nodes(broker).await,
            here_or_unknown => self.feed.read(|metadata| {
                let program = here_or_unknown.is_none().then(BinaryVersion::own);
                let names = metadata.nodes.keys().cloned();
                let process = |name| Process {
                    name,
                    program: program.clone(),
                };
                names.map(process).collect()
            }),
        }
    }

    async fn controllers(&self) -> Vec<(String, Option<Status>)> {
        let known = self.feed.read(|metadata| metadata.controllers.clone());
        let deadline = std::time::Instant::now() + STATUS_TIMEOUT;
        let requests = known.into_iter().map(|(name, controller)| async move {
            if name == self.name {
                let own = Status {
                    program: BinaryVersion::own(),
                    configured: self.feed.read(|metadata| expected(metadata, self.book.configured())),
                    ..Status::default()
                };
                return (name, Some(own));
            }
            let address = self.book.address(&name).unwrap_or(controller.address);
            let status = self.others.status(&address, deadline).await;
            (name, status)
        });
        join_all(requests).await
    }
}

/// Marks this data directory as incompatible with the first release.
pub struct DowngradeBlock(pub PathBuf);

impl Task<OnController> for DowngradeBlock {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("downgrade-block")
        .requires(Feature::ClosedFolders)
        .during_restore()
        .backoff(POLL_INTERVAL);

    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        let directory = self.0.clone();
        let marked = blocking::spawn(move || block_first_release(&directory)).await?;
        marked.context("failed to mark data directory as incompatible with the first release")?;
        Ok(Next::Never)
    }
}

/// Builds the command that raises the feature level.
pub fn raise_level_command(level: u32) -> Command {
    Command::RaiseLevel {
        level,
        version: BinaryVersion::own().version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_timer_survives_restarts_and_resets_on_rollback() {
        let hour = Duration::from_secs(3600);
        let process = |program| Process {
            name: "n1".to_owned(),
            program,
        };
        let waits = |program| UpgradeStatus::Waits {
            level: 2,
            missing: vec![process(program)],
        };
        let (silent, older, ready) = (
            waits(None),
            waits(Some(BinaryVersion::default())),
            UpgradeStatus::Ready(2),
        );
        let (begin, mut timer) = (Instant::now(), UpgradeTimer::default());
        let mut see = |outlook: &UpgradeStatus, counted_by_others, after| {
            timer.update(outlook, counted_by_others, begin + after);
            timer.elapsed(begin + after)
        };
        // A controller that starts while another node does.
        assert_eq!(see(&silent, hour, Duration::ZERO), None);
        assert_eq!(see(&ready, hour, Duration::ZERO), Some(hour));
        assert_eq!(see(&silent, Duration::ZERO, hour), Some(2 * hour));
        assert_eq!(see(&ready, 9 * hour, hour), Some(2 * hour));
        assert_eq!(see(&older, 2 * hour, hour), None);
        // The others may not have seen that.
        assert_eq!(see(&ready, 2 * hour, hour), Some(Duration::ZERO));
    }
}
