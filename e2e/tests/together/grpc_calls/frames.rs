//! Sends fragmented, malformed and aborted HTTP/2 calls on one connection, which must survive them all.
//!
//! Where gRPC libraries differ in the status of a rejection, any of their statuses is accepted.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use flotilla_api::grpc::{Code, HeartbeatResponse, QueryOffsetPolicy, ReceiveMessageRequest};
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_bench::caller::Caller;
use flotilla_e2e::grpc_requests::{message, named, route, seconds};
use h2::Reason;

use super::wire::{
    Answers, Headers, INTERNAL, INVALID_ARGUMENT, OK, OUT_OF_RANGE, RESOURCE_EXHAUSTED, UNIMPLEMENTED, Wire, framed,
};
use super::{FOLDED, expect_offset, next, query, receive};

pub(super) const TOPIC: &str = "frames";
const SEND: &str = "SendMessage";

pub(super) async fn all(address: SocketAddr, caller: &Caller) -> Result<()> {
    let wire = Wire::connect(address, "frames").await?;
    refuses(&wire).await.context("broken calls")?;
    heeds_headers(&wire).await.context("headers")?;
    forgets(&wire).await.context("resets")?;
    joins(&wire, caller).await.context("pieces")?;
    // Nothing but the two messages in pieces was stored.
    expect_offset(caller, &query(TOPIC, QueryOffsetPolicy::End, None), 2).await
}

/// The call succeeds, and its first message has this code.
async fn says(mut answers: Answers, expected: Code) -> Result<()> {
    // Every answer has its status in the same place.
    let first = answers.next::<HeartbeatResponse>().await?;
    let code = first.and_then(|first| first.status).map(|status| status.code());
    let (_, status) = answers.end::<HeartbeatResponse>().await?;
    ensure!(
        code == Some(expected) && status == OK,
        "{code:?} and status {status}, not {expected:?}"
    );
    Ok(())
}

/// A whole call: by its end the node has read what was sent before it.
async fn serves(wire: &Wire) -> Result<()> {
    says(wire.ask("QueryRoute", &[], framed(&route(TOPIC))).await?, Code::Ok).await
}

async fn fails(wire: &Wire, name: &str, headers: Headers<'_>, body: Bytes, allowed: &[u32]) -> Result<()> {
    let (messages, status) = wire.ask(name, headers, body).await?.end::<HeartbeatResponse>().await?;
    ensure!(
        messages.is_empty() && allowed.contains(&status),
        "status {status} with {messages:?}"
    );
    serves(wire).await.context("the next call")
}

async fn refuses(wire: &Wire) -> Result<()> {
    let one = framed(&message(TOPIC, "never"));
    let joined = |first: &[u8], second: &[u8]| Bytes::from([first, second].concat());
    let too_long = framed(&message(TOPIC, vec![b'x'; FRAME_BYTES_MAX]));
    let miscounted = [INTERNAL, UNIMPLEMENTED];
    let unreadable = [INTERNAL, INVALID_ARGUMENT];
    let cases = [
        ("an empty body", Bytes::new(), miscounted),
        ("two messages", joined(&one, &one), miscounted),
        (
            "a message and the beginning of another",
            joined(&one, &one[..3]),
            miscounted,
        ),
        ("half a prefix", one.slice(..3), unreadable),
        ("half a message", one.slice(..one.len() / 2), unreadable),
        ("no protobuf", joined(&[0, 0, 0, 0, 2], &[255, 255]), unreadable),
        ("a flag that there is not", joined(&[2], &one[1..]), unreadable),
        (
            "a message that is too long",
            too_long,
            [OUT_OF_RANGE, RESOURCE_EXHAUSTED],
        ),
    ];
    for (what, body, allowed) in cases {
        fails(wire, SEND, &[], body, &allowed).await.context(what)?;
    }
    let flagged = fails(wire, SEND, &[], joined(&[1], &one[1..]), &[INTERNAL]).await;
    flagged.context("compressed, without an encoding")?;
    let folded = joined(&[1, 0, 0, 0, FOLDED.len() as u8], &FOLDED);
    let encoded = fails(wire, SEND, &[("grpc-encoding", "gzip")], folded, &[UNIMPLEMENTED]).await;
    encoded.context("an encoding that the node does not offer")?;
    for name in ["Nothing", "sendmessage", "SendMessage/more", ""] {
        fails(wire, name, &[], one.clone(), &[UNIMPLEMENTED])
            .await
            .context(name)?;
    }
    // A message without fields is one all the same.
    let blank = wire.ask(SEND, &[], Bytes::from_static(&[0; 5])).await?;
    says(blank, Code::MessageCorrupted).await.context("an empty message")
}

async fn heeds_headers(wire: &Wire) -> Result<()> {
    for header in [
        ("content-type", "application/grpc+proto"),
        ("grpc-encoding", "identity"),
        ("grpc-accept-encoding", "identity,deflate,gzip"),
        ("grpc-timeout", "99999999H"),
        ("x-mq-language", "COBOL"),
        // As the Python client says that it has no user.
        (
            "authorization",
            "MQv2-HMAC-SHA1 Credential=, SignedHeaders=x-mq-date-time, Signature=",
        ),
    ] {
        let answers = wire.ask("QueryRoute", &[header], framed(&route(TOPIC))).await?;
        says(answers, Code::Ok).await.context(header.0)?;
    }
    // gRPC only recommends to refuse this, with 415. Any other answer has to be a whole one.
    let answers = wire
        .ask("QueryRoute", &[("content-type", "text/plain")], framed(&route(TOPIC)))
        .await?;
    if answers.head.status.as_u16() != 415 {
        answers
            .end::<HeartbeatResponse>()
            .await
            .context("a wrong content type")?;
    }
    // This client ends its process when it is told a code that is newer than itself.
    let old = [("x-mq-language", "RUST"), ("x-mq-client-version", "5.0.0")];
    let answers = wire.ask(SEND, &old, framed(&message(TOPIC, ""))).await?;
    says(answers, Code::BadRequest)
        .await
        .context("a client with few codes")?;
    let answers = wire
        .ask("ReceiveMessage", &[("grpc-timeout", "4S")], framed(&receive(TOPIC)))
        .await?;
    says(answers, Code::IllegalPollingTime)
        .await
        .context("a short deadline")
}

/// Calls that the client resets: before their message, within a short and a long one, and while one waits.
async fn forgets(wire: &Wire) -> Result<()> {
    let short = framed(&message(TOPIC, "never"));
    let long = framed(&message(TOPIC, vec![b'x'; 1 << 20]));
    for reason in [Reason::CANCEL, Reason::INTERNAL_ERROR] {
        for part in [
            Bytes::new(),
            short.slice(..3),
            short.slice(..short.len() - 1),
            long.slice(..30_000),
        ] {
            let (_answer, mut said) = wire.begin(SEND, &[]).await?;
            if !part.is_empty() {
                said.send_data(part, false)?;
            }
            serves(wire).await?;
            said.send_reset(reason);
        }
    }
    // Of another group: what the node had found for it by then would be hidden for a while.
    let waiting = ReceiveMessageRequest {
        group: named("fickle"),
        long_polling_timeout: seconds(20),
        ..receive(TOPIC)
    };
    let (_answer, mut said) = wire.begin("ReceiveMessage", &[]).await?;
    said.send_data(framed(&waiting), true)?;
    serves(wire).await?;
    said.send_reset(Reason::CANCEL);
    serves(wire).await
}

/// A message in several DATA frames, cut within its prefix too. The last frame only ends the call.
async fn joins(wire: &Wire, caller: &Caller) -> Result<()> {
    // The longer one needs more than one window.
    for length in [100_usize, 1 << 20] {
        let body: Bytes = (0..length).map(|place| (place % 251) as u8).collect();
        let mut rest = framed(&message(TOPIC, body.clone()));
        let (answer, mut said) = wire.begin(SEND, &[]).await?;
        for piece in [1, 3, 2, 50] {
            said.send_data(rest.split_to(piece), false)?;
            serves(wire).await?;
        }
        said.send_data(rest, false)?;
        serves(wire).await?;
        said.send_data(Bytes::new(), true)?;
        says(Answers::of(answer).await?, Code::Ok).await?;
        let got = next(caller, TOPIC).await?.body;
        ensure!(got == body, "{} other bytes for {length}", got.len());
    }
    Ok(())
}
