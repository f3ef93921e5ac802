//! Dispatches gRPC calls to their handlers by method name, as the remoting router does by request code. Handler errors
//! are reported in the response's status; only malformed or unknown calls fail at the transport level.

use std::net::SocketAddr;
use std::sync::Arc;

use flotilla_access::permissions::grpc::Authorize;
use flotilla_api::grpc::{Code, HeartbeatResponse, SERVICE, TelemetryCommand};
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_process::metrics::Metrics;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use prost::Message;
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};

use super::body::BudgetedBody;
use super::caller::GrpcCaller;
use super::codec::{self, Codec};
use super::error::{GrpcError, GrpcResponse, GrpcStream};
use super::exchange::RequestBody;
use super::namespaces::Namespaced;
use super::receive_window::ReceiveWindow;
use super::unsent::ActiveCall;
use super::{
    CallContext, GrpcServer, acknowledge, lite, offsets, presence, recall, receive, routes, send, telemetry,
    transaction,
};

/// Maximum size of one telemetry message from a client.
const SETTINGS_BYTES_MAX: usize = 1024 * 1024;

/// The service's methods, which are a closed set of metric labels.
const METHODS: [&str; 17] = [
    "QueryRoute",
    "Heartbeat",
    "SendMessage",
    "QueryAssignment",
    "ReceiveMessage",
    "AckMessage",
    "ForwardMessageToDeadLetterQueue",
    "PullMessage",
    "UpdateOffset",
    "GetOffset",
    "QueryOffset",
    "EndTransaction",
    "Telemetry",
    "NotifyClientTermination",
    "ChangeInvisibleDuration",
    "RecallMessage",
    "SyncLiteSubscription",
];

/// Serves one call.
pub(super) async fn dispatch(
    server: Arc<GrpcServer>,
    active: Arc<ActiveCall>,
    window: Arc<ReceiveWindow>,
    address: SocketAddr,
    request: http::Request<RequestBody>,
) -> http::Response<Body> {
    let call = CallContext::new(server, active, address, request.headers());
    let uri = request.uri().clone();
    let name = uri.path().strip_prefix(SERVICE).unwrap_or_default();
    if !METHODS.contains(&name) {
        return unknown_method(uri.path());
    }
    let metrics = &call.server.broker.metrics;
    metrics.grpc_requests.with_label_values(&[name]).inc();
    if name == "Telemetry" {
        return telemetry(call, request).await;
    }
    let (head, mut body) = request.into_parts();
    // The decoder rejects a body without a length.
    let length = body.message_length().await.unwrap_or(0);
    let budget = call.server.broker.clients.request_budget.clone();
    let (request, permit) = match BudgetedBody::admit(body, length, budget, window).await {
        Ok((body, permit)) => (http::Request::from_parts(head, body), permit),
        Err(error) => return reject_unread(&call, error),
    };
    let response = match name {
        "SendMessage" => unary(call, request, send::send).await,
        "AckMessage" => unary(call, request, acknowledge::acknowledge).await,
        "ChangeInvisibleDuration" => unary(call, request, acknowledge::change_invisible_duration).await,
        "ForwardMessageToDeadLetterQueue" => unary(call, request, acknowledge::forward_to_dead_letter_queue).await,
        "ReceiveMessage" => server_streaming(call, request, receive::receive).await,
        "QueryRoute" => unary(call, request, routes::query).await,
        "QueryAssignment" => unary(call, request, routes::assignment).await,
        "Heartbeat" => unary(call, request, presence::heartbeat).await,
        "NotifyClientTermination" => unary(call, request, presence::terminate).await,
        "EndTransaction" => unary(call, request, transaction::end).await,
        "RecallMessage" => unary(call, request, recall::recall).await,
        "PullMessage" => server_streaming(call, request, offsets::pull).await,
        "UpdateOffset" => unary(call, request, offsets::update).await,
        "GetOffset" => unary(call, request, offsets::get).await,
        "QueryOffset" => unary(call, request, offsets::query).await,
        "SyncLiteSubscription" => unary(call, request, lite::sync).await,
        _ => unknown_method(uri.path()),
    };
    // The request may have been in memory until now.
    drop(permit);
    response
}

fn unknown_method(path: &str) -> http::Response<Body> {
    Status::unimplemented(format!("unknown method {path}")).into_http()
}

/// Rejects a call of any method without decoding it. Every response type has its status in field 1.
fn reject_unread(call: &CallContext, error: GrpcError) -> http::Response<Body> {
    let response = HeartbeatResponse::refused(error.status(&call.caller));
    count_response(&call.server.broker.metrics, response.code());
    codec::single_response(response)
}

fn grpc<A: Message + 'static, Q: Message + Default + 'static>() -> Grpc<Codec<A, Q>> {
    Grpc::new(Codec::default())
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(usize::MAX)
}

/// A call with one request message.
type BudgetedRequest = http::Request<BudgetedBody<RequestBody>>;

/// Rejects a call without a client id.
fn require_client_id(caller: &GrpcCaller) -> Result<(), GrpcError> {
    match caller.client_id.trim().is_empty() {
        true => Err(GrpcError::new(
            Code::ClientIdRequired,
            "the header x-mq-client-id is missing",
        )),
        false => Ok(()),
    }
}

/// Resolves the names in a request, and returns it if its caller has a client id and permission.
pub(super) fn admit<Q: Authorize + Namespaced>(call: &CallContext, mut request: Q) -> Result<Q, GrpcError> {
    request.resolve(call);
    require_client_id(&call.caller)?;
    call.authorize(&request)?;
    Ok(request)
}

/// Passes an admitted request to its handler. An error of either step becomes the status of the response.
pub(super) async fn handle<Q, A: GrpcResponse, T: Future<Output = Result<A, GrpcError>>>(
    call: &CallContext,
    admitted: Result<Q, GrpcError>,
    handler: impl FnOnce(CallContext, Q) -> T,
) -> A {
    let outcome = match admitted {
        Ok(request) => handler(call.clone(), request).await,
        Err(error) => Err(error),
    };
    outcome.unwrap_or_else(|error| A::refused(error.status(&call.caller)))
}

pub(super) fn count_response(metrics: &Metrics, code: i32) {
    let mut digits = itoa::Buffer::new();
    metrics.grpc_responses.with_label_values(&[digits.format(code)]).inc();
}

/// Adapts a handler to tonic's service traits.
struct Handler<F>(F);

/// Serves a call with one request and one response.
async fn unary<Q, A, F, T>(call: CallContext, request: BudgetedRequest, handler: F) -> http::Response<Body>
where
    Q: Authorize + Namespaced + Message + Default + 'static,
    A: GrpcResponse,
    F: FnOnce(CallContext, Q) -> T + Copy + Send + 'static,
    T: Future<Output = Result<A, GrpcError>> + Send + 'static,
{
    grpc().unary(Handler((call, handler)), request).await
}

impl<Q, A, F, T> UnaryService<Q> for Handler<(CallContext, F)>
where
    Q: Authorize + Namespaced + Message + Default + 'static,
    A: GrpcResponse,
    F: FnOnce(CallContext, Q) -> T + Copy + Send + 'static,
    T: Future<Output = Result<A, GrpcError>> + Send + 'static,
{
    type Response = A;
    type Future = BoxFuture<'static, Result<Response<A>, Status>>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let (call, handler) = self.0.clone();
        Box::pin(async move {
            let response = handle(&call, admit(&call, request.into_inner()), handler).await;
            count_response(&call.server.broker.metrics, response.code());
            Ok(Response::new(response))
        })
    }
}

/// Serves a call that may wait for messages and streams its response. The wait ends if the caller loses its permission.
async fn server_streaming<Q, A, F, T>(call: CallContext, request: BudgetedRequest, handler: F) -> http::Response<Body>
where
    Q: Authorize + Namespaced + Message + Clone + Default + 'static,
    A: GrpcStream,
    F: FnOnce(CallContext, Q) -> T + Copy + Send + 'static,
    T: Future<Output = Result<A, GrpcError>> + Send + 'static,
{
    grpc().server_streaming(Handler((call, handler)), request).await
}

impl<Q, A, F, T> ServerStreamingService<Q> for Handler<(CallContext, F)>
where
    Q: Authorize + Namespaced + Message + Clone + Default + 'static,
    A: GrpcStream,
    F: FnOnce(CallContext, Q) -> T + Copy + Send + 'static,
    T: Future<Output = Result<A, GrpcError>> + Send + 'static,
{
    type Response = A::Response;
    type ResponseStream = BoxStream<'static, Result<A::Response, Status>>;
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let (call, handler) = self.0.clone();
        Box::pin(async move {
            let mut request = request.into_inner();
            request.resolve(&call);
            let outcome = match require_client_id(&call.caller) {
                Ok(()) => {
                    call.while_authorized(request.clone(), handler(call.clone(), request))
                        .await
                }
                Err(error) => Err(error),
            };
            let responses = outcome.unwrap_or_else(|error| A::refused(&call.server, error.status(&call.caller)));
            count_response(&call.server.broker.metrics, responses.code());
            Ok(Response::new(responses.stream()))
        })
    }
}

async fn telemetry(call: CallContext, request: http::Request<RequestBody>) -> http::Response<Body> {
    grpc()
        .max_decoding_message_size(SETTINGS_BYTES_MAX)
        .streaming(Handler(call), request)
        .await
}

impl StreamingService<TelemetryCommand> for Handler<CallContext> {
    type Response = TelemetryCommand;
    type ResponseStream = BoxStream<'static, Result<TelemetryCommand, Status>>;
    type Future = std::future::Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<TelemetryCommand>>) -> Self::Future {
        let stream = telemetry::telemetry(self.0.clone(), request.into_inner());
        std::future::ready(stream.map(|stream| Response::new(Box::pin(stream) as Self::ResponseStream)))
    }
}
