//! Builds gRPC requests and makes calls without an official client.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use flotilla_api::grpc::{
    Code, Duration, Encoding, HeartbeatResponse, Message, MessageQueue, QueryRouteRequest, Resource,
    SendMessageRequest, SystemProperties,
};
use flotilla_api::remoting::signature::Signer;
use flotilla_bench::caller::Caller;
use tokio::task::LocalSet;

/// Runs calls on this thread, in the `LocalSet` that a [`Caller`] needs.
pub fn block_on<T>(calls: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, calls)
}

/// Connects a client that signs its calls with a user's name and password.
pub async fn connect_as(address: SocketAddr, client_id: &str, (user, password): (&str, &str)) -> Result<Caller> {
    let mut caller = Caller::connect(address, client_id.to_owned()).await?;
    caller.set_signer(Signer::new(user, password));
    Ok(caller)
}

/// Returns the status code of a call's first response. Every response type has its status in the same field.
pub async fn code(caller: &Caller, name: &str, request: &impl prost::Message) -> Result<Code> {
    let response: HeartbeatResponse = caller.call(name, request).await.with_context(|| name.to_owned())?;
    Ok(response.status.with_context(|| format!("{name}: no status"))?.code())
}

/// Like [`code`], but reads the responses to their end: a delivery that is not read is given back.
pub async fn code_of_stream(caller: &Caller, name: &str, request: &impl prost::Message) -> Result<Code> {
    let responses: Vec<HeartbeatResponse> = caller.call_all(name, request).await?;
    let status = responses.into_iter().find_map(|response| response.status);
    Ok(status.with_context(|| format!("{name}: no status"))?.code())
}

/// Names a topic or a consumer group, without a namespace.
pub fn named(name: &str) -> Option<Resource> {
    Some(Resource {
        name: name.to_owned(),
        ..Resource::default()
    })
}

/// Names queue 0 of a topic.
pub fn queue(topic: &str) -> Option<MessageQueue> {
    Some(MessageQueue {
        topic: named(topic),
        ..MessageQueue::default()
    })
}

/// Returns the value of a duration field.
pub fn seconds(seconds: i64) -> Option<Duration> {
    Some(Duration { seconds, nanos: 0 })
}

/// Builds a query for the route of a topic.
pub fn route(topic: &str) -> QueryRouteRequest {
    QueryRouteRequest {
        topic: named(topic),
        endpoints: None,
    }
}

/// Builds a send of one plain message with a random id.
pub fn message(topic: &str, body: impl Into<Bytes>) -> SendMessageRequest {
    message_with(topic, body, |_| ())
}

/// Like [`message`], with the system properties that `change` sets.
pub fn message_with(
    topic: &str,
    body: impl Into<Bytes>,
    change: impl FnOnce(&mut SystemProperties),
) -> SendMessageRequest {
    let mut system = SystemProperties {
        message_id: format!("01{:030X}", rand::random::<u64>()),
        body_encoding: Encoding::Identity.into(),
        ..SystemProperties::default()
    };
    change(&mut system);
    let message = Message {
        topic: named(topic),
        system_properties: Some(system),
        body: body.into(),
        ..Message::default()
    };
    SendMessageRequest {
        messages: vec![message],
    }
}
