//! The controllers' part of a restore: reads the first metadata from the restore point, and decides when enough nodes
//! have registered to spread the downloads over them.

use std::time::Duration;

use anyhow::{Context, bail};
use flotilla_access::{KEY_VARIABLE, decryption_error};
use flotilla_bucket::backup::{BackupError, BackupReader};
use flotilla_bucket::storage::Bucket;
use flotilla_config::{Auth, ControllerSettings};
use flotilla_controller::features;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::restore::Restore;
use flotilla_process::clock::wall_ms;
use flotilla_process::metrics::Metrics;
use flotilla_process::volume::new_id;
use tokio::time::Instant;
use tracing::{info, warn};

use super::seed_error::SeedError;

/// How long no further node must have registered before several downloads are placed on one node: once there are as
/// many nodes as replicas, and while there are fewer.
const SETTLE_TIME: Duration = Duration::from_millis(400);
const SETTLE_TIME_FEW_NODES: Duration = Duration::from_secs(15);
/// Maximum number of cluster ids in an error message.
const LISTED_MAX: usize = 20;

/// Returns the metadata of a new cluster that is restored from the configured restore point.
pub(super) async fn seed(settings: &ControllerSettings, metrics: &Metrics) -> Result<Metadata, SeedError> {
    read_seed(settings, metrics).await.map_err(|error| {
        let is_unreachable = error
            .downcast_ref::<BackupError>()
            .is_some_and(BackupError::is_unreachable);
        let error = error.context(format!("failed to restore cluster {}", settings.restore.cluster_id));
        match is_unreachable {
            true => SeedError::Wait(format!("{error:#}")),
            false => SeedError::Fatal(error),
        }
    })
}

async fn read_seed(settings: &ControllerSettings, metrics: &Metrics) -> anyhow::Result<Metadata> {
    let cluster_id = &settings.restore.cluster_id;
    let bucket = Bucket::open(&settings.storage, metrics).context("`storage.url` is not set")?;
    let clusters = bucket.list_directories("").await.map_err(BackupError::from)?;
    if clusters.is_empty() {
        bail!("{} holds no backups; check `storage.url`", bucket.url());
    }
    if !clusters.contains(cluster_id) {
        let listed = clusters[..clusters.len().min(LISTED_MAX)].join(", ");
        bail!(
            "{} has no backup of it, only of {listed}; `flotilla backup scan --config FILE` lists their restore points",
            bucket.url()
        );
    }
    let reader = BackupReader::new(bucket, cluster_id);
    let manifest = reader.find(&settings.restore.point).await?;
    let metadata = reader.metadata(&manifest).await?;
    features::check(metadata.cluster.feature_level, &metadata.cluster.feature_version)?;
    check_key(&settings.auth, &metadata)?;
    if metadata.cluster.name != settings.cluster {
        warn!(
            backup = metadata.cluster.name,
            configured = settings.cluster,
            "the restored cluster gets another name, so clients see other broker names"
        );
    }
    info!(cluster_id = %cluster_id, point = manifest.id, bytes = manifest.bytes(), "restoring cluster");
    let bytes = manifest.groups.iter().map(|(number, group)| (*number, group.bytes()));
    let restore = Restore {
        cluster_id: cluster_id.clone(),
        point: manifest.id.clone(),
        bytes: bytes.collect(),
        is_finished: false,
    };
    Ok(metadata.restored(new_id(), restore, settings.restore.offset_gap, wall_ms()))
}

/// Fails if authentication is enabled and no user of the backup could authenticate.
fn check_key(auth: &Auth, metadata: &Metadata) -> anyhow::Result<()> {
    let Some(error) = decryption_error(auth, metadata)? else {
        return Ok(());
    };
    let source = match auth.key_file.as_os_str().is_empty() {
        true => KEY_VARIABLE.to_owned(),
        false => format!("auth.key_file {}", auth.key_file.display()),
    };
    let text = format!(
        "cannot decrypt the secrets of the backup's users: {error}; put the original cluster's key in {source}"
    );
    if auth.enabled {
        bail!(text);
    }
    warn!(
        reason = text,
        "the restored users cannot authenticate once authentication is enabled"
    );
    Ok(())
}

/// Tracks for how long the number of nodes has not changed.
#[derive(Debug, Default)]
pub(super) struct PlacementTimer(Option<(usize, Instant)>);

impl PlacementTimer {
    /// Returns whether it is time to place `downloads` on `nodes` nodes, in a cluster that wants `replicas` replicas.
    pub(super) fn is_due(&mut self, downloads: usize, nodes: usize, replicas: usize, now: Instant) -> bool {
        let unchanged = self.0.filter(|(before, _)| *before == nodes);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.0 = Some((nodes, since));
        let settle_time = match nodes >= replicas {
            true => SETTLE_TIME,
            false => SETTLE_TIME_FEW_NODES,
        };
        nodes >= downloads.max(replicas) || (nodes > 0 && now.duration_since(since) >= settle_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_placed_once_nodes_have_stopped_registering() {
        let (mut timer, start) = (PlacementTimer::default(), Instant::now());
        let mut is_due = |nodes, seconds| timer.is_due(6, nodes, 3, start + Duration::from_secs(seconds));
        assert!(!is_due(0, 0) && !is_due(0, 100));
        assert!(!is_due(1, 101) && !is_due(1, 110) && is_due(1, 120));
        assert!(!is_due(3, 121) && !is_due(5, 122) && is_due(5, 123));
        assert!(is_due(6, 123), "more nodes would download nothing");
    }
}
