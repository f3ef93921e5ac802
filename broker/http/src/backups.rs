//! Lists restore points, and takes one on request.

use std::io;
use std::time::Instant;

use flotilla_api::http::{Backup, BackupQuery, Items};
use flotilla_api::limits::BACKUP_WAIT_MAX;
use flotilla_bucket::backup::{BackupError, BackupReader, Manifest, PointPage};
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_controller::protocol::{BackupStatus, Request, Response};
use flotilla_tasks::backup::gauges::fetch_status;

use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::upgrade::poll_controllers;

fn unavailable(error: BackupError) -> Problem {
    Problem::unavailable(error.to_string())
}

fn reader(broker: &Broker) -> Result<BackupReader, Problem> {
    let missing = || Problem::not_found("no storage is configured; set `storage.url` on all nodes and controllers");
    let bucket = broker.bucket.clone().ok_or_else(missing)?;
    let cluster_id = broker.metadata.read(|metadata| metadata.cluster.id.clone());
    Ok(BackupReader::new(bucket, &cluster_id))
}

/// `GET /v1/backups`.
pub async fn list(broker: &Broker, query: BackupQuery) -> Result<ReadResult<Items<Backup>>, Problem> {
    let page = PointPage::new(&query).map_err(Problem::malformed)?;
    let reader = reader(broker)?;
    let manifests = page.read(&reader).await.map_err(unavailable)?;
    Ok(ReadResult::fresh(Items {
        items: manifests.items.iter().map(Manifest::summary).collect(),
        truncated: manifests.truncated,
        stale: false,
    }))
}

/// `POST /v1/backups`: responds once a restore point holds everything that was acknowledged before the request.
pub async fn take(broker: &Broker) -> Result<ApiResponse<Backup>, Problem> {
    let reader = reader(broker).map_err(Problem::refused)?;
    if !broker.directory.allows(Feature::Backup) {
        return Err(Problem::conflict(
            "backups need feature level 3; finish the upgrade first",
        ));
    }
    // Also waits for an election.
    if !fetch_status(broker).await?.enabled {
        return Err(Problem::conflict(
            "backup is disabled; set `backup.enabled = true` on the controllers",
        ));
    }
    let address = leader_address(broker).await;
    let address = address.ok_or_else(|| Problem::unavailable("the controllers have no leader").refused())?;
    let deadline = Instant::now() + BACKUP_WAIT_MAX;
    let id = match broker
        .controllers
        .send_to(&address, &Request::TakeBackup, deadline)
        .await
    {
        Ok(Response::Backup(BackupStatus { newest: Some(id), .. })) => id,
        Ok(Response::Unavailable(reason) | Response::Unknown(reason)) => {
            return Err(Problem::unavailable(format!("failed to take a restore point: {reason}")).unknown());
        }
        Ok(_) => return Err(Problem::unavailable("the leading controller changed; try again").refused()),
        Err(error) if error.kind() == io::ErrorKind::TimedOut || Instant::now() >= deadline => {
            let detail = "the restore point is not complete yet, and the upload continues; `flotilla storage status` shows \
                          the pending bytes and any error";
            return Err(Problem::unavailable(detail).unknown());
        }
        Err(error) => return Err(Problem::unavailable(format!("controller {address}: {error}")).unknown()),
    };
    let manifest = reader.manifest(&id).await;
    let manifest = manifest.map_err(|error| unavailable(error).unknown())?;
    Ok(ApiResponse::ok(manifest.summary(), epoch(broker)))
}

/// Returns the address of the leading controller. A request that may take long cannot try them in turn.
async fn leader_address(broker: &Broker) -> Option<String> {
    let controllers = poll_controllers(broker).await;
    let leading = controllers.into_iter().filter_map(|(name, controller, status)| {
        let status = status?;
        (status.leader == Some(name)).then_some((status.term, controller.address))
    });
    leading.max().map(|(_, address)| address)
}
