//! Serves short, fully received sends in the connection's task, without a task or buffer for each.
//!
//! Single messages that arrive in one poll are bundled, like those of remoting clients. They have no lanes, because
//! gRPC promises no order between concurrent calls.
//!
//! Short acknowledgements are served here too, because consumers make one call per message. The node bundles them by pop
//! ([`flotilla_connected_clients::ack_bundles`]).

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use flotilla_api::grpc::{AckMessageRequest, SERVICE, SendMessageRequest, framed};
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::REQUESTS_IN_FLIGHT_MAX;
use flotilla_connected_clients::incoming::FREE_FRAME_BYTES;
use flotilla_leader_requests::bundle::{Bundle, Bundler, CompletedSend, UnbundledSend};
use flotilla_request_handlers::router;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::server::SendResponse;

use super::error::{GrpcError, GrpcResponse};
use super::exchange::{Exchange, reply_immediately, unless_reset};
use super::send::{self, OutgoingMessage, SingleSend};
use super::unsent::{ActiveCall, ConnectionCalls, ResponseChunk};
use super::{CallContext, GrpcServer, acknowledge, codec, service};

const NAME: &str = "SendMessage";
const ACK_NAME: &str = "AckMessage";

pub(super) struct ShortCalls {
    server: Arc<GrpcServer>,
    client: SocketAddr,
    calls: Arc<ConnectionCalls>,
    turn: Option<SendTurn>,
    in_flight: FuturesUnordered<BoxFuture<'static, SendsCompleted>>,
    /// Counted here, because HTTP/2 stops counting a call once its client cancels it.
    outstanding: usize,
    /// Number of sends in the last turn, used to size the next bundle.
    last_turn_sends: usize,
    /// Whether this turn accepted an acknowledgement.
    has_new_acks: bool,
}

/// The result of one send, or of a bundle.
struct SendsCompleted {
    calls: usize,
    /// Sends that continue individually.
    left: Vec<BoxFuture<'static, SendsCompleted>>,
}

/// The sends that arrived since the connection was last polled. They count as one call of the connection.
struct SendTurn {
    active: Arc<ActiveCall>,
    calls: usize,
    bundler: Bundler<PendingSend>,
}

struct PendingSend {
    respond: SendResponse<ResponseChunk>,
    call: CallContext,
    single: SingleSend,
}

impl ShortCalls {
    pub(super) fn new(server: Arc<GrpcServer>, client: SocketAddr, calls: Arc<ConnectionCalls>) -> Self {
        Self {
            server,
            client,
            calls,
            turn: None,
            in_flight: FuturesUnordered::new(),
            outstanding: 0,
            last_turn_sends: 0,
            has_new_acks: false,
        }
    }

    /// Accepts the call if it is a short send or acknowledgement. Otherwise returns it.
    pub(super) fn try_accept(&mut self, mut exchange: Exchange) -> Option<Exchange> {
        if self.outstanding >= REQUESTS_IN_FLIGHT_MAX {
            return Some(exchange);
        }
        let Some(request) = short_request::<SendMessageRequest>(&mut exchange, NAME) else {
            return self.try_accept_ack(exchange);
        };
        let turn = self.turn.get_or_insert_with(|| SendTurn {
            active: self.calls.begin(&self.server.unsent),
            calls: 0,
            bundler: Bundler::new(&self.server.broker, self.client, self.outstanding, self.last_turn_sends),
        });
        turn.calls += 1;
        self.outstanding += 1;
        let headers = exchange.request.headers();
        let call = CallContext::new(self.server.clone(), turn.active.clone(), self.client, headers);
        let respond = exchange.respond;
        let broker = &self.server.broker;
        match service::admit(&call, request).map(|request| send::try_prepare(broker, request)) {
            Ok(Ok((outgoing, single))) => {
                let waiting = PendingSend { respond, call, single };
                let added = match outgoing.message().addressed() {
                    Some(message) => turn
                        .bundler
                        .add(broker, None, OutgoingMessage::ENVELOPE, message, waiting),
                    None => Err(waiting),
                };
                if let Err(waiting) = added {
                    let progress = SendProgress::NotStarted(Box::new(outgoing));
                    self.in_flight.push(waiting.resume(progress).boxed());
                }
            }
            Ok(Err(request)) => self.in_flight.push(send_alone(call, Ok(request), respond).boxed()),
            Err(error) => self.in_flight.push(send_alone(call, Err(error), respond).boxed()),
        }
        None
    }

    fn try_accept_ack(&mut self, mut exchange: Exchange) -> Option<Exchange> {
        let Some(request) = short_request::<AckMessageRequest>(&mut exchange, ACK_NAME) else {
            return Some(exchange);
        };
        self.outstanding += 1;
        self.has_new_acks = true;
        let metrics = &self.server.broker.metrics;
        metrics.grpc_requests.with_label_values(&[ACK_NAME]).inc();
        let active = self.calls.begin(&self.server.unsent);
        let call = CallContext::new(self.server.clone(), active, self.client, exchange.request.headers());
        self.in_flight.push(serve_ack(call, request, exchange.respond).boxed());
        None
    }

    /// Dispatches the sends accepted in this turn. Returns whether there are new calls to [`Self::poll`].
    pub(super) fn dispatch(&mut self) -> bool {
        let has_new_acks = std::mem::take(&mut self.has_new_acks);
        let Some(turn) = self.turn.take() else {
            return has_new_acks;
        };
        let broker = &self.server.broker;
        let requests = broker.metrics.grpc_requests.with_label_values(&[NAME]);
        requests.inc_by(turn.calls as u64);
        self.last_turn_sends = turn.calls;
        let (bundles, alone) = router::finish_bundles(broker, turn.bundler);
        for bundle in bundles {
            self.in_flight.push(store(broker.clone(), bundle).boxed());
        }
        self.in_flight
            .extend(alone.into_iter().map(|(sent, waiting)| resume(sent, waiting)));
        true
    }

    /// Drives the sends in flight, and responds to those that complete.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(SendsCompleted { calls, left })) = self.in_flight.poll_next_unpin(context) {
            self.outstanding -= calls - left.len();
            self.in_flight.extend(left);
        }
    }
}

/// Decodes a call that has arrived completely and needs no permit from the budget. Anything unusual is left to tonic.
fn short_request<Q: prost::Message + Default>(exchange: &mut Exchange, method: &str) -> Option<Q> {
    let request = &mut exchange.request;
    if request.uri().path().strip_prefix(SERVICE) != Some(method) {
        return None;
    }
    let body = request.body_mut().peek()?;
    (body.len() <= FREE_FRAME_BYTES).then(|| codec::decode_single(body))?
}

/// Sends a bundle to the leader and responds to its completed sends.
async fn store(broker: Arc<Broker>, bundle: Bundle<PendingSend>) -> SendsCompleted {
    let calls = bundle.envelopes().len();
    let response = |done: CompletedSend<'_, PendingSend>| {
        let PendingSend { respond, call, single } = done.context;
        reply(&call, respond, &single.response(&call.caller, done.outcome));
    };
    let left = router::handle_bundle(&broker, bundle, response).await;
    let left = left.into_iter().map(|(sent, waiting)| resume(sent, waiting)).collect();
    SendsCompleted { calls, left }
}

fn resume(sent: UnbundledSend, waiting: PendingSend) -> BoxFuture<'static, SendsCompleted> {
    waiting.resume(SendProgress::Started(Box::new(sent))).boxed()
}

/// The state of a send that continues individually.
enum SendProgress {
    Started(Box<UnbundledSend>),
    NotStarted(Box<OutgoingMessage>),
}

impl PendingSend {
    async fn resume(self, progress: SendProgress) -> SendsCompleted {
        let Self { respond, call, single } = self;
        let (broker, origin) = (&call.server.broker, call.origin());
        let response = async {
            let stored = match progress {
                SendProgress::Started(sent) => router::resume_produce(broker, *sent, &origin).await,
                SendProgress::NotStarted(outgoing) => router::handle_produce(broker, outgoing.message(), &origin)
                    .await
                    .map(|produced| produced.stored),
            };
            single.response(&call.caller, stored)
        };
        reply_unless_reset(&call, respond, response).await
    }
}

/// Serves a send that is rejected or cannot join a bundle.
async fn send_alone(
    call: CallContext,
    request: Result<SendMessageRequest, GrpcError>,
    respond: SendResponse<ResponseChunk>,
) -> SendsCompleted {
    let response = service::handle(&call, request, send::send);
    reply_unless_reset(&call, respond, response).await
}

async fn serve_ack(
    call: CallContext,
    request: AckMessageRequest,
    respond: SendResponse<ResponseChunk>,
) -> SendsCompleted {
    let response = service::handle(&call, service::admit(&call, request), acknowledge::acknowledge);
    reply_unless_reset(&call, respond, response).await
}

/// Responds unless the client cancels first. The client will then retry, so a copy that still waits for a leader must
/// not be stored too.
async fn reply_unless_reset<A: GrpcResponse>(
    call: &CallContext,
    mut respond: SendResponse<ResponseChunk>,
    response: impl Future<Output = A>,
) -> SendsCompleted {
    if let Ok(response) = unless_reset(&mut respond, response).await {
        reply(call, respond, &response);
    }
    SendsCompleted {
        calls: 1,
        left: Vec::new(),
    }
}

fn reply(call: &CallContext, respond: SendResponse<ResponseChunk>, response: &impl GrpcResponse) {
    service::count_response(&call.server.broker.metrics, response.code());
    reply_immediately(respond, ResponseChunk::new(framed(response), &call.active));
}
