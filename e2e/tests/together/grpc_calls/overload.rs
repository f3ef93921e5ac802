//! Tests a connection whose calls wait for the node's memory budget, or expire while the node is stalled, and
//! the metric that reports responses.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use flotilla_api::grpc::{Code, HeartbeatResponse, QueryOffsetPolicy, SendMessageResponse};
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_requests::{message, route};
use flotilla_e2e::time_bound;
use h2::client::ResponseFuture;
use h2::{Reason, SendStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::wire::{Answers, OK, Wire, framed};
use super::{TOPIC, expect_offset, pull_first, query, run};

const SEND: &str = "SendMessage";
/// Calls of the largest size that fill the request budget on any machine.
const CALLS_TO_FILL_BUDGET: usize = 8;

type Call = (ResponseFuture, SendStream<Bytes>);

fn start() -> Result<Cluster> {
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    Ok(cluster)
}

/// Starts a send with a body of `bytes`.
async fn send(wire: &Wire, bytes: usize) -> Result<Call> {
    let (response, mut request) = wire.begin(SEND, &[]).await?;
    request.send_data(framed(&message(TOPIC, vec![b'x'; bytes])), true)?;
    Ok((response, request))
}

/// Starts a send of the largest size, but sends only its length.
async fn announce(wire: &Wire) -> Result<Call> {
    let (response, mut request) = wire.begin(SEND, &[]).await?;
    let length = u32::try_from(FRAME_BYTES_MAX)?.to_be_bytes();
    request.send_data([&[0][..], &length[..]].concat().into(), false)?;
    Ok((response, request))
}

/// Returns the code in the response to a send.
async fn code(response: ResponseFuture) -> Result<Code> {
    let (mut messages, status) = Answers::of(response).await?.end::<SendMessageResponse>().await?;
    ensure!(status == OK && messages.len() == 1, "status {status} with {messages:?}");
    Ok(messages.remove(0).status.unwrap_or_default().code())
}

async fn expect_stored((response, _request): Call) -> Result<()> {
    let code = code(response).await?;
    ensure!(code == Code::Ok, "{code:?}");
    Ok(())
}

/// Checks that the node has read a large send. A busy machine may then take too long to store it.
async fn expect_read((response, _request): Call) -> Result<()> {
    let code = code(response).await?;
    ensure!(matches!(code, Code::Ok | Code::ProxyTimeout), "{code:?}");
    time_bound!(code == Code::Ok, "a large send was not stored in time");
    Ok(())
}

/// Makes a short call. When it returns, the node has read what was sent before it.
async fn round_trip(wire: &Wire) -> Result<()> {
    let response = wire.ask("QueryRoute", &[], framed(&route(TOPIC))).await?;
    let (_, status) = response.end::<HeartbeatResponse>().await?;
    ensure!(status == OK, "status {status}");
    Ok(())
}

async fn expect_messages(cluster: &Cluster, count: i64) -> Result<()> {
    let caller = Caller::connect(cluster.grpc(0), "counter".to_owned()).await?;
    expect_offset(&caller, &query(TOPIC, QueryOffsetPolicy::End, None), count).await
}

async fn waits_for_budget(cluster: &Cluster) -> Result<()> {
    let holder = Wire::connect(cluster.grpc(0), "holder").await?;
    let mut held = Vec::new();
    for _ in 0..CALLS_TO_FILL_BUDGET {
        held.push(announce(&holder).await?);
    }
    round_trip(&holder).await?;
    let wire = Wire::connect(cluster.grpc(0), "waiter").await?;
    let mut waiting = Vec::new();
    for _ in 0..24 {
        waiting.push(send(&wire, 1 << 20).await?);
        round_trip(&wire).await?;
    }
    // A message of this size has another budget, but needs the same connection window.
    expect_read(send(&wire, 200_000).await?).await?;
    drop(held);
    for call in waiting {
        expect_read(call).await?;
    }
    Ok(())
}

#[test]
fn calls_that_wait_for_memory_do_not_block_their_connection() {
    let cluster = start().expect("a node starts");
    run(waits_for_budget(&cluster)).expect("every send is read");
}

async fn rejects_excess(cluster: &Cluster) -> Result<()> {
    // On any machine, at most 514 such calls of a connection may wait.
    const CALLS: usize = 600;
    const REJECTED_MIN: usize = CALLS - 514 - CALLS_TO_FILL_BUDGET;
    let wire = Wire::connect(cluster.grpc(0), "greedy").await?;
    let (mut responses, mut requests) = (JoinSet::new(), Vec::new());
    for _ in 0..CALLS {
        let (response, request) = announce(&wire).await?;
        responses.spawn_local(code(response));
        requests.push(request);
    }
    let mut rejected = 0;
    while rejected < REJECTED_MIN
        && let Some(outcome) = responses.join_next().await
    {
        // On a slow machine, calls that hold the budget may time out meanwhile.
        rejected += usize::from(matches!(outcome?, Ok(Code::TooManyRequests)));
    }
    ensure!(rejected == REJECTED_MIN, "{rejected} calls were rejected");
    // Another client may still wait for its turn.
    let other = Wire::connect(cluster.grpc(0), "modest").await?;
    let waiting = send(&other, 1 << 20).await?;
    round_trip(&other).await?;
    for request in &mut requests {
        request.send_reset(Reason::CANCEL);
    }
    expect_read(waiting).await?;
    expect_read(send(&wire, 1 << 20).await?).await
}

#[test]
fn calls_beyond_the_waiting_limit_get_too_many_requests() {
    let cluster = start().expect("a node starts");
    run(rejects_excess(&cluster)).expect("only the excess is rejected");
}

/// Pauses the node, cancels `batches` of 40 sends, and then makes a send that must succeed when the node resumes.
async fn stall(cluster: &Cluster, wire: &Wire, batches: usize) -> Result<()> {
    round_trip(wire).await?;
    cluster.pause(0)?;
    // The signal takes effect a moment later.
    while let Ok(served) = timeout(Duration::from_millis(500), round_trip(wire)).await {
        served?;
    }
    // Lets the client's connection task write.
    let flush = || sleep(Duration::from_millis(2));
    for _ in 0..batches {
        let mut calls = Vec::new();
        for _ in 0..40 {
            calls.push(send(wire, 1).await?);
        }
        flush().await;
        for (_, request) in &mut calls {
            request.send_reset(Reason::CANCEL);
        }
        flush().await;
    }
    let healthy = send(wire, 1).await?;
    flush().await;
    cluster.resume(0)?;
    expect_stored(healthy).await
}

async fn survives_stalls(cluster: &Cluster) -> Result<()> {
    let wire = Wire::connect(cluster.grpc(0), "stalled").await?;
    stall(cluster, &wire, 1).await?;
    // The cancelled sends are not stored.
    expect_messages(cluster, 1).await?;
    stall(cluster, &wire, 300).await?;
    round_trip(&wire).await
}

#[test]
fn a_connection_survives_any_number_of_calls_that_expire_during_a_stall() {
    let cluster = start().expect("a node starts");
    run(survives_stalls(&cluster)).expect("the connection survives");
}

async fn counts_pulls(cluster: &Cluster) -> Result<()> {
    let wire = Wire::connect(cluster.grpc(0), "puller").await?;
    expect_stored(send(&wire, 1).await?).await?;
    for topic in [TOPIC, "missing"] {
        wire.ask("PullMessage", &[], framed(&pull_first(topic))).await?;
    }
    let metrics = cluster.http(0).metrics()?;
    let counts = [Code::Ok, Code::TopicNotFound].map(|code| {
        let code = i32::from(code).to_string();
        metrics.get("flotilla_grpc_responses_total", &[("code", code.as_str())])
    });
    ensure!(counts == [Some(2.0), Some(1.0)], "{counts:?}");
    Ok(())
}

#[test]
fn pulls_are_counted_in_the_response_metric() {
    let cluster = start().expect("a node starts");
    run(counts_pulls(&cluster)).expect("one send and two pulls are counted");
}
