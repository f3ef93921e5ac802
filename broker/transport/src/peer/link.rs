//! Maintains one call connection to another process, connecting on demand and reconnecting after a failure.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::Mutex;

use super::calls::{CallConnection, CallRequest, PendingCall};
use super::dial::dial;
use super::handshake::{HandshakeRefusal, Hello, refusal_of};
use crate::tls::peers::PeerTls;

/// Backoff after a failed connect, so that waiting callers fail fast instead of queueing behind each other.
const REDIAL_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub struct PeerLink {
    current: RwLock<Option<Arc<CallConnection>>>,
    failed_at: Mutex<Option<Instant>>,
    refused_as_banned: AtomicBool,
    is_port_closed: AtomicBool,
    is_other_cluster: AtomicBool,
}

impl PeerLink {
    /// Sends a request and waits for the response, connecting to `address` first if necessary. See
    /// [`super::surely_not_sent`] to classify errors.
    pub async fn call(
        self: &Arc<Self>,
        address: &str,
        hello: impl FnOnce() -> Hello,
        tls: &Arc<PeerTls>,
        request: CallRequest,
        deadline: Instant,
    ) -> io::Result<Bytes> {
        let pending = self.enqueue(address, hello, tls, request, deadline, None);
        let pending = pending.await?;
        pending.response().await
    }

    /// Returns whether the peer has refused a connection because this process's volume is banned.
    pub fn is_refused_as_banned(&self) -> bool {
        self.refused_as_banned.load(Ordering::Relaxed)
    }

    /// Returns whether the peer's machine refused the last connection for calls.
    pub fn is_port_closed(&self) -> bool {
        self.is_port_closed.load(Ordering::Relaxed)
    }

    /// Returns whether the peer refused the last connection for calls because it belongs to another cluster.
    pub fn is_other_cluster(&self) -> bool {
        self.is_other_cluster.load(Ordering::Relaxed)
    }

    /// Records why a connection to the peer failed.
    pub(super) fn record_refusal(&self, error: &io::Error) {
        let is_banned = refusal_of(error) == Some(HandshakeRefusal::Banned);
        self.refused_as_banned.fetch_or(is_banned, Ordering::Relaxed);
    }

    /// Returns the id of the current connection, if any.
    pub fn connection(&self) -> Option<NonZeroU64> {
        self.usable().map(|connection| connection.id)
    }

    /// Queues a request behind earlier ones without waiting for the response. If `only` is given, fails unless that
    /// connection is still current.
    pub async fn enqueue(
        self: &Arc<Self>,
        address: &str,
        hello: impl FnOnce() -> Hello,
        tls: &Arc<PeerTls>,
        request: CallRequest,
        deadline: Instant,
        only: Option<NonZeroU64>,
    ) -> io::Result<PendingCall> {
        let connection = match (self.usable(), only) {
            (Some(connection), None) => connection,
            (Some(connection), Some(only)) if connection.id == only => connection,
            (_, Some(_)) => {
                let why = "the connection that carried the preceding requests has closed";
                return Err(io::Error::new(io::ErrorKind::NotConnected, why));
            }
            // Connect in a separate task, so that a request whose client does not read responses cannot block other
            // callers.
            (None, None) => {
                let (link, address, tls) = (self.clone(), address.to_owned(), tls.clone());
                let hello = hello();
                tokio::spawn(async move { link.connect(&address, hello, &tls, deadline).await })
                    .await
                    .map_err(io::Error::other)??
            }
        };
        connection.enqueue(request, deadline).await
    }

    fn usable(&self) -> Option<Arc<CallConnection>> {
        self.current.read().clone().filter(|connection| !connection.is_broken())
    }

    async fn connect(
        &self,
        address: &str,
        hello: Hello,
        tls: &PeerTls,
        deadline: Instant,
    ) -> io::Result<Arc<CallConnection>> {
        let not_sent = |why: String| io::Error::new(io::ErrorKind::NotConnected, why);
        let until = tokio::time::Instant::from_std(deadline);
        let dialled = tokio::time::timeout_at(until, async {
            let mut failed_at = self.failed_at.lock().await;
            if let Some(connection) = self.usable() {
                return Ok(connection);
            }
            if failed_at.is_some_and(|at| at.elapsed() < REDIAL_AFTER) {
                return Err(not_sent(format!("{address} could not be reached a moment ago")));
            }
            let dialled = dial(address, &hello, tls).await;
            let is_closed = matches!(&dialled, Err(error) if error.kind() == io::ErrorKind::ConnectionRefused);
            self.is_port_closed.store(is_closed, Ordering::Relaxed);
            let refusal = dialled.as_ref().err().and_then(refusal_of);
            self.is_other_cluster
                .store(refusal == Some(HandshakeRefusal::Cluster), Ordering::Relaxed);
            match dialled {
                Ok((sender, receiver)) => {
                    let connection = CallConnection::start(sender, receiver);
                    *self.current.write() = Some(connection.clone());
                    *failed_at = None;
                    Ok(connection)
                }
                Err(error) => {
                    *failed_at = Some(Instant::now());
                    self.record_refusal(&error);
                    Err(not_sent(format!("failed to connect to {address}: {error}")))
                }
            }
        });
        dialled.await.unwrap_or_else(|_| {
            self.is_other_cluster.store(false, Ordering::Relaxed);
            Err(not_sent(format!("failed to connect to {address}: deadline exceeded")))
        })
    }
}
