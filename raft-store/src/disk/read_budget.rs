//! Bounds the bytes that readers of old data have requested from a disk at a time.
//!
//! An fsync waits behind the reads that the device has queued, so the bound also bounds its delay, whatever the speed of
//! the device. Readers that exceed it wait in the order of their arrival.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

/// A smaller read counts as this many bytes: volumes limit operations too, and the kernel reads ahead.
const READ_BYTES_MIN: usize = 64 << 10;

/// Receives the size of each read, and how long it waited for the budget.
type ReadObserver = Arc<dyn Fn(usize, Duration) + Send + Sync>;

/// The budget of all logs on one disk. Clones share it.
#[derive(Clone)]
pub struct ReadBudget {
    bytes_max: usize,
    free: Arc<Semaphore>,
    observer: ReadObserver,
}

impl std::fmt::Debug for ReadBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadBudget").finish_non_exhaustive()
    }
}

impl ReadBudget {
    /// Allows reads of `bytes_max` bytes in total at a time. One read counts as at most half of that, so that a
    /// background task leaves room for consumers.
    pub fn new(bytes_max: u32, observer: impl Fn(usize, Duration) + Send + Sync + 'static) -> Self {
        let bytes_max = (bytes_max as usize).max(READ_BYTES_MIN);
        Self {
            bytes_max,
            free: Arc::new(Semaphore::new(bytes_max)),
            observer: Arc::new(observer),
        }
    }

    /// Returns whether a small read could start now.
    pub(super) fn has_room(&self) -> bool {
        self.free.available_permits() >= READ_BYTES_MIN
    }

    /// Runs a read of `bytes` bytes once the budget allows it. It runs in a task of its own, because a caller that is not
    /// polled, like a request whose client reads no responses, would hold up all later reads.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        read: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let (mut sender, receiver) = oneshot::channel();
        let (budget, queued) = (self.clone(), Instant::now());
        tokio::spawn(async move {
            let share = bytes.min(budget.bytes_max / 2).max(READ_BYTES_MIN) as u32;
            let _share = match select(Box::pin(sender.closed()), Box::pin(budget.free.acquire_many(share))).await {
                Either::Left(_) => return,
                Either::Right((share, _)) => share,
            };
            (budget.observer)(bytes, queued.elapsed());
            // The caller may have stopped waiting.
            let _ = sender.send(read.await);
        });
        match receiver.await {
            Ok(outcome) => outcome,
            // The runtime is shutting down and will drop this task next. This is not a disk failure.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;
    use parking_lot::Mutex;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn reads_start_in_order_within_the_budget_even_if_their_callers_are_not_polled() {
        let started = Arc::new(Mutex::new(Vec::new()));
        let budget = ReadBudget::new(4 * READ_BYTES_MIN as u32, {
            let started = started.clone();
            move |bytes, _| started.lock().push(bytes)
        });
        let (mut callers, mut disks) = (Vec::new(), Vec::new());
        for bytes in [1 << 30, 1, 2, 1 << 29, 1 << 28, 3] {
            let (disk, done) = oneshot::channel::<()>();
            let mut caller = Box::pin(budget.run(bytes, async { Ok(done.await.is_err()) }));
            assert!(poll!(&mut caller).is_pending());
            callers.push(caller);
            disks.push(disk);
        }
        let started_so_far = async || {
            for _ in 0..10 {
                yield_now().await;
            }
            started.lock().clone()
        };
        assert_eq!(started_so_far().await, [1 << 30, 1, 2]);
        drop(callers.remove(3));
        drop(disks.remove(1));
        assert_eq!(started_so_far().await, [1 << 30, 1, 2]);
        drop(disks.remove(1));
        assert_eq!(started_so_far().await, [1 << 30, 1, 2, 1 << 28]);
        disks.clear();
        assert_eq!(started_so_far().await, [1 << 30, 1, 2, 1 << 28, 3]);
        for caller in callers {
            assert!(caller.await.unwrap());
        }
    }
}
