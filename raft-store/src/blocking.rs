//! Runs disk I/O and other slow work off the threads that serve requests.
//!
//! In a single-threaded process such as a simulation, a second thread would make the outcome nondeterministic. After
//! [`stay_on_this_thread`], such work runs on the calling thread instead.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

thread_local! {
    static ALONE: Cell<Option<fn() -> Duration>> = const { Cell::new(None) };
    /// On a thread that takes turns with the single one: where it sends the futures that it waits for.
    static WAITS: RefCell<Option<mpsc::Sender<BoxFuture<'static, ()>>>> = const { RefCell::new(None) };
}

/// Runs all later blocking work of this thread on the thread itself, each time after the delay that `takes` returns.
pub fn stay_on_this_thread(takes: fn() -> Duration) {
    ALONE.set(Some(takes));
}

/// Returns whether blocking work must stay on this thread.
pub fn is_single_threaded() -> bool {
    ALONE.get().is_some()
}

/// Runs `work` on the runtime's blocking pool.
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let Some(takes) = ALONE.get() else {
        return tokio::task::spawn_blocking(work);
    };
    let pause = takes();
    tokio::spawn(async move {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        work()
    })
}

/// Like [`spawn`], for work that calls [`block_on`]. In a single-threaded process it gets a second thread, but only one of the two
/// runs at a time.
pub fn spawn_waiting<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if !is_single_threaded() {
        return spawn(work);
    }
    tokio::spawn(async move {
        let (waits, requested) = mpsc::channel();
        let worker = thread::spawn(move || {
            WAITS.set(Some(waits));
            work()
        });
        // Ends with the worker, which drops the sender.
        while let Ok(wait) = requested.recv() {
            wait.await;
        }
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs `future` on `runtime`, and blocks the work of [`spawn_waiting`] until it ends.
pub fn block_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let Some(waits) = WAITS.with_borrow(Clone::clone) else {
        return runtime.block_on(future);
    };
    let (response, responded) = mpsc::channel();
    // If the runtime has ended, so has the sender of the response.
    drop(waits.send(Box::pin(async move { drop(response.send(future.await)) })));
    responded.recv().map_err(io::Error::other)?
}

/// Runs `work` on this thread and moves the thread's other tasks elsewhere. Use it for work that borrows.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let many = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    match !is_single_threaded() && Handle::try_current().is_ok_and(many) {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}

/// Runs `work` on a dedicated thread.
pub fn thread<T: Send + 'static>(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<Thread<T>> {
    if is_single_threaded() {
        return Ok(Thread::Ended(work()));
    }
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(work).map(Thread::Running)
}

/// A thread started by [`thread()`].
#[derive(Debug)]
pub enum Thread<T> {
    /// The work runs on its own thread.
    Running(thread::JoinHandle<T>),
    /// The work already ran on the calling thread.
    Ended(T),
}

impl<T> Thread<T> {
    /// Waits for the thread to finish. Fails if it panicked.
    pub fn join(self) -> thread::Result<T> {
        match self {
            Self::Running(thread) => thread.join(),
            Self::Ended(outcome) => Ok(outcome),
        }
    }

    /// Returns whether [`Thread::join`] would return immediately.
    pub fn is_finished(&self) -> bool {
        match self {
            Self::Running(thread) => thread.is_finished(),
            Self::Ended(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// With one processor the runtime has one thread.
    #[test]
    fn in_place_does_not_block_other_tasks_on_a_single_worker() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let (response, answered) = mpsc::channel();
        let blocked = runtime.spawn(async move {
            let other = tokio::spawn(async move { response.send("went on") });
            let answered = in_place(|| answered.recv());
            other.await.unwrap().unwrap();
            answered
        });
        assert_eq!(runtime.block_on(blocked).unwrap(), Ok("went on"));
    }

    #[tokio::test]
    async fn work_waits_for_tasks_of_a_single_thread() {
        stay_on_this_thread(|| Duration::ZERO);
        let (runtime, task) = (Handle::current(), tokio::spawn(async { Ok(7) }));
        let work = spawn_waiting(move || block_on(&runtime, async { task.await? }));
        assert_eq!(work.await.unwrap().unwrap(), 7);
        ALONE.set(None);
    }

    #[tokio::test]
    async fn in_place_runs_inline_on_current_thread_runtime() {
        assert_eq!(in_place(|| 7), 7);
    }
}
