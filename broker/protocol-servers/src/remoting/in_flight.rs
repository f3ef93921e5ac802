//! Drives the requests in flight on one connection and collects their responses.
//!
//! Each request is a future, first polled in arrival order. Sends that arrive together are bundled
//! ([`flotilla_leader_requests::bundle`]), but never overtake a send that has not started yet. Acknowledgements are
//! bundled too ([`flotilla_connected_clients::ack_bundles`]).

use std::future::ready;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{self, Envelope, RemotingCommand};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_connected_clients::connection_table::Connection;
use flotilla_connected_clients::incoming::{BudgetPermit, ReadBuffer};
use flotilla_connected_clients::send_window::SendWindow;
use flotilla_leader_requests::bundle::{self, Bundle, Bundler, CompletedSend, UnbundledSend};
use flotilla_leader_requests::remoting::ack::{decode_ack, decode_plain_ack};
use flotilla_leader_requests::remoting::send;
use flotilla_request_handlers::router;
use flotilla_state::PopAck;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::{admission, audit};

/// Upper estimate of the size of a typical send response.
const RESPONSE_BYTES: usize = 320;

/// Output for the client.
pub enum ResponseFrames {
    One(RemotingCommand),
    /// Whole frames.
    Encoded(BytesMut),
}

/// The result of one request, or of several that were handled together.
enum Completion {
    One(Option<RemotingCommand>),
    Bundle {
        responses: BytesMut,
        /// Sends that continue individually.
        left: Vec<(UnbundledSend, ())>,
        /// Total number of requests, including `left`.
        requests: usize,
    },
}

struct PendingRequest {
    completion: BoxFuture<'static, Completion>,
    /// It contains a one-way request, which its client will not repeat.
    outlives_client: bool,
    /// The number of a large send in the connection's [`SendWindow`].
    in_window: Option<u64>,
}

impl Future for PendingRequest {
    type Output = (Completion, Option<u64>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let completion = self.completion.poll_unpin(context);
        completion.map(|completion| (completion, self.in_window))
    }
}

pub struct InFlightRequests {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    futures: FuturesUnordered<PendingRequest>,
    requests: usize,
    /// The sends that needed a permit. Smaller ones are bounded by their number.
    window: SendWindow,
    /// Whether the client has ever pulled or popped.
    is_consumer: bool,
}

impl InFlightRequests {
    pub fn new(broker: Arc<Broker>, connection: Arc<Connection>) -> Self {
        Self {
            broker,
            connection,
            futures: FuturesUnordered::new(),
            requests: 0,
            window: SendWindow::default(),
            is_consumer: false,
        }
    }

    pub fn requests(&self) -> usize {
        self.requests
    }

    pub fn is_empty(&self) -> bool {
        self.requests == 0
    }

    /// Returns until when the connection is not read because its sends queue.
    /// A connection that has also pulled or popped is always read.
    pub fn pushed_back_until(&self) -> Option<Instant> {
        // `is_full` saves most requests a reading of the clock.
        if self.is_consumer || !self.window.is_full() {
            return None;
        }
        self.window.closed_until(Instant::now())
    }

    /// Adds one request, which holds its permit from the node's budget until it completes.
    pub fn push(&mut self, request: RemotingCommand, permit: Option<BudgetPermit>) {
        let mut in_window = None;
        if is_send(request.code) {
            self.connection.sends_to_begin.fetch_add(1, Ordering::Relaxed);
            in_window = permit
                .is_some()
                .then(|| self.window.add(request.body.len(), Instant::now()));
        }
        let is_long_poll = admission::is_long_poll(request.code);
        self.is_consumer |= is_long_poll;
        self.requests += 1;
        self.futures.push(PendingRequest {
            outlives_client: request.is_one_way() && !is_long_poll,
            completion: serve_request(self.broker.clone(), request, permit, self.connection.clone()).boxed(),
            in_window,
        });
    }

    /// Takes the sends at the front of `input` that can be decoded in place, and treats them like [`Self::push_sends`]. Returns whether
    /// there were any.
    pub fn take_sends(&mut self, input: &mut ReadBuffer) -> bool {
        if self.connection.sends_to_begin.load(Ordering::Relaxed) > 0 {
            return false;
        }
        let (bytes, mut bundler, mut unescaped) = (input.buffered().len(), None, String::new());
        let mut signed = Vec::new();
        let took = input.take_in_place(|frame| {
            let Some(read @ (send, _)) = &frame::read_signed_send(frame, &mut unescaped) else {
                return false;
            };
            bundle::single_message(&send.header, send.body).is_some_and(|message| {
                if self.broker.access.is_enabled()
                    && let ControlFlow::Break(rejection) =
                        admission::check_send(&self.broker, read, self.connection.peer, &mut signed)
                {
                    self.push_boxed(1, false, ready(Completion::One(rejection)).boxed());
                    return true;
                }
                let bundler = bundler.get_or_insert_with(|| self.bundler(bytes / frame.len()));
                let added = bundler.add(&self.broker, Some(&self.connection.lanes), send.envelope, message, ());
                added.is_ok()
            })
        });
        bundler.into_iter().for_each(|bundler| self.send_all(bundler));
        took
    }

    /// Like [`Self::take_sends`], for valid acknowledgements.
    pub fn take_acks(&mut self, input: &mut ReadBuffer) -> bool {
        if self.broker.access.is_enabled() {
            return false;
        }
        input.take_in_place(|frame| {
            let Some((envelope, header)) = frame::read_ack(frame) else {
                return false;
            };
            let Ok(ack) = decode_plain_ack(&header) else {
                return false;
            };
            self.acknowledge(envelope, ack);
            true
        })
    }

    /// Adds sends that arrived together. Each must satisfy [`bundle::can_bundle`].
    pub fn push_sends(&mut self, sends: &mut Vec<RemotingCommand>) {
        if sends.is_empty() {
            return;
        }
        let mut sends = sends.drain(..);
        let mut first_single = None;
        if self.connection.sends_to_begin.load(Ordering::Relaxed) == 0 {
            let mut bundler = self.bundler(sends.len());
            first_single = sends.by_ref().find_map(|request| self.add(&mut bundler, request));
            self.send_all(bundler);
        }
        // Once a send is not in its lane yet, later sends must not be enqueued before it.
        let singles = first_single.into_iter().chain(sends);
        singles.for_each(|request| self.push(request, None));
    }

    fn bundler(&self, expected: usize) -> Bundler<()> {
        let parked = self.connection.parked.load(Ordering::Relaxed);
        Bundler::new(
            &self.broker,
            self.connection.peer,
            self.requests.saturating_sub(parked),
            expected,
        )
    }

    /// Adds a send to a bundle. Returns the request if it must take the general path.
    fn add(&mut self, bundler: &mut Bundler<()>, request: RemotingCommand) -> Option<RemotingCommand> {
        let request = self.admit(request)?;
        let lanes = Some(&self.connection.lanes);
        let message = send::decode(&request).ok().and_then(|message| message.addressed());
        let is_added = message.is_some_and(|message| {
            bundler
                .add(&self.broker, lanes, request.envelope(), message, ())
                .is_ok()
        });
        (!is_added).then_some(request)
    }

    /// Returns the request if its client has permission. Otherwise queues the rejection.
    fn admit(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        if !self.broker.access.is_enabled() {
            return Some(request);
        }
        match admission::check(&self.broker, request, self.connection.peer) {
            ControlFlow::Continue(request) => Some(request),
            ControlFlow::Break(rejection) => {
                self.push_boxed(1, false, ready(Completion::One(rejection)).boxed());
                None
            }
        }
    }

    /// Adds an ACK_MESSAGE request. An invalid one takes the general path, which rejects it.
    pub fn push_ack(&mut self, request: RemotingCommand) {
        let Ok(ack) = decode_ack(&request) else {
            return self.push(request, None);
        };
        if let Some(request) = self.admit(request) {
            self.acknowledge(request.envelope(), ack);
        }
    }

    fn acknowledge(&mut self, envelope: Envelope, ack: PopAck) {
        let broker = self.broker.clone();
        let served = async move { Completion::One(router::handle_ack(&broker, envelope, ack).await) };
        self.push_boxed(1, envelope.is_one_way(), served.boxed());
    }

    fn send_all(&mut self, bundler: Bundler<()>) {
        let (bundles, alone) = router::finish_bundles(&self.broker, bundler);
        bundles.into_iter().for_each(|bundle| self.send(bundle));
        alone.into_iter().for_each(|(sent, ())| self.resume_send(sent));
    }

    fn send(&mut self, bundle: Bundle<()>) {
        let requests = bundle.envelopes().len();
        let outlives_client = bundle.envelopes().any(|envelope| envelope.is_one_way());
        let mut served = serve_bundle(self.broker.clone(), bundle).boxed();
        // Poll once now, so that it is dispatched or holds its lanes before later sends try to start.
        let served = match served.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(completion) => ready(completion).boxed(),
            Poll::Pending => served,
        };
        self.push_boxed(requests, outlives_client, served);
    }

    fn push_boxed(&mut self, requests: usize, outlives_client: bool, completion: BoxFuture<'static, Completion>) {
        self.requests += requests;
        self.futures.push(PendingRequest {
            completion,
            outlives_client,
            in_window: None,
        });
    }

    fn resume_send(&mut self, sent: UnbundledSend) {
        let (broker, connection) = (self.broker.clone(), self.connection.clone());
        let is_one_way = sent.envelope.is_one_way();
        let served = async move {
            let origin = Origin::client(&broker, &connection);
            Completion::One(router::handle_started_send(&broker, sent, origin).await)
        };
        self.push_boxed(1, is_one_way, served.boxed());
    }

    /// Waits until a request or bundle completes, and appends its responses. Cancel safe.
    pub async fn next(&mut self, responses: &mut Vec<ResponseFrames>) -> Option<()> {
        let (completion, in_window) = self.futures.next().await?;
        if let Some(number) = in_window {
            self.window.remove(number);
        }
        match completion {
            Completion::One(response) => {
                self.requests -= 1;
                responses.extend(response.map(ResponseFrames::One));
            }
            Completion::Bundle {
                responses: more,
                requests,
                left,
            } => {
                self.requests -= requests;
                responses.push(ResponseFrames::Encoded(more));
                left.into_iter().for_each(|(sent, ())| self.resume_send(sent));
            }
        }
        Some(())
    }

    /// Finishes up after the client has disconnected: starts its last requests, and runs its one-way requests to
    /// completion.
    pub async fn abandon(mut self) {
        let mut responses = Vec::new();
        while let Some(Some(())) = self.next(&mut responses).now_or_never() {
            responses.clear();
        }
        let all = std::mem::take(&mut self.futures);
        self.futures.extend(all.into_iter().filter(|one| one.outlives_client));
        while self.next(&mut responses).await.is_some() {
            responses.clear();
        }
    }
}

async fn serve_bundle(broker: Arc<Broker>, bundle: Bundle<()>) -> Completion {
    let requests = bundle.envelopes().len();
    let (mut responses, mut id) = (BytesMut::new(), String::new());
    let response = |done: CompletedSend<'_, ()>| {
        if responses.is_empty() {
            responses.reserve((requests + 1) * RESPONSE_BYTES);
        }
        match done.outcome {
            Ok(stored) => {
                let header = send::response_header(&mut id, done.store_host, done.message, &stored);
                header.encode_frame(done.envelope, &mut responses);
            }
            Err(failure) => failure
                .fill_response(done.envelope.response(response::SUCCESS))
                .encode(&mut responses),
        }
    };
    let left = router::handle_bundle(&broker, bundle, response).await;
    Completion::Bundle {
        responses,
        left,
        requests,
    }
}

pub fn is_send(code: i32) -> bool {
    matches!(
        code,
        codes::SEND_MESSAGE | codes::SEND_MESSAGE_V2 | codes::SEND_BATCH_MESSAGE
    )
}

/// Serves one request. The path for rare requests is boxed, to keep the future of sends and acknowledgements small.
async fn serve_request(
    broker: Arc<Broker>,
    mut request: RemotingCommand,
    _permit: Option<BudgetPermit>,
    connection: Arc<Connection>,
) -> Completion {
    if is_send(request.code) {
        connection.sends_to_begin.fetch_sub(1, Ordering::Relaxed);
    }
    let auth_enabled = broker.access.is_enabled();
    if audit::is_change(request.code) || auth_enabled && !admission::is_checked_inline(request.code) {
        return Completion::One(Box::pin(serve_with_checks(broker, request, connection)).await);
    }
    if auth_enabled {
        request = match admission::check(&broker, request, connection.peer) {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(response) => return Completion::One(response),
        };
    }
    let origin = Origin::client(&broker, &connection);
    Completion::One(router::handle(&broker, request, origin).await)
}

/// Serves one request after the full permission check, and records administrative changes in the audit log.
async fn serve_with_checks(
    broker: Arc<Broker>,
    request: RemotingCommand,
    connection: Arc<Connection>,
) -> Option<RemotingCommand> {
    let is_one_way = request.is_one_way();
    let mut change = audit::is_change(request.code).then(|| audit::change(&broker, &request, &connection));
    let origin = Origin::client(&broker, &connection);
    let response = match broker.access.is_enabled() {
        true => admission::handle(&broker, request, origin, connection.peer).await,
        false => router::handle(&broker, request, origin).await,
    };
    if let Some(change) = &mut change {
        change.outcome = audit::outcome(response.as_ref());
    }
    response.filter(|_| !is_one_way)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// [`serve_request`] without authentication and permission checks.
    async fn unasked(
        broker: Arc<Broker>,
        request: RemotingCommand,
        _permit: Option<BudgetPermit>,
        connection: Arc<Connection>,
    ) -> Completion {
        let origin = Origin::client(&broker, &connection);
        Completion::One(router::handle(&broker, request, origin).await)
    }

    /// Many are in flight at a time.
    #[test]
    fn access_check_barely_grows_the_request_future() {
        fn size<A, B, C, D, F>(_: impl Fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let (asked, unasked) = (size(serve_request), size(unasked));
        assert!(asked <= unasked + 64, "{asked} bytes instead of {unasked}");
    }
}
