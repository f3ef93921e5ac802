//! Tests which messages are charged an attempt when a client cancels ReceiveMessage before its response is complete.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_bench::caller::Caller;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::light_queues::{self, lite_request};
use h2::Reason;
use tokio::time::sleep;

use super::wire::{Wire, framed};
use super::{GROUP, TOPIC, next, receive, run, system};

/// More than the flow control window of [`Wire`], so that a response that is not read never completes.
const BODY_BYTES: usize = 1 << 20;

/// Receives `count` messages, and returns their delivery attempts.
async fn attempts(cluster: &Cluster, topic: &str, count: usize) -> Result<Vec<i32>> {
    let caller = Caller::connect(cluster.grpc(0), "patient".to_owned()).await?;
    let mut attempts = Vec::new();
    for _ in 0..count {
        attempts.extend(system(&next(&caller, topic).await?).delivery_attempt);
    }
    Ok(attempts)
}

/// Cancels a receive once its message has begun to arrive, as a client does that rejects the message's size.
async fn reject_message(cluster: &Cluster) -> Result<()> {
    let wire = Wire::connect(cluster.grpc(0), "rejecting").await?;
    loop {
        let (response, mut request) = wire.begin("ReceiveMessage", &[]).await?;
        request.send_data(framed(&receive(TOPIC)), true)?;
        let (mut body, mut bytes) = (response.await?.into_body(), 0);
        while let Some(chunk) = body.data().await {
            bytes += chunk?.len();
            if bytes > 1_024 {
                request.send_reset(Reason::CANCEL);
                return Ok(());
            }
        }
    }
}

#[test]
fn only_a_message_that_clients_may_reject_for_its_size_is_charged() -> Result<()> {
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    for (bytes, attempt) in [(BODY_BYTES, 1), (MESSAGE_BYTES_MAX, 2)] {
        cluster.client(0)?.call_ok(send_request(TOPIC, 0, "x".repeat(bytes)))?;
        let found = run(async {
            reject_message(&cluster).await?;
            attempts(&cluster, TOPIC, 1).await
        })?;
        assert_eq!(found, [attempt], "{bytes} bytes");
    }
    Ok(())
}

#[test]
fn a_receive_that_is_cancelled_at_any_moment_charges_no_attempt() -> Result<()> {
    const LITE: &str = "chat";
    const MESSAGES: usize = 24;
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    light_queues::create(&cluster.http(0), LITE, 1)?;
    let body = "x".repeat(BODY_BYTES);
    for topic in [TOPIC, LITE] {
        if topic == LITE {
            light_queues::bind(&cluster, GROUP, LITE, &[("lite.sub.wildcard", "true")])?;
        }
        for number in 0..MESSAGES {
            cluster.client(0)?.call_ok(match topic {
                LITE => lite_request(LITE, &format!("n{number}"), &body),
                _ => send_request(TOPIC, 0, body.clone()),
            })?;
        }
        run(async {
            let wire = Wire::connect(cluster.grpc(0), "hasty").await?;
            for round in 0..MESSAGES as u64 {
                let (_response, mut request) = wire.begin("ReceiveMessage", &[]).await?;
                request.send_data(framed(&receive(topic)), true)?;
                // Varies the moment of the cancel: before, during and after the pop. The result must be the same for any delay.
                sleep(Duration::from_millis(round / 2)).await;
                request.send_reset(Reason::CANCEL);
            }
            // A message that is not returned stays invisible for an hour.
            let found = attempts(&cluster, topic, MESSAGES).await?;
            ensure!(found == [1; MESSAGES], "{found:?}");
            Ok(())
        })
        .context(topic)?;
    }
    Ok(())
}
