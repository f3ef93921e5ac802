//! Handles heartbeats and unregistrations at the node that the client is connected to.
//!
//! The node records the connection that carried a heartbeat. Only a heartbeat that changes the replicated membership is
//! forwarded to the leaders of its consumer groups' coordinator slots, and acknowledged after the change is applied
//! there. Each slot gets a separate request, which follows the slot if it moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::remoting::bodies::HeartbeatData;
use flotilla_cluster_view::pulled_queues::name_hash;
use flotilla_cluster_view::{Broker, Origin, RoutingKey, consumer_groups, coordinators};
use flotilla_connected_clients::connection_table::SeenClient;
use flotilla_controller::coordinator_slots::slot;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::leader::heartbeat::{membership_change, valid_subscriptions, validate};
use flotilla_leader_requests::members::membership;
use flotilla_leader_requests::pull_commits;
use flotilla_leader_requests::requests::membership::{Heartbeat, Unregister};
use flotilla_replica::Replica;
use futures_util::future::join;
use futures_util::future::join_all;
use tokio::sync::Semaphore;

use crate::leaders;

/// Limits the membership changes in flight in this process. Further changes wait and stall their connections.
static MEMBERSHIP_CHANGES: Semaphore = Semaphore::const_new(4_096);

/// Registers a client's groups and subscriptions.
pub async fn heartbeat(broker: &Arc<Broker>, mut heartbeat: Heartbeat, origin: &Origin) -> Result<(), Failure> {
    let left_out = validate(&mut heartbeat.data)?;
    // Always forward the first heartbeat of a connection: the local replica may not show yet that the client was
    // removed from its groups when its previous connection closed.
    let known = match &origin.connection {
        Some(connection) => {
            let noted = broker
                .clients
                .connections
                .heartbeat(connection, client_registration(&heartbeat));
            noted.ok_or_else(|| Failure::new(ErrorKind::Overloaded, "too many clients on one connection"))?
        }
        None => false,
    };
    // Include broadcasting groups, which send nothing back: tools discover groups by their retry topics.
    let used = heartbeat
        .data
        .consumers
        .iter()
        .map(|consumer| (consumer.group_name.as_str(), true));
    let used: Vec<(&str, bool)> = used.collect();
    consumer_groups::ensure_all_exist(broker, &used).await;
    let parts = split_by_slot(&heartbeat).into_iter();
    let changed = parts.filter(|part| {
        let change = |replica: &Replica| membership_change(broker, replica, &part.heartbeat, origin);
        // Without local state, let the leader decide.
        !known || coordinators::read_local(broker, &part.any_group, change).is_none_or(|join| join.is_some())
    });
    let changed: Vec<_> = changed.collect();
    if !changed.is_empty() {
        run_to_completion(join_all_groups(
            Arc::clone(broker),
            heartbeat.data,
            changed,
            origin.clone(),
        ))
        .await?;
    }
    left_out.map_or(Ok(()), Err)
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

/// Adds a client to its consumer groups, with one request per coordinator slot. Returns the first failure.
async fn join_all_groups(
    broker: Arc<Broker>,
    data: HeartbeatData,
    parts: Vec<SlotHeartbeat>,
    origin: Origin,
) -> Result<(), Failure> {
    let joined = parts
        .iter()
        .map(|part| leaders::to_coordinator(&broker, &part.any_group, &part.heartbeat, &origin));
    let joined = join_all(joined).await;
    // If the client left while its heartbeat was in flight, the heartbeat has added it again.
    if origin.connection.is_some() {
        for consumer in &data.consumers {
            membership::leave_unless_announced(&broker, &data.client_id, &consumer.group_name).await;
        }
    }
    joined.into_iter().collect()
}

/// The part of a heartbeat that is sent to one coordinator slot.
struct SlotHeartbeat {
    /// Any consumer group of this part, for routing.
    any_group: String,
    /// The heartbeat, reduced to the slot's consumer groups.
    heartbeat: Heartbeat,
}

fn split_by_slot(
    Heartbeat {
        data,
        language,
        version,
    }: &Heartbeat,
) -> Vec<SlotHeartbeat> {
    let mut parts: BTreeMap<u32, SlotHeartbeat> = BTreeMap::new();
    for consumer in &data.consumers {
        let part = parts
            .entry(slot(&consumer.group_name))
            .or_insert_with(|| SlotHeartbeat {
                any_group: consumer.group_name.clone(),
                heartbeat: Heartbeat {
                    language: *language,
                    version: *version,
                    data: HeartbeatData {
                        client_id: data.client_id.clone(),
                        fingerprint: data.fingerprint,
                        without_subscriptions: data.without_subscriptions,
                        ..HeartbeatData::default()
                    },
                },
            });
        part.heartbeat.data.consumers.push(consumer.clone());
    }
    parts.into_values().collect()
}

fn client_registration(
    Heartbeat {
        data,
        language,
        version,
    }: &Heartbeat,
) -> SeenClient {
    SeenClient {
        client_id: data.client_id.clone(),
        language: *language,
        version: *version,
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

/// Removes a client from its groups. A client sends this to every node; the first request removes the member.
pub async fn unregister(broker: &Arc<Broker>, request: Unregister, origin: &Origin) -> Result<(), Failure> {
    let (producer_group, consumer_group) = (request.producer_group.as_deref(), request.consumer_group.as_deref());
    (broker.clients.connections).unregister(&request.client_id, producer_group, consumer_group);
    let Some(group) = request.consumer_group.clone() else {
        return Ok(());
    };
    if let Some(connection) = &origin.connection {
        broker.pulled_queues.release(name_hash(&group), connection.id);
    }
    let (broker, origin) = (Arc::clone(broker), origin.clone());
    run_to_completion(async move {
        let coordinator = RoutingKey::Members(&group);
        let left = forward::to_owner(&broker, coordinator, &request, &origin, Idempotency::NonIdempotent);
        // The members that take over its queues start at the stored offsets.
        join(pull_commits::flush_all(&broker, Some(&group)), left).await.1
    })
    .await
}
