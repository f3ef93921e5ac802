//! Bounds the memory and disk space that the uploads of all replicas on a node use together.

use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore};

/// The number of objects, of about 16 MiB each, that a node fills or uploads at a time.
pub const UPLOADS_IN_FLIGHT_MAX: usize = 4;

#[derive(Debug)]
pub struct UploadLimits {
    /// One permit per object in memory.
    pub objects: Arc<Semaphore>,
    /// Held while a checkpoint exists. Its links keep files on disk that the store has dropped.
    pub checkpoint: Mutex<()>,
}

impl Default for UploadLimits {
    fn default() -> Self {
        Self {
            objects: Arc::new(Semaphore::new(UPLOADS_IN_FLIGHT_MAX)),
            checkpoint: Mutex::new(()),
        }
    }
}
