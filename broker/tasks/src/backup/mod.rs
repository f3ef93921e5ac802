//! A node's part of the backup. The leading controller decides everything (`broker/src/controller/backup`); the leader of a
//! Raft group pauses or uploads when it is called, and remembers nothing between calls.

mod checkpoint;
mod entries;
pub mod gauges;
pub mod protocol;
mod unused;
mod uploader;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use flotilla_bucket::backup::{BackupReader, EntryId};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::envelopes::TextEnvelope;
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use futures_util::future::BoxFuture;
use protocol::{BackupCall, EntriesResponse, calls};
use uploader::Uploader;

use crate::bucket_proof;

/// Serves a [`BackupCall`] for a Raft group.
pub fn serve<'a>(broker: &'a Arc<Broker>, raft_group: u16, request: &'a [u8]) -> BoxFuture<'a, Bytes> {
    Box::pin(async move {
        let served = match broker.replicas.get(raft_group) {
            // An upload keeps the replica's store open, which would prevent reopening it.
            Some(replica) => tokio::select! {
                biased;
                served = serve_on(broker, &replica, request) => served,
                reason = replica.group.closed() => Err(anyhow!("the replica was closed: {reason}")),
            },
            None => Err(anyhow!("the node has no open replica")),
        };
        TextEnvelope::Json.encode(broker, served.map_err(|error| Failure::refused(format!("{error:#}"))))
    })
}

async fn serve_on(broker: &Arc<Broker>, replica: &Replica, request: &[u8]) -> anyhow::Result<Bytes> {
    let call: BackupCall = serde_json::from_slice(request).context("unknown backup call")?;
    let bucket = bucket_proof::bucket(broker)?;
    let compresses = broker.directory.allows(Feature::Compression);
    let uploader = |cluster_id: &str| Uploader::new(bucket.within(cluster_id), &broker.replicas.uploads, compresses);
    let cluster_id = broker.metadata.read(|metadata| metadata.cluster.id.clone());
    Ok(match call {
        BackupCall::Pause { id, limit_ms } => {
            replica.group.pause(id, Duration::from_millis(limit_ms))?;
            calls::Pause::respond(&())
        }
        BackupCall::Resume { id } => {
            let pause = replica.group.resume(id).context("the replica was not paused")?;
            let seconds = pause.duration.as_secs_f64();
            broker.metrics.backup_pause_seconds.observe(seconds);
            calls::Resume::respond(&EntryId::from(replica.group.confirm_cut(pause).await?))
        }
        BackupCall::Entries(request) => {
            let response = entries::upload(replica, uploader(&cluster_id), request).await?;
            if matches!(response, EntriesResponse::Uploaded { written: Some(_), .. }) {
                bucket_proof::confirm_bucket(broker).await?;
            }
            calls::Entries::respond(&response)
        }
        BackupCall::Unused { names, before_recovery } => {
            let unused = unused::select(replica, cluster_id, names).await?;
            calls::Unused::respond(&unused::without_orphans(broker, replica, unused, &before_recovery))
        }
        BackupCall::Checkpoint(request) => {
            let _only_one = broker.replicas.uploads.checkpoint.lock().await;
            bucket_proof::confirm_bucket(broker).await?;
            let reader = BackupReader::new(bucket.clone(), &cluster_id);
            calls::Checkpoint::respond(&checkpoint::upload(replica, &reader, uploader(&cluster_id), request).await?)
        }
    })
}
