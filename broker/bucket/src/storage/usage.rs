//! Measures the size of the cluster's objects by listing them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::bucket::Bucket;
use super::error::StorageError;

/// The subdirectory of a cluster's directory that holds tiered messages.
pub const TIERED_DIRECTORY: &str = "tiered";

/// The number of objects that S3 lists in one response.
const PAGE_OBJECTS: u32 = 1_000;
/// How long a result is reused for each full page that it took. It limits the rate of requests, which S3 charges for.
const REUSE_PER_PAGE: Duration = Duration::from_secs(10);

/// The total sizes of a cluster's objects.
#[derive(Clone, Copy, Debug, Default)]
pub struct UsedBytes {
    pub tiered: u64,
    /// All other objects.
    pub backup: u64,
}

/// The result of the last listing. At most one listing runs at a time.
#[derive(Debug, Default)]
pub struct Usage {
    bytes: Arc<parking_lot::Mutex<UsedBytes>>,
    valid_until: Arc<Mutex<Option<Instant>>>,
}

impl Usage {
    /// Returns the total size of the objects. If a listing fails or takes longer than `wait`, returns the previous
    /// result, and a slow listing continues for a later call.
    pub async fn bytes(&self, bucket: Bucket, wait: Duration) -> UsedBytes {
        let measure = async {
            let mut valid_until = self.valid_until.clone().lock_owned().await;
            if valid_until.is_some_and(|until| Instant::now() < until) {
                return;
            }
            let total = self.bytes.clone();
            let listing = tokio::spawn(async move {
                if let Ok((objects, bytes)) = count(&bucket).await {
                    *total.lock() = bytes;
                    *valid_until = Some(Instant::now() + REUSE_PER_PAGE * (objects / PAGE_OBJECTS));
                }
            });
            let _ = listing.await;
        };
        let _ = timeout(wait, measure).await;
        *self.bytes.lock()
    }
}

/// Returns the number of objects and their total size.
async fn count(bucket: &Bucket) -> Result<(u32, UsedBytes), StorageError> {
    let (mut listing, mut objects, mut bytes) = (bucket.list(""), 0_u32, UsedBytes::default());
    while let Some(object) = listing.try_next().await? {
        objects = objects.saturating_add(1);
        let total = match object.name.split('/').next() {
            Some(TIERED_DIRECTORY) => &mut bytes.tiered,
            _ => &mut bytes.backup,
        };
        *total = total.saturating_add(object.bytes);
    }
    Ok((objects, bytes))
}
