//! Receives from light queues. The messages are then acknowledged, renewed and dead-lettered like any popped message,
//! under their scoped group.

use std::sync::Arc;

use flotilla_api::message::peek_properties;
use flotilla_api::properties;
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_cluster_view::{Broker, Origin, RoutingKey, consumer_groups, delivery_limit};
use flotilla_connected_clients::traffic::TrafficAmount;
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::requests::light::{Consumer, InTopic, LightResponse, PopLimits, Source, calls};
use flotilla_leader_requests::requests::pop::PopRequest;
use flotilla_leader_requests::requests::scoped_group;
use flotilla_state::light;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::received::{PoppedMessage, ReceiveOptions, decode_messages};
use crate::light::wait::{LightWaiter, Woken};
use crate::light::{lite_topic, queue_of};

/// Long-polls for messages of light queues, at most `per_name_max` of each and in order. A consumer group without an
/// offset starts at the first retained message. Returns an empty list on timeout, or when `cancelled` completes during a
/// wait. A pop that has begun runs to its end.
pub async fn receive_light(
    broker: &Arc<Broker>,
    options: ReceiveOptions<'_>,
    source: Source,
    per_name_max: usize,
    origin: &Origin,
    cancelled: impl Future<Output = ()>,
) -> Result<Vec<PoppedMessage>, Failure> {
    let mut cancelled = std::pin::pin!(cancelled);
    PopRequest::any(options.group, options.topic, -1)?.check(broker).await?;
    let topic = lite_topic(broker, options.topic).await?;
    if let Some(name) = source.name() {
        scoped_group(options.group, options.topic, name)?;
    }
    consumer_groups::ensure_exists(broker, options.group, false).await;
    let consumer = Consumer {
        group: options.group.to_owned(),
        source,
    };
    let wanted = usize::try_from(options.max).unwrap_or(1).max(1);
    let mut waiter = LightWaiter::new(broker, &topic, options.until);
    let mut ready = None;
    loop {
        let grant = tokio::select! {
            biased;
            () = &mut cancelled => return Ok(Vec::new()),
            grant = delivery_limit::acquire(broker, options.group, wanted, Some(options.until), Some(origin)) => grant,
        };
        let action = calls::Pop {
            consumer: consumer.clone(),
            limits: PopLimits {
                messages_max: grant.messages(),
                per_name_max,
                invisible_ms: options.invisible_ms,
                expression_type: options.expression_type.map(str::to_owned),
                expression: options.expression.to_owned(),
            },
        };
        let request = InTopic(options.topic, action).into_family();
        let keys = match grant.messages() {
            0 => Vec::new(),
            _ => places(broker, &topic, &consumer, ready),
        };
        let mut failed = None;
        for key in keys {
            let response = forward::to_owner(broker, key, &request, origin, Idempotency::NonIdempotent).await;
            let popped = response.and_then(|response| match response {
                LightResponse::Pop(popped) => decode_messages(&options, popped),
                LightResponse::Json(_) => unreachable!("the response to a pop"),
            });
            match popped {
                Ok(popped) if popped.is_empty() => {}
                Ok(popped) => {
                    grant.settle(|| TrafficAmount {
                        messages: popped.len() as u64,
                        bytes: popped.iter().map(|one| one.record.len() as u64).sum(),
                    });
                    return Ok(popped.into_iter().map(|one| in_scope(one, &consumer)).collect());
                }
                Err(failure) if super::is_final(&failure) => return Err(failure),
                // Other owners may have messages, and a long poll hides an election from the client.
                Err(failure) => failed = Some(failure),
            }
        }
        drop(grant);
        if let Some(failure) = failed.filter(|_| Instant::now() >= options.until) {
            return Err(failure);
        }
        let woken = tokio::select! {
            biased;
            () = &mut cancelled => return Ok(Vec::new()),
            woken = waiter.wait(&consumer) => woken?,
        };
        match woken {
            Woken::Ready(raft_group) => ready = raft_group,
            Woken::TimedOut => return Ok(Vec::new()),
        }
    }
}

/// Returns where to pop, in order. `ready` is the Raft group that reported a message.
fn places<'a>(broker: &Broker, topic: &'a Topic, consumer: &Consumer, ready: Option<u16>) -> Vec<RoutingKey<'a>> {
    if let Some(name) = consumer.source.name() {
        return vec![RoutingKey::Queue(&topic.config.name, queue_of(topic, name))];
    }
    let mut owners = ready.map_or_else(|| broker.directory.open_groups_of(&topic.config.name), |one| vec![one]);
    // A pop would wait for an election, while the long poll that follows covers all Raft groups.
    owners.retain(|raft_group| broker.leaderships.of(*raft_group).leader.is_some());
    owners.shuffle(&mut rand::rng());
    owners.into_iter().map(RoutingKey::Group).collect()
}

/// Replaces the consumer group in a message's acknowledgement with the scoped group.
fn in_scope(mut popped: PoppedMessage, consumer: &Consumer) -> PoppedMessage {
    let stored = peek_properties(&popped.record).unwrap_or_default();
    let name = consumer
        .source
        .name()
        .or_else(|| properties::get(stored, properties::LITE_TOPIC));
    popped.ack.group = light::scoped(&consumer.group, name.unwrap_or_default());
    popped
}
