//! Pops over gRPC as a simple consumer does: one `ReceiveMessage` call, then one `AckMessage` call per message.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_api::grpc::receive_message_response::Content;
use flotilla_api::grpc::{
    self, AckMessageEntry, AckMessageRequest, AckMessageResponse, Code, MessageQueue, ReceiveMessageRequest,
    ReceiveMessageResponse, Resource,
};
use futures_util::future::try_join_all;
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use super::{CALL_TIMEOUT, INVISIBLE, POLL, PopState};
use crate::caller::Caller;
use crate::measure::{DISCONNECTED, Sample};

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Pops on one connection until the run is over. `number` distinguishes the client ids of a run.
pub(super) fn consume(address: SocketAddr, number: usize, shared: &PopState) -> anyhow::Result<Sample> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut sample = Sample::new();
    LocalSet::new().block_on(&runtime, async {
        while pop_until_over(address, number, shared, &mut sample).await.is_err() && !shared.is_over() {
            sample.record_errors(DISCONNECTED, 1);
            shared.progress.add(0, 1);
            sleep(RECONNECT_PAUSE).await;
        }
    });
    Ok(sample)
}

async fn pop_until_over(
    address: SocketAddr,
    number: usize,
    shared: &PopState,
    sample: &mut Sample,
) -> anyhow::Result<()> {
    let client_id = format!("bench-pop-{}-{number}", std::process::id());
    let caller = timeout(CALL_TIMEOUT, Caller::connect(address, client_id)).await??;
    while !shared.is_over() {
        timeout(POLL + 2 * CALL_TIMEOUT, pop(&caller, shared, sample)).await??;
    }
    Ok(())
}

fn resource(name: &str) -> Option<Resource> {
    Some(Resource {
        name: name.to_owned(),
        ..Resource::default()
    })
}

fn whole_seconds(duration: Duration) -> grpc::Duration {
    grpc::Duration {
        seconds: duration.as_secs() as i64,
        nanos: 0,
    }
}

/// Pops once and acknowledges the messages received.
async fn pop(caller: &Caller, shared: &PopState, sample: &mut Sample) -> anyhow::Result<()> {
    let request = ReceiveMessageRequest {
        group: resource(&shared.args.group),
        message_queue: Some(MessageQueue {
            topic: resource(&shared.topic),
            id: -1,
            ..MessageQueue::default()
        }),
        batch_size: shared.args.pull_batch,
        invisible_duration: Some(whole_seconds(INVISIBLE)),
        long_polling_timeout: Some(whole_seconds(POLL)),
        ..ReceiveMessageRequest::default()
    };
    let begun = Instant::now();
    let responses: Vec<ReceiveMessageResponse> = caller.call_all("ReceiveMessage", &request).await?;
    anyhow::ensure!(!responses.is_empty(), "ReceiveMessage returned no status");
    let counts = shared.span.contains(Instant::now());
    if counts {
        sample.record(begun.elapsed());
    }
    let (mut codes, mut acks, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for content in responses.into_iter().filter_map(|response| response.content) {
        match content {
            Content::Status(status) => codes.push(status.code),
            Content::Message(message) => {
                let system = message.system_properties.context("a message has no properties")?;
                let offset = system.queue_offset.context("a message has no queue offset")?;
                positions.push((system.queue_id as u32, offset));
                acks.push(AckMessageRequest {
                    group: resource(&shared.args.group),
                    topic: resource(&shared.topic),
                    entries: vec![AckMessageEntry {
                        message_id: system.message_id,
                        receipt_handle: system.receipt_handle.unwrap_or_default(),
                        ..AckMessageEntry::default()
                    }],
                });
                if counts {
                    sample.bytes += message.body.len() as u64;
                }
            }
            Content::DeliveryTimestamp(_) => {}
        }
    }
    codes.retain(|code| *code != i32::from(Code::MessageNotFound));
    let is_last = shared.record_popped(positions, counts.then_some(&mut *sample));
    let calls = acks
        .iter()
        .map(|ack| caller.call::<_, AckMessageResponse>("AckMessage", ack));
    for response in try_join_all(calls).await? {
        codes.push(response.status.context("AckMessage returned no status")?.code);
    }
    for code in codes {
        if counts && code != i32::from(Code::Ok) {
            sample.record_errors(code, 1);
        }
    }
    if is_last {
        shared.finish();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::{Bytes, BytesMut};
    use clap::Parser;
    use flotilla_api::grpc::{Message, Status, SystemProperties, framed};
    use tokio::net::TcpListener;

    use super::*;
    use crate::caller::read_message;
    use crate::consume::ConsumeArgs;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ConsumeArgs,
    }

    fn status(code: Code) -> Status {
        Status {
            code: code.into(),
            message: String::new(),
        }
    }

    /// Delivers the offsets 0, 1 and again 1.
    fn delivery() -> Vec<Bytes> {
        let messages = [0_i64, 1, 1].map(|offset| {
            Content::Message(Message {
                system_properties: Some(SystemProperties {
                    queue_offset: Some(offset),
                    receipt_handle: Some(format!("handle-{offset}")),
                    ..SystemProperties::default()
                }),
                ..Message::default()
            })
        });
        let contents = [Content::Status(status(Code::Ok))].into_iter().chain(messages);
        let responses = contents.map(|content| ReceiveMessageResponse { content: Some(content) });
        responses.map(|response| framed(&response)).collect()
    }

    /// Serves one connection, and rejects the acknowledgement of offset 0.
    async fn serve(listener: TcpListener) {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            tokio::spawn(async move {
                let is_ack = request.uri().path().ends_with("/AckMessage");
                let (mut body, mut rest) = (request.into_body(), BytesMut::new());
                let parts = if is_ack {
                    let ack: AckMessageRequest = read_message(&mut body, &mut rest).await.unwrap().unwrap();
                    let code = match ack.entries[0].receipt_handle.as_str() {
                        "handle-1" => Code::Ok,
                        _ => Code::InvalidReceiptHandle,
                    };
                    vec![framed(&AckMessageResponse {
                        status: Some(status(code)),
                        entries: Vec::new(),
                    })]
                } else {
                    let pop: ReceiveMessageRequest = read_message(&mut body, &mut rest).await.unwrap().unwrap();
                    assert_eq!(pop.batch_size, 32);
                    delivery()
                };
                let mut stream = respond.send_response(http::Response::new(()), false).unwrap();
                stream.send_data(Bytes::from(parts.concat()), true).unwrap();
            });
        }
    }

    #[tokio::test]
    async fn a_pop_counts_distinct_messages_and_rejected_acknowledgements() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener));
        let args = Line::parse_from(["bench", "--warmup", "0", "--duration", "86400"]).args;
        let (shared, mut sample) = (PopState::new(&args, Some(2)), Sample::new());
        let popping = async {
            let caller = Caller::connect(address, "client".to_owned()).await.unwrap();
            pop(&caller, &shared, &mut sample).await.unwrap();
        };
        LocalSet::new().run_until(popping).await;
        assert_eq!(sample.messages, 2);
        let rejected = i32::from(Code::InvalidReceiptHandle);
        assert_eq!(sample.errors, BTreeMap::from([(rejected, 1)]));
        assert!(shared.is_over());
    }
}
