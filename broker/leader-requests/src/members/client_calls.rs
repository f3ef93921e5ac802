//! Sends requests to clients, whichever node they are connected to, and returns their responses.
//!
//! A client is reached over the connection that carried its last heartbeat. If this node has no such connection, all
//! other nodes are probed concurrently and the first that has one delivers the request. So it is delivered once,
//! although clients connect to several nodes. None of this is replicated: an absent client may connect a moment later,
//! and the caller decides whether to retry.
//!
//! Invariant: each connection bounds the number and size of queued requests, the number of pending responses and the
//! time to wait for each ([`flotilla_connected_clients::pending_responses`]).

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flotilla_access::{Access, Action, AuthenticatedUser, Resource};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::calls::{ClientAction, ClientRequest, PeerCall};
use flotilla_cluster_view::{Broker, calls};
use flotilla_connected_clients::Clients;
use flotilla_connected_clients::connection_table::Connection;
use flotilla_connected_clients::pending_responses::ClientCallError;
use flotilla_errors::{ErrorKind, Failure};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

pub use flotilla_cluster_view::calls::ClientSelector;
pub use flotilla_cluster_view::replies::ClientCallOutcome;

/// How long other nodes may take to report whether they have a client.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra time for the hop between nodes, on top of the client's timeout.
const HOP_MARGIN: Duration = Duration::from_secs(1);

/// Round-robin counter for choosing a producer of a group.
static NEXT_PRODUCER: AtomicUsize = AtomicUsize::new(0);

/// Sends a one-way request to a live producer of a group, in round-robin order. Returns false if there is none.
pub async fn push_to_producer(broker: &Arc<Broker>, producer_group: &str, request: RemotingCommand) -> bool {
    deliver_to_client(
        broker,
        ClientSelector::Producer(producer_group),
        &request.mark_one_way(),
        None,
    )
    .await
        == ClientCallOutcome::Sent
}

/// Sends a one-way request to a client. Returns false if it is not connected to any node.
pub async fn push_to_client(broker: &Arc<Broker>, client_id: &str, request: RemotingCommand) -> bool {
    deliver_to_client(broker, ClientSelector::Client(client_id), &request.mark_one_way(), None).await
        == ClientCallOutcome::Sent
}

/// Like [`push_to_client`], for a member of a consumer group. Members of other groups may have the same client id.
pub async fn push_to_member(
    broker: &Arc<Broker>,
    consumer_group: &str,
    client_id: &str,
    request: RemotingCommand,
) -> bool {
    let recipient = ClientSelector::Member(consumer_group, client_id);
    deliver_to_client(broker, recipient, &request.mark_one_way(), None).await == ClientCallOutcome::Sent
}

/// Sends a request to a member of a consumer group and waits for the response.
pub async fn call_client(
    broker: &Arc<Broker>,
    consumer_group: &str,
    client_id: &str,
    request: RemotingCommand,
    timeout: Duration,
) -> Result<RemotingCommand, Failure> {
    let recipient = ClientSelector::Member(consumer_group, client_id);
    let fail = |kind, text: &str| {
        let remark = format!("The Consumer <{consumer_group}> <{client_id}> {text}");
        Err(Failure::new(kind, remark))
    };
    match deliver_to_client(broker, recipient, &request, Some(timeout)).await {
        ClientCallOutcome::Responded(response) => Ok(response),
        ClientCallOutcome::Absent => fail(ErrorKind::Rejected, "not online"),
        ClientCallOutcome::Busy => fail(ErrorKind::Overloaded, "has too many pending requests"),
        ClientCallOutcome::Sent | ClientCallOutcome::TimedOut => {
            fail(ErrorKind::ConsumerTimeout, "did not respond in time")
        }
    }
}

/// Delivers a request to a client on any node. With `wait`, waits that long for the response.
pub async fn deliver_to_client(
    broker: &Arc<Broker>,
    client: ClientSelector<'_>,
    request: &RemotingCommand,
    wait: Option<Duration>,
) -> ClientCallOutcome {
    let here = deliver_locally(broker, client, request, wait).await;
    if here != ClientCallOutcome::Absent {
        return here;
    }
    let nodes = calls::other_live_nodes(&broker.peers);
    let action = ClientAction::Probe;
    let probe = PeerCall::ToClient(ClientRequest { client, action });
    let deadline = (Instant::now() + PEER_TIMEOUT).into_std();
    let mut probes: FuturesUnordered<_> = nodes
        .iter()
        .map(|node| {
            let pending = calls::call_node(broker, node, &probe, deadline);
            async move {
                let is_there = ClientCallOutcome::decode(pending.await.ok()?) == Some(ClientCallOutcome::Sent);
                is_there.then_some(node)
            }
        })
        .collect();
    while let Some(has) = probes.next().await {
        let Some(node) = has else { continue };
        let outcome = deliver_via(broker, node, client, request, wait).await;
        // The client may have disconnected from that node since the probe.
        if outcome != ClientCallOutcome::Absent {
            return outcome;
        }
    }
    ClientCallOutcome::Absent
}

async fn deliver_via(
    broker: &Broker,
    node: &str,
    client: ClientSelector<'_>,
    request: &RemotingCommand,
    wait: Option<Duration>,
) -> ClientCallOutcome {
    let request = Cow::Borrowed(request);
    let action = match wait {
        Some(limit) => ClientAction::Call(request, limit),
        None => ClientAction::Push(request),
    };
    let call = PeerCall::ToClient(ClientRequest { client, action });
    let deadline = Instant::now() + wait.unwrap_or(PEER_TIMEOUT) + HOP_MARGIN;
    match calls::call_node(broker, node, &call, deadline.into_std()).await {
        Ok(response) => ClientCallOutcome::decode(response).unwrap_or(ClientCallOutcome::TimedOut),
        Err(error) if flotilla_transport::peer::surely_not_sent(&error) => ClientCallOutcome::Absent,
        // The client may have received the request.
        Err(_) => ClientCallOutcome::TimedOut,
    }
}

/// Delivers a request to a client of this node.
async fn deliver_locally(
    broker: &Broker,
    recipient: ClientSelector<'_>,
    request: &RemotingCommand,
    wait: Option<Duration>,
) -> ClientCallOutcome {
    let mut connections = connected(&broker.clients, recipient);
    connections.retain(|connection| is_authorized(&broker.access, connection, request));
    if connections.is_empty() {
        return ClientCallOutcome::Absent;
    }
    if matches!(recipient, ClientSelector::Producer(_)) {
        let first = NEXT_PRODUCER.fetch_add(1, Ordering::Relaxed) % connections.len();
        connections.rotate_left(first);
    }
    for connection in connections {
        let Some(limit) = wait else {
            match connection.push(request.clone()) {
                true => return ClientCallOutcome::Sent,
                false => continue,
            }
        };
        match connection.call(request.clone(), limit).await {
            Ok(response) => return ClientCallOutcome::Responded(response),
            Err(ClientCallError::NotSent) => {}
            // The client may reconnect to another node and respond there.
            Err(ClientCallError::Disconnected) => return ClientCallOutcome::Absent,
            Err(ClientCallError::TimedOut) => return ClientCallOutcome::TimedOut,
        }
    }
    ClientCallOutcome::Busy
}

/// Returns whether a connection may receive the request. A transaction check contains the message, and any client can
/// claim to be a producer.
fn is_authorized(access: &Access, connection: &Connection, request: &RemotingCommand) -> bool {
    if request.code != codes::CHECK_TRANSACTION_STATE || !access.is_enabled() {
        return true;
    }
    let topic = request.fields.get("topic").unwrap_or_default();
    let user = connection.user.lock().clone();
    user.is_some_and(|name| {
        let caller = AuthenticatedUser {
            name,
            is_super: false,
            address: connection.peer.ip(),
        };
        access.preview(&caller, &[Action::Pub], Resource::Topic(topic)).is_ok()
    })
}

fn connected(clients: &Clients, recipient: ClientSelector<'_>) -> Vec<Arc<Connection>> {
    let table = &clients.connections;
    match recipient {
        ClientSelector::Producer(group) => table.find_connections(|client| client.producer_groups.contains(group)),
        ClientSelector::Client(client_id) => table.find_client_connection(client_id, |_| true).into_iter().collect(),
        ClientSelector::Member(group, client_id) => {
            let member = table.find_client_connection(client_id, |client| client.consumer_groups.contains(group));
            member.into_iter().collect()
        }
    }
}

/// Serves a probe or delivery that [`deliver_to_client`] sent from another node.
pub async fn serve(broker: &Arc<Broker>, call: ClientRequest<'_>) -> ClientCallOutcome {
    match call.action {
        ClientAction::Probe if connected(&broker.clients, call.client).is_empty() => ClientCallOutcome::Absent,
        ClientAction::Probe => ClientCallOutcome::Sent,
        ClientAction::Push(request) => deliver_locally(broker, call.client, &request, None).await,
        ClientAction::Call(request, limit) => deliver_locally(broker, call.client, &request, Some(limit)).await,
    }
}
