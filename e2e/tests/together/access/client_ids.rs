//! A user cannot act for another's gRPC client by naming its id.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Result, ensure};
use flotilla_api::grpc::{
    ClientType, Code, HeartbeatRequest, NotifyClientTerminationRequest, ReceiveMessageRequest, TelemetryCommand,
};
use flotilla_bench::caller::Caller;
use flotilla_e2e::admin::send;
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster};
use flotilla_e2e::grpc_requests::{code, code_of_stream, connect_as, named, queue, seconds};
use flotilla_e2e::time_bound;
use serde_json::json;

use super::calls::{producer, settles};
use super::{ANN, BOB};

/// Has one message.
const HELD: &str = "guarded-held";
/// After so long a node releases the messages of a client that has no stream and sends no heartbeats.
const ABSENT_SECONDS: u64 = 15;
const GOODBYE: &str = "NotifyClientTermination";

/// As a push consumer: the message stays in its hand.
async fn receive(caller: &Caller, wait_seconds: i64) -> Result<Code> {
    let question = ReceiveMessageRequest {
        group: named("guards-holding"),
        message_queue: queue(HELD),
        batch_size: 1,
        auto_renew: true,
        long_polling_timeout: seconds(wait_seconds),
        ..ReceiveMessageRequest::default()
    };
    code_of_stream(caller, "ReceiveMessage", &question).await
}

pub async fn run(cluster: &Cluster, address: SocketAddr) -> Result<()> {
    // Neither names a consumer group, so neither needs a right.
    let goodbye = NotifyClientTerminationRequest::default();
    let heartbeat = HeartbeatRequest {
        client_type: ClientType::Producer.into(),
        ..HeartbeatRequest::default()
    };

    let ann = connect_as(address, "with-stream", ANN).await?;
    let bob = connect_as(address, "with-stream", BOB).await?;
    let (_, _stream): (TelemetryCommand, _) = ann.open("Telemetry", &producer()).await?;
    let admin = connect_as(address, "with-stream", ("admin", ADMINS_PASSWORD)).await?;
    ensure!(!settles(&admin).await?, "a second user took a client over");
    for (caller, expected) in [(&bob, Code::Unauthorized), (&ann, Code::Ok)] {
        let told = [
            code(caller, "Heartbeat", &heartbeat).await?,
            code(caller, GOODBYE, &goodbye).await?,
        ];
        ensure!(told == [expected; 2], "{told:?} instead of {expected:?}");
    }

    let http = cluster.http(0);
    http.create_topic(HELD, 1)?;
    send(&http, HELD, json!({ "body": "held" }));
    let ann = connect_as(address, "without-stream", ANN).await?;
    let bob = connect_as(address, "without-stream", BOB).await?;
    let begin = Instant::now();
    // A new group begins with the last message.
    ensure!(receive(&ann, 15).await? == Code::Ok, "no message to hold");
    code(&bob, GOODBYE, &goodbye).await?;
    let again = receive(&ann, 3).await?;
    let is_held = again == Code::MessageNotFound;
    let may_be_released = begin.elapsed().as_secs() >= ABSENT_SECONDS;
    ensure!(is_held || may_be_released, "after another user's goodbye: {again:?}");
    time_bound!(is_held, "the message was released after {:?}", begin.elapsed());
    code(&ann, GOODBYE, &goodbye).await?;
    let again = receive(&ann, 15).await?;
    ensure!(again == Code::Ok, "after its own goodbye: {again:?}");
    Ok(())
}
