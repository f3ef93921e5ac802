//! Multiplexes calls between nodes over one connection. Responses may arrive in any order.
//!
//! ```text
//! request:  kind: u8 | number: u64 | time left in ms: u32 | payload
//! cancel:   255 | number: u64
//! response: status: u8, 0 is success | number: u64 | payload, or an error message
//! part:     2 | number: u64 | the start of a payload that exceeds a frame; the response has the rest
//! ```
//!
//! Invariants: at most [`CALLS_IN_FLIGHT_MAX`] requests and [`LONG_POLL_CALLS_MAX`] long polls hold a permit, and each
//! call ends with its response, its deadline or the connection. After a `NotConnected` error the request was not sent; after
//! any other error the outcome is unknown. The server aborts a call when its connection closes or the caller cancels
//! it, so a long poll does not outlive its client.

use std::collections::HashMap;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_controller::features::Feature;
use flotilla_raft_store::transport::{FrameReceiver, FrameSender};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet, yield_now};
use tokio::time::{timeout, timeout_at};
use tracing::debug;

use super::handler::{CallKind, PeerHandler};
use super::handshake::Hello;
use super::stream::{PeerReceiver, PeerSender};
use super::{CALLS_IN_FLIGHT_MAX, CALLS_SERVED_MAX, LIVENESS_TIMEOUT, LONG_POLL_CALLS_MAX, PEER_FRAME_BYTES_MAX};

/// A call and the number of client requests that it carries. Each of these takes one permit. A long poll
/// takes none if its server is known to serve any number of them.
#[derive(Clone, Debug)]
pub struct CallRequest {
    pub kind: CallKind,
    pub payload: Bytes,
    pub requests: u32,
}

impl From<(CallKind, Bytes)> for CallRequest {
    fn from((kind, payload): (CallKind, Bytes)) -> Self {
        Self {
            kind,
            payload,
            requests: 1,
        }
    }
}

/// Maximum frames queued for a connection's writer task.
const WRITER_QUEUE_MAX: usize = 1024;
/// Maximum frames per system call.
const WRITE_BATCH_MAX: usize = 64;
const REQUEST_HEAD_BYTES: usize = 13;
/// The kind byte of a cancellation.
const CANCEL: u8 = 255;
const CANCEL_BYTES: usize = 9;
const RESPONSE_HEAD_BYTES: usize = 9;
/// The status byte of a part of a response.
const PART: u8 = 2;
/// Maximum payload of a response frame.
const PAYLOAD_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX - RESPONSE_HEAD_BYTES;
/// Maximum size of a response that is sent in parts, and of the incomplete responses on one connection. Only the
/// metadata can be that large.
const PARTS_BYTES_MAX: usize = 1 << 30;

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

type ResponseSenders = HashMap<u64, oneshot::Sender<io::Result<Bytes>>>;

/// The client side of a connection.
#[derive(Debug)]
pub(super) struct CallConnection {
    /// Unique within this process.
    pub(super) id: NonZeroU64,
    outgoing: mpsc::Sender<Vec<Bytes>>,
    pending: Arc<Mutex<PendingCalls>>,
    in_flight: Semaphore,
    long_polls: Semaphore,
}

#[derive(Debug, Default)]
struct PendingCalls {
    next_number: u64,
    waiting: ResponseSenders,
    broken: bool,
    /// When the first request since the last response was sent.
    unanswered_since: Option<Instant>,
}

impl PendingCalls {
    /// Returns true if responses have stopped. A request written now might arrive long after its caller timed out.
    fn is_unresponsive(&self) -> bool {
        self.unanswered_since
            .is_some_and(|since| since.elapsed() >= LIVENESS_TIMEOUT)
    }
}

impl CallConnection {
    /// Starts the tasks that write requests and read responses.
    pub(super) fn start(sender: PeerSender, receiver: PeerReceiver) -> Arc<Self> {
        let (outgoing, queued) = mpsc::channel(WRITER_QUEUE_MAX);
        let pending = Arc::new(Mutex::new(PendingCalls::default()));
        tokio::spawn({
            let pending = pending.clone();
            async move {
                let reason = tokio::select! {
                    outcome = write_frames(sender, queued) => outcome.err(),
                    outcome = read_responses(receiver, &pending) => outcome.err(),
                };
                let waiting = {
                    let mut pending = pending.lock();
                    pending.broken = true;
                    std::mem::take(&mut pending.waiting)
                };
                let reason = reason.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into());
                for response in waiting.into_values() {
                    // The caller may have timed out.
                    let _ = response.send(Err(io::Error::new(io::ErrorKind::ConnectionReset, reason.to_string())));
                }
            }
        });
        Arc::new(Self {
            id: NonZeroU64::MIN.saturating_add(NEXT_ID.fetch_add(1, Ordering::Relaxed)),
            outgoing,
            pending,
            in_flight: Semaphore::new(CALLS_IN_FLIGHT_MAX),
            long_polls: Semaphore::new(LONG_POLL_CALLS_MAX),
        })
    }

    /// Returns true once the connection has closed.
    pub(super) fn is_broken(&self) -> bool {
        self.outgoing.is_closed()
    }

    /// Queues a request; requests are sent in order. Waits only while too many are in flight.
    pub(super) async fn enqueue(self: &Arc<Self>, request: CallRequest, deadline: Instant) -> io::Result<PendingCall> {
        let CallRequest {
            kind,
            payload,
            requests,
        } = request;
        let until = tokio::time::Instant::from_std(deadline);
        let not_sent = |why: &str| io::Error::new(io::ErrorKind::NotConnected, why.to_owned());
        let semaphore = self.semaphore(kind);
        let acquired = async {
            match semaphore {
                Some(semaphore) => semaphore.acquire_many(requests).await.map(Some),
                None => Ok(None),
            }
        };
        let Ok(Ok(permit)) = timeout_at(until, acquired).await else {
            return Err(not_sent("too many calls in flight"));
        };
        let slot = match timeout_at(until, self.outgoing.reserve()).await {
            Ok(Ok(slot)) => slot,
            Ok(Err(_)) => return Err(not_sent("connection closed")),
            Err(_) => return Err(not_sent("send queue is full")),
        };
        let (response, receiver) = oneshot::channel();
        let number = {
            let mut pending = self.pending.lock();
            if pending.broken {
                return Err(not_sent("connection closed"));
            }
            // Nodes are probed constantly, so a live node always sends some response. Controllers are not probed.
            if !matches!(kind, CallKind::Info | CallKind::Controller) && pending.is_unresponsive() {
                return Err(not_sent("node is not responding"));
            }
            pending.unanswered_since.get_or_insert_with(Instant::now);
            pending.next_number += 1;
            let number = pending.next_number;
            pending.waiting.insert(number, response);
            number
        };
        let left = deadline.saturating_duration_since(Instant::now()).as_millis();
        let mut head = BytesMut::with_capacity(REQUEST_HEAD_BYTES);
        head.put_u8(kind.to_byte());
        head.put_u64(number);
        head.put_u32(u32::try_from(left).unwrap_or(u32::MAX));
        slot.send(vec![head.freeze(), payload]);
        if let Some(permit) = permit {
            // `CallGuard` returns the permits.
            permit.forget();
        }
        Ok(PendingCall {
            receiver,
            until,
            call: CallGuard {
                connection: Arc::clone(self),
                kind,
                requests,
                number,
            },
        })
    }

    fn semaphore(&self, kind: CallKind) -> Option<&Semaphore> {
        match kind {
            // Probes run one at a time and decide whether other calls are sent, so they must not wait.
            CallKind::Info => None,
            // Long polls must not block other calls.
            CallKind::LongPoll => Some(&self.long_polls),
            _ => Some(&self.in_flight),
        }
    }
}

/// A request that awaits its response.
#[derive(Debug)]
pub struct PendingCall {
    receiver: oneshot::Receiver<io::Result<Bytes>>,
    until: tokio::time::Instant,
    call: CallGuard,
}

impl PendingCall {
    /// Waits for the response.
    pub async fn response(self) -> io::Result<Bytes> {
        // Dropping this future cancels the call.
        let _call = self.call;
        match timeout_at(self.until, self.receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(io::ErrorKind::ConnectionReset.into()),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "request timed out")),
        }
    }
}

/// On drop, returns a call's permits, removes its entry, and cancels it if it has no response yet.
#[derive(Debug)]
struct CallGuard {
    connection: Arc<CallConnection>,
    kind: CallKind,
    requests: u32,
    number: u64,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        if let Some(semaphore) = self.connection.semaphore(self.kind) {
            semaphore.add_permits(self.requests as usize);
        }
        let is_abandoned = self.connection.pending.lock().waiting.remove(&self.number).is_some();
        if is_abandoned {
            let mut cancel = BytesMut::with_capacity(CANCEL_BYTES);
            cancel.put_u8(CANCEL);
            cancel.put_u64(self.number);
            // Other calls soon end by themselves, but a long poll would keep its share of the server's budget. There is
            // at most one such task per long poll, and it ends with the connection.
            if let Err(TrySendError::Full(cancel)) = self.connection.outgoing.try_send(vec![cancel.freeze()])
                && self.kind == CallKind::LongPoll
                && let Ok(runtime) = Handle::try_current()
            {
                let outgoing = self.connection.outgoing.clone();
                runtime.spawn(async move { outgoing.send(cancel).await });
            }
        }
    }
}

async fn write_frames(mut sender: PeerSender, mut queued: mpsc::Receiver<Vec<Bytes>>) -> io::Result<()> {
    let mut batch = Vec::with_capacity(WRITE_BATCH_MAX);
    while queued.recv_many(&mut batch, WRITE_BATCH_MAX).await > 0 {
        // Calls come in bursts, so yield once to batch more frames into the same write.
        yield_now().await;
        while batch.len() < WRITE_BATCH_MAX
            && let Ok(frame) = queued.try_recv()
        {
            batch.push(frame);
        }
        match batch.as_slice() {
            [single] => sender.send(single).await?,
            several => sender.send_all(several).await?,
        }
        batch.clear();
    }
    Ok(())
}

async fn read_responses(mut receiver: PeerReceiver, pending: &Mutex<PendingCalls>) -> io::Result<()> {
    let mut parts: HashMap<u64, Vec<u8>> = HashMap::new();
    while let Some(mut frame) = receiver.receive().await? {
        if frame.len() < RESPONSE_HEAD_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "response is shorter than its header",
            ));
        }
        let status = frame.get_u8();
        let number = frame.get_u64();
        if !parts.is_empty() {
            // The server sends no more parts of a cancelled call.
            let pending = pending.lock();
            parts.retain(|number, _| pending.waiting.contains_key(number));
        }
        if status == PART {
            if parts.values().map(Vec::len).sum::<usize>() + frame.len() > PARTS_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "response is too large"));
            }
            parts.entry(number).or_default().extend_from_slice(&frame);
            continue;
        }
        if !parts.is_empty()
            && let Some(mut start) = parts.remove(&number)
        {
            start.extend_from_slice(&frame);
            frame = start.into();
        }
        let outcome = match status {
            0 => Ok(frame),
            _ => Err(io::Error::other(String::from_utf8_lossy(&frame).into_owned())),
        };
        let waiting = {
            let mut pending = pending.lock();
            pending.unanswered_since = None;
            pending.waiting.remove(&number)
        };
        if let Some(response) = waiting {
            // The caller may have timed out.
            let _ = response.send(outcome);
        }
    }
    Ok(())
}

/// The process at the other end of a served connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    name: String,
    /// It dialled an address without knowing who listens there. Only controller requests are sent that way, and they are
    /// all that a process outside the cluster may send.
    by_address: bool,
    /// It accepts responses in parts.
    reads_parts: bool,
}

impl Caller {
    pub(super) fn of(hello: &Hello) -> Self {
        let newest = hello.program.as_ref().map_or(0, |program| program.newest);
        Self {
            name: hello.from.clone(),
            by_address: hello.to.is_empty(),
            reads_parts: newest >= Feature::Timelines.level(),
        }
    }
}

/// Serves the calls of `from` until the connection closes.
pub(super) async fn serve_calls(
    sender: PeerSender,
    mut receiver: PeerReceiver,
    from: Caller,
    handler: Arc<dyn PeerHandler>,
) -> io::Result<()> {
    let (responses, queued) = mpsc::channel(WRITER_QUEUE_MAX);
    let reader = async {
        let mut served = JoinSet::new();
        let mut in_flight = HashMap::new();
        let permits = Arc::new(Semaphore::new(CALLS_SERVED_MAX));
        while let Some(frame) = receiver.receive().await? {
            while let Some(ended) = served.try_join_next_with_id() {
                remove_finished(&mut in_flight, ended);
            }
            if let Some(number) = cancelled(&frame) {
                if let Some(task) = in_flight.remove(&number) {
                    let task: AbortHandle = task;
                    task.abort();
                }
                continue;
            }
            // Long polls count against the node's own budget, and must not keep the connection from being read.
            let permit = match frame.first().copied().and_then(CallKind::from_byte) {
                Some(CallKind::LongPoll) => None,
                _ => permits.clone().acquire_owned().await.ok(),
            };
            let number = number_of(&frame);
            // Poll each call once here, in arrival order, so that a client's consecutive sends are proposed in order.
            let mut call = Box::pin(serve_call(frame, from.clone(), handler.clone(), responses.clone()));
            if futures_util::poll!(&mut call).is_pending() {
                let task = served.spawn(async move {
                    call.await;
                    drop(permit);
                    number
                });
                in_flight.insert(number, task);
            }
        }
        Ok(())
    };
    tokio::select! {
        outcome = write_frames(sender, queued) => outcome,
        outcome = reader => outcome,
    }
}

/// Removes a finished call from the table.
fn remove_finished(in_flight: &mut HashMap<u64, AbortHandle>, ended: Result<(Id, u64), JoinError>) {
    match ended {
        Ok((_, number)) => drop(in_flight.remove(&number)),
        // A cancelled call is already removed.
        Err(error) if error.is_cancelled() => {}
        // A panic is rare enough for a linear search.
        Err(error) => in_flight.retain(|_, task| task.id() != error.id()),
    }
}

/// Returns the call number, which has the same offset in request and cancel frames.
fn number_of(frame: &[u8]) -> u64 {
    let number = frame.get(1..9).and_then(|bytes| bytes.try_into().ok());
    number.map_or(0, u64::from_be_bytes)
}

fn cancelled(frame: &[u8]) -> Option<u64> {
    (frame.first() == Some(&CANCEL) && frame.len() == CANCEL_BYTES).then(|| number_of(frame))
}

async fn serve_call(
    mut frame: Bytes,
    from: Caller,
    handler: Arc<dyn PeerHandler>,
    responses: mpsc::Sender<Vec<Bytes>>,
) {
    if frame.len() < REQUEST_HEAD_BYTES {
        debug!(from = from.name, "dropping call that is shorter than its header");
        return;
    }
    let kind = CallKind::from_byte(frame.get_u8());
    let number = frame.get_u64();
    let left = Duration::from_millis(frame.get_u32().into());
    let is_controller_request = kind == Some(CallKind::Controller);
    let outcome = match kind {
        Some(_) if from.by_address && !is_controller_request => {
            Err("this connection serves only controller requests".to_owned())
        }
        Some(kind) => match timeout(left, handler.call(kind, frame, Instant::now() + left)).await {
            Ok(outcome) => outcome,
            Err(_) => Err("deadline exceeded".to_owned()),
        },
        None => Err(format!(
            "unknown kind of call for version {}",
            env!("CARGO_PKG_VERSION")
        )),
    };
    let bytes_max = match from.reads_parts && is_controller_request {
        true => PARTS_BYTES_MAX,
        false => PAYLOAD_BYTES_MAX,
    };
    let (status, mut payload) = match outcome {
        Ok(payload) if payload.len() > bytes_max => (1, Bytes::from_static(b"response is too large")),
        Ok(payload) => (0, payload),
        Err(text) => (1, Bytes::from(text)),
    };
    let frame = |status, payload: Bytes| {
        let mut head = BytesMut::with_capacity(RESPONSE_HEAD_BYTES);
        head.put_u8(status);
        head.put_u64(number);
        vec![head.freeze(), payload]
    };
    // The connection may be closed, which the caller detects itself.
    while payload.len() > PAYLOAD_BYTES_MAX {
        let _ = responses.send(frame(PART, payload.split_to(PAYLOAD_BYTES_MAX))).await;
    }
    let _ = responses.send(frame(status, payload)).await;
}

#[cfg(test)]
mod tests {
    use flotilla_process::metrics::Metrics;
    use flotilla_process::timeouts::HANG;
    use tokio::net::TcpListener;
    use tokio_util::either::Either;

    use super::super::dial::dial;
    use super::super::handshake::respond;
    use super::super::stream::split;
    use super::super::stub::{StubPeer, calls_hello};
    use super::super::surely_not_sent;
    use super::*;
    use crate::tls::peers::PeerTls;

    #[test]
    fn call_kinds_match_first_release() {
        let known: Vec<u8> = (0..=u8::MAX)
            .filter(|byte| CallKind::from_byte(*byte).is_some())
            .collect();
        let reason =
            "a new kind is sent once a feature of `flotilla_controller::features` allows it: name it here with that";
        assert_eq!(known, [0, 1, 2, 3, 4], "{reason}");
    }

    /// The dialling and the serving end of a connection for calls.
    async fn connected() -> [(PeerSender, PeerReceiver); 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let hello = calls_hello();
        let tls = PeerTls::disabled(Arc::new(Metrics::new()));
        let (dialled, stream) = tokio::join!(dial(&address, &hello, &tls), async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let hello = Hello::receive(&mut stream).await.unwrap().unwrap();
            respond(&mut stream, Ok(&hello)).await.unwrap();
            stream
        });
        let sent = tls.metrics.transfer_bytes.with_label_values(&["test"]);
        [dialled.unwrap(), split(Either::Right(stream), sent)]
    }

    #[tokio::test]
    async fn unknown_call_kind_is_rejected_and_connection_stays_open() {
        let [(mut asking, mut responses), (sender, receiver)] = connected().await;
        let served = Arc::new(AtomicU64::new(0));
        let counted = served.clone();
        let echo = StubPeer(move |request: Bytes| {
            counted.fetch_add(1, Ordering::Relaxed);
            request
        });
        tokio::spawn(serve_calls(sender, receiver, Caller::default(), Arc::new(echo)));
        let later = (0..CANCEL).find(|byte| CallKind::from_byte(*byte).is_none()).unwrap();
        let refusal = format!("unknown kind of call for version {}", env!("CARGO_PKG_VERSION"));
        for (number, kind, status, text, calls) in [
            (1, later, 1, refusal.as_str(), 0),
            (2, CallKind::Forward.to_byte(), 0, "?", 1),
        ] {
            let mut request = BytesMut::new();
            request.put_u8(kind);
            request.put_u64(number);
            request.put_u32(60_000);
            request.put_slice(b"?");
            asking.send(&[request.freeze()]).await.unwrap();
            let mut response = responses.receive().await.unwrap().unwrap();
            assert_eq!((response.get_u8(), response.get_u64()), (status, number));
            assert_eq!(response, text);
            assert_eq!(served.load(Ordering::Relaxed), calls);
        }
    }

    #[tokio::test]
    async fn by_address_caller_gets_multi_frame_responses_to_controller_calls_only() {
        let [(sender, receiver), served] = connected().await;
        let large = Bytes::from(b"0123456".repeat(PEER_FRAME_BYTES_MAX / 6));
        let response = large.clone();
        let caller = Caller {
            by_address: true,
            reads_parts: true,
            ..Caller::default()
        };
        let handler = Arc::new(StubPeer(move |_: Bytes| response.clone()));
        tokio::spawn(serve_calls(served.0, served.1, caller, handler));
        let calls = CallConnection::start(sender, receiver);
        let call = async |kind: CallKind| {
            let placed = calls.enqueue((kind, Bytes::new()).into(), Instant::now() + HANG);
            placed.await?.response().await
        };
        assert!(call(CallKind::Controller).await.unwrap() == large);
        let refusal = call(CallKind::Admin).await.unwrap_err().to_string();
        assert!(refusal.contains("only controller requests"), "{refusal}");
    }

    #[tokio::test]
    async fn long_poll_cancellations_are_not_lost_when_writer_queue_is_full() {
        let [(sender, receiver), (_back, mut requests)] = connected().await;
        let (calls, mut polls) = (CallConnection::start(sender, receiver), Vec::new());
        for _ in 0..2 * WRITER_QUEUE_MAX {
            let poll = calls.enqueue((CallKind::LongPoll, Bytes::new()).into(), Instant::now() + HANG);
            polls.push(poll.await.unwrap());
            requests.receive().await.unwrap().unwrap();
            // The peer sends no probe responses, so on a slow machine it would count as unresponsive during this loop.
            calls.pending.lock().unanswered_since = None;
        }
        drop(polls);
        for _ in 0..2 * WRITER_QUEUE_MAX {
            let frame = timeout(HANG, requests.receive())
                .await
                .expect("a cancellation was dropped");
            assert!(cancelled(&frame.unwrap().unwrap()).is_some());
        }
    }

    #[tokio::test]
    async fn unresponsive_node_gets_only_info_calls_until_it_responds() {
        let [(sender, receiver), (mut back, mut asked)] = connected().await;
        let calls = CallConnection::start(sender, receiver);
        let call = async |kind, timeout| {
            let placed = calls.enqueue((kind, Bytes::from_static(b"?")).into(), Instant::now() + timeout);
            placed.await?.response().await
        };
        let moment = Duration::from_millis(10);

        let unknown = call(CallKind::Forward, moment).await.unwrap_err();
        assert!(!surely_not_sent(&unknown), "{unknown}");
        tokio::time::sleep(LIVENESS_TIMEOUT).await;
        let refused = call(CallKind::Forward, moment).await.unwrap_err();
        assert!(surely_not_sent(&refused), "{refused}");
        let (told, ()) = tokio::join!(call(CallKind::Info, HANG), async {
            loop {
                let frame = asked.receive().await.unwrap().unwrap();
                if CallKind::from_byte(frame[0]) == Some(CallKind::Info) {
                    let mut answer = BytesMut::from(&[0][..]);
                    answer.put_slice(&frame[1..9]);
                    return back.send(&[answer.freeze()]).await.unwrap();
                }
            }
        });
        assert_eq!(told.unwrap(), "");
        let unknown = call(CallKind::Forward, moment).await.unwrap_err();
        assert!(!surely_not_sent(&unknown), "{unknown}");
    }
}
