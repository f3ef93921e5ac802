//! Append requests to one follower: as many in flight as the window allows, answered in order.
//!
//! The window is the only limit on what is in flight to a follower.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use futures_util::stream::{BoxStream, Peekable};
use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, CommitProgress};
use openraft::{AnyError, AsyncRuntime};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::network::codec::{self, Response};
use crate::network::commits::Commits;
use crate::network::trailing::{self, Haste, Trailing};
use crate::network::version;
use crate::transport::{FrameReceiver, FrameSender, Transport};
use crate::type_config::Types;

/// Most append requests in flight to one follower; the receiver holds at most 64.
const WINDOW_REQUESTS: usize = 32;
/// Most payload KiB in flight to one follower: what a disk writes in a fraction of the leader's lease.
const WINDOW_KIB: u32 = 16 * 1024;
/// An append stream with requests in flight and no answer for this long is broken.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// What a follower said to an append request.
pub(super) type Appended<Rt, R> = Result<AppendResult<Types<Rt, R>>, RPCError<Types<Rt, R>>>;
pub(super) type Connection<T> = (<T as Transport>::Sender, <T as Transport>::Receiver);

/// What the pipelines of one leader share.
pub struct Followers<Rt: AsyncRuntime, R: Send + Sync + 'static> {
    /// Set once the engine runs.
    pub committed: OnceLock<CommitProgress<Types<Rt, R>>>,
    /// Only one follower pauses at a time: two could each count on the other.
    pause: Arc<Semaphore>,
}

impl<Rt: AsyncRuntime, R: Send + Sync + 'static> Default for Followers<Rt, R> {
    fn default() -> Self {
        Self {
            committed: OnceLock::new(),
            pause: Arc::new(Semaphore::new(1)),
        }
    }
}

impl<Rt: AsyncRuntime, R: Send + Sync + 'static> Followers<Rt, R> {
    /// Waits until no follower pauses. None does until the result is dropped.
    pub async fn without_pauses(&self) -> impl Send + '_ {
        self.pause.acquire().await
    }
}

pub(super) fn unreachable<Rt: AsyncRuntime, R: Send + Sync + 'static>(error: &io::Error) -> RPCError<Types<Rt, R>> {
    RPCError::Unreachable(Unreachable::new(error))
}

pub(super) fn broken<Rt: AsyncRuntime, R: Send + Sync + 'static>(what: &str) -> RPCError<Types<Rt, R>> {
    RPCError::Network(NetworkError::new(&AnyError::error(what)))
}

/// Sends `input` over the connection, and returns the answers. The connection goes to `idle` if both end in order.
pub(super) fn start<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static>(
    input: Peekable<impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Unpin + Send + 'static>,
    (sender, receiver): Connection<T>,
    idle: Arc<Mutex<Option<Connection<T>>>>,
    followers: Arc<Followers<Rt, R>>,
) -> BoxStream<'static, Appended<Rt, R>> {
    let (sent_tx, sent) = mpsc::channel(WINDOW_REQUESTS);
    let (sender_tx, sender_back) = oneshot::channel();
    let (cancel, cancelled) = oneshot::channel();
    let haste = watch::Sender::new(Haste::Prompt);
    let pause = Pause {
        haste: haste.subscribe(),
        turn: followers.pause.clone(),
    };
    drop(Rt::spawn(send_requests(
        input, sender, pause, sent_tx, sender_tx, cancelled,
    )));
    let answers = Answers::<Rt, T, R> {
        receiver,
        sent,
        sender_back,
        idle,
        _cancel: cancel,
        trailing: Trailing::default(),
        haste,
        followers,
    };
    let responses = stream::unfold(Some(answers), |answers| async move {
        let mut answers = answers?;
        match answers.next().await {
            Some(Ok(result)) => {
                let go_on = result.is_ok();
                Some((Ok(result), go_on.then_some(answers)))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None => {
                answers.give_back();
                None
            }
        }
    });
    responses.boxed()
}

/// What a follower answered to an append request, and whether it may trail.
pub(super) fn appended<Rt: AsyncRuntime, R: Send + Sync + 'static>(frame: Bytes) -> (Appended<Rt, R>, bool) {
    let error = match codec::decode_response::<Rt, R>(frame) {
        Ok(Response::Appended(result, may_trail)) => return (Ok(result.map_err(AppendError::from)), may_trail),
        Ok(Response::Refused(reason)) => broken(&reason),
        Ok(_) => broken("unexpected response"),
        Err(error) => broken(&version::refusal(error).to_string()),
    };
    (Err(error), false)
}

/// One request that was sent; holds its share of the window until answered.
struct Sent {
    /// The log index of its first entry.
    first: Option<u64>,
    _share: tokio::sync::OwnedSemaphorePermit,
}

/// Sends requests while the window has room, until the input ends, the connection breaks, or the stream of answers
/// is dropped. Gives the sender back when the input ended in order.
async fn send_requests<Rt: AsyncRuntime, R: Send + Sync + 'static, F: FrameSender>(
    mut input: Peekable<impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Unpin + Send>,
    mut sender: F,
    mut pause: Pause,
    sent: mpsc::Sender<Sent>,
    sender_back: oneshot::Sender<F>,
    cancelled: oneshot::Receiver<()>,
) {
    let window = Arc::new(Semaphore::new(WINDOW_KIB as usize));
    let mut commits = Commits::<Rt>::default();
    let sending = async {
        while let Some(request) = commits.next(&mut input, || pause.may_trail()).await {
            let kib = u32::try_from(codec::payload_bytes(&request.entries) / 1024 + 1)
                .unwrap_or(u32::MAX)
                .min(WINDOW_KIB);
            let Ok(share) = window.clone().acquire_many_owned(kib).await else {
                return;
            };
            let first = request.entries.first().map(|entry| entry.log_id.index);
            // A follower that lacks committed entries after this request is catching up.
            let last = request.entries.last().map(|entry| entry.log_id.index);
            let is_level = last.is_some() && last >= request.leader_commit.map(|id| id.index);
            // The answer's place is taken before the request leaves, so that no answer can come too early.
            if sent.send(Sent { first, _share: share }).await.is_err() {
                return;
            }
            if sender.send(&codec::encode_append(request)).await.is_err() {
                return;
            }
            if is_level {
                pause.take::<Rt>().await;
            }
        }
        // The stream of answers may be gone, then the connection closes with it.
        let _ = sender_back.send(sender);
    };
    select(Box::pin(sending), cancelled).await;
}

/// The pause after a request to a follower that trails.
struct Pause {
    haste: watch::Receiver<Haste>,
    turn: Arc<Semaphore>,
}

impl Pause {
    fn may_trail(&self) -> bool {
        *self.haste.borrow() != Haste::Prompt
    }

    /// Ends early when the follower stops trailing.
    async fn take<Rt: AsyncRuntime>(&mut self) {
        let trails = *self.haste.borrow_and_update() == Haste::Trails;
        if trails && let Ok(_turn) = self.turn.try_acquire() {
            let _ = Rt::timeout(trailing::INTERVAL, self.haste.changed()).await;
        }
    }
}

/// The answers to what [`send_requests`] sent, in order.
struct Answers<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static> {
    receiver: T::Receiver,
    sent: mpsc::Receiver<Sent>,
    sender_back: oneshot::Receiver<T::Sender>,
    idle: Arc<Mutex<Option<Connection<T>>>>,
    _cancel: oneshot::Sender<()>,
    trailing: Trailing,
    haste: watch::Sender<Haste>,
    followers: Arc<Followers<Rt, R>>,
}

impl<Rt: AsyncRuntime, T: Transport, R: Send + Sync + 'static> Answers<Rt, T, R> {
    async fn next(&mut self) -> Option<Appended<Rt, R>> {
        // `None` here: every request was answered and no more will come, or the sender failed.
        let request = self.sent.recv().await?;
        let frame = match Rt::timeout(ANSWER_TIMEOUT, self.receiver.receive()).await {
            Err(_) => return Some(Err(broken("no answer in time"))),
            Ok(Err(error)) => return Some(Err(unreachable(&error))),
            Ok(Ok(None)) => return Some(Err(broken("closed"))),
            Ok(Ok(Some(frame))) => frame,
        };
        let (answer, may_trail) = appended(frame);
        if let Some(first) = request.first {
            let committed = self
                .followers
                .committed
                .get()
                .and_then(CommitProgress::<Types<Rt, R>>::get);
            let was_committed = committed.is_some_and(|id| id.index >= first);
            let haste = self.trailing.answered(was_committed, may_trail);
            self.haste
                .send_if_modified(|told| std::mem::replace(told, haste) != haste);
        }
        Some(answer)
    }

    /// Keeps the connection for the next stream, if the sender ended in order.
    fn give_back(mut self) {
        if let Ok(sender) = self.sender_back.try_recv() {
            *self.idle.lock() = Some((sender, self.receiver));
        }
    }
}
