//! Decides when a producer's connection is not read, because its large sends have begun to queue.
//!
//! A producer may have tens of megabytes in flight. They would all collect at the slowest Raft group, and pass a
//! [throttle](crate::send_throttle) there, which holds no send back for long. Left in the socket, they delay only the
//! later requests of their own connection.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// The bytes of large sends that a connection may always have in flight. They fill an entry of each default Raft group.
pub const SEND_WINDOW_BYTES: usize = 4 << 20;
/// Sends queue while the oldest is this old. An older one probably waits for a Raft group without a quorum, and must not hold up
/// the sends to the others any longer.
const QUEUEING: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(1);

/// The large sends in flight on one connection.
#[derive(Debug, Default)]
pub struct SendWindow {
    /// The arrival time and size of each, by its number.
    sends: BTreeMap<u64, (Instant, usize)>,
    bytes: usize,
    added: u64,
}

impl SendWindow {
    /// Adds a send, and returns the number for [`Self::remove`].
    pub fn add(&mut self, bytes: usize, now: Instant) -> u64 {
        self.added += 1;
        self.bytes += bytes;
        self.sends.insert(self.added, (now, bytes));
        self.added
    }

    pub fn remove(&mut self, number: u64) {
        self.bytes -= self.sends.remove(&number).map_or(0, |(_, bytes)| bytes);
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= SEND_WINDOW_BYTES
    }

    /// Returns until when nothing more is read, unless sends complete first.
    pub fn closed_until(&self, now: Instant) -> Option<Instant> {
        let (oldest, _) = self.sends.values().next()?;
        (self.is_full() && QUEUEING.contains(&(now - *oldest))).then(|| *oldest + QUEUEING.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_window_closes_while_its_oldest_send_queues() {
        let (mut window, start) = (SendWindow::default(), Instant::now());
        let (queued, failed) = (start + QUEUEING.start, start + QUEUEING.end);
        let first = window.add(SEND_WINDOW_BYTES - 1, start);
        assert_eq!(window.closed_until(queued), None);
        let second = window.add(SEND_WINDOW_BYTES, queued);
        let closed = [start, queued, failed].map(|now| window.closed_until(now));
        assert_eq!(closed, [None, Some(failed), None]);
        window.remove(first);
        assert_eq!(window.closed_until(queued), None);
        assert_eq!(window.closed_until(failed), Some(queued + QUEUEING.end));
        window.remove(second);
        assert_eq!((window.closed_until(failed), window.bytes), (None, 0));
    }
}
