//! Gives file modifications a blocking pool of their own, so that they do not queue behind client reads.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Owns the threads of a [`WritePool`]. Drop it after the runtime that it serves.
#[derive(Debug)]
pub struct WritePoolThreads {
    runtime: Handle,
    threads: Runtime,
}

/// A handle to the pool, for [`super::files::FileDisk::with_write_pool`].
#[derive(Clone, Debug)]
pub struct WritePool {
    /// The runtime on which the writers of logs run.
    pub(super) runtime: Handle,
    pub(super) threads: Handle,
}

impl WritePoolThreads {
    /// Creates a pool for the logs whose writers are to run on `runtime`.
    pub fn new(runtime: &Runtime) -> io::Result<Self> {
        Ok(Self {
            runtime: runtime.handle().clone(),
            threads: Builder::new_current_thread().thread_name("log-writer").build()?,
        })
    }

    /// Returns a handle to these threads.
    pub fn pool(&self) -> WritePool {
        WritePool {
            runtime: self.runtime.clone(),
            threads: self.threads.handle().clone(),
        }
    }
}
