//! Sizes a connection's flow control window so that calls that wait for the memory budget do not block the others.
//!
//! A queued call is not read, but its client still sends up to [`CALL_WINDOW`] bytes of it, and HTTP/2 charges them to
//! the window that all calls of the connection share. If they filled that window, the calls that hold the budget could
//! never finish. So a call may queue only if its bytes fit into half of the window, or into a budget of the node, in
//! which case the window grows by as much.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Context;

use flotilla_api::grpc::HEAD_BYTES;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The flow control window of a call.
pub(super) const CALL_WINDOW: u32 = 256 * 1024;
/// The flow control window of a connection, before it is extended.
pub(super) const CONNECTION_WINDOW: u32 = 1024 * 1024;

/// The receiving side of one connection, shared by its calls.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    /// Bytes of [`CONNECTION_WINDOW`] that queued calls may fill. Other clients cannot use them up.
    own_budget: Arc<Semaphore>,
    /// Bytes by which the node's connections may still extend their windows.
    node_budget: Arc<Semaphore>,
    extension: AtomicU32,
    resized: AtomicWaker,
    /// When part of a long message last arrived on this connection.
    pub(super) last_received: Mutex<Instant>,
}

impl ReceiveWindow {
    pub(super) fn new(node_budget: Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            own_budget: Arc::new(Semaphore::new(CONNECTION_WINDOW as usize / 2)),
            node_budget,
            extension: AtomicU32::new(0),
            resized: AtomicWaker::new(),
            last_received: Mutex::new(Instant::now()),
        })
    }

    /// Returns the size that the window must have, and wakes the task when that changes.
    pub(super) fn size(&self, context: &Context<'_>) -> u32 {
        self.resized.register(context.waker());
        CONNECTION_WINDOW + self.extension.load(Ordering::Relaxed)
    }

    /// Reserves space for the unread bytes of a call whose message has `length` bytes. Returns `None` if there is none.
    pub(super) fn try_queue(&self, length: usize) -> Option<QueuedCall<'_>> {
        let bytes = (HEAD_BYTES + length).min(CALL_WINDOW as usize) as u32;
        let (permit, extension) = match self.own_budget.clone().try_acquire_many_owned(bytes) {
            Ok(permit) => (permit, 0),
            Err(_) => (self.node_budget.clone().try_acquire_many_owned(bytes).ok()?, bytes),
        };
        self.extension.fetch_add(extension, Ordering::Relaxed);
        self.resized.wake();
        Some(QueuedCall {
            window: self,
            extension,
            _permit: permit,
        })
    }
}

/// The space of a queued call, released when dropped.
pub(super) struct QueuedCall<'a> {
    window: &'a ReceiveWindow,
    extension: u32,
    _permit: OwnedSemaphorePermit,
}

impl Drop for QueuedCall<'_> {
    fn drop(&mut self) {
        self.window.extension.fetch_sub(self.extension, Ordering::Relaxed);
        self.window.resized.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn queued_calls_leave_half_of_the_window_free_and_are_bounded() {
        const LONG: usize = 4 << 20;
        let node_budget = Arc::new(Semaphore::new(3 * CALL_WINDOW as usize));
        let (busy, other) = (ReceiveWindow::new(node_budget.clone()), ReceiveWindow::new(node_budget));
        let size = |window: &ReceiveWindow| window.size(&Context::from_waker(Waker::noop()));
        let queued: Vec<_> = std::iter::from_fn(|| busy.try_queue(LONG)).collect();
        assert_eq!(queued.len(), 5);
        assert_eq!(size(&busy) - 5 * CALL_WINDOW, CONNECTION_WINDOW / 2);

        let own: Vec<_> = std::iter::from_fn(|| other.try_queue(LONG)).collect();
        assert_eq!((own.len(), size(&other)), (2, CONNECTION_WINDOW));

        drop(queued);
        assert_eq!(size(&busy), CONNECTION_WINDOW);
        let _short = other.try_queue(9_995).expect("the node's budget is free again");
        assert_eq!(size(&other), CONNECTION_WINDOW + 10_000);
    }
}
