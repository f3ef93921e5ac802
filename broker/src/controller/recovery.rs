//! Opens a controller's replica and recovers from corrupt files. The log is rebuilt from the other controllers if
//! possible. Otherwise the old files are set aside and the controller rejoins as a new replica, as after a disk loss,
//! but only while the other controllers have a leader.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use flotilla_controller::feed::Feed;
use flotilla_controller::machine::ControllerStateMachine;
use flotilla_process::volume::{OpenedReplica, Volume, VolumeError};
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::GroupConfig;
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::state_machine::StateMachine;
use flotilla_transport::peer::{PeerTransport, Peers};
use tracing::{info, warn};

use super::bootstrap::{self, BootstrapContext, ControllerMembership};
use super::{ControllerGroup, DIRECTORY, GROUP_CREATION, GROUP_NAME, group_config, seed};

/// Backoff while the other controllers have no leader.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// Context for opening the controller's replica.
pub(super) struct ReplicaOpener<'a> {
    pub volume: &'a mut Volume,
    pub context: &'a BootstrapContext<'a>,
    pub peers: &'a Arc<Peers>,
    pub feed: Arc<Feed>,
}

impl ReplicaOpener<'_> {
    /// Opens the replica, recovering it if necessary. Returns the membership, which changes if the controller had to
    /// rejoin.
    pub async fn open(
        mut self,
        mut membership: ControllerMembership,
    ) -> anyhow::Result<(ControllerMembership, ControllerGroup)> {
        loop {
            let reason = match self.config(&membership) {
                Ok((config, transport)) => match self.try_open(&config, &transport).await {
                    Ok(group) => return Ok((membership, group)),
                    Err((applied, reason)) if reason.kind() == io::ErrorKind::InvalidData => {
                        warn!(%reason, "controller files are corrupt; rebuilding the log from the other controllers");
                        let others = self.other_replicas(&membership);
                        if rebuild(&config, transport, applied, others).await {
                            continue;
                        }
                        reason.into()
                    }
                    Err((_, error)) => return Err(error).context("failed to open controller replica"),
                },
                Err(lost @ VolumeError::Lost(_)) => anyhow::Error::from(lost),
                Err(other) => return Err(other.into()),
            };
            if self.context.book.addresses().len() < 2 {
                return Err(reason).context("failed to open controller replica");
            }
            match self.context.others.epoch().await {
                Ok(_) => {
                    warn!(%reason, "failed to recover controller replica; rejoining as a new replica");
                    self.volume.reset_identity(GROUP_NAME, Path::new(DIRECTORY))?;
                    membership = bootstrap::bootstrap_or_join(self.volume, self.context).await?;
                }
                Err(error) => {
                    // The others may need this controller for a quorum, and may be able to supply the missing records
                    // later.
                    warn!(%reason, %error, "cannot recover controller replica while the other controllers have no leader; retrying");
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
            }
        }
    }

    /// Returns the other replicas known to this controller.
    fn other_replicas(&self, membership: &ControllerMembership) -> Vec<(u64, String)> {
        let initial_members = membership.bootstrap.members.iter();
        let mut members: BTreeMap<String, u64> = initial_members
            .map(|(name, member)| (name.clone(), member.replica))
            .collect();
        self.feed.read(|metadata| {
            let newer = metadata.controllers.iter();
            members.extend(newer.map(|(name, controller)| (name.clone(), controller.replica)));
        });
        members.retain(|name, _| *name != self.context.settings.node && self.context.book.address(name).is_some());
        members.into_iter().map(|(name, replica)| (replica, name)).collect()
    }

    fn config(&mut self, membership: &ControllerMembership) -> Result<(GroupConfig, PeerTransport), VolumeError> {
        let replica = membership.replica;
        let opened = OpenedReplica {
            creation: GROUP_CREATION,
            replica,
        };
        let directory = self.volume.open_group(GROUP_NAME, Path::new(DIRECTORY), opened)?;
        seed::install_staged(self.volume.directory(), &directory).map_err(|reason| VolumeError::Io {
            path: directory.clone(),
            reason,
        })?;
        let config = group_config(self.context.settings, self.peers.cluster(), replica, directory);
        let transport = PeerTransport::new(self.peers.clone(), config.identity);
        Ok((config, transport))
    }

    /// Opens the replica. An error includes the last log id applied to the state, if known.
    async fn try_open(
        &self,
        config: &GroupConfig,
        transport: &PeerTransport,
    ) -> Result<ControllerGroup, (Option<LogId>, io::Error)> {
        let directory = config.folder.join("state");
        let machine = std::fs::create_dir_all(&directory)
            .and_then(|()| ControllerStateMachine::open(&directory, self.feed.clone()));
        let machine = machine.map_err(|error| (None, error))?;
        let applied = machine.applied();
        let opened = ControllerGroup::open(
            config.clone(),
            FileDisk::default(),
            transport.clone(),
            machine,
            Vec::new(),
        )
        .await;
        opened.map_err(|error| (applied, error))
    }
}

/// Rebuilds the log from the records of `others`. Returns false if that failed or there was nothing to rebuild.
async fn rebuild(
    config: &GroupConfig,
    transport: PeerTransport,
    applied: Option<LogId>,
    others: Vec<(u64, String)>,
) -> bool {
    match ControllerGroup::rebuild_log(config, FileDisk::default(), transport, applied, others).await {
        Ok(rebuilt) => {
            info!(files = rebuilt.len(), "finished controller log rebuild");
            !rebuilt.is_empty()
        }
        Err(error) => {
            warn!(%error, "failed to rebuild controller log");
            false
        }
    }
}
