//! A thread that works beside a test until it is told to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

/// A running thread. Dropping it tells the thread to stop, without waiting for it.
pub struct Background<T> {
    stop: StopOnDrop,
    thread: JoinHandle<T>,
}

struct StopOnDrop(Arc<AtomicBool>);

impl<T: Send + 'static> Background<T> {
    /// Starts `work`, which must return soon after its flag is set.
    pub fn spawn(work: impl FnOnce(&AtomicBool) -> T + Send + 'static) -> Self {
        let flag = Arc::new(AtomicBool::new(false));
        Self {
            stop: StopOnDrop(flag.clone()),
            thread: thread::spawn(move || work(&flag)),
        }
    }

    /// Tells the thread to stop and waits for its result. Fails if it panicked.
    pub fn finish(self) -> thread::Result<T> {
        drop(self.stop);
        self.thread.join()
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
