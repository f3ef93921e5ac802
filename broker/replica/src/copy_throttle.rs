//! Throttles the copying of large or old messages into responses.
//!
//! Otherwise a hundred consumers of large messages could keep a worker from polling its sockets for half a second, and
//! thousands that replay from the page cache for several seconds.
//! Waiters are deliberately not queued: a connection whose client does not read leaves its requests unpolled, and would
//! block such a queue.

use std::cell::Cell;

use tokio::task::yield_now;

/// Smaller messages are throttled only if they are old.
const LARGE_MESSAGE_BYTES: usize = 64 << 10;
/// Bytes of such messages that a thread copies before it yields to its other tasks.
const ROUND_BYTES: usize = 2 << 20;
/// Rounds are not fair, so a copy proceeds regardless after waiting this many.
const ROUNDS_MAX: usize = 512;

thread_local! {
    /// This thread's current round number, and the bytes copied in that round.
    static ROUND: Cell<(u64, usize)> = const { Cell::new((0, 0)) };
}

/// Waits until a message of `bytes` bytes may be copied.
pub async fn acquire(bytes: usize) {
    if bytes >= LARGE_MESSAGE_BYTES {
        acquire_old(bytes).await;
    }
}

/// Like [`acquire`], for a message of any size that was read from a log file.
pub(crate) async fn acquire_old(bytes: usize) {
    for _ in 0..ROUNDS_MAX {
        let (round, copied) = ROUND.get();
        if copied < ROUND_BYTES {
            return ROUND.set((round, copied + bytes));
        }
        yield_now().await;
        // The first task to resume starts the next round.
        if ROUND.get().0 == round {
            ROUND.set((round + 1, 0));
        }
    }
}

/// Waits for a round, and takes the rest of it. A replay from the block cache never waits for the disk, so without this
/// each step of a send would wait for the pulls of all its consumers.
pub async fn acquire_round() {
    acquire(ROUND_BYTES).await;
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn small_old_messages_count_against_round_budget() {
        for _ in 0..ROUND_BYTES / 1024 {
            assert!(poll!(Box::pin(acquire_old(1024))).is_ready());
        }
        let mut next = Box::pin(acquire_old(1024));
        assert!(poll!(&mut next).is_pending());
        assert!(poll!(&mut next).is_ready());
    }

    #[tokio::test]
    async fn round_throttles_large_messages_but_not_small_ones() {
        let mut waiting: Vec<_> = (0..7).map(|_| Box::pin(acquire(ROUND_BYTES / 2))).collect();
        for left in [5, 3, 1, 0] {
            let mut still = Vec::new();
            for mut copy in waiting {
                if poll!(&mut copy).is_pending() {
                    still.push(copy);
                }
            }
            waiting = still;
            assert_eq!(waiting.len(), left);
            assert!(poll!(Box::pin(acquire(LARGE_MESSAGE_BYTES - 1))).is_ready());
        }
    }
}
