//! Sends requests to the bucket, each with a timeout and a bounded number of attempts.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_config::{StorageLocation, StorageSettings};
use flotilla_process::metrics::Metrics;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use prometheus::IntCounterVec;
use tokio::time::{sleep, timeout};

use super::backend::{self, Backend, ObjectInfo};
use super::error::StorageError;
use super::error::StorageErrorKind::{Rejected, Unreachable};
use super::isolated::Isolated;
use super::object_stores::Store;

/// Maximum size of an object: 64 MiB of data, and room for headers and checksums. It bounds the memory of a read.
pub const OBJECT_BYTES_MAX: u64 = 65 << 20;
/// Time limit of an attempt that transfers no data.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer gets one more second for each such number of bytes.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// The delays before the second and later attempts.
const BACKOFF_MS: [u64; 3] = [200, 400, 800];

type Listing = BoxStream<'static, Result<ObjectInfo, StorageError>>;

/// A directory in the bucket. Object names are relative to it. Clones share the connections.
#[derive(Clone)]
pub struct Bucket {
    backend: Arc<dyn Backend>,
    url: String,
    /// What the backend's names start with: nothing, or a path that ends with a slash.
    prefix: String,
    requests: IntCounterVec,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.url).finish()
    }
}

impl Bucket {
    /// Opens `storage.url`, or returns `None` if it is empty. Sends no request. Unusable credentials fail each request
    /// instead of the process, because serving clients does not depend on the bucket.
    pub fn open(settings: &StorageSettings, metrics: &Metrics) -> Option<Self> {
        if settings.url.is_empty() {
            return None;
        }
        let location = settings.location();
        let prefix = match &location {
            Ok(StorageLocation::S3 { prefix, .. }) => as_directory("", prefix),
            _ => String::new(),
        };
        let backend: Arc<dyn Backend> = match backend::replacement() {
            Some(replacement) => replacement,
            None => match location {
                Ok(StorageLocation::S3 { bucket, .. }) => {
                    Arc::new(Store::s3(settings, &bucket, |name| std::env::var(name).ok()))
                }
                Ok(StorageLocation::Directory(directory)) => match Isolated::new(Arc::new(Store::Directory(directory)))
                {
                    Ok(isolated) => Arc::new(isolated),
                    Err(error) => unusable(format!("failed to start the threads for the directory: {error}")),
                },
                Err(fault) => unusable(format!("storage.url: {fault}")),
            },
        };
        Some(Self {
            backend,
            url: settings.url.trim_end_matches('/').to_owned(),
            prefix,
            requests: metrics.storage_requests.clone(),
        })
    }

    /// Returns an empty bucket in memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn in_memory() -> Self {
        let backend = Store::Client {
            client: Arc::new(object_store::memory::InMemory::new()),
            endpoint: "".into(),
            pagination: None,
        };
        Self {
            backend: Arc::new(backend),
            url: "s3://memory".to_owned(),
            prefix: String::new(),
            requests: Metrics::new().storage_requests,
        }
    }

    /// Returns a subdirectory, such as that of a cluster id.
    pub fn within(&self, directory: &str) -> Self {
        Self {
            url: self.url_of(directory.trim_matches('/')),
            prefix: as_directory(&self.prefix, directory),
            ..self.clone()
        }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// Writes an object atomically and durably, replacing one of the same name. After an error, the write may still
    /// take effect.
    pub async fn put(&self, name: &str, data: Bytes) -> Result<(), StorageError> {
        self.put_parts(name, vec![data]).await
    }

    /// Like [`Self::put`], for an object that consists of several buffers.
    pub async fn put_parts(&self, name: &str, parts: Vec<Bytes>) -> Result<(), StorageError> {
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let path = format!("{}{name}", self.prefix);
        self.request("put", name, || {
            Box::pin(async {
                check_size(bytes)?;
                in_time(bytes, self.backend.put(&path, parts.clone())).await
            })
        })
        .await
    }

    pub async fn get(&self, name: &str) -> Result<Bytes, StorageError> {
        self.download(name, None).await
    }

    /// Reads a non-empty range of an object. The result is shorter if the object ends inside the range.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StorageError> {
        self.download(name, Some(range)).await
    }

    async fn download(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StorageError> {
        let path = format!("{}{name}", self.prefix);
        self.request("get", name, || {
            Box::pin(async {
                let download = in_time(0, self.backend.get(&path, range.clone())).await?;
                check_size(download.bytes)?;
                in_time(download.bytes, download.body).await
            })
        })
        .await
    }

    /// Returns why an object cannot be read, for example because it is missing or archived. Fails if the bucket does not
    /// respond. List its directory first, which rules out wrong credentials.
    pub async fn unreadable(&self, name: &str) -> Result<Option<StorageError>, StorageError> {
        match self.get_range(name, 0..1).await {
            Ok(_) => Ok(None),
            Err(error) if error.kind == Unreachable => Err(error),
            Err(error) => Ok(Some(error)),
        }
    }

    /// Returns when a small object was written, by the server's clock.
    pub async fn modified_ms(&self, name: &str) -> Result<u64, StorageError> {
        let path = format!("{}{name}", self.prefix);
        self.request("get", name, || Box::pin(in_time(0, self.backend.modified_ms(&path))))
            .await
    }

    /// Lists all objects below a directory, in any order. Their names include the directory. The stream ends with its
    /// first error; only the start of the listing is retried.
    pub fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, StorageError>> {
        let (bucket, directory) = (self.clone(), directory.to_owned());
        let start: BoxFuture<'static, Result<Listing, StorageError>> = Box::pin(bucket.start_listing(directory));
        stream::once(start).try_flatten().boxed()
    }

    async fn start_listing(self, directory: String) -> Result<Listing, StorageError> {
        let path = as_directory(&self.prefix, &directory);
        let first = self.request("list", &directory, || {
            let mut objects = self.backend.list(&path);
            Box::pin(async move {
                let first = in_time(0, objects.try_next()).await?;
                Ok(first.map(|first| (first, objects)))
            })
        });
        let Some((first, objects)) = first.await? else {
            return Ok(stream::empty().boxed());
        };
        let rest = stream::unfold(Some(objects), |objects: Option<Listing>| async move {
            let mut objects = objects?;
            let next = in_time(0, objects.try_next()).await.transpose()?;
            let objects = next.is_ok().then_some(objects);
            Some((next, objects))
        });
        let all = stream::iter([Ok(first)]).chain(rest).map(move |listed| match listed {
            Ok(object) => Ok(ObjectInfo {
                name: object
                    .name
                    .strip_prefix(&self.prefix)
                    .unwrap_or(&object.name)
                    .to_owned(),
                bytes: object.bytes,
                modified_ms: object.modified_ms,
            }),
            Err(error) => {
                self.requests.with_label_values(&["list", error.kind.label()]).inc();
                Err(self.describe("list", &directory, &error))
            }
        });
        Ok(all.boxed())
    }

    /// Returns the sorted names of the direct subdirectories of a directory.
    pub async fn list_directories(&self, directory: &str) -> Result<Vec<String>, StorageError> {
        let path = as_directory(&self.prefix, directory);
        let listed = self.request("list", directory, || {
            Box::pin(in_time(0, self.backend.list_directories(&path)))
        });
        let mut names = listed.await?;
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), StorageError> {
        let path = format!("{}{name}", self.prefix);
        let deleted = self.request("delete", name, || Box::pin(in_time(0, self.backend.delete(&path))));
        match deleted.await {
            Err(error) if error.is_missing() => Ok(()),
            other => other,
        }
    }

    /// Makes attempts until the bucket answers one, or none is left. All requests are idempotent.
    async fn request<'a, T>(
        &self,
        operation: &str,
        name: &str,
        attempt: impl Fn() -> BoxFuture<'a, Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let mut delays = BACKOFF_MS.into_iter();
        loop {
            let error = match attempt().await {
                Ok(value) => {
                    self.requests.with_label_values(&[operation, "ok"]).inc();
                    return Ok(value);
                }
                Err(error) => error,
            };
            self.requests.with_label_values(&[operation, error.kind.label()]).inc();
            match delays.next() {
                Some(delay) if error.kind == Unreachable => sleep(Duration::from_millis(delay)).await,
                _ => return Err(self.describe(operation, name, &error)),
            }
        }
    }

    fn describe(&self, operation: &str, name: &str, error: &StorageError) -> StorageError {
        let message = format!("failed to {operation} {}: {error}", self.url_of(name));
        StorageError::new(error.kind, message)
    }
}

fn unusable(reason: String) -> Arc<dyn Backend> {
    Arc::new(Store::Unusable(StorageError::new(Rejected, reason)))
}

/// Appends a directory to a prefix, with a final slash unless the result is the root.
fn as_directory(prefix: &str, directory: &str) -> String {
    match directory.trim_matches('/') {
        "" => prefix.to_owned(),
        directory => format!("{prefix}{directory}/"),
    }
}

fn check_size(bytes: u64) -> Result<(), StorageError> {
    if bytes > OBJECT_BYTES_MAX {
        let message = format!("{bytes} bytes exceed the limit of {OBJECT_BYTES_MAX} for an object");
        return Err(StorageError::new(Rejected, message));
    }
    Ok(())
}

/// Limits the time of an attempt that transfers `bytes`.
async fn in_time<T>(bytes: u64, attempt: impl Future<Output = Result<T, StorageError>>) -> Result<T, StorageError> {
    let limit = TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    timeout(limit, attempt).await.unwrap_or_else(|_| {
        let message = format!("no response within {limit:?}; check storage.endpoint and the network");
        Err(StorageError::new(Unreachable, message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn names(bucket: &Bucket, directory: &str) -> Vec<String> {
        let objects: Vec<ObjectInfo> = bucket.list(directory).try_collect().await.unwrap();
        let mut names: Vec<String> = objects.into_iter().map(|object| object.name).collect();
        names.sort();
        names
    }

    #[tokio::test]
    async fn directory_bucket_stores_objects_and_is_unreachable_once_removed() {
        let directory = tempfile::tempdir().unwrap();
        let settings = StorageSettings {
            url: format!("file://{}", directory.path().display()),
            ..StorageSettings::default()
        };
        let metrics = Metrics::new();
        let on_disk = Bucket::open(&settings, &metrics).unwrap();
        for root in [&on_disk, &Bucket::in_memory()] {
            let bucket = root.within("cluster");
            assert!(names(&bucket, "").await.is_empty());
            bucket
                .put_parts("a/1", vec!["hello ".into(), "world".into()])
                .await
                .unwrap();
            bucket.put("ab/2", Bytes::new()).await.unwrap();
            assert_eq!(bucket.get("a/1").await.unwrap(), "hello world");
            assert_eq!(bucket.get_range("a/1", 6..100).await.unwrap(), "world");
            assert_eq!(bucket.get_range("a/1", 50..100).await.unwrap_err().kind, Rejected);
            assert_eq!(names(&bucket, "").await, ["a/1", "ab/2"]);
            assert_eq!(names(&bucket, "a").await, ["a/1"]);
            assert_eq!(root.list_directories("").await.unwrap(), ["cluster"]);
            for _ in 0..2 {
                bucket.delete("a/1").await.unwrap();
            }
            let error = bucket.get("a/1").await.unwrap_err();
            assert!(error.is_missing() && error.message.contains("/cluster/a/1"), "{error}");
        }
        drop(directory);
        assert_eq!(on_disk.get("cluster/ab/2").await.unwrap_err().kind, Unreachable);
        let attempts = metrics.storage_requests.with_label_values(&["get", "unreachable"]);
        assert_eq!(attempts.get(), 1 + BACKOFF_MS.len() as u64);
    }
}
