//! Sends the Raft RPCs of a leader or candidate to one peer.
//!
//! A connection is opened on first use and after every failure, which resolves the node's name again and so finds a
//! changed address. Append requests (`pipeline.rs`) and heartbeats (`heartbeats.rs`) use separate connections.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, OptionalSend};
use parking_lot::Mutex;

use crate::commit_log::CommitLog;
use crate::disk::Disk;
use crate::network::codec::{self, RaftResponse};
use crate::network::files;
use crate::network::heartbeats::HeartbeatConnection;
use crate::network::pipeline::{
    self, AppendOutcome, Connection, Followers, decode_appended, network_error, unreachable,
};
use crate::network::quiet::HeartbeatGate;
use crate::network::response_timeout::ResponseTimeout;
use crate::network::version;
use crate::snapshot::SnapshotFiles;
use crate::transport::{CONNECT_MAX, FrameReceiver, FrameSender, Purpose, Transport};
use crate::type_config::{RaftNode, Types};

/// A candidate waits this many election timeouts for a vote. The voter must fsync first, and a late vote still counts.
const VOTE_TIMEOUTS: u32 = 8;
/// How often a leader probes an unreachable replica that needs a snapshot.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Creates the Raft clients of one replica.
pub struct RaftClientFactory<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> {
    transport: T,
    disk: D,
    log: CommitLog<D>,
    heartbeat: Duration,
    followers: Arc<Followers<Rt, R>>,
    quiet: Arc<HeartbeatGate<Rt>>,
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> RaftClientFactory<Rt, D, T, R> {
    /// Connects through `transport`, sends snapshots of `log` from `disk`. Heartbeats are due every `heartbeat`.
    pub fn new(
        transport: T,
        (disk, log): (D, CommitLog<D>),
        heartbeat: Duration,
        followers: Arc<Followers<Rt, R>>,
        quiet: Arc<HeartbeatGate<Rt>>,
    ) -> Self {
        Self {
            transport,
            disk,
            log,
            heartbeat,
            followers,
            quiet,
        }
    }

    fn client(&self, replica: u64, node: &RaftNode, purpose: Purpose) -> RaftClient<Rt, D, T, R> {
        RaftClient {
            transport: self.transport.clone(),
            disk: self.disk.clone(),
            log: self.log.clone(),
            replica,
            node: node.node.clone(),
            purpose,
            idle: Arc::new(Mutex::new(None)),
            timeout: Arc::default(),
            heartbeat: self.heartbeat,
            heartbeats: HeartbeatConnection::default(),
            followers: self.followers.clone(),
            quiet: self.quiet.clone(),
        }
    }
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> RaftNetworkFactory<Types<Rt, R>>
    for RaftClientFactory<Rt, D, T, R>
{
    type Network = RaftClient<Rt, D, T, R>;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> Self::Network {
        self.client(target, node, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> Self::Network {
        self.client(target, node, Purpose::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &RaftNode) -> Self::Network {
        self.client(target, node, Purpose::Files)
    }
}

/// The Raft client for one peer. A stream or request takes the connection and returns it after a clean finish.
pub struct RaftClient<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> {
    transport: T,
    disk: D,
    log: CommitLog<D>,
    replica: u64,
    node: String,
    purpose: Purpose,
    idle: Arc<Mutex<Option<Connection<T>>>>,
    timeout: Arc<Mutex<ResponseTimeout>>,
    heartbeat: Duration,
    heartbeats: HeartbeatConnection,
    followers: Arc<Followers<Rt, R>>,
    quiet: Arc<HeartbeatGate<Rt>>,
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> RaftClient<Rt, D, T, R> {
    async fn connection(&self, purpose: Purpose) -> io::Result<Connection<T>> {
        if purpose == self.purpose
            && let Some(connection) = self.idle.lock().take()
        {
            return Ok(connection);
        }
        self.transport.connect(self.replica, &self.node, purpose).await
    }

    /// Sends one request over a new connection. `limit` is the timeout once connected.
    async fn request(&self, frame: Bytes, limit: Duration) -> Result<RaftResponse<Rt, R>, RPCError<Types<Rt, R>>> {
        let connection = Rt::timeout(CONNECT_MAX, self.connection(Purpose::Control)).await;
        let connection = connection.map_err(|_| network_error("timed out connecting"))?;
        let (mut sender, mut receiver) = connection.map_err(|e| unreachable(&e))?;
        let exchange = async {
            sender.send(&[frame]).await.map_err(|e| unreachable(&e))?;
            let frame = receiver
                .receive()
                .await
                .map_err(|e| unreachable(&e))?
                .ok_or_else(|| network_error("connection closed"))?;
            codec::decode_response(frame).map_err(|error| network_error(&version::frame_error(error).to_string()))
        };
        Rt::timeout(limit, exchange)
            .await
            .map_err(|_| network_error("timed out waiting for a response"))?
    }

    /// Sends heartbeats, waiting for each response until the next heartbeat is due.
    fn send_heartbeats(
        &self,
        beats: impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Send,
    ) -> impl Stream<Item = AppendOutcome<Rt, R>> + Send {
        beats.then(move |request| async move {
            if self.quiet.is_paused() {
                return Err(network_error("heartbeats are paused: the leader has no quorum"));
            }
            let (transport, node, replica) = (self.transport.clone(), self.node.clone(), self.replica);
            let connect = async move { transport.connect(replica, &node, Purpose::Control).await };
            let frame = codec::encode_append(request);
            let response = self.heartbeats.send::<Rt, _, _, _>(frame, self.heartbeat, connect);
            let response = Rt::timeout(self.heartbeat, response).await.ok().flatten();
            decode_appended(response.ok_or_else(|| network_error("no response to heartbeat"))?).0
        })
    }

    async fn vote_request(
        &self,
        request: VoteRequest<Types<Rt, R>>,
        pre: bool,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<Rt, R>>, RPCError<Types<Rt, R>>> {
        let limit = option.hard_ttl() * if pre { 1 } else { VOTE_TIMEOUTS };
        match self.request(codec::encode_vote(&request, pre), limit).await? {
            RaftResponse::Voted(response) => Ok(response),
            RaftResponse::Refused(reason) => Err(network_error(&reason)),
            _ => Err(network_error("unexpected response")),
        }
    }
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, R: Send + Sync + 'static> RaftNetworkV2<Types<Rt, R>>
    for RaftClient<Rt, D, T, R>
{
    type SnapshotData = SnapshotFiles;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<Rt, R>>,
        option: RPCOption,
    ) -> AppendOutcome<Rt, R> {
        let mut responses = self
            .stream_append(Box::pin(stream::once(async { request })), option)
            .await?;
        responses
            .next()
            .await
            .unwrap_or_else(|| Err(network_error("connection closed")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome<Rt, R>>, RPCError<Types<Rt, R>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // The engine's backoff after errors precedes the first request. Connecting earlier would retry without any
            // backoff while the follower is down.
            let mut input = input.peekable();
            if Pin::new(&mut input).peek().await.is_none() {
                return Ok(stream::empty().boxed());
            }
            if self.purpose == Purpose::Control {
                return Ok(self.send_heartbeats(input).boxed());
            }
            let connection = self.connection(self.purpose).await.map_err(|e| unreachable(&e))?;
            Ok(pipeline::start::<Rt, T, R>(
                input,
                connection,
                self.idle.clone(),
                self.timeout.clone(),
                self.followers.clone(),
                self.replica,
            ))
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types<Rt, R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<Rt, R>>, RPCError<Types<Rt, R>>> {
        self.vote_request(request, false, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<Rt, R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<Rt, R>>, RPCError<Types<Rt, R>>> {
        self.vote_request(request, true, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types<Rt, R>>,
        snapshot: SnapshotOf<Types<Rt, R>, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types<Rt, R>>, StreamingError<Types<Rt, R>>> {
        if !snapshot.snapshot.can_be_sent() {
            let error = io::Error::other("failed to build the snapshot");
            return Err(StreamingError::Unreachable(Unreachable::new(&error)));
        }
        let followers = self.followers.clone();
        followers.refills.has_outgoing.store(true, Ordering::Relaxed);
        let transfer = async {
            let unreachable = |error| StreamingError::Unreachable(Unreachable::new(&error));
            let files = snapshot.snapshot.wait_complete().await.map_err(unreachable)?;
            let (sender, receiver) = match self.connection(Purpose::Files).await {
                Ok(connection) => connection,
                Err(error) => {
                    // The engine would retry with a new snapshot, which reads the whole state and blocks trimming meanwhile.
                    drop(files);
                    while self.connection(Purpose::Control).await.is_err() {
                        Rt::sleep(RECONNECT_INTERVAL).await;
                    }
                    return Err(unreachable(error));
                }
            };
            let transfer = followers.refills.hold(self.replica, files.manifest.last.index);
            let sent = files::send_snapshot::<Rt, D>((&self.disk, &self.log), sender, receiver, &vote, files).await;
            let has_refused = matches!(&sent, Err(error) if error.kind() == io::ErrorKind::ConnectionRefused);
            let pause = followers.refills.backoff(self.replica, has_refused);
            match sent {
                Ok(their_vote) => {
                    transfer.installed();
                    Ok(SnapshotResponse::new(their_vote))
                }
                Err(error) => {
                    // A replica that lacks space refuses one snapshot after the other.
                    drop(transfer);
                    Rt::sleep(pause).await;
                    Err(StreamingError::Network(NetworkError::new(&error)))
                }
            }
        };
        match select(Box::pin(cancel), Box::pin(transfer)).await {
            Either::Left((closed, _)) => Err(StreamingError::Closed(closed)),
            Either::Right((result, _)) => result,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<Rt, R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<Rt, R>>, RPCError<Types<Rt, R>>> {
        let limit = option.hard_ttl().max(Duration::from_millis(500));
        match self.request(codec::encode_transfer(&request), limit).await? {
            RaftResponse::Transferring => Ok(Ok(())),
            RaftResponse::Refused(reason) => Err(network_error(&reason)),
            _ => Err(network_error("unexpected response")),
        }
    }
}
