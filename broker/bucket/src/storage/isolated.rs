//! Runs the requests to a directory on threads of their own.
//!
//! A call to a hung mount never returns and cannot be cancelled. On the shared blocking pool, each retry would take one
//! more of the threads that read the log and the state, and the process could not exit.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use super::backend::{Backend, Download, ObjectInfo};
use super::error::{StorageError, StorageErrorKind};

/// Maximum number of requests that run at a time. Others wait, and end with their caller's timeout.
const REQUESTS_MAX: usize = 16;
/// Objects that a listing passes on at a time.
const PAGE_OBJECTS: usize = 1_000;

pub(super) struct Isolated {
    inner: Arc<dyn Backend>,
    pool: Arc<Pool>,
}

struct Pool {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    permits: Arc<Semaphore>,
}

impl Isolated {
    pub(super) fn new(inner: Arc<dyn Backend>) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("storage").build()?;
        let pool = Arc::new(Pool {
            runtime: Some(runtime),
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
        });
        Ok(Self { inner, pool })
    }
}

impl Pool {
    fn run<T: Send + 'static>(
        self: &Arc<Self>,
        request: impl Future<Output = Result<T, StorageError>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let pool = self.clone();
        Box::pin(async move {
            let permit = pool.permits.clone().acquire_owned().await;
            let runtime = pool.runtime.as_ref().expect("the pool is alive");
            // The task keeps the permit after the caller has given up.
            let ended = runtime.spawn(async move { (request.await, permit) }).await;
            let (outcome, _) =
                ended.map_err(|error| StorageError::new(StorageErrorKind::Unreachable, error.to_string()))?;
            outcome
        })
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Backend for Isolated {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), StorageError>> {
        let (inner, name) = (self.inner.clone(), name.to_owned());
        self.pool.run(async move { inner.put(&name, parts).await })
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Download, StorageError>> {
        let (inner, name) = (self.inner.clone(), name.to_owned());
        Box::pin(async move {
            let Download { bytes, body } = self.pool.run(async move { inner.get(&name, range).await }).await?;
            let body = self.pool.run(body);
            Ok(Download { bytes, body })
        })
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, StorageError>> {
        let (pool, pages) = (self.pool.clone(), self.inner.list(directory).chunks(PAGE_OBJECTS));
        let pages = stream::try_unfold(pages, move |mut pages| {
            pool.run(async move { Ok(pages.next().await.map(|page| (stream::iter(page), pages))) })
        });
        pages.try_flatten().boxed()
    }

    fn list_directories<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>, StorageError>> {
        let (inner, directory) = (self.inner.clone(), directory.to_owned());
        self.pool.run(async move { inner.list_directories(&directory).await })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StorageError>> {
        let (inner, name) = (self.inner.clone(), name.to_owned());
        self.pool.run(async move { inner.delete(&name).await })
    }

    fn modified_ms<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64, StorageError>> {
        let (inner, name) = (self.inner.clone(), name.to_owned());
        self.pool.run(async move { inner.modified_ms(&name).await })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flotilla_config::StorageSettings;
    use flotilla_process::metrics::Metrics;
    use flotilla_process::timeouts::HANG;
    use futures_util::future::join_all;
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use tokio::time::timeout;

    use super::*;
    use crate::storage::Bucket;

    #[test]
    fn hung_reads_take_no_thread_of_the_shared_pool() {
        let directory = tempfile::tempdir().unwrap();
        // Opening a pipe blocks like a hung mount.
        mknodat(CWD, directory.path().join("hung"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        let settings = StorageSettings {
            url: format!("file://{}", directory.path().display()),
            ..StorageSettings::default()
        };
        let mut builder = Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(2).enable_time().build().unwrap();
        let other_work = runtime.block_on(async {
            let bucket = Bucket::open(&settings, &Metrics::new()).unwrap();
            let reads = (0..4 * REQUESTS_MAX).map(|_| timeout(Duration::from_millis(200), bucket.get("hung")));
            assert!(join_all(reads).await.iter().all(Result::is_err));
            timeout(HANG, tokio::task::spawn_blocking(|| ())).await
        });
        runtime.shutdown_background();
        assert!(other_work.is_ok());
    }
}
