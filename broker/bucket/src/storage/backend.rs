//! Defines the requests that a bucket must support, and lets a simulator answer them.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use super::error::{StorageError, StorageErrorKind};

thread_local! {
    static REPLACEMENT: RefCell<Option<Arc<dyn Backend>>> = const { RefCell::new(None) };
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    pub name: String,
    pub bytes: u64,
    /// When the object was written, by the server's clock, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// The response to a GET, before its body is read.
pub struct Download {
    /// Length of the body.
    pub bytes: u64,
    pub body: BoxFuture<'static, Result<Bytes, StorageError>>,
}

/// Makes one attempt at each request, without a timeout. Names start at the root of the bucket. A directory is empty or
/// ends with a slash.
pub trait Backend: Send + Sync {
    /// Writes the concatenated parts atomically and durably, replacing an object of the same name.
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), StorageError>>;

    /// Reads an object, or the part of `range` that lies within it.
    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Download, StorageError>>;

    /// Lists all objects below a directory, in any order.
    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, StorageError>>;

    /// Returns the last name components of the direct subdirectories.
    fn list_directories<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>, StorageError>>;

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StorageError>>;

    /// Returns [`ObjectInfo::modified_ms`] of one object.
    fn modified_ms<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64, StorageError>> {
        let mut listing = self.list(&name[..name.rfind('/').map_or(0, |slash| slash + 1)]);
        Box::pin(async move {
            while let Some(object) = listing.try_next().await? {
                if object.name == name {
                    return Ok(object.modified_ms);
                }
            }
            Err(StorageError::new(
                StorageErrorKind::Missing,
                "the object does not exist",
            ))
        })
    }
}

/// Makes every bucket that this thread opens from now on use `backend`. For simulators, whose processes share a thread.
pub fn replace_backend(backend: Arc<dyn Backend>) {
    REPLACEMENT.set(Some(backend));
}

pub(super) fn replacement() -> Option<Arc<dyn Backend>> {
    REPLACEMENT.with_borrow(Clone::clone)
}
