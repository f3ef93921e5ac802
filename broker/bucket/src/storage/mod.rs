//! Reads and writes objects in the bucket: S3-compatible storage, or a directory that all processes share.
//!
//! Only PUT, ranged GET, LIST and single DELETE are used, because some services lack conditional writes and bulk deletes.
//! [`Bucket`] adds timeouts, retries and metrics to a [`Backend`], which makes one attempt.

pub mod adoption;
mod backend;
mod bucket;
pub mod check;
mod checksum;
mod error;
mod isolated;
mod object_stores;
mod ownership;
mod usage;

pub use backend::{Backend, Download, ObjectInfo, replace_backend};
pub use bucket::{Bucket, OBJECT_BYTES_MAX};
pub use error::{StorageError, StorageErrorKind};
pub use ownership::{OWNER_OBJECT, Ownership, conflict_message};
pub use usage::{TIERED_DIRECTORY, Usage, UsedBytes};
