//! Routes acknowledgements to the owners of the acknowledged queues.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::BatchAckRequest;
use flotilla_cluster_view::{Broker, Origin, RoutingKey, delivery_limit};
use flotilla_connected_clients::ack_bundles::{OpenedBundle, PendingAck};
use flotilla_connected_clients::send_throttle::{Pipelining, Response};
use flotilla_controller::features::Feature;
use flotilla_errors::{ErrorKind, Failure, all_or_unknown};
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::requests::ack::{AckBatch, OFFSETS_MAX};
use flotilla_leader_requests::requests::pop::{PopRequest, Popped};
use flotilla_state::PopAck;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::topic_admin::existing_topic;

/// How long a bundle waits for the remaining acknowledgements of its pop.
const BUNDLE_LINGER: Duration = Duration::from_millis(2);

/// Records a response with messages, whose acknowledgements are now expected.
pub(super) fn record_pop(
    broker: &Broker,
    pop_request: &PopRequest,
    popped: &Popped,
    is_pipelined: bool,
    requested_at: Instant,
) {
    let (group, topic) = (&pop_request.group, &pop_request.topic);
    let messages = popped.offsets.message_offsets.split([',', ';']).count();
    // The messages of an ordered pop are acknowledged one after the other, so they must not wait for each other.
    if !popped.is_ordered {
        broker
            .clients
            .ack_bundles
            .record_pop(group, topic, popped.pop_time, messages);
    }
    if delivery_limit::is_behind(broker, group, popped.rest) {
        let response = Response {
            mark: popped.pop_time,
            reports: messages,
            pipelining: if is_pipelined {
                Pipelining::Pops
            } else {
                Pipelining::None
            },
            requested_at,
            responded_at: Instant::now(),
        };
        broker.clients.lagging_readers.record_response((group, topic), response);
    }
}

fn record_ack(broker: &Broker, ack: &PopAck) {
    let (readers, pop) = (&broker.clients.lagging_readers, ack.pop_time..=ack.pop_time);
    readers.record_reports((&ack.group, &ack.topic), pop, ack.offsets.len(), Instant::now());
}

/// Acknowledges messages of one queue at its owner, together with the other messages of their pop.
pub async fn acknowledge(broker: &Arc<Broker>, ack: PopAck) -> Result<(), Failure> {
    check_queue_exists(broker, &ack.topic, ack.queue).await?;
    record_ack(broker, &ack);
    let (outcome, opened) = broker.clients.ack_bundles.add(ack)?;
    if let Some(bundle) = opened {
        // Use a separate task, so that the other acknowledgements do not depend on this caller.
        tokio::spawn(forward_bundle(broker.clone(), bundle));
    }
    let lost = |_| {
        Err(Failure::Unknown(
            "forwarding the acknowledgement did not complete".to_owned(),
        ))
    };
    outcome.await.unwrap_or_else(lost)
}

async fn forward_bundle(broker: Arc<Broker>, OpenedBundle { id, complete }: OpenedBundle) {
    let outcome = match timeout(BUNDLE_LINGER, complete).await {
        Ok(_) => "complete",
        Err(_) => "timed_out",
    };
    broker.metrics.ack_bundles.with_label_values(&[outcome]).inc();
    let queues = broker.clients.ack_bundles.take(id);
    join_all(queues.into_iter().map(|acks| forward_merged(&broker, acks))).await;
}

/// Forwards acknowledgements of one pop and queue as one, and responds to each.
async fn forward_merged(broker: &Arc<Broker>, acks: Vec<PendingAck>) {
    let mut merged = acks[0].ack.clone();
    for other in &acks[1..] {
        merged.offsets.extend_from_slice(&other.ack.offsets);
    }
    let outcomes = match forward_ack(broker, &merged).await {
        // The rejection may apply to only one of them.
        Err(Failure::Final { .. }) if acks.len() > 1 => {
            let singly: Vec<_> = acks.iter().map(|pending| forward_ack(broker, &pending.ack)).collect();
            join_all(singly).await
        }
        outcome => vec![outcome; acks.len()],
    };
    for (pending, outcome) in acks.into_iter().zip(outcomes) {
        pending.respond(outcome);
    }
}

async fn forward_ack(broker: &Arc<Broker>, ack: &PopAck) -> Result<(), Failure> {
    let chunk_size = match broker.directory.allows(Feature::AcksTogether) {
        true => OFFSETS_MAX,
        false => 1,
    };
    let chunks = ack.offsets.chunks(chunk_size);
    let requests: Vec<_> = chunks
        .map(|offsets| PopAck {
            offsets: offsets.to_vec(),
            ..ack.clone()
        })
        .collect();
    let (owned, origin) = (RoutingKey::Queue(&ack.topic, ack.queue), Origin::local(broker));
    let forwarded: Vec<_> = requests
        .iter()
        .map(|request| forward::to_owner(broker, owned, request, &origin, Idempotency::Idempotent))
        .collect();
    join_all(forwarded).await.into_iter().collect()
}

/// Rejects an unknown topic or queue with the same errors as RocketMQ.
pub async fn check_queue_exists(broker: &Arc<Broker>, topic: &str, queue: u32) -> Result<(), Failure> {
    let queues = existing_topic(broker, topic).await?.config.queues;
    if queue >= queues {
        let remark = format!("queueId[{queue}] is illegal, topic:[{topic}] queues:[{queues}]");
        return Err(Failure::new(ErrorKind::IllegalMessage, remark));
    }
    Ok(())
}

/// Forwards each entry of a batch to the owner of its queue.
pub async fn batch_ack(broker: &Arc<Broker>, batch: AckBatch, origin: &Origin) -> Result<(), Failure> {
    let mut parts = Vec::with_capacity(batch.acks.len());
    for (entry, ack) in batch.sent.acks.into_iter().zip(batch.acks) {
        check_queue_exists(broker, &ack.topic, ack.queue).await?;
        record_ack(broker, &ack);
        let sent = BatchAckRequest {
            acks: vec![entry],
            broker_name: batch.sent.broker_name.clone(),
        };
        parts.push(AckBatch { sent, acks: vec![ack] });
    }
    let mut forwarded = Vec::with_capacity(parts.len());
    for part in &parts {
        let owned = RoutingKey::Queue(&part.acks[0].topic, part.acks[0].queue);
        forwarded.push(forward::to_owner(broker, owned, part, origin, Idempotency::Idempotent));
    }
    all_or_unknown(join_all(forwarded).await, "entries were acknowledged").map(drop)
}
