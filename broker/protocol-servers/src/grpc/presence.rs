//! Handles Heartbeat and NotifyClientTermination. gRPC and remoting clients share the same consumer group membership.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_access::permissions::grpc::GroupMembership;
use flotilla_api::grpc::{
    ClientType, Code, HeartbeatRequest, HeartbeatResponse, NotifyClientTerminationRequest,
    NotifyClientTerminationResponse, QueryAssignmentRequest,
};
use flotilla_api::remoting::bodies::{ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, MessageModel};
use flotilla_api::remoting::frame::VERSION;
use flotilla_cluster_view::Origin;
use flotilla_connected_clients::connection_table::Connection;
use flotilla_leader_requests::requests::membership::{Heartbeat, Unregister};
use flotilla_leader_requests::start_offsets::store_start_offsets;
use flotilla_request_handlers::heartbeat as members;
use tokio::time::timeout;

use super::caller::GrpcCaller;
use super::error::{GrpcError, ok};
use super::known_clients::GrpcClient;
use super::{CallContext, GrpcServer, lite, names, namespaces, renewal, streamless};

/// How long a route query waits for start offsets to be stored. Clients give up after 3 s.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// Registers a client that sent its settings, and stores its consumer group's start offsets in topics that are new to
/// it.
pub(super) async fn register(
    server: &GrpcServer,
    caller: &GrpcCaller,
    data: &HeartbeatData,
    stream: &Arc<Connection>,
) -> Result<(), GrpcError> {
    for consumer in &data.consumers {
        for subscription in &consumer.subscriptions {
            let (topic, subscribed_ms) = (&subscription.topic, subscription.sub_version);
            store_start_offsets(&server.broker, &consumer.group_name, topic, subscribed_ms);
        }
    }
    announce(server, caller, data, stream).await
}

/// Returns when a client's settings subscribed to a topic. The node uses that time as the subscription's version.
pub(super) fn subscribed_ms(client: &GrpcClient, consumer_group: &str, topic: &str) -> Option<i64> {
    let consumer = client
        .heartbeat
        .consumers
        .iter()
        .find(|one| one.group_name == consumer_group)?;
    let subscription = consumer.subscriptions.iter().find(|one| one.topic == topic)?;
    Some(subscription.sub_version)
}

/// A running consumer that subscribes to another topic only queries its route. Its settings follow minutes later.
pub(super) async fn route_queried(call: &CallContext, topic: &str) {
    let Some(client) = call.server.known_clients.get(&call.caller.client_id) else {
        return;
    };
    let Some(consumer_group) = client
        .heartbeat
        .consumers
        .first()
        .map(|consumer| consumer.group_name.as_str())
    else {
        return;
    };
    let consumer_group = &namespaces::group_for(call, consumer_group, topic);
    let consume = QueryAssignmentRequest {
        topic: Some(names::resource(topic)),
        group: Some(names::resource(consumer_group)),
        ..QueryAssignmentRequest::default()
    };
    let is_new = subscribed_ms(&client, consumer_group, topic).is_none();
    let broker = &call.server.broker;
    if is_new
        && call.check_owner(&client).is_ok()
        && call.authorize(&consume).is_ok()
        && let Some(stored) = store_start_offsets(broker, consumer_group, topic, broker.clock.now_ms())
    {
        // During an election the task goes on after the response.
        let _ = timeout(START_TIMEOUT, stored).await;
    }
}

/// Adds a client to its groups, or renews its membership.
async fn announce(
    server: &GrpcServer,
    caller: &GrpcCaller,
    data: &HeartbeatData,
    stream: &Arc<Connection>,
) -> Result<(), GrpcError> {
    let heartbeat = Heartbeat {
        data: data.clone(),
        language: caller.language,
        version: VERSION,
    };
    let origin = Origin::client(&server.broker, stream);
    Ok(members::heartbeat(&server.broker, heartbeat, &origin).await?)
}

/// Describes a gRPC consumer as a remoting heartbeat does, without its subscriptions.
pub(super) fn consumer(kind: ClientType, group_name: String) -> ConsumerData {
    ConsumerData {
        consume_from_where: ConsumeFromWhere::LastOffset,
        consume_type: match kind {
            ClientType::SimpleConsumer | ClientType::LiteSimpleConsumer => ConsumeType::Actively,
            _ => ConsumeType::Passively,
        },
        group_name,
        message_model: MessageModel::Clustering,
        subscriptions: Vec::new(),
        unit_mode: false,
    }
}

/// Handles Heartbeat.
pub(super) async fn heartbeat(call: CallContext, request: HeartbeatRequest) -> Result<HeartbeatResponse, GrpcError> {
    let CallContext { server, caller, .. } = &call;
    let client_id = caller.client_id.as_str();
    let mut client = server.known_clients.get(client_id);
    let has_no_stream = client.is_none()
        && (server.known_clients.is_remembered(client_id) || server.streamless.get(client_id).is_some());
    if client.is_none() && !has_no_stream {
        client = server.known_clients.wait_for(client_id).await;
    }
    let client = match (client, request.client_type()) {
        (Some(client), _) => client,
        (None, ClientType::Unspecified) if !has_no_stream => return Err(unknown_client()),
        // A producer avoids a node after a failed send until a heartbeat succeeds there.
        (None, ClientType::Unspecified | ClientType::Producer) => return Ok(HeartbeatResponse { status: Some(ok()) }),
        (None, kind) => {
            // A consumer of both namespaced and plain topics is in two consumer groups, and names only one.
            let mut groups = permitted_groups(&call);
            groups.insert(names::group(request.group)?);
            let data = HeartbeatData {
                client_id: client_id.to_owned(),
                consumers: groups.into_iter().map(|group| consumer(kind, group)).collect(),
                without_subscriptions: true,
                ..HeartbeatData::default()
            };
            streamless::record_heartbeat(&call, data)?
        }
    };
    call.check_owner(&client)?;
    announce(server, caller, &client.heartbeat, &client.stream).await?;
    Ok(HeartbeatResponse { status: Some(ok()) })
}

/// Handles NotifyClientTermination.
pub(super) async fn terminate(
    call: CallContext,
    _request: NotifyClientTerminationRequest,
) -> Result<NotifyClientTerminationResponse, GrpcError> {
    let CallContext { server, caller, .. } = &call;
    let client = server.known_clients.get(&caller.client_id);
    let Some(client) = client.or_else(|| server.streamless.get(&caller.client_id)) else {
        // Its membership ended with its last stream.
        release(&call).await;
        let status = server.known_clients.is_remembered(&caller.client_id).then(ok);
        return Ok(NotifyClientTerminationResponse {
            status: Some(status.ok_or_else(unknown_client)?),
        });
    };
    call.check_owner(&client)?;
    lite::unsubscribe(&call, &client.heartbeat).await;
    let producers = client
        .heartbeat
        .producers
        .iter()
        .map(|producer| (Some(producer.group_name.as_str()), None));
    let consumers = client
        .heartbeat
        .consumers
        .iter()
        .map(|consumer| (None, Some(consumer.group_name.as_str())));
    for (producer_group, consumer_group) in producers.chain(consumers) {
        let request = Unregister {
            client_id: caller.client_id.clone(),
            producer_group: producer_group.map(str::to_owned),
            consumer_group: consumer_group.map(str::to_owned),
        };
        members::unregister(&server.broker, request, &Origin::client(&server.broker, &client.stream)).await?;
    }
    release(&call).await;
    Ok(NotifyClientTerminationResponse { status: Some(ok()) })
}

/// Releases the client's unacknowledged messages.
async fn release(call: &CallContext) {
    renewal::release(&call.server, &call.caller.client_id, &permitted_groups(call)).await;
}

/// Returns the consumer groups in which the client has unacknowledged messages. Any caller can claim the id of a client
/// that has no stream here, so this is limited to those that the caller has permission for.
fn permitted_groups(call: &CallContext) -> HashSet<String> {
    let mut groups = call.server.unacked.groups_of(&call.caller.client_id);
    groups.retain(|group| call.authorize(&GroupMembership(group)).is_ok());
    groups
}

fn unknown_client() -> GrpcError {
    GrpcError::new(Code::UnrecognizedClientType, "the client has not sent its settings")
}
