//! Bounds the memory and the bandwidth that the mirrors of one link use on this node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

/// Maximum number of queues that copy their backlog at the same time.
const CONCURRENT_ROUNDS_MAX: usize = 16;
/// The bytes that one round tries to fetch.
const ROUND_BYTES: u64 = 1 << 20;

pub struct Pace {
    rounds: Semaphore,
    /// This node's share of the link's limit; 0 means unlimited.
    bytes_per_second: AtomicU64,
    /// When the bytes that were admitted so far are paid for.
    free_at: Mutex<Instant>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            rounds: Semaphore::new(CONCURRENT_ROUNDS_MAX),
            bytes_per_second: AtomicU64::new(0),
            free_at: Mutex::new(Instant::now()),
        }
    }
}

impl Pace {
    /// Divides the link's limit among the nodes by the number of queues that each mirrors.
    pub fn set_share(&self, limit: u64, own_queues: usize, all_queues: usize) {
        let share = u128::from(limit) * own_queues as u128 / all_queues.max(own_queues).max(1) as u128;
        let share = (share as u64).max(u64::from(limit > 0));
        self.bytes_per_second.store(share, Ordering::Relaxed);
    }

    /// Waits for a turn to copy a backlog.
    pub async fn turn(&self) -> SemaphorePermit<'_> {
        self.rounds.acquire().await.expect("the semaphore is never closed")
    }

    pub fn round_bytes(&self) -> u64 {
        match self.bytes_per_second.load(Ordering::Relaxed) {
            0 => ROUND_BYTES,
            limit => ROUND_BYTES.min(limit / CONCURRENT_ROUNDS_MAX as u64),
        }
    }

    /// Waits until the limit allows these bytes.
    pub async fn admit(&self, bytes: usize) {
        let limit = self.bytes_per_second.load(Ordering::Relaxed);
        if limit == 0 {
            return;
        }
        let start = {
            let mut free_at = self.free_at.lock();
            let start = Instant::now().max(*free_at);
            *free_at = start + Duration::from_secs_f64(bytes as f64 / limit as f64);
            start
        };
        sleep_until(start).await;
    }
}
