//! Tracks this node's gRPC clients: their settings and their telemetry streams.
//!
//! A client may have several streams to one node, plus other calls that only carry its id. Each stream is registered as
//! a connection in the same table as remoting clients (`clients/connection_table.rs`), so that a request for a client
//! finds it regardless of protocol.
//!
//! Invariants: a client is known exactly while it has a stream here, and belongs to the user of its first stream. A
//! client that keeps calling after its last stream ended is remembered.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::HeartbeatData;
use flotilla_connected_clients::connection_table::Connection;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Default for clients that do not report their request timeout.
pub(super) const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a call waits for its client's settings to arrive on a stream.
const SETTINGS_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long after its last call a client without a stream is remembered, and how many such clients are.
const DEPARTED_TTL: Duration = Duration::from_secs(120);
const DEPARTED_MAX: usize = 1_024;

/// A client that has sent its settings, or a consumer that only sends heartbeats (`streamless.rs`).
#[derive(Clone, Debug)]
pub(super) struct GrpcClient {
    /// `None` if authentication is disabled.
    pub(super) user: Option<Arc<str>>,
    /// Its groups and subscriptions, in the form of a remoting heartbeat.
    pub(super) heartbeat: Arc<HeartbeatData>,
    /// Its request timeout, not counting long polling.
    pub(super) request_timeout: Duration,
    /// The stream on which it last sent settings.
    pub(super) stream: Arc<Connection>,
}

#[derive(Debug)]
struct ClientEntry {
    user: Option<Arc<str>>,
    heartbeat: Arc<HeartbeatData>,
    request_timeout: Duration,
    streams: Vec<Arc<Connection>>,
}

#[derive(Debug, Default)]
pub(super) struct KnownClients {
    by_id: Mutex<HashMap<String, ClientEntry>>,
    /// The most recently departed clients, and when each was last seen.
    departed: Mutex<VecDeque<(Instant, String)>>,
    registered: Notify,
}

impl KnownClients {
    /// Registers a client's settings. Returns false and changes nothing if the client belongs to another user than this
    /// stream.
    #[must_use]
    pub(super) fn register(
        &self,
        stream: &Arc<Connection>,
        heartbeat: Arc<HeartbeatData>,
        request_timeout: Duration,
    ) -> bool {
        let user = stream.user.lock().clone();
        let mut by_id = self.by_id.lock();
        let known = by_id.entry(heartbeat.client_id.clone()).or_insert_with(|| ClientEntry {
            user: user.clone(),
            heartbeat: heartbeat.clone(),
            request_timeout,
            streams: Vec::new(),
        });
        if known.user != user {
            return false;
        }
        known.heartbeat = heartbeat;
        known.request_timeout = request_timeout;
        known.streams.retain(|other| other.id != stream.id);
        known.streams.push(stream.clone());
        drop(by_id);
        self.registered.notify_waiters();
        true
    }

    /// Removes a stream that has ended.
    pub(super) fn remove_stream(&self, client_id: &str, stream: &Connection) {
        let mut by_id = self.by_id.lock();
        if let Some(known) = by_id.get_mut(client_id) {
            known.streams.retain(|other| other.id != stream.id);
            if known.streams.is_empty() {
                by_id.remove(client_id);
                remember(&mut self.departed.lock(), client_id);
            }
        }
    }

    /// Returns whether a client without a stream had one recently, and refreshes its entry. Some clients close their
    /// stream immediately, or before they notify of their termination.
    pub(super) fn is_remembered(&self, client_id: &str) -> bool {
        let mut left = self.departed.lock();
        let mut last = left.iter().take_while(|(at, _)| at.elapsed() < DEPARTED_TTL);
        let Some(index) = last.position(|(_, left)| left == client_id) else {
            return false;
        };
        left.remove(index);
        remember(&mut left, client_id);
        true
    }

    pub(super) fn get(&self, client_id: &str) -> Option<GrpcClient> {
        let by_id = self.by_id.lock();
        let known = by_id.get(client_id)?;
        Some(GrpcClient {
            user: known.user.clone(),
            heartbeat: known.heartbeat.clone(),
            request_timeout: known.request_timeout,
            stream: known.streams.last()?.clone(),
        })
    }

    /// Like [`Self::get`], but waits briefly, because some clients call before their settings have arrived.
    pub(super) async fn wait_for(&self, client_id: &str) -> Option<GrpcClient> {
        let wait_for = async {
            loop {
                let registered = self.registered.notified();
                if let Some(client) = self.get(client_id) {
                    return client;
                }
                registered.await;
            }
        };
        timeout(SETTINGS_WAIT_MAX, wait_for).await.ok()
    }
}

/// Inserts a client as the most recent one.
fn remember(left: &mut VecDeque<(Instant, String)>, client_id: &str) {
    left.truncate(DEPARTED_MAX - 1);
    left.push_front((Instant::now(), client_id.to_owned()));
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use flotilla_connected_clients::connection_table::ConnectionTable;

    use super::*;

    fn heartbeat(client_id: &str) -> Arc<HeartbeatData> {
        Arc::new(HeartbeatData {
            client_id: client_id.to_owned(),
            ..HeartbeatData::default()
        })
    }

    #[tokio::test]
    async fn a_client_is_known_while_it_has_a_stream() {
        let table = ConnectionTable::new(10);
        let stream = || table.admit(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 1)).unwrap().0;
        let (one, other) = (stream(), stream());
        let known = KnownClients::default();
        let comes = async { assert!(known.register(&one, heartbeat("c"), SETTINGS_WAIT_MAX)) };
        let (found, ()) = tokio::join!(known.wait_for("c"), comes);
        assert_eq!(found.unwrap().stream.id, one.id);
        let foreign = stream();
        *foreign.user.lock() = Some("bob".into());
        assert!(!known.register(&foreign, heartbeat("c"), SETTINGS_WAIT_MAX));
        assert_eq!(known.get("c").unwrap().stream.id, one.id);
        assert!(known.register(&other, heartbeat("c"), SETTINGS_WAIT_MAX));
        known.remove_stream("c", &other);
        assert_eq!(known.get("c").unwrap().stream.id, one.id);
        assert!(!known.is_remembered("c"));
        known.remove_stream("c", &one);
        assert!(known.get("c").is_none() && known.is_remembered("c"));
    }
}
