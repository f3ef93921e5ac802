//! Serves one remoting connection in one task: reads request frames and writes responses.
//!
//! Requests run concurrently as futures of this task, and responses are sent in completion order. Small responses are
//! gathered into one buffer, and all pending output goes out in one vectored write.
//!
//! Requests in flight, their bytes ([`flotilla_connected_clients::incoming`]) and unsent response bytes are bounded, the
//! latter per connection and per node ([`flotilla_connected_clients::response_budget`]). Above any limit the connection
//! is not read, so TCP applies backpressure, and likewise while its sends queue
//! ([`flotilla_connected_clients::send_window`]). While too many bytes are unsent, requests are not even polled. A client is
//! disconnected if for [`STALLED_MAX`] it reads nothing of its responses or sends nothing of a long frame that it
//! began, or if any frame takes longer than [`ReadBuffer::time_allowed`].
//!
//! A killed process resets its connections. During a graceful shutdown a node responds to requests until it closes the
//! connection: see [`Shutdown`].

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::REQUESTS_IN_FLIGHT_MAX;
use flotilla_connected_clients::connection_table::Connection;
use flotilla_connected_clients::incoming::{BudgetPermit, NextFrame, ReadBuffer};
use flotilla_connected_clients::response_budget::ResponseBudget;
use flotilla_leader_requests::bundle;
use flotilla_leader_requests::members::membership;
use flotilla_process::tasks::stopped;
use flotilla_transport::tls::WithTls;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, sleep_until};
use tracing::{debug, info};

use crate::remoting::in_flight::{InFlightRequests, ResponseFrames, is_send};
use crate::remoting::socket::ClientSocket;

/// Maximum long polls per connection. A client has one for each queue that it consumes.
pub const PARKED_PER_CONNECTION_MAX: usize = 16_384;
/// Unsent bytes per connection at which no further responses are built.
pub const UNSENT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A connection without any traffic is closed after this long.
pub const IDLE_MAX: Duration = Duration::from_secs(120);
/// A client that reads none of its responses, or sends nothing of a long frame, is disconnected after this long.
pub const STALLED_MAX: Duration = Duration::from_secs(30);
/// The timeout for reading responses while the node's response budget is more than half used.
pub const STALLED_MAX_WHEN_HIGH: Duration = Duration::from_secs(5);

/// How long after shutdown begins requests are still served, unless they get GO_AWAY. After that they are rejected.
const SERVED_WHEN_STOPPING_MAX: Duration = Duration::from_millis(500);
/// During shutdown, a connection is closed after this long without traffic. Clients follow a response with new
/// requests.
const QUIET_WHEN_STOPPING: Duration = Duration::from_millis(50);
/// This long after shutdown begins, a connection is closed as soon as nothing is in flight.
const REFUSED_WHEN_STOPPING_MAX: Duration = Duration::from_secs(2);
/// Versions above this one know GO_AWAY (RocketMQ's `MQVersion.V5_3_1`).
const GO_AWAY_UNKNOWN_MAX: i32 = 475;

/// How often a connection is checked for being idle or stalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Bodies up to this size are copied behind their header. Larger ones are sent without a copy.
const COPY_BYTES_MAX: usize = 4 * 1024;
/// Maximum buffers per system call.
const WRITE_BUFFERS_MAX: usize = 64;

/// Serves one connection until it closes, fails or idles, or the node shuts down.
pub async fn serve(
    WithTls { socket: stream, tls }: WithTls<TcpStream>,
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    pushes: mpsc::Receiver<RemotingCommand>,
    port_closed: watch::Receiver<bool>,
) {
    let mut registration = ConnectionGuard {
        broker: Arc::clone(&broker),
        connection: Arc::clone(&connection),
        closed_by_server: false,
    };
    let peer = connection.peer;
    let mut socket = ClientSocket::new(stream);
    let mut in_flight = InFlightRequests::new(broker.clone(), connection.clone());
    let end = run_connection(
        WithTls {
            socket: &mut socket,
            tls,
        },
        &broker,
        &connection,
        &mut in_flight,
        pushes,
        port_closed,
    )
    .await;
    in_flight.abandon().await;
    match end {
        Ok(CloseReason::Closed) => {}
        Ok(CloseReason::Stopped { is_quiet }) => {
            registration.closed_by_server = true;
            if !(is_quiet && socket.has_sent_all()) {
                socket.close_gracefully();
            }
        }
        Ok(CloseReason::Idle) => debug!(%peer, "closing idle connection"),
        Err(ConnectionError::Io(error)) => debug!(%peer, %error, "client connection failed"),
        Err(ConnectionError::Frame(error)) => info!(%peer, %error, "closing connection: invalid frame"),
        Err(ConnectionError::Stalled) => info!(%peer, "closing connection: client does not read its responses"),
        Err(ConnectionError::Unfinished) => {
            info!(%peer, "closing connection: timed out waiting for the rest of a frame or TLS handshake")
        }
    }
    drop(registration);
}

/// Removes the connection from the table however its task ends, and notifies consumer groups of departed clients.
struct ConnectionGuard {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    /// The server closed the connection, so the client stays a member and moves to another node.
    closed_by_server: bool,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let departed = self.broker.clients.connections.remove(self.connection.id);
        if !self.closed_by_server {
            membership::clients_departed(&self.broker, departed);
        }
    }
}

enum CloseReason {
    Closed,
    Idle,
    Stopped { is_quiet: bool },
}

enum ConnectionError {
    Io(io::Error),
    Frame(String),
    Stalled,
    Unfinished,
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

async fn run_connection(
    WithTls { socket, tls }: WithTls<&mut ClientSocket>,
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    in_flight: &mut InFlightRequests,
    mut pushes: mpsc::Receiver<RemotingCommand>,
    mut port_closed: watch::Receiver<bool>,
) -> Result<CloseReason, ConnectionError> {
    let mut input = ReadBuffer::default();
    // Set while a frame waits for its permit from the node's budget.
    let mut pending_permit: Option<BoxFuture<'static, BudgetPermit>> = None;
    let mut last_read = Instant::now();
    // Since when the current frame has been incomplete while the connection was being read.
    let mut frame_started: Option<Instant> = None;
    let mut unsent = WriteBuffer::new(broker.clients.response_budget.clone());
    let mut responses = Vec::new();
    let mut sends = Vec::new();
    let mut check = tokio::time::interval(CHECK_INTERVAL);
    let mut last_traffic = Instant::now();
    let mut awaits_first_byte = true;
    let mut stopping: Option<Shutdown> = None;
    let mut go_away_responses = Vec::new();
    let mut received = false;
    let mut port_closed = pin!(stopped(&mut port_closed));

    loop {
        while std::mem::take(&mut received) {
            if stopping.is_none() && sends.is_empty() && in_flight.take_sends(&mut input) {
                frame_started = None;
            }
            if stopping.is_none() && in_flight.take_acks(&mut input) {
                frame_started = None;
            }
            match input
                .take()
                .map_err(|error| ConnectionError::Frame(error.to_string()))?
            {
                NextFrame::Frame(request, permit) => {
                    received = true;
                    frame_started = None;
                    if request.is_response() {
                        connection.pending_responses.complete(request);
                    } else if stopping.is_some() && supports_go_away(&request) {
                        go_away_responses.push(rejection(&request, response::GO_AWAY));
                    } else if stopping.is_some_and(|stopping| stopping.rejects(&request)) {
                        unsent.push(rejection(&request, response::SERVICE_NOT_AVAILABLE));
                    } else if permit.is_none() && bundle::can_bundle(&request) {
                        sends.push(request);
                    } else if permit.is_none() && request.code == codes::ACK_MESSAGE {
                        in_flight.push_ack(request);
                    } else {
                        in_flight.push_sends(&mut sends);
                        in_flight.push(request, permit);
                    }
                }
                NextFrame::NeedsPermit(bytes) => {
                    pending_permit = Some(broker.clients.request_budget.clone().acquire(bytes).boxed())
                }
                NextFrame::Incomplete => {}
            }
        }
        in_flight.push_sends(&mut sends);
        if in_flight.is_empty() || stopping.is_some_and(Shutdown::is_over) {
            go_away_responses.drain(..).for_each(|response| unsent.push(response));
        }
        if !unsent.is_empty() && unsent.try_write(socket)? {
            last_traffic = Instant::now();
        }
        if let Some(stopping) = stopping
            && in_flight.is_empty()
            && unsent.is_empty()
        {
            let is_quiet =
                pending_permit.is_none() && last_traffic.elapsed() >= QUIET_WHEN_STOPPING && !socket.has_unread_bytes();
            if is_quiet || stopping.is_over() {
                return Ok(CloseReason::Stopped { is_quiet });
            }
        }
        let parked = connection.parked.load(Ordering::Relaxed);
        let may_respond = unsent.has_capacity();
        // A node that stops must read what its clients have already written.
        let pushed_back_until = in_flight.pushed_back_until().filter(|_| stopping.is_none());
        let may_read = may_respond
            && pushed_back_until.is_none()
            && pending_permit.is_none()
            && parked < PARKED_PER_CONNECTION_MAX
            && (in_flight.requests() + go_away_responses.len()).saturating_sub(parked) < REQUESTS_IN_FLIGHT_MAX;
        if input.buffered().is_empty() {
            frame_started = None;
        } else if frame_started.is_none() || !may_read {
            frame_started = Some(Instant::now());
        }

        tokio::select! {
            Some(()) = in_flight.next(&mut responses), if may_respond && !in_flight.is_empty() => {
                unsent.push_all(&mut responses);
                // The messages of one entry are completing one after another right now. Yield once, so that their
                // responses share a write.
                if !in_flight.is_empty() {
                    yield_now().await;
                }
                while unsent.has_capacity()
                    && let Some(Some(())) = in_flight.next(&mut responses).now_or_never()
                {
                    unsent.push_all(&mut responses);
                }
            }
            ready = socket.readable(), if may_read => {
                ready?;
                if !read(socket, &mut input)? {
                    return Ok(CloseReason::Closed);
                }
                last_traffic = Instant::now();
                last_read = last_traffic;
                if awaits_first_byte && let Some(first) = input.buffered().first() {
                    // With TLS, the first decrypted byte is checked too.
                    let wanted = if socket.has_tls() { Ok(None) } else { tls.negotiate(*first) };
                    match wanted.map_err(|reason| ConnectionError::Frame(reason.to_owned()))? {
                        Some(config) => socket.begin_tls(config, std::mem::take(&mut input).buffered())?,
                        None => {
                            check_first_byte(*first)?;
                            awaits_first_byte = false;
                        }
                    }
                }
                received = true;
            }
            share = async { pending_permit.as_mut().expect("only polled while there is one").await }, if pending_permit.is_some() => {
                pending_permit = None;
                last_read = Instant::now();
                frame_started = None;
                input.set_permit(share);
                received = true;
            }
            ready = socket.writable(), if !unsent.is_empty() || socket.has_pending_tls_output() => {
                ready?;
                if unsent.is_empty() {
                    socket.flush_tls()?;
                }
            }
            Some(push) = pushes.recv(), if may_respond => {
                connection.push_dequeued(&push);
                unsent.push(Some(push));
            }
            () = async { sleep_until(pushed_back_until.expect("only polled while set")).await }, if pushed_back_until.is_some() => {}
            () = &mut port_closed, if stopping.is_none() => stopping = Some(Shutdown::now()),
            () = async { sleep(QUIET_WHEN_STOPPING).await }, if stopping.is_some() => {}
            _ = check.tick() => {
                if unsent.stalled_for() > stalled_max(&broker.clients.response_budget) {
                    return Err(ConnectionError::Stalled);
                }
                if socket.is_handshake_overdue() {
                    return Err(ConnectionError::Unfinished);
                }
                let too_slow = frame_started.is_some_and(|frame_started| frame_started.elapsed() > input.time_allowed());
                if too_slow || input.holds_permit() && may_read && last_read.elapsed() > STALLED_MAX {
                    return Err(ConnectionError::Unfinished);
                }
                if last_traffic.elapsed() > IDLE_MAX && in_flight.is_empty() {
                    return Ok(CloseReason::Idle);
                }
                if last_traffic.elapsed() > CHECK_INTERVAL {
                    input.shrink_if_empty();
                    unsent.shrink_if_empty();
                    (responses, sends) = (Vec::new(), Vec::new());
                }
            }
        }
    }
}

/// Tracks the graceful shutdown of a connection. Its port is already closed.
///
/// A connection is closed when nothing is in flight and no request is likely to arrive. Otherwise official Java clients
/// wait until their timeout for requests in flight, if another of their threads notices the closed connection first
/// (`NettyRemotingClient.createChannelAsync` removes it from the table in which `closeChannel` looks it up). So clients
/// are redirected beforehand. Producers that support GO_AWAY close the connection on the first such response,
/// regardless of other requests in flight, and retry elsewhere; that response is therefore sent after all others. Other
/// requests are served for a while, then rejected with the code that makes producers try another node. Pulls are
/// rejected immediately.
///
/// A request may still race with the close of a quiet connection. So the close is a reset: 4.x Java clients then retry
/// immediately, whereas after an orderly close they wait until their timeout. The cost is the same as for a kill: a
/// response whose packet was just lost is not retransmitted.
#[derive(Clone, Copy, Debug)]
struct Shutdown {
    since: Instant,
}

impl Shutdown {
    fn now() -> Self {
        Self { since: Instant::now() }
    }

    fn is_over(self) -> bool {
        self.since.elapsed() > REFUSED_WHEN_STOPPING_MAX
    }

    /// Returns whether to reject a request. One-way requests are served for longer, because their senders cannot see a
    /// rejection.
    fn rejects(self, request: &RemotingCommand) -> bool {
        if request.is_one_way() {
            return self.is_over();
        }
        matches!(request.code, codes::PULL_MESSAGE | codes::LITE_PULL_MESSAGE)
            || self.since.elapsed() > SERVED_WHEN_STOPPING_MAX
    }
}

/// Returns how long a client may read none of its responses.
pub(crate) fn stalled_max(budget: &ResponseBudget) -> Duration {
    match budget.is_high() {
        true => STALLED_MAX_WHEN_HIGH,
        false => STALLED_MAX,
    }
}

/// Builds a rejection, or `None` for a one-way request.
fn rejection(request: &RemotingCommand, code: i32) -> Option<RemotingCommand> {
    (!request.is_one_way()).then(|| RemotingCommand::response(request, code).with_remark("this node is stopping"))
}

/// Returns whether this is a send from a client that supports GO_AWAY.
fn supports_go_away(request: &RemotingCommand) -> bool {
    request.version > GO_AWAY_UNKNOWN_MAX && !request.is_one_way() && is_send(request.code)
}

/// A frame starts with the top byte of a length of at most 16 MiB. TLS, HTTP and port scans do not.
fn check_first_byte(first: u8) -> Result<(), ConnectionError> {
    match first {
        0 | 1 => Ok(()),
        _ => Err(ConnectionError::Frame(format!("first byte is {first:#04x}"))),
    }
}

/// Reads the available bytes. Returns false at the end of the stream.
fn read(socket: &mut ClientSocket, input: &mut ReadBuffer) -> io::Result<bool> {
    match socket.read(&mut input.spare_capacity()) {
        Ok(0) => Ok(false),
        Ok(_) => {
            input.record_read();
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Encoded responses that are not written to the socket yet.
struct WriteBuffer {
    /// Shared by all connections.
    budget: Arc<ResponseBudget>,
    chunks: VecDeque<Bytes>,
    /// Small frames being gathered; follows the last chunk.
    gathered: BytesMut,
    bytes: usize,
    stalled_since: Option<Instant>,
}

impl WriteBuffer {
    fn new(budget: Arc<ResponseBudget>) -> Self {
        Self {
            budget,
            chunks: VecDeque::new(),
            gathered: BytesMut::new(),
            bytes: 0,
            stalled_since: None,
        }
    }

    /// Returns whether another response may be built. While the node's budget is more than half used, the buffer must
    /// be empty.
    fn has_capacity(&self) -> bool {
        self.is_empty() || self.bytes < UNSENT_BYTES_MAX && !self.budget.is_high()
    }

    fn charge(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.budget.add(bytes);
    }

    fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Frees the buffer if it is empty. Called when the connection is idle.
    fn shrink_if_empty(&mut self) {
        if self.is_empty() {
            self.gathered = BytesMut::new();
        }
    }

    fn push_all(&mut self, responses: &mut Vec<ResponseFrames>) {
        for response in responses.drain(..) {
            match response {
                ResponseFrames::One(response) => self.push(Some(response)),
                ResponseFrames::Encoded(frames) if frames.len() <= COPY_BYTES_MAX => {
                    self.charge(frames.len());
                    self.gathered.extend_from_slice(&frames);
                }
                ResponseFrames::Encoded(frames) => {
                    self.charge(frames.len());
                    self.seal();
                    self.chunks.push_back(frames.freeze());
                }
            }
        }
    }

    /// Adds a frame. `None` stands for the absent response to a one-way request.
    fn push(&mut self, command: Option<RemotingCommand>) {
        let Some(command) = command else { return };
        let before = self.gathered.len();
        if command.body.len() <= COPY_BYTES_MAX {
            command.encode(&mut self.gathered);
            self.charge(self.gathered.len() - before);
        } else {
            command.encode_head(&mut self.gathered, command.body.len());
            self.charge(self.gathered.len() - before + command.body.len());
            self.seal();
            self.chunks.push_back(command.body);
        }
    }

    fn seal(&mut self) {
        if !self.gathered.is_empty() {
            self.chunks.push_back(self.gathered.split().freeze());
        }
    }

    /// Writes as much as the socket accepts now. Returns true if it wrote anything.
    fn try_write(&mut self, socket: &mut ClientSocket) -> io::Result<bool> {
        self.seal();
        let mut progress = false;
        while !self.chunks.is_empty() {
            let mut slices = [IoSlice::new(&[]); WRITE_BUFFERS_MAX];
            let mut count = 0;
            for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
                *slice = IoSlice::new(chunk);
                count += 1;
            }
            match socket.write(&slices[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.advance(written);
                    progress = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.stalled_since = match (self.is_empty(), progress) {
            (true, _) => None,
            (false, true) => Some(Instant::now()),
            (false, false) => self.stalled_since.or_else(|| Some(Instant::now())),
        };
        Ok(progress)
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        self.budget.remove(written);
        while let Some(front) = self.chunks.front_mut() {
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.chunks.pop_front();
        }
    }

    fn stalled_for(&self) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Drop for WriteBuffer {
    fn drop(&mut self) {
        self.budget.remove(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(body: usize) -> RemotingCommand {
        RemotingCommand::request(40).with_body(Bytes::from(vec![7; body]))
    }

    #[test]
    fn write_buffer_counts_bytes_and_preserves_order() {
        let all = Arc::new(ResponseBudget::new(1 << 20));
        let mut unsent = WriteBuffer::new(all.clone());
        let mut expected = BytesMut::new();
        for body in [0, COPY_BYTES_MAX, COPY_BYTES_MAX + 1, 3] {
            unsent.push(Some(command(body)));
            command(body).encode(&mut expected);
        }
        unsent.push(None);
        assert_eq!(unsent.bytes, expected.len());
        unsent.seal();
        let mut sent = BytesMut::new();
        while let Some(first) = unsent.chunks.front() {
            let step = first.len().min(1_000);
            sent.extend_from_slice(&first[..step]);
            unsent.advance(step);
        }
        assert_eq!(sent, expected);
        assert!(unsent.is_empty());
    }

    #[test]
    fn high_response_backlog_limits_a_connection_to_one_response() {
        let all = Arc::new(ResponseBudget::new(2_000));
        let mut unsent = WriteBuffer::new(all.clone());
        unsent.push(Some(command(1)));
        assert!(unsent.has_capacity());
        all.add(1_000);
        assert!(!unsent.has_capacity());
        unsent.seal();
        unsent.advance(unsent.bytes);
        assert!(unsent.has_capacity());
        unsent.push(Some(command(1)));
        drop(unsent);
        assert!(!all.is_high(), "a connection takes its bytes with it");
    }

    #[test]
    fn implausible_first_length_byte_is_rejected() {
        assert!(check_first_byte(0).is_ok());
        assert!(check_first_byte(b'G').is_err());
        assert!(check_first_byte(0x16).is_err());
    }
}
