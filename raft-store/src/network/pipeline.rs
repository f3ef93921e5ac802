//! Pipelines append requests to one follower. Responses arrive in order.
//!
//! The window is the only limit on the requests in flight to a follower.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use futures_util::stream::{BoxStream, Peekable};
use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, CommitProgress};
use openraft::{AnyError, AsyncRuntime, Instant};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::batching::Batching;
use crate::network::codec::{self, RaftResponse};
use crate::network::commits::CommitNotifier;
use crate::network::refills::Refills;
use crate::network::response_timeout::ResponseTimeout;
use crate::network::trailing::{self, ReplicationMode, TrailingTracker};
use crate::network::version;
use crate::transport::{FrameReceiver, FrameSender, Transport};
use crate::type_config::Types;

/// Most append requests in flight to one follower; the receiver holds at most 64.
const WINDOW_REQUESTS: usize = 32;
/// Most payload KiB in flight to one follower: what a disk writes in a fraction of the leader's lease.
const WINDOW_KIB: u32 = 16 * 1024;

/// A follower's response to an append request.
pub(super) type AppendOutcome<Rt, R> = Result<AppendResult<Types<Rt, R>>, RPCError<Types<Rt, R>>>;
pub(super) type Connection<T> = (<T as Transport>::Sender, <T as Transport>::Receiver);

/// The state shared by the pipelines of one leader.
pub struct Followers<Rt: AsyncRuntime, R: Send + Sync + 'static> {
    /// Set once the engine runs.
    pub committed: OnceLock<CommitProgress<Types<Rt, R>>>,
    /// Only one follower pauses at a time: otherwise each could rely on the other for the quorum.
    pause: Arc<Semaphore>,
    batching: Arc<Batching>,
    pub refills: Refills<Rt::Instant>,
}

impl<Rt: AsyncRuntime, R: Send + Sync + 'static> Followers<Rt, R> {
    pub fn new(batching: Arc<Batching>) -> Self {
        Self {
            committed: OnceLock::new(),
            pause: Arc::new(Semaphore::new(1)),
            batching,
            refills: Refills::new(),
        }
    }

    /// Waits until no follower is paused, and prevents pauses until the result is dropped.
    pub async fn without_pauses(&self) -> impl Send + '_ {
        self.pause.acquire().await
    }
}

pub(super) fn unreachable<Rt: AsyncRuntime, R: Send + Sync + 'static>(error: &io::Error) -> RPCError<Types<Rt, R>> {
    RPCError::Unreachable(Unreachable::new(error))
}

pub(super) fn network_error<Rt: AsyncRuntime, R: Send + Sync + 'static>(what: &str) -> RPCError<Types<Rt, R>> {
    RPCError::Network(NetworkError::new(&AnyError::error(what)))
}

/// Sends `input` over the connection and returns the responses. The connection is returned to `idle` after a clean
/// finish.
pub(super) fn start<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static>(
    input: Peekable<impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Unpin + Send + 'static>,
    (sender, receiver): Connection<T>,
    idle: Arc<Mutex<Option<Connection<T>>>>,
    timeout: Arc<Mutex<ResponseTimeout>>,
    followers: Arc<Followers<Rt, R>>,
    replica: u64,
) -> BoxStream<'static, AppendOutcome<Rt, R>> {
    let (sent_tx, sent) = mpsc::channel(WINDOW_REQUESTS);
    let (sender_tx, sender_back) = oneshot::channel();
    let (cancel, cancelled) = oneshot::channel();
    let mode = watch::Sender::new(ReplicationMode::Prompt);
    let pause = TrailingPause {
        mode: mode.subscribe(),
        permit: followers.pause.clone(),
        batching: followers.batching.clone(),
    };
    drop(Rt::spawn(send_requests(
        input,
        sender,
        pause,
        (followers.clone(), replica),
        sent_tx,
        sender_tx,
        cancelled,
    )));
    let reader = ResponseReader::<Rt, T, R> {
        receiver,
        sent,
        sender_back,
        idle,
        timeout,
        _cancel: cancel,
        trailing: TrailingTracker::default(),
        mode,
        followers,
    };
    let responses = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await {
            Some(Ok(result)) => {
                let go_on = result.is_ok();
                Some((Ok(result), go_on.then_some(reader)))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None => {
                reader.release_connection();
                None
            }
        }
    });
    responses.boxed()
}

/// Decodes a follower's response to an append request, and whether it may trail.
pub(super) fn decode_appended<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    frame: Bytes,
) -> (AppendOutcome<Rt, R>, bool) {
    let error = match codec::decode_response::<Rt, R>(frame) {
        Ok(RaftResponse::Appended(result, may_trail)) => return (Ok(result.map_err(AppendError::from)), may_trail),
        Ok(RaftResponse::Refused(reason)) => network_error(&reason),
        Ok(_) => network_error("unexpected response"),
        Err(error) => network_error(&version::frame_error(error).to_string()),
    };
    (Err(error), false)
}

/// A request in flight. Holds its share of the window until the response arrives.
struct InFlightRequest {
    /// The log index of its first entry.
    first: Option<u64>,
    kib: u32,
    _share: tokio::sync::OwnedSemaphorePermit,
}

/// Sends requests as the window allows, until the input ends, the connection breaks, or the response stream is dropped.
/// Returns the sender through `sender_back` if the input ended cleanly.
async fn send_requests<Rt: AsyncRuntime, R: Send + Sync + 'static, F: FrameSender>(
    mut input: Peekable<impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Unpin + Send>,
    mut sender: F,
    mut pause: TrailingPause,
    (followers, replica): (Arc<Followers<Rt, R>>, u64),
    sent: mpsc::Sender<InFlightRequest>,
    sender_back: oneshot::Sender<F>,
    cancelled: oneshot::Receiver<()>,
) {
    let window = Arc::new(Semaphore::new(WINDOW_KIB as usize));
    let mut commits = CommitNotifier::<Rt>::default();
    let sending = async {
        while let Some(request) = commits.next(&mut input, || pause.interval()).await {
            let kib = u32::try_from(codec::payload_bytes(&request.entries) / 1024 + 1)
                .unwrap_or(u32::MAX)
                .min(WINDOW_KIB);
            let Ok(share) = window.clone().acquire_many_owned(kib).await else {
                return;
            };
            let first = request.entries.first().map(|entry| entry.log_id.index);
            // A follower that lacks committed entries after this request is catching up.
            let last = request.entries.last().map(|entry| entry.log_id.index);
            let is_caught_up = last.is_some() && last >= request.leader_commit.map(|id| id.index);
            // Register the request before sending it, so that its response cannot arrive first.
            if sent
                .send(InFlightRequest {
                    first,
                    kib,
                    _share: share,
                })
                .await
                .is_err()
            {
                return;
            }
            if sender.send(&codec::encode_append(request)).await.is_err() {
                return;
            }
            if is_caught_up {
                pause.wait::<Rt>().await;
            } else if last.is_some_and(|last| followers.refills.is_paced(replica, last)) {
                Rt::sleep(followers.refills.time_for(u64::from(kib) * 1024)).await;
            }
        }
        // If the response stream is gone, the connection closes with it.
        let _ = sender_back.send(sender);
    };
    select(Box::pin(sending), cancelled).await;
}

/// The pause after a request to a trailing follower.
struct TrailingPause {
    mode: watch::Receiver<ReplicationMode>,
    permit: Arc<Semaphore>,
    batching: Arc<Batching>,
}

impl TrailingPause {
    /// Returns the length of a pause, or `None` if the follower may not trail.
    fn interval(&self) -> Option<Duration> {
        let may_trail = *self.mode.borrow() != ReplicationMode::Prompt;
        may_trail.then(|| trailing::interval(self.batching.is_concurrent.load(Ordering::Relaxed)))
    }

    /// Pauses if the follower trails. Ends early when it stops trailing.
    async fn wait<Rt: AsyncRuntime>(&mut self) {
        let trails = *self.mode.borrow_and_update() == ReplicationMode::Trails;
        if trails && let Ok(_permit) = self.permit.try_acquire() {
            let interval = trailing::interval(self.batching.is_concurrent.load(Ordering::Relaxed));
            let _ = Rt::timeout(interval, self.mode.changed()).await;
        }
    }
}

/// The responses to the requests of [`send_requests`], in order.
struct ResponseReader<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static> {
    receiver: T::Receiver,
    sent: mpsc::Receiver<InFlightRequest>,
    sender_back: oneshot::Receiver<T::Sender>,
    idle: Arc<Mutex<Option<Connection<T>>>>,
    timeout: Arc<Mutex<ResponseTimeout>>,
    _cancel: oneshot::Sender<()>,
    trailing: TrailingTracker,
    mode: watch::Sender<ReplicationMode>,
    followers: Arc<Followers<Rt, R>>,
}

impl<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static> ResponseReader<Rt, T, R> {
    async fn next(&mut self) -> Option<AppendOutcome<Rt, R>> {
        // `None` here means that all requests have completed and no more will come, or that the sender failed.
        let request = self.sent.recv().await?;
        let (limit, begin) = (self.timeout.lock().of(request.kib), Rt::Instant::now());
        let frame = match Rt::timeout(limit, self.receiver.receive()).await {
            Err(_) => {
                self.timeout.lock().record_timeout(request.kib);
                return Some(Err(network_error("timed out waiting for a response")));
            }
            Ok(Err(error)) => return Some(Err(unreachable(&error))),
            Ok(Ok(None)) => return Some(Err(network_error("connection closed"))),
            Ok(Ok(Some(frame))) => frame,
        };
        self.timeout.lock().record_response(request.kib, begin.elapsed());
        let (response, may_trail) = decode_appended(frame);
        if let Some(first) = request.first {
            let committed = self
                .followers
                .committed
                .get()
                .and_then(CommitProgress::<Types<Rt, R>>::get);
            let was_committed = committed.is_some_and(|id| id.index >= first);
            let mode = self.trailing.record_response(was_committed, may_trail);
            self.mode
                .send_if_modified(|current| std::mem::replace(current, mode) != mode);
        }
        Some(response)
    }

    /// Keeps the connection for the next stream, if the sender finished cleanly.
    fn release_connection(mut self) {
        if let Ok(sender) = self.sender_back.try_recv() {
            *self.idle.lock() = Some((sender, self.receiver));
        }
    }
}
