//! Limits the memory that responses use on this node, over all connections, while they are read from the log or wait to
//! be sent.
//!
//! One client may have `flotilla_protocol_servers::remoting::connection::UNSENT_BYTES_MAX` unsent, and all clients together half
//! of the node's limit. Above that, each connection gets one response at a time and a client that does not read is
//! disconnected sooner, so that other clients are still served. Above the full limit, a request for messages waits
//! briefly and is then rejected. While requests wait, responses are kept short, so that ten thousand lagging consumers
//! are served in turn. Part of the limit is reserved for consumers that are caught up.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flotilla_errors::{ErrorKind, Failure};
use flotilla_process::timeouts::ShortTimeout;
use tokio::sync::SemaphorePermit;

use crate::connection_table::Connection;

/// Bytes charged to a read until its response is built: one log entry, plus the data copied from it.
const READ_BYTES: usize = 2 * 1024 * 1024;
/// The limit divided by this number is reserved for consumers that are caught up.
const RESERVED_DIVISOR: usize = 8;
/// Maximum message bytes in a response while other requests wait.
const SHORT_BYTES: usize = 32 * 1024;
/// How long a request waits for capacity. A forwarded request waits less, because the forwarding node times out sooner.
const CLIENT_WAIT_MAX: ShortTimeout = ShortTimeout(Duration::from_secs(5));
const NODE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Minimum polling interval of one waiter, and of all waiters together. Each poll wakes a connection's task.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_OF_ALL: Duration = Duration::from_micros(100);

/// Tracks the bytes of a node's unsent responses.
#[derive(Debug)]
pub struct ResponseBudget {
    used: AtomicUsize,
    /// Number of requests that wait for capacity.
    waiting: AtomicU32,
    max: usize,
}

impl ResponseBudget {
    /// Creates an empty budget. No messages are read while more than `max` bytes are in use.
    pub fn new(max: usize) -> Self {
        Self {
            used: AtomicUsize::default(),
            waiting: AtomicU32::default(),
            max,
        }
    }

    /// Charges bytes to the budget.
    pub fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns bytes to the budget.
    pub fn remove(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns true above half of the limit, where each client gets one response at a time.
    pub fn is_high(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.max / 2
    }

    /// Returns how many of the `wanted` message bytes a response may hold now. The first message may exceed this.
    pub fn max_response_bytes(&self, wanted: usize) -> usize {
        match self.waiting.load(Ordering::Relaxed) {
            0 => wanted,
            _ => wanted.min(SHORT_BYTES),
        }
    }

    /// Waits until messages may be read for a connection, or for another node. `is_caught_up` returns whether the
    /// request is only for recent messages; it is called only when capacity is low.
    pub async fn begin_read<'a>(
        &'a self,
        connection: Option<&'a Connection>,
        is_caught_up: impl Fn() -> bool,
    ) -> Result<ReadPermit<'a>, Failure> {
        let wait_max = match connection {
            Some(_) => CLIENT_WAIT_MAX.get(),
            None => NODE_WAIT_MAX,
        };
        let deadline = Instant::now() + wait_max;
        let mut max = self.max - self.max / RESERVED_DIVISOR;
        // Wait for capacity before taking a turn, so that a waiting request does not block the connection's other
        // requests.
        loop {
            if !self.has_capacity(max) && is_caught_up() {
                max = self.max;
            }
            self.wait_for_capacity(max, deadline).await?;
            let turn = match connection {
                Some(connection) => Some(connection.read_turn(self.is_high()).await),
                None => None,
            };
            if self.has_capacity(max) {
                self.add(READ_BYTES);
                return Ok(ReadPermit { bytes: self, turn });
            }
        }
    }

    fn has_capacity(&self, max: usize) -> bool {
        self.used.load(Ordering::Relaxed) <= max
    }

    async fn wait_for_capacity(&self, max: usize, deadline: Instant) -> Result<(), Failure> {
        if self.has_capacity(max) {
            return Ok(());
        }
        let waiting = WaiterGuard::new(&self.waiting);
        while !self.has_capacity(max) {
            if Instant::now() >= deadline {
                let remark = "[OVERLOAD]system busy, too many responses are queued for clients that do not read them";
                return Err(Failure::new(ErrorKind::Overloaded, remark));
            }
            let of_all = POLL_INTERVAL_OF_ALL * waiting.0.load(Ordering::Relaxed);
            tokio::time::sleep(POLL_INTERVAL.max(of_all)).await;
        }
        Ok(())
    }
}

/// Counts a waiting request until dropped.
struct WaiterGuard<'a>(&'a AtomicU32);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Charges a read to the budget until dropped.
#[derive(Debug)]
pub struct ReadPermit<'a> {
    bytes: &'a ResponseBudget,
    turn: Option<SemaphorePermit<'a>>,
}

impl ReadPermit<'_> {
    /// Lets the connection's next request read. The bytes stay charged.
    pub fn end_turn(&mut self) {
        self.turn = None;
    }
}

impl Drop for ReadPermit<'_> {
    fn drop(&mut self) {
        self.bytes.remove(READ_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use flotilla_api::remoting::codes::response;
    use futures_util::FutureExt;

    use super::*;
    use crate::connection_table::{ConnectionTable, READS_PER_CONNECTION_MAX};

    #[tokio::test]
    async fn reads_are_bounded_for_one_connection_and_for_all() {
        flotilla_process::timeouts::relax();
        let table = ConnectionTable::new(10);
        let connection = || table.admit(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 1)).unwrap().0;
        let (one, other) = (connection(), connection());
        let max = 64 * READ_BYTES;
        let bytes = ResponseBudget::new(max);
        let begin = |connection| bytes.begin_read(Some(connection), || false).now_or_never();
        let mut held: Vec<_> = (0..READS_PER_CONNECTION_MAX)
            .map(|_| begin(&one).expect("a turn of its own").unwrap())
            .collect();
        assert!(begin(&one).is_none(), "one connection waits for itself");
        drop(begin(&other).expect("and for no other").unwrap());
        held[0].end_turn();
        assert!(begin(&one).is_some());

        bytes.add(max / 2);
        assert!(bytes.is_high());
        assert!(begin(&one).is_none(), "one answer at a time");
        held.clear();
        let only = begin(&one).expect("the only one").unwrap();
        assert!(begin(&one).is_none());
        drop(only);

        let last_part = max / 2 - max / RESERVED_DIVISOR / 2;
        bytes.add(last_part);
        assert!(begin(&other).is_none());
        let is_caught_up = bytes.begin_read(Some(&other), || true);
        drop(
            is_caught_up
                .now_or_never()
                .expect("for those who have kept up")
                .unwrap(),
        );
        bytes.add(max / 2 + 1 - last_part);
        let refused = bytes.begin_read(None, || true).await.unwrap_err();
        assert_eq!(refused.code_and_remark().0, response::SYSTEM_BUSY);
        bytes.remove(max + 1);
        assert!(begin(&other).is_some());
        assert_eq!(bytes.used.load(Ordering::Relaxed), 0, "what was counted is given back");

        assert_eq!(bytes.max_response_bytes(max), max);
        let waiting = WaiterGuard::new(&bytes.waiting);
        assert_eq!(
            (bytes.max_response_bytes(max), bytes.max_response_bytes(1)),
            (SHORT_BYTES, 1)
        );
        drop(waiting);
        assert_eq!(bytes.max_response_bytes(max), max);
    }
}
