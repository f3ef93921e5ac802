//! Charges unsent gRPC response bytes to the budget that remoting responses also use, and disconnects stalled clients.
//!
//! HTTP/2 polls a call for one chunk beyond what the client has capacity for, and keeps chunks until they are written. So the
//! unsent bytes are two chunks plus the data from which the rest is built. A client that reads nothing of a response is
//! disconnected after the same timeout as a remoting client.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use flotilla_connected_clients::incoming::FREE_FRAME_BYTES;
use flotilla_connected_clients::response_budget::ResponseBudget;
use flotilla_process::runner::Scope;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::remoting::connection::stalled_max;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Tracks a node's calls that have unsent response bytes.
#[derive(Debug)]
pub(super) struct UnsentResponses {
    budget: Arc<ResponseBudget>,
    calls: Mutex<Vec<Weak<ActiveCall>>>,
}

impl Scope for UnsentResponses {}

/// Disconnects stalled clients.
pub(super) struct StallCheck;

impl Task<UnsentResponses> for StallCheck {
    const SCHEDULE: Schedule = Schedule::every(CHECK_INTERVAL, "grpc-stalls");

    async fn round(&mut self, unsent: &Arc<UnsentResponses>) -> Outcome {
        unsent.disconnect_stalled(stalled_max(&unsent.budget));
        Ok(Next::Interval)
    }
}

impl UnsentResponses {
    pub(super) fn new(budget: Arc<ResponseBudget>) -> Arc<Self> {
        Arc::new(Self {
            budget,
            calls: Mutex::default(),
        })
    }

    fn disconnect_stalled(&self, stalled_max: Duration) {
        self.calls.lock().retain(|call| {
            let Some(call) = call.upgrade() else {
                return false;
            };
            let waits = call.bytes.load(Ordering::Relaxed) > 0 && !call.is_producing.load(Ordering::Relaxed);
            if waits && call.last_read.lock().elapsed() > stalled_max {
                call.connection.stall.notify_one();
            }
            true
        });
    }
}

/// Tracks the calls of one connection.
#[derive(Debug)]
pub(super) struct ConnectionCalls {
    /// The number of active calls, and when the last call ended.
    active: Mutex<(usize, Instant)>,
    started: AtomicUsize,
    stall: Notify,
}

impl ConnectionCalls {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            active: Mutex::new((0, Instant::now())),
            started: AtomicUsize::new(0),
            stall: Notify::new(),
        })
    }

    /// Returns how long there has been no call.
    pub(super) fn idle_for(&self) -> Duration {
        match *self.active.lock() {
            (0, since) => since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    /// Returns the number of calls started so far.
    pub(super) fn started(&self) -> usize {
        self.started.load(Ordering::Relaxed)
    }

    /// Completes when the client has stalled and must be disconnected.
    pub(super) async fn stalled(&self) {
        self.stall.notified().await;
    }

    /// Counts a new call until the returned value is dropped.
    pub(super) fn begin(self: &Arc<Self>, unsent: &Arc<UnsentResponses>) -> Arc<ActiveCall> {
        self.active.lock().0 += 1;
        self.started.fetch_add(1, Ordering::Relaxed);
        Arc::new(ActiveCall {
            connection: self.clone(),
            unsent: unsent.clone(),
            bytes: AtomicUsize::new(0),
            last_read: Mutex::new(Instant::now()),
            is_producing: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
        })
    }
}

/// One active call of a connection.
#[derive(Debug)]
pub(super) struct ActiveCall {
    connection: Arc<ConnectionCalls>,
    unsent: Arc<UnsentResponses>,
    /// Unsent bytes of its response.
    bytes: AtomicUsize,
    /// When the client last read some of them.
    last_read: Mutex<Instant>,
    /// The next chunk is being produced, so the client is not the one that stalls.
    is_producing: AtomicBool,
    is_watched: AtomicBool,
}

impl ActiveCall {
    /// Charges response bytes to the budget until the returned guard is dropped.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> BudgetCharge {
        self.unsent.budget.add(bytes);
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) == 0 {
            self.touch();
        }
        if bytes > 0 && !self.is_watched.swap(true, Ordering::Relaxed) {
            self.unsent.calls.lock().push(Arc::downgrade(self));
        }
        BudgetCharge {
            call: self.clone(),
            bytes,
        }
    }

    fn touch(&self) {
        *self.last_read.lock() = Instant::now();
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        let mut calls = self.connection.active.lock();
        *calls = (calls.0 - 1, Instant::now());
    }
}

/// See [`ActiveCall::charge`].
#[derive(Debug)]
pub(super) struct BudgetCharge {
    call: Arc<ActiveCall>,
    bytes: usize,
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        self.call.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.call.unsent.budget.remove(self.bytes);
    }
}

/// Response bytes that HTTP/2 holds until they are written.
pub(super) struct ResponseChunk {
    bytes: Bytes,
    /// `None` for short chunks: each call has only one, and the number of calls is bounded.
    charge: Option<BudgetCharge>,
}

impl ResponseChunk {
    pub(super) fn new(bytes: Bytes, call: &Arc<ActiveCall>) -> Self {
        let charge = (bytes.len() > FREE_FRAME_BYTES).then(|| call.charge(bytes.len()));
        Self { bytes, charge }
    }
}

impl Buf for ResponseChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some(charge) = &self.charge {
            charge.call.touch();
        }
    }
}

/// A response body that keeps its call active, and charges its chunks, until it is sent.
pub(super) struct CountedBody {
    pub(super) body: tonic::body::Body,
    pub(super) call: Arc<ActiveCall>,
}

impl Body for CountedBody {
    type Data = ResponseChunk;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ResponseChunk>, tonic::Status>>> {
        self.call.touch();
        let frame = Pin::new(&mut self.body).poll_frame(context);
        self.call.is_producing.store(frame.is_pending(), Ordering::Relaxed);
        let frame = ready!(frame);
        let chunk = |bytes| ResponseChunk::new(bytes, &self.call);
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::remoting::connection::STALLED_MAX;

    #[tokio::test]
    async fn client_stalled_on_a_large_response_is_disconnected() {
        let budget = Arc::new(ResponseBudget::new(2 * FREE_FRAME_BYTES));
        let unsent = UnsentResponses::new(budget.clone());
        let connection = ConnectionCalls::new();
        let call = connection.begin(&unsent);
        let is_cut = || {
            unsent.disconnect_stalled(Duration::ZERO);
            connection.stalled().now_or_never().is_some()
        };
        let chunk = |bytes| ResponseChunk::new(Bytes::from(vec![0; bytes]), &call);
        let short = chunk(FREE_FRAME_BYTES);
        assert!(!is_cut() && !budget.is_high(), "a short one may wait");
        let mut long = chunk(FREE_FRAME_BYTES + 1);
        assert!(budget.is_high());
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(is_cut());
        long.advance(long.remaining() - 1);
        unsent.disconnect_stalled(STALLED_MAX);
        assert!(connection.stalled().now_or_never().is_none(), "it goes on");
        drop((short, long));
        assert!(!is_cut() && !budget.is_high());
        assert_eq!(connection.idle_for(), Duration::ZERO);
        drop(call);
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(connection.idle_for() > Duration::ZERO);
    }
}
