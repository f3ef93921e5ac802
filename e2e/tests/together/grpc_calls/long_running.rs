//! Cases that need a minute or more, or much memory: row `slow-grpc` of `make soak`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_api::grpc::{Code, PullMessageResponse, pull_message_response};
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_requests::message;
use flotilla_e2e::progress;
use flotilla_e2e::resources::{Usage, mib};

use super::telemetry::{Member, consumer, renewed};
use super::wire::{Wire, framed};
use super::{
    GROUP, TOPIC, acknowledgement, create_consumed_topic, expect, handle, next, pull_first, receive, run, some, take,
};

fn start() -> Result<Cluster> {
    let cluster = Cluster::start(1)?;
    create_consumed_topic(&cluster)?;
    Ok(cluster)
}

async fn renews(cluster: &Cluster) -> Result<()> {
    // The node hides a message for a minute at a time.
    const HELD: Duration = Duration::from_secs(80);
    let other = Caller::connect(cluster.grpc(0), "other".to_owned()).await?;
    let holder = Member::join(cluster, 0, "holder", consumer(GROUP, TOPIC, "")).await?;
    let mut handles = Vec::new();
    for body in ["finished", "unfinished"] {
        expect(&other, "SendMessage", &message(TOPIC, body), Code::Ok).await?;
        handles.push(handle(&some(&holder.caller, &renewed(TOPIC)).await?[0]));
    }
    let begin = Instant::now();
    while begin.elapsed() < HELD {
        let got = take(&other, &receive(TOPIC)).await?;
        ensure!(got.is_empty(), "after {:?}: {got:?}", begin.elapsed());
    }
    let done = acknowledgement(&[&handles[0]]);
    expect(&holder.caller, "AckMessage", &done, Code::Ok).await?;
    // It dies without a word.
    holder.wire.task.abort();
    let again = next(&other, TOPIC).await?;
    ensure!(again.body == "unfinished", "{again:?}");
    let more = take(&other, &receive(TOPIC)).await?;
    ensure!(more.is_empty(), "{more:?}");
    Ok(())
}

#[test]
#[ignore = "two minutes: make soak SOAK_ARGS=\"--rows slow-grpc\""]
fn messages_held_by_a_live_push_consumer_stay_invisible() {
    let cluster = start().expect("a node starts");
    run(renews(&cluster)).expect("handles are renewed");
}

async fn bears_slow_streams(cluster: &Cluster) -> Result<()> {
    const CONNECTIONS: usize = 100;
    const STREAMS: usize = 40;
    const BODY_BYTES: usize = 1 << 20;
    // Answers have at most 512 MiB on any machine. Answers that are being made are counted as less than they may come to.
    const MORE_BYTES_MAX: u64 = 1 << 30;
    let caller = Caller::connect(cluster.grpc(0), "quick".to_owned()).await?;
    let long = message(TOPIC, vec![b'x'; BODY_BYTES]);
    expect(&caller, "SendMessage", &long, Code::Ok).await?;
    let pull = pull_first(TOPIC);
    let usage = Usage::of(cluster, "n1")?;
    usage.forget_peak()?;
    let before = usage.resident_bytes()?;
    let (mut wires, mut asked) = (Vec::new(), Vec::new());
    for number in 0..CONNECTIONS {
        let wire = Wire::connect(cluster.grpc(0), &format!("slow-{number}")).await?;
        for _ in 0..STREAMS {
            let (answer, mut said) = wire.begin("PullMessage", &[]).await?;
            said.send_data(framed(&pull), true)?;
            asked.push(answer);
        }
        wires.push(wire);
    }
    // Each is answered, refused or cut off. Nothing of an answer is taken but its head.
    let mut heads = Vec::new();
    for answer in asked {
        heads.push(answer.await);
    }
    expect(&caller, "SendMessage", &message(TOPIC, "x"), Code::Ok).await?;
    while !wires.iter().any(|wire| wire.task.is_finished()) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // There is room again, for a client that reads.
    let is_whole = |answer: &PullMessageResponse| match &answer.content {
        Some(pull_message_response::Content::Message(message)) => message.body.len() == BODY_BYTES,
        _ => false,
    };
    loop {
        let answers: Vec<PullMessageResponse> = caller.call_all("PullMessage", &pull).await?;
        if answers.iter().any(is_whole) {
            break;
        }
    }
    let more = usage.peak_bytes()?.saturating_sub(before);
    let told = format!("{} streams of 1 MiB that nobody reads took {}", heads.len(), mib(more));
    ensure!(more <= MORE_BYTES_MAX, "{told}");
    progress::line(told);
    Ok(())
}

#[test]
#[ignore = "up to a minute, and half a gigabyte of memory: make soak SOAK_ARGS=\"--rows slow-grpc\""]
fn unread_streams_use_bounded_memory_and_are_closed() {
    let cluster = start().expect("a node starts");
    run(bears_slow_streams(&cluster)).expect("the node bears them");
}
