//! Uploads the objects of one call concurrently, within the node's limit of objects in memory.

use std::sync::Arc;

use flotilla_bucket::backup::ObjectWriter;
use flotilla_bucket::storage::Bucket;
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
    compresses: bool,
    running: JoinSet<anyhow::Result<()>>,
}

impl Uploader {
    pub fn new(bucket: Bucket, limits: &UploadLimits, compresses: bool) -> Self {
        Self {
            bucket,
            permits: limits.objects.clone(),
            compresses,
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
        let (bucket, sealed_as, compresses) = (self.bucket.clone(), name.clone(), self.compresses);
        let seal = move || match compresses {
            true => object.seal_compressed(&sealed_as),
            false => object.seal(&sealed_as),
        };
        self.running.spawn(async move {
            let _permit = permit;
            Ok(bucket.put_parts(&name, blocking::spawn(seal).await?).await?)
        });
    }

    /// Waits until all objects are in the bucket.
    pub async fn finish(mut self) -> anyhow::Result<()> {
        while let Some(ended) = self.running.join_next().await {
            ended??;
        }
        Ok(())
    }
}
