//! Reports the progress of a restore, and finishes it.

use std::sync::Arc;

use flotilla_api::http::{Restore, RestoreState};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command;
use flotilla_transport::peer::DownloadInfo;
use tracing::info;

use super::local_metadata::{epoch, wait_for_epoch};
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::storage::missing_messages;

/// Returns the state of the restore that created this cluster, if one did.
pub fn status(broker: &Broker) -> Option<Restore> {
    let metadata = broker.metadata.snapshot();
    let restore = metadata.restore.as_ref()?;
    let state = match (metadata.is_restoring(), restore.is_finished) {
        (true, _) => RestoreState::Downloading,
        (false, false) => RestoreState::Restored,
        (false, true) => RestoreState::Finished,
    };
    let mut status = Restore {
        state,
        cluster_id: restore.cluster_id.clone(),
        point: restore.point.clone(),
        bytes: restore.bytes.values().sum(),
        ..Restore::default()
    };
    for (number, bytes) in &restore.bytes {
        let download = download_of(broker, &metadata, *number).unwrap_or_default();
        status.bytes_done += match metadata.awaits_download(*number) {
            true => download.bytes_done.min(*bytes),
            false => *bytes,
        };
        if state == RestoreState::Downloading && download.error.is_some() && !status.stopped {
            (status.error, status.stopped) = (download.error, download.is_stopped);
        }
    }
    Some(status)
}

/// Returns what the node that downloads a Raft group last reported.
fn download_of(broker: &Broker, metadata: &Metadata, number: u16) -> Option<DownloadInfo> {
    let (node, _) = metadata.restoring_replica(number)?;
    if node == broker.node {
        return broker.replicas.downloads.lock().get(&number).cloned();
    }
    let view = broker.peers.node(node)?;
    let has_started = view.info.is_some();
    let mut download = view.info.and_then(|mut info| info.downloads.remove(&number));
    if !view.live {
        let group = metadata.group_name(number);
        download.get_or_insert_default().error = Some(match has_started {
            true => format!(
                "node {node}, which restores {group}, does not respond; start it, or run `flotilla node evacuate {node}`"
            ),
            false => format!("waiting for node {node}, which restores {group}"),
        });
    }
    download
}

fn existing(broker: &Broker) -> Result<Restore, Problem> {
    status(broker).ok_or_else(|| Problem::not_found("this cluster was not restored from a backup"))
}

/// `GET /v1/restore`.
pub async fn get(broker: &Arc<Broker>) -> Result<ReadResult<Restore>, Problem> {
    let mut value = existing(broker)?;
    if value.state != RestoreState::Restored {
        return Ok(ReadResult::fresh(value));
    }
    let missing = missing_messages(broker).await;
    value.stopped = missing.value.is_some();
    value.error = missing
        .value
        .map(|reason| format!("{reason}. To go on without those messages, run `flotilla restore finish --force`"));
    Ok(ReadResult {
        value,
        stale: missing.stale,
    })
}

/// `POST /v1/restore/finish`: resumes retention. Succeeds if the restore is finished already.
pub async fn finish(broker: &Arc<Broker>, force: bool) -> Result<ApiResponse<Restore>, Problem> {
    topic_changes::catch_up(broker).await;
    let ReadResult { value: restore, stale } = get(broker).await.map_err(Problem::refused)?;
    match restore.state {
        RestoreState::Downloading => {
            let detail = "the restore is still downloading; follow it with `flotilla restore status`";
            return Err(Problem::conflict(detail));
        }
        RestoreState::Restored => {
            if let Some(detail) = restore.error.filter(|_| !force) {
                return Err(Problem::conflict(detail));
            }
            if stale && !force {
                let detail = "the leaders have not found their tiered messages in the bucket yet; try again, or run \
                              `flotilla storage check`";
                return Err(Problem::unavailable(detail).refused());
            }
            let reply = broker.controllers.propose(Command::FinishRestore).await?;
            info!("finished the restore; retention resumes");
            wait_for_epoch(broker, reply.epoch()).await?;
        }
        RestoreState::Finished => {}
    }
    Ok(ApiResponse::ok(existing(broker)?, epoch(broker)))
}
