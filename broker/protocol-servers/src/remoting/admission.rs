//! Authenticates and authorizes remoting requests, once, on the client's node. Nodes forward requests without a user,
//! except the end of a transaction, whose topic only the leader knows (`leader/end_transaction.rs`).
//!
//! Long polls are checked again whenever users or their rules change. A request that names a message only by its
//! position is checked against that message's topic.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_access::permissions::remoting;
use flotilla_access::{Access, AccessDenied, Action, AuthenticatedUser, Resource, permissions};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::frame::{Envelope, SendFrame, SendSignature};
use flotilla_api::remoting::headers::send::SendBackHeader;
use flotilla_api::remoting::signature;
use flotilla_api::{light, message as wire, properties};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::remoting::stored_message::CLIENT_ADDRESS;
use flotilla_leader_requests::requests::stored_message::ViewMessage;
use flotilla_process::metrics::Metrics;
use flotilla_request_handlers::{client_info, message, router};

/// Returns whether a request needs only one synchronous check before it is executed.
pub fn is_checked_inline(code: i32) -> bool {
    matches!(
        code,
        codes::SEND_MESSAGE | codes::SEND_MESSAGE_V2 | codes::SEND_BATCH_MESSAGE | codes::ACK_MESSAGE
    )
}

/// Returns whether a request reads messages and may wait for one.
pub fn is_long_poll(code: i32) -> bool {
    matches!(
        code,
        codes::PULL_MESSAGE | codes::LITE_PULL_MESSAGE | codes::POP_MESSAGE | codes::NOTIFICATION | codes::PEEK_MESSAGE
    )
}

/// Passes a request through, or returns its rejection. Takes it by value: a request that was borrowed before it is
/// moved would take up additional space in the caller's future.
pub fn check(
    broker: &Broker,
    request: RemotingCommand,
    client: SocketAddr,
) -> ControlFlow<Option<RemotingCommand>, RemotingCommand> {
    match authorize(&broker.access, &request, client) {
        Ok(_) => ControlFlow::Continue(request),
        Err(failure) => {
            let response = reject_unrouted(&broker.metrics, request.envelope(), failure);
            ControlFlow::Break((!request.is_one_way()).then_some(response))
        }
    }
}

/// Like [`check`], for a send that was decoded in place. `signed` is a buffer for its signed fields.
pub fn check_send(
    broker: &Broker,
    (send, credentials): &(SendFrame<'_>, SendSignature<'_>),
    client: SocketAddr,
    signed: &mut Vec<u8>,
) -> ControlFlow<Option<RemotingCommand>> {
    let access = &broker.access;
    credentials.signed_fields(signed);
    let caller = authenticate(
        access,
        credentials.user,
        credentials.signature,
        &[signed, send.body],
        client,
    );
    let checked = caller.and_then(|caller| match caller.is_super {
        true => Ok(()),
        false => remoting::check_send(
            send.header.topic,
            send.header.properties.unwrap_or_default(),
            &mut |actions, resource| access.authorize_any(&caller, actions, resource),
        ),
    });
    let Err(failure) = checked else {
        return ControlFlow::Continue(());
    };
    let response = reject_unrouted(&broker.metrics, send.envelope, failure);
    ControlFlow::Break((!send.envelope.is_one_way()).then_some(response))
}

/// Like [`router::handle`], with the checks that are asynchronous or repeated. Returns a rejection even for a one-way
/// request.
pub async fn handle(
    broker: &Arc<Broker>,
    mut request: RemotingCommand,
    origin: Origin,
    client: SocketAddr,
) -> Option<RemotingCommand> {
    // Subscribe before the first check, so that no change is missed.
    let mut changes = broker.access.changes();
    let caller = match authorize(&broker.access, &request, client) {
        Ok(caller) => caller,
        Err(failure) => return Some(reject_unrouted(&broker.metrics, request.envelope(), failure)),
    };
    if request.code == codes::HEART_BEAT
        && let Some(connection) = &origin.connection
    {
        *connection.user.lock() = caller.as_ref().map(|caller| caller.name.clone());
    }
    if request.code == codes::END_TRANSACTION {
        request.fields.set(CLIENT_ADDRESS, client.ip().to_string());
    }
    // A super user sees everything, and open requests are not filtered.
    let limited = caller.filter(|caller| !caller.is_super);
    match (request.code, limited) {
        (codes::CONSUMER_SEND_MSG_BACK | codes::CONSUME_MESSAGE_DIRECTLY, Some(caller)) => {
            if let Err(failure) = check_redeliver(broker, &caller, &request).await {
                return Some(reject_unrouted(&broker.metrics, request.envelope(), failure));
            }
            router::handle(broker, request, origin).await
        }
        (codes::VIEW_MESSAGE_BY_ID, Some(caller)) => {
            let prepared = RemotingCommand::response(&request, 0);
            let response = router::handle(broker, request, origin).await?;
            match check_readable(&broker.access, &caller, &[Action::Sub, Action::Get], &response.body) {
                Ok(()) => Some(response),
                Err(failure) => Some(failure.fill_response(prepared)),
            }
        }
        (code, _) if is_long_poll(code) => {
            let original = request.clone();
            let mut handled = pin!(router::handle(broker, request, origin));
            loop {
                tokio::select! {
                    answer = &mut handled => return answer,
                    Ok(()) = changes.changed() => {
                        if let Err(failure) = authorize(&broker.access, &original, client) {
                            return Some(reject(&broker.metrics, original.envelope(), failure));
                        }
                    }
                }
            }
        }
        _ => router::handle(broker, request, origin).await,
    }
}

/// Returns the caller if it has permission, or `None` for a request that is open to everyone.
fn authorize(
    access: &Access,
    request: &RemotingCommand,
    client: SocketAddr,
) -> Result<Option<AuthenticatedUser>, Failure> {
    if remoting::is_public(request.code) {
        return Ok(None);
    }
    let (user, signed) = (
        request.fields.get(signature::USER),
        request.fields.get(signature::SIGNATURE),
    );
    let caller = authenticate(
        access,
        user,
        signed,
        &[&signature::signed_fields(request), &request.body],
        client,
    )?;
    // Skip parsing the body for super users.
    if !caller.is_super {
        remoting::check(request, &mut |actions, resource| {
            access.authorize_any(&caller, actions, resource)
        })?;
    }
    Ok(Some(caller))
}

fn authenticate(
    access: &Access,
    user: Option<&str>,
    signed: Option<&str>,
    content: &[&[u8]],
    client: SocketAddr,
) -> Result<AuthenticatedUser, Failure> {
    let user = user
        .filter(|user| !user.is_empty())
        .ok_or_else(|| access.refuse("", client.ip(), AccessDenied::Unauthenticated))?;
    // The decoder needs some spare bytes. Input that is too long or not Base64 counts as an invalid signature.
    let mut decoded = [0; signature::SIGNATURE_BYTES + 4];
    let length = BASE64
        .decode_slice(signed.unwrap_or_default(), &mut decoded)
        .unwrap_or_default();
    Ok(access.verify_signature(user, content, &decoded[..length], client.ip())?)
}

/// Both requests deliver the message at a position to a consumer group, so the user must be allowed to read its topic.
async fn check_redeliver(
    broker: &Arc<Broker>,
    caller: &AuthenticatedUser,
    request: &RemotingCommand,
) -> Result<(), Failure> {
    let (position, actions): (i64, &[Action]) = match request.code {
        codes::CONSUMER_SEND_MSG_BACK => (SendBackHeader::decode(&request.fields)?.position, &[Action::Sub]),
        _ => (client_info::position_to_consume(request)?, &[Action::Sub, Action::Get]),
    };
    let view = ViewMessage {
        position,
        or_waiting: true,
    };
    let message = message::view(broker, &view, &Origin::local(broker)).await?;
    check_readable(&broker.access, caller, actions, &message)
}

/// Checks that the caller may perform one of `actions` on the topic of every message in a response body.
fn check_readable(access: &Access, caller: &AuthenticatedUser, actions: &[Action], body: &[u8]) -> Result<(), Failure> {
    for message in wire::records(body) {
        let message = message.map_err(|error| Failure::corrupt(&error))?;
        let may_read = |name| access.preview(caller, permissions::to_read(name, actions), Resource::Topic(name));
        // The consumer of an LMQ must be able to send its message back.
        let lmqs =
            properties::get(message.properties, properties::LITE_TOPIC).filter(|_| message.topic == light::LMQ_TOPIC);
        if !light::listed(lmqs.unwrap_or_default()).any(|name| may_read(name).is_ok()) {
            may_read(message.topic).map_err(|denied| access.refuse(&caller.name, caller.address, denied))?;
        }
    }
    Ok(())
}

/// Counts and rejects a request that never reaches the router.
fn reject_unrouted(metrics: &Metrics, request: Envelope, failure: Failure) -> RemotingCommand {
    let name = codes::name(request.code).unwrap_or("unknown");
    metrics.requests.with_label_values(&[name]).inc();
    reject(metrics, request, failure)
}

fn reject(metrics: &Metrics, request: Envelope, failure: Failure) -> RemotingCommand {
    let response = failure.fill_response(request.response(0));
    if !request.is_one_way() {
        let responses = &metrics.responses;
        responses.with_label_values(&[&response.code.to_string()]).inc();
    }
    response
}
