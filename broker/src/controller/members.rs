//! Follows the changes of the set of controllers. Every controller keeps its addresses up to date and notices its own
//! removal. The leader also takes the steps that [`flotilla_controller::membership`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use flotilla_controller::features::Feature;
use flotilla_controller::membership::{self, Step};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::protocol::{Request, Status};
use flotilla_controller::state::Command;
use flotilla_process::metrics::MemberGauges;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::list_set_aside;
use flotilla_raft_store::blocking;
use flotilla_raft_store::group::GroupStatus;
use flotilla_transport::peer::Peers;
use flotilla_transport::peer::controllers::ControllerClient;
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use super::address_book::AddressBook;
use super::change_gate::ChangeGate;
use super::task_scope::OnController;

/// Interval between rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between status requests while nothing seems to change. A removed controller hears of it only this way.
const SETTLED_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a round waits for learners to catch up. They continue after the timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct MemberSync {
    pub name: String,
    /// The Raft id of this controller.
    pub replica: u64,
    pub cluster_id: String,
    /// The data directory, until the replicas that this controller had before a removal are deleted from it.
    pub to_clean: Option<PathBuf>,
    pub book: Arc<AddressBook>,
    pub peers: Arc<Peers>,
    pub others: Arc<ControllerClient>,
    pub gate: Arc<ChangeGate>,
    /// `policy.replicas` in the configuration of this controller.
    pub configured_replicas: usize,
    pub gauges: MemberGauges,
    pub polled_at: Option<Instant>,
    /// The controllers that did not know all the others at the last poll.
    pub outdated: Vec<String>,
}

impl Task<OnController> for MemberSync {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "controller-members").during_restore();

    async fn round(&mut self, scope: &Arc<OnController>) -> Outcome {
        let raft = scope.group.status();
        let is_settled = scope.feed.read(|metadata| {
            self.set_gauges(metadata, &raft);
            membership::is_settled(metadata, &raft)
        });
        let is_recent = self.polled_at.is_some_and(|at| at.elapsed() < SETTLED_POLL_INTERVAL);
        let has_moved = scope.feed.read(|metadata| {
            let own = self.book.address(&self.name);
            metadata.address(&self.name) != own.as_deref()
        });
        if is_settled && raft.leader.is_some() && is_recent && !(has_moved && raft.is_leader) {
            return Ok(Next::Interval);
        }
        self.polled_at = Some(Instant::now());
        let statuses = self.book.poll(&self.cluster_id).await;
        self.outdated = scope.feed.read(|metadata| {
            let is_outdated = |status: &&Status| membership::is_outdated(status, metadata.controllers.keys());
            let outdated = statuses.values().filter(is_outdated);
            outdated.map(|status| status.name.clone()).collect()
        });
        self.peers.set_members(self.book.addresses());
        let mut removals = statuses
            .values()
            .filter_map(|status| status.controller_removals.get(&self.name));
        if removals.any(|removal| removal.has_ended(self.replica)) {
            self.book.set_removed(self.replica);
        }
        let saved = self
            .book
            .save()
            .context("failed to save the addresses of the controllers");
        if scope.group.is_leader() {
            self.lead(scope, &statuses).await;
        } else if raft.last.is_none() {
            self.correct_address(&statuses).await;
        }
        saved?;
        // A voter has caught up, so it has everything that its earlier replicas had.
        if let Some(data) = self
            .to_clean
            .as_ref()
            .filter(|_| membership::votes(&raft, self.replica))
        {
            let remove = || {
                list_set_aside(data)?
                    .iter()
                    .try_for_each(|(_, path)| std::fs::remove_dir_all(path))
            };
            blocking::in_place(remove).context("failed to delete an earlier replica of this controller")?;
            self.to_clean = None;
        }
        Ok(Next::Interval)
    }

    async fn wake(&mut self, scope: &OnController) {
        scope.group.leadership_changed(&scope.group.leadership()).await;
    }
}

impl MemberSync {
    fn set_gauges(&self, metadata: &Metadata, raft: &GroupStatus) {
        let voters = raft.members.iter().filter(|member| member.voter).count();
        self.gauges.voters.set(voters as i64);
        let changing = membership::changing(metadata, raft, &self.outdated);
        self.gauges.changing.set(changing as i64);
        let is_pending = self.configured_replicas > metadata.cluster.policy.replicas;
        self.gauges.is_policy_pending.set(is_pending.into());
    }

    async fn lead(&self, scope: &OnController, statuses: &BTreeMap<String, Status>) {
        let group = &scope.group;
        // A learner that is shutting down would take the quorum with it once it votes.
        let stays = |status: &Status| !status.stopping || status.voters.values().any(|voter| *voter == status.name);
        let open = statuses.values().filter(|status| status.takes_part && stays(status));
        let responding: BTreeSet<String> = open
            .map(|status| status.name.clone())
            .chain([self.name.clone()])
            .collect();
        let next = || {
            let raft = group.status();
            scope.feed.read(|metadata| {
                // Empty until the bootstrap is recorded.
                metadata.controllers.first_key_value()?;
                membership::next(metadata, self.replica, &raft, &responding)
            })
        };
        if self.address_change(scope, statuses).is_none() && next().is_none() {
            return;
        }
        // Entries of earlier leaders must be applied before anything is decided.
        if !self.gate.pass_as_leader().await {
            return;
        }
        if let Some(command) = self.address_change(scope, statuses) {
            self.propose(&command).await;
        }
        match next() {
            Some(Step::SetMembers(members)) => {
                info!(?members, "changing controller membership");
                match timeout(CHANGE_TIMEOUT, group.set_members(&members)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => debug!(%error, "failed to change controller membership"),
                    Err(_) => info!("controller membership change is still in progress"),
                }
            }
            Some(Step::TransferLeadership(to)) => {
                info!(to, "transferring leadership, because this controller is being removed");
                if let Err(error) = group.transfer_leader(Some(&to)).await {
                    debug!(%error, "failed to transfer controller leadership");
                }
            }
            Some(Step::End(name, replica)) => {
                info!(controller = name, "controller has left the Raft group");
                self.propose(&Command::EndController { name, replica }).await;
            }
            None => {}
        }
    }

    /// Joins again if the leader has another address for this controller, so that it cannot reach it to find out.
    ///
    /// Only a learner with an empty log does so. Otherwise a copy of a data directory could take over its original's votes.
    async fn correct_address(&self, statuses: &BTreeMap<String, Status>) {
        if let Some(leader) = self.book.leader().and_then(|leader| statuses.get(&leader))
            && let Some(known) = leader.controllers.get(&self.name)
            && let Some(address) = self.book.address(&self.name)
            && known.address != address
            && known.replica == self.replica
            && !leader.voters.contains_key(&self.replica)
        {
            let (name, volume) = (self.name.clone(), known.volume.clone());
            let request = Request::Join { name, address, volume };
            let deadline = std::time::Instant::now() + CHANGE_TIMEOUT;
            let response = self.others.send_to_leader(&request, deadline).await;
            info!(
                recorded = known.address,
                ?response,
                "asked the leader to correct this controller's address"
            );
        }
    }

    /// Returns the command that records the address of a controller whose volume responds at another than the recorded one.
    fn address_change(&self, scope: &OnController, statuses: &BTreeMap<String, Status>) -> Option<Command> {
        let controllers = scope.feed.read(|metadata| metadata.controllers.clone());
        controllers.into_iter().find_map(|(name, known)| {
            let address = self.book.address(&name).filter(|address| *address != known.address)?;
            let responds = statuses.get(&name).is_some_and(|status| status.volume == known.volume);
            (responds || known.replica == self.replica).then_some(Command::PutController {
                name,
                address,
                volume: known.volume,
            })
        })
    }

    async fn propose(&self, command: &Command) {
        if let Err(error) = self.gate.propose(command).await {
            debug!(%error, ?command, "failed to propose a change of the controllers");
        }
    }
}

/// Passes the controllers' addresses in the metadata on to the address book and the peer table.
pub struct AddressSync {
    pub book: Arc<AddressBook>,
    pub peers: Arc<Peers>,
}

impl Task<OnController> for AddressSync {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("controller-addresses").during_restore();

    async fn round(&mut self, scope: &Arc<OnController>) -> Outcome {
        let introduces = scope.feed.read(|metadata| {
            self.book
                .learn(metadata.epoch, &metadata.controllers, &metadata.controller_removals);
            metadata.cluster.allows(Feature::Introduction)
        });
        self.peers.set_members(self.book.addresses());
        self.peers.set_version_handshake(introduces);
        Ok(Next::WHEN_WOKEN)
    }
}
