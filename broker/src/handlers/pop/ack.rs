//! ACK_MESSAGE and BATCH_ACK_MESSAGE at the node the client asked: each queue's owner gets its part.

use std::sync::Arc;

use flotilla_api::remoting::bodies::BatchAckRequest;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_controller::features::Feature;
use futures_util::future::join_all;

use crate::cluster::{Broker, Origin, Owned, topic_changes};
use crate::error::Failure;
use crate::forward::{self, Repeat};
use crate::leader::pop::ack::{BATCH_ENTRIES_MAX, acknowledged, batch, question};
use crate::replica::pop_acks::OFFSETS_MAX;
use crate::state::PopAck;

/// ACK_MESSAGE at the node the client asked.
pub async fn ack(broker: &Arc<Broker>, request: &RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
    let acknowledged = acknowledged(request)?;
    check_place(broker, &acknowledged.topic, acknowledged.queue).await?;
    let owned = Owned::Queue(&acknowledged.topic, acknowledged.queue);
    forward::at_owner(broker, owned, request, origin, Repeat::Harmless).await
}

/// Acknowledges messages of one queue, wherever it is.
pub async fn acknowledge(broker: &Arc<Broker>, ack: &PopAck, origin: &Origin) -> Result<(), Failure> {
    check_place(broker, &ack.topic, ack.queue).await?;
    let owned = Owned::Queue(&ack.topic, ack.queue);
    let at_a_time = match broker.directory.allows(Feature::AcksTogether) {
        true => OFFSETS_MAX,
        false => 1,
    };
    for offsets in ack.offsets.chunks(at_a_time) {
        let request = question(ack, offsets);
        let answer = forward::at_owner(broker, owned, &request, origin, Repeat::Harmless).await?;
        if answer.code != response::SUCCESS {
            return Err(Failure::answer(answer.code, answer.remark.unwrap_or_default()));
        }
    }
    Ok(())
}

/// The official broker's answers to places that do not exist.
pub async fn check_place(broker: &Arc<Broker>, topic: &str, queue: u32) -> Result<(), Failure> {
    let known = topic_changes::confirmed(broker, topic).await;
    let queues = known.ok_or_else(|| Failure::no_topic(topic))?.config.queues;
    if queue >= queues {
        let remark = format!("queueId[{queue}] is illegal, topic:[{topic}] queues:[{queues}]");
        return Err(Failure::answer(response::MESSAGE_ILLEGAL, remark));
    }
    Ok(())
}

/// BATCH_ACK_MESSAGE at the node the client asked: each queue's owner gets its part.
pub async fn batch_ack(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let asked = BatchAckRequest::from_bytes(&request.body)?;
    let mut parts = Vec::with_capacity(asked.acks.len().min(BATCH_ENTRIES_MAX));
    for (entry, ack) in asked.acks.into_iter().zip(batch(&request.body)?) {
        check_place(broker, &ack.topic, ack.queue).await?;
        let body = BatchAckRequest {
            acks: vec![entry],
            broker_name: asked.broker_name.clone(),
        };
        parts.push((ack, request.clone().with_body(body.to_bytes())));
    }
    let acknowledged = parts.iter().map(|(ack, part)| {
        let owned = Owned::Queue(&ack.topic, ack.queue);
        forward::at_owner(broker, owned, part, origin, Repeat::Harmless)
    });
    let acknowledged: Vec<_> = acknowledged.collect();
    for answer in join_all(acknowledged).await {
        let answer = answer?;
        if answer.code != response::SUCCESS {
            return Ok(answer);
        }
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}
