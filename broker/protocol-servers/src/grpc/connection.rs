//! Serves the HTTP/2 connection of one gRPC client.
//!
//! The connection's task serves short sends and acknowledgements itself, so that they can be stored together. Every
//! other call gets its own task. HTTP/2 limits and flow control bound the calls and their bytes.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flotilla_connected_clients::REQUESTS_IN_FLIGHT_MAX;
use flotilla_process::tasks::stopped;
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::exchange::{self, BoxError, Exchange, RequestBody};
use super::paced::{CANCELLED_PER_STEP_MAX, PacedStream, ReadStep};
use super::receive_window::{CALL_WINDOW, CONNECTION_WINDOW, ReceiveWindow};
use super::short_calls::ShortCalls;
use super::unsent::{ConnectionCalls, CountedBody, ResponseChunk};
use super::{GrpcServer, service};
use crate::remoting::STOP_WAIT_MAX;
use crate::remoting::connection::{IDLE_MAX, STALLED_MAX};

/// Maximum buffered bytes per response.
const UNSENT_BYTES_MAX: usize = 64 * 1024;
const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// How long a client may take to send the HTTP/2 preface.
const PREFACE_WAIT_MAX: Duration = Duration::from_secs(15);
/// How often a client that starts no calls is pinged, and how long it may take to respond.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_WAIT_MAX: Duration = Duration::from_secs(20);

/// Serves calls until the client disconnects, idles or stalls, or the port closes.
pub(super) async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: SocketAddr,
    server: Arc<GrpcServer>,
) -> Result<(), BoxError> {
    let mut port_closed = server.closed.clone();
    let mut served = {
        let step = ReadStep::default();
        let stream = PacedStream {
            stream,
            step: step.clone(),
        };
        // Boxed, so that a long-lived connection does not keep the handshake's state.
        let handshake = Box::pin(timeout(PREFACE_WAIT_MAX, builder().handshake(stream)));
        let calls = ConnectionCalls::new();
        GrpcConnection {
            http: Box::new(handshake.await??),
            step,
            short_calls: ShortCalls::new(server.clone(), client, calls.clone()),
            window: ReceiveWindow::new(server.queued_budget.clone()),
            window_size: CONNECTION_WINDOW,
            server,
            client,
            calls,
        }
    };
    let calls = served.calls.clone();
    let mut unresponsive = pin!(keepalive(served.http.ping_pong(), &calls));
    let idle = async {
        while calls.idle_for() < IDLE_MAX {
            sleep(IDLE_MAX.saturating_sub(calls.idle_for())).await;
        }
    };
    tokio::select! {
        biased;
        ended = poll_fn(|context| served.poll(context)) => return ended,
        () = stopped(&mut port_closed) => {}
        () = idle => {}
        why = &mut unresponsive => return Err(why),
        () = calls.stalled() => return Err("the client does not read its responses".into()),
    }
    served.http.graceful_shutdown();
    let ended = poll_fn(|context| served.poll(context));
    // An idle client may not even acknowledge the shutdown. A stopping node applies one timeout to all its connections.
    match calls.idle_for() < IDLE_MAX {
        true => ended.await,
        false => timeout(STOP_WAIT_MAX, ended).await?,
    }
}

fn builder() -> Builder {
    let mut http = Builder::new();
    http.max_concurrent_streams(REQUESTS_IN_FLIGHT_MAX as u32)
        .max_pending_accept_reset_streams(CANCELLED_PER_STEP_MAX)
        // Late frames of a rejected call are ignored for this long. After that they count as errors, of which `h2` allows
        // a fixed number in the life of a connection.
        .reset_stream_duration(STALLED_MAX)
        .initial_window_size(CALL_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // The default follows the window, so it could shrink below what is in use, which closes the connection.
        .data_frame_budget(CONNECTION_WINDOW as usize / 2)
        .max_send_buffer_size(UNSENT_BYTES_MAX)
        .max_header_list_size(HEADER_BYTES_MAX);
    http
}

/// Pings an idle client. Returns once it fails to respond.
async fn keepalive(pings: Option<PingPong>, calls: &ConnectionCalls) -> BoxError {
    let Some(mut pings) = pings else {
        return std::future::pending().await;
    };
    loop {
        let before = calls.started();
        sleep(PING_INTERVAL).await;
        if calls.started() == before {
            match timeout(PING_WAIT_MAX, pings.ping(Ping::opaque())).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return error.into(),
                Err(_) => return "the client did not respond to a ping".into(),
            }
        }
    }
}

struct GrpcConnection<S> {
    http: Box<Connection<PacedStream<S>, ResponseChunk>>,
    step: ReadStep,
    short_calls: ShortCalls,
    window: Arc<ReceiveWindow>,
    /// The size of `window` that `http` was last given.
    window_size: u32,
    server: Arc<GrpcServer>,
    client: SocketAddr,
    calls: Arc<ConnectionCalls>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> GrpcConnection<S> {
    /// Ready when the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        // First, so that the responses are written in this poll.
        self.short_calls.poll(context);
        let window_size = self.window.size(context);
        if std::mem::replace(&mut self.window_size, window_size) != window_size {
            self.http.set_target_window_size(window_size);
        }
        loop {
            match self.http.poll_accept(context) {
                Poll::Ready(Some(accepted)) => {
                    let (request, respond) = accepted?;
                    let request = request.map(RequestBody::new);
                    self.start(Exchange { request, respond });
                }
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending if self.step.restart() => {}
                Poll::Pending => break,
            }
        }
        if self.short_calls.dispatch() {
            self.short_calls.poll(context);
        }
        Poll::Pending
    }

    fn start(&mut self, mut exchange: Exchange) {
        // Its client has reported a failure or retried it, so a send must not be stored too.
        if exchange.is_cancelled() {
            return;
        }
        if let Some(other) = self.short_calls.try_accept(exchange) {
            self.spawn(other);
        }
    }

    fn spawn(&self, Exchange { request, respond }: Exchange) {
        let call = self.calls.begin(&self.server.unsent);
        // Boxed, so that long-lived streams do not keep the handler's state.
        let response = Box::pin(service::dispatch(
            self.server.clone(),
            call.clone(),
            self.window.clone(),
            self.client,
            request,
        ));
        let response = async move { response.await.map(|body| CountedBody { body, call }) };
        tokio::spawn(exchange::reply(respond, response));
    }
}
