//! Uploads the objects of one call concurrently, within the node's limit of objects in memory.

use std::sync::Arc;

use flotilla_base::backup::ObjectWriter;
use flotilla_base::storage::Bucket;
use flotilla_raft_store::blocking;
use flotilla_replica::upload_limits::UploadLimits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// The bytes that are read at a time.
pub const READ_BYTES: usize = 1 << 20;

/// Dropping it cancels its uploads.
pub struct Uploader {
    /// The cluster's directory.
    bucket: Bucket,
    permits: Arc<Semaphore>,
    running: JoinSet<anyhow::Result<()>>,
}

impl Uploader {
    pub fn new(bucket: Bucket, limits: &UploadLimits) -> Self {
        Self {
            bucket,
            permits: limits.objects.clone(),
            running: JoinSet::new(),
        }
    }

    /// Waits until another object may be filled. Fails if an earlier upload has failed.
    pub async fn reserve(&mut self) -> anyhow::Result<OwnedSemaphorePermit> {
        let permit = self.permits.clone().acquire_owned().await?;
        while let Some(ended) = self.running.try_join_next() {
            ended??;
        }
        Ok(permit)
    }

    /// Starts to upload an object.
    pub fn start(&mut self, name: String, object: ObjectWriter, permit: OwnedSemaphorePermit) {
        self.running.spawn(put(self.bucket.clone(), name, object, permit));
    }

    /// Waits until all objects are in the bucket.
    pub async fn finish(mut self) -> anyhow::Result<()> {
        while let Some(ended) = self.running.join_next().await {
            ended??;
        }
        Ok(())
    }
}

async fn put(bucket: Bucket, name: String, object: ObjectWriter, _permit: OwnedSemaphorePermit) -> anyhow::Result<()> {
    let sealed_as = name.clone();
    let sealed = blocking::spawn(move || object.seal(&sealed_as)).await?;
    Ok(bucket.put_parts(&name, sealed).await?)
}
