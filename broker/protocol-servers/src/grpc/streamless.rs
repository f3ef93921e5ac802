//! Tracks consumers that send heartbeats to this node without a telemetry stream.
//!
//! The C# client never reopens a stream that broke, and the Rust client closes all but its first. Such a consumer gets an
//! entry in the connection table in place of the stream. It thus stays a member of its consumer group and keeps its
//! unacknowledged messages until its heartbeats stop.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::grpc::Code;
use flotilla_api::remoting::bodies::HeartbeatData;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_connected_clients::connection_table::Connection;
use flotilla_leader_requests::members::membership;
use flotilla_process::tasks::stopped;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::error::GrpcError;
use super::known_clients::{DEFAULT_REQUEST_TIMEOUT, GrpcClient};
use super::{CallContext, GrpcServer, client_commands};

/// How long a heartbeat keeps its client alive. The Rust client sends one every 30 s, the others every 10 s.
const SILENT_MAX: Duration = Duration::from_secs(40);

/// Each client and the time at which it expires. Bounded by the connection table.
#[derive(Debug, Default)]
pub(super) struct StreamlessClients(Mutex<HashMap<String, (GrpcClient, Instant)>>);

impl StreamlessClients {
    pub(super) fn get(&self, client_id: &str) -> Option<GrpcClient> {
        self.0.lock().get(client_id).map(|(client, _)| client.clone())
    }

    /// Removes a client that has expired. Otherwise returns when it will.
    fn remove_if_expired(&self, client_id: &str) -> Option<Instant> {
        let mut by_id = self.0.lock();
        let expires = by_id.get(client_id)?.1;
        if expires > Instant::now() {
            return Some(expires);
        }
        by_id.remove(client_id);
        None
    }
}

/// Records a heartbeat and returns its client. A client that belongs to another user is returned unchanged.
pub(super) fn record_heartbeat(call: &CallContext, heartbeat: HeartbeatData) -> Result<GrpcClient, GrpcError> {
    let CallContext { server, caller, .. } = call;
    let (heartbeat, expires) = (Arc::new(heartbeat), Instant::now() + SILENT_MAX);
    let mut by_id = server.streamless.0.lock();
    if let Some((client, old_expiry)) = by_id.get_mut(&caller.client_id) {
        if client.user.as_deref() == call.user() {
            client.heartbeat = heartbeat;
            *old_expiry = expires;
        }
        return Ok(client.clone());
    }
    let admitted = server.broker.clients.connections.admit_stream(caller.address);
    let (stream, pushes) =
        admitted.ok_or_else(|| GrpcError::new(Code::TooManyRequests, "too many clients on this node"))?;
    let user: Option<Arc<str>> = call.user().map(Arc::from);
    stream.user.lock().clone_from(&user);
    let client = GrpcClient {
        user,
        heartbeat,
        request_timeout: DEFAULT_REQUEST_TIMEOUT,
        stream: stream.clone(),
    };
    by_id.insert(caller.client_id.clone(), (client.clone(), expires));
    tokio::spawn(serve(server.clone(), caller.client_id.clone(), stream, pushes));
    Ok(client)
}

/// Responds to the node's requests on behalf of a client, and removes the client when it expires.
async fn serve(
    server: Arc<GrpcServer>,
    client_id: String,
    connection: Arc<Connection>,
    mut pushes: mpsc::Receiver<Box<RemotingCommand>>,
) {
    let mut closed = server.closed.clone();
    while let Some(expires) = server.streamless.remove_if_expired(&client_id) {
        tokio::select! {
            Some(push) = pushes.recv() => {
                connection.push_dequeued(&push);
                if let Some(response) = client_commands::respond_without_stream(&push) {
                    connection.pending_responses.complete(response);
                }
            }
            () = sleep_until(expires) => {}
            // At shutdown the client stays a member and moves to another node.
            () = stopped(&mut closed) => return,
        }
    }
    let departed = server.broker.clients.connections.remove(connection.id);
    membership::clients_departed(&server.broker, departed);
}
