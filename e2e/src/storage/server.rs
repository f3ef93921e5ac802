//! Runs an S3 server in the test's process: `s3s-fs`, behind a layer that injects faults.
//!
//! The layer also rejects conditional writes and bulk deletes, as Alibaba OSS does, and checks the bucket and the
//! region, which `s3s-fs` does not.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use super::{ACCESS_KEY, BUCKET, Environment, PREFIX, REGION, SECRET_KEY, s3_environment};

/// The largest request body: more than any object.
const BODY_BYTES_MAX: usize = 128 << 20;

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
    address: SocketAddr,
    layer: Arc<FaultLayer>,
    // Declared before the directory, so that it stops before the directory is removed.
    _runtime: Runtime,
    directory: TempDir,
}

struct FaultLayer {
    s3: S3Service,
    fault: Mutex<BucketFault>,
    /// The requests that the fault could have affected.
    candidates: AtomicU64,
    injected: AtomicU64,
    range_bytes: AtomicU64,
    /// The paths of the objects that can be listed, but neither read nor deleted.
    archived: Mutex<Vec<String>>,
}

impl S3Server {
    pub fn start() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-s3-").tempdir()?;
        std::fs::create_dir(directory.path().join(BUCKET))?;
        let files = s3s_fs::FileSystem::new(directory.path()).map_err(|error| anyhow!("{error:?}"))?;
        let mut s3 = S3ServiceBuilder::new(files);
        s3.set_auth(SimpleAuth::from_single(ACCESS_KEY, SECRET_KEY));
        let layer = Arc::new(FaultLayer {
            s3: s3.build(),
            fault: Mutex::new(BucketFault::None),
            candidates: AtomicU64::new(0),
            injected: AtomicU64::new(0),
            range_bytes: AtomicU64::new(0),
            archived: Mutex::default(),
        });
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let address = listener.local_addr()?;
        let router: Router = Router::new().fallback(serve).with_state(layer.clone());
        runtime.spawn(async move { axum::serve(listener, router).await });
        Ok(Self {
            address,
            layer,
            _runtime: runtime,
            directory,
        })
    }

    /// Returns the variables that enable backups to this server.
    pub fn environment(&self) -> Environment {
        s3_environment(self.address)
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

    /// Returns the bytes that ranged reads have fetched.
    pub fn range_bytes(&self) -> u64 {
        self.layer.range_bytes.load(Ordering::Relaxed)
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
}

async fn serve(State(layer): State<Arc<FaultLayer>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    // A client that is still sending would see a reset connection instead of an error response.
    let Ok(mut body) = axum::body::to_bytes(body, BODY_BYTES_MAX).await else {
        return error(StatusCode::BAD_REQUEST, "IncompleteBody", "the body is incomplete");
    };
    let fault = layer.fault_for(&parts.method);
    match fault {
        BucketFault::Down => close_connection(),
        BucketFault::Busy { .. } => return error(StatusCode::SERVICE_UNAVAILABLE, "SlowDown", "injected fault"),
        BucketFault::Delay(delay) => tokio::time::sleep(delay).await,
        BucketFault::Corrupts { .. } if !body.is_empty() => {
            let mut damaged = body.to_vec();
            damaged[body.len() / 2] ^= 1;
            body = damaged.into();
        }
        _ => {}
    }
    if parts.method != Method::PUT && layer.archived.lock().iter().any(|path| path == parts.uri.path()) {
        return error(StatusCode::FORBIDDEN, "InvalidObjectState", "the object is archived");
    }
    if let Some(refusal) = refusal(&parts) {
        return refusal;
    }
    layer
        .range_bytes
        .fetch_add(range_bytes(&parts).unwrap_or(0), Ordering::Relaxed);
    let is_listing = parts.uri.query().is_some_and(|query| query.contains("list-type"));
    let request = axum::http::Request::from_parts(parts, s3s::Body::from(body));
    let response = layer.s3.call(request).await;
    if matches!(fault, BucketFault::LostResponses { .. }) {
        close_connection();
    }
    match response {
        Ok(response) if is_listing && response.status().is_success() && fault == BucketFault::TruncatedListings => {
            let listing = axum::body::to_bytes(Body::new(response.into_body()), BODY_BYTES_MAX).await;
            // A service that knows only the first version of the listing uses this name.
            let listing =
                String::from_utf8_lossy(&listing.unwrap_or_default()).replace("NextContinuationToken", "NextMarker");
            listing.into_response()
        }
        Ok(response) => response.map(Body::new),
        Err(_) => error(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", "s3s failed"),
    }
}

fn range_bytes(request: &Parts) -> Option<u64> {
    let range = request.headers.get(header::RANGE)?.to_str().ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    (last.parse::<u64>().ok()? + 1).checked_sub(first.parse().ok()?)
}

/// Returns the error with which a stricter service than `s3s-fs` would answer.
fn refusal(request: &Parts) -> Option<Response> {
    let is_conditional = [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| request.headers.contains_key(name));
    // Bulk deletes and multipart uploads are the operations that use POST.
    if request.method == Method::POST || (request.method == Method::PUT && is_conditional.contains(&true)) {
        return Some(error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "not supported"));
    }
    // As a bucket with Object Lock does.
    if request.method == Method::PUT && !request.headers.contains_key("content-md5") {
        return Some(error(
            StatusCode::BAD_REQUEST,
            "InvalidRequest",
            "Content-MD5 is required",
        ));
    }
    let authorization = request.headers.get(header::AUTHORIZATION);
    let authorization = authorization.and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !authorization.contains(&format!("Credential={ACCESS_KEY}/")) {
        return Some(error(StatusCode::FORBIDDEN, "InvalidAccessKeyId", "unknown key"));
    }
    if !authorization.contains(&format!("/{REGION}/s3/")) {
        let message = format!("the region is wrong; expecting '{REGION}'");
        return Some(error(StatusCode::BAD_REQUEST, "AuthorizationHeaderMalformed", &message));
    }
    let is_other_bucket = request.uri.path().split('/').nth(1) != Some(BUCKET);
    is_other_bucket.then(|| error(StatusCode::NOT_FOUND, "NoSuchBucket", "the bucket does not exist"))
}

fn error(status: StatusCode, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, body).into_response()
}

/// Ends the task that owns the connection. Unlike a panic, this prints nothing.
fn close_connection() -> ! {
    std::panic::resume_unwind(Box::new(()))
}
