//! Tracks this node's client connections and the clients that sent heartbeats over them.
//!
//! The table is local and not replicated. Replicated membership (`state/`) records which clients belong to a consumer
//! group; this table records which connection reaches a client, and whether the client is still alive here. It is lost
//! on restart and rebuilt from heartbeats.
//!
//! Invariants: every table is bounded; a connection is in the table exactly while its task runs.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flotilla_api::remoting::bodies::ConsumeType;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_state::Subscription;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};

use crate::known_topics::KnownTopics;
use crate::lanes::Lanes;
use crate::pending_redirects::PendingRedirects;
use crate::pending_responses::{ClientCallError, PendingResponses};
use crate::resubscriptions::{Resubscriptions, SubscriptionChange, Subscriptions};

/// Maximum concurrent log reads per connection.
pub const READS_PER_CONNECTION_MAX: u32 = 4;
/// Maximum client ids per connection. Client instances of one process do not share a connection.
pub const CLIENTS_PER_CONNECTION_MAX: usize = 256;

/// Maximum server-initiated requests queued for one connection. Further ones are not sent.
pub const PUSHES_WAITING_MAX: usize = 64;
/// Maximum body bytes of those queued requests. The first request may exceed this.
pub const PUSH_BYTES_WAITING_MAX: usize = 8 * 1024 * 1024;

/// A client without a heartbeat for this long counts as dead on this node, even if its connection is open.
pub const CLIENT_SILENT_MAX: Duration = Duration::from_secs(120);

/// The state of an accepted connection that is shared with the rest of the node.
#[derive(Debug)]
pub struct Connection {
    /// Unique within this process.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// Number of long polls on this connection. They do not count as requests in flight.
    pub parked: AtomicUsize,
    /// This connection's home node (`route.rs`), chosen once.
    pub home: Mutex<Option<String>>,
    /// The user of the last heartbeat on this connection, if authentication is enabled.
    pub user: Mutex<Option<Arc<str>>>,
    /// Offset updates in flight hold this lock shared. An offset query takes it exclusively, and so waits for earlier
    /// updates: clients send one-way updates and read them back immediately.
    pub offset_updates: tokio::sync::RwLock<()>,
    /// Keeps this connection's sends in order.
    pub lanes: Lanes,
    /// Number of received sends that are not in a lane yet. Later sends must not overtake them.
    pub sends_to_begin: AtomicUsize,
    /// The topic ids that this client's offsets refer to.
    pub known_topics: KnownTopics,
    /// The offset resets that this connection's next pulls must report.
    pub redirects: PendingRedirects,
    /// Notified whenever a client on this connection changes a subscription, or gets a redirect.
    pub resubscribed: watch::Sender<()>,
    /// Limits concurrent log reads.
    reads: Semaphore,
    /// Server-initiated requests that await the client's response.
    pub pending_responses: PendingResponses,
    pushes: PushChannel,
    push_bytes: AtomicUsize,
    next_number: AtomicI32,
}

/// The channel for server-initiated requests to a client.
#[derive(Debug)]
enum PushChannel {
    Connection(mpsc::Sender<RemotingCommand>),
    /// One of several streams on a connection that is counted by a [`SocketGuard`]. A channel preallocates 32 slots, so
    /// requests are boxed to save memory.
    Stream(mpsc::Sender<Box<RemotingCommand>>),
}

impl PushChannel {
    fn is_stream(&self) -> bool {
        matches!(self, Self::Stream(_))
    }

    fn send(&self, request: RemotingCommand) -> bool {
        match self {
            Self::Connection(pushes) => pushes.try_send(request).is_ok(),
            Self::Stream(pushes) => pushes.try_send(Box::new(request)).is_ok(),
        }
    }
}

impl Connection {
    /// Returns whether this is the stream of a gRPC client.
    pub fn is_grpc(&self) -> bool {
        self.pushes.is_stream()
    }

    /// Queues a request to the client under a new request number. Returns false if the queue is full.
    pub fn push(&self, mut request: RemotingCommand) -> bool {
        request.opaque = self.next_number();
        self.push_numbered(request)
    }

    /// Sends a request to the client and waits for its response.
    pub async fn call(
        &self,
        mut request: RemotingCommand,
        limit: Duration,
    ) -> Result<RemotingCommand, ClientCallError> {
        let number = self.next_number();
        request.opaque = number;
        self.pending_responses
            .call(number, || self.push_numbered(request), limit)
            .await
    }

    fn next_number(&self) -> i32 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    fn push_numbered(&self, request: RemotingCommand) -> bool {
        let bytes = request.body.len();
        let before = self.push_bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = before == 0 || before + bytes <= PUSH_BYTES_WAITING_MAX;
        let sent = fits && self.pushes.send(request);
        if !sent {
            self.push_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        sent
    }

    /// Records that a request has left the queue.
    pub fn push_dequeued(&self, request: &RemotingCommand) {
        self.push_bytes.fetch_sub(request.body.len(), Ordering::Relaxed);
    }

    /// Waits for a turn to read messages. With `alone`, waits until no other request is reading.
    pub async fn read_turn(&self, alone: bool) -> SemaphorePermit<'_> {
        let turns = if alone { READS_PER_CONNECTION_MAX } else { 1 };
        self.reads.acquire_many(turns).await.expect("never closed")
    }

    /// Counts a request of this connection as a long poll until the guard is dropped.
    pub fn parked(self: &Arc<Self>) -> ParkedRequest {
        self.parked.fetch_add(1, Ordering::Relaxed);
        ParkedRequest(Arc::clone(self))
    }
}

/// See [`Connection::parked`].
#[derive(Debug)]
pub struct ParkedRequest(Arc<Connection>);

impl Drop for ParkedRequest {
    fn drop(&mut self) {
        self.0.parked.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The client information in one heartbeat.
#[derive(Clone, Debug)]
pub struct SeenClient {
    /// The client's id.
    pub client_id: String,
    /// Language code from the request header.
    pub language: u8,
    /// Version number from the request header.
    pub version: i32,
    /// Consumer groups it listed.
    pub consumer_groups: BTreeSet<String>,
    /// How it consumes, for each of `consumer_groups`.
    pub consume_types: BTreeMap<String, ConsumeType>,
    /// Producer groups it listed.
    pub producer_groups: BTreeSet<String>,
    /// Subscriptions by consumer group, or `None` if this heartbeat omitted them.
    pub subscriptions: Option<Subscriptions>,
}

/// A client's subscription to one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSubscription {
    /// The current subscription.
    pub subscription: Subscription,
    /// Its last change, if any.
    pub changed: Option<SubscriptionChange>,
}

/// A connected producer, as reported to admin tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectedProducer {
    /// The client's id.
    pub client_id: String,
    /// The client's address.
    pub peer: SocketAddr,
    /// Language code.
    pub language: u8,
    /// Version number.
    pub version: i32,
}

/// One connection of a member of a consumer group.
#[derive(Debug)]
pub struct MemberConnection {
    /// The client's id.
    pub client_id: String,
    /// Language code.
    pub language: u8,
    pub connection: Arc<Connection>,
}

/// A client whose last connection to this node closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DepartedClient {
    /// The client's id.
    pub client_id: String,
    /// The consumer groups it was in.
    pub consumer_groups: BTreeSet<String>,
}

#[derive(Debug)]
struct ClientEntry {
    seen: SeenClient,
    resubscriptions: Resubscriptions,
    last_heartbeat: Instant,
    /// The connections that carried its heartbeats, most recent last.
    connections: Vec<Arc<Connection>>,
}

#[derive(Debug, Default)]
struct ConnectionIndex {
    next_id: u64,
    /// Number of open client connections of any protocol.
    sockets: usize,
    connections: HashMap<u64, (Arc<Connection>, BTreeSet<String>)>,
    clients: BTreeMap<String, ClientEntry>,
}

/// All client connections of a node.
#[derive(Debug)]
pub struct ConnectionTable {
    since: Instant,
    connections_max: usize,
    tables: Mutex<ConnectionIndex>,
}

impl ConnectionTable {
    /// Creates a table for at most `connections_max` connections over all ports.
    pub fn new(connections_max: usize) -> Self {
        Self {
            since: Instant::now(),
            connections_max,
            tables: Mutex::default(),
        }
    }

    /// Returns how long this node has been accepting clients.
    pub fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Registers a new connection, or returns `None` at the limit. The receiver yields the requests to send to the
    /// client.
    pub fn admit(&self, peer: SocketAddr) -> Option<(Arc<Connection>, mpsc::Receiver<RemotingCommand>)> {
        let (pushes, receiver) = mpsc::channel(PUSHES_WAITING_MAX);
        Some((self.register(peer, PushChannel::Connection(pushes))?, receiver))
    }

    /// Like [`Self::admit`], for one of the streams on a connection that is counted by a [`SocketGuard`].
    pub fn admit_stream(&self, peer: SocketAddr) -> Option<(Arc<Connection>, mpsc::Receiver<Box<RemotingCommand>>)> {
        let (pushes, receiver) = mpsc::channel(PUSHES_WAITING_MAX);
        Some((self.register(peer, PushChannel::Stream(pushes))?, receiver))
    }

    /// Counts a connection that carries streams, or returns `None` at the limit.
    pub fn admit_socket(self: &Arc<Self>) -> Option<SocketGuard> {
        let mut tables = self.tables.lock();
        if tables.sockets >= self.connections_max {
            return None;
        }
        tables.sockets += 1;
        Some(SocketGuard(Arc::clone(self)))
    }

    fn register(&self, peer: SocketAddr, pushes: PushChannel) -> Option<Arc<Connection>> {
        let mut tables = self.tables.lock();
        let is_stream = pushes.is_stream();
        let count = if is_stream {
            tables.connections.len()
        } else {
            tables.sockets
        };
        if count >= self.connections_max {
            return None;
        }
        tables.sockets += usize::from(!is_stream);
        let id = tables.next_id;
        tables.next_id += 1;
        let connection = Arc::new(Connection {
            id,
            peer,
            parked: AtomicUsize::new(0),
            home: Mutex::new(None),
            user: Mutex::new(None),
            offset_updates: tokio::sync::RwLock::new(()),
            lanes: Lanes::default(),
            sends_to_begin: AtomicUsize::new(0),
            known_topics: KnownTopics::default(),
            redirects: PendingRedirects::default(),
            resubscribed: watch::Sender::new(()),
            reads: Semaphore::new(READS_PER_CONNECTION_MAX as usize),
            pending_responses: PendingResponses::default(),
            pushes,
            push_bytes: AtomicUsize::new(0),
            next_number: AtomicI32::new(1),
        });
        tables
            .connections
            .insert(id, (Arc::clone(&connection), BTreeSet::new()));
        Some(connection)
    }

    /// Removes a closed connection. Returns the clients that have no other connection to this node.
    pub fn remove(&self, id: u64) -> Vec<DepartedClient> {
        let mut tables = self.tables.lock();
        let Some((connection, client_ids)) = tables.connections.remove(&id) else {
            return Vec::new();
        };
        tables.sockets -= usize::from(!connection.pushes.is_stream());
        connection.pending_responses.close();
        let mut departed = Vec::new();
        for client_id in client_ids {
            let Some(client) = tables.clients.get_mut(&client_id) else {
                continue;
            };
            client.connections.retain(|connection| connection.id != id);
            if client.connections.is_empty()
                && let Some(client) = tables.clients.remove(&client_id)
            {
                departed.push(DepartedClient {
                    client_id,
                    consumer_groups: client.seen.consumer_groups,
                });
            }
        }
        departed
    }

    /// Records a heartbeat and returns whether this connection has announced the client before. Returns `None` if the
    /// connection is closed or has announced too many clients.
    pub fn heartbeat(&self, connection: &Arc<Connection>, seen: SeenClient) -> Option<bool> {
        let mut tables = self.tables.lock();
        let (_, client_ids) = tables.connections.get_mut(&connection.id)?;
        if client_ids.len() >= CLIENTS_PER_CONNECTION_MAX && !client_ids.contains(&seen.client_id) {
            return None;
        }
        let known = !client_ids.insert(seen.client_id.clone());
        let now = Instant::now();
        let Some(client) = tables.clients.get_mut(&seen.client_id) else {
            let client = ClientEntry {
                seen,
                resubscriptions: Resubscriptions::default(),
                last_heartbeat: now,
                connections: vec![Arc::clone(connection)],
            };
            tables.clients.insert(client.seen.client_id.clone(), client);
            return Some(known);
        };
        client.connections.retain(|known| known.id != connection.id);
        client.connections.push(Arc::clone(connection));
        let before = client.seen.subscriptions.take();
        client.seen = seen;
        if let (Some(before), Some(after)) = (&before, &client.seen.subscriptions)
            && client.resubscriptions.record_changes(before, after)
        {
            for connection in &client.connections {
                connection.resubscribed.send_replace(());
            }
        }
        client.seen.subscriptions = client.seen.subscriptions.take().or(before);
        client.last_heartbeat = now;
        Some(known)
    }

    /// Removes a client from a producer group, a consumer group, or both.
    pub fn unregister(&self, client_id: &str, producer_group: Option<&str>, consumer_group: Option<&str>) {
        let mut tables = self.tables.lock();
        if let Some(client) = tables.clients.get_mut(client_id) {
            if let Some(group) = producer_group {
                client.seen.producer_groups.remove(group);
            }
            if let Some(group) = consumer_group {
                client.seen.consumer_groups.remove(group);
            }
        }
    }

    /// Returns whether a client is alive here and its last heartbeat listed this consumer group.
    pub fn announces(&self, client_id: &str, consumer_group: &str) -> bool {
        self.find_client_connection(client_id, |client| client.consumer_groups.contains(consumer_group))
            .is_some()
    }

    /// Returns a consumer group's newest subscription to a topic, among the clients of this node.
    pub fn subscription(&self, consumer_group: &str, topic: &str) -> Option<Subscription> {
        let tables = self.tables.lock();
        tables
            .clients
            .values()
            .filter_map(|client| client.subscription(consumer_group, topic))
            .max_by_key(|subscription| subscription.version)
            .cloned()
    }

    /// Returns the subscription to a topic of the consumer on this connection. Returns `None` if several match, because
    /// clients that share a connection cannot be distinguished.
    pub fn client_subscription(
        &self,
        connection: &Connection,
        consumer_group: &str,
        topic: &str,
    ) -> Option<ClientSubscription> {
        let tables = self.tables.lock();
        let (_, client_ids) = tables.connections.get(&connection.id)?;
        let mut matches = client_ids.iter().filter_map(|client_id| {
            let client = tables.clients.get(client_id)?;
            Some((client, client.subscription(consumer_group, topic)?))
        });
        let (client, subscription) = matches.next()?;
        matches.next().is_none().then(|| ClientSubscription {
            subscription: subscription.clone(),
            changed: client.resubscriptions.get(consumer_group, topic),
        })
    }

    /// Returns the (client id, consumer group) pairs that are alive here.
    pub fn alive_members(&self) -> Vec<(String, String)> {
        let tables = self.tables.lock();
        let alive = tables.clients.values().filter(|client| client.is_alive());
        alive
            .flat_map(|client| {
                let groups = client.seen.consumer_groups.iter();
                groups.map(|group| (client.seen.client_id.clone(), group.clone()))
            })
            .collect()
    }

    /// Returns one connection for each client of a consumer group.
    pub fn consumers_of(&self, consumer_group: &str) -> Vec<Arc<Connection>> {
        let tables = self.tables.lock();
        let members = tables
            .clients
            .values()
            .filter(|client| client.seen.consumer_groups.contains(consumer_group));
        members.filter_map(ClientEntry::latest_connection).collect()
    }

    /// Returns those of the connections `ids` on which a remoting client has announced itself as a member of this group.
    pub fn remoting_members(&self, consumer_group: &str, ids: &HashSet<u64>) -> Vec<MemberConnection> {
        let tables = self.tables.lock();
        let connections = ids.iter().filter_map(|id| tables.connections.get(id));
        let mut members = Vec::new();
        for (connection, client_ids) in connections.filter(|(connection, _)| !connection.is_grpc()) {
            let clients = client_ids.iter().filter_map(|client_id| tables.clients.get(client_id));
            let clients = clients.filter(|client| client.seen.consumer_groups.contains(consumer_group));
            members.extend(clients.map(|client| MemberConnection {
                client_id: client.seen.client_id.clone(),
                language: client.seen.language,
                connection: Arc::clone(connection),
            }));
        }
        members
    }

    /// Returns a connection for each live client that `wanted` selects, ordered by client id.
    pub fn find_connections(&self, wanted: impl Fn(&SeenClient) -> bool) -> Vec<Arc<Connection>> {
        let tables = self.tables.lock();
        let alive = tables.clients.values().filter(|client| client.is_alive());
        alive
            .filter(|client| wanted(&client.seen))
            .filter_map(ClientEntry::latest_connection)
            .collect()
    }

    /// Returns the connection of this client, if it is alive here and `wanted` selects it.
    pub fn find_client_connection(
        &self,
        client_id: &str,
        wanted: impl Fn(&SeenClient) -> bool,
    ) -> Option<Arc<Connection>> {
        let tables = self.tables.lock();
        let client = tables.clients.get(client_id).filter(|client| client.is_alive())?;
        wanted(&client.seen).then(|| client.latest_connection())?
    }

    /// Returns the address of a client, if it is connected here.
    pub fn address_of(&self, client_id: &str) -> Option<SocketAddr> {
        let tables = self.tables.lock();
        Some(tables.clients.get(client_id)?.connections.last()?.peer)
    }

    /// Returns the producers of a group that are connected here.
    pub fn producers_of(&self, producer_group: &str) -> Vec<ConnectedProducer> {
        let tables = self.tables.lock();
        let members = tables
            .clients
            .values()
            .filter(|client| client.seen.producer_groups.contains(producer_group));
        members
            .filter_map(|client| {
                client.connections.last().map(|connection| ConnectedProducer {
                    client_id: client.seen.client_id.clone(),
                    peer: connection.peer,
                    language: client.seen.language,
                    version: client.seen.version,
                })
            })
            .collect()
    }

    /// Calls `visit` with each client's last heartbeat, its connection, and the age of that heartbeat.
    pub fn for_each_client(&self, mut visit: impl FnMut(&SeenClient, &Connection, Duration)) {
        let tables = self.tables.lock();
        for client in tables.clients.values() {
            if let Some(connection) = client.connections.last() {
                visit(&client.seen, connection, client.last_heartbeat.elapsed());
            }
        }
    }

    /// Returns the ids of all open connections.
    pub fn open_ids(&self) -> HashSet<u64> {
        self.tables.lock().connections.keys().copied().collect()
    }

    /// Returns the number of connections.
    pub fn len(&self) -> usize {
        self.tables.lock().sockets
    }

    /// Returns true if there are no connections.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Counts a connection that carries streams until dropped.
#[derive(Debug)]
pub struct SocketGuard(Arc<ConnectionTable>);

impl Drop for SocketGuard {
    fn drop(&mut self) {
        self.0.tables.lock().sockets -= 1;
    }
}

impl ClientEntry {
    /// Returns the connection that carried the last heartbeat. Server-initiated requests use it.
    fn latest_connection(&self) -> Option<Arc<Connection>> {
        self.connections.last().cloned()
    }

    fn subscription(&self, consumer_group: &str, topic: &str) -> Option<&Subscription> {
        let subscriptions = self.seen.subscriptions.as_ref()?.get(consumer_group)?;
        subscriptions.iter().find(|subscription| subscription.topic == topic)
    }

    fn is_alive(&self) -> bool {
        !self.connections.is_empty() && self.last_heartbeat.elapsed() < CLIENT_SILENT_MAX
    }
}

#[cfg(test)]
mod tests;
