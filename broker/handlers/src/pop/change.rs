//! Routes CHANGE_MESSAGE_INVISIBLETIME, which moves the redelivery time of a popped message.

use std::sync::Arc;

use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::ChangeInvisibleTimeHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::envelopes::body_of;
use flotilla_cluster::context::{Broker, Origin, RoutingKey};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::light_scope;
use flotilla_service::leader::pop::change::{KEEPS_HANDLE, decode_change};
use flotilla_state::PopAck;

use super::ack::check_queue_exists;

/// Extends a message's invisible time, counted from now. Requires the newest handle, which stays valid.
pub async fn extend_invisible_time(broker: &Arc<Broker>, ack: &PopAck, invisible_ms: i64) -> Result<(), Failure> {
    let offset = ack.offsets.first().copied().unwrap_or_default();
    let handle = format!("{offset} {} 0 0 0 - {} {offset}", ack.pop_time, ack.queue);
    let mut request = RemotingCommand::request(codes::CHANGE_MESSAGE_INVISIBLETIME);
    let header = ChangeInvisibleTimeHeader {
        consumer_group: &ack.group,
        topic: &ack.topic,
        queue: i32::try_from(ack.queue).unwrap_or(i32::MAX),
        extra_info: &handle,
        offset,
        invisible_time: invisible_ms,
    };
    header.encode(&mut request.fields);
    light_scope::split_group(&mut request, &ack.group);
    request.fields.push(KEEPS_HANDLE, "true");
    let owned = RoutingKey::Queue(&ack.topic, ack.queue);
    let response = forward::to_owner(broker, owned, &request, &Origin::local(broker), Idempotency::Idempotent).await?;
    body_of(response).map(drop)
}

/// Handles CHANGE_MESSAGE_INVISIBLETIME at the ingress node.
pub async fn change(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let (change, _) = decode_change(request, broker.clock.now_ms())?;
    check_queue_exists(broker, &change.topic, change.queue).await?;
    let owned = RoutingKey::Queue(&change.topic, change.queue);
    // Not idempotent: the first attempt replaces the handle, so a second one would be rejected.
    forward::to_owner(broker, owned, request, origin, Idempotency::NonIdempotent).await
}
