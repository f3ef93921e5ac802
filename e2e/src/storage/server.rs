//! Runs an S3 server in the test's process: [`flotilla_bench::local::s3`], behind a layer that injects faults.
//!
//! The layer also rejects conditional writes and bulk deletes, as Alibaba OSS does, and checks the bucket, the region,
//! signatures and checksums. Objects are files, so that tests can inspect and damage them.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::TcpStream;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flotilla_bench::local::s3::{self, ObjectInfo, Objects, Request, Response, Server, error, header_of};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tempfile::{NamedTempFile, TempDir};
use ureq::http::{Method, StatusCode, header};

use super::{ACCESS_KEY, BUCKET, Environment, PREFIX, REGION, objects_in, s3_environment, signature};

/// How the server misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFault {
    None,
    /// Closes each connection without executing the request.
    Down,
    /// Answers every n-th request with 503.
    Busy {
        every: u64,
    },
    /// Executes every n-th PUT or DELETE, and then closes the connection instead of responding.
    LostResponses {
        every: u64,
    },
    /// Executes each request after this time.
    Delay(Duration),
    /// Flips one bit of every n-th upload on the way.
    Corrupts {
        every: u64,
    },
    /// Omits the continuation token of a truncated listing.
    TruncatedListings,
}

/// A running server with an empty bucket. It stops when it is dropped.
pub struct S3Server {
    // Declared before the directory, so that it stops before the directory is removed.
    server: Server,
    layer: Arc<FaultLayer>,
    directory: TempDir,
}

struct FaultLayer {
    files: Files,
    fault: Mutex<BucketFault>,
    /// The requests that the fault could have affected.
    candidates: AtomicU64,
    injected: AtomicU64,
    /// The paths of the objects that can be listed, but neither read nor deleted.
    archived: Mutex<Vec<String>>,
}

impl S3Server {
    pub fn start() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-s3-").tempdir()?;
        fs::create_dir(directory.path().join(BUCKET))?;
        let layer = Arc::new(FaultLayer {
            files: Files(directory.path().to_owned()),
            fault: Mutex::new(BucketFault::None),
            candidates: AtomicU64::new(0),
            injected: AtomicU64::new(0),
            archived: Mutex::default(),
        });
        let served = layer.clone();
        let server = Server::start(move |request, connection| served.serve(request, connection))?;
        Ok(Self {
            server,
            layer,
            directory,
        })
    }

    /// Returns the variables that enable backups to this server.
    pub fn environment(&self) -> Environment {
        s3_environment(self.server.address)
    }

    /// Returns the directory that holds the objects below `storage.url`, one file each.
    pub fn directory(&self) -> PathBuf {
        self.directory.path().join(BUCKET).join(PREFIX)
    }

    /// Applies a fault to the requests from now on.
    pub fn set_fault(&self, fault: BucketFault) {
        *self.layer.fault.lock() = fault;
    }

    /// Makes objects below `storage.url` unreadable and undeletable, as a lifecycle rule and a lock do.
    pub fn archive(&self, names: &[String]) {
        let paths = names.iter().map(|name| format!("/{BUCKET}/{PREFIX}/{name}"));
        self.layer.archived.lock().extend(paths);
    }

    /// Returns the bytes that successful ranged reads have requested.
    pub fn range_bytes(&self) -> u64 {
        self.server.range_bytes()
    }

    /// Returns the number of requests that a fault has affected.
    pub fn faults_injected(&self) -> u64 {
        self.layer.injected.load(Ordering::Relaxed)
    }
}

impl FaultLayer {
    /// Returns the fault that affects this request.
    fn fault_for(&self, method: &Method) -> BucketFault {
        let fault = *self.fault.lock();
        let is_due = |every: u64| self.candidates.fetch_add(1, Ordering::Relaxed).is_multiple_of(every);
        let applies = match fault {
            BucketFault::None => false,
            BucketFault::Down | BucketFault::Delay(_) | BucketFault::TruncatedListings => true,
            BucketFault::Corrupts { every } => *method == Method::PUT && is_due(every),
            BucketFault::Busy { every } => is_due(every),
            BucketFault::LostResponses { every } => matches!(*method, Method::PUT | Method::DELETE) && is_due(every),
        };
        self.injected.fetch_add(u64::from(applies), Ordering::Relaxed);
        if applies { fault } else { BucketFault::None }
    }

    /// Returns `None` to close the connection.
    fn serve(&self, mut request: Request, connection: &TcpStream) -> Option<Response> {
        let fault = self.fault_for(request.method());
        match fault {
            BucketFault::Down => return None,
            BucketFault::Busy { .. } => {
                return Some(error(StatusCode::SERVICE_UNAVAILABLE, "SlowDown", "injected fault"));
            }
            BucketFault::Delay(delay) => {
                std::thread::sleep(delay);
                // A write that its client has given up on could otherwise overwrite a later one.
                if is_closed(connection) {
                    return None;
                }
            }
            BucketFault::Corrupts { .. } if !request.body().is_empty() => {
                let mut damaged = request.body().to_vec();
                damaged[request.body().len() / 2] ^= 1;
                *request.body_mut() = damaged.into();
            }
            _ => {}
        }
        if request.method() != Method::PUT && self.archived.lock().iter().any(|path| path == request.uri().path()) {
            return Some(error(
                StatusCode::FORBIDDEN,
                "InvalidObjectState",
                "the object is archived",
            ));
        }
        if let Some(refusal) = refusal(&request) {
            return Some(refusal);
        }
        let response = s3::execute(&self.files, &request);
        match fault {
            BucketFault::LostResponses { .. } => None,
            BucketFault::TruncatedListings if s3::parameters_of(&request).contains_key("list-type") => {
                // A service that knows only the first version of the listing uses this name.
                let renamed =
                    |listing: Bytes| String::from_utf8_lossy(&listing).replace("NextContinuationToken", "NextMarker");
                Some(response.map(|listing| renamed(listing).into()))
            }
            _ => Some(response),
        }
    }
}

/// A client sends nothing while it waits for a response, so any input means the end of the connection.
fn is_closed(connection: &TcpStream) -> bool {
    recv(connection, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT).err() != Some(Errno::AGAIN)
}

/// Returns the error with which a strict service would answer.
fn refusal(request: &Request) -> Option<Response> {
    let is_put = request.method() == Method::PUT;
    let is_conditional = [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| request.headers().contains_key(name));
    // Bulk deletes and multipart uploads are the operations that use POST.
    if request.method() == Method::POST || (is_put && is_conditional.contains(&true)) {
        return Some(error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "not supported"));
    }
    let (checksum, authorization) = (header_of(request, "content-md5"), header_of(request, "authorization"));
    // As a bucket with Object Lock does.
    if is_put && checksum.is_empty() {
        return Some(error(
            StatusCode::BAD_REQUEST,
            "InvalidRequest",
            "Content-MD5 is required",
        ));
    }
    if !authorization.contains(&format!("Credential={ACCESS_KEY}/")) {
        return Some(error(StatusCode::FORBIDDEN, "InvalidAccessKeyId", "unknown key"));
    }
    if !authorization.contains(&format!("/{REGION}/s3/")) {
        let message = format!("the region is wrong; expecting '{REGION}'");
        return Some(error(StatusCode::BAD_REQUEST, "AuthorizationHeaderMalformed", &message));
    }
    if request.uri().path().split('/').nth(1) != Some(BUCKET) {
        return Some(error(
            StatusCode::NOT_FOUND,
            "NoSuchBucket",
            "the bucket does not exist",
        ));
    }
    if !signature::is_valid(request) {
        return Some(error(StatusCode::FORBIDDEN, "SignatureDoesNotMatch", "wrong signature"));
    }
    let is_damaged = is_put && checksum != BASE64.encode(Md5::digest(request.body()));
    is_damaged.then(|| error(StatusCode::BAD_REQUEST, "BadDigest", "Content-MD5 does not match"))
}

/// A directory with the objects in its subdirectory [`BUCKET`].
struct Files(PathBuf);

impl Files {
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(BUCKET).join(name)
    }
}

fn info(file: &fs::Metadata) -> io::Result<ObjectInfo> {
    Ok(ObjectInfo {
        bytes: file.len(),
        modified: file.modified()?,
    })
}

impl Objects for Files {
    fn get(&self, name: &str, range: Range<u64>) -> io::Result<(ObjectInfo, Bytes)> {
        let (mut file, mut bytes) = (File::open(self.path(name))?, Vec::new());
        file.seek(SeekFrom::Start(range.start))?;
        (&file)
            .take(range.end.saturating_sub(range.start))
            .read_to_end(&mut bytes)?;
        Ok((info(&file.metadata()?)?, bytes.into()))
    }

    fn put(&self, name: &str, body: Bytes) -> io::Result<()> {
        let (path, partial) = (self.path(name), NamedTempFile::new_in(&self.0)?);
        fs::write(&partial, body)?;
        fs::create_dir_all(path.parent().unwrap_or(&self.0))?;
        partial.persist(path)?;
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn list(&self) -> Vec<(String, ObjectInfo)> {
        let described = objects_in(&self.path("")).into_iter().filter_map(|name| {
            // It may have been deleted meanwhile.
            let info = info(&self.path(&name).metadata().ok()?).ok()?;
            Some((name, info))
        });
        described.collect()
    }
}
