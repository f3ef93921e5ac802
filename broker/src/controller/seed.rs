//! Starts empty controllers from existing metadata, the *seed*, instead of bootstrapping an empty cluster.
//!
//! The bootstrap controller builds a replica whose log starts at the seed's epoch, with itself as the only member. The
//! leader then adds the other controllers, which receive the state as a snapshot. So the seed never passes through
//! a log entry, and epochs remain log indexes.
//!
//! The replica is built in a staging directory, and moved into place after the bootstrap record is written. After a
//! crash, a volume without the record starts over, and a volume with it finishes the move.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_config::ControllerSettings;
use flotilla_controller::machine::ControllerStateMachine;
use flotilla_controller::metadata::{Controller, Metadata};
use flotilla_controller::protocol::{BootstrapMember, BootstrapRecord};
use flotilla_controller::state::State;
use flotilla_raft_store::blocking;
use flotilla_raft_store::commit_log::{Record, RecordKind};
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::LogImport;
use flotilla_raft_store::log_id::LogId;
use flotilla_transport::tls::peers::PeerTls;

use super::seed_error::SeedError;
use super::{group_config, rebuild, restore};

/// Fetches the configured seed, if any.
pub(super) async fn find(settings: &ControllerSettings, tls: &Arc<PeerTls>) -> Result<Option<Metadata>, SeedError> {
    if !settings.restore.nodes.is_empty() {
        let metadata = rebuild::fetch_metadata(settings, tls).await.map_err(SeedError::Wait)?;
        if metadata.cluster.name != settings.cluster {
            return Err(SeedError::Fatal(anyhow::anyhow!(
                "the nodes in `restore.nodes` belong to cluster {}, but this controller is configured for {}; correct \
                 `cluster` or `restore.nodes`",
                metadata.cluster.name,
                settings.cluster
            )));
        }
        return Ok(Some(metadata));
    }
    if !settings.restore.cluster_id.is_empty() {
        return restore::seed(settings, &tls.metrics).await.map(Some);
    }
    Ok(None)
}

/// Builds this controller's replica from `seed` in the staging directory. Returns `record` with the id, the feature level
/// and the replica ids that result from the seed.
pub(super) async fn stage(
    settings: &ControllerSettings,
    mut seed: Metadata,
    mut record: BootstrapRecord,
) -> io::Result<BootstrapRecord> {
    seed.cluster.name.clone_from(&settings.cluster);
    let state = State::refound(seed, record.controllers());
    state.check()?;
    let metadata = state.metadata();
    (record.id, record.feature_level) = (metadata.cluster.id.clone(), metadata.cluster.feature_level);
    let members = metadata.controllers.clone().into_iter().map(|(name, controller)| {
        let Controller {
            address,
            replica,
            volume,
        } = controller;
        let member = BootstrapMember {
            replica,
            volume,
            address,
        };
        (name, member)
    });
    record.members = members.collect();
    let invalid = |what| io::Error::new(io::ErrorKind::InvalidData, what);
    let cluster = record.id_bytes().ok_or_else(|| invalid("invalid cluster id"))?;
    let own = record.members.get(&settings.node);
    let own = own.ok_or_else(|| invalid("this controller is not in `peers`"))?;
    let config = group_config(settings, cluster, own.replica, staging_directory(&settings.data));

    let first = LogId::new(1, metadata.epoch);
    let directory = config.folder.join("state");
    let machine = blocking::in_place(|| ControllerStateMachine::create(&directory, state, first))?;
    let mut import = LogImport::open(config, FileDisk::default(), machine).await?;
    let mut imported = import
        .append(vec![Record::new(first, RecordKind::Blank, Bytes::new())])
        .await;
    if imported.is_ok() {
        imported = import.finish().await;
    }
    import.close().await;
    imported?;
    File::open(staging_directory(&settings.data))?.sync_all()?;
    File::open(&settings.data)?.sync_all()?;
    Ok(record)
}

/// Moves a staged replica, if there is one, to `directory`, which is still empty then.
pub(super) fn install_staged(data: &Path, directory: &Path) -> io::Result<()> {
    match fs::rename(staging_directory(data), directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved.and_then(|()| File::open(data)?.sync_all()),
    }
}

/// Removes a staged replica that no bootstrap record refers to.
pub(super) fn discard_staged(data: &Path) -> io::Result<()> {
    match fs::remove_dir_all(staging_directory(data)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn staging_directory(data: &Path) -> PathBuf {
    data.join("controller.seed")
}
