//! Bounds the resources that HTTP clients can hold: the number of connections, their idle time, and the number of large
//! request bodies.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{Extensions, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::serve::{IncomingStream, Listener};
use flotilla_transport::tls::{ClientStream, PortTls};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::HTTP_BODY_BYTES_MAX;
use super::problem::Problem;

/// Maximum number of HTTP connections. Further clients wait until one closes.
pub const HTTP_CONNECTIONS_MAX: usize = 256;
/// Idle timeout of a connection. No response takes this long.
pub const HTTP_IDLE_MAX: Duration = Duration::from_secs(60);
/// The response to a plaintext request on a port that requires TLS.
const TLS_NEEDED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This port requires TLS: use https://\n";
/// Bodies up to this size are received without waiting for a permit.
const SMALL_BODY_BYTES: u64 = 256 * 1024;
/// Maximum number of larger bodies in progress, the timeout for getting a permit, and the timeout for receiving the
/// body.
const LARGE_BODIES_MAX: usize = 16;
const LARGE_BODY_PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
const LARGE_BODY_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A listener that accepts no more than [`HTTP_CONNECTIONS_MAX`] connections at a time.
#[derive(Debug)]
pub struct LimitedListener {
    listener: TcpListener,
    tls: PortTls,
    permits: Arc<Semaphore>,
    /// Connections that have sent nothing yet or are in the TLS handshake.
    handshakes: FuturesUnordered<BoxFuture<'static, Option<Accepted>>>,
}

type Accepted = (IdleTimeoutStream<ClientStream>, SocketAddr);

impl LimitedListener {
    /// Wraps `listener`.
    pub fn new(listener: TcpListener, tls: PortTls) -> Self {
        Self {
            listener,
            tls,
            permits: Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX)),
            handshakes: FuturesUnordered::new(),
        }
    }
}

impl Listener for LimitedListener {
    type Io = IdleTimeoutStream<ClientStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (listener, permits) = (&mut self.listener, self.permits.clone());
            let next = async {
                let permit = permits.acquire_owned().await.expect("never closed");
                // Backs off when the process runs out of file descriptors.
                (permit, Listener::accept(listener).await)
            };
            tokio::select! {
                Some(begun) = self.handshakes.next() => if let Some(accepted) = begun {
                    return accepted;
                },
                (place, (stream, address)) = next => {
                    let tls = self.tls.clone();
                    let begun = async move {
                        let begun = timeout(HTTP_IDLE_MAX, tls.accept(stream, TLS_NEEDED)).await;
                        // A client that disconnects here has not sent a request.
                        Some((IdleTimeoutStream::new(begun.ok()?.ok()??, HTTP_IDLE_MAX, place), address))
                    };
                    self.handshakes.push(begun.boxed());
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The remote address of a connection, and what its requests share.
#[derive(Clone, Debug)]
pub struct ClientAddress {
    remote: SocketAddr,
    /// Whether the previous request listed the nodes; see `old_chart.rs`.
    pub has_listed_nodes: Arc<AtomicBool>,
}

impl ClientAddress {
    /// Returns the IP address that a request comes from.
    pub fn address(request: &Extensions) -> IpAddr {
        let peer = request.get::<ConnectInfo<Self>>();
        peer.map_or(IpAddr::from([0, 0, 0, 0]), |ConnectInfo(client)| client.remote.ip())
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for ClientAddress {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        Self {
            remote: *stream.remote_addr(),
            has_listed_nodes: Arc::default(),
        }
    }
}

/// A connection that fails after an idle timeout.
#[derive(Debug)]
pub struct IdleTimeoutStream<S> {
    stream: S,
    idle_max: Duration,
    idle: Pin<Box<Sleep>>,
    _permit: OwnedSemaphorePermit,
}

impl<S> IdleTimeoutStream<S> {
    fn new(stream: S, idle_max: Duration, permit: OwnedSemaphorePermit) -> Self {
        Self {
            stream,
            idle_max,
            idle: Box::pin(sleep(idle_max)),
            _permit: permit,
        }
    }

    /// Resets the idle timer if the operation is ready; otherwise fails once the timer expires.
    fn track_activity<T>(&mut self, context: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.idle.as_mut().reset(Instant::now() + self.idle_max);
        }
        self.check_idle(context, poll)
    }

    /// Like [`Self::track_activity`], but never resets the timer. For operations that can complete without transferring
    /// data.
    fn check_idle<T>(&mut self, context: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        ready!(self.idle.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for IdleTimeoutStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_read(context, buffer);
        this.track_activity(context, poll)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for IdleTimeoutStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.track_activity(context, poll)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        this.track_activity(context, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_flush(context);
        this.check_idle(context, poll)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_shutdown(context);
        this.check_idle(context, poll)
    }
}

/// Creates the semaphore that limits concurrent large bodies.
pub fn large_body_permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(LARGE_BODIES_MAX))
}

/// Middleware that receives a large body only while it holds a permit. If the body does not arrive, the request has no
/// effect.
pub async fn limit_large_bodies(State(permits): State<Arc<Semaphore>>, request: Request, next: Next) -> Response {
    let length = request.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let has_body = length.is_some() || request.headers().contains_key(header::TRANSFER_ENCODING);
    if !has_body || length.is_some_and(|length: u64| length <= SMALL_BODY_BYTES) {
        return next.run(request).await;
    }
    let refused = |status, detail: &str| Problem::new(status, detail).refused().into_response();
    if length.is_some_and(|length| length > HTTP_BODY_BYTES_MAX as u64) {
        return refused(StatusCode::PAYLOAD_TOO_LARGE, "body: too large");
    }
    let Ok(Ok(_turn)) = timeout(LARGE_BODY_PERMIT_TIMEOUT, permits.acquire()).await else {
        return refused(
            StatusCode::TOO_MANY_REQUESTS,
            "too many concurrent requests with large bodies; retry later",
        );
    };
    let (head, body) = request.into_parts();
    match timeout(LARGE_BODY_READ_TIMEOUT, to_bytes(body, HTTP_BODY_BYTES_MAX)).await {
        Ok(Ok(bytes)) => next.run(Request::from_parts(head, Body::from(bytes))).await,
        Ok(Err(error)) => refused(StatusCode::PAYLOAD_TOO_LARGE, &format!("body: {error}")),
        Err(_) => refused(StatusCode::REQUEST_TIMEOUT, "body: timed out while receiving"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn idle_connection_times_out_and_active_one_does_not() {
        let idle_max = Duration::from_millis(200);
        let permits = Arc::new(Semaphore::new(1));
        let (mut client, server) = duplex(64);
        let permit = permits.clone().acquire_owned().await.unwrap();
        let mut server = IdleTimeoutStream::new(server, idle_max, permit);
        for _ in 0..6 {
            sleep(idle_max / 4).await;
            client.write_all(b"x").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'x');
        }
        let error = server.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(permits.available_permits(), 0);
        drop(server);
        assert_eq!(permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn write_times_out_when_the_client_does_not_read() {
        let permits = Arc::new(Semaphore::new(1));
        let (_client, server) = duplex(64);
        let permit = permits.acquire_owned().await.unwrap();
        let mut server = IdleTimeoutStream::new(server, Duration::from_millis(50), permit);
        let error = server.write_all(&[0; 1_000]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
