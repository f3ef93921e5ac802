//! Handles HEART_BEAT and UNREGISTER_CLIENT at the node that the client is connected to.
//!
//! The node records the connection that carried a heartbeat. Only a heartbeat that changes the replicated membership is
//! forwarded to the leaders of its consumer groups' coordinator slots, and acknowledged after the change is applied
//! there. Each slot gets a separate request, which follows the slot if it moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::remoting::bodies::HeartbeatData;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::UnregisterClientHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::clients::connection_table::SeenClient;
use flotilla_cluster::context::pulled_queues::name_hash;
use flotilla_cluster::context::{Broker, Origin, RoutingKey, consumer_groups, coordinators};
use flotilla_controller::coordinator_slots::slot;
use flotilla_replica::Replica;
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::heartbeat::{decode, heartbeat_response, membership_change, valid_subscriptions};
use flotilla_service::members::membership;
use futures_util::future::join_all;
use tokio::sync::Semaphore;

use crate::leaders;

/// Limits the membership changes in flight in this process. Further changes wait and stall their connections.
static MEMBERSHIP_CHANGES: Semaphore = Semaphore::const_new(4_096);

/// Handles HEART_BEAT at the ingress node.
pub async fn heartbeat(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let (data, left_out) = decode(request)?;
    // Always forward the first heartbeat of a connection: the local replica may not show yet that the client was
    // removed from its groups when its previous connection closed.
    let known = match &origin.connection {
        Some(connection) => {
            let noted = broker
                .clients
                .connections
                .heartbeat(connection, client_registration(&data, request));
            noted.ok_or_else(|| Failure::with_code(response::SYSTEM_BUSY, "too many clients on one connection"))?
        }
        None => false,
    };
    // Include broadcasting groups, which send nothing back: tools discover groups by their retry topics.
    let used = data
        .consumers
        .iter()
        .map(|consumer| (consumer.group_name.as_str(), true));
    let used: Vec<(&str, bool)> = used.collect();
    consumer_groups::ensure_all_exist(broker, &used).await;
    let parts = split_by_slot(&data).into_iter();
    let changed = parts.filter(|part| {
        let change = |replica: &Replica| membership_change(broker, replica, &part.heartbeat, request, origin);
        // Without local state, let the leader decide.
        !known || coordinators::read_local(broker, &part.any_group, change).is_none_or(|join| join.is_some())
    });
    let changed: Vec<_> = changed
        .map(|part| (part.any_group, request.clone().with_body(part.heartbeat.to_bytes())))
        .collect();
    if !changed.is_empty() {
        let joined = run_to_completion(join_all_groups(Arc::clone(broker), data, changed, origin.clone())).await;
        if let Some(refused) = joined? {
            return Ok(refused);
        }
    }
    left_out.map_or_else(|| Ok(heartbeat_response(request)), Err)
}

/// Runs a membership change in its own task. A request is cancelled when its connection closes, but a client that was
/// added must still be removed again.
async fn run_to_completion<T: Send + 'static>(change: impl Future<Output = T> + Send + 'static) -> T {
    let permit = MEMBERSHIP_CHANGES.acquire().await.expect("never closed");
    let change = tokio::spawn(async move {
        let _permit = permit;
        change.await
    });
    match change.await {
        Ok(outcome) => outcome,
        Err(ended) => match ended.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down and will drop this task too.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Adds a client to its consumer groups, with one request per coordinator slot. Returns the first unsuccessful
/// response.
async fn join_all_groups(
    broker: Arc<Broker>,
    data: HeartbeatData,
    parts: Vec<(String, RemotingCommand)>,
    origin: Origin,
) -> Result<Option<RemotingCommand>, Failure> {
    let joined = parts
        .iter()
        .map(|(group, part)| leaders::to_coordinator(&broker, group, part, &origin));
    let joined = join_all(joined).await;
    // If the client left while its heartbeat was in flight, the heartbeat has added it again.
    if origin.connection.is_some() {
        for consumer in &data.consumers {
            membership::leave_unless_announced(&broker, &data.client_id, &consumer.group_name).await;
        }
    }
    for joined in joined {
        let response = joined?;
        if response.code != response::SUCCESS {
            return Ok(Some(response));
        }
    }
    Ok(None)
}

/// The part of a heartbeat that is sent to one coordinator slot.
struct SlotHeartbeat {
    /// Any consumer group of this part, for routing.
    any_group: String,
    /// The heartbeat, reduced to the slot's consumer groups.
    heartbeat: HeartbeatData,
}

fn split_by_slot(data: &HeartbeatData) -> Vec<SlotHeartbeat> {
    let mut parts: BTreeMap<u32, SlotHeartbeat> = BTreeMap::new();
    for consumer in &data.consumers {
        let part = parts
            .entry(slot(&consumer.group_name))
            .or_insert_with(|| SlotHeartbeat {
                any_group: consumer.group_name.clone(),
                heartbeat: HeartbeatData {
                    client_id: data.client_id.clone(),
                    fingerprint: data.fingerprint,
                    without_subscriptions: data.without_subscriptions,
                    ..HeartbeatData::default()
                },
            });
        part.heartbeat.consumers.push(consumer.clone());
    }
    parts.into_values().collect()
}

fn client_registration(data: &HeartbeatData, request: &RemotingCommand) -> SeenClient {
    SeenClient {
        client_id: data.client_id.clone(),
        language: request.language,
        version: request.version,
        consumer_groups: data
            .consumers
            .iter()
            .map(|consumer| consumer.group_name.clone())
            .collect(),
        consume_types: data
            .consumers
            .iter()
            .map(|consumer| (consumer.group_name.clone(), consumer.consume_type))
            .collect(),
        producer_groups: data
            .producers
            .iter()
            .map(|producer| producer.group_name.clone())
            .collect(),
        subscriptions: (!data.without_subscriptions).then(|| {
            let groups = data.consumers.iter();
            groups
                .map(|consumer| (consumer.group_name.clone(), valid_subscriptions(consumer)))
                .collect()
        }),
    }
}

/// Handles UNREGISTER_CLIENT at the ingress node. A client sends it to every node; the first request removes the
/// member.
pub async fn unregister(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = UnregisterClientHeader::decode(&request.fields)?;
    let producer_group = header.producer_group.filter(|group| !group.is_empty());
    let consumer_group = header.consumer_group.filter(|group| !group.is_empty());
    broker
        .clients
        .connections
        .unregister(header.client_id, producer_group, consumer_group);
    if let Some(group) = consumer_group {
        if let Some(connection) = &origin.connection {
            broker.pulled_queues.release(name_hash(group), connection.id);
        }
        let (broker, group) = (Arc::clone(broker), group.to_owned());
        let (request, origin) = (request.clone(), origin.clone());
        return run_to_completion(async move {
            forward::to_owner(
                &broker,
                RoutingKey::Members(&group),
                &request,
                &origin,
                Idempotency::NonIdempotent,
            )
            .await
        })
        .await;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}
