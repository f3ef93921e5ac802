//! Multiplexes concurrent remoting requests over one connection.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytes::BytesMut;
use flotilla_api::remoting::frame::{self, RemotingCommand};
use flotilla_api::remoting::signature::Signer;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::credentials::Credentials;

const READ_BYTES: usize = 64 << 10;

type PendingRequests = Arc<Mutex<Option<HashMap<i32, oneshot::Sender<RemotingCommand>>>>>;

/// A connection to one node.
pub struct RemotingClient {
    writer: tokio::sync::Mutex<Pin<Box<dyn AsyncWrite + Send>>>,
    /// Requests that await a response, by `opaque`. `None` once the connection is closed.
    pending: PendingRequests,
    next_opaque: AtomicI32,
    signer: Option<Signer>,
    reader: AbortHandle,
    /// How to enable TLS, if this connection has none.
    tls_advice: Option<&'static str>,
    has_responded: AtomicBool,
    /// This connection's client id, `ip@process`.
    pub client_id: String,
}

impl RemotingClient {
    /// Takes over a connected stream and spawns the task that reads its responses. Requests are signed with `credentials`.
    pub fn new(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        client_id: String,
        credentials: Option<&Credentials>,
    ) -> Self {
        let (reader, writer) = split(stream);
        let pending: PendingRequests = Arc::new(Mutex::new(Some(HashMap::new())));
        Self {
            reader: tokio::spawn(read_responses(reader, pending.clone())).abort_handle(),
            writer: tokio::sync::Mutex::new(Box::pin(writer)),
            pending,
            next_opaque: AtomicI32::new(1),
            signer: credentials.map(Credentials::signer),
            tls_advice: None,
            has_responded: AtomicBool::new(false),
            client_id,
        }
    }

    /// Marks the connection as plaintext. A server that requires TLS closes it without a response, so that error then
    /// ends with `advice` on how to enable TLS.
    #[must_use]
    pub fn without_tls(mut self, advice: &'static str) -> Self {
        self.tls_advice = Some(advice);
        self
    }

    fn connection_lost(&self, what: &str) -> anyhow::Error {
        match self.tls_advice.filter(|_| !self.has_responded.load(Ordering::Relaxed)) {
            Some(advice) => anyhow!("{what}; if the server requires TLS, {advice}"),
            None => anyhow!("{what}"),
        }
    }

    /// Returns whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.pending.lock().is_none()
    }

    /// Sends a request and returns its response, regardless of the response code.
    pub async fn request(&self, mut request: RemotingCommand, time_limit: Duration) -> anyhow::Result<RemotingCommand> {
        request.opaque = self.next_opaque.fetch_add(1, Ordering::Relaxed);
        if let Some(signer) = &self.signer {
            signer.sign(&mut request);
        }
        let (response, receiver) = oneshot::channel();
        match self.pending.lock().as_mut() {
            Some(pending) => pending.insert(request.opaque, response),
            None => return Err(self.connection_lost("the connection is closed")),
        };
        let mut bytes = BytesMut::new();
        request.encode(&mut bytes);
        {
            let mut writer = self.writer.lock().await;
            let unsent = |error: std::io::Error| self.connection_lost(&format!("failed to send request: {error}"));
            writer.write_all(&bytes).await.map_err(unsent)?;
            // TLS may still buffer the last bytes.
            writer.flush().await.map_err(unsent)?;
        }
        match timeout(time_limit, receiver).await {
            Ok(Ok(response)) => {
                self.has_responded.store(true, Ordering::Relaxed);
                Ok(response)
            }
            Ok(Err(_)) => Err(self.connection_lost("connection closed before the response arrived")),
            Err(_) => {
                if let Some(pending) = self.pending.lock().as_mut() {
                    pending.remove(&request.opaque);
                }
                bail!("request timed out after {} ms", time_limit.as_millis())
            }
        }
    }

    /// Like [`Self::request`], but returns an error for any response code other than success.
    pub async fn request_ok(&self, request: RemotingCommand, time_limit: Duration) -> anyhow::Result<RemotingCommand> {
        let response = self.request(request, time_limit).await?;
        if response.code != flotilla_api::remoting::codes::response::SUCCESS {
            bail!("code {}: {}", response.code, response.remark.unwrap_or_default());
        }
        Ok(response)
    }
}

/// Closes the connection, half of which the reading task holds.
impl Drop for RemotingClient {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn read_responses(mut reader: impl AsyncRead + Unpin, pending: PendingRequests) {
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    loop {
        match frame::decode(&mut buffer) {
            Ok(Some(response)) => {
                // Requests from the server are hints that this client ignores. They have their own `opaque` sequence.
                if !response.is_response() {
                    continue;
                }
                let waiter = pending
                    .lock()
                    .as_mut()
                    .and_then(|pending| pending.remove(&response.opaque));
                if let Some(waiter) = waiter {
                    // The caller may have timed out.
                    let _ = waiter.send(response);
                }
                continue;
            }
            Ok(None) => {}
            Err(_) => break,
        }
        if !matches!(reader.read_buf(&mut buffer).await, Ok(read) if read > 0) {
            break;
        }
    }
    *pending.lock() = None;
}
