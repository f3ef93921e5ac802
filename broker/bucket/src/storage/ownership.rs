//! Tells the tasks of a controller whether the cluster's objects in the bucket are theirs to change.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::bucket::Bucket;

/// The object in the cluster's directory that holds the token of the cluster that last claimed the directory.
pub const OWNER_OBJECT: &str = "owner";

/// Explains a conflict over the cluster's directory.
pub fn conflict_message(bucket: &Bucket) -> String {
    format!(
        "{} was written by another cluster with the same id, such as one that runs on copies of the volumes, so this \
         cluster neither uploads nor deletes objects; give one of the two another storage.url, or stop the other one and \
         delete that object",
        bucket.url_of(OWNER_OBJECT)
    )
}

/// The result of this controller's last check of the `owner` object. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    valid_until: Arc<Mutex<Option<Instant>>>,
}

impl Ownership {
    /// Returns whether this controller leads, and has recently found its cluster's token in the `owner` object.
    pub fn is_owner(&self) -> bool {
        self.valid_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Records until when the last check holds, or that it no longer does.
    pub fn set_valid_until(&self, until: Option<Instant>) {
        *self.valid_until.lock() = until;
    }
}
